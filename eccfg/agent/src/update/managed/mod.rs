//! What an update does for the services of `services.toml`.
//!
//! Invariants:
//! * Between updates, a node has the services of its accepted plan. A transition has those of the plan that it leads
//!   to, also on the way back. The trees of both are in the working copy's stores, so going back needs no server.
//! * No command of a tree runs before the servers have cleared its declarations ([`prepare`]).
//! * No unit is started before its files are in place, nor enabled before they are accepted ([`units`]).
//! * What the agent has done to the machine is in its [`state`] before it does it, and it undoes nothing else.
//!
//! Non-goals: deleting users, directories or data, and changing packages that no service names.

mod clean_up;
mod daemons;
mod declared;
mod displace;
mod handover;
mod hold;
mod links;
mod packages;
mod prepare;
mod provide;
mod removal;
mod sources;
mod stage;
mod state;
mod tmpfiles;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_api::spec::{Declarations, NodeSpec};
use cluster_api::sync::blocking;
use cluster_daemon::client::ApiClient;
use cluster_documents::recipes::system;
use cluster_documents::{ConfError, FilesError, services};
use eccfg_agent_core::{Heads, NodePlan, ServiceRevert, ServiceTies};

use self::clean_up::Retry;
use self::declared::Declared;
pub(crate) use self::hold::hold_new_machine;
pub(super) use self::prepare::Tried;
use self::state::StateFile;
pub(super) use self::units::load_units;
use super::error::UpdaterError;
use super::tree::Tree;
use crate::drift::Expected;
use crate::facts::Gatherer;
use crate::install::{ChangedFiles, Target, changed_files};
use crate::report::Reporter;
use crate::services::{Service, Services};
use eccfg_base::trees::CommittedFiles;
use eccfg_base::update::UpdateError;

/// Trees whose declarations are kept in memory: the accepted one, a target, and those of a few held services.
const REMEMBERED: usize = 8;

/// The services of this node: those of `agent.toml`, and on a managed machine those of `services.toml`.
pub(crate) struct Managed {
    settings: Settings,
    pub(crate) machine: Option<Machine>,
    /// Those of the running transition, or else the accepted ones.
    pub(crate) services: Services,
    /// The services whose declarations the running transition changes in a way that they have to load.
    pub(super) changed: BTreeSet<String>,
    /// Whether it changes any declaration.
    pub(super) is_redeclared: bool,
    /// The directories whose declarations it reverts. Their files leave, where those of other former entries stay.
    pub(super) withdrawn: Vec<Target>,
    /// The services that it retires, and those that it only forgets.
    retired: Vec<String>,
    forgotten: Vec<Service>,
    /// The services for which it has installed packages.
    got_packages: BTreeSet<String>,
    /// What an operator should know about the prerequisites, until a report has it.
    pub(super) remarks: Vec<String>,
    /// How soon prerequisites are tried again, after an obstacle that is no fault of a commit.
    pub(crate) retry_pause: Option<Duration>,
    pub(crate) clean_up_retry: Retry,
    /// The services that wait for a source of packages, each with the package manager's message.
    failing_sources: BTreeMap<String, String>,
    /// The running transition has the services of a target. A repair has not.
    is_prepared: bool,
    data: PathBuf,
    tree: Tree,
    reporter: Reporter,
    state: StateFile,
    /// The last trees that were read.
    known: Vec<(Heads, Arc<Declared>)>,
    /// The revisions whose daemons were started.
    daemons_at: Heads,
}

/// What `boot.toml` and `agent.toml` say.
#[derive(Default)]
pub(crate) struct Settings {
    pub(crate) is_managed: bool,
    pub(crate) package_time: Duration,
    /// The services of `agent.toml`.
    pub(crate) local: Services,
}

/// What only an agent on a real machine has.
pub(crate) struct Machine {
    /// The directory of the node-local files.
    pub(crate) config: PathBuf,
    pub(crate) client: ApiClient,
    pub(crate) facts: Arc<Gatherer>,
}

/// The services whose former directories a transition takes back.
#[derive(Clone, Copy)]
enum Withdrawal<'a> {
    None,
    Of(&'a [String]),
    All,
}

impl Withdrawal<'_> {
    fn includes(self, service: &str) -> bool {
        match self {
            Self::None => false,
            Self::Of(names) => names.iter().any(|name| name == service),
            Self::All => true,
        }
    }
}

/// What the servers have to know of a node's services.
pub(crate) fn declarations(services: &Services, is_managed: bool) -> Declarations {
    Declarations { services: services.declarations(), systems: is_managed.then(system::names) }
}

/// Prepares the stored state for another subcluster, if `rename` finds revisions of a former one in it. The new one has
/// neither judged its commits with this node's services, nor has it the node's facts.
pub(super) fn follow_move(data: &Path, rename: impl FnOnce(&mut Heads) -> bool) {
    StateFile::open(data).change(|state| {
        if rename(&mut state.cleared) {
            state.is_final = false;
            state.has_sent_facts = false;
        }
    });
}

