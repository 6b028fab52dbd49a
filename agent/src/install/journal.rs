//! The files that an installation changes, with their old and new contents: what is needed to bring it to an
//! end in either direction.
//!
//! ```text
//! {"version":1,"plan":…,"contents":[["<sha256>",<length>],…]}\n
//! the contents, one after the other
//! <sha256 of the first line>, which released agents neither write nor read
//! ```
//! One file, because each one that has to be durable before the first change delays the service's reload.
//!
//! An update that concerns no installed file has no journal, so a lost journal would pass for one with nothing to do. Once its
//! installation has begun, a journal therefore has a [spare copy](with_spare).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent_core::MachinePath;
use ec_daemon::os::files::FileError;
use serde::{Deserialize, Serialize};

use super::access::{self, AccessError, FileState, Kind, hash};
use super::plan::ChangeSet;
use super::wanted::WantedFile;
use crate::with_spare;

const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Journal {
    pub(crate) plan: ChangeSet,
    /// By hash.
    contents: BTreeMap<String, Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
struct Header<P> {
    version: u32,
    plan: P,
    contents: Vec<(String, usize)>,
}

/// What every version of the header has.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot read {path}", path = .0.display())]
    Read(PathBuf, #[source] std::io::Error),
    #[error("{path} is damaged", path = .0.display())]
    Damaged(PathBuf),
    #[error(
        "{path} and its spare copy are both damaged or missing; see \"Lost or damaged data\" in the manual's run/troubleshooting.md",
        path = .0.display()
    )]
    Lost(PathBuf),
    #[error("{path} has version {version}, and this agent knows version {VERSION}", path = .0.display(), version = .1)]
    Version(PathBuf, u32),
    #[error("{0} has changed while the update was prepared")]
    Changed(String),
    #[error(transparent)]
    Access(#[from] AccessError),
}

impl Journal {
    /// Collects the contents: the new ones from the layers or from `restored` files, the old ones from the machine.
    pub(crate) fn new(
        plan: ChangeSet,
        mut wanted: BTreeMap<MachinePath, WantedFile>,
        restored: Vec<Vec<u8>>,
    ) -> Result<Journal, JournalError> {
        let mut contents: BTreeMap<_, _> = restored.into_iter().map(|data| (hash(&data), data)).collect();
        for change in &plan.changes {
            if let Some(file) = wanted.remove(&change.path) {
                contents.insert(hash(&file.data), file.data);
            }
            if change.before.is_some() {
                let (state, data) =
                    access::read(&change.path)?.ok_or_else(|| JournalError::Changed(change.path.to_string()))?;
                if Some(&state) != change.before.as_ref() {
                    return Err(JournalError::Changed(change.path.to_string()));
                }
                contents.insert(hash(&data), data);
            }
        }
        Ok(Journal { plan, contents })
    }

    /// Returns the journal of a part of its plan.
    pub(super) fn with_plan(&self, plan: ChangeSet) -> Journal {
        let mut contents = BTreeMap::new();
        for state in plan.changes.iter().flat_map(|change| change.before.iter().chain(&change.after)) {
            if let Kind::File { sha256, .. } = &state.kind {
                contents.insert(sha256.clone(), self.content(state).to_vec());
            }
        }
        Journal { plan, contents }
    }

    /// The content of a file; empty for a link.
    pub(super) fn content(&self, state: &FileState) -> &[u8] {
        match &state.kind {
            Kind::File { sha256, .. } => self.contents.get(sha256).map(Vec::as_slice).unwrap_or_default(),
            Kind::Link { .. } => &[],
        }
    }

    /// Whether the journal has the content of a file.
    pub(super) fn has(&self, state: &FileState) -> bool {
        match &state.kind {
            Kind::File { sha256, .. } => self.contents.contains_key(sha256),
            Kind::Link { .. } => true,
        }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let contents = self.contents.iter().map(|(hash, data)| (hash.clone(), data.len())).collect();
        let header = Header { version: VERSION, plan: &self.plan, contents };
        let mut bytes = serde_json::to_vec(&header).expect("names, numbers and texts are valid JSON");
        let checksum = hash(&bytes);
        bytes.push(b'\n');
        self.contents.values().for_each(|data| bytes.extend_from_slice(data));
        bytes.extend_from_slice(checksum.as_bytes());
        bytes
    }

    /// Reads one file, without regard to spare copies. Returns `None` if it does not exist.
    pub(super) fn load_copy(path: &Path) -> Result<Option<Journal>, JournalError> {
        Ok(Self::read(path)?.map(|(journal, _)| journal))
    }

    /// Reads a journal, or restores it from its spare copy. Returns `None` if neither exists.
    pub(super) fn load(path: &Path) -> Result<Option<Journal>, JournalError> {
        let read_error = Cell::new(None);
        let journal = with_spare::load_with(path, |copy| match Self::read(copy) {
            Ok(read) => Ok(read.map(|(journal, bytes)| (Some(journal), bytes))),
            Err(JournalError::Damaged(_)) => Ok(None),
            Err(error @ JournalError::Read(..)) => {
                read_error.set(Some(error));
                Ok(None)
            }
            Err(error) => Err(error),
        })?;
        match (journal, read_error.take()) {
            // Its cause may pass, so the journal does not count as lost.
            (None, Some(error)) => Err(error),
            (None, None) if with_spare::exists(path) => Err(JournalError::Lost(path.to_owned())),
            (journal, _) => Ok(journal),
        }
    }

    fn read(path: &Path) -> Result<Option<(Journal, Vec<u8>)>, JournalError> {
        match std::fs::read(path) {
            Ok(bytes) => Ok(Some((Self::parse(path, &bytes)?, bytes))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(JournalError::Read(path.to_owned(), error)),
        }
    }

    fn parse(path: &Path, bytes: &[u8]) -> Result<Journal, JournalError> {
        let damaged = || JournalError::Damaged(path.to_owned());
        let end = bytes.iter().position(|byte| *byte == b'\n').ok_or_else(damaged)?;
        let (header, mut rest) = (&bytes[..end], &bytes[end + 1..]);
        let version = serde_json::from_slice::<Versioned>(header).map_err(|_| damaged())?.version;
        if version != VERSION {
            return Err(JournalError::Version(path.to_owned(), version));
        }
        let checksum = hash(header);
        let header: Header<ChangeSet> = serde_json::from_slice(header).map_err(|_| damaged())?;
        let mut contents = BTreeMap::new();
        for (sha256, length) in header.contents {
            let (data, more) = rest.split_at_checked(length).ok_or_else(damaged)?;
            if hash(data) != sha256 {
                return Err(damaged());
            }
            contents.insert(sha256, data.to_vec());
            rest = more;
        }
        if !rest.is_empty() && rest != checksum.as_bytes() {
            return Err(damaged());
        }
        Ok(Journal { plan: header.plan, contents })
    }
}
