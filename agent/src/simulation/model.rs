//! What should be on each node, said as simply as possible, and the checks against it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;

use agent_core::Heads;
use config_documents::Files as _;
use ec_wire::ReportState;
use ecconfigd_replica::entry::{RepoName, Rollout, Stop};
use ecconfigd_replica::in_process::Leader;
use ecconfigd_replica::tree_files::TreeFiles;
use repos::Oid;

use super::node::{EDITED, Files, Node, OWN_FILE, SERVICES, value_of};
use super::{Promise, Violation};

/// Revision numbers: of `default`, and of `global`.
pub(super) type At = [u64; 2];
pub(super) const REPOS: [&str; 2] = ["default", "global"];
/// The file that has the version of the only secret, in the repository `default`.
pub(super) const SECRET: &str = ".secrets/pw.ref.toml";
/// The only group. `w1` joins and leaves it.
pub(super) const GROUP: &str = "blue";

/// A commit of a user.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    pub(super) user: &'static str,
    /// An index of [`REPOS`].
    pub(super) repo: usize,
    pub(super) revision: u64,
    /// On a node, such as `a/x`.
    pub(super) names: Vec<String>,
    /// What it writes. No two commits write the same.
    pub(super) text: Option<String>,
    pub(super) is_revert: bool,
}

#[derive(Default)]
pub(super) struct Model {
    /// Those that the servers have.
    pub(super) commits: Vec<Commit>,
    /// What the commits wrote that restores have lost.
    lost_texts: BTreeSet<String>,
    /// The highest revisions before any restore. A node may have had these numbers before the servers gave them to it.
    pub(super) reused: At,
    /// By node: every edit that was made there, as path and text.
    pub(super) edits: BTreeMap<String, Vec<(String, String)>>,
    /// By node and service: the revisions that it has accepted so far.
    accepted: BTreeSet<(String, &'static str, At)>,
    /// By node and service: what it has last loaded and failed with.
    pub(super) failed_loads: BTreeMap<(String, &'static str), String>,
    /// By node and commit: when it has to have gone back without a leader.
    pub(super) deadlines: BTreeMap<(String, usize, u64), u64>,
}

pub(super) fn require(holds: bool, promise: Promise, how: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err((promise, how())) }
}

pub(super) fn at(heads: &Heads) -> At {
    REPOS.map(|repo| heads.get(repo).map_or(0, |head| head.revision))
}

/// A running rollout, with the revisions that it leads from and to.
#[derive(Debug, Clone)]
pub(super) struct Running {
    pub(super) rollout: Rollout,
    pub(super) from: At,
    pub(super) to: At,
    /// The stops that it has not taken along.
    pub(super) stops: Vec<Stop>,
}

impl Running {
    pub(super) fn of(leader: &Leader) -> Option<Self> {
        let view = leader.view();
        let name: RepoName = REPOS[0].parse().unwrap();
        let rollout = view.rollout(&name)?.clone();
        let from = numbers(&view.targets[&name].record.repos);
        Some(Self { from, to: numbers(&rollout.to), rollout, stops: view.rollouts[&name].stops.clone() })
    }

    pub(super) fn ring_of(&self, node: &Node) -> usize {
        self.rollout.ring_of(&node.name.parse().unwrap())
    }

    pub(super) fn brings(&self, repo: usize, revision: u64) -> bool {
        self.rollout.revisions().contains(&(REPOS[repo].parse().unwrap(), revision))
    }

    pub(super) fn is_excused(&self, node: &Node, service: &str) -> bool {
        self.rollout.excused.contains(service, &node.name.parse().unwrap())
    }

    /// The revisions that a service had to run before.
    pub(super) fn before(&self, node: &Node, service: &str) -> At {
        let mut before = self.from;
        let name = node.name.parse().unwrap();
        for (_, pin) in
            self.rollout.taken_stops().flat_map(|stop| stop.pins.on(&name)).filter(|(own, _)| *own == service)
        {
            for (repo, revision) in numbers(&pin).into_iter().enumerate().filter(|(_, revision)| *revision > 0) {
                before[repo] = before[repo].min(revision);
            }
        }
        before
    }

