//! Keeps the elements of one set, however that is declared.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cidr_engine::{Family, Timestamp};

use super::kernel::{self, Declared, KernelError};
use super::ranges::{FOREVER, Range};

/// How often a set is written again in case another program has changed its elements, and after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A large set is written less often: the interval is at least so many times what it takes.
const IDLE_FACTOR: u32 = 50;

#[derive(Debug, thiserror::Error)]
pub enum SetError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error("the set {0} cannot take the blocks: declare it as {{ type {1}; flags interval, timeout; }}")]
    Unfit(String, &'static str),
    #[error("the set {0} lacks {1} networks: declare it with flags interval")]
    NoRanges(String, usize),
}

pub struct Set {
    pub table: String,
    name: String,
    family: Family,
    /// The last attempt to fill it.
    written: Option<Written>,
}

struct Written {
    declared: Option<Declared>,
    /// Of both families.
    ranges: Arc<[Range]>,
    again: Instant,
    result: Result<(), Arc<SetError>>,
}

impl Set {
    /// The sets `PREFIX_v4` and `PREFIX_v6` of a table.
    pub fn pair(table: &str, prefix: &str) -> [Self; 2] {
        let set =
            |family, suffix| Self { table: table.into(), name: format!("{prefix}_{suffix}"), family, written: None };
        [set(Family::V4, "v4"), set(Family::V6, "v6")]
    }

    fn key_type(&self) -> &'static str {
        if self.family == Family::V4 { "ipv4_addr" } else { "ipv6_addr" }
    }

    fn path(&self) -> String {
        format!("inet {} {}", self.table, self.name)
    }

    /// The command that makes the set.
    pub fn declaration(&self) -> String {
        format!("add set {} {{ type {}; flags interval, timeout; }}\n", self.path(), self.key_type())
    }

    /// Makes the set equal to the ranges of its family. Runs `nft` only if something has changed.
    pub fn keep(&mut self, ranges: &Arc<[Range]>, now: Timestamp) -> Result<(), Arc<SetError>> {
        // Before it is filled: if it is replaced meanwhile, the next call notices that.
        let mut declared = kernel::set(&self.table, &self.name).map_err(|error| Arc::new(error.into()))?;
        let started = Instant::now();
        let known = self.written.take().filter(|known| known.declared == declared && started < known.again);
        if let Some(known) = known.as_ref().filter(|known| Arc::ptr_eq(&known.ranges, ranges)) {
            let result = known.result.clone();
            self.written = Some(Written { ranges: ranges.clone(), result: result.clone(), ..*known });
            return result;
        }
        let known = known.filter(|known| known.result.is_ok());
        let is_added = known.as_ref().zip(declared).is_some_and(|(known, to)| self.add(to, &known.ranges, ranges, now));
        let result = if is_added { Ok(()) } else { self.fill(&mut declared, ranges, now).map_err(Arc::new) };
        let interval = if result.is_ok() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        let again = started + interval.max(started.elapsed() * IDLE_FACTOR);
        let again = known.filter(|_| is_added).map_or(again, |known| known.again);
        self.written = Some(Written { declared, ranges: ranges.clone(), again, result: result.clone() });
        result
    }

    fn own<'a>(&self, ranges: &'a [Range]) -> impl Iterator<Item = &'a Range> + use<'a> {
        let family = self.family;
        ranges.iter().filter(move |range| range.family == family)
    }

    /// Adds the new ranges, if nothing else has changed. False if the set has to be written as a whole.
    fn add(&self, declared: Declared, before: &[Range], ranges: &[Range], now: Timestamp) -> bool {
        let (kept, new): (Vec<&Range>, _) = self.own(ranges).partition(|range| before.binary_search(range).is_ok());
        kept.len() == self.own(before).count()
            && (declared.takes_ranges || new.iter().all(|range| range.first == range.last))
            && (new.is_empty() || kernel::run(&self.elements(declared, &new, now)).is_ok())
    }

    /// Replaces all elements. Makes the set first if there is none.
    fn fill(&self, declared: &mut Option<Declared>, ranges: &[Range], now: Timestamp) -> Result<(), SetError> {
        if declared.is_none() {
            kernel::run(&format!("add table inet {}\n{}", self.table, self.declaration()))?;
            *declared = kernel::set(&self.table, &self.name)?;
        }
        let declared = declared.filter(|declared| declared.family == Some(self.family));
        let declared = declared.ok_or_else(|| SetError::Unfit(self.path(), self.key_type()))?;
        let (fitting, others): (Vec<&Range>, _) =
            self.own(ranges).partition(|range| declared.takes_ranges || range.first == range.last);
        kernel::run(&format!("flush set {}\n{}", self.path(), self.elements(declared, &fitting, now)))?;
        if others.is_empty() { Ok(()) } else { Err(SetError::NoRanges(self.path(), others.len())) }
    }

    /// The command that adds ranges. With timeouts, they end in time without this daemon.
    fn elements(&self, declared: Declared, ranges: &[&Range], now: Timestamp) -> String {
        let element = |range: &&Range| {
            if !declared.takes_timeouts || range.until == FOREVER {
                return range.to_string();
            }
            let left_s = (range.until - now).max(1);
            format!("{range} timeout {}d{}s", left_s / 86_400, left_s % 86_400)
        };
        let elements: Vec<String> = ranges.iter().map(element).collect();
        if elements.is_empty() {
            return String::new();
        }
        format!("add element {} {{\n{}\n}}\n", self.path(), elements.join(",\n"))
    }

    /// Removes the elements. With `only_endless`, those of a set with timeouts stay.
    pub fn empty(&self, only_endless: bool) -> Result<(), KernelError> {
        let declared = kernel::set(&self.table, &self.name)?.filter(|declared| declared.family == Some(self.family));
        match declared {
            Some(declared) if !(only_endless && declared.takes_timeouts) => {
                kernel::run(&format!("flush set {}\n", self.path()))
            }
            _ => Ok(()),
        }
    }
}
