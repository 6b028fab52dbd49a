//! The servers' disks, and the lines between them.

use std::collections::BTreeMap;
use std::time::Duration;

use ecconfigd_replica::core::Member;
use ecconfigd_replica::timing::Measurements;

use crate::app::diagnosis::findings::{Found, Verdicts, codes};

/// From here on, people notice that commits wait for the disk.
const SLOW_SYNC: Duration = Duration::from_millis(150);
/// The limits of `docs/run/limits.md`, and a quarter more for the noise of a measurement.
const MAX_SYNC: Duration = Duration::from_millis(1250);
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);

/// By the names of the servers that have answered.
type Measured = BTreeMap<String, Measurements>;

pub(super) fn judge(members: &[Member], measured: &Measured, verdicts: &mut Verdicts) {
    for (node, own) in measured {
        match (own.hung, own.sync) {
            (Some(hung), _) => {
                let message = format!("its disk hangs: a sync has not ended for {} s", hung.as_secs());
                verdicts.add(Found::new(&codes::SERVER_DISK_HUNG, message).on(node));
            }
            (None, Some(sync)) if sync >= SLOW_SYNC => {
                let message = format!("its disk is slow: a sync takes {}", millis(sync));
                verdicts.add(Found::new(&codes::SERVER_DISK_SLOW, message).on(node));
            }
            (None, Some(sync)) => verdicts.pass(node, "sync", format!("a sync takes {}", millis(sync))),
            (None, None) => {}
        }
        let trip = |to: &Member| Some(format!("{} to {}", millis(*own.round_trips.get(&to.raft_id)?), to.node));
        let trips: Vec<String> = members.iter().filter_map(trip).collect();
        if !trips.is_empty() {
            verdicts.pass(node, "network", format!("round trips take {}", trips.join(", ")));
        }
    }
    verdicts.found.extend(fragility(members, measured).map(|why| Found::new(&codes::VOTERS_FRAGILE, why)));
}

/// The disks that may explain a missing leader, as the end of a sentence.
pub(super) fn causes(measured: &Measured) -> String {
    let slow = measured.iter().filter_map(|(node, own)| slow_disk(node, own, SLOW_SYNC));
    slow.flat_map(|why| ["; ".to_owned(), why]).collect()
}

fn slow_disk(node: &str, own: &Measurements, limit: Duration) -> Option<String> {
    if own.hung.is_some() {
        return Some(format!("the disk of {node} hangs"));
    }
    own.sync
        .filter(|sync| *sync >= limit)
        .map(|sync| format!("the slow disk of {node} takes {} for a sync", millis(sync)))
}

/// The voters without which the others have no leader with a majority within the limits, and why. A voter that does
/// not answer has a finding of its own.
fn fragility(members: &[Member], measured: &Measured) -> Option<String> {
    let voters: Vec<&Member> = members.iter().filter(|member| member.voter).collect();
    let disk = |voter: &Member| slow_disk(&voter.node, measured.get(&voter.node)?, MAX_SYNC);
    let line = |from: &Member, to: &Member| {
        let trip = *measured.get(&from.node)?.round_trips.get(&to.raft_id)?;
        (trip > MAX_ROUND_TRIP)
            .then(|| format!("a round trip from {} to {} takes {}", from.node, to.node, millis(trip)))
    };
    let obstacle_without = |lost: &Member| {
        let others = || voters.iter().copied().filter(|voter| *voter != lost);
        let obstacle_of = |leader: &Member| {
            let mut unfit: Vec<_> = others().filter_map(|voter| disk(voter).or_else(|| line(leader, voter))).collect();
            let has_majority = 2 * (voters.len() - 1 - unfit.len()) > voters.len();
            disk(leader).or_else(|| unfit.pop().filter(|_| !has_majority))
        };
        others().map(obstacle_of).collect::<Option<Vec<String>>>()?.pop()
    };
    let (needed, reasons): (Vec<&str>, Vec<String>) =
        voters.iter().filter_map(|lost| Some((lost.node.as_str(), obstacle_without(lost)?))).unzip();
    Some(format!("after the loss of {}, the remaining voters may not work: {}", needed.join(" or "), reasons.first()?))
}

fn millis(duration: Duration) -> String {
    let ms = duration.as_secs_f64() * 1000.0;
    format!("{ms:.*} ms", usize::from(ms < 10.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each voter has a sync time, and a position on a line of round trips, in milliseconds.
    fn warning(voters: &[(u64, u64)]) -> Option<String> {
        let (mut members, mut measured) = (Vec::new(), Measured::new());
        for (raft_id, (sync, here)) in (1..).zip(voters) {
            let node = format!("n{raft_id}");
            let trips = voters.iter().map(|(_, there)| Duration::from_millis(here.abs_diff(*there)));
            let (sync, round_trips) = (Some(Duration::from_millis(*sync)), (1..).zip(trips).collect());
            measured.insert(node.clone(), Measurements { sync, hung: None, round_trips });
            let address = String::new();
            members.push(Member { raft_id, node, address, voter: true, matched: None, out_of_service: None });
        }
        fragility(&members, &measured)
    }

    #[test]
    fn warning_names_the_voters_that_are_needed() {
        assert_eq!(warning(&[(1000, 0), (1000, 200), (1000, 400)]), None);
        assert_eq!(warning(&[(2000, 0)]), None);
        assert_eq!(warning(&[(1, 0), (1, 0), (1, 0), (1, 0), (2000, 900)]), None);
        let slow = warning(&[(1, 0), (1, 0), (2000, 0)]).unwrap();
        assert!(slow.contains("loss of n1 or n2,") && slow.contains("disk of n3 takes 2000 ms"), "{slow}");
        let far = warning(&[(1, 900), (1, 0), (1, 0)]).unwrap();
        assert!(far.contains("loss of n2 or n3,") && far.contains("900 ms"), "{far}");
    }
}
