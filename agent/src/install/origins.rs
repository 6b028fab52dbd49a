//! What the agent knows about files that it has not installed: `origins.json` in its data directory.
//!
//! An entry with a digest says nothing once the file has changed. Without this record, the files
//! count as the machine's own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use agent_core::work::files::{Clash, OwnFile};
use agent_core::{InstallEntry, MachinePath};
use ec_wire::error::Chain;
use ec_wire::symptoms::Symptom;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

use super::access::{self, FileState, Kind};
use super::plan::ChangeSet;

const FILE: &str = "origins.json";
/// How long a replaced file is a finding.
const NAMED_FOR: Duration = Duration::from_secs(7 * 24 * 3600);

/// The content of a file or the target of a link, without owner and mode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Digest(String);

/// A file that an update needs consent for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Collision {
    pub(super) clash: Clash,
    /// Unknown if the machine has no such file.
    pub(super) digest: Digest,
}

pub(super) type Collisions = BTreeMap<MachinePath, Collision>;
pub(super) type Consents = BTreeSet<(MachinePath, Collision)>;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Origins {
    #[serde(skip)]
    data: PathBuf,
    /// What packages and set-up commands have made for the agent, and the files of services that it has forgotten.
    generated: BTreeMap<MachinePath, Digest>,
    /// The paths of installed files that were deleted or forgotten.
    left: BTreeSet<MachinePath>,
    /// By service: the files that the last update to try it has needed consent for.
    in_the_way: BTreeMap<String, Collisions>,
    /// Those for which an operator has given it. Two services can wait for one file, each for another reason.
    consents: Consents,
    replaced: BTreeMap<MachinePath, Replaced>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Replaced {
    service: String,
    former: Digest,
    /// Since 1970.
    time_s: u64,
}

/// The names of the files in some directories, from before a program runs that may add some.
pub(crate) struct Listing {
    directories: BTreeSet<String>,
    pub(super) paths: BTreeSet<String>,
}

impl Digest {
    pub(super) fn of(state: &FileState) -> Self {
        match &state.kind {
            Kind::File { sha256, .. } => Self(sha256.clone()),
            Kind::Link { target } => Self(format!("-> {target}")),
        }
    }

    /// `None` if there is no file that the agent can read.
    pub(super) fn at(path: &str) -> Option<Self> {
        access::state(path).ok()?.as_ref().map(Self::of)
    }

    /// Stands for a file that the agent cannot read, as in a home on NFS.
    pub(super) fn unknown() -> Self {
        Self(String::new())
    }

    /// Whether a file still has this content. An unknown one may have any.
    pub(super) fn is_at(&self, path: &str) -> bool {
        Self::at(path).unwrap_or_else(Self::unknown) == *self
    }
}

impl Origins {
    pub(crate) fn load(data: &Path) -> Self {
        let stored = std::fs::read(data.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok());
        Self { data: data.to_owned(), ..stored.unwrap_or_default() }
    }

    pub(super) fn is_generated(&self, path: &str, digest: &Digest) -> bool {
        self.generated.get(path) == Some(digest)
    }

    pub(super) fn was_installed(&self, path: &str) -> bool {
        self.left.contains(path)
    }

    pub(super) fn is_discarded(&self, path: &str, digest: &Digest) -> bool {
        self.has_consent(path, &Collision { clash: Clash::Replaced, digest: digest.clone() })
    }

    pub(super) fn has_consent(&self, path: &str, collision: &Collision) -> bool {
        self.consents.contains(&(MachinePath::new(path), collision.clone()))
    }

    pub(super) fn has_in_the_way(&self, service: &str) -> bool {
        self.in_the_way.contains_key(service)
    }

    pub(crate) fn is_in_the_way(&self, path: &str) -> bool {
        self.in_the_way.values().any(|files| files.contains_key(path))
    }

    /// Records the files that have appeared since a listing.
    pub(crate) fn note_generated(&mut self, before: Listing) {
        for path in Listing::of_directories(before.directories).paths.difference(&before.paths) {
            self.generated.extend(Digest::at(path).map(|digest| (MachinePath::new(path), digest)));
        }
        self.store();
    }

    /// Records the files that an update takes out of the inventory.
    pub(super) fn note_leaving(&mut self, plan: &ChangeSet) {
        let count = self.left.len();
        self.left.retain(|path| !plan.inventory.files.contains_key(path));
        let mut has_changed = self.left.len() != count;
        let is_leaving = |path| !plan.inventory.files.contains_key(path) && !plan.given_back.contains(path);
        for (path, file) in plan.earlier.files.iter().filter(|(path, _)| is_leaving(*path)) {
            let is_forgotten = !plan.services.values().any(|paths| paths.contains(path));
            if is_forgotten {
                self.generated.insert(path.clone(), Digest::of(&file.state));
            }
            // Otherwise the machine's former file is back, and no operator has ever given it up.
            let former = plan.earlier.former.get(path).filter(|former| former.is_taken_over);
            let was_agreed = former.is_some_and(|former| Digest::of(&former.state) != Digest::of(&file.state));
            let is_declared = file.is_declared_link() || plan.inventory.edits.contains_key(path);
            if is_forgotten || was_agreed || is_declared || Digest::at(path).is_none() {
                self.left.insert(path.clone());
                has_changed = true;
            }
        }
        if has_changed {
            self.store();
        }
    }

    /// Takes the result of a search. It has left the `held` services out.
    pub(super) fn set_in_the_way(&mut self, mut found: BTreeMap<String, Collisions>, held: &BTreeSet<String>) {
        found.extend(self.in_the_way.clone().into_iter().filter(|(service, _)| held.contains(service)));
        if found != self.in_the_way {
            self.in_the_way = found;
            self.store();
        }
    }

    pub(super) fn consent(&mut self, files: Consents) {
        if !files.is_empty() {
            self.consents.extend(files);
            self.store();
        }
    }

    /// Records the files as replaced that were in the way of these services. Returns them.
    pub(crate) fn note_replaced(&mut self, has_updated: impl Fn(&str) -> bool) -> Vec<OwnFile> {
        let updated: Vec<_> = self.in_the_way.extract_if(.., |service, _| has_updated(service)).collect();
        let has_changed = !updated.is_empty();
        let mut replaced = Vec::new();
        for (service, files) in updated {
            for (path, Collision { clash, digest: former }) in files {
                let count = self.consents.len();
                self.consents.retain(|(other, given)| *other != path || given.clash != clash);
                let is_discarded = self.consents.len() < count;
                if clash != Clash::Replaced {
                    continue;
                }
                self.replaced.insert(path.clone(), Replaced { service: service.clone(), former, time_s: now_s() });
                replaced.push(OwnFile {
                    service: service.clone(),
                    path,
                    clash,
                    is_discarded,
                    has_returned: false,
                    was_installed: false,
                });
            }
        }
        if has_changed {
            self.replaced.retain(|_, file| file.is_recent(now_s()));
            self.store();
        }
        replaced
    }

    /// Names the files that were replaced lately, and have not come back.
    pub(crate) fn symptoms(&self) -> Vec<Symptom> {
        self.symptoms_at(now_s())
    }

    fn symptoms_at(&self, now_s: u64) -> Vec<Symptom> {
        let mut by_service: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (path, file) in &self.replaced {
            if file.is_recent(now_s) && Digest::at(path).as_ref() != Some(&file.former) {
                by_service.entry(&file.service).or_default().push(path);
            }
        }
        let mut symptoms = Vec::new();
        for (service, paths) in by_service {
            let names = ec_wire::name_lists::many_names(&paths);
            let message = format!("{service} has replaced this machine's own {names}");
            symptoms.push(Symptom::new("own-file-replaced", service, message));
        }
        symptoms
    }

    /// A full disk must not stop a revert, and a lost entry only makes the agent ask again.
    fn store(&self) {
        let text = serde_json::to_vec(self).expect("its keys are strings");
        if let Err(error) = ec_daemon::os::files::write_atomic(&self.data.join(FILE), &text, 0o600) {
            tracing::warn!(error = %Chain(&error), "the origins of files are not recorded");
        }
    }
}

impl Replaced {
    fn is_recent(&self, now_s: u64) -> bool {
        now_s.abs_diff(self.time_s) < NAMED_FOR.as_secs()
    }
}

impl Listing {
    /// Lists the directories of these entries, and `/etc`, where later services may install. Blocks.
    pub(crate) fn of(entries: &[InstallEntry]) -> Self {
        let directories = entries.iter().filter(|entry| !entry.is_declared_path());
        Self::of_directories(directories.map(|entry| entry.install.to.clone()).chain(["/etc".to_owned()]).collect())
    }

    pub(super) fn of_directories(directories: BTreeSet<String>) -> Self {
        let mut paths = BTreeSet::new();
        let mut open = directories.clone();
        while let Some(path) = open.pop_first() {
            let Ok(Some(directory)) = access::directory(&path) else { continue };
            for (name, kind) in access::entries(directory).unwrap_or_default() {
                let inner = format!("{path}/{}", name.to_string_lossy());
                let found = if kind == FileType::Directory { &mut open } else { &mut paths };
                found.insert(inner);
            }
        }
        Self { directories, paths }
    }
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn replaced_file_is_named_for_seven_days() {
        let dir = tempfile::tempdir().unwrap();
        let mut origins = Origins::load(dir.path());
        let files =
            [(MachinePath::new("/nonexistent/a"), Collision { clash: Clash::Replaced, digest: Digest("1".into()) })]
                .into();
        origins.set_in_the_way([("web".to_owned(), files)].into(), &BTreeSet::new());
        assert_eq!(origins.note_replaced(|_| true).len(), 1);
        let after_hours = |hours: u64| Origins::load(dir.path()).symptoms_at(now_s() + hours * 3600).len();
        assert_eq!([0, 167, 169].map(after_hours), [1, 1, 0]);
    }
}
