//! Whose newest windows a server lacks, so that a count that is too small does not look complete.
//!
//! Non-goals: nodes that have not delivered since the server started. They may not run cidr at all.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ec_wire::sync::locked;

/// The header of an answer over HTTP that has the result of [`Arrivals::lacks`].
pub const HEADER: &str = "x-counts-missing";
/// An idle node sends an empty delivery every ten seconds.
const SILENT_AFTER: Duration = Duration::from_secs(30);
/// The nodes that a note names. The others are counted.
const NAMED_NODES: usize = 5;

/// The last delivery of each node.
#[derive(Debug, Default)]
pub struct Arrivals(Mutex<BTreeMap<String, Arrival>>);

#[derive(Debug)]
pub enum Arrival {
    Merged(Instant),
    /// With the reason.
    Refused(String),
    /// It says nothing about later ones.
    Irregular,
}

impl Arrivals {
    pub fn record(&self, node: &str, arrival: Arrival) {
        locked(&self.0).insert(node.to_owned(), arrival);
    }

    /// Why windows of the nodes that are still members may be missing.
    pub fn lacks(&self, is_member: impl Fn(&str) -> bool, now: Instant) -> Option<String> {
        let mut reasons = Vec::new();
        for (node, arrival) in locked(&self.0).iter().filter(|(node, _)| is_member(node)) {
            match arrival {
                Arrival::Refused(why) => reasons.push(format!("those of {node} wait: {why}")),
                Arrival::Merged(at) if now.duration_since(*at) >= SILENT_AFTER => {
                    reasons.push(format!("{node} has stopped delivering"));
                }
                Arrival::Merged(_) | Arrival::Irregular => {}
            }
        }
        if reasons.len() > NAMED_NODES {
            let others = reasons.split_off(NAMED_NODES).len();
            reasons.push(format!("and {others} more nodes"));
        }
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_and_silent_members_are_named() {
        let arrivals = Arrivals::default();
        let start = Instant::now();
        arrivals.record("n1", Arrival::Merged(start));
        arrivals.record("n2", Arrival::Refused("the disk is full".into()));
        arrivals.record("n3", Arrival::Irregular);
        assert_eq!(arrivals.lacks(|_| true, start).unwrap(), "those of n2 wait: the disk is full");
        assert_eq!(arrivals.lacks(|node| node != "n2", start + SILENT_AFTER).unwrap(), "n1 has stopped delivering");
        arrivals.record("n2", Arrival::Merged(start));
        assert_eq!(arrivals.lacks(|_| true, start), None);
    }
}
