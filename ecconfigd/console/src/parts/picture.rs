//! Pictures of numbers. Each has its numbers as a table, too.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The height of the highest bar, and the place of each. The style stretches the picture.
const HEIGHT: i64 = 100;
const PLACE: usize = 10;
/// A few bars are not as wide as the page.
const PLACES: usize = 24;
/// The width of a picture of owners, and how many colors the style has for them.
const WIDTH: i64 = 1000;
const COLORS: usize = 6;
/// Between a line and the edge.
const MARGIN: i64 = 3;

/// A bar for each number, with its name.
pub(crate) fn bars(title: &str, values: &[(String, i64)]) -> Markup {
    let most = values.iter().map(|(_, value)| *value).max().unwrap_or(0).max(1);
    let width = values.len().max(PLACES) * PLACE;
    html! {
        figure.bars {
            figcaption { (title) }
            svg viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(title) {
                @for (index, (name, value)) in values.iter().enumerate() {
                    @let height = (value * HEIGHT / most).max(1);
                    rect x=(index * PLACE + 1) y=(HEIGHT - height) width=(PLACE - 2) height=(height) {
                        title { (name) ": " (value) }
                    }
                }
            }
            details {
                summary { "As a table" }
                table { tbody { @for (name, value) in values { tr { th scope="row" { (name) } td { (value) } } } } }
            }
        }
    }
}

/// Who had something one after the other: each name with the second at which it began. The last one has it
/// until `end`.
pub(crate) fn owners(title: &str, turns: &[(String, i64)], end: i64) -> Markup {
    let Some((_, begin)) = turns.first() else { return html! {} };
    let mut names: Vec<&str> = turns.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let place = |second: i64| (second - begin) * WIDTH / (end - begin).max(1);
    let ends = turns.iter().skip(1).map(|(_, begin)| *begin).chain([end]);
    let class = |name: &str| format!("owner{}", names.iter().position(|known| *known == name).unwrap_or(0) % COLORS);
    html! {
        figure.bars {
            figcaption { (title) }
            svg.strip viewBox={ "0 0 " (WIDTH) " 10" } preserveAspectRatio="none" role="img" aria-label=(title) {
                @for ((name, begin), end) in turns.iter().zip(ends) {
                    @let (left, right) = (place(*begin), place(end));
                    rect class=(class(name)) x=(left) y="0" width=((right - left).max(1)) height="10" { title { (name) } }
                }
            }
            p { @for name in &names { span.key.(class(name)) { (name) } " " } }
            details {
                summary { "As a table" }
                table {
                    tbody {
                        @for (name, begin) in turns.iter().rev() {
                            tr { th scope="row" { (name) } td { "since " (time_of(*begin)) } }
                        }
                    }
                }
            }
        }
    }
}

/// A number over time, with its name: when each step began, in seconds, and the value until the next one.
pub(crate) struct TimeSeries<'a> {
    pub(crate) name: &'a str,
    pub(crate) steps: &'a [(i64, i64)],
}

/// A line for each course until `end`. A line ends where no step follows within `step_s`: the number is not known
/// there. The picture is at least `height` high, so that what hardly matters looks like it. The table has the numbers
/// as `show` says them.
pub(crate) fn courses(
    title: &str,
    courses: &[TimeSeries<'_>],
    step_s: i64,
    end: i64,
    height: i64,
    show: impl Fn(i64) -> String,
) -> Markup {
    let steps = || courses.iter().flat_map(|course| course.steps);
    let Some(begin) = steps().map(|(begin, _)| *begin).min() else { return html! {} };
    // The clock of the node that has counted may be ahead.
    let end = end.max(begin);
    let most = steps().map(|(_, value)| *value).max().unwrap_or(0).max(height).max(1);
    let across = |second: i64| (second.clamp(begin, end) - begin) * WIDTH / (end - begin).max(1);
    // The line at the top and that at the bottom are as thick as the others.
    let down = |value: i64| HEIGHT - MARGIN - value * (HEIGHT - 2 * MARGIN) / most;
    let path = |course: &TimeSeries<'_>| {
        let mut path = String::new();
        let mut known_until = None;
        for (begin, value) in course.steps {
            let to = if known_until == Some(*begin) { 'V' } else { 'M' };
            let place = if to == 'V' { String::new() } else { format!("{} ", across(*begin)) };
            path.push_str(&format!("{to}{place}{}H{}", down(*value), across(begin + step_s)));
            known_until = Some(begin + step_s);
        }
        path
    };
    html! {
        figure.bars {
            figcaption { (title) }
            svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(title) {
                @for (index, course) in courses.iter().enumerate() {
                    path.{ "owner" (index % COLORS) } d=(path(course)) { title { (course.name) } }
                }
            }
            p {
                @for (index, course) in courses.iter().enumerate() { span.key.{ "owner" (index % COLORS) } { (course.name) } " " }
                span.quiet { "since " (time_of(begin)) }
            }
            details { summary { "As a table" } (table(courses, step_s, end, show)) }
        }
    }
}

