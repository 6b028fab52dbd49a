//! Adds and removes managed addresses in the configured mode, many per system call.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::socket::SockProtocol;

use super::interfaces::{self, Interface};
use super::netlink::{Batch, Socket};
use super::route::NetworkRoute;
use super::{address, route, spread};

/// Addresses per system call. Adding or removing one takes time that grows with their number on the
/// interface, for IPv6 up to a millisecond with thousands. Routes are cheap and not limited.
const CHUNK: usize = 8;
/// Number of attempts to remove everything while another program changes addresses concurrently.
const MAX_PASSES: usize = 200;
/// How long the kernel may take to accept packets for a new IPv6 address. It usually needs microseconds. No other
/// address is renewed or removed meanwhile, so this stays well below a lifetime, which is at least a second.
const LOCAL_ROUTE_TIMEOUT: Duration = Duration::from_millis(250);

/// How an address is installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Address,
    Spread,
    Route,
    /// As a route, except on an interface where a routing daemon has to find the address.
    RouteOnSegment,
}

/// How and where to install an address on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    pub interface: String,
    /// That of the network to which replies go through the interface, even if the node has no own address
    /// there.
    pub prefix_length: u8,
    pub mode: Mode,
    /// With [`Mode::Spread`]: the number of the carrying device.
    pub device: usize,
}

/// Where an address is installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstalledAddress {
    /// Index of the interface that carries it.
    pub carrier: u32,
    /// Index of the LAN interface.
    pub lan: u32,
    pub mac: [u8; 6],
    pub prefix_length: u8,
    pub as_route: bool,
    /// The route that it needs for its replies.
    pub network: Option<NetworkRoute>,
}

/// A connection to the kernel for managed addresses.
#[derive(Debug)]
pub struct AddressManager {
    socket: Socket,
    interfaces: BTreeMap<String, Interface>,
    /// The routes that this connection has added, and the addresses that need them.
    networks: BTreeMap<NetworkRoute, BTreeSet<IpAddr>>,
    /// Without a fence: the kernel removes an address after this time unless it is renewed.
    pub lifetime: Option<Duration>,
    /// Otherwise the same for addresses on interfaces where a routing daemon looks for them.
    pub routed_lifetime: Option<Duration>,
}

