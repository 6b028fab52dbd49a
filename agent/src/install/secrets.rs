//! The values that this node has fetched, in `secrets/` of the agent's data directory: one JSON file for each version.
//!
//! Invariants: a value and its filtered forms are [masked](mask) before any command can see them. A value stays for as
//! long as an installed file or a way back has it, so a node needs no server to install the same files again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_core::MachinePath;
use agent_machine::mask;
use ec_daemon::os::files::{self, FileError};
use ec_wire::{HeldSecret, SecretBytes, SecretFetch};
use memchr::memmem;
use serde::{Deserialize, Serialize};

use super::access::{self, Kind, hash};
use super::inventory::Inventory;
use super::plan::ChangeSet;
use super::saved::Saved;
use super::wanted::{Selected, Wanted, WantedError, WantedFile};
use super::{InstallError, Installer};
use crate::install::lost_secrets::{LostSecrets, versions_in};

const DIRECTORY: &str = "secrets";
/// A shorter value may be in any file by chance, so no saved file is removed for containing it alone.
const SHORTEST_DISTINCT_BYTES: usize = 8;

/// A file of the store. It has either a value, or the forms and paths of a set of values.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Held {
    /// Empty if the value is not text.
    value: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    binary: Option<SecretBytes>,
    /// What filters have made of it.
    forms: BTreeSet<String>,
    /// The files of the machine that have had it, each with the placeholders that were replaced there.
    paths: BTreeMap<String, BTreeSet<String>>,
}

impl Held {
    fn of(value: SecretBytes) -> Self {
        match String::from_utf8(value.0) {
            Ok(value) => Self { value, ..Self::default() },
            Err(error) => Self { binary: Some(SecretBytes(error.into_bytes())), ..Self::default() },
        }
    }

    fn bytes(&self) -> &[u8] {
        self.binary.as_ref().map_or(self.value.as_bytes(), |binary| &binary.0)
    }

    fn value_and_forms(&self) -> impl Iterator<Item = &[u8]> {
        self.forms.iter().map(String::as_bytes).chain([self.bytes()])
    }

    fn is_in(&self, data: &[u8]) -> bool {
        self.value_and_forms().flat_map(mask::telling_parts).any(|part| contains(data, part))
    }

    /// What no file of the repository may have. A form counts only as a whole: most lines of a filtered table are public.
    fn marks(&self) -> Vec<Vec<u8>> {
        let forms = self.forms.iter().map(|form| form.trim().as_bytes()).filter(|form| !form.is_empty());
        forms.chain(mask::telling_parts(self.bytes())).map(<[u8]>::to_vec).collect()
    }
}

fn contains(data: &[u8], part: &[u8]) -> bool {
    memmem::find(data, part).is_some()
}

#[derive(Debug)]
pub(super) struct Store {
    directory: PathBuf,
    lost: LostSecrets,
}

/// The name of a version in the store and in the inventory.
pub(super) fn key(name: &str, version: &str) -> String {
    format!("{name}@{version}")
}

impl Store {
    pub(super) fn open(data: &Path) -> Self {
        let store = Self { directory: data.join(DIRECTORY), lost: LostSecrets::new(data) };
        for held in store.all() {
            held.value_and_forms().for_each(mask::add);
        }
        store
    }

    /// Returns the files of the store, and the rescued values.
    fn all(&self) -> Vec<Held> {
        let stored = self.keys().into_iter().filter_map(|key| self.read(&key));
        stored.chain(self.lost.values().into_iter().map(Held::of)).collect()
    }

