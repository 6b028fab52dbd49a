//! A cluster, its users, and the events that happen to it.

mod good_commits;
mod server_faults;
mod stories;
mod teams;

use std::net::TcpListener;
use std::time::{Duration, Instant, SystemTime};

use agent_core::{Agent, Followed, GRACE, MachinePath, Now, Settings, Situation};
use ec_daemon::client::ApiClient;
use ec_wire::report::Report;
use ec_wire::spec::NodeSpec;
use ec_wire::sync::locked;
use ec_wire::{ReportState, ServiceHealth, Target, Timers, epoch};
use ecconfigd_replica::entry::{Cause, RepoName, Stop};
use ecconfigd_replica::in_process::Leader;
use repos::{Content, RepoPath, TreeChange};
use tokio::runtime::Runtime;

pub(super) use self::good_commits::Downfall;
use self::server_faults::Backup;
use super::model::{
    Commit, GROUP, Model, REPOS, Running, SECRET, accepted_plan, at, plan, remembers_lost, require, tree,
};
use super::node::{BAD, BLOCK, Connection, Node, SERVICES, client, services_toml};
use super::restores::{Answers, Vault, check_restored};
use super::rings::{Paused, check_confirmed, check_evidence, check_stay, running};
use super::services::{check_alone, check_secrets, check_shown};
use super::{Promise, Violation};
use crate::config::declarations;
use crate::effects::error::UpdaterError;
use crate::fault::crash;
use crate::install::{Selection, find_all, wanted_files};
use ec_client::trees::CommittedFiles;

const USERS: [&str; 2] = ["alice", "bob"];
const POLICY: &str = "[[ring]]\nname = \"canary\"\nnodes = [\"w0\"]\nhold = \"1m\"\n";
const SPELT: &str = "from = \"a\"";
pub(super) const TYPO: &str = "from = \"typo\"";
const NODES: usize = 4;
const CONFIRM_MS: u64 = 150_000;
/// What commits change: the repository, the path there, and the name on a node. `a/y` is a file or a directory.
const PATHS: [(usize, &str, &str); 9] = [
    (0, "default/a/x", "a/x"),
    (0, "default/a/y", "a/y"),
    (0, "default/a/y/z", "a/y/z"),
    (0, "default/b/x", "b/x"),
    (0, "default/c/x", "c/x"),
    (0, "blue/c/x", "c/x"),
    (0, "w0/a/x", "a/x"),
    (1, "a/x", "a/x"),
    (1, "b/w", "b/w"),
];

type Checked = Result<(), Violation>;

pub(super) struct World {
    random: fastrand::Rng,
    /// For the events of [`teams`].
    teams_random: fastrand::Rng,
    paused: Option<Paused>,
    broken: Option<Promise>,
    seed: u64,
    leader: Leader,
    nodes: Vec<Node>,
    model: Model,
    vault: Vault,
    /// The newest one.
    backup: Option<Backup>,
    runtime: Runtime,
    client: ApiClient,
    _listener: TcpListener,
    start: Instant,
    /// False if a node was away or has joined, or the cluster was restored, since the last moment without a rollout.
    is_calm: bool,
    pub(super) story: Vec<String>,
    dir: tempfile::TempDir,
}

fn repo(index: usize) -> RepoName {
    REPOS[index].parse().unwrap()
}

fn change(path: &str, text: Option<&str>) -> TreeChange {
    let path = RepoPath::new(path).unwrap();
    match text {
        Some(text) => TreeChange::Put { path, mode: None, content: Content::Bytes(text.to_owned().into()) },
        None => TreeChange::Delete { path },
    }
}

fn version(number: usize) -> String {
    format!("{number:016x}")
}

fn reference(version: &str) -> String {
    format!("version = \"{version}\"\nservices = [\"b\"]\ngroups = [\"all\"]\n")
}

/// Three of seven seeds have restores and lagging servers.
pub(super) fn has_server_faults(seed: u64) -> bool {
    seed % 7 >= 4
}

/// The tests of modes and affected nodes break the declarations of `agent.toml`.
fn is_managed(seed: u64, index: usize, broken: Option<Promise>) -> bool {
    (seed / 4 + index as u64) % 2 == 1 && !matches!(broken, Some(Promise::Mode | Promise::AffectedNode))
}

