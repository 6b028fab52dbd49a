//! Watchers that move from node to node: at random, or because their node ended.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_wire::sync::locked;
use openraft::AsyncRuntime as _;
use tokio::sync::mpsc;

use super::clients::repo;
use super::cluster::Simulation;
use super::invariants::watch_has_no_gaps::Received;
use super::node::Node;
use super::oracle::Revision;
use super::rng::Rng;
use super::runtime::{Scheduler, now, sleep_us};
use crate::entry::Head;
use crate::watch::{Globs, Watch};

/// The events of a subscriber, shared with the run, which checks them at the end.
pub(super) type Inbox = Arc<Mutex<Received>>;

/// Starts a subscriber at revision 0. It runs until the run ends.
pub(super) fn start(sim: &Simulation, number: u64, globs: &[&str]) -> Inbox {
    let patterns: Vec<String> = globs.iter().map(|glob| (*glob).to_owned()).collect();
    let globs = Globs::new(&patterns).expect("good globs");
    let received = Received { repo: repo("default"), globs, events: Vec::new() };
    let inbox = Arc::new(Mutex::new(received));
    let rng = Rng::new(sim.plan.seed).fork(2000 + number);
    drop(Scheduler::spawn(run(sim.clone(), rng, inbox.clone())));
    inbox
}

async fn run(sim: Simulation, mut rng: Rng, inbox: Inbox) {
    // A client resumes after the last event that it got.
    let mut last = 0;
    while sim.failure().is_none() {
        let running = sim.running();
        let Some(node) = rng.pick(&running).cloned() else {
            sleep_us(10_000).await;
            continue;
        };
        drop(running);
        let mut events = connect(node, &sim, &inbox, last);
        let until = now() + Duration::from_millis(rng.between(100, 900));
        // The stream closes when the node ends or disconnects its watchers.
        while let Ok(Some(event)) = Scheduler::timeout(until.saturating_sub(now()), events.recv()).await {
            last = event.head.revision;
            locked(&inbox).events.push(event);
            sim.history(|history| history.events += 1);
        }
        sleep_us(rng.between(500, 20_000)).await;
    }
}

/// Opens a stream of events from a node.
fn connect(node: Node, sim: &Simulation, inbox: &Inbox, last: u64) -> mpsc::Receiver<Revision> {
    // Like a socket's buffer: when it is full, the node waits.
    let (sender, receiver) = mpsc::channel(16);
    let (name, globs) = {
        let inbox = locked(inbox);
        (inbox.repo.clone(), inbox.globs.clone())
    };
    let (state, scope, disk, sim) = (node.state.clone(), node.scope.clone(), node.disk.clone(), sim.clone());
    drop(node);
    scope.spawn(async move {
        if disk.outage().is_some() {
            return;
        }
        let Ok(mut watch) = Watch::new(state, name, Some(last), globs) else { return };
        loop {
            let next = Scheduler::select2(sender.closed(), watch.next()).await;
            let openraft::async_runtime::Select2::Second(Some(event)) = next else { return };
            let record = &event.record;
            let revision = Revision {
                repo: record.repo.clone(),
                head: Head { revision: record.revision, commit: record.commit },
                message: record.message.clone(),
                paths: record.paths.clone(),
            };
            sleep_us(sim.net().client_delay_us()).await;
            if sender.send(revision).await.is_err() {
                return;
            }
        }
    });
    receiver
}
