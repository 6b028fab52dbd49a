#![allow(clippy::unwrap_used)]
//! Rollouts on the real state, driven by random events: good and bad commits, nodes that fail, hang, die, return,
//! join or lie, new leaders, and restarts. After every event the leader takes all steps that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config_plan::gate::GateLimits;
use ec_wire::report::Report;
use ec_wire::spec::DeclaredService;
use ec_wire::{FailureCause, NodeHealth, RevisionSpec, SubclusterRollout};
use openraft::EntryPayload;
use proptest::prelude::*;
use repos::{RefName, RepoPath, TreeChange};
use tempfile::TempDir;

use super::step::Observed;
use super::*;
use crate::commit::{BatchBuilder, CommitRequest, Decision, RepoChange};
use crate::core::tests::{author, name, put};
use crate::entry::{
    Head, NodeKind, NodeName, NodeRecord, Op, Outcome, Phase, Proposal, RepoName, ReportRecord, RevertRecord, Rollout,
    RolloutRecord,
};
use crate::in_process::founding_ops;
use crate::raft::{Entry, log_id};
use crate::state::State;
use crate::verdict::evidence::{AGENT, Contacts};
use crate::verdict::testing;

/// The first ring has one node, the second two, the last all others.
const POLICY: &str = "[[ring]]\nname = \"canary\"\nnodes = [\"default0\", \"east0\"]\nhold = \"1m\"\n\
    [[ring]]\nname = \"few\"\nnodes = [\"default1\", \"default2\", \"east1\", \"east2\"]\n";
const SUBCLUSTERS: [&str; 2] = ["default", "east"];
/// The only service of each node. It reads the whole working copy, so every commit changes it.
const SERVICE: &str = "app";
/// More steps than any event can cause.
const MAX_STEPS: usize = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Habit {
    Usual,
    /// It takes its time until then.
    Slow(u64),
    /// It reports success in any case.
    Lying,
    /// Its failures name no service.
    Vague,
}

struct Node {
    subcluster: RepoName,
    habit: Habit,
    is_on: bool,
    was_ever_off: bool,
    serial: u64,
    /// The revisions that it has tried last.
    at: BTreeMap<RepoName, Head>,
    /// The revisions that it has accepted last.
    runs: BTreeMap<RepoName, Head>,
    health: NodeHealth,
}

impl Node {
    fn report(&self) -> Report {
        let mut report = match self.health {
            NodeHealth::Failed if self.habit != Habit::Vague => {
                testing::Node::healthy().failing(SERVICE, FailureCause::Change).report
            }
            health => testing::Node::of(health).report,
        };
        report.progress.serial = self.serial;
        report.progress.repos = reported(&self.at);
        report.runs = reported(&self.runs);
        let service = DeclaredService { name: SERVICE.into(), paths: vec!["**".into()], ..DeclaredService::default() };
        report.declarations.services.push(service);
        report
    }
}

fn reported(heads: &BTreeMap<RepoName, Head>) -> BTreeMap<String, ec_wire::Head> {
    heads.iter().map(|(repo, head)| (repo.to_string(), (*head).into())).collect()
}

struct World {
    dir: TempDir,
    state: Arc<State>,
    index: u64,
    clock_ms: u64,
    nodes: BTreeMap<NodeName, Node>,
    /// The new leader does not know yet which nodes are there.
    is_early: bool,
    /// Files that a node has honestly refused: no further node may get them.
    refused: BTreeSet<(RepoName, String)>,
    /// Members of DuraVIP are in other rings than those of the policy.
    has_members: bool,
    /// Entries of the log that rollouts have caused.
    entries: usize,
}

fn node(subcluster: &str, number: usize) -> NodeName {
    format!("{subcluster}{number}").parse().unwrap()
}

impl World {
    fn new() -> World {
        let dir = tempfile::tempdir().unwrap();
        let state = State::open(dir.path(), 10).unwrap();
        let (nodes, refused) = Default::default();
        let mut world = World {
            dir,
            state,
            index: 0,
            clock_ms: 0,
            nodes,
            is_early: false,
            refused,
            has_members: false,
            entries: 0,
        };
        let create = |repo: &str| Op::CreateRepo { repo: name(repo), head_ref: RefName::main() };
        let mut ops = founding_ops(&BTreeSet::new());
        ops.push(create("global"));
        ops.extend(SUBCLUSTERS.map(create));
        world.apply(ops, Vec::new());
        for subcluster in SUBCLUSTERS {
            (0..5).for_each(|number| world.join(subcluster, number));
            world.commit(&[subcluster], vec![put(".rollout.toml", POLICY)]).unwrap();
        }
        world.commit(&["global"], vec![put("motd", "hello\n")]).unwrap();
        world.finish();
        world
    }

