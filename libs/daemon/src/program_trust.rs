//! Which CAs the running programs of a machine have in effect.
//!
//! The files of an identity do not show what a program has loaded, and most daemons have no connection to the servers.
//! So each program keeps a record beside the control sockets, and a program with such a connection reports all of them.
//!
//! ```text
//! DIR/PROGRAM.RANDOM.trust     JSON; locked by its program
//! ```
//!
//! Invariant: a record counts for as long as it is locked. So a program that hangs is reported with the CAs that it has,
//! and one that was killed is not reported.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ec_wire::authority::{MAX_PROGRAMS, ProgramTrust};
use ec_wire::sync::blocking;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::control::run_dir;
use crate::identity::{Fingerprint, ReloadingIdentity};

const EXTENSION: &str = "trust";
/// How soon a record is written again that is missing, or that could not be written.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A record has a path and two fingerprints.
const RECORD_LIMIT_BYTES: u64 = 8 << 10;
/// As in the reports of programs.
const NAME_LIMIT_CHARS: usize = 32;

/// Keeps a program's identity equal to its directory, and the program's record equal to that identity, until `stop`.
pub async fn follow(program: String, identity: Arc<ReloadingIdentity>, stop: CancellationToken) {
    let recording = stop.run_until_cancelled(keep_record(&program, &identity));
    tokio::join!(identity.clone().watch(stop.clone()), recording);
}

/// Returns the running programs that use this node's identity. The caller is among them even without a record, which a
/// program that is not root may be unable to write. Blocks.
pub fn of_machine(identity: &ReloadingIdentity) -> Vec<ProgramTrust> {
    programs_in(&run_dir(), identity)
}

/// The record of a running program. Dropping it removes the file.
#[derive(Debug)]
pub struct Record {
    path: PathBuf,
    content: Content,
    _lock: File,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    trust: ProgramTrust,
    cluster_id: String,
    node: String,
    identity_dir: PathBuf,
    pid: u32,
}

