//! The alerts on lines of logs.
//!
//! Each cidr adds up the lines of its subcluster, and reports a series that has too few. But it cannot tell a quiet node
//! from one whose lines are not counted. This rule can, and makes one finding of all reports about a series.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::diagnosis::DaemonState;
use ec_wire::name_lists::many_names;

use super::daemons::{Observed, state};
use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::codes::{self, Kind};
use crate::app::diagnosis::findings::lines::LineSearch;
use crate::app::diagnosis::findings::{Found, Verdicts};

/// With one of these about a log or a series, lines of a node do not reach its alarm.
const OBSTACLES: [&Kind; 5] = [
    &codes::LOG_DISK_FULL,
    &codes::LOG_BLOCKED,
    &codes::LOG_INPUT_FAILING,
    &codes::SERIES_LOG_UNREADABLE,
    &codes::SERIES_LINES_OLD,
];

/// What a node contributes to a series with `below`.
#[derive(Debug, Default)]
struct Counter {
    /// Its message, if it knows of too few lines.
    shortage: Option<String>,
    /// Why its own lines are not counted.
    obstacle: Option<String>,
    /// The nodes whose sums do not reach it.
    unheard: BTreeSet<String>,
}

/// The nodes of a subcluster that have a series, by their names.
type Counters<'a> = BTreeMap<&'a str, Counter>;

/// What the nodes together know about the lines of a series.
#[derive(Debug)]
enum Sum<'a> {
    /// A working node reports no shortage.
    Enough,
    /// A working node that hears all other working nodes reports this shortage.
    Short(&'a str),
    /// Each node that reports this shortage lacks the lines of another node, or its own.
    Partial(&'a str),
    /// No node works, and none reports a shortage.
    Unknown,
}

/// What former rounds have found about a series.
#[derive(Debug, Clone, Copy, Default)]
struct History {
    /// `lines-missing` has not ended.
    is_missing: bool,
    /// `lines-uncounted` has not ended.
    is_uncounted: bool,
    /// Within the alarm's time, the lines of a node could not be counted.
    has_gap: bool,
}

/// Runs after the symptoms have been added, and before those about absent peers are dropped.
pub(super) fn judge(facts: &Facts, observed: &Observed<'_>, verdicts: &mut Verdicts) {
    let mut merged = Vec::new();
    for ((subcluster, series), counters) in counters_by_series(facts, observed, &verdicts.found) {
        let subject = format!("{subcluster}/{series}");
        let gap_end_ms = gap_end_ms(facts, &counters, &series, &subject);
        verdicts.counting_gaps.extend(gap_end_ms.map(|end_ms| (subject.clone(), end_ms)));
        let history = History {
            is_missing: is_recorded(facts, &codes::LINES_MISSING, &subject),
            is_uncounted: is_recorded(facts, &codes::LINES_UNCOUNTED, &subject),
            has_gap: gap_end_ms.is_some(),
        };
        let Some(found) = verdict(&counters, history) else { continue };
        let lines = counters.keys().find_map(|node| search(facts, node, &series));
        merged.push(Found { lines, ..found.about(subject) });
    }
    verdicts.found.retain(|found| found.kind.code != codes::LINES_MISSING.code);
    verdicts.found.extend(merged);
    for found in verdicts.found.iter_mut().filter(|found| found.kind.code == codes::LINES_MATCHED.code) {
        found.lines = found.node.as_ref().and_then(|node| search(facts, node, &found.subject));
    }
}

fn search(facts: &Facts, node: &str, series: &str) -> Option<LineSearch> {
    facts.line_alerts.get(node)?.get(series)?.search(node)
}

fn is_recorded(facts: &Facts, kind: &'static Kind, subject: &str) -> bool {
    let id = Found::new(kind, "").about(subject).id();
    facts.recorded.iter().any(|record| record.id == id)
}

/// When the alarm's time will no longer include a moment in which lines could not be counted. `None` if it has none.
fn gap_end_ms(facts: &Facts, counters: &Counters<'_>, series: &str, subject: &str) -> Option<u64> {
    let alert = counters.keys().find_map(|node| facts.line_alerts.get(*node)?.get(series));
    let within_ms = alert.map(|alert| alert.alarm.within.get().as_secs().saturating_mul(1000));
    if counters.values().all(|counter| counter.obstacle.is_none()) {
        return earlier_gap_end_ms(*facts.counting_gaps.get(subject)?, facts.clock_ms, within_ms);
    }
    Some(facts.clock_ms.saturating_add(within_ms?))
}

/// A commit may have shortened the alarm's time since the gap.
fn earlier_gap_end_ms(end_ms: u64, clock_ms: u64, within_ms: Option<u64>) -> Option<u64> {
    let latest_ms = clock_ms.saturating_add(within_ms.unwrap_or(u64::MAX));
    (clock_ms < end_ms).then_some(end_ms.min(latest_ms))
}

/// By subcluster and series.
fn counters_by_series<'a>(
    facts: &'a Facts,
    observed: &Observed<'_>,
    found: &[Found],
) -> BTreeMap<(&'a str, String), Counters<'a>> {
    let mut by_node: BTreeMap<Option<&str>, Vec<&Found>> = BTreeMap::new();
    for found in found {
        by_node.entry(found.node.as_deref()).or_default().push(found);
    }
    let mut all: BTreeMap<_, Counters<'_>> = BTreeMap::new();
    for node in &facts.nodes {
        let own = by_node.get(&Some(node.name())).map(Vec::as_slice).unwrap_or_default();
        let alerts = facts.line_alerts.get(node.name());
        // A node that a rollout has not reached may report a series which the newest revision lacks.
        let mut names: BTreeSet<&String> = of_kind(own, &codes::LINES_MISSING).map(|found| &found.subject).collect();
        let declared = alerts.into_iter().flat_map(|alerts| alerts.iter());
        names.extend(declared.filter(|(_, alert)| alert.alarm.is_minimum).map(|(series, _)| series));
        for series in names {
            let log = alerts.and_then(|alerts| alerts.get(series)).map(|alert| alert.log.as_str());
            let shortage = of_kind(own, &codes::LINES_MISSING).find(|found| found.subject == *series);
            let counter = Counter {
                shortage: shortage.map(|found| found.message.clone()),
                obstacle: absence(node.name(), observed).or_else(|| obstacle(own, series, log)),
                unheard: of_kind(own, &codes::CIDR_NODE_SILENT).map(|found| found.subject.clone()).collect(),
            };
            all.entry((node.record.subcluster.as_str(), series.clone())).or_default().insert(node.name(), counter);
        }
    }
    all
}

fn of_kind<'a>(found: &'a [&'a Found], kind: &'static Kind) -> impl Iterator<Item = &'a Found> {
    found.iter().copied().filter(move |found| found.kind.code == kind.code)
}

