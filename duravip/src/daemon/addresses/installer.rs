//! Adds and removes addresses, a few dozen per request, on a thread of its own: installing 10,240 addresses
//! must not delay a heartbeat. Removals take precedence. Added addresses are announced by another thread
//! while the next ones are installed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use duravip_core::{Event, Time};
use nix::errno::Errno;

use super::announcer::Announcer;
use crate::daemon::health::owner_checks::Holdings;
use crate::daemon::inbox::Inbox;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::history::History;
use crate::daemon::status::metrics::Metrics;
use crate::effects::address_manager::{AddressManager, Attachment, InstalledAddress};
use crate::sys;

/// Addresses per request. Each request holds the kernel's lock for a few milliseconds at most.
const CHUNK: usize = 64;

/// Delay before a failed request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The addresses that this process has installed.
pub type InstalledAddresses = Arc<Mutex<BTreeMap<IpAddr, InstalledAddress>>>;

/// A handle to the installer thread and its queue.
#[derive(Debug, Clone)]
pub struct Installer {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    wakeup: Condvar,
}

// Bounded by the number of addresses: each is in at most one of these lists. `unexpected` is bounded by the
// addresses that exist on the node.
#[derive(Debug, Default)]
struct Queue {
    remove: VecDeque<IpAddr>,
    add: VecDeque<IpAddr>,
    config: Option<Arc<NodeConfig>>,
    /// Installed addresses that the configuration has on another interface, or in another way.
    relocate: VecDeque<IpAddr>,
    /// Installed addresses that another program has added anew, without our marks.
    unmarked: Vec<IpAddr>,
    /// The interfaces have changed.
    refresh_interfaces: bool,
    /// Managed addresses that were found on the node although this process did not install them.
    unexpected: Vec<(IpAddr, InstalledAddress)>,
    /// Installed addresses whose lifetime has to begin anew.
    renew: VecDeque<IpAddr>,
    /// The end of the lease. Addresses with a lifetime are renewed with it.
    renewed_until: Option<Time>,
    ended: bool,
}

/// The thread's dependencies.
#[derive(Debug)]
pub struct InstallerContext {
    pub address_manager: AddressManager,
    pub installed: InstalledAddresses,
    pub inbox: Inbox,
    /// There is no fence, so addresses need a lifetime after which the kernel removes them.
    pub unfenced: bool,
    pub announcer: Announcer,
    pub holdings: Holdings,
    pub metrics: Metrics,
    pub history: History,
}

impl Installer {
    pub fn start(context: InstallerContext) -> std::io::Result<Self> {
        let installer = Self { shared: Arc::default() };
        let worker = Worker { shared: installer.shared.clone(), context, config: None, renewed: None };
        std::thread::Builder::new().name("vip-installer".into()).spawn(move || worker.run())?;
        Ok(installer)
    }

    /// Applies a new configuration to addresses that are added from now on.
    pub fn configure(&self, config: Arc<NodeConfig>) {
        self.queue().config = Some(config);
        self.shared.wakeup.notify_one();
    }

    /// Reports a change of the interfaces: addresses added from now on use their current indices and hardware
    /// addresses, and lost routes to the networks are restored.
    pub fn interfaces_changed(&self) {
        self.queue().refresh_interfaces = true;
        self.shared.wakeup.notify_one();
    }

    /// Marks installed addresses again. Only this thread can do so: an address that it removes meanwhile must
    /// not be added again.
    pub fn mark(&self, unmarked: Vec<IpAddr>) {
        self.queue().unmarked = unmarked;
        self.shared.wakeup.notify_one();
    }

    /// Queues addresses to be added.
    pub fn add(&self, addresses: Vec<IpAddr>) {
        self.queue().add.extend(addresses);
        self.shared.wakeup.notify_one();
    }

    /// Queues addresses to be removed.
    pub fn remove(&self, addresses: Vec<IpAddr>) {
        let mut queue = self.queue();
        let removed: BTreeSet<&IpAddr> = addresses.iter().collect();
        queue.add.retain(|address| !removed.contains(address));
        queue.remove.extend(addresses);
        drop(queue);
        self.shared.wakeup.notify_one();
    }

    /// Removes managed addresses that were found on the node, unless this thread was just adding them: only
    /// it can tell.
    pub fn remove_unexpected(&self, unexpected: Vec<(IpAddr, InstalledAddress)>) {
        self.queue().unexpected = unexpected;
        self.shared.wakeup.notify_one();
    }

