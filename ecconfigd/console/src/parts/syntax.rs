//! Highlighting by the format of a file, line by line.
//!
//! Invariant: a color is right or absent. A format gets only the colors that one line decides. A file of an unknown
//! format, or with strings of several lines, gets none.

/// The class of a token, and its text. The texts of a line's tokens make up the line.
pub(super) type Token<'a> = (Option<&'static str>, &'a str);

const COMMENT: Option<&str> = Some("c");
const STRING: Option<&str> = Some("s");
const KEY: Option<&str> = Some("k");
const SECTION: Option<&str> = Some("h");
const TEMPLATE: Option<&str> = Some("t");

const TAGS: [(&str, &str); 3] = [("{{", "}}"), ("{%", "%}"), ("{#", "#}")];

/// How the lines of one file are highlighted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Syntax {
    format: Format,
    is_template: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Plain,
    Toml,
    /// systemd: sections, and `Key=` in the first column.
    Unit,
    /// `key = value` in the first column.
    Settings,
    /// Each line begins with a keyword.
    Keywords,
    /// Only lines that begin with one of these are known: they are comments.
    Comments(&'static [&'static str]),
}

impl Syntax {
    pub(crate) const PLAIN: Self = Self { format: Format::Plain, is_template: false };
    pub(crate) const TOML: Self = Self { format: Format::Toml, is_template: false };

    pub(crate) fn of(path: &str, text: &str) -> Self {
        let rendered = path.strip_suffix(".j2");
        let has_plain_tags = || !text.contains("endraw") && !text.starts_with("#jinja2:");
        Self { format: Format::of(rendered.unwrap_or(path), text), is_template: rendered.is_some() && has_plain_tags() }
    }

    pub(super) fn tokens(self, line: &str) -> Vec<Token<'_>> {
        let mut tokens = Vec::new();
        let mut rest = line;
        while self.is_template
            && let Some((before, tag, after)) = next_tag(rest)
        {
            // What follows a tag depends on the tag's output.
            let format = if tokens.is_empty() { self.format } else { Format::Plain };
            tokens.extend(format.tokens(before));
            tokens.push((TEMPLATE, tag));
            rest = after;
        }
        let format = if tokens.is_empty() { self.format } else { Format::Plain };
        tokens.extend(format.tokens(rest));
        tokens.retain(|(_, text)| !text.is_empty());
        tokens
    }
}

/// Splits a line around its first tag of a template.
fn next_tag(line: &str) -> Option<(&str, &str, &str)> {
    let (start, close) = TAGS.into_iter().filter_map(|(open, close)| Some((line.find(open)?, close))).min()?;
    let end = line[start..].find(close).map_or(line.len(), |length| start + length + close.len());
    Some((&line[..start], &line[start..end], &line[end..]))
}

impl Format {
    /// By the name of the file, and by the directory that a recipe installs.
    fn of(path: &str, text: &str) -> Self {
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        let is_in = |names: &[&str]| directory.split('/').any(|part| names.contains(&part));
        let has_block = |line: &str| line.trim_end_matches([' ', '-', '+']).ends_with(['|', '>']);
        match name.rsplit_once('.').map_or("", |(_, extension)| extension) {
            "toml" if !text.contains("\"\"\"") && !text.contains("'''") => Self::Toml,
            "yml" | "yaml" if !text.lines().any(has_block) => Self::Comments(&["#"]),
            "service" | "socket" | "timer" | "mount" | "target" | "slice" => Self::Unit,
            "conf" if is_in(&["systemd"]) => Self::Unit,
            "cf" if name == "main.cf" => Self::Settings,
            "conf" if is_in(&["dovecot"]) => Self::Settings,
            "conf" | "cfg" if is_in(&["haproxy", "chrony", "ssh", "opendkim"]) => Self::Keywords,
            _ if name == "sshd_config" || name == "ssh_config" => Self::Keywords,
            _ if name.starts_with("named.conf") => Self::Comments(&["#", "//"]),
            end if end == "zone" || (name.starts_with("db.") && is_in(&["bind", "bind-zones"])) => {
                Self::Comments(&[";"])
            }
            "" | "conf" | "cf" | "nft"
                if is_in(&["apache", "exim", "nftables", "nginx", "postfix", "rsyslog", "unbound"]) =>
            {
                Self::Comments(&["#"])
            }
            _ => Self::Plain,
        }
    }

