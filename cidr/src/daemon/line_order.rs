//! The clock of a host that is silent now, from the lines around its own.
//!
//! A file is in order. So a line between two others whose times are certain was written between these times, and
//! that bounds the lag of its clock. A log may be made of several files, which take turns in long stretches: those
//! prove nothing, and neither does a single place.

use std::collections::HashMap;

use cidr_engine::Timestamp;

use super::line_clocks::{MAX_SOURCES, TOLERANCE_S, ZONE_STEP_S};
use crate::lines::times::{Basis, LineTime, Source};

/// More lines in a row may be from another file.
const MAX_LINES_BETWEEN: usize = 16;
/// Places in the log that must agree about a clock.
const MIN_PLACES: u32 = 2;

/// What the order of a log's lines has shown.
#[derive(Debug, Default)]
pub struct Order {
    /// The last certain time, and the number of lines since.
    last: Option<(Timestamp, usize)>,
    bounds: HashMap<Source, Bounds>,
}

/// The least and the greatest lag that a clock can have.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    least_s: i64,
    most_s: i64,
    places: u32,
    /// The time before the last of these places.
    last_place: Timestamp,
}

impl Order {
    /// Corrects the assumed ones among the times of the log's next lines.
    pub fn correct(&mut self, lines: &[LineTime], times: &mut [(Timestamp, Basis)]) {
        if self.bounds.len() > MAX_SOURCES {
            self.bounds.clear();
        }
        // Lines since the last certain one, and earlier ones by source, whose bounds may still become narrower.
        let (mut between, mut pending) = (Vec::new(), HashMap::<&Source, Vec<usize>>::new());
        for index in (0..lines.len()).filter(|index| !lines[*index].source.is_syslog) {
            let (after, basis) = times[index];
            if basis != Basis::Certain {
                between.extend((basis == Basis::Assumed).then_some(index));
                self.last = self.last.map(|(time, lines)| (time, lines + 1));
                continue;
            }
            let before = self.last.replace((after, 0)).filter(|(_, lines)| *lines <= MAX_LINES_BETWEEN);
            for index in between.drain(..) {
                let LineTime { source, written, .. } = &lines[index];
                let earlier = pending.entry(source).or_default();
                if let Some((before, _)) = before {
                    let new =
                        Bounds { least_s: before - written, most_s: after - written, places: 1, last_place: before };
                    let narrowed = self.bounds.get(source).and_then(|known| known.intersect(new));
                    if narrowed.is_none() {
                        // The clock has changed, for summer time perhaps.
                        self.apply(&std::mem::take(earlier), lines, times);
                    }
                    self.bounds.insert(source.clone(), narrowed.unwrap_or(new));
                }
                earlier.push(index);
            }
        }
        pending.values().chain([&between]).for_each(|indexes| self.apply(indexes, lines, times));
    }

    fn apply(&self, indexes: &[usize], lines: &[LineTime], times: &mut [(Timestamp, Basis)]) {
        for &index in indexes {
            let LineTime { source, written, received, .. } = &lines[index];
            let Some(bounds) = self.bounds.get(source).filter(|bounds| bounds.places >= MIN_PLACES) else { continue };
            let time = written + bounds.lag_near(times[index].0 - written);
            let is_only_zone = bounds.most_s - bounds.least_s + 2 * TOLERANCE_S < ZONE_STEP_S;
            times[index] = (time.min(*received), if is_only_zone { Basis::Likely } else { Basis::Assumed });
        }
    }
}

impl Bounds {
    /// `None` if they contradict each other.
    fn intersect(self, new: Self) -> Option<Self> {
        let (least_s, most_s) = (self.least_s.max(new.least_s), self.most_s.min(new.most_s));
        let places = self.places.saturating_add(u32::from(new.last_place != self.last_place));
        (least_s <= most_s + TOLERANCE_S).then_some(Self { least_s, most_s, places, ..new })
    }

    /// The possible lag that is nearest to an assumed one. Most zones differ by whole hours, and the others by
    /// quarters; a wrong clock may have any lag.
    fn lag_near(self, assumed_s: i64) -> i64 {
        let nearest_s = assumed_s.max(self.least_s).min(self.most_s);
        let is_possible = |lag_s: &i64| (self.least_s - TOLERANCE_S..=self.most_s + TOLERANCE_S).contains(lag_s);
        let zone = |step_s: i64| {
            let below_s = nearest_s.div_euclid(step_s) * step_s;
            [below_s, below_s + step_s].into_iter().filter(is_possible).min_by_key(|lag_s| (lag_s - nearest_s).abs())
        };
        zone(3_600).or_else(|| zone(ZONE_STEP_S)).unwrap_or(nearest_s)
    }
}
