//! For each promise, the shortest story that relies on it.

use std::collections::BTreeMap;

use config_plan::rollback::{DOCUMENT, Documents, Rollback};
use ec_wire::report::Probation;
use ec_wire::{ChangeStatus, DiffEntry, ReportState, ServiceHealth};
use ecconfigd_replica::entry::{Cause, Head, RepoName, Stop};

use super::super::model::{Commit, require};
use super::super::node::services_toml;
use super::super::node::{self, BAD};
use super::{CONFIRM_MS, Checked, Promise, USERS, Violation, World, change, repo};

/// Seeds whose worlds have the default rings, have a policy, and have a canary with its own `a/x`. `w1` is managed in all.
const PLAIN: u64 = 0;
/// Its first node is managed.
const MANAGED: u64 = 6;
pub(super) const RINGS: u64 = 1;
const OWN_FILE: u64 = 3;

impl World {
    /// Plays the story of a promise. `broken` is the promise that is broken on purpose.
    pub(in crate::simulation) fn rely_on(promise: Promise, broken: Option<Promise>) -> Checked {
        let seed = match promise {
            Promise::AffectedNode | Promise::OwnAffectedNode => OWN_FILE,
            Promise::Stay | Promise::Pause | Promise::Bystander | Promise::Spared | Promise::Probed => RINGS,
            Promise::Hold | Promise::Canary | Promise::Stop | Promise::Blame => RINGS,
            _ => PLAIN,
        };
        let nodes = match promise {
            // No further ring keeps the rollout open, or notices the fault first.
            Promise::Revert | Promise::Confirmed => 1,
            _ if seed == PLAIN => 2,
            _ => 3,
        };
        World::new(seed, nodes, broken).play_story(promise)
    }

    /// Commits a ring that never stops, so that a node keeps a target that has failed.
    fn tolerate_failures(&mut self) -> Checked {
        let policy = vec![change(".rollout.toml", Some("[[ring]]\nmax_failed = 1000\n"))];
        let commit = Commit { user: "admin", repo: 0, revision: 0, names: Vec::new(), text: None, is_revert: false };
        self.send(commit, self.head(0), policy, "Tolerate failures", false).unwrap();
        (0..2).try_for_each(|node| self.deliver(node))
    }

