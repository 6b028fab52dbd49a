//! The journal: the update in progress, for recovery after a crash.
//!
//! It is one small file. If it is absent, empty or begins with a blank, no update is in progress, and the
//! spare tree is as its manifest says. It is overwritten in place and never truncated, which costs the file
//! system no inode, no block and no commit of its own journal. If it is malformed, a crash interrupted
//! writing it, before the exchange. The id of the live tree tells whether the exchange happened.
//!
//! ```text
//! JSON without line breaks · "\n" · blanks up to a multiple of 4096, or the rest of a longer journal
//! ```

use std::io::{BufRead as _, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use rustix::fs::OFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::error::{At, Result};
use super::fs_at::StatData;
use super::inner::Inner;
use super::manifest::Manifest;
use crate::Oid;

const BLANK: u8 = b' ';
const END: u8 = b'\n';
const BLOCK: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "kebab-case")]
pub(crate) enum Journal {
    /// The spare tree is being patched and matches neither its manifest nor the plan. If it is the displaced
    /// tree, the update itself is complete.
    Staging(Spare),
    /// The spare tree is complete. If the live tree has the id `staged`, the exchange happened and must be
    /// settled.
    Ready {
        staged: String,
        live: Option<String>,
        /// Per mount, the local edits that the scan of the live tree found.
        seen: Vec<Vec<Seen>>,
        /// Per mount, local files that the update discards and that must be saved.
        #[serde(rename = "lost")]
        discarded: Vec<Vec<String>>,
        /// The time of that scan.
        seen_ns: i64,
        /// For rolling back, if the exchange did not happen.
        #[serde(flatten)]
        spare: Spare,
    },
    /// Only metadata changes: the files in `redo/` must be renamed to these paths below the root.
    #[serde(rename = "flip")]
    Metadata { files: Vec<String> },
}

/// The spare tree before it was patched.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Spare {
    /// Its former id, if it had one.
    #[serde(rename = "spare")]
    pub id: Option<String>,
    /// Per mount, the paths (hexadecimal) that the patch writes: differences there are no late edits.
    #[serde(default)]
    pub touched: Vec<Vec<String>>,
    /// It is the tree that this update has displaced, and must be reinstated.
    #[serde(default, rename = "displaced")]
    pub is_displaced: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub path: String,
    /// `None` if the file was deleted locally.
    #[serde(rename = "held")]
    pub on_disk: Option<(StatData, Oid)>,
}

pub(crate) fn seen(manifest: &Manifest) -> Vec<Seen> {
    let dirty = manifest.entries.dirty().filter(|e| e.base.is_some());
    dirty
        .map(|e| Seen { path: hex::encode(&e.path), on_disk: e.on_disk.and_then(|h| Some((h.stat, h.oid?))) })
        .collect()
}

impl Inner {
    /// Returns the open file, which the caller must sync.
    pub(crate) fn write_journal(&self, journal: &Journal) -> Result<OwnedFd> {
        let path = self.state_dir.join("journal");
        let mut bytes = serde_json::to_vec(journal).map_err(std::io::Error::other).at("encode", &path)?;
        bytes.push(END);
        bytes.resize(bytes.len().next_multiple_of(BLOCK), BLANK);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(&self.state_fd, "journal", flags, rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR)
            .at("open", &path)?;
        let file = std::fs::File::from(fd);
        file.write_all_at(&bytes, 0).at("write", &path)?;
        Ok(file.into())
    }

    /// Records that the displaced tree is settled, and is reinstated next. `sync` is as for
    /// [`clear_journal`](Self::clear_journal).
    pub(crate) fn journal_displaced(&self, id: &str, sync: bool) -> Result<()> {
        let spare = Spare { id: Some(id.into()), touched: Vec::new(), is_displaced: true };
        let journal = self.write_journal(&Journal::Staging(spare))?;
        if sync { rustix::fs::fdatasync(journal).at("sync", &self.state_dir.join("journal")) } else { Ok(()) }
    }

    /// `None` if no update is in progress. A malformed journal counts as an interrupted patch, which is the
    /// safe choice.
    pub(crate) fn read_journal(&self) -> Result<Option<Journal>> {
        let path = self.state_dir.join("journal");
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let fd = match rustix::fs::openat(&self.state_fd, "journal", flags, rustix::fs::Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            opened => opened.at("read", &path)?,
        };
        // The file is as long as the journal of the largest update so far, so only its beginning is read.
        let mut reader = BufReader::new(std::fs::File::from(fd));
        if reader.fill_buf().at("read", &path)?.first().is_none_or(|first| *first == BLANK) {
            return Ok(None);
        }
        let mut line = Vec::new();
        reader.read_until(END, &mut line).at("read", &path)?;
        Ok(Some(serde_json::from_slice(&line).unwrap_or(Journal::Staging(Spare::default()))))
    }

    /// Records that no update is in progress. With `sync` this is durable before the displaced tree is
    /// patched: otherwise recovery after power loss would settle that tree a second time.
    pub(crate) fn clear_journal(&self, sync: bool) -> Result<()> {
        let path = self.state_dir.join("journal");
        match rustix::fs::openat(
            &self.state_fd,
            "journal",
            OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            rustix::fs::Mode::empty(),
        ) {
            Ok(fd) => {
                let file = std::fs::File::from(fd);
                file.write_all_at(&[BLANK], 0).at("write", &path)?;
                if sync { file.sync_data().at("sync", &path) } else { Ok(()) }
            }
            Err(Errno::NOENT) => Ok(()),
            Err(err) => Err(err).at("open", &path),
        }
    }
}
