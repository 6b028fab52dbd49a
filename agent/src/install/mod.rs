//! Installs files of the layers where services read them, as `install` in `agent.toml` says.
//!
//! A committer decides contents; the machine's own file decides places, owners and modes. In the order of an
//! update:
//! 1. [`wanted`] takes the node's plan, with its edits and links ([`declared`]), and [`decide`] compares it with the machine.
//! 2. A check sees the result at its real place ([`preview`]).
//! 3. The [`journal`] is written, then the files are changed ([`change`], [`whole`]).
//! 4. Once the services have accepted them, they enter the [`inventory`]. Otherwise the old ones are
//!    restored.
//! 5. While a revision may still be taken back, its journal is [`kept`].
//!
//! Invariants: after a crash at any point and the next start, the files of an installation are all old or all
//! new. What the agent has not installed itself is [`saved`] before it is replaced. No link is followed
//! ([`access`]).
//!
//! Non-goals: packages, users and services. They belong to the machine.

mod access;
mod adopt;
pub(crate) mod adopt_locally;
pub(crate) mod cause;
mod change;
mod decide;
mod declared;
mod edits;
mod hand_work;
mod inventory;
mod journal;
mod kept;
mod labels;
mod lines;
pub(crate) mod lost_secrets;
mod mounts;
mod originals;
pub(crate) mod origins;
mod own;
mod plan;
pub(crate) mod preview;
mod saved;
pub(crate) mod sealed;
mod secrets;
mod share;
mod takeover;
mod undone;
mod wanted;
mod whole;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[cfg(test)]
pub(crate) use agent_core::OwnKeys;
use agent_core::work::files::{Layers, Share, Undone};
pub use agent_core::{InstallEntry, MachinePath};
use agent_core::{Revisions, Service, TreePath};
use config_documents::Files;
use config_plan::{Change, PlanError, Planner};
use ec_client::agent_files::{BEGUN, is_interrupted};
use ec_daemon::os::files::FileError;
use ec_wire::spec::NodeSpec;

use super::{fault, with_spare};
use access::{AccessError, Ownership, Stamp};
#[cfg(test)]
pub(crate) use adopt::{Selection, find_all};
use change::{Changer, Side};
use decide::Facts;
pub(crate) use declared::declared_entry;
pub(crate) use edits::Returned;
use inventory::{Inventory, above, below};
use journal::{Journal, JournalError};
use kept::KeptContents;
use origins::Origins;
use own::Waiting;
use plan::ChangeSet;
pub(crate) use plan::NotInstallable;
use saved::Saved;
pub(crate) use undone::{ChangedServices, changed_services};
pub(crate) use wanted::source_entries;
pub(crate) use wanted::wanted_files;
use wanted::{Permissions, Selected, Wanted, WantedError};

/// In the data directory: the journal of an installation that is checked.
const NEXT: &str = "install.next";
/// An empty file beside [`BEGUN`]. Without it, a lost journal would look like that of an installation which has ended.
const BEGUN_MARK: &str = "installing";
/// An empty directory on which checks mount what they need.
const SCRATCH: &str = "scratch";

/// Removes a spare copy without its journal. A released agent leaves one if it ends an installation that this agent has begun.
pub(crate) fn remove_outdated_spare(data: &Path) -> Result<(), FileError> {
    let journal = data.join(BEGUN);
    if is_interrupted(data) && !journal.exists() {
        remove_mark(data);
        with_spare::remove(&journal)?;
    }
    Ok(())
}

/// The mark goes before the journal, whose removal syncs the directory.
fn remove_mark(data: &Path) {
    // There may be none.
    let _ = std::fs::remove_file(data.join(BEGUN_MARK));
}

/// The installed files of this machine. Its calls read and write files.
#[derive(Debug)]
pub(crate) struct Installer {
    data: PathBuf,
    /// The agent's directories, in which nothing is installed, as they are configured and without links.
    own: Vec<String>,
    inventory: Inventory,
    pub(crate) origins: Origins,
    /// By service.
    waiting: BTreeMap<String, Waiting>,
    secrets: secrets::Store,
    /// False while the inventory differs from the one on disk.
    is_stored: bool,
    /// The templates of the inventory as it is on disk.
    stored_templates: BTreeSet<String>,
    /// The installation that has begun.
    begun: Option<Journal>,
    /// The one that is planned, while its services are checked.
    next: Option<Journal>,
    /// A planned installation that needs no journal.
    unrecorded: Option<ChangeSet>,
    /// Paths whose edits the next plan may replace.
    discarded: BTreeSet<MachinePath>,
    /// Those that a plan has seen. They count until the agent's attempt ends.
    replaceable: BTreeSet<MachinePath>,
    /// The last update that an edit has blocked.
    blocked: Option<Revisions>,
    /// What `blocked` was when edits were last marked as adopted. That update lacks them, and their commit may be refused.
    blocked_before_adoption: Option<Revisions>,
    /// What is known about files that were not touched since they were last read.
    seen: BTreeMap<MachinePath, (Option<Stamp>, bool)>,
}

