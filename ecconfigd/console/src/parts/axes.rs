//! The axes of charts. Positions are percentages, so a chart has any width and its labels keep their size.

use ec_wire::timestamps;
use jiff::SignedDuration;
use maud::{Html, html};

pub(crate) const HOUR: i64 = 3600;
pub(crate) const DAY: i64 = 24 * HOUR;
/// Distances of labels in seconds. Beyond the last one, they are whole days.
const TIME_STEPS: [i64; 14] = [1, 5, 15, 30, 60, 120, 300, 900, 1800, HOUR, 2 * HOUR, 3 * HOUR, 6 * HOUR, 12 * HOUR];
/// So many labels fit on a phone.
const LABELS: i64 = 4;

/// Times in seconds since 1970, from left to right.
pub(super) struct TimeAxis {
    begin: i64,
    end: i64,
}

impl TimeAxis {
    /// The clock of the node that has counted may be ahead, so `end` may be before `begin`.
    pub(super) fn new(begin: i64, end: i64) -> Self {
        Self { begin, end: end.max(begin + 1) }
    }

    pub(super) fn at(&self, second: i64) -> f64 {
        (second.clamp(self.begin, self.end) - self.begin) as f64 * 100.0 / (self.end - self.begin) as f64
    }

    pub(super) fn width(&self, begin: i64, end: i64) -> String {
        percent((self.at(end) - self.at(begin)).max(0.2))
    }

    pub(super) fn labels(&self) -> Html {
        let least = (self.end - self.begin) / (LABELS + 1) + 1;
        let step = TIME_STEPS.into_iter().find(|step| *step >= least).unwrap_or((least / DAY + 1) * DAY);
        let ticks = (self.begin / step..=self.end / step).map(|index| index * step).filter(|tick| *tick >= self.begin);
        html! {
            @for tick in ticks {
                @let x = percent(self.at(tick));
                line x1=(x) x2=(x) y1="0" y2="100%" {}
                text.x x=(x) y="100%" dy="18" { (label(tick, step)) }
            }
        }
    }

    pub(super) fn caption(&self) -> String {
        format!("{} to {}", utc(self.begin), utc(self.end))
    }
}

/// Values from 0 to a round number, from the bottom to the top.
pub(super) struct ValueAxis {
    step: i64,
    steps: i64,
    /// The values in one unit of the labels, such as 60 for minutes.
    unit: i64,
}

impl ValueAxis {
    pub(super) fn new(most: i64, unit: i64) -> Self {
        let units = (most.max(1) - 1) / unit + 1;
        let mut round = (0..=18).flat_map(|power| [1, 2, 5].map(|digit: i64| digit * 10_i64.pow(power)));
        let step = round.find(|step| step.saturating_mul(LABELS + 1) >= units).unwrap_or(units);
        Self { step, steps: (units - 1) / step + 1, unit }
    }

    /// The distance from the top.
    pub(super) fn at(&self, value: i64) -> f64 {
        100.0 - value.max(0) as f64 * 100.0 / (self.step as f64 * self.steps as f64 * self.unit as f64)
    }

    pub(super) fn labels(&self, unit: &str) -> Html {
        html! {
            text x="0" y="-10" { (unit) }
            @for index in 0..=self.steps {
                @let y = percent(100.0 - index as f64 * 100.0 / self.steps as f64);
                line x1="0" x2="100%" y1=(y) y2=(y) {}
                text.y x="-8" y=(y) dy="4" { (short(self.step.saturating_mul(index))) }
            }
        }
    }
}

pub(super) fn percent(position: f64) -> String {
    format!("{position:.2}%")
}

fn short(number: i64) -> String {
    let prefixes = [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")];
    let (size, prefix) = prefixes.into_iter().find(|(size, _)| number as f64 >= *size).unwrap_or((1.0, ""));
    format!("{}{prefix}", number as f64 / size)
}

fn label(second: i64, step: i64) -> String {
    let Some(time) = timestamps::utc(SignedDuration::from_secs(second)) else { return String::new() };
    let form = match step {
        _ if second % DAY == 0 => "%b %-d",
        ..60 => "%T",
        _ => "%R",
    };
    time.strftime(form).to_string()
}

/// A time with its zone, and with its seconds unless they are 0.
pub(crate) fn utc(second: i64) -> String {
    let Some(time) = timestamps::utc(SignedDuration::from_secs(second)) else { return String::new() };
    time.strftime(if time.second() == 0 { "%F %R UTC" } else { "%F %T UTC" }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_axis_ends_at_a_round_number() {
        for (most, unit, expected) in [(0, 1, (1, 1)), (7, 1, (2, 4)), (1_234, 1, (500, 3)), (301, 60, (2, 3))] {
            let axis = ValueAxis::new(most, unit);
            assert_eq!((axis.step, axis.steps), expected, "{most}");
        }
        assert!(ValueAxis::new(i64::MAX, 1).at(i64::MAX) >= 0.0);
        assert_eq!(short(1_500), "1.5k");
    }

    #[test]
    fn midnight_is_labelled_with_its_day() {
        let labels = TimeAxis::new(13 * HOUR, DAY + 13 * HOUR).labels().into_string();
        assert!([">18:00<", ">Jan 2<", ">06:00<"].iter().all(|label| labels.contains(label)), "{labels}");
    }
}