impl Managed {
    pub(super) fn open(data: &Path, tree: Tree, reporter: Reporter) -> Self {
        Self {
            settings: Settings::default(),
            machine: None,
            services: Services::default(),
            changed: BTreeSet::new(),
            is_redeclared: false,
            withdrawn: Vec::new(),
            retired: Vec::new(),
            forgotten: Vec::new(),
            got_packages: BTreeSet::new(),
            remarks: Vec::new(),
            retry_pause: None,
            clean_up_retry: Retry::none(),
            failing_sources: BTreeMap::new(),
            is_prepared: false,
            data: data.to_owned(),
            tree,
            reporter,
            state: StateFile::open(data),
            known: Vec::new(),
            daemons_at: Heads::new(),
        }
    }

    /// `managed` in `boot.toml`.
    pub(crate) fn is_on(&self) -> bool {
        self.settings.is_managed
    }

    pub(super) fn configure(&mut self, settings: Settings, accepted: &NodePlan) {
        let local = settings.local.0.iter().map(|service| service.name.clone()).collect();
        self.state.configure(settings.is_managed, local);
        self.settings = settings;
        let accepted = self.accepted_services(accepted);
        self.combine(&accepted, &accepted, Withdrawal::None);
        self.declare();
    }

    /// Ends whatever a transition or a trial run has done to the list of services.
    pub(super) fn use_accepted(&mut self, accepted: &NodePlan) {
        let accepted = self.accepted_services(accepted);
        self.switch(&accepted, &accepted, Withdrawal::None);
        self.is_prepared = false;
    }

    /// The services have accepted this plan, which is recorded.
    pub(super) fn accept(&self, accepted: &NodePlan) {
        if self.is_prepared {
            self.state.accept(&accepted.revisions);
        }
    }

    /// Makes the machine follow the accepted services. Idempotent. `is_complete`: all of them have their files.
    pub(super) async fn settle(&mut self, accepted: &NodePlan, is_complete: bool) {
        if self.is_on() {
            self.place_tmpfiles();
            self.enable_units().await;
            self.start_daemons().await;
        }
        self.order_metrics(accepted);
        self.review_hold(is_complete);
        self.end_handover();
    }

    /// Returns what the accepted services expect of the machine.
    pub(super) fn expected(&mut self, accepted: &NodePlan) -> Expected {
        if !self.is_on() {
            return Expected::default();
        }
        let mut state = self.state.get();
        state.replacements.retain(|service, _| self.owes(service));
        state.abandoned.retain(|service, _| self.is_kept(service, &self.services.0));
        state.abandoned.values_mut().for_each(|units| units.retain(|name| !self.needs_unit(name)));
        let running = self.services.0.iter().filter(|service| !service.is_idle);
        let versions =
            running.flat_map(|service| &service.packages).filter(|entry| entry.contains('=')).cloned().collect();
        Expected {
            is_managed: true,
            maintenance: self.accepted_services(accepted).document.maintenance.clone(),
            versions,
            owed: state.replacements.into_values().flat_map(|replacement| replacement.removed).collect(),
            broken: state.broken,
            failing_sources: self.failing_sources.clone(),
            abandoned: state.abandoned,
            sysctl_files: BTreeSet::new(),
        }
    }

    /// Compares the node's plans in two trees, which differ at these paths.
    pub(super) async fn files_changed(
        &self,
        before: &Heads,
        after: &Heads,
        paths: BTreeSet<String>,
    ) -> Result<ChangedFiles, UpdaterError> {
        // A plan reads the services of the repository from its own tree.
        let spec =
            NodeSpec::new(&self.tree.node, &self.tree.subcluster, declarations(&self.settings.local, self.is_on()));
        let tree = self.tree.clone();
        let [before, after] = [before, after].map(Heads::clone);
        let compare = move || {
            // The objects of the former revisions may be missing, as after the store was made anew.
            let Ok(before) = tree.files_at(&before) else { return Ok(ChangedFiles::new()) };
            Ok(changed_files(&before, &tree.files_at(&after)?, &paths, &spec)?)
        };
        blocking(compare).await.map_err(UpdateError::Died)?
    }

    /// Returns what ties the services of the accepted plan and of a target.
    pub(super) fn ties(&mut self, accepted: &NodePlan, target: &Heads) -> BTreeMap<String, ServiceTies> {
        let accepted = self.accepted_services(accepted);
        let desired = if self.is_on() { self.declared_at(target).unwrap_or_default() } else { Arc::default() };
        let is_active = self.state.get().is_active;
        let declared = accepted.services.iter().chain(&desired.services).filter(|one| !self.is_replaced(&one.name));
        let mut all: BTreeMap<String, ServiceTies> = BTreeMap::new();
        for service in declared.chain(&self.settings.local.0) {
            let ties = all.entry(service.name.clone()).or_default();
            ties.after.extend(service.after.iter().cloned());
            ties.reads_working_copy |= !service.declaration.paths.is_empty();
            ties.is_planned = is_active || self.is_replaced(&service.name);
        }
        all
    }