impl World {
    /// Odd seeds have a policy. In half of these, the canary has its own version of a file from the start.
    pub(super) fn new(seed: u64, first_nodes: usize, broken: Option<Promise>) -> World {
        // In memory a thousand updates need not wait for a disk.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let mut leader = Leader::new(&dir.path().join("server"), &[repo(1), repo(0)]).unwrap();
        let mut first = vec![change(SECRET, Some(&reference(&version(0))))];
        first.extend((seed % 2 == 1).then(|| change(".rollout.toml", Some(POLICY))));
        first.extend(SERVICES.map(|service| change(&format!("default/{service}/base"), Some("base"))));
        first.push(change("default/b/pw.j2", Some("{{ secret('pw') }}")));
        first.push(change("default/block.j2", Some(BLOCK)));
        first.extend((seed % 4 == 3).then(|| change("w0/a/x", Some("own"))));
        for index in (0..NODES).filter(|index| is_managed(seed, *index, broken)) {
            let services = services_toml(&dir.path().canonicalize().unwrap().join(format!("w{index}")));
            first.push(change(&format!("w{index}/services.toml"), Some(&services)));
        }
        leader.commit("admin", (&repo(1), 0), vec![change("motd", Some("hello"))], "First", None).unwrap();
        leader.commit("admin", (&repo(0), 0), first, "First", None).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut world = World {
            random: fastrand::Rng::with_seed(seed),
            teams_random: fastrand::Rng::with_seed(!seed),
            paused: None,
            broken,
            seed,
            leader,
            nodes: Vec::new(),
            model: Model::default(),
            vault: Vault::new(version(0)),
            backup: None,
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
            client: client(&listener),
            _listener: listener,
            start: Instant::now(),
            is_calm: true,
            story: Vec::new(),
            dir,
        };
        for index in 0..first_nodes {
            world.join();
            // A promise that is broken on purpose is noticed later.
            let _ = world.act(index, None);
        }
        if has_server_faults(seed) {
            world.back_up();
        }
        world
    }

    /// Plays one random event, and all steps of the leader that follow from it.
    pub(super) fn step(&mut self) -> Checked {
        let (user, node) = (USERS[self.random.usize(..2)], self.random.usize(..self.nodes.len()));
        let (pause_ms, fault_point) = (30_000 * self.random.u64(1..8), self.random.usize(..12));
        if teams::share_rollouts(self.seed) {
            self.step_of_teams()?;
        }
        let kinds = if has_server_faults(self.seed) { 49 } else { 44 };
        match self.random.usize(..kinds) {
            0..7 => self.commit(user),
            7..10 => self.revert(user)?,
            10..12 => self.confirm(user)?,
            12 if fault_point < 6 => self.abort(user)?,
            12 => self.retry(),
            13..15 => self.edit(node),
            15..17 => self.adopt(user, node)?,
            17..19 => self.switch(node),
            19 if self.nodes.len() < NODES => self.join(),
            19..22 => self.fail_in_hold(fault_point % 2 == 0)?,
            22..26 => self.pass(pause_ms),
            26..28 => self.act(node, Some(fault_point))?,
            28..32 => self.act(node, None)?,
            33 if has_server_faults(self.seed) => self.back_up(),
            32..34 => self.redeclare(user, node),
            34 => self.regroup(user),
            35..37 => self.rotate(user),
            37 => self.commit_to_two(user),
            44..47 => self.lose_cluster(user, node)?,
            47..49 => self.restart_beside_a_lagging_server(user, node)?,
            _ => (0..self.nodes.len()).try_for_each(|node| self.act(node, None))?,
        }
        self.lead()
    }

