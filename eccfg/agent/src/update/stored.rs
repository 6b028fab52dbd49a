//! The agent's [`Ledger`] on disk: `state.json` and `way-back.json` in its data directory.
//!
//! They are two files because released agents refuse a record with unknown fields. Each is replaced atomically and synced.
//! What has happened is true even if the disk is full, so the ledger in memory may be ahead of them. A damaged file
//! counts as missing, which costs a repeated reload. One of a newer agent is refused.

use std::io;
use std::path::{Path, PathBuf};

use cluster_api::error::Chain;
use eccfg_agent_core::{Ledger, Now, Record, WayBack};
use serde::{Deserialize, Serialize};

const RECORD: &str = "state.json";
const WAY_BACK: &str = "way-back.json";

/// The version of `state.json` that released agents know.
const WHOLE_VERSION: u32 = 1;
/// Its version while the node has a partial update, which needs cluster version 4.
const PARTIAL_VERSION: u32 = 2;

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
    record: Record,
    way_back: WayBack,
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
    #[error("{path} has version {version}, and this agent knows up to version {PARTIAL_VERSION}", path = .0.display(), version = .1)]
    Version(PathBuf, u32),
}

impl LedgerFiles {
    /// Reads the files of this data directory. At an agent's first start there are none.
    pub(crate) fn open(data: &Path, now: Now) -> Result<Self, RecordError> {
        let mut way_back = load(&data.join(WAY_BACK), parse_way_back)?;
        way_back.resume_timers(now);
        let record = load(&data.join(RECORD), parse_record)?;
        Ok(Self { data: data.to_owned(), record, way_back, is_behind: false })
    }

    pub(crate) fn record(&self) -> &Record {
        &self.record
    }

    pub(crate) fn ledger(&self) -> Ledger {
        Ledger::new(self.record.clone(), self.way_back.clone())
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

    /// An update has its way back before the record says that it has begun, and keeps it until the record has its end.
    fn write(&mut self, ledger: &Ledger) -> Result<(), RecordError> {
        if ledger.way_back().entries().len() > self.way_back.entries().len() {
            self.write_way_back(ledger.way_back())?;
        }
        self.write_record(ledger.record())?;
        self.write_way_back(ledger.way_back())
    }

    fn write_way_back(&mut self, way_back: &WayBack) -> Result<(), RecordError> {
        if *way_back != self.way_back {
            write(&self.data.join(WAY_BACK), way_back)?;
            self.way_back.clone_from(way_back);
        }
        Ok(())
    }

    fn write_record(&mut self, record: &Record) -> Result<(), RecordError> {
        // After a failed write, only another one shows whether the disk has space again.
        if *record == self.record && !self.is_behind {
            return Ok(());
        }
        let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(record) else {
            unreachable!("a struct whose maps have strings as keys becomes an object");
        };
        let version = if record.has_partial_update() { PARTIAL_VERSION } else { WHOLE_VERSION };
        write(&self.data.join(RECORD), &Versioned { version, record: fields })?;
        self.record.clone_from(record);
        Ok(())
    }
}

/// Returns the default for a file that is missing, and for a damaged one, which is kept as `NAME.damaged`.
fn load<T: Default>(path: &Path, parse: fn(&Path, &[u8]) -> Result<T, RecordError>) -> Result<T, RecordError> {
    let Some(bytes) = read(path)? else { return Ok(T::default()) };
    match parse(path, &bytes) {
        Err(error @ RecordError::Parse(..)) => {
            tracing::warn!(error = %Chain(&error), "the agent starts without this damaged file");
            if let Err(error) = std::fs::rename(path, path.with_extension("json.damaged")) {
                tracing::warn!(path = %path.display(), %error, "the damaged file is not kept");
            }
            Ok(T::default())
        }
        parsed => parsed,
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, RecordError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(missing) if missing.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(RecordError::Read(path.to_owned(), cause)),
    }
}

fn write(path: &Path, value: &impl Serialize) -> Result<(), RecordError> {
    let bytes = serde_json::to_vec_pretty(value).map_err(|cause| RecordError::Write(path.to_owned(), cause.into()))?;
    cluster_daemon::os::files::write_atomic(path, &bytes, 0o600)
        .map_err(|cause| RecordError::Write(path.to_owned(), io::Error::other(cause)))
}

fn parse_way_back(path: &Path, bytes: &[u8]) -> Result<WayBack, RecordError> {
    serde_json::from_slice(bytes).map_err(|cause| RecordError::Parse(path.to_owned(), cause))
}

fn parse_record(path: &Path, bytes: &[u8]) -> Result<Record, RecordError> {
    let bad = |cause| RecordError::Parse(path.to_owned(), cause);
    let Versioned { version, record } = serde_json::from_slice(bytes).map_err(bad)?;
    if ![WHOLE_VERSION, PARTIAL_VERSION].contains(&version) {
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
    use eccfg_agent_core::NodePlan;

    use super::*;
    use crate::update::driver::system_clock;

    #[test]
    fn only_partial_record_has_the_new_version() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = LedgerFiles::open(dir.path(), system_clock()).unwrap();
        for (partial, version) in [(Some(NodePlan::default()), 2), (None, 1)] {
            let record = Record { applied_serial: 7, partial, ..Record::default() };
            files.store(&Ledger::new(record.clone(), WayBack::default())).unwrap();
            assert_eq!(*LedgerFiles::open(dir.path(), system_clock()).unwrap().record(), record);
            let stored: Versioned = serde_json::from_slice(&std::fs::read(dir.path().join(RECORD)).unwrap()).unwrap();
            assert_eq!(stored.version, version);
        }
    }

    #[test]
    fn damaged_record_counts_as_missing() {
        let bad_commit = r#"{"version": 1, "applied": {"default": {"revision": 2, "commit": "x"}}}"#;
        for damaged in ["", "{\"version\": 1, \"appl", "\0\0\0", r#"{"version": 1, "appliex": {}}"#, bad_commit] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(RECORD), damaged).unwrap();
            assert_eq!(*LedgerFiles::open(dir.path(), system_clock()).unwrap().record(), Record::default());
            assert_eq!(std::fs::read_to_string(dir.path().join("state.json.damaged")).unwrap(), damaged);
        }
    }

    #[test]
    fn unknown_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(RECORD), r#"{"version": 9, "anything": 1}"#).unwrap();
        let message = LedgerFiles::open(dir.path(), system_clock()).unwrap_err().to_string();
        assert!(message.contains("state.json has version 9"), "{message}");
    }
}
