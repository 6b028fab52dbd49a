//! The syntax of `keepalived.conf`: statements of words, one per line, some with a block. Includes,
//! definitions and conditions are resolved here, so that the conversion sees one list of statements.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Limit of nested includes: a file that includes itself ends here.
const MAX_DEPTH: usize = 16;
/// Limit of a line whose definitions are replaced: one that refers to itself ends here.
const MAX_LINE_BYTES: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum SyntaxError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{}:{line}: the block that begins here does not end", path.display())]
    OpenBlock { path: PathBuf, line: usize },
    #[error("{}:{line}: a }} without its {{", path.display())]
    UnopenedBlock { path: PathBuf, line: usize },
    #[error("{}: files include each other more than {MAX_DEPTH} levels deep", path.display())]
    Depth { path: PathBuf },
}

/// A statement, such as `priority 100` or `vrrp_instance VI_1 { … }`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    /// File and line, for notes.
    pub at: String,
    pub words: Vec<String>,
    /// The first parameter is in quotes.
    pub quoted: bool,
    pub block: Option<Vec<Statement>>,
}

impl Statement {
    pub fn keyword(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    /// The first parameter.
    pub fn value(&self) -> &str {
        self.words.get(1).map_or("", String::as_str)
    }

    pub fn statements(&self) -> &[Statement] {
        self.block.as_deref().unwrap_or_default()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Quoted(String),
    Open,
    Close,
    LineEnd,
}

/// The content of a file and of those that it includes.
#[derive(Debug, PartialEq, Eq)]
pub struct Content {
    pub statements: Vec<Statement>,
    /// If no conditional line applied: the ids that they are for.
    pub other_ids: BTreeSet<String>,
}

/// Reads a file with everything that it includes. `id` selects the lines that begin with `@id` or `@^id`.
pub fn read(path: &Path, id: &str) -> Result<Content, SyntaxError> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let directory = absolute.parent().unwrap_or(&absolute).display().to_string();
    let definitions = BTreeMap::from([("_INSTANCE".to_owned(), id.to_owned()), ("_PWD".to_owned(), directory)]);
    let mut reader = Reader { id, definitions, open_definition: None, other_ids: BTreeSet::new(), applied: false };
    let statements = reader.read(path, 0)?;
    let other_ids = if reader.applied { BTreeSet::new() } else { reader.other_ids };
    Ok(Content { statements, other_ids })
}

struct Reader<'a> {
    id: &'a str,
    definitions: BTreeMap<String, String>,
    /// The definition that continues in the next line.
    open_definition: Option<String>,
    other_ids: BTreeSet<String>,
    /// Whether a conditional line has applied.
    applied: bool,
}