    fn apply(&mut self, ops: Vec<Op>, attachments: Vec<bytes::Bytes>) -> Vec<Outcome> {
        self.index += 1;
        let proposal = Proposal { clock_ms: self.clock_ms, time_ms: self.clock_ms, ops, attachments };
        let entry = Entry { log_id: log_id(1, 1, self.index), payload: EntryPayload::Normal(proposal.encode()) };
        self.state.apply(&[entry]).unwrap().pop().unwrap().0
    }

    fn join(&mut self, subcluster: &str, number: usize) {
        let record = NodeRecord {
            name: node(subcluster, number),
            subcluster: name(subcluster),
            kind: NodeKind::Client,
            raft_id: None,
            address: None,
            joined_time_ms: 0,
            certificates: Vec::new(),
        };
        assert_eq!(self.apply(vec![Op::RegisterNode { record, token: None }], Vec::new()), [Outcome::Done]);
        let new = Node {
            subcluster: name(subcluster),
            habit: Habit::Usual,
            is_on: true,
            was_ever_off: false,
            serial: 0,
            at: BTreeMap::new(),
            runs: BTreeMap::new(),
            health: NodeHealth::Pending,
        };
        self.nodes.insert(node(subcluster, number), new);
        self.report(&node(subcluster, number));
    }

    /// Stores what a node says about itself now.
    fn report(&mut self, name: &NodeName) {
        let json = serde_json::to_vec(&self.nodes[name].report()).unwrap();
        let record = ReportRecord { node: name.clone(), program: AGENT.into(), json };
        assert_eq!(self.apply(vec![Op::PutReport(record)], Vec::new()), [Outcome::Done]);
    }