impl AddressManager {
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::open(SockProtocol::NetlinkRoute, 0)?;
        let interfaces = interfaces::all(&mut socket)?;
        Ok(Self { socket, interfaces, networks: BTreeMap::new(), lifetime: None, routed_lifetime: None })
    }

    /// The time after which the kernel removes an address unless it is renewed.
    pub fn lifetime_of(&self, installed: &InstalledAddress) -> Option<Duration> {
        let is_routed = || self.interfaces.values().any(|lan| lan.index == installed.carrier && lan.is_routed());
        self.lifetime.or_else(|| self.routed_lifetime.filter(|_| is_routed()))
    }

    /// Whether the kernel keeps the marks of our addresses: puts one on the loopback interface and reads it
    /// back.
    pub fn keeps_marks(&mut self) -> io::Result<bool> {
        let Some(loopback) = self.interfaces.values().find(|interface| interface.loopback) else { return Ok(true) };
        let (index, probe) = (loopback.index, IpAddr::from([127, 236, 236, 236]));
        let mut batch = Batch::default();
        address::add(&mut batch, index, probe, address::longest_prefix(probe), None);
        self.socket.execute(batch)?;
        let known = address::dump(&mut self.socket)?.into_iter().find(|known| known.address == probe);
        let mut batch = Batch::default();
        address::remove(&mut batch, index, probe, address::longest_prefix(probe));
        self.socket.execute(batch)?;
        Ok(known.is_none_or(|known| known.managed))
    }

    /// Lists the interfaces again.
    pub fn refresh_interfaces(&mut self) -> io::Result<&BTreeMap<String, Interface>> {
        let mut now = interfaces::all(&mut self.socket)?;
        if self.socket.was_interrupted() {
            // The list may be incomplete: keep the known addresses until the next, consistent list.
            for interface in now.values_mut() {
                let before = self.interfaces.get(&interface.name).filter(|before| before.index == interface.index);
                let known = before.into_iter().flat_map(|before| &before.own);
                let missing: Vec<_> = known.filter(|own| !interface.own.contains(own)).copied().collect();
                interface.own.extend(missing);
            }
        }
        self.interfaces = now;
        Ok(&self.interfaces)
    }

    /// Whether clients get no answer from an address, because the kernel has been set to ignore routes since it
    /// was installed.
    pub fn is_ignored(&self, installed: &InstalledAddress) -> bool {
        let on_interface = installed.carrier == installed.lan && !installed.as_route;
        !on_interface && self.interfaces.values().any(|lan| lan.index == installed.lan && lan.ignores_routes)
    }

    /// Whether the last list may be inconsistent, because it changed while the kernel made it.
    pub fn was_interrupted(&self) -> bool {
        self.socket.was_interrupted()
    }

    /// The interfaces as last listed.
    pub fn interfaces(&self) -> &BTreeMap<String, Interface> {
        &self.interfaces
    }

    /// Adds addresses; returns a result for each. Addresses that this program added earlier count as success,
    /// those of others as a failure: they would otherwise be removed with ours one day. After an error some
    /// addresses may be installed ([`AddressManager::remove_managed`]).
    pub fn add(&mut self, requested: &[(IpAddr, Attachment)]) -> io::Result<Vec<Result<InstalledAddress, Errno>>> {
        let mut results = self.add_once(requested)?;
        let may_be_outdated =
            |result: &Result<InstalledAddress, Errno>| matches!(result, Err(Errno::ENODEV | Errno::EADDRINUSE));
        let again: Vec<usize> = (0..results.len()).filter(|index| may_be_outdated(&results[*index])).collect();
        if !again.is_empty() {
            // An interface that was created again has the same name and another index, and an address that was
            // the node's own may be gone.
            self.refresh_interfaces()?;
            let retry: Vec<(IpAddr, Attachment)> = again.iter().map(|index| requested[*index].clone()).collect();
            for (index, retried) in again.into_iter().zip(self.add_once(&retry)?) {
                results[index] = retried;
            }
        }
        Ok(results)
    }

    fn add_once(&mut self, requested: &[(IpAddr, Attachment)]) -> io::Result<Vec<Result<InstalledAddress, Errno>>> {
        let lacks = |manager: &Self, attachment: &Attachment| {
            interfaces::by_name(&manager.interfaces, &attachment.interface).is_none()
        };
        if requested.iter().any(|(_, attachment)| lacks(self, attachment)) {
            self.refresh_interfaces()?;
        }
        self.create_devices(requested)?;
        let mut results: Vec<Result<InstalledAddress, Errno>> =
            requested.iter().map(|(address, attachment)| self.resolve(*address, attachment)).collect();
        let mut batch = batch_for(results.iter().flatten());
        for ((address, _), installed) in requested.iter().zip(&results) {
            match installed {
                Ok(installed) if installed.as_route => route::add(&mut batch, installed.carrier, *address),
                Ok(installed) => {
                    address::add(
                        &mut batch,
                        installed.carrier,
                        *address,
                        installed.prefix_length,
                        self.lifetime_of(installed),
                    );
                }
                Err(_) => {}
            }
        }
        let mut replies = self.socket.execute(batch)?.into_iter();
        let mut existing = Vec::new();
        for (index, installed) in results.iter_mut().enumerate().filter(|(_, installed)| installed.is_ok()) {
            match replies.next() {
                Some(Ok(())) | None => {}
                Some(Err(Errno::EEXIST)) => existing.push(index),
                Some(Err(error)) => *installed = Err(error),
            }
        }
        // EEXIST does not tell whose address it is.
        if !existing.is_empty() {
            let (managed, _) = self.list()?;
            let managed: BTreeSet<(IpAddr, u32, bool)> =
                managed.into_iter().map(|(address, at)| (address, at.carrier, at.as_route)).collect();
            for index in existing {
                let is_managed = |installed: &InstalledAddress| {
                    managed.contains(&(requested[index].0, installed.carrier, installed.as_route))
                };
                if !results[index].as_ref().is_ok_and(is_managed) {
                    results[index] = Err(Errno::EADDRINUSE);
                }
            }
        }
        let added = requested.iter().zip(&results);
        let added = added.filter_map(|((address, _), result)| Some((*address, result.as_ref().ok()?.network?)));
        self.add_networks(added.collect())?;
        Ok(results)
    }

    /// Adds the routes that these addresses need.
    fn add_networks(&mut self, needed: Vec<(IpAddr, NetworkRoute)>) -> io::Result<()> {
        let mut batch = Batch::default();
        for (address, network) in needed {
            let users = self.networks.entry(network).or_default();
            if users.is_empty() {
                network.add(&mut batch);
            }
            users.insert(address);
        }
        self.execute_for_networks(batch)
    }

    /// Removes the routes that no other address needs.
    fn remove_networks(&mut self, released: impl Iterator<Item = (IpAddr, NetworkRoute)>) -> io::Result<()> {
        let mut batch = Batch::default();
        for (address, network) in released {
            let Some(users) = self.networks.get_mut(&network) else { continue };
            users.remove(&address);
            if users.is_empty() {
                self.networks.remove(&network);
                network.remove(&mut batch);
            }
        }
        self.execute_for_networks(batch)
    }

    /// Adds the routes again that were lost with a link.
    pub fn restore_networks(&mut self) -> io::Result<()> {
        let mut batch = Batch::default();
        self.networks.keys().for_each(|network| network.add(&mut batch));
        self.execute_for_networks(batch)
    }

    /// A missing route costs replies to some hosts, and no address: failures are only logged.
    fn execute_for_networks(&mut self, batch: Batch) -> io::Result<()> {
        for result in self.socket.execute(batch)? {
            match result {
                Ok(()) | Err(Errno::EEXIST | Errno::ESRCH | Errno::ENODEV | Errno::ENETDOWN) => {}
                Err(error) => tracing::warn!(%error, "the kernel rejected a route to the network of an address"),
            }
        }
        Ok(())
    }

    /// Installs an address in another way. It answers throughout: the new way comes first, or both changes
    /// reach the kernel in one call.
    pub fn relocate(
        &mut self,
        address: IpAddr,
        from: &InstalledAddress,
        to: &Attachment,
    ) -> io::Result<Result<InstalledAddress, Errno>> {
        let requested = [(address, to.clone())];
        self.create_devices(&requested)?;
        let installed = match self.resolve(address, to) {
            Ok(installed) => installed,
            Err(error) => return Ok(Err(error)),
        };
        let same = installed.carrier == from.carrier && installed.as_route == from.as_route;
        if !same && installed.as_route && !from.as_route {
            // The kernel's own route for the address and ours exclude each other.
            let mut batch = Batch::default();
            address::remove(&mut batch, from.carrier, address, from.prefix_length);
            route::add(&mut batch, installed.carrier, address);
            if let Some(Err(error)) = self.socket.execute(batch)?.pop() {
                let mut batch = Batch::default();
                address::add(&mut batch, from.carrier, address, from.prefix_length, self.lifetime_of(from));
                self.socket.execute(batch)?;
                return Ok(Err(error));
            }
        } else if !same {
            if let Some(Err(error)) = self.add_once(&requested)?.pop() {
                return Ok(Err(error));
            }
            if address.is_ipv6() {
                self.wait_until_local(address, installed.carrier);
            }
            self.remove(&[(address, InstalledAddress { network: None, ..*from })])?;
        }
        if installed.network != from.network {
            self.add_networks(installed.network.map(|network| (address, network)).into_iter().collect())?;
            self.remove_networks(from.network.map(|network| (address, network)).into_iter())?;
        }
        Ok(Ok(installed))
    }

    /// Removes these addresses wherever this program has installed them.
    pub fn remove_managed(&mut self, addresses: &[IpAddr]) -> io::Result<()> {
        for _ in 0..MAX_PASSES {
            let (managed, interrupted) = self.list()?;
            let these: Vec<_> = managed.into_iter().filter(|(address, _)| addresses.contains(address)).collect();
            self.remove(&these)?;
            if !interrupted {
                return Ok(());
            }
        }
        Err(Errno::EBUSY.into())
    }

    /// Removes addresses. Idempotent: a missing address is not an error.
    pub fn remove(&mut self, installed: &[(IpAddr, InstalledAddress)]) -> io::Result<()> {
        self.keep_secondaries(installed);
        let mut batch = batch_for(installed.iter().map(|(_, installed)| installed));
        for (address, installed) in installed {
            if installed.as_route {
                route::remove(&mut batch, installed.carrier, *address);
            } else {
                address::remove(&mut batch, installed.carrier, *address, installed.prefix_length);
            }
        }
        for result in self.socket.execute(batch)? {
            match result {
                Ok(()) | Err(Errno::EADDRNOTAVAIL | Errno::ESRCH | Errno::ENODEV | Errno::ENOENT) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.remove_networks(installed.iter().filter_map(|(address, installed)| Some((*address, installed.network?))))
    }

    /// The first release installed IPv4 addresses with the prefix length of their network. If the kernel has
    /// chosen one as the primary address there, its removal takes the node's own addresses along, unless they
    /// may take its place.
    fn keep_secondaries(&self, removed: &[(IpAddr, InstalledAddress)]) {
        let shared = removed.iter().filter(|(address, installed)| {
            address.is_ipv4() && !installed.as_route && installed.prefix_length < address::longest_prefix(*address)
        });
        let carriers: BTreeSet<u32> = shared.map(|(_, installed)| installed.carrier).collect();
        for interface in self.interfaces.values().filter(|interface| carriers.contains(&interface.index)) {
            let setting = format!("/proc/sys/net/ipv4/conf/{}/promote_secondaries", interface.name);
            if let Err(error) = std::fs::write(&setting, "1") {
                tracing::warn!(%error, setting, "the node's own address may be removed with a virtual one");
            }
        }
    }

    /// Renews addresses for another lifetime. One that is missing is found by the next comparison.
    pub fn renew(&mut self, installed: &[(IpAddr, InstalledAddress)]) -> io::Result<()> {
        let mut batch = batch_for(installed.iter().map(|(_, installed)| installed));
        for (address, installed) in installed.iter().filter(|(_, installed)| !installed.as_route) {
            address::renew(
                &mut batch,
                installed.carrier,
                *address,
                installed.prefix_length,
                self.lifetime_of(installed),
            );
        }
        self.socket.execute(batch).map(drop)
    }

    /// Lists all addresses and routes that this program has installed; `None` if they changed faster than
    /// they could be listed.
    pub fn managed(&mut self) -> io::Result<Option<Vec<(IpAddr, InstalledAddress)>>> {
        let (managed, interrupted) = self.list()?;
        Ok((!interrupted).then_some(managed))
    }

    /// The same, with whether the list may be incomplete.
    fn list(&mut self) -> io::Result<(Vec<(IpAddr, InstalledAddress)>, bool)> {
        let known = address::dump(&mut self.socket)?.into_iter().filter(|known| known.managed);
        let mut interrupted = self.socket.was_interrupted();
        let mut managed: Vec<(IpAddr, InstalledAddress)> =
            known.map(|known| (known.address, installed(known.index, known.prefix_length, false))).collect();
        let routes = route::dump(&mut self.socket)?;
        interrupted |= self.socket.was_interrupted();
        managed.extend(routes.into_iter().map(|known| (known.address, installed(known.index, 32, true))));
        Ok((managed, interrupted))
    }

    /// Removes everything that this program, in whatever process, has installed: leftovers, or all addresses
    /// on exit. Returns the number of addresses.
    pub fn clear(&mut self) -> io::Result<usize> {
        let mut cleared = 0;
        for _ in 0..MAX_PASSES {
            let (managed, interrupted) = self.list()?;
            for some in managed.chunks(256) {
                self.remove(some)?;
            }
            cleared += managed.len();
            if !interrupted {
                break;
            }
        }
        self.refresh_interfaces()?;
        self.networks.clear();
        let mut batch = Batch::default();
        for (network, _) in route::dump_networks(&mut self.socket)?.iter().filter(|(_, managed)| *managed) {
            network.remove(&mut batch);
        }
        for device in self.interfaces.values().filter(|interface| spread::is_managed(&interface.name)) {
            spread::remove(&mut batch, device.index);
        }
        self.socket.execute(batch)?;
        Ok(cleared)
    }

    /// The connection, for occasional queries of other tables.
    pub fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    /// The kernel adds the local route of an IPv6 address in the background, after it has confirmed the address.
    fn wait_until_local(&mut self, address: IpAddr, carrier: u32) {
        let deadline = Instant::now() + LOCAL_ROUTE_TIMEOUT;
        while !route::is_local(&mut self.socket, carrier, address) {
            if Instant::now() >= deadline {
                tracing::warn!(%address, "the kernel does not accept packets for the address on its new interface yet");
                return;
            }
            std::thread::sleep(Duration::from_micros(100));
        }
    }

    fn create_devices(&mut self, requested: &[(IpAddr, Attachment)]) -> io::Result<()> {
        let numbers: BTreeSet<usize> = requested
            .iter()
            .filter(|(_, attachment)| attachment.mode == Mode::Spread)
            .map(|(_, attachment)| attachment.device)
            .filter(|number| !self.interfaces.contains_key(&spread::name(*number)))
            .collect();
        for number in &numbers {
            spread::create(&mut self.socket, *number)?;
        }
        if !numbers.is_empty() {
            self.refresh_interfaces()?;
        }
        Ok(())
    }

    fn resolve(&self, address: IpAddr, attachment: &Attachment) -> Result<InstalledAddress, Errno> {
        let lan = interfaces::by_name(&self.interfaces, &attachment.interface).ok_or(Errno::ENODEV)?;
        if self.interfaces.values().any(|interface| interface.own.iter().any(|(own, _)| *own == address)) {
            return Err(Errno::EADDRINUSE);
        }
        let longest = address::longest_prefix(address);
        let mode = match attachment.mode {
            _ if address.is_ipv6() || lan.ignores_routes => Mode::Address,
            Mode::RouteOnSegment if lan.is_routed() => Mode::Address,
            Mode::RouteOnSegment => Mode::Route,
            mode => mode,
        };
        let carrier = match mode {
            Mode::Spread => self.interfaces.get(&spread::name(attachment.device)).ok_or(Errno::ENODEV)?.index,
            _ => lan.index,
        };
        Ok(InstalledAddress {
            carrier,
            lan: lan.index,
            mac: lan.mac.unwrap_or_default(),
            prefix_length: longest,
            as_route: mode == Mode::Route,
            network: (attachment.prefix_length < longest)
                .then(|| NetworkRoute::of(lan.index, address, attachment.prefix_length)),
        })
    }
}

/// An empty batch, split into small system calls unless all addresses are routes.
fn batch_for<'a>(mut installed: impl Iterator<Item = &'a InstalledAddress>) -> Batch {
    let mut batch = Batch::default();
    if installed.any(|installed| !installed.as_route) {
        batch.in_chunks(CHUNK);
    }
    batch
}

fn installed(carrier: u32, prefix_length: u8, as_route: bool) -> InstalledAddress {
    InstalledAddress { carrier, lan: carrier, mac: [0; 6], prefix_length, as_route, network: None }
}