impl Record {
    /// Records in `dir` what a program has in effect now, and removes the records of programs that were killed. Blocks.
    pub fn write(dir: &Path, program: &str, identity: &ReloadingIdentity) -> io::Result<Self> {
        let content = Content::of(program, identity);
        let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let path = dir.join(format!("{}.{random:016x}.{EXTENSION}", content.trust.program));
        // Under its final name, the file is always complete and locked.
        let temporary = path.with_extension("new");
        let mut file = File::create_new(&temporary)?;
        if let Err(error) = fill(&mut file, &content).and_then(|()| fs::rename(&temporary, &path)) {
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        for (abandoned, _) in records(dir).filter(|(_, file)| !is_locked(file)) {
            let _ = fs::remove_file(abandoned);
        }
        Ok(Self { path, content, _lock: file })
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Content {
    fn of(program: &str, identity: &ReloadingIdentity) -> Self {
        let current = identity.current();
        let is_plain = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
        let program = program.chars().filter(is_plain).take(NAME_LIMIT_CHARS).collect();
        let cas = Fingerprint::of_pem_bundle(current.ca_pem()).iter().map(ToString::to_string).collect();
        Self {
            trust: ProgramTrust { program, cas },
            cluster_id: current.peer().cluster_id.clone(),
            node: current.node().to_owned(),
            identity_dir: std::path::absolute(identity.dir()).unwrap_or_default(),
            pid: std::process::id(),
        }
    }

    /// A program whose directory now has the identity of another node keeps its former one, and counts for both nodes.
    fn is_of_same_node(&self, other: &Self) -> bool {
        if self.cluster_id == other.cluster_id && self.node == other.node {
            return true;
        }
        match (self.identity_dir.canonicalize(), other.identity_dir.canonicalize()) {
            (Ok(one), Ok(other)) => one == other,
            _ => false,
        }
    }
}

/// Never returns.
async fn keep_record(program: &str, identity: &Arc<ReloadingIdentity>) {
    let mut changes = identity.changes();
    let mut record: Option<Record> = None;
    loop {
        let content = Content::of(program, identity);
        if !record.as_ref().is_some_and(|record| record.content == content && record.path.exists()) {
            let program = program.to_owned();
            let identity = identity.clone();
            let written = blocking(move || Record::write(&run_dir(), &program, &identity)).await;
            // After a failure, the former record would name CAs that the program no longer has.
            record = written.flatten().ok();
        }
        let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
    }
}

fn programs_in(dir: &Path, identity: &ReloadingIdentity) -> Vec<ProgramTrust> {
    let own = Content::of(&process_name(), identity);
    let running = records(dir).filter(|(_, file)| is_locked(file)).filter_map(|(_, file)| read(file));
    let mut contents: Vec<Content> = running.filter(|content| content.is_of_same_node(&own)).collect();
    if contents.iter().all(|content| content.pid != own.pid) {
        contents.push(own);
    }
    let programs: BTreeSet<ProgramTrust> = contents.into_iter().map(|content| content.trust).collect();
    programs.into_iter().take(MAX_PROGRAMS).collect()
}

fn process_name() -> String {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn fill(file: &mut File, content: &Content) -> io::Result<()> {
    file.lock()?;
    // The server reads it as another user.
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    file.write_all(&serde_json::to_vec(content)?)
}

fn records(dir: &Path) -> impl Iterator<Item = (PathBuf, File)> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION)).filter_map(open)
}

fn open(path: PathBuf) -> Option<(PathBuf, File)> {
    // The server's user may write to the directory, so root neither follows a link there nor waits for a pipe.
    let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(&path).ok()?;
    Some((path, file))
}

fn is_locked(file: &File) -> bool {
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

fn read(file: File) -> Option<Content> {
    let mut json = Vec::new();
    file.take(RECORD_LIMIT_BYTES).read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::identity::{Ca, DEFAULT_VALIDITY, KeyRequest, NodeCert, NodeRole};

    fn stored(ca: &Ca, node: &str, dir: &Path) -> Arc<ReloadingIdentity> {
        let key = KeyRequest::generate(node).unwrap();
        let contents = NodeCert::new(node, "default", NodeRole::Client);
        let chain = ca.issue(key.csr_pem(), &contents, DEFAULT_VALIDITY).unwrap();
        key.into_identity(&chain.pem, &chain.ca_pem).unwrap().store(dir).unwrap();
        ReloadingIdentity::load(dir).unwrap()
    }

    fn trust(program: &str, ca: &Ca) -> ProgramTrust {
        ProgramTrust { program: program.into(), cas: vec![ca.fingerprint().to_string()] }
    }

    #[test]
    fn only_running_programs_of_the_node_count() {
        let top = tempfile::tempdir().unwrap();
        let run = top.path();
        let old = Ca::create("test").unwrap();
        let new = old.successor().unwrap();
        let former_name = Record::write(run, "cidr", &stored(&old, "former", &run.join("n1"))).unwrap();
        let identity = stored(&new, "n1", &run.join("n1"));
        let _other_node = Record::write(run, "duravip", &stored(&new, "n2", &run.join("n2"))).unwrap();
        let _own_copy = Record::write(run, "logd", &stored(&old, "n1", &run.join("copy"))).unwrap();
        let killed = run.join("killed.1.trust");
        fs::write(&killed, serde_json::to_vec(&Content::of("killed", &identity)).unwrap()).unwrap();
        assert_eq!(programs_in(run, &identity), [trust("cidr", &old), trust("logd", &old)]);

        drop(former_name);
        let _agent = Record::write(run, "agent", &identity).unwrap();
        assert_eq!(programs_in(run, &identity), [trust("agent", &new), trust("logd", &old)]);
        assert!(!killed.exists());
    }

    #[test]
    fn caller_without_a_record_reports_itself() {
        let top = tempfile::tempdir().unwrap();
        let ca = Ca::create("test").unwrap();
        let programs = programs_in(&top.path().join("none"), &stored(&ca, "n1", top.path()));
        assert_eq!(programs.into_iter().map(|program| program.cas).collect::<Vec<_>>(), [trust("", &ca).cas]);
    }
}
