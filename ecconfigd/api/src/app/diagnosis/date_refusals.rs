//! Notices the nodes whose clocks differ so much from this server's that TLS fails.
//!
//! Such a node cannot say what its clock shows. But its attempts to connect fail in a way of their own: it refuses this
//! server's valid certificate for its dates, or presents one that is not valid yet.
//!
//! A failed handshake proves no identity. So it counts only if it comes from the address of a node, and it causes
//! nothing but a finding.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::NodeRecord;
use ecconfigd_replica::error::Result;
use jiff::Timestamp;
use rustls::{AlertDescription, CertificateError};

use super::conditions::{OF_AGENT, Stored};
use crate::app::App;
use crate::app::diagnosis::findings::Survey;

/// Agents try again after eight seconds at most, and servers sooner.
pub(super) const REMEMBERED: Duration = Duration::from_secs(20);
/// As many as a large cluster has nodes. Further addresses are ignored until some are forgotten.
const MAX_ADDRESSES: usize = 10_000;

/// Whether an address tells which node has failed to connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    OwnAddress,
    /// Several nodes have it, as behind NAT.
    SharedAddress,
}

/// Takes the error of a failed handshake with `remote`.
pub(crate) fn note(app: &App, remote: IpAddr, error: &io::Error) {
    let is_about_clocks = match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        // TLS has this one alert for both dates.
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => has_valid_certificate(app),
        // An expired certificate is no evidence: its node may have been off.
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        )) => true,
        _ => false,
    };
    if !is_about_clocks {
        return;
    }
    let mut survey = locked(&app.findings.survey);
    if survey.date_refusals.len() < MAX_ADDRESSES {
        survey.date_refusals.insert(remote.to_canonical(), Instant::now());
    }
}

/// Returns the nodes from whose addresses such handshakes have come lately. Blocks.
pub(super) fn nodes(core: &Core, survey: &Survey) -> Result<BTreeMap<String, Source>> {
    if survey.date_refusals.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut by_address: BTreeMap<IpAddr, Vec<String>> = BTreeMap::new();
    for node in core.nodes().all() {
        for address in addresses_of(core, &node)? {
            if survey.date_refusals.contains_key(&address) {
                by_address.entry(address).or_default().push(node.name.to_string());
            }
        }
    }
    let mut sources = BTreeMap::new();
    for names in by_address.into_values() {
        let source = if names.len() == 1 { Source::OwnAddress } else { Source::SharedAddress };
        sources.extend(names.into_iter().map(|name| (name, source)));
    }
    Ok(sources)
}

fn has_valid_certificate(app: &App) -> bool {
    let identity = app.identity.current();
    (identity.peer().not_before..identity.peer().not_after).contains(&Timestamp::now())
}

/// Returns the addresses of a node's server, of its entry in `cluster.toml`, and of its agent's reports. Blocks.
fn addresses_of(core: &Core, node: &NodeRecord) -> Result<BTreeSet<IpAddr>> {
    let of_server = node.address.as_ref().and_then(|address| address.parse::<SocketAddr>().ok());
    let of_entry = core.nodes().last_address(&node.name)?.and_then(|entry| entry.address.parse::<IpAddr>().ok());
    let of_agent = Stored::read(core, &node.name, OF_AGENT)?.and_then(|stored| stored.address());
    let all = [of_server.map(|address| address.ip()), of_entry, of_agent];
    Ok(all.into_iter().flatten().map(|address| address.to_canonical()).collect())
}
