//! Checks that what clients saw of a repository's head is linearizable.
//!
//! A head is a register that only moves forward, and no two writes have the same revision. So the revisions
//! are the order in which the operations took effect, and no search for an order is needed: the checker only
//! compares this order with real time. An operation that was invoked after the response of another one must
//! not show an older revision. A read must show a revision that was written, with its value, and not before
//! that write was invoked. Cost: a sort, O(n log n).
//!
//! A write without a response may have taken effect at any time after its invocation, or never. One that did
//! take effect is part of the history as [`Op::maybe`].
//!
//! Used by the simulation (`ecconfigd/replica/src/sim/`) and by the tests of whole clusters.

use std::collections::BTreeMap;
use std::fmt::Debug;

/// The time from an invocation to its response, by one clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interval {
    pub invoked_ns: u64,
    pub answered_ns: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Moved the head to the revision.
    Write,
    /// Returned the revision.
    Read,
    /// A write whose client received no response; others saw its revision.
    UnacknowledgedWrite,
}

/// One operation on one head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Op<V> {
    pub kind: Kind,
    /// The revision that was written or read; 0 is the empty head.
    pub revision: u64,
    /// The commit at this revision.
    pub value: V,
    pub interval: Interval,
}

impl<V> Op<V> {
    /// An acknowledged write.
    pub fn write(revision: u64, value: V, interval: Interval) -> Self {
        Self { kind: Kind::Write, revision, value, interval }
    }

    pub fn read(revision: u64, value: V, interval: Interval) -> Self {
        Self { kind: Kind::Read, revision, value, interval }
    }

    /// A write without a response that turned out to have taken effect.
    pub fn maybe(revision: u64, value: V, invoked_ns: u64) -> Self {
        let interval = Interval { invoked_ns, answered_ns: u64::MAX };
        Self { kind: Kind::UnacknowledgedWrite, revision, value, interval }
    }
}

/// Checks the history of one head. The error names the operations that contradict each other.
pub fn check<V: Clone + PartialEq + Debug>(ops: &[Op<V>]) -> Result<(), String> {
    let writes = writes(ops)?;
    for read in ops.iter().filter(|op| op.kind == Kind::Read && op.revision > 0) {
        let Some(write) = writes.get(&read.revision) else {
            return Err(format!("{read:?} shows a revision that was never written"));
        };
        if write.value != read.value {
            return Err(format!("{read:?} shows another commit than {write:?} wrote"));
        }
        if read.interval.answered_ns < write.interval.invoked_ns {
            return Err(format!("{read:?} returned before {write:?} was invoked"));
        }
    }
    check_real_time_order(ops)
}

/// The writes by revision. Two writes of one revision are a contradiction.
fn writes<V: PartialEq + Debug>(ops: &[Op<V>]) -> Result<BTreeMap<u64, &Op<V>>, String> {
    let mut writes = BTreeMap::new();
    for op in ops.iter().filter(|op| op.kind != Kind::Read) {
        if op.revision == 0 {
            return Err(format!("{op:?} wrote the empty head"));
        }
        if let Some(other) = writes.insert(op.revision, op) {
            return Err(format!("{op:?} and {other:?} wrote one revision"));
        }
    }
    Ok(writes)
}

