//! For each promise, the shortest story that relies on it.

use eccfg_agent_core::Situation;

use super::super::model::{Commit, require};
use super::super::node::{BAD, Connection};
use super::{CONFIRM_MS, Checked, Promise, USERS, World, change};

/// Seeds whose worlds have no rings, have rings, and have a canary with its own `a/x`. `w1` is managed in all.
const PLAIN: u64 = 0;
const RINGS: u64 = 1;
const OWN_FILE: u64 = 3;

impl World {
    /// Plays the story of a promise. `broken` is the promise that is broken on purpose.
    pub(in crate::agent::simulation) fn rely_on(promise: Promise, broken: Option<Promise>) -> Checked {
        let seed = match promise {
            Promise::Witness => OWN_FILE,
            Promise::Hold | Promise::Canary | Promise::Stop | Promise::Blame => RINGS,
            _ => PLAIN,
        };
        World::new(seed, broken).play_story(promise)
    }

    fn play_story(&mut self, promise: Promise) -> Checked {
        let [alice, bob] = USERS;
        match promise {
            Promise::Plan | Promise::Secret | Promise::Mode => drop(self.put(alice, "a/x", "new", false)),
            Promise::Revert => {
                let first = self.put(alice, "a/x", "new", false);
                self.deliver(0)?;
                self.undo(alice, first)?;
            }
            Promise::WayBack => {
                self.put(alice, "b/x", "risky", true);
                self.deliver(0)?;
                self.switch(0);
                self.pass(2 * CONFIRM_MS);
            }
            Promise::Reload => {
                self.edit(0);
                self.put(alice, "b/x", "new", false);
            }
            Promise::Witness => {
                self.put(alice, "a/x", "new", false);
                self.deliver(0)?;
                self.pass(70_000);
            }
            Promise::Hold | Promise::Canary => {
                self.put(alice, "b/x", "new", false);
                self.deliver(0)?;
                self.fail_in_hold(promise == Promise::Canary)?;
            }
            Promise::Stop => {
                let commit = self.put(alice, "b/x", "new", false);
                self.lead()?;
                self.undo(alice, commit)?;
            }
            Promise::Meant => {
                self.put(alice, "a/y", "risky", true);
                self.put(bob, "b/x", "risky too", true);
                self.confirm(alice)?;
            }
            Promise::Adopt => self.adopt(alice, 0)?,
            Promise::History => {
                let page = self.put(alice, "b/x", "new", false);
                self.deliver(1)?;
                self.redeclare(bob, 1);
                self.undo(alice, page)?;
                self.deliver(1)?;
            }
            Promise::Forward => self.restart_beside_a_lagging_server()?,
            Promise::Once => {
                self.put(alice, "a/y", BAD, false);
                self.deliver(0)?;
                self.put(bob, "b/x", "new", false);
            }
            Promise::Alone | Promise::Shown | Promise::Blame => {
                self.put(alice, "a/y", BAD, false);
                self.put(bob, "b/x", "new", false);
            }
        }
        self.deliver(0)
    }

    /// A node takes a commit that it cannot record, as with a full disk. After a restart it hears the former target.
    fn restart_beside_a_lagging_server(&mut self) -> Checked {
        let state_file = self.nodes[0].dir.join("data/state.json");
        let former_state = std::fs::read(&state_file).unwrap();
        let former_target = self.nodes[0].newest.clone().unwrap();
        self.put(USERS[0], "b/x", "new", false);
        self.deliver(0)?;
        std::fs::write(&state_file, former_state).unwrap();

        let now = self.now();
        let node = &mut self.nodes[0];
        node.restart(&self.client, now, self.broken);
        let stale = (self.broken == Some(Promise::Forward)).then(|| former_target.target.clone());
        let connection = Connection { leader: Some(&self.leader), broken: self.broken, stale };
        let situation =
            Situation { newest: Some(former_target), has_waited: true, is_cut_off: false, only_restores: false };
        self.runtime.block_on(node.driver.attempt(situation, &connection, &|| now)).unwrap();
        let files = node.files();
        require(files.get("b/x").is_some_and(|text| text == "new"), Promise::Forward, || format!("w0 has {files:?}"))
    }

    /// Lets the leader give a node its target, and the node act on it.
    fn deliver(&mut self, node: usize) -> Checked {
        self.lead()?;
        self.act(node, None)
    }

    /// Commits one file to the layer `default`.
    fn put(&mut self, user: &'static str, name: &str, text: &str, confirm: bool) -> Commit {
        let names = vec![name.to_owned()];
        let commit = Commit { user, repo: 0, revision: 0, names, text: Some(text.to_owned()), is_revert: false };
        let changes = vec![change(&format!("default/{name}"), Some(text))];
        self.send(commit, self.head(0), changes, &format!("Change {name}"), confirm).unwrap();
        self.model.commits.last().unwrap().clone()
    }
}