    /// Ends all faults. Every node must then get the newest revisions.
    pub(super) fn finish(&mut self) -> Checked {
        self.nodes.iter_mut().for_each(|node| node.is_connected = true);
        for _ in 0..40 {
            self.resume();
            self.mend();
            self.retry();
            self.leader.confirm_all().unwrap();
            for index in 0..self.nodes.len() {
                let driver = &mut self.nodes[index].driver;
                self.runtime.block_on(driver.discard_edits(None)).unwrap();
                driver.expect_installation();
                driver.tell(Agent::retry_failed);
                self.model.failed_loads.clear();
                self.act(index, None)?;
            }
            self.pass(70_000);
            self.lead()?;
            let newest = [self.head(0), self.head(1)];
            let has_newest = |node: &Node| {
                let record = node.record();
                let is_healthy = record.report.as_ref().is_some_and(|report| report.state == ReportState::Healthy);
                let files = node.files();
                let is_installed =
                    plan(&self.leader, &node.name, newest).iter().all(|(path, text)| files.get(path) == Some(text));
                is_healthy && at(&record.applied) == newest && is_installed && node.way_back().entries().is_empty()
            };
            let is_settled = self.stops().is_empty()
                && self.leader.view().rollouts.values().all(|record| record.unconfirmed.is_empty());
            if is_settled && self.nodes.iter().all(has_newest) {
                return Ok(());
            }
        }
        let mut states = format!("{:?}", self.leader.view().rollouts);
        for node in &self.nodes {
            states.push_str(&format!("\n{:?} {:?} {:?}", node.record().accepted(), node.way_back(), node.files()));
        }
        Err((Promise::Plan, format!("the nodes do not get the newest revisions: {states}")))
    }

    fn now(&self) -> Now {
        let passed = Duration::from_millis(self.leader.clock_ms);
        Now { instant: self.start + passed, wall: SystemTime::UNIX_EPOCH + passed }
    }

    fn head(&self, index: usize) -> u64 {
        self.leader.view().head(&repo(index)).unwrap().revision
    }

    fn rollout(&self) -> Option<Running> {
        Running::of(&self.leader)
    }

    fn stops(&self) -> Vec<Stop> {
        self.leader.view().rollouts.get(&repo(0)).map(|record| record.stops.clone()).unwrap_or_default()
    }

    fn tell(&mut self, event: String) {
        let line = format!("{:>5}s {event}", self.leader.clock_ms / 1000);
        if std::env::var_os("ECCLUSTER_SEED").is_some() {
            eprintln!("{line}");
        }
        self.story.push(line);
    }

    fn lead(&mut self) -> Checked {
        let connected = self.nodes.iter().filter(|node| node.is_connected);
        self.leader.heard = connected.map(|node| node.name.parse().unwrap()).collect();
        self.is_calm = (self.is_calm || self.rollout().is_none()) && self.nodes.iter().all(|node| self.is_heard(node));
        let running = self.rollout();
        let known = self.stops();
        if let Err(error) = self.leader.lead() {
            return Err((Promise::Plan, format!("{error}\n{:?}", self.leader.view().rollouts)));
        }
        let stops = self.stops();
        for stop in stops.iter().filter(|stop| known.iter().all(|other| other.pins != stop.pins)) {
            self.tell(format!("{:?} is pinned for {:?}: {}", stop.pins.subjects(), stop.revisions, stop.reason()));
        }
        let is_paused = |running: &Running| running.rollout.paused_by.is_some();
        // A pause ends with its rollout.
        if running.as_ref().is_some_and(is_paused) && !self.rollout().as_ref().is_some_and(is_paused) {
            self.paused = None;
        }
        if let Some(running) = &running {
            check_evidence(running, &stops, &self.nodes)?;
            self.check_blame(running, &stops)?;
        }
        let Some(running) = self.rollout().filter(|running| self.is_calm && running.rollout.newest() > 0) else {
            return Ok(());
        };
        self.model.check_rings(&self.leader, &running, &self.nodes)?;
        self.model.check_own_affected_nodes(&self.leader, &running, &self.nodes)
    }

    /// Whether the leader knows what a node runs.
    fn is_heard(&self, node: &Node) -> bool {
        let reported_in = node.record().report.as_ref().map(|report| epoch::of_serial(report.serial));
        node.is_connected && reported_in == Some(self.leader.view().epoch()) && !remembers_lost(&self.leader, node)
    }

    /// Checks the first stop of a rollout in which one service has failed.
    fn check_blame(&self, running: &Running, stops: &[Stop]) -> Checked {
        let has_earlier_stops = !running.stops.is_empty() || running.rollout.taken_stops().next().is_some();
        let failing: Vec<&Node> = self.nodes.iter().filter(|node| node.record().rejected.is_some()).collect();
        let ([node], [stop], false) = (failing.as_slice(), stops, has_earlier_stops || !self.is_calm) else {
            return Ok(());
        };
        let Some(failed) = node.report().and_then(|report| report.failure?.service) else { return Ok(()) };
        let mut pending = self.model.commits.iter().filter(|commit| commit.revision > running.from[commit.repo]);
        // A commit that changes several services ties them.
        if !matches!(stop.cause, Cause::Failed { .. })
            || pending.any(|commit| commit.names.len() != 1)
            || node.record().accepted().held.values().filter(|held| held.behind.is_none()).count() > 1
        {
            return Ok(());
        }
        let other = stop.pins.iter().find(|(service, ..)| *service != failed);
        require(other.is_none(), Promise::Blame, || format!("{failed} has failed, and {other:?} is pinned"))
    }

