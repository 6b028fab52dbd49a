//! What a managed node does before it plans an update: it has the servers clear new declarations, provides
//! prerequisites, and sends its first facts. Prerequisites come before the plan, because they bring the owners of files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_api::error::Chain;
use cluster_api::managed::{Clearance, ClearanceRequest, FirstFacts};
use cluster_api::sync::blocking;
use cluster_api::{ClientError, FailureCause, NodeFailure, ReportState};
use cluster_daemon::client::escape;
use cluster_documents::ConfError;
use cluster_documents::recipes::system;
use eccfg_agent_core::{Agent, Course, Event, Heads, Refusal, Reverted, Transition};
use repos::worktree::OnOverlap;

use super::declared::Declared;
use super::removal::Removals;
use super::{Managed, Withdrawal};
use crate::install::InstallError;
use crate::os::packages;
use crate::update::activation::{Commands, Progress};
use crate::update::driver::Servers;
use crate::update::error::UpdaterError;
use eccfg_base::client::random_key;
use eccfg_base::update::UpdateError;

/// Between attempts while the node waits for another program or for an operator.
const PAUSE: Duration = Duration::from_secs(3);
/// Files that a message names.
const NAMED: usize = 5;

/// Whether a trial run can go on.
pub(in crate::update) enum Tried {
    /// With the services that cannot be checked, and what each of them lacks.
    Ready(Vec<(String, String)>),
    Refused(String),
}

/// What the servers say about the declarations of a tree.
enum Cleared {
    /// They have judged each commit for these services already.
    Before,
    /// `is_final`: they judge all later commits with this node's services.
    Now { is_final: bool },
    /// With what the node waits for.
    Not(String),
}

/// What the steps of one update share.
#[derive(Clone, Copy)]
pub(super) struct Update<'a> {
    pub(super) transition: &'a Transition,
    /// The prerequisites of unchanged services may be missing, too.
    pub(super) is_install_due: bool,
    applied_serial: u64,
    pub(super) commands: &'a Commands,
    pub(super) progress: &'a Progress<'a>,
}

impl Update<'_> {
    /// The agent stays free for newer targets, and to go back.
    pub(super) fn wait(self, why: String) -> Event {
        self.commands.say(self.progress, ReportState::Fetched, why);
        Event::Postponed(PAUSE)
    }
}

impl Managed {
    /// Makes the services of a transition the node's.
    pub(in crate::update) async fn prepare(
        &mut self,
        transition: &Transition,
        agent: &Agent,
        commands: &Commands,
        progress: &Progress<'_>,
        servers: &impl Servers,
    ) -> Result<Event, UpdaterError> {
        self.is_prepared = false;
        if !self.is_on() {
            return Ok(Event::Done);
        }
        let accepted = self.accepted_services(&agent.ledger.accepted());
        match transition.course {
            Course::Trial => unreachable!("a trial run installs no packages, and has its own steps"),
            Course::Update => {
                let is_install_due = agent.is_install_due();
                let applied_serial = agent.ledger.record().applied_serial;
                let update = Update { transition, is_install_due, applied_serial, commands, progress };
                return self.prepare_update(update, &accepted, servers).await;
            }
            Course::Repair | Course::Restore => self.switch(&accepted, &accepted, Withdrawal::None),
            Course::Resume => {
                let desired = self.cleared_services(&transition.to);
                let state = self.state.get();
                let withdrawal = if state.withdraws { Withdrawal::All } else { Withdrawal::Of(&state.withdrawn) };
                self.switch(&accepted, &desired, withdrawal);
                self.is_prepared = true;
            }
            Course::Rollback => {
                let failed = self.cleared_services(&transition.from);
                self.switch(&failed, &accepted, Withdrawal::All);
            }
            Course::Return => {
                let earlier = self.cleared_services(&transition.to);
                self.switch(&accepted, &earlier, Withdrawal::Of(&transition.services));
            }
        }
        self.restore_directories().await;
        Ok(Event::Done)
    }

