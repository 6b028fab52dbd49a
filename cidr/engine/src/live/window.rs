//! The live window: the counts of all series on this node since it was last sealed.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;

use ec_blocks::{Address, Block, Family};

use super::table::{CountTable, TableFull};
use crate::key::Key;
use crate::names::is_valid_name;
use crate::store::Counts;

#[derive(Clone)]
pub(crate) struct Tables {
    v4: CountTable<u32>,
    v6: CountTable<u128>,
}

impl Tables {
    pub(crate) fn new(seed: u64, limit: usize) -> Self {
        Self { v4: CountTable::new(seed, limit), v6: CountTable::new(seed.rotate_left(17), limit) }
    }

    #[inline]
    pub(crate) fn add(&mut self, address: Address, amount: i64) -> Result<(), TableFull> {
        match address {
            Address::V4(bits) => self.v4.add(bits, amount),
            Address::V6(bits) => self.v6.add(bits, amount),
        }
    }

    pub(crate) fn add_v4(&mut self, events: &[(u32, i64)]) -> Result<(), (usize, CountError)> {
        let added = self.v4.add_many(events);
        if added < events.len() { Err((added, TableFull.into())) } else { Ok(()) }
    }

    pub(crate) fn len(&self) -> usize {
        self.v4.len() + self.v6.len()
    }

    pub(crate) fn clear(&mut self, address: Address) {
        match address {
            Address::V4(bits) => self.v4.clear(bits),
            Address::V6(bits) => self.v6.clear(bits),
        }
    }

    pub(crate) fn count(&self, block: &Block) -> i64 {
        match block.family() {
            Family::V4 => count(&self.v4, block),
            Family::V6 => count(&self.v6, block),
        }
    }

    pub(crate) fn to_counts(&self) -> Counts {
        Counts::from_rows(self.v4.iter().collect(), self.v6.iter().collect())
    }
}

/// A random lookup takes about as long as scanning this many slots.
const SLOTS_PER_LOOKUP: u128 = 32;

/// Looks up every address of a small block, and scans the table for a large one. Counting waits meanwhile.
fn count<K: Key>(table: &CountTable<K>, block: &Block) -> i64 {
    let (first, last) = (block.first(), block.last());
    if last - first < table.len() as u128 / (SLOTS_PER_LOOKUP / 2) {
        return (first..=last).map(|number| table.get(K::from_u128(number))).fold(0, i64::saturating_add);
    }
    let inside = table.iter().filter(|(key, _)| (first..=last).contains(&key.to_u128()));
    inside.map(|(_, count)| count).fold(0, i64::saturating_add)
}

/// A series of the live window. Saves the lookup of the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SeriesId(u32);

impl SeriesId {
    /// The series' index in the order of creation, starting from 0.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// Why an event was not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CountError {
    /// Too many addresses. Seal the window, then continue.
    #[error(transparent)]
    Full(#[from] TableFull),
    #[error("the maximum number of series in memory is reached")]
    TooManySeries,
    /// See [`is_valid_name`].
    #[error("the name of a series has 1 to 63 letters, digits, - _ and .")]
    InvalidName,
}

/// Limits of the memory for counting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of series. Their names come from the network.
    pub series: usize,
    /// Maximum number of addresses per series, family and window. An IPv4 address takes 8 bytes and an IPv6
    /// address 32, and up to four times as much while the table grows.
    pub addresses: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { series: 1_024, addresses: 4 << 20 }
    }
}

/// Counts events by series. Implemented by the live window, and by callers that also count elsewhere.
pub trait EventSink {
    /// The id of a series, which is created if necessary.
    fn series(&mut self, name: &[u8]) -> Result<SeriesId, CountError>;

    fn add(&mut self, series: SeriesId, address: Address, amount: i64) -> Result<(), CountError>;

    /// Counts IPv4 events. On an error, also returns how many were counted before it.
    fn add_v4(&mut self, series: SeriesId, events: &[(u32, i64)]) -> Result<(), (usize, CountError)>;
}

pub struct LiveWindow {
    names: HashMap<Box<[u8]>, SeriesId, RandomState>,
    series: Vec<(String, Tables)>,
    limits: Limits,
    seed: u64,
}

impl LiveWindow {
    /// The seed is secret, see `table.rs`.
    pub fn new(limits: Limits, seed: u64) -> Self {
        Self { names: HashMap::new(), series: Vec::new(), limits, seed }
    }

    /// The number of new addresses that any series can still count.
    pub fn free_capacity(&self) -> usize {
        let fullest = self.series.iter().map(|(_, tables)| tables.v4.len().max(tables.v6.len())).max();
        self.limits.addresses.saturating_sub(fullest.unwrap_or(0))
    }

    /// Removes an address from a series.
    pub fn remove(&mut self, series: &str, address: Address) {
        if let Some(id) = self.names.get(series.as_bytes()) {
            self.series[id.0 as usize].1.clear(address);
        }
    }

    /// The sum of a block in this window.
    pub fn count(&self, series: &str, block: &Block) -> i64 {
        let id = self.names.get(series.as_bytes());
        id.map_or(0, |id| self.series[id.0 as usize].1.count(block))
    }

    /// The number of addresses in memory.
    pub fn len(&self) -> usize {
        self.series.iter().map(|(_, tables)| tables.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Closes the window, returns its counts and starts an empty one. Series ids become invalid.
    pub fn seal(&mut self) -> Vec<(String, Counts)> {
        self.names.clear();
        let series = std::mem::take(&mut self.series);
        series
            .into_iter()
            .map(|(name, tables)| (name, tables.to_counts()))
            .filter(|(_, counts)| !counts.is_empty())
            .collect()
    }
}

impl EventSink for LiveWindow {
    fn series(&mut self, name: &[u8]) -> Result<SeriesId, CountError> {
        if let Some(id) = self.names.get(name) {
            return Ok(*id);
        }
        let text = std::str::from_utf8(name).map_err(|_| CountError::InvalidName)?;
        if !is_valid_name(name) {
            return Err(CountError::InvalidName);
        }
        if self.series.len() >= self.limits.series {
            return Err(CountError::TooManySeries);
        }
        let id = SeriesId(self.series.len() as u32);
        self.series.push((text.to_owned(), Tables::new(self.seed ^ u64::from(id.0), self.limits.addresses)));
        self.names.insert(name.into(), id);
        Ok(id)
    }

    #[inline]
    fn add(&mut self, series: SeriesId, address: Address, amount: i64) -> Result<(), CountError> {
        Ok(self.series[series.0 as usize].1.add(address, amount)?)
    }

    fn add_v4(&mut self, series: SeriesId, events: &[(u32, i64)]) -> Result<(), (usize, CountError)> {
        self.series[series.0 as usize].1.add_v4(events)
    }
}
