//! The revisions of one repository, and what the servers say about them.
//!
//! | service | is special because |
//! |---|---|
//! | `a` | the machine runs it already, with a file of its own |
//! | `b` | it has a set-up command, a download and a migration |
//! | `c` | it comes after `b`, and some revisions let it remove the package `spam`, or create a key |
//! | `d` | it comes and is retired. It has a package and a user, replaces the package `old`, and removes `junk` |
//! | `r` | it reads the working copy |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use config_documents::schema::agent::Watch;
use config_documents::services::NodeServices;
use config_documents::{MemoryFiles, SearchPath};
use ec_wire::Head;
use ec_wire::changes::{ChangesRequest, CommitEffect, CommitPart};
use ec_wire::spec::{DeclaredBy, DeclaredService};
use ec_wire::units::HumanDuration;

use crate::work::files::Removal;
use crate::{
    Entry, Heads, InstallEntry, MachinePath, Migration, NodeRevisions, OwnKeys, Reverted, Service, Services, TreePath,
};

pub(super) const SERVICES: [&str; 5] = ["a", "b", "c", "d", "r"];
pub(super) const REPO: &str = "default";

const DOCUMENT: &str = "
[service.a]
install = [{ from = 'a', to = '/etc/a' }]
[service.b]
install = [{ from = 'b', to = '/etc/b' }]
fetch = [{ url = 'https://example.com/b', sha256 = '0000000000000000000000000000000000000000000000000000000000000000', to = '/opt/b' }]
setup = [{ run = ['role'], unless = ['false'] }, { run = ['migrate'], before_reload = true, on_change = true }]
[service.c]
install = [{ from = 'c', to = '/etc/c' }]
after = ['b']
setup = [{ run = ['generate'], creates = '/etc/key' }]
[service.d]
install = [{ from = 'd', to = '/etc/d' }]
after = ['a']
packages = ['d']
replaces = ['old']
removes = ['junk']
users = [{ name = 'd', groups = ['adm'] }]
[service.r]
paths = ['default/r']
reload = ['r']
";

/// The only file of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Text {
    /// The revision that has written it.
    pub(super) id: u64,
    pub(super) flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Flaw {
    FailsCheck,
    HangsCheck,
    FailsVerify,
    /// Its check fails while the file of `a` is older than this revision.
    NeedsA(u64),
}

/// What a tree has for one service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) is_declared: bool,
    pub(super) file: Option<Text>,
    /// What its set-up command makes.
    pub(super) role: u64,
    pub(super) removes_spam: bool,
    /// The checksum of its download.
    pub(super) release: u64,
    pub(super) has_key: bool,
}

#[derive(Clone)]
pub(super) struct Revision {
    pub(super) parts: BTreeMap<&'static str, Part>,
    /// For a revert: the revision before the commit that it undoes.
    pub(super) restores: Option<u64>,
    plan: Arc<Services>,
}

/// Revision 0 is empty.
pub(super) struct History(Vec<Revision>);

pub(super) fn heads(revision: u64) -> Heads {
    Heads::from([(REPO.to_owned(), Head { revision, commit: String::new() })])
}

pub(super) fn number(heads: &Heads) -> u64 {
    heads.get(REPO).map_or(0, |head| head.revision)
}

impl Part {
    /// Returns the file that the node gets.
    pub(super) fn planned(self) -> Option<Text> {
        self.file.filter(|_| self.is_declared)
    }
}

impl History {
    pub(super) fn new() -> Self {
        let parts = SERVICES.map(|name| (name, Part::default())).into();
        Self(vec![Revision { parts, restores: None, plan: Arc::default() }])
    }

    pub(super) fn head(&self) -> u64 {
        self.0.len() as u64 - 1
    }

    pub(super) fn at(&self, revision: u64) -> &Revision {
        &self.0[revision as usize]
    }

    pub(super) fn part(&self, revision: u64, service: &str) -> Part {
        self.at(revision).parts[service]
    }

