//! `ecconfigd init`: creates a cluster of one node.
//!
//! The steps are ordered so that an interrupted init can be repeated: secrets and certificates are written
//! first and reused by the next attempt, then the replicated state, and `ecconfigd.toml`, which `run` needs,
//! last. So its presence means that init is complete, and a further init is refused. An init that fails
//! removes what it has written (`data_dir.rs`); only a killed one leaves an incomplete directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use config_documents::schema::values::HostPort;
use ec_daemon::identity::{self, Ca, Identity, IdentityError};
use ec_daemon::os::{files, node_files};
use ecconfigd_api::accounts::password;
use ecconfigd_api::accounts::password::Secret;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::certificates::certificate_record;
use ecconfigd_replica::core::{Bootstrap, Core, CoreLimits, CoreOptions, RegisterNode};
use ecconfigd_replica::entry::{NodeKind, NodeName, NodeRecord, RepoName, Role, UserRecord};
use ecconfigd_replica::error::Error;
use ecconfigd_replica::first_files::{self, FirstNode};
use ecconfigd_replica::lifecycle::FIRST_RAFT_ID;
use serde::Serialize;

use crate::setup::SetupError;
use crate::setup::data_dir::{self, InTheWay, NewDataDir};
pub use crate::setup::data_dir::{CA_FILE, CONFIG_FILE, IDENTITY_DIR, PASSWORD_FILE};
pub use crate::setup::machine::link_identity;
use crate::setup::machine::{
    advertised, issue_identity, local_url, node_name, run_command, write_config, write_node_files,
};

/// Name of the first account.
pub const ADMIN: &str = "admin";

#[derive(Debug, Clone)]
pub struct Options {
    /// The data directory; created if it does not exist.
    pub data: PathBuf,
    pub node: String,
    /// At least one.
    pub listen: Vec<HostPort>,
    /// The address at which others reach the node; default: the first listen address.
    pub advertise: Option<HostPort>,
    /// The node's subcluster, whose repository is created.
    pub subcluster: String,
    pub cluster: String,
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
    pub admin_password_file: PathBuf,
    /// Path of the directory with the node's identity.
    pub identity: PathBuf,
    /// The units that were started, if the machine has some.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub started: Vec<&'static str>,
    /// The next command.
    pub next: String,
    /// What the user should know about the node-local files.
    #[serde(skip)]
    pub notes: Vec<String>,
}

/// Creates a cluster.
pub async fn init(options: &Options) -> Result<Report, SetupError> {
    let names = Names::check(options)?;
    let mut new = NewDataDir::open_without_cluster(&options.data, &options.node)?;
    data_dir::check_not_restored(&options.data)?;
    if data_dir::has_begun(&options.data) {
        // State, password and CA belong together, and some of them are older than this attempt.
        new.files.keep();
    } else {
        data_dir::check_free(&options.data)?;
    }
    let (ca, identity) = certificates(options)?;
    let admin = admin(options)?;
    let advertise = advertised(&options.listen, options.advertise.as_ref()).ok_or(SetupError::NoAddress)?;
    state(options, &names, admin, &identity, &advertise).await?;
    write_config(&options.data, &options.listen, options.advertise.as_ref())?;
    let mut notes = Vec::new();
    if let Some(config) = &options.config {
        let servers: Vec<String> = local_url(&options.listen).into_iter().collect();
        notes.extend(write_node_files(config, &options.data, &servers));
        // On a node of another cluster, whose identity stays linked, the login would be sent to that one.
        let linked = fs::canonicalize(config.join(node_files::IDENTITY)).ok();
        if linked.is_some() && linked == fs::canonicalize(options.data.join(IDENTITY_DIR)).ok() {
            let password = options.data.join(PASSWORD_FILE);
            let password = fs::canonicalize(&password).unwrap_or(password);
            notes.extend(node_files::write_login(config, ADMIN, &password));
        }
    }
    new.files.keep();
    Ok(Report {
        cluster: ca.cluster_name(),
        node: options.node.clone(),
        url: format!("https://{advertise}"),
        ca: options.data.join(CA_FILE),
        admin_password_file: options.data.join(PASSWORD_FILE),
        identity: options.data.join(IDENTITY_DIR),
        started: Vec::new(),
        next: run_command(&options.data),
        notes,
    })
}

struct Names {
    node: NodeName,
    subcluster: RepoName,
}

impl Names {
    fn check(options: &Options) -> Result<Self, SetupError> {
        let invalid_name = |error: &dyn std::fmt::Display| SetupError::Name(error.to_string());
        let node = node_name(&options.node).map_err(SetupError::Name)?;
        identity::check_subcluster_name(&options.subcluster).map_err(|error| invalid_name(&error))?;
        let cluster = options.cluster.trim();
        if cluster.is_empty()
            || cluster.len() > 63
            || !cluster.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.')
        {
            return Err(SetupError::Name(format!(
                "{cluster:?} cannot be a cluster name: a name has 1 to 63 letters, digits, '-' and '.'"
            )));
        }
        Ok(Self { node, subcluster: options.subcluster.parse().map_err(|error| invalid_name(&error))? })
    }
}

