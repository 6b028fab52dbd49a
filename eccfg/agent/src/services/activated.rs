//! The services that the agent has activated on this node: `services.json` in its data directory.
//!
//! A service of which this is the first installation is started, one that an operator has stopped since is
//! not. This is a file beside the agent's record because earlier agents refuse a record with unknown fields.
//! Without it a stopped service may be started once.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cluster_api::error::Chain;

#[derive(Debug)]
pub(crate) struct ActivatedServices {
    path: PathBuf,
    names: BTreeSet<String>,
}

impl ActivatedServices {
    /// Reads the file in `data`. If there is none, `running` are the services that an agent without this file
    /// has activated.
    pub(crate) fn open(data: &Path, running: impl IntoIterator<Item = String>) -> ActivatedServices {
        let path = data.join("services.json");
        let stored = std::fs::read(&path).ok().and_then(|text| serde_json::from_slice::<BTreeSet<String>>(&text).ok());
        match stored {
            Some(names) => ActivatedServices { path, names },
            None => {
                let mut activated = ActivatedServices { path, names: BTreeSet::new() };
                activated.add(running);
                activated
            }
        }
    }

    pub(crate) fn contains(&self, service: &str) -> bool {
        self.names.contains(service)
    }

    pub(crate) fn add(&mut self, services: impl IntoIterator<Item = String>) {
        let before = self.names.len();
        self.names.extend(services);
        if self.names.len() == before {
            return;
        }
        let text = serde_json::to_vec(&self.names).expect("a set of strings is valid JSON");
        if let Err(error) = cluster_daemon::os::files::write_atomic(&self.path, &text, 0o600) {
            tracing::warn!(error = %Chain(&error), "a service that is stopped later may be started by an update");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn known_services_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let mut activated = ActivatedServices::open(dir.path(), ["old".to_owned()]);
        activated.add(["new".to_owned()]);
        let activated = ActivatedServices::open(dir.path(), ["later".to_owned()]);
        assert!(activated.contains("old") && activated.contains("new") && !activated.contains("later"));
    }
}
