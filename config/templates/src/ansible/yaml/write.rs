//! Writes a value as YAML.

use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use minijinja::Value;
use minijinja::value::ValueKind;

use super::super::python::operators::sorted;
use super::super::python::{Result, dict, error, is_dict, is_list, items, pairs, text};
use super::super::source::{Snippet, has_tags};
use super::Vault;
use super::scalars::typed;

/// The options of PyYAML's `dump`.
#[derive(Default)]
pub struct Style {
    pub indent: i32,
    /// Negative: no line is folded.
    pub width: i32,
    pub is_sorted: bool,
    /// `None`: only the innermost lists and tables are written in brackets.
    pub is_flow: Option<bool>,
    pub has_start: bool,
    pub has_end: bool,
    /// Literal text that looks like a template gets the tag `!unsafe`.
    pub marks_unsafe: bool,
}

/// The text from which [`read_variables`](super::read_variables) reads the same variables.
pub fn write_variables(variables: impl IntoIterator<Item = (String, Value)>) -> Result<String> {
    Style { indent: 2, width: -1, is_flow: Some(false), marks_unsafe: true, ..Style::default() }.write(&dict(variables))
}

impl Style {
    pub fn write(&self, value: &Value) -> Result<String> {
        let mut events = vec![Event::stream_start(Encoding::Utf8), Event::document_start(None, &[], !self.has_start)];
        self.add(value, &mut events)?;
        events.extend([Event::document_end(!self.has_end), Event::stream_end()]);
        let mut out = Vec::new();
        let mut emitter = Emitter::new();
        emitter.set_output_string(&mut out);
        emitter.set_unicode(true);
        emitter.set_indent(self.indent);
        emitter.set_width(self.width);
        events.into_iter().try_for_each(|event| emitter.emit(event)).map_err(error)?;
        drop(emitter);
        String::from_utf8(out).map_err(error)
    }

    fn add(&self, value: &Value, events: &mut Vec<Event>) -> Result<()> {
        let is_flow =
            |inner: &[Value]| self.is_flow.unwrap_or_else(|| !inner.iter().any(|item| is_list(item) || is_dict(item)));
        let (start, inner, end) = if is_dict(value) {
            let mut all = pairs(value)?;
            if self.is_sorted {
                all = sorted(all.clone(), false, |pair| Ok(pair.0.clone())).unwrap_or(all);
            }
            let inner: Vec<Value> = all.into_iter().flat_map(<[Value; 2]>::from).collect();
            let style = if is_flow(&inner) { MappingStyle::Flow } else { MappingStyle::Block };
            (Event::mapping_start(None, None, true, style), inner, Event::mapping_end())
        } else if is_list(value) {
            let inner = items(value)?;
            let style = if is_flow(&inner) { SequenceStyle::Flow } else { SequenceStyle::Block };
            (Event::sequence_start(None, None, true, style), inner, Event::sequence_end())
        } else {
            events.push(self.scalar(value)?);
            return Ok(());
        };
        events.push(start);
        inner.iter().try_for_each(|item| self.add(item, events))?;
        events.push(end);
        Ok(())
    }

    fn scalar(&self, value: &Value) -> Result<Event> {
        let event = |tag: Option<&str>, text: &str, may_be_plain: bool| {
            let style =
                if self.marks_unsafe && text.contains('\n') { ScalarStyle::Literal } else { ScalarStyle::Plain };
            Ok(Event::scalar(None, tag, text, may_be_plain, tag.is_none(), style))
        };
        if let Some(vault) = value.downcast_object_ref::<Vault>() {
            return event(Some("!vault"), &vault.text, false);
        }
        if let Some(snippet) = value.downcast_object_ref::<Snippet>() {
            return event(None, &snippet.text, false);
        }
        let text = text(value)?;
        match value.kind() {
            ValueKind::String if self.marks_unsafe && has_tags(&text) => event(Some("!unsafe"), &text, false),
            ValueKind::String => event(None, &text, typed(&text).is_none() && text != "<<" && text != "="),
            ValueKind::None => event(None, "null", true),
            ValueKind::Bool => event(None, &text.to_lowercase(), true),
            ValueKind::Number if !text.contains('.') => {
                event(None, &text.replace('e', ".0e").replace("inf", ".inf").replace("nan", ".nan"), true)
            }
            _ => event(None, &text, true),
        }
    }
}
