//! Resolves the network addresses of the members. While the resolver does not answer, known addresses stay in
//! use, also those of earlier processes: after a power failure DNS may come later than this daemon, or be
//! served at one of its addresses. Members without a known address are looked up again. So is this node itself:
//! its socket follows its address.
//!
//! ```text
//! endpoints: JSON object of configured endpoints and their addresses, {"n1.example:4803":"10.0.0.11:4803"}
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::values::{Host, HostPort};
use duravip_core::MemberId;
use ec_daemon::os::files;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::daemon::inbox::{Inbox, Input};
use crate::daemon::node_config::NodeConfig;

/// Timeout of a lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between lookups of names that could not be resolved.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between lookups of resolved names: members rarely change their address.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Limit of the file: 64 members with the longest names have a quarter of this.
const FILE_BYTES: u64 = 64 << 10;

/// Where changes are reported.
#[derive(Debug)]
pub struct Resolved {
    pub endpoints: watch::Sender<BTreeMap<MemberId, SocketAddr>>,
    pub own_address: watch::Sender<SocketAddr>,
    pub inbox: Inbox,
}

/// The known addresses, each with the configured name or address that it belongs to.
#[derive(Debug, Default)]
pub struct PeerResolver {
    known: BTreeMap<MemberId, (HostPort, SocketAddr)>,
    /// Members whose last lookup failed; logged once.
    missing: BTreeSet<MemberId>,
    /// The addresses of all names that were ever resolved, and where they are kept.
    remembered: BTreeMap<String, SocketAddr>,
    /// What the file has.
    saved: BTreeMap<String, SocketAddr>,
    file: PathBuf,
}

impl PeerResolver {
    /// A resolver that remembers the addresses in this directory.
    pub fn in_dir(dir: &Path) -> Self {
        let file = dir.join("endpoints");
        let bytes = files::read_limited(&file, FILE_BYTES).ok().flatten();
        let saved: BTreeMap<_, _> = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        Self { remembered: saved.clone(), saved, file, ..Self::default() }
    }

    /// Fills in what needs no lookup. Returns whether all members are known.
    pub fn recall(&mut self, config: &NodeConfig) -> bool {
        for (member, endpoint) in &config.peers {
            let known = match endpoint.host {
                Host::Ip(ip) => Some(SocketAddr::new(ip, endpoint.port)),
                Host::Name(_) => self.remembered.get(&endpoint.to_string()).copied(),
            };
            self.known.extend(known.map(|known| (*member, (endpoint.clone(), known))));
        }
        config.peers.keys().all(|member| self.known.contains_key(member))
    }

