//! Local monotonic time. The protocol never compares the clocks of two nodes; it only assumes that they run
//! at nearly the same rate. Messages therefore carry durations and never points in time.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// A point on this node's clock (CLOCK_BOOTTIME, which keeps counting during suspend).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, derive_more::Debug)]
#[debug("{self}")]
pub struct Time(Duration);

impl Time {
    pub const ZERO: Self = Self(Duration::ZERO);
    /// Later than any other time: a timer that never fires.
    pub const NEVER: Self = Self(Duration::MAX);

    pub const fn from_start(since: Duration) -> Self {
        Self(since)
    }

    pub const fn from_millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    pub const fn since_start(self) -> Duration {
        self.0
    }

    /// Time elapsed since `earlier`; zero if that lies in the future.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Time {
    type Output = Self;
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }
}

impl Sub<Duration> for Time {
    type Output = Self;
    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(span))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NEVER {
            return f.write_str("never");
        }
        let micros = self.0.as_micros();
        match micros % 1000 {
            0 => write!(f, "{}ms", micros / 1000),
            rest => write!(f, "{}.{rest:03}ms", micros / 1000),
        }
    }
}
