//! The keys that a new node gets in `agent.toml` and `boot.toml`. All other lines of these files stay.
//!
//! They are written before the machine has an identity. So no agent can run without `existing`, and an invalid file
//! does not cost the token.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use config_documents::load_local;
use config_documents::schema::boot::Boot;
use ec_daemon::command_line::Failure;
use ec_daemon::os::toml_keys::{Value, with_keys};
use ec_daemon::os::{files, node_files};
use ec_wire::ServerUrl;

use super::{NewNode, note};

/// Dropping it restores the former files, unless it was kept.
#[must_use]
pub(crate) struct Settings {
    replaced: Vec<FormerFile>,
}

struct FormerFile {
    path: PathBuf,
    /// `None` if the file did not exist.
    text: Option<String>,
    mode: u32,
}

impl Settings {
    pub(crate) fn write(node: &NewNode<'_>, servers: &[ServerUrl]) -> Result<Self, Failure> {
        let boot = node.config.join(node_files::BOOT);
        check_boot(&boot, &node.name)?;
        files::create_dirs(&node.config, 0o755).map_err(|error| Failure::of(&error))?;
        let existing = if node.replaces_own_files { "replace" } else { "keep" };
        let servers: Value = servers.iter().map(ServerUrl::as_str).collect();
        let mut settings = Self { replaced: Vec::new() };
        settings.set(&node.config.join("agent.toml"), &[("existing", Some(existing.into()))])?;
        settings.set(&boot, &[("servers", Some(servers)), ("managed", Some(true.into()))])?;
        Ok(settings)
    }

    pub(crate) fn keep(mut self) {
        self.replaced.clear();
    }

    fn set(&mut self, path: &Path, keys: &[(&str, Option<Value>)]) -> Result<(), Failure> {
        let former =
            FormerFile::read(path).map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
        let text = with_keys(former.text.as_deref().unwrap_or_default(), keys)
            .map_err(|error| Failure::new(format!("{} is invalid: {error}", path.display())))?;
        files::write_atomic(&former.path, text.as_bytes(), former.mode).map_err(|error| Failure::of(&error))?;
        self.replaced.push(former);
        Ok(())
    }
}

impl Drop for Settings {
    fn drop(&mut self) {
        for former in self.replaced.iter().rev() {
            let restored = match &former.text {
                Some(text) => files::write_atomic(&former.path, text.as_bytes(), former.mode),
                None => files::remove(&former.path),
            };
            if let Err(error) = restored {
                note(&Failure::of(&error).message);
            }
        }
    }
}

impl FormerFile {
    /// Follows a link, so that it stays a link.
    fn read(path: &Path) -> std::io::Result<Self> {
        if !path.try_exists()? {
            return Ok(Self { path: path.to_owned(), text: None, mode: 0o644 });
        }
        let mode = path.metadata()?.permissions().mode() & 0o777;
        Ok(Self { path: path.canonicalize()?, text: Some(files::read_text(path)?), mode })
    }
}

/// Refuses a file with which the agent would not start.
fn check_boot(path: &Path, node: &str) -> Result<(), Failure> {
    let boot = load_local::<Boot>(path).map_err(|error| Failure::of(&error))?.unwrap_or_default();
    match boot.node.filter(|named| named != node) {
        Some(named) if node.is_empty() => {
            Err(Failure::new(format!("{} names the node {named}", path.display())).hint("remove that line"))
        }
        Some(named) => Err(Failure::new(format!("{} names the node {named}, not {node}", path.display()))
            .hint(format!("remove that line, or add --node {named}"))),
        None => Ok(()),
    }
}
