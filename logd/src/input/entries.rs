//! Entries of a log: its lines, or with `multiline` several lines that belong together.
//!
//! An entry with several lines becomes one record, whose line breaks are `#012` like those of syslog messages,
//! so that files keep one entry on a line. It is complete when the next one begins, or when its source has
//! been quiet.

use std::time::Duration;

use config_documents::schema::logd::Multiline;
use memchr::memmem;
use serde::{Deserialize, Serialize};

use super::lines::{Counts, Encoding, Lines, mark_truncated};

/// How long a source must be quiet before an entry with several lines counts as complete.
pub const ENTRY_QUIET: Duration = Duration::from_secs(1);

/// Splits a stream into entries.
#[derive(Debug)]
pub struct Entries {
    lines: Lines,
    join: Option<Join>,
}

/// Joins the lines of a stream.
#[derive(Debug)]
struct Join {
    rule: Multiline,
    max_bytes: usize,
    open: OpenEntry,
    /// All bytes up to the end of the last entry that was emitted, and of the last line.
    emitted_bytes: u64,
    line_end: u64,
}

/// The entry to which further lines may belong. That of a container is stored, with its fields in this order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct OpenEntry {
    /// `None` before the first line.
    entry: Option<Vec<u8>>,
    dropped_bytes: u64,
    /// The next line that is not indented is the summary of a Python traceback, and its end.
    in_traceback: bool,
    /// The entry has a Python traceback, to which others may be chained across empty lines.
    has_traceback: bool,
    /// The entry is a message, behind which its exception may follow.
    is_message: bool,
}

impl Entries {
    pub fn new(max_bytes: usize, multiline: Option<&Multiline>) -> Self {
        Self::resume(max_bytes, multiline, Encoding::default(), false)
    }

    /// See [`Lines::resume`].
    pub fn resume(max_bytes: usize, multiline: Option<&Multiline>, encoding: Encoding, unterminated: bool) -> Self {
        let join = multiline.map(|rule| Join {
            rule: rule.clone(),
            max_bytes,
            open: OpenEntry::default(),
            emitted_bytes: 0,
            line_end: 0,
        });
        Self { lines: Lines::resume(max_bytes, encoding, unterminated), join }
    }

    /// Processes the next bytes and calls `entry` for every entry that is complete.
    pub fn feed(&mut self, bytes: &[u8], mut entry: impl FnMut(&[u8])) -> Counts {
        let Some(join) = &mut self.join else { return self.lines.feed(bytes, entry) };
        let mut truncated = 0;
        let counts = self.lines.feed_with_ends(bytes, |line, end| {
            truncated += u64::from(join.add(line, &mut entry));
            join.line_end = end;
        });
        Counts { truncated: counts.truncated + truncated, ..counts }
    }

    /// Emits the lines that wait for others of their entry.
    pub fn finish_entry(&mut self, mut entry: impl FnMut(&[u8])) -> Counts {
        let truncated = self.join.as_mut().is_some_and(|join| join.emit(&mut entry));
        Counts { lines: 0, truncated: truncated.into() }
    }

    /// Emits everything, an incomplete line included.
    pub fn finish(&mut self, mut entry: impl FnMut(&[u8])) -> Counts {
        let Some(join) = &mut self.join else { return self.lines.finish(entry) };
        let mut truncated = 0;
        let mut counts = self.lines.finish(|line| truncated += u64::from(join.add(line, &mut entry)));
        join.line_end = self.lines.emitted_bytes();
        counts.truncated += truncated + u64::from(join.emit(&mut entry));
        counts
    }

    /// True if complete lines wait for others of their entry.
    pub fn has_open_entry(&self) -> bool {
        self.join.as_ref().is_some_and(|join| join.open.is_open())
    }

    /// The length of the incomplete line.
    pub fn pending_bytes(&self) -> u64 {
        self.lines.pending_bytes()
    }

    /// All bytes up to the end of the last entry that was emitted.
    pub fn emitted_bytes(&self) -> u64 {
        self.join.as_ref().map_or_else(|| self.lines.emitted_bytes(), |join| join.emitted_bytes)
    }
}

impl Join {
    /// Adds a line; emits the entry before, if the line begins a new one. True if that was truncated.
    fn add(&mut self, line: &[u8], entry: &mut impl FnMut(&[u8])) -> bool {
        let truncated = !self.open.is_continued_by(&self.rule, line) && self.emit(entry);
        self.open.add(line, self.max_bytes);
        truncated
    }

