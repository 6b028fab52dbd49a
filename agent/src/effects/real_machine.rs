//! Passes each piece of the core's work to its effect.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use agent_core::work::commands::{Command, Ran};
use agent_core::work::downloads::{self, Provided};
use agent_core::work::files::{Compared, Comparison, FileWork, OwnFile, OwnSearch, Removal, Share};
use agent_core::work::node::NodeWork;
use agent_core::work::prerequisites::{
    AccountWork, Brought, LackingPackage, Obstacle, Order, PackageWork, Removals, Represented, SourceFile, SourceWork,
};
use agent_core::work::units::{AffectedUnits, FirewallWork, UnitState, Verb};
use agent_core::{
    Entry, Goal, Halt, Heads, InstallEntry, Installation, Ledger, Machine, MachinePath, NodeRevisions, Now, Observed,
    Permissions, Reverted, Service, Services, Setback, TreePath, Unmet,
};
use agent_machine::directories;
use agent_machine::systemd::states::states;
use async_trait::async_trait;
use config_documents::schema::downloads::Download;
use config_documents::schema::prerequisites::User;
use ec_daemon::control::Parts;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::managed::Clearance;
use ec_wire::sync::locked;
use ec_wire::{ServiceHealth, StepReport};

use super::driver::{Servers, store_and_report};
use super::stored::LedgerFiles;
use super::{Effects, accounts, packages, setup};
use crate::fault;
use crate::stop::Stop;

/// This machine and its servers, for one attempt or trial run.
pub(super) struct RealMachine<'a, S> {
    pub(super) effects: &'a mut Effects,
    pub(super) files: &'a mut LedgerFiles,
    pub(super) servers: &'a S,
    pub(super) clock: &'a dyn Fn() -> Now,
    /// Ends a running command.
    pub(super) stop: &'a Stop,
    /// The client of a trial run, and how many reports it has got.
    pub(super) client: Option<(&'a Parts, usize)>,
}

impl<S> RealMachine<'_, S> {
    /// Runs work that blocks beside the agent's loop.
    async fn beside<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T, Obstacle> + Send + 'static,
    ) -> Result<T, Unmet> {
        self.effects.without_turn();
        Ok(agent_machine::perform(work).await?)
    }
}

#[async_trait(?Send)]
impl<S> agent_core::Host for RealMachine<'_, S> {
    fn store(&mut self, ledger: &mut Ledger) -> Result<(), Halt> {
        Ok(store_and_report(ledger, self.files, &self.effects.reporter)?)
    }

    async fn begin_work(&mut self, _: &str, _: &dyn Debug, reports: &[StepReport]) {
        let Some((parts, shown)) = &mut self.client else { return };
        while let Some(report) = reports.get(*shown) {
            // If the receiver is gone, no client waits for the answer.
            let _ = parts.send(report.clone()).await;
            *shown += 1;
        }
    }

    async fn observe(&mut self) -> Result<Observed, Halt> {
        let states = self.effects.reporter.states();
        let mut seen = Observed {
            now: (self.clock)(),
            tree: self.effects.tree.base()?,
            healthy: Default::default(),
            working: Default::default(),
            failing: Default::default(),
            probations: states.probation_failures(),
            is_stopping: self.effects.stop.is_requested(),
        };
        for (name, service) in states.services {
            if service.state == ServiceHealth::Healthy {
                seen.healthy.insert(name.clone());
            }
            if service.state == ServiceHealth::Failing {
                seen.failing.insert(name, service.reason.unwrap_or_default());
            } else if !service.needs_attention() {
                seen.working.insert(name);
            }
        }
        Ok(seen)
    }

    async fn end_runs(&mut self, services: BTreeSet<String>) {
        self.effects.runs.until_ended(services).await;
    }
}

