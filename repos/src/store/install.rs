//! Installs packs: checks and indexes them, and makes them visible.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read, Write as _};
use std::path::Path;
use std::sync::atomic::Ordering;

use rustix::fs::FlockOperation;

use super::{StagedPack, discard_staged};
use crate::oid::PackId;
use crate::pack::{self, Staged};
use crate::quarantine::PackLimits;
use crate::reader::Reader;
use crate::staging::lock_quarantine;
use crate::sync::locked;
use crate::{Error, PackError, PackMeasure, Result, Store};

/// Repacks are seconds apart and linking all packs takes milliseconds, so one retry nearly always suffices. But a prune
/// replaces one pack after the other, and a server whose attempts all fail stops.
const MAX_LINK_ATTEMPTS: usize = 100;

impl Store {
    /// Checks and indexes a pack and makes it visible at once. It may have deltas on objects of this store, which
    /// are added to it. Idempotent, not synced.
    ///
    /// An existing file is compared byte by byte and replaced if it differs: after a power failure it may be
    /// damaged.
    pub fn install_pack(&self, pack: &[u8]) -> Result<PackId> {
        if let Some(id) = pack::trailer_id(pack)
            && self.install_again(id, &mut { pack }, pack.len() as u64)
        {
            return Ok(id);
        }
        if let Some(id) = pack::trailer_id(pack).and_then(|id| self.link_received(id)) {
            return Ok(id);
        }
        let limits = PackLimits { max_bytes: pack.len() as u64, ..PackLimits::unlimited() };
        self.install_from(&mut { pack }, &limits)
    }

    /// Like [`install_pack`](Self::install_pack) from a file, which stays in place and is never in memory as
    /// a whole.
    pub fn install_pack_file(&self, pack: &Path) -> Result<PackId> {
        if let Some(id) = self.link_from_quarantine(pack)? {
            return Ok(id);
        }
        let open = || File::open(pack).map_err(Error::io("open", pack));
        let (id, bytes) = pack::trailer_id_of_file(&open()?).map_err(Error::io("read", pack))?;
        if self.install_again(id, &mut BufReader::new(open()?), bytes) {
            return Ok(id);
        }
        if let Some(id) = self.link_received(id) {
            return Ok(id);
        }
        self.install_from(&mut open()?, &PackLimits::unlimited())
    }

    /// Records the pack of a quarantine; without a path, that it is about to be removed.
    pub(crate) fn set_received(&self, id: PackId, path: Option<&Path>) {
        let mut received = locked(&self.inner.received);
        match path {
            Some(path) => drop(received.insert(id, path.to_owned())),
            None => drop(received.remove(&id)),
        }
    }

    /// Installs a pack that is in a quarantine, too: the server that a client pushes to need not check it a
    /// second time. `None` if there is none, or it is being removed.
    fn link_received(&self, id: PackId) -> Option<PackId> {
        let path = locked(&self.inner.received).get(&id).cloned()?;
        self.link_from_quarantine(&path).ok()?
    }

    /// A pack from our own quarantine was checked and indexed there: it is only linked.
    fn link_from_quarantine(&self, pack: &Path) -> Result<Option<PackId>> {
        let ours = locked(&self.inner.staging).as_ref().is_some_and(|staging| pack.starts_with(&staging.directory));
        let index = pack.with_extension("idx");
        if !ours || !index.is_file() {
            return Ok(None);
        }
        let (id, bytes) =
            File::open(pack).and_then(|file| pack::trailer_id_of_file(&file)).map_err(Error::io("read", pack))?;
        let stem = self.staging_path("adopted")?;
        let staged =
            Staged { id, pack: stem.with_extension("pack"), index: stem.with_extension("idx"), objects: 0, bytes };
        fs::hard_link(pack, &staged.pack).map_err(Error::io("link", pack))?;
        fs::hard_link(&index, &staged.index).map_err(Error::io("link", &index))?;
        self.publish(&staged)?;
        Ok(Some(id))
    }

    /// Adds all packs of another store as hard links. The stores are independent afterwards. Both must be on
    /// one file system. Idempotent, not synced.
    pub fn link_packs_of(&self, other: &Store) -> Result<()> {
        other.flush_memtable()?;
        // A concurrent repack may remove packs while they are linked. The next listing has the pack that
        // replaced them.
        for _ in 0..MAX_LINK_ATTEMPTS {
            if self.try_link_packs_of(other)? {
                return Ok(());
            }
        }
        let busy = std::io::Error::new(std::io::ErrorKind::ResourceBusy, "its packs keep changing");
        Err(Error::io("link the packs of", other.path())(busy))
    }

    /// False if a pack was removed concurrently.
    fn try_link_packs_of(&self, other: &Store) -> Result<bool> {
        for info in other.packs()? {
            let stem = self.staging_path("linked")?;
            let staged = Staged {
                id: info.id,
                pack: stem.with_extension("pack"),
                index: stem.with_extension("idx"),
                objects: info.objects,
                bytes: info.bytes,
            };
            let index = info.path.with_extension("idx");
            for (from, to) in [(info.path.with_extension("pack"), &staged.pack), (index, &staged.index)] {
                match fs::hard_link(&from, to) {
                    Ok(()) => {}
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
                    Err(error) => return Err(Error::io("link", &from)(error)),
                }
            }
            self.publish(&staged)?;
        }
        Ok(true)
    }

