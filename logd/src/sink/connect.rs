//! Connections to sinks over TCP, optionally with TLS.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::values::{Host, HostPort};
use ec_daemon::identity::{Fingerprint, ReloadingIdentity};
use ec_daemon::os::files::read_text;
use ec_wire::sync::blocking;
use nix::sys::socket::{setsockopt, sockopt};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::SinkError;

/// The timeout of connecting and of the handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A bidirectional byte stream to a sink.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// How to connect to a sink.
pub(super) struct Connector<'a> {
    pub(super) sink: &'a str,
    pub(super) secrets: &'a Path,
    pub(super) identity: Option<&'a Arc<ReloadingIdentity>>,
}

impl Connector<'_> {
    pub(super) async fn plain(&self, address: &HostPort) -> Result<TcpStream, SinkError> {
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address.to_string()));
        let connected = connecting.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = connected.map_err(|source| SinkError::Connect { address: address.to_string(), source })?;
        let _ = stream.set_nodelay(true);
        // Detects a sink whose machine vanished, also while there is nothing to send.
        let _ = setsockopt(&stream, sockopt::KeepAlive, &true);
        let _ = setsockopt(&stream, sockopt::TcpKeepIdle, &30);
        Ok(stream)
    }

    /// Returns once one of the cluster's present CAs has ended. Never returns for a sink with a CA of its own.
    pub(super) async fn until_ca_ends(&self) {
        let Some(identity) = self.identity else { return std::future::pending().await };
        let mut changes = identity.changes();
        let former = Fingerprint::of_pem_bundle(identity.current().ca_pem());
        while changes.changed().await.is_ok() {
            let present = Fingerprint::of_pem_bundle(identity.current().ca_pem());
            if former.iter().any(|ca| !present.contains(ca)) && !matches!(self.ca().await, Ok(Some(_))) {
                return;
            }
        }
    }

    /// Adds TLS to a connection. The sink must prove the name by which it is addressed, with a certificate of
    /// its own CA if one is configured, otherwise of the cluster's.
    pub(super) async fn secure(&self, stream: TcpStream, address: &HostPort) -> Result<Box<dyn Stream>, SinkError> {
        let ca = match (self.ca().await?, self.identity) {
            (Some(ca), _) => ca,
            (None, Some(identity)) => identity.current().ca_pem().to_owned(),
            (None, None) => {
                let path = self.ca_path();
                return Err(SinkError::Tls(format!("there is neither {} nor an identity", path.display())));
            }
        };
        let mut config = ec_daemon::identity::tls::client_config(&ca, self.identity.cloned())
            .map_err(|error| SinkError::Tls(ec_wire::error::Chain(&error).to_string()))?;
        // Sinks do not negotiate HTTP.
        config.alpn_protocols.clear();
        let name = match &address.host {
            Host::Ip(ip) => ServerName::from(*ip),
            Host::Name(name) => {
                ServerName::try_from(name.to_string()).map_err(|error| SinkError::Tls(error.to_string()))?
            }
        };
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let secured = tokio::time::timeout(CONNECT_TIMEOUT, handshake).await.map_err(|_| SinkError::Timeout)?;
        let stream = secured.map_err(|source| SinkError::Connect { address: address.to_string(), source })?;
        Ok(Box::new(stream))
    }

    fn ca_path(&self) -> PathBuf {
        self.secrets.join(format!("{}.ca.pem", self.sink))
    }

    /// The CA of the sink, if it has one of its own.
    pub(super) async fn ca(&self) -> Result<Option<String>, SinkError> {
        self.read(&self.ca_path()).await
    }

    /// The sink's credentials, if there are any.
    pub(super) async fn credentials(&self) -> Result<Option<String>, SinkError> {
        let text = self.read(&self.secrets.join(self.sink)).await?;
        Ok(text.map(|text| text.trim().to_owned()))
    }

    /// Reads a file; `None` if it does not exist.
    async fn read(&self, path: &Path) -> Result<Option<String>, SinkError> {
        let file = path.to_owned();
        match blocking(move || read_text(&file)).await.flatten() {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(SinkError::Secret { path: path.into(), source }),
        }
    }
}
