//! The syntax of Momentum's configuration files.
//!
//! ```text
//! # a comment                                   /* another one */
//! include "other.conf"
//! cluster {                                     a scope, some with a name: Listen "10.1.1.1:25" { … }
//!   arp_all_hosts = true                        a value, in quotes if it has other characters than letters
//!   peers = [ n1 = "10.0.0.1" n2 = "10.0.0.2" ] a dictionary
//!   Subscriber = ( "east" "master" )            a list
//! }
//! ```
//! Names are compared without regard to case. `cluster.boot` and `cidr_maintain.conf` are simpler: each line is
//! `name = value`, and quotation marks are optional.

/// A value, a scope, or a directive such as `include`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    pub line: usize,
    /// In lower case.
    pub name: String,
    /// The name of a scope's instance, or the argument of a directive; empty if there is none.
    pub instance: String,
    pub value: Value,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Text(String),
    List(Vec<String>),
    Dictionary(Vec<(String, String)>),
    Scope(Vec<Statement>),
    /// A directive has none.
    None,
}

/// Where a file cannot be read on, and why.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{line}: {reason}")]
pub struct SyntaxError {
    pub line: usize,
    pub reason: String,
}

/// Scopes may lie in each other; deeper than this is no configuration.
const MAX_DEPTH: usize = 64;

/// Reads a whole file.
pub fn parse(text: &str) -> Result<Vec<Statement>, SyntaxError> {
    let mut parser = Parser { tokens: tokens(text)?, at: 0 };
    parser.statements(0)
}

/// Reads a file whose lines are names with values.
pub fn parse_lines(text: &str) -> Result<Vec<Statement>, SyntaxError> {
    let mut statements = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let (line, written) = (number + 1, line.split('#').next().unwrap_or_default().trim());
        if written.is_empty() {
            continue;
        }
        let Some((name, value)) = written.split_once('=') else {
            return Err(SyntaxError { line, reason: format!("expected NAME = VALUE, and not {written}") });
        };
        let (name, value) =
            (name.trim().to_lowercase(), Value::Text(value.trim().trim_matches(['"', '\'']).to_owned()));
        statements.push(Statement { line, name, instance: String::new(), value });
    }
    Ok(statements)
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Word(String),
    /// One of `= { } [ ] ( )`.
    Sign(char),
}

/// The tokens of a text, each with its line.
fn tokens(text: &str) -> Result<Vec<(usize, Token)>, SyntaxError> {
    let mut tokens = Vec::new();
    let (mut rest, mut line) = (text, 1);
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => match rest[2..].find("*/") {
                Some(end) => end + 4,
                None => return Err(SyntaxError { line, reason: "this comment has no end".into() }),
            },
            '"' | '\'' => {
                let (word, length) = quoted(&rest[1..], first)
                    .ok_or_else(|| SyntaxError { line, reason: "this text has no closing quotation mark".into() })?;
                tokens.push((line, Token::Word(word)));
                length + 1
            }
            '=' | '{' | '}' | '[' | ']' | '(' | ')' => {
                tokens.push((line, Token::Sign(first)));
                1
            }
            c if c.is_whitespace() || matches!(c, ',' | ';') => c.len_utf8(),
            _ => {
                let ends = |c: char| c.is_whitespace() || "#\"'={}[](),;".contains(c);
                let length = rest.find(ends).unwrap_or(rest.len());
                tokens.push((line, Token::Word(rest[..length].to_owned())));
                length
            }
        };
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    Ok(tokens)
}

/// The text up to the closing mark, and the length with it. A backslash keeps a quotation mark.
fn quoted(text: &str, mark: char) -> Option<(String, usize)> {
    let mut word = String::new();
    let mut chars = text.char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        match c {
            c if c == mark => return Some((word, at + 1)),
            '\\' if chars.peek().is_some_and(|(_, next)| *next == mark) => {
                word.push(mark);
                chars.next();
            }
            c => word.push(c),
        }
    }
    None
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    at: usize,
}

impl Parser {
    fn next(&mut self) -> Option<(usize, Token)> {
        let token = self.tokens.get(self.at).cloned();
        self.at += 1;
        token
    }

    fn next_is(&self, sign: char) -> bool {
        self.tokens.get(self.at).is_some_and(|(_, token)| *token == Token::Sign(sign))
    }

    /// The statements up to the end of the scope.
    fn statements(&mut self, depth: usize) -> Result<Vec<Statement>, SyntaxError> {
        let mut statements = Vec::new();
        while let Some((line, token)) = self.next() {
            match token {
                Token::Sign('}') if depth > 0 => return Ok(statements),
                Token::Sign(sign) => {
                    return Err(SyntaxError { line, reason: format!("a name was expected, and not {sign}") });
                }
                Token::Word(name) => statements.push(self.statement(line, name.to_lowercase(), depth)?),
            }
        }
        match depth {
            0 => Ok(statements),
            _ => Err(SyntaxError { line: self.last_line(), reason: "a closing } is missing".into() }),
        }
    }

    fn last_line(&self) -> usize {
        self.tokens.last().map_or(1, |(line, _)| *line)
    }