/// An installation cannot go on now.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Template(PlanError),
    #[error("the values of secrets have to be fetched")]
    MissingSecrets(Vec<ec_wire::SecretFetch>),
}

/// Where a check finds the files that are about to be installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Preview {
    pub(crate) journal: PathBuf,
    pub(crate) scratch: PathBuf,
}

/// What is to be installed.
pub(crate) struct Request<'a> {
    pub(crate) spec: &'a NodeSpec,
    pub(crate) parts: &'a [Part<'a>],
    /// The directories of held services. Their files stay as they are.
    pub(crate) untouched: &'a [InstallEntry],
    /// Entries whose declarations are reverted. Their files leave, where those of other former entries stay.
    pub(crate) withdrawn: &'a [InstallEntry],
    pub(crate) limit: Option<Limit<'a>>,
    pub(crate) revisions: &'a Revisions,
    pub(crate) layers: &'a Layers,
}

/// Services that get their files from one tree.
pub(crate) struct Part<'a> {
    pub(crate) files: &'a dyn Files,
    pub(crate) services: &'a [Arc<Service>],
}

/// Says that all installed files are those of one tree. Then only what the changed paths touch is planned.
#[derive(Clone, Copy)]
pub(crate) struct Limit<'a> {
    pub(crate) before: &'a dyn Files,
    pub(crate) changed: &'a BTreeSet<TreePath>,
}

impl Installer {
    /// `data` is the agent's data directory, `others` are further directories in which nothing is installed.
    pub(crate) fn open(data: &Path, others: &[&Path]) -> Result<Installer, InstallError> {
        let inventory = Inventory::load(data);
        Ok(Installer {
            data: data.to_owned(),
            own: others.iter().chain([&data]).flat_map(|path| [path.display().to_string(), real_path(path)]).collect(),
            stored_templates: wanted::installed_templates(&inventory),
            inventory,
            origins: Origins::load(data),
            waiting: BTreeMap::new(),
            secrets: secrets::Store::open(data),
            is_stored: true,
            begun: Journal::load(&data.join(BEGUN))?,
            next: None,
            unrecorded: None,
            discarded: BTreeSet::new(),
            blocked: None,
            blocked_before_adoption: None,
            replaceable: BTreeSet::new(),
            seen: BTreeMap::new(),
        })
    }

    /// True if nothing is installed.
    pub(crate) fn is_empty(&self) -> bool {
        self.inventory.files.is_empty() && self.inventory.absent.is_empty() && self.inventory.edits.is_empty()
    }

    /// Returns the installed files below a directory.
    pub(crate) fn files_below(&self, directory: &str) -> Vec<MachinePath> {
        below(&self.inventory.files, directory).map(|(path, _)| path.clone()).collect()
    }

    /// Returns the files that these entries have, and all files below a directory, once the present installation is done.
    pub(crate) fn files_of(&self, entries: &[InstallEntry], directory: Option<&str>) -> BTreeSet<MachinePath> {
        let select = |inventory: &Inventory| {
            let mut paths: BTreeSet<_> = entries.iter().flat_map(|entry| inventory.paths_of(entry)).cloned().collect();
            if let Some(directory) = directory {
                paths.extend(below(&inventory.files, directory).map(|(path, _)| path.clone()));
            }
            paths.retain(|path| inventory.files.contains_key(path));
            paths
        };
        let mut paths = select(&self.inventory);
        if let Some(changes) = self.current() {
            paths.retain(|path| !changes.earlier.files.contains_key(path));
            paths.extend(select(&changes.inventory));
        }
        paths
    }