    /// Makes the services of a trial run the node's. Those that lack prerequisites cannot be checked, and are left out.
    pub(in crate::update) async fn try_services(&mut self, trial: &Transition) -> Result<Tried, UpdaterError> {
        if !self.is_on() {
            return Ok(Tried::Ready(Vec::new()));
        }
        let accepted = self.accepted_services(&trial.from);
        let desired = match self.declared_in(&trial.to) {
            Ok(desired) => desired,
            Err(error) => return Ok(Tried::Refused(Chain(&error).to_string())),
        };
        if let Some(name) = self.emptied(&accepted, &desired, &trial.reverted) {
            return Ok(Tried::Refused(format!("{name} would be left without any file")));
        }
        if let Cleared::Not(why) = self.clear(&trial.to.revisions, &accepted, &desired).await? {
            return Ok(Tried::Refused(why));
        }
        self.combine(&accepted, &desired, Withdrawal::None);
        let mut unchecked: Vec<(String, String)> = Vec::new();
        for service in self.services.0.iter().filter(|service| self.changed.contains(&service.name)) {
            let entries = service.packages.clone();
            let mut missing = blocking(move || packages::missing(&entries)).await.map_err(UpdateError::Died)?;
            let former = accepted.get(&service.name).map(|former| &former.prerequisites);
            if !service.prerequisites.is_empty() && former != Some(&service.prerequisites) {
                missing.push("its new prerequisites".to_owned());
            }
            unchecked.extend((!missing.is_empty()).then(|| (service.name.clone(), missing.join(", "))));
        }
        self.services.0.retain(|service| unchecked.iter().all(|(name, _)| *name != service.name));
        Ok(Tried::Ready(unchecked))
    }

    async fn prepare_update(
        &mut self,
        update: Update<'_>,
        accepted: &Declared,
        servers: &impl Servers,
    ) -> Result<Event, UpdaterError> {
        let Transition { from, to, reverted, in_rings, .. } = update.transition;
        if from.is_empty() {
            self.check_out_early(&to.revisions).await?;
        }
        let desired = match self.declared_in(to) {
            Ok(desired) => desired,
            Err(error @ ConfError::Files(_)) => return Err(InstallError::Template(error.into()).into()),
            Err(error) => return Ok(Event::Refused(Refusal::new(error.to_string(), FailureCause::Change.into()))),
        };
        if !self.state.get().is_active {
            // From this report the servers learn that the node is managed.
            update.commands.say(update.progress, ReportState::Fetched, String::new());
        }
        let cleared = match self.clear(&to.revisions, accepted, &desired).await? {
            // A refusal would revert the commit.
            Cleared::Not(why) if *in_rings => return Ok(update.wait(why)),
            Cleared::Not(why) => {
                return Ok(Event::Refused(Refusal::new(why, FailureCause::Unreviewed.into()).transient()));
            }
            cleared => cleared,
        };
        // Only after the clearance: a part of this target may be accepted after the refusal.
        if let Some(name) = self.emptied(accepted, &desired, reverted) {
            let why = format!(
                "{name} would be left without any file; remove it from services.toml to keep its files, except those with secrets"
            );
            return Ok(Event::Refused(Refusal::new(why, change_of(&name))));
        }
        if let Some(earlier) = self.stage_before(update.transition, accepted, &desired, servers).await? {
            return Ok(earlier);
        }
        if let Some(obstacle) = self.provide(update, accepted, &desired).await {
            return Ok(obstacle);
        }
        if self.send_facts().await? {
            // The target that has them is about to arrive, and templates may need it.
            return Ok(Event::Postponed(PAUSE));
        }

        let Removals { withdrawn, retired } =
            self.removals(update.transition, update.applied_serial, accepted, &desired);
        self.state.change(|state| {
            state.withdraws = false;
            state.withdrawn.clone_from(&withdrawn);
            if let Cleared::Now { is_final } = cleared {
                state.cleared = to.revisions.clone();
                state.is_final = is_final;
            }
        });
        self.switch(accepted, &desired, Withdrawal::Of(&withdrawn));
        self.retired = retired;
        // The units of new packages have to start, also where no declaration has changed.
        let got_packages = std::mem::take(&mut self.got_packages);
        let is_running =
            |name: &String| desired.get(name).is_some_and(|one| !one.is_idle) && !to.held.contains_key(name);
        self.changed.extend(got_packages.into_iter().filter(is_running));
        self.is_prepared = true;
        Ok(Event::Done)
    }

