//! One row for each line of a log. `follow.js` writes the rows of new lines in the same way.
//!
//! Invariant: a row that leaves out the header of a line has the whole line in its tooltip.

use ec_wire::daemons::logd::Line;
use maud::{Html, html};

use super::search::trace_address;
use crate::parts::second;

/// The length of `Jan  5 03:00:00`.
const TRADITIONAL_TIME: usize = 15;

/// `manager` traces a mail whose queue id is clicked.
pub(super) fn row(line: &Line, manager: &str) -> Html {
    let short = without_header(&line.line, &line.node);
    let text = short.as_deref().unwrap_or(&line.line);
    let (day, clock, zone) = time_parts(&line.time);
    html! {
        tr.context[line.context].gap[line.after_gap] {
            td { time datetime=(line.time) { span { (day) " " } (clock) span { " " (zone) } } }
            td { (line.node) }
            td title=[short.is_some().then_some(&line.line)] {
                @if let Some((before, id, after)) = around_queue_id(text) {
                    (before) a href=(trace_address(id, &line.time, manager)) title="Trace this mail" { (id) } (after)
                } @else { (text) }
            }
        }
    }
}

/// A time of a line up to the millisecond, with its zone.
pub(super) fn short_time(time: &str) -> String {
    let (day, clock, zone) = time_parts(time);
    format!("{day} {clock} {zone}")
}

fn time_parts(time: &str) -> (&str, String, String) {
    let (day, rest) = time.split_once('T').unwrap_or((time, ""));
    let (clock, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let zone = if zone.starts_with('Z') || zone.starts_with("+00:00") { "UTC" } else { zone };
    (day, format!("{clock:.12}"), format!("{zone:.6}"))
}

/// Returns a line of syslog without its time and without the name of this node. `None` for any other line.
fn without_header(line: &str, node: &str) -> Option<String> {
    let (host, text) = split_rfc_5424(line).or_else(|| split_file_line(line))?;
    let is_node = host == node || host.split('.').next() == Some(node);
    Some(if is_node { text } else { format!("{host} {text}") })
}

/// Returns the host and the text of `<PRIORITY>1 TIME HOST APP PID ID DATA MESSAGE`. The id and the data go to the end.
fn split_rfc_5424(line: &str) -> Option<(&str, String)> {
    let (priority, rest) = line.strip_prefix('<')?.split_once(">1 ")?;
    priority.parse::<u8>().ok()?;
    let [_time, host, app, process, id, rest] = rest.splitn(6, ' ').collect::<Vec<_>>()[..] else { return None };
    let (data, message) = match rest.strip_prefix("- ") {
        Some(message) => ("-", message),
        None => rest.find("\"] ").map(|end| (&rest[..end + 2], &rest[end + 3..]))?,
    };
    let tag = match (app, process) {
        ("-", _) => String::new(),
        (_, "-") => format!("{app}: "),
        _ => format!("{app}[{process}]: "),
    };
    let mut text = tag + message;
    for field in [id, data].into_iter().filter(|field| *field != "-") {
        text.extend([" ", field]);
    }
    Some((host, text))
}

/// Returns the host and the text of a line that rsyslog has written to a file, with either form of its time.
fn split_file_line(line: &str) -> Option<(&str, String)> {
    let after_time = match line.split_once(' ') {
        Some((time, rest)) if second(time).is_some() => rest,
        _ => line.split_at_checked(TRADITIONAL_TIME).filter(|(time, _)| is_traditional(time))?.1.strip_prefix(' ')?,
    };
    let (host, text) = after_time.split_once(' ')?;
    Some((host, text.to_owned()))
}

fn is_traditional(time: &str) -> bool {
    time.chars().zip("Aaa _0 00:00:00".chars()).all(|(character, form)| match form {
        'A' => character.is_ascii_uppercase(),
        'a' => character.is_ascii_lowercase(),
        '0' => character.is_ascii_digit(),
        '_' => character.is_ascii_digit() || character == ' ',
        literal => character == literal,
    })
}

/// Splits a line of Postfix at its queue id.
fn around_queue_id(line: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = line.split_at(line.find("]: ")? + "]: ".len());
    let (id, after) = rest.split_at(rest.find(": ")?);
    let is_id =
        id.len() >= 5 && id.chars().all(|c| c.is_ascii_alphanumeric()) && id.chars().any(|c| c.is_ascii_digit());
    (is_id && before.contains("postfix")).then_some((before, id, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_and_node_are_not_repeated() {
        for (line, shown) in [
            ("<22>1 2027-01-05T03:00:00Z mx1 postfix/smtp 902 - - sent", Some("postfix/smtp[902]: sent")),
            ("<6>1 2027-01-05T03:00:00Z mx1.example.com kernel - - [a b=\"c\"] up", Some("kernel: up [a b=\"c\"]")),
            ("<13>1 2027-01-05T03:00:00Z switch7 - - LINK - port 3 down", Some("switch7 port 3 down LINK")),
            ("2027-01-05T03:00:00.123456+01:00 mx1 sshd[7]: bye", Some("sshd[7]: bye")),
            ("Jan  5 03:00:00 mx1 sshd[7]: bye", Some("sshd[7]: bye")),
            ("10.0.0.254 - - \"GET / HTTP/1.1\" 200", None),
            ("<b>1 is no priority, and ä has two bytes", None),
        ] {
            assert_eq!(without_header(line, "mx1").as_deref(), shown, "{line}");
        }
    }
}
