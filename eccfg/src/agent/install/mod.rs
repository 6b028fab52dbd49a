//! Installs files of the layers where services read them, as `install` in `agent.toml` says.
//!
//! A committer decides contents; the machine's own file decides places, owners and modes. In the order of an
//! update:
//! 1. [`wanted`] renders what the layers give, and [`plan`] compares it with the machine.
//! 2. A check sees the result at its real place ([`preview`]).
//! 3. The [`journal`] is written, then the files are changed ([`change`], [`whole`]).
//! 4. Once the services have accepted them, they enter the [`inventory`]. Otherwise the old ones are
//!    restored.
//!
//! Invariants: after a crash at any point and the next start, the files of an installation are all old or all
//! new. What the agent has not installed itself is [`saved`] before it is replaced. No link is followed
//! ([`access`]).
//!
//! Non-goals: packages, users and services. They belong to the machine.

mod access;
mod adopt;
mod change;
mod inventory;
mod journal;
mod mounts;
mod plan;
pub(crate) mod preview;
mod saved;
pub(crate) mod sealed;
mod wanted;
mod whole;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cluster::documents::{ConfError, Files};
use cluster::os::files::FileError;

use super::fault;
use access::{AccessError, Ownership, Stamp};
pub(crate) use adopt::{Found, LeftOut, deleted, find};
use change::{Changer, Side};
use inventory::Inventory;
use journal::{Journal, JournalError};
pub(crate) use plan::Refusal;
use saved::Saved;
pub(crate) use wanted::{Target, wanted_files};

/// In the data directory: the journal of an installation that is checked, and of one that has begun.
const NEXT: &str = "install.next";
const BEGUN: &str = "install.journal";
/// An empty directory on which checks mount what they need.
const SCRATCH: &str = "scratch";

/// The installed files of this machine. Its calls read and write files.
#[derive(Debug)]
pub(crate) struct Installer {
    data: PathBuf,
    /// The agent's directories, in which nothing is installed, as they are configured and without links.
    own: Vec<String>,
    inventory: Inventory,
    /// False after a failed write of the inventory.
    is_stored: bool,
    /// The installation that has begun.
    begun: Option<Journal>,
    /// The one that is planned, while its services are checked.
    next: Option<Journal>,
    /// The inventory after a planned update that changes no file.
    unrecorded: Option<Inventory>,
    /// Paths whose edits the next plan may replace.
    discarded: BTreeSet<String>,
    /// Those that the last plan could replace.
    replaceable: BTreeSet<String>,
    /// What is known about files that were not touched since they were last read.
    seen: BTreeMap<String, (Option<Stamp>, bool)>,
}

/// An installation cannot go on now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InstallError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Template(ConfError),
}

/// Where a check finds the files that are about to be installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Preview {
    pub(crate) journal: PathBuf,
    pub(crate) scratch: PathBuf,
}

/// What an update is about to install.
#[derive(Clone, Debug, Default)]
pub(crate) struct Planned {
    /// The services of which something changes.
    pub(crate) services: BTreeSet<String>,
    /// `None` if no file changes.
    pub(crate) preview: Option<Preview>,
}

impl Installer {
    /// `data` is the agent's data directory, `others` are further directories in which nothing is installed.
    pub(crate) fn open(data: &Path, others: &[&Path]) -> Result<Installer, InstallError> {
        // Planned by an agent that was killed before it began.
        let _ = std::fs::remove_file(data.join(NEXT));
        Ok(Installer {
            data: data.to_owned(),
            own: others.iter().chain([&data]).flat_map(|path| [path.display().to_string(), real_path(path)]).collect(),
            inventory: Inventory::load(data),
            is_stored: true,
            begun: Journal::load(&data.join(BEGUN))?,
            next: None,
            unrecorded: None,
            discarded: BTreeSet::new(),
            replaceable: BTreeSet::new(),
            seen: BTreeMap::new(),
        })
    }

    /// True if nothing is installed.
    pub(crate) fn is_empty(&self) -> bool {
        self.inventory.files.is_empty()
    }