    fn pass(&mut self, ms: u64) {
        self.leader.clock_ms += ms;
    }

    fn join(&mut self) {
        let name = format!("w{}", self.nodes.len());
        self.tell(format!("{name} enrols"));
        self.leader.enrol(name.parse().unwrap(), repo(0)).unwrap();
        let dir = self.dir.path().canonicalize().unwrap().join(&name);
        self.nodes.push(Node::new(
            &name,
            dir,
            is_managed(self.seed, self.nodes.len(), self.broken),
            &self.client,
            self.now(),
            self.broken,
        ));
    }

    fn switch(&mut self, index: usize) {
        self.nodes[index].is_connected ^= true;
        self.tell(format!("w{index} is connected: {}", self.nodes[index].is_connected));
    }

    // ── users ──

    /// Sends a commit, and records it in the model unless it is refused. `base` is what it was made on.
    fn send(
        &mut self,
        mut commit: Commit,
        base: u64,
        changes: Vec<TreeChange>,
        message: &str,
        confirm: bool,
    ) -> Option<u64> {
        let before = self.head(commit.repo);
        let result = self.leader.commit(
            commit.user,
            (&repo(commit.repo), base),
            changes,
            message,
            confirm.then_some(CONFIRM_MS),
        );
        commit.revision = self.head(commit.repo);
        self.tell(format!(
            "{message}, to be confirmed: {confirm}: {commit:?}: {:?}",
            result.map_err(|error| error.to_string())
        ));
        (commit.revision > before).then(|| {
            self.model.commits.push(commit);
            before + 1
        })
    }

    fn commit(&mut self, user: &'static str) {
        let (repo, path, name) = PATHS[self.random.usize(..PATHS.len())];
        let (base, number) = (self.head(repo), self.story.len());
        let files = tree(&self.leader, repo, base);
        let text = match self.random.usize(..10) {
            0..2 if files.contains_key(path) => None,
            2 => Some(format!("{BAD}{number}")),
            _ => Some(format!("v{number}")),
        };
        let is_in_the_way =
            |other: &&String| path.starts_with(&format!("{other}/")) || other.starts_with(&format!("{path}/"));
        let replaced = files.keys().filter(is_in_the_way).map(|other| change(other, None));
        let changes = replaced.chain([change(path, text.as_deref())]).collect();
        let commit = Commit { user, repo, revision: 0, names: vec![name.to_owned()], text, is_revert: false };
        let confirm = self.random.usize(..3) == 0 && !self.seed.is_multiple_of(3);
        self.send(commit, base, changes, &format!("Change {path}"), confirm);
    }

    /// Commits one file that the model does not follow by its text.
    fn commit_file(&mut self, user: &'static str, repo: usize, path: &str, text: &str) {
        let commit = Commit { user, repo, revision: 0, names: Vec::new(), text: None, is_revert: false };
        self.send(commit, self.head(repo), vec![change(path, Some(text))], &format!("Change {path}"), false);
    }

    /// Misspells the directory of `a` on a managed node, or corrects it.
    fn redeclare(&mut self, user: &'static str, index: usize) {
        let path = format!("w{index}/services.toml");
        let Some(text) = tree(&self.leader, 0, self.head(0)).remove(&path) else { return };
        let edited = if text.contains(TYPO) { text.replace(TYPO, SPELT) } else { text.replace(SPELT, TYPO) };
        self.commit_file(user, 0, &path, &edited);
    }

    fn regroup(&mut self, user: &'static str) {
        let is_member =
            tree(&self.leader, 1, self.head(1)).get("cluster.toml").is_some_and(|text| text.contains(GROUP));
        let groups = if is_member { String::new() } else { format!("groups = [\"{GROUP}\"]\n") };
        self.commit_file(user, 1, "cluster.toml", &format!("[node.w1]\n{groups}"));
    }

    fn rotate(&mut self, user: &'static str) {
        let version = version(self.story.len());
        self.commit_file(user, 0, SECRET, &reference(&version));
        self.vault.stored.insert(version, self.leader.view().epoch());
    }

