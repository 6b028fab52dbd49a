//! The declaration of a command: its name, its help, its typed arguments and the role that it needs.
//!
//! Servers, nodes and control sockets check a request by the same declaration. [`super::programs`] has the table.

use serde_json::{Map, Value};

use ec_wire::AccountRole;
use ec_wire::error::Failure;
use ec_wire::text::shell_word;

/// A command of a program.
#[derive(Debug, PartialEq, Eq)]
pub struct Declaration {
    /// One or two words, such as `show` or `config show`.
    pub name: &'static str,
    /// One line.
    pub help: &'static str,
    pub arguments: &'static [Argument],
    /// The role that a user needs.
    pub role: AccountRole,
    /// The command changes something, so it is recorded with its author before it is sent.
    pub changes: bool,
}

/// An argument of a command: a key of the JSON object that the program gets.
#[derive(Debug, PartialEq, Eq)]
pub struct Argument {
    pub name: &'static str,
    pub kind: Kind,
    pub position: Position,
}

/// The arguments of a command are not what its declaration says.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum ArgumentError {
    #[error("{name} is {expected}, not {value}")]
    Type { name: &'static str, expected: String, value: Value },
    #[error("there is no option --{0}")]
    UnknownOption(String),
    #[error("--{0} takes no value")]
    Flag(String),
    #[error("--{0} needs a value")]
    NoValue(String),
    #[error("{expected} is expected, not {}", shell_word(found))]
    Word { expected: &'static str, found: String },
    #[error("{} is too much", shell_word(.0))]
    TooMuch(String),
    /// With the argument as the usage has it.
    #[error("{0} is missing")]
    Missing(String),
}

/// The type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Text,
    /// The name of a node.
    Node,
    Number,
    /// An option without a value; `true` if it is there.
    Flag,
    Choice(&'static [&'static str]),
    /// The word itself, as `to` in `move ADDRESS to NODE`. The program does not get it.
    Word,
    /// All words to the end, joined by this separator.
    Rest(&'static str),
}

/// The position of an argument in a command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    Required,
    Optional,
    /// `--name VALUE`, anywhere.
    Option,
}

/// Whether an account with a role may run what needs another.
pub fn covers(role: AccountRole, needed: AccountRole) -> bool {
    let rank = |role| match role {
        AccountRole::Reader => 0,
        AccountRole::Committer => 1,
        AccountRole::Admin => 2,
    };
    rank(role) >= rank(needed)
}

impl Declaration {
    /// The name with the arguments, such as `move ADDRESS to NODE`.
    pub fn usage(&self) -> String {
        let arguments = self.arguments.iter().map(Argument::usage);
        std::iter::once(self.name.to_owned()).chain(arguments).collect::<Vec<_>>().join(" ")
    }

    /// Checks the JSON arguments of a request.
    pub fn check(&self, arguments: &Value) -> Result<(), Failure> {
        let none = Map::new();
        let given = match arguments {
            Value::Null => &none,
            Value::Object(given) => given,
            _ => return Err(self.misuse("its arguments are not an object")),
        };
        let known = |name: &str| self.arguments.iter().find(|argument| argument.name == name);
        for (name, value) in given {
            let argument = known(name).ok_or_else(|| self.misuse(&format!("it has no argument {name:?}")))?;
            argument.check(value).map_err(|why| self.misuse(&why.to_string()))?;
        }
        let is_missing = |argument: &&Argument| argument.is_required() && !given.contains_key(argument.name);
        match self.arguments.iter().find(is_missing) {
            Some(missing) => Err(self.misuse(&format!("{} is missing", missing.usage()))),
            None => Ok(()),
        }
    }

    pub(crate) fn misuse(&self, why: &str) -> Failure {
        Failure::new(format!("{}: {why}", self.name)).hint(format!("usage: {}", self.usage())).code("usage")
    }
}

impl Argument {
    pub(crate) fn is_required(&self) -> bool {
        self.position == Position::Required && self.kind != Kind::Word
    }

    /// The name of its option.
    pub(crate) fn option(&self) -> String {
        format!("--{}", self.name.replace('_', "-"))
    }

    pub(crate) fn usage(&self) -> String {
        let value = match self.kind {
            Kind::Word => return self.name.to_owned(),
            Kind::Flag => return format!("[{}]", self.option()),
            Kind::Choice(choices) => choices.join("|"),
            Kind::Rest(_) => format!("{}…", self.name.to_uppercase()),
            _ => self.name.to_uppercase(),
        };
        match self.position {
            Position::Required => value,
            Position::Optional => format!("[{value}]"),
            Position::Option => format!("[{} {value}]", self.option()),
        }
    }

    /// Converts a word of a command line.
    pub(crate) fn parse(&self, word: &str) -> Result<Value, ArgumentError> {
        let value = match self.kind {
            Kind::Number => Value::from(word.parse::<u64>().map_err(|_| self.wrong_type("a number", &word.into()))?),
            _ => Value::from(word),
        };
        self.check(&value).map(|()| value)
    }

    fn check(&self, value: &Value) -> Result<(), ArgumentError> {
        let expected = match (self.kind, value) {
            (Kind::Text | Kind::Node | Kind::Rest(_), Value::String(_)) | (Kind::Flag, Value::Bool(_)) => None,
            (Kind::Number, Value::Number(number)) if number.is_u64() => None,
            (Kind::Choice(choices), Value::String(text)) if choices.contains(&text.as_str()) => None,
            (Kind::Text | Kind::Node | Kind::Rest(_), _) => Some("a text".to_owned()),
            (Kind::Flag, _) => Some("true or false".to_owned()),
            (Kind::Number, _) => Some("a number".to_owned()),
            (Kind::Choice(choices), _) => Some(choices.join(" or ")),
            (Kind::Word, _) => Some("no argument".to_owned()),
        };
        expected.map_or(Ok(()), |expected| Err(self.wrong_type(&expected, value)))
    }

    fn wrong_type(&self, expected: &str, value: &Value) -> ArgumentError {
        ArgumentError::Type { name: self.name, expected: expected.to_owned(), value: value.clone() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::control::programs;

    #[test]
    fn every_role_covers_itself_and_lower_ones() {
        use AccountRole::{Admin, Committer, Reader};
        for (role, covered) in [(Reader, [true, false, false]), (Committer, [true, true, false]), (Admin, [true; 3])] {
            assert_eq!([Reader, Committer, Admin].map(|needed| covers(role, needed)), covered, "{role:?}");
        }
    }

    #[test]
    fn arguments_are_checked_by_their_types() {
        let explain = &programs::duravip::EXPLAIN;
        assert_eq!(explain.check(&json!({"address": "10.1.1.1"})), Ok(()));
        for wrong in [json!(null), json!([]), json!({"address": 1}), json!({"address": "a", "node": "n1"})] {
            let failure = explain.check(&wrong).expect_err("it is refused");
            assert_eq!(failure.hint.as_deref(), Some("usage: explain ADDRESS"), "{wrong}");
        }
    }
}
