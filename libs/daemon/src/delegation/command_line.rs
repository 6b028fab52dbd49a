//! Command lines for delegated commands: words, quotes, and arguments by their declaration.

use serde_json::{Map, Value};

use crate::control::declaration::ArgumentError;
use crate::control::programs::{self, PROGRAMS};
use crate::control::{Argument, Declaration, Kind, Position};
use config_documents::hint::nearest;
use ec_wire::error::Failure;
use ec_wire::text::shell_word;

/// What scripts for Momentum's console begin with, or `duravip` takes, and its form here. The first one
/// counts.
const ALIASES: &[(&str, &str)] = &[
    ("cluster duravip announce view", "duravip announce"),
    ("cluster duravip", "duravip"),
    ("cluster arp show", "duravip arp"),
    ("cluster membership", "duravip members"),
    ("cluster show logs", "logd logs"),
    ("duravip announce view", "duravip announce"),
    ("duravip arp show", "duravip arp"),
    ("duravip simulate --without", "duravip simulate"),
];

/// A command line that was understood.
#[derive(Debug, Clone, PartialEq)]
pub struct ParsedCommand {
    /// `None` for a command of the whole node.
    pub program: Option<&'static str>,
    pub declaration: &'static Declaration,
    /// A JSON object; `null` without arguments.
    pub arguments: Value,
}

fn usage(message: impl Into<String>) -> Failure {
    Failure::new(message).code("usage")
}

/// Splits a line into words as a shell does: with quotes and backslashes, and nothing else.
pub fn split(line: &str) -> Result<Vec<String>, Failure> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = line.chars();
    while let Some(c) = characters.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => {
                let escaped = characters.next().ok_or_else(|| usage("the line ends with a backslash"))?;
                let word = word.get_or_insert_default();
                // Between double quotes, others keep the backslash: a regular expression needs it.
                if quote.is_some() && !matches!(escaped, '"' | '\\' | '$' | '`') {
                    word.push('\\');
                }
                word.push(escaped);
            }
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    if let Some(quote) = quote {
        return Err(usage(format!("a quote {quote} is not closed")));
    }
    words.extend(word);
    Ok(words)
}

/// Replaces Momentum's words.
fn with_present_names(mut words: Vec<String>) -> Vec<String> {
    for (old, new) in ALIASES {
        let old: Vec<&str> = old.split(' ').collect();
        if words.len() >= old.len() && words.iter().zip(&old).all(|(word, old)| word == old) {
            drop(words.splice(..old.len(), new.split(' ').map(str::to_owned)));
            break;
        }
    }
    words
}

/// Parses `[PROGRAM] COMMAND [ARGUMENT…]`.
pub fn parse(line: &str) -> Result<ParsedCommand, Failure> {
    let words = with_present_names(split(line)?);
    let first = words.first().ok_or_else(|| usage("no command was given").hint("version is one"))?;
    let program = PROGRAMS.iter().find(|program| program.name == first);
    let (rest, commands): (&[String], Vec<&'static Declaration>) = match program {
        Some(program) => (&words[1..], program.commands().collect()),
        None => (&words, programs::NODE.to_vec()),
    };
    let program = program.map(|program| program.name);
    let (declaration, rest) = find(&commands, rest).ok_or_else(|| unknown(program, rest, &commands))?;
    let arguments = arguments(declaration, rest).map_err(|why| {
        let program = program.map(|program| format!("{program} ")).unwrap_or_default();
        usage(why.to_string()).hint(format!("usage: {program}{}", declaration.usage()))
    })?;
    Ok(ParsedCommand { program, declaration, arguments })
}

/// The command that the words begin with, and what follows it.
fn find<'w>(commands: &[&'static Declaration], words: &'w [String]) -> Option<(&'static Declaration, &'w [String])> {
    (1..=words.len().min(2)).rev().find_map(|count| {
        let name = words[..count].join(" ");
        let declaration = commands.iter().find(|declaration| declaration.name == name)?;
        Some((*declaration, &words[count..]))
    })
}

