//! Listens with TLS on the address that `cluster.toml` has for this node, so that live counts add up over the
//! whole cluster without further settings.
//!
//! The address belongs to the configuration and may change, appear later on this machine, or never do: behind
//! NAT, other nodes use an address that this one does not have.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use config_documents::schema::values::HostPort;
use ec_daemon::identity::ReloadingIdentity;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::http::Listener;
use crate::service::Service;

/// How often a missing address is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(15);

/// Serves the node's own address until `stop`, and another one once the configuration changes it.
pub async fn serve(service: Arc<Service>, identity: Arc<ReloadingIdentity>, router: Router, stop: CancellationToken) {
    let mut last_problem = String::new();
    while !stop.is_cancelled() {
        let reconfigured = service.reconfigured.notified();
        let address = service.settings().own_address.clone();
        let listener = match &address {
            Some(address) => bind(address, &identity).await,
            None => Ok(None),
        };
        match listener {
            Ok(Some(listener)) => {
                tracing::info!(address = %listener.address(), tls = true, "listening");
                last_problem.clear();
                let changed = stop.child_token();
                let serving = tokio::spawn(listener.serve(router.clone(), changed.clone()));
                wait_for_other_address(&service, &address, &stop).await;
                changed.cancel();
                let _ = serving.await;
            }
            Ok(None) => drop(stop.run_until_cancelled(reconfigured).await),
            Err(error) => {
                let problem = error.to_string();
                if problem != last_problem {
                    tracing::warn!(problem, "other nodes may miss the live counts of this one");
                    last_problem = problem;
                }
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = reconfigured => {}
                    () = tokio::time::sleep(RETRY_DELAY) => {}
                }
            }
        }
    }
}

async fn wait_for_other_address(service: &Service, address: &Option<HostPort>, stop: &CancellationToken) {
    loop {
        let reconfigured = service.reconfigured.notified();
        if service.settings().own_address != *address || stop.run_until_cancelled(reconfigured).await.is_none() {
            return;
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum BindError {
    #[error("this machine does not have the address {0} of cluster.toml")]
    NotOurs(HostPort),
    #[error("cannot listen on {address}: {error}")]
    Listen { address: HostPort, error: std::io::Error },
    #[error(transparent)]
    Tls(Box<dyn std::error::Error + Send + Sync>),
}

/// Binds the address; `None` for a loopback address, which is served already.
async fn bind(address: &HostPort, identity: &Arc<ReloadingIdentity>) -> Result<Option<Listener>, BindError> {
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::AddrNotAvailable => BindError::NotOurs(address.clone()),
        _ => BindError::Listen { address: address.clone(), error },
    };
    let mut resolved: Vec<SocketAddr> = tokio::net::lookup_host(address.to_string()).await.map_err(failed)?.collect();
    // Debian's /etc/hosts has the machine's own name with 127.0.1.1.
    resolved.retain(|address| !address.ip().to_canonical().is_loopback());
    if resolved.is_empty() {
        return Ok(None);
    }
    let socket = TcpListener::bind(resolved.as_slice()).await.map_err(failed)?;
    Listener::new(socket, Some(identity)).map(Some).map_err(BindError::Tls)
}
