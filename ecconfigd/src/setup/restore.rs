//! `ecconfigd restore`: makes a new cluster of one server from a backup.
//!
//! Every pack is indexed, which verifies its objects, before the state that needs them is installed. A restore
//! that fails removes what it has written. One that was killed leaves a marker in the directory, with which no
//! server starts, and is repeated from the beginning.

mod settings;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};

use config_documents::schema::values::HostPort;
use ec_daemon::backup::{About, BackupError, BackupReader, Decryption, Part};
use ec_daemon::identity::{Ca, IdentityError};
use ec_daemon::os::files::{self, FileError};
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ecconfigd_replica::ca_keys;
use ecconfigd_replica::certificates::certificate_record;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{NodeName, RepoName};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Error;
use ecconfigd_replica::raft::wire::decode_entries;
use ecconfigd_replica::secret_key::Key;
use ecconfigd_replica::state::{FirstServer, NewCa, NewGroup, OldState, RecordsError, audit_part_path};
use repos::{PackLimits, Store};
use serde::Serialize;

use crate::setup::data_dir::{self, CA_FILE, CONFIG_FILE, IDENTITY_DIR, InTheWay, NewDataDir};
use crate::setup::machine::{
    advertised, issue_identity, local_url, node_name, run_command, write_config, write_node_files,
};

/// A certificate or a key has a few kilobytes.
const PEM_LIMIT_BYTES: u64 = 1 << 20;
/// A server's settings have a few kilobytes, too.
const SETTINGS_LIMIT_BYTES: u64 = 64 << 20;
/// What a server has received and not applied is a matter of seconds.
const ENTRIES_LIMIT_BYTES: u64 = 4 << 30;

pub struct Options {
    /// The data directory; created if it does not exist.
    pub data: PathBuf,
    pub node: String,
    /// At least one.
    pub listen: Vec<HostPort>,
    /// The address at which others reach the node; default: the first listen address.
    pub advertise: Option<HostPort>,
    /// The subcluster of a node that the backup does not have.
    pub subcluster: Option<String>,
    pub decryption: Decryption,
    /// The directory of the node-local files, such as `/etc/eccluster`; `None`: write none.
    pub config: Option<PathBuf>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub cluster: String,
    pub node: String,
    pub url: String,
    /// Path of the CA's certificate.
    pub ca: PathBuf,
    /// Path of the directory with the node's identity.
    pub identity: PathBuf,
    /// When the backup was made.
    pub backup_time: String,
    /// The epoch of the cluster's revisions from now on.
    pub epoch: u64,
    /// The revisions that were restored, by repository.
    pub revisions: BTreeMap<String, u64>,
    /// The keys of `ecconfigd.toml` that were restored.
    pub settings: Vec<String>,
    /// Those that were not, each with the reason.
    pub settings_left_out: Vec<String>,
    /// The rollouts and confirmations that wait for an operator.
    pub paused: Vec<String>,
    /// The next command.
    pub next: String,
    /// What is left to the user.
    #[serde(skip)]
    pub notes: Vec<String>,
}

