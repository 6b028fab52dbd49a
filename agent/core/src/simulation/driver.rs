//! Lets the [machine](super::machine) perform the core's work, and kills the agent at a chosen step.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use async_trait::async_trait;
use config_documents::schema::downloads::Download;
use config_documents::schema::prerequisites::User;
use ec_wire::StepReport;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::managed::{Clearance, UnreviewedFile};

use super::Promise;
use super::history::{heads, number};
use super::machine::{Machine, Servers};
use crate::work::commands::{Command, Ran};
use crate::work::downloads::{self, Provided};
use crate::work::files::{Compared, Comparison, FileWork, OwnFile, OwnSearch, Removal, Share};
use crate::work::node::NodeWork;
use crate::work::prerequisites::{
    AccountWork, Brought, InstalledVersion, LackingPackage, Obstacle, Order, PackageWork, Removals, Represented,
    SourceFile, SourceWork,
};
use crate::work::units::{AffectedUnits, FirewallWork, UnitState, Verb};
use crate::{
    AgentReport, Entry, Goal, Halt, Heads, InstallEntry, Installation, Ledger, MachinePath, NodeRevisions, Observed,
    Permissions, Reverted, Service, Services, Setback, TreePath, Unmet,
};

/// An update of all services has about this many steps.
pub(super) const STEPS: usize = 80;

pub(super) struct Driver<'a> {
    pub(super) machine: &'a mut Machine,
    pub(super) servers: Servers<'a>,
    /// All but the working copy stays as it is.
    pub(super) seen: Observed,
    pub(super) is_cut_off: bool,
    /// An even number is before a step, and an odd one after it.
    pub(super) killed_at: Option<usize>,
    /// How many steps have begun.
    pub(super) steps: usize,
    /// The last report that was sent.
    pub(super) report: &'a mut Option<AgentReport>,
    pub(super) story: &'a mut Vec<String>,
}

/// Returns `None` if the agent was killed. Its future is then dropped, wherever it is.
pub(super) fn run_until_killed<T>(agent: impl Future<Output = T>) -> Option<T> {
    match pin!(agent).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

impl Driver<'_> {
    fn breaks(&self, promise: Promise) -> bool {
        self.servers.broken == Some(promise)
    }
}

#[async_trait(?Send)]
impl crate::Host for Driver<'_> {
    fn store(&mut self, ledger: &mut Ledger) -> Result<(), Halt> {
        *self.report = ledger.take_report().or(self.report.take());
        Ok(())
    }

    async fn begin_work(&mut self, name: &str, arguments: &dyn Debug, _: &[StepReport]) {
        assert!(self.steps < 100 * STEPS, "the attempt does not end\n{}", self.story.join("\n"));
        if let Some(killed_at) = self.killed_at.filter(|killed_at| killed_at / 2 == self.steps) {
            let work = format!("{name}{arguments:?}");
            self.story.push(format!("the agent is killed {} {work:.80}", ["before", "after"][killed_at % 2]));
        }
        if self.killed_at == Some(2 * self.steps) {
            pending::<()>().await;
        }
        self.steps += 1;
    }

    async fn observe(&mut self) -> Result<Observed, Halt> {
        if self.steps > 0 && self.killed_at == Some(2 * self.steps - 1) {
            pending::<()>().await;
        }
        let tree = if self.machine.tree == 0 { Heads::new() } else { heads(self.machine.tree) };
        Ok(Observed { tree, ..self.seen.clone() })
    }

    async fn end_runs(&mut self, _: BTreeSet<String>) {}
}

