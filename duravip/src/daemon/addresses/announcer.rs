//! Announces this node's addresses on the segment, on a thread of its own: immediately when they are
//! installed, and repetitions on a schedule, for hosts and switches that missed the first announcement. New
//! addresses take precedence over repetitions.
//!
//! After that, one address per second and interface is refreshed, for hosts that were cut off during the move. For
//! IPv4 the questions of `source_check` do that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use nix::sys::socket::SockProtocol;

use super::installer::InstalledAddresses;
use super::lease::Lease;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::metrics::Metrics;
use crate::effects::address_manager::InstalledAddress;
use crate::effects::announce::{Arp, Neighbour, Sender, frames_as};
use crate::effects::interfaces::forwards_ipv6;
use crate::effects::neighbours;
use crate::effects::netlink::Socket;
use crate::sys;

/// Addresses per burst.
const CHUNK: usize = 64;
/// Delays between the announcements of an address.
const REPEAT_DELAYS: [Duration; 3] = [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(5)];
/// Interval between the refreshments of IPv6 addresses.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a burst of repetitions, so that it does not delay new addresses.
const REPEAT_PAUSE: Duration = Duration::from_millis(2);
/// Limit of the bursts waiting for repetition. All addresses that there can be need 160; beyond the limit,
/// which takes a host that claims addresses permanently, announcements are not repeated.
const REPEATS: usize = 4096;
/// Longest time that a first announcement waits for the fence to open: a closed fence would drop it.
const FENCE_TIMEOUT: Duration = Duration::from_millis(50);

/// A handle to the announcer thread and its queue.
#[derive(Debug, Clone, Default)]
pub struct Announcer {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    wakeup: Condvar,
    burst: Mutex<Burst>,
    finished: Condvar,
}

/// The burst in progress, from reading the installed addresses until its frames are sent. It is not
/// represented by a locked mutex: a thread that releases and immediately locks it again would starve the
/// waiting one.
#[derive(Debug, Default)]
struct Burst {
    in_progress: bool,
    /// Number of finished bursts.
    done: u64,
}

#[derive(Debug, Default)]
struct Queue {
    // Bounded by the installed addresses, times the requests that are not finished.
    new: VecDeque<IpAddr>,
    /// Questions to hosts, from these addresses. Bounded by the interfaces.
    questions: Vec<(Ipv4Addr, Ipv4Addr)>,
    config: Option<Arc<NodeConfig>>,
    ended: bool,
}

enum Job {
    New(Vec<IpAddr>),
    Ask(Vec<(Ipv4Addr, Ipv4Addr)>),
    Repeat(usize, Vec<IpAddr>),
    Refresh,
    End,
}

impl Announcer {
    /// Starts the thread. It announces only addresses that are installed at the time of sending.
    pub fn start(installed: InstalledAddresses, lease: Lease, metrics: Metrics) -> std::io::Result<Self> {
        let announcer = Self::default();
        let worker = Worker {
            shared: announcer.shared.clone(),
            installed,
            lease,
            metrics,
            config: None,
            socket: Socket::open(SockProtocol::NetlinkRoute, 0)?,
            sender: Sender::default(),
            repetitions: BinaryHeap::new(),
            hosts: (None, Vec::new()),
            refresh_at: Instant::now(),
            refreshed: BTreeMap::new(),
        };
        std::thread::Builder::new().name("vip-announcer".into()).spawn(move || worker.run())?;
        Ok(announcer)
    }

    /// Applies a new configuration, which selects the recipients.
    pub fn configure(&self, config: Arc<NodeConfig>) {
        self.queue().config = Some(config);
        self.shared.wakeup.notify_one();
    }

    /// Announces addresses, with all repetitions.
    pub fn announce(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        self.queue().new.extend(addresses);
        self.shared.wakeup.notify_one();
    }

    /// Sends a host an ARP request from an installed address. The hosts that hear it take it for an announcement,
    /// so it must not follow that of the next owner.
    pub fn ask(&self, from: Ipv4Addr, host: Ipv4Addr) {
        self.queue().questions.push((from, host));
        self.shared.wakeup.notify_one();
    }

