//! Writes a backup while the server works.
//!
//! Commits go on meanwhile: the state is a read transaction on a checkpoint, and packs are only added or replaced
//! by others with the same objects, except for those that no ref has reached for hours. The packs may hold newer
//! objects than the state needs. They are copied as they are, without unpacking, at a limited rate, and compared
//! with their checksums, so that a damaged pack does not get into a backup unnoticed. Where processors are scarce,
//! commits come first.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write};
use std::time::Duration;

use ec_daemon::backup::{About, BackupError, BackupWriter, Encryption, Part};
use ec_daemon::identity::{Ca, IdentityError};
use ec_wire::BackupGaps;
use ecconfigd_replica::ca_keys::CaKeys;
use ecconfigd_replica::core::{Core, RateLimit};
use ecconfigd_replica::entry::{RepoName, rfc3339};
use ecconfigd_replica::raft::Entry;
use ecconfigd_replica::raft::wire::encode_entries;
use ecconfigd_replica::state::{AuditPart, StateCopy, StateError, audit_part_path};
use repos::{PackInfo, Store};
use sha1::{Digest as _, Sha1};

/// The size of the pieces in which packs are copied.
const COPY_BYTES: usize = 64 << 10;
/// A pack ends with the SHA-1 of everything before.
const CHECKSUM_BYTES: usize = 20;
/// Packs are merged seconds apart, and opening all of them takes milliseconds.
const MAX_OPEN_ATTEMPTS: usize = 5;

/// Gives the thread a tenth of a processor that others want, too: it makes progress in any case.
const NICENESS: i32 = 10;