/// Checks that no operation is older than a response before its invocation.
fn check_real_time_order<V: Debug>(ops: &[Op<V>]) -> Result<(), String> {
    let mut invocations: Vec<&Op<V>> = ops.iter().collect();
    let mut responses: Vec<&Op<V>> = ops.iter().filter(|op| op.kind != Kind::UnacknowledgedWrite).collect();
    invocations.sort_by_key(|op| op.interval.invoked_ns);
    responses.sort_by_key(|op| op.interval.answered_ns);
    let mut responses = responses.into_iter().peekable();
    // Of the responses before the current invocation, the one with the highest revision.
    let mut newest: Option<&Op<V>> = None;
    for op in invocations {
        while let Some(returned) = responses.next_if(|earlier| earlier.interval.answered_ns < op.interval.invoked_ns) {
            if newest.is_none_or(|newest| returned.revision > newest.revision) {
                newest = Some(returned);
            }
        }
        let Some(newest) = newest else { continue };
        // A read may show the same revision again; a write creates a new one.
        let lowest = newest.revision + u64::from(op.kind != Kind::Read);
        if op.revision < lowest {
            return Err(format!("{op:?} was invoked after {newest:?} had returned"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(invoked_ns: u64, answered_ns: u64) -> Interval {
        Interval { invoked_ns, answered_ns }
    }

    fn assert_rejected(ops: &[Op<char>], reason: &str) {
        let error = check(ops).expect_err("this history is not linearizable");
        assert!(error.contains(reason), "{error}");
    }

    #[test]
    fn sequential_history_is_accepted() {
        let ops = [
            Op::read(0, ' ', at(0, 1)),
            Op::write(1, 'a', at(2, 3)),
            Op::read(1, 'a', at(4, 5)),
            Op::write(2, 'b', at(6, 7)),
            Op::read(2, 'b', at(8, 9)),
        ];
        assert_eq!(check(&ops), Ok(()));
    }

    #[test]
    fn concurrent_operations_may_take_either_order() {
        let write = Op::write(1, 'a', at(0, 10));
        for revision in [0, 1] {
            let value = if revision == 0 { ' ' } else { 'a' };
            assert_eq!(check(&[write.clone(), Op::read(revision, value, at(3, 4))]), Ok(()));
        }
        // The order of two concurrent writes is that of their revisions.
        assert_eq!(check(&[Op::write(2, 'b', at(0, 5)), Op::write(1, 'a', at(0, 9))]), Ok(()));
    }

    #[test]
    fn stale_read_is_rejected() {
        assert_rejected(&[Op::write(1, 'a', at(0, 1)), Op::read(0, ' ', at(2, 3))], "was invoked after");
    }

    #[test]
    fn reads_are_monotonic() {
        let ops = [Op::write(1, 'a', at(0, 9)), Op::read(1, 'a', at(1, 2)), Op::read(0, ' ', at(3, 4))];
        assert_rejected(&ops, "was invoked after");
    }

    #[test]
    fn write_before_its_invocation_is_rejected() {
        assert_rejected(&[Op::write(2, 'b', at(0, 1)), Op::write(1, 'a', at(2, 3))], "was invoked after");
        assert_rejected(&[Op::read(2, 'b', at(0, 1)), Op::write(2, 'b', at(2, 3))], "returned before");
    }

    #[test]
    fn revision_has_one_write_and_one_value() {
        assert_rejected(&[Op::write(1, 'a', at(0, 1)), Op::write(1, 'b', at(0, 1))], "one revision");
        assert_rejected(&[Op::write(1, 'a', at(0, 1)), Op::read(1, 'b', at(2, 3))], "another commit");
        assert_rejected(&[Op::read(3, 'c', at(0, 1))], "never written");
    }

    #[test]
    fn unacknowledged_write_may_take_effect_late() {
        let maybe = Op::maybe(1, 'a', 0);
        let ops = [maybe.clone(), Op::read(0, ' ', at(5, 6)), Op::read(1, 'a', at(7, 8))];
        assert_eq!(check(&ops), Ok(()));
        assert_rejected(&[Op::read(1, 'a', at(0, 1)), Op::maybe(1, 'a', 5)], "returned before");
    }

    /// Generated histories of a real register are accepted. With one stale read added they are not.
    #[test]
    fn random_histories_pass_until_one_read_is_stale() {
        let mut state = 7_u64;
        let mut next = |below: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        };
        for _ in 0..200 {
            let (mut revision, mut ops) = (0, Vec::new());
            for step in 0..40_u64 {
                // The operation takes effect at this instant, somewhere between invocation and response.
                let instant = 1000 + step * 10;
                let interval = at(instant - next(100), instant + next(100));
                if next(2) == 0 {
                    revision += 1;
                    ops.push(Op::write(revision, revision, interval));
                } else {
                    ops.push(Op::read(revision, revision, interval));
                }
            }
            assert_eq!(check(&ops), Ok(()));
            ops.push(Op::read(revision, revision, at(5000, 5001)));
            assert_eq!(check(&ops), Ok(()));
            if revision > 0 {
                ops.push(Op::read(revision - 1, revision - 1, at(5002, 5003)));
                assert!(check(&ops).is_err());
            }
        }
    }
}
