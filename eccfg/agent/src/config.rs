//! The node-local files `boot.toml` and `agent.toml`, resolved together with the command line's options.

use std::path::{Path, PathBuf};

use cluster_api::ServerUrl;
use cluster_documents::recipes::system;
use cluster_documents::schema::agent::{Agent, Service};
use cluster_documents::schema::boot::Boot;
use cluster_documents::{Document, Files, KeyPath, LocalError, load_local};
use cluster_plan::services::Catalog;
use cluster_plan::templates;
use repos::worktree::Ownership;

use super::install::OwnKeys;
use super::services::Services;
use eccfg_base::ownership::{self, OwnershipError};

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
    pub(crate) services: Services,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Local(#[from] LocalError),
    /// All patterns together exceed what a matcher can hold.
    #[error("{path}: the patterns of the services are too many", path = .0.display())]
    Patterns(PathBuf, #[source] globset::Error),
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
        let services = Services::from_document(&agent, own).map_err(|cause| ConfigError::Patterns(path, cause))?;
        Ok(Config { found, boot, ownership, services })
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
}

/// What `services.toml` of a tree declares for the machine with the node-local files in `dir`. Empty if the machine is
/// not managed, or the document has mistakes, which the agent reports.
pub fn managed_services(dir: &Path, files: &dyn Files, node: &str) -> Vec<Service> {
    if !is_managed(dir) {
        return Vec::new();
    }
    let declared = Catalog::new(files).services(node, &system::names()).unwrap_or_default();
    declared.entries.values().map(|entry| entry.service.clone()).collect()
}

pub(super) fn is_managed(dir: &Path) -> bool {
    load_local::<Boot>(&dir.join(BOOT)).ok().flatten().is_some_and(|boot| boot.managed)
}