    /// Commits through the product's own builder, with its gate.
    fn request(&mut self, request: &CommitRequest) -> crate::error::Result<()> {
        let mut builder =
            BatchBuilder::new(self.state.clone(), GateLimits::default(), self.clock_ms, crate::actor::Actor::Server)
                .unwrap();
        if let Decision::Answered(answer) = builder.commit(request, None) {
            return answer.map(drop);
        }
        let batch = builder.finish().unwrap();
        let outcomes = self.apply(batch.ops, batch.attachments);
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Done | Outcome::Changed(_))), "{outcomes:?}");
        Ok(())
    }

    fn commit(&mut self, repos: &[&str], changes: Vec<TreeChange>) -> crate::error::Result<()> {
        let view = self.state.view();
        let change = |repo: &&str| {
            let base = RevisionSpec::Number(view.head(&name(repo)).unwrap().revision);
            (name(repo), RepoChange { base, changes: changes.clone() })
        };
        let repos = repos.iter().map(change).collect();
        let message = format!("change {}", self.index);
        self.request(&CommitRequest::new(author(), message, repos))?;
        self.lead();
        Ok(())
    }

    /// Commits a file that is reverted unless it is confirmed within two minutes.
    fn commit_until_confirmed(&mut self, repo: &str, text: &str) {
        let op = announce(&self.state.view(), &author(), text, 120_000);
        self.apply(vec![op], Vec::new());
        let base = RevisionSpec::Number(self.state.view().head(&name(repo)).unwrap().revision);
        let repos = [(name(repo), RepoChange { base, changes: vec![put("f", text)] })].into();
        let request =
            CommitRequest { idempotency_key: Some(text.into()), ..CommitRequest::new(author(), "m".into(), repos) };
        self.request(&request).unwrap();
        self.lead();
    }

    /// What confirms the commit that waits in a repository.
    fn confirmation(&self, repo: &str) -> (Op, Confirmed) {
        let view = self.state.view();
        confirm(&view, meant(&view, "joe", |other| *other == name(repo)).unwrap().unwrap()).unwrap()
    }

    fn observed(&self) -> Observed {
        let observed = observe(&self.state, &self.state.view(), || self.contacts()).unwrap();
        Observed { clock_ms: self.clock_ms, ..observed }
    }

    fn contacts(&self) -> Contacts {
        let uncertain = self.is_early.then(|| "the servers have just started".to_owned());
        let mut contacts = Contacts { uncertain, ..Contacts::default() };
        for (name, node) in &self.nodes {
            if node.is_on {
                contacts.ago.insert(name.clone(), Duration::ZERO);
            } else if !self.is_early {
                contacts.ago.insert(name.clone(), Duration::from_secs(31));
            }
        }
        contacts
    }

    /// Takes all steps that are due.
    fn lead(&mut self) {
        for _ in 0..MAX_STEPS {
            match next(&self.state, &self.state.view(), &self.observed()).unwrap() {
                None => return self.check(),
                Some(Work::Propose(ops)) => {
                    self.entries += 1;
                    let outcomes = self.apply(ops, Vec::new());
                    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
                }
                Some(Work::Probe(..)) => panic!("these nodes have no probes"),
                Some(Work::Commit(request)) => {
                    self.entries += 1;
                    self.request(&request).unwrap();
                }
            }
        }
        panic!("the leader's decisions do not converge: {:#?}", self.state.view().rollouts);
    }

    fn rollout(&self, subcluster: &str) -> Option<Rollout> {
        self.state.view().rollouts.get(&name(subcluster)).and_then(|record: &Arc<RolloutRecord>| record.newest.clone())
    }

    /// The state of a revision in its own subcluster.
    fn stage(&self, repo: &str, revision: u64) -> SubclusterRollout {
        stages(&self.state, &self.state.view(), &name(repo), revision).unwrap().remove(&name(repo)).unwrap()
    }

    fn check(&self) {
        let view = self.state.view();
        for (name, record) in view.rollouts.iter() {
            let Some(rollout) = record.newest.as_ref().filter(|rollout| rollout.is_running()) else { continue };
            let usual = &view.targets[name].record;
            assert!(rollout.target.serial > usual.serial && rollout.from == usual.repos, "{rollout:#?}");
        }
    }

    /// The files that nodes refuse, with their repositories.
    fn bad_files(&self, at: &BTreeMap<RepoName, Head>) -> BTreeSet<(RepoName, String)> {
        let view = self.state.view();
        let mut bad = BTreeSet::new();
        for (repo, head) in at {
            let reader = view.repos[repo].store.reader().unwrap();
            let files = reader.list(reader.tree_of(head.commit).unwrap(), None, true).unwrap();
            let files = files.iter().filter(|file| file.mode.is_file());
            let refused = files.filter(|file| reader.blob(file.id, 99999).unwrap() == b"bad\n");
            bad.extend(refused.map(|file| (repo.clone(), file.path.to_string())));
        }
        bad
    }

    /// Those that a rollout brings.
    fn new_bad_files(&self, rollout: &Rollout) -> BTreeSet<(RepoName, String)> {
        &self.bad_files(&rollout.target.repos) - &self.bad_files(&rollout.from)
    }

    /// A node looks for its target, and works on it.
    fn act(&mut self, name: &NodeName) {
        let view = self.state.view();
        let subcluster = self.nodes[name].subcluster.clone();
        let targets = view.targets_of(&subcluster).unwrap();
        let target = targets.of(name).record.clone();
        let known = &self.nodes[name];
        if !known.is_on || target.repos.is_empty() {
            return;
        }
        assert!(target.serial >= known.serial, "the serial of {name} falls");
        if target.serial == known.serial && known.health != NodeHealth::Pending {
            return;
        }
        if target.repos != known.at {
            self.check_delivery(name, &subcluster, &target.repos);
        }
        let is_bad = !self.bad_files(&target.repos).is_empty();
        let clock_ms = self.clock_ms;
        let node = self.nodes.get_mut(name).unwrap();
        (node.serial, node.at) = (target.serial, target.repos.clone());
        node.health = match node.habit {
            Habit::Slow(until) if clock_ms < until => NodeHealth::Pending,
            Habit::Lying => NodeHealth::Healthy,
            _ if is_bad => NodeHealth::Failed,
            _ => NodeHealth::Healthy,
        };
        if node.health == NodeHealth::Healthy {
            node.runs = target.repos.clone();
        }
        if node.health == NodeHealth::Failed
            && let Some(rollout) = self.rollout(subcluster.as_str())
            && rollout.is_running()
            && rollout.target == target
            && !rollout.rings.iter().any(|ring| ring.failing.contains(name))
        {
            let refused = self.new_bad_files(&rollout);
            self.refused.extend(refused);
        }
        self.report(name);
        self.lead();
    }

    /// No node gets a revision that its ring has not reached: the nodes of earlier rings have said yes, or were off.
    /// A ring borrows a node only in place of its own, so these count as earlier than the borrowed one.
    fn check_delivery(&self, name: &NodeName, subcluster: &RepoName, repos: &BTreeMap<RepoName, Head>) {
        let ring = |name: &NodeName| match name.as_str().strip_prefix(subcluster.as_str()) {
            Some("0") => 0,
            Some("1" | "2") => 1,
            _ => 2,
        };
        let Some(rollout) = self.rollout(subcluster.as_str()) else { return };
        if !rollout.is_running() || rollout.target.repos != *repos {
            return;
        }
        let again = &self.new_bad_files(&rollout) & &self.refused;
        assert!(again.is_empty(), "{name} gets files that another node has refused: {again:?}");
        let view = self.state.view();
        let joined = &view.affected_nodes[subcluster].joined;
        let earlier_rings = match joined.iter().rfind(|joined| joined.node == *name) {
            Some(joined) if joined.ring == "canary" => 1,
            Some(_) => 2,
            None => ring(name),
        };
        for (other, node) in self.nodes.iter().filter(|(_, node)| node.subcluster == *subcluster) {
            let was_away = rollout.rings.iter().any(|ring| ring.absent.contains(other) || ring.failing.contains(other));
            if !self.has_members && ring(other) < earlier_rings && node.is_on && !was_away {
                assert_eq!((&node.at, node.health), (repos, NodeHealth::Healthy), "{name} comes before {other}");
            }
        }
    }

    fn restart(&mut self) {
        self.state.checkpoint().unwrap();
        let before = self.state.view().rollouts.clone();
        // The database's file can be opened once.
        let placeholder = tempfile::tempdir().unwrap();
        self.state = State::open(placeholder.path(), 10).unwrap();
        self.state = State::open(self.dir.path(), 10).unwrap();
        assert_eq!(self.state.view().rollouts, before);
    }

    /// Lets time pass until everything has ended.
    fn finish(&mut self) {
        for round in 0.. {
            let names: Vec<NodeName> = self.nodes.keys().cloned().collect();
            names.iter().for_each(|name| self.act(name));
            self.clock_ms += 61_000;
            self.is_early = false;
            self.resume_after_silence();
            self.lead();
            let view = self.state.view();
            let has_ended = |name: &RepoName| {
                self.rollout(name.as_str()).is_none_or(|rollout| !rollout.is_running())
                    && view.targets[name].record.repos == view.target_heads(name)
            };
            if view.reverts.is_empty() && view.targets.keys().all(has_ended) {
                return names.iter().for_each(|name| self.act(name));
            }
            // Each rollout may wait for slow nodes in each of its rings, and four may wait for each other.
            assert!(round < 150, "a rollout does not end: {:#?} {:#?}", view.rollouts, view.reverts);
        }
    }

    /// The operator ends the pauses that silent nodes have caused.
    fn resume_after_silence(&mut self) {
        for (subcluster, pause) in pauses(&self.state.view()) {
            if !pause.silent.is_empty() {
                assert!(pause.silent.iter().all(|name| self.nodes[name].was_ever_off), "{:?}", pause.silent);
                self.apply(resume(&self.state.view(), &subcluster), Vec::new());
            }
        }
    }

    fn text(&self, repo: &str, path: &str) -> Option<String> {
        let view = self.state.view();
        let reader = view.repos[&name(repo)].store.reader().unwrap();
        let file = reader.read(view.head(&name(repo)).unwrap().commit, &RepoPath::new(path).unwrap(), 99999).unwrap();
        file.map(|file| String::from_utf8(file.data).unwrap())
    }
}

