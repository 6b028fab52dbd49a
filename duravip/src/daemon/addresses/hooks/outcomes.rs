//! How each required `acquired` has last ended, on disk for the next process.
//!
//! ```text
//! outcomes: [[["hooks.NAME", "ADDRESS"], duravip_core::Outcome], …] in JSON, replaced atomically
//! ```
//! Without the file, an address may rest on another member while a provider's API is down. Nothing else depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use duravip_core::{Binding, BindingKey, HookConfig, Outcome};
use ec_daemon::os::files;
use ec_wire::error::Chain;

/// 10,240 addresses take a megabyte for each table of hooks.
const LIMIT_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub struct Outcomes {
    path: PathBuf,
    pub all: BTreeMap<BindingKey, Outcome>,
    is_saved: bool,
}

impl Outcomes {
    /// Reads those of the previous process whose hooks are still configured.
    pub fn load(dir: &Path, config: &HookConfig) -> Self {
        let path = dir.join("outcomes");
        let bytes = files::read_limited(&path, LIMIT_BYTES).ok().flatten().unwrap_or_default();
        let stored: Vec<(BindingKey, Outcome)> = serde_json::from_slice(&bytes).unwrap_or_default();
        let configured: BTreeSet<BindingKey> = config.bindings.iter().map(Binding::key).collect();
        Self { path, all: stored.into_iter().filter(|(key, _)| configured.contains(key)).collect(), is_saved: true }
    }

    pub fn set(&mut self, key: &BindingKey, outcome: Outcome) {
        self.is_saved = false;
        if outcome == Outcome::default() {
            self.all.remove(key);
        } else {
            self.all.insert(key.clone(), outcome);
        }
    }

    /// Blocks. After a failure, the next call tries again.
    pub fn save_if_changed(&mut self) {
        if self.is_saved {
            return;
        }
        let bytes = serde_json::to_vec(&Vec::from_iter(&self.all)).expect("names and numbers are valid JSON");
        match files::write_atomic(&self.path, &bytes, 0o600) {
            Ok(()) => self.is_saved = true,
            Err(error) => tracing::warn!(error = %Chain(&error), "the outcomes of required hooks are not saved"),
        }
    }
}