    /// Extends the lifetimes of installed addresses with the lease.
    pub fn renew(&self, until: Time) {
        self.queue().renewed_until = Some(until);
        self.shared.wakeup.notify_one();
    }

    /// Stops the thread once the queue is empty.
    pub fn end(&self) {
        self.queue().ended = true;
        self.shared.wakeup.notify_one();
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The addresses that a new configuration installs in another way.
fn relocated(old: &NodeConfig, new: &NodeConfig) -> Vec<IpAddr> {
    let differs = |(address, to): &(&IpAddr, &Attachment)| {
        let Some(from) = old.attachments.get(*address) else { return false };
        // With `auto` the mode follows the number of addresses, which is no reason to touch those in use.
        let has_other_plumb = old.chooses_mode != new.chooses_mode || from.mode != to.mode && !new.chooses_mode;
        has_other_plumb && address.is_ipv4() || from.interface != to.interface || from.prefix_length != to.prefix_length
    };
    new.attachments.iter().filter(differs).map(|(address, _)| *address).collect()
}

enum Job {
    Remove(Vec<IpAddr>),
    Add(Vec<IpAddr>),
    RemoveUnexpected(Vec<(IpAddr, InstalledAddress)>),
    Relocate(IpAddr),
    Mark(Vec<IpAddr>),
    ScheduleRenewal(Time),
    Renew(Vec<IpAddr>),
    End,
}

#[derive(Debug)]
struct Worker {
    shared: Arc<Shared>,
    context: InstallerContext,
    config: Option<Arc<NodeConfig>>,
    /// When the lifetimes were last renewed, and with which value.
    renewed: Option<(Instant, Option<Duration>)>,
}

impl Worker {
    fn run(mut self) {
        sys::set_high_priority();
        loop {
            match self.next_job() {
                Job::Remove(addresses) => self.remove(&addresses),
                Job::Add(addresses) => self.add(&addresses),
                Job::RemoveUnexpected(unexpected) => self.remove_unexpected(unexpected),
                Job::Relocate(address) => self.relocate(address),
                Job::Mark(unmarked) => self.mark(&unmarked),
                Job::ScheduleRenewal(until) => self.schedule_renewal(until),
                Job::Renew(addresses) => self.renew(&addresses),
                Job::End => return,
            }
        }
    }

    fn next_job(&mut self) -> Job {
        let mut queue = self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if let Some(config) = queue.config.take() {
                self.context.address_manager.lifetime = config.lifetime().filter(|_| self.context.unfenced);
                // It becomes shorter only with the lease, at the next renewal.
                let routed = &mut self.context.address_manager.routed_lifetime;
                *routed = (*routed).max(Some(config.routed_lifetime()));
                // The event loop needs the queue for each lease, so no pass over the addresses holds it.
                drop(queue);
                let moved = self.config.replace(config.clone()).map(|old| relocated(&old, &config));
                queue = self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner);
                queue.relocate.extend(moved.unwrap_or_default());
                continue;
            }
            if std::mem::take(&mut queue.refresh_interfaces) {
                drop(queue);
                let manager = &mut self.context.address_manager;
                if let Err(error) = manager.refresh_interfaces().map(drop).and_then(|()| manager.restore_networks()) {
                    tracing::warn!(%error, "the interfaces cannot be listed");
                }
                let ignored: Vec<IpAddr> = {
                    let (installed, manager) = (self.installed(), &self.context.address_manager);
                    let is_ignored = |(_, at): &(&IpAddr, &InstalledAddress)| manager.is_ignored(at);
                    installed.iter().filter(is_ignored).map(|(address, _)| *address).collect()
                };
                queue = self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner);
                // Those that wait already are ignored, too.
                if queue.relocate.is_empty() {
                    queue.relocate.extend(ignored);
                }
                continue;
            }
            let next = |queue: &mut VecDeque<IpAddr>| queue.drain(..queue.len().min(CHUNK)).collect::<Vec<_>>();
            if !queue.remove.is_empty() {
                return Job::Remove(next(&mut queue.remove));
            }
            if !queue.renew.is_empty() {
                return Job::Renew(next(&mut queue.renew));
            }
            if let Some(until) = queue.renewed_until.take() {
                return Job::ScheduleRenewal(until);
            }
            if !queue.add.is_empty() {
                return Job::Add(next(&mut queue.add));
            }
            if !queue.unmarked.is_empty() {
                return Job::Mark(std::mem::take(&mut queue.unmarked));
            }
            if let Some(address) = queue.relocate.pop_front() {
                return Job::Relocate(address);
            }
            if !queue.unexpected.is_empty() {
                return Job::RemoveUnexpected(std::mem::take(&mut queue.unexpected));
            }
            if queue.ended {
                return Job::End;
            }
            queue = self.shared.wakeup.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn installed(&self) -> MutexGuard<'_, BTreeMap<IpAddr, InstalledAddress>> {
        self.context.installed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&mut self, addresses: &[IpAddr]) {
        let attachments = self.config.as_ref().map(|config| &config.attachments);
        let requested: Vec<(IpAddr, Attachment)> =
            addresses.iter().filter_map(|address| Some((*address, attachments?.get(address)?.clone()))).collect();
        let results = match self.context.address_manager.add(&requested) {
            Ok(results) => results,
            Err(error) => {
                tracing::error!(%error, "the kernel rejects all addresses");
                return self.fail(addresses);
            }
        };
        let mut added: Vec<IpAddr> = Vec::new();
        let mut failed: Vec<IpAddr> =
            addresses.iter().filter(|address| !requested.iter().any(|(other, _)| other == *address)).copied().collect();
        for ((address, attachment), result) in requested.iter().zip(results) {
            match result {
                Ok(installed) => {
                    self.installed().insert(*address, installed);
                    added.push(*address);
                }
                Err(error) => match self.adopt(*address, error) {
                    true => added.push(*address),
                    false => {
                        tracing::warn!(%address, interface = attachment.interface, %error, "the kernel rejected an address");
                        failed.push(*address);
                    }
                },
            }
        }
        if !failed.is_empty() {
            self.fail(&failed);
        }
        if !added.is_empty() {
            // Announce first: clients are waiting for it.
            self.context.announcer.announce(added.iter().copied());
            self.context.metrics.acquired.inc_by(added.len() as u64);
            self.context.holdings.acquired(&added);
            self.context.inbox.event(Event::Installed(added));
        }
    }

