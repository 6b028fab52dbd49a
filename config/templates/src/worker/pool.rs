//! The parent's side: starts workers, lends them out for one template at a time, and ends those that exceed a limit.
//!
//! A worker keeps what it has read of one tree, so a [`Session`] gets the same worker again if that is idle.

use std::io::{self, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Instant;

use super::protocol::{self, Task, ToParent, ToWorker, Work};
use super::serve::NO_SANDBOX;
use super::{Limits, WORKER_ARGUMENT};
use config_documents::{ConfError, FileKind, Files, FilesError, Mistakes};
use ec_wire::panics;
use ec_wire::sync::locked;
use ec_wire::units::{HumanDuration, HumanSize};

/// Bounds the memory of all templates together. Further ones wait for a worker.
const MAX_WORKERS: usize = 4;
/// A worker that holds more memory after a session is ended. An allocator rarely returns it.
const MAX_IDLE_BYTES: u64 = 64 << 20;

const NO_SESSION: u64 = 0;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static POOL: Mutex<Pool> = Mutex::new(Pool { idle: Vec::new(), lent: 0 });
static RETURNED: Condvar = Condvar::new();

/// Makes this process render all templates in workers. They are this binary, called with [`WORKER_ARGUMENT`].
pub fn use_workers() {
    IS_ENABLED.store(true, Relaxed);
}

/// Ends the idle workers, and waits for them. Otherwise they outlive this process for a moment, and systemd
/// reports them as left over when it restarts the unit.
pub fn end_idle_workers() {
    let idle = std::mem::take(&mut locked(&POOL).idle);
    // Not while the pool is locked: it waits for their end.
    drop(idle);
}

/// Why a worker has no result for a template.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkerError {
    #[error("the template takes longer than {0}")]
    Time(HumanDuration),
    #[error("the template needs more than {0} of memory")]
    Memory(HumanSize),
    #[error("the template is nested too deeply, or has too long a chain of `elif` or of operators")]
    Stack,
    #[error("the template has crashed the engine")]
    Crash,
    /// No fault of the template.
    #[error("no worker can render it at the moment: {0}")]
    Unavailable(io::Error),
}

/// The renderings of one tree.
pub(crate) struct Session(u64);

impl Session {
    /// `None` in a process without workers.
    pub fn new() -> Option<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(NO_SESSION + 1);
        IS_ENABLED.load(Relaxed).then(|| Self(NEXT.fetch_add(1, Relaxed)))
    }

    /// Renders a template of `files`, which have to be the same in every call. Blocks.
    pub fn run(&self, files: &dyn Files, task: &Task) -> Result<Result<String, ConfError>, WorkerError> {
        let limits = Limits::current();
        let mut loan = Loan::take(self.0, limits).map_err(WorkerError::Unavailable)?;
        loop {
            let used = loan.0.take().filter(|worker| worker.memory == limits.memory);
            let is_new = used.is_none();
            let mut worker = used.map_or_else(|| Worker::start(limits.memory), Ok).map_err(WorkerError::Unavailable)?;
            worker.session = self.0;
            match worker.run(files, task, limits) {
                Ok(result) => {
                    // No later template runs in memory that has held a secret.
                    if !matches!(task.work, Work::Reveal(..)) {
                        loan.0 = Some(worker);
                    }
                    return Ok(result);
                }
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                    return Err(WorkerError::Time(limits.time));
                }
                Err(error) if is_new => return Err(cause(worker.end(), error, limits)),
                // Earlier templates may have taken its memory, or it was killed while it was idle.
                Err(_) => {}
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let is_large = |worker: &mut Worker| worker.session == self.0 && worker.private_bytes() > MAX_IDLE_BYTES;
        let mut pool = locked(&POOL);
        let large: Vec<Worker> = pool.idle.extract_if(.., is_large).collect();
        pool.idle.iter_mut().filter(|worker| worker.session == self.0).for_each(|worker| worker.session = NO_SESSION);
        drop(pool);
        // Not while the pool is locked: it waits for their end.
        drop(large);
    }
}

/// What has ended a worker, by its status.
fn cause(status: Option<ExitStatus>, error: io::Error, limits: Limits) -> WorkerError {
    let unavailable = |why: String| WorkerError::Unavailable(io::Error::other(why));
    let Some(status) = status else { return WorkerError::Unavailable(error) };
    match (status.signal(), status.code()) {
        (Some(libc::SIGABRT), _) => WorkerError::Memory(limits.memory),
        (Some(libc::SIGSEGV), _) => WorkerError::Stack,
        (Some(libc::SIGALRM), _) => WorkerError::Time(limits.time),
        (_, Some(PANICKED)) => WorkerError::Crash,
        (_, Some(code)) if code == i32::from(NO_SANDBOX) => unavailable("the system refuses its sandbox".into()),
        _ => unavailable(format!("it has ended ({status})")),
    }
}

