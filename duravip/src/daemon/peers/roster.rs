//! The names and addresses of the members, on disk. A voter stays one after it is deleted from the configuration, until
//! a majority has agreed. The next process has to name such a voter, and to ask whether it is alive.
//!
//! ```text
//! members: JSON object of names and their last addresses, {"n1":"10.0.0.11:4803","n2":null}
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use duravip_core::MemberId;
use ec_daemon::os::files;
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use tokio::sync::watch;

use crate::daemon::node_config::NodeConfig;

/// Limit of the file: 64 members with the longest names have a quarter of this.
const FILE_BYTES: u64 = 64 << 10;

/// The members of all configurations since the start, and the voters of that time. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Roster {
    file: PathBuf,
    members: Arc<Mutex<BTreeMap<String, Option<SocketAddr>>>>,
}

impl Roster {
    /// Reads what earlier processes knew of these voters. Without the file, they are known by their ids.
    pub fn open(dir: &Path, voters: &BTreeSet<MemberId>) -> Self {
        let file = dir.join("members");
        let bytes = files::read_limited(&file, FILE_BYTES).ok().flatten().unwrap_or_default();
        let mut members: BTreeMap<String, _> = serde_json::from_slice(&bytes).unwrap_or_default();
        members.retain(|name, _| voters.contains(&MemberId::from_name(name)));
        Self { file, members: Arc::new(Mutex::new(members)) }
    }

    pub fn name(&self, member: MemberId) -> String {
        let members = locked(&self.members);
        let name = members.keys().find(|name| MemberId::from_name(name) == member);
        name.cloned().unwrap_or_else(|| member.to_string())
    }

    /// The names in alphabetical order.
    pub fn names(&self, members: impl IntoIterator<Item = MemberId>) -> Vec<String> {
        let names: BTreeSet<String> = members.into_iter().map(|member| self.name(member)).collect();
        names.into_iter().collect()
    }

    pub fn endpoints(&self) -> BTreeMap<MemberId, SocketAddr> {
        let members = locked(&self.members);
        members.iter().filter_map(|(name, endpoint)| Some((MemberId::from_name(name), (*endpoint)?))).collect()
    }

    /// Adds the members of each configuration, until the daemon ends.
    pub async fn follow(
        self,
        mut config: watch::Receiver<Arc<NodeConfig>>,
        mut endpoints: watch::Receiver<BTreeMap<MemberId, SocketAddr>>,
    ) {
        let mut saved = BTreeMap::new();
        loop {
            let (names, resolved) = (config.borrow_and_update().names.clone(), endpoints.borrow_and_update().clone());
            let members = self.add(names, &resolved);
            if members != saved {
                let text = serde_json::to_vec(&members).expect("names and addresses are valid JSON");
                match tokio::task::block_in_place(|| files::write_atomic(&self.file, &text, 0o600)) {
                    Ok(()) => saved = members,
                    Err(error) => tracing::warn!(error = %Chain(&error), "the members' names are not saved"),
                }
            }
            tokio::select! {
                Ok(()) = config.changed() => {}
                Ok(()) = endpoints.changed() => {}
                else => return,
            }
        }
    }

    /// Returns all members.
    fn add(
        &self,
        names: BTreeMap<MemberId, String>,
        resolved: &BTreeMap<MemberId, SocketAddr>,
    ) -> BTreeMap<String, Option<SocketAddr>> {
        let mut members = locked(&self.members);
        for (member, name) in names {
            let endpoint = members.entry(name).or_default();
            *endpoint = resolved.get(&member).copied().or(*endpoint);
        }
        members.clone()
    }
}