    fn commit_to_two(&mut self, user: &'static str) {
        let text = format!("v{}", self.story.len());
        let changes = ["default/a/two", "default/b/two"].map(|path| change(path, Some(&text))).into();
        let names = vec!["a/two".to_owned(), "b/two".to_owned()];
        let commit = Commit { user, repo: 0, revision: 0, names, text: Some(text), is_revert: false };
        self.send(commit, self.head(0), changes, "Change two services", false);
    }

    /// Replaces what nodes would refuse.
    fn mend(&mut self) {
        for repo in 0..REPOS.len() {
            let (base, mut files) = (self.head(repo), tree(&self.leader, repo, self.head(repo)));
            if repo == 0 {
                files.entry("default/b/x".into()).or_insert_with(|| BAD.into());
            }
            let bad = files.iter().filter(|(_, text)| text.starts_with(BAD));
            let mut changes: Vec<_> = Vec::new();
            for (path, text) in bad.chain(files.iter().filter(|(_, text)| text.contains(TYPO))) {
                let mended = if path.ends_with("services.toml") { text.replace(TYPO, SPELT) } else { "mended".into() };
                changes.push(change(path, Some(&mended)));
            }
            if !changes.is_empty() {
                let commit =
                    Commit { user: USERS[0], repo, revision: 0, names: Vec::new(), text: None, is_revert: false };
                self.send(commit, base, changes, "Mend", false);
            }
        }
    }

    /// One of the newest commits that are no reverts.
    fn recent_commit(&mut self) -> Option<Commit> {
        let recent: Vec<&Commit> = self.model.commits.iter().rev().filter(|commit| !commit.is_revert).take(2).collect();
        self.random.choice(recent).cloned()
    }

    /// `eccfg revert --commit`.
    fn revert(&mut self, user: &'static str) -> Checked {
        self.recent_commit().map_or(Ok(()), |undone| self.undo(user, undone))
    }

    fn undo(&mut self, user: &'static str, undone: Commit) -> Checked {
        let [before, after] = [1, 0].map(|back| tree(&self.leader, undone.repo, undone.revision - back));
        let deleted = after.keys().filter(|path| !before.contains_key(*path)).map(|path| change(path, None));
        let restored = before.iter().filter(|(path, text)| after.get(*path) != Some(text));
        let mut changes: Vec<_> = deleted.chain(restored.map(|(path, text)| change(path, Some(text)))).collect();
        if self.broken == Some(Promise::Stop) {
            changes.push(change(&format!("disguise{}", self.story.len()), Some("")));
        }
        let commit = Commit { user, text: None, is_revert: true, ..undone.clone() };
        let Some(revision) =
            self.send(commit, undone.revision, changes, &format!("Revert r{}", undone.revision), false)
        else {
            return Ok(());
        };
        self.lead()?;
        let goes_on = self
            .rollout()
            .is_some_and(|running| running.brings(undone.repo, undone.revision) && running.to[undone.repo] < revision);
        require(!goes_on, Promise::Stop, || format!("r{} goes on after its revert", undone.revision))
    }

    fn confirm(&mut self, user: &'static str) -> Checked {
        let acting = if self.broken == Some(Promise::Meant) { USERS[usize::from(user == USERS[0])] } else { user };
        let confirmed = self.leader.confirm(acting).unwrap_or_default();
        self.tell(format!("{user} confirms {confirmed:?}"));
        let is_confirmed = |commit: &&Commit| confirmed.get(&repo(commit.repo)) == Some(&commit.revision);
        for commit in self.model.commits.iter().filter(is_confirmed) {
            check_confirmed(&self.leader, commit, &self.nodes)?;
        }
        let is_of_another = self.model.commits.iter().filter(is_confirmed).any(|commit| commit.user != user);
        require(!is_of_another, Promise::Meant, || format!("{user} has confirmed {confirmed:?}"))
    }

    fn abort(&mut self, user: &'static str) -> Checked {
        let Some(Commit { repo: index, revision, .. }) = self.recent_commit() else { return Ok(()) };
        let aborted = self.leader.abort(user, &repo(index), Some(revision)).unwrap_or_default();
        self.tell(format!("{user} aborts {aborted:?}"));
        let is_meant = aborted.is_empty() || aborted.get(&repo(index)).is_some_and(|all| all.contains(&revision));
        require(is_meant, Promise::Meant, || format!("the abort of r{revision} pins {aborted:?}"))
    }

