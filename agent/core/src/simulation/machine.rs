//! A machine in memory.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::downloads::Download;
use config_documents::schema::prerequisites::Setup;
use ec_wire::StepReport;

use super::Promise;
use super::history::{Flaw, History, Text, number};
use crate::work::commands::{Command, CommandKind, Ran};
use crate::work::downloads::Provided;
use crate::work::files::{Compared, Comparison, Desired, FileWork, Share};
use crate::work::prerequisites::{Brought, Order, PackageWork, Removals};
use crate::work::units::{UnitState, Verb};
use crate::{Installation, NodeRevisions, Service};

/// The file of `a` before the agent comes.
pub(super) const OWN_FILE: Text = Text { id: 0, flaw: None };

/// The packages of the machine that services remove. Each has a unit of its name, and no source has it.
const REMOVABLE: [&str; 2] = ["junk", "spam"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Unit {
    pub(super) is_running: bool,
    pub(super) is_enabled: bool,
    pub(super) loaded: Option<Text>,
}

/// What the set-up command of `c` leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Half,
    Whole,
}

/// The installed file of each service before and after an installation.
#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    changes: BTreeMap<String, (Option<Text>, Option<Text>)>,
    keep_as: Option<u64>,
    /// It brings files back that have passed before.
    is_way_back: bool,
}

#[derive(Debug, Default)]
pub(super) struct Machine {
    pub(super) boots: u32,
    /// The revision of the working copy.
    pub(super) tree: u64,
    pub(super) staged: Option<u64>,
    /// The installed files as they are, and as the services have accepted them.
    files: BTreeMap<String, Text>,
    inventory: BTreeMap<String, Text>,
    compared: Option<Journal>,
    /// No installation has begun since the last journal was planned.
    has_unbegun_plan: bool,
    pub(super) journal: Option<Journal>,
    kept: BTreeMap<u64, Journal>,
    pub(super) packages: BTreeSet<String>,
    /// The packages that were downloaded for the way back.
    pub(super) copies: BTreeSet<String>,
    /// Another package depends on this one, so it cannot be removed.
    pub(super) needed: Option<&'static str>,
    /// An interrupted installation cannot be completed.
    pub(super) is_beyond_repair: bool,
    /// From this revision on, a file of `b` was changed without `control`.
    pub(super) unreviewed_from: Option<u64>,
    pub(super) units: BTreeMap<String, Unit>,
    /// Whether the user of `d` is in its group.
    pub(super) is_member: bool,
    /// What the set-up command has made.
    pub(super) role: Option<u64>,
    pub(super) key: Option<Key>,
    /// The command that makes the key fails halfway.
    pub(super) breaks_off: bool,
    pub(super) releases: BTreeSet<u64>,
    /// Those that have run, newest first.
    former_releases: Vec<u64>,
    /// The release that is being downloaded. That takes two steps.
    transfer: Option<u64>,

    /// What has happened since the world has last looked.
    pub(super) loads: Vec<(String, Option<Text>)>,
    pub(super) checks: Vec<(String, Option<Text>)>,
    pub(super) removed: Vec<String>,
    pub(super) unchecked: Vec<(String, Text)>,
    /// The releases whose migrations have run.
    pub(super) migrations: Vec<u64>,
}

/// The servers, as the node sees them.
#[derive(Clone, Copy)]
pub(super) struct Servers<'a> {
    pub(super) history: &'a History,
    pub(super) broken: Option<Promise>,
}

impl Machine {
    pub(super) fn in_use() -> Self {
        let running = Unit { is_running: true, is_enabled: true, loaded: None };
        let packages: BTreeSet<String> = REMOVABLE.into_iter().chain(["old"]).map(str::to_owned).collect();
        let mut units: BTreeMap<String, Unit> = packages.iter().map(|name| (name.clone(), running)).collect();
        units.insert("a".to_owned(), Unit { loaded: Some(OWN_FILE), ..running });
        Self { units, packages, ..Self::default() }
    }

    /// Returns the file that a service would read now.
    pub(super) fn file(&self, service: &str, history: &History) -> Option<Text> {
        if service == "r" {
            return history.part(self.tree, service).file;
        }
        self.files.get(service).copied().or((service == "a").then_some(OWN_FILE))
    }

    pub(super) fn unit(&self, name: &str) -> Unit {
        self.units.get(name).copied().unwrap_or_default()
    }