    fn comment_signs(self) -> &'static [&'static str] {
        match self {
            Self::Plain => &[],
            Self::Toml | Self::Settings | Self::Keywords => &["#"],
            Self::Unit => &["#", ";"],
            Self::Comments(signs) => signs,
        }
    }

    fn tokens(self, line: &str) -> Vec<Token<'_>> {
        let trimmed = line.trim_start();
        if self.comment_signs().iter().any(|sign| trimmed.starts_with(*sign)) {
            return vec![(COMMENT, line)];
        }
        let is_section = line.starts_with('[') && line.trim_end().ends_with(']') && !line.contains([',', '#']);
        let indent = line.len() - trimmed.len();
        let key_end = match self {
            Self::Toml | Self::Unit if is_section => return vec![(SECTION, line)],
            Self::Toml => line.find('=').filter(|end| is_name(line[..*end].trim())),
            Self::Unit | Self::Settings => line.find('=').filter(|end| is_name(line[..*end].trim_end())),
            Self::Keywords => {
                trimmed.split_whitespace().next().filter(|word| is_name(word)).map(|word| indent + word.len())
            }
            Self::Plain | Self::Comments(_) => None,
        };
        let (key, mut rest) = line.split_at(key_end.unwrap_or(0));
        let mut tokens = vec![(KEY, key)];
        while !rest.is_empty() {
            let (class, length) = if self == Self::Toml { next_of_toml(rest) } else { (None, rest.len()) };
            tokens.push((class, &rest[..length]));
            rest = &rest[length..];
        }
        tokens
    }
}

fn is_name(word: &str) -> bool {
    word.starts_with(char::is_alphanumeric) && word.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

/// The class and the length of the next token: a string, a comment, or what is in front of one of these.
fn next_of_toml(rest: &str) -> (Option<&'static str>, usize) {
    match rest.chars().next() {
        Some(quote @ ('"' | '\'')) => (STRING, string_end(rest, quote)),
        Some('#') => (COMMENT, rest.len()),
        _ => (None, rest.find(['"', '\'', '#']).unwrap_or(rest.len())),
    }
}

fn string_end(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' if quote == '"' => escaped = true,
            c if c == quote => return at + c.len_utf8(),
            _ => {}
        }
    }
    rest.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn colors_follow_the_format() {
        for (path, line, expected) in [
            ("a.toml", "a = \"x\\\"#\" # why", "k:a |s:\"x\\\"#\"|c:# why"),
            ("a.toml", "[vip.\"10.0.0.1\"]", "h:[vip.\"10.0.0.1\"]"),
            ("a.toml", "a = '''", ""),
            ("postfix/main.cf", "smtpd_banner = it's # here", "k:smtpd_banner "),
            ("postfix/main.cf", "  key=continued", ""),
            ("postfix/sasl_passwd", "[relay.example]", ""),
            ("nginx/nginx.conf", "proxy_pass http://a; {{ b }}", ""),
            ("nginx/nginx.conf.j2", "listen {{ node.address }}:80;", "t:{{ node.address }}"),
            ("nginx/site.css", "#id {", ""),
            ("haproxy/haproxy.cfg", " server a 10.0.0.1:80", "k: server"),
            ("bind/db.example", "; serial", "c:; serial"),
            ("systemd/a.service", "ExecStart=/bin/a # b", "k:ExecStart"),
        ] {
            let tokens = Syntax::of(path, line).tokens(line).into_iter();
            let colored: Vec<String> = tokens.filter_map(|(class, text)| Some(format!("{}:{text}", class?))).collect();
            assert_eq!(colored.join("|"), expected, "{path}");
        }
    }

    proptest! {
        #[test]
        fn tokens_make_up_the_line(line in "[ a-cäé{}%#\"'=:\\[\\]]{0,60}") {
            for path in ["a.toml", "a.toml.j2", "a.service", "main.cf.j2", "sshd_config"] {
                let joined: String = Syntax::of(path, "").tokens(&line).iter().map(|(_, text)| *text).collect();
                prop_assert_eq!(&joined, &line);
            }
        }
    }
}
