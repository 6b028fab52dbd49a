//! Charts over time. Each shows its values on hover, and has them as a table, too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ecconfigd_api::terms::coarse;
use maud::{Html, html};

use super::axes::{HOUR, TimeAxis, ValueAxis, percent, utc};

/// How many colors the style has.
const COLORS: usize = 6;

/// A span of time, with the text of each value in it.
struct Slot {
    begin: i64,
    end: i64,
    values: Vec<String>,
}

struct Chart<'a> {
    title: &'a str,
    time: TimeAxis,
    /// The name of each value of a slot.
    columns: Vec<&'a str>,
    /// The name of each color.
    legend: Vec<&'a str>,
    slots: Vec<Slot>,
    /// Where a click on a slot leads, by the second at which the slot begins.
    links: BTreeMap<i64, String>,
}

impl Chart<'_> {
    fn show(&self, kind: &str, marks: &Html) -> Html {
        html! {
            figure.chart.(kind) {
                figcaption { (self.title) }
                div.plot {
                    svg role=(if self.links.is_empty() { "img" } else { "group" }) aria-label=(self.title) {
                        (self.time.labels())
                        (marks)
                        @for slot in &self.slots {
                            // For the keyboard and for screen readers, the table has the same links.
                            @if let Some(link) = self.links.get(&slot.begin) {
                                a href=(link) tabindex="-1" aria-hidden="true" { (self.slot(slot)) }
                            } @else { (self.slot(slot)) }
                        }
                    }
                }
                p {
                    @for (index, name) in self.legend.iter().enumerate() { span.key.(color(index)) { (name) } " " }
                    span.reason { (self.time.caption()) }
                }
                details { summary { "As a table" } (self.table()) }
            }
        }
    }

    fn slot(&self, slot: &Slot) -> Html {
        html! {
            rect.slot x=(percent(self.time.at(slot.begin))) width=(self.time.width(slot.begin, slot.end)) height="100%" {
                title {
                    "From " (utc(slot.begin))
                    @for (name, value) in self.columns.iter().zip(&slot.values) { "\n" (name) ": " (value) }
                }
            }
        }
    }

    fn table(&self) -> Html {
        html! {
            table {
                thead { tr { th { "From" } @for name in &self.columns { th { (name) } } } }
                tbody {
                    @for slot in self.slots.iter().rev() {
                        tr {
                            th scope="row" {
                                @if let Some(link) = self.links.get(&slot.begin) { a href=(link) { (utc(slot.begin)) } }
                                @else { (utc(slot.begin)) }
                            }
                            @for value in &slot.values { td { (value) } }
                        }
                    }
                }
            }
        }
    }
}

fn color(index: usize) -> String {
    format!("owner{}", index % COLORS)
}

/// A bar for the events of each step, by the second at which it begins. The axis covers at least `span`.
pub(crate) fn bars(title: &str, counts: &BTreeMap<i64, i64>, step_s: i64, span: (i64, i64)) -> Html {
    let begin = counts.keys().copied().fold(span.0, i64::min);
    let end = counts.keys().copied().fold(span.1, i64::max);
    let time = TimeAxis::new(begin - begin % step_s, end - end % step_s + step_s);
    bar_chart(title, "Events", time, counts, step_s, BTreeMap::new())
}

/// The same for the lines of a log. Each bar may lead to an address.
pub(crate) fn histogram(title: &str, counts: &BTreeMap<i64, i64>, step_s: i64, links: BTreeMap<i64, String>) -> Html {
    let (Some(first), Some(last)) = (counts.keys().next(), counts.keys().next_back()) else { return html! {} };
    bar_chart(title, "Lines", TimeAxis::new(*first, last + step_s), counts, step_s, links)
}

fn bar_chart(
    title: &str,
    unit: &str,
    time: TimeAxis,
    counts: &BTreeMap<i64, i64>,
    step_s: i64,
    links: BTreeMap<i64, String>,
) -> Html {
    let axis = ValueAxis::new(counts.values().copied().max().unwrap_or(0), 1);
    let gap = step_s / 10;
    let marks = html! {
        (axis.labels(&unit.to_lowercase()))
        @for (begin, count) in counts.iter().filter(|(_, count)| **count > 0) {
            @let top = axis.at(*count).min(99.0);
            rect.bar x=(percent(time.at(begin + gap))) width=(time.width(begin + gap, begin + step_s - gap))
                y=(percent(top)) height=(percent(100.0 - top)) {}
        }
    };
    let slot =
        |(begin, count): (&i64, &i64)| Slot { begin: *begin, end: begin + step_s, values: vec![count.to_string()] };
    let slots = counts.iter().map(slot).collect();
    Chart { title, time, columns: vec![unit], legend: Vec::new(), slots, links }.show("values", &marks)
}

/// The owners of something, each with the second at which its turn began. The last turn lasts until `end`.
pub(crate) fn owners(title: &str, turns: &[(String, i64)], end: i64) -> Html {
    let Some((_, begin)) = turns.first() else { return html! {} };
    let time = TimeAxis::new(*begin, end);
    let legend = Vec::from_iter(turns.iter().map(|(name, _)| name.as_str()).collect::<BTreeSet<_>>());
    let ends = turns.iter().skip(1).map(|(_, begin)| *begin).chain([end]);
    let slots: Vec<Slot> = turns
        .iter()
        .zip(ends)
        .map(|((name, begin), end)| Slot { begin: *begin, end, values: vec![name.clone()] })
        .collect();
    let marks = html! {
        @for slot in &slots {
            @let index = legend.iter().position(|name| *name == slot.values[0].as_str()).unwrap_or(0);
            rect.bar.(color(index)) x=(percent(time.at(slot.begin))) width=(time.width(slot.begin, slot.end)) height="100%" {}
        }
    };
    Chart { title, time, columns: vec!["Owner"], legend, slots, links: BTreeMap::new() }.show("strip", &marks)
}