/// Why there is no backup.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("this server does not hold the CA's key, which only voters do")]
    NoCaKey,
    #[error("the CA cannot be read")]
    Ca(#[source] IdentityError),
    #[error("the CA was replaced meanwhile; try again")]
    CaChanged,
    #[error("the state cannot be read")]
    State(#[from] StateError),
    #[error("the repository {repo} cannot be read")]
    Repo { repo: RepoName, source: repos::Error },
    #[error("the repository {0} was removed meanwhile")]
    Removed(RepoName),
    #[error("this server lacks objects of {0}")]
    MissingObjects(RepoName),
    #[error("the audit log from entry {first} on cannot be read")]
    AuditLog { first: u64, source: io::Error },
    #[error("the pack {id} of {repo} is damaged")]
    DamagedPack { repo: RepoName, id: String },
    #[error("the backup cannot be encrypted")]
    Encryption(#[source] BackupError),
    #[error("the backup cannot be written")]
    Write(#[from] io::Error),
}

/// Writes a backup of what this node has applied, and of the servers' settings. Calls `begin` before the first byte.
/// Blocks.
///
/// Without a quorum, `received` are the log entries that this node has not applied: clients may have got a success for
/// them. That may still be less than the cluster has, and the backup says so. It also names the entries of
/// the audit log that are missing here: they are no reason to have no backup.
pub fn write(
    core: &Core,
    out: &mut (dyn Write + Send),
    encryption: &Encryption,
    settings: &BTreeMap<String, String>,
    received: Option<Vec<Entry>>,
    begin: impl FnOnce(&About) + Send,
) -> Result<About, WriteError> {
    // A thread may lower its priority, but not raise it again: this one ends with the backup.
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| write_in_background(core, out, encryption, settings, received, begin));
        writing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn write_in_background(
    core: &Core,
    out: &mut dyn Write,
    encryption: &Encryption,
    settings: &BTreeMap<String, String>,
    received: Option<Vec<Entry>>,
    begin: impl FnOnce(&About),
) -> Result<About, WriteError> {
    let earlier = ca_keys(core)?;
    let time_ms = ecconfigd_replica::environment::now_ms();
    let copy = core.backups().copy_state()?;
    let keys = ca_keys(core)?;
    // The copy may be from before the end of a rotation, and need the old key.
    if keys.current.subject() != earlier.current.subject() {
        return Err(WriteError::CaChanged);
    }
    // After the copy, for which commits wait. A failure costs speed only.
    let _ = rustix::process::nice(NICENESS);
    let (audit, missing): (Vec<&AuditPart>, Vec<_>) =
        copy.audit_parts.iter().partition(|part| audit_part_path(core.data_dir(), part.first).exists());
    let missing_audit = missing.into_iter().map(AuditPart::entries).collect();
    let without_quorum = received.is_some();
    // Some may have been applied since they were read.
    let behind = received.into_iter().flatten().filter(|entry| entry.log_id.index > copy.index());
    let behind: Vec<Entry> = behind.collect();
    let gaps = BackupGaps { without_quorum, unconfirmed: behind.len() as u64, missing_audit };
    let about = about(core, &keys.current, &copy, time_ms, gaps);
    begin(&about);
    let paced = Paced { out, rate: RateLimit::new(core.backups().bytes_per_s()) };
    let mut backup = BackupWriter::new(paced, encryption).map_err(WriteError::Encryption)?;
    backup.part(&Part::About(about.clone()), |out| serde_json::to_writer(out, settings).map_err(io::Error::from))?;
    for ca in [&keys.current].into_iter().chain(&keys.next) {
        backup.part(&Part::CaCertificate, |out| out.write_all(ca.certificate_pem().as_bytes()))?;
        backup.part(&Part::CaKey, |out| out.write_all(ca.key_pem().as_bytes()))?;
    }
    if behind.is_empty() {
        backup.part(&Part::State, |out| copy.write(out).map_err(WriteError::State))?;
    } else {
        backup.part(&Part::State, |out| copy.write_with_uploads(out).map_err(WriteError::State))?;
        backup.part(&Part::Entries, |out| out.write_all(&encode_entries(&behind)))?;
    }
    for part in audit {
        write_audit(core, part.first, &mut backup)?;
    }
    for repo in copy.heads.keys() {
        write_repo(core, repo, &copy, &mut backup)?;
    }
    backup.finish()?;
    Ok(about)
}

/// Blocks.
pub(super) fn ca_keys(core: &Core) -> Result<CaKeys, WriteError> {
    core.authority().keys().map_err(|error| match error {
        IdentityError::Missing { .. } => WriteError::NoCaKey,
        error => WriteError::Ca(error),
    })
}

fn about(core: &Core, ca: &Ca, copy: &StateCopy, time_ms: u64, gaps: BackupGaps) -> About {
    let heads = copy.heads.iter().filter(|(_, head)| !head.commit.is_null());
    About {
        cluster: ca.cluster_name(),
        node: core.node_name().to_string(),
        time_ms,
        time: rfc3339(time_ms),
        index: copy.index() + gaps.unconfirmed,
        repos: heads.map(|(repo, head)| (repo.to_string(), (*head).into())).collect(),
        version: ec_wire::version::of_program(),
        gaps,
    }
}

/// Writes an older part of the audit log, whose file never changes.
fn write_audit<W: Write>(core: &Core, first: u64, backup: &mut BackupWriter<W>) -> Result<(), WriteError> {
    let failed = |source| WriteError::AuditLog { first, source };
    let mut file = File::open(audit_part_path(core.data_dir(), first)).map_err(failed)?;
    let bytes = file.metadata().map_err(failed)?.len();
    backup.part(&Part::Audit { first, bytes }, |out| io::copy(&mut file, out).map(drop))?;
    Ok(())
}

fn write_repo<W: Write>(
    core: &Core,
    repo: &RepoName,
    copy: &StateCopy,
    backup: &mut BackupWriter<W>,
) -> Result<(), WriteError> {
    let failed = |source| WriteError::Repo { repo: repo.clone(), source };
    let store = core.repos().store(repo).map_err(|_| WriteError::Removed(repo.clone()))?;
    // A restore needs the objects of all refs, and would be the worst time to find that some are missing.
    let (tips, reader) = (copy.tips(repo)?, store.reader().map_err(failed)?);
    if !tips.iter().all(|tip| reader.contains(*tip)) {
        return Err(WriteError::MissingObjects(repo.clone()));
    }
    for (info, mut file) in open_packs(&store).map_err(failed)? {
        let id = info.id.to_string();
        let part = Part::Pack { repo: repo.to_string(), id: id.clone(), bytes: info.bytes };
        backup.part(&part, |out| match copy_pack(&mut file, out)? {
            checksum if hex::encode(&checksum) == id => Ok(()),
            _ => Err(WriteError::DamagedPack { repo: repo.clone(), id }),
        })?;
    }
    Ok(())
}

/// Opens all packs of a store, which stay readable when a merge removes them.
fn open_packs(store: &Store) -> repos::Result<Vec<(PackInfo, File)>> {
    let mut attempt = 1;
    loop {
        let opened = store.packs()?.into_iter().map(|info| {
            let path = info.path.with_extension("pack");
            let file = File::open(&path).map_err(|source| repos::Error::Io { action: "open", path, source })?;
            Ok((info, file))
        });
        let opened: repos::Result<Vec<_>> = opened.collect();
        match opened {
            // The next list has the pack that replaced it.
            Err(repos::Error::Io { source, .. })
                if source.kind() == io::ErrorKind::NotFound && attempt < MAX_OPEN_ATTEMPTS =>
            {
                attempt += 1;
            }
            done => return done,
        }
    }
}

/// Copies a pack. Returns the checksum at its end, or another value if that is wrong.
fn copy_pack(file: &mut File, out: &mut dyn Write) -> io::Result<Vec<u8>> {
    let mut hash = Sha1::new();
    // The last bytes read, which may be the checksum.
    let mut end = Vec::with_capacity(COPY_BYTES + CHECKSUM_BYTES);
    let mut piece = vec![0; COPY_BYTES];
    loop {
        let count = file.read(&mut piece)?;
        if count == 0 {
            break;
        }
        out.write_all(&piece[..count])?;
        end.extend_from_slice(&piece[..count]);
        let content = end.len().saturating_sub(CHECKSUM_BYTES);
        hash.update(&end[..content]);
        end.drain(..content);
    }
    let computed = hash.finalize();
    Ok(if computed[..] == end[..] { end } else { Vec::new() })
}

/// Holds a writer to a rate, which leaves disk and processors to commits.
struct Paced<'a> {
    out: &'a mut dyn Write,
    rate: RateLimit,
}

/// Sleeping for less is inaccurate, and the next writes make up for it.
const SHORTEST_SLEEP: Duration = Duration::from_millis(5);

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        if let Some(ahead) = self.rate.spend(written as u64).filter(|ahead| *ahead > SHORTEST_SLEEP) {
            std::thread::sleep(ahead);
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn damaged_pack_is_found_at_every_byte() {
        let mut pack: Vec<u8> = (0..COPY_BYTES + 30).map(|at| (at % 251) as u8).collect();
        pack.extend_from_slice(&Sha1::digest(&pack));
        let checksum = |bytes: &[u8]| {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(bytes).unwrap();
            io::Seek::rewind(&mut file).unwrap();
            let mut copy = Vec::new();
            let checksum = copy_pack(&mut file, &mut copy).unwrap();
            assert_eq!(copy, bytes);
            checksum
        };
        assert_eq!(checksum(&pack), pack[pack.len() - CHECKSUM_BYTES..]);
        for at in [0, 1, COPY_BYTES - 1, COPY_BYTES, pack.len() - 21, pack.len() - 1] {
            let mut damaged = pack.clone();
            damaged[at] ^= 1;
            assert!(checksum(&damaged).is_empty(), "{at}");
        }
        assert!(checksum(&pack[..pack.len() - 1]).is_empty() && checksum(b"short").is_empty());
    }
}
