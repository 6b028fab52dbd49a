//! A hash table from addresses to counts, optimized for increments.
//!
//! It uses open addressing with linear probing and a power of two of slots: an event costs one multiplication
//! and mostly one cache miss. The multiplier is odd and secret, so that senders cannot provoke collisions by
//! their choice of addresses. The key zero marks a free slot, so the count of the address zero has a field of
//! its own.
//!
//! A slot has 32 bits for the count, so an IPv4 address takes eight bytes. The few larger counts are in a map
//! beside the table. For many events at once, a first pass prefetches their slots, because an event spends
//! most of its time waiting for memory.

use std::collections::HashMap;

use crate::key::Key;

/// The limit of a count. All integers up to it are exact in JSON numbers, too.
pub const MAX_COUNT: i64 = 1 << 53;

/// The table has reached its limit. Write its content before counting new addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the maximum number of addresses in memory is reached")]
pub struct TableFull;

#[derive(Clone)]
pub(crate) struct CountTable<K> {
    slots: Vec<(K, i32)>,
    /// Counts that do not fit into a slot, which then contains [`OVERFLOWED`].
    overflow: HashMap<K, i64>,
    used: usize,
    /// Number of low hash bits that the slot's index does not use.
    shift: u32,
    multiplier: u64,
    zero: Option<i64>,
    /// The maximum number of addresses.
    limit: usize,
}

const FIRST_SLOTS: usize = 64;

/// The count is in `overflow`.
const OVERFLOWED: i32 = i32::MIN;

/// Slots prefetched together. Processors sustain ten to twenty outstanding loads.
pub(crate) const PREFETCHED: usize = 32;

impl<K: Key> CountTable<K> {
    pub(crate) fn new(seed: u64, limit: usize) -> Self {
        Self {
            slots: Vec::new(),
            overflow: HashMap::new(),
            used: 0,
            shift: 64,
            multiplier: spread(seed) | 1,
            zero: None,
            limit,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.used + usize::from(self.zero.is_some())
    }

    #[inline]
    fn home_slot(&self, key: K) -> usize {
        let wide = key.to_u128();
        let folded = wide as u64 ^ ((wide >> 64) as u64).wrapping_mul(self.multiplier).rotate_left(32);
        (folded.wrapping_mul(self.multiplier) >> self.shift) as usize
    }

    #[inline]
    pub(crate) fn add(&mut self, key: K, amount: i64) -> Result<(), TableFull> {
        if key == K::default() {
            return self.add_zero(amount);
        }
        // At most half of the slots are used, so probing terminates.
        if self.used * 2 >= self.slots.len() {
            if self.used >= self.limit {
                return self.add_known(key, amount);
            }
            self.grow();
        }
        let mut at = self.home_slot(key);
        let mask = self.slots.len() - 1;
        loop {
            let slot = &mut self.slots[at & mask];
            if slot.0 == key {
                break;
            }
            if slot.0 == K::default() {
                if self.used >= self.limit {
                    return Err(TableFull);
                }
                *slot = (key, 0);
                self.used += 1;
                break;
            }
            at += 1;
        }
        self.add_to_slot(at & mask, amount);
        Ok(())
    }

    #[inline]
    fn add_to_slot(&mut self, slot: usize, amount: i64) {
        let (key, count) = self.slots[slot];
        match i32::try_from(i64::from(count).saturating_add(amount)) {
            Ok(sum) if count != OVERFLOWED && sum != OVERFLOWED => self.slots[slot].1 = sum,
            _ => self.add_overflowed(slot, key, count, amount),
        }
    }

    #[cold]
    fn add_overflowed(&mut self, slot: usize, key: K, count: i32, amount: i64) {
        let before = if count == OVERFLOWED { self.overflow.get(&key).copied().unwrap_or(0) } else { i64::from(count) };
        self.overflow.insert(key, bounded(before, amount));
        self.slots[slot].1 = OVERFLOWED;
    }

    /// Adds events until one does not fit. Returns how many were added.
    pub(crate) fn add_many(&mut self, events: &[(K, i64)]) -> usize {
        let mut added = 0;
        for batch in events.chunks(PREFETCHED) {
            self.prefetch(batch.iter().map(|(key, _)| *key));
            for (key, amount) in batch {
                if self.add(*key, *amount).is_err() {
                    return added;
                }
                added += 1;
            }
        }
        added
    }

    /// Loads the slots of the next keys into the cache. These loads run in parallel.
    #[inline]
    pub(crate) fn prefetch(&self, keys: impl Iterator<Item = K>) {
        let mask = self.slots.len().wrapping_sub(1);
        let seen = keys.fold(0, |seen, key| {
            let slot = if self.slots.is_empty() { 0 } else { self.home_slot(key) & mask };
            seen ^ self.slots.get(slot).map_or(0, |slot| slot.1)
        });
        std::hint::black_box(seen);
    }

    /// At the limit, only known addresses are counted.
    #[cold]
    fn add_known(&mut self, key: K, amount: i64) -> Result<(), TableFull> {
        let slot = self.find(key).ok_or(TableFull)?;
        self.add_to_slot(slot, amount);
        Ok(())
    }

    #[cold]
    fn add_zero(&mut self, amount: i64) -> Result<(), TableFull> {
        self.zero = Some(bounded(self.zero.unwrap_or(0), amount));
        Ok(())
    }

    fn find(&self, key: K) -> Option<usize> {
        if self.slots.is_empty() {
            return None;
        }
        let mask = self.slots.len() - 1;
        let mut at = self.home_slot(key) & mask;
        while self.slots[at].0 != K::default() {
            if self.slots[at].0 == key {
                return Some(at);
            }
            at = (at + 1) & mask;
        }
        None
    }

    pub(crate) fn get(&self, key: K) -> i64 {
        if key == K::default() {
            return self.zero.unwrap_or(0);
        }
        self.find(key).map_or(0, |slot| self.count(self.slots[slot]))
    }

    /// Resets the count of a key, if the table has it.
    pub(crate) fn clear(&mut self, key: K) {
        if key == K::default() {
            self.zero = None;
        } else if let Some(slot) = self.find(key) {
            // The slot stays used, because the probe sequences of other keys may pass it.
            self.slots[slot].1 = 0;
            self.overflow.remove(&key);
        }
    }

    #[inline]
    fn count(&self, (key, count): (K, i32)) -> i64 {
        if count == OVERFLOWED { self.overflow.get(&key).copied().unwrap_or(0) } else { i64::from(count) }
    }

    #[cold]
    fn grow(&mut self) {
        let slots = (self.slots.len() * 2).max(FIRST_SLOTS);
        self.shift = 64 - slots.trailing_zeros();
        let old = std::mem::replace(&mut self.slots, vec![(K::default(), 0); slots]);
        let mask = slots - 1;
        for (key, count) in old.into_iter().filter(|(key, _)| *key != K::default()) {
            let mut at = self.home_slot(key) & mask;
            while self.slots[at].0 != K::default() {
                at = (at + 1) & mask;
            }
            self.slots[at] = (key, count);
        }
    }

    /// All counts in arbitrary order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, i64)> {
        let zero = self.zero.map(|count| (K::default(), count));
        let used = self.slots.iter().filter(|(key, _)| *key != K::default());
        used.map(|slot| (slot.0, self.count(*slot))).chain(zero)
    }
}