    fn retry(&mut self) {
        if !self.stops().is_empty() {
            self.leader.retry(&repo(0)).unwrap();
            self.tell("admin retries".to_owned());
        }
    }

    fn edit(&mut self, index: usize) {
        let node = &self.nodes[index];
        let mut installed = accepted_plan(&self.leader, node);
        installed.remove("b/pw");
        let is_quiet = node.record().pending.is_none() && node.way_back().went_back().is_empty();
        let Some(name) = self.random.choice(installed.into_keys()).filter(|name| is_quiet && node.path(name).is_file())
        else {
            return;
        };
        let text = format!("edit{}", self.story.len());
        std::fs::write(node.path(&name), &text).unwrap();
        self.model.edits.entry(node.name.clone()).or_default().push((name.clone(), text.clone()));
        self.tell(format!("{name} on w{index} becomes {text}"));
    }

    /// `eccfg adopt`, after an editor has left a file behind.
    fn adopt(&mut self, user: &'static str, index: usize) -> Checked {
        let node = &self.nodes[index];
        let (targets, base) = (node.driver.agent().plan().entries(), at(&node.driver.effects.tree.base().unwrap()));
        let has_base = base != [0, 0] && !remembers_lost(&self.leader, node);
        if !has_base || !node.driver.ledger().is_between_updates() || !node.path("a").exists() {
            return Ok(());
        }
        let leftover = node.path("a/base~");
        std::fs::write(&leftover, "leftover").unwrap();
        let spec = NodeSpec::new(&node.name, "default", declarations(node.driver.agent().plan().services(), false));
        let wanted =
            wanted_files(&CommittedFiles::open(&node.driver.effects.tree.wc).unwrap(), &spec, &targets).unwrap();
        let root = MachinePath::new(node.path("").to_string_lossy().trim_end_matches('/'));
        let known = locked(&node.driver.effects.installer).known(&[root]);
        let named = (self.broken == Some(Promise::Adopt)).then(|| leftover.display().to_string());
        let selection = Selection {
            left: Default::default(),
            known: Some(known),
            named: named.into_iter().collect(),
            layer: "default".into(),
            is_for_node: false,
        };
        let files = find_all(&targets, &wanted, &selection).unwrap().unwrap_or_default().files;
        std::fs::remove_file(leftover).unwrap();
        let (on_disk, etc) = (node.files(), node.path("").display().to_string());
        for file in files {
            let name = file.path.strip_prefix(&etc).unwrap();
            let text = on_disk.get(name).cloned().unwrap_or_default();
            let is_edit = self.model.is_edit(&self.nodes[index].name, name, &text);
            require(is_edit, Promise::Adopt, || format!("w{index} adopts {name}, which was not edited"))?;
            let (repo, path) = file.layer.strip_prefix("global/").map_or((0, file.layer.as_str()), |path| (1, path));
            let commit = Commit {
                user,
                repo,
                revision: 0,
                names: vec![name.into()],
                text: Some(text.clone()),
                is_revert: false,
            };
            if self.send(commit, base[repo], vec![change(path, Some(&text))], "Adopt", false).is_some() {
                locked(&self.nodes[index].driver.effects.installer)
                    .mark_adopted(&[MachinePath::new(&file.path)], true)
                    .unwrap();
            }
        }
        Ok(())
    }

    // ── agents ──

    /// Lets the leader give a node its target, and the node act on it.
    fn deliver(&mut self, index: usize) -> Checked {
        self.lead()?;
        self.act(index, None)
    }

