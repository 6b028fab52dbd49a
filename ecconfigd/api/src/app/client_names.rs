//! The host names and addresses in the certificate of a node without a server.
//!
//! git, curl and browsers know nothing about roles: they take any certificate of the CA with a server's name for that
//! server. So a client gets only names that are on record for it, and none at which a server may be reached. Every
//! renewal decides this anew, because a name may have gone to a server since.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use config_documents::schema::values::HostPort;
use ec_daemon::identity::{NodeCert, canonical_name};
use ec_wire::NodeRole;
use ecconfigd_replica::entry::{NodeKind, NodeName, NodeRecord, RepoName};

use super::App;
use crate::problem::{ApiError, Code};

/// The names that a node may give for its certificate.
pub(super) const MAX_NAMES: usize = 16;

/// Names that a client cannot get, each with the reason.
type Reserved = BTreeMap<String, String>;

impl App {
    /// The contents of a client's next certificate.
    pub(crate) async fn client_certificate(&self, record: &NodeRecord) -> Result<NodeCert, ApiError> {
        let given = self.core.nodes().enrolment(&record.name)?.map(|enrolment| enrolment.names).unwrap_or_default();
        self.certificate_with(&record.name, &record.subcluster, given, None).await
    }

    /// The same with the names given at enrolment. A node that enrols `from` an address is about to get that one in
    /// `cluster.toml`, unless it has an entry.
    pub(super) async fn certificate_with(
        &self,
        node: &NodeName,
        subcluster: &RepoName,
        mut names: Vec<String>,
        from: Option<IpAddr>,
    ) -> Result<NodeCert, ApiError> {
        names.extend(self.certified_address(node, from).await?.and_then(|address| canonical_name(&address).ok()));
        let reserved = self.reserved_among(node, &names).await?;
        let mut certificate = NodeCert::new(node.as_str(), subcluster.as_str(), NodeRole::Client);
        certificate.names.extend(names.into_iter().filter(|name| !reserved.contains_key(name)));
        Ok(certificate)
    }

    /// Validates the name of a node that enrols and the further names that it gives. Returns those for the record.
    pub(super) async fn check_given_names(&self, node: &NodeName, given: &[String]) -> Result<Vec<String>, ApiError> {
        let invalid = |message: String| ApiError::new(Code::Invalid, message).hint("the token is still good");
        if given.len() > MAX_NAMES {
            return Err(invalid(format!("a certificate can have at most {MAX_NAMES} further names")));
        }
        let names: Result<BTreeSet<String>, _> = given.iter().map(|name| canonical_name(name)).collect();
        let included = NodeCert::new(node.as_str(), "", NodeRole::Client).names;
        let names = names.map_err(|error| invalid(error.to_string()))?;
        let names: Vec<String> = names.into_iter().filter(|name| !included.contains(name)).collect();

        // The node's own name is in its certificate, too.
        let is_new = self.core.nodes().get(node).is_err();
        let claimed: Vec<String> = names.iter().cloned().chain(is_new.then(|| node.to_string())).collect();
        let mut reserved = self.claimed_by_others(node, &names).await?;
        reserved.extend(self.reserved_among(node, &claimed).await?);
        match reserved.pop_first() {
            Some((name, why)) => Err(invalid(format!("the certificate of {node} cannot have the name {name}: {why}"))),
            None => Ok(names),
        }
    }

    /// Those of the names that are virtual addresses, belong to servers, or are the names of other nodes.
    async fn reserved_among(&self, node: &NodeName, names: &[String]) -> Result<Reserved, ApiError> {
        let mut reserved = Reserved::new();
        if names.is_empty() {
            return Ok(reserved);
        }
        let mut reserve = |taken: &str, why: &dyn Fn() -> String| {
            if names.iter().any(|name| name == taken) {
                reserved.insert(taken.to_owned(), why());
            }
        };
        for address in self.virtual_among(names).await? {
            reserve(&address, &|| "it is a virtual address".to_owned());
        }
        for url in &self.console_addresses {
            let address = url.trim_start_matches("https://").trim_end_matches('/');
            reserve(&host(address), &|| "the console is reached there".to_owned());
        }
        for name in self.console_certificate.names() {
            reserve(&name, &|| "the console is reached there".to_owned());
        }
        for other in self.core.nodes().all().iter().filter(|other| other.name != *node) {
            reserve(other.name.as_str(), &|| "it is the name of another node".to_owned());
            if other.kind == NodeKind::Server {
                for name in self.names_of_server(other).await? {
                    reserve(&host(&name), &|| format!("it belongs to the server {}", other.name));
                }
            }
        }
        Ok(reserved)
    }

    async fn names_of_server(&self, server: &NodeRecord) -> Result<Vec<String>, ApiError> {
        let mut names = self.core.nodes().server_names(&server.name)?;
        names.extend(server.address.clone());
        names.extend(self.certified_address(&server.name, None).await?);
        if server.name == *self.node_name() {
            names.extend(self.identity.current().names());
        }
        Ok(names)
    }

    /// Those of the names that other nodes have given, or have in `cluster.toml`. The first claim holds.
    async fn claimed_by_others(&self, node: &NodeName, names: &[String]) -> Result<Reserved, ApiError> {
        if names.is_empty() {
            return Ok(Reserved::new());
        }
        let mut claims = Vec::new();
        for (other, address) in self.named_addresses().await? {
            claims.extend(address.map(|address| (host(&address), other.clone())));
            claims.push((other.to_string(), other));
        }
        let core = self.core.clone();
        let claims = self.blocking(move || {
            for other in core.nodes().all() {
                let given = core.nodes().enrolment(&other.name)?.into_iter().flat_map(|enrolment| enrolment.names);
                claims.extend(given.map(|name| (name, other.name.clone())));
            }
            Ok(claims)
        });
        let claims = claims.await?.into_iter().filter(|(name, other)| other != node && names.contains(name));
        Ok(claims.map(|(name, other)| (name, format!("it belongs to the node {other}"))).collect())
    }
}

/// The host of `host:port` or of `host`, in its one spelling.
pub(super) fn host(address: &str) -> String {
    let host = address.parse::<HostPort>().map(|address| address.host.to_string());
    let host = host.unwrap_or_else(|_| address.trim_matches(['[', ']']).to_owned());
    canonical_name(&host).unwrap_or(host)
}