    /// Notes what the revert between two trees does to the declaration of a service.
    pub(super) fn judge_revert(&mut self, name: &str, before: &Heads, after: &Heads, revert: &mut ServiceRevert) {
        if !self.is_on() {
            return;
        }
        let before = self.declared_at(before).unwrap_or_default();
        let (Some(was), Ok(after)) = (before.get(name), self.declared_at(after)) else { return };
        let Some(is) = after.get(name) else {
            revert.withdraws = true;
            return;
        };
        revert.withdraws |= was.install.iter().any(|old| !has_directory(is, old));
        revert.empties |= is.is_idle && !was.is_idle;
    }

    /// Returns the accepted services to which the running transition gives other set-up commands.
    pub(super) fn accepted_with_other_setup(&mut self, accepted: &NodePlan) -> Vec<Service> {
        let mut services = self.accepted_services(accepted).services.clone();
        services.retain(|old| {
            let new = self.services.0.iter().find(|new| new.name == old.name);
            new.is_some_and(|new| new.prerequisites.setup != old.prerequisites.setup)
        });
        services
    }

    fn is_replaced(&self, name: &str) -> bool {
        self.settings.local.0.iter().any(|service| service.name == name)
    }

    fn accepted_services(&mut self, accepted: &NodePlan) -> Arc<Declared> {
        if self.state.get().is_active { self.cleared_services(accepted) } else { Arc::default() }
    }

    /// Returns the services of a plan that a transition has begun with. A tree with mistakes has begun none.
    fn cleared_services(&mut self, plan: &NodePlan) -> Arc<Declared> {
        let state = self.state.get();
        let is_cleared = self.is_on() && (state.is_active || state.cleared == plan.revisions);
        if is_cleared { self.declared_in(plan).unwrap_or_default() } else { Arc::default() }
    }

    /// Returns the services of a plan, each as its own revisions declare it.
    fn declared_in(&mut self, plan: &NodePlan) -> Result<Arc<Declared>, ConfError> {
        let mut declared = self.declared_at(&plan.revisions)?;
        for (name, held) in &plan.held {
            let former = self.declared_at(&held.runs).unwrap_or_default();
            Arc::make_mut(&mut declared).take_from(&former, name);
        }
        Ok(declared)
    }

    fn declared_at(&mut self, heads: &Heads) -> Result<Arc<Declared>, ConfError> {
        if heads.is_empty() {
            return Ok(Arc::default());
        }
        if let Some((_, known)) = self.known.iter().find(|(at, _)| at == heads) {
            return Ok(Arc::clone(known));
        }
        let declared = Arc::new(Declared::read(&self.files_at(heads)?, &self.tree.node)?);
        self.known.insert(0, (heads.clone(), Arc::clone(&declared)));
        self.known.truncate(REMEMBERED);
        Ok(declared)
    }

    fn files_at(&self, heads: &Heads) -> Result<CommittedFiles, FilesError> {
        self.tree.files_at(heads).map_err(|error| FilesError::new(services::FILE, error))
    }

    fn switch(&mut self, from: &Declared, to: &Declared, withdrawal: Withdrawal<'_>) {
        if self.is_on() {
            self.combine(from, to, withdrawal);
            self.declare();
        }
    }

    fn declare(&self) {
        self.reporter.declare(&declarations(&self.services, self.is_on()));
    }

    /// Chooses the services for the way between two trees. What only the first one has is forgotten, unless it is
    /// withdrawn: then it stays for this transition, and the installer takes its files back.
    fn combine(&mut self, from: &Declared, to: &Declared, withdrawal: Withdrawal<'_>) {
        let mut services = self.settings.local.0.clone();
        services.extend(to.services.iter().filter(|service| !self.is_replaced(&service.name)).cloned());
        let mut withdrawn: Vec<Target> = Vec::new();
        for old in from.services.iter().filter(|old| !self.is_replaced(&old.name) && withdrawal.includes(&old.name)) {
            let mut targets = old.install.clone();
            targets.retain(|target| !services.iter().any(|service| has_directory(service, target)));
            withdrawn.extend(targets);
            if to.get(&old.name).is_none() {
                services.push(Service { is_idle: true, install: Vec::new(), ..old.clone() });
            }
        }
        self.retired.clear();
        self.forgotten.clone_from(&from.services);
        self.forgotten.retain(|old| services.iter().all(|service| service.name != old.name));
        let mut changed = from.changed_plans(to);
        changed.retain(|name| !self.is_replaced(name));
        self.is_redeclared = !changed.is_empty() || !from.document.differing(&to.document).is_empty();
        self.changed = changed;
        self.withdrawn = withdrawn;
        self.services = Services(services).ordered();
    }
}

/// Whether a service installs the same directory of the layers at the same place.
fn has_directory(service: &Service, other: &Target) -> bool {
    service.install.iter().any(|own| own.install.from == other.install.from && own.install.to == other.install.to)
}
