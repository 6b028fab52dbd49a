//! The HTTP proxy of a machine that joins.

use std::path::PathBuf;

use ec_daemon::command_line::Failure;
use ec_daemon::proxy::{self, ProxySetting};

use super::{NewNode, note};

// Not a doc comment, which would replace the help of the command.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Reach the servers through this HTTP proxy, now and as a node: http://[USER@]HOST:PORT [env: ECCFG_PROXY]
    #[arg(long, value_name = "URL", conflicts_with = "as_server")]
    proxy: Option<String>,
    /// A file whose first line is the password of the proxy
    #[arg(long, value_name = "FILE", conflicts_with = "as_server")]
    proxy_password_file: Option<PathBuf>,
}

impl Options {
    /// Sets the proxy of this process: that of the option, else of the variable, else of `boot.toml`.
    pub(crate) fn apply(&self, node: &NewNode<'_>) -> Result<(), Failure> {
        if let Some(warning) = self.proxy.as_deref().and_then(proxy::argument_warning) {
            note(warning);
        }
        let url = self.proxy.clone().or_else(|| std::env::var(proxy::VARIABLE).ok().filter(|url| !url.is_empty()));
        let named = url.map(|url| ProxySetting { url, password_file: None });
        let chosen = ProxySetting::choose(named, self.proxy_password_file.clone(), &node.config);
        if let Some(setting) = chosen.map_err(|error| Failure::of(&error))? {
            proxy::set(setting.load().map_err(|error| Failure::of(&error).usage())?);
        }
        Ok(())
    }
}

/// Writes the proxy of this process to `boot.toml`, where the agent finds it.
pub(crate) fn store(node: &NewNode<'_>) -> Result<(), Failure> {
    proxy::store_for_machine(&node.config).map_err(|error| {
        Failure::of(&error).hint("this machine is a node now; set `proxy` in boot.toml, and start eccfg-agent")
    })
}
