//! Machines that are rebooted or edited during rollouts, corrections in the queue, and changes that take a machine down.

use std::collections::BTreeSet;

use super::super::model::require;
use super::stories::RINGS;
use super::{Checked, Promise, USERS, World};

/// The default `timeout` of a ring.
const TIMEOUT_MS: u64 = 600_000;
const EVENTS: usize = 20;

/// What a change does to the machine that has loaded it.
#[derive(Debug, Clone, Copy)]
pub(in crate::simulation) enum Downfall {
    Vanishes,
    CrashesAndReturns,
    /// After an orderly reboot.
    NeverReturns,
    RebootsTwice,
}

impl World {
    /// The canary `w0` has a hold of a minute. The seed chooses only the events.
    pub(in crate::simulation) fn with_rings(seed: u64) -> World {
        let mut world = World::new(RINGS, 3, None);
        world.random = fastrand::Rng::with_seed(seed);
        world
    }

    /// All commits are good, and many of them correct the one before.
    pub(in crate::simulation) fn disturb_good_commits(&mut self) -> Checked {
        let edited = self.random.usize(..self.nodes.len());
        let mut rebooted = BTreeSet::new();
        for number in 0..EVENTS {
            let node = self.random.usize(..self.nodes.len());
            match self.random.usize(..8) {
                0..3 => {
                    let name = self.random.choice(["a/base", "b/base", "c/base"]).unwrap();
                    self.put(USERS[number % 2], name, &format!("v{number}"), false);
                }
                3 => self.edit(edited),
                4..6 if rebooted.insert((node, self.rollout().map(|running| running.to))) => {
                    let away_ms = self.random.u64(1..TIMEOUT_MS);
                    self.reboot(node, away_ms)?;
                }
                _ => self.pass(40_000),
            }
            self.settle()?;
            require(self.stops().is_empty(), Promise::Good, || format!("{:?}", self.stops()))?;
        }
        self.finish()
    }

    pub(in crate::simulation) fn take_the_canary_down(&mut self, downfall: Downfall) -> Checked {
        self.put(USERS[0], "b/x", "deadly", false);
        self.deliver(0)?;
        self.pass(50_000);
        match downfall {
            Downfall::Vanishes => self.switch(0),
            Downfall::CrashesAndReturns => self.boot(0)?,
            Downfall::NeverReturns => self.shut_down(0)?,
            Downfall::RebootsTwice => (0..2).try_for_each(|_| self.reboot(0, 20_000))?,
        }
        for _ in 0..3 {
            self.settle()?;
            self.expect(1, "b/x", None, Promise::Deadly)?;
            self.pass(TIMEOUT_MS / 2);
        }
        require(self.stops().len() == 1, Promise::Deadly, || format!("the stops are {:?}", self.stops()))
    }

    /// No service reads a list of cidr, so no node is affected by it.
    pub(in crate::simulation) fn block_the_servers(&mut self) -> Checked {
        self.commit_file(USERS[0], 0, "default/cidr/deadly.txt", "192.0.2.0/24\n");
        self.deliver(0)?;
        self.switch(0);
        self.lead()?;
        require(self.stops().len() == 1, Promise::Deadly, || self.story.join("\n"))
    }

    pub(in crate::simulation) fn correct_twice(&mut self) -> Checked {
        for text in ["wrong", "better", "right"] {
            self.put(USERS[0], "b/base", text, false);
            self.settle()?;
        }
        self.expect(0, "b/base", Some("better"), Promise::Good)?;
        self.expect(1, "b/base", Some("base"), Promise::Good)?;
        self.pass(70_000);
        self.deliver(1)?;
        self.expect(1, "b/base", Some("better"), Promise::Good)?;
        self.finish()
    }

    /// Each node follows its target until no ring begins any more.
    fn settle(&mut self) -> Checked {
        for _ in 0..2 {
            (0..self.nodes.len()).try_for_each(|node| self.deliver(node))?;
        }
        Ok(())
    }

    fn reboot(&mut self, index: usize, away_ms: u64) -> Checked {
        self.shut_down(index)?;
        for _ in 0..2 {
            self.settle()?;
            self.pass(away_ms / 2);
        }
        self.settle()?;
        self.boot(index)
    }

    fn shut_down(&mut self, index: usize) -> Checked {
        self.nodes[index].driver.effects.reporter.announce_stop();
        self.report(index)?;
        self.switch(index);
        Ok(())
    }

    fn boot(&mut self, index: usize) -> Checked {
        self.tell(format!("w{index} boots"));
        self.nodes[index].boots += 1;
        self.nodes[index].is_connected = true;
        self.restart(index);
        self.report(index)?;
        self.deliver(index)
    }
}
