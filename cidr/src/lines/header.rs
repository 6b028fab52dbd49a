//! Splits a line into what a syslog daemon wrote, and the message of a program.
//!
//! The same message has three forms: in a file of a syslog daemon, in RFC 5424 as logd stores syslog and journald, and
//! bare in the program's own file. Only the beginning of a line is read, where no client chooses the text.

use std::sync::LazyLock;

use regex::Regex;

/// The parts of a line. Those that it lacks are empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Line<'a> {
    pub text: &'a str,
    pub host: &'a str,
    pub program: &'a str,
    pub pid: &'a str,
    /// The end of `text`.
    pub message: &'a str,
    /// Of RFC 5424: its time, all that precedes the structured data, and that data.
    syslog: Option<(&'a str, &'a str, &'a str)>,
}

impl<'a> Line<'a> {
    pub fn parse(text: &'a str) -> Self {
        let parsed = Self::of_syslog(text).or_else(|| Self::of_file(text));
        parsed.unwrap_or(Self::bare(text))
    }

    /// A text that is all message, whatever it begins with.
    pub fn bare(text: &'a str) -> Self {
        Self { text, message: text, ..Self::default() }
    }

    /// `<38>1 2026-12-18T07:13:43Z mx1 sshd 9 - - MESSAGE`
    pub fn of_syslog(text: &'a str) -> Option<Self> {
        let mut fields = without_priority(text)?.strip_prefix("1 ")?.splitn(6, ' ');
        let mut field = || fields.next().map(|field| if field == "-" { "" } else { field });
        let (time, host, program, pid, _) = (field()?, field()?, field()?, field()?, field()?);
        let rest = fields.next()?;
        let (data, message) = rest.split_at(structured_data_bytes(rest)?);
        // rsyslog keeps the space behind a tag as a part of the message.
        let message = message.trim_start_matches([' ', '\u{feff}']);
        Some(Self { text, host, program, pid, message, syslog: Some((time, &text[..text.len() - rest.len()], data)) })
    }

    /// `Dec 18 07:13:43 mx1 sshd[9]: MESSAGE`, also with a time of RFC 3339, without a host or without a tag.
    fn of_file(text: &'a str) -> Option<Self> {
        let rest = without_priority(text).unwrap_or(text);
        let rest = behind_time(rest).or_else(|| behind_other_time(rest))?;
        let (first, behind) = rest.split_once(' ')?;
        let (host, rest) = if first.ends_with(':') { ("", rest) } else { (first, behind) };
        let rest = behind_level(rest).unwrap_or(rest);
        let tagged = rest.split_once(' ').and_then(|(tag, message)| Some((tag.strip_suffix(':')?, message)));
        let (tag, message) = tagged.unwrap_or(("", rest));
        let (program, pid) = tag.strip_suffix(']').and_then(|tag| tag.split_once('[')).unwrap_or((tag, ""));
        Some(Self { text, host, program, pid, message, syslog: None })
    }

    /// All that precedes the message.
    pub fn head(&self) -> &'a str {
        &self.text[..self.text.len() - self.message.len()]
    }

    /// Of RFC 5424 with structured data: the line without it. That data may repeat the message, and name its sender.
    pub fn without_data(&self) -> Option<String> {
        let (_, before, _) = self.syslog.filter(|(.., data)| *data != "-")?;
        Some([before, "- ", self.message].concat())
    }

    /// Of RFC 5424: the line as a syslog daemon writes it to a file.
    pub fn as_in_file(&self) -> Option<String> {
        let (time, ..) = self.syslog?;
        let Self { host, program, pid, message, .. } = *self;
        Some(match (program, pid) {
            ("", _) => [time, " ", host, " ", message].concat(),
            (_, "") => [time, " ", host, " ", program, ": ", message].concat(),
            _ => [time, " ", host, " ", program, "[", pid, "]: ", message].concat(),
        })
    }
}

fn without_priority(text: &str) -> Option<&str> {
    text.strip_prefix('<')?.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix('>')
}

/// BusyBox writes `auth.info` before the tag.
fn behind_level(text: &str) -> Option<&str> {
    const LEVELS: [&str; 8] = ["emerg", "alert", "crit", "err", "warn", "notice", "info", "debug"];
    let (word, rest) = text.split_once(' ')?;
    LEVELS.contains(&word.split_once('.')?.1).then_some(rest)
}

fn behind_time(text: &str) -> Option<&str> {
    let is_at = |index: usize, byte| text.as_bytes().get(index) == Some(&byte);
    let is_rfc3339 = is_at(4, b'-') && is_at(7, b'-') && is_at(10, b'T') && is_at(13, b':');
    let is_traditional = is_at(3, b' ') && is_at(6, b' ') && is_at(9, b':') && is_at(12, b':');
    Some(text.get(13..).filter(|_| is_rfc3339 || is_traditional)?.split_once(' ')?.1)
}

/// Programs begin their own files with such times, too. So they count only before a host and a tag.
fn behind_other_time(text: &str) -> Option<&str> {
    static HEADER: LazyLock<Regex> = LazyLock::new(|| {
        let date = r"(?:[A-Z][a-z]{2} )?\d{4}[-/]\d\d[-/]\d\d|\d{4} [A-Z][a-z]{2} +\d+|[A-Z][a-z]{2} +\d+ \d{4}";
        let time =
            format!(r"(?:{date}) \d\d:\d\d:\d\d(?:[.,]\d+)?(?: ?[+-]\d\d:?\d\d|Z| [A-Z]{{3,5}})?|\d{{10}}(?:\.\d+)?");
        let ctime = r"[A-Z][a-z]{2} [A-Z][a-z]{2} +\d+ \d\d:\d\d:\d\d \d{4}";
        Regex::new(&format!(r"(?-u)^(?:{time}|{ctime}) ([\w.-]+ [A-Za-z/][\w./-]*(?:\[\d+\])?: )"))
            .expect("it is constant")
    });
    Some(&text[HEADER.captures(text)?.get(1)?.start()..])
}

/// The length of `-`, or of the elements in brackets with which a text begins.
fn structured_data_bytes(text: &str) -> Option<usize> {
    if !text.starts_with('[') {
        return text.starts_with('-').then_some(1);
    }
    let (mut bytes, mut is_quoted) = (text.bytes().enumerate(), false);
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'\\' if is_quoted => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b']' if !is_quoted && !text[index + 1..].starts_with('[') => return Some(index + 1),
            _ => {}
        }
    }
    None
}