/// Why no cluster was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{} already contains a cluster", data.display())]
    Done { data: PathBuf },
    /// A name that is not allowed.
    #[error("{0}")]
    Name(String),
    #[error("there is no address to listen on")]
    NoAddress,
    #[error("the backup has no subcluster {name}; it has {}", known.join(", "))]
    Subcluster { name: String, known: Vec<String> },
    #[error("the backup cannot be used")]
    Backup(#[from] BackupError),
    /// The state or a pack in it.
    #[error("the backup cannot be used: {what}")]
    Content { what: String },
    #[error(transparent)]
    InTheWay(#[from] InTheWay),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot write to {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Another process uses the data directory.
    #[error(transparent)]
    Lock(#[from] ec_lock::LockError),
    #[error("cannot create the node's identity")]
    Identity(#[from] IdentityError),
    #[error("cannot create the cluster's state")]
    Core(#[from] Error),
}

fn content(what: impl std::fmt::Display) -> RestoreError {
    RestoreError::Content { what: what.to_string() }
}

/// The CA of a restored cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoredCa {
    OfBackup,
    /// No earlier certificate or token is accepted.
    New,
}

/// Creates a cluster from the backup that `input` reads.
pub async fn restore(options: Options, input: impl Read + Send + 'static) -> Result<Report, RestoreError> {
    restore_with(options, RestoredCa::OfBackup, input).await
}

/// Like [`restore`], with a choice of the CA.
pub async fn restore_with(
    options: Options,
    ca: RestoredCa,
    input: impl Read + Send + 'static,
) -> Result<Report, RestoreError> {
    let node = node_name(&options.node).map_err(RestoreError::Name)?;
    let address = advertised(&options.listen, options.advertise.as_ref()).ok_or(RestoreError::NoAddress)?;
    let mut new = NewDataDir::open::<RestoreError>(&options.data, &options.node)?;
    if !data_dir::is_unfinished(&options.data) {
        if options.data.join(CONFIG_FILE).exists() {
            return Err(RestoreError::Done { data: options.data });
        }
        check_free(&options.data)?;
    }
    // Opened first: a wrong key is the most likely mistake, and nothing is written for it.
    let decryption = options.decryption.clone();
    let backup = blocking(move || BackupReader::open(input, &decryption)).await.map_err(Error::internal)??;
    Core::begin_restore(&options.data)?;
    let (name, own_address) = (node.clone(), address.to_string());
    let unpacked = blocking(move || {
        let unpacked = unpack(backup, &options, ca, name, own_address)?;
        Ok::<_, RestoreError>((unpacked, options))
    });
    let (Unpacked { about, revisions, group, state, settings, paused }, options) =
        unpacked.await.map_err(Error::internal)??;
    let data = &options.data;
    Core::install_restored(data, &node, &group, state, about.gaps.missing_audit.clone()).await?;
    write_config(data, &options.listen, options.advertise.as_ref())?;
    let settings = settings::restore(data, &settings, &options.node, &about.node)?;
    Core::finish_restore(data)?;
    let mut notes = notes_about(ca);
    if ca_keys::next_key_file(data).exists() {
        let rotation = "the backup is from a rotation of the CA, so the nodes trust the old CA again, and clients need \
                        both: end it with `eccfg cluster rotate-ca --finish`";
        notes.push(rotation.to_owned());
    }
    notes.extend(about.notes());
    if let Some(config) = &options.config {
        let servers: Vec<String> = local_url(&options.listen).into_iter().collect();
        notes.extend(write_node_files(config, data, &servers));
    }
    new.files.keep();
    Ok(Report {
        cluster: about.cluster,
        node: node.to_string(),
        url: format!("https://{address}"),
        ca: data.join(CA_FILE),
        identity: data.join(IDENTITY_DIR),
        backup_time: about.time,
        epoch: group.epoch,
        revisions,
        settings: settings.restored,
        settings_left_out: settings.left_out,
        paused,
        next: run_command(data),
        notes,
    })
}

fn notes_about(ca: RestoredCa) -> Vec<String> {
    let servers = "other servers of the old cluster must not run any more; each joins this one with `eccluster join --as-server`, \
                   a token of `eccfg node token --as-server` and an empty data directory";
    let notes: &[&str] = match ca {
        RestoredCa::OfBackup => &["users log in with the passwords and tokens that they had then", servers],
        RestoredCa::New => &[
            "the CA is new and all tokens have ended: clients need the new ca.pem, and each node has to enrol again \
             with a token of `eccfg node token --node NAME`",
            "passwords and secrets are those of the backup: replace them if an intruder could read it",
            servers,
        ],
    };
    notes.iter().map(|note| (*note).to_owned()).collect()
}

/// Writes the restored cluster's CA into the data directory, and returns it. `cas` are those of the backup: one, or
/// during a rotation the old and the new one. Blocks.
fn install_ca(data: &Path, mut cas: Vec<Ca>, choice: RestoredCa, state: &mut OldState) -> Result<Ca, RestoreError> {
    if choice == RestoredCa::New {
        let new = cas[0].successor()?;
        let former = cas.iter().map(Key::of).collect::<Result<_, _>>()?;
        state.new_ca = Some(NewCa { former, key: Key::of(&new)? });
        cas = vec![new];
    }
    cas[0].store(data)?;
    match cas.get(1) {
        Some(next) => {
            ca_keys::store_next(data, next)?;
            let both = [cas[0].certificate_pem(), next.certificate_pem()].concat();
            files::write_atomic(&data.join(CA_FILE), both.as_bytes(), 0o644)?;
        }
        // An interrupted restore may have left one.
        None => files::remove(&ca_keys::next_key_file(data))?,
    }
    Ok(cas.swap_remove(0))
}

/// Finds files that the restored cluster's would replace.
fn check_free(data: &Path) -> Result<(), InTheWay> {
    let keys = [data.join(CA_FILE), Ca::key_file(data)];
    match keys.into_iter().find(|path| fs::symlink_metadata(path).is_ok()) {
        Some(path) => Err(InTheWay { path, why: "it belongs to another cluster" }),
        None => data_dir::check_free(data),
    }
}

/// A backup whose keys and objects are in the data directory.
struct Unpacked {
    about: About,
    /// By repository.
    revisions: BTreeMap<String, u64>,
    group: NewGroup,
    /// The first state of the restored cluster, as a snapshot.
    state: File,
    /// The text of each server's `ecconfigd.toml`.
    settings: BTreeMap<String, String>,
    paused: Vec<String>,
}

/// Reads the whole backup into the data directory. Blocks.
fn unpack(
    mut backup: BackupReader<impl Read>,
    options: &Options,
    choice: RestoredCa,
    name: NodeName,
    address: String,
) -> Result<Unpacked, RestoreError> {
    let data = &options.data;
    files::create_dirs(&data.join("repos"), 0o700)?;
    let (mut about, mut certificate, mut old) = (None, None, None);
    let mut cas = Vec::new();
    let mut entries = Vec::new();
    let mut settings = BTreeMap::new();
    while let Some(part) = backup.next_part()? {
        match part {
            Part::About(found) => {
                about = Some(found);
                let json = backup.content(SETTINGS_LIMIT_BYTES)?;
                if !json.is_empty() {
                    settings = serde_json::from_slice(&json).map_err(content)?;
                }
            }
            Part::CaCertificate => certificate = Some(pem(&mut backup)?),
            Part::CaKey => {
                let certificate = certificate.take().ok_or_else(|| content("it has no CA"))?;
                let found = Ca::from_pem(&certificate, &pem(&mut backup)?);
                cas.push(found.map_err(|error| content(Chain(&error)))?);
            }
            Part::State => {
                let io = |source| RestoreError::Io { path: data.clone(), source };
                let mut file = tempfile::tempfile_in(data).map_err(io)?;
                copy(&mut backup, &mut file, data)?;
                file.rewind().map_err(io)?;
                old = Some(file);
            }
            Part::Entries => {
                entries = decode_entries(backup.content(ENTRIES_LIMIT_BYTES)?.into()).map_err(content)?;
            }
            Part::Audit { first, .. } => {
                let path = audit_part_path(data, first);
                let io = |source| RestoreError::Io { path: path.clone(), source };
                files::create_dirs(path.parent().unwrap_or(data), 0o700)?;
                let mut file = File::create(&path).map_err(io)?;
                copy(&mut backup, &mut file, data)?;
                file.sync_all().map_err(io)?;
            }
            Part::Pack { repo, id, .. } => install_pack(&mut backup, data, &repo, &id)?,
        }
    }
    let (Some(about), Some(mut old_file), [_, ..]) = (about, old, &cas[..]) else {
        return Err(content("it lacks the state or the CA"));
    };
    if !entries.is_empty() {
        old_file = Core::replay(data, old_file, &entries).map_err(|error| content(Chain(&error)))?;
    }
    let mut old = OldState::read(&mut old_file).map_err(records_error)?;
    let ca = install_ca(data, cas, choice, &mut old)?;
    let subcluster = subcluster(options, &old, &name)?;
    let addresses = options.listen.iter().chain(&options.advertise);
    let identity = issue_identity(&ca, &options.node, subcluster.as_str(), addresses)?;
    identity.store(&data.join(IDENTITY_DIR))?;
    let certificate = certificate_record(identity.cert_pem(), identity.peer().not_after).map_err(content)?;
    let server = FirstServer { name, subcluster, address, certificate };
    let io = |source| RestoreError::Io { path: data.clone(), source };
    let mut state = tempfile::tempfile_in(data).map_err(io)?;
    let group = old.restore(&mut old_file, &mut state, &server, (about.time_ms, now_ms())).map_err(records_error)?;
    state.rewind().map_err(io)?;
    // With the names of all new files and directories. The log of any other server would bring lost ones again.
    File::open(data).and_then(|dir| nix::unistd::syncfs(&dir).map_err(io::Error::from)).map_err(io)?;
    let revisions = old.heads.iter().filter(|(_, revision)| **revision > 0);
    let revisions = revisions.map(|(repo, revision)| (repo.to_string(), *revision)).collect();
    Ok(Unpacked { about, revisions, group, state, settings, paused: old.pending })
}

fn records_error(error: RecordsError) -> RestoreError {
    content(Chain(&error))
}

fn pem(backup: &mut BackupReader<impl Read>) -> Result<zeroize::Zeroizing<String>, RestoreError> {
    let bytes = backup.content(PEM_LIMIT_BYTES)?;
    String::from_utf8(bytes).map(zeroize::Zeroizing::new).map_err(|_| content("the CA is not text"))
}

/// Copies the present part to a file, and tells a full disk from a damaged backup.
fn copy(backup: &mut BackupReader<impl Read>, file: &mut File, data: &Path) -> Result<(), RestoreError> {
    let mut piece = vec![0; 64 << 10];
    loop {
        let count = backup.read(&mut piece).map_err(BackupError::from)?;
        if count == 0 {
            return Ok(());
        }
        let written = io::Write::write_all(file, &piece[..count]);
        written.map_err(|source| RestoreError::Io { path: data.to_owned(), source })?;
    }
}

/// Verifies and indexes a pack, and adds it to its repository.
fn install_pack(backup: &mut BackupReader<impl Read>, data: &Path, repo: &str, id: &str) -> Result<(), RestoreError> {
    let name: RepoName = repo.parse().map_err(content)?;
    let failed = |error: &dyn std::error::Error| content(format!("pack {id} of {repo}: {}", Chain(error)));
    let store = Store::init(&data.join("repos").join(format!("{name}.git"))).map_err(|error| failed(&error))?;
    let mut quarantine = store.quarantine().map_err(|error| failed(&error))?;
    quarantine.receive(backup, &PackLimits::unlimited()).map_err(|error| failed(&error))?;
    if let Some(pack) = quarantine.pack_file() {
        store.install_pack_file(pack).map_err(|error| failed(&error))?;
    }
    store.sync().map_err(|error| failed(&error))
}

/// The subcluster of the restored server: the one that its node had, or the one that was asked for.
fn subcluster(options: &Options, old: &OldState, name: &NodeName) -> Result<RepoName, RestoreError> {
    if let Some(known) = old.subcluster_of(name) {
        return Ok(known.clone());
    }
    let wanted = options.subcluster.as_deref();
    let found =
        old.subclusters.iter().find(|known| wanted.map_or(old.subclusters.len() == 1, |name| known.as_str() == name));
    let fallback = || old.subclusters.iter().find(|known| wanted.is_none() && known.as_str() == "default");
    found.or_else(fallback).cloned().ok_or_else(|| RestoreError::Subcluster {
        name: wanted.unwrap_or("default").to_owned(),
        known: old.subclusters.iter().map(ToString::to_string).collect(),
    })
}

#[cfg(test)]
mod tests;
