//! The guard: a small process that outlives the daemon. When the daemon dies, the guard closes the fence,
//! notifies the other members that this incarnation has ended, and removes the addresses. When the daemon
//! hangs beyond its lease, the guard removes the addresses and notifies no member, because a hanging
//! incarnation has not ended. It also ends the daemon's hooks (`hook_processes`).
//!
//! ```text
//! daemon ── socket (standard input): u32 bytes · postcard of GuardMessage; end of file without Dismiss is the daemon's
//! death
//!        ── memory file (standard output): u64 nanoseconds at which the lease ends, and the same bits inverted
//! ```
//! The guard accepts the content of the memory file only if both halves match: the daemon may be stopped
//! while writing.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duravip_core::Time;
use ec_wire::sync::locked;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use super::hook_processes::{self, HookProcesses};
use crate::effects::address_manager::AddressManager;
use crate::effects::fence::Fence;
use crate::sys;

/// The hidden command that runs the guard.
pub const COMMAND: &str = "guard";
/// With a fence, a daemon counts as hanging only this long after its lease has expired: the fence has already
/// closed, and a busy machine catches up in the meantime. Without one, the daemon specifies a time before the
/// end of its lease, and there is no grace period.
const GRACE: Duration = Duration::from_millis(100);
/// Interval between repetitions of the departure messages, since a datagram may be lost.
const REPEAT: Duration = Duration::from_millis(20);
/// For this long after a late renewal, the daemon may still find addresses that the guard has removed.
const NOTICE_DELAY: Duration = Duration::from_secs(1);
/// Limit of a message: departure messages for 64 members.
const LIMIT_BYTES: usize = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
enum GuardMessage {
    /// Whether there is a fence.
    Fenced(bool),
    /// The datagrams to send when the daemon has died.
    DepartureMessages(Vec<(SocketAddr, Vec<u8>)>),
    /// The daemon exits, and nothing is left to clean up.
    Dismiss,
}

/// Tracks whether the daemon renews the guard's lease in time. If it does not, the guard removes the addresses.
#[derive(Debug, Default)]
pub struct Renewals {
    due: Option<Time>,
    last_late: Option<Time>,
}

impl Renewals {
    /// Whether a renewal is overdue, or was overdue a moment ago.
    pub fn has_lapsed(&self, now: Time) -> bool {
        self.is_overdue(now) || self.last_late.is_some_and(|late| now.since(late) < NOTICE_DELAY)
    }

    fn record(&mut self, until: Time, now: Time) {
        if self.is_overdue(now) {
            self.last_late = Some(now);
        }
        self.due = Some(until);
    }

    fn is_overdue(&self, now: Time) -> bool {
        self.due.is_some_and(|due| due <= now)
    }
}

/// The daemon's handle to its guard.
#[derive(Debug)]
pub struct Guard {
    child: Child,
    socket: UnixStream,
    memory: File,
    fenced: bool,
    messages: Vec<(SocketAddr, Vec<u8>)>,
    renewals: Arc<Mutex<Renewals>>,
}

impl Guard {
    pub fn start(fenced: bool) -> io::Result<Self> {
        let memory = File::from(memfd_create("duravip-lease", MFdFlags::MFD_CLOEXEC)?);
        memory.set_len(16)?;
        let mut guard = Self::spawn(memory, fenced)?;
        guard.send(&GuardMessage::Fenced(fenced))?;
        Ok(guard)
    }