#[derive(Debug, Clone)]
enum Event {
    /// To a repository, or two at once: each commit has a file of its own.
    Commit {
        repos: &'static [&'static str],
        is_bad: bool,
    },
    Act(usize),
    Pass(u64),
    Switch(usize),
    Habit(usize, bool),
    Join(usize),
    Elect,
    Restart,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let repos = prop_oneof![
        3 => Just(&["default"][..]),
        1 => Just(&["east"][..]),
        2 => Just(&["global"][..]),
        1 => Just(&["default", "global"][..]),
    ];
    let event = prop_oneof![
        3 => (repos, prop::bool::weighted(0.3)).prop_map(|(repos, is_bad)| Event::Commit { repos, is_bad }),
        12 => (0..10usize).prop_map(Event::Act),
        3 => (1..90u64).prop_map(|seconds| Event::Pass(seconds * 1000)),
        1 => (0..10usize).prop_map(Event::Switch),
        1 => (0..10usize, any::<bool>()).prop_map(|(node, lies)| Event::Habit(node, lies)),
        1 => (0..2usize).prop_map(Event::Join),
        1 => Just(Event::Elect),
        1 => Just(Event::Restart),
    ];
    proptest::collection::vec(event, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 200, ..ProptestConfig::with_cases(24) })]
    #[test]
    fn rollouts_end_and_spare_other_nodes(events in events()) {
        let mut world = World::new();
        for (number, event) in events.into_iter().enumerate() {
            let names: Vec<NodeName> = world.nodes.keys().cloned().collect();
            match event {
                Event::Commit { repos, is_bad } => {
                    let text = if is_bad { "bad\n".to_owned() } else { format!("good {number}\n") };
                    world.commit(repos, vec![put(&format!("files/{number}"), &text)]).unwrap();
                }
                Event::Act(at) => world.act(&names[at]),
                Event::Pass(ms) => {
                    world.clock_ms += ms;
                    world.is_early = false;
                }
                Event::Switch(at) => {
                    let node = world.nodes.get_mut(&names[at]).unwrap();
                    node.is_on = !node.is_on;
                    node.was_ever_off = true;
                }
                Event::Habit(at, lies) => {
                    let until = world.clock_ms + 400_000;
                    world.nodes.get_mut(&names[at]).unwrap().habit = if lies { Habit::Lying } else { Habit::Slow(until) };
                }
                Event::Join(at) => world.join(SUBCLUSTERS[at], names.len()),
                Event::Elect => world.is_early = true,
                Event::Restart => world.restart(),
            }
            world.lead();
        }
        world.finish();
        let view = world.state.view();
        for (name, node) in world.nodes.iter().filter(|(_, node)| node.is_on) {
            prop_assert_eq!(&node.at, &view.target_heads(&node.subcluster), "{}", name);
        }
    }
}

