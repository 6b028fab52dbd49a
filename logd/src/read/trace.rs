//! Follows one mail across relays.
//!
//! Each relay gives the mail a queue id of its own. The line in which it hands the mail on has both its own id and
//! the next relay's, so the way can be followed in both directions. Short ids are used again, on other nodes and
//! later on the same one. Therefore only the *stay* near the time of the handover counts: the lines of an id on one
//! node, up to the one that removes the mail from the queue. A notification, such as that of a bounce, is followed
//! like a handover.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::LazyLock;

use regex::bytes::Regex;

use super::OwnedLine;

/// How far a handover may be from the lines of the next relay: for slow transfers, buffers and clocks.
pub const SLACK_US: u64 = 600_000_000;
/// How many queue ids of one mail are followed by default.
pub const MAX_IDS: usize = 100;

/// What the next relay answers: Postfix, amavis, Exim and Sendmail.
static NEXT_ID: LazyLock<Regex> = LazyLock::new(|| {
    known(
        r"(?-u)(?:queued[ _]as:?|forwarded as) ([0-9A-Za-z]{5,})\b|250 OK id=([0-9A-Za-z-]{16,})|250 2\.0\.0 (\w+) Message accepted",
    )
});
/// The id of a notification that a mail has caused, in a line of that mail: Postfix and Sendmail.
static NOTIFICATION_ID: LazyLock<Regex> = LazyLock::new(|| {
    known(r"(?-u): (?:sender|postmaster) [a-z -]+ notification: (\w{5,})\b|\w: (\w{8,}): (?:DSN|sender notify): ")
});
/// Exim names the mail in the first line of its notification instead.
static CAUSE_ID: LazyLock<Regex> = LazyLock::new(|| known(r"(?-u) <= <> R=([0-9A-Za-z-]{16,})"));
/// The ids that a line leads to.
static LATER_ID: LazyLock<Regex> = LazyLock::new(|| known(&format!("{}|{}", *NEXT_ID, *NOTIFICATION_ID)));
/// A line's own id: that of Exim, or the first word behind the tag or syslog header of an MTA.
static OWN_ID: LazyLock<Regex> = LazyLock::new(|| {
    known(concat!(
        r"(?-u)(?:^|\s)([0-9A-Za-z]{6}-[0-9A-Za-z]{6,11}-[0-9A-Za-z]{2,4}) (?:<=|[=\-*>]>|\*\*|==|[A-Za-z(])",
        r"|(?:^|\]:? |: | - )([0-9A-F]{5,}|[0-9A-Za-z]*[0-9][0-9A-Za-z]*): ",
    ))
});

pub(super) fn known(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is a constant, which a test compiles")
}

/// The lines of a mail.
#[derive(Debug)]
pub struct Trace {
    /// In time order.
    pub lines: Vec<OwnedLine>,
    /// Ids that were not followed because of the limit.
    pub unfollowed: Vec<String>,
}

/// An id that is to be searched.
struct Hop {
    id: String,
    /// The line that named it; `None` for the first one.
    from: Option<OwnedLine>,
    /// That line is one of its own.
    is_backwards: bool,
}

/// Follows an id. `search` returns the lines that have a word, in time order, from a time on if it is given one. The
/// first group that matches in `next_id` replaces the answers of known relays; then the way is followed forwards only.
pub fn trace<E>(
    id: &str,
    next_id: Option<&Regex>,
    max_ids: usize,
    search: impl FnMut(&str, Option<u64>) -> Result<Vec<OwnedLine>, E>,
) -> Result<Trace, E> {
    follow(
        Hop { id: id.into(), from: None, is_backwards: false },
        next_id.map_or(Way::WithNotifications, Way::Pattern),
        max_ids,
        search,
    )
}

/// The same without the mail's notifications.
pub fn trace_handovers<E>(
    id: &str,
    next_id: Option<&Regex>,
    max_ids: usize,
    search: impl FnMut(&str, Option<u64>) -> Result<Vec<OwnedLine>, E>,
) -> Result<Trace, E> {
    let way = next_id.map_or(Way::Handovers, Way::Pattern);
    follow(Hop { id: id.into(), from: None, is_backwards: false }, way, max_ids, search)
}

/// The same for the mail that a line belongs to. A line without a queue id is a trace by itself.
pub(super) fn trace_from<E>(
    line: &OwnedLine,
    max_ids: usize,
    search: impl FnMut(&str, Option<u64>) -> Result<Vec<OwnedLine>, E>,
) -> Result<Trace, E> {
    match own_id(line) {
        Some(id) => {
            follow(Hop { id, from: Some(line.clone()), is_backwards: true }, Way::WithNotifications, max_ids, search)
        }
        None => Ok(Trace { lines: vec![line.clone()], unfollowed: Vec::new() }),
    }
}

/// Which ids a line leads to.
#[derive(Clone, Copy)]
enum Way<'a> {
    Handovers,
    WithNotifications,
    /// The user's expression for the lines of another program.
    Pattern(&'a Regex),
}

