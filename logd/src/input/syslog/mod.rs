//! Converts syslog messages to lines.
//!
//! Every message becomes one line in the format of RFC 5424. Messages in the older format (RFC 3164,
//! `/dev/log`, and what devices make of it) are converted, so that priority, time zone and year are present
//! and readers have one format to parse.
//!
//! A word is taken for the host name only behind a time that was understood, and a plain word only before a tag. In
//! all other messages the host is the sender's address and the text is unchanged, so that no guess replaces what the
//! sender wrote. The address also replaces a name that every machine has, such as `localhost`. With
//! `original = true` every line also names the sender and, if it was converted, the original message.

mod frames;
mod stamp;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

pub(super) use frames::Frames;

use ec_wire::timestamps;

use crate::path::rfc3339_local;

/// `user.notice`, for messages without a priority.
const NO_PRIORITY: u16 = 13;
/// RFC 5424 reserves this number for examples; there is no registered name for an original message.
const ORIGINAL: &str = "original@32473";

/// The origin of a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source<'a> {
    /// The sender, for messages without a host name.
    pub(super) host: &'a str,
    /// Messages on a local socket have no host name.
    pub(super) local: bool,
    /// Time of arrival, microseconds since 1970.
    pub(super) now_us: u64,
    /// Add the sender and the original message.
    pub(super) original: bool,
}

/// Converts a message to RFC 5424. Control characters are kept.
pub(super) fn line_of(message: &[u8], source: Source<'_>, out: &mut Vec<u8>) {
    out.clear();
    let (priority, rest) = match priority(message) {
        Some((priority, rest)) if new_format(priority, rest, message, source, out).is_some() => return,
        Some(found) => found,
        None => (NO_PRIORITY, message),
    };
    let Header { time, host, sequence, rest } = header(rest, source);
    let host = if names_no_machine(host.as_bytes()) { source.host } else { host };
    let (app, process, text) = if begins_with_data(rest) { ("-", "-", rest) } else { tag(rest) };
    out.extend_from_slice(format!("<{priority}>1 {time} {host} {app} {process} - ").as_bytes());
    let before = out.len();
    if let Some(number) = sequence {
        out.extend_from_slice(format!("[meta sequenceId=\"{number}\"]").as_bytes());
    }
    if source.original {
        push_element(out, "origin", "ip", source.host.as_bytes());
        push_element(out, ORIGINAL, "message", message);
    }
    if out.len() == before {
        out.push(b'-');
    }
    out.push(b' ');
    out.extend_from_slice(text);
}

/// Appends an element of structured data.
fn push_element(out: &mut Vec<u8>, id: &str, name: &str, value: &[u8]) {
    out.extend_from_slice(format!("[{id} {name}=\"").as_bytes());
    for byte in value {
        if matches!(byte, b'"' | b'\\' | b']') {
            out.push(b'\\');
        }
        out.push(*byte);
    }
    out.extend_from_slice(b"\"]");
}

fn priority(message: &[u8]) -> Option<(u16, &[u8])> {
    let rest = message.strip_prefix(b"<")?;
    let end = rest.iter().take(4).position(|byte| *byte == b'>')?;
    let number: u16 = std::str::from_utf8(&rest[..end]).ok()?.parse().ok()?;
    (number < 192).then_some((number, &rest[end + 1..]))
}

/// Copies a message that has the format of RFC 5424. Only a time that breaks its rules and a host that names no
/// machine are corrected.
fn new_format(priority: u16, rest: &[u8], message: &[u8], source: Source<'_>, out: &mut Vec<u8>) -> Option<()> {
    let fields = rest.strip_prefix(b"1 ")?;
    let mut words = fields.splitn(6, |byte| *byte == b' ');
    let time = words.next()?;
    let host = words.next()?;
    let data = words.nth(3).filter(|data| matches!(data.first(), Some(b'-' | b'[')))?;
    let valid = time == b"-" || std::str::from_utf8(time).is_ok_and(is_rfc3339);
    if valid && !source.original && !names_no_machine(host) {
        out.extend_from_slice(message);
        return Some(());
    }
    let corrected = match valid {
        true => String::from_utf8_lossy(time).into_owned(),
        false => stamp::parse(time, source.now_us).filter(|stamp| stamp.rest.is_empty())?.time,
    };
    out.extend_from_slice(format!("<{priority}>1 {corrected} ").as_bytes());
    out.extend_from_slice(if names_no_machine(host) { source.host.as_bytes() } else { host });
    out.extend_from_slice(&fields[time.len() + 1 + host.len()..fields.len() - data.len()]);
    if source.original {
        push_element(out, "origin", "ip", source.host.as_bytes());
    }
    let replaces_nil = source.original && data.first() == Some(&b'-');
    out.extend_from_slice(&data[usize::from(replaces_nil)..]);
    Some(())
}

