//! When lines were written that waited for their reception.
//!
//! logd stores the time of reception. But it receives the lines of weeks within a second when it follows an
//! existing file for the first time, and those of an outage after it. Relays deliver their queues as fast.
//! Counted then, they would raise false alarms.
//!
//! The time that a line names does not decide alone, because hosts have other time zones and wrong clocks. What
//! tells them apart is the *lag* of a line: its reception less the time that it names. That of a clock stays
//! the same; lines that waited are received together, with lags that differ.
//!
//! Invariants:
//! * Lines whose lag is that of a known clock, or that came alone, count when received: live ones, and those
//!   that are sent by hand to try a pattern. Not so those that were in a file before (see [`super::backlog`]).
//! * A line of a file raises no alarm at its reception if neither a known clock nor a zone explains a long lag.
//!   The file may be a copy that begins with a burst, whose lines all have the same lag.
//! * Lines that waited count when they were written, by the clock of their source. If live lines do not show
//!   that, the lines around them may (see [`super::line_order`]), and they raise no alarm.
//! * A time that rests on an assumed zone is marked, so that it can be reported.
//!
//! Non-goal: clocks that changed within a backlog, such as those of another zone in spring.

use std::collections::HashMap;

use cidr_engine::Timestamp;

use super::line_order::Order;
use crate::lines::times::{Basis, LineTime, Source};

/// Differences of lags of less than this are those of buffers and of slow disks.
pub const TOLERANCE_S: i64 = 60;
/// The same where so many lines waited that they fill a batch.
const FULL_TOLERANCE_S: i64 = 5;
/// Lines that are received within this time belong together. A lag that lasts for longer is that of a clock.
const TOGETHER_S: i64 = 10;
/// Time zones differ by multiples of this.
pub const ZONE_STEP_S: i64 = 900;
const MAX_ZONES_S: i64 = 26 * 3_600;
/// A clock that is wrong by more than this must be known before alarms rely on it.
const MAX_DRIFT_S: i64 = 900;
/// Lags that are remembered of a source. Services of one host may use different zones.
const MAX_LAGS: usize = 4;
/// Beyond it, all are forgotten, and learned again within seconds.
pub const MAX_SOURCES: usize = 10_000;

/// A lag that lines of a source had, and when the first of them was received.
#[derive(Debug, Clone, Copy)]
struct Seen {
    lag_s: i64,
    first: Timestamp,
}

#[derive(Debug, Default)]
struct Clock {
    /// The lags that have lasted.
    known: Vec<i64>,
    /// The other ones, that of the last line at the end.
    seen: Vec<Seen>,
    /// An unknown one of the last seconds, and when its line was received.
    late: Option<(i64, Timestamp)>,
    /// When lines of this source waited. Only of syslog, whose hosts have nothing in common.
    waited: Waited,
}

/// Lines that are received between these times may have waited.
#[derive(Debug, Clone, Copy, Default)]
struct Waited {
    from: Timestamp,
    until: Timestamp,
}

impl Waited {
    fn add(&mut self, received: Timestamp) {
        if received > self.until {
            self.from = received - TOGETHER_S;
        }
        self.until = received + TOGETHER_S;
    }

    fn contains(self, received: Timestamp) -> bool {
        (self.from..=self.until).contains(&received)
    }
}

/// The clocks of a log's sources.
#[derive(Debug, Default)]
pub struct Clocks {
    clocks: HashMap<Source, Clock>,
    /// When lines of files waited: a file is in order, so all its sources did.
    waited: Waited,
    /// When the last line counted.
    previous: Timestamp,
    /// The last line of a file whose lag is not that of a clock.
    last_unknown: Option<(LineTime, i64)>,
    ahead: Ahead,
    order: Order,
}

/// The lines of each source in the rest of a backlog. At its end lines are live, or nearly.
#[derive(Debug, Default)]
pub struct Ahead(HashMap<Source, Trace>);

#[derive(Debug, Clone, Copy)]
struct Trace {
    least_lag_s: i64,
    /// The longest time between two lines.
    longest_pause_s: i64,
    last_written: Timestamp,
}

