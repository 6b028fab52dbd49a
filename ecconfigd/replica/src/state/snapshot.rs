//! Snapshots: the state's table and the uploads in progress, as one file.
//!
//! A snapshot is made from a checkpoint, so the log may be purged up to exactly that point. It holds no git
//! objects: a member that installs it first fetches from the others what its refs need and its repositories
//! lack. [`State::missing_objects`] lists what is still missing.
//!
//! ```text
//! "ECSNAP", u16 cluster version; all numbers are little-endian
//! u32 length, meta: JSON of openraft's snapshot meta
//! pairs:   u8 1, u32 length, key, u32 length, value      in the order of keys
//! uploads: u8 2, 16 bytes id, u64 length, content
//! u8 0, u32 CRC32C of everything before it
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::sync::Arc;

use ec_wire::sync::locked;
use ec_wire::version;
use redb::{Durability, ReadTransaction, ReadableTable};
use repos::Oid;

use super::db::{State, StateError, TABLE};
use super::load::{load_view, prepare};
use super::records::{damaged, decode, scan_table};
use crate::entry::{RepoName, RevisionRecord, SnapshotFile, UploadId};
use crate::raft::SnapshotMeta;
#[cfg(test)]
use crate::sim::mutants::{self, Mutant};

const MAGIC: &[u8; 6] = b"ECSNAP";
pub(super) const FILE_NAME: &str = "snapshot";
/// Far more than any key, value or meta has. Without a limit, a damaged length could exhaust the memory.
const MAX_FIELD_BYTES: u32 = 64 << 20;

/// The number of revisions whose objects are fetched together. An interrupted fetch repeats no more than
/// these.
const SLICE_REVISIONS: u64 = if cfg!(test) { 16 } else { 2000 };

/// The objects that a repository needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeededObjects {
    pub repo: RepoName,
    /// Commits and tags that are needed with everything that they reach; to be fetched slice by slice.
    pub slices: Vec<Vec<Oid>>,
}

/// Computes the checksum of what is read or written through it.
pub(super) struct Checksummed<T> {
    pub(super) inner: T,
    pub(super) crc: u32,
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.crc = crc32c::crc32c_append(self.crc, &bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read> Read for Checksummed<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(bytes)?;
        self.crc = crc32c::crc32c_append(self.crc, &bytes[..read]);
        Ok(read)
    }
}