    fn emit(&mut self, entry: &mut impl FnMut(&[u8])) -> bool {
        if self.open.is_open() {
            self.emitted_bytes = self.line_end;
        }
        self.open.emit(entry)
    }
}

impl OpenEntry {
    pub(super) fn is_open(&self) -> bool {
        self.entry.is_some()
    }

    /// Adds the first line, or a further one.
    pub(super) fn add(&mut self, line: &[u8], max_bytes: usize) {
        let continues = self.is_open();
        let joined = self.entry.get_or_insert_default();
        let separator: &[u8] = if continues { b"#012" } else { b"" };
        let free = max_bytes.saturating_sub(joined.len() + separator.len());
        if self.dropped_bytes > 0 || (continues && line.len() > free) {
            self.dropped_bytes += (separator.len() + line.len()) as u64;
        } else {
            joined.extend_from_slice(separator);
            joined.extend_from_slice(line);
        }
        self.in_traceback = line.starts_with(TRACEBACK) || (self.in_traceback && is_indented(line));
        self.has_traceback = self.in_traceback || (self.has_traceback && continues);
        self.is_message = !continues && !is_exception(line);
    }

    /// Emits the entry, if there is one. True if it was truncated.
    pub(super) fn emit(&mut self, entry: impl FnOnce(&[u8])) -> bool {
        let Some(mut joined) = self.entry.take() else { return false };
        let dropped = std::mem::take(&mut self.dropped_bytes);
        if dropped > 0 {
            mark_truncated(&mut joined, dropped);
        }
        self.in_traceback = false;
        entry(&joined);
        dropped > 0
    }

    /// True if the line belongs to the entry before it.
    pub(super) fn is_continued_by(&self, rule: &Multiline, line: &[u8]) -> bool {
        let Some(entry) = &self.entry else { return false };
        if let Multiline::Start(pattern) = rule {
            return !pattern.regex().is_match(&String::from_utf8_lossy(line));
        }
        is_indented(line)
            || self.in_traceback
            || (self.has_traceback && (line.is_empty() || starts_with_any(line, &CHAINED)))
            || (continues_go_panic(line) && is_go_panic(entry))
            || continues_rust_panic(entry, line)
            || (matches!(line, [b'#', b'0'..=b'9', ..]) && memmem::find(entry, PHP_TRACE).is_some())
            || (self.is_message && is_exception(line))
            || starts_with_any(line, &MORE)
    }
}

const TRACEBACK: &[u8] = b"Traceback (most recent call last)";
const PHP_TRACE: &[u8] = b"Stack trace:";
/// What Java, Python, .NET and others print below the first line of an error without indenting it.
const MORE: [&[u8]; 6] = [TRACEBACK, PHP_TRACE, b"Caused by: ", b"Suppressed: ", b"...", b"--- End of"];
/// What Python prints between two tracebacks.
const CHAINED: [&[u8]; 2] = [b"During handling of the above exception", b"The above exception was the direct cause"];
/// How the last words of a Go program begin.
const PANIC: [&[u8]; 2] = [b"panic: ", b"fatal error: "];

fn starts_with_any(line: &[u8], starts: &[&[u8]]) -> bool {
    starts.iter().any(|start| line.starts_with(start))
}

/// Rust prints the location of a panic, its message on the next line, and then a note or a backtrace.
fn continues_rust_panic(entry: &[u8], line: &[u8]) -> bool {
    if !entry.starts_with(b"thread '") || memmem::find(entry, b" panicked at ").is_none() {
        return false;
    }
    let lacks_message = entry.ends_with(b":") && memmem::find(entry, b"#012").is_none();
    lacks_message || starts_with_any(line, &[b"note: ", b"stack backtrace:"])
}

/// Go's HTTP server recovers from a panic, and logs it after the time.
fn is_go_panic(entry: &[u8]) -> bool {
    starts_with_any(entry, &PANIC) || memmem::find(entry, b": panic serving ").is_some()
}

/// True for the lines of Go's stack traces that are not indented, such as `main.f(0x1, 0x2)`.
fn continues_go_panic(line: &[u8]) -> bool {
    let is_call = line.ends_with(b")") && line.iter().find(|byte| matches!(byte, b' ' | b'(')) == Some(&b'(');
    line.is_empty() || is_call || starts_with_any(line, &[b"goroutine ", b"created by ", b"[signal "])
}

fn is_indented(line: &[u8]) -> bool {
    matches!(line.first(), Some(b' ' | b'\t'))
}

