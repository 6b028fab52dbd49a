//! The node-local files `boot.toml` and `agent.toml`, and the services that a node has by them.

use std::path::{Path, PathBuf};

use config_documents::recipes::system;
use config_documents::schema::agent::{Agent, Service};
use config_documents::schema::boot::Boot;
use config_documents::{Document, Files, KeyPath, LocalError, Value, load_local};
use config_plan::Planner;
use ec_wire::spec::{Declarations, DeclaredBy, DeclaredService, NodeSpec};

use crate::ownership::{self, OwnershipError, Permissions};

pub const BOOT: &str = "boot.toml";
pub const AGENT: &str = "agent.toml";

/// Both files. A missing one counts as empty.
#[derive(Debug)]
pub struct NodeConfig {
    pub boot: Boot,
    /// Of the agent's working copy.
    pub permissions: Permissions,
    pub agent: Agent,
    /// `agent.toml` without what recipes and defaults add.
    written: Option<Document>,
}

#[derive(Debug, thiserror::Error)]
pub enum NodeConfigError {
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("{path}: owner: {reason}", path = .0.display(), reason = .1)]
    Owner(PathBuf, OwnershipError),
}

impl NodeConfig {
    pub fn load(dir: &Path) -> Result<NodeConfig, NodeConfigError> {
        let path = dir.join(BOOT);
        let boot = load_local::<Boot>(&path)?.unwrap_or_default();
        let owner = boot.owner.as_deref().map(ownership::parse_owner).transpose();
        let owner = owner.map_err(|reason| NodeConfigError::Owner(path, reason))?;
        let permissions = Permissions { owner, umask: boot.umask.map(|umask| umask.0) };
        let path = dir.join(AGENT);
        let agent = load_local::<Agent>(&path)?.unwrap_or_default();
        let written = std::fs::read(&path).ok().and_then(|data| Document::parse(AGENT, &data).ok());
        Ok(NodeConfig { boot, permissions, agent, written })
    }

    /// Returns what the servers and the planner have to know of the node.
    pub fn declarations(&self) -> Declarations {
        let services = (0..self.agent.services.len()).map(|position| self.declaration(position)).collect();
        declarations(services, self.boot.managed)
    }

    /// Returns the declaration of the service at this position of `agent.toml`.
    pub fn declaration(&self, position: usize) -> DeclaredService {
        let service = &self.agent.services[position];
        let entries = 0..service.install.len();
        let explicit_modes: Vec<bool> = entries.map(|entry| self.has_install_key(position, entry, "mode")).collect();
        config_plan::declare(service, DeclaredBy::Machine, &explicit_modes)
    }

    /// Whether `agent.toml` itself sets a key in an entry of `install`, for the service at this position.
    pub fn has_install_key(&self, position: usize, entry: usize, key: &str) -> bool {
        let path = KeyPath::keys(["service"]).index(position).key("install").index(entry).key(key);
        self.written.as_ref().is_some_and(|written| written.root.get(&path).is_some())
    }

    /// Returns the key `use` of the service at this position of `agent.toml`.
    pub fn used_recipe(&self, position: usize) -> Option<&str> {
        match &self.written.as_ref()?.root.get(&KeyPath::keys(["service"]).index(position).key("use"))?.value {
            Value::String(name) => Some(name),
            _ => None,
        }
    }
}

/// Returns what the servers and the planner have to know of a node with these services.
pub fn declarations(services: Vec<DeclaredService>, is_managed: bool) -> Declarations {
    Declarations { services, systems: is_managed.then(system::names) }
}

/// What `services.toml` of a tree declares for the machine with the node-local files in `dir`. Empty if the machine is
/// not managed, or the document has mistakes, which the agent reports.
pub fn managed_services(dir: &Path, files: &dyn Files, node: &str) -> Vec<Service> {
    if !is_managed(dir) {
        return Vec::new();
    }
    let spec = NodeSpec::new(node, "", declarations(Vec::new(), true));
    let services = Planner::new(files).map(|planner| planner.services(&spec));
    services.iter().flatten().filter_map(|service| Some(service.entry.as_ref()?.service.clone())).collect()
}

/// Whether `boot.toml` in `dir` lets the repository declare services.
pub fn is_managed(dir: &Path) -> bool {
    load_local::<Boot>(&dir.join(BOOT)).ok().flatten().is_some_and(|boot| boot.managed)
}
