//! The record of what was unpacked, and the walk that pairs it with what is on disk.
//!
//! A file's CRC notices accidents and edits by hand. It is no defence against root, who can rewrite the record too.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use super::anchor::Anchor;

pub(super) const BUFFER_BYTES: usize = 256 << 10;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// It is stored as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) members: BTreeMap<Name, Member>,
}

/// A path inside a release. It is percent-encoded, because JSON has no bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Name(String);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Member {
    Directory,
    File { mode: u32, size_bytes: u64, crc32c: u32, stamp: Stamp },
    Link { target: Name },
}

/// The ctime and the mtime, as seconds and nanoseconds. A file with the same stamp has the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp([i64; 4]);

/// An entry of a directory of the release.
pub(super) struct Found {
    /// Relative to the release.
    pub(super) name: PathBuf,
    /// Valid during the visit.
    pub(super) path: PathBuf,
    pub(super) metadata: Metadata,
    /// `None` if it is not from the download.
    pub(super) member: Option<Member>,
}

impl Name {
    pub(super) fn of(path: &Path) -> Self {
        Self(percent_encode(path.as_os_str().as_bytes(), ESCAPED).to_string())
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.0.len() as u64
    }

    pub(super) fn to_path(&self) -> PathBuf {
        OsString::from_vec(percent_decode_str(&self.0).collect()).into()
    }
}

impl Stamp {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self([metadata.ctime(), metadata.ctime_nsec(), metadata.mtime(), metadata.mtime_nsec()])
    }
}

impl Manifest {
    pub(super) fn get(&self, path: &Path) -> Option<&Member> {
        self.members.get(&Name::of(path))
    }

    /// Visits the entries of the release, each directory after its content, and returns the members that are missing.
    /// It enters neither links nor directories that are not from the download.
    pub(super) fn walk(
        mut self,
        release: &Anchor,
        visit: &mut dyn FnMut(&Found) -> io::Result<()>,
    ) -> io::Result<Vec<PathBuf>> {
        self.walk_below(release, Path::new(""), visit)?;
        Ok(self.members.keys().map(Name::to_path).collect())
    }

    fn walk_below(
        &mut self,
        directory: &Anchor,
        prefix: &Path,
        visit: &mut dyn FnMut(&Found) -> io::Result<()>,
    ) -> io::Result<()> {
        for entry in fs::read_dir(directory.join("."))? {
            let entry = entry?;
            let metadata = match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            let name = prefix.join(entry.file_name());
            let member = self.members.remove(&Name::of(&name));
            let found = Found { name, path: entry.path(), metadata, member };
            if matches!(found.member, Some(Member::Directory)) && found.metadata.is_dir() {
                self.walk_below(&Anchor::open(&found.path)?, &found.name, visit)?;
            }
            visit(&found)?;
        }
        Ok(())
    }
}

impl Found {
    /// Whether it has the type and the content that were unpacked. Reads a file only if its stamp has changed.
    pub(super) fn has_own_content(&self) -> io::Result<bool> {
        match &self.member {
            None => Ok(false),
            Some(Member::Directory) => Ok(self.metadata.is_dir()),
            Some(Member::Link { target }) => {
                Ok(self.metadata.is_symlink() && fs::read_link(&self.path)? == target.to_path())
            }
            Some(Member::File { size_bytes, crc32c, stamp, .. }) => {
                if !self.metadata.is_file() || self.metadata.len() != *size_bytes {
                    return Ok(false);
                }
                Ok(Stamp::of(&self.metadata) == *stamp || crc_of(&self.path)? == *crc32c)
            }
        }
    }

    pub(super) fn has_other_mode(&self) -> bool {
        matches!(self.member, Some(Member::File { mode, .. }) if mode != self.metadata.mode() & 0o7777)
    }
}

fn crc_of(path: &Path) -> io::Result<u32> {
    // The file may have become a link or a pipe since the walk found it.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut crc = 0;
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(crc),
            length => crc = crc32c::crc32c_append(crc, &buffer[..length]),
        }
    }
}