    /// Whether an installed file of these entries has a secret.
    pub(crate) fn has_secrets(&self, entries: &[InstallEntry]) -> bool {
        let mut paths = entries.iter().flat_map(|entry| self.inventory.paths_of(entry));
        paths.any(|path| self.inventory.files.get(path).is_some_and(|file| !file.secrets.is_empty()))
    }

    /// Whether an installed file of these entries has taken the place of a unit of the machine.
    pub(crate) fn has_former_units(&self, entries: &[InstallEntry]) -> bool {
        let is_unit = |path: &&MachinePath| [".service", ".socket", ".timer"].iter().any(|end| path.ends_with(end));
        let paths = entries.iter().flat_map(|entry| self.inventory.paths_of(entry));
        paths.filter(is_unit).any(|path| self.inventory.former.contains_key(path))
    }

    /// Whether an installation has begun and not ended.
    pub(crate) fn has_begun(&self) -> bool {
        self.begun.is_some()
    }

    /// Returns the path of the journal, if an installation has begun and its journal is gone.
    pub(crate) fn lost_journal(&self) -> Option<PathBuf> {
        (self.begun.is_none() && self.data.join(BEGUN_MARK).exists()).then(|| self.data.join(BEGUN))
    }

    /// True if no installation has begun since the last journal was planned, also by an earlier agent.
    pub(crate) fn has_unbegun_plan(&self) -> bool {
        self.data.join(NEXT).exists()
    }

    /// Plans an installation. Nothing changes yet. There is no preview if it needs no journal.
    pub(crate) fn plan(
        &mut self,
        request: &Request<'_>,
    ) -> Result<Result<Option<Preview>, NotInstallable>, InstallError> {
        self.abandon();
        if !request.layers.is_hypothetical {
            self.replaceable.append(&mut self.discarded);
        }
        let lost = request.layers.only_lost.then(|| self.lost());
        let mut wanted = Wanted { keeps_owners: request.layers.keeps_own_files, ..Wanted::default() };
        for part in request.parts {
            // A mistake of another service must not keep lost files away.
            let mut services = part.services.to_vec();
            if let Some(lost) = &lost {
                let has_lost = |entry| self.inventory.paths_of(entry).any(|path| lost.contains(path));
                services =
                    part.services.iter().filter(|service| service.install.iter().any(has_lost)).cloned().collect();
            }
            match self.desire(request, &Part { files: part.files, services: &services }) {
                Ok(more) => wanted.add(more),
                // The target is not at fault, so it is not rejected.
                Err(WantedError::Later(error)) => return Err(*error),
                Err(error) => return Ok(Err(error.into())),
            }
        }
        let entries: Vec<InstallEntry> =
            request.parts.iter().flat_map(Part::entries).chain(request.withdrawn.to_vec()).collect();
        if let Some(lost) = &lost {
            wanted.limit_to(lost);
        } else if let Err(refusal) = wanted.leave_out(request.untouched, &entries, &self.inventory) {
            return Ok(Err(refusal));
        }
        if let Err(refusal) = declared::refuse_conflicts(&wanted, request.parts) {
            return Ok(Err(refusal));
        }
        let undone = undone::with_withdrawn(&request.layers.undone, request.withdrawn, &self.inventory);
        let planned = self.plan_wanted(wanted, &undone, &entries, request.revisions, request.layers.keep_as)?;
        if !request.layers.is_hypothetical && planned.as_ref().is_err_and(NotInstallable::is_edit) {
            self.blocked = Some(request.revisions.clone());
        }
        Ok(planned)
    }

    /// Returns the desired files of one part, as far as they can differ from the accepted ones.
    fn desire(&self, request: &Request<'_>, part: &Part<'_>) -> Result<Wanted, WantedError> {
        self.select(request, part, |selected| {
            let mut wanted = Wanted::of(selected, &part.entries(), Permissions::of)?;
            self.secrets.reveal(selected, &mut wanted, request.layers.is_hypothetical)?;
            declared::add(&mut wanted, request, part)?;
            Ok(wanted)
        })
    }

