//! Reads one YAML document into a value.

use std::collections::HashMap;
use std::sync::Arc;

use libyaml_safer::{Event, EventData, Mark, Parser, ScalarStyle};
use minijinja::Value;
use minijinja::value::{Object, ObjectRepr};

use super::super::python::{dict, is_dict, is_list, items, list, none, pairs};
use super::super::source::{Snippet, has_tags};
use super::scalars::typed;
use config_documents::{Mistake, Position};

const MAX_DEPTH: usize = 128;
const VAULT_HINT: &str =
    "decrypt it with ansible-vault, store it with `eccfg secret set NAME`, and write \"{{ secret('NAME') }}\" here";

/// A value that Ansible Vault has encrypted.
#[derive(Debug)]
pub struct Vault {
    pub(super) text: String,
    /// What a template gets that uses it.
    pub refusal: Mistake,
}

impl Vault {
    pub fn ciphertext(&self) -> &str {
        &self.text
    }
}

impl Object for Vault {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }
}

/// Reads a table of variables. Text with Jinja's tags becomes an object that is evaluated when it is used.
pub fn read_variables(file: &str, text: &str) -> Result<Vec<(String, Value)>, Box<Mistake>> {
    if text.starts_with("$ANSIBLE_VAULT") {
        return Err(Mistake::at(file, Position::START, "the file is encrypted by Ansible Vault")
            .with_hint(VAULT_HINT)
            .into());
    }
    match Reader::read(Some(file), text)? {
        root if root.is_none() => Ok(Vec::new()),
        root if is_dict(&root) => {
            Ok(pairs(&root).into_iter().flatten().map(|(key, value)| (key.to_string(), value)).collect())
        }
        _ => Err(Mistake::at(file, Position::START, "expected variables, as in `name: value`").into()),
    }
}

/// Like [`read_variables`], for a document of any shape, such as a playbook.
pub fn read_value(file: &str, text: &str) -> Result<Value, Box<Mistake>> {
    Reader::read(Some(file), text)
}

/// Returns the text of a value that is evaluated when it is used.
pub fn template_text(value: &Value) -> Option<&str> {
    value.downcast_object_ref::<Snippet>().map(|snippet| snippet.text.as_str())
}

/// Reads a document whose text is only text.
pub fn read_data(text: &str) -> Result<Value, Box<Mistake>> {
    Reader::read(None, text)
}

/// The value of a variable that is written as this text.
pub fn text_value(file: &str, at: Position, text: String) -> Value {
    if has_tags(&text) { Value::from_object(Snippet::new(file, at, text)) } else { text.into() }
}

struct Reader<'a> {
    /// `None` for plain data.
    file: Option<&'a str>,
    parser: Parser<&'a [u8]>,
    anchors: HashMap<String, Value>,
    /// Of the last event.
    at: Position,
}

fn position(mark: Mark) -> Position {
    Position { line: mark.line as u32 + 1, column: mark.column as u32 + 1 }
}

impl<'a> Reader<'a> {
    fn read(file: Option<&'a str>, text: &'a str) -> Result<Value, Box<Mistake>> {
        let mut reader = Self { file, parser: Parser::new(), anchors: HashMap::new(), at: Position::START };
        reader.parser.set_input(text.as_bytes());
        let mut root = None;
        loop {
            match reader.next()?.data {
                EventData::StreamEnd => return Ok(root.unwrap_or_else(none)),
                EventData::DocumentStart { .. } if root.is_some() => {
                    return Err(reader.refused("expected only one document"));
                }
                EventData::DocumentStart { .. } => root = reader.value(0, file.is_none())?,
                _ => {}
            }
        }
    }

    fn refused(&self, message: impl Into<String>) -> Box<Mistake> {
        Mistake::at(self.file.unwrap_or_default(), self.at, message).into()
    }

    fn next(&mut self) -> Result<Event, Box<Mistake>> {
        let event = self.parser.parse();
        let mark = event.as_ref().map_or_else(|error| error.problem_mark(), |event| Some(event.start_mark));
        self.at = mark.map_or(self.at, position);
        event.map_err(|error| self.refused(error.problem()))
    }

    /// The next value; `None` at the end of a list or table.
    fn value(&mut self, depth: usize, is_literal: bool) -> Result<Option<Value>, Box<Mistake>> {
        if depth > MAX_DEPTH {
            return Err(self.refused(format!("nested deeper than {MAX_DEPTH} levels")));
        }
        let literal = |tag: Option<String>| is_literal || tag.is_some_and(|tag| tag == "!unsafe");
        let (anchor, value) = match self.next()?.data {
            EventData::Alias { anchor } => (
                None,
                self.anchors
                    .get(&anchor)
                    .cloned()
                    .ok_or_else(|| self.refused(format!("there is no anchor {anchor}")))?,
            ),
            EventData::Scalar { anchor, tag, value, style, .. } => {
                (anchor, self.scalar(value, tag, style, is_literal)?)
            }
            EventData::SequenceStart { anchor, tag, .. } => {
                let is_literal = literal(tag);
                let all = std::iter::from_fn(|| self.value(depth + 1, is_literal).transpose());
                (anchor, list(all.collect::<Result<Vec<_>, _>>()?))
            }
            EventData::MappingStart { anchor, tag, .. } => (anchor, self.table(depth + 1, literal(tag))?),
            _ => return Ok(None),
        };
        self.anchors.extend(anchor.map(|anchor| (anchor, value.clone())));
        Ok(Some(value))
    }

    fn table(&mut self, depth: usize, is_literal: bool) -> Result<Value, Box<Mistake>> {
        let (mut merged, mut own) = (Vec::new(), Vec::new());
        while let Some(key) = self.value(depth, true)? {
            if is_dict(&key) || is_list(&key) {
                return Err(self
                    .refused("a key cannot be a table or a list")
                    .with_hint("put quotes around a value that begins with {{")
                    .into());
            }
            let value = self.value(depth, is_literal)?.unwrap_or_else(none);
            if key.as_str() != Some("<<") {
                own.push((key, value));
                continue;
            }
            let tables = if is_list(&value) { items(&value).unwrap_or_default() } else { vec![value] };
            for table in tables.iter().rev() {
                merged.extend(pairs(table).map_err(|_| self.refused("<< takes tables"))?);
            }
        }
        Ok(dict(merged.into_iter().chain(own)))
    }

    fn scalar(
        &self,
        text: String,
        tag: Option<String>,
        style: ScalarStyle,
        is_literal: bool,
    ) -> Result<Value, Box<Mistake>> {
        let as_text = |text: String| {
            if is_literal { text.into() } else { text_value(self.file.unwrap_or_default(), self.at, text) }
        };
        let invalid = || self.refused("the value does not fit its tag");
        match tag.as_deref().map(|tag| tag.trim_start_matches("tag:yaml.org,2002:")) {
            None if style == ScalarStyle::Plain => Ok(typed(&text).unwrap_or_else(|| as_text(text))),
            None | Some("str") => Ok(as_text(text)),
            Some("!unsafe") => Ok(text.into()),
            Some("int" | "bool" | "null") => typed(&text).ok_or_else(invalid),
            Some("float") => text.parse::<f64>().map(Value::from).map_err(|_| invalid()),
            Some("!vault") if self.file.is_some() => {
                let refusal = self.refused("the value is encrypted by Ansible Vault").with_hint(VAULT_HINT);
                Ok(Value::from_object(Vault { text, refusal }))
            }
            Some(other) => Err(self.refused(format!("the tag {other} is not supported"))),
        }
    }
}