/// True for `java.io.IOException: closed` and the like, which Java and .NET print below the message.
fn is_exception(line: &[u8]) -> bool {
    let name = line.split(|byte| matches!(byte, b':' | b'\r')).next().unwrap_or_default();
    let is_name = name.contains(&b'.') && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"._$".contains(byte));
    is_name && [&b"Exception"[..], b"Error", b"Throwable"].iter().any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(rule: &str, pieces: &[&str]) -> Vec<String> {
        let rule: Multiline = rule.parse().unwrap();
        let (mut entries, mut out) = (Entries::new(200, Some(&rule)), Vec::new());
        for piece in pieces {
            entries.feed(piece.as_bytes(), |entry| out.push(String::from_utf8_lossy(entry).into_owned()));
        }
        entries.finish(|entry| out.push(String::from_utf8_lossy(entry).into_owned()));
        assert_eq!(entries.emitted_bytes(), pieces.concat().len() as u64);
        out
    }

    #[test]
    fn stack_traces_are_one_entry() {
        let java = "ERROR failed\njava.lang.X: y\n\tat a.B.c(B.java:7)\nCaused by: z\n\t... 3 more\nINFO next\n";
        assert_eq!(
            entries("auto", &[java]),
            ["ERROR failed", "java.lang.X: y#012\tat a.B.c(B.java:7)#012Caused by: z#012\t... 3 more", "INFO next"]
        );
        let two = "ERROR failed\na.b.CException: d\n\tat e\na.b.FError\n\tat g\nsee example.com: h";
        assert_eq!(
            entries("auto", &[two]),
            ["ERROR failed#012a.b.CException: d#012\tat e", "a.b.FError#012\tat g", "see example.com: h"]
        );
        let python = "job failed\nTraceback (most recent call last):\n  File \"a.py\"\nValueError: no\nnext";
        assert_eq!(
            entries("auto", &[python]),
            ["job failed#012Traceback (most recent call last):#012  File \"a.py\"#012ValueError: no", "next"]
        );
    }

    #[test]
    fn empty_lines_within_traces_end_no_entry() {
        let traceback = "Traceback (most recent call last):\n a\nKeyError: 1";
        let python = format!("{traceback}\n\nDuring handling of the above exception\n\n{traceback}");
        for trace in [python.as_str(), "panic: x\n\ngoroutine 1 [running]:\nmain.f(0x1, 0x2)\n\t/a.go:1 +0x1"] {
            let joined = trace.replace('\n', "#012");
            assert_eq!(entries("auto", &[trace, "\nup (again)\n\n"]), [joined.as_str(), "up (again)", ""]);
        }
    }

    #[test]
    fn php_rust_and_go_traces_are_joined() {
        for trace in [
            "PHP Fatal error:  Uncaught Exception: x\nStack trace:\n#0 /a.php(5): f()\n#1 {main}\n  thrown in /a.php",
            "thread 'main' panicked at a.rs:2:5:\nno file\nstack backtrace:\n   0: a::main\nnote: Some details",
            "07:13:43 http: panic serving [::1]:9: x\ngoroutine 6 [running]:\nnet/http.(*conn).serve()\n\t/a.go:1",
        ] {
            let joined = trace.replace('\n', "#012");
            let found = entries("auto", &[trace, "\nnext\n#1 job\nnote: a\nf()\n"]);
            assert_eq!(found, [joined.as_str(), "next", "#1 job", "note: a", "f()"]);
        }
    }

    #[test]
    fn entries_begin_where_the_pattern_matches() {
        assert_eq!(entries("^[0-9]", &["1 a\nb\n", "c\n2", " d\n3 e"]), ["1 a#012b#012c", "2 d", "3 e"]);
    }

    #[test]
    fn long_entries_are_truncated_and_marked() {
        let lines = format!("1\n{}\nc\n2\n", "b".repeat(300));
        let found = entries("^[0-9]", &[&lines]);
        assert_eq!(found.len(), 2);
        assert!(found[0].ends_with(" bytes]"), "{found:?}");
    }

    #[test]
    fn position_stays_before_an_open_entry() {
        let rule: Multiline = "^[0-9]".parse().unwrap();
        let mut entries = Entries::new(99, Some(&rule));
        entries.feed(b"1 a\n2 b\n c\n d", |_| {});
        assert_eq!(entries.emitted_bytes(), 4);
        entries.finish_entry(|entry| assert_eq!(entry, b"2 b#012 c"));
        assert_eq!((entries.emitted_bytes(), entries.pending_bytes()), (11, 2));
    }
}
