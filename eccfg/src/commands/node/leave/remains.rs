//! What a node leaves on its machine, and the record of a departure in progress.
//!
//! ```text
//! CONFIG/leaving.json                         the record; written before the node is removed, and deleted last
//! CONFIG/left-TIME/                           the identity, boot.toml, and what made conf/ a working copy
//! /var/lib/eccluster/PROGRAM/NODE.left-TIME   renamed in place, because each may have a file system of its own
//! ```
//! So a later enrolment finds a blank machine. The [`Disposal`] then decides what is deleted in these places.
//! `packaging/debian/postrm` knows the places of the [`originals`].

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ec_client::agent_files;
use ec_daemon::identity::Identity;
use ec_daemon::os::files::{self, FileError};
use ec_daemon::os::node_files::{BOOT, DEFAULT_CONFIG_DIR, ECCFG, IDENTITY};
use ec_daemon::proxy::PASSWORD_FILE;
use ec_wire::error::Chain;
use jiff::Timestamp;
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};

use super::disposal::{self, Disposal, delete};
use super::programs::Program;
use crate::Ui;
use crate::error::CommandError;
use crate::pool::TOKEN_FILE;

const RECORD: &str = "leaving.json";
const DATA: &str = "/var/lib/eccluster";
/// In [`DATA`]: the keys and groups that accounts had before the recipe `logins`.
const LOGINS: &str = "logins.json";
/// In the agent's data directory.
const ORIGINALS: [&str; 2] = ["saved", "former-sources"];
/// In the directory of node-local files. `agent.toml` and `recipes` are the operator's, and stay.
const OF_NODE: [&str; 8] =
    ["conf/global/.git", "conf/.git", COPY_STATE, "orders", ECCFG, BOOT, PASSWORD_FILE, IDENTITY];
/// The state directory of the working copy.
const COPY_STATE: &str = ".conf.eccfg";
/// In `left-TIME`, once [`COPY_STATE`] is deleted: the edits that the working copy had saved.
const SAVED_EDITS: &str = "saved-edits";
const DAEMONS: [Program; 3] = [Program::Cidr, Program::Duravip, Program::Logd];

/// How a node has ended for its cluster.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Ending {
    Removed,
    ClusterEnded,
    /// No server has answered.
    StillRegistered,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Departure {
    /// The directory of the node-local files.
    #[serde(skip)]
    pub(super) config: PathBuf,
    pub(super) node: String,
    pub(super) subcluster: String,
    /// The fingerprint of the node's certificate.
    certificate: String,
    /// `left-TIME`.
    label: String,
    server_data: Option<PathBuf>,
    /// The URLs of the other servers, for when this machine's own one has stopped.
    pub(super) servers: Vec<String>,
    /// `None` while the cluster is not done with the node.
    pub(super) ending: Option<Ending>,
    /// Decided together with `ending`.
    #[serde(default)]
    pub(super) disposal: Disposal,
}

/// A part of an account's entry in [`LOGINS`].
#[derive(Deserialize)]
struct Login {
    /// The account is locked.
    has_left: bool,
}

/// Excludes a second command for as long as the result lives.
pub(super) fn lock(config: &Path) -> Result<Option<File>, CommandError> {
    if !config.exists() {
        return Ok(None);
    }
    if let Err(error) = access(config, AccessFlags::W_OK) {
        let message = format!("cannot write to {}", config.display());
        return Err(CommandError::caused_by(message, std::io::Error::from(error)).or_hint("run it as root"));
    }
    let directory = File::open(config).map_err(|error| CommandError::io("open", config, error))?;
    match directory.try_lock() {
        Ok(()) => Ok(Some(directory)),
        Err(TryLockError::WouldBlock) => Err(CommandError::failed("another `eccluster leave` is running")),
        Err(TryLockError::Error(error)) => Err(CommandError::io("lock", config, error)),
    }
}

