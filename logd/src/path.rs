//! Converts path patterns to paths and back: strftime in local time, and the names of log, node and
//! subcluster.

use std::path::PathBuf;

use config_documents::schema::logd::{PathPattern, PathPiece};
use ec_daemon::local_time;
pub use ec_daemon::local_time::{local_time_of, rfc3339_local};

/// The values of the placeholders.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Names {
    /// `%{l}`
    pub log: String,
    /// `%{n}`
    pub node: String,
    /// `%{s}`
    pub subcluster: String,
}

/// Renders the path for a record of this time.
pub fn render(pattern: &PathPattern, names: &Names, time_us: u64) -> PathBuf {
    render_with(pattern, names, |letter| local_time::conversion(letter, time_us / 1_000_000))
}

/// A glob for the paths of all times.
pub fn as_glob(pattern: &PathPattern, names: &Names) -> PathBuf {
    render_with(pattern, names, glob_of)
}

/// Matches what a conversion of strftime can produce, in the C locale.
fn glob_of(letter: char) -> String {
    let digits = |count: usize| "[0-9]".repeat(count);
    let all = |conversions: &str| -> String {
        let each = |one: char| if one.is_ascii_alphabetic() { glob_of(one) } else { one.into() };
        conversions.chars().map(each).collect()
    };
    match letter {
        'Y' | 'G' => digits(4),
        'j' => digits(3),
        'u' | 'w' => digits(1),
        'e' | 'k' | 'l' => "[ 0-9][0-9]".into(),
        'a' => "{Mon,Tue,Wed,Thu,Fri,Sat,Sun}".into(),
        'A' => "{Monday,Tuesday,Wednesday,Thursday,Friday,Saturday,Sunday}".into(),
        'b' | 'h' => "{Jan,Feb,Mar,Apr,May,Jun,Jul,Aug,Sep,Oct,Nov,Dec}".into(),
        'B' => "{January,February,March,April,May,June,July,August,September,October,November,December}".into(),
        'p' => "{AM,PM}".into(),
        'P' => "{am,pm}".into(),
        'F' => all("Y-m-d"),
        'D' | 'x' => all("m/d/y"),
        'T' | 'X' => all("H:M:S"),
        'R' => all("H:M"),
        'r' => all("I:M:S p"),
        'c' => all("a b e T Y"),
        's' | 'z' | 'Z' => "*".into(),
        _ => digits(2),
    }
}

fn render_with(pattern: &PathPattern, names: &Names, time: impl Fn(char) -> String) -> PathBuf {
    let mut path = String::new();
    for piece in pattern.pieces() {
        match piece {
            PathPiece::Text(text) => path.push_str(text),
            PathPiece::Log => path.push_str(&names.log),
            PathPiece::Node => path.push_str(&names.node),
            PathPiece::Subcluster => path.push_str(&names.subcluster),
            // A manager's own pattern has its name instead.
            PathPiece::Manager => path.push_str("%{m}"),
            PathPiece::Time(_, letter) => path.push_str(&time(*letter)),
        }
    }
    PathBuf::from(path)
}

/// Renders a path without a time of its own, such as a socket's, with the current time.
pub fn render_now(pattern: &PathPattern, names: &Names) -> PathBuf {
    render(pattern, names, now_us())
}

/// True if the path changes with time.
pub fn has_time(pattern: &PathPattern) -> bool {
    pattern.pieces().iter().any(|piece| matches!(piece, PathPiece::Time(..)))
}

/// Microseconds since 1970.
pub fn now_us() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Whether a wrong clock has given this time. Smaller errors are common among senders and file servers.
pub(crate) fn is_days_ahead(time_us: u64) -> bool {
    const DAY_US: u64 = 86_400_000_000;
    time_us.saturating_sub(now_us()) > DAY_US
}

/// A regular expression for the paths of a pattern, with the names as groups `l`, `n` and `s`.
pub fn as_regex(pattern: &PathPattern) -> Option<regex::Regex> {
    as_regex_of_log(pattern, None)
}

/// The same, for the paths of one log if it is given.
pub(crate) fn as_regex_of_log(pattern: &PathPattern, log: Option<&str>) -> Option<regex::Regex> {
    let mut text = String::from("^");
    let mut seen = String::new();
    for piece in pattern.pieces() {
        match piece {
            PathPiece::Text(piece) => text.push_str(&regex::escape(piece)),
            // These conversions can contain slashes.
            PathPiece::Time(_, 'D' | 'x' | 'c') => text.push_str(".*?"),
            PathPiece::Time(..) => text.push_str("[^/]*?"),
            PathPiece::Log => match log {
                Some(log) => text.push_str(&regex::escape(log)),
                None => group(&mut text, &mut seen, 'l'),
            },
            PathPiece::Node => group(&mut text, &mut seen, 'n'),
            PathPiece::Subcluster => group(&mut text, &mut seen, 's'),
            PathPiece::Manager => text.push_str("[^/]+?"),
        }
    }
    text.push('$');
    regex::Regex::new(&text).ok()
}

fn group(text: &mut String, seen: &mut String, name: char) {
    // A second %{n} has the same value, but the engine has no back references, so only the first one is
    // captured.
    if seen.contains(name) {
        text.push_str("[^/]+?");
    } else {
        seen.push(name);
        text.push_str(&format!("(?P<{name}>[^/]+?)"));
    }
}

/// The directory that contains all paths of the pattern.
pub fn root(pattern: &PathPattern) -> PathBuf {
    let Some(PathPiece::Text(text)) = pattern.pieces().first() else { return PathBuf::from("/") };
    let end = text.rfind('/').unwrap_or(0);
    PathBuf::from(if end == 0 { "/" } else { &text[..end] })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn names() -> Names {
        Names { log: "mainlog".into(), node: "n1".into(), subcluster: "east".into() }
    }

    #[test]
    fn paths_round_trip_through_patterns() {
        let pattern: PathPattern = "/var/log/x-%s/%{l}/%{s}.%{n}/%{n}%%".parse().unwrap();
        let path = render(&pattern, &names(), 1_234_567_890_123_456);
        assert_eq!(path, PathBuf::from("/var/log/x-1234567890/mainlog/east.n1/n1%"));
        let regex = as_regex(&pattern).unwrap();
        let found = regex.captures(path.to_str().unwrap()).unwrap();
        assert_eq!((&found["l"], &found["n"], &found["s"]), ("mainlog", "n1", "east"));
        assert_eq!(root(&pattern), PathBuf::from("/var/log"));
        assert!(has_time(&pattern));
        // Each conversion, at a time with one digit and at one with two.
        for letter in "aAbBcCdDeFgGhHIjklmMpPrRsSTuUVwWxXyYzZ".chars() {
            let pattern: PathPattern = format!("/a-%{letter}.log").parse().unwrap();
            let glob = as_glob(&pattern, &names());
            let glob = globset::GlobBuilder::new(glob.to_str().unwrap()).literal_separator(true).build().unwrap();
            let glob = glob.compile_matcher();
            for time_us in [1_767_500_000_000_000, 1_798_000_000_000_000] {
                let path = render(&pattern, &names(), time_us);
                assert!(glob.is_match(&path), "{} does not match {}", glob.glob(), path.display());
            }
            assert!(!glob.is_match("/a-debug.log") || "szZ".contains(letter), "{letter}");
        }
        assert!(!has_time(&"/a/%{n}".parse().unwrap()));
    }
}
