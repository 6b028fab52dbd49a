//! For each promise, the shortest story that relies on it.

use super::super::model::{Commit, require};
use super::super::node::{self, BAD};
use super::{CONFIRM_MS, Checked, Promise, USERS, World, change};

/// Seeds whose worlds have no rings, have rings, and have a canary with its own `a/x`. `w1` is managed in all.
const PLAIN: u64 = 0;
const RINGS: u64 = 1;
const OWN_FILE: u64 = 3;

impl World {
    /// Plays the story of a promise. `broken` is the promise that is broken on purpose.
    pub(in crate::simulation) fn rely_on(promise: Promise, broken: Option<Promise>) -> Checked {
        let seed = match promise {
            Promise::Witness => OWN_FILE,
            Promise::Hold | Promise::Canary | Promise::Stop | Promise::Blame => RINGS,
            _ => PLAIN,
        };
        // Only rings need a third node.
        let nodes = if seed == PLAIN { 2 } else { 3 };
        World::new(seed, nodes, broken).play_story(promise)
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
            Promise::Restore => {
                let (name, text, _) = node::OWN_FILE;
                self.back_up();
                self.put(alice, name, "new", false);
                self.deliver(0)?;
                self.restore();
                self.deliver(0)?;
                let files = self.nodes[0].files();
                require(files.get(name).is_some_and(|found| found == text), promise, || format!("w0 has {files:?}"))?;
            }
            Promise::Rescue => self.lose_rotation()?,
            Promise::Leftover => {
                self.lose_rotation()?;
                self.deliver(0)?;
                self.rotate(bob);
            }
            Promise::Forward => self.restart_beside_a_lagging_server(alice, 0)?,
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

    /// Restores the cluster to before a rotation that has reached `w0`.
    fn lose_rotation(&mut self) -> Checked {
        self.back_up();
        self.rotate(USERS[0]);
        self.deliver(0)?;
        self.restore();
        Ok(())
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