/// Returns the places with originals, also those of earlier departures.
pub(super) fn originals(config: &Path) -> Vec<PathBuf> {
    let Some(data) = data_root(config) else { return Vec::new() };
    let mut found = Vec::new();
    for agent in entries(&data.join(Program::Agent.name())) {
        found.extend(ORIGINALS.iter().map(|name| agent.join(name)).filter(|path| path.exists()));
    }
    let is_of_logins = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(LOGINS));
    found.extend(entries(data).filter(is_of_logins));
    found.sort();
    found
}

/// Returns the accounts to which the recipe `logins` gives access at present.
pub(super) fn people(config: &Path) -> Vec<String> {
    let Some(data) = data_root(config) else { return Vec::new() };
    people_in(&std::fs::read(data.join(LOGINS)).unwrap_or_default())
}

impl Departure {
    /// Returns the interrupted departure, or a new one. `None` if the machine is no node.
    pub(super) fn open(config: &Path) -> Result<Option<Self>, CommandError> {
        let recorded = Self::read(config)?;
        let directory = config.join(IDENTITY);
        if !directory.exists() {
            return Ok(recorded);
        }
        let identity = Identity::load(&directory)
            .map_err(|error| CommandError::caused_by("the identity of this machine cannot be used", error))?;
        let certificate = identity.peer().fingerprint.to_string();
        // With another certificate, the machine has stayed or enrolled again since that record.
        if let Some(recorded) = recorded.filter(|recorded| recorded.certificate == certificate) {
            return Ok(Some(recorded));
        }
        // A server's identity is a link into its data directory.
        let linked = directory.read_link().ok().and_then(|target| Some(config.join(target.parent()?)));
        let label = Timestamp::now().strftime("left-%Y%m%d-%H%M%S").to_string();
        Ok(Some(Self {
            config: config.to_owned(),
            node: identity.node().to_owned(),
            subcluster: identity.peer().subcluster.clone(),
            certificate,
            label,
            server_data: linked.filter(|data| data.join("ecconfigd.toml").exists()),
            servers: Vec::new(),
            ending: None,
            disposal: Disposal::default(),
        }))
    }

    pub(super) fn store(&mut self) -> Result<(), CommandError> {
        // A server may renew its certificate when it loses its vote.
        if let Ok(identity) = Identity::load(&self.config.join(IDENTITY)) {
            self.certificate = identity.peer().fingerprint.to_string();
        }
        let text = serde_json::to_vec(self).map_err(|error| CommandError::caused_by(RECORD, error))?;
        files::write_atomic(&self.config.join(RECORD), &text, 0o600).map_err(unfinished)
    }

    pub(super) fn working_copy(&self) -> PathBuf {
        self.config.join("conf")
    }

    pub(super) fn agent_data(&self) -> Option<PathBuf> {
        self.data_of(Program::Agent)
    }

    /// Renames all that made the machine a node, deletes what may go, and ends the departure. Returns the places that
    /// stay. Idempotent.
    pub(super) fn archive(&self, ui: &mut Ui) -> Result<Vec<PathBuf>, CommandError> {
        let mut kept = vec![self.archive_config().map_err(unfinished)?];
        for path in self.data() {
            let renamed = path.with_added_extension(&self.label);
            // A mount point cannot be renamed.
            if let Err(error) = rename_if_present(&path, &renamed) {
                ui.warning(format!("move its files away before this machine joins again: {}", Chain(&error)));
                kept.push(path);
            } else if renamed.exists() {
                kept.push(renamed);
            }
        }
        if self.disposal != Disposal::KeepAll {
            self.delete_copies().map_err(unfinished)?;
        }
        kept.push(self.working_copy());
        kept.retain(|path| path.exists());
        if data_root(&self.config).is_none() {
            ui.note(
                "the data of the agent and the daemons stays where it is; the agent's has copies of installed files, \
                 and the originals in saved/",
            );
        }
        files::remove(&self.config.join(RECORD)).map_err(unfinished)?;
        Ok(kept)
    }

