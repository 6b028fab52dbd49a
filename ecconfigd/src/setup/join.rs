//! `ecconfigd join`: makes this machine a member of an existing cluster.
//!
//! The steps are ordered so that an interrupted join can be repeated at any point: the key is written to disk
//! before it is sent, and the cluster recognises a repeated join by key and token, although the token is used
//! up by then. `ecconfigd.toml`, which `run` needs, is written last. From then on the leader adds the node to
//! the Raft group, first as a learner; the node only has to run.
//!
//! A join that fails removes what it has written (`data_dir.rs`), unless the cluster may have accepted
//! the node: then the key must stay, because the token admits no other.

use std::path::{Path, PathBuf};
use std::{fs, io};

use config_documents::schema::values::HostPort;
use ec_daemon::client::{ApiClient, ClientError, ServerUrl};
use ec_daemon::identity::{Fingerprint, Identity, JoinToken, KeyRequest};
use ec_daemon::os::{files, node_files};
use ec_wire::{JoinRequest, JoinResponse};
use ecconfigd_replica::core::Core;
use serde::Serialize;

use crate::setup::SetupError;
use crate::setup::data_dir::{self, CA_FILE, IDENTITY_DIR, InTheWay, KEY_FILE, NewDataDir};
use crate::setup::machine::{advertised, host_name, local_url, node_name, run_command, write_config, write_node_files};

#[derive(Debug, Clone)]
pub struct Options {
    /// The data directory; created if it does not exist.
    pub data: PathBuf,
    pub node: String,
    /// At least one.
    pub listen: Vec<HostPort>,
    /// The address at which others reach the node; default: the first listen address.
    pub advertise: Option<HostPort>,
    /// Servers of the cluster, tried in order.
    pub servers: Vec<ServerUrl>,
    /// The one-time token.
    pub token: JoinToken,
    /// Replicate everything and never vote.
    pub learner: bool,
    /// The directory of the node-local files, such as `/etc/eccluster`; `None`: write none.
    pub config: Option<PathBuf>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub cluster: String,
    pub node: String,
    pub subcluster: String,
    /// The member's id in the Raft group.
    pub raft_id: u64,
    pub url: String,
    /// Path of the CA's certificate.
    pub ca: PathBuf,
    /// SHA-256 of the CA's certificate, as in the token.
    pub ca_fingerprint: String,
    /// Path of the directory with the node's identity.
    pub identity: PathBuf,
    /// The units that were started, if the machine has some.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub started: Vec<&'static str>,
    /// The next command.
    pub next: String,
    /// What is left to the user.
    #[serde(skip)]
    pub notes: Vec<String>,
}

/// Joins the cluster and writes the data directory.
pub async fn join(options: &Options) -> Result<Report, SetupError> {
    let node = node_name(&options.node).map_err(SetupError::Name)?;
    let data = &options.data;
    let mut new = NewDataDir::open_without_cluster(data, &options.node)?;
    let address = advertised(&options.listen, options.advertise.as_ref()).ok_or(SetupError::NoAddress)?;
    let key_path = data.join(KEY_FILE);
    if !key_path.exists() {
        data_dir::check_free(data)?;
    }
    check_ca(data, &options.token)?;
    let client = connect(options).await?;
    let key = KeyRequest::load_or_generate(&key_path, &options.node)?;
    // From here on the cluster may accept the node, even if this command ends before the response.
    new.files.keep();
    let response = match request_certificate(&client, options, &address, key.csr_pem()).await {
        Err(error) if error.had_no_effect() => {
            new.files.discard();
            return Err(error.into());
        }
        response => response?,
    };
    let identity = key.into_identity(&response.certificate_pem, &response.ca_pem)?;
    let is_of_cluster = Fingerprint::of_pem_bundle(identity.ca_pem()).contains(&options.token.ca_fingerprint());
    if !is_of_cluster || identity.node() != options.node {
        return Err(SetupError::Name("the response contains the certificate of another cluster or node".into()));
    }
    Core::prepare_joined(data, &node, response.raft_id).map_err(SetupError::Prepare)?;
    identity.store(&data.join(IDENTITY_DIR))?;
    files::write_atomic(&data.join(CA_FILE), response.ca_pem.as_bytes(), 0o644)?;
    write_config(data, &options.listen, options.advertise.as_ref())?;
    // The key is in the identity now.
    if let Err(error) = fs::remove_file(&key_path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %key_path.display(), %error, "the join's copy of the key is left behind");
    }
    let mut notes: Vec<String> = response.note.into_iter().collect();
    if let Some(config) = &options.config {
        let others = options.servers.iter().map(ToString::to_string);
        let servers: Vec<String> = local_url(&options.listen).into_iter().chain(others).collect();
        notes.extend(write_node_files(config, data, &servers));
    }
    Ok(Report {
        cluster: response.cluster,
        node: options.node.clone(),
        subcluster: response.subcluster,
        raft_id: response.raft_id,
        url: format!("https://{address}"),
        ca: data.join(CA_FILE),
        ca_fingerprint: options.token.ca_fingerprint().to_string(),
        identity: data.join(IDENTITY_DIR),
        started: Vec::new(),
        next: run_command(data),
        notes,
    })
}

/// Refuses to replace the certificate of another CA.
fn check_ca(data: &Path, token: &JoinToken) -> Result<(), SetupError> {
    let path = data.join(CA_FILE);
    let Some(present) = files::read_limited(&path, 1 << 20)? else { return Ok(()) };
    if Fingerprint::of_pem_bundle(&String::from_utf8_lossy(&present)).contains(&token.ca_fingerprint()) {
        return Ok(());
    }
    Err(InTheWay { path, why: "it is not the CA of the token's cluster" }.into())
}

/// A client that trusts the CA whose fingerprint is in the token. Returns once a server has proved that it
/// belongs to that cluster, so that a wrong address costs neither the token nor a key on disk.
async fn connect(options: &Options) -> Result<ApiClient, ClientError> {
    let (client, _) = ApiClient::pinned(options.servers.clone(), options.token.ca_fingerprint())?;
    client.get_bytes("/healthz", 1 << 16).await?;
    Ok(client)
}

/// Whether this machine is the joining node already. Its agent and daemons then keep their identity.
fn is_enrolled(options: &Options) -> bool {
    let Some(config) = &options.config else { return false };
    Identity::load(&config.join(node_files::IDENTITY)).is_ok_and(|identity| identity.node() == options.node)
}

/// Requests the certificate.
async fn request_certificate(
    client: &ApiClient,
    options: &Options,
    address: &HostPort,
    csr_pem: &str,
) -> Result<JoinResponse, ClientError> {
    let names = options.listen.iter().map(|address| address.host.to_string()).chain(host_name());
    let request = JoinRequest {
        token: options.token.expose().to_string(),
        node: options.node.clone(),
        csr_pem: csr_pem.to_owned(),
        address: address.to_string(),
        names: names.collect(),
        learner: options.learner,
        is_enrolled: is_enrolled(options),
    };
    // The idempotency key makes the request repeatable on every server.
    client.post_json_idempotent("/api/v1/join", &request, &options.token.id()).await
}