fn write_field(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(bytes)
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_field(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let length = u32::from_le_bytes(read_array(input)?);
    if length > MAX_FIELD_BYTES {
        return Err(invalid(format!("a field of {length} bytes")));
    }
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot is damaged: {what}"))
}

/// Writes the head of a snapshot and all records.
pub(super) fn write_records(
    out: &mut Checksummed<impl Write>,
    meta: &SnapshotMeta,
    table: &impl ReadableTable<&'static [u8], &'static [u8]>,
    io: &impl Fn(io::Error) -> StateError,
) -> Result<(), StateError> {
    let format = table.get(super::keys::FORMAT)?.map(|value| decode::<u32>(super::keys::FORMAT, value.value()));
    write_head(out, format.transpose()?.unwrap_or(version::FIRST), meta).map_err(io)?;
    for item in table.iter()? {
        let (key, value) = item?;
        #[cfg(test)]
        if mutants::is_on(Mutant::ThinSnapshot) && key.value().starts_with(b"idem/") {
            continue;
        }
        write_record(out, key.value(), value.value()).map_err(io)?;
    }
    Ok(())
}

pub(super) fn write_head(out: &mut impl Write, version: u32, meta: &SnapshotMeta) -> io::Result<()> {
    out.write_all(MAGIC)?;
    out.write_all(&u16::try_from(version).expect("there are few versions").to_le_bytes())?;
    write_field(out, &serde_json::to_vec(meta).expect("a snapshot's meta is JSON"))
}

pub(super) fn write_record(out: &mut impl Write, key: &[u8], value: &[u8]) -> io::Result<()> {
    out.write_all(&[1])?;
    write_field(out, key)?;
    write_field(out, value)
}

/// The uploads in progress, with their lengths.
pub(super) fn uploads_in(
    table: &impl ReadableTable<&'static [u8], &'static [u8]>,
) -> Result<Vec<(UploadId, u64)>, StateError> {
    scan_table(table, super::keys::UPLOADS, |key, value| {
        let id = key[super::keys::UPLOADS.len()..].try_into();
        let id = id.map_err(|_| damaged(key, "not an upload id"))?;
        let upload: super::apply::Upload = decode(key, value)?;
        Ok((UploadId(id), upload.bytes))
    })
}

/// Writes the content of an upload, from the file's present position.
pub(super) fn write_upload(out: &mut impl Write, id: UploadId, bytes: u64, file: impl Read) -> io::Result<()> {
    out.write_all(&[2])?;
    out.write_all(&id.0)?;
    out.write_all(&bytes.to_le_bytes())?;
    let copied = io::copy(&mut file.take(bytes), out)?;
    if copied == bytes { Ok(()) } else { Err(io::Error::other(format!("upload {id} has only {copied} bytes"))) }
}

pub(super) fn write_end(out: &mut Checksummed<impl Write>) -> io::Result<()> {
    out.write_all(&[0])?;
    let crc = out.crc;
    out.write_all(&crc.to_le_bytes())?;
    out.flush()
}

/// Passes on every record of a snapshot that has the right checksum. Leaves the file at its beginning. Blocks.
pub(super) fn read_records(
    file: &mut File,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), StateError>,
) -> Result<SnapshotMeta, RecordsError> {
    verify_checksum(file)?;
    let mut input = BufReader::new(&mut *file);
    let meta = read_head(&mut input)?;
    while let [1] = read_array::<1>(&mut input)? {
        let (key, value) = (read_field(&mut input)?, read_field(&mut input)?);
        take(&key, &value)?;
    }
    drop(input);
    io::Seek::rewind(file)?;
    Ok(meta)
}

/// Why the records of a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordsError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Record(#[from] StateError),
}

impl State {
    /// Makes a checkpoint and writes a snapshot of exactly that state. Blocks.
    pub fn build_snapshot(&self) -> Result<(SnapshotMeta, SnapshotFile), StateError> {
        // Held until the snapshot is written: the next checkpoint removes files of uploads that it still
        // reads.
        let lock = self.lock_checkpoint();
        let (last_log_id, read) = self.checkpoint_locked(&lock)?;
        let meta = SnapshotMeta { last_log_id, last_membership: self.membership_of(&read)? };
        let path = self.data.join(FILE_NAME);
        let io = |source| StateError::Io { action: "write", path: path.clone(), source };
        let mut temp = tempfile::NamedTempFile::new_in(&self.data).map_err(io)?;
        self.write_snapshot(&meta, &read, temp.as_file_mut())?;
        temp.as_file().sync_all().map_err(io)?;
        temp.persist(&path).map_err(|e| io(e.error))?;
        File::open(&self.data).and_then(|dir| dir.sync_all()).map_err(io)?;
        let file = File::open(&path).map_err(io)?;
        Ok((meta, SnapshotFile { file }))
    }

    pub(super) fn membership_of(&self, read: &ReadTransaction) -> Result<crate::raft::StoredMembership, StateError> {
        let table = read.open_table(TABLE)?;
        let Some(value) = table.get(super::keys::MEMBERS)? else { return Ok(Default::default()) };
        serde_json::from_slice(value.value()).map_err(|e| damaged(super::keys::MEMBERS, e))
    }