impl Reader<'_> {
    fn read(&mut self, path: &Path, depth: usize) -> Result<Vec<Statement>, SyntaxError> {
        if depth > MAX_DEPTH {
            return Err(SyntaxError::Depth { path: path.into() });
        }
        let bytes = std::fs::read(path).map_err(|source| SyntaxError::Read { path: path.into(), source })?;
        // Comments may have any encoding.
        let text = String::from_utf8_lossy(&bytes);
        let mut tokens = Vec::new();
        for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            self.tokens(line, 0, &mut |token| tokens.push((number + 1, token)));
        }
        let mut tokens = tokens.into_iter().peekable();
        let statements = self.block(path, depth, &mut tokens, None)?;
        Ok(statements)
    }

    /// Passes on the tokens of a line, unless its condition does not apply, or it defines a word. A word may
    /// stand for several lines.
    fn tokens(&mut self, line: &str, depth: usize, add: &mut impl FnMut(Token)) {
        let line = without_comment(line);
        if let Some(name) = self.open_definition.take() {
            let (line, continues) = without_continuation(line);
            let value = self.definitions.entry(name.clone()).or_default();
            value.push_str(line);
            value.push('\n');
            self.open_definition = continues.then_some(name);
            return;
        }
        let Some(line) = self.selected(line) else { return };
        if let Some((name, value)) = definition(line) {
            let (value, continues) = without_continuation(value.trim());
            self.open_definition = continues.then(|| name.to_owned());
            self.definitions.insert(name.to_owned(), value.trim_matches('"').to_owned());
            return;
        }
        let expanded = self.expand(line);
        if expanded.contains('\n') && depth < MAX_DEPTH {
            for line in expanded.lines() {
                self.tokens(line, depth + 1, add);
            }
            return;
        }
        tokens_of(&expanded).into_iter().chain([Token::LineEnd]).for_each(add);
    }

    /// The line without its condition; `None` if it does not apply.
    fn selected<'l>(&mut self, line: &'l str) -> Option<&'l str> {
        let Some(condition) = line.trim_start().strip_prefix('@') else { return Some(line) };
        let (condition, rest) = condition.split_once(char::is_whitespace)?;
        let applies = match condition.strip_prefix('^') {
            Some(other) => other != self.id,
            None => condition == self.id,
        };
        self.applied |= condition.trim_start_matches('^') == self.id;
        self.other_ids.insert(condition.trim_start_matches('^').to_owned());
        applies.then_some(rest)
    }

    /// Replaces `$NAME` and `${NAME}`, also in the values. Unknown names stay, since scripts may have them.
    /// The lines of a longer value are expanded one by one, since they may define names.
    fn expand(&self, line: &str) -> String {
        let mut expanded = line.to_owned();
        for _ in 0..MAX_DEPTH {
            let before = std::mem::take(&mut expanded);
            expanded = self.expand_once(&before);
            if expanded == before || expanded.contains('\n') || expanded.len() > MAX_LINE_BYTES {
                break;
            }
        }
        expanded
    }

    fn expand_once(&self, line: &str) -> String {
        let mut parts = line.split('$');
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = match part.strip_prefix('{').and_then(|part| part.split_once('}')) {
                Some(named) => named,
                None => part.split_at(part.find(|c: char| !is_name_character(c)).unwrap_or(part.len())),
            };
            match self.definitions.get(name) {
                Some(value) => expanded.extend([value.as_str(), rest]),
                None => expanded.extend(["$", part]),
            }
        }
        expanded
    }

    /// Parses statements until the end of the block that began in the line `opened`, or of the file.
    fn block(
        &mut self,
        path: &Path,
        depth: usize,
        tokens: &mut std::iter::Peekable<std::vec::IntoIter<(usize, Token)>>,
        opened: Option<usize>,
    ) -> Result<Vec<Statement>, SyntaxError> {
        let mut block = Block::default();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        while let Some((line, token)) = tokens.next() {
            match token {
                Token::Word(word) => block.add(word, false, &name, line),
                Token::Quoted(word) => block.add(word, true, &name, line),
                Token::LineEnd => {
                    if let [keyword, pattern] = &block.words[..]
                        && keyword.starts_with("include")
                    {
                        for file in matching(path, pattern) {
                            let included = self.read(&file, depth + 1)?;
                            block.statements.extend(included);
                            // A pattern that matches nothing stays, and gets a note.
                            block.words.clear();
                        }
                    }
                    block.finish(None);
                }
                Token::Open => {
                    let inner = self.block(path, depth, tokens, Some(line))?;
                    block.finish(Some(inner));
                }
                Token::Close if opened.is_none() => {
                    return Err(SyntaxError::UnopenedBlock { path: path.into(), line });
                }
                Token::Close => {
                    block.finish(None);
                    return Ok(block.statements);
                }
            }
        }
        match opened {
            Some(line) => Err(SyntaxError::OpenBlock { path: path.into(), line }),
            None => Ok(block.statements),
        }
    }
}

/// A block that is being read.
#[derive(Debug, Default)]
struct Block {
    statements: Vec<Statement>,
    /// The words of the next statement, and where it begins.
    words: Vec<String>,
    quoted: bool,
    at: String,
}

impl Block {
    fn add(&mut self, word: String, quoted: bool, file: &str, line: usize) {
        match self.words.len() {
            0 => (self.at, self.quoted) = (format!("{file}:{line}"), false),
            1 => self.quoted = quoted,
            _ => {}
        }
        self.words.push(word);
    }

