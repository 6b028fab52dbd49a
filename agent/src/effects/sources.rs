//! Renders and writes the files of `sources`.

use std::path::{Path, PathBuf};

use agent_core::work::prerequisites::{Obstacle, SourceFile, SourceWork};
use agent_core::{Heads, MachinePath, Service};
use ec_daemon::os::files::{self, FileError};
use ec_wire::error::Chain;
use ec_wire::spec::NodeSpec;
use sha2::{Digest as _, Sha256};

use super::Effects;
use crate::install::{source_entries, wanted_files};

/// In the data directory: the files that sources have displaced, and edits of sources.
const FORMER: &str = "former-sources";

impl Effects {
    pub(super) fn change_sources(&self, work: SourceWork) -> Result<(), Obstacle> {
        let changed = match work {
            SourceWork::SaveFormer(path) => match std::fs::read(&path) {
                Ok(former) => write(&self.former(&path), &former, 0o600),
                Err(_) => Ok(()),
            },
            SourceWork::SaveEdit(path, sha256) => match std::fs::read(&path) {
                Ok(edited) if digest(&edited) != sha256 => {
                    write(&self.former(&format!("{path}.edited")), &edited, 0o600)
                }
                _ => Ok(()),
            },
            SourceWork::Write(path, data) => write(path.as_ref(), &data, 0o644),
            SourceWork::PutBack(path) => match std::fs::read(self.former(&path)) {
                Ok(former) => write(path.as_ref(), &former, 0o644),
                Err(_) => remove(path.as_ref()),
            },
            SourceWork::ForgetFormer(path) => remove(&self.former(&path)),
        };
        changed.map_err(|error| Obstacle::Temporary(Chain(&error).to_string()))
    }

    pub(super) async fn render_sources(&self, service: &Service, heads: Heads) -> Result<Vec<SourceFile>, Obstacle> {
        let entries = source_entries(service);
        let spec = self.spec().with_only(Vec::from_iter(service.sources.clone()));
        let tree = self.tree.clone();
        agent_machine::perform(move || {
            let files = tree.files_at(&heads).map_err(|error| Obstacle::Temporary(error.explain()))?;
            let spec = NodeSpec { subcluster: tree.subcluster_at(&heads, &files), ..spec };
            let wanted =
                wanted_files(&files, &spec, &entries).map_err(|error| Obstacle::refused(Chain(&error).to_string()))?;
            if let Some(file) = wanted.values().find(|file| file.is_link() || !file.secrets.is_empty()) {
                return Err(Obstacle::refused(format!("{}: a source can be no link, and have no secret", file.layer)));
            }
            let source = |path: MachinePath, data: Vec<u8>| SourceFile {
                exists: std::fs::read(&path).is_ok(),
                sha256: digest(&data),
                path,
                data,
            };
            Ok(wanted.into_iter().map(|(path, file)| source(path, file.data)).collect())
        })
        .await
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