impl Ahead {
    pub fn add(&mut self, line: &LineTime) {
        if let Some(trace) = self.0.get_mut(&line.source) {
            trace.least_lag_s = trace.least_lag_s.min(line.lag_s());
            trace.longest_pause_s = trace.longest_pause_s.max(line.written - trace.last_written);
            trace.last_written = line.written;
        } else if self.0.len() < MAX_SOURCES {
            let trace = Trace { least_lag_s: line.lag_s(), longest_pause_s: 0, last_written: line.written };
            self.0.insert(line.source.clone(), trace);
        }
    }
}

impl LineTime {
    fn lag_s(&self) -> i64 {
        self.received - self.written
    }

    /// True if the lag is too long for a slow request or a drifting clock, and is not that of another zone.
    fn is_far_off(&self) -> bool {
        let lag_s = self.lag_s().abs();
        let may_be_zone = !self.source.has_zone && lag_s <= MAX_ZONES_S && distance_to_zone_s(lag_s) <= TOLERANCE_S;
        lag_s > MAX_DRIFT_S && !may_be_zone
    }
}

impl Clocks {
    /// Learns from the next lines of a log. If these fill a batch, more are likely to follow.
    pub fn observe(&mut self, lines: &[LineTime], is_full: bool) {
        let tolerance_s = if is_full { FULL_TOLERANCE_S } else { TOLERANCE_S };
        if self.clocks.len() > MAX_SOURCES {
            self.clocks.clear();
        }
        for line in lines {
            let clock = self.clocks.entry(line.source.clone()).or_default();
            let (lag_s, is_syslog) = (line.lag_s(), line.source.is_syslog);
            if clock.knows(lag_s) {
                continue;
            }
            // A shorter delay does not count as lag.
            let is_late = lag_s.abs() > TOLERANCE_S;
            let mut has_waited = is_late && clock.differs(line, tolerance_s);
            clock.see(line);
            if is_late && !is_syslog {
                let lag_s = lag_s - clock.known.last().copied().unwrap_or_default();
                if let Some((other, other_lag_s)) = self.last_unknown.replace((line.clone(), lag_s)) {
                    has_waited |= are_apart(line, lag_s, &other, other_lag_s, tolerance_s);
                }
            }
            if has_waited {
                let waited = if is_syslog { &mut clock.waited } else { &mut self.waited };
                waited.add(line.received);
            }
        }
    }

    /// True if the time of one of these lines depends on a clock that only the lines behind them show.
    pub fn is_in_doubt(&self, lines: &[LineTime]) -> bool {
        lines.iter().any(|line| {
            !line.source.has_zone && self.has_waited(line) && self.clocks.get(&line.source).is_none_or(Clock::is_new)
        })
    }

    /// Sets what a reader has found ahead of a line that is in doubt. Before the end of a backlog, only lines that
    /// seem to be from the future say something about a clock.
    pub fn set_ahead(&mut self, mut ahead: Ahead, is_end: bool) {
        ahead.0.retain(|_, trace| is_end || trace.least_lag_s < -TOLERANCE_S);
        self.ahead = ahead;
    }

    /// The times at which the next lines count.
    pub fn times_of(&mut self, lines: &[LineTime]) -> Vec<(Timestamp, Basis)> {
        let mut times = Vec::with_capacity(lines.len());
        for line in lines {
            let (time, basis) = self.find_time(line);
            if basis != Basis::Assumed {
                self.previous = time;
            }
            times.push((time, basis));
        }
        self.order.correct(lines, &mut times);
        times
    }

    fn find_time(&self, line: &LineTime) -> (Timestamp, Basis) {
        let known = self.clocks.get(&line.source).map(|clock| clock.known.as_slice()).unwrap_or_default();
        let is_live = matches!(known, [lag_s] if (line.lag_s() - lag_s).abs() <= TOLERANCE_S);
        // Web servers name the start of a request, so slow ones look like clocks that are behind. Clients choose them,
        // and must not keep alarms from the lines beside them. Only a clock that is ahead makes old lines look recent.
        let none_is_ahead = known.iter().min().is_some_and(|lag_s| *lag_s >= -TOLERANCE_S);
        let is_recent = line.lag_s().abs() <= TOLERANCE_S && (line.source.has_zone || none_is_ahead);
        if is_live || is_recent || !self.has_waited(line) {
            let basis = if self.may_be_copied(line) { Basis::Likely } else { Basis::Certain };
            return (line.received, basis);
        }
        // A file is in order, so of several clocks it is the one that fits the line before.
        let fitting = known.iter().min_by_key(|lag_s| (line.written + **lag_s - self.previous).abs());
        let (lag_s, basis) = match (fitting, self.ahead.0.get(&line.source)) {
            (Some(lag_s), _) => (*lag_s, if known.len() == 1 { Basis::Certain } else { Basis::Likely }),
            _ if line.source.has_zone => (0, Basis::Certain),
            (None, Some(trace)) if trace.least_lag_s.abs() <= TOLERANCE_S => (0, Basis::Certain),
            (None, trace) => (trace.map_or(0, zone_lag), Basis::Assumed),
        };
        // The usual delay of a second is no fault of a clock.
        let written = line.written + if lag_s.abs() > TOLERANCE_S { lag_s } else { 0 };
        (
            written.min(line.received),
            if basis == Basis::Certain && written > line.received { Basis::Likely } else { basis },
        )
    }

