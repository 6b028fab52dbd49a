//! The common options of all daemons, and the resources that [`DaemonOptions::open`] sets up from them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use ec_wire::timestamps;

use super::{Settings, Subscription, Wanted};
use crate::client::{ApiClient, SERVERS_FILE};
use crate::control::disks;
use crate::enroll::Renewer;
use crate::identity::{ClusterKey, IdentityError, ReloadingIdentity, check_node_name, default_dir};
use crate::os::files::{self, FileError};
use crate::os::shutdown::Shutdown;
use crate::os::{fstab, node_files};
use crate::program_trust;
use crate::proxy::{self, ProxyError, ProxySetting};
use config_documents::SearchPath;
use config_documents::search_path::SearchPathError;
use ec_lock::{DirLock, LockError, Owner};
use ec_wire::error::Chain;
use ec_wire::{ClientError, ServerUrl};

/// Selects the source of a daemon's configuration and the node it acts as.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Configuration")]
pub struct DaemonOptions {
    /// The node to act as [default: the one the identity names]
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Follow a working copy, or a directory laid out like one
    #[arg(long, value_name = "DIR", required_unless_present = "server", conflicts_with = "server")]
    pub conf: Option<PathBuf>,
    /// Follow the cluster's servers, tried in order; repeat for several
    #[arg(long, value_name = "URL")]
    pub server: Vec<ServerUrl>,
    /// The directory for state that must survive a restart [default: /var/lib/eccluster/PROGRAM/NODE]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// The node's key, certificate and CA [default: /etc/eccluster/identity]
    #[arg(long, value_name = "DIR", default_value_os_t = default_dir(), hide_default_value = true)]
    pub identity: PathBuf,
    /// 32 bytes in hex, the same on all members: authenticates them to each other without certificates
    #[arg(long, value_name = "FILE")]
    pub cluster_key: Option<PathBuf>,
}

