//! Binds this node's endpoint. At boot its name may be resolvable, and its address configured, later than the
//! daemon starts. Later changes of its address are found by the `resolver`.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ec_daemon::os::shutdown::Shutdown;

use super::resolver::PeerResolver;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::history::History;
use crate::daemon::status::readiness::Readiness;

/// Pause before the next attempt to bind this node's endpoint.
const BIND_RETRY: Duration = Duration::from_millis(200);

pub async fn bind(
    config: &NodeConfig,
    resolver: &mut PeerResolver,
    readiness: &Readiness,
    history: &History,
    shutdown: &Shutdown,
) -> anyhow::Result<UdpSocket> {
    let endpoint = config.listen.to_string();
    let stop = shutdown.token();
    let mut warned = String::new();
    loop {
        let waits_for = match resolver.own(&config.listen).await {
            Ok(addresses) => match UdpSocket::bind(&addresses[..]) {
                Ok(socket) => return Ok(socket),
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    "waiting until this node's own address is configured".to_owned()
                }
                Err(error) => return Err(error).with_context(|| format!("cannot listen on {endpoint} (UDP)")),
            },
            Err(error) => format!("waiting until this node's own name is resolved: {error}"),
        };
        if stop.is_cancelled() {
            bail!("{endpoint}: stopped while {waits_for}");
        }
        if warned != waits_for {
            tracing::warn!(endpoint, "{waits_for}");
            history.record("start", format!("{waits_for} ({endpoint})"));
            readiness.set_waiting(Some(format!("{waits_for} ({endpoint})")));
            warned = waits_for;
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = tokio::time::sleep(BIND_RETRY) => {}
        }
    }
}