    fn write_snapshot(&self, meta: &SnapshotMeta, read: &ReadTransaction, file: &mut File) -> Result<(), StateError> {
        let path = self.data.join(FILE_NAME);
        let io = |source| StateError::Io { action: "write", path: path.clone(), source };
        let mut out = Checksummed { inner: BufWriter::new(file), crc: 0 };
        let table = read.open_table(TABLE)?;
        write_records(&mut out, meta, &table, &io)?;
        for (id, bytes) in uploads_in(&table)? {
            let file = File::open(self.upload_path(id)).map_err(io)?;
            write_upload(&mut out, id, bytes, file).map_err(io)?;
        }
        write_end(&mut out).map_err(io)
    }

    /// Opens the newest snapshot, if there is one.
    pub fn current_snapshot(&self) -> Result<Option<(SnapshotMeta, SnapshotFile)>, StateError> {
        let path = self.data.join(FILE_NAME);
        let io = |source| StateError::Io { action: "read", path: path.clone(), source };
        let mut file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io(error)),
        };
        let meta = read_head(&mut file).map_err(io)?;
        io::Seek::rewind(&mut file).map_err(io)?;
        Ok(Some((meta, SnapshotFile { file })))
    }

    /// Opens the newest snapshot for sending it to a member. A damaged one is replaced by a new one of the
    /// current state, since no member would accept it, and openraft would shut down after the error. Blocks.
    pub fn valid_snapshot(&self) -> Result<Option<(SnapshotMeta, SnapshotFile)>, StateError> {
        if self.snapshot_is_valid()? {
            return self.current_snapshot();
        }
        tracing::error!("the snapshot on the disk is damaged and is replaced by a new one");
        self.build_snapshot().map(Some)
    }

    /// Whether the newest snapshot has the right checksum. Blocks.
    pub(crate) fn snapshot_is_valid(&self) -> Result<bool, StateError> {
        let path = self.data.join(FILE_NAME);
        let checked = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            opened => opened.and_then(|mut file| verify_checksum(&mut file)),
        };
        match checked {
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
                Ok(false)
            }
            other => other.map(|()| true).map_err(|source| StateError::Io { action: "check", path, source }),
        }
    }

    /// Replaces the whole state by a snapshot, durably. Blocks.
    ///
    /// Before: the repositories have the objects that the snapshot needs, except when a node starts and
    /// rebuilds its database. After: view, hashes and watchers are those of the snapshot. A damaged snapshot
    /// changes nothing.
    pub fn install_snapshot(&self, mut snapshot: SnapshotFile) -> Result<(), StateError> {
        let path = self.data.join(FILE_NAME);
        let io = |source| StateError::Io { action: "install", path: path.clone(), source };
        verify_checksum(&mut snapshot.file).map_err(io)?;
        let mut pending = locked(&self.apply);
        // The snapshot needs the objects of applied entries, and no later checkpoint will sync those. All
        // repositories are synced, because a concurrent checkpoint may have taken the pending ones from the
        // list without having synced them.
        self.sync_stores()?;
        self.sync_work(&pending)?;
        // A damaged database is not written to any more: a fresh one takes the snapshot, and then its place.
        let fresh = self.awaits_rebuild().then(|| self.db_file.create_fresh()).transpose()?.map(Arc::new);
        let db = fresh.clone().unwrap_or_else(|| self.db.load_full());
        if fresh.is_some() {
            prepare(&db, &self.data)?;
        }
        let mut write = db.begin_write()?;
        write.set_durability(Durability::Immediate)?;
        self.read_into(&write, &mut snapshot.file)?;
        write.commit()?;
        if let Some(fresh) = fresh {
            self.db_file.replace(&self.quarantine_dir("state")?)?;
            self.db.store(fresh);
            self.rebuild_from_next_snapshot(false);
        }
        let view = load_view(&db, &self.data, &self.environment)?;
        self.hashes.restart(view.applied.map(|id| (id.index, view.hash)));
        // The next checkpoint removes the files of uploads that the snapshot does not have. Until then they
        // may be in use.
        let finished_uploads = self.stale_uploads()?;
        let deleted = |name: &&RepoName| !view.repos.contains_key(*name);
        let deleted_repos = self.view().repos.keys().filter(deleted).cloned().collect();
        *pending = super::db::Pending { finished_uploads, deleted_repos, ..Default::default() };
        self.set_durable(view.applied);
        self.hub.restore(&view);
        self.view.store(Arc::new(view));
        drop(pending);
        self.keep_snapshot(&mut snapshot.file).map_err(io)
    }

    fn read_into(&self, write: &redb::WriteTransaction, file: &mut File) -> Result<(), StateError> {
        let path = self.data.join(FILE_NAME);
        let io = |source| StateError::Io { action: "install", path: path.clone(), source };
        write.delete_table(TABLE)?;
        let mut table = write.open_table(TABLE)?;
        let mut input = BufReader::new(file);
        read_head(&mut input).map_err(io)?;
        loop {
            let [kind] = read_array::<1>(&mut input).map_err(io)?;
            match kind {
                0 => return Ok(()),
                1 => {
                    let key = read_field(&mut input).map_err(io)?;
                    let value = read_field(&mut input).map_err(io)?;
                    table.insert(key.as_slice(), value.as_slice())?;
                }
                2 => self.read_upload(&mut input).map_err(io)?,
                other => return Err(io(invalid(format!("a part of kind {other}")))),
            }
        }
    }

    fn read_upload(&self, input: &mut impl Read) -> io::Result<()> {
        let id = UploadId(read_array(input)?);
        let bytes = u64::from_le_bytes(read_array(input)?);
        let mut file = File::create(self.upload_path(id))?;
        if io::copy(&mut input.take(bytes), &mut file)? != bytes {
            return Err(invalid(format!("upload {id} is truncated")));
        }
        file.sync_all()
    }

    /// Keeps an installed snapshot as this node's newest one, to send it to others.
    fn keep_snapshot(&self, file: &mut File) -> io::Result<()> {
        let path = self.data.join(FILE_NAME);
        io::Seek::rewind(file)?;
        let mut temp = tempfile::NamedTempFile::new_in(&self.data)?;
        io::copy(file, temp.as_file_mut())?;
        temp.as_file().sync_all()?;
        temp.persist(&path).map_err(|e| e.error)?;
        File::open(&self.data)?.sync_all()
    }

    /// The objects that a snapshot needs: all refs, preceded by slices along the history of `main`, so that a
    /// fetch can be resumed. Leaves the file at its beginning. Blocks.
    pub(crate) fn objects_needed_by(file: &File) -> io::Result<Vec<NeededObjects>> {
        let mut file = file.try_clone()?;
        verify_checksum(&mut file)?;
        let mut found: BTreeMap<RepoName, (BTreeMap<u64, Oid>, BTreeSet<Oid>)> = BTreeMap::new();
        let mut input = BufReader::new(&mut file);
        read_head(&mut input)?;
        // Records come first, and uploads after them.
        while let [1] = read_array::<1>(&mut input)? {
            let (key, value) = (read_field(&mut input)?, read_field(&mut input)?);
            collect_needed(&mut found, &key, &value).map_err(|error| invalid(error.to_string()))?;
        }
        drop(input);
        io::Seek::rewind(&mut file)?;
        let needed = found.into_iter().map(|(repo, (steps, tips))| {
            let steps = steps.into_values().map(|commit| vec![commit]);
            NeededObjects { repo, slices: steps.chain([tips.into_iter().collect()]).collect() }
        });
        Ok(needed.collect())
    }

    /// What the refs of a repository pointed to when the newest snapshot was made. Blocks.
    pub(crate) fn snapshot_tips(&self, repo: &RepoName) -> Result<Vec<Oid>, StateError> {
        let Some((_, snapshot)) = self.current_snapshot()? else { return Ok(Vec::new()) };
        let needed = State::objects_needed_by(&snapshot.file).map_err(|source| StateError::Io {
            action: "read",
            path: self.data.join(FILE_NAME),
            source,
        })?;
        Ok(needed.into_iter().filter(|needed| needed.repo == *repo).flat_map(|needed| needed.slices.concat()).collect())
    }

    /// The refs' objects that are missing, by repository: after a snapshot was installed, or a damaged pack
    /// quarantined.
    pub fn missing_objects(&self) -> Vec<(RepoName, Vec<Oid>)> {
        let view = self.view();
        let mut missing = Vec::new();
        for (name, repo) in view.repos.iter() {
            let reader = repo.store.reader();
            let absent = |id: &&Oid| reader.as_ref().map_or(true, |reader| !reader.contains(**id));
            let tips: Vec<Oid> = repo.refs.values().filter(absent).copied().collect();
            if !tips.is_empty() {
                missing.push((name.clone(), tips));
            }
        }
        missing
    }
}

