//! Records of panics, from which the diagnosis makes findings.
//!
//! A panic often ends only one task, and its program looks healthy afterwards. If it ends the program, the next start
//! knows nothing of it. So each panic leaves a file beside the control sockets:
//!
//! ```text
//! DIR/PROGRAM.panic     {"place":"src/main.rs:12:5"}     the last panic of that program, at the file's time
//! ```
//! Invariant: a record has the place in the source and never the message, which may quote a secret.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

pub(crate) use ec_wire::panics::place_of;
use serde::{Deserialize, Serialize};

use super::files;

/// Names an existing file that gets a line for each panic. The runner of the tests fails a test that leaves one.
const LOG_VARIABLE: &str = "ECCLUSTER_PANIC_LOG";
const EXTENSION: &str = "panic";
/// An older record is ignored.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
const MAX_RECORD_BYTES: u64 = 4096;

/// The last panic of a program.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Panic {
    pub program: String,
    pub place: String,
}

/// Records the panics of this process in `dir`, before the present hook reports them.
pub(crate) fn install_hook(dir: PathBuf, program: &str) {
    if RECORDER.set(Recorder { dir, program: program.to_owned() }).is_err() {
        return;
    }
    ec_wire::panics::set_recorder(record);
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        record(&place_of(panic));
        report(panic);
    }));
}

/// Records a panic of this process or of one of its workers. Does nothing before [`install_hook`].
///
/// Errors are ignored: a user's command may not write to the directory, and its user sees the panic anyway.
pub(crate) fn record(place: &str) {
    let Some(Recorder { dir, program }) = RECORDER.get() else { return };
    if let Some(log) = std::env::var_os(LOG_VARIABLE)
        && let Ok(mut log) = File::options().append(true).open(log)
    {
        drop(log.write_all(format!("{program} panicked at {place}\n").as_bytes()));
    }
    if let Ok(json) = serde_json::to_vec(&Record { place: place.to_owned() }) {
        drop(files::write_atomic(&dir.join(format!("{program}.{EXTENSION}")), &json, 0o644));
    }
}

/// Returns the panics of the last day that are recorded in `dir`. Blocks.
pub(crate) fn recent(dir: &Path) -> Vec<Panic> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter_map(|path| read_recent(&path)).collect()
}

struct Recorder {
    dir: PathBuf,
    program: String,
}

static RECORDER: OnceLock<Recorder> = OnceLock::new();

#[derive(Serialize, Deserialize)]
struct Record {
    place: String,
}

fn read_recent(path: &Path) -> Option<Panic> {
    if path.extension()? != EXTENSION {
        return None;
    }
    let Record { place } = serde_json::from_slice(&read_record(path, MAX_AGE)?).ok()?;
    Some(Panic { program: path.file_stem()?.to_str()?.to_owned(), place })
}

/// Reads a small file beside the control sockets, unless it is too old.
pub(crate) fn read_record(path: &Path, max_age: Duration) -> Option<Vec<u8>> {
    // The server's user may write to the directory, so root neither follows a link there nor waits for a pipe.
    let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).ok()?;
    // A record from the future counts as new.
    let age = file.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
    if age > max_age {
        return None;
    }
    let mut json = Vec::new();
    file.take(MAX_RECORD_BYTES).read_to_end(&mut json).ok()?;
    Some(json)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::SystemTime;

    use super::*;
    use crate::telemetry::{self, TelemetryOptions};

    const LINE_OF_PANIC: u32 = line!() + 2;
    fn fail() {
        panic!("the password is hunter2");
    }

    #[test]
    #[ignore = "child process"]
    fn daemon_whose_thread_panics() {
        install_hook(std::env::current_dir().unwrap(), "greeter");
        telemetry::init(&TelemetryOptions::from_env()).unwrap();
        std::thread::spawn(fail).join().unwrap_err();
    }

    #[test]
    fn daemon_records_the_place_without_the_message() {
        let dir = tempfile::tempdir().unwrap();
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut child = tiers::child("os::panics::tests::daemon_whose_thread_panics");
        tiers::assert_child_passes(child.current_dir(&dir).env(tiers::PANIC_LOG_VARIABLE, log.path()));

        let place = format!("{}:{LINE_OF_PANIC}:9", file!());
        assert_eq!(fs::read_to_string(log.path()).unwrap(), format!("greeter panicked at {place}\n"));
        assert_eq!(fs::read_to_string(dir.path().join("greeter.panic")).unwrap(), format!(r#"{{"place":"{place}"}}"#));
        assert_eq!(recent(dir.path()), [Panic { program: "greeter".into(), place }]);
    }

    #[test]
    fn old_records_links_and_pipes_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().join("old.panic");
        for path in [&old, &dir.path().join("new.panic")] {
            fs::write(path, r#"{"place":"a.rs:1:1"}"#).unwrap();
        }
        File::open(old).unwrap().set_modified(SystemTime::now() - 2 * MAX_AGE).unwrap();
        std::os::unix::fs::symlink("new.panic", dir.path().join("link.panic")).unwrap();
        nix::unistd::mkfifo(&dir.path().join("pipe.panic"), nix::sys::stat::Mode::S_IRWXU).unwrap();

        assert_eq!(recent(dir.path()), [Panic { program: "new".into(), place: "a.rs:1:1".into() }]);
    }
}