    fn keys(&self) -> Vec<String> {
        let entries = self.directory.read_dir().into_iter().flatten().filter_map(Result::ok);
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// One that cannot be read is fetched again.
    fn read(&self, key: &str) -> Option<Held> {
        serde_json::from_slice(&std::fs::read(self.directory.join(key)).ok()?).ok()
    }

    fn write(&self, key: &str, held: &Held) -> Result<(), FileError> {
        held.value_and_forms().for_each(mask::add);
        files::create_dirs(&self.directory, 0o700)?;
        files::write_atomic(&self.directory.join(key), &serde_json::to_vec(held).expect("texts are JSON"), 0o600)
    }

    /// Returns a value that the node has. A rescued one enters the store again, so that it stays with its files.
    fn value(&self, secret: &HeldSecret) -> Result<Option<SecretBytes>, FileError> {
        let key = key(&secret.name, &secret.version);
        if let Some(held) = self.read(&key) {
            return Ok(Some(SecretBytes(held.bytes().to_vec())));
        }
        let Some(value) = self.lost.read(secret) else { return Ok(None) };
        self.write(&key, &Held::of(value.clone()))?;
        Ok(Some(value))
    }

    /// Replaces the placeholders of a plan. A trial run evaluates only expressions that a target has had in the same
    /// file: any committer can start one, and could learn a value from which filters fail on it.
    pub(super) fn reveal(
        &self,
        selected: &Selected<'_>,
        wanted: &mut Wanted,
        is_trial: bool,
    ) -> Result<(), WantedError> {
        let mut missing = BTreeMap::new();
        for (path, file) in wanted.files.iter_mut().filter(|(_, file)| !file.secrets.is_empty()) {
            let (_, planned) = &selected.files[path];
            let secrets = &planned.content()?.secrets;
            let mut values = BTreeMap::new();
            for secret in secrets {
                if let Some(mistake) = planned.secret_refusal(secret, &file.service) {
                    return Err(WantedError::of(&file.service, mistake.into()));
                }
                let held = HeldSecret { name: secret.name.clone(), version: secret.version.clone() };
                if let Some(value) = self.value(&held).map_err(later)? {
                    values.insert(held.name, value);
                } else {
                    let HeldSecret { name, version } = held;
                    let fetch = SecretFetch { name, version, service: file.service.clone(), from: file.from.clone() };
                    missing.insert(secret.name.clone(), fetch);
                }
            }
            if values.len() == secrets.len() && (!is_trial || self.has_evaluated(path, file)) {
                let revealed = planned.reveal(values).map_err(|error| WantedError::of(&file.service, error))?;
                self.remember(path, file, &revealed.forms).map_err(later)?;
                file.data = revealed.content.0;
                if let Kind::File { sha256, .. } = &mut file.state.kind {
                    *sha256 = hash(&file.data);
                }
            }
        }
        if missing.is_empty() || is_trial {
            return Ok(());
        }
        Err(WantedError::Later(Box::new(InstallError::MissingSecrets(missing.into_values().collect()))))
    }

    /// Records where the secrets of a file go, and in which forms.
    fn remember(&self, path: &str, file: &WantedFile, forms: &[String]) -> Result<(), FileError> {
        let key = forms_key(&file.secrets);
        let mut held = self.read(&key).unwrap_or_default();
        let known = held.clone();
        held.forms.extend(forms.iter().cloned());
        held.paths.entry(path.to_owned()).or_default().extend(placeholders_in(file));
        if held == known { Ok(()) } else { self.write(&key, &held) }
    }

    fn has_evaluated(&self, path: &str, file: &WantedFile) -> bool {
        let known = self.read(&forms_key(&file.secrets)).and_then(|mut held| held.paths.remove(path));
        known.is_some_and(|known| placeholders_in(file).is_subset(&known))
    }
}

fn later(error: FileError) -> WantedError {
    WantedError::Later(Box::new(error.into()))
}

/// What is between the brackets of each `<secret …>`.
fn placeholders_in(file: &WantedFile) -> BTreeSet<String> {
    let text = String::from_utf8_lossy(&file.data);
    text.split("<secret ").skip(1).filter_map(|rest| rest.split('>').next()).map(str::to_owned).collect()
}

/// Forms have to leave the node with the first of their secrets, so each set of versions has a file for them.
fn forms_key(secrets: &BTreeSet<String>) -> String {
    format!("forms-{}", hash(Vec::from_iter(secrets.iter().cloned()).join(" ").as_bytes()))
}

impl Inventory {
    /// Notes the files with secrets that an update forgets, because no service has them any more. A file that the
    /// machine had before with the same content is the machine's.
    pub(super) fn note_abandoned(&mut self, plan: &ChangeSet) {
        // An update that installs such a file again has taken it for one of the machine, which would stay for ever.
        for path in plan.inventory.files.keys().filter(|path| self.abandoned.contains(*path)) {
            self.former.remove(path);
        }
        for (path, file) in plan.earlier.files.iter().filter(|(_, file)| !file.secrets.is_empty()) {
            let is_handled = self.files.contains_key(path) || plan.services.values().any(|paths| paths.contains(path));
            let former = plan.earlier.former.get(path).and_then(|former| content_of(&former.state.kind));
            let must_stay = plan.given_back.contains(path) || config_plan::is_essential(path);
            if !is_handled && !must_stay && former != content_of(&file.state.kind) {
                self.abandoned.insert(path.clone());
            }
        }
    }
}

fn content_of(kind: &Kind) -> Option<&str> {
    if let Kind::File { sha256, .. } = kind { Some(sha256) } else { None }
}

impl Installer {
    pub(crate) fn add_secret(&self, fetch: &SecretFetch, value: SecretBytes) -> Result<(), InstallError> {
        Ok(self.secrets.write(&key(&fetch.name, &fetch.version), &Held::of(value))?)
    }