    fn archive_config(&self) -> Result<PathBuf, FileError> {
        agent_files::mark_left(&self.working_copy(), &self.label)?;
        let archive = self.config.join(&self.label);
        files::create_dirs(&archive, 0o700)?;
        rename_if_present(&self.config.join(TOKEN_FILE), &archive.join(TOKEN_FILE))?;
        for name in OF_NODE {
            rename_if_present(&self.config.join(name), &archive.join(name.replace('/', "-")))?;
        }
        Ok(archive)
    }

    /// Deletes the repositories and keys in their new places.
    fn delete_copies(&self) -> Result<(), FileError> {
        if let Some(server) = &self.server_data {
            delete_in(&self.archived(server), |name| {
                disposal::OF_SERVER.contains(&name) || name.starts_with(disposal::UNFINISHED_PREFIX)
            })?;
        }
        if let Some(agent) = self.agent_data() {
            delete_in(&self.archived(&agent), |name| !ORIGINALS.contains(&name))?;
        }
        for daemon in DAEMONS.iter().filter_map(|daemon| self.data_of(*daemon)) {
            delete_in(&self.archived(&daemon), |name| disposal::OF_DAEMON.contains(&name))?;
        }

        let archive = self.config.join(&self.label);
        let saved = archive.join(COPY_STATE).join("saved");
        if entries(&saved).next().is_some() {
            files::rename(&saved, &archive.join(SAVED_EDITS))?;
        }
        delete_in(&archive, |name| name != BOOT && name != SAVED_EDITS)?;
        if self.disposal == Disposal::Delete {
            delete(&self.working_copy())?;
        }
        Ok(())
    }

    /// Returns where a data directory is now. A mount point has kept its name.
    fn archived(&self, data: &Path) -> PathBuf {
        let renamed = data.with_added_extension(&self.label);
        if renamed.exists() { renamed } else { data.to_owned() }
    }

    fn data_of(&self, program: Program) -> Option<PathBuf> {
        Some(data_root(&self.config)?.join(program.name()).join(&self.node))
    }

    fn data(&self) -> Vec<PathBuf> {
        let mut paths = Vec::from_iter(self.server_data.clone());
        paths.extend(self.agent_data());
        paths.extend(DAEMONS.iter().filter_map(|daemon| self.data_of(*daemon)));
        paths.extend(data_root(&self.config).map(|data| data.join(LOGINS)));
        paths
    }

    fn read(config: &Path) -> Result<Option<Self>, CommandError> {
        let path = config.join(RECORD);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| CommandError::io("read", &path, error))?,
        };
        let recorded = serde_json::from_slice(&text).map_err(|error| CommandError::io("read", &path, error.into()))?;
        Ok(Some(Self { config: config.to_owned(), ..recorded }))
    }
}

/// `None` for a node with a directory of its own, because the machine's data may then belong to another node.
fn data_root(config: &Path) -> Option<&'static Path> {
    (config == Path::new(DEFAULT_CONFIG_DIR)).then(|| Path::new(DATA))
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

fn people_in(record: &[u8]) -> Vec<String> {
    let logins: BTreeMap<String, Login> = serde_json::from_slice(record).unwrap_or_default();
    logins.into_iter().filter(|(_, login)| !login.has_left).map(|(name, _)| name).collect()
}

/// Deletes the entries of a directory that `is_deleted` chooses by name, and the directory if nothing stays.
fn delete_in(directory: &Path, is_deleted: impl Fn(&str) -> bool) -> Result<(), FileError> {
    for path in entries(directory) {
        if is_deleted(&path.file_name().unwrap_or_default().to_string_lossy()) {
            delete(&path)?;
        }
    }
    // This fails if something stays.
    let _ = std::fs::remove_dir(directory);
    Ok(())
}

fn rename_if_present(from: &Path, to: &Path) -> Result<(), FileError> {
    if from.symlink_metadata().is_ok() { files::rename(from, to) } else { Ok(()) }
}

fn unfinished(error: FileError) -> CommandError {
    CommandError::caused_by("this machine has not left yet", error).or_hint(super::AGAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_people_with_access_are_named() {
        let record = br#"{"alice": {"since": 4, "has_left": false}, "bob": {"since": 4, "has_left": true}}"#;
        assert_eq!(people_in(record), ["alice"]);
    }
}