    /// Whether an address that exists is ours: another program has removed it and added it anew, without our
    /// marks.
    fn adopt(&mut self, address: IpAddr, error: Errno) -> bool {
        let ours = self.installed().get(&address).copied().filter(|ours| error == Errno::EADDRINUSE && !ours.as_route);
        ours.is_some_and(|ours| self.context.address_manager.renew(&[(address, ours)]).is_ok())
    }

    /// Reports that the addresses are not installed. They may then be assigned to another member, so it must
    /// be true.
    fn fail(&mut self, addresses: &[IpAddr]) {
        self.remove_everywhere(addresses);
        // An address that was lost and cannot be added again is still listed.
        self.installed().retain(|address, _| !addresses.contains(address));
        self.context.holdings.released(addresses);
        self.context.inbox.event(Event::InstallFailed(addresses.to_vec()));
    }

    /// Removes addresses on every interface where they may be, however long that takes.
    fn remove_everywhere(&mut self, addresses: &[IpAddr]) {
        while let Err(error) = self.context.address_manager.remove_managed(addresses) {
            tracing::error!(%error, "addresses may still be installed; checking again");
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn remove_unexpected(&mut self, mut unexpected: Vec<(IpAddr, InstalledAddress)>) {
        let installed = self.installed();
        unexpected.retain(|(address, _)| !installed.contains_key(address));
        drop(installed);
        if unexpected.is_empty() {
            return;
        }
        self.context.history.record("stray", format!("{} unexpected managed addresses found", unexpected.len()));
        if let Err(error) = self.context.address_manager.remove(&unexpected) {
            // The next comparison finds them again.
            tracing::warn!(%error, "unexpected managed addresses could not be removed");
        }
    }

    fn mark(&mut self, unmarked: &[IpAddr]) {
        let ours: Vec<(IpAddr, InstalledAddress)> = {
            let installed = self.installed();
            unmarked.iter().filter_map(|address| Some((*address, *installed.get(address)?))).collect()
        };
        let manager = &mut self.context.address_manager;
        // The list of interfaces may still have them as the node's own.
        if let Err(error) = manager.renew(&ours).and_then(|()| manager.refresh_interfaces().map(drop)) {
            tracing::warn!(%error, "addresses that another program has added again cannot be marked");
        }
    }

    /// Installs an address as the new configuration says. The others follow one at a time.
    fn relocate(&mut self, address: IpAddr) {
        let Some(from) = self.installed().get(&address).copied() else { return };
        let Some(to) = self.config.as_ref().and_then(|config| config.attachments.get(&address)).cloned() else {
            return;
        };
        // Not in the list for a moment, or the kernel's notification of the change would be taken for a loss.
        self.installed().remove(&address);
        let relocated = self.context.address_manager.relocate(address, &from, &to);
        let installed = match &relocated {
            Ok(Ok(installed)) => *installed,
            _ => from,
        };
        self.installed().insert(address, installed);
        match relocated {
            Ok(Ok(_)) => {
                self.context.history.record("relocate", format!("{address} is on {} as configured", to.interface));
                self.context.announcer.announce([address]);
            }
            // It stays where it is. If the interface is missing, another member takes over.
            Ok(Err(error)) => tracing::warn!(%address, interface = to.interface, %error, "the address cannot be moved"),
            Err(error) => {
                tracing::warn!(%address, interface = to.interface, %error, "the address cannot be moved");
                // It may be installed in both ways, and a release would remove only one. The core adds it
                // again.
                self.remove_everywhere(&[address]);
                self.context.inbox.event(Event::Lost(vec![address]));
            }
        }
    }

    /// Renews addresses four times per lifetime, and whenever the configured lifetime changes.
    fn schedule_renewal(&mut self, until: Time) {
        // The lease follows the timing of the leader's table, which may be slower than that of this node's documents.
        let outlasting = lifetime_beyond(until.since(sys::now()));
        let configured = self.config.as_ref().map(|config| config.routed_lifetime());
        self.context.address_manager.routed_lifetime = configured.max(Some(outlasting));
        let manager = &self.context.address_manager;
        let lifetime = manager.lifetime.or(manager.routed_lifetime);
        let has_changed = self.renewed.is_none_or(|(_, of)| of != lifetime);
        let is_due = self.renewed.zip(lifetime).is_some_and(|((at, _), lifetime)| at.elapsed() >= lifetime / 4);
        if !has_changed && !is_due || until <= sys::now() {
            return;
        }
        // Without a fence, addresses may have had a lifetime before the change.
        let needs_renewal =
            |at: &InstalledAddress| manager.lifetime_of(at).is_some() || has_changed && self.context.unfenced;
        let due = self.installed().iter().filter(|(_, at)| needs_renewal(at)).map(|(address, _)| *address).collect();
        self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner).renew = due;
        self.renewed = Some((Instant::now(), lifetime));
    }

    fn renew(&mut self, addresses: &[IpAddr]) {
        let installed: Vec<(IpAddr, InstalledAddress)> = {
            let installed = self.installed();
            addresses.iter().filter_map(|address| Some((*address, *installed.get(address)?))).collect()
        };
        if let Err(error) = self.context.address_manager.renew(&installed) {
            tracing::error!(%error, "addresses cannot be renewed and will expire");
        }
    }

    fn remove(&mut self, addresses: &[IpAddr]) {
        // Remove them from the list first, so that the kernel's notifications about these removals are not
        // taken for losses.
        let installed: Vec<(IpAddr, InstalledAddress)> = {
            let mut installed = self.installed();
            addresses.iter().filter_map(|address| Some((*address, installed.remove(address)?))).collect()
        };
        self.context.announcer.wait_for_burst();
        while let Err(error) = self.context.address_manager.remove(&installed) {
            // No other member may acquire them before they are removed. If this keeps failing, the fence
            // closes when the lease expires.
            tracing::error!(%error, "addresses cannot be removed; trying again");
            std::thread::sleep(RETRY_DELAY);
        }
        self.context.inbox.event(Event::Removed(addresses.to_vec()));
        self.context.metrics.released.inc_by(addresses.len() as u64);
        self.context.holdings.released(addresses);
    }
}

/// Returns a lifetime that outlasts a lease even if a quarter of it has passed since the last renewal.
fn lifetime_beyond(lease: Duration) -> Duration {
    Duration::from_secs((lease * 4 / 3).as_secs() + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routed_lifetime_outlasts_a_long_lease() {
        assert_eq!(lifetime_beyond(Duration::from_millis(300)), Duration::from_secs(2));
        assert_eq!(lifetime_beyond(Duration::from_secs(30)), Duration::from_secs(42));
    }
}