    pub(super) fn has_compared(&self) -> bool {
        self.compared.is_some()
    }

    /// Kills the agent. Returns whether it has left an installation that has not begun.
    pub(super) fn kill_agent(&mut self) -> bool {
        self.staged = None;
        self.compared = None;
        self.has_unbegun_plan
    }

    /// Only enabled units start, with the files that are in place.
    pub(super) fn reboot(&mut self, history: &History) {
        self.boots += 1;
        for (name, unit) in self.units.clone() {
            self.change_unit(if unit.is_enabled { Verb::Start } else { Verb::Stop }, &name, history);
        }
    }

    pub(super) fn prune(&mut self, running: &[Download], wanted: &[Download]) {
        for release in running.iter().map(release_of) {
            self.former_releases.retain(|former| *former != release);
            self.former_releases.insert(0, release);
            self.former_releases.truncate(3);
        }
        let kept = wanted.iter().map(release_of).chain(self.former_releases.clone()).collect();
        self.releases = &self.releases & &kept;
    }

    pub(super) fn download(&mut self, download: &Download) -> Provided {
        let release = release_of(download);
        if self.releases.contains(&release) {
            return Provided::Present;
        }
        if self.transfer.replace(release) != Some(release) {
            return Provided::Underway(String::new());
        }
        self.transfer = None;
        self.releases.insert(release);
        Provided::Downloaded
    }

    fn set_up(&mut self, service: &Service, setup: &Setup, servers: Servers<'_>) -> Ran {
        if setup.creates.is_some() {
            assert_eq!(self.key, None, "the key is generated again");
            self.key = Some(if self.breaks_off { Key::Half } else { Key::Whole });
            return ran(&service.name, "setup", Some(i32::from(self.breaks_off)));
        }
        if !setup.on_change {
            self.role = setup.run[0].parse().ok();
        } else if servers.broken != Some(Promise::Migrated) {
            self.migrations.extend(service.prerequisites.fetch.iter().map(release_of));
        }
        ran(&service.name, "setup", Some(0))
    }

    pub(super) fn change_files(&mut self, work: FileWork) {
        match work {
            FileWork::Abandon => drop(self.kill_agent()),
            FileWork::Begin => self.begin(),
            FileWork::Exchange => self.tree = self.staged.take().unwrap_or(self.tree),
            FileWork::CheckOut(heads) | FileWork::MoveBackOverEdits(heads) => self.tree = number(&heads),
            FileWork::InstallFormer => self.install(),
            FileWork::Forget(Share::All) => self.journal = None,
            FileWork::Forget(share) => {
                self.journal
                    .iter_mut()
                    .for_each(|journal| journal.changes.retain(|service, _| !is_in(&share, service)));
            }
            FileWork::Complete => self.finish(),
            FileWork::KeepJournals(numbers) => self.kept.retain(|number, _| numbers.contains(number)),
            FileWork::AwaitExchange | FileWork::ProtectEdits | FileWork::RemoveUnusedSecrets => {}
        }
    }

    /// Returns whether there was a journal.
    pub(super) fn restore(&mut self, share: &Share) -> bool {
        let changes = self.journal.iter().flat_map(|journal| &journal.changes);
        for (service, (before, _)) in changes.filter(|(service, _)| is_in(share, service)) {
            set(&mut self.files, service, *before);
        }
        self.journal.is_some()
    }

