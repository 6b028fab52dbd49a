//! How far the readers of each log were behind during the last hours.
//!
//! Every node remembers that for its own journals. To collect it takes a connection to each, so it is done once a
//! minute for all visitors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::NodeInfo;
use ec_wire::daemons::logd::{LagHistory, PastLag};
use jiff::Timestamp;
use maud::{Html, html};

use super::PROGRAM;
use crate::ask::nodes_with;
use crate::latest::Age;
use crate::parts::{TimeSeries, courses};
use crate::visit::Visit;

const AGE: Age = Age { fresh: Duration::from_secs(60), outdated: Duration::from_secs(600), wait: Duration::ZERO };
const AGE_FOR_PROGRAM: Age = Age::for_program(Duration::from_secs(60), Duration::from_secs(10));
/// The length of a step.
const STEP_S: i64 = 300;
/// A picture is at least as high as the lag that is a problem.
const HEIGHT_S: i64 = 300;
/// Logs with a picture: those whose readers were behind most. A page has to stay small.
const PICTURED: usize = 4;

/// Empty if no node remembers anything.
pub(super) async fn past_lag(visit: &Visit, nodes: &[NodeInfo]) -> Arc<Vec<PastLag>> {
    let (asker, nodes) = (visit.clone(), nodes_with(nodes, PROGRAM));
    let ask = async move {
        let told = asker.ask_any(&nodes, "logd lag").await;
        Some(told.and_then(|told| told.read::<LagHistory>()).map(|answer| answer.readers).unwrap_or_default())
    };
    let age = if visit.wants_json() { &AGE_FOR_PROGRAM } else { &AGE };
    visit.console.past_lag.read(age, ask).await.map(|dated| dated.answer).unwrap_or_default()
}

/// The past of a reader, in the signed numbers of pictures.
struct Reader<'a> {
    name: &'a str,
    steps: Vec<(i64, i64)>,
}

impl<'a> Reader<'a> {
    fn of(past: &'a PastLag) -> Self {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let steps = past.steps.iter().map(|(begin, seconds)| (signed(*begin), signed(*seconds)));
        Self { name: &past.subscriber, steps: steps.collect() }
    }
}

pub(super) fn pictures(past: &[PastLag]) -> Html {
    let mut logs: BTreeMap<&str, Vec<Reader<'_>>> = BTreeMap::new();
    for reader in past {
        logs.entry(&reader.log).or_default().push(Reader::of(reader));
    }
    let most = |readers: &[Reader<'_>]| readers.iter().flat_map(|one| &one.steps).map(|(_, seconds)| *seconds).max();
    let mut logs: Vec<_> = logs.into_iter().collect();
    logs.sort_by_key(|(_, readers)| std::cmp::Reverse(most(readers)));
    let now = Timestamp::now().as_second();
    html! {
        @for (log, readers) in logs.iter().take(PICTURED) {
            @let lines: Vec<_> = readers.iter().map(|one| TimeSeries { name: one.name, steps: &one.steps }).collect();
            @let title = match most(readers) {
                Some(seconds) if seconds >= 60 => format!("The readers of {log} were at most {} behind", words(seconds)),
                _ => format!("The readers of {log} were less than a minute behind"),
            };
            (courses(&title, &lines, STEP_S, now, HEIGHT_S))
        }
        @if logs.len() > PICTURED { p.quiet { "The readers of the other logs were less far behind." } }
    }
}

fn words(seconds: i64) -> String {
    match seconds {
        ..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowest_logs_are_pictured() {
        let reader = |log: usize| PastLag {
            log: format!("log{log}"),
            subscriber: "n1".into(),
            steps: vec![(0, 60 * log as u64)],
        };
        let shown = pictures(&(0..6).map(reader).collect::<Vec<_>>()).into_string();
        assert_eq!(shown.matches("<figure").count(), PICTURED);
        assert!(shown.contains("readers of log5 were at most 5 min behind") && !shown.contains("log1"), "{shown}");
        assert!(pictures(&[reader(0)]).into_string().contains("readers of log0 were less than a minute behind"));
    }
}
