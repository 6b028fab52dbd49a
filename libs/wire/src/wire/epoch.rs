//! Epochs: which history of the cluster a number belongs to.
//!
//! A cluster that is restored from a backup continues at the revisions of the backup. The lost cluster may
//! have given the next ones to other commits, and nodes may have them. So every restore begins an epoch, and
//! whatever compares numbers of different epochs compares the epochs first.
//!
//! The serials of targets have the epoch in their upper bits. So they are higher than all serials that were
//! given out before, also for programs that do not know epochs, and every target tells its epoch.
//!
//! Invariants: epochs only grow. A cluster that was never restored has epoch 0.

/// The header with the epoch of a response, or the one in which a client has learnt a revision.
pub const X_EPOCH: &str = "x-epoch";

/// The lower bits of a serial count the changes of a target. A subcluster with a commit every second has
/// enough of them for eight years; beyond, nothing fails: the next epoch number begins.
const COUNTER_BITS: u32 = 28;
/// The same for numbers that are ordered by epoch and revision.
const REVISION_BITS: u32 = 32;
/// 2026-01-01. Counting minutes from here, serials stay below 2^53 for 60 years: JavaScript and other readers
/// of JSON round larger numbers.
const BEGIN_MS: u64 = 1_767_225_600_000;

/// The epoch of a restore at this time, after an earlier epoch.
pub fn next(time_ms: u64, earlier: u64) -> u64 {
    (time_ms.saturating_sub(BEGIN_MS) / 60_000).max(earlier + 1)
}

/// The epoch of a target, by its serial.
pub fn of_serial(serial: u64) -> u64 {
    serial >> COUNTER_BITS
}

/// The serial before the first one of an epoch.
pub fn first_serial(epoch: u64) -> u64 {
    epoch << COUNTER_BITS
}

/// The serial in this epoch of a target that had another serial in an earlier one. Keeps the order of serials.
pub fn renewed(serial: u64, epoch: u64) -> u64 {
    first_serial(epoch) + 1 + (serial & ((1 << COUNTER_BITS) - 1))
}

/// A number that orders revisions of different epochs.
pub fn ordered(epoch: u64, revision: u64) -> u64 {
    (epoch << REVISION_BITS) + revision
}

/// The epoch and the revision in a number of [`ordered`].
pub fn parts(ordered: u64) -> (u64, u64) {
    (ordered >> REVISION_BITS, ordered & ((1 << REVISION_BITS) - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_epochs_exceed_every_earlier_number() {
        let epoch = next(1_798_068_000_000, 0);
        assert_eq!(epoch, 514_040);
        assert!(first_serial(epoch) > (1 << COUNTER_BITS) - 1 && first_serial(epoch) < 1 << 53);
        assert_eq!(of_serial(first_serial(epoch) + 12_345), epoch);
        assert!(renewed(3, epoch) < renewed(4, epoch) && of_serial(renewed(3, epoch)) == epoch);
        assert_eq!(renewed(renewed(3, 7), 8), first_serial(8) + 5);
        assert!(ordered(epoch, 1) > ordered(0, u64::from(u32::MAX)));
        assert_eq!(parts(ordered(epoch, 47)), (epoch, 47));
        assert_eq!(ordered(0, 47), 47, "a cluster that was never restored has the plain numbers");
    }

    #[test]
    fn wrong_clock_never_lowers_an_epoch() {
        assert_eq!(next(0, 0), 1);
        assert_eq!(next(BEGIN_MS + 120_000, 600), 601);
    }
}