#[async_trait(?Send)]
impl crate::Machine for Driver<'_> {
    async fn fetch(&mut self, from: &NodeRevisions, to: &Goal, _: u64, ways_back: &[Entry]) -> Result<Reverted, Halt> {
        if self.is_cut_off {
            return Err(Halt::Interrupted);
        }
        Ok(self.servers.history.reverted(from, &to.revisions(), ways_back))
    }

    async fn read_plan(&mut self, revisions: &NodeRevisions, is_managed: bool) -> Result<Arc<Services>, Halt> {
        Ok(if is_managed { self.servers.history.plan(revisions) } else { Arc::default() })
    }

    async fn read_desired_plan(
        &mut self,
        revisions: &NodeRevisions,
        is_managed: bool,
    ) -> Result<Arc<Services>, Setback> {
        Ok(self.read_plan(revisions, is_managed).await?)
    }

    async fn changes(&mut self, request: &ChangesRequest) -> Result<Option<NodeChanges>, Halt> {
        if self.machine.has_compared() && self.breaks(Promise::LoadedOnce) {
            return Ok(None);
        }
        let commits = (!self.breaks(Promise::Alone)).then(|| self.servers.history.commits(request));
        Ok(Some(NodeChanges { commits, ..NodeChanges::default() }))
    }

    async fn changed_services(&mut self, before: &Heads, after: &Heads) -> Result<BTreeSet<String>, Halt> {
        Ok(self.servers.history.changed(number(before), number(after)).into_iter().map(str::to_owned).collect())
    }

    async fn continues(&mut self, _: &Heads, _: &Heads) -> Result<bool, Halt> {
        Ok(!self.breaks(Promise::Revert))
    }

    async fn find_removal(&mut self, service: &str, at: &Heads, _: u64, _: bool) -> Result<Removal, Halt> {
        Ok(match self.servers.history.removal(service, number(at)) {
            Removal::Commit if self.breaks(Promise::LastFile) => Removal::Revert(Heads::new()),
            removal => removal,
        })
    }

    async fn clearance(&mut self, heads: &Heads) -> Result<Clearance, Halt> {
        let mut unreviewed = Vec::new();
        if self.machine.unreviewed_from.is_some_and(|revision| revision <= number(heads)) {
            let (path, service) = ("default/b/file".to_owned(), Some("b".to_owned()));
            unreviewed.push(UnreviewedFile { path, sha256: String::new(), service });
        }
        Ok(Clearance { unreviewed, is_final: true })
    }

    async fn acknowledgement(&mut self, _: u64) -> Result<bool, Halt> {
        Ok(true)
    }

    async fn lacks_facts(&mut self, _: &Heads) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn send_facts(&mut self) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn change_files(&mut self, work: FileWork) -> Result<(), Halt> {
        self.machine.change_files(work);
        Ok(())
    }

    async fn find_own(&mut self, _: OwnSearch) -> Result<Vec<OwnFile>, Setback> {
        Ok(Vec::new())
    }

    async fn note_replaced(&mut self, _: BTreeSet<String>) -> Result<Vec<OwnFile>, Halt> {
        Ok(Vec::new())
    }

    async fn find_edits(&mut self, _: &[InstallEntry]) -> Result<Vec<MachinePath>, Halt> {
        Ok(Vec::new())
    }

    async fn drop_edits(&mut self, _: &[InstallEntry]) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn compare(&mut self, comparison: Comparison) -> Result<Compared, Setback> {
        Ok(self.machine.compare(&comparison, self.servers))
    }

    async fn stage(&mut self, heads: &Heads, _: &BTreeSet<TreePath>, _: &'static str) -> Result<(), Setback> {
        self.machine.staged = Some(number(heads));
        Ok(())
    }

    async fn install(&mut self) -> Result<(), Setback> {
        self.machine.install();
        Ok(())
    }

    async fn restore(&mut self, share: Share) -> Result<bool, Halt> {
        Ok(self.machine.restore(&share))
    }

    async fn move_back(&mut self, heads: &Heads) -> Result<(), Setback> {
        self.machine.tree = number(heads);
        Ok(())
    }

    async fn finish(&mut self) -> Result<Vec<String>, Halt> {
        self.machine.finish();
        Ok(Vec::new())
    }

    async fn has_secrets(&mut self, _: &[InstallEntry]) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn has_former_units(&mut self, _: &[InstallEntry]) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn exists(&mut self, _: &MachinePath) -> Result<bool, Halt> {
        Ok(self.machine.key.is_some())
    }

    async fn provide_release(&mut self, order: &downloads::Order) -> Result<Provided, Setback> {
        Ok(self.machine.download(&order.download))
    }

    async fn prune_releases(&mut self, running: Vec<Download>, wanted: Vec<Download>) -> Result<(), Halt> {
        self.machine.prune(&running, &wanted);
        Ok(())
    }

    async fn change_sources(&mut self, _: SourceWork) -> Result<(), Unmet> {
        Ok(())
    }

    async fn render_sources(&mut self, _: &Arc<Service>, _: &Heads) -> Result<Vec<SourceFile>, Unmet> {
        Ok(Vec::new())
    }

    async fn change_packages(&mut self, work: PackageWork) -> Result<(), Unmet> {
        if matches!(work, PackageWork::Complete) && self.machine.is_beyond_repair {
            return Err(Obstacle::refused("a script of a package fails").into());
        }
        self.machine.change_packages(work);
        Ok(())
    }

    async fn lacking_packages(&mut self, entries: &[String]) -> Result<Vec<LackingPackage>, Unmet> {
        let lacking = entries.iter().filter(|entry| !self.machine.packages.contains(*entry));
        Ok(lacking.map(|entry| LackingPackage { entry: entry.clone(), installed: InstalledVersion::None }).collect())
    }

    async fn unknown_packages(&mut self, _: Vec<String>) -> Result<BTreeSet<String>, Unmet> {
        Ok(BTreeSet::new())
    }

    async fn resolve_packages(&mut self, _: BTreeSet<String>) -> Result<Represented, Unmet> {
        Ok(Represented::default())
    }

    async fn units_of_package(&mut self, name: &str) -> Result<Vec<UnitState>, Unmet> {
        Ok(vec![self.machine.state(name)])
    }

    async fn snapshot_packages(&mut self, service: &str) -> Result<Installation, Unmet> {
        Ok(self.machine.snapshot(service))
    }

    async fn compare_packages(&mut self, before: &Installation, _: Vec<String>) -> Result<Brought, Unmet> {
        Ok(self.machine.brought_since(before))
    }

    async fn simulate_installation(&mut self, order: &Order) -> Result<Removals, Unmet> {
        Ok(self.machine.simulate(order))
    }

    async fn install_packages(&mut self, _: Order, _: bool) -> Result<Vec<String>, Unmet> {
        self.machine.install_d();
        Ok(Vec::new())
    }

    async fn simulate_removal(&mut self, order: Order) -> Result<BTreeSet<String>, Unmet> {
        if let Some(needed) = self.machine.needed.filter(|needed| order.packages.iter().any(|name| name == needed)) {
            return Err(Obstacle::refused(format!("another package needs {needed}")).into());
        }
        Ok(order.packages.into_iter().collect())
    }

    async fn save_package(&mut self, name: &str) -> Result<Vec<String>, Unmet> {
        self.machine.copies.insert(name.to_owned());
        Ok(Vec::new())
    }

    async fn change_accounts(&mut self, work: AccountWork) -> Result<(), Unmet> {
        match work {
            AccountWork::Join { .. } => self.machine.is_member = true,
            AccountWork::Leave { .. } => self.machine.is_member = false,
            _ => {}
        }
        Ok(())
    }

    async fn provide_user(&mut self, _: &User) -> Result<Option<String>, Unmet> {
        Ok(None)
    }

    async fn is_member(&mut self, _: &str, _: &str) -> Result<bool, Unmet> {
        Ok(self.machine.is_member)
    }

    async fn read_permissions(&mut self, _: &MachinePath) -> Result<Option<Permissions>, Unmet> {
        Ok(None)
    }

    async fn show_units(&mut self, names: &[String]) -> Result<Vec<UnitState>, Halt> {
        Ok(names.iter().map(|name| self.machine.state(name)).collect())
    }

    async fn have_loaded(&mut self, _: &str, _: &[String]) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn has_failed(&mut self, _: &str) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn change_unit(&mut self, verb: Verb, unit: &str) -> Result<bool, Halt> {
        self.machine.change_unit(verb, unit, self.servers.history);
        Ok(true)
    }

    async fn read_unit_files(&mut self, _: AffectedUnits) -> Result<(), Halt> {
        Ok(())
    }

    async fn keep_firewall(&mut self, _: FirewallWork) -> Result<(), Unmet> {
        Ok(())
    }

    async fn run(&mut self, command: Command) -> Result<Ran, Halt> {
        Ok(self.machine.run(command, self.servers))
    }

    async fn pass(&mut self, _: &'static str) -> Result<(), Halt> {
        Ok(())
    }

    async fn change_node(&mut self, _: NodeWork) -> Result<(), Halt> {
        Ok(())
    }

    async fn probe(&mut self, _: &BTreeSet<String>) -> Result<BTreeSet<String>, Halt> {
        Ok(BTreeSet::new())
    }

    async fn start_daemons(&mut self, _: BTreeSet<String>) -> Result<BTreeSet<String>, Halt> {
        Ok(BTreeSet::new())
    }

    async fn is_unready(&mut self) -> Result<bool, Halt> {
        Ok(false)
    }

    async fn checked_by_addresses(&mut self, _: Vec<String>) -> Result<BTreeSet<String>, Halt> {
        Ok(BTreeSet::new())
    }
}