    /// Ends a statement. Its block may begin in a line of its own.
    fn finish(&mut self, block: Option<Vec<Statement>>) {
        match (self.statements.last_mut(), block) {
            (Some(last), Some(block)) if self.words.is_empty() && last.block.is_none() => last.block = Some(block),
            (_, block) if !self.words.is_empty() => {
                let (at, words) = (std::mem::take(&mut self.at), std::mem::take(&mut self.words));
                self.statements.push(Statement { at, words, quoted: self.quoted, block });
            }
            // A block without a keyword, such as the placeholder of a template.
            (_, Some(block)) if !block.is_empty() => {
                let (at, words) = (block[0].at.clone(), vec!["{…}".to_owned()]);
                self.statements.push(Statement { at, words, quoted: false, block: Some(block) });
            }
            _ => {}
        }
    }
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The name and value of a definition, `$NAME=VALUE`.
fn definition(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim_start().strip_prefix('$')?.split_once('=')?;
    name.chars().all(is_name_character).then_some((name, value))
}

/// The line without a backslash at its end, and whether it had one.
fn without_continuation(line: &str) -> (&str, bool) {
    match line.trim_end().strip_suffix('\\') {
        Some(line) => (line.trim_end(), true),
        None => (line, false),
    }
}

/// The line without its comment, which begins with `#` or `!`, except in quotes.
fn without_comment(line: &str) -> &str {
    let (mut quote, mut is_escaped) = (None, false);
    let is_comment = |c: char| {
        match c {
            _ if std::mem::take(&mut is_escaped) => return false,
            '\\' => is_escaped = true,
            '"' | '\'' if quote.is_none() => quote = Some(c),
            c if quote == Some(c) => quote = None,
            _ => {}
        }
        quote.is_none() && matches!(c, '#' | '!')
    };
    &line[..line.find(is_comment).unwrap_or(line.len())]
}

fn tokens_of(line: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut characters = line.chars().peekable();
    while let Some(c) = characters.next() {
        match c {
            '{' => tokens.push(Token::Open),
            '}' => tokens.push(Token::Close),
            '"' | '\'' => tokens.push(Token::Quoted(quoted(c, &mut characters))),
            c if c.is_whitespace() => {}
            c => {
                let mut word = String::from(c);
                let ends = |word: &str, next: char| match next {
                    '{' => !word.ends_with('$'),
                    '}' => !word.contains("${"),
                    _ => next.is_whitespace(),
                };
                while let Some(next) = characters.next_if(|next| !ends(&word, *next)) {
                    word.push(next);
                }
                tokens.push(Token::Word(word));
            }
        }
    }
    tokens
}

/// The text until the closing quote. Of the escaped characters only quotes matter here.
fn quoted(quote: char, characters: &mut impl Iterator<Item = char>) -> String {
    let mut text = String::new();
    while let Some(c) = characters.next().filter(|c| *c != quote) {
        let escaped = if c == '\\' { characters.next() } else { None };
        if escaped != Some(quote) {
            text.push(c);
        }
        text.extend(escaped);
    }
    text
}

/// The files that an include names, relative to the including one. `*` stands for any characters in the
/// file's name.
fn matching(from: &Path, pattern: &str) -> Vec<PathBuf> {
    let path = from.parent().unwrap_or(Path::new(".")).join(pattern);
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let Some((start, end)) = name.split_once('*') else { return vec![path] };
    let listed = std::fs::read_dir(path.parent().unwrap_or(Path::new("."))).into_iter().flatten().flatten();
    let matches = |name: &str| name.len() >= start.len() + end.len() && name.starts_with(start) && name.ends_with(end);
    let mut files: Vec<PathBuf> =
        listed.filter(|entry| matches(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect();
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parse(text: &str) -> Result<Vec<Statement>, SyntaxError> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("more.conf"), "priority 7\n").unwrap();
        std::fs::write(dir.path().join("keepalived.conf"), text).unwrap();
        read(&dir.path().join("keepalived.conf"), "high").map(|content| content.statements)
    }

    fn shown(statements: &[Statement]) -> String {
        let one = |statement: &Statement| match &statement.block {
            None => statement.words.join(" "),
            Some(block) => format!("{}{{{}}}", statement.words.join(" "), shown(block)),
        };
        statements.iter().map(one).collect::<Vec<_>>().join(";")
    }

    #[test]
    fn forms_of_the_syntax_are_read() {
        let cases = [
            ("a 1# x\n! y\nb \"2 #3\"\r\n$A=4 # it's\nc $A d", "a 1;b 2 #3;c 4 d"),
            ("a {\n b\n c d\n}\ne", "a{b;c d};e"),
            ("a\n{\n b }\n", "a{b}"),
            ("v { 10.0.0.1 } }", "error: without"),
            ("v { 10.0.0.1\n", "error: does not end"),
            ("@high p 1\n@low p 2\n@^low p 3", "p 1;p 3"),
            ("$IF=eth1\ninterface $IF\nx ${IF}a $IFA ${OTHER}", "interface eth1;x eth1a $IFA ${OTHER}"),
            ("@high $A=1\n@low $A=2\n$B=${A}0\np $B", "p 10"),
            ("$V= \\\nv I$N { \\\n p $N \\\n}\n$N=1\n$V\n$N=2\n$V", "v I1{p 1};v I2{p 2}"),
            ("s \"sh -c \\\"a b\\\"\" 'c d'#x", "s sh -c \"a b\" c d"),
            ("v {\ninclude m*.conf\n}", "v{priority 7}"),
            ("include missing.conf\n", "error: cannot read"),
            ("include keepalived.conf\n", "error: include each other"),
        ];
        for (text, expected) in cases {
            match (parse(text), expected.strip_prefix("error: ")) {
                (Ok(statements), None) => assert_eq!(shown(&statements), expected, "{text:?}"),
                (Err(error), Some(expected)) => assert!(error.to_string().contains(expected), "{text:?}: {error}"),
                (result, _) => panic!("{text:?}: {result:?}"),
            }
        }
    }
}