    fn install_from(&self, pack: &mut dyn Read, limits: &PackLimits) -> Result<PackId> {
        let staged = self.stage(pack, &self.staging_path("install")?, limits, Some(&self.reader()?));
        let staged = staged.inspect_err(|err| {
            // What the log refers to was here. It is as if a damaged object had been read.
            if matches!(err, PackError::MissingBase { .. }) {
                self.inner.damaged_reads.fetch_add(1, Ordering::Relaxed);
            }
        })?;
        if let Some((id, size_bytes)) = staged.oversized.first().copied() {
            let limit = limits.max_object_bytes;
            return Err(match id {
                Some(id) => Error::TooLarge { id, size_bytes, limit_bytes: limit },
                None => PackError::Limit { what: PackMeasure::ObjectSize, value: size_bytes, limit }.into(),
            });
        }
        if let Some(staged) = &staged.pack {
            self.publish(staged)?;
        }
        Ok(staged.id)
    }

    /// Writes a pack to `<stem>.pack`, checked and indexed. An empty pack leaves no file.
    pub(crate) fn stage(
        &self,
        pack: &mut dyn Read,
        stem: &Path,
        limits: &PackLimits,
        bases: Option<&Reader>,
    ) -> Result<StagedPack, PackError> {
        let path = stem.with_extension("pack");
        let storing = |source| PackError::Io { action: "store", source };
        let result = (|| {
            let mut out =
                BufWriter::with_capacity(limits.buffer_len(), pack::create_pack_file(&path).map_err(storing)?);
            let mut scanned = pack::scan(pack, &mut out, limits)?;
            out.flush().map_err(storing)?;
            let (id, oversized) = (scanned.id, std::mem::take(&mut scanned.oversized));
            let sent = scanned.entries.len() as u32;
            if sent == 0 {
                fs::remove_file(&path).map_err(storing)?;
                return Ok(StagedPack { id, pack: None, sent, oversized, over_message_limit: Vec::new() });
            }
            let (staged, over_message_limit) = pack::index_pack(&path, &scanned, limits, bases)?;
            Ok(StagedPack { id: staged.id, pack: Some(staged), sent, oversized, over_message_limit })
        })();
        if result.is_err() {
            discard_staged(stem);
        }
        result
    }

    /// Makes a staged pack visible. The pack is renamed before its index, because readers go by the index.
    pub(crate) fn publish(&self, staged: &Staged) -> Result<()> {
        self.rename_into_place(staged)?;
        self.add_unsynced(staged.id);
        Ok(())
    }

    /// Like [`publish`](Self::publish) for files whose content is synced: only their names are not.
    pub(crate) fn publish_synced(&self, staged: &Staged) -> Result<()> {
        self.rename_into_place(staged)?;
        locked(&self.inner.unsynced).insert(self.inner.objects.join("pack"));
        Ok(())
    }

    fn rename_into_place(&self, staged: &Staged) -> Result<()> {
        self.refuse_after_failed_sync()?;
        let _lock = lock_quarantine(&self.inner.root.join("quarantine"), FlockOperation::LockShared)?;
        let mut installed = locked(&self.inner.installed_since);
        // An existing pack of this name that differs is damaged, and the object database may have mapped it.
        let replaces = self.pack_path(staged.id, "idx").exists();
        for (from, extension) in [(&staged.pack, "pack"), (&staged.index, "idx")] {
            let to = self.pack_path(staged.id, extension);
            fs::rename(from, &to).map_err(Error::io("install", &to))?;
        }
        if let Some(packs) = installed.as_mut() {
            packs.insert(staged.id);
        }
        drop(installed);
        if replaces { self.reopen() } else { Ok(()) }
    }

    /// True if the pack exists already. Then it stays, whatever a concurrent [`prune`](Self::prune) has found.
    fn install_again(&self, id: PackId, pack: &mut dyn Read, bytes: u64) -> bool {
        let mut again = locked(&self.inner.installed_since);
        let is_installed = self.is_installed(id, pack, bytes);
        if is_installed {
            if let Some(packs) = again.as_mut() {
                packs.insert(id);
            }
            self.add_unsynced(id);
        }
        is_installed
    }

    /// True if a pack with this id exists with exactly these bytes and a valid index.
    fn is_installed(&self, id: PackId, pack: &mut dyn Read, bytes: u64) -> bool {
        let Ok(there) = File::open(self.pack_path(id, "pack")) else { return false };
        there.metadata().is_ok_and(|meta| meta.len() == bytes)
            && pack::same_bytes(&mut BufReader::new(there), pack).unwrap_or(false)
            && pack::index_is_valid(&self.pack_path(id, "idx"), id)
    }
}