/// Why a node counts no lines at all.
fn absence(node: &str, observed: &Observed<'_>) -> Option<String> {
    let Some((_, stored)) = observed.get(node) else { return Some("its agent is unreachable".to_owned()) };
    let daemon = ["logd", "cidr"].into_iter().find(|daemon| state(*stored, daemon) != DaemonState::Running)?;
    Some(format!("{daemon} does not answer"))
}

/// Why a node's lines of one series are not counted.
fn obstacle(own: &[&Found], series: &str, log: Option<&str>) -> Option<String> {
    let is_obstacle = |found: &Found| {
        let concerns_series = found.subject == series || Some(found.subject.as_str()) == log;
        found.kind.code == codes::WATCHED_FULL.code
            || (concerns_series && OBSTACLES.iter().any(|kind| kind.code == found.kind.code))
    };
    own.iter().find(|found| is_obstacle(found)).map(|found| found.message.clone())
}

fn verdict(counters: &Counters<'_>, history: History) -> Option<Found> {
    let uncounted = match (sum(counters), obstacles(counters)) {
        (Sum::Enough, _) | (Sum::Unknown, None) => return None,
        // A shortage that was known before the gap is still one.
        (Sum::Short(shortage), None) if history.has_gap && !history.is_missing => {
            format!("{shortage}, but some lines could not be counted in that time")
        }
        (Sum::Short(shortage), None) => return Some(Found::new(&codes::LINES_MISSING, shortage)),
        (Sum::Short(shortage), Some(obstacles)) => format!("{shortage}, but {obstacles}"),
        (Sum::Partial(shortage), None) => format!("{shortage}, but the nodes cannot add up their lines"),
        (Sum::Partial(_), Some(obstacles)) => obstacles,
        // While no node counts, a finding neither begins nor ends. The nodes have findings of their own.
        (Sum::Unknown, Some(obstacles)) => (history.is_missing || history.is_uncounted).then_some(obstacles)?,
    };
    Some(Found::new(&codes::LINES_UNCOUNTED, uncounted))
}