    /// Waits for the burst in progress. Addresses that the caller has removed from the installed ones before
    /// are not announced after this returns: the last announcement on the segment must be the next owner's.
    pub fn wait_for_burst(&self) {
        let current = self.shared.burst().current();
        self.shared.wait_for(current);
    }

    /// Stops the thread; no address is installed any more.
    pub fn end(&self) {
        self.queue().ended = true;
        self.shared.wakeup.notify_one();
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Burst {
    /// The number of the burst in progress.
    fn current(&self) -> Option<u64> {
        self.in_progress.then_some(self.done)
    }
}

impl Shared {
    fn burst(&self) -> MutexGuard<'_, Burst> {
        self.burst.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until this burst is finished, even if another one has started since.
    fn wait_for(&self, burst: Option<u64>) {
        if let Some(number) = burst {
            drop(self.finished.wait_while(self.burst(), |burst| burst.done == number));
        }
    }
}

/// Marks a burst as in progress until dropped.
struct BurstGuard<'a>(&'a Shared);

impl<'a> BurstGuard<'a> {
    fn begin(shared: &'a Shared) -> Self {
        shared.burst().in_progress = true;
        Self(shared)
    }
}

impl Drop for BurstGuard<'_> {
    fn drop(&mut self) {
        let mut burst = self.0.burst();
        burst.in_progress = false;
        burst.done += 1;
        self.0.finished.notify_all();
    }
}

struct Worker {
    shared: Arc<Shared>,
    installed: InstalledAddresses,
    lease: Lease,
    metrics: Metrics,
    config: Option<Arc<NodeConfig>>,
    socket: Socket,
    sender: Sender,
    /// Scheduled repetitions: time, round, addresses. Bounded by REPEATS.
    repetitions: BinaryHeap<Reverse<(Instant, usize, Vec<IpAddr>)>>,
    /// The neighbours, recently listed.
    hosts: (Option<Instant>, Vec<(u32, Neighbour)>),
    refresh_at: Instant,
    /// The address that was refreshed last, by the index of the interface.
    refreshed: BTreeMap<u32, IpAddr>,
}

impl Worker {
    fn run(mut self) {
        sys::set_high_priority();
        loop {
            match self.next_job() {
                Job::New(addresses) => {
                    self.lease.wait_open(FENCE_TIMEOUT);
                    self.announce(addresses, 0);
                }
                Job::Ask(questions) => self.ask(&questions),
                Job::Repeat(round, addresses) => {
                    self.announce(addresses, round);
                    std::thread::sleep(REPEAT_PAUSE);
                }
                Job::Refresh => self.refresh(),
                Job::End => return,
            }
        }
    }