    pub(super) fn is_pinned(&self, service: &str) -> bool {
        self.stops.iter().any(|stop| stop.pins.iter().any(|(pinned, ..)| pinned == service))
    }
}

fn numbers(heads: &ecconfigd_replica::entry::Heads) -> At {
    REPOS.map(|repo| heads.get(&repo.parse().unwrap()).map_or(0, |head| head.revision))
}

/// The files of a revision.
pub(super) fn tree(leader: &Leader, repo: usize, revision: u64) -> Files {
    let Some(record) = leader.revision(&REPOS[repo].parse().unwrap(), revision).unwrap() else { return Files::new() };
    tree_of(leader, repo, record.commit)
}

fn tree_of(leader: &Leader, repo: usize, commit: Oid) -> Files {
    let name: RepoName = REPOS[repo].parse().unwrap();
    let files = TreeFiles::of_commit(leader.view().repos[&name].store.reader().unwrap(), commit).unwrap();
    let text = |path: String| (String::from_utf8(files.read(&path).unwrap().unwrap()).unwrap(), path);
    files.list("").unwrap().into_iter().map(text).map(|(text, path)| (path, text)).collect()
}

/// The files of a node at revisions that the servers have.
pub(super) fn plan(leader: &Leader, node: &str, at: At) -> Files {
    merge_layers(node, &tree(leader, 0, at[0]), tree(leader, 1, at[1]))
}

/// The files of a node at commits that a restore may have lost.
pub(super) fn plan_of(leader: &Leader, node: &str, heads: &Heads) -> Files {
    let [own, global] = [0, 1].map(|repo: usize| match heads.get(REPOS[repo]) {
        Some(head) => tree_of(leader, repo, head.commit.parse().unwrap()),
        None => Files::new(),
    });
    merge_layers(node, &own, global)
}

/// The version of the secret in a tree of `default`.
pub(super) fn version_in(own: &Files) -> &str {
    own[SECRET].split('"').nth(1).unwrap()
}

/// For each name the file of the most specific layer.
fn merge_layers(node: &str, own: &Files, global: Files) -> Files {
    let mut plan = global;
    let is_member = node == "w1" && plan.get("cluster.toml").is_some_and(|text| text.contains(GROUP));
    for layer in ["default"].into_iter().chain(is_member.then_some(GROUP)).chain([node]) {
        let inside = own.iter().filter_map(|(path, text)| Some((path.strip_prefix(layer)?.strip_prefix('/')?, text)));
        plan.extend(inside.map(|(name, text)| (name.to_owned(), text.clone())));
    }
    if plan.remove("b/pw.j2").is_some() {
        plan.insert("b/pw".to_owned(), value_of(version_in(own)));
    }
    plan.retain(|name, _| SERVICES.iter().any(|service| name.starts_with(&format!("{service}/"))));
    plan
}

/// The files of each service at the revisions that it has accepted.
pub(super) fn accepted_plan(leader: &Leader, node: &Node) -> Files {
    let accepted = node.record().accepted();
    let of = |service| of_service(plan_of(leader, &node.name, accepted.of(service)), service);
    SERVICES.into_iter().flat_map(of).collect()
}

pub(super) fn of_service(mut files: Files, service: &str) -> Files {
    files.retain(|name, _| name.starts_with(service));
    files
}

/// Whether a restore has lost one of these commits.
pub(super) fn is_lost(leader: &Leader, heads: &Heads) -> bool {
    heads.iter().any(|(repo, head)| {
        let record = leader.revision(&repo.parse().unwrap(), head.revision).unwrap();
        record.is_none_or(|record| record.commit.to_string() != head.commit)
    })
}

/// Whether the ledger of a node names a lost commit. Its revision numbers cannot be compared with those of the servers then.
pub(super) fn remembers_lost(leader: &Leader, node: &Node) -> bool {
    let record = node.record();
    let accepted = record.accepted();
    let mut named = accepted.distinct();
    named.push(&record.applied);
    named.extend(record.pending.as_ref().map(|pending| &pending.to));
    named.extend(record.report.as_ref().map(|report| &report.repos));
    named.extend(node.way_back().entries().iter().flat_map(|entry| [&entry.from, &entry.to]));
    leader.view().epoch() > 0 && named.into_iter().any(|heads| is_lost(leader, heads))
}

/// Checks that the edited file has the block of the accepted plan, and nothing else has changed in it.
fn check_block(node: &Node, plan: &Files) -> Result<(), Violation> {
    let has_edit = node.driver.agent().plan().get("c").is_some_and(|c| !c.declared_files.is_empty());
    let mut expected = vec!["own"];
    if has_edit {
        let text = plan.get("c/x").map(String::as_str);
        expected.extend([Some("# BEGIN eccluster x"), text, Some("# END eccluster x")].into_iter().flatten());
    }
    let edited = std::fs::read_to_string(node.dir.join(EDITED)).unwrap();
    require(edited.lines().eq(expected), Promise::Plan, || format!("{} has {edited:?} for {plan:?}", node.name))
}

impl Model {
    /// Notes that the heads of the repositories have gone back from `lost` to `kept`.
    pub(super) fn restore(&mut self, lost: At, kept: At) {
        for commit in self.commits.iter().filter(|commit| commit.revision > kept[commit.repo]) {
            self.lost_texts.extend(commit.text.clone());
        }
        self.commits.retain(|commit| commit.revision <= kept[commit.repo]);
        self.deadlines.retain(|(_, repo, revision), _| *revision <= kept[*repo]);
        self.failed_loads.clear();
        self.reused = [self.reused[0].max(lost[0]), self.reused[1].max(lost[1])];
    }

    pub(super) fn is_edit(&self, node: &str, name: &str, text: &str) -> bool {
        self.edits.get(node).into_iter().flatten().any(|edit| (edit.0.as_str(), edit.1.as_str()) == (name, text))
    }