    fn play_story(&mut self, promise: Promise) -> Checked {
        let [alice, bob] = USERS;
        match promise {
            Promise::Plan | Promise::Mode => drop(self.put(alice, "a/x", "new", false)),
            Promise::Secret => {
                self.put(alice, "a/x", "new", false);
                // A node keeps its way back until the last ring has passed.
                (0..4).try_for_each(|turn| self.deliver(turn % 2))?;
            }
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
            Promise::AffectedNode => {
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
                // Otherwise a disguised revert would join as a correction.
                self.pause();
                self.undo(alice, commit)?;
            }
            Promise::Stay => {
                let (_, page) = self.share_the_canary()?;
                self.pass(70_000);
                self.deliver(1)?;
                self.undo(bob, page)?;
                self.deliver(1)?;
            }
            Promise::Pause => {
                let (_, page) = self.share_the_canary()?;
                self.pause();
                self.undo(bob, page)?;
            }
            Promise::OwnAffectedNode => {
                self.put_beside_a_hidden_change();
                (0..3).try_for_each(|node| self.deliver(node))?;
                self.pass(70_000);
            }
            Promise::Bystander => {
                self.put(alice, "b/x", "new", false);
                self.deliver(0)?;
                self.pass(70_000);
                self.lead()?;
                if self.broken == Some(Promise::Bystander) {
                    self.feign_fetch(2);
                }
                self.switch(2);
                self.deliver(1)?;
            }
            Promise::Spared => {
                self.share_the_canary()?;
                self.fail_probes_of("a")?;
                self.expect(0, "b/x", Some("rotated"), promise)?;
                self.expect(0, "a/y", None, promise)?;
            }
            Promise::Good | Promise::Deadly => unreachable!("they have stories of their own"),
            Promise::Probed => self.leave_a_probe_open()?,
            Promise::Entries => self.roll_global_back()?,
            Promise::Confirmed => {
                self.put(alice, "a/y", BAD, false);
                self.put(bob, "a/x", "risky", true);
                self.deliver(0)?;
                self.confirm(bob)?;
            }
            Promise::Meant => {
                self.put(alice, "a/y", "risky", true);
                self.put(bob, "b/x", "risky too", true);
                self.deliver(0)?;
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
                self.tolerate_failures()?;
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

    /// A service stays after another team's revert. Its own revert takes it back at once, although rollouts are paused.
    pub(in crate::simulation) fn revert_what_stays() -> Checked {
        let mut world = World::new(RINGS, 3, None);
        let (rotation, page) = world.share_the_canary()?;
        world.pause();
        world.undo(USERS[1], page)?;
        (0..3).try_for_each(|node| world.deliver(node))?;
        world.expect(0, "a/y", None, Promise::Stop)?;
        world.expect(0, "b/x", Some("rotated"), Promise::Stay)?;
        world.expect(1, "b/x", None, Promise::Pause)?;

        world.restart(0);
        world.deliver(0)?;
        world.expect(0, "b/x", Some("rotated"), Promise::Stay)?;
        world.put(USERS[1], "c/x", "waits", false);
        world.undo(USERS[0], rotation)?;
        world.deliver(0)?;
        world.expect(0, "b/x", None, Promise::Stop)?;
        world.finish()
    }

    /// Replaces all stops by one that pins a service of the first node, or by none.
    fn pin(&mut self, service: &str, heads: Option<BTreeMap<RepoName, Head>>) {
        let node = self.nodes[0].name.parse().unwrap();
        let stop = heads.map(|heads| {
            let mut stop = Stop::new(Cause::Upgrade, [(repo(0), 1)].into());
            stop.pins.hold(service, &node, &heads);
            stop.pins.known.insert(node);
            stop
        });
        self.leader.set_stops(&repo(0), Vec::from_iter(stop)).unwrap();
    }

    /// A pin takes one service back, over an edit by hand, while the other service of its commits keeps them.
    pub(in crate::simulation) fn follow_a_pin(seed: u64) -> Checked {
        let mut world = World::new(seed, 1, None);
        world.put(USERS[0], "b/x", "good", false);
        world.deliver(0)?;
        let stable = world.leader.view().target_heads(&repo(0));
        world.put(USERS[0], "b/x", "bad", false);
        world.put(USERS[1], "a/y", "page", false);
        world.deliver(0)?;
        std::fs::write(world.nodes[0].dir.join("etc/b/x"), "edited\n").unwrap();

        for (pin, expected) in [(Some(stable), "good"), (None, "bad")] {
            world.pin("b", pin);
            world.deliver(0)?;
            world.expect(0, "b/x", Some(expected), Promise::Stop)?;
            world.expect(0, "a/y", Some("page"), Promise::Bystander)?;
            let report = world.nodes[0].record().report.clone().unwrap();
            require(report.state == ReportState::Healthy, Promise::Shown, || format!("{report:?}"))?;
        }
        Ok(())
    }

    /// A commit that a pin keeps from all nodes cannot be confirmed.
    pub(in crate::simulation) fn confirm_what_is_pinned() -> Checked {
        let mut world = World::new(PLAIN, 1, None);
        world.deliver(0)?;
        let stable = world.leader.view().target_heads(&repo(0));
        world.put(USERS[0], "b/x", "untried", true);
        world.lead()?;
        world.pin("b", Some(stable));
        world.deliver(0)?;
        let answer = world.leader.confirm(USERS[0]).map_err(|error| error.to_string());
        require(answer.as_ref().is_err_and(|why| why.contains("no node runs")), Promise::Confirmed, || {
            format!("{answer:?}")
        })
    }

    /// A managed node cannot plan the revisions of a pin. That service keeps its files, and is reported.
    pub(in crate::simulation) fn miss_a_pin() -> Checked {
        let mut world = World::new(MANAGED, 1, None);
        world.put(USERS[0], "b/x", "kept", false);
        world.deliver(0)?;
        // The node has only a part of a declaration, unless it is in a new group.
        let pin = [(repo(1), world.leader.view().head(&repo(1)).unwrap())].into();
        world.commit_file(USERS[0], 1, "cluster.toml", "[node.w0]\ngroups = [\"new\"]\n");
        world.commit_file(USERS[0], 0, "new/services.toml", "[service.y]\npaths = [\"y\"]\nreload = [\"true\"]\n");
        let document = services_toml(&world.nodes[0].dir) + "[service.y]\ndebounce = \"0s\"\n";
        world.commit_file(USERS[0], 0, "w0/services.toml", &document);
        require(world.head(0) == 4, Promise::Shown, || world.story.join("\n"))?;
        world.lead()?;

        world.pin("b", Some(pin));
        world.receive(0);
        world.attempt(0, None).unwrap();
        world.expect(0, "b/x", Some("kept"), Promise::Stop)?;
        let report = world.nodes[0].record().report.clone().unwrap();
        require(report.failed_service().as_deref() == Some("b"), Promise::Shown, || format!("{report:?}"))
    }

    /// A revert restarts the rollout. That changes nothing in the other service of the canary, which is still watched.
    pub(in crate::simulation) fn break_what_stays() -> Checked {
        let mut world = World::new(RINGS, 3, None);
        let (_, page) = world.share_the_canary()?;
        world.undo(USERS[1], page)?;
        world.deliver(0)?;
        world.fail_probes_of("b")?;
        world.deliver(0)?;
        world.expect(0, "b/x", None, Promise::Canary)?;
        world.finish()
    }

    /// The service that has to go back fails with its former files, and the node takes it back by itself.
    pub(in crate::simulation) fn refuse_beside_what_stays() -> Checked {
        let mut world = World::new(RINGS, 3, None);
        let (_, page) = world.share_the_canary()?;
        world.pause();
        world.undo(USERS[1], page)?;
        let dead = world.nodes[0].dir.join("dead");
        std::fs::write(&dead, "").unwrap();
        world.deliver(0)?;
        std::fs::remove_file(dead).unwrap();
        world.expect(0, "a/y", None, Promise::Revert)?;
        world.expect(0, "b/x", Some("rotated"), Promise::Stay)?;
        world.finish()
    }

    /// The canary has its own version of the changed file. The node that it has borrowed loses its power.
    pub(in crate::simulation) fn lose_the_only_affected_node() -> Checked {
        let mut world = World::new(OWN_FILE, 4, None);
        world.put(USERS[0], "a/x", "new", false);
        world.deliver(0)?;
        world.switch(1);
        world.lead()?;
        let ring = world.rollout().unwrap().rollout.rings.remove(0).nodes;
        require(ring.len() == 2, Promise::AffectedNode, || format!("the first ring has {ring:?}"))?;
        world.finish()
    }

    /// The canary gets a revert together with the next change of that service, which then fails in its hold.
    pub(in crate::simulation) fn fail_after_a_missed_stop() -> Checked {
        let mut world = World::new(RINGS, 3, None);
        let (_, page) = world.share_the_canary()?;
        world.put(USERS[1], "a/next", "deadly", false);
        world.undo(USERS[1], page)?;
        world.deliver(0)?;
        world.expect(0, "a/next", Some("deadly"), Promise::Plan)?;
        world.fail_probes_of("a")?;
        world.expect(0, "a/y", None, Promise::Stop)?;
        world.deliver(0)?;
        world.expect(0, "a/next", None, Promise::Canary)?;
        world.expect(0, "b/x", Some("rotated"), Promise::Stay)?;
        world.finish()
    }

    /// All nodes are off when a change is committed.
    pub(in crate::simulation) fn lose_all_nodes() -> Checked {
        let mut world = World::new(RINGS, 2, None);
        (0..2).for_each(|node| world.switch(node));
        world.put(USERS[0], "b/x", "new", false);
        world.lead()?;
        require(world.rollout().is_none() && world.stops().is_empty(), Promise::Bystander, || world.story.join("\n"))?;
        world.finish()?;
        world.expect(1, "b/x", Some("new"), Promise::Bystander)
    }

    /// Commits two changes of one service. The canary's own file hides the first. The leader gives an affected node to
    /// each commit, so the promise is broken by squashing them.
    fn put_beside_a_hidden_change(&mut self) {
        let [alice, bob] = USERS;
        if self.broken == Some(Promise::OwnAffectedNode) {
            let names = vec!["a/x".to_owned(), "a/y".to_owned()];
            let text = Some("for two".to_owned());
            let changes = vec![change("default/a/x", text.as_deref()), change("default/a/y", Some("for all"))];
            let commit = Commit { user: alice, repo: 0, revision: 0, names, text, is_revert: false };
            self.send(commit, self.head(0), changes, "Change a/x and a/y", false);
        } else {
            self.put(alice, "a/x", "for two", false);
            self.put(bob, "a/y", "for all", false);
        }
    }

    /// Stores a report that says that a node has fetched its target, which it has never received.
    fn feign_fetch(&mut self, index: usize) {
        let node = &self.nodes[index];
        let target = self.leader.target(&node.name.parse().unwrap()).unwrap().target;
        let mut report = node.report().unwrap();
        report.runs = std::mem::replace(&mut report.progress.repos, target.repos);
        report.progress.serial = target.serial;
        report.progress.state = ReportState::Fetched;
        self.store(index, report);
    }

    /// The canary of a ring without a hold has accepted a change, and has not probed it yet.
    fn leave_a_probe_open(&mut self) -> Checked {
        self.commit_file(USERS[0], 0, ".rollout.toml", "[[ring]]\nnodes = [\"w0\"]\n");
        self.finish()?;
        self.put(USERS[0], "b/x", "deadly", false);
        self.lead()?;
        self.receive(0);
        self.attempt(0, None).unwrap();
        self.nodes[0].acknowledged.take();
        let mut report = self.nodes[0].take_report().unwrap();
        if self.broken != Some(Promise::Probed) {
            let probation = Probation { to: report.progress.repos.clone(), ..Probation::default() };
            report.probations.insert("b".into(), probation);
        }
        self.store(0, report);
        self.leader.lead().unwrap();
        let active = self.rollout().map(|running| running.rollout.active);
        require(active == Some(1), Promise::Probed, || format!("{active:?} rings have begun"))
    }

    /// `eccfg rollback` to a revision of `global` from before `w1` had its entry, and with it the files of its group.
    fn roll_global_back(&mut self) -> Checked {
        let earlier = "[node.w0]\n".to_owned();
        let present = format!("{earlier}labels = [\"wrong\"]\n[node.w1]\ngroups = [\"blue\"]\n");
        self.commit_file(USERS[0], 0, "blue/c/x", "of the group");
        self.commit_file(USERS[0], 1, DOCUMENT, &earlier);
        self.commit_file(USERS[0], 1, DOCUMENT, &present);
        self.deliver(1)?;

        let mut enrolled = Vec::new();
        for node in self.nodes.iter().filter(|node| node.name == "w0" || self.broken != Some(Promise::Entries)) {
            let info = serde_json::json!({ "name": node.name, "subcluster": "default", "role": "client" });
            enrolled.push(serde_json::from_value(info).unwrap());
        }
        let changes = vec![DiffEntry { path: DOCUMENT.into(), status: ChangeStatus::Modified, old: None, new: None }];
        let documents = Documents { present, earlier };
        let text =
            Rollback::of_repository("global", changes, &enrolled, &documents).document.unwrap_or(documents.earlier);
        require(!text.contains("wrong"), Promise::Revert, || text.clone())?;
        self.commit_file(USERS[1], 1, DOCUMENT, &text);
        self.deliver(1)?;
        self.expect(1, "c/x", Some("of the group"), Promise::Entries)
    }

    /// Brings a commit of each team to the canary, in one rollout.
    fn share_the_canary(&mut self) -> Result<(Commit, Commit), Violation> {
        let rotation = self.put(USERS[0], "b/x", "rotated", false);
        let page = self.put(USERS[1], "a/y", "page", false);
        self.deliver(0)?;
        Ok((rotation, page))
    }

    /// The probes of one service of the canary fail for the time of one attempt.
    fn fail_probes_of(&mut self, service: &str) -> Checked {
        let reporter = &self.nodes[0].driver.effects.reporter;
        reporter.change_states(|states| states.services.get_mut(service).unwrap().state = ServiceHealth::Failing);
        self.attempt(0, None).unwrap();
        self.nodes[0].set_health(ServiceHealth::Healthy);
        self.report(0)
    }

    pub(super) fn expect(&self, index: usize, name: &str, text: Option<&str>, promise: Promise) -> Checked {
        let loaded = self.nodes[index].loaded();
        require(loaded.get(name).map(String::as_str) == text, promise, || format!("w{index} has loaded {loaded:?}"))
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
    pub(super) fn put(&mut self, user: &'static str, name: &str, text: &str, confirm: bool) -> Commit {
        let names = vec![name.to_owned()];
        let commit = Commit { user, repo: 0, revision: 0, names, text: Some(text.to_owned()), is_revert: false };
        let changes = vec![change(&format!("default/{name}"), Some(text))];
        self.send(commit, self.head(0), changes, &format!("Change {name}"), confirm).unwrap();
        self.model.commits.last().unwrap().clone()
    }
}
