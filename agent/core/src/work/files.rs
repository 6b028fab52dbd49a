//! Work on the working copy and on the installed files.
//!
//! An installation is compared, begun, installed or restored, and then finished or forgotten. From its beginning on, the
//! installer's journal has the files of both sides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Heads, InstallEntry, MachinePath, NodeRevisions, Revisions, Services};

#[derive(Debug)]
pub enum FileWork {
    /// Gives a new node its working copy, unless that has edits.
    CheckOut(Heads),
    /// Discards what is compared and staged.
    Abandon,
    /// Makes the journal durable.
    Begin,
    /// Puts the staged working copy in place.
    Exchange,
    /// Waits until the directories that programs have open show the new working copy.
    AwaitExchange,
    /// Puts the files from before an accepted update in place. A failure is an error, so the attempt is repeated.
    InstallFormer,
    /// Moves the working copy back. Local edits are saved and dropped.
    MoveBackOverEdits(Heads),
    /// Ends the installation of files that are restored.
    Forget(Share),
    /// Ends an installation whose end was not recorded.
    Complete,
    /// Removes the journals of all ways back but these.
    KeepJournals(BTreeSet<u64>),
    /// Protects the edits again that comparisons were allowed to replace.
    ProtectEdits,
    /// Removes the values that no installed file has.
    RemoveUnusedSecrets,
}

/// A part of an installation.
#[derive(Clone, Debug)]
pub enum Share {
    All,
    /// The files of these entries, before and after it.
    Of(Vec<InstallEntry>),
}

#[derive(Debug)]
pub struct Comparison {
    pub from: NodeRevisions,
    pub to: NodeRevisions,
    pub former: Arc<Services>,
    pub plan: Arc<Services>,
    /// Former entries whose files leave.
    pub withdrawn: Vec<InstallEntry>,
    pub desired: Desired,
    /// The services that get a list of changes even if it is empty.
    pub listed: BTreeSet<String>,
}

#[derive(Debug)]
pub struct OwnSearch {
    pub from: NodeRevisions,
    pub to: NodeRevisions,
    pub plan: Arc<Services>,
    pub layers: Layers,
    /// The files of `sources` that the agent has written.
    pub sources: BTreeSet<MachinePath>,
    /// By service.
    pub takeovers: BTreeMap<String, Takeover>,
    /// The result replaces the files that an operator can adopt or discard.
    pub is_remembered: bool,
    /// An operator can still adopt or discard the files after a later search has found none.
    pub outlasts_target: bool,
}

/// What the first installation of a service finds on the machine.
#[derive(Clone, Debug, Default)]
pub struct Takeover {
    /// The service runs, and its files were committed for other nodes: this one joins the cluster, or a group.
    pub is_unasked: bool,
    /// It would start a unit that is stopped and disabled.
    pub starts_disabled_unit: bool,
    /// The files that define its units now.
    pub unit_files: Vec<String>,
}

/// How an update would disturb what the machine has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Clash {
    /// It changes or removes a file of the machine.
    Replaced,
    /// It adds, changes or removes another file, while the service runs with files of the machine.
    Reconfigured,
    /// It restarts a service that has not loaded a file of the machine.
    Unloaded,
    /// It starts a disabled service with a file of the machine.
    Started,
    /// It replaces the password of a database role. The path is that of the generated file with the new one.
    Password,
}

/// A file that neither the agent nor a package has written, or a change of a service that has such files.
#[derive(Clone, Debug)]
pub struct OwnFile {
    pub service: String,
    pub path: MachinePath,
    pub clash: Clash,
    /// An operator has agreed, and the file has not changed since.
    pub is_discarded: bool,
    /// The accepted plan says that it must be absent.
    pub has_returned: bool,
    /// An update has deleted or forgotten an installed file at its path.
    pub was_installed: bool,
}