/// A duration over time, with its name: when each step began, and the value until the next one. Both are seconds.
pub(crate) struct TimeSeries<'a> {
    pub(crate) name: &'a str,
    pub(crate) steps: &'a [(i64, i64)],
}

/// A line for each course until `end`. A line ends where no step follows within `step_s`: the value is not known
/// there. The axis reaches at least `height_s`, so that small values look small.
pub(crate) fn courses(title: &str, courses: &[TimeSeries<'_>], step_s: i64, end: i64, height_s: i64) -> Html {
    let steps = || courses.iter().flat_map(|course| course.steps);
    let Some(begin) = steps().map(|(begin, _)| *begin).min() else { return html! {} };
    let time = TimeAxis::new(begin, end);
    let most = steps().map(|(_, value)| *value).fold(height_s, i64::max);
    let (unit, unit_name) = if most > 2 * HOUR { (HOUR, "hours") } else { (60, "minutes") };
    let axis = ValueAxis::new(most, unit);
    let marks = html! {
        (axis.labels(unit_name))
        svg viewBox="0 0 100 100" preserveAspectRatio="none" {
            @for (index, course) in courses.iter().enumerate() {
                path class=(color(index)) d=(outline(course, step_s, &time, &axis)) {}
            }
        }
    };
    let legend: Vec<&str> = courses.iter().map(|course| course.name).collect();
    let slots = slots_of(courses, step_s);
    Chart { title, time, columns: legend.clone(), legend, slots, links: BTreeMap::new() }.show("values", &marks)
}

fn outline(course: &TimeSeries<'_>, step_s: i64, time: &TimeAxis, axis: &ValueAxis) -> String {
    let mut path = String::new();
    let mut known_until = None;
    for (begin, value) in course.steps {
        let start = if known_until == Some(*begin) { "V".to_owned() } else { format!("M{:.1} ", time.at(*begin)) };
        path.push_str(&format!("{start}{:.1}H{:.1}", axis.at(*value), time.at(begin + step_s)));
        known_until = Some(begin + step_s);
    }
    path
}

/// Adjacent steps with the same values are one slot.
fn slots_of(courses: &[TimeSeries<'_>], step_s: i64) -> Vec<Slot> {
    let known: Vec<BTreeMap<i64, i64>> = courses.iter().map(|course| course.steps.iter().copied().collect()).collect();
    let begins: BTreeSet<i64> = known.iter().flat_map(|steps| steps.keys().copied()).collect();
    let text = |seconds: Option<&i64>| match seconds {
        Some(seconds) => coarse(Duration::from_secs(seconds.unsigned_abs())).to_string(),
        None => "unknown".to_owned(),
    };
    let mut slots: Vec<Slot> = Vec::new();
    for begin in begins {
        let values: Vec<String> = known.iter().map(|steps| text(steps.get(&begin))).collect();
        match slots.last_mut().filter(|last| last.end == begin && last.values == values) {
            Some(last) => last.end += step_s,
            None => slots.push(Slot { begin, end: begin + step_s, values }),
        }
    }
    slots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_have_the_width_of_their_time() {
        let turns = [("n2".to_owned(), 100), ("n1".to_owned(), 150), ("n2".to_owned(), 175)];
        let picture = owners("Owners", &turns, 200).into_string();
        for bar in [r#"owner1" x="0.00%" width="50.00%""#, r#"owner0" x="50.00%" width="25.00%""#] {
            assert!(picture.contains(bar), "{picture}");
        }
        assert_eq!(owners("Owners", &[], 200).into_string(), "");
    }

    #[test]
    fn course_has_gaps_where_it_is_unknown() {
        let (one, two) = ([(0, 0), (100, 60), (300, 30)], [(0, 0), (100, 60)]);
        let all = [TimeSeries { name: "n1", steps: &one }, TimeSeries { name: "n2", steps: &two }];
        let picture = courses("Lag", &all, 100, 400, 0).into_string();
        assert!(picture.contains(r#"d="M0.0 100.0H25.0V0.0H50.0M75.0 50.0H100.0""#), "{picture}");
        assert!(picture.contains("From 1970-01-01 00:05 UTC\nn1: 30s\nn2: unknown"), "{picture}");
        assert_eq!(courses("Lag", &[], 100, 400, 0).into_string(), "");
        assert!(!courses("Lag", &all, 100, -1, 0).into_string().contains("NaN"));
    }

    #[test]
    fn bars_stand_at_their_times() {
        let counts = BTreeMap::from([(0, 50), (3 * HOUR, 200)]);
        let picture = bars("Each hour", &counts, HOUR, (0, 0)).into_string();
        assert!(picture.contains(r#"x="2.50%" width="20.00%" y="75.00%" height="25.00%""#), "{picture}");
        assert!(picture.contains(r#"x="77.50%" width="20.00%" y="0.00%" height="100.00%""#), "{picture}");
    }
}