/// Adds the object of a ref, or the commit of every [`SLICE_REVISIONS`]th revision, from a record of the
/// snapshot.
fn collect_needed(
    found: &mut BTreeMap<RepoName, (BTreeMap<u64, Oid>, BTreeSet<Oid>)>,
    key: &[u8],
    value: &[u8],
) -> Result<(), StateError> {
    let refs = key.strip_prefix(super::keys::REFS).map(|rest| (rest, true));
    let Some((rest, is_ref)) = refs.or_else(|| key.strip_prefix(b"rev/").map(|rest| (rest, false))) else {
        return Ok(());
    };
    let end = rest.iter().position(|byte| *byte == b'/').unwrap_or(rest.len());
    let repo = std::str::from_utf8(&rest[..end]).map_err(|error| damaged(key, error))?;
    let repo: RepoName = repo.parse().map_err(|error| damaged(key, error))?;
    let (steps, tips) = found.entry(repo).or_default();
    if is_ref {
        tips.insert(decode(key, value)?);
        return Ok(());
    }
    let number = rest.get(end + 1..).and_then(|number| number.try_into().ok()).map_or(0, u64::from_be_bytes);
    if number.is_multiple_of(SLICE_REVISIONS) {
        let revision: RevisionRecord = decode(key, value)?;
        steps.insert(number, revision.commit);
    }
    Ok(())
}