    /// Checks a node whose agent has come to the end of an attempt. `before` is what was on its disk before that.
    pub(super) fn check_node(&mut self, leader: &Leader, node: &Node, before: &Files) -> Result<(), Violation> {
        let (name, record, files) = (&node.name, node.record(), node.files());
        let (own, own_text, own_mode) = OWN_FILE;
        if !self.edits.get(name).into_iter().flatten().any(|edit| edit.0 == own)
            && let Ok(there) = node.path(own).metadata()
        {
            let mode = there.permissions().mode() & 0o777;
            require(mode == own_mode, Promise::Mode, || format!("{name}: {own} has the mode {mode:o}"))?;
        }
        for (path, text) in before.iter().filter(|(path, text)| self.is_edit(name, path, text)) {
            let is_committed =
                self.lost_texts.contains(text) || self.commits.iter().any(|commit| commit.text.as_ref() == Some(text));
            let is_kept =
                files.get(path) == Some(text) || is_committed || node.saved().values().any(|saved| saved == text);
            require(is_kept, Promise::Revert, || format!("{name}: the edit {text} is lost"))?;
        }
        let Some(report) = record.report.as_ref().filter(|_| node.way_back().went_back().is_empty()) else {
            return Ok(());
        };
        let accepted = record.accepted();
        let applied = SERVICES.map(|service| at(accepted.of(service)));
        let plan = accepted_plan(leader, node);
        self.accepted.extend(SERVICES.into_iter().zip(applied).map(|(service, at)| (name.clone(), service, at)));
        let has_base = files.contains_key("a/base") || !before.contains_key("a/base") || applied[0] == [0, 0];
        require(has_base, Promise::History, || format!("{name} has lost the service a"))?;
        let is_planned = |path: &String, found: Option<&String>| {
            found == plan.get(path) || found.is_some_and(|text| self.is_edit(name, path, text))
        };
        for path in plan.keys().chain(files.keys()) {
            let is_own = !plan.contains_key(path) && files[path] == own_text;
            let how = || format!("{name} at {applied:?} has {files:?} instead of {plan:?}");
            require(is_own || is_planned(path, files.get(path)), Promise::Plan, how)?;
        }
        check_block(node, &plan)?;
        let deletes_own =
            |commit: &Commit| !commit.is_revert && commit.text.is_none() && commit.names.iter().any(|name| name == own);
        // A node that misses a restore, and then gets new revisions, may take lost commits back like a deletion.
        let was_restored = leader.view().epoch() > 0;
        if !was_restored && !plan.contains_key(own) && !self.commits.iter().any(deletes_own) {
            let how = || format!("{name} at {applied:?} has lost its own file: {files:?}");
            require(files.get(own).is_some_and(|text| text == own_text), Promise::Revert, how)?;
        }
        if report.state == ReportState::Healthy {
            let loaded = node.loaded();
            let how = || format!("{name} at {applied:?} has loaded {loaded:?} instead of {plan:?}");
            require(plan.keys().all(|path| is_planned(path, loaded.get(path))), Promise::Reload, how)?;
        }
        if record.rejected.as_ref().is_some_and(|rejected| rejected.is_transient) && !remembers_lost(leader, node) {
            let applied = at(&record.applied);
            let target = at(&report.repos);
            let is_between =
                |commit: &&Commit| applied[commit.repo] < commit.revision && commit.revision <= target[commit.repo];
            let has_plain = self.commits.iter().filter(is_between).any(|commit| !commit.is_revert);
            require(has_plain || applied == [0, 0], Promise::Revert, || format!("{name}: {}", report.detail))?;
        }
        Ok(())
    }

    /// Checks a node that has heard no leader for a long time.
    pub(super) fn check_cut_off(&self, node: &Node, clock_ms: u64) -> Result<(), Violation> {
        let is_overdue = |commit: &&Commit| {
            self.deadlines
                .get(&(node.name.clone(), commit.repo, commit.revision))
                .is_some_and(|due_ms| *due_ms <= clock_ms)
        };
        let (files, loaded) = (node.files(), node.loaded());
        for text in self.commits.iter().filter(is_overdue).filter_map(|commit| commit.text.as_ref()) {
            let is_gone = !files.values().chain(loaded.values()).any(|other| other == text);
            require(is_gone, Promise::WayBack, || format!("{} still has {text}", node.name))?;
        }
        Ok(())
    }

    /// Checks a rollout during which all nodes were connected.
    pub(super) fn check_rings(&self, leader: &Leader, running: &Running, nodes: &[Node]) -> Result<(), Violation> {
        let to = running.to;
        for service in SERVICES.into_iter().filter(|service| !running.is_pinned(service)) {
            let of = |node: &Node, at| of_service(plan(leader, &node.name, at), service);
            let affected: Vec<&Node> =
                nodes.iter().filter(|node| of(node, running.before(node, service)) != of(node, to)).collect();
            let is_at_stake =
                affected.iter().any(|node| running.ring_of(node) > 0 && !running.is_excused(node, service));
            let has_loaded =
                |node: &&Node| running.ring_of(node) == 0 && self.accepted.contains(&(node.name.clone(), service, to));
            let how = || format!("no node of the first ring has loaded {service} at {to:?}: {running:?}");
            require(!is_at_stake || affected.iter().any(has_loaded), Promise::AffectedNode, how)?;
        }
        Ok(())
    }
}