    /// A node gets its target, makes an attempt, and reports. With `killed_at` it crashes at that fault point.
    fn act(&mut self, index: usize, killed_at: Option<usize>) -> Checked {
        self.receive(index);
        self.check_pause(index)?;
        let node = &mut self.nodes[index];
        let before = node.files();
        let ran = running(node);
        let was_at_rest = node.driver.ledger().is_between_updates();
        // The bytes are there already, so nothing seems to need a reload.
        if self.broken == Some(Promise::Reload) && before.values().any(|text| text.starts_with("edit")) {
            let settings = Settings { is_managed: node.is_managed, ..Settings::default() };
            node.driver.tell(|agent| agent.configure(settings));
        }
        node.driver.tell(Agent::retry_blocked);
        if self.broken == Some(Promise::Once) {
            node.driver.tell(Agent::retry_failed);
        }
        let values = (self.broken == Some(Promise::Secret)).then(|| node.dir.join("data/secrets"));
        let attempted = crash::after(killed_at.unwrap_or(usize::MAX), || self.attempt(index, None));
        if let Some(report) = self.nodes[index].acknowledged.take() {
            self.store(index, report);
        }
        let Some(attempted) = attempted else {
            self.restart(index);
            self.tell(format!("w{index} crashes"));
            return Ok(());
        };
        if let Some(values) = values.filter(|values| values.exists()) {
            std::fs::write(values.join("pw@left-behind"), "").unwrap();
        }
        // The agent finds the removal in its own copy of the history, so no answer of a server can mislead it.
        let misspells = tree(&self.leader, 0, self.head(0)).values().any(|text| text.contains(TYPO));
        if self.broken == Some(Promise::History) && misspells {
            std::fs::remove_file(self.nodes[index].path("a/base")).unwrap();
        }
        assert!(attempted.is_ok() || !self.nodes[index].is_connected, "{attempted:?}\n{}", self.story.join("\n"));
        self.report(index)?;
        let node = &self.nodes[index];
        if !node.is_connected {
            self.model.check_cut_off(node, self.leader.clock_ms)?;
        }
        self.model.check_node(&self.leader, node, &before)?;
        self.vault.check(&self.leader, node)?;
        if node.is_connected {
            check_restored(&self.leader, node)?;
            self.model.check_loads(&self.leader, node)?;
            check_secrets(&self.leader, node)?;
            check_alone(&self.leader, node)?;
            let has_failed = node.record().report.as_ref().is_none_or(|report| report.state != ReportState::Healthy);
            if was_at_rest && !has_failed && self.leader.view().epoch() == 0 {
                check_stay(&self.leader, node, ran)?;
            }
        }
        self.lead()
    }

    /// What the agent's loop does with the last target that has reached it. `stale` is that of [`Connection`].
    fn attempt(&mut self, index: usize, stale: Option<Target>) -> Result<Option<Duration>, UpdaterError> {
        let now = self.now();
        let node = &mut self.nodes[index];
        let leader = node.is_connected.then_some(&self.leader);
        let answers = Answers { leader, vault: &self.vault, broken: self.broken };
        let newest = self.runtime.block_on(node.rescue.admit(node.newest.clone(), &answers));
        let situation = Situation { newest, has_waited: true, is_cut_off: !node.is_connected, only_restores: false };
        let connection = Connection { leader, broken: self.broken, stale, acknowledged: &node.acknowledged };
        self.runtime.block_on(node.driver.attempt(situation, &connection, &|| now))
    }

    fn restart(&mut self, index: usize) {
        let now = self.now();
        let node = &mut self.nodes[index];
        node.restart(&self.client, now, self.broken);
        self.model.failed_loads.retain(|(name, _), _| *name != node.name);
    }

    fn receive(&mut self, index: usize) {
        let (received, node) = (self.now().instant, &mut self.nodes[index]);
        let assignment = self.leader.target(&node.name.parse().unwrap()).filter(|_| node.is_connected);
        let Some(mut timed) = assignment else { return };
        if self.broken == Some(Promise::Restore) && epoch::of_serial(timed.target.serial) > 0 {
            return;
        }
        self.vault.note_target(&self.leader, node);
        self.model.deadlines.retain(|(name, ..), _| *name != node.name);
        for one in &timed.timers.unconfirmed {
            let repo = usize::from(one.repo == REPOS[1]);
            let key = (node.name.clone(), repo, one.revision);
            let due_ms =
                one.remaining_ms.filter(|ms| *ms > 0).map(|ms| self.leader.clock_ms + ms + GRACE.as_secs() * 1000);
            self.model.deadlines.extend(due_ms.map(|due_ms| (key, due_ms)));
        }
        if self.broken == Some(Promise::WayBack) {
            timed.timers = Timers { unconfirmed: Vec::new(), ..timed.timers };
        }
        if self.broken == Some(Promise::Stay)
            && let Some((_, pin)) = timed.target.pins.pop_first()
        {
            timed.target = Target::new(timed.target.serial, pin, Default::default());
        }
        timed.timers.in_rings &= self.broken != Some(Promise::Hold);
        node.has_had.insert(at(timed.target.unpinned()));
        node.newest = Some(Followed { target: timed.target, timers: timed.timers, received });
    }

