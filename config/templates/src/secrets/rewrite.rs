//! Rewrites the expressions with secrets, for both sets of rules. Every line keeps its number.
//!
//! ```text
//! {{ user ~ secret("pw") }}
//! {{ __secret_print((user ~ __secret_value("pw"))|string) if __secret_known()
//!    else __secret_placeholder("pw@VERSION", "HASH", "user", user) }}
//! ```
//!
//! A mistake becomes an expression that fails, so that it counts only in a branch that is taken.

use std::ops::Range;

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;
use sha2::{Digest as _, Sha256};

use super::{COMPUTED_NAME, PREFIX, VALUE};
use config_documents::secrets::{Reference, name_error};
use config_documents::{ConfError, Files, Mistake};

const FUNCTION: &str = "secret";
const DECIDES: &str = "a secret cannot be part of a condition; put {% if %} around the whole {{ … }}";
const CAPTURED: &str = "secret() cannot be inside of a macro, or of a set, call or filter block; write filters \
    directly behind it, and use {% include %} in place of a macro";
const PASSED_ON: &str =
    "only filters and `~` can be applied to a secret; call functions and macros outside of its braces";

/// The words of a tag, each with its place in the text.
type Words<'t> = Vec<(&'t str, Range<usize>)>;

pub(crate) struct Rewriter<'a> {
    pub files: &'a dyn Files,
    pub syntax: SyntaxConfig,
    /// Why there is no filter of a name.
    pub filter_error: &'a dyn Fn(&str) -> Option<String>,
}

impl Rewriter<'_> {
    /// False for nearly all templates, which then need no second look.
    pub fn may_apply(text: &str) -> bool {
        text.contains(FUNCTION)
    }

    pub fn rewrite(&self, path: &str, text: &str) -> Result<String, ConfError> {
        if text.contains(PREFIX) {
            let mistake = Mistake::whole(path, format!("names that begin with {PREFIX} are reserved"));
            return Err(ConfError::Refused(mistake.into()));
        }
        let (mut out, mut copied, mut captures) = (String::new(), 0, 0);
        for (is_printed, tag) in self.tags(text) {
            let words: Vec<&str> = tag.iter().map(|(word, _)| *word).collect();
            if !is_printed {
                if defines_own_function(&words) {
                    break;
                }
                captures += capture_change(&words);
                continue;
            }
            if !(0..words.len()).any(|at| is_call(&words, at)) {
                continue;
            }
            let whole = tag[0].1.start..tag[tag.len() - 1].1.end;
            let arguments = if captures > 0 { Err(CAPTURED.to_owned()) } else { self.placeholder(&words)? };
            out += &text[copied..whole.start];
            copied = whole.end;
            // The value itself may be bytes.
            let to_text = if is_plain(&words) { "" } else { "|string" };
            out += &match arguments {
                Ok(arguments) => format!(
                    "{PREFIX}print(({}){to_text}) if {PREFIX}known() else {PREFIX}placeholder({arguments})",
                    with_values(text, &tag, &words)
                ),
                Err(why) => format!("{PREFIX}refuse({}){}", quoted(&why), String::from_iter(text[whole].matches('\n'))),
            };
        }
        Ok(out + &text[copied..])
    }

    /// Each tag, and whether it prints. The engine reports invalid syntax later.
    fn tags<'t>(&self, text: &'t str) -> Vec<(bool, Words<'t>)> {
        let (mut tags, mut words) = (Vec::new(), Words::new());
        for (token, span) in tokenize(text, false, self.syntax.clone()).map_while(Result::ok) {
            let place = span.start_offset as usize..span.end_offset as usize;
            match token {
                Token::TemplateData(_) | Token::VariableStart | Token::BlockStart => {}
                Token::VariableEnd => tags.push((true, std::mem::take(&mut words))),
                Token::BlockEnd => tags.push((false, std::mem::take(&mut words))),
                _ => words.extend(text.get(place.clone()).map(|word| (word, place))),
            }
        }
        tags
    }

    /// The arguments of the placeholder of an expression, or the mistake in it.
    fn placeholder(&self, words: &[&str]) -> Result<Result<String, String>, ConfError> {
        let parts = match Parts::of(words) {
            Ok(parts) => parts,
            Err(why) => return Ok(Err(why)),
        };
        if let Some(why) = parts.filters.iter().find_map(|name| (self.filter_error)(name)) {
            return Ok(Err(why));
        }
        let mut versions = Vec::new();
        for name in &parts.secrets {
            match Reference::find(self.files, name)? {
                Some(reference) => versions.push(format!("{name}@{}", reference.version)),
                None => return Ok(Err(super::unknown(name))),
            }
        }
        let hash = if is_plain(words) { String::new() } else { hex::encode(Sha256::digest(words.join(" "))) };
        let mut arguments = vec![quoted(&versions.join(" ")), quoted(&hash)];
        let has_default = parts.filters.iter().any(|name| matches!(name.rsplit('.').next(), Some("default" | "d")));
        for variable in parts.variables {
            arguments.push(quoted(if has_default { "" } else { &variable }));
            arguments.push(variable);
        }
        Ok(Ok(arguments.join(", ")))
    }
}