/// The exit status of a Rust program that has panicked.
const PANICKED: i32 = 101;

struct Pool {
    idle: Vec<Worker>,
    /// With `idle`, at most [`MAX_WORKERS`].
    lent: usize,
}

/// The permit for one worker, and that worker if it runs. Both return to the pool.
struct Loan(Option<Worker>);

impl Loan {
    fn take(session: u64, limits: Limits) -> io::Result<Self> {
        let waited = RETURNED.wait_timeout_while(locked(&POOL), limits.timeout(), |pool| pool.lent >= MAX_WORKERS);
        let (mut pool, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return Err(io::Error::other("all are busy"));
        }
        pool.lent += 1;
        // A comparison alternates between two sessions. So another session loses its worker only if no more may start.
        let of = |session| pool.idle.iter().rposition(|worker| worker.session == session);
        let index = of(session).or(of(NO_SESSION)).or((pool.lent + pool.idle.len() > MAX_WORKERS).then_some(0));
        Ok(Self(index.map(|index| pool.idle.remove(index))))
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let mut pool = locked(&POOL);
        pool.lent -= 1;
        pool.idle.extend(self.0.take());
        RETURNED.notify_one();
    }
}

/// A worker process. Dropping it kills it.
struct Worker {
    process: Child,
    socket: BufReader<UnixStream>,
    memory: HumanSize,
    /// That of its last task, until it is over.
    session: u64,
}

impl Worker {
    fn start(memory: HumanSize) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        // This link leads to the running build, also after an upgrade has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("eccluster").args([WORKER_ARGUMENT, &memory.bytes().to_string()]);
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH"));
        let process = command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { process, socket: BufReader::new(socket), memory, session: NO_SESSION })
    }

    /// Sends a task, and answers the worker's questions until it has the result.
    fn run(&mut self, files: &dyn Files, task: &Task, limits: Limits) -> io::Result<Result<String, ConfError>> {
        let begun = Instant::now();
        let timeout_s = u32::try_from(limits.timeout().as_secs()).unwrap_or(u32::MAX).saturating_add(2);
        let mut next = (ToWorker::Render { session: self.session, task, timeout_s }, Vec::new());
        let mut unreadable = None;
        loop {
            let left = limits.timeout().checked_sub(begun.elapsed()).filter(|left| !left.is_zero());
            let left = Some(left.ok_or(io::ErrorKind::TimedOut)?);
            let socket = self.socket.get_ref();
            socket.set_write_timeout(left)?;
            socket.set_read_timeout(left)?;
            protocol::send(socket, &next.0, &next.1)?;
            let answer = match protocol::receive(&mut self.socket, limits.memory.bytes())? {
                (ToParent::Rendered, text) => return String::from_utf8(text).map(Ok).map_err(io::Error::other),
                (ToParent::Refused(mistakes), _) => {
                    let mut refusal = Mistakes::new();
                    refusal.extend(mistakes);
                    return Ok(Err(unreadable.map_or(ConfError::Refused(refusal), ConfError::from)));
                }
                (ToParent::Panicked(place), _) => {
                    panics::record(&place);
                    // The socket ends when the worker has its exit status.
                    io::copy(&mut self.socket, &mut io::sink())?;
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                (ToParent::Read(path), _) => files.read(&path).map(content),
                (ToParent::Kind(path), _) => files.kind(&path).map(kind),
                (ToParent::List(path), _) => files.list(&path).map(|paths| (ToWorker::Paths(paths), Vec::new())),
            };
            next = answer.unwrap_or_else(|error: FilesError| {
                unreadable = Some(error);
                (ToWorker::Unreadable, Vec::new())
            });
        }
    }

    /// The memory that it shares with no other process; 0 if that is not known.
    fn private_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap_or_default();
        let kib =
            status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok());
        kib.map_or(0, |kib: u64| kib << 10)
    }

    /// The status of a worker that is ending by itself is kept: a signal does not change it.
    fn end(&mut self) -> Option<ExitStatus> {
        drop(self.process.kill());
        self.process.wait().ok()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.end();
    }
}

fn content<T>(content: Option<Vec<u8>>) -> (ToWorker<T>, Vec<u8>) {
    content.map_or((ToWorker::Missing, Vec::new()), |content| (ToWorker::File { executable: false }, content))
}

fn kind<T>(kind: Option<FileKind>) -> (ToWorker<T>, Vec<u8>) {
    match kind {
        Some(FileKind::File { executable }) => (ToWorker::File { executable }, Vec::new()),
        Some(FileKind::Link(target)) => (ToWorker::Link, target),
        None => (ToWorker::Missing, Vec::new()),
    }
}
