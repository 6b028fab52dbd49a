//! The counts of one window in memory.

use ec_blocks::Address;

/// Counts per address: sorted by address, without duplicates and zeros.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    v4: Vec<(u32, i64)>,
    v6: Vec<(u128, i64)>,
}

impl Counts {
    /// Takes rows in any order. The counts of equal addresses are added.
    pub fn from_rows(v4: Vec<(u32, i64)>, v6: Vec<(u128, i64)>) -> Self {
        Self { v4: normalized(v4), v6: normalized(v6) }
    }

    /// The IPv4 rows in ascending order.
    pub fn v4(&self) -> &[(u32, i64)] {
        &self.v4
    }

    /// The IPv6 rows in ascending order.
    pub fn v6(&self) -> &[(u128, i64)] {
        &self.v6
    }

    /// Adds the counts per address.
    pub fn plus(&self, other: &Self) -> Self {
        let both = |a: &[(u32, i64)], b: &[(u32, i64)]| [a, b].concat();
        let both_v6 = |a: &[(u128, i64)], b: &[(u128, i64)]| [a, b].concat();
        Self::from_rows(both(&self.v4, &other.v4), both_v6(&self.v6, &other.v6))
    }

    /// The number of addresses.
    pub fn len(&self) -> usize {
        self.v4.len() + self.v6.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl FromIterator<(Address, i64)> for Counts {
    fn from_iter<I: IntoIterator<Item = (Address, i64)>>(rows: I) -> Self {
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for (address, count) in rows {
            match address {
                Address::V4(bits) => v4.push((bits, count)),
                Address::V6(bits) => v6.push((bits, count)),
            }
        }
        Self::from_rows(v4, v6)
    }
}

fn normalized<K: Ord + Copy>(mut rows: Vec<(K, i64)>) -> Vec<(K, i64)> {
    if !rows.is_sorted_by(|a, b| a.0 < b.0) {
        rows.sort_unstable_by_key(|(key, _)| *key);
        rows.dedup_by(|later, kept| {
            let same = later.0 == kept.0;
            if same {
                kept.1 = kept.1.saturating_add(later.1);
            }
            same
        });
    }
    rows.retain(|(_, count)| *count != 0);
    rows
}