    fn spawn(memory: File, fenced: bool) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        // A guard that does not read must not block the daemon.
        ours.set_write_timeout(Some(Duration::from_millis(100)))?;
        let child = Command::new("/proc/self/exe")
            .arg0("duravip")
            .args([COMMAND])
            .stdin(OwnedFd::from(theirs))
            .stdout(memory.try_clone()?)
            // Signals to the daemon's process group must not reach the guard.
            .process_group(0)
            .spawn()?;
        Ok(Self { child, socket: ours, memory, fenced, messages: Vec::new(), renewals: Arc::default() })
    }

    /// The list of the hooks that the guard has to end.
    pub fn hook_processes(&self) -> io::Result<HookProcesses> {
        self.memory.try_clone().map(HookProcesses::new)
    }

    /// The record of the calls of [`Self::set_lease`], for other threads.
    pub fn renewals(&self) -> Arc<Mutex<Renewals>> {
        self.renewals.clone()
    }

    /// Sets the end of the lease.
    pub fn set_lease(&self, until: Time) {
        let nanos = until.since_start().as_nanos() as u64;
        let mut bytes = nanos.to_le_bytes().to_vec();
        bytes.extend((!nanos).to_le_bytes());
        if let Err(error) = self.memory.write_all_at(&bytes, 0) {
            tracing::error!(%error, "the guard cannot be notified of leases");
        }
        locked(&self.renewals).record(until, sys::now());
    }

    /// Sets the datagrams to send when the daemon has died.
    pub fn set_departure_messages(&mut self, messages: Vec<(SocketAddr, Vec<u8>)>) {
        if let Err(error) = self.send(&GuardMessage::DepartureMessages(messages.clone())) {
            tracing::warn!(%error, "the guard does not accept messages");
        }
        self.messages = messages;
    }

    /// Replaces the guard if it has died.
    pub fn restart_if_dead(&mut self) {
        let Ok(Some(status)) = self.child.try_wait() else { return };
        tracing::error!(%status, "the guard died; starting another");
        let again = self.memory.try_clone().and_then(|memory| Self::spawn(memory, self.fenced));
        match again {
            Ok(mut guard) => {
                let _ = guard.send(&GuardMessage::Fenced(self.fenced));
                guard.set_departure_messages(std::mem::take(&mut self.messages));
                guard.renewals = self.renewals();
                *self = guard;
            }
            Err(error) => tracing::error!(%error, "the guard cannot be restarted"),
        }
    }

    /// Stops the guard after a clean shutdown.
    pub fn dismiss(mut self) {
        if self.send(&GuardMessage::Dismiss).is_ok() {
            let _ = self.child.wait();
        }
    }

    fn send(&mut self, message: &GuardMessage) -> io::Result<()> {
        let body = postcard::to_vec(message).map_err(io::Error::other)?;
        let mut bytes = (body.len() as u32).to_le_bytes().to_vec();
        bytes.extend(body);
        self.socket.write_all(&bytes).inspect_err(|_| {
            // A partial message may have been sent. The guard would misread the next one, and take that for
            // the death of the daemon. It is killed and replaced instead.
            let _ = self.child.kill();
        })
    }
}

/// The guard's main function.
pub fn main() -> io::Result<()> {
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let memory = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    ignore_signals();
    // Without the privilege the guard is as slow as any other process on a busy machine.
    let _ = sys::set_realtime_priority();
    let _ = sys::lock_memory();
    // Opened in advance: there may be no memory left when they are needed.
    let watch = Watch {
        socket: UnixStream::from(input),
        memory,
        address_manager: AddressManager::open()?,
        fence: Fence::open().ok(),
        fenced: false,
        messages: Vec::new(),
        cleared_lease: 0,
    };
    watch.run()
}

/// Signals that stop the service are meant for the daemon, which dismisses the guard.
fn ignore_signals() {
    use nix::sys::signal::{SigSet, Signal};
    let mut ignored = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGPIPE] {
        ignored.add(signal);
    }
    let _ = ignored.thread_block();
}

struct Watch {
    socket: UnixStream,
    memory: File,
    address_manager: AddressManager,
    fence: Option<Fence>,
    fenced: bool,
    messages: Vec<(SocketAddr, Vec<u8>)>,
    /// The lease for whose expiry the addresses have already been removed.
    cleared_lease: u64,
}

impl Watch {
    fn run(mut self) -> io::Result<()> {
        loop {
            match self.wait()? {
                Wakeup::Message(GuardMessage::Fenced(fenced)) => self.fenced = fenced,
                Wakeup::Message(GuardMessage::DepartureMessages(messages)) => self.messages = messages,
                Wakeup::Message(GuardMessage::Dismiss) => return Ok(()),
                Wakeup::LeaseExpired => self.clear_after_expiry(),
                Wakeup::DaemonDied => return self.on_daemon_death(),
            }
        }
    }

    /// The end of the lease in nanoseconds; `None` before the first one, or while it is being written.
    fn lease(&self) -> Option<u64> {
        let mut bytes = [0; 16];
        self.memory.read_exact_at(&mut bytes, 0).ok()?;
        let (until, inverted) = bytes.split_at(8);
        let until = u64::from_le_bytes(until.try_into().ok()?);
        let valid = inverted == (!until).to_le_bytes();
        (valid && until != 0).then_some(until)
    }