    /// Plans the files of one part that can differ from the accepted ones, and passes them to `read`.
    fn select<T>(
        &self,
        request: &Request<'_>,
        part: &Part<'_>,
        read: impl FnOnce(&Selected<'_>) -> Result<T, WantedError>,
    ) -> Result<T, WantedError> {
        let spec = request.spec.with_only(part.services.iter().map(|service| service.declaration.clone()).collect());
        let templates = self.templates();
        let planner = Planner::on_node(part.files, &spec.name, Some(&spec.subcluster))?.with_templates(&templates);
        let limit = request.limit.filter(|_| self.replaceable.is_empty());
        let changed = limit.iter().flat_map(|limit| limit.changed).map(ToString::to_string).collect();
        let selected = match limit {
            Some(Limit { before, .. }) => {
                let change = Change::leading_to(planner, before, &changed);
                match change.diff(&spec).ok().and_then(|diff| Selected::changed(&diff, &self.inventory)) {
                    Some(selected) => selected,
                    None => Selected::whole(&change.after().plan(&spec))?,
                }
            }
            None => Selected::whole(&planner.plan(&spec))?,
        };
        read(&selected)
    }

    /// Returns the templates that the installed files were made of.
    fn templates(&self) -> Cow<'_, BTreeSet<String>> {
        if self.is_stored {
            Cow::Borrowed(&self.stored_templates)
        } else {
            Cow::Owned(wanted::installed_templates(&self.inventory))
        }
    }

    fn plan_wanted(
        &mut self,
        wanted: Wanted,
        undone: &Undone,
        entries: &[InstallEntry],
        revisions: &Revisions,
        kept_as: Option<u64>,
    ) -> Result<Result<Option<Preview>, NotInstallable>, InstallError> {
        let (inventory, own, discarded, saved) =
            (&self.inventory, &self.own, &self.replaceable, &Saved::new(&self.data));
        let (origins, kept) = (&self.origins, &KeptContents::new(&self.data));
        let precedes_adoption = self.blocked_before_adoption.as_ref() == Some(revisions);
        let facts = Facts {
            wanted: &wanted,
            inventory,
            origins,
            entries,
            own,
            discarded,
            undone,
            revisions,
            precedes_adoption,
            saved,
            kept,
        };
        let (mut plan, restored) = match decide::decide(facts) {
            Ok(decided) => decided,
            Err(refusal) => return Ok(Err(refusal)),
        };
        plan.inventory.files.extend(wanted.recalled);
        plan.inventory.former.extend(wanted.recalled_former);
        plan.given_back = wanted.given_back;
        let changed =
            plan.changes.iter().map(|change| &change.path).chain(plan.directories.iter().map(|new| &new.path));
        let touched: BTreeSet<&str> = changed.flat_map(|path| [path.as_str(), access::split(path).0]).collect();
        if let Some(path) = touched.into_iter().find(|path| access::is_immutable(path)) {
            return Ok(Err(NotInstallable::Immutable(path.to_owned())));
        }
        // A restarted agent must know which files a service has adopted or given back, even if none changes. A return is
        // planned again after a restart, and should not wait for a disk.
        let must_outlast_restart = !plan.services.is_empty() && !undone.is_everything;
        // A way back also needs the entries of files that the update only forgets.
        let forgets_files = plan.earlier.files.keys().any(|path| !plan.inventory.files.contains_key(path))
            || plan.earlier.edits.keys().any(|path| !plan.inventory.edits.contains_key(path));
        let needs_journal = !plan.changes.is_empty() || must_outlast_restart || (kept_as.is_some() && forgets_files);
        if !needs_journal {
            self.unrecorded = Some(plan);
            return Ok(Ok(None));
        }
        let journal = Journal::new(ChangeSet { kept_as, ..plan }, wanted.files, restored)?;
        let preview = Preview { journal: self.data.join(NEXT), scratch: self.scratch()? };
        ec_daemon::os::files::write_atomic(&preview.journal, &journal.to_bytes(), 0o600)?;
        self.next = Some(journal);
        Ok(Ok(Some(preview)))
    }

    /// The installation that is planned, or has begun.
    fn current(&self) -> Option<&ChangeSet> {
        self.next.as_ref().or(self.begun.as_ref()).map(|journal| &journal.plan).or(self.unrecorded.as_ref())
    }

    /// The paths that it changes for each service.
    pub(crate) fn changed_paths(&self) -> BTreeMap<String, BTreeSet<MachinePath>> {
        self.current().map(|plan| plan.services.clone()).unwrap_or_default()
    }

