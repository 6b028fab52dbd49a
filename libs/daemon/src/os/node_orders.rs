//! What the agent has decided for the other programs of its machine: small files in `orders/NODE/` of the directory of
//! node-local files.
//!
//! They are files because an order has to hold after a reboot, before the agent runs.

use std::path::{Path, PathBuf};

use super::files::{self, FileError};

/// One such file. It has a line of text while the order holds.
#[derive(Debug, Clone, Default)]
pub struct Order(PathBuf);

impl Order {
    /// Why the node must own no virtual address. DuraVIP removes it when an operator undrains the node.
    pub fn hold(config: &Path, node: &str) -> Self {
        Self(config.join("orders").join(node).join("hold"))
    }

    /// Why the node should own only those virtual addresses that no other node can serve.
    pub fn give_way(config: &Path, node: &str) -> Self {
        Self(config.join("orders").join(node).join("give-way"))
    }

    /// The address at which a program serves its metrics.
    pub fn metrics(config: &Path, node: &str, program: &str) -> Self {
        Self(config.join("orders").join(node).join(format!("metrics-{program}")))
    }

    pub fn get(&self) -> Option<String> {
        std::fs::read_to_string(&self.0).ok().map(|text| text.trim_end().to_owned())
    }

    /// Writes only what differs. Blocks.
    pub fn set(&self, text: Option<&str>) -> Result<(), FileError> {
        if self.get().as_deref() == text {
            return Ok(());
        }
        let Some(text) = text else { return files::remove(&self.0) };
        files::create_dirs(self.0.parent().unwrap_or(Path::new("/")), 0o755)?;
        files::write_atomic(&self.0, format!("{text}\n").as_bytes(), 0o644)
    }
}
