//! Whether a node's `address` in `cluster.toml` counts for its certificate: only if it was set with `control`.
//!
//! Each commit puts that on record. An address of an old release has no record. It is judged by the history,
//! with the permissions that its author has today: otherwise an upgrade would take the addresses out of all
//! certificates.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Mutex;

use ec_wire::sync::locked;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{Author, Head, NodeName, RepoName};
use ecconfigd_replica::error::Error;
use ecconfigd_replica::node_addresses::{self, Addresses, FILE};
use repos::Oid;

use super::App;
use crate::accounts::{Action, author_of};
use crate::problem::ApiError;

/// All nodes ask after a commit to `global`, and the document is read once for them.
#[derive(Default)]
pub(super) struct Cache(Mutex<Known>);

#[derive(Default)]
struct Known {
    head: Option<Head>,
    addresses: Addresses,
    /// What accounts without `control` have ever set. `None` until an address without a record needs it.
    uncontrolled: Option<BTreeSet<(NodeName, String)>>,
}

impl App {
    /// The address of a node in `cluster.toml`, if it counts. `unnamed` is the result for a node without an entry.
    pub async fn certified_address(
        &self,
        node: &NodeName,
        unnamed: Option<IpAddr>,
    ) -> Result<Option<String>, ApiError> {
        let (core, cache, node) = (self.core.clone(), self.certified_addresses.clone(), node.clone());
        self.blocking(move || {
            let mut known = locked(&cache.0);
            known.refresh(&core)?;
            match known.addresses.get(&node).cloned() {
                None => Ok(unnamed.map(|address| address.to_string())),
                Some(Some(address)) if known.counts(&core, &node, &address)? => Ok(Some(address)),
                Some(_) => Ok(None),
            }
        })
        .await
    }

    /// The nodes that `cluster.toml` names, with their addresses, whoever has set those.
    pub(super) async fn named_addresses(&self) -> Result<Addresses, ApiError> {
        let (core, cache) = (self.core.clone(), self.certified_addresses.clone());
        self.blocking(move || {
            let mut known = locked(&cache.0);
            known.refresh(&core)?;
            Ok(known.addresses.clone())
        })
        .await
    }
}

impl Known {
    fn refresh(&mut self, core: &Core) -> Result<(), ApiError> {
        let global = RepoName::global();
        let head = core.repos().head(&global)?;
        if self.head == Some(head) {
            return Ok(());
        }
        // An unreadable document must not keep certificates from being renewed.
        self.addresses = node_addresses::at(&core.repos().store(&global)?.reader()?, head.commit).unwrap_or_default();
        self.head = Some(head);
        Ok(())
    }

    fn counts(&mut self, core: &Core, node: &NodeName, address: &str) -> Result<bool, ApiError> {
        if let Some(record) = core.nodes().last_address(node)? {
            return Ok(record.with_control && record.address == address);
        }
        let uncontrolled = match &mut self.uncontrolled {
            Some(known) => known,
            unknown => unknown.insert(set_without_control(core)?),
        };
        Ok(!uncontrolled.contains(&(node.clone(), address.to_owned())))
    }
}

/// The addresses in the history whose authors lack `control` today. Blocks.
fn set_without_control(core: &Core) -> Result<BTreeSet<(NodeName, String)>, ApiError> {
    let global = RepoName::global();
    let newest = core.repos().head(&global)?.revision;
    let reader = core.repos().store(&global)?.reader()?;
    let trusted = authors_with_control(core)?;
    let mut found = BTreeSet::new();
    let mut before = Oid::NULL;
    for revision in 1..=newest {
        let record = match core.repos().revision_record(&global, revision) {
            // A restore may have left a gap.
            Err(Error::NotFound { .. }) => continue,
            record => record?,
        };
        if !trusted.contains(&record.author) {
            found.extend(node_addresses::set_between(&reader, before, record.commit).unwrap_or_default());
        }
        before = record.commit;
    }
    Ok(found)
}

/// As the records of revisions name them.
fn authors_with_control(core: &Core) -> Result<BTreeSet<String>, ApiError> {
    let cluster = core.cluster();
    let mut authors = BTreeSet::from([Author::of_cluster(&cluster).to_string()]);
    for user in core.accounts().users()? {
        let permissions = core.accounts().permissions(&user.name, None)?;
        if permissions
            .is_some_and(|permissions| permissions.allow(Action::Control(&RepoName::global(), FILE.as_bytes())))
        {
            authors.insert(author_of(&user, &cluster).to_string());
        }
    }
    Ok(authors)
}
