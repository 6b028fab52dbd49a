//! What a search shows above its lines: their number, a histogram, and the most frequent values of a named group.
//!
//! The manager counts all matches of the time range, also those that are on earlier pages.

use std::collections::BTreeMap;

use ec_wire::daemons::logd::{CountAnswer, Counts};
use ec_wire::units::HumanDuration;
use ecconfigd_api::problem::ApiError;
use maud::{Html, html};
use serde::Serialize;

use super::search::Search;
use crate::parts::{counted, histogram, revealed, second};
use crate::visit::Visit;

#[derive(Default, Serialize)]
pub(super) struct Matches {
    #[serde(skip_serializing_if = "Option::is_none")]
    histogram: Option<Counts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Values>,
    /// Why a count is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    uncounted: Option<String>,
}

#[derive(Serialize)]
struct Values {
    group: String,
    #[serde(flatten)]
    counts: Counts,
}

impl Matches {
    /// Asks the manager that has sent the lines. A count that fails does not keep the page from showing them.
    pub(super) async fn read(visit: &Visit, manager: &str, search: &Search, log: &str) -> Self {
        let (group, values_command) = search.values_command(log).unzip();
        let (histogram, values) =
            tokio::join!(ask(visit, manager, search.histogram_command(log)), ask(visit, manager, values_command));
        let uncounted = histogram.as_ref().err().or(values.as_ref().err()).map(|error| error.problem().detail.clone());
        let values = group.zip(values.ok().flatten()).map(|(group, counts)| Values { group, counts });
        Self { histogram: histogram.ok().flatten(), values, uncounted }
    }

    pub(super) fn show(&self, search: &Search) -> Html {
        html! {
            @if let Some(why) = &self.uncounted {
                p.note { "The matches were not counted (" (why) "). Search a shorter time, or run " code { "logd count" } "." }
            }
            @if let Some(counts) = self.histogram.as_ref().filter(|counts| counts.total > 0) { (bars(counts, search)) }
            @if let Some(values) = self.values.as_ref().filter(|values| values.counts.total > 0) { (values.show()) }
        }
    }
}

impl Values {
    fn show(&self) -> Html {
        let Counts { rows, other, overflow, .. } = &self.counts;
        html! {
            @if *overflow > 0 { p.note { "There are too many different values. The counts are exact, but a frequent value may be missing." } }
            div.scroll tabindex="0" role="region" aria-label="Most frequent values" {
                table #values {
                    thead { tr { th { "Most frequent " (self.group) } th { "Lines" } } }
                    tbody {
                        @for row in rows {
                            @let value = row.value.as_deref().filter(|value| !value.is_empty());
                            tr { td { @if let Some(value) = value { code { (revealed(value)) } } @else { "none" } } td { (row.count) } }
                        }
                        @if *other > 0 { tr { td { "all others" } td { (other) } } }
                    }
                }
            }
        }
    }
}

async fn ask(visit: &Visit, manager: &str, command: Option<String>) -> Result<Option<Counts>, ApiError> {
    let Some(command) = command else { return Ok(None) };
    let reply = visit.ask_now(manager, &command).await?;
    let answer = CountAnswer::read(&reply.parts, &reply.value).map_err(|error| ApiError::internal(&error))?;
    Ok(Some(answer.counts))
}

fn bars(counts: &Counts, search: &Search) -> Html {
    let mut heights = BTreeMap::new();
    let mut links = BTreeMap::new();
    for (index, row) in counts.rows.iter().enumerate() {
        let Some((time, begin)) = row.time.as_deref().and_then(|time| Some((time, second(time)?))) else { continue };
        // The first and the last bar count only their lines within the search's range.
        let since = if index == 0 && !search.since.trim().is_empty() { &search.since } else { time };
        let until = counts.rows.get(index + 1).and_then(|next| next.time.as_ref()).unwrap_or(&search.until);
        heights.insert(begin, i64::try_from(row.count).unwrap_or(i64::MAX));
        if row.count > 0 {
            links.insert(begin, search.between(&since.replace(".000000", ""), &until.replace(".000000", "")));
        }
    }
    let per_s = counts.per_s.unwrap_or(1);
    let title = format!("{}, per {}", counted(counts.total, "matching line"), HumanDuration::from_secs(per_s.into()));
    histogram(&title, &heights, per_s.into(), links)
}