    /// Returns the changed paths of a service, if all are installed for the first time and are in place already.
    pub(crate) fn taken_over(&self, service: &str) -> Option<Vec<String>> {
        let plan = self.current()?;
        let paths = plan.services.get(service)?;
        let is_written = plan.changes.iter().any(|change| paths.contains(&change.path));
        let is_known = paths.iter().any(|path| self.inventory.has(path));
        // The others must be absent, and are.
        let present = paths.iter().filter(|path| plan.inventory.has(path));
        (!is_written && !is_known).then(|| present.map(ToString::to_string).collect())
    }

    /// An empty directory on which a check that sees no preview can mount something, too.
    pub(crate) fn scratch(&self) -> Result<PathBuf, FileError> {
        let scratch = self.data.join(SCRATCH);
        ec_daemon::os::files::create_dirs(&scratch, 0o700)?;
        Ok(scratch)
    }

    /// Forgets what was planned, also by an earlier agent. After [`begin`](Self::begin) there is nothing to forget.
    ///
    /// An empty [`NEXT`] stays. On a full disk the stored ledger may still have the update, which must not look as if it had begun.
    pub(crate) fn abandon(&mut self) {
        let next = self.data.join(NEXT);
        self.unrecorded = None;
        if self.next.take().is_some() && self.begun.is_none() {
            // `begin` may have renamed the journal, and then failed to sync the directory.
            let _ = std::fs::rename(self.data.join(BEGUN), &next);
        }
        // There may be none.
        let _ = std::fs::File::options().write(true).truncate(true).open(next);
    }

    /// Protects the edits again that the plans so far could replace.
    pub(crate) fn forget_discarded(&mut self) {
        self.replaceable.clear();
    }

    /// Begins the planned installation: from here on it can be brought to an end after a crash. Files that
    /// others have made are saved.
    pub(crate) fn begin(&mut self) -> Result<(), InstallError> {
        let Some(journal) = &self.next else {
            if self.has_unbegun_plan() {
                // The mark of an abandoned plan would make the next start forget this update.
                ec_daemon::os::files::remove(&self.data.join(NEXT))?;
            }
            return Ok(());
        };
        let saved = Saved::new(&self.data);
        for change in journal.plan.changes.iter().filter(|change| change.is_foreign) {
            saved.keep(&change.path, &change.path)?;
        }
        ec_daemon::os::files::rename(&self.data.join(NEXT), &self.data.join(BEGUN))?;
        with_spare::write_spare(&self.data.join(BEGUN), &journal.to_bytes());
        // Like the spare copy, it is not synced, and no update depends on it.
        let _ = std::fs::File::create(self.data.join(BEGUN_MARK));
        self.begun = self.next.take();
        Ok(())
    }

    /// Installs the files, if an installation has begun. Idempotent.
    pub(crate) fn install(&self) -> Result<(), AccessError> {
        self.begun.iter().try_for_each(|journal| self.bring_to(journal, Side::New))
    }

    /// Restores files from before the installation. Returns false if that has changed none of them. Idempotent. Their
    /// installation ends with [`forget`](Self::forget).
    pub(crate) fn restore(&self, share: &Share) -> Result<bool, AccessError> {
        let Some(journal) = &self.begun else { return Ok(false) };
        let undo = |journal: &Journal| self.bring_to(journal, Side::Old).map(|()| !journal.plan.changes.is_empty());
        match share {
            Share::All => undo(journal),
            Share::Of(entries) => undo(&journal.with_plan(journal.plan.split(entries).0)),
        }
    }

    fn bring_to(&self, journal: &Journal, side: Side) -> Result<(), AccessError> {
        let saved = Saved::new(&self.data);
        Changer::new(journal, Some(&saved), Ownership::Required).bring_to(side)
    }

