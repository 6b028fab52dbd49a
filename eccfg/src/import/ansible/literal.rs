//! Python's literals, which give the values of an INI inventory their types.
//!
//! Jinja's literals are not the same: `[true]` and `010` are text for Python, and `1,2` is a tuple.

use minijinja::Value;

const MAX_DEPTH: usize = 64;

pub(super) struct Literal {
    /// `None` if the text is no literal.
    pub value: Option<Value>,
    /// A form in it that `vars.yml` cannot hold, or that is not understood.
    pub inexact: Option<&'static str>,
}

pub(super) fn parse(text: &str) -> Literal {
    let mut parser = Parser { rest: text, inexact: None };
    let value = parser.whole();
    Literal { value, inexact: parser.inexact }
}

struct Parser<'a> {
    rest: &'a str,
    inexact: Option<&'static str>,
}

impl Parser<'_> {
    fn whole(&mut self) -> Option<Value> {
        let mut items = vec![self.value(0)?];
        let mut is_tuple = false;
        while self.take(",") {
            is_tuple = true;
            if !self.is_at_end() {
                items.push(self.value(0)?);
            }
        }
        if !self.is_at_end() {
            return None;
        }
        if is_tuple { Some(self.tuple(items)) } else { items.pop() }
    }

    fn is_at_end(&mut self) -> bool {
        self.take("#") || self.rest.is_empty()
    }

    /// Skips spaces, and the token if it follows. A comment reaches to the end.
    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start_matches([' ', '\t']);
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = if token == "#" { "" } else { rest };
        true
    }

    fn value(&mut self, depth: usize) -> Option<Value> {
        if depth > MAX_DEPTH {
            self.inexact = Some("too many brackets");
            return None;
        }
        if self.take("[") {
            return self.items("]", depth).map(Value::from);
        }
        if self.take("{") {
            return self.table(depth);
        }
        if self.take("(") {
            return self.parenthesized(depth);
        }
        if self.string_prefix().is_some() {
            return self.strings();
        }
        for (word, value) in [("True", Value::from(true)), ("False", Value::from(false)), ("None", Value::from(()))] {
            if self.take(word) {
                return Some(value);
            }
        }
        self.number()
    }

    fn items(&mut self, end: &str, depth: usize) -> Option<Vec<Value>> {
        let mut items = Vec::new();
        while !self.take(end) {
            items.push(self.value(depth + 1)?);
            if !self.take(",") {
                return self.take(end).then_some(items);
            }
        }
        Some(items)
    }

    fn parenthesized(&mut self, depth: usize) -> Option<Value> {
        if self.take(")") {
            return Some(self.tuple(Vec::new()));
        }
        let first = self.value(depth + 1)?;
        if !self.take(",") {
            return self.take(")").then_some(first);
        }
        let others = self.items(")", depth)?;
        Some(self.tuple([vec![first], others].concat()))
    }

    fn tuple(&mut self, items: Vec<Value>) -> Value {
        self.inexact = Some("a tuple");
        items.into()
    }

    fn table(&mut self, depth: usize) -> Option<Value> {
        let mut pairs = Vec::new();
        while !self.take("}") {
            let key = self.value(depth + 1)?;
            if !self.take(":") {
                self.inexact = Some("a set");
                return None;
            }
            pairs.push((key, self.value(depth + 1)?));
            if !self.take(",") {
                return self.take("}").then(|| Value::from_pairs(pairs));
            }
        }
        Some(Value::from_pairs(pairs))
    }

    /// Returns the letters before the quote, if a string follows.
    fn string_prefix(&mut self) -> Option<String> {
        self.take("");
        let prefix = self.rest[..self.rest.find(['"', '\''])?].to_lowercase();
        ["", "r", "u", "b", "br", "rb"].contains(&prefix.as_str()).then_some(prefix)
    }

    /// Strings in a row are one.
    fn strings(&mut self) -> Option<Value> {
        let mut text = String::new();
        while let Some(prefix) = self.string_prefix() {
            if prefix.contains('b') {
                self.inexact = Some("bytes");
            }
            self.rest = &self.rest[prefix.len()..];
            let quote = ["'''", "\"\"\"", "'", "\""].into_iter().find(|quote| self.take(quote))?;
            while !self.rest.starts_with(quote) {
                match self.character()? {
                    '\\' if prefix.contains('r') => text.extend(['\\', self.character()?]),
                    '\\' => self.escape(&mut text)?,
                    plain => text.push(plain),
                }
            }
            self.take(quote);
        }
        Some(text.into())
    }

    fn character(&mut self) -> Option<char> {
        let first = self.rest.chars().next()?;
        self.rest = &self.rest[first.len_utf8()..];
        Some(first)
    }

    fn escape(&mut self, text: &mut String) -> Option<()> {
        match self.character()? {
            'n' => text.push('\n'),
            'r' => text.push('\r'),
            't' => text.push('\t'),
            'x' => text.push(self.code_point(2)?),
            'u' => text.push(self.code_point(4)?),
            'U' => text.push(self.code_point(8)?),
            plain @ ('\\' | '\'' | '"') => text.push(plain),
            other => {
                if matches!(other, '0'..='7' | 'a' | 'b' | 'f' | 'v' | 'N') {
                    self.inexact = Some("a rare escape sequence");
                }
                text.extend(['\\', other]);
            }
        }
        Some(())
    }

    fn code_point(&mut self, digits: usize) -> Option<char> {
        let (code, rest) = self.rest.split_at_checked(digits)?;
        self.rest = rest;
        char::from_u32(u32::from_str_radix(code, 16).ok()?)
    }

    fn number(&mut self) -> Option<Value> {
        let is_negative = self.take("-");
        if !is_negative {
            self.take("+");
        }
        self.take("");
        let end = self.rest.find([' ', '\t', ',', ':', ']', ')', '}', '#']).unwrap_or(self.rest.len());
        let (written, rest) = self.rest.split_at(end);
        self.rest = rest;
        let is_separated_well = !written.contains("__") && !written.ends_with('_');
        if !written.starts_with(|c: char| c.is_ascii_digit() || c == '.') || !is_separated_well {
            return None;
        }

        let sign: i8 = if is_negative { -1 } else { 1 };
        let text = written.replace('_', "").to_lowercase();
        if text.strip_suffix('j').is_some_and(|rest| rest.parse::<f64>().is_ok()) {
            self.inexact = Some("a complex number");
        }
        let (digits, radix) = match text.split_at_checked(2) {
            Some(("0x", digits)) => (digits, 16),
            Some(("0o", digits)) => (digits, 8),
            Some(("0b", digits)) => (digits, 2),
            _ if text.contains(['.', 'e']) => return Some((f64::from(sign) * text.parse::<f64>().ok()?).into()),
            _ if text.starts_with('0') && text.contains(|c| c != '0') => return None,
            _ => (text.as_str(), 10),
        };
        if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
            return None;
        }
        let Ok(amount) = i128::from_str_radix(digits, radix) else {
            self.inexact = Some("a very large number");
            return None;
        };
        Some((i128::from(sign) * amount).into())
    }
}