    fn report(&mut self, index: usize) -> Checked {
        let node = &mut self.nodes[index];
        let Some(mut report) = node.is_connected.then(|| node.take_report()).flatten() else { return Ok(()) };
        match self.broken {
            Some(Promise::Shown) => report.partial = None,
            Some(Promise::Confirmed) => {
                report.partial = None;
                report.progress.state = ReportState::Healthy;
            }
            Some(Promise::AffectedNode) => report.declarations = Default::default(),
            Some(Promise::Blame) => {
                report.partial = None;
                report.failure = report.failure.map(|failure| failure.cause.into());
            }
            _ => {}
        }
        if !matches!(self.broken, Some(Promise::Blame | Promise::Confirmed)) {
            check_shown(&self.leader, node, &report)?;
        }
        self.store(index, report);
        Ok(())
    }

    fn store(&mut self, index: usize, mut report: Report) {
        report.progress.version = ec_wire::version::of_program();
        if let Some(uptime) = &mut report.uptime {
            uptime.boot = self.nodes[index].boots.to_string();
        }
        self.leader.report(&self.nodes[index].name.parse().unwrap(), &report).unwrap();
        let progress = report.progress;
        let running = running(&self.nodes[index]);
        self.tell(format!(
            "w{index} is {:?} at {:?} and runs {running:?} {}",
            progress.state,
            at(&progress.repos),
            progress.detail
        ));
    }

    /// The services of a node die while its ring holds. Either `verify` notices it, or their probes do.
    fn fail_in_hold(&mut self, by_probes: bool) -> Checked {
        let is_holding = |node: &Node| {
            let (timed, record) = (self.leader.target(&node.name.parse().unwrap()).unwrap(), node.record());
            let report = record
                .report
                .as_ref()
                .filter(|report| report.serial == timed.target.serial && record.pending.is_none());
            let has_verified = report.is_some_and(|report| {
                report.state == ReportState::Healthy && report.steps.iter().any(|step| step.step == "verify")
            });
            let is_changed = |running: Running| {
                let counts = |service| !running.is_excused(node, service);
                // A node that has joined the last ring meanwhile is not affected.
                running.rollout.rings[0].nodes.contains(&node.name.parse().unwrap())
                    && running.rollout.subjects().on(&node.name.parse().unwrap()).all(counts)
                    && plan(&self.leader, &node.name, running.from)
                        != plan(&self.leader, &node.name, at(&record.applied))
            };
            // A rollout that a restore repeats may have ended on this node already.
            let target = at(&timed.target.repos);
            let is_new = target[0] > self.model.reused[0] || target[1] > self.model.reused[1];
            node.is_connected
                && has_verified
                && is_new
                && !remembers_lost(&self.leader, node)
                && timed.timers.hold_ms.is_some_and(|ms| ms > 0)
                && self.rollout().is_some_and(is_changed)
        };
        let Some(index) = self.nodes.iter().position(is_holding) else { return Ok(()) };
        self.act(index, None)?;
        let Some(running) = self.rollout() else { return Ok(()) };
        let node = &mut self.nodes[index];
        if by_probes {
            node.set_health(if self.broken == Some(Promise::Canary) {
                ServiceHealth::Unknown
            } else {
                ServiceHealth::Failing
            });
        } else {
            std::fs::write(node.dir.join("dead"), "").unwrap();
            node.driver.tell(Agent::expect_verification);
        }
        self.attempt(index, None).unwrap();
        let node = &self.nodes[index];
        let _ = std::fs::remove_file(node.dir.join("dead"));
        node.set_health(ServiceHealth::Healthy);
        // The node's last update may have brought a revert. The rollout does not change the service of that.
        let is_unchanged = |name: String| !running.rollout.subjects().contains(&name, &node.name.parse().unwrap());
        let blames_another = node.report().and_then(|report| report.failure?.service).is_some_and(is_unchanged);
        self.tell(format!("the services of w{index} die; their probes notice it: {by_probes}"));
        self.report(index)?;
        self.lead()?;
        let goes_on =
            !blames_another && self.rollout().is_some_and(|now| now.rollout.changes == running.rollout.changes);
        let promise = if by_probes { Promise::Canary } else { Promise::Hold };
        require(!goes_on, promise, || format!("the rollout goes on although w{index} has failed"))
    }
}