fn unknown(program: Option<&str>, words: &[String], commands: &[&'static Declaration]) -> Failure {
    let names: Vec<&str> = commands.iter().map(|declaration| declaration.name).collect();
    let Some(word) = words.first() else {
        return usage("no command was given").hint(format!("its commands are {}", names.join(", ")));
    };
    let Some(program) = program else {
        let have = PROGRAMS.iter().filter(|program| find(&program.commands().collect::<Vec<_>>(), words).is_some());
        let have: Vec<String> = have.map(|program| format!("{} {word}", program.name)).collect();
        let known = PROGRAMS.iter().map(|program| program.name).chain(names.iter().copied());
        let hint = match (have.is_empty(), nearest(word, known)) {
            (false, _) => format!("name the program: {}", have.join(", ")),
            (true, Some(meant)) => format!("did you mean {meant}?"),
            (true, None) => {
                let programs: Vec<&str> = PROGRAMS.iter().map(|program| program.name).collect();
                format!("a command begins with {}, or is one of {}", programs.join(", "), names.join(", "))
            }
        };
        return usage(format!("no program or command is called {}", shell_word(word))).hint(hint);
    };
    let hint = match nearest(word, names.iter().copied()) {
        Some(meant) => format!("did you mean {program} {meant}?"),
        None => format!("its commands are {}", names.join(", ")),
    };
    usage(format!("{program} has no command {}", shell_word(word))).hint(hint)
}

fn arguments(declaration: &'static Declaration, words: &[String]) -> Result<Value, ArgumentError> {
    let mut found = Map::new();
    let mut positional = declaration.arguments.iter().filter(|argument| argument.position != Position::Option);
    let mut rest: Option<(&Argument, &str, Vec<&str>)> = None;
    let mut words = words.iter().map(String::as_str);
    let mut options_end = false;
    while let Some(word) = words.next() {
        if word == "--" && !options_end {
            options_end = true;
        } else if let Some(option) = word.strip_prefix("--").filter(|_| !options_end) {
            let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
            let known =
                |argument: &&Argument| argument.position == Position::Option && argument.name.replace('_', "-") == name;
            let argument =
                declaration.arguments.iter().find(known).ok_or_else(|| ArgumentError::UnknownOption(name.into()))?;
            let value = match (argument.kind, value) {
                (Kind::Flag, None) => Value::Bool(true),
                (Kind::Flag, Some(_)) => return Err(ArgumentError::Flag(name.into())),
                (_, Some(value)) => argument.parse(value)?,
                (_, None) => argument.parse(words.next().ok_or_else(|| ArgumentError::NoValue(name.into()))?)?,
            };
            found.insert(argument.name.to_owned(), value);
        } else if let Some((_, _, rest)) = &mut rest {
            rest.push(word);
        } else {
            let argument = positional.next().ok_or_else(|| ArgumentError::TooMuch(word.into()))?;
            match argument.kind {
                Kind::Rest(separator) => rest = Some((argument, separator, vec![word])),
                Kind::Word if word == argument.name => {}
                Kind::Word => {
                    return Err(ArgumentError::Word { expected: argument.name, found: word.into() });
                }
                _ => drop(found.insert(argument.name.to_owned(), argument.parse(word)?)),
            }
        }
    }
    if let Some((argument, separator, words)) = rest {
        found.insert(argument.name.to_owned(), Value::from(words.join(separator)));
    }
    if let Some(missing) = positional.find(|argument| argument.position == Position::Required) {
        return Err(ArgumentError::Missing(missing.usage()));
    }
    Ok(if found.is_empty() { Value::Null } else { Value::Object(found) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn words_are_split_like_in_a_shell() {
        for (line, words) in [
            ("  a  b ", vec!["a", "b"]),
            (r#"a'b c'"d e" f"#, vec!["ab cd e", "f"]),
            (r#"a\ b "c\"d" 'e\f' '' "#, vec!["a b", "c\"d", "e\\f", ""]),
            (r#""\d+\\\$" \d"#, vec![r"\d+\$", "d"]),
        ] {
            assert_eq!(split(line).expect("it is complete"), words, "{line}");
        }
        assert!(split("a 'b").is_err() && split("a\\").is_err());
    }

    #[test]
    fn command_lines_become_typed_arguments() {
        for (line, program, name, arguments) in [
            ("version", None, "version", json!(null)),
            ("config reload", None, "config reload", json!(null)),
            ("duravip show", Some("duravip"), "show", json!(null)),
            ("duravip config show duravip.toml", Some("duravip"), "config show", json!({"file": "duravip.toml"})),
            ("duravip move mx-1 to n2", Some("duravip"), "move", json!({"address": "mx-1", "node": "n2"})),
            (
                "cluster duravip move 10.1.1.1 to n2",
                Some("duravip"),
                "move",
                json!({"address": "10.1.1.1", "node": "n2"}),
            ),
            ("cluster duravip announce view", Some("duravip"), "announce", json!(null)),
            ("duravip arp show", Some("duravip"), "arp", json!(null)),
            ("duravip simulate --without n2", Some("duravip"), "simulate", json!({"without": "n2"})),
            ("duravip history --count 3", Some("duravip"), "history", json!({"count": 3})),
            (
                "cidr query show count for 10.0.0.0/8 in spam --format=json",
                Some("cidr"),
                "query",
                json!({"format": "json", "query": "show count for 10.0.0.0/8 in spam"}),
            ),
            (
                "logd grep 'a b' mainlog --ignore-case",
                Some("logd"),
                "grep",
                json!({"regex": "a b", "log": "mainlog", "ignore_case": true}),
            ),
        ] {
            let parsed = parse(line).unwrap_or_else(|failure| panic!("{line}: {failure}"));
            assert_eq!((parsed.program, parsed.declaration.name), (program, name), "{line}");
            assert_eq!(parsed.arguments, arguments, "{line}");
            assert_eq!(parsed.declaration.check(&parsed.arguments), Ok(()), "{line}");
        }
    }

    #[test]
    fn wrong_command_lines_name_the_way_out() {
        for (line, message, hint) in [
            ("", "no command", "version"),
            ("show", "no program or command is called show", "duravip show"),
            ("duravpi show", "duravpi", "did you mean duravip?"),
            ("duravip shwo", "duravip has no command shwo", "did you mean duravip show?"),
            ("duravip move mx-1 from n2", "to is expected, not from", "usage: duravip move ADDRESS to NODE"),
            ("duravip move mx-1", "to is missing", "usage"),
            ("duravip explain a b", "b is too much", "usage"),
            ("duravip history --count many", "a number", "usage"),
            ("duravip history --cuont 3", "--cuont", "usage"),
            ("sh -c reboot", "sh", "a command begins with"),
        ] {
            let failure = parse(line).expect_err(line);
            assert_eq!(failure.code, "usage", "{line}");
            assert!(failure.message.contains(message), "{line}: {failure}");
            let given = failure.hint.unwrap_or_default();
            assert!(given.contains(hint), "{line}: {given}");
        }
    }
}