    /// Returns a running service that would have no file, as after a misspelt `from`. Only the revert of its own files may
    /// stop it.
    fn emptied(&self, accepted: &Declared, desired: &Declared, reverted: &Reverted) -> Option<String> {
        for old in accepted.services.iter().filter(|old| !old.is_idle && !self.is_replaced(&old.name)) {
            let is_allowed = reverted.services.get(&old.name).is_some_and(|revert| revert.empties);
            if desired.get(&old.name).is_some_and(|new| new.is_idle) && !is_allowed {
                return Some(old.name.clone());
            }
        }
        None
    }

    /// Gives a new node its tree before its services have accepted it, so that DuraVIP votes and logs are kept
    /// whatever becomes of them.
    async fn check_out_early(&mut self, heads: &Heads) -> Result<(), UpdaterError> {
        let is_read = self.settings.local.0.iter().any(|service| !service.declaration.paths.is_empty());
        if is_read || self.tree.base()? == *heads || !self.tree.status().await?.is_clean() {
            return Ok(());
        }
        let staged = self.tree.stage(heads, "update", OnOverlap::Refuse).await?;
        self.tree.exchange_and_settle(staged).await?;
        self.start_daemons().await;
        Ok(())
    }

    /// Asks the servers, unless they have judged each commit for these services.
    async fn clear(&self, heads: &Heads, accepted: &Declared, desired: &Declared) -> Result<Cleared, UpdaterError> {
        let state = self.state.get();
        let is_all_new =
            !state.is_active || accepted.layers != desired.layers || (!state.is_final && state.cleared != *heads);
        if !is_all_new && accepted.document.differing(&desired.document).is_empty() {
            return Ok(Cleared::Before);
        }
        let Some(machine) = self.machine.as_ref().filter(|_| !desired.sources.is_empty()) else {
            return Ok(Cleared::Now { is_final: true });
        };
        let path = format!("/api/v1/nodes/{}/clearance", escape(&self.tree.node));
        let request = ClearanceRequest { repos: heads.clone(), systems: system::names() };
        let clearance: Clearance =
            machine.client.post_json_idempotent(&path, &request, &random_key()).await.map_err(UpdateError::Server)?;
        let is_new = |name: &String| {
            let [was, is] = [accepted, desired]
                .map(|declared| declared.get(name).map(|one| (&one.declaration, &one.prerequisites.sources)));
            (is_all_new || was != is) && !self.is_replaced(name)
        };
        let files = clearance.unreviewed.iter().filter(|file| file.service.as_ref().is_none_or(is_new));
        let paths: BTreeSet<&str> = files.map(|file| file.path.as_str()).collect();
        if paths.is_empty() {
            return Ok(Cleared::Now { is_final: clearance.is_final || !is_all_new });
        }
        let named = paths.iter().take(NAMED).copied().collect::<Vec<_>>().join(", ");
        let more = if paths.len() > NAMED { format!(" and {} more", paths.len() - NAMED) } else { String::new() };
        Ok(Cleared::Not(format!(
            "waits for `eccfg service accept {}`: its services would use files that were last changed without \
             control: {named}{more}",
            self.tree.node
        )))
    }

    /// Returns true if the servers have made a revision of them.
    async fn send_facts(&self) -> Result<bool, UpdaterError> {
        let Some(machine) = self.machine.as_ref().filter(|_| !self.state.get().has_sent_facts) else {
            return Ok(false);
        };
        let gatherer = Arc::clone(&machine.facts);
        let facts = blocking(move || gatherer.gather()).await.map_err(UpdateError::Died)?;
        let facts = FirstFacts { text: toml::to_string(&facts).unwrap_or_default() };
        let path = format!("/api/v1/nodes/{}/facts", escape(&self.tree.node));
        let answer: Result<bool, ClientError> = machine.client.post_json_idempotent(&path, &facts, &random_key()).await;
        let is_committed = match answer {
            Ok(is_committed) => is_committed,
            Err(error) if error.is_temporary() => return Err(UpdateError::Server(error).into()),
            Err(error) => {
                tracing::warn!(error = %Chain(&error), "the facts of this node wait for `eccfg node facts --commit`");
                false
            }
        };
        self.state.change(|state| state.has_sent_facts = true);
        Ok(is_committed)
    }
}

pub(super) fn change_of(service: &str) -> NodeFailure {
    NodeFailure { service: Some(service.to_owned()), ..FailureCause::Change.into() }
}
