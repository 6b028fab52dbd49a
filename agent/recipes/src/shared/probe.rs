//! What `verify`, `health` and `prove` have in common for all daemons.
//!
//! Many daemons log every connection. Those get one only when a dialogue is [due](Daemon::when_due). In between, a
//! probe tests that the daemon runs and accepts its clients.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::{Error, Result, fail};
use agent_machine::files;
use agent_machine::processes::{self, Process, uptime};
use agent_machine::sockets::{self, Listener};

use crate::step::{Kind, Step};

/// Longer than the 6 s for which postscreen delays a greeting, and shorter than the default `health_timeout`.
const PATIENCE: Duration = Duration::from_secs(8);
/// How long a proof waits for a reload. The user's own `verify` may hold before the daemon has acted on its signal.
pub(crate) const RELOAD_TIME: Duration = Duration::from_secs(4);
const RELOAD_POLL: Duration = Duration::from_millis(200);
/// The note with the last dialogue. Without it, the next one is due.
pub(crate) const DIALOGUE: &str = "dialogue";
/// Between two dialogues of `health` that succeed.
const HEALTH_PAUSE: Duration = Duration::from_secs(300);
/// Between two dialogues of `verify`, and after one of `health` that fails.
const VERIFY_PAUSE: Duration = Duration::from_millis(900);

pub(crate) struct Daemon {
    title: &'static str,
    /// The oldest first. Never empty.
    pub(crate) processes: Vec<Process>,
    listeners: OnceCell<Vec<Listener>>,
}

/// The last dialogue with a daemon.
#[derive(serde::Serialize, serde::Deserialize)]
struct Dialogue {
    /// An uptime.
    begun: Duration,
    failure: Option<String>,
}

impl Daemon {
    pub(crate) fn named(title: &'static str, names: &[&str]) -> Result<Daemon> {
        let mut found = processes::named(names);
        // A user may run the same program beside the service.
        if !found.iter().all(Process::is_of_login) {
            found.retain(|process| !process.is_of_login());
        }
        Daemon::of(title, found)
    }

    pub(crate) fn of(title: &'static str, processes: Vec<Process>) -> Result<Daemon> {
        match processes.first() {
            None => fail(format!("{title} does not run")),
            Some(main) if main.is_stopped => fail(format!("{title} was suspended by a signal")),
            Some(_) => Ok(Daemon { title, processes, listeners: OnceCell::new() }),
        }
    }

    /// Those of TCP. They are read on demand, because the kernel takes milliseconds to list them.
    pub(crate) fn listeners(&self) -> &[Listener] {
        self.listeners.get_or_init(|| sockets::tcp(&self.processes))
    }

    pub(crate) fn must_listen(&self) -> Result {
        if self.listeners().is_empty() && sockets::are_visible() {
            return fail(format!("{} does not listen", self.title));
        }
        Ok(())
    }

    pub(crate) fn must_listen_on(&self, port: u16) -> Result {
        if sockets::are_visible() && self.listeners().iter().all(|listener| listener.address.port() != port) {
            return fail(format!("{} does not listen on port {port}", self.title));
        }
        Ok(())
    }

    /// A daemon that cannot use new files, as when a port is taken, keeps its old children. systemctl reports success.
    pub(crate) fn must_have_workers(&self, step: &Step, candidates: &[Process], log: &str) -> Result {
        match self.newest_worker(candidates) {
            None => fail(format!("{} has no worker process", self.title)),
            newest if newest < step.reloaded => {
                fail(format!("{} does not use the new files; {log} says why", self.title))
            }
            Some(_) => Ok(()),
        }
    }

    /// True if it has workers, and all are older than the reload.
    pub(crate) fn has_only_old_workers(&self, step: &Step) -> bool {
        let newest = self.newest_worker(&self.processes);
        newest.is_some() && newest < step.reloaded
    }

    /// Returns the uptime at its start.
    fn newest_worker(&self, candidates: &[Process]) -> Option<Duration> {
        candidates.iter().filter(|process| process.is_child_of(&self.processes)).map(|worker| worker.started).max()
    }