/// What a rollout in three rings with a hold costs, and which nodes have the revision in between.
#[test]
fn rollout_takes_few_entries() {
    let mut world = World::new();
    let before = world.entries;
    world.commit(&["default"], vec![put("f", "good\n")]).unwrap();
    let reached = |world: &World| {
        let view = world.state.view();
        let targets = view.targets_of(&name("default")).unwrap();
        let newest = view.head(&name("default"));
        let has_it = |number: &usize| {
            targets.of(&node("default", *number)).record.repos.get(&name("default")).copied() == newest
        };
        (0..5).filter(has_it).collect::<Vec<_>>()
    };
    assert_eq!(reached(&world), [0]);
    world.join("default", 9);
    world.act(&node("default", 0));
    assert_eq!(reached(&world), [0], "the canary stays healthy for a minute first");
    world.clock_ms += 60_000;
    world.lead();
    assert_eq!(reached(&world), [0, 1, 2]);
    world.act(&node("default", 1));
    world.act(&node("default", 2));
    assert_eq!(reached(&world), [0, 1, 2, 3, 4]);
    world.finish();
    assert_eq!(world.rollout("default").unwrap().phase, Phase::Done);
    assert!(world.entries - before <= 6, "{} entries", world.entries - before);
}

#[test]
fn failure_reverts_only_its_own_change() {
    let mut world = World::new();
    world.commit(&["default"], vec![put("bad", "bad\n"), put("motd", "new\n")]).unwrap();
    // It waits for the first one.
    world.commit(&["default"], vec![put("good", "good\n")]).unwrap();
    let (before, canary) = (world.nodes[&node("default", 0)].at.clone(), node("default", 0));
    world.act(&canary);
    assert_eq!(world.text("default", "bad"), None);
    assert_eq!(world.text("default", "good").unwrap(), "good\n");
    let rollout = world.rollout("default").unwrap();
    assert!(rollout.is_running() && rollout.from == before, "the next one has begun: {rollout:#?}");
    let reverted = world.stage("default", 2);
    assert!(reverted.reason.unwrap().contains("canary: default0"));
    assert_eq!((reverted.state, reverted.rings), (ec_wire::RolloutStage::Reverted, Vec::new()));
    let log = world.state.revision(&name("default"), 4).unwrap().unwrap();
    assert!(
        log.message.contains("Revert revision 2 of default") && log.message.contains("default0"),
        "{}",
        log.message
    );
    world.finish();
    assert_eq!(world.nodes[&canary].health, NodeHealth::Healthy);
}

#[test]
fn failure_in_one_subcluster_stops_global_in_all() {
    let mut world = World::new();
    world.commit(&["global"], vec![put("f", "bad\n")]).unwrap();
    let running = |world: &World| SUBCLUSTERS.map(|name| world.rollout(name).unwrap().is_running());
    assert_eq!(running(&world), [true, true]);
    world.act(&node("east", 0));
    assert_eq!((running(&world), world.text("global", "f")), ([false, false], None));
    let why = |name| match world.rollout(name).unwrap().phase {
        Phase::Stopped { why } => why,
        other => panic!("{other:?}"),
    };
    assert!(why("east").starts_with("ring canary: east0") && why("default").starts_with("east: "));
}

#[test]
fn commit_to_several_repositories_is_reverted_as_a_whole() {
    let mut world = World::new();
    world.commit(&["default"], vec![put("f", "good\n")]).unwrap();
    world.commit(&["default", "global"], vec![put("g", "bad\n")]).unwrap();
    world.commit(&["default"], vec![put("h", "good\n")]).unwrap();
    world.act(&node("east", 0));
    let texts = |world: &World| [("default", "g"), ("global", "g")].map(|(repo, path)| world.text(repo, path));
    assert_eq!(texts(&world), [None, None], "also where it still waits");
    let rollout = world.rollout("default").unwrap();
    assert!(rollout.is_running() && !rollout.brings(&name("default"), 3), "{rollout:#?}");
    world.finish();
    assert!(world.text("default", "f").is_some() && world.text("default", "h").is_some());
}

#[test]
fn equal_commits_are_reverted_apart() {
    let mut world = World::new();
    for (repo, text) in [("default", "bad\n"), ("global", "good\n")] {
        let base = RevisionSpec::Number(world.state.view().head(&name(repo)).unwrap().revision);
        let repos = [(name(repo), RepoChange { base, changes: vec![put("f", text)] })].into();
        let request = CommitRequest::new(author(), "same".into(), repos);
        world.request(&request).unwrap();
        world.lead();
    }
    world.act(&node("default", 0));
    assert_eq!([world.text("default", "f"), world.text("global", "f")], [None, Some("good\n".into())]);
}