    pub(super) fn commit(&mut self, changes: &[(&'static str, Part)], restores: Option<u64>) {
        let mut parts = self.at(self.head()).parts.clone();
        parts.extend(changes.iter().copied());
        let declared = parts.iter().filter(|(_, part)| part.is_declared);
        let plan = Arc::new(Services::new(declared.map(|(name, part)| service(name, *part)).collect()));
        self.0.push(Revision { parts, restores, plan });
    }

    /// Returns the services whose plans differ.
    pub(super) fn changed(&self, before: u64, after: u64) -> Vec<&'static str> {
        let planned = |revision, name| Some(self.part(revision, name)).filter(|part| part.is_declared);
        SERVICES.into_iter().filter(|name| planned(before, name) != planned(after, name)).collect()
    }

    pub(super) fn plan(&self, revisions: &NodeRevisions) -> Arc<Services> {
        let mut plan = Arc::clone(&self.at(number(&revisions.revisions)).plan);
        for (name, runs) in revisions.others() {
            plan = Arc::new(plan.with_held(name, &self.at(number(runs)).plan));
        }
        plan
    }

    pub(super) fn commits(&self, request: &ChangesRequest) -> Vec<CommitEffect> {
        let effect = |revision| CommitEffect {
            parts: vec![CommitPart { repo: REPO.into(), revision, undone: None }],
            services: self.changed(revision - 1, revision).into_iter().map(str::to_owned).collect(),
        };
        (number(&request.from) + 1..=number(&request.to)).map(effect).collect()
    }

    pub(super) fn reverted(&self, accepted: &NodeRevisions, desired: &NodeRevisions, ways_back: &[Entry]) -> Reverted {
        let mut reverted = Reverted::default();
        for name in SERVICES {
            for (before, after, restored) in self.undoings(number(accepted.of(name)), number(desired.of(name))) {
                if !self.changed(before, after).contains(&name) {
                    continue;
                }
                let revert = reverted.services.entry(name.to_owned()).or_default();
                revert.files.insert(MachinePath::new(format!("/etc/{name}/file")));
                revert.withdraws |= !self.part(after, name).is_declared;
                revert.migrations.extend(&self.migrations(after, name) - &self.migrations(before, name));
                reverted.paths.insert(TreePath::new(format!("default/{name}")));
                reverted.after.insert(REPO.into(), restored);
                let has_changed = |entry: &&Entry| {
                    self.changed(number(entry.before().of(name)), number(entry.after().due(name))).contains(&name)
                };
                reverted.entries.extend(ways_back.iter().filter(has_changed).map(|entry| entry.number));
            }
        }
        reverted
    }

    /// Returns the steps from `runs` to `due` that undo something of `runs`: the revisions before and after each, and the one
    /// that it restores.
    fn undoings(&self, runs: u64, due: u64) -> Vec<(u64, u64, u64)> {
        if due < runs {
            return vec![(runs, due, due)];
        }
        let reverts = (runs + 1..=due).filter_map(|at| Some((at - 1, at, self.at(at).restores?)));
        reverts.filter(|(_, _, restored)| *restored < runs).collect()
    }

    fn migrations(&self, revision: u64, service: &str) -> BTreeSet<Migration> {
        let service = self.at(revision).plan.get(service);
        service.map(|service| Migration::all_of(&service.prerequisites)).unwrap_or_default()
    }

    /// Whether the way from `runs` to `due` brings a release of `b` back, by undoing something of `runs`.
    pub(super) fn restores_release(&self, runs: u64, due: u64, release: u64) -> bool {
        let release_at = |revision| self.part(revision, "b").release;
        let mut undoings = self.undoings(runs, due).into_iter();
        undoings.any(|(before, after, _)| release_at(after) == release && release_at(before) != release)
    }

    pub(super) fn removal(&self, service: &str, at: u64) -> Removal {
        let Some(last) = (0..=at).rfind(|revision| self.part(*revision, service).planned().is_some()) else {
            return Removal::Nothing;
        };
        if last == at {
            return Removal::HasFiles;
        }
        match self.at(last + 1).restores {
            Some(restored) => Removal::Revert(heads(restored)),
            None if self.part(last + 1, service).is_declared => Removal::Commit,
            None => Removal::WithService,
        }
    }

    /// Whether a commit that is no revert has taken `spam` out of `removes`.
    pub(super) fn has_forgotten_spam(&self) -> bool {
        let removes = |revision| self.part(revision, "c").removes_spam;
        (1..=self.head()).any(|at| removes(at - 1) && !removes(at) && self.at(at).restores.is_none())
    }

    /// Returns the revisions at which a service lacks its file by mistake. It plays the commits one by one.
    pub(super) fn mistakes(&self, service: &str) -> BTreeSet<u64> {
        let mut mistakes = BTreeSet::new();
        for revision in 1..=self.head() {
            let part = self.part(revision, service);
            let had_file = self.part(revision - 1, service).planned().is_some();
            let is_mistake = match self.at(revision).restores {
                _ if part.planned().is_some() => false,
                _ if !had_file => mistakes.contains(&(revision - 1)),
                Some(restored) => mistakes.contains(&restored),
                None => part.is_declared,
            };
            mistakes.extend(is_mistake.then_some(revision));
        }
        mistakes
    }
}

fn service(name: &str, part: Part) -> Arc<Service> {
    static DECLARED: LazyLock<BTreeMap<String, Service>> = LazyLock::new(declared);
    let mut service = DECLARED[name].clone();
    service.is_idle = part.file.is_none() && service.paths.is_empty();
    service.prerequisites.setup.retain(|setup| setup.creates.is_none() || part.has_key);
    for setup in service.prerequisites.setup.iter_mut().filter(|setup| setup.unless.is_some()) {
        setup.run = vec![part.role.to_string()];
    }
    for download in &mut service.prerequisites.fetch {
        download.sha256 = part.release.to_string();
        service.declared_files.links.insert(download.to.clone(), download.sha256.clone());
    }
    service.prerequisites.removes.extend(part.removes_spam.then(|| "spam".to_owned()));
    Arc::new(service)
}

fn declared() -> BTreeMap<String, Service> {
    let files = MemoryFiles::from_texts([("default/services.toml", DOCUMENT)]);
    let document = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]).unwrap();
    let mut services = BTreeMap::new();
    for (name, entry) in document.entries {
        let own = entry.service;
        let entry = |install| InstallEntry { service: name.clone(), install, own: OwnKeys::default() };
        let word = vec![name.clone()];
        let second = HumanDuration::from_secs(1);
        let service = Service {
            name: name.clone(),
            declaration: DeclaredService { origin: DeclaredBy::Repository, ..DeclaredService::default() },
            paths: own.paths,
            install: own.install.into_iter().map(entry).collect(),
            check: word.clone(),
            reload: word.clone(),
            verify: word.clone(),
            reloaded_units: word.clone(),
            watch: Some(Watch { health: Some(word.clone()), interval: second, timeout: second, rise: 1, fall: 1 }),
            units: word,
            after: own.after,
            packages: own.packages,
            prerequisites: own.prerequisites,
            retires: name == "d",
            ..Service::default()
        };
        services.insert(name, service);
    }
    services
}
