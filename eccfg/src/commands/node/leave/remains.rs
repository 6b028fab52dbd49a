//! What a node leaves on its machine, and the record of a departure in progress.
//!
//! ```text
//! CONFIG/leaving.json                         the record; written before the node is removed, and deleted last
//! CONFIG/left-TIME/                           the identity, boot.toml, and what made conf/ a working copy
//! /var/lib/eccluster/PROGRAM/NODE.left-TIME   renamed in place, because each may have a file system of its own
//! ```
//! So a later enrolment finds a blank machine. `packaging/debian/postrm` knows the places of the [`originals`].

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
    ["conf/global/.git", "conf/.git", ".conf.eccfg", "orders", ECCFG, BOOT, PASSWORD_FILE, IDENTITY];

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
        Some(data_root(&self.config)?.join(Program::Agent.name()).join(&self.node))
    }

    /// Renames all that made the machine a node, and ends the departure. Returns the new places. Idempotent.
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
        if data_root(&self.config).is_none() {
            ui.note("the data of the agent and the daemons stays where it is; the agent's has the originals in saved/");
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

    fn data(&self) -> Vec<PathBuf> {
        let mut paths = Vec::from_iter(self.server_data.clone());
        if let Some(data) = data_root(&self.config) {
            let programs = [Program::Agent, Program::Cidr, Program::Duravip, Program::Logd];
            paths.extend(programs.map(|program| data.join(program.name()).join(&self.node)));
            paths.push(data.join(LOGINS));
        }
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

fn rename_if_present(from: &Path, to: &Path) -> Result<(), FileError> {
    if from.symlink_metadata().is_ok() { files::rename(from, to) } else { Ok(()) }
}

fn unfinished(error: FileError) -> CommandError {
    CommandError::caused_by("this machine has not left yet", error).or_hint(super::AGAIN)
}
