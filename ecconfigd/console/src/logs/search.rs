//! A search in a log: the fields of its form, and its command.

use ec_daemon::client::escape;
use ec_wire::text::shell_word;
use ec_wire::timestamps;
use jiff::SignedDuration;
use jiff::tz::Offset;
use regex_syntax::hir::{Capture, Hir, HirKind};
use serde::Deserialize;

pub(super) const LINES: usize = 200;
/// About the most bars of a histogram.
const BARS: usize = 60;
/// The most frequent values that a page shows.
const VALUES: usize = 10;
/// As many as `follow.js` keeps.
const FOLLOWED_LINES: usize = 5_000;

/// The index has whole words, so it speeds up only searches that say where their words end.
const WORDS: &str = "words";
const TEXT: &str = "text";
const REGEX: &str = "regex";
const TRACE: &str = "trace";
/// How the searched text is meant: value and text.
pub(super) const MODES: [(&str, &str); 4] = [
    (WORDS, "whole words (fastest)"),
    (TEXT, "any part of a line"),
    (REGEX, "regular expression"),
    (TRACE, "queue id or address: trace mail"),
];
/// Longer than relays keep a mail in their queue.
const TRACED_DAYS: i64 = 7;

/// Which lines to show: the newest ones that match, and without a search the newest of all.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Search {
    /// The node whose files are read; empty for any.
    pub(super) manager: String,
    pub(super) find: String,
    /// One of [`MODES`].
    mode: String,
    /// The number of lines of the same node before and after a match; empty for none.
    pub(super) around: String,
    pub(super) node: String,
    pub(super) since: String,
    pub(super) until: String,
}

/// Choices of the lines around a match: value and text.
pub(super) const AROUND: [(&str, &str); 4] =
    [("", "no context"), ("3", "with 3 lines around"), ("10", "with 10 lines around"), ("50", "with 50 lines around")];
/// How far back a search goes that names no time. All files of a log may be hundreds of gigabytes.
const SEARCHED: &str = "24h";

impl Search {
    /// Adds the time that a search begins at if its user has named none.
    pub(super) fn limited(mut self) -> Self {
        if !self.find.is_empty() && self.since.trim().is_empty() {
            let is_trace = self.mode == TRACE;
            self.since = match self.until.trim() {
                "" if is_trace => format!("{TRACED_DAYS}d"),
                "" => SEARCHED.into(),
                // Only logd reads the other forms of a time, so such a search begins with the oldest line.
                until => days_before(until, if is_trace { TRACED_DAYS } else { 1 }).unwrap_or_default(),
            };
        }
        self
    }

    /// An address with a search and without a mode has a regular expression.
    pub(super) fn mode(&self) -> &str {
        match self.mode.as_str() {
            "" if self.find.is_empty() => WORDS,
            "" => REGEX,
            mode => mode,
        }
    }

    fn regex(&self) -> String {
        let words = regex_syntax::escape(self.find.trim());
        match self.mode() {
            // As `logd grep -w -F` sends it.
            WORDS if !words.is_empty() => {
                format!(r"(?:\b{{start-half}}|\b{{start}})(?:{words})(?:\b{{end-half}}|\b{{end}})")
            }
            TEXT => regex_syntax::escape(&self.find),
            _ => self.find.clone(),
        }
    }

    /// The command that sends new matches as they arrive. A trace and a search with an end get none.
    pub(super) fn follow_command(&self, log: &str) -> Option<String> {
        let has_find = !self.find.is_empty();
        if !self.until.trim().is_empty() || (has_find && self.mode == TRACE) {
            return None;
        }
        let node = option("--node", &self.node);
        let regex =
            if has_find { format!(" --regex={}", shell_word(&format!("(?i){}", self.regex()))) } else { String::new() };
        Some(format!("logd tail --json --follow --lines={FOLLOWED_LINES}{node}{regex} -- {}", shell_word(log)))
    }

    /// Whether it is for the newest lines of all.
    pub(super) fn is_tail(&self) -> bool {
        [&self.find, &self.since, &self.until].iter().all(|field| field.trim().is_empty())
    }

    pub(super) fn command(&self, log: &str) -> String {
        let (node, log) = (option("--node", &self.node), shell_word(log));
        let time = [option("--since", &self.since), option("--until", &self.until)].concat();
        if self.is_tail() {
            return format!("logd tail --json --lines={LINES}{node} -- {log}");
        }
        if self.mode == TRACE && !self.find.trim().is_empty() {
            return format!("logd trace --json{time} -- {log} {}", shell_word(self.find.trim()));
        }
        let around = if self.find.is_empty() { String::new() } else { option("--context", &self.around) };
        let find = shell_word(&self.regex());
        format!("logd grep --json --newest --ignore-case --lines={LINES}{around}{node}{time} -- {find} {log}")
    }

    /// The command that counts the matches in each interval. The newest lines and a trace have no count.
    pub(super) fn histogram_command(&self, log: &str) -> Option<String> {
        let is_counted = !self.is_tail() && self.mode != TRACE;
        is_counted.then(|| self.count_command(&format!("--intervals={BARS}"), log))
    }

