//! `secret("NAME")` in templates.
//!
//! Each `{{ … }}` with a secret is [rewritten](rewrite) so that it prints only a marker. When the engine is done, the
//! marker is replaced: on a node by the result of the expression, and everywhere else by a placeholder. A variable
//! that stands for a secret prints the same markers (`ansible/deferred.rs`).
//!
//! Invariants:
//! * No value leaves its braces. So it decides nothing, and the plan has the same files as the node.
//! * Without values the expression is not evaluated, so no filter fails on a placeholder.
//! * The placeholder differs whenever the result may differ: by the version, the expression or its variables.

mod binary;
mod rewrite;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use minijinja::{Error, ErrorKind, Value};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub(super) use self::binary::Binary;
pub(super) use self::rewrite::Rewriter;
use config_documents::secrets::Reference;
use config_documents::{ConfError, Mistake};
use ec_wire::sync::locked;
use ec_wire::{SecretBytes, SecretValue};

/// The error of a call that was not rewritten.
pub(super) const MISPLACED: &str = "secret() works only between the {{ and }} of a template, or in a value of \
    vars.yml: a template cannot assign a secret, and a secret cannot decide a condition, a loop or a file name";
pub(super) const COMPUTED_NAME: &str = "secret() takes one name in quotes, which cannot be computed";

/// Begins the names of [`FUNCTIONS`]. No committed text may use them.
pub(super) const PREFIX: &str = "__secret_";
/// The function that takes the place of `secret`.
const VALUE: &str = "__secret_value";
/// Has a noncharacter, and letters of both cases, so that most filters damage it noticeably.
pub(super) const MARKER: &str = "\u{fdd0}<\"Secret\">\u{fdd0}";

type Function = fn(&Printer, &[Value]) -> Result<Value, Error>;

/// What rewritten templates call.
pub(super) const FUNCTIONS: [(&str, Function); 5] = [
    ("__secret_known", |printer, _| Ok(Value::from(printer.has_values()))),
    ("__secret_refuse", |_, arguments| Err(error(text(arguments, 0)))),
    ("__secret_print", |printer, arguments| Ok(printer.print(arguments.first().unwrap_or(&Value::UNDEFINED)))),
    ("__secret_placeholder", Printer::placeholder),
    (VALUE, |printer, arguments| printer.value(text(arguments, 0))),
];

/// Values by the names of their secrets.
pub type SecretValues = BTreeMap<String, SecretValue>;

/// A file as the plan has it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PlannedContent {
    /// With placeholders.
    pub data: Vec<u8>,
    pub secrets: Vec<Reference>,
}

/// A file as the node has it.
#[derive(Serialize, Deserialize)]
pub struct Revealed {
    pub text: String,
    /// What each expression with a secret has printed.
    pub forms: Vec<String>,
}

/// A file as the node has it, which need not be text.
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub struct RevealedBytes {
    pub content: SecretBytes,
    /// The texts that expressions with a secret have printed. What is not text is a value itself.
    pub forms: Vec<String>,
}

impl RevealedBytes {
    /// Returns a file that has nothing but the value of a secret.
    pub fn of_value(content: SecretBytes) -> Self {
        Self { content, forms: Vec::new() }
    }
}

/// The secrets of one rendering.
#[derive(Default, derive_more::Debug)]
#[debug("Printer(…)")]
pub(super) struct Printer {
    /// Empty for a plan.
    values: BTreeMap<String, SecretBytes>,
    names: Mutex<BTreeSet<String>>,
    /// Each `NAME@VERSION` that a variable has printed.
    of_variables: Mutex<BTreeSet<String>>,
    has_made_binary_text: Arc<AtomicBool>,
    /// What the markers stand for, in their order.
    forms: Mutex<Vec<Vec<u8>>>,
}

impl Printer {
    pub fn new(values: BTreeMap<String, SecretBytes>) -> Self {
        Self { values, ..Self::default() }
    }

    /// Forgets an attempt that was void.
    pub fn reset(&self) {
        locked(&self.names).clear();
        locked(&self.of_variables).clear();
        locked(&self.forms).clear();
        self.has_made_binary_text.store(false, Relaxed);
    }

    /// False for a plan.
    pub fn has_values(&self) -> bool {
        !self.values.is_empty()
    }

    /// The secrets that a plan has placeholders for, with spaces between them.
    pub fn names(&self) -> String {
        Vec::from_iter(locked(&self.names).iter().cloned()).join(" ")
    }

    pub fn forms(&self) -> Vec<String> {
        locked(&self.forms).iter().filter_map(|form| String::from_utf8(form.clone()).ok()).collect()
    }