/// True for what senders write that do not know their name.
fn names_no_machine(host: &[u8]) -> bool {
    const NAMES: [&str; 9] =
        ["", "-", "localhost", "localhost.localdomain", "(none)", "127.0.0.1", "::1", "0.0.0.0", "::"];
    NAMES.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(host))
}

fn is_rfc3339(text: &str) -> bool {
    timestamps::parse_local(text).is_some()
}

/// What precedes the tag of a message in the old format.
struct Header<'a> {
    time: String,
    host: &'a str,
    /// The number that Cisco's devices give a message.
    sequence: Option<u32>,
    rest: &'a [u8],
}

fn header<'a>(message: &'a [u8], source: Source<'a>) -> Header<'a> {
    let unknown = |time| Header { time, host: source.host, sequence: None, rest: message };
    // Some devices write the version of RFC 5424 and then a form of their own.
    let versioned = message.strip_prefix(b"1 ").filter(|rest| stamp::parse(rest, source.now_us).is_some());
    let unversioned = versioned.unwrap_or(message);
    // Some of Cisco's devices begin with a colon.
    let (sequence, rest) = numbered(unversioned.strip_prefix(b":").map_or(unversioned, <[u8]>::trim_ascii_start));
    // `HOST: ` before the time, Cisco's `logging origin-id`.
    let (origin, rest) = origin(rest, source.now_us).unwrap_or((None, rest));
    if let Some(found) = stamp::parse(rest, source.now_us) {
        let time =
            match rest.iter().position(|byte| *byte == b' ').and_then(|end| std::str::from_utf8(&rest[..end]).ok()) {
                Some(written) if is_rfc3339(written) => written.to_owned(),
                _ => found.time,
            };
        let (host, rest) = match origin {
            None if !found.closed && !source.local => host(found.rest).unwrap_or((source.host, found.rest)),
            origin => (origin.unwrap_or(source.host), found.rest),
        };
        return Header { time, host, sequence, rest };
    }
    if let Some(rest) = behind_uptime(rest) {
        return Header { sequence, rest, ..unknown(rfc3339_local(source.now_us)) };
    }
    unknown(stamp::parse_fields(message, source.now_us).unwrap_or_else(|| rfc3339_local(source.now_us)))
}

/// What follows `3w2d: ` or `*00:05:12: `, which Cisco's devices write until they know the time.
fn behind_uptime(rest: &[u8]) -> Option<&[u8]> {
    let end = rest.windows(3).take(24).position(|bytes| bytes == b": %")?;
    let is_uptime = end > 0 && rest[..end].iter().all(|byte| byte.is_ascii_digit() || b"*.:ywdhms".contains(byte));
    is_uptime.then(|| &rest[end + 2..])
}

/// A number at the beginning, as in `83: *Dec 18 21:25:06: `, and what follows.
fn numbered(message: &[u8]) -> (Option<u32>, &[u8]) {
    let digits = message.iter().take(10).take_while(|byte| byte.is_ascii_digit()).count();
    let number = std::str::from_utf8(&message[..digits]).ok().and_then(|text| text.parse().ok());
    match (number, message[digits..].strip_prefix(b": ")) {
        (Some(number), Some(rest)) => (Some(number), rest),
        _ => (None, message),
    }
}

