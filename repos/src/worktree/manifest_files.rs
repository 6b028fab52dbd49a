//! Writes the files of manifests, at the cost of what has changed.
//!
//! A tree gets a new id with every update, and its manifest a new file name. The file of the former id is obsolete
//! then, and has nearly the right content. So it is patched and renamed. A manifest can still be written whole, as after a
//! full scan, or if paths were added or removed.
//!
//! # Invariants
//! * A file that recovery may need is never patched. It is kept as it is, or replaced atomically.
//! * A file is patched under a temporary name, so a `kill -9` leaves no partial manifest.
//! * Only a file that this process has written, and that is unchanged since, is kept or patched.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use flate2::Crc;

use super::fs_at::{self, StatData};
use super::manifest::{DirMeta, Manifest};

/// Enough for both trees and the replaced files with four mounts. The oldest file is forgotten, and is written
/// whole the next time.
const KNOWN_FILES: usize = 12;

/// The files that this process has written, the oldest first.
#[derive(Default)]
pub(crate) struct ManifestFiles {
    known: Vec<Written>,
}

struct Written {
    name: String,
    stat: StatData,
    /// Stat data alone can repeat within one tick of the file system's clock.
    checksum: [u8; 4],
    manifest: Manifest,
}

impl ManifestFiles {
    /// Stores `manifest` as `name`. May consume the file `obsolete`.
    pub(crate) fn write(
        &mut self,
        dir: &OwnedFd,
        name: &str,
        manifest: &Manifest,
        obsolete: Option<&str>,
    ) -> io::Result<()> {
        if let Some((written, _)) = self.take(dir, name)?
            && stands_for(&written.manifest, manifest)
        {
            self.known.push(written);
            return Ok(());
        }
        let reusable = match obsolete {
            Some(obsolete) => self.take(dir, obsolete)?,
            None => None,
        };
        let checksum = if let Some((written, file)) = reusable {
            let temp = fs_at::temp_name();
            rustix::fs::renameat(dir, written.name.as_str(), dir, temp.as_slice())?;
            let checksum = patch(&file, &written.manifest, manifest)?;
            rustix::fs::renameat(dir, temp.as_slice(), dir, name)?;
            checksum
        } else {
            let bytes = manifest.to_bytes();
            fs_at::write_atomic_at(dir, name.as_bytes(), &bytes, 0o600, false)?;
            *bytes.last_chunk::<4>().expect("a manifest ends with its checksum")
        };
        let stat = fs_at::lstat_at(dir, name.as_bytes())?;
        if self.known.len() == KNOWN_FILES {
            self.known.remove(0);
        }
        self.known.push(Written { name: name.into(), stat, checksum, manifest: manifest.clone() });
        Ok(())
    }

    /// Releases the memory for files that were removed, also by other processes.
    pub(crate) fn forget_removed(&mut self, dir: &OwnedFd) {
        self.known.retain(|written| fs_at::lstat_at(dir, written.name.as_bytes()).is_ok());
    }

    /// Forgets a file, and opens it if it is still as it was written.
    fn take(&mut self, dir: &OwnedFd, name: &str) -> io::Result<Option<(Written, File)>> {
        let Some(at) = self.known.iter().position(|written| written.name == name) else { return Ok(None) };
        let written = self.known.remove(at);
        let Some(file) = fs_at::open_unchanged_at(dir, name.as_bytes(), &written.stat)? else { return Ok(None) };
        let mut checksum = [0; 4];
        let is_read = file.read_exact_at(&mut checksum, written.stat.size.saturating_sub(4)).is_ok();
        Ok((is_read && checksum == written.checksum).then_some((written, file)))
    }
}

/// True if a scan finds the same with either manifest.
fn stands_for(stored: &Manifest, new: &Manifest) -> bool {
    stored.head_bytes() == new.head_bytes()
        && stored.entries == new.entries
        && stored.staged == new.staged
        && stored.dirs.len() == new.dirs.len()
        && stored.dirs.iter().zip(new.dirs.iter()).all(|(a, b)| a.0 == b.0 && dir_stands_for(&a.1, &b.1))
}