#[test]
fn conflicting_revert_waits_for_an_operator() {
    let mut world = World::new();
    // If it named the service, the next commit would count as a correction, and no revert would be owed.
    world.nodes.get_mut(&node("default", 0)).unwrap().habit = Habit::Vague;
    world.commit(&["default"], vec![put("f", "bad\n")]).unwrap();
    // Without the pause, the next commit would join as a correction.
    world.apply(pause(&world.state.view(), &name("default"), "joe"), Vec::new());
    world.commit(&["default"], vec![put("f", "worse\n")]).unwrap();
    let before = world.nodes[&node("default", 3)].at.clone();
    world.act(&node("default", 0));
    let stopped = world.stage("default", 2);
    let reason = stopped.reason.unwrap();
    assert!(reason.starts_with("r2 of default cannot be reverted: later commits have changed f. "), "{reason}");
    assert_eq!(stopped.state, ec_wire::RolloutStage::Stopped);
    let later = world.stage("default", 3);
    assert!(later.state == ec_wire::RolloutStage::Waiting && later.blocked, "{later:?}");
    world.act(&node("default", 0));
    assert_eq!(world.nodes[&node("default", 0)].at, before);
    world.commit(&["default"], vec![put("f", "good\n")]).unwrap();
    assert!(!world.rollout("default").unwrap().is_running());
    let view = world.state.view();
    assert_eq!(kept_by_resume(&world.state, &view, &name("default")).unwrap(), [(name("default"), 2)]);
    world.apply(resume(&view, &name("default")), Vec::new());
    world.lead();
    assert!(world.rollout("default").unwrap().is_running());
    world.finish();
    assert_eq!(world.text("default", "f").unwrap(), "good\n");
}

#[test]
fn operators_pause_promote_and_abort() {
    let mut world = World::new();
    world.commit(&["default"], vec![put("f", "new\n")]).unwrap();
    let repo = name("default");
    let command = |world: &mut World, ops: Vec<Op>| {
        assert!(!ops.is_empty());
        world.apply(ops, Vec::new());
        world.lead();
    };
    let active = |world: &World| world.rollout("default").unwrap().active;
    let ops = pause(&world.state.view(), &repo, "joe");
    command(&mut world, ops);
    world.act(&node("default", 0));
    world.clock_ms += 600_000;
    world.lead();
    assert_eq!(active(&world), 1);
    let ops = promote(&world.state.view(), &repo, "joe").unwrap();
    command(&mut world, ops);
    assert_eq!(active(&world), 2, "one ring further, without its health");
    let ops = abort(&world.state, &world.state.view(), &repo, None, "joe").unwrap().0;
    command(&mut world, ops);
    assert_eq!((world.text("default", "f"), world.rollout("default").unwrap().is_running()), (None, false));
    assert!(pause(&world.state.view(), &repo, "joe").is_empty());
}

#[test]
fn several_silent_nodes_pause_the_rollout_once() {
    let mut world = World::new();
    let switch_off = |world: &mut World, number| {
        world.nodes.get_mut(&node("default", number)).unwrap().is_on = false;
        world.lead();
        pauses(&world.state.view()).remove(&name("default")).map(|pause| pause.silent)
    };
    switch_off(&mut world, 2);
    world.commit(&["default"], vec![put("gateway", "new\n")]).unwrap();
    assert_eq!(switch_off(&mut world, 3), None, "the other one was off before");
    assert_eq!(switch_off(&mut world, 4), Some(vec![node("default", 3), node("default", 4)]));
    assert_eq!(world.stage("default", 2).reason.unwrap(), "the silence of default3, default4 has paused it");

    world.apply(resume(&world.state.view(), &name("default")), Vec::new());
    world.finish();
    assert_eq!(world.text("default", "gateway").unwrap(), "new\n");
}

#[test]
fn no_rollout_stops_without_its_revert() {
    let mut world = World::new();
    world.commit(&["default"], vec![put("f", "bad\n")]).unwrap();
    let view = world.state.view();
    let stop = abort(&world.state, &view, &name("default"), None, "joe").unwrap().0;
    assert_eq!(world.apply(vec![announce(&view, &author(), "key", 1000)], Vec::new()), [Outcome::Done]);
    let outcomes = world.apply(stop, Vec::new());
    let is_refused = |outcome: &Outcome| matches!(outcome, Outcome::Refused(_));
    assert!(outcomes.len() == 2 && outcomes.iter().all(is_refused), "{outcomes:?}");
    assert!(world.rollout("default").unwrap().is_running());
}