    /// True if the line may be from an old file that was copied to a followed path.
    fn may_be_copied(&self, line: &LineTime) -> bool {
        !line.source.is_syslog
            && line.is_far_off()
            && self.clocks.get(&line.source).is_none_or(|clock| !clock.knows(line.lag_s()))
    }

    fn has_waited(&self, line: &LineTime) -> bool {
        let waited = if line.source.is_syslog {
            self.clocks.get(&line.source).map(|clock| clock.waited).unwrap_or_default()
        } else {
            self.waited
        };
        line.is_backlog || waited.contains(line.received)
    }
}

impl Clock {
    fn is_new(&self) -> bool {
        self.known.is_empty()
    }

    fn knows(&self, lag_s: i64) -> bool {
        self.known.iter().any(|known_s| (lag_s - known_s).abs() <= TOLERANCE_S)
    }

    /// True if the source had another unknown lag within the last seconds.
    fn differs(&mut self, line: &LineTime, tolerance_s: i64) -> bool {
        let (lag_s, received) = (line.lag_s(), line.received);
        let first = self.late.filter(|(_, first)| received - first <= TOGETHER_S).unwrap_or((lag_s, received));
        self.late = Some(first);
        (first.0 - lag_s).abs() > tolerance_s
    }

    fn see(&mut self, line: &LineTime) {
        let lag_s = line.lag_s();
        let same = self.seen.iter().position(|seen| (seen.lag_s - lag_s).abs() <= FULL_TOLERANCE_S);
        let seen = same.map_or(Seen { lag_s, first: line.received }, |index| self.seen.remove(index));
        if line.received - seen.first >= TOGETHER_S {
            push_last(&mut self.known, seen.lag_s);
        } else {
            push_last(&mut self.seen, seen);
        }
    }
}

fn push_last<T>(lags: &mut Vec<T>, lag: T) {
    if lags.len() >= MAX_LAGS {
        lags.remove(0);
    }
    lags.push(lag);
}

/// True if two lines of different sources waited: neither their clocks nor their zones explain the difference.
fn are_apart(line: &LineTime, lag_s: i64, other: &LineTime, other_lag_s: i64, tolerance_s: i64) -> bool {
    if line.source.has_zone != other.source.has_zone || line.received - other.received > TOGETHER_S {
        return false;
    }
    let apart_s = (lag_s - other_lag_s).abs();
    if line.source.has_zone {
        return apart_s > tolerance_s;
    }
    distance_to_zone_s(apart_s) > tolerance_s
}

/// How far a lag is from the nearest difference between two zones.
fn distance_to_zone_s(lag_s: i64) -> i64 {
    let rest_s = lag_s.rem_euclid(ZONE_STEP_S);
    rest_s.min(ZONE_STEP_S - rest_s)
}

/// The lag of a clock by that of its last lines: a whole number of quarters of an hour is that of another zone,
/// unless the source is silent for as long at other times. Any other lag may be silence, but lines cannot be from the
/// future.
fn zone_lag(trace: &Trace) -> i64 {
    let least_s = trace.least_lag_s;
    let zone_s = (least_s + TOLERANCE_S).div_euclid(ZONE_STEP_S) * ZONE_STEP_S;
    let may_be_pause = (1..=trace.longest_pause_s).contains(&zone_s);
    if least_s - zone_s <= TOLERANCE_S / 2 && zone_s.abs() <= MAX_ZONES_S && !may_be_pause {
        zone_s
    } else if least_s > 0 {
        0
    } else {
        least_s.div_euclid(3_600) * 3_600
    }
}

#[cfg(test)]
mod tests;