/// An unknown inode only makes the next scan list the directory.
fn dir_stands_for(stored: &DirMeta, new: &DirMeta) -> bool {
    stored == new || (stored.ino == 0 && stored.is_like(new))
}

/// Turns the encoded form of `old` into that of `new`, and returns its checksum.
fn patch(file: &File, old: &Manifest, new: &Manifest) -> io::Result<[u8; 4]> {
    let head = new.head_bytes();
    file.write_all_at(&head, 0)?;
    let mut crc = Crc::new();
    crc.update(&head);

    let mut offset = head.len() as u64;
    let mut old_offset = offset;
    for (i, chunk) in new.entries.chunks().iter().enumerate() {
        let old_chunk = old.entries.chunks().get(i);
        let is_stored = offset == old_offset && old_chunk.is_some_and(|old| Arc::ptr_eq(old, chunk));
        if !is_stored {
            file.write_all_at(&chunk.to_bytes(), offset)?;
        }
        crc.combine(chunk.crc());
        offset += u64::from(chunk.crc().amount());
        old_offset += old_chunk.map_or(0, |old| u64::from(old.crc().amount()));
    }

    let mut tail = new.tail_bytes();
    crc.update(&tail);
    let checksum = crc.sum().to_le_bytes();
    tail.extend_from_slice(&checksum);
    file.write_all_at(&tail, offset)?;
    file.set_len(offset + tail.len() as u64)?;
    Ok(checksum)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::entries::tests::history;
    use super::super::manifest::Staged;
    use super::*;
    use crate::Oid;

    #[test]
    fn every_changed_field_is_stored() {
        let temp = tempfile::tempdir().unwrap();
        let dir = fs_at::open_dir(temp.path()).unwrap();
        let mut files = ManifestFiles::default();
        let mut manifest = Manifest::default();
        files.write(&dir, "old", &manifest, None).unwrap();
        let edits: [fn(&mut Manifest); 6] = [
            |manifest| manifest.taken_ns = 1,
            |manifest| manifest.commit = Some(Oid::from_bytes([1; 20])),
            |manifest| manifest.index_stat = Some(StatData { size: 1, ..StatData::default() }),
            |manifest| manifest.dirs = Arc::new(vec![(b""[..].into(), DirMeta::wanted(0o755, 0, 0))]),
            |manifest| manifest.dirs = Arc::new(vec![(b""[..].into(), DirMeta::wanted(0o700, 0, 0))]),
            |manifest| manifest.staged.push(Staged { path: b"a"[..].into(), leaf: None, intent_to_add: false }),
        ];
        for edit in edits {
            edit(&mut manifest);
            files.write(&dir, "old", &manifest, None).unwrap();
            assert_eq!(std::fs::read(temp.path().join("old")).unwrap(), manifest.to_bytes());
        }

        let inode = fs_at::lstat_at(&dir, b"old").unwrap().ino;
        files.write(&dir, "new", &Manifest::default(), Some("old")).unwrap();
        assert_eq!(std::fs::read(temp.path().join("new")).unwrap(), Manifest::default().to_bytes());
        assert_eq!(fs_at::lstat_at(&dir, b"new").unwrap().ino, inode, "the obsolete file is reused");
    }

    proptest::proptest! {
        #[test]
        fn stored_manifest_equals_newly_encoded_one(steps in history()) {
            let temp = tempfile::tempdir().unwrap();
            let dir = fs_at::open_dir(temp.path()).unwrap();
            let mut files = ManifestFiles::default();
            let mut manifest = Manifest::default();
            for (step, changes) in steps.into_iter().enumerate() {
                manifest.patch(changes);
                // Each name is written twice, as in an update.
                let name = (step / 2 + 1).to_string();
                let obsolete = (step / 2).to_string();
                files.write(&dir, &name, &manifest, Some(obsolete.as_str())).unwrap();
                let path = temp.path().join(&name);
                assert_eq!(std::fs::read(&path).unwrap(), manifest.to_bytes());
                if step % 7 == 6 {
                    std::fs::write(&path, "written by another process").unwrap();
                }
            }
        }
    }
}