/// Where the desired files come from.
#[derive(Debug)]
pub enum Desired {
    Layers(Layers),
    /// The journal of the installation that has begun.
    Journal {
        /// Used if that journal is lost. Absent in a rollback.
        fallback: Option<Layers>,
    },
    /// The former files in the journal of a way back. `after` are the revisions before its update.
    WayBack {
        number: u64,
        /// That update has left a journal, or may have.
        has_journal: bool,
        /// False if an earlier try of this return may have begun its installation.
        is_new: bool,
        after: Revisions,
        /// The services of that update which keep their files.
        spared: Vec<String>,
        /// Used if that journal is lost. Absent if the desired revisions still have the update.
        fallback: Option<Layers>,
    },
}

#[derive(Debug, Default)]
pub struct Layers {
    /// The services whose files stay as they are, whatever their revisions give.
    pub untouched: BTreeSet<String>,
    /// All installed files are those of `from`, so only the changed paths need a plan.
    pub is_limited: bool,
    /// Only the files that a reboot has removed are installed.
    pub only_lost: bool,
    /// The files are never installed, so the comparison fetches no secret and evaluates no new expression with one.
    pub is_hypothetical: bool,
    /// `existing = "keep"`.
    pub keeps_own_files: bool,
    pub undone: Undone,
    /// The number under which the journal is kept for a way back.
    pub keep_as: Option<u64>,
}

/// The part of an installation that takes earlier commits back. There no edit blocks, and former files return.
#[derive(Clone, Debug, Default)]
pub struct Undone {
    pub paths: BTreeSet<MachinePath>,
    /// The services whose plans the reverts change.
    pub services: BTreeSet<String>,
    /// The whole installation takes an earlier one back.
    pub is_everything: bool,
    /// The reverts take back changes after these revisions.
    pub after: Revisions,
    /// The services with containers that the installation retires.
    pub retired_containers: BTreeSet<String>,
}

impl Undone {
    pub fn covers(&self, path: &str) -> bool {
        self.is_everything || self.paths.contains(path)
    }

    pub fn concerns(&self, service: &str) -> bool {
        self.is_everything || self.services.contains(service)
    }
}

/// What an installation changes.
#[derive(Clone, Debug, Default)]
pub struct Compared {
    /// The services whose installed files change, and those of `with_guests`.
    pub installed: BTreeSet<String>,
    /// The services in the directories of whose programs other services change files.
    pub with_guests: BTreeSet<String>,
    /// By service: its changed paths that have checks of their own.
    pub checked_paths: BTreeMap<String, Vec<MachinePath>>,
    /// By service: the files that are written for the first time.
    pub added: BTreeMap<String, Vec<MachinePath>>,
    /// By service: the files that leave the machine.
    pub removed: BTreeMap<String, Vec<MachinePath>>,
    /// The services that read a changed path of the working copy.
    pub readers: BTreeSet<String>,
    /// The services that lose their last installed file.
    pub emptied: BTreeSet<String>,
    /// By service: the installed files whose manual edits are replaced.
    pub replaced_edits: BTreeMap<String, BTreeSet<MachinePath>>,
    /// By service: the machine's own files that should come back, and have no saved copy.
    pub lost_originals: BTreeMap<String, BTreeSet<MachinePath>>,
    /// By service: the others with which it exchanges paths or shares a directory. One cannot be rolled back without the other.
    pub shares_paths: BTreeMap<String, BTreeSet<String>>,
    pub has_journal: bool,
    /// It changes a document that a daemon reads in the working copy.
    pub changes_documents: bool,
    /// Why the former files of a way back cannot be installed. The services and the working copy still go back.
    pub problem: Option<String>,
}

/// What has removed the last file of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The service has files.
    HasFiles,
    /// It never had any.
    Nothing,
    /// A commit that has removed the service too.
    WithService,
    /// A commit that is no revert.
    Commit,
    /// A revert. With the revisions before the commits that it undoes.
    Revert(Heads),
}