    fn next_job(&mut self) -> Job {
        let mut queue = self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if let Some(config) = queue.config.take() {
                self.config = Some(config);
            }
            if queue.ended {
                return Job::End;
            }
            if !queue.new.is_empty() {
                let count = queue.new.len().min(CHUNK);
                return Job::New(queue.new.drain(..count).collect());
            }
            if !queue.questions.is_empty() {
                return Job::Ask(std::mem::take(&mut queue.questions));
            }
            let due = self.repetitions.peek().map(|Reverse((at, ..))| at.saturating_duration_since(Instant::now()));
            if due.is_some_and(|due| due.is_zero())
                && let Some(Reverse((_, round, addresses))) = self.repetitions.pop()
            {
                return Job::Repeat(round, addresses);
            }
            let refresh = self.refresh_at.saturating_duration_since(Instant::now());
            if refresh.is_zero() {
                return Job::Refresh;
            }
            let timeout = due.unwrap_or(refresh).min(refresh);
            let waited = self.shared.wakeup.wait_timeout(queue, timeout);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Announces the next IPv6 address of each interface once.
    fn refresh(&mut self) {
        self.refresh_at = Instant::now() + REFRESH_INTERVAL;
        let last = std::mem::take(&mut self.refreshed);
        let installed = self.installed.lock().unwrap_or_else(PoisonError::into_inner);
        let all = installed.range(IpAddr::V6(Ipv6Addr::UNSPECIFIED)..);
        let later = all.clone().filter(|(address, placed)| last.get(&placed.lan) < Some(*address));
        for (address, placed) in later.chain(all) {
            self.refreshed.entry(placed.lan).or_insert(*address);
        }
        drop(installed);
        if !self.refreshed.is_empty() {
            self.announce(self.refreshed.values().copied().collect(), REPEAT_DELAYS.len());
        }
    }

    /// Announces those of the addresses that are still installed, and schedules the next repetition.
    fn announce(&mut self, addresses: Vec<IpAddr>, round: usize) {
        let broadcast = self.config.as_ref().is_none_or(|config| config.broadcast);
        if !broadcast {
            self.refresh_hosts();
        }
        let shared = self.shared.clone();
        let in_progress = BurstGuard::begin(&shared);
        let here: Vec<(IpAddr, InstalledAddress)> = {
            let installed = self.installed.lock().unwrap_or_else(PoisonError::into_inner);
            addresses.iter().filter_map(|address| Some((*address, *installed.get(address)?))).collect()
        };
        let mut by_interface: BTreeMap<u32, Vec<Vec<u8>>> = BTreeMap::new();
        let mut routers: BTreeMap<u32, bool> = BTreeMap::new();
        for (address, placed) in &here {
            let hosts: Vec<Neighbour> =
                self.hosts.1.iter().filter(|(index, _)| *index == placed.lan).map(|(_, host)| *host).collect();
            let to = (!broadcast).then_some(hosts.as_slice());
            let is_router =
                address.is_ipv6() && *routers.entry(placed.lan).or_insert_with(|| forwards_ipv6(placed.lan));
            by_interface.entry(placed.lan).or_default().extend(frames_as(is_router, placed.mac, *address, to));
        }
        for (interface, frames) in by_interface {
            match self.sender.send(interface, &frames) {
                Ok(sent) => {
                    self.metrics.announcements.inc_by(sent as u64);
                }
                Err(error) => tracing::warn!(%error, interface, "announcements not sent"),
            }
        }
        drop(in_progress);
        if let Some(wait) = REPEAT_DELAYS.get(round)
            && !here.is_empty()
            && self.repetitions.len() < REPEATS
        {
            let addresses = here.into_iter().map(|(address, _)| address).collect();
            self.repetitions.push(Reverse((Instant::now() + *wait, round + 1, addresses)));
        }
    }

    fn ask(&mut self, questions: &[(Ipv4Addr, Ipv4Addr)]) {
        let shared = self.shared.clone();
        let _in_progress = BurstGuard::begin(&shared);
        for (from, host) in questions {
            let installed = self.installed.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(placed) = installed.get(&IpAddr::V4(*from)).copied() else { continue };
            drop(installed);
            let question =
                Arp { reply: false, sender_mac: placed.mac, sender: *from, target_mac: [0; 6], target: *host };
            if let Err(error) = self.sender.send(placed.lan, &[question.frame([0xFF; 6])]) {
                tracing::debug!(%error, "a query was not sent");
            }
        }
    }

    /// Lists the neighbours, including gateways, unless that was done within the last second.
    fn refresh_hosts(&mut self) {
        if self.hosts.0.is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
            return;
        }
        match neighbours::all(&mut self.socket) {
            Ok(hosts) => self.hosts = (Some(Instant::now()), hosts),
            Err(error) => tracing::warn!(%error, "the neighbours cannot be listed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_the_burst_in_progress() {
        let shared = Shared::default();
        assert_eq!(shared.burst().current(), None);
        let first = BurstGuard::begin(&shared);
        let current = shared.burst().current();
        assert_eq!(current, Some(0));
        let blocked = std::thread::scope(|scope| {
            let waiter = scope.spawn(|| shared.wait_for(current));
            let blocked = !waiter.is_finished();
            drop(first);
            // The sender continues immediately.
            let _second = BurstGuard::begin(&shared);
            let _ = waiter.join();
            blocked
        });
        assert!(blocked);
        shared.wait_for(current);
    }
}
