//! The node-local files `boot.toml` and `agent.toml`, resolved together with the command line's options.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent_core::{OwnKeys, Service};
use config_documents::schema::agent::Existing;
use config_documents::schema::boot::Boot;
use config_plan::templates;
use ec_client::node_config::{self, AGENT, BOOT, NodeConfig, NodeConfigError};
use ec_client::ownership::Permissions;
use ec_daemon::proxy::ProxySetting;
use ec_wire::ServerUrl;
use ec_wire::spec::Declarations;

use super::services::service_of;

/// The node-local files, by name.
pub(crate) const FILES: &[&str] = &[BOOT, AGENT];

#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// The files that exist.
    pub(crate) found: Vec<PathBuf>,
    pub(crate) boot: Boot,
    /// Of the working copy.
    pub(crate) permissions: Permissions,
    pub(crate) services: Vec<Arc<Service>>,
    /// `existing = "keep"`.
    pub(crate) keeps_own_files: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Local(#[from] NodeConfigError),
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
        let files = NodeConfig::load(dir)?;
        let services = (0..files.agent.services.len()).map(|position| Arc::new(service_at(&files, position))).collect();
        let keeps_own_files = files.agent.existing == Existing::Keep;
        Ok(Config { found, boot: files.boot, permissions: files.permissions, services, keeps_own_files })
    }

    /// A file that `earlier` had and that is missing now. Its removal may be temporary: editors, and people,
    /// replace a file by moving it away first. Until SIGHUP confirms the removal, the old configuration stays
    /// in effect.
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
    node_config::declarations(services.iter().map(|service| service.declaration.clone()).collect(), is_managed)
}

/// Returns the service at this position of `agent.toml`.
fn service_at(files: &NodeConfig, position: usize) -> Service {
    let own = |entry| OwnKeys {
        mode: files.has_install_key(position, entry, "mode"),
        owner: files.has_install_key(position, entry, "owner"),
    };
    service_of(&files.agent.services[position], files.declaration(position), files.used_recipe(position), own)
}