    /// What an operator should know about the files that were there before the installation.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let Some(plan) = self.current() else { return Vec::new() };
        let mut remarks = Vec::new();
        let count = plan.changes.iter().filter(|change| change.is_foreign && !plan.only_edits(&change.path)).count();
        if count > 0 {
            let files = if count == 1 { "file" } else { "files" };
            remarks.push(format!("{count} replaced {files} saved in {}", Saved::new(&self.data).root().display()));
        }
        if let Some((path, mode)) = plan.narrowed.first_key_value() {
            let others = plan.narrowed.len() - 1;
            let others = if others == 0 { String::new() } else { format!(", and {others} more keep theirs") };
            remarks.push(format!("{path} keeps the mode {mode:04o}{others}; `mode` in `install` sets another one"));
        }
        remarks
    }

    /// Saves files of the working copy whose edits are about to be dropped.
    pub(crate) fn save(&self, paths: &[MachinePath]) -> Result<(), AccessError> {
        paths.iter().try_for_each(|path| match Saved::new(&self.data).keep(path, path) {
            // A directory has taken its place, and stays.
            Err(error) if error.is_obstacle() => Ok(()),
            kept => kept,
        })
    }

    pub(crate) fn save_and_remove(&self, paths: &[MachinePath]) -> Result<(), AccessError> {
        for path in paths {
            Saved::new(&self.data).keep(path, path)?;
            access::remove(path)?;
        }
        Ok(())
    }

    /// Ends the installation of files that are restored.
    pub(crate) fn forget(&mut self, share: &Share) -> Result<(), InstallError> {
        if let Share::Of(entries) = share {
            return self.forget_part(entries);
        }
        self.unrecorded = None;
        remove_mark(&self.data);
        let Some(journal) = &self.begun else { return Ok(()) };
        sync(journal)?;
        // An agent that was killed when the update ended may have recorded the new ones already.
        self.is_stored &= !self.inventory.replace(&journal.plan.inventory, &journal.plan.earlier);
        self.store()?;
        with_spare::remove(&self.data.join(BEGUN))?;
        self.end();
        Ok(())
    }

    /// Ends an installation that the services have accepted, whose record could not be written then.
    pub(crate) fn complete(&mut self) -> Result<(), InstallError> {
        self.install()?;
        self.finish()
    }

    /// Ends an installation that the services have accepted.
    pub(crate) fn finish(&mut self) -> Result<(), InstallError> {
        remove_mark(&self.data);
        let Some(plan) = self.begun.as_ref().map(|journal| &journal.plan).or(self.unrecorded.as_ref()) else {
            return self.store();
        };
        for root in &plan.whole {
            whole::finish(root)?;
        }
        let is_other = self.inventory.replace(&plan.earlier, &plan.inventory);
        self.is_stored &= !is_other && plan.changes.is_empty();
        self.inventory.adopted.retain(|path, _| !plan.services.values().any(|paths| paths.contains(path)));
        self.inventory.note_abandoned(plan);
        self.origins.note_leaving(plan);
        self.waiting.retain(|service, waiting| !waiting.outlasts_target || !plan.services.contains_key(service));
        remove_unused_directories(plan, &mut self.inventory);
        if let Some(journal) = &self.begun {
            fault::point("agent.installing");
            sync(journal)?;
            self.store()?;
            fault::point("agent.installing");
            self.retire_journal()?;
        }
        self.end();
        self.store()
    }

    /// Forgets the installation, and what is known about its files.
    fn end(&mut self) {
        let plan = self.begun.take().map(|journal| journal.plan).or(self.unrecorded.take()).unwrap_or_default();
        for path in plan.services.values().flatten().chain(plan.earlier.files.keys()).chain(plan.earlier.edits.keys()) {
            self.seen.remove(path);
        }
    }

    /// Writes the inventory, unless it is on disk already.
    fn store(&mut self) -> Result<(), InstallError> {
        if !self.is_stored {
            self.inventory.store(&self.data)?;
            self.stored_templates = wanted::installed_templates(&self.inventory);
            self.is_stored = true;
        }
        Ok(())
    }
}

impl Part<'_> {
    fn entries(&self) -> Vec<InstallEntry> {
        self.services.iter().flat_map(|service| service.install.clone()).collect()
    }
}

/// The path without links, as far as it exists.
fn real_path(path: &Path) -> String {
    path.canonicalize().unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// Makes the changed files durable.
fn sync(journal: &Journal) -> Result<(), AccessError> {
    journal.plan.changes.iter().try_for_each(|change| access::sync(&change.path))
}

/// Removes the directories that the agent has made for files which have gone, if they are empty.
fn remove_unused_directories(plan: &ChangeSet, inventory: &mut Inventory) {
    let gone = plan.earlier.files.keys().filter(|path| !plan.inventory.files.contains_key(*path));
    let directories: BTreeSet<&str> = gone.flat_map(|path| above(path)).collect();
    // The innermost first.
    for directory in directories.into_iter().rev() {
        let is_unused =
            inventory.directories.contains(directory) && below(&inventory.files, directory).next().is_none();
        if is_unused && access::remove_directory(directory).is_ok_and(|is_removed| is_removed) {
            inventory.directories.remove(directory);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