    /// Plans the installation of what `files`, a staged working copy, has for the node. Nothing changes yet.
    /// `subcluster` is that of the certificate.
    pub(crate) fn plan(
        &mut self,
        files: &dyn Files,
        node: &str,
        subcluster: &str,
        targets: &[Target],
    ) -> Result<Result<Planned, Refusal>, InstallError> {
        self.abandon();
        self.replaceable = std::mem::take(&mut self.discarded);
        let planned = wanted_files(files, node, Some(subcluster), targets).map_err(Refusal::from).and_then(|wanted| {
            let plan = plan::plan(&wanted, targets, &self.inventory, &self.own, &self.replaceable)?;
            Ok((wanted, plan))
        });
        let (wanted, plan) = match planned {
            Ok(planned) => planned,
            // The target is not at fault, so it is not rejected.
            Err(Refusal::Wanted(wanted::WantedError::Unfinished(error))) => {
                self.discarded = std::mem::take(&mut self.replaceable);
                return Err(InstallError::Template(error));
            }
            Err(refusal) => return Ok(Err(refusal)),
        };
        if plan.changes.is_empty() {
            self.unrecorded = Some(plan.inventory);
            return Ok(Ok(Planned::default()));
        }
        let services = plan.changed_services(&wanted, targets, &self.inventory);
        let journal = Journal::new(plan, wanted)?;
        let preview = Preview { journal: self.data.join(NEXT), scratch: self.scratch()? };
        journal.store(&preview.journal)?;
        self.next = Some(journal);
        Ok(Ok(Planned { services, preview: Some(preview) }))
    }

    /// An empty directory on which a check that sees no preview can mount something, too.
    pub(crate) fn scratch(&self) -> Result<PathBuf, FileError> {
        let scratch = self.data.join(SCRATCH);
        cluster::os::files::create_dirs(&scratch, 0o700)?;
        Ok(scratch)
    }

    /// Forgets what was planned. After [`begin`](Self::begin) there is nothing to forget.
    pub(crate) fn abandon(&mut self) {
        self.unrecorded = None;
        if self.next.take().is_some() {
            // One that stays is replaced by the next.
            let _ = std::fs::remove_file(self.data.join(NEXT));
        }
    }

    /// Forgets what was planned until the same is planned again.
    pub(crate) fn postpone(&mut self) {
        self.abandon();
        self.discarded.append(&mut self.replaceable);
    }

    /// Begins the planned installation: from here on it can be brought to an end after a crash. Files that
    /// others have made are saved.
    pub(crate) fn begin(&mut self) -> Result<(), InstallError> {
        let Some(journal) = &self.next else { return Ok(()) };
        let saved = Saved::new(&self.data);
        for change in journal.plan.changes.iter().filter(|change| change.is_foreign) {
            saved.keep(&change.path, &change.path)?;
        }
        cluster::os::files::rename(&self.data.join(NEXT), &self.data.join(BEGUN))?;
        self.begun = self.next.take();
        Ok(())
    }

    /// Installs the files, if an installation has begun. Idempotent.
    pub(crate) fn install(&self) -> Result<(), AccessError> {
        self.bring_to(Side::New)
    }

    /// Restores the files from before the installation. Returns false if none has begun. Idempotent; the
    /// installation ends with [`forget`](Self::forget).
    pub(crate) fn restore(&self) -> Result<bool, AccessError> {
        self.bring_to(Side::Old)?;
        Ok(self.begun.is_some())
    }

    fn bring_to(&self, side: Side) -> Result<(), AccessError> {
        let Some(journal) = &self.begun else { return Ok(()) };
        let saved = Saved::new(&self.data);
        Changer { journal, saved: Some(&saved), ownership: Ownership::Required }.bring_to(side)
    }

    /// Where the files are that the installation has replaced and that were there before, if there are any.
    pub(crate) fn replaced(&self) -> Option<String> {
        let count = self.begun.as_ref()?.plan.changes.iter().filter(|change| change.is_foreign).count();
        let files = if count == 1 { "file" } else { "files" };
        (count > 0).then(|| format!("{count} replaced {files} saved in {}", Saved::new(&self.data).root().display()))
    }