#[async_trait(?Send)]
impl<S: Servers> Machine for RealMachine<'_, S> {
    async fn fetch(
        &mut self,
        from: &NodeRevisions,
        to: &Goal,
        applied_serial: u64,
        ways_back: &[Entry],
    ) -> Result<Reverted, Halt> {
        self.effects.without_turn().fetch(from, to, applied_serial, ways_back, self.servers).await
    }

    async fn read_plan(&mut self, revisions: &NodeRevisions, is_managed: bool) -> Result<Arc<Services>, Halt> {
        Ok(self.effects.without_turn().read_plan(revisions, is_managed).await?)
    }

    async fn read_desired_plan(
        &mut self,
        revisions: &NodeRevisions,
        is_managed: bool,
    ) -> Result<Arc<Services>, Setback> {
        self.effects.without_turn().read_desired_plan(revisions, is_managed).await
    }

    async fn changes(&mut self, request: &ChangesRequest) -> Result<Option<NodeChanges>, Halt> {
        Ok(self.servers.changes(&self.effects.without_turn().tree.node, request).await)
    }

    async fn changed_services(&mut self, before: &Heads, after: &Heads) -> Result<BTreeSet<String>, Halt> {
        Ok(self.effects.without_turn().differing_services(before.clone(), after.clone()).await?)
    }

    async fn continues(&mut self, from: &Heads, to: &Heads) -> Result<bool, Halt> {
        Ok(self.effects.without_turn().tree.continues(from, to))
    }

    async fn find_removal(
        &mut self,
        service: &str,
        at: &Heads,
        commits: u64,
        counts_absent: bool,
    ) -> Result<Removal, Halt> {
        Ok(self
            .effects
            .without_turn()
            .find_removal(service.to_owned(), counts_absent, at.clone(), commits, self.servers)
            .await?)
    }

    async fn clearance(&mut self, heads: &Heads) -> Result<Clearance, Halt> {
        Ok(self.effects.without_turn().clearance(heads.clone(), self.servers).await?)
    }

    async fn acknowledgement(&mut self, serial: u64) -> Result<bool, Halt> {
        Ok(self.servers.acknowledge(&self.effects.without_turn().reporter, serial).await)
    }

    async fn lacks_facts(&mut self, heads: &Heads) -> Result<bool, Halt> {
        Ok(self.effects.without_turn().lacks_facts(heads.clone()).await?)
    }

    async fn send_facts(&mut self) -> Result<bool, Halt> {
        Ok(self.effects.without_turn().send_facts(self.servers).await?)
    }

    async fn change_files(&mut self, work: FileWork) -> Result<(), Halt> {
        Ok(self.effects.without_turn().change_files(work).await?)
    }

    async fn find_own(&mut self, search: OwnSearch) -> Result<Vec<OwnFile>, Setback> {
        self.effects.without_turn().find_own(search, self.servers).await
    }

    async fn note_replaced(&mut self, held: BTreeSet<String>) -> Result<Vec<OwnFile>, Halt> {
        Ok(self.effects.without_turn().with_installer(move |installer| installer.note_replaced(&held)).await?)
    }

    async fn find_edits(&mut self, entries: &[InstallEntry]) -> Result<Vec<MachinePath>, Halt> {
        Ok(self.effects.without_turn().find_edits(entries.to_vec()).await?)
    }

    async fn drop_edits(&mut self, entries: &[InstallEntry]) -> Result<bool, Halt> {
        let entries = entries.to_vec();
        Ok(!self
            .effects
            .without_turn()
            .with_installer(move |installer| installer.discard_edits_of(&entries))
            .await?
            .is_empty())
    }

    async fn compare(&mut self, comparison: Comparison) -> Result<Compared, Setback> {
        self.effects.without_turn().compare(comparison, self.servers).await
    }

    async fn stage(
        &mut self,
        heads: &Heads,
        reverted: &BTreeSet<TreePath>,
        reason: &'static str,
    ) -> Result<(), Setback> {
        self.effects.without_turn().stage(heads, reverted, reason).await
    }

    async fn install(&mut self) -> Result<(), Setback> {
        self.effects.without_turn().install_new().await
    }

    async fn restore(&mut self, share: Share) -> Result<bool, Halt> {
        Ok(self.effects.without_turn().restore(share).await?)
    }

    async fn move_back(&mut self, heads: &Heads) -> Result<(), Setback> {
        self.effects.without_turn().move_back(heads).await
    }

    async fn finish(&mut self) -> Result<Vec<String>, Halt> {
        Ok(self.effects.without_turn().finish().await?)
    }

    async fn has_secrets(&mut self, entries: &[InstallEntry]) -> Result<bool, Halt> {
        Ok(locked(&self.effects.without_turn().installer).has_secrets(entries))
    }

    async fn has_former_units(&mut self, entries: &[InstallEntry]) -> Result<bool, Halt> {
        Ok(locked(&self.effects.without_turn().installer).has_former_units(entries))
    }

    async fn exists(&mut self, path: &MachinePath) -> Result<bool, Halt> {
        Ok(setup::exists(path))
    }

    async fn provide_release(&mut self, order: &downloads::Order) -> Result<Provided, Setback> {
        self.effects.without_turn().provide(order, self.servers).await
    }

    async fn prune_releases(&mut self, running: Vec<Download>, wanted: Vec<Download>) -> Result<(), Halt> {
        Ok(self.effects.without_turn().downloads.prune(running, wanted).await?)
    }

    async fn change_sources(&mut self, work: SourceWork) -> Result<(), Unmet> {
        Ok(self.effects.without_turn().change_sources(work)?)
    }

    async fn render_sources(&mut self, service: &Arc<Service>, heads: &Heads) -> Result<Vec<SourceFile>, Unmet> {
        Ok(self.effects.without_turn().render_sources(service, heads.clone()).await?)
    }

    async fn change_packages(&mut self, work: PackageWork) -> Result<(), Unmet> {
        Ok(self.effects.without_turn().change_packages(work).await?)
    }

    async fn lacking_packages(&mut self, entries: &[String]) -> Result<Vec<LackingPackage>, Unmet> {
        let entries = entries.to_vec();
        self.beside(move || Ok(packages::lacking(entries))).await
    }

    async fn unknown_packages(&mut self, names: Vec<String>) -> Result<BTreeSet<String>, Unmet> {
        self.beside(move || Ok(packages::unknown(names))).await
    }

    async fn resolve_packages(&mut self, names: BTreeSet<String>) -> Result<Represented, Unmet> {
        self.beside(move || Ok(packages::resolve(names))).await
    }

    async fn units_of_package(&mut self, name: &str) -> Result<Vec<UnitState>, Unmet> {
        self.effects.without_turn();
        Ok(packages::units_of(BTreeSet::from([name.to_owned()])).await?)
    }

    async fn snapshot_packages(&mut self, service: &str) -> Result<Installation, Unmet> {
        let service = service.to_owned();
        self.beside(move || Ok(packages::snapshot(service))).await
    }

    async fn compare_packages(&mut self, before: &Installation, units: Vec<String>) -> Result<Brought, Unmet> {
        self.effects.without_turn();
        Ok(packages::compare(before, units).await?)
    }

    async fn simulate_installation(&mut self, order: &Order) -> Result<Removals, Unmet> {
        Ok(packages::simulate(self.effects.without_turn().transaction(order.clone())).await?)
    }

    async fn install_packages(&mut self, order: Order, replaces: bool) -> Result<Vec<String>, Unmet> {
        Ok(self.effects.without_turn().install_packages(order, replaces).await?)
    }

    async fn simulate_removal(&mut self, order: Order) -> Result<BTreeSet<String>, Unmet> {
        let transaction = self.effects.transaction(order);
        self.beside(move || transaction.simulate_removal()).await
    }

    async fn save_package(&mut self, name: &str) -> Result<Vec<String>, Unmet> {
        let copies = self.effects.copies();
        let name = name.to_owned();
        self.beside(move || copies.save(&name)).await
    }

    async fn change_accounts(&mut self, work: AccountWork) -> Result<(), Unmet> {
        self.beside(move || accounts::change(work)).await
    }

    async fn provide_user(&mut self, user: &User) -> Result<Option<String>, Unmet> {
        let user = user.clone();
        self.beside(move || agent_machine::accounts::provide_user(&user)).await
    }

    async fn is_member(&mut self, user: &str, group: &str) -> Result<bool, Unmet> {
        let user = user.to_owned();
        let group = group.to_owned();
        self.beside(move || accounts::is_member(&user, &group)).await
    }

    async fn read_permissions(&mut self, directory: &MachinePath) -> Result<Option<Permissions>, Unmet> {
        let directory = directory.clone();
        self.beside(move || Ok(directories::permissions(&directory))).await
    }

    async fn show_units(&mut self, names: &[String]) -> Result<Vec<UnitState>, Halt> {
        Ok(states(names).await)
    }

    async fn have_loaded(&mut self, service: &str, units: &[String]) -> Result<bool, Halt> {
        Ok(self.effects.have_loaded(service.to_owned(), units.to_vec()).await)
    }

    async fn has_failed(&mut self, unit: &str) -> Result<bool, Halt> {
        let unit = unit.to_owned();
        Ok(agent_machine::perform(move || Ok(agent_recipes::is_down(&unit))).await.unwrap_or(true))
    }

    async fn change_unit(&mut self, verb: Verb, unit: &str) -> Result<bool, Halt> {
        self.effects.change_unit(verb, unit).await
    }

    async fn read_unit_files(&mut self, units: AffectedUnits) -> Result<(), Halt> {
        self.effects.read_unit_files(&units).await;
        Ok(())
    }

    async fn keep_firewall(&mut self, work: FirewallWork) -> Result<(), Unmet> {
        Ok(self.effects.keep_rules(work).await?)
    }

    async fn run(&mut self, command: Command) -> Result<Ran, Halt> {
        self.effects.run_command(command, self.stop).await
    }

    async fn pass(&mut self, point: &'static str) -> Result<(), Halt> {
        fault::point(point);
        Ok(())
    }

    async fn change_node(&mut self, work: NodeWork) -> Result<(), Halt> {
        self.effects.without_turn().change_node(work).await;
        Ok(())
    }

    async fn probe(&mut self, services: &BTreeSet<String>) -> Result<BTreeSet<String>, Halt> {
        let Some(machine) = &self.effects.without_turn().machine else { return Ok(BTreeSet::new()) };
        Ok(machine.watcher.prober().failing_before_update(services).await)
    }

    async fn start_daemons(&mut self, started: BTreeSet<String>) -> Result<BTreeSet<String>, Halt> {
        Ok(self.effects.without_turn().start_daemons(&started).await)
    }

    async fn is_unready(&mut self) -> Result<bool, Halt> {
        Ok(self.effects.without_turn().is_unready())
    }

    async fn checked_by_addresses(&mut self, services: Vec<String>) -> Result<BTreeSet<String>, Halt> {
        Ok(self.effects.without_turn().checked_among(services))
    }
}
