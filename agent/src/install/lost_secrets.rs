//! The values that a restore of the cluster has lost, in `rescued/` of the agent's data directory.
//!
//! A file is called `NAME@VERSION`, and has the exact bytes. The directory is the whole state, so an operator discards a
//! value by deleting its file. All calls block.

use std::path::{Path, PathBuf};

use config_documents::secrets::{name_error, version_error};
use ec_daemon::os::files::{self, FileError};
use ec_wire::symptoms::Symptom;
use ec_wire::{HeldSecret, SecretBytes};

const DIRECTORY: &str = "rescued";

#[derive(Clone, Debug)]
pub(crate) struct LostSecrets {
    directory: PathBuf,
}

impl LostSecrets {
    pub(crate) fn new(data: &Path) -> Self {
        let directory = data.join(DIRECTORY);
        Self { directory: std::path::absolute(&directory).unwrap_or(directory) }
    }

    pub(crate) fn versions(&self) -> Vec<HeldSecret> {
        versions_in(&self.directory)
    }

    pub(crate) fn read(&self, secret: &HeldSecret) -> Option<SecretBytes> {
        std::fs::read(self.path(secret)).ok().map(SecretBytes)
    }

    pub(crate) fn values(&self) -> Vec<SecretBytes> {
        self.versions().iter().filter_map(|secret| self.read(secret)).collect()
    }

    /// Idempotent.
    pub(crate) fn save(&self, secret: &HeldSecret, value: &SecretBytes) -> Result<(), FileError> {
        files::create_dirs(&self.directory, 0o700)?;
        let path = self.path(secret);
        files::write_atomic(&path, &value.0, 0o600)?;
        tracing::warn!(path = %path.display(), "saved the value of a secret that the servers may have lost");
        Ok(())
    }

    pub(crate) fn remove(&self, secret: &HeldSecret) -> Result<(), FileError> {
        let path = self.path(secret);
        files::remove(&path)?;
        tracing::info!(path = %path.display(), "removed a rescued value, since the servers have a value for its secret");
        Ok(())
    }

    pub(crate) fn symptoms(&self) -> Vec<Symptom> {
        self.versions().iter().map(|secret| self.symptom(secret)).collect()
    }

    fn symptom(&self, secret: &HeldSecret) -> Symptom {
        let HeldSecret { name, version } = secret;
        let path = self.path(secret);
        let message = format!("the servers have lost a value of the secret {name}; it is saved in {}", path.display());
        Symptom::new("secret-rescued", format!("{name}@{version}"), message)
    }

    fn path(&self, secret: &HeldSecret) -> PathBuf {
        self.directory.join(format!("{}@{}", secret.name, secret.version))
    }
}

/// Returns the versions for which a directory has a file `NAME@VERSION`.
pub(crate) fn versions_in(directory: &Path) -> Vec<HeldSecret> {
    let entries = directory.read_dir().into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| version_named(entry.file_name().to_str()?)).collect()
}

fn version_named(file: &str) -> Option<HeldSecret> {
    let (name, version) = file.split_once('@')?;
    let is_valid = name_error(name).is_none() && version_error(version).is_none();
    is_valid.then(|| HeldSecret { name: name.to_owned(), version: version.to_owned() })
}