/// Creates the CA and the node's certificate. Reuses the CA of an interrupted init.
fn certificates(options: &Options) -> Result<(Ca, Identity), SetupError> {
    let ca = match Ca::load(&options.data) {
        Ok(ca) => ca,
        Err(IdentityError::Missing { .. }) => {
            let path = options.data.join(CA_FILE);
            if path.exists() {
                return Err(InTheWay { path, why: "its key is not there" }.into());
            }
            // An interrupted init writes the key first.
            let ca = match Ca::create_with_key_of(&options.data, options.cluster.trim()) {
                Err(IdentityError::Missing { .. }) => Ca::create(options.cluster.trim())?,
                created => created?,
            };
            ca.store(&options.data)?;
            ca
        }
        Err(error) => return Err(error.into()),
    };
    let addresses = options.listen.iter().chain(&options.advertise);
    let identity = issue_identity(&ca, &options.node, &options.subcluster, addresses)?;
    identity.store(&options.data.join(IDENTITY_DIR))?;
    Ok((ca, identity))
}

/// The admin's account. The password is written to disk before its hash gets into the replicated state, so it
/// cannot be lost.
fn admin(options: &Options) -> Result<UserRecord, SetupError> {
    let path = options.data.join(PASSWORD_FILE);
    let password = match files::read_limited(&path, 4096)? {
        Some(bytes) if !bytes.trim_ascii().is_empty() => {
            Secret::new(String::from_utf8_lossy(bytes.trim_ascii()).into_owned())
        }
        _ => {
            let password = random_password().map_err(password_error)?;
            files::write_atomic(&path, format!("{}\n", password.expose()).as_bytes(), 0o600)?;
            password
        }
    };
    Ok(UserRecord {
        name: ADMIN.into(),
        password_hash: password::hash(&password).map_err(password_error)?,
        role: Role::Admin,
        full_name: String::new(),
        email: String::new(),
        created_time_ms: ecconfigd_replica::environment::now_ms(),
        generation: 0,
    })
}

fn password_error(source: password::PasswordError) -> SetupError {
    SetupError::Password { user: ADMIN, source }
}

/// 24 letters and digits: 142 random bits, without characters that need quoting in a shell or URL.
fn random_password() -> Result<Secret, password::PasswordError> {
    const LETTERS: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    let mut password = String::with_capacity(24);
    while password.len() < 24 {
        let mut bytes = [0u8; 32];
        getrandom::fill(&mut bytes).map_err(password::PasswordError::Random)?;
        // 248 = 4 × 62: larger bytes are discarded, because they would make some letters more likely.
        let letters = bytes.iter().filter(|byte| **byte < 248).map(|byte| char::from(LETTERS[usize::from(byte % 62)]));
        password.extend(letters.take(24 - password.len()));
    }
    Ok(Secret::new(password))
}

/// Creates the replicated state with its repositories, account and first node. Reuses the state of an
/// interrupted init.
async fn state(
    options: &Options,
    names: &Names,
    admin: UserRecord,
    identity: &Identity,
    advertise: &HostPort,
) -> Result<(), SetupError> {
    let core_options = || CoreOptions {
        data: options.data.clone(),
        node: names.node.clone(),
        address: advertise.to_string(),
        peers: BTreeMap::new(),
        limits: CoreLimits::default(),
    };
    let first_node = FirstNode {
        name: options.node.clone(),
        host: advertise.host.to_string(),
        port: advertise.port,
        subcluster: options.subcluster.clone(),
    };
    let repos = vec![
        (names.subcluster.clone(), first_files::subcluster_with_rules()),
        (RepoName::global(), first_files::global(&first_node)),
    ];
    let first =
        Bootstrap { cluster: options.cluster.trim().to_owned(), admin, subcluster: names.subcluster.clone(), repos };
    let core = match Core::bootstrap(core_options(), first).await {
        Err(Error::Exists { .. }) => Core::open(core_options()).await?,
        made => made?,
    };
    // Errors are returned only after the core has been shut down: it holds the state open, which a repeated
    // init needs.
    let registered = async {
        core.wait_ready(std::time::Duration::from_secs(30)).await?;
        let record = own_record(names, identity, advertise)?;
        core.nodes().register(&Actor::Server, RegisterNode { record, token: None }).await
    };
    let registered = registered.await;
    core.shutdown().await;
    registered?;
    Ok(())
}

fn own_record(names: &Names, identity: &Identity, advertise: &HostPort) -> Result<NodeRecord, Error> {
    let certificate = certificate_record(identity.cert_pem(), identity.peer().not_after).map_err(Error::internal)?;
    Ok(NodeRecord {
        name: names.node.clone(),
        subcluster: names.subcluster.clone(),
        kind: NodeKind::Server,
        raft_id: Some(FIRST_RAFT_ID),
        address: Some(advertise.to_string()),
        joined_time_ms: ecconfigd_replica::environment::now_ms(),
        certificates: vec![certificate],
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn random_passwords_are_letters_and_digits() {
        let (one, two) = (random_password().unwrap(), random_password().unwrap());
        assert!(one.expose().len() == 24 && one.expose().bytes().all(|b| b.is_ascii_alphanumeric()));
        assert_ne!(one.expose(), two.expose());
    }
}