    /// Replaces the markers in the engine's result. If a value is not text, the result is bytes.
    pub fn complete(&self, path: &str, result: Value) -> Result<Value, Box<Mistake>> {
        let forms = locked(&self.forms);
        let Some(last) = forms.last() else { return Ok(result) };
        let mut parts: Vec<&str> = result.as_str().unwrap_or_default().split(MARKER).collect();
        if parts.len() != forms.len() + 1 {
            let message = "a part with a secret is imported, filtered or put into a variable";
            return Err(Mistake::whole(path, message).with_hint("include that part as it is").into());
        }
        if self.has_made_binary_text.load(Relaxed) {
            return Err(Mistake::whole(path, "a value that is not text is used as text").into());
        }
        if self.imitates_placeholder(&parts) {
            return Err(Mistake::whole(path, "a text in this file looks like the placeholder of its secret").into());
        }
        // A file that ends with a key has the key's newline, and no second one. A newline would damage a binary file.
        let is_complete = last.ends_with(b"\n") || std::str::from_utf8(last).is_err();
        let end = parts.pop().filter(|end| *end != "\n" || !is_complete).unwrap_or_default();
        let mut content = Vec::new();
        for (part, form) in parts.iter().zip(forms.iter()) {
            content.extend_from_slice(part.as_bytes());
            content.extend_from_slice(form);
        }
        content.extend_from_slice(end.as_bytes());
        Ok(String::from_utf8(content).map_or_else(|error| Value::from_bytes(error.into_bytes()), Value::from))
    }

    /// A variable with such a text could take the place of one with the secret, and the plan would stay the same.
    fn imitates_placeholder(&self, parts: &[&str]) -> bool {
        let of_variables = locked(&self.of_variables);
        let mut beginnings = of_variables.iter().map(|version| format!("<secret {version}"));
        beginnings.any(|beginning| parts.iter().any(|part| part.contains(&beginning)))
    }

    /// Returns the marker for a text, or for a value that is not text.
    pub fn print(&self, form: &Value) -> Value {
        let form = match form.downcast_object_ref::<Binary>() {
            Some(binary) => binary.bytes.0.clone(),
            None => form.as_str().unwrap_or_default().as_bytes().to_vec(),
        };
        locked(&self.forms).push(form);
        Value::from(MARKER)
    }

    pub fn value(&self, name: &str) -> Result<Value, Error> {
        let known = self.values.get(name).ok_or_else(|| error("the value was not fetched"))?;
        Ok(match known.as_text() {
            Some(text) => Value::from(text),
            None => Value::from_object(Binary {
                bytes: known.clone(),
                was_made_text: Arc::clone(&self.has_made_binary_text),
            }),
        })
    }

    /// Returns the marker for the placeholder of a variable. Each of `versions` is `NAME@VERSION`.
    pub fn variable_placeholder(&self, versions: &[String], hash: Option<&[u8]>) -> Value {
        locked(&self.of_variables).extend(versions.iter().cloned());
        self.print_placeholder(&versions.join(" "), hash)
    }

    /// `hash` stands for what is done to the values, if anything is.
    fn print_placeholder(&self, versions: &str, hash: Option<&[u8]>) -> Value {
        let names = versions.split(' ').filter_map(|word| word.split_once('@'));
        locked(&self.names).extend(names.map(|(name, _)| name.to_owned()));
        let filtered = hash.map(|hash| format!(" filtered {}", hex::encode(&hash[..12]))).unwrap_or_default();
        self.print(&Value::from(format!("<secret {versions}{filtered}>")))
    }

    /// The arguments: words of the form `NAME@VERSION`; the hash of the expression, unless it is a plain call; then two
    /// for each variable: its name if it has to be defined, and its value.
    fn placeholder(&self, arguments: &[Value]) -> Result<Value, Error> {
        let (versions, expression) = (text(arguments, 0), text(arguments, 1));
        if expression.is_empty() {
            return Ok(self.print_placeholder(versions, None));
        }
        let mut hash = Sha256::new_with_prefix(expression);
        for pair in arguments.as_chunks::<2>().0.iter().skip(1) {
            let (name, value) = (text(pair, 0), &pair[1]);
            if value.is_undefined() && !name.is_empty() {
                return Err(error(&format!("{name} is undefined")));
            }
            let json = serde_json::to_string(value).unwrap_or_else(|_| format!("{value:?}"));
            hash.update(format!("{} {json}\n", value.is_undefined()));
        }
        Ok(self.print_placeholder(versions, Some(&hash.finalize())))
    }
}

/// The message for a name that no secret has.
pub(super) fn unknown(name: &str) -> String {
    format!("there is no secret {name}; `eccfg secret set {name}` creates it")
}

/// The error of a rendering with values, which keeps only its place: a filter's message may quote its input.
pub(super) fn without_reason(error: ConfError) -> ConfError {
    let ConfError::Refused(mistakes) = error else { return error };
    let message = "this fails with the value of the secret; the reason is withheld, since it could show the value";
    let bare = |found: Mistake| Mistake { line: found.line, column: 1, ..Mistake::whole(&found.file, message) };
    ConfError::Refused(mistakes.into_iter().map(bare).collect::<Vec<_>>().into())
}

fn text(arguments: &[Value], index: usize) -> &str {
    arguments.get(index).and_then(Value::as_str).unwrap_or_default()
}

fn error(message: &str) -> Error {
    Error::new(ErrorKind::InvalidOperation, message.to_owned())
}
