//! The files of `sources`. They have to be in place before the packages, and those before the plan of all other files.
//! So the installer does not write them.
//!
//! Invariant: between updates, the machine has the sources of its accepted services, and of those that it has kept.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cluster_api::error::Chain;
use cluster_daemon::os::files::{self, FileError};
use eccfg_agent_core::NodePlan;
use sha2::{Digest as _, Sha256};

use super::Managed;
use super::state::Source;
use crate::install::{OwnKeys, Target, wanted_files};
use crate::os::{self, Obstacle};
use crate::services::Service;

/// In the data directory: the files that sources have displaced, and edits of sources.
const FORMER: &str = "former-sources";

/// An obstacle, with the service that has met it.
pub(super) type Blamed = (String, Obstacle);

impl Managed {
    /// Gives the machine the sources that these services have in a plan. Returns the services whose sources have changed.
    pub(super) async fn place_sources(
        &self,
        services: &[Service],
        plan: &NodePlan,
    ) -> Result<BTreeSet<String>, Blamed> {
        let mut wanted: BTreeMap<String, (&String, Vec<u8>)> = BTreeMap::new();
        for service in services.iter().filter(|service| service.prerequisites.sources.is_some()) {
            let files =
                self.render_sources(service, plan).await.map_err(|obstacle| (service.name.clone(), obstacle))?;
            wanted.extend(files.into_iter().map(|(path, data)| (path, (&service.name, data))));
        }
        let blame =
            |service: &str, error: FileError| (service.to_owned(), Obstacle::Temporary(Chain(&error).to_string()));
        for (path, source) in self.state.get().sources {
            if !wanted.contains_key(&path) && !self.is_kept(&source.service, services) {
                self.remove_source(&path, &source).map_err(|error| blame(&source.service, error))?;
            }
        }
        let mut changed = BTreeSet::new();
        for (path, (service, data)) in wanted {
            if self.write_source(&path, service, &data).map_err(|error| blame(service, error))? {
                changed.insert(service.clone());
            }
        }
        Ok(changed)
    }

    async fn render_sources(&self, service: &Service, plan: &NodePlan) -> Result<BTreeMap<String, Vec<u8>>, Obstacle> {
        let target = |install| Target { service: service.name.clone(), install, own: OwnKeys::default() };
        let targets: Vec<Target> = service.prerequisites.source_places().into_iter().map(target).collect();
        let tree = self.tree.clone();
        let heads = plan.of(&service.name).clone();
        os::perform(move || {
            let files = tree.files_at(&heads).map_err(|error| Obstacle::Temporary(error.explain()))?;
            let wanted = wanted_files(&files, &tree.node, Some(&tree.subcluster_at(&heads, &files)), &targets)
                .map_err(|error| Obstacle::refused(Chain(&error).to_string()))?;
            if let Some(file) = wanted.values().find(|file| file.is_link() || !file.secrets.is_empty()) {
                return Err(Obstacle::refused(format!("{}: a source can be no link, and have no secret", file.layer)));
            }
            Ok(wanted.into_iter().map(|(path, file)| (path, file.data)).collect())
        })
        .await
    }

    /// Returns false if the file is as the agent has left it, or was edited since.
    fn write_source(&self, path: &str, service: &str, data: &[u8]) -> Result<bool, FileError> {
        let source = Source { service: service.to_owned(), sha256: digest(data) };
        let known = self.state.get().sources.remove(path);
        let present = std::fs::read(path).ok();
        let is_due = present.is_none() || known.as_ref().is_none_or(|known| known.sha256 != source.sha256);
        if is_due {
            match &known {
                Some(known) => self.save_edit(path, known)?,
                None => present.iter().try_for_each(|former| write(&self.former(path), former, 0o600))?,
            }
            // A crash before the record must not make our own file count as a former one.
            self.state.change(|state| {
                state.sources.entry(path.to_owned()).or_insert(Source { sha256: String::new(), ..source.clone() });
            });
            write(Path::new(path), data, 0o644)?;
        }
        self.state.change(|state| drop(state.sources.insert(path.to_owned(), source)));
        Ok(is_due)
    }

    fn remove_source(&self, path: &str, source: &Source) -> Result<(), FileError> {
        self.save_edit(path, source)?;
        match std::fs::read(self.former(path)) {
            Ok(former) => write(Path::new(path), &former, 0o644)?,
            Err(_) => remove(Path::new(path))?,
        }
        self.state.change(|state| drop(state.sources.remove(path)));
        remove(&self.former(path))
    }

    fn save_edit(&self, path: &str, known: &Source) -> Result<(), FileError> {
        match std::fs::read(path) {
            Ok(present) if digest(&present) != known.sha256 => {
                write(&self.former(&format!("{path}.edited")), &present, 0o600)
            }
            _ => Ok(()),
        }
    }

    fn former(&self, path: &str) -> PathBuf {
        self.data.join(FORMER).join(path.trim_start_matches('/'))
    }
}

fn write(path: &Path, data: &[u8], mode: u32) -> Result<(), FileError> {
    files::create_dirs(path.parent().unwrap_or(Path::new("/")), 0o755)?;
    files::write_atomic(path, data, mode)
}

/// Its directory may be missing, too.
fn remove(path: &Path) -> Result<(), FileError> {
    if path.exists() { files::remove(path) } else { Ok(()) }
}

fn digest(data: &[u8]) -> String {
    hex::encode(Sha256::digest(data))
}
