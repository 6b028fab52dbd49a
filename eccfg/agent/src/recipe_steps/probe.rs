//! What `verify` and `health` have in common for all daemons.
//!
//! Many daemons log every connection. Those get one only when a dialogue is [due](Daemon::when_due). In between, a
//! probe tests that the daemon runs and accepts its clients.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::error::{Error, Result, fail};
use super::machine::processes::{self, Process, uptime};
use super::machine::sockets::{self, Listener};
use super::step::{Kind, Step};

/// Longer than the 6 s for which postscreen delays a greeting, and shorter than the default `health_timeout`.
pub(super) const PATIENCE: Duration = Duration::from_secs(8);
/// The note with the last dialogue. Without it, the next one is due.
pub(super) const DIALOGUE: &str = "dialogue";
/// Between two dialogues of `health` that succeed.
const HEALTH_PAUSE: Duration = Duration::from_secs(300);
/// Between two dialogues of `verify`, and after one of `health` that fails.
const VERIFY_PAUSE: Duration = Duration::from_millis(900);

pub(super) struct Daemon {
    title: &'static str,
    /// The oldest first. Never empty.
    pub(super) processes: Vec<Process>,
    /// Of TCP.
    pub(super) listeners: Vec<Listener>,
}

/// The last dialogue with a daemon.
#[derive(serde::Serialize, serde::Deserialize)]
struct Dialogue {
    /// An uptime.
    begun: Duration,
    failure: Option<String>,
}

impl Daemon {
    pub(super) fn named(title: &'static str, names: &[&str]) -> Result<Daemon> {
        Daemon::of(title, processes::named(names))
    }

    pub(super) fn of(title: &'static str, processes: Vec<Process>) -> Result<Daemon> {
        match processes.first() {
            None => fail(format!("{title} does not run")),
            Some(main) if main.is_stopped => fail(format!("{title} was suspended by a signal")),
            Some(_) => Ok(Daemon { title, listeners: sockets::tcp(&processes), processes }),
        }
    }

    pub(super) fn must_listen(&self) -> Result {
        if self.listeners.is_empty() && sockets::are_visible() {
            return fail(format!("{} does not listen", self.title));
        }
        Ok(())
    }

    pub(super) fn must_listen_on(&self, port: u16) -> Result {
        if sockets::are_visible() && self.listeners.iter().all(|listener| listener.address.port() != port) {
            return fail(format!("{} does not listen on port {port}", self.title));
        }
        Ok(())
    }

    /// A daemon that cannot use new files, as when a port is taken, keeps its old children. systemctl reports success.
    pub(super) fn must_have_workers(&self, step: &Step, candidates: &[Process], log: &str) -> Result {
        let workers = candidates.iter().filter(|process| process.is_child_of(&self.processes));
        match workers.map(|worker| worker.started).max() {
            None => fail(format!("{} has no worker process", self.title)),
            newest if newest < step.reloaded => {
                fail(format!("{} does not use the new files; {log} says why", self.title))
            }
            Some(_) => Ok(()),
        }
    }

    /// An address of the daemon with one of these ports.
    pub(super) fn address(&self, is_wanted: impl Fn(u16) -> bool) -> Option<SocketAddr> {
        self.listeners.iter().filter(|listener| is_wanted(listener.address.port())).find_map(Listener::reachable)
    }

    /// Has a dialogue that the daemon logs, unless the result of the last one still counts.
    pub(super) fn when_due(&self, step: &Step, talk: impl FnOnce() -> Result) -> Result {
        let (note, begun) = (step.note(DIALOGUE), uptime());
        let loaded = self.processes[0].started.max(step.reloaded.unwrap_or_default());
        let may_hang = self.listeners.iter().any(|listener| listener.has_backlog)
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
        let failure = result.as_ref().err().map(|error| cluster_api::error::Chain(error).to_string());
        note.write(&Dialogue { begun, failure });
        result
    }

    /// Asks a name server for its status. It answers "not implemented", without a lookup or a line in its log.
    pub(super) fn ask_dns(&self) -> Result {
        const REQUEST: [u8; 14] = [0, 12, b'e', b'c', 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        // Its control channel and statistics have no UDP. With TCP, a client that is denied is not left waiting.
        let udp = sockets::udp(&self.processes);
        if udp.is_empty() && sockets::are_visible() && self.listeners.iter().all(|tcp| tcp.address.port() == 953) {
            return fail(format!("{} does not listen", self.title));
        }
        let address = self.address(|port| udp.iter().any(|listener| listener.address.port() == port));
        address.map_or(Ok(()), |address| exchange(address, &REQUEST))
    }
}

pub(super) fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

/// Sends a request, and waits for an answer. A daemon that closes the connection has answered too: it refuses this
/// client, or expects TLS or the PROXY protocol.
pub(super) fn exchange(address: SocketAddr, request: &[u8]) -> Result {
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