    pub(super) fn compare(&mut self, comparison: &Comparison, servers: Servers<'_>) -> Compared {
        let Comparison { from, to, plan, withdrawn, desired, .. } = comparison;
        let planned =
            |revisions: &NodeRevisions, name: &str| servers.history.part(number(revisions.of(name)), name).planned();
        let mut wanted: BTreeMap<String, Option<Text>> = BTreeMap::new();
        let mut journal = Journal::default();
        let has_begun = self.journal.is_some()
            && matches!(desired, Desired::Journal { .. } | Desired::WayBack { is_new: false, .. });
        match desired {
            _ if has_begun => journal = self.journal.clone().unwrap_or_default(),
            Desired::Journal { .. } => {}
            Desired::WayBack { number, has_journal, spared, .. } => {
                assert!(!has_journal || self.kept.contains_key(number), "the way back {number} lacks its journal");
                let changes = self.kept.get(number).into_iter().flat_map(|kept| &kept.changes);
                let changes = changes.filter(|(service, _)| !spared.contains(service));
                wanted.extend(changes.map(|(service, (before, _))| (service.clone(), *before)));
                journal.is_way_back = true;
            }
            Desired::Layers(layers) if layers.only_lost => {}
            Desired::Layers(layers) => {
                wanted.extend(withdrawn.iter().map(|entry| (entry.service.clone(), None)));
                for entry in plan.entries().into_iter().filter(|entry| !layers.untouched.contains(&entry.service)) {
                    wanted.insert(entry.service.clone(), planned(to, &entry.service));
                }
                journal.keep_as = layers.keep_as;
            }
        }
        for (service, after) in wanted {
            let before = self.inventory.get(&service).copied();
            journal.changes.extend((before != after).then_some((service, (before, after))));
        }

        let mut compared = Compared::default();
        for (service, (_, after)) in &journal.changes {
            compared.installed.insert(service.clone());
            compared.emptied.extend(after.is_none().then(|| service.clone()));
        }
        if planned(from, "r") != planned(to, "r") {
            compared.readers.insert("r".to_owned());
        }
        compared.has_journal = !journal.changes.is_empty() && !has_begun;
        self.compared = compared.has_journal.then_some(journal);
        self.has_unbegun_plan |= compared.has_journal;
        if servers.broken == Some(Promise::Checked) {
            compared.installed.remove("c");
        }
        compared
    }

    fn begin(&mut self) {
        self.has_unbegun_plan = false;
        let Some(journal) = self.compared.take() else { return };
        for (service, (_, after)) in journal.changes.iter().filter(|_| !journal.is_way_back) {
            let is_unchecked = |text: &Text| !self.checks.contains(&(service.clone(), Some(*text)));
            self.unchecked.extend(after.filter(is_unchecked).map(|text| (service.clone(), text)));
        }
        self.journal = Some(journal);
    }

    pub(super) fn install(&mut self) {
        for (service, (_, after)) in self.journal.iter().flat_map(|journal| &journal.changes) {
            set(&mut self.files, service, *after);
        }
    }

    pub(super) fn finish(&mut self) {
        self.install();
        self.inventory = self.files.clone();
        if let Some(journal) = self.journal.take() {
            self.kept.extend(journal.keep_as.map(|number| (number, journal)));
        }
    }

    pub(super) fn snapshot(&self, service: &str) -> Installation {
        let versions = self.packages.iter().map(|name| (name.clone(), String::new())).collect();
        Installation { service: service.to_owned(), enabled: self.enabled(), versions, ..Installation::default() }
    }

    pub(super) fn simulate(&self, order: &Order) -> Removals {
        let mut packages = &order.removable & &self.packages;
        // It conflicts with no package.
        packages.remove("spam");
        Removals { units: packages.iter().map(|name| self.state(name)).collect(), packages }
    }

    /// The package `d` replaces `old`, and enables its own unit and that of a dependency.
    pub(super) fn install_d(&mut self) {
        self.packages.remove("old");
        for name in ["d", "extra"].map(str::to_owned) {
            self.packages.insert(name.clone());
            self.units.entry(name).or_default().is_enabled = true;
        }
    }

    pub(super) fn brought_since(&self, before: &Installation) -> Brought {
        let changed = self.packages.iter().filter(|name| !before.versions.contains_key(*name)).cloned().collect();
        let units = (&self.enabled() - &before.enabled).into_iter().map(|unit| (unit.clone(), unit)).collect();
        Brought { changed, units, ..Brought::default() }
    }

    pub(super) fn change_packages(&mut self, work: PackageWork) {
        match work {
            PackageWork::Reinstall(order) => {
                self.packages = &(&self.packages - &order.removable) | &order.packages.into_iter().collect()
            }
            PackageWork::Remove(names) => {
                for name in names {
                    assert!(self.copies.contains(&name), "{name} has no copy");
                    assert!(!self.unit(&name).is_running, "{name} still runs");
                    self.packages.remove(&name);
                    self.removed.push(name);
                }
            }
            PackageWork::Restore { order, .. } => {
                self.packages.extend(order.packages.into_iter().filter(|name| self.copies.contains(name)));
            }
            PackageWork::DiscardCopy(name) => drop(self.copies.remove(&name)),
            PackageWork::MarkWanted(_) | PackageWork::Complete => {}
        }
    }