    /// Returns the versions whose values are in the store.
    pub(crate) fn held_secrets(&self) -> Vec<HeldSecret> {
        versions_in(&self.secrets.directory)
    }

    /// Copies values of the store to where no update removes them. Idempotent.
    pub(crate) fn rescue_secrets(&self, lost: &[HeldSecret]) -> Result<(), FileError> {
        for secret in lost {
            if let Some(value) = self.secrets.value(secret)? {
                self.secrets.lost.save(secret, &value)?;
            }
        }
        Ok(())
    }

    /// Returns those of these files, each given with its hash, that certainly contain no value of this node.
    pub(crate) fn without_secrets(&self, files: BTreeMap<String, String>) -> BTreeSet<String> {
        let marks: Vec<Vec<u8>> = self.secrets.all().iter().flat_map(Held::marks).collect();
        let is_clean = |path: &str, sha256: &str| match access::read(path) {
            Ok(Some((_, data))) => hash(&data) == sha256 && !marks.iter().any(|mark| contains(&data, mark)),
            _ => false,
        };
        files
            .into_iter()
            .filter(|(path, sha256)| marks.is_empty() || is_clean(path, sha256))
            .map(|(path, _)| path)
            .collect()
    }

    /// Removes every copy of the values that no installed file has. The caller knows that no way back needs them.
    pub(crate) fn remove_unused_secrets(&mut self) -> Result<(), InstallError> {
        let keys = self.secrets.keys();
        if keys.is_empty() || self.current().is_some() {
            return Ok(());
        }
        let is_free = |path: &&MachinePath| !self.inventory.files.contains_key(*path);
        // No reload runs any more that would remove the tables which were built from these files.
        let with_tables =
            |path: &MachinePath| ["", ".db", ".lmdb", ".cdb"].map(|ending| MachinePath::new(format!("{path}{ending}")));
        let paths: Vec<_> = self.inventory.abandoned.iter().filter(is_free).flat_map(with_tables).collect();
        for path in paths.iter().filter(is_free) {
            match access::state(path) {
                Ok(Some(_)) => access::remove(path)?,
                Err(error) if !error.is_obstacle() => return Err(error.into()),
                _ => continue,
            }
            tracing::info!(%path, "removed a file with a secret, which no service installs any more");
        }
        self.is_stored &= std::mem::take(&mut self.inventory.abandoned).is_empty();
        self.store()?;
        let sets = self.inventory.files.values().map(|file| &file.secrets).filter(|secrets| !secrets.is_empty());
        let used: BTreeSet<String> = sets.flat_map(|set| set.iter().cloned().chain([forms_key(set)])).collect();
        for key in keys.iter().filter(|key| !used.contains(*key)) {
            self.remove_saved_copies(&self.secrets.read(key).unwrap_or_default())?;
            files::remove(&self.secrets.directory.join(key))?;
        }
        Ok(())
    }

    /// Edits by hand were saved with the value in them. What the machine had before the agent came stays.
    fn remove_saved_copies(&self, held: &Held) -> Result<(), FileError> {
        let originals: BTreeSet<&str> =
            self.inventory.former.values().filter_map(|former| content_of(&former.state.kind)).collect();
        let saved = Saved::new(&self.data);
        let remove_if = |copy: &Path, has_value: &dyn Fn(&[u8]) -> bool| match std::fs::read(copy) {
            Ok(data) if has_value(&data) && !originals.contains(hash(&data).as_str()) => files::remove(copy),
            _ => Ok(()),
        };
        for copy in held.paths.keys().flat_map(|path| saved.copies(path)) {
            remove_if(&copy, &|data| held.is_in(data))?;
        }
        // An operator may have pasted the value into any other file.
        let value = held.bytes().trim_ascii();
        if value.len() >= SHORTEST_DISTINCT_BYTES {
            for copy in saved.all() {
                remove_if(&copy, &|data| contains(data, value))?;
            }
        }
        Ok(())
    }
}