#[test]
fn ring_begins_only_with_the_time_for_its_confirmation() {
    let mut world = World::new();
    world.commit_until_confirmed("default", "one");
    world.act(&node("default", 0));
    world.clock_ms += 61_000;
    let step = next(&world.state, &world.state.view(), &world.observed()).unwrap();
    let Some(Work::Propose(ops)) = step else { panic!("the next ring is due") };
    assert_eq!(ops.len(), 2);
    let other = announce(&world.state.view(), &author(), "other", 1000);
    assert_eq!(world.apply(vec![other], Vec::new()), [Outcome::Done]);
    assert!(!world.apply(ops, Vec::new()).contains(&Outcome::Done));
    assert_eq!(world.rollout("default").unwrap().active, 1);
}

/// As when the other nodes got it without a ring of their own.
#[test]
fn early_confirmation_does_not_stop_the_last_ring() {
    let mut world = World::new();
    world.commit_until_confirmed("default", "one");
    world.act(&node("default", 0));
    world.clock_ms += 61_000;
    world.lead();
    world.act(&node("default", 1));
    world.act(&node("default", 2));
    let mut record = (*world.state.view().reverts).clone();
    let expected = record.version;
    record.version += 1;
    record.confirmations[0].deadline_clock_ms = None;
    assert_eq!(world.apply(vec![Op::SetReverts { expected, record }], Vec::new()), [Outcome::Done]);
    world.finish();
    assert_eq!(world.text("default", "f"), None, "it was not confirmed in the last ring");
}

/// The time begins anew with each ring, and runs on under new leaders and over restarts.
#[test]
fn unconfirmed_commit_is_reverted() {
    let mut world = World::new();
    world.commit_until_confirmed("default", "one");
    let refused = world.commit(&["default"], vec![put("f", "two")]).unwrap_err();
    assert!(format!("{refused:?}").contains("eccfg confirm 2"), "{refused:?}");
    world.commit(&["default"], vec![put("g", "other")]).unwrap();
    world.act(&node("default", 0));
    world.clock_ms += 100_000;
    world.restart();
    world.lead();
    world.act(&node("default", 1));
    world.act(&node("default", 2));
    let (op, confirmed) = world.confirmation("default");
    assert_eq!((confirmed.to_come.len(), confirmed.revisions[&name("default")]), (0, 2));
    let has_f = |world: &World| world.text("default", "f").is_some();
    world.clock_ms += 119_000;
    world.lead();
    assert!(has_f(&world), "the last ring has begun less than two minutes ago");
    world.clock_ms += 2_000;
    world.lead();
    assert!(!has_f(&world), "not confirmed in time");
    assert!(world.apply(vec![op], Vec::new()) != [Outcome::Done], "it is too late");
    world.finish();
    assert_eq!(world.text("default", "g").unwrap(), "other");

    world.commit_until_confirmed("default", "three");
    let (op, confirmed) = world.confirmation("default");
    assert_eq!(confirmed.to_come, [name("default")], "it counts once the last ring has it");
    world.apply(vec![op], Vec::new());
    world.clock_ms += 500_000;
    world.act(&node("default", 0));
    world.clock_ms += 61_000;
    world.lead();
    world.act(&node("default", 1));
    world.act(&node("default", 2));
    let (op, confirmed) = world.confirmation("default");
    assert!(confirmed.to_come.is_empty());
    world.apply(vec![op], Vec::new());
    world.finish();
    assert!(has_f(&world));
}

/// The frozen subcluster asks again once it has the revision.
#[test]
fn confirmed_rollout_does_not_wait_for_frozen_subclusters() {
    let mut world = World::new();
    world.apply(vec![Op::Freeze { repo: name("east"), frozen: true }], Vec::new());
    world.commit_until_confirmed("global", "one");
    let pass_rings = |world: &mut World, subcluster: &str| {
        for ring in [0..1, 1..3] {
            ring.for_each(|number| world.act(&node(subcluster, number)));
            world.clock_ms += 61_000;
            world.lead();
        }
    };
    let confirm = |world: &mut World| {
        let (op, confirmed) = world.confirmation("global");
        assert_eq!(world.apply(vec![op], Vec::new()), [Outcome::Done]);
        confirmed.to_come
    };
    pass_rings(&mut world, "default");
    (3..5).for_each(|number| world.act(&node("default", number)));
    assert!(world.rollout("default").unwrap().is_running());
    assert_eq!(confirm(&mut world), [name("east")]);
    world.lead();
    assert_eq!(world.rollout("default").unwrap().phase, Phase::Done);
    world.commit(&["default"], vec![put("g", "next")]).unwrap();
    assert!(world.rollout("default").unwrap().is_running(), "the next one does not wait");

    world.apply(vec![Op::Freeze { repo: name("east"), frozen: false }], Vec::new());
    world.lead();
    pass_rings(&mut world, "east");
    assert!(world.text("global", "f").is_some());
    world.finish();
    assert_eq!(world.text("global", "f"), None, "not confirmed in the last ring of east");
}