fn read_head(input: &mut impl Read) -> io::Result<SnapshotMeta> {
    if read_array::<6>(input)? != *MAGIC {
        return Err(invalid("it does not begin with ECSNAP".into()));
    }
    let version = u16::from_le_bytes(read_array(input)?);
    let known = version::NEWEST;
    if !(version::FIRST..=known).contains(&version.into()) {
        let text = format!("the snapshot has version {version}, this build knows {known}: a newer ecconfigd wrote it");
        return Err(io::Error::new(io::ErrorKind::Unsupported, text));
    }
    serde_json::from_slice(&read_field(input)?).map_err(|e| invalid(e.to_string()))
}

/// Reads the whole file, compares the checksum, and rewinds it.
fn verify_checksum(file: &mut File) -> io::Result<()> {
    io::Seek::rewind(file)?;
    #[cfg(test)]
    if mutants::is_on(Mutant::TrustsSnapshots) {
        return Ok(());
    }
    let length = file.metadata()?.len();
    let body = length.checked_sub(4).ok_or_else(|| invalid("it is empty".into()))?;
    let mut sum = Checksummed { inner: BufReader::new(&mut *file).take(body), crc: 0 };
    io::copy(&mut sum, &mut io::sink())?;
    let crc = sum.crc;
    let mut rest = sum.inner.into_inner();
    if u32::from_le_bytes(read_array(&mut rest)?) != crc {
        return Err(invalid("its checksum is wrong".into()));
    }
    drop(rest);
    io::Seek::rewind(file)
}