/// A node's sum is never too high. So a node with enough lines refutes those that lack the sums of others.
fn sum<'a>(counters: &'a Counters<'_>) -> Sum<'a> {
    let working: Vec<&Counter> = counters.values().filter(|counter| counter.obstacle.is_none()).collect();
    let mut informed = working.iter().filter(|counter| hears_all_working(counter, counters));
    if let Some(shortage) = informed.find_map(|counter| counter.shortage.as_deref()) {
        return Sum::Short(shortage);
    }
    if working.iter().any(|counter| counter.shortage.is_none()) {
        return Sum::Enough;
    }
    counters.values().find_map(|counter| counter.shortage.as_deref()).map_or(Sum::Unknown, Sum::Partial)
}

fn hears_all_working(counter: &Counter, counters: &Counters<'_>) -> bool {
    let mut unheard = counter.unheard.iter().filter_map(|node| counters.get(node.as_str()));
    unheard.all(|other| other.obstacle.is_some())
}

/// Names the nodes whose lines are not counted, and the reason of the first one.
fn obstacles(counters: &Counters<'_>) -> Option<String> {
    let blind = counters.iter().filter_map(|(node, counter)| Some((*node, counter.obstacle.as_ref()?)));
    let (nodes, reasons): (Vec<&str>, Vec<&String>) = blind.unzip();
    let (first, reason) = nodes.first().zip(reasons.first())?;
    Some(format!("the lines of {} cannot be counted ({first}: {reason})", many_names(&nodes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes are `a`, `b` and so on. Each has `short` and `blind` or not, and the nodes that it does not hear.
    fn code_of(nodes: &[&str], is_recorded: bool) -> Option<&'static str> {
        code_after(nodes, History { is_uncounted: is_recorded, ..History::default() })
    }

    fn code_after(nodes: &[&str], history: History) -> Option<&'static str> {
        let counter = |words: &&str| Counter {
            shortage: words.contains("short").then(|| "no line".to_owned()),
            obstacle: words.contains("blind").then(|| "logd does not answer".to_owned()),
            unheard: words.split(' ').filter_map(|word| word.strip_prefix('-')).map(str::to_owned).collect(),
        };
        let counters = ["a", "b", "c"].into_iter().zip(nodes.iter().map(counter)).collect();
        verdict(&counters, history).map(|found| found.kind.code)
    }

    #[test]
    fn gap_ends_with_a_shortened_alarm() {
        assert_eq!(earlier_gap_end_ms(600_000, 5_000, Some(600_000)), Some(600_000));
        assert_eq!(earlier_gap_end_ms(600_000, 5_000, Some(10_000)), Some(15_000));
        assert_eq!(earlier_gap_end_ms(15_000, 15_000, Some(10_000)), None);
    }

    #[test]
    fn shortage_needs_the_lines_of_all_nodes() {
        assert_eq!(code_of(&["", ""], false), None);
        assert_eq!(code_of(&["short", "short"], false), Some("lines-missing"));
        assert_eq!(code_of(&["short", ""], false), Some("lines-missing"), "b has just started");
        assert_eq!(code_of(&["short -c", "short -c"], false), Some("lines-missing"), "c lacks the series");
        assert_eq!(code_of(&["short -b", "blind"], false), Some("lines-uncounted"));
        assert_eq!(code_of(&["short blind"], false), Some("lines-uncounted"));
        assert_eq!(code_of(&["short -b", "short -a"], false), Some("lines-uncounted"));
    }

    #[test]
    fn node_with_enough_lines_refutes_the_others() {
        assert_eq!(code_of(&["short -b", "-a"], true), None);
        assert_eq!(code_of(&["", "blind"], true), None);
    }

    #[test]
    fn shortage_after_an_outage_is_uncounted() {
        let history = History { has_gap: true, ..History::default() };
        assert_eq!(code_after(&["short", "short"], history), Some("lines-uncounted"));
        assert_eq!(code_after(&["", ""], history), None);
        assert_eq!(code_after(&["short", "short"], History { is_missing: true, ..history }), Some("lines-missing"));
    }

    #[test]
    fn outage_of_all_nodes_ends_no_finding() {
        assert_eq!(code_of(&["blind", "blind"], false), None);
        assert_eq!(code_of(&["blind", "blind"], true), Some("lines-uncounted"));
    }
}