/// A daemon could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// Neither an option nor an identity names the node.
    #[error("no node is named: give --node, or an identity in {}", identity.display())]
    NoNode {
        /// The directory without an identity.
        identity: PathBuf,
    },
    /// The option contradicts the identity.
    #[error("--node {node} is not the node of the identity in {}, which is {certified}", identity.display())]
    OtherNode {
        /// The node of the option.
        node: String,
        /// The node of the certificate.
        certified: String,
        identity: PathBuf,
    },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The client of the servers could not be set up.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The data directory could not be created.
    #[error(transparent)]
    Data(#[from] FileError),
    #[error(transparent)]
    Lock(#[from] LockError),
    /// `EC_CONF_SEARCH_PATH` is invalid.
    #[error("EC_CONF_SEARCH_PATH: {0}")]
    SearchPath(#[from] SearchPathError),
}

/// The resources of a running daemon.
#[derive(Debug)]
pub struct Daemon {
    pub node: String,
    /// The subcluster in the node's certificate; `None` without one.
    pub subcluster: Option<String>,
    /// The data directory, which `lock` protects.
    pub data: PathBuf,
    /// `None` without an identity. It is reloaded in the background and, if there are servers, renewed.
    pub identity: Option<Arc<ReloadingIdentity>>,
    /// A client that authenticates as the node; `None` without servers.
    pub client: Option<ApiClient>,
    /// The key that members share when they have no certificates.
    pub cluster_key: Option<ClusterKey>,
    pub subscription: Subscription,
    /// Must be held as long as the daemon uses the data directory.
    pub lock: DirLock,
}

impl DaemonOptions {
    /// Sets up a daemon: determines its node, locks its data directory, and subscribes to the wanted files.
    /// Background tasks run on `shutdown` and end with it.
    pub async fn open(&self, program: &str, wanted: Wanted, shutdown: &Shutdown) -> Result<Daemon, DaemonError> {
        let identity = self.load_identity()?;
        let node = self.node_of(identity.as_deref())?;
        let cluster_key = self.cluster_key.as_deref().map(ClusterKey::load).transpose()?;
        let data = self.data.clone().unwrap_or_else(|| default_data(program, &node));
        disks::record(program, &data);
        fstab::refuse_unmounted(&data)?;
        files::create_dirs(&data, 0o755)?;
        // The subscription reads its cache from the data directory, so the lock comes first.
        let lock = DirLock::acquire(&data, &Owner::current(program, &node))?;
        let search_path = SearchPath::from_env(&node).transpose()?;
        if let Some(search_path) = &search_path {
            tracing::warn!(%search_path, "EC_CONF_SEARCH_PATH overrides the node's search path");
        }
        let subcluster = identity.as_ref().map(|identity| identity.current().peer().subcluster.clone());
        let settings = Settings {
            program: program.into(),
            node: node.clone(),
            subcluster: subcluster.clone(),
            data: data.clone(),
            wanted,
            search_path,
            reloads: shutdown.reloads(),
            stop: shutdown.token(),
        };
        if !self.server.is_empty()
            && let Err(error) = use_proxy_of_machine()
        {
            // The daemon still runs with the configuration in its cache.
            tracing::error!(error = %Chain(&error), "the proxy of boot.toml is not used");
        }
        let client = self.client(identity.clone())?;
        let client = client.map(|client| client.learning_servers(vec![data.join(SERVERS_FILE)]));
        let subscription = match (&self.conf, &client) {
            (Some(conf), _) => Subscription::conf_dir(conf, settings),
            (None, Some(client)) => Subscription::server(client.clone(), settings),
            (None, None) => return Err(no_source().into()),
        };
        maintain_identity(program, identity.as_ref(), client.as_ref(), shutdown);
        shutdown.spawn(disks::watch(program.into(), data.clone(), shutdown.token()));
        Ok(Daemon { node, subcluster, data, identity, client, cluster_key, subscription, lock })
    }

    /// An identity is required with servers, and optional with a directory.
    fn load_identity(&self) -> Result<Option<Arc<ReloadingIdentity>>, DaemonError> {
        match ReloadingIdentity::load(&self.identity) {
            Ok(identity) => Ok(Some(identity)),
            Err(IdentityError::Missing { .. }) if self.server.is_empty() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn node_of(&self, identity: Option<&ReloadingIdentity>) -> Result<String, DaemonError> {
        let certified = identity.map(|identity| identity.current().node().to_owned());
        match (&self.node, certified) {
            (Some(node), Some(certified)) if *node != certified => {
                Err(DaemonError::OtherNode { node: node.clone(), certified, identity: self.identity.clone() })
            }
            (Some(node), _) => {
                check_node_name(node)?;
                Ok(node.clone())
            }
            (None, Some(certified)) => Ok(certified),
            (None, None) => Err(DaemonError::NoNode { identity: self.identity.clone() }),
        }
    }

    fn client(&self, identity: Option<Arc<ReloadingIdentity>>) -> Result<Option<ApiClient>, DaemonError> {
        match identity {
            Some(identity) if !self.server.is_empty() => Ok(Some(ApiClient::as_node(self.server.clone(), identity)?)),
            _ => Ok(None),
        }
    }
}

fn use_proxy_of_machine() -> Result<(), ProxyError> {
    if let Some(setting) = ProxySetting::of_machine(&node_files::config_dir())? {
        proxy::set(setting.load_at_start()?);
    }
    Ok(())
}

fn no_source() -> ClientError {
    ClientError::Setup { what: "configuration", why: "neither --conf nor --server is given".into() }
}

/// The default data directory.
pub fn default_data(program: &str, node: &str) -> PathBuf {
    Path::new("/var/lib/eccluster").join(program).join(node)
}

fn maintain_identity(
    program: &str,
    identity: Option<&Arc<ReloadingIdentity>>,
    client: Option<&ApiClient>,
    shutdown: &Shutdown,
) {
    let Some(identity) = identity else { return };
    let peer = identity.current().peer().clone();
    if peer.has_expired() {
        tracing::warn!(until = %timestamps::certificate_date(peer.not_after), "by this machine's clock the node's certificate has expired");
    }
    shutdown.spawn(program_trust::follow(program.into(), identity.clone(), shutdown.token()));
    if let Some(client) = client {
        shutdown.spawn(Renewer::new(identity.clone()).run(client.clone(), shutdown.token()));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::identity::{Ca, DEFAULT_VALIDITY, KeyRequest, NodeCert, NodeRole};
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Program {
        #[command(flatten)]
        daemon: DaemonOptions,
    }

    fn parse(args: &[&str]) -> Result<DaemonOptions, clap::error::ErrorKind> {
        let program = Program::try_parse_from([&["program"], args].concat());
        program.map(|program| program.daemon).map_err(|error| error.kind())
    }

    #[test]
    fn options_require_exactly_one_source() {
        use clap::error::ErrorKind::{ArgumentConflict, MissingRequiredArgument, ValueValidation};
        assert_eq!(parse(&[]).unwrap_err(), MissingRequiredArgument);
        assert_eq!(parse(&["--conf", "/c", "--server", "https://a:1"]).unwrap_err(), ArgumentConflict);
        assert_eq!(parse(&["--server", "http://a:1"]).unwrap_err(), ValueValidation);
        assert_eq!(parse(&["--conf", "/c"]).unwrap().identity, default_dir());
        let servers = parse(&["--server", "https://a:1", "--server", "b"]).unwrap().server;
        assert_eq!(servers.iter().map(ServerUrl::as_str).collect::<Vec<_>>(), ["https://a:1", "https://b:2027"]);
    }

    #[tokio::test]
    async fn daemon_acts_as_node_of_its_identity() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        let options = |node: Option<&str>| DaemonOptions {
            node: node.map(Into::into),
            conf: Some(path("conf")),
            data: Some(path("data")),
            identity: path("identity"),
            ..DaemonOptions::default()
        };
        let shutdown = Shutdown::new();
        let open = async |options: DaemonOptions| options.open("logd", Wanted::default(), &shutdown).await;

        assert!(matches!(open(options(None)).await, Err(DaemonError::NoNode { .. })));
        assert!(matches!(open(options(Some("../n1"))).await, Err(DaemonError::Identity(_))));
        let daemon = open(options(Some("n1"))).await.unwrap();
        assert_eq!((&*daemon.node, daemon.subcluster.as_deref(), daemon.identity.is_some()), ("n1", None, false));
        let held = open(options(Some("n1"))).await.unwrap_err().to_string();
        assert!(held.contains("logd of node n1"), "{held}");
        drop(daemon);
        let with_servers = DaemonOptions { conf: None, server: vec!["n1".parse().unwrap()], ..options(Some("n1")) };
        assert!(matches!(open(with_servers).await, Err(DaemonError::Identity(IdentityError::Missing { .. }))));

        let key = KeyRequest::generate("n1").unwrap();
        let ca = Ca::create("test").unwrap();
        let cert = NodeCert::new("n1", "east", NodeRole::Client);
        let chain = ca.issue(key.csr_pem(), &cert, DEFAULT_VALIDITY).unwrap();
        key.into_identity(&chain.pem, &chain.ca_pem).unwrap().store(&path("identity")).unwrap();
        let other = open(options(Some("n2"))).await.unwrap_err().to_string();
        assert!(other.contains("--node n2") && other.contains("which is n1"), "{other}");
        let daemon = open(options(None)).await.unwrap();
        assert_eq!((&*daemon.node, daemon.subcluster.as_deref(), daemon.client.is_some()), ("n1", Some("east"), false));
    }
}
