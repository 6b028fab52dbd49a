//! The node-local files `boot.toml` and `agent.toml`, resolved together with the command line's options.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent_core::{OwnKeys, Service};
use config_documents::recipes::system;
use config_documents::schema::agent::{self, Agent, Existing};
use config_documents::schema::boot::Boot;
use config_documents::{Document, Files, KeyPath, LocalError, Value, load_local};
use config_plan::{Planner, templates};
use ec_daemon::proxy::ProxySetting;
use ec_wire::ServerUrl;
use ec_wire::spec::{Declarations, NodeSpec};
use repos::worktree::Ownership;

use super::services::local_service;
use ec_client::ownership::{self, OwnershipError};

/// The node-local files, by name.
pub(crate) const FILES: &[&str] = &[BOOT, AGENT];
const BOOT: &str = "boot.toml";
const AGENT: &str = "agent.toml";

#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// The files that exist.
    pub(crate) found: Vec<PathBuf>,
    pub(crate) boot: Boot,
    /// The owner of a working copy that the agent creates.
    pub(crate) ownership: Ownership,
    pub(crate) services: Vec<Arc<Service>>,
    /// `existing = "keep"`.
    pub(crate) keeps_own_files: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("{path}: owner: {reason}", path = .0.display(), reason = .1)]
    Owner(PathBuf, OwnershipError),
    #[error("no server is named, neither by --server nor by `servers` in {path}", path = .0.display())]
    NoServer(PathBuf),
    /// A file was removed while the agent runs.
    #[error("{path} has gone; if that is intended, send the agent SIGHUP", path = .0.display())]
    Removed(PathBuf),
    #[error("{0:?} is not a server such as https://n1.example:2027")]
    BadServer(String),
}

impl Config {
    pub(crate) fn template_limits(&self) -> templates::Limits {
        templates::Limits { time: self.boot.template_time, memory: self.boot.template_memory }
    }

    /// Reads both files. A missing file counts as empty.
    pub(crate) fn load(dir: &Path) -> Result<Config, ConfigError> {
        let found = FILES.iter().map(|name| dir.join(name)).filter(|path| path.exists()).collect();
        let path = dir.join(BOOT);
        let boot = load_local::<Boot>(&path)?.unwrap_or_default();
        let owner = boot.owner.as_deref().map(ownership::parse_owner).transpose();
        let ownership = ownership::ownership(owner.map_err(|reason| ConfigError::Owner(path, reason))?, boot.umask.0);
        let path = dir.join(AGENT);
        let agent = load_local::<Agent>(&path)?.unwrap_or_default();
        let written = std::fs::read(&path).ok().and_then(|data| Document::parse(AGENT, &data).ok());
        let own = |service, entry| {
            let entry = KeyPath::keys(["service"]).index(service).key("install").index(entry);
            let has = |key| written.as_ref().is_some_and(|written| written.root.get(&entry.key(key)).is_some());
            OwnKeys { mode: has("mode"), owner: has("owner") }
        };
        let service = |(at, document)| {
            Arc::new(local_service(document, used_recipe(written.as_ref(), at), |entry| own(at, entry)))
        };
        let services = agent.services.iter().enumerate().map(service).collect();
        Ok(Config { found, boot, ownership, services, keeps_own_files: agent.existing == Existing::Keep })
    }

    /// A file that `earlier` had and that is missing now. Its removal may be temporary: editors, and people,
    /// replace a file by moving it away first. Until SIGHUP confirms the removal, the old configuration stays
    /// in force.
    pub(crate) fn missing_since(&self, earlier: &Config) -> Option<PathBuf> {
        earlier.found.iter().find(|path| !self.found.contains(path)).cloned()
    }

    /// The servers to try: those of the command line, else those of `boot.toml` in `dir`.
    pub(crate) fn servers(&self, options: &[String], dir: &Path) -> Result<Vec<ServerUrl>, ConfigError> {
        let named = if options.is_empty() { &self.boot.servers } else { options };
        if named.is_empty() {
            return Err(ConfigError::NoServer(dir.join(BOOT)));
        }
        named.iter().map(|server| server.parse().map_err(|_| ConfigError::BadServer(server.clone()))).collect()
    }

    /// The proxy of the command line, else that of `boot.toml` in `dir`.
    pub(crate) fn proxy(&self, option: Option<&ProxySetting>, dir: &Path) -> Option<ProxySetting> {
        option.cloned().or_else(|| ProxySetting::of_boot(&self.boot, dir))
    }
}

/// Returns what the servers and the planner have to know of a node with these services.
pub(crate) fn declarations(services: &[Arc<Service>], is_managed: bool) -> Declarations {
    let services = services.iter().map(|service| service.declaration.clone()).collect();
    Declarations { services, systems: is_managed.then(system::names) }
}

/// Returns the key `use` of the service at this position of `agent.toml`.
fn used_recipe(written: Option<&Document>, position: usize) -> Option<&str> {
    match &written?.root.get(&KeyPath::keys(["service"]).index(position).key("use"))?.value {
        Value::String(name) => Some(name),
        _ => None,
    }
}

/// What `services.toml` of a tree declares for the machine with the node-local files in `dir`. Empty if the machine is
/// not managed, or the document has mistakes, which the agent reports.
pub fn managed_services(dir: &Path, files: &dyn Files, node: &str) -> Vec<agent::Service> {
    if !is_managed(dir) {
        return Vec::new();
    }
    let declarations = Declarations { services: Vec::new(), systems: Some(system::names()) };
    let services = Planner::new(files).map(|planner| planner.services(&NodeSpec::new(node, "", declarations)));
    services.iter().flatten().filter_map(|service| Some(service.entry.as_ref()?.service.clone())).collect()
}

pub(super) fn is_managed(dir: &Path) -> bool {
    load_local::<Boot>(&dir.join(BOOT)).ok().flatten().is_some_and(|boot| boot.managed)
}
