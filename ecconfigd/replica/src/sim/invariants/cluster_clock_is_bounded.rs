//! The cluster clock is never ahead of the elapsed time by more than the drift of the machines that led,
//! whatever the wall clocks show.

use std::time::Duration;

use super::Violation;
use crate::state::View;

/// The fastest machine's clock runs at this many thousandths of the right rate.
const FASTEST_PERMILLE: u128 = 1100;

pub(crate) fn check(node: u64, view: &View, passed: Duration) -> Result<(), Violation> {
    let bound_ms = passed.as_millis() * FASTEST_PERMILLE / 1000 + 1;
    if u128::from(view.clock_ms) <= bound_ms {
        return Ok(());
    }
    let (clock_ms, passed_ms) = (view.clock_ms, passed.as_millis());
    Err(Violation(format!("n{node} shows {clock_ms} ms on the cluster's clock after {passed_ms} ms")))
}