    fn statement(&mut self, line: usize, name: String, depth: usize) -> Result<Statement, SyntaxError> {
        if depth > MAX_DEPTH {
            return Err(SyntaxError { line, reason: "the scopes are nested too deeply".into() });
        }
        let mut instance = String::new();
        loop {
            let word = match self.tokens.get(self.at) {
                Some((_, Token::Word(word))) if instance.is_empty() => word.clone(),
                _ if self.next_is('{') => {
                    self.at += 1;
                    let value = Value::Scope(self.statements(depth + 1)?);
                    return Ok(Statement { line, name, instance, value });
                }
                _ if self.next_is('=') && instance.is_empty() => {
                    self.at += 1;
                    return Ok(Statement { line, name, instance, value: self.value(line)? });
                }
                // `include "other.conf"`
                _ if !instance.is_empty() => return Ok(Statement { line, name, instance, value: Value::None }),
                _ => return Err(SyntaxError { line, reason: format!("{name} has neither a value nor a scope") }),
            };
            self.at += 1;
            instance = word;
        }
    }

    fn value(&mut self, line: usize) -> Result<Value, SyntaxError> {
        match self.next() {
            Some((_, Token::Word(word))) => Ok(Value::Text(word)),
            Some((_, Token::Sign('('))) => {
                let mut list = Vec::new();
                loop {
                    match self.next() {
                        Some((_, Token::Word(word))) => list.push(word),
                        Some((_, Token::Sign(')'))) => return Ok(Value::List(list)),
                        _ => return Err(SyntaxError { line, reason: "this list has no closing )".into() }),
                    }
                }
            }
            Some((_, Token::Sign('['))) => {
                let mut entries = Vec::new();
                loop {
                    let key = match self.next() {
                        Some((_, Token::Word(key))) => key,
                        Some((_, Token::Sign(']'))) => return Ok(Value::Dictionary(entries)),
                        _ => return Err(SyntaxError { line, reason: "this dictionary has no closing ]".into() }),
                    };
                    match (self.next(), self.next()) {
                        (Some((_, Token::Sign('='))), Some((_, Token::Word(value)))) => entries.push((key, value)),
                        _ => {
                            return Err(SyntaxError { line, reason: format!("{key} has no value in this dictionary") });
                        }
                    }
                }
            }
            _ => Err(SyntaxError { line, reason: "a value is missing behind =".into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(line: usize, name: &str, value: &str) -> Statement {
        Statement { line, name: name.into(), instance: String::new(), value: Value::Text(value.into()) }
    }

    #[test]
    fn every_form_is_read() {
        let words = |list: &[&str]| list.iter().map(|word| (*word).to_owned()).collect();
        for (written, expected) in [
            ("a = b # c\nD=\"e # f\"", vec![text(1, "a", "b"), text(2, "d", "e # f")]),
            ("/* a = 1\n*/ b = 'say \"x\"'", vec![text(2, "b", "say \"x\"")]),
            ("/*/ a = 1 */ b = 2", vec![text(1, "b", "2")]),
            (r#"a = "say \"x\" \d""#, vec![text(1, "a", r#"say "x" \d"#)]),
            (
                "Listen \"10.1.1.1:25\" {\n x = 1\n}",
                vec![Statement {
                    line: 1,
                    name: "listen".into(),
                    instance: "10.1.1.1:25".into(),
                    value: Value::Scope(vec![text(2, "x", "1")]),
                }],
            ),
            (
                "include \"b.conf\"\na = 1",
                vec![
                    Statement { line: 1, name: "include".into(), instance: "b.conf".into(), value: Value::None },
                    text(2, "a", "1"),
                ],
            ),
            ("a = ( \"x\" y, z )", vec![Statement { value: Value::List(words(&["x", "y", "z"])), ..text(1, "a", "") }]),
            (
                "a = [\n n1 = \"10.0.0.1\"\n]",
                vec![Statement {
                    value: Value::Dictionary(vec![("n1".into(), "10.0.0.1".into())]),
                    ..text(1, "a", "")
                }],
            ),
        ] {
            assert_eq!(parse(written).expect(written), expected, "{written}");
        }
    }

    #[test]
    fn lines_have_a_name_and_a_value() {
        let written = "# comment\nrepo=auto,eccmgr.example.com\n\nSeries = \"rbl zombie\" # two\n";
        let expected = vec![text(2, "repo", "auto,eccmgr.example.com"), text(4, "series", "rbl zombie")];
        assert_eq!(parse_lines(written), Ok(expected));
        assert_eq!(parse_lines("a=1\nb\n").expect_err("no value").line, 2);
    }

    #[test]
    fn errors_name_their_line() {
        for (written, line, reason) in [
            ("a = 1\nb = \"x", 2, "quotation mark"),
            ("a {\n b = 1\n", 2, "closing }"),
            ("a = 1 }", 1, "a name was expected"),
            ("\n\na", 3, "neither a value nor a scope"),
            ("a = ( x", 1, "closing )"),
            ("a = [ x ]", 1, "no value"),
            ("a =", 1, "a value is missing"),
            ("/* a", 1, "no end"),
        ] {
            let error = parse(written).expect_err(written);
            assert!(error.line == line && error.reason.contains(reason), "{written:?}: {error}");
        }
        assert!(parse(&"a {".repeat(10_000)).is_err(), "deep nesting must not exhaust the stack");
    }
}
