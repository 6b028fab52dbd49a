//! The kinds of failures of an installation. An operator's remedy follows from the kind, never from a message.

use std::error::Error;
use std::io;
use std::path::Path;

use agent_core::InstallEntry;
use ec_daemon::os::files::FileError;
use ec_wire::{FailureCause, NodeFailure};

use super::access::AccessError;
use super::change::is_within;
use super::journal::JournalError;
use super::{InstallError, NotInstallable};

/// The failure of a write at this path, if its disk is the cause.
pub(crate) fn of_disk(error: &(dyn Error + 'static), path: Option<&Path>) -> Option<NodeFailure> {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    let cause = causes.find_map(|cause| match cause.downcast_ref::<io::Error>()?.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Some(FailureCause::DiskFull),
        io::ErrorKind::ReadOnlyFilesystem => Some(FailureCause::DiskReadOnly),
        _ => None,
    })?;
    Some(NodeFailure { path: path.map(|path| path.display().to_string()), ..cause.into() })
}

impl InstallError {
    /// The directory that could not be written. Which of its files that was differs from attempt to attempt.
    pub(crate) fn directory(&self) -> Option<&Path> {
        match self {
            Self::File(error) | Self::Journal(JournalError::File(error)) => {
                let FileError::Io { path, .. } = error;
                path.parent()
            }
            Self::Access(error) | Self::Journal(JournalError::Access(error)) => Path::new(error.path()).parent(),
            Self::Journal(_) | Self::Template(_) | Self::MissingSecrets(_) => None,
        }
    }
}

impl AccessError {
    fn path(&self) -> &str {
        let (Self::Link { path, .. } | Self::Kind { path, .. } | Self::Io { path, .. }) = self;
        path
    }

    pub(crate) fn failure(&self, entries: &[InstallEntry]) -> NodeFailure {
        let failure = of_disk(self, Path::new(self.path()).parent()).unwrap_or_else(|| FailureCause::Other.into());
        NodeFailure { service: service_at(self.path(), entries), ..failure }
    }
}

impl NotInstallable {
    pub(crate) fn failure(&self, entries: &[InstallEntry]) -> NodeFailure {
        let at = |cause: FailureCause, path: &str| NodeFailure { service: service_at(path, entries), ..cause.into() };
        match self {
            Self::Edited { service, .. } => {
                NodeFailure { service: Some(service.clone()), ..FailureCause::Edits.into() }
            }
            Self::Immutable(path) => NodeFailure { path: Some(path.clone()), ..at(FailureCause::ImmutableFile, path) },
            Self::Taken { service, .. } | Self::Lines { service, .. } | Self::Claimed { service, .. } => {
                NodeFailure { service: Some(service.clone()), ..FailureCause::Change.into() }
            }
            Self::Occupied { path, .. }
            | Self::MountPoint { to: path, .. }
            | Self::Own(path)
            | Self::MountedFile(path) => at(FailureCause::Change, path),
            Self::Wanted(error) => {
                NodeFailure { service: error.service().map(str::to_owned), ..FailureCause::Change.into() }
            }
            Self::Access(error) => error.failure(entries),
            Self::LostJournal(_) => FailureCause::Other.into(),
        }
    }
}

/// The service that installs into the nearest directory above a path. `None` if several do.
fn service_at(path: &str, entries: &[InstallEntry]) -> Option<String> {
    if let Some(single) = entries.iter().find(|entry| entry.declares(path)) {
        return Some(single.service.clone());
    }
    let above = || entries.iter().filter(|entry| !entry.is_declared_path() && is_within(path, &entry.install.to));
    let nearest = above().max_by_key(|entry| entry.install.to.len())?;
    let is_shared = above().any(|other| other.install.to == nearest.install.to && other.service != nearest.service);
    (!is_shared).then(|| nearest.service.clone())
}
