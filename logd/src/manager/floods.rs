//! Which blocks an archive takes while its disk fills up.
//!
//! The archive uses half of the reserve, because it frees the journals, which may have filled the same disk. The
//! second quarter is for quiet logs. The size of a block does not show a flood: after an outage, the lines of a quiet log
//! come in large blocks too. So each log has a share of that quarter for large blocks.

use std::collections::HashMap;

use logd_journal::Space;

/// A block up to this size is of a log that the manager keeps up with.
const SMALL_BLOCK_BYTES: u64 = 32 << 10;

#[derive(Debug, Default)]
pub(super) struct Shares {
    /// By log: the bytes of its large blocks in the second quarter of the reserve.
    taken: HashMap<String, u64>,
}

impl Shares {
    /// True if a block may be written. It then counts for its log.
    pub(super) fn admit(&mut self, log: &str, bytes: u64, space: Space) -> bool {
        let quarter_bytes = space.reserve_bytes / 4;
        if space.free_bytes >= bytes + 3 * quarter_bytes {
            self.taken.clear();
            return true;
        }
        if space.free_bytes < bytes + 2 * quarter_bytes {
            return false;
        }
        if bytes <= SMALL_BLOCK_BYTES {
            return true;
        }
        let taken = self.taken.entry(log.to_owned()).or_default();
        let fits = *taken + bytes <= quarter_bytes / 4;
        if fits {
            *taken += bytes;
        }
        fits
    }

    /// Returns the share of an admitted block that was not written.
    pub(super) fn refund(&mut self, log: &str, bytes: u64) {
        if let Some(taken) = self.taken.get_mut(log).filter(|_| bytes > SMALL_BLOCK_BYTES) {
            *taken = taken.saturating_sub(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_stops_and_a_quiet_backlog_passes() {
        let mut shares = Shares::default();
        let mut admit = |log: &str, kib: u64, free_kib: u64| {
            shares.admit(log, kib << 10, Space { free_bytes: free_kib << 10, reserve_bytes: 4 << 20 })
        };
        assert!(admit("flood", 256, 3_000));
        assert!(!admit("flood", 64, 2_744));
        assert!(admit("mail", 200, 2_744));
        assert!(!admit("mail", 1, 2_048), "half of the reserve stays free");
        assert!(admit("flood", 512, 9_000));
        assert!(admit("flood", 256, 3_000), "it has a new share");
        shares.refund("flood", 256 << 10);
        assert!(shares.admit("flood", 256 << 10, Space { free_bytes: 3_000 << 10, reserve_bytes: 4 << 20 }));
    }
}
