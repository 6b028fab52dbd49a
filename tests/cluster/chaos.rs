//! Random faults of a minority of five nodes, under load.
//!
//! `ECCLUSTER_CHAOS_SECONDS` sets the duration, `ECCLUSTER_CHAOS_SEED` the order of the
//! faults. The same seed injects the same faults in the same order, but real processes interleave differently
//! each time.

use std::time::{Duration, Instant};

use lab::servers::Lab;
use lab::{Random, eventually, setting};
use nix::sys::signal::Signal;

use crate::cluster::load::{Load, common_head};

/// A fault of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Fault {
    Killed,
    /// Stopped with SIGSTOP.
    Stopped,
    /// Its network link is down.
    Unplugged,
    /// The packets that it sends to this node are lost.
    Cut(String),
    DiskFull,
    /// It is a learner for a while.
    Demoted,
    /// Its data is lost. A new node takes over its name.
    Wiped,
    /// It is removed from the cluster. A new node of the same name joins later.
    Removed,
    /// It restarts at once, so that nothing has to be repaired.
    Restarted,
}

struct Chaos {
    lab: Lab,
    random: Random,
    /// The faults that are not repaired yet, with their nodes.
    active: Vec<(String, Fault)>,
}

#[test]
#[ignore = "system tier"]
fn faults_of_a_minority_lose_no_commit() {
    play(1, 30);
}

mod long_runs {
    #[test]
    #[ignore = "release tier"]
    fn minutes_of_faults_lose_no_commit() {
        super::play(2, 600);
    }
}

fn play(seed: u64, seconds: u64) {
    let seconds = setting("ECCLUSTER_CHAOS_SECONDS").unwrap_or(seconds);
    let seed = setting("ECCLUSTER_CHAOS_SEED").unwrap_or(seed);
    eprintln!("ECCLUSTER_CHAOS_SECONDS={seconds} ECCLUSTER_CHAOS_SEED={seed}");
    let mut lab = Lab::cluster(3);
    // The clock of n4 is two hours ahead, and n5 has a small disk.
    let token = lab.join_token();
    lab.add("n4");
    lab.machine_mut("n4").clock_offset = Some("+2h");
    lab.join_with("n4", &token, &[]);
    let token = lab.join_token();
    lab.add("n5");
    lab.mount_small_disk("n5", 320);
    lab.join_with("n5", &token, &[]);
    for name in ["n4", "n5"] {
        lab.start(name);
        lab.wait_ready(name);
    }
    lab.wait_voters(5);

    let load = Load::start(&lab, 4);
    let mut chaos = Chaos { lab, random: Random(seed), active: Vec::new() };
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        chaos.lab.restart_exited();
        chaos.step();
        let pause = 200 + chaos.random.below(800);
        // The interval between faults: there is no condition to wait for.
        std::thread::sleep(Duration::from_millis(pause));
    }
    while !chaos.active.is_empty() {
        chaos.repair(0);
    }
    let mut lab = chaos.lab;
    let mut wait_until_ready = |needs_equal_heads: bool| {
        eventually("all nodes are ready", || {
            lab.restart_exited();
            let are_ready = lab.names().iter().all(|name| lab.is_ready(name));
            (are_ready && (!needs_equal_heads || common_head(&lab).is_some())).then_some(())
        });
    };
    wait_until_ready(false);
    load.stop();
    // A server whose write has just failed is still ready for a moment.
    wait_until_ready(true);
    load.verify(&lab);
}

impl Chaos {
    /// Injects a fault or repairs one. At most two of the five nodes have a fault, so that a quorum remains.
    fn step(&mut self) {
        if self.active.len() == 2 || (!self.active.is_empty() && self.random.below(2) == 0) {
            let index = self.random.index(self.active.len());
            return self.repair(index);
        }
        let names = self.lab.names();
        let healthy: Vec<&String> =
            names.iter().filter(|name| self.active.iter().all(|(other, _)| other != *name)).collect();
        let name = healthy[self.random.index(healthy.len())].clone();
        // Faults of the leader test the most, so it is chosen more often.
        let name = match self.lab.cluster_info().ok().and_then(|info| info.leader) {
            Some(leader) if self.random.below(3) == 0 && healthy.contains(&&leader) => leader,
            _ => name,
        };
        let fault = match self.random.below(9) {
            0 => Fault::Killed,
            1 => Fault::Stopped,
            2 => Fault::Unplugged,
            3 => {
                let others: Vec<&String> = names.iter().filter(|other| **other != name).collect();
                Fault::Cut(others[self.random.index(others.len())].clone())
            }
            4 if name == "n5" => Fault::DiskFull,
            5 => Fault::Demoted,
            6 => Fault::Wiped,
            7 => Fault::Removed,
            _ => Fault::Restarted,
        };
        eprintln!("{name}: {fault:?}");
        self.inject(&name, &fault);
        if fault != Fault::Restarted {
            self.active.push((name, fault));
        }
    }

    fn inject(&mut self, name: &str, fault: &Fault) {
        let lab = &mut self.lab;
        match fault {
            Fault::Killed => lab.kill(name),
            Fault::Stopped => lab.signal(name, Signal::SIGSTOP),
            Fault::Unplugged => lab.set_link(name, false),
            Fault::Cut(other) => lab.block(name, other),
            Fault::DiskFull => lab.fill_disk(name),
            // It may fail while there is no quorum; then the node stays a voter.
            Fault::Demoted => drop(lab.eccfg(&["node", "demote", name])),
            Fault::Wiped => lab.wipe(name),
            Fault::Removed => {
                let mut attempts = 0..;
                eventually("a removal", || {
                    let attempt = attempts.next()?;
                    let output = lab.eccfg_attempt(attempt, &["node", "remove", name]).output().unwrap();
                    // If the response to an earlier attempt was lost, the node does not exist any more.
                    let removed = String::from_utf8_lossy(&output.stderr).contains("no such node");
                    (output.status.success() || removed).then_some(())
                });
                lab.wipe(name);
            }
            Fault::Restarted => {
                lab.terminate(name);
                lab.start(name);
            }
        }
    }

    fn repair(&mut self, index: usize) {
        let (name, fault) = self.active.remove(index);
        eprintln!("{name}: repairing {fault:?}");
        let lab = &mut self.lab;
        match &fault {
            Fault::Killed | Fault::Restarted => lab.start(&name),
            Fault::Stopped => lab.signal(&name, Signal::SIGCONT),
            Fault::Unplugged => lab.set_link(&name, true),
            Fault::Cut(other) => lab.unblock(&name, other),
            Fault::DiskFull => lab.free_disk(&name),
            Fault::Wiped | Fault::Removed => {
                let token = if fault == Fault::Wiped { lab.replacement_token(&name) } else { lab.join_token() };
                lab.join_with(&name, &token, &[]);
                lab.start(&name);
                // Until it votes, the loss of another node's data could exceed what the cluster tolerates.
                lab.wait_voter(&name);
            }
            Fault::Demoted => {
                let mut attempts = 0..;
                eventually("a promotion", || {
                    let attempt = attempts.next()?;
                    let output = lab.eccfg_attempt(attempt, &["node", "promote", &name]).output().unwrap();
                    output.status.success().then_some(())
                });
            }
        }
    }
}
