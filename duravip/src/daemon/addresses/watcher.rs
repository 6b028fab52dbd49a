//! Reconciles the node's network state: reacts to the kernel's notifications, and every half minute compares
//! everything with the target state, in case a notification was missed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use duravip_core::{Event, Unservable};
use ec_wire::sync::locked;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::announcer::Announcer;
use super::guard::Renewals;
use super::installer::{InstalledAddresses, Installer};
use super::lease::Lease;
use crate::daemon::health::reach::Reach;
use crate::daemon::inbox::{Inbox, Input};
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::history::History;
use crate::daemon::status::metrics::Metrics;
use crate::effects::address_manager::{AddressManager, InstalledAddress};
use crate::effects::events::Events;
use crate::effects::fence::Fence;
use crate::effects::interfaces::{Interface, by_name};
use crate::effects::probe::ClaimListener;
use crate::sys;

/// Interval of the full comparison.
const RECONCILE: Duration = Duration::from_secs(30);
/// The same, if addresses changed too quickly to be compared.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a new configuration or the end is checked for.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Notifications within this time are handled together. Otherwise a busy segment, or the installation of
/// thousands of addresses, would wake this thread for each one.
const COALESCE_DELAY: Duration = Duration::from_millis(2);
/// Minimum interval between answers to another host's claim, so that two insistent hosts do not flood the
/// segment.
const CLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// A host that claims an address again within this time is in the history already. While it has the address, it
/// answers every probe.
const SAME_CLAIM: Duration = Duration::from_secs(60);

/// The watcher's dependencies.
#[derive(Debug)]
pub struct Watcher {
    pub address_manager: AddressManager,
    /// Attached to interfaces that reappear, and extended to new addresses.
    pub fence: Option<Fence>,
    pub installed: InstalledAddresses,
    pub installer: Installer,
    pub announcer: Announcer,
    pub lease: Lease,
    pub renewals: Arc<Mutex<Renewals>>,
    pub reach: Reach,
    pub inbox: Inbox,
    pub history: History,
    pub metrics: Metrics,
    /// Input from the daemon, polled by the thread.
    pub next: Arc<Mutex<WatcherInput>>,
}

#[derive(Debug, Default)]
pub struct WatcherInput {
    /// A new configuration.
    pub config: Option<Arc<NodeConfig>>,
    /// Stop the thread.
    pub ended: bool,
}

struct WatcherThread {
    context: Watcher,
    events: Events,
    config: Arc<NodeConfig>,
    /// A configuration that has not been applied yet.
    pending: Option<Arc<NodeConfig>>,
    /// What the fence protects, and the interfaces that it is attached to. These are identified by their
    /// index, since a new interface may reuse a name.
    protected: BTreeSet<IpAddr>,
    attached: BTreeMap<String, u32>,
    previous: BTreeMap<String, Interface>,
    unservable: Option<BTreeMap<IpAddr, Unservable>>,
    listeners: BTreeMap<u32, ClaimListener>,
    claimed: BTreeMap<IpAddr, Instant>,
    /// The last host that claimed each address, and when.
    claimants: BTreeMap<IpAddr, ([u8; 6], Instant)>,
    reconcile_at: Instant,
    /// An address of the node itself was removed, and with the last one of an interface the kernel removes the
    /// routes there. What the next comparisons find missing is explained by that.
    own_address_removed: bool,
    /// When the fence may be rebuilt next.
    rebuild_at: Instant,
    /// When to list the interfaces again, because the last list may be incomplete.
    recheck_at: Option<Instant>,
}

impl Watcher {
    /// Applies the first configuration to the fence, reports addresses that cannot be served, and starts the
    /// thread.
    pub fn start(self, config: Arc<NodeConfig>) -> io::Result<()> {
        let events = Events::open()?;
        let mut thread = WatcherThread {
            context: self,
            events,
            config: config.clone(),
            pending: None,
            protected: BTreeSet::new(),
            attached: BTreeMap::new(),
            previous: BTreeMap::new(),
            unservable: None,
            listeners: BTreeMap::new(),
            claimed: BTreeMap::new(),
            claimants: BTreeMap::new(),
            reconcile_at: Instant::now() + RECONCILE,
            own_address_removed: false,
            rebuild_at: Instant::now(),
            recheck_at: None,
        };
        thread.configure(config)?;
        std::thread::Builder::new().name("vip-watcher".into()).spawn(move || thread.run())?;
        Ok(())
    }
}

