//! Finds the mails of a sender, a recipient or a Message-ID, and traces each.
//!
//! An address may have a thousand mails, and a search for each queue id would read today's files as often. So the
//! ids are searched together, in rounds: each round traces all mails with the lines so far, and collects the ids that
//! these lines lead to.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::convert::Infallible;

use super::OwnedLine;
use super::matcher::Options;
use super::trace::{Trace, own_id, trace_from, united};

/// The mails that are traced. Of older ones, only the lines with the address are returned.
pub const MAX_MAILS: usize = 1_000;
/// The ids of one search. The index helps only with so many alternatives.
const SEARCHED_IDS: usize = 200;
/// How a queue id is searched.
pub const WORDS: Options = Options { word: true, fixed: true, ignore_case: false, invert: false };

/// The mails of an address or a Message-ID.
#[derive(Debug)]
pub struct Mails {
    /// In the order of their arrival. A notification belongs to the mail that has caused it.
    pub traces: Vec<Trace>,
    /// The lines that name the address, also those of no mail.
    named: Vec<OwnedLine>,
    /// There are older mails, which were not traced.
    pub has_earlier: bool,
}

/// True for an address or a Message-ID, and false for a queue id.
pub fn is_address(text: &str) -> bool {
    text.contains('@') || (text.len() > 2 && text.starts_with('<') && text.ends_with('>'))
}

impl Mails {
    /// `search` returns the lines that match a pattern, in time order.
    pub fn find<E>(
        address: &str,
        max_ids: usize,
        mut search: impl FnMut(&str, Options) -> Result<Vec<OwnedLine>, E>,
    ) -> Result<Self, E> {
        // `<>` is the sender of notifications, and `@example.org` stands for all addresses of a domain.
        let within = address.strip_circumfix('<', '>');
        let address = within.or(address.strip_prefix('@')).filter(|rest| !rest.is_empty()).unwrap_or(address);
        let mut named = search(address, Options { ignore_case: true, ..WORDS })?;
        let lowercase = address.to_ascii_lowercase();
        named.retain(|line| has_whole(&line.text.to_ascii_lowercase(), &lowercase, is_of_address));
        let (starts, has_earlier) = newest_mails(&named);
        let mut known: HashMap<String, Vec<OwnedLine>> = HashMap::new();
        loop {
            let (traces, missing) = trace_all(starts, max_ids, &known);
            if missing.is_empty() {
                return Ok(Self { traces, named, has_earlier });
            }
            for ids in Vec::from_iter(missing).chunks(SEARCHED_IDS) {
                let lines = search(&ids.join("\n"), WORDS)?;
                for id in ids {
                    let own = lines.iter().filter(|line| has_whole(&line.text, id, is_of_word));
                    known.insert(id.clone(), own.cloned().collect());
                }
            }
        }
    }

    /// The one mail of a queue id.
    pub fn of(trace: Trace) -> Self {
        Self { traces: vec![trace], named: Vec::new(), has_earlier: false }
    }

    /// All lines in time order.
    pub fn lines(&self) -> Vec<OwnedLine> {
        united(self.traces.iter().map(|trace| trace.lines.clone()).chain([self.named.clone()]).collect())
    }

    /// The ids that were not followed because of the limit.
    pub fn unfollowed(&self) -> Vec<&str> {
        self.traces.iter().flat_map(|trace| &trace.unfollowed).map(String::as_str).collect()
    }
}

/// The lines from the oldest mail on that is traced, and whether there are older mails.
fn newest_mails(lines: &[OwnedLine]) -> (&[OwnedLine], bool) {
    let mut mails = HashSet::new();
    let is_too_old = |line: &OwnedLine| {
        mails.extend(own_id(line).map(|id| (line.node.clone(), id)));
        mails.len() > MAX_MAILS
    };
    lines.iter().rposition(is_too_old).map_or((lines, false), |index| (&lines[index + 1..], true))
}

/// Traces the mails of these lines. Also returns the ids whose lines are not known yet.
fn trace_all(
    starts: &[OwnedLine],
    max_ids: usize,
    known: &HashMap<String, Vec<OwnedLine>>,
) -> (Vec<Trace>, BTreeSet<String>) {
    let mut traces = Vec::new();
    let mut missing = BTreeSet::new();
    let mut traced = HashSet::new();
    for start in starts {
        if traced.contains(start) {
            continue;
        }
        let search = |id: &str, since_us: Option<u64>| {
            if !known.contains_key(id) {
                missing.insert(id.to_owned());
            }
            let lines = known.get(id).into_iter().flatten().filter(|line| Some(line.time_us) >= since_us);
            Ok::<_, Infallible>(lines.cloned().collect())
        };
        let Ok(trace) = trace_from(start, max_ids, search);
        traced.extend(trace.lines.iter().cloned());
        traces.push(trace);
    }
    traces.sort_by_key(|trace| trace.lines.first().map(|line| line.time_us));
    (traces, missing)
}

/// True if a text has a part that is not within a longer one. A full stop may follow it.
fn has_whole(text: &[u8], part: &str, is_within: fn(&u8) -> bool) -> bool {
    memchr::memmem::find_iter(text, part).any(|start| {
        let after = &text[start + part.len()..];
        let after = after.strip_prefix(b".").filter(|_| is_within(&b'.')).unwrap_or(after);
        !text[..start].last().is_some_and(is_within) && !after.first().is_some_and(is_within)
    })
}

fn is_of_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

fn is_of_address(byte: &u8) -> bool {
    is_of_word(byte) || b".+-".contains(byte)
}