/// The numbers of all courses, the newest first. Rows that say the same are one.
fn table(courses: &[TimeSeries<'_>], step_s: i64, end: i64, show: impl Fn(i64) -> String) -> Markup {
    let known: Vec<BTreeMap<i64, i64>> = courses.iter().map(|course| course.steps.iter().copied().collect()).collect();
    let begins = known.iter().flat_map(|steps| steps.keys().copied());
    let times: BTreeSet<i64> = begins.flat_map(|begin| [begin, begin + step_s]).filter(|time| *time < end).collect();
    let says = |time: i64| -> Vec<String> {
        known.iter().map(|steps| steps.get(&time).map_or_else(|| "unknown".into(), |value| show(*value))).collect()
    };
    let mut rows: Vec<(i64, Vec<String>)> = times.into_iter().map(|time| (time, says(time))).collect();
    rows.dedup_by(|next, row| next.1 == row.1);
    html! {
        table {
            thead { tr { th { "Since" } @for course in courses { th { (course.name) } } } }
            tbody {
                @for (time, row) in rows.iter().rev() {
                    tr { th scope="row" { (time_of(*time)) } @for text in row { td { (text) } } }
                }
            }
        }
    }
}

fn time_of(second: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(second).ok().and_then(|time| time.format(&Rfc3339).ok());
    time.unwrap_or_default().replace('T', " ").replace('Z', " UTC")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_have_the_width_of_their_time() {
        let turns = [("n2".to_owned(), 100), ("n1".to_owned(), 150), ("n2".to_owned(), 175)];
        let picture = owners("Owners", &turns, 200).into_string();
        for bar in [r#"owner1" x="0" y="0" width="500""#, r#"owner0" x="500" y="0" width="250""#] {
            assert!(picture.contains(bar), "{picture}");
        }
        assert_eq!(owners("Owners", &[], 200).into_string(), "");
    }

    #[test]
    fn course_has_gaps_where_it_is_unknown() {
        let (one, two) = ([(0, 0), (100, 94), (300, 47)], [(0, 0), (100, 94)]);
        let all = [TimeSeries { name: "n1", steps: &one }, TimeSeries { name: "n2", steps: &two }];
        let picture = courses("Lag", &all, 100, 400, 0, |value| format!("{value}s")).into_string();
        assert!(picture.contains(r#"d="M0 97H250V3H500M750 50H1000""#), "{picture}");
        let low = courses("Lag", &all, 100, 400, 940, |value| format!("{value}s")).into_string();
        assert!(low.contains(r#"d="M0 97H250V88H500"#), "{low}");
        let row = |time: i64, row: &str| format!("<th scope=\"row\">{}</th>{row}", time_of(time));
        assert!(picture.contains(&row(300, "<td>47s</td><td>unknown</td>")), "{picture}");
        let same = courses("Lag", &all, 100, 400, 0, |_| "little".into()).into_string();
        assert_eq!(same.matches("<tr>").count(), 4, "a head and three rows: {same}");
        assert_eq!(courses("Lag", &[], 100, 400, 0, |_| String::new()).into_string(), "");
        let ahead = courses("Lag", &all, 100, -1, 0, |value| format!("{value}s")).into_string();
        assert!(ahead.contains("M0 97H0"), "{ahead}");
    }

    #[test]
    fn bars_are_as_high_as_their_numbers() {
        let values = [("14:00".to_owned(), 50), ("15:00".to_owned(), 200)];
        let picture = bars("Each hour", &values).into_string();
        assert!(picture.contains(r#"y="75" width="8" height="25""#), "{picture}");
        assert!(picture.contains(r#"y="0" width="8" height="100""#), "{picture}");
        assert!(bars("Nothing", &[]).into_string().contains("viewBox=\"0 0 240 100\""));
    }
}