    /// Describes a reload that the daemon has refused as a whole.
    pub(crate) fn refusal(&self, step: &Step, log: &str) -> Discrepancy {
        Discrepancy {
            cause: Cause::Refused,
            subject: "reload".to_owned(),
            committed: files::digest(step.installed.iter().map(files::text)),
            files: BTreeSet::new(),
            message: format!("{} has refused its last reload, and uses its previous files", self.title),
            remedy: format!("correct what {log} reports, and run `systemctl reload {}`", self.processes[0].name),
        }
    }

    /// Returns the first value of an option of its oldest process.
    pub(crate) fn option(&self, name: &str) -> Option<String> {
        self.processes[0].arguments().into_iter().skip_while(|word| word != name).nth(1)
    }

    /// Returns all values of an option of its main processes.
    pub(crate) fn option_values(&self, option: &str) -> Vec<String> {
        let mut values = Vec::new();
        for main in self.processes.iter().filter(|process| !process.is_child_of(&self.processes)) {
            // nginx joins its arguments into a title.
            let line = main.arguments().join(" ");
            let words: Vec<&str> = line.split(' ').collect();
            values.extend(words.windows(2).filter(|pair| pair[0] == option).map(|pair| pair[1].to_owned()));
        }
        values
    }

    /// An address of the daemon with one of these ports.
    pub(crate) fn address(&self, is_wanted: impl Fn(u16) -> bool) -> Option<SocketAddr> {
        self.listeners().iter().filter(|listener| is_wanted(listener.address.port())).find_map(Listener::reachable)
    }

    /// Has a dialogue that the daemon logs, unless the result of the last one still counts.
    pub(crate) fn when_due(&self, step: &Step, talk: impl FnOnce() -> Result) -> Result {
        let (note, begun) = (step.note(DIALOGUE), uptime());
        let loaded = self.processes[0].started.max(step.reloaded.unwrap_or_default());
        let may_hang = self.listeners().iter().any(|listener| listener.has_backlog)
            || self.processes.iter().any(|process| process.is_stopped);
        if let Some(last) = note.read::<Dialogue>().filter(|last| last.begun >= loaded) {
            let is_calm = step.kind == Kind::Health && last.failure.is_none() && !may_hang;
            if begun < last.begun + if is_calm { HEALTH_PAUSE } else { VERIFY_PAUSE } {
                return last.failure.map_or(Ok(()), fail);
            }
        }
        // The agent may end this step before the daemon answers.
        note.remove();
        let result = talk();
        let failure = result.as_ref().err().map(|error| ec_wire::error::Chain(error).to_string());
        note.write(&Dialogue { begun, failure });
        result
    }

    /// Asks a name server for its status. It answers "not implemented", without a lookup or a line in its log.
    pub(crate) fn ask_dns(&self) -> Result {
        const REQUEST: [u8; 14] = [0, 12, b'e', b'c', 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        // Its control channel and statistics have no UDP. With TCP, a client that is denied is not left waiting.
        let udp = sockets::udp(&self.processes);
        if udp.is_empty() && sockets::are_visible() && self.listeners().iter().all(|tcp| tcp.address.port() == 953) {
            return fail(format!("{} does not listen", self.title));
        }
        let address = self.address(|port| udp.iter().any(|listener| listener.address.port() == port));
        address.map_or(Ok(()), |address| exchange(address, &REQUEST))
    }
}

/// Tests a condition once. After a reload, it waits for the condition until the timeout.
pub(crate) fn holds_after_reload(step: &Step, timeout: Duration, holds: impl Fn() -> Result<bool>) -> Result<bool> {
    let begun = Instant::now();
    while !holds()? {
        if step.reloaded.is_none() || begun.elapsed() > timeout {
            return Ok(false);
        }
        std::thread::sleep(RELOAD_POLL);
    }
    Ok(true)
}

pub(crate) fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

pub(crate) fn connect_unix(path: &str) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

/// Sends a request, and waits for an answer. A daemon that closes the connection has answered too: it refuses this
/// client, or expects TLS or the PROXY protocol.
pub(crate) fn exchange(address: SocketAddr, request: &[u8]) -> Result {
    let answered = connect(address).and_then(|mut stream| {
        stream.write_all(request)?;
        stream.read(&mut [0; 4096])
    });
    match answered {
        Err(error) if !matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
            Err(Error::silent(address, error))
        }
        _ => Ok(()),
    }
}
