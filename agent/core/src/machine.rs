//! What the core asks of the machine and of the servers, and what it finds.
//!
//! Work carries all that its effect needs, and never says which list it belongs to. It is idempotent. Work that has an answer
//! is a method of [`Machine`]. All other work is a variant of an enum, such as [`FileWork`].

mod context;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use config_documents::schema::downloads::Download;
use config_documents::schema::prerequisites::User;
use ec_wire::StepReport;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::managed::Clearance;

pub(crate) use self::context::{Account, Context, Memory, Unreported};
use crate::work::commands::{Command, Ran};
use crate::work::downloads::{self, Provided};
use crate::work::files::{Compared, Comparison, FileWork, OwnFile, OwnSearch, Removal, Share};
use crate::work::node::NodeWork;
use crate::work::prerequisites::{
    AccountWork, Brought, LackingPackage, Order, PackageWork, Removals, Represented, SourceFile, SourceWork,
};
use crate::work::units::{AffectedUnits, FirewallWork, UnitState, Verb};
use crate::{
    Entry, Goal, Halt, Heads, InstallEntry, Installation, Ledger, MachinePath, NodeRevisions, Observed, Permissions,
    Reverted, Service, Services, Setback, TreePath, Unmet,
};

/// What surrounds each piece of work.
#[async_trait(?Send)]
pub trait Host {
    /// Stores the ledger, and then sends its report.
    fn store(&mut self, ledger: &mut Ledger) -> Result<(), Halt>;

    /// Precedes each piece of work. `reports` are those of the running list so far.
    async fn begin_work(&mut self, name: &str, arguments: &dyn Debug, reports: &[StepReport]);

    /// Follows each piece of work.
    async fn observe(&mut self) -> Result<Observed, Halt>;

    /// Waits until no command of `eccfg run` runs for these services.
    async fn end_runs(&mut self, services: BTreeSet<String>);
}