    /// The first named group of a regular expression, and the command that counts its most frequent values.
    pub(super) fn values_command(&self, log: &str) -> Option<(String, String)> {
        let expression = regex_syntax::ParserBuilder::new().utf8(false).build().parse(&self.regex()).ok()?;
        let group = first_group(&expression).filter(|_| self.mode != TRACE)?;
        let command = self.count_command(&format!("--top={VALUES}{}", option("--by", &group)), log);
        Some((group, command))
    }

    fn count_command(&self, options: &str, log: &str) -> String {
        let selected = [option("--nodes", &self.node), option("--since", &self.since), option("--until", &self.until)];
        let (find, log) = (shell_word(&self.regex()), shell_word(log));
        format!("logd count --ignore-case {options}{} -- {find} {log}", selected.concat())
    }

    /// The address of the same search with another end.
    pub(super) fn before(&self, until: &str) -> String {
        let since = match self.since.trim() {
            // The newest lines of a quiet log may be older than a day.
            "" => days_before(until, 1).unwrap_or_else(|| SEARCHED.into()),
            since => since.to_owned(),
        };
        self.between(&since, until)
    }

    /// The address of the same search in another time.
    pub(super) fn between(&self, since: &str, until: &str) -> String {
        let Self { manager, find, mode, around, node, .. } = self;
        let fields = [
            ("manager", manager.as_str()),
            ("find", find),
            ("mode", mode),
            ("around", around),
            ("node", node),
            ("since", since),
            ("until", until),
        ];
        let given = fields.into_iter().filter(|(_, value)| !value.is_empty());
        let query: Vec<String> = given.map(|(name, value)| format!("{name}={}", escape(value))).collect();
        format!("?{}", query.join("&"))
    }

    /// Why there are no lines.
    pub(super) fn nothing(&self) -> &'static str {
        match (self.find.as_str(), self.is_tail()) {
            ("", true) => {
                "The log is empty. Lines appear when a program writes to the input that logd.toml names for this log."
            }
            ("", false) => "There are no lines of that time.",
            _ if self.mode == WORDS => {
                "No line matches in that time. To find a part of a word, choose “any part of a line”."
            }
            _ => "No line matches in that time.",
        }
    }
}

fn first_group(expression: &Hir) -> Option<String> {
    match expression.kind() {
        HirKind::Capture(Capture { name: Some(name), .. }) => Some(name.to_string()),
        kind => kind.subs().iter().find_map(first_group),
    }
}

fn option(name: &str, value: &str) -> String {
    match value.trim() {
        "" => String::new(),
        value => format!(" {name}={}", shell_word(value)),
    }
}

/// The address of the trace of a mail that has a line at this time.
pub(super) fn trace_address(id: &str, time: &str, manager: &str) -> String {
    let day: String = days_before(time, TRACED_DAYS).unwrap_or_default().chars().take_while(|c| *c != 'T').collect();
    format!("?mode={TRACE}&find={}&since={day}&manager={}", escape(id), escape(manager))
}

fn days_before(time: &str, days: i64) -> Option<String> {
    let (_, offset) = timestamps::parse_local(time)?;
    let earlier = timestamps::parse(time)?.checked_sub(SignedDuration::from_hours(24 * days)).ok()?;
    Some(if offset == Offset::UTC { earlier.to_string() } else { earlier.display_with_offset(offset).to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_are_quoted_as_typed() {
        let search = |find: &str, around: &str, since: &str| Search {
            find: find.into(),
            around: around.into(),
            since: since.into(),
            node: "n1".into(),
            ..Search::default()
        };
        assert_eq!(search("", "3", "").limited().command("web"), "logd tail --json --lines=200 --node=n1 -- web");
        let grep = "logd grep --json --newest --ignore-case --lines=200";
        let quoted = search("--a 'b'", "", " 2h ").limited().command("web");
        assert_eq!(quoted, format!(r"{grep} --node=n1 --since=2h -- '--a '\''b'\''' web"));
        assert_eq!(
            search("x", "3", "").limited().command("web"),
            format!("{grep} --context=3 --node=n1 --since=24h -- x web")
        );
        for (until, since) in [("2026-12-24T03:00:00Z", "2026-12-23T03:00:00Z"), ("3d", "")] {
            assert_eq!(Search { until: until.into(), ..search("x", "", "") }.limited().since, since);
        }
        let followed = search("a b ", "", "").follow_command("web");
        assert_eq!(followed.unwrap(), "logd tail --json --follow --lines=5000 --node=n1 --regex='(?i)a b ' -- web");
        assert_eq!(Search { until: "1h".into(), ..search("x", "", "") }.follow_command("web"), None);
        assert_eq!(search("", "", "").before("21:40"), "?node=n1&since=24h&until=21%3A40");
        let earlier = search("", "", "").before("2026-12-24T03:47:40.1Z");
        assert!(earlier.starts_with("?node=n1&since=2026-12-23T03"), "{earlier}");
    }
}