    fn wait(&mut self) -> io::Result<Wakeup> {
        loop {
            let lease = self.lease().filter(|lease| *lease != self.cleared_lease);
            let grace = if self.fenced { GRACE } else { Duration::ZERO };
            let late = lease.map(|lease| {
                let end = Time::from_start(Duration::from_nanos(lease)) + grace;
                end.since(sys::now())
            });
            if late.is_some_and(|left| left.is_zero()) {
                return Ok(Wakeup::LeaseExpired);
            }
            let next_hook = hook_processes::kill_overdue(&self.memory, sys::now()).since(sys::now());
            let timeout = late.unwrap_or(Duration::from_secs(1)).min(next_hook) + Duration::from_millis(1);
            let mut fds = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
            match poll(&mut fds, PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX)) {
                Ok(0) | Err(Errno::EINTR) => {}
                Ok(_) => return Ok(self.receive().map_or(Wakeup::DaemonDied, Wakeup::Message)),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The next message; `None` at the end of the stream, even within a message.
    fn receive(&mut self) -> Option<GuardMessage> {
        let mut length = [0; 4];
        self.socket.read_exact(&mut length).ok()?;
        let length = u32::from_le_bytes(length) as usize;
        let mut body = vec![0; Some(length).filter(|length| *length <= LIMIT_BYTES)?];
        self.socket.read_exact(&mut body).ok()?;
        postcard::from_bytes(&body).ok()
    }

    /// The daemon hangs, or its lease has expired and it is removing the addresses itself. They are removed
    /// either way.
    fn clear_after_expiry(&mut self) {
        let Some(lease) = self.lease() else { return };
        self.cleared_lease = lease;
        if let Err(error) = self.address_manager.clear() {
            report(&format!("the addresses of the hanging daemon cannot be removed: {error}"));
        }
    }

    /// The daemon has died. Closing the fence takes one request and silences all addresses, so the other
    /// members are notified right after it; without a fence, only after the removal.
    fn on_daemon_death(mut self) -> io::Result<()> {
        hook_processes::kill_overdue(&self.memory, Time::NEVER);
        let closed = |fence: &mut Fence| fence.exists().is_ok_and(|there| there) && fence.close().is_ok();
        let fenced_off = self.fenced && self.fence.as_mut().is_some_and(closed);
        if fenced_off {
            self.announce_departure();
        }
        let cleared = self.address_manager.clear();
        if cleared.is_ok() && !fenced_off {
            self.announce_departure();
        }
        for _ in 0..2 {
            std::thread::sleep(REPEAT);
            // Members must not take over addresses that still answer.
            if fenced_off || cleared.is_ok() {
                self.announce_departure();
            }
        }
        match cleared {
            Ok(count) => report(&format!("the daemon died; {count} addresses removed")),
            Err(error) => report(&format!("the daemon died, and its addresses cannot be removed: {error}")),
        }
        Ok(())
    }

    fn announce_departure(&self) {
        for (endpoint, message) in &self.messages {
            let any: SocketAddr = match endpoint {
                SocketAddr::V4(_) => ([0, 0, 0, 0], 0).into(),
                SocketAddr::V6(_) => ([0_u16; 8], 0).into(),
            };
            if let Err(error) = UdpSocket::bind(any).and_then(|socket| socket.send_to(message, endpoint)) {
                report(&format!("{endpoint} cannot be notified that the daemon died: {error}"));
            }
        }
    }
}

enum Wakeup {
    Message(GuardMessage),
    /// The lease has expired without renewal.
    LeaseExpired,
    DaemonDied,
}

fn report(message: &str) {
    let _ = writeln!(io::stderr(), "duravip guard: {message}");
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;

    #[test]
    fn only_a_late_renewal_explains_removals() {
        let at = Time::from_millis;
        let mut renewals = Renewals::default();
        renewals.record(at(2_000), at(1_000));
        renewals.record(at(2_500), at(1_500));
        assert!(!renewals.has_lapsed(at(2_499)));
        assert!(renewals.has_lapsed(at(2_500)));

        renewals.record(at(12_000), at(9_000));
        assert!(renewals.has_lapsed(at(9_100)), "the watcher may wake after the renewal");
        assert!(!renewals.has_lapsed(at(10_000)));
    }

    #[test]
    fn a_guard_with_a_partial_message_is_killed() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        ours.set_write_timeout(Some(Duration::from_millis(1))).unwrap();
        let child = Command::new("sleep").arg("1000").spawn().unwrap();
        let memory = File::from(memfd_create("test", MFdFlags::MFD_CLOEXEC).unwrap());
        let mut guard =
            Guard { child, socket: ours, memory, fenced: true, messages: Vec::new(), renewals: Arc::default() };
        let endpoint: SocketAddr = "127.0.0.1:9".parse().unwrap();
        let messages = || vec![(endpoint, vec![7; 60_000])];
        // Until the socket's buffer is full.
        let sent = (0..100).take_while(|_| guard.send(&GuardMessage::DepartureMessages(messages())).is_ok()).count();
        assert!(sent < 100, "the socket's buffer is unbounded");
        assert_eq!(guard.child.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}