/// Declares each method in [`Machine`], and in [`Context`] with the [`Host`] around it.
macro_rules! work {
    ($($(#[$comment:meta])* fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        /// A real machine with its servers, or a simulated one.
        #[async_trait(?Send)]
        pub trait Machine: Host {
            $($(#[$comment])* async fn $name(&mut self, $($argument: $type),*) -> $result;)*
        }

        impl Context<'_> {
            $($(#[$comment])* pub(crate) async fn $name(&mut self, $($argument: $type),*) -> $result {
                self.begin_work(stringify!($name), &($(&$argument,)*)).await;
                let result = self.machine.$name($($argument),*).await;
                self.end_work(result).await
            })*
        }
    };
}

work! {
    // Questions to the servers and to the history. They change nothing that a service sees.

    /// Fetches the objects of a target, and finds its reverts. It is postponed if the target is outdated.
    fn fetch(from: &NodeRevisions, to: &Goal, applied_serial: u64, ways_back: &[Entry]) -> Result<Reverted, Halt>;
    /// A tree that cannot be used declares nothing.
    fn read_plan(revisions: &NodeRevisions, is_managed: bool) -> Result<Arc<Services>, Halt>;
    /// A tree that cannot be used is refused.
    fn read_desired_plan(revisions: &NodeRevisions, is_managed: bool) -> Result<Arc<Services>, Setback>;
    /// Asks which commit changes which service. Returns `None` if no server has answered.
    fn changes(request: &ChangesRequest) -> Result<Option<NodeChanges>, Halt>;
    /// Returns the services whose plans differ. The working copy counts as one.
    fn changed_services(before: &Heads, after: &Heads) -> Result<BTreeSet<String>, Halt>;
    /// Whether `to` has the commits of `from` in its history.
    fn continues(from: &Heads, to: &Heads) -> Result<bool, Halt>;
    /// Looks for the commit since which a service has had no file, among so many commits before `at`.
    fn find_removal(service: &str, at: &Heads, commits: u64, counts_absent: bool) -> Result<Removal, Halt>;
    fn clearance(heads: &Heads) -> Result<Clearance, Halt>;
    /// Waits until the servers have stored a report about the target with this serial. Returns whether they have.
    fn acknowledgement(serial: u64) -> Result<bool, Halt>;
    /// Whether these revisions have no facts of the node, and its `services.toml` may fail for that.
    fn lacks_facts(heads: &Heads) -> Result<bool, Halt>;
    /// Sends the node's first facts. Returns whether the servers have made a revision of them.
    fn send_facts() -> Result<bool, Halt>;

    // The working copy and the installed files.

    fn change_files(work: FileWork) -> Result<(), Halt>;
    /// Returns the machine's own files that a plan would change or remove.
    fn find_own(search: OwnSearch) -> Result<Vec<OwnFile>, Setback>;
    /// Records that those have been replaced, except for these held services. Returns the replaced files.
    fn note_replaced(held: BTreeSet<String>) -> Result<Vec<OwnFile>, Halt>;
    /// Returns the files of these entries that were edited by hand, and that the installation has not replaced since.
    fn find_edits(entries: &[InstallEntry]) -> Result<Vec<MachinePath>, Halt>;
    /// Lets the next comparisons replace the edited files of these entries. Returns whether there are any.
    fn drop_edits(entries: &[InstallEntry]) -> Result<bool, Halt>;
    /// Compares the desired files with the machine, and lists the changes for the commands.
    fn compare(comparison: Comparison) -> Result<Compared, Setback>;
    /// Writes the next working copy beside the present one. No local edit blocks the `reverted` paths.
    fn stage(heads: &Heads, reverted: &BTreeSet<TreePath>, reason: &'static str) -> Result<(), Setback>;
    /// Puts the new files in place.
    fn install() -> Result<(), Setback>;
    /// Puts the former files back. Returns whether there was a journal.
    fn restore(share: Share) -> Result<bool, Halt>;
    /// Moves the working copy back. Local edits refuse that.
    fn move_back(heads: &Heads) -> Result<(), Setback>;
    /// Ends the installation with its new files. Returns remarks for the operator.
    fn finish() -> Result<Vec<String>, Halt>;
    /// Whether an installed file of these entries has a secret.
    fn has_secrets(entries: &[InstallEntry]) -> Result<bool, Halt>;
    /// Whether an installed file of these entries has taken the place of a unit of the machine.
    fn has_former_units(entries: &[InstallEntry]) -> Result<bool, Halt>;
    /// Whether anything is at this path. A link counts, wherever it leads.
    fn exists(path: &MachinePath) -> Result<bool, Halt>;

    // Prerequisites.

    /// Starts a download unless the node has the release or is downloading it, and waits a few seconds for its end. It is
    /// postponed by a newer target.
    fn provide_release(order: &downloads::Order) -> Result<Provided, Setback>;
    /// Removes old releases beside the `running` ones, except the `wanted` ones. Cancels a download that is not wanted.
    fn prune_releases(running: Vec<Download>, wanted: Vec<Download>) -> Result<(), Halt>;
    fn change_sources(work: SourceWork) -> Result<(), Unmet>;
    fn render_sources(service: &Arc<Service>, heads: &Heads) -> Result<Vec<SourceFile>, Unmet>;
    fn change_packages(work: PackageWork) -> Result<(), Unmet>;
    /// Returns those of these entries of `packages` whose own packages are not installed as named.
    fn lacking_packages(entries: &[String]) -> Result<Vec<LackingPackage>, Unmet>;
    /// Returns those of these names that neither the machine nor a source knows.
    fn unknown_packages(names: Vec<String>) -> Result<BTreeSet<String>, Unmet>;
    fn resolve_packages(names: BTreeSet<String>) -> Result<Represented, Unmet>;
    /// Returns the states of an installed package's units.
    fn units_of_package(name: &str) -> Result<Vec<UnitState>, Unmet>;
    /// Returns the machine before anything is installed for this service.
    fn snapshot_packages(service: &str) -> Result<Installation, Unmet>;
    /// Compares packages and units with those before an installation. `units` are those of its service.
    fn compare_packages(before: &Installation, units: Vec<String>) -> Result<Brought, Unmet>;
    /// It is an obstacle if the order would do other harm than the removals that it allows.
    fn simulate_installation(order: &Order) -> Result<Removals, Unmet>;
    /// Installs, and starts nothing. `replaces` says whether the simulation has shown removals. Returns warnings.
    fn install_packages(order: Order, replaces: bool) -> Result<Vec<String>, Unmet>;
    /// Returns all packages that would leave with those of the order. It is an obstacle if one is not removable.
    fn simulate_removal(order: Order) -> Result<BTreeSet<String>, Unmet>;
    /// Downloads an installed package for the way back. Returns warnings.
    fn save_package(name: &str) -> Result<Vec<String>, Unmet>;
    fn change_accounts(work: AccountWork) -> Result<(), Unmet>;
    /// Returns a remark for the operator, if there is one.
    fn provide_user(user: &User) -> Result<Option<String>, Unmet>;
    /// Creates the group if necessary.
    fn is_member(user: &str, group: &str) -> Result<bool, Unmet>;
    /// Returns `None` if there is no such directory.
    fn read_permissions(directory: &MachinePath) -> Result<Option<Permissions>, Unmet>;

    // Units and commands. No probe of a service runs between its consecutive commands.

    /// Returns nothing where systemd does not answer.
    fn show_units(names: &[String]) -> Result<Vec<UnitState>, Halt>;
    /// Whether the compared files of a service were in place before these units, and those of the files, started.
    fn have_loaded(service: &str, units: &[String]) -> Result<bool, Halt>;
    /// Whether this unit, or one that it wraps, has failed.
    fn has_failed(unit: &str) -> Result<bool, Halt>;
    /// Returns whether it has succeeded.
    fn change_unit(verb: Verb, unit: &str) -> Result<bool, Halt>;
    /// Makes systemd read its files and run its generators, if the installation may have changed a unit.
    fn read_unit_files(units: AffectedUnits) -> Result<(), Halt>;
    fn keep_firewall(work: FirewallWork) -> Result<(), Unmet>;
    fn run(command: Command) -> Result<Ran, Halt>;
    /// Passes a point at which a test can kill the agent.
    fn pass(point: &'static str) -> Result<(), Halt>;

    // What surrounds the services.

    fn change_node(work: NodeWork) -> Result<(), Halt>;
    /// Probes these services now. Returns those that are failing already, or fail `health_fall` times in a row.
    fn probe(services: &BTreeSet<String>) -> Result<BTreeSet<String>, Halt>;
    /// Enables and starts the daemons to which the working copy gives work, except these. Returns their names.
    fn start_daemons(started: BTreeSet<String>) -> Result<BTreeSet<String>, Halt>;
    /// Whether the node must own no virtual address, because its services are not ready.
    fn is_unready() -> Result<bool, Halt>;
    /// Returns those of these services that a check of an address names.
    fn checked_by_addresses(services: Vec<String>) -> Result<BTreeSet<String>, Halt>;
}
