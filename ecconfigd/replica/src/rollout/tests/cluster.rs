//! A real leader, with nodes that only pretend to run their targets. The agent's simulation has real ones.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::logins;
use ec_wire::actions::{Action, Update, Verb};
use ec_wire::report::{HeldService, Partial, Report};
use ec_wire::spec::{DeclaredService, InstalledDirectory};
use ec_wire::{FailureCause, NodeFailure, ReportState, RolloutStage, ServiceHealth, ServiceState, Target, version};
use repos::{Content, RepoPath, TreeChange};
use serde_json::json;

use crate::entry::{NodeName, RepoName, Rollout, Stop};
use crate::in_process::Leader;
use crate::rollout::stages;

pub(super) const SERVICES: [&str; 2] = ["web", "db"];

pub(super) fn default() -> RepoName {
    "default".parse().unwrap()
}

pub(super) fn name(index: usize) -> NodeName {
    format!("n{index}").parse().unwrap()
}

type Heads = BTreeMap<String, ec_wire::Head>;

#[derive(Default)]
pub(super) struct Node {
    pub(super) is_off: bool,
    /// The services whose probes fail.
    pub(super) down: BTreeSet<&'static str>,
    /// An edit by hand blocks each change of these services.
    pub(super) edited: BTreeSet<&'static str>,
    /// The texts that its services have been given, accepted or not.
    pub(super) tried: BTreeSet<String>,
    runs: BTreeMap<&'static str, Heads>,
}

pub(super) struct Cluster {
    pub(super) leader: Leader,
    pub(super) nodes: Vec<Node>,
    /// The service `db` installs its file where the recipe `logins` has its lists.
    pub(super) has_logins: bool,
    /// The text of each service's only file, by revision.
    texts: BTreeMap<u64, BTreeMap<String, String>>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    /// Each service has the text `first`. An empty policy is none.
    pub(super) fn new(count: usize, policy: &str) -> Self {
        Self::at_version(version::NEWEST, count, policy)
    }

    pub(super) fn at_version(version: u32, count: usize, policy: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut leader = Leader::at_version(dir.path(), &[RepoName::global(), default()], version).unwrap();
        leader.commit("admin", (&RepoName::global(), 0), vec![put("motd", "hello")], "First", None).unwrap();
        let mut cluster = Self { leader, nodes: Vec::new(), has_logins: false, texts: BTreeMap::new(), _dir: dir };
        let mut files = SERVICES.map(|service| (service, "first")).to_vec();
        files.extend((!policy.is_empty()).then_some(("policy", policy)));
        cluster.store("admin", &files, "First", None);
        for _ in 0..count {
            cluster.join();
        }
        cluster
    }

    pub(super) fn join(&mut self) {
        self.leader.enrol(name(self.nodes.len()), default()).unwrap();
        self.nodes.push(Node::default());
        self.act(self.nodes.len() - 1);
    }

    /// Commits the texts of some services, and returns the revision. `LAYER/SERVICE` names a file that only the leader compares. The
    /// leader does not take a step.
    pub(super) fn store(&mut self, user: &str, files: &[(&str, &str)], message: &str, confirm_ms: Option<u64>) -> u64 {
        let base = self.head();
        let mut texts = self.texts.get(&base).cloned().unwrap_or_default();
        let mut changes = Vec::new();
        for (service, text) in files {
            let path = match *service {
                "policy" => ".rollout.toml".to_owned(),
                _ if service.contains('/') => format!("{service}/conf"),
                _ => format!("default/{service}/conf"),
            };
            changes.push(put(&path, text));
            texts.insert((*service).to_owned(), (*text).to_owned());
        }
        self.leader.commit(user, (&default(), base), changes, message, confirm_ms).unwrap();
        self.texts.insert(self.head(), texts);
        self.head()
    }

    /// Commits a file that no service uses. The leader does not take a step.
    pub(super) fn store_unused(&mut self) -> u64 {
        let base = self.head();
        self.leader
            .commit("alice", (&default(), base), vec![put("default/motd", &base.to_string())], "Change", None)
            .unwrap();
        self.texts.insert(self.head(), self.texts[&base].clone());
        self.head()
    }

    pub(super) fn store_global(&mut self, files: &[(&str, &str)]) {
        let global = RepoName::global();
        let base = self.leader.view().head(&global).unwrap().revision;
        let changes = files.iter().map(|(path, text)| put(path, text)).collect();
        self.leader.commit("alice", (&global, base), changes, "Change", None).unwrap();
    }

    pub(super) fn commit(&mut self, files: &[(&str, &str)]) -> u64 {
        let revision = self.store("alice", files, "Change", None);
        self.lead();
        revision
    }

    pub(super) fn head(&self) -> u64 {
        self.leader.view().head(&default()).unwrap().revision
    }

    pub(super) fn lead(&mut self) {
        self.leader.heard = (0..self.nodes.len()).filter(|index| !self.nodes[*index].is_off).map(name).collect();
        self.leader.lead().unwrap();
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        self.leader.clock_ms += 1000 * seconds;
        self.lead();
    }

    /// All nodes follow their targets until nothing changes any more. No time passes.
    pub(super) fn settle(&mut self) {
        loop {
            self.lead();
            let before = self.leader.view().rollouts.clone();
            for index in 0..self.nodes.len() {
                self.act(index);
            }
            self.lead();
            if before == self.leader.view().rollouts {
                return;
            }
        }
    }