/// A host name that a colon separates from the time behind it.
fn origin(rest: &[u8], now_us: u64) -> Option<(Option<&str>, &[u8])> {
    let end = rest.iter().position(|byte| *byte == b' ')?;
    let name = host_word(rest[..end].strip_suffix(b":")?)?;
    let rest = &rest[end + 1..];
    stamp::parse(rest, now_us).map(|_| (Some(name), rest))
}

/// The host name behind the time, and the rest. What looks like a tag or like text is none.
fn host(rest: &[u8]) -> Option<(&str, &[u8])> {
    // AIX relays name the first sender in this way.
    let rest = match rest.strip_prefix(b"Message forwarded from ") {
        Some(forwarded) => {
            let end = forwarded.iter().position(|byte| *byte == b' ')?;
            return Some((host_word(forwarded[..end].strip_suffix(b":")?)?, &forwarded[end + 1..]));
        }
        None => rest,
    };
    if rest.starts_with(b"last message repeated ") {
        return None;
    }
    let end = rest.iter().position(|byte| *byte == b' ')?;
    let (word, after) = (&rest[..end], &rest[end + 1..]);
    if names_no_machine(word) && !word.is_empty() && tag(after).0 != "-" {
        return Some((header_word(word)?, after));
    }
    let host = host_word(word)?;
    // Cisco's firewalls write `HOST : `.
    if let Some(after) = after.strip_prefix(b": ") {
        return Some((host, after));
    }
    // Letters alone may be the first word of a sentence. Syslog daemons write their own messages without a tag.
    let is_of_daemon = || [&b"last message repeated "[..], b"-- MARK --"].iter().any(|start| after.starts_with(start));
    let is_name = !word.iter().all(u8::is_ascii_alphabetic) || names_no_machine(word);
    (is_name || tag(after).0 != "-" || is_of_daemon()).then_some((host, after))
}

/// A name or an address. With a colon at its end, it is the tag of a program.
fn host_word(bytes: &[u8]) -> Option<&str> {
    let word = header_word(bytes)?;
    let is_name = word.starts_with(|c: char| c.is_ascii_alphanumeric())
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'));
    (is_name || word.parse::<IpAddr>().is_ok()).then_some(word)
}

/// True if the first colon is within JSON, an address, a time, a URL or `CEF:0`. Other words are split there, because
/// some senders write no blank behind their tag.
fn begins_with_data(rest: &[u8]) -> bool {
    let word = rest.split(|byte| *byte == b' ').next().unwrap_or_default();
    let Some(colon) = memchr::memchr(b':', word) else { return false };
    let (name, behind) = (&word[..colon], &word[colon + 1..]);
    if name.starts_with(b"{") {
        return true;
    }
    let is_address = || word.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b':') && behind.contains(&b':');
    let is_number = behind.first().is_some_and(u8::is_ascii_digit);
    !name.ends_with(b"]") && (is_number || behind.starts_with(b"//") || is_address())
}

/// Program, process and text of `tag[process]: text`.
fn tag(rest: &[u8]) -> (&str, &str, &[u8]) {
    // RFC 3164 allows 32 characters; some programs use more.
    let end = rest.iter().take(64).position(|byte| matches!(byte, b':' | b'[' | b' '));
    let Some(end) = end.filter(|end| *end > 0 && rest[*end] != b' ') else { return ("-", "-", rest) };
    let Some(app) = header_word(&rest[..end]) else { return ("-", "-", rest) };
    let (process, after) = match rest[end] {
        b'[' => {
            let inside = &rest[end + 1..];
            let Some(close) = inside.iter().take(128).position(|byte| *byte == b']') else { return ("-", "-", rest) };
            let Some(process) = header_word(&inside[..close]) else { return ("-", "-", rest) };
            (process, &inside[close + 1..])
        }
        _ => ("-", &rest[end..]),
    };
    let Some(text) = after.strip_prefix(b":") else { return ("-", "-", rest) };
    (app, process, text.trim_prefix(b" "))
}

/// A valid header field of RFC 5424.
fn header_word(bytes: &[u8]) -> Option<&str> {
    let fits = !bytes.is_empty() && bytes.len() <= 255 && bytes.iter().all(u8::is_ascii_graphic);
    fits.then(|| std::str::from_utf8(bytes).ok()).flatten()
}