impl WatcherThread {
    fn run(mut self) {
        loop {
            let next = std::mem::take(&mut *self.context.next.lock().unwrap_or_else(PoisonError::into_inner));
            if next.ended {
                return;
            }
            self.pending = next.config.or(self.pending.take());
            if let Err(error) = self.run_once() {
                tracing::warn!(%error, "the node's addresses cannot be checked");
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    fn run_once(&mut self) -> io::Result<()> {
        self.rebuild_fence()?;
        if let Some(config) = self.pending.take() {
            if let Err(error) = self.configure(config.clone()) {
                // The core must not get a configuration whose addresses the fence does not protect yet. Try
                // again with the next iteration.
                self.pending = Some(config);
                return Err(error);
            }
            self.context.inbox.send(Input::Config(config));
        }
        let changes = self.events.take()?;
        // Interfaces first: a removed address may be installed again on a new interface of the same name.
        if changes.interfaces_changed || self.recheck_at.is_some_and(|at| at <= Instant::now()) {
            self.check_interfaces(&changes.down)?;
        }
        if !changes.removed.is_empty() {
            self.on_removed(&changes.removed);
        }
        if changes.own_address_removed && self.installed().values().any(|installed| installed.as_route) {
            // Twice, since the notification may have come before the routes were gone.
            self.reconcile_at = self.reconcile_at.min(Instant::now() + RETRY_DELAY);
            self.own_address_removed = true;
            self.reconcile()?;
        }
        if changes.overflow || Instant::now() >= self.reconcile_at {
            self.reconcile_at = Instant::now() + RECONCILE;
            self.check_interfaces(&changes.down)?;
            self.reconcile()?;
            self.own_address_removed = false;
        }
        self.answer_claims();
        let mut fds = vec![PollFd::new(self.events.as_fd(), PollFlags::POLLIN)];
        let listeners: Vec<_> = self.listeners.values().flat_map(ClaimListener::fds).collect();
        fds.extend(listeners.iter().map(|listener| PollFd::new(listener.as_fd(), PollFlags::POLLIN)));
        match poll(&mut fds, PollTimeout::try_from(POLL_INTERVAL).unwrap_or(PollTimeout::ZERO)) {
            Ok(0) | Err(Errno::EINTR) => Ok(()),
            Ok(_) => {
                std::thread::sleep(COALESCE_DELAY);
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn installed(&self) -> MutexGuard<'_, BTreeMap<IpAddr, InstalledAddress>> {
        self.context.installed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The fence first, since only protected addresses may be installed. Addresses that are no longer managed
    /// stay protected until they are removed.
    fn configure(&mut self, config: Arc<NodeConfig>) -> io::Result<()> {
        self.config = config;
        let configured: BTreeSet<IpAddr> = self.config.attachments.keys().copied().collect();
        let more: BTreeSet<IpAddr> = configured.difference(&self.protected).copied().collect();
        let held: BTreeSet<IpAddr> = self.installed().keys().copied().collect();
        let less: BTreeSet<IpAddr> = &(&self.protected - &configured) - &held;
        if let Some(fence) = &mut self.context.fence {
            fence.protect(&more)?;
            fence.unprotect(&less)?;
        }
        self.protected = &(&self.protected - &less) | &more;
        self.unservable = None;
        self.check_interfaces(&BTreeSet::new())?;
        self.context.installer.configure(self.config.clone());
        self.context.announcer.configure(self.config.clone());
        Ok(())
    }

    /// Rebuilds the fence after another program removed it, most likely by flushing the kernel's ruleset, or replaced it
    /// with a saved copy.
    fn rebuild_fence(&mut self) -> io::Result<()> {
        let Some(fence) = self.context.fence.as_mut().filter(|_| Instant::now() >= self.rebuild_at) else {
            return Ok(());
        };
        self.rebuild_at = Instant::now() + POLL_INTERVAL / 2;
        // Not after the last lease: the daemon then removes the fence itself.
        if fence.is_original()? || self.context.lease.has_ended() {
            return Ok(());
        }
        if let Err(error) = fence.create().and_then(|()| fence.protect(&self.protected)) {
            self.rebuild_at = Instant::now() + RETRY_DELAY;
            // Leave no partial fence; the next attempt starts over.
            fence.remove()?;
            return Err(error);
        }
        // Attach it to the interfaces only once it is open, so that no address in use becomes unreachable.
        self.context.lease.reapply();
        self.context.lease.wait_open(POLL_INTERVAL);
        self.attached.clear();
        self.attach_fence(&self.previous.clone());
        self.context.history.record("fence", "the kernel's fence was removed, and has been rebuilt");
        Ok(())
    }

    /// Lists the interfaces, and handles what has changed: which addresses can be served, which links came up
    /// (or were briefly down), and which interfaces are new.
    fn check_interfaces(&mut self, down: &BTreeSet<u32>) -> io::Result<()> {
        let mut now = self.context.address_manager.refresh_interfaces()?.clone();
        self.restore_marks(&mut now);
        self.recheck_at = self.context.address_manager.was_interrupted().then(|| Instant::now() + POLL_INTERVAL);
        if now != self.previous || !down.is_empty() {
            self.context.installer.interfaces_changed();
        }
        self.attach_fence(&now);
        let came_up: BTreeMap<u32, String> = now
            .values()
            .filter(|interface| interface.up)
            .filter(|interface| {
                self.previous
                    .get(&interface.name)
                    .is_some_and(|previous| !previous.up || down.contains(&previous.index))
            })
            .map(|interface| (interface.index, interface.name.clone()))
            .collect();
        // What has become worse comes first, and what has become better last. In between, this node must not
        // seem to be a candidate: while a link goes down, or before one that came up has proved itself.
        let unservable = unservable(&self.config, &now);
        let mut either = self.unservable.clone().unwrap_or_default();
        either.extend(&unservable);
        self.report_unservable(either);
        let returned: Vec<String> = came_up.values().cloned().collect();
        self.context.reach.update(&self.config, &now, &returned);
        self.report_unservable(unservable);
        self.update_macs(&now);
        self.previous = now;
        self.update_listeners();
        if !came_up.is_empty() {
            // Routes are lost when a link goes down, and switches forget addresses: restore and announce
            // everything present.
            self.reconcile()?;
            let back: Vec<IpAddr> = self
                .installed()
                .iter()
                .filter(|(_, installed_address)| came_up.contains_key(&installed_address.lan))
                .map(|(address, _)| *address)
                .collect();
            self.context.history.record("link-up", format!("{} addresses announced again", back.len()));
            self.context.announcer.announce(back);
        }
        Ok(())
    }

    fn report_unservable(&mut self, unservable: BTreeMap<IpAddr, Unservable>) {
        if self.unservable.as_ref() == Some(&unservable) {
            return;
        }
        for (address, why) in unservable.iter().take(3) {
            tracing::warn!(%address, ?why, "the address cannot be served here ({} in total)", unservable.len());
        }
        self.context.inbox.event(Event::Unservable(unservable.clone()));
        self.unservable = Some(unservable);
    }

    /// Marks our addresses again that another program has added anew, as systemd-networkd does when it
    /// reconfigures an interface. Without the marks they would count as the node's own, and stay when another
    /// member takes over.
    fn restore_marks(&self, interfaces: &mut BTreeMap<String, Interface>) {
        let mut unmarked: Vec<IpAddr> = Vec::new();
        let installed = self.installed();
        for interface in interfaces.values_mut() {
            let index = interface.index;
            interface.own.retain(|(own, length)| {
                let is_same =
                    |ours: &InstalledAddress| !ours.as_route && ours.carrier == index && ours.prefix_length == *length;
                let is_ours = installed.get(own).is_some_and(is_same);
                unmarked.extend(is_ours.then_some(*own));
                !is_ours
            });
        }
        drop(installed);
        if unmarked.is_empty() {
            return;
        }
        self.context.history.record("marked", format!("{} added again by another program", list(&unmarked)));
        self.context.installer.mark(unmarked);
    }

    /// Announces the addresses of interfaces whose hardware address has changed.
    fn update_macs(&self, now: &BTreeMap<String, Interface>) {
        let renamed = |interface: &&Interface| {
            let previous = self.previous.get(&interface.name);
            previous.is_some_and(|previous| previous.index == interface.index && previous.mac != interface.mac)
        };
        let macs: BTreeMap<u32, [u8; 6]> =
            now.values().filter(renamed).filter_map(|interface| Some((interface.index, interface.mac?))).collect();
        if macs.is_empty() {
            return;
        }
        let mut here = Vec::new();
        for (address, installed_address) in self.installed().iter_mut() {
            if let Some(mac) = macs.get(&installed_address.lan) {
                installed_address.mac = *mac;
                here.push(*address);
            }
        }
        self.context.history.record("hardware-address", format!("changed; {} addresses announced again", here.len()));
        self.context.announcer.announce(here);
    }

    fn attach_fence(&mut self, now: &BTreeMap<String, Interface>) {
        let Some(fence) = &mut self.context.fence else { return };
        // Linux answers on every interface for the addresses of all, so each way in needs the fence.
        // It stays on an interface that loses its addresses for a moment.
        let is_covered = |interface: &&Interface| {
            interface.is_among(&self.config.interfaces)
                || interface.is_way_in()
                || self.attached.contains_key(&interface.name) && !interface.carries_others()
        };
        let covered: BTreeMap<&String, u32> =
            now.values().filter(is_covered).map(|interface| (&interface.name, interface.index)).collect();
        self.attached.retain(|name, _| now.contains_key(name));
        for (name, index) in &covered {
            if self.attached.get(*name) != Some(index) {
                match fence.attach(name) {
                    Ok(()) => drop(self.attached.insert((*name).clone(), *index)),
                    Err(error) => {
                        tracing::error!(%error, interface = name, "the fence cannot be attached to the interface")
                    }
                }
            }
        }
        let unused: Vec<String> = self.attached.keys().filter(|name| !covered.contains_key(name)).cloned().collect();
        for name in unused {
            if let Err(error) = fence.detach(&name) {
                tracing::warn!(%error, interface = name, "the fence cannot be detached from the interface");
            }
            self.attached.remove(&name);
        }
    }

    /// Handles addresses that the guard or another program has removed.
    fn on_removed(&mut self, removed: &[(IpAddr, u32, bool)]) {
        // They stay in the list. If the core misses this event, the next comparison finds them missing again.
        let installed = self.installed();
        let here = |(address, carrier, as_route): &&(IpAddr, u32, bool)| {
            let expected = installed.get(address);
            expected.is_some_and(|installed| (installed.carrier, installed.as_route) == (*carrier, *as_route))
        };
        let mut lost: Vec<IpAddr> = removed.iter().filter(here).map(|(address, ..)| *address).collect();
        drop(installed);
        // An address that was released and acquired again has only now been reported as removed.
        if !lost.is_empty()
            && let Ok(Some(present)) = self.context.address_manager.managed()
        {
            let present: BTreeSet<IpAddr> = present.into_iter().map(|(address, _)| address).collect();
            lost.retain(|address| !present.contains(address));
        }
        self.report_lost(lost, "by another program");
    }

    fn report_lost(&self, lost: Vec<IpAddr>, how: &str) {
        if lost.is_empty() {
            return;
        }
        let has_lapsed = locked(&self.context.renewals).has_lapsed(sys::now());
        if !has_lapsed {
            // The alert for this metric blames another program.
            self.context.metrics.lost.inc_by(lost.len() as u64);
        }
        let how = if has_lapsed { "after this node did not renew its lease in time" } else { how };
        self.context.history.record("lost", format!("{} removed {how}", list(&lost)));
        self.context.inbox.event(Event::Lost(lost));
    }

    /// Compares the installed addresses with the kernel's.
    fn reconcile(&mut self) -> io::Result<()> {
        // The installer works concurrently. An address counts as missing or unexpected only if the states
        // before and after the listing agree.
        let previous: BTreeMap<IpAddr, InstalledAddress> = self.installed().clone();
        let Some(present) = self.context.address_manager.managed()? else {
            self.reconcile_at = Instant::now() + RETRY_DELAY;
            return Ok(());
        };
        let present: BTreeMap<IpAddr, InstalledAddress> = present.into_iter().collect();
        let installed = self.installed();
        let missing: Vec<IpAddr> = previous
            .keys()
            .filter(|address| !present.contains_key(*address) && installed.contains_key(*address))
            .copied()
            .collect();
        let extra: Vec<(IpAddr, InstalledAddress)> = present
            .into_iter()
            .filter(|(address, _)| !previous.contains_key(address) && !installed.contains_key(address))
            .collect();
        drop(installed);
        let how = if self.own_address_removed { "with the node's own address" } else { "by another program" };
        self.report_lost(missing, how);
        // An address that the installer is just adding is in the kernel before it is in the list.
        self.context.installer.remove_unexpected(extra);
        Ok(())
    }

    fn update_listeners(&mut self) {
        let configured: BTreeMap<u32, Interface> = self
            .previous
            .values()
            .filter(|interface| interface.up && interface.is_among(&self.config.interfaces))
            .map(|interface| (interface.index, interface.clone()))
            .collect();
        self.listeners.retain(|index, listener| {
            configured.get(index).is_some_and(|interface| interface.mac == listener.own_mac())
        });
        for (index, interface) in configured {
            if let std::collections::btree_map::Entry::Vacant(place) = self.listeners.entry(index) {
                match ClaimListener::open_for_arp(&interface) {
                    Ok(listener) => drop(place.insert(listener)),
                    Err(error) => {
                        tracing::warn!(%error, interface = interface.name, "claims cannot be received on this interface")
                    }
                }
            }
        }
    }

    /// Answers other hosts' claims to this node's addresses: the last announcement on the segment must be the
    /// owner's.
    fn answer_claims(&mut self) {
        let mut claims = Vec::new();
        for (index, listener) in &mut self.listeners {
            let heard = listener.claims().unwrap_or_default();
            self.context.reach.heard(*index, heard.iter().map(|claim| claim.address));
            claims.extend(heard);
        }
        let now = Instant::now();
        self.claimed.retain(|_, at| now.duration_since(*at) < CLAIM_INTERVAL);
        self.claimants.retain(|_, (_, at)| now.duration_since(*at) < SAME_CLAIM);
        let mut claimed = Vec::new();
        for claim in claims {
            let here = self.installed().contains_key(&claim.address);
            if here && self.claimed.insert(claim.address, now).is_none() {
                claimed.push(claim.address);
                self.context.metrics.claims.inc();
                let before = self.claimants.insert(claim.address, (claim.mac, now));
                if before.is_none_or(|(mac, _)| mac != claim.mac) {
                    let claimed = format!("{} claimed by {}", claim.address, mac_text(claim.mac));
                    self.context.history.record("claim", claimed);
                }
                self.context.announcer.announce([claim.address]);
            }
        }
        if !claimed.is_empty() {
            self.context.inbox.event(Event::Claimed(claimed));
        }
    }
}

/// Formats a hardware address.
pub fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Formats a list of addresses: the first ones, and how many more there are.
pub fn list(addresses: &[IpAddr]) -> String {
    let some: Vec<String> = addresses.iter().take(4).map(IpAddr::to_string).collect();
    match addresses.len() {
        0..=4 => some.join(", "),
        more => format!("{} and {} more", some.join(", "), more - 4),
    }
}

/// The addresses that cannot be served with these interfaces, and why.
fn unservable(config: &NodeConfig, interfaces: &BTreeMap<String, Interface>) -> BTreeMap<IpAddr, Unservable> {
    let own: BTreeSet<IpAddr> =
        interfaces.values().flat_map(|interface| interface.own.iter().map(|(own, _)| *own)).collect();
    let why = |address: &IpAddr| {
        if own.contains(address) {
            return Some(Unservable::OwnAddress);
        }
        let interface =
            by_name(interfaces, &config.attachments.get(address)?.interface).filter(|interface| interface.up);
        match interface {
            None => Some(Unservable::NoInterface),
            // An interface without an IPv6 address has IPv6 disabled.
            Some(interface) if address.is_ipv6() && !interface.own.iter().any(|(own, _)| own.is_ipv6()) => {
                Some(Unservable::NoSubnet)
            }
            Some(_) => None,
        }
    };
    config.attachments.keys().filter_map(|address| Some((*address, why(address)?))).collect()
}