fn follow<E>(
    first: Hop,
    way: Way<'_>,
    max_ids: usize,
    mut search: impl FnMut(&str, Option<u64>) -> Result<Vec<OwnedLine>, E>,
) -> Result<Trace, E> {
    let is_known_format = !matches!(way, Way::Pattern(_));
    let next_id: &Regex = match way {
        Way::Handovers => &NEXT_ID,
        Way::WithNotifications => &LATER_ID,
        Way::Pattern(pattern) => pattern,
    };
    let (mut seen, mut found) = (BTreeSet::from([first.id.clone()]), Vec::new());
    let mut hops = VecDeque::from([first]);
    for _ in 0..max_ids {
        let Some(hop) = hops.pop_front() else { break };
        let since_us =
            hop.from.as_ref().filter(|_| !hop.is_backwards).map(|line| line.time_us.saturating_sub(SLACK_US));
        let mut lines = search(&hop.id, since_us)?;
        // Elsewhere such an id is a process or a size.
        if is_known_format && hop.id.bytes().all(|byte| byte.is_ascii_digit()) {
            lines.retain(|line| own_id(line).into_iter().chain(ids(next_id, line)).any(|id| id == hop.id));
        }
        let lines = hop.select(lines, next_id);
        for line in &lines {
            let next: Vec<String> = ids(next_id, line).collect();
            let is_former = next.contains(&hop.id);
            let further = if is_former { own_id(line).filter(|_| is_known_format).into_iter().collect() } else { next };
            let new = further.into_iter().filter(|id| seen.insert(id.clone()));
            hops.extend(new.map(|id| Hop { id, from: Some(line.clone()), is_backwards: is_former }));
            // This line of Exim has both ids as words, so it is among the lines of either.
            if let Some(cause) = ids(&CAUSE_ID, line).next().filter(|_| matches!(way, Way::WithNotifications)) {
                let new = own_id(line).into_iter().chain([cause]).filter(|id| seen.insert(id.clone()));
                hops.extend(new.map(|id| Hop { id, from: Some(line.clone()), is_backwards: true }));
            }
        }
        // Of lines with one time, those of an earlier relay come first.
        found.insert(if hop.is_backwards { 0 } else { found.len() }, lines);
    }
    Ok(Trace { lines: united(found), unfollowed: hops.into_iter().map(|hop| hop.id).collect() })
}

impl Hop {
    /// Those of the lines with this id that are of the mail.
    fn select(&self, lines: Vec<OwnedLine>, next_id: &Regex) -> Vec<OwnedLine> {
        let Some(from) = &self.from else { return lines };
        let is_own = |line: &OwnedLine| {
            !ids(next_id, line).any(|id| id == self.id) || own_id(line).is_some_and(|own| own == self.id)
        };
        let stays = stays(&lines, is_own);
        let span = |stay: &Vec<usize>| (lines[stay[0]].time_us, lines[stay[stay.len() - 1]].time_us);
        // A mail arrives when it is handed over.
        let distance = |stay: &&Vec<usize>| match self.is_backwards {
            true => stay.iter().any(|index| lines[*index] == *from).then_some(0),
            false => Some(span(stay).0.abs_diff(from.time_us)).filter(|distance| *distance <= SLACK_US),
        };
        let nearest = stays.iter().filter_map(|stay| distance(&stay)).min();
        let chosen: Vec<&Vec<usize>> =
            stays.iter().filter(|stay| nearest.is_some() && distance(stay) == nearest).collect();
        // Other programs, such as filters and the former relay, name the id when the mail arrives.
        let is_near = |line: &OwnedLine| chosen.iter().any(|stay| span(stay).0.abs_diff(line.time_us) <= SLACK_US);
        let is_wanted = |index: usize, line: &OwnedLine| match is_own(line) {
            true => chosen.iter().any(|stay| stay.binary_search(&index).is_ok()),
            false => is_near(line) && (self.is_backwards || line == from || own_id(line).is_none()),
        };
        lines.iter().enumerate().filter(|(index, line)| is_wanted(*index, line)).map(|(_, line)| line.clone()).collect()
    }
}

/// The indexes of the lines of each stay.
fn stays(lines: &[OwnedLine], is_own: impl Fn(&OwnedLine) -> bool) -> Vec<Vec<usize>> {
    let (mut open, mut ended) = (BTreeMap::<&str, Vec<usize>>::new(), Vec::new());
    for (index, line) in lines.iter().enumerate().filter(|(_, line)| is_own(line)) {
        open.entry(&line.node).or_default().push(index);
        if line.text.ends_with(b": removed") || memchr::memmem::find(&line.text, b" Completed").is_some() {
            ended.extend(open.remove(&*line.node));
        }
    }
    ended.extend(open.into_values());
    ended
}

pub(super) fn own_id(line: &OwnedLine) -> Option<String> {
    ids(&OWN_ID, line).next()
}

/// The ids that the next relay has given the mail of a line.
pub(super) fn next_ids(line: &OwnedLine) -> Vec<String> {
    ids(&NEXT_ID, line).collect()
}

/// The id of the notification whose creation a line reports.
pub(super) fn notification_id(line: &OwnedLine) -> Option<String> {
    ids(&NOTIFICATION_ID, line).next().or_else(|| own_id(line).filter(|_| CAUSE_ID.is_match(&line.text)))
}