#[inline]
fn bounded(count: i64, amount: i64) -> i64 {
    count.saturating_add(amount).clamp(-MAX_COUNT, MAX_COUNT)
}

/// Mixes the bits of a seed (SplitMix64).
const fn spread(seed: u64) -> u64 {
    let z = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Mostly small amounts, and some around the capacity of a slot.
    fn amount() -> impl Strategy<Value = i64> {
        prop_oneof![8 => -5_i64..100, 1 => -(1_i64 << 32)..1 << 32, 1 => Just(i64::from(i32::MAX)), 1 => Just(i64::from(i32::MIN))]
    }

    proptest! {
        #[test]
        #[ignore = "release tier"]
        fn counts_match_a_map(
            events in proptest::collection::vec((0_u128..300, amount(), 0_u8..20), 0..2_000),
            seed in any::<u64>(),
        ) {
            let (mut table, mut map) = (CountTable::<u128>::new(seed, 10_000), BTreeMap::new());
            for (key, amount, what) in events {
                // Includes keys that differ only above bit 64.
                let key = if key % 2 == 0 { key } else { key << 96 };
                if what == 0 {
                    table.clear(key);
                    map.insert(key, 0);
                } else {
                    table.add(key, amount).unwrap();
                    *map.entry(key).or_insert(0) += amount;
                }
                prop_assert_eq!(table.get(key), map[&key]);
            }
            let mut at_once = CountTable::<u128>::new(seed, 10_000);
            prop_assert_eq!(at_once.add_many(&table.iter().collect::<Vec<_>>()), table.len());
            prop_assert!(table.iter().all(|(key, count)| at_once.get(key) == count));
            let found: BTreeMap<u128, i64> = table.iter().filter(|(_, count)| *count != 0).collect();
            map.retain(|_, count| *count != 0);
            prop_assert_eq!(found, map);
        }
    }

    #[test]
    fn full_table_counts_known_addresses() {
        for limit in [1, 31, 32, 33, 100, 1_000] {
            let mut table = CountTable::<u32>::new(1, limit);
            for key in 1..=limit as u32 {
                table.add(key, 1).unwrap();
            }
            assert_eq!(table.add(5_000_000, 1), Err(TableFull), "limit {limit}");
            assert_eq!(table.add_many(&[(1, 0), (5_000_000, 1), (1, 1)]), 1);
            table.add(1, 1).unwrap();
            assert_eq!((table.get(1), table.len(), table.get(5_000_000)), (2, limit, 0));
        }
    }

    #[test]
    fn counts_saturate() {
        let mut table = CountTable::<u32>::new(1, 10);
        for _ in 0..3 {
            table.add(7, i64::MAX).unwrap();
        }
        assert_eq!(table.get(7), MAX_COUNT);
    }
}