    /// Ends an installation whose files are restored.
    pub(crate) fn forget(&mut self) -> Result<(), InstallError> {
        self.unrecorded = None;
        if let Some(journal) = &self.begun {
            sync(journal)?;
            // An agent that was killed when the update ended may have recorded the new ones already.
            let earlier = journal.plan.earlier.clone();
            self.record(earlier)?;
            cluster::os::files::remove(&self.data.join(BEGUN))?;
            self.begun = None;
        }
        Ok(())
    }

    /// Ends an installation that the services have accepted, whose record could not be written then.
    pub(crate) fn complete(&mut self) -> Result<(), InstallError> {
        self.install()?;
        self.finish()
    }

    /// Ends an installation that the services have accepted.
    pub(crate) fn finish(&mut self) -> Result<(), InstallError> {
        let Some(journal) = &self.begun else {
            return self.unrecorded.take().map_or(Ok(()), |inventory| self.record(inventory));
        };
        let plan = &journal.plan;
        let mut inventory = plan.inventory.clone();
        for root in &plan.whole {
            whole::finish(root)?;
        }
        fault::point("agent.installing");
        // The innermost first.
        for directory in plan.inventory.directories.iter().rev() {
            let is_used = inventory.files.keys().any(|path| change::is_within(path, directory));
            if !is_used && access::remove_directory(directory).is_ok_and(|is_removed| is_removed) {
                inventory.directories.remove(directory);
            }
        }
        sync(journal)?;
        inventory.store(&self.data)?;
        fault::point("agent.installing");
        cluster::os::files::remove(&self.data.join(BEGUN))?;
        (self.inventory, self.is_stored) = (inventory, true);
        self.seen.clear();
        self.begun = None;
        Ok(())
    }

    /// Takes over an inventory that differs in nothing but its entries.
    fn record(&mut self, inventory: Inventory) -> Result<(), InstallError> {
        if self.inventory != inventory || !self.is_stored {
            (self.inventory, self.is_stored) = (inventory, false);
            self.seen.clear();
            self.inventory.store(&self.data)?;
            self.is_stored = true;
        }
        Ok(())
    }

    /// The installed files that were edited by hand. Those that were not touched since the last call are not
    /// read.
    pub(crate) fn edited(&mut self) -> Vec<String> {
        let mut edited = Vec::new();
        for (path, installed) in &self.inventory.files {
            let stamp = access::stamp(path).ok().flatten();
            let known = self.seen.get(path).filter(|(seen, _)| *seen == stamp).map(|(_, is_edited)| *is_edited);
            let is_edited = known.unwrap_or_else(|| plan::is_edited(path, installed));
            self.seen.insert(path.clone(), (stamp, is_edited));
            if is_edited {
                edited.push(path.clone());
            }
        }
        edited
    }

    /// Whether this is an installed file, or a directory with one.
    pub(crate) fn has_installed(&self, path: &str) -> bool {
        self.inventory.files.keys().any(|installed| change::is_within(installed, path))
    }

    /// Lets the next plan replace edits of these files, or of all below these directories. Returns the edited
    /// files.
    pub(crate) fn discard_edits(&mut self, paths: &[String]) -> Vec<String> {
        let mut edited = self.edited();
        edited.retain(|path| paths.iter().any(|directory| change::is_within(path, directory)));
        self.discarded.extend(edited.iter().cloned());
        edited
    }
}

/// The path without links, as far as it exists.
fn real_path(path: &Path) -> String {
    path.canonicalize().unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// Makes the changed files durable.
fn sync(journal: &Journal) -> Result<(), AccessError> {
    journal.plan.changes.iter().try_for_each(|change| match access::sync(&change.path) {
        // An operator has replaced its directory.
        Err(error) if error.is_obstacle() => Ok(()),
        synced => synced,
    })
}

#[cfg(test)]
mod tests;