/// For each match in a line, the first group that has matched.
fn ids<'a>(pattern: &'a Regex, line: &'a OwnedLine) -> impl Iterator<Item = String> + 'a {
    let groups = pattern.captures_iter(&line.text).filter_map(|found| found.iter().skip(1).flatten().next());
    groups.filter(|id| !id.is_empty()).map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned())
}

/// The lines of all searches in time order. One that has two ids is there once, one that was logged twice is twice.
pub(super) fn united(searches: Vec<Vec<OwnedLine>>) -> Vec<OwnedLine> {
    let (mut all, mut taken) = (Vec::new(), HashMap::new());
    for lines in searches {
        let mut counts = HashMap::new();
        for line in lines {
            let key = (line.time_us, line.node.clone(), line.text.clone());
            let count = *counts.entry(key.clone()).and_modify(|count| *count += 1).or_insert(1);
            if taken.get(&key).is_none_or(|taken| *taken < count) {
                taken.insert(key, count);
                all.push(line);
            }
        }
    }
    all.sort_by_key(|line| line.time_us);
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use super::*;
    use crate::read::matcher::{Matcher, Options};

    /// Second, node and text. Lines of other mails end with `other`.
    const LOG: &str = r#"
10 mx2 Dec 18 10:00:00 mx2 postfix/smtpd[7]: 9BB22: client=other
11 mx2 Dec 18 10:00:01 mx2 postfix/qmgr[8]: 9BB22: removed
9000 mx1 Dec 18 12:00:00 mx1 postfix/smtpd[1]: 4AA11: client=a.example[192.0.2.7]
9001 mx2 <22>1 2026-12-18T12:00:01Z mx2 postfix/smtpd 7 - - 9BB22: client=mx1[10.0.0.1]
9002 mx1 Dec 18 12:00:02 mx1 postfix/smtp[2]: 4AA11: to=<b@b.example>, status=sent (250 2.0.0 Ok: queued as 9BB22)
9002 mx1 Dec 18 12:00:02 mx1 postfix/qmgr[3]: 4AA11: removed
9100 mx9 Dec 18 12:01:40 mx9 postfix/smtpd[7]: 9BB22: client=other
90000 mx3 2026-12-19 10:30:00 1vWxYz-000Abc-1Q <= a@a.example H=mx2 [10.0.0.2]
90001 mx2 <22>1 2026-12-19T10:30:01Z mx2 postfix/smtp 9 - - 9BB22: to=<b@b.example>, status=sent (250 OK id=1vWxYz-000Abc-1Q)
90002 mx3 2026-12-19 10:30:02 1vWxYz-000Abc-1Q => b@b.example C="250 2.0.0 Ok: queued as 7CC33"
90002 mx3 2026-12-19 10:30:02 1vWxYz-000Abc-1Q Completed
"#;

    fn traced(log: &str, id: &str, next_id: Option<&Regex>, max_ids: usize) -> (Vec<u64>, Vec<String>) {
        let search = |id: &str, since_us: Option<u64>| {
            let matcher = Matcher::new(id, Options { word: true, fixed: true, ..Options::default() }).unwrap();
            let lines = log.trim().lines().map(|line| {
                let [second, node, text] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
                let (time_us, file) = (second.parse::<u64>().unwrap() * 1_000_000, Path::new("").into());
                OwnedLine { time_us, log: "mail".into(), node: node.into(), file, text: text.into() }
            });
            Ok::<_, ()>(lines.filter(|line| matcher.matches(&line.text) && Some(line.time_us) >= since_us).collect())
        };
        let trace = trace(id, next_id, max_ids, search).unwrap();
        (trace.lines.iter().map(|line| line.time_us / 1_000_000).collect(), trace.unfollowed)
    }

    #[test]
    fn any_id_leads_to_the_whole_way() {
        for id in ["4AA11", "1vWxYz-000Abc-1Q", "7CC33"] {
            let way = vec![9000, 9001, 9002, 9002, 90000, 90001, 90002, 90002];
            assert_eq!(traced(LOG, id, None, 9), (way, Vec::new()), "{id}");
        }
        assert_eq!(traced(LOG, "4AA11", None, 1), (vec![9000, 9002, 9002], vec!["9BB22".into()]));
    }

    #[test]
    fn id_of_digits_is_no_process_and_no_size() {
        let log = "1 a postfix/smtpd[12345]: connect from x\n2 a postfix/qmgr[3]: 4AA11: size=12345\n\
                   3 a postfix/qmgr[3]: 12345: removed";
        assert_eq!(traced(log, "12345", None, 9).0, [3]);
    }

    #[test]
    fn patterns_name_the_next_id_of_other_programs() {
        let log = "1 a job j1 begins\n2 b worker3: job k2 begins\n3 a job j1 became k2\n4 b job k2 became j1\n5 b job k3 begins";
        assert_eq!(traced(log, "j1", Regex::new(r"became (\w+)").ok().as_ref(), 9).0, [1, 2, 3, 4]);
    }
}