/// What the result of an expression depends on.
#[derive(Default)]
struct Parts {
    secrets: Vec<String>,
    filters: Vec<String>,
    /// With their attributes: `vars.relay.user`.
    variables: Vec<String>,
}

impl Parts {
    fn of(words: &[&str]) -> Result<Self, String> {
        let mut parts = Self::default();
        // For each open parenthesis: whether it belongs to a method, which could keep its arguments.
        let mut open = Vec::new();
        let mut rest = words;
        loop {
            rest = match rest {
                [] => return Ok(parts),
                ["|", name, after @ ..] => parts.add_filter(name, after)?,
                [".", _, "(", after @ ..] => {
                    open.push(true);
                    after
                }
                [".", _, after @ ..] | [_, "=", after @ ..] => after,
                ["if" | "and" | "or" | "not" | "in" | "is" | "==" | "!=" | "<" | "<=" | ">" | ">=", ..] => {
                    return Err(DECIDES.into());
                }
                [FUNCTION, "(", ..] if open.contains(&true) => return Err(PASSED_ON.into()),
                [FUNCTION, "(", name, ")", after @ ..] if is_text(name) && !after.starts_with(&["("]) => {
                    let name = &name[1..name.len() - 1];
                    name_error(name).map_or(Ok(()), Err)?;
                    parts.secrets.push(name.to_owned());
                    after
                }
                [FUNCTION, "(", ..] => return Err(COMPUTED_NAME.into()),
                [")" | "]", "(", ..] => return Err(PASSED_ON.into()),
                ["(", after @ ..] => {
                    open.push(false);
                    after
                }
                [")", after @ ..] => {
                    open.pop();
                    after
                }
                [name, after @ ..] if is_name(name) => parts.add_variable(name, after)?,
                [_, after @ ..] => after,
            };
        }
    }

    /// Returns the words behind the name of the filter.
    fn add_filter<'w>(&mut self, first: &str, mut rest: &'w [&'w str]) -> Result<&'w [&'w str], String> {
        let mut name = first.to_owned();
        while let [".", part, after @ ..] = rest {
            (name, rest) = (format!("{name}.{part}"), after);
        }
        if name.ends_with("ternary") {
            return Err(DECIDES.into());
        }
        self.filters.push(name);
        Ok(rest)
    }

    /// Returns the words behind the variable and its attributes.
    fn add_variable<'w>(&mut self, first: &str, mut rest: &'w [&'w str]) -> Result<&'w [&'w str], String> {
        let mut name = first.to_owned();
        loop {
            (name, rest) = match rest {
                ["(", ..] => return Err(PASSED_ON.into()),
                [".", _, "(", ..] => break,
                [".", key, after @ ..] => (format!("{name}.{key}"), after),
                ["[", key, "]", after @ ..] => (format!("{name}[{key}]"), after),
                _ => break,
            };
        }
        self.variables.push(name);
        Ok(rest)
    }
}

/// The expression as it was written, with the function that has the values.
fn with_values(text: &str, tag: &Words<'_>, words: &[&str]) -> String {
    let (mut out, mut copied) = (String::new(), tag[0].1.start);
    for (at, (word, place)) in tag.iter().enumerate() {
        out += &text[copied..place.start];
        out += if is_call(words, at) { VALUE } else { *word };
        copied = place.end;
    }
    out
}

/// Whether an expression is nothing but the call.
fn is_plain(words: &[&str]) -> bool {
    matches!(words, [FUNCTION, "(", _, ")"])
}

fn is_call(words: &[&str], at: usize) -> bool {
    words[at..].starts_with(&[FUNCTION, "("]) && !matches!(words[..at], [.., "." | "|"])
}

/// A template may have a macro of that name.
fn defines_own_function(words: &[&str]) -> bool {
    words.starts_with(&["macro", FUNCTION]) || (words.starts_with(&["from"]) && words.contains(&FUNCTION))
}

/// 1 for a tag after which output goes into a value, and -1 for its end.
fn capture_change(words: &[&str]) -> i32 {
    match words {
        ["macro" | "call" | "filter", ..] | ["set", _] | ["set", _, "|", ..] | ["set", _, ".", _] => 1,
        ["endmacro" | "endcall" | "endfilter" | "endset"] => -1,
        _ => 0,
    }
}

fn is_text(word: &str) -> bool {
    word.len() > 1 && word.starts_with(['"', '\''])
}

fn is_name(word: &str) -> bool {
    word.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