    pub(super) fn target(&self, index: usize) -> Target {
        self.leader.target(&name(index)).unwrap().target
    }

    /// A node tries its target, and reports. It refuses the text `bad`, and `bad on NODE`. The text `restart` restarts a service.
    pub(super) fn act(&mut self, index: usize) {
        if self.nodes[index].is_off {
            return;
        }
        let target = self.target(index);
        let mut partial =
            Partial { revisions: target.unpinned().clone(), pins: target.pins.clone(), ..Partial::default() };
        let mut report = blank_report(&target);
        if self.has_logins {
            let place = json!({ "to": logins::DIRECTORY, "mode": 0o644 });
            report.declarations.services[1].directories[0].destination = serde_json::from_value(place).unwrap();
        }
        for service in SERVICES {
            let text = self.text_at(service, target.due(service));
            let runs = self.nodes[index].runs.get(service).cloned().unwrap_or_default();
            let is_change = self.text_at(service, &runs) != text;
            let node = &mut self.nodes[index];
            let is_bad = text.starts_with("bad")
                && text.split_once(" on ").is_none_or(|(_, own)| own.contains(name(index).as_str()));
            let is_blocked = is_change && node.edited.contains(service);
            if text == "restart" {
                let to = target.unpinned().iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
                let actions = vec![Action::new(service, Verb::Restart, Vec::new())];
                report.update = Some(Update { to, actions, ..Update::default() });
            }
            if !is_blocked {
                node.tried.insert(text);
            }
            if is_blocked || is_bad {
                let cause = if is_blocked { FailureCause::Edits } else { FailureCause::Change };
                let failure = Some(NodeFailure { service: Some(service.to_owned()), ..cause.into() });
                let reason = format!("check of {service} failed");
                report.failure.clone_from(&failure);
                report.progress.state = ReportState::Failed;
                report.progress.detail.clone_from(&reason);
                partial.held.insert(service.to_owned(), HeldService { runs, behind: None, failure, reason });
            } else {
                node.runs.insert(service, target.due(service).clone());
            }
            let state = if node.down.contains(service) { ServiceHealth::Failing } else { ServiceHealth::Healthy };
            report.services.insert(service.to_owned(), ServiceState { state, ..ServiceState::default() });
        }
        report.partial = (!partial.held.is_empty() || !partial.pins.is_empty()).then_some(partial);
        self.leader.report(&name(index), &report).unwrap();
    }

    fn text_at(&self, service: &str, heads: &Heads) -> String {
        heads.get("default").map(|head| self.texts[&head.revision][service].clone()).unwrap_or_default()
    }

    /// The text that a service runs on each node.
    pub(super) fn running(&self, service: &str) -> Vec<String> {
        self.nodes
            .iter()
            .map(|node| self.text_at(service, &node.runs.get(service).cloned().unwrap_or_default()))
            .collect()
    }

    /// The text that the target of each node has for a service.
    pub(super) fn due(&self, service: &str) -> Vec<String> {
        (0..self.nodes.len()).map(|index| self.text_at(service, self.target(index).due(service))).collect()
    }

    /// The nodes that have been given a text.
    pub(super) fn have_tried(&self, text: &str) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].tried.contains(text)).collect()
    }

    pub(super) fn rollout(&self) -> Option<Rollout> {
        self.leader.view().rollout(&default()).cloned()
    }

    pub(super) fn stops(&self) -> Vec<Stop> {
        self.leader.view().rollouts.get(&default()).map(|record| record.stops.clone()).unwrap_or_default()
    }

    /// What users read about the stops.
    pub(super) fn shown(&self) -> Vec<String> {
        let stops = crate::rollout::stops(self.leader.state(), &self.leader.view(), |_| true).unwrap();
        stops.iter().map(|stop| format!("r{}: {}; {}", stop.revision, stop.reason, stop.pinned)).collect()
    }

    /// That of the first stop.
    pub(super) fn remedy(&self) -> String {
        crate::rollout::stops(self.leader.state(), &self.leader.view(), |_| true).unwrap().remove(0).remedy
    }

    pub(super) fn stage(&self, revision: u64) -> RolloutStage {
        let stages = stages(self.leader.state(), &self.leader.view(), &default(), revision).unwrap();
        stages.get(&default()).map_or(RolloutStage::Done, |stage| stage.state)
    }
}

fn put(path: &str, text: &str) -> TreeChange {
    TreeChange::Put { path: RepoPath::new(path).unwrap(), mode: None, content: Content::Bytes(text.to_owned().into()) }
}

pub(super) fn blank_report(target: &Target) -> Report {
    let progress = json!({
        "program": "agent", "version": version::of_program(), "serial": target.serial, "repos": target.unpinned(),
        "state": "healthy",
    });
    let mut report = Report::from_old_form(serde_json::from_value(progress).unwrap());
    report.pins.clone_from(&target.pins);
    for service in SERVICES {
        let directories = vec![InstalledDirectory { from: service.to_owned(), ..InstalledDirectory::default() }];
        report.declarations.services.push(DeclaredService {
            name: service.to_owned(),
            directories,
            ..DeclaredService::default()
        });
    }
    report
}
