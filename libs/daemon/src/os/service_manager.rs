//! The service manager that started this process (`sd_notify(3)`). `systemctl start` returns when a program
//! serves, `systemctl reload` when it has read its configuration, `systemctl status` shows what it does, and
//! a program that hangs is restarted.
//!
//! Without a service manager that listens, nothing happens.
//!
//! Non-goal: what only systemd 253 and later understand, such as `Type=notify-reload`.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::time::Duration;

use tokio::sync::watch;

use ec_wire::sync::locked;

/// The socket of the service manager.
const SOCKET: &str = "NOTIFY_SOCKET";
/// The time after which a program that was silent is killed, in microseconds, and the process that it is for:
/// commands inherit both.
const WATCHDOG: &str = "WATCHDOG_USEC";
const WATCHDOG_PROCESS: &str = "WATCHDOG_PID";
/// How often the watchdog is notified within its time. One or two notifications may be late or lost.
const WATCHDOG_SHARE: u32 = 4;
/// The longest wait for a service manager that is busy. A state must reach it; a watchdog's notification or a
/// status is dropped instead.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest status; a datagram has limits, and a terminal too.
const STATUS_LIMIT: usize = 500;

static IS_READY: AtomicBool = AtomicBool::new(false);
static RELOADS_BEGUN: AtomicU64 = AtomicU64::new(0);
/// The number of the last reload that has ended, and why it has failed.
static RELOAD_ENDED: LazyLock<watch::Sender<(u64, Option<String>)>> = LazyLock::new(|| watch::Sender::new((0, None)));
/// Loops besides the runtime's whose hang has to end the process.
static LOOPS: Mutex<Vec<Weak<AtomicBool>>> = Mutex::new(Vec::new());

/// Reports that the program is ready. Further calls have no effect.
pub fn notify_ready() {
    if !IS_READY.swap(true, Ordering::Relaxed) {
        send("READY=1", Wait::Yes);
    }
}

/// Reports the program as started after this time, even if it is not ready: what it waits for may need a
/// program that starts later, and the service manager would end it.
pub fn limit_start(time: Duration) {
    tokio::spawn(async move {
        tokio::time::sleep(time).await;
        notify_ready();
    });
}

/// Whether a service manager has started this process.
pub(crate) fn is_listening() -> bool {
    std::env::var_os(SOCKET).is_some()
}

/// Reports that the program stops.
pub(crate) fn notify_stopping() {
    send("STOPPING=1", Wait::Yes);
}

/// Reports what the program does, in a few words for `systemctl status`.
pub fn set_status(text: &str) {
    let text: String = ec_wire::text::printable_with(text, ' ').chars().take(STATUS_LIMIT).collect();
    send(&format!("STATUS={text}"), Wait::No);
}

/// The program reads its configuration again, until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Reload {
    is_reported: bool,
    number: u64,
    failure: Option<String>,
}

impl Reload {
    pub fn begin() -> Self {
        // Before the program was ready, the end of the reload would say that it is.
        let is_reported = IS_READY.load(Ordering::Relaxed);
        if is_reported {
            send("RELOADING=1", Wait::Yes);
        }
        let mut reload = Self { is_reported, number: 0, failure: None };
        reload.restart();
        reload
    }

    /// The program begins to read once more, so this reload also answers the requests since its beginning.
    pub(crate) fn restart(&mut self) {
        self.number = RELOADS_BEGUN.fetch_add(1, Ordering::SeqCst) + 1;
    }

    /// Ends the reload, with the reason if the configuration is not in use.
    pub fn end(mut self, failure: Option<String>) {
        self.failure = failure;
    }

    /// The outcome of a reload that begins after this call.
    pub(crate) fn next_outcome() -> impl Future<Output = Result<(), String>> {
        let (begun, mut ended) = (RELOADS_BEGUN.load(Ordering::SeqCst), RELOAD_ENDED.subscribe());
        async move {
            let outcome = ended.wait_for(|(number, _)| *number > begun).await;
            outcome.ok().and_then(|outcome| outcome.1.clone()).map_or(Ok(()), Err)
        }
    }
}

impl Drop for Reload {
    fn drop(&mut self) {
        if self.is_reported {
            send("READY=1", Wait::Yes);
        }
        RELOAD_ENDED.send_replace((self.number, self.failure.take()));
    }
}

/// A loop on a thread of its own, as long as this exists. The service manager restarts the program if the
/// loop stops turning.
#[derive(Debug)]
pub struct Pulse(Arc<AtomicBool>);

impl Pulse {
    pub fn new() -> Self {
        let turned = Arc::new(AtomicBool::new(true));
        locked(&LOOPS).push(Arc::downgrade(&turned));
        Self(turned)
    }

    /// Must be called in every turn. Costs next to nothing.
    pub fn beat(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Default for Pulse {
    fn default() -> Self {
        Self::new()
    }
}

/// Notifies the watchdog of the service manager, if it has one, for as long as this is polled: by a task of
/// the program's runtime, which runs only while that runs tasks and timers.
pub(crate) async fn notify_watchdog() {
    let Some(interval) = watchdog_interval() else { return std::future::pending().await };
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if all_loops_turned() {
            send("WATCHDOG=1", Wait::No);
        }
    }
}

fn watchdog_interval() -> Option<Duration> {
    let number = |variable| std::env::var(variable).ok()?.parse::<u64>().ok();
    if number(WATCHDOG_PROCESS).is_some_and(|process| process != u64::from(std::process::id())) {
        return None;
    }
    let time = number(WATCHDOG).filter(|time| *time > 0)?;
    Some(Duration::from_micros(time) / WATCHDOG_SHARE)
}

/// Whether every loop has turned since the last call.
fn all_loops_turned() -> bool {
    let mut all = true;
    locked(&LOOPS).retain(|pulse| match pulse.upgrade() {
        Some(turned) => {
            all &= turned.swap(false, Ordering::Relaxed);
            true
        }
        None => false,
    });
    all
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Yes,
    No,
}

fn send(message: &str, wait: Wait) {
    let Some(path) = std::env::var_os(SOCKET).filter(|path| !path.is_empty()) else { return };
    let send = || -> io::Result<()> {
        let address = match path.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(&path)?,
        };
        let socket = UnixDatagram::unbound()?;
        match wait {
            Wait::Yes => socket.set_write_timeout(Some(SEND_TIMEOUT))?,
            Wait::No => socket.set_nonblocking(true)?,
        }
        socket.send_to_addr(message.as_bytes(), &address).map(drop)
    };
    if let Err(error) = send()
        && wait == Wait::Yes
    {
        tracing::warn!(%error, "the service manager cannot be notified");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loop_that_stands_still_silences_the_watchdog() {
        let (one, two) = (Pulse::new(), Pulse::new());
        assert!(all_loops_turned(), "a new loop has time for its first turn");
        one.beat();
        assert!(!all_loops_turned(), "the second one has not turned");
        one.beat();
        two.beat();
        assert!(all_loops_turned());
        drop(two);
        one.beat();
        assert!(all_loops_turned(), "a loop that has ended does not count");
    }
}