    fn enabled(&self) -> BTreeSet<String> {
        self.units.iter().filter(|(_, unit)| unit.is_enabled).map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn state(&self, name: &str) -> UnitState {
        let Unit { is_running, is_enabled, .. } = self.unit(name);
        let name = name.to_owned();
        let is_disabled = !is_enabled;
        UnitState {
            id: name.clone(),
            name,
            is_running,
            is_enabled,
            is_disabled,
            needs_enabling: is_disabled,
            ..UnitState::default()
        }
    }

    pub(super) fn change_unit(&mut self, verb: Verb, name: &str, history: &History) {
        let file = self.file(name, history);
        let unit = self.units.entry(name.to_owned()).or_default();
        match verb {
            Verb::Start if REMOVABLE.contains(&name) && !self.packages.contains(name) => {}
            Verb::Start => *unit = Unit { is_running: true, loaded: file, ..*unit },
            Verb::Stop => *unit = Unit { is_running: false, loaded: None, ..*unit },
            Verb::Enable | Verb::Disable => unit.is_enabled = verb == Verb::Enable,
        }
    }

    pub(super) fn run(&mut self, Command { service, kind, .. }: Command, servers: Servers<'_>) -> Ran {
        let name = &service.name;
        for release in service.prerequisites.fetch.iter().map(release_of) {
            assert!(self.releases.contains(&release), "{kind:?} runs without the release {release}");
        }
        match kind {
            CommandKind::SetUp(setup) => self.set_up(&service, &setup, servers),
            CommandKind::Check { .. } => self.check(name, servers.history),
            CommandKind::Reload { past } if self.unit(name).is_running || past.is_new || past.was_reloaded => {
                if servers.broken != Some(Promise::Plan) || name != "c" {
                    self.change_unit(Verb::Start, name, servers.history);
                }
                self.loads.push((name.clone(), self.file(name, servers.history)));
                ran(name, "reload", Some(0))
            }
            CommandKind::Reload { .. } => Ran { is_left_alone: true, ..Ran::default() },
            CommandKind::FindCrash => Ran::default(),
            CommandKind::Verify { .. } | CommandKind::VerifyOnce => {
                let fails = self.unit(name).loaded.is_some_and(|text| text.flaw == Some(Flaw::FailsVerify));
                ran(name, "verify", Some(i32::from(fails)))
            }
            // Only the link of a download has such a check, and its release exists.
            CommandKind::CheckPaths { .. } => Ran::default(),
            CommandKind::Fetch(_) => unreachable!("no service has a recipe"),
            CommandKind::BeginLoading { .. } | CommandKind::Prove { .. } | CommandKind::VerifyReach => Ran::default(),
            CommandKind::Start(_) | CommandKind::Restart(_) => unreachable!("`reload` names all units"),
        }
    }

    fn check(&mut self, service: &str, history: &History) -> Ran {
        let seen = |name: &str| match self.compared.as_ref().and_then(|journal| journal.changes.get(name)) {
            Some((_, after)) => *after,
            None if name == "r" => history.part(self.staged.unwrap_or(self.tree), name).file,
            None => self.file(name, history),
        };
        let text = seen(service);
        let exit = match text.and_then(|text| text.flaw) {
            Some(Flaw::HangsCheck) => None,
            Some(Flaw::FailsCheck) => Some(1),
            Some(Flaw::NeedsA(id)) if seen("a").is_none_or(|other| other.id < id) => Some(1),
            _ => Some(0),
        };
        self.checks.push((service.to_owned(), text));
        ran(service, "check", exit)
    }
}

fn ran(service: &str, step: &str, exit: Option<i32>) -> Ran {
    let ok = exit == Some(0);
    let report =
        StepReport { service: service.into(), step: step.into(), ok, exit, duration_ms: 0, output: String::new() };
    Ran { reports: vec![report], failure: (!ok).then(|| format!("{step} of {service} failed")), ..Ran::default() }
}

fn release_of(download: &Download) -> u64 {
    download.sha256.parse().unwrap()
}

fn is_in(share: &Share, service: &str) -> bool {
    match share {
        Share::All => true,
        Share::Of(entries) => entries.iter().any(|entry| entry.service == service),
    }
}

fn set(files: &mut BTreeMap<String, Text>, service: &str, text: Option<Text>) {
    files.remove(service);
    files.extend(text.map(|text| (service.to_owned(), text)));
}