    /// The addresses of this node's own endpoint, to listen on.
    pub async fn own(&mut self, endpoint: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let text = endpoint.to_string();
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup(text.clone())).await;
        match found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(found) => {
                let found = reachable(endpoint, found);
                if let (Host::Name(_), Some(first)) = (&endpoint.host, found.first()) {
                    self.remembered.insert(text, *first);
                }
                Ok(found)
            }
            Err(error) => self.remembered.get(&text).map(|known| vec![*known]).ok_or(error),
        }
    }

    /// A socket at this node's own address, if that is no longer `local`: a commit or a DHCP server has given it
    /// another one.
    async fn rebind(&mut self, endpoint: &HostPort, local: SocketAddr) -> io::Result<Option<UdpSocket>> {
        match self.own(endpoint).await {
            Ok(addresses) if !addresses.iter().any(|address| covers(local, *address)) => {
                UdpSocket::bind(&addresses[..]).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Keeps the known addresses for later processes. Best effort: it saves them a lookup.
    async fn remember(&mut self) {
        let names = self.known.values().filter(|(endpoint, _)| matches!(endpoint.host, Host::Name(_)));
        let names: Vec<_> = names.map(|(endpoint, known)| (endpoint.to_string(), *known)).collect();
        self.remembered.extend(names);
        if self.remembered == self.saved {
            return;
        }
        self.saved = self.remembered.clone();
        let (file, text) = (self.file.clone(), serde_json::to_vec(&self.remembered).unwrap_or_default());
        if let Ok(Err(error)) = blocking(move || files::write_atomic(&file, &text, 0o600)).await {
            tracing::debug!(error = %Chain(&error), "the members' addresses cannot be kept");
        }
    }

    /// The known addresses.
    pub fn all(&self) -> BTreeMap<MemberId, SocketAddr> {
        self.known.iter().map(|(member, (_, endpoint))| (*member, *endpoint)).collect()
    }

    /// Looks up all members of a configuration concurrently. Returns when to repeat that; `None` if there are
    /// no names.
    pub async fn resolve(&mut self, config: &NodeConfig) -> Option<Duration> {
        self.known.retain(|member, (endpoint, _)| config.peers.get(member) == Some(endpoint));
        let mut lookups = JoinSet::new();
        for (member, endpoint) in config.peers.clone() {
            match endpoint.host {
                Host::Ip(ip) => drop(self.known.insert(member, (endpoint.clone(), SocketAddr::new(ip, endpoint.port)))),
                Host::Name(_) => drop(lookups.spawn(async move {
                    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup(endpoint.to_string())).await;
                    (member, endpoint, found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
                })),
            }
        }
        let mut again = None;
        while let Some(Ok((member, endpoint, found))) = lookups.join_next().await {
            let found = match found {
                Ok(found) => {
                    self.missing.remove(&member);
                    found
                }
                Err(error) => {
                    if self.missing.insert(member) {
                        tracing::warn!(%endpoint, %error, "a member's name cannot be resolved");
                    }
                    Vec::new()
                }
            };
            // If there are several addresses, the current one stays: the resolver may return them in a
            // different order each time.
            let stays = self.known.get(&member).is_some_and(|(_, known)| found.contains(known));
            if let Some(first) = found.first().filter(|_| !stays) {
                self.known.insert(member, (endpoint, *first));
            }
            let soon = if self.known.contains_key(&member) { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            again = again.min(Some(soon)).or(Some(soon));
        }
        again
    }

    /// Reports changes to the event loop, and to the key exchange, until the loop has ended.
    pub async fn run(
        mut self,
        mut configs: watch::Receiver<Arc<NodeConfig>>,
        resolved: Resolved,
        stop: CancellationToken,
    ) {
        let Resolved { endpoints, own_address, inbox } = resolved;
        let mut has_warned = false;
        loop {
            let before = self.all();
            let config = configs.borrow_and_update().clone();
            let mut again = self.resolve(&config).await;
            if self.all() != before {
                inbox.send(Input::Peers(self.all()));
            }
            if let Host::Name(_) = config.listen.host {
                again = again.or(Some(REFRESH_INTERVAL));
            }
            let local = *own_address.borrow();
            match self.rebind(&config.listen, local).await {
                Ok(Some(socket)) => {
                    own_address.send_replace(socket.local_addr().unwrap_or(local));
                    inbox.send(Input::Socket(socket));
                }
                Ok(None) => has_warned = false,
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(endpoint = %config.listen, %error, "this node's new address cannot be used yet");
                    }
                    again = Some(RETRY_INTERVAL);
                }
            }
            endpoints.send_replace(self.all());
            self.remember().await;
            tokio::select! {
                () = stop.cancelled() => return,
                changed = configs.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(again.unwrap_or_default()), if again.is_some() => {}
            }
        }
    }
}

/// Where the other members reach this node at its name. Debian and Ubuntu have the own name as 127.0.1.1 in
/// `/etc/hosts`; all addresses of the node are listened on then.
fn reachable(endpoint: &HostPort, mut found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_by_name = matches!(&endpoint.host, Host::Name(name) if name != "localhost");
    let first = found.first().copied().filter(|_| is_by_name && found.iter().all(|address| address.ip().is_loopback()));
    if let Some(first) = first {
        let any = if first.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        return vec![SocketAddr::new(any, first.port())];
    }
    if is_by_name {
        found.retain(|address| !address.ip().is_loopback());
    }
    found
}

/// Whether a socket at `local` receives what is sent to an address of this node.
fn covers(local: SocketAddr, address: SocketAddr) -> bool {
    let is_any = local.ip().is_unspecified() && local.is_ipv4() == address.is_ipv4();
    local == address || is_any && local.port() == address.port()
}

async fn lookup(endpoint: String) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host(endpoint).await?.collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::daemon::node_config::tests::node_config_for;

    #[test]
    fn a_name_for_the_loopback_interface_means_all_addresses() {
        let cases = [
            ("lb1.example:4803", &["127.0.1.1:4803"][..], &["0.0.0.0:4803"][..]),
            ("lb1.example:4803", &["[::1]:4803"], &["[::]:4803"]),
            ("lb1.example:4803", &["127.0.1.1:4803", "10.0.0.1:4803"], &["10.0.0.1:4803"]),
            ("localhost:4803", &["127.0.0.1:4803"], &["127.0.0.1:4803"]),
            ("127.0.0.1:4803", &["127.0.0.1:4803"], &["127.0.0.1:4803"]),
        ];
        for (endpoint, found, listened) in cases {
            let addresses =
                |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<SocketAddr>>();
            assert_eq!(reachable(&endpoint.parse().unwrap(), addresses(found)), addresses(listened), "{endpoint}");
        }
    }

    #[test]
    fn a_socket_at_all_addresses_covers_each() {
        for (local, address, expected) in [
            ("0.0.0.0:4803", "10.0.0.1:4803", true),
            ("0.0.0.0:4803", "10.0.0.1:4804", false),
            ("0.0.0.0:4803", "[2001:db8::1]:4803", false),
            ("10.0.0.1:4803", "10.0.0.1:4803", true),
            ("10.0.0.1:4803", "10.0.0.2:4803", false),
        ] {
            assert_eq!(covers(local.parse().unwrap(), address.parse().unwrap()), expected, "{local} {address}");
        }
    }

    #[tokio::test]
    async fn known_addresses_survive_resolver_failures() {
        // The members are 10.0.0.1, n2.example:9 and 10.0.0.3.
        let config = node_config_for("n1", "").unwrap();
        let (n2, n3) = (MemberId::from_name("n2"), MemberId::from_name("n3"));
        let mut resolver = PeerResolver::default();
        assert_eq!(resolver.resolve(&config).await, Some(RETRY_INTERVAL), "n2.example does not exist");
        assert_eq!(resolver.all(), [(n3, "10.0.0.3:4803".parse().unwrap())].into());
        let found: SocketAddr = "10.0.0.2:9".parse().unwrap();
        resolver.known.insert(n2, (config.peers[&n2].clone(), found));
        assert_eq!(resolver.resolve(&config).await, Some(REFRESH_INTERVAL));
        assert_eq!(resolver.all()[&n2], found);
        // The next process starts with it.
        let dir = tempfile::tempdir().unwrap();
        resolver.file = dir.path().join("endpoints");
        resolver.remember().await;
        let mut next = PeerResolver::in_dir(dir.path());
        assert!(next.recall(&config) && next.all() == resolver.all());
        assert!(!PeerResolver::default().recall(&config), "n2.example is unknown");
        // An address found for another name does not count.
        resolver.known.insert(n2, ("elsewhere.example:9".parse().unwrap(), found));
        resolver.resolve(&config).await;
        assert_eq!(resolver.all().get(&n2), None);
    }
}
