//! Errors as others get them: with their causes on one line, and as the answer to a command.

use std::error::Error;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The error of a command, as the client gets it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// A stable identifier for programs; empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub code: String,
}

impl Failure {
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub fn code(mut self, code: impl Into<String>) -> Self {
        self.code = code.into();
        self
    }

    /// A failure with the message of an error and its causes.
    pub fn of(error: &dyn Error) -> Self {
        Self::new(Chain(error).to_string())
    }
}

/// Formats an error followed by its causes, separated by `: `. A cause whose message the text already ends
/// with is omitted.
pub struct Chain<'a>(pub &'a (dyn Error + 'a));

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        let mut cause = self.0.source();
        while let Some(error) = cause.filter(|error| !text.ends_with(&Chain(*error).to_string())) {
            let message = error.to_string();
            if !text.ends_with(&message) {
                text.push_str(": ");
                text.push_str(&message);
            }
            cause = error.source();
        }
        f.write_str(&text)
    }
}

/// The message of the innermost cause, which is the most specific one.
pub fn root_cause(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(cause) = innermost.source() {
        innermost = cause;
    }
    innermost.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{message}")]
    struct Layer {
        message: &'static str,
        source: Option<Box<Layer>>,
    }

    #[test]
    fn repeated_causes_are_omitted() {
        let inner = Layer { message: "refused", source: None };
        let middle = Layer { message: "connect: refused", source: Some(inner.into()) };
        let outer = Layer { message: "cannot fetch", source: Some(middle.into()) };
        assert_eq!(Chain(&outer).to_string(), "cannot fetch: connect: refused");
        assert_eq!(root_cause(&outer), "refused");
        let complete = Layer { message: "r1: cannot fetch: connect: refused", source: Some(outer.into()) };
        assert_eq!(Chain(&complete).to_string(), "r1: cannot fetch: connect: refused");
    }
}
