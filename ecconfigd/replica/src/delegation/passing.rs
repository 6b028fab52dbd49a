//! Commands that this server passes on until their deadlines: to the agents that are connected, and to those
//! that connect in the meantime.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;
use ec_daemon::delegation::Delegated;
use ec_wire::sync::locked;
use tokio::time::{Duration, Instant};

use super::MAX_RUNNING;
use crate::entry::NodeName;

/// The commands that are not over yet. With more than [`MAX_RUNNING`], the oldest are no longer passed to
/// agents that connect later.
#[derive(Default)]
pub(crate) struct Passing(Mutex<VecDeque<Passed>>);

struct Passed {
    command: Delegated,
    nodes: BTreeSet<NodeName>,
    deadline: Instant,
}

impl Passing {
    /// Passes a command on to these nodes from now on.
    pub(crate) fn add(&self, command: &Delegated, nodes: &[NodeName]) {
        let now = Instant::now();
        let deadline = now + Duration::from_millis(command.time_left_ms);
        let mut passing = locked(&self.0);
        passing.retain(|passed| passed.deadline > now);
        if passing.len() == MAX_RUNNING {
            passing.pop_front();
        }
        passing.push_back(Passed { command: command.clone(), nodes: nodes.iter().cloned().collect(), deadline });
    }

    /// The events for an agent that has just connected.
    pub(crate) fn events_for(&self, node: &NodeName) -> Vec<Bytes> {
        let now = Instant::now();
        let passing = locked(&self.0);
        let due = passing.iter().filter(|passed| passed.deadline > now && passed.nodes.contains(node));
        due.map(|passed| event(&passed.command, passed.deadline.duration_since(now))).collect()
    }
}

/// The event of a target watch that carries a command. It has no id: a stream is resumed after a target.
pub(crate) fn event(command: &Delegated, time_left: Duration) -> Bytes {
    let time_left_ms = u64::try_from(time_left.as_millis()).unwrap_or(u64::MAX);
    let command = Delegated { time_left_ms, ..command.clone() };
    // The JSON has no newline: serde writes none.
    let json = serde_json::to_string(&command).expect("a command is plain data");
    format!("event: command\ndata: {json}\n\n").into()
}