#[test]
fn rollout_names_an_awaited_confirmation_of_global() {
    let mut world = World::new();
    world.commit(&["default"], vec![put("first", "good\n")]).unwrap();
    // These two wait, and form the next rollout.
    world.commit(&["default"], vec![put("second", "good\n")]).unwrap();
    world.apply(vec![Op::Freeze { repo: name("east"), frozen: true }], Vec::new());
    world.commit_until_confirmed("global", "one");
    for _ in 0..5 {
        let ops = promote(&world.state.view(), &name("default"), "joe").unwrap();
        world.apply(ops, Vec::new());
        world.lead();
    }
    let reason = world.stage("default", 3).reason.unwrap();
    assert!(reason.starts_with("its end waits for the confirmation of r2 of global by "), "{reason}");
}

#[test]
fn policy_counts_from_the_next_commit_on() {
    let mut world = World::new();
    let delivered = |world: &World| {
        let view = world.state.view();
        view.targets[&name("default")].record.repos == view.target_heads(&name("default"))
    };
    let delete = TreeChange::Delete { path: RepoPath::new(".rollout.toml").unwrap() };
    world.commit(&["default"], vec![delete]).unwrap();
    assert!(!delivered(&world), "the old policy still counts");
    world.finish();
    world.commit(&["default"], vec![put("f", "1")]).unwrap();
    assert!(delivered(&world) && world.rollout("default").is_none());
    world.commit(&["default"], vec![put(".rollout.toml", POLICY)]).unwrap();
    assert!(delivered(&world));
    world.commit(&["default"], vec![put("f", "2")]).unwrap();
    assert!(!delivered(&world) && world.rollout("default").unwrap().is_running());
}

#[test]
fn members_of_duravip_get_their_document_together() {
    let mut world = World { has_members: true, ..World::new() };
    let cluster = "[node.default0]\n[node.default1]\n[node.default4]\n[node.default3]\nduravip = false\n";
    world.commit(&["global"], vec![put("cluster.toml", cluster)]).unwrap();
    assert_eq!(world.rollout("default").unwrap().rings[0].nodes, [node("default", 0)], "DuraVIP is not in use");
    world.finish();
    let document = "mature = \"5s\"\n";
    let documents = vec![put("default/duravip.toml", document), put("edge/duravip.toml", document)];
    world.commit(&["default"], documents).unwrap();
    let first = world.rollout("default").unwrap();
    // The canary is a member, so the first ring borrows the only other node of the second.
    let named: Vec<&[NodeName]> = first.rings.iter().map(|ring| ring.nodes.as_slice()).collect();
    assert_eq!(named, [&[node("default", 2)][..], &[], &[]]);
    world.finish();

    for (entry, is_together) in [("groups = ['web']", false), ("groups = ['edge']", true), ("witness = true", true)] {
        let changed = cluster.replace("[node.default4]\n", &format!("[node.default4]\n{entry}\n"));
        world.commit(&["global"], vec![put("cluster.toml", &changed)]).unwrap();
        assert_eq!(world.rollout("default").unwrap().rings == first.rings, is_together, "{entry}");
        world.finish();
    }
    world.commit(&["default"], vec![put("default/other", "x")]).unwrap();
    assert_eq!(world.rollout("default").unwrap().rings[0].nodes, [node("default", 0)]);
}

#[test]
fn frozen_nodes_are_not_late() {
    let mut world = World::new();
    world.commit(&["default"], vec![put("f", "good\n")]).unwrap();
    for frozen in [true, false] {
        world.apply(vec![Op::Freeze { repo: name("default"), frozen }], Vec::new());
        world.lead();
        world.clock_ms += 599_000;
        world.lead();
    }
    assert!(world.rollout("default").unwrap().is_running());
    world.finish();
    assert!(world.text("default", "f").is_some());
}

#[test]
fn revert_also_stops_frozen_rollouts() {
    let mut world = World::new();
    world.commit(&["global"], vec![put("f", "good\n")]).unwrap();
    world.apply(vec![Op::Freeze { repo: name("default"), frozen: true }], Vec::new());
    let mut record = (*world.state.view().reverts).clone();
    let (expected, ranges) = (record.version, BTreeMap::from([(name("global"), (1, 2))]));
    record.version += 1;
    record.reverts.push(RevertRecord { ranges, why: "It was not confirmed.".into(), obstacle: None });
    assert_eq!(world.apply(vec![Op::SetReverts { expected, record }], Vec::new()), [Outcome::Done]);
    world.lead();
    assert_eq!(world.text("global", "f"), None);
    assert_eq!(SUBCLUSTERS.map(|name| world.rollout(name).unwrap().is_running()), [false, false]);
}
