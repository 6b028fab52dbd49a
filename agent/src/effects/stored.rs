//! The agent's [`Ledger`] on disk, in its data directory. The unverified services are among the
//! [states](crate::states).
//!
//! It is several files because an agent of 0.6.0 has to read them, and refuses a record with unknown fields. Each is
//! replaced atomically and synced. What has happened is true even if the disk is full, so the ledger in memory may be ahead
//! of them. A damaged or missing file is restored from its [spare copy](with_spare). One of a newer agent is refused.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::{Ledger, Now, Record};
use ec_wire::error::Chain;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::with_spare;

const RECORD: &str = "state.json";
const WAY_BACK: &str = "way-back.json";
const FOOTPRINT: &str = "managed.json";
const PROGRESS: &str = "update.json";
const ACTIVATED: &str = "services.json";

/// The version of `state.json`. Version 1 has the same fields, apart from those of partial updates.
const VERSION: u32 = 2;

#[derive(Serialize, Deserialize)]
struct Versioned {
    version: u32,
    #[serde(flatten)]
    record: serde_json::Map<String, serde_json::Value>,
}

/// The files, and what they have.
#[derive(Debug)]
pub(crate) struct LedgerFiles {
    data: PathBuf,
    stored: Ledger,
    /// The last write has failed, and the log says so.
    is_behind: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("cannot read {path}", path = .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error("cannot write {path}", path = .0.display())]
    Write(PathBuf, #[source] io::Error),
    #[error("{path} is not the agent's state", path = .0.display())]
    Parse(PathBuf, #[source] serde_json::Error),
    #[error("{path} has version {version}, and this agent knows up to version {VERSION}", path = .0.display(), version = .1)]
    Version(PathBuf, u32),
}

impl LedgerFiles {
    /// Reads the files of this data directory. At an agent's first start there are none. `local` are the services of
    /// `agent.toml`, which an agent without [`ACTIVATED`] has activated.
    pub(crate) fn open(data: &Path, now: Now, local: Vec<String>) -> Result<Self, RecordError> {
        let mut stored = Ledger::default();
        stored.way_back = load(&data.join(WAY_BACK), parse)?;
        stored.way_back.resume_timers(now);
        stored.record = load(&data.join(RECORD), parse_record)?;
        stored.footprint = load(&data.join(FOOTPRINT), parse)?;
        stored.footprint.convert();
        stored.progress = load(&data.join(PROGRESS), parse)?;
        let activated: Option<_> = load(&data.join(ACTIVATED), parse)?;
        let mut ledger = stored.clone();
        stored.activated = activated.clone().unwrap_or_default();
        ledger.activated =
            activated.unwrap_or(local.into_iter().filter(|_| !stored.record.applied.is_empty()).collect());
        let mut files = Self { data: data.to_owned(), stored, is_behind: false };
        // The log has the error, and a stopped service may be started once.
        let _ = files.store(&ledger);
        Ok(files)
    }

    /// Whether an agent that knows no spare copies may have run last. [`open`](Self::open) erases the evidence.
    pub(crate) fn may_be_of_released_agent(data: &Path) -> bool {
        with_spare::is_ahead_of_spare(&data.join(RECORD))
    }

    pub(crate) fn record(&self) -> &Record {
        &self.stored.record
    }

    pub(crate) fn ledger(&self) -> Ledger {
        self.stored.clone()
    }

    /// Writes what has changed.
    pub(crate) fn store(&mut self, ledger: &Ledger) -> Result<(), RecordError> {
        let written = self.write(ledger);
        if let Err(error) = &written
            && !self.is_behind
        {
            tracing::warn!(error = %Chain(error), "what the agent has done is not recorded yet; a restart repeats it");
        }
        self.is_behind = written.is_err();
        written
    }

    /// The footprint says that `services.toml` counts only once the record has the revisions at which it does.
    fn write(&mut self, ledger: &Ledger) -> Result<(), RecordError> {
        let update = self.write_update(ledger);
        let footprint = write_changed(&self.data.join(FOOTPRINT), &mut self.stored.footprint, &ledger.footprint);
        let activated = write_changed(&self.data.join(ACTIVATED), &mut self.stored.activated, &ledger.activated);
        update.and(footprint).and(activated)
    }

    /// An update has its way back and its progress before the record says that it has begun, and keeps them until the
    /// record has its end.
    fn write_update(&mut self, ledger: &Ledger) -> Result<(), RecordError> {
        let way_back = self.data.join(WAY_BACK);
        let progress = self.data.join(PROGRESS);
        if ledger.way_back.entries().len() > self.stored.way_back.entries().len() {
            write_changed(&way_back, &mut self.stored.way_back, &ledger.way_back)?;
        }
        if ledger.progress.is_some() {
            write_changed(&progress, &mut self.stored.progress, &ledger.progress)?;
        }
        self.write_record(&ledger.record)?;
        if ledger.progress.is_none() && self.stored.progress.is_some() {
            with_spare::remove(&progress).map_err(|cause| RecordError::Write(progress, io::Error::other(cause)))?;
            self.stored.progress = None;
        }
        write_changed(&way_back, &mut self.stored.way_back, &ledger.way_back)
    }

    fn write_record(&mut self, record: &Record) -> Result<(), RecordError> {
        // After a failed write, only another one shows whether the disk has space again.
        if *record == self.stored.record && !self.is_behind {
            return Ok(());
        }
        let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(record) else {
            unreachable!("a struct whose maps have strings as keys becomes an object");
        };
        write(&self.data.join(RECORD), &Versioned { version: VERSION, record: fields })?;
        self.stored.record.clone_from(record);
        Ok(())
    }
}

type Parser<T> = fn(&Path, &[u8]) -> Result<T, RecordError>;

/// Returns the default if both the file and its spare copy are missing or damaged.
fn load<T: Default>(path: &Path, parse: Parser<T>) -> Result<T, RecordError> {
    with_spare::load_with(path, |copy| load_copy(copy, parse))
}

/// Returns the value and its bytes. Returns nothing for a missing file, and for a damaged one, which is kept as `NAME.damaged`.
fn load_copy<T>(path: &Path, parse: Parser<T>) -> Result<Option<(T, Vec<u8>)>, RecordError> {
    let Some(bytes) = read(path)? else { return Ok(None) };
    match parse(path, &bytes) {
        Err(error @ RecordError::Parse(..)) => {
            tracing::warn!(error = %Chain(&error), "the agent starts without this damaged file");
            if let Err(error) = std::fs::rename(path, path.with_extension("json.damaged")) {
                tracing::warn!(path = %path.display(), %error, "the damaged file is not kept");
            }
            Ok(None)
        }
        parsed => Ok(Some((parsed?, bytes))),
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, RecordError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(missing) if missing.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(RecordError::Read(path.to_owned(), cause)),
    }
}

fn write_changed<T: Clone + PartialEq + Serialize>(path: &Path, stored: &mut T, value: &T) -> Result<(), RecordError> {
    if stored != value {
        write(path, value)?;
        stored.clone_from(value);
    }
    Ok(())
}

fn write(path: &Path, value: &impl Serialize) -> Result<(), RecordError> {
    let bytes = serde_json::to_vec_pretty(value).map_err(|cause| RecordError::Write(path.to_owned(), cause.into()))?;
    with_spare::store_bytes(path, &bytes).map_err(|cause| RecordError::Write(path.to_owned(), io::Error::other(cause)))
}

fn parse<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, RecordError> {
    serde_json::from_slice(bytes).map_err(|cause| RecordError::Parse(path.to_owned(), cause))
}

fn parse_record(path: &Path, bytes: &[u8]) -> Result<Record, RecordError> {
    let bad = |cause| RecordError::Parse(path.to_owned(), cause);
    let Versioned { version, record } = serde_json::from_slice(bytes).map_err(bad)?;
    if !(1..=VERSION).contains(&version) {
        return Err(RecordError::Version(path.to_owned(), version));
    }
    let record: Record = serde_json::from_value(serde_json::Value::Object(record)).map_err(bad)?;
    if !has_commit_ids(&record) {
        return Err(bad(serde::de::Error::custom("a revision has no commit id")));
    }
    Ok(record)
}

/// Every update would fail at a revision that cannot be opened.
fn has_commit_ids(record: &Record) -> bool {
    let accepted = record.accepted();
    let pending = record.pending.iter().flat_map(|pending| [&pending.from, &pending.to]);
    let mut heads = accepted.distinct().into_iter().chain(pending).flat_map(|heads| heads.values());
    heads.all(|head| head.commit.parse::<repos::Oid>().is_ok())
}

#[cfg(test)]
mod tests {
    use agent_core::NodeRevisions;

    use super::*;
    use crate::effects::driver::system_clock;

    #[test]
    fn whole_and_partial_records_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = LedgerFiles::open(dir.path(), system_clock(), Vec::new()).unwrap();
        for partial in [Some(NodeRevisions::default()), None] {
            let record = Record { applied_serial: 7, partial, ..Record::default() };
            let mut ledger = Ledger::default();
            ledger.record = record.clone();
            files.store(&ledger).unwrap();
            assert_eq!(*LedgerFiles::open(dir.path(), system_clock(), Vec::new()).unwrap().record(), record);
            let stored: Versioned = serde_json::from_slice(&std::fs::read(dir.path().join(RECORD)).unwrap()).unwrap();
            assert_eq!(stored.version, 2, "the newest that an agent of 0.6.0 reads");
        }
    }

    #[test]
    fn services_of_an_older_agent_count_as_activated() {
        let dir = tempfile::tempdir().unwrap();
        let record = r#"{"version": 1, "applied": {"default": {"revision": 2, "commit": "COMMIT"}}}"#;
        std::fs::write(dir.path().join(RECORD), record.replace("COMMIT", &"a".repeat(40))).unwrap();
        for local in ["old", "later"] {
            let files = LedgerFiles::open(dir.path(), system_clock(), vec![local.to_owned()]).unwrap();
            assert_eq!(files.ledger().activated, ["old".to_owned()].into());
        }
    }

    #[test]
    fn damaged_record_counts_as_missing() {
        let bad_commit = r#"{"version": 1, "applied": {"default": {"revision": 2, "commit": "x"}}}"#;
        for damaged in ["", "{\"version\": 1, \"appl", "\0\0\0", r#"{"version": 1, "appliex": {}}"#, bad_commit] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(RECORD), damaged).unwrap();
            assert_eq!(*LedgerFiles::open(dir.path(), system_clock(), Vec::new()).unwrap().record(), Record::default());
            assert_eq!(std::fs::read_to_string(dir.path().join("state.json.damaged")).unwrap(), damaged);
        }
    }

    #[test]
    fn lost_record_is_restored_at_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let mut ledger = Ledger::default();
        ledger.record.applied_serial = 7;
        LedgerFiles::open(dir.path(), system_clock(), Vec::new()).unwrap().store(&ledger).unwrap();
        for lost in [RECORD, "state.spare.json", RECORD] {
            std::fs::remove_file(dir.path().join(lost)).unwrap();
            let files = LedgerFiles::open(dir.path(), system_clock(), Vec::new()).unwrap();
            assert_eq!(files.record().applied_serial, 7, "without {lost}");
        }
    }

    #[test]
    fn unknown_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(RECORD), r#"{"version": 9, "anything": 1}"#).unwrap();
        let message = LedgerFiles::open(dir.path(), system_clock(), Vec::new()).unwrap_err().to_string();
        assert!(message.contains("state.json has version 9"), "{message}");
    }
}
