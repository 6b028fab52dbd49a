//! OpenSSH's server. Sessions outlive both a reload and a restart.

mod overrides;
mod proof;

use std::net::SocketAddr;

use agent_core::Discrepancy;
use agent_machine::error::{Result, fail};
use agent_machine::program::run;
use agent_machine::systemctl;

use crate::recipe::{ProofProperties, Recipe};
use crate::shared::probe::{Daemon, exchange};
use crate::shared::sshd;
use crate::step::{Kind, Step};

const DEFAULT_PORT: u16 = 22;

pub(crate) struct OpenSsh;

impl Recipe for OpenSsh {
    fn reload(&self, step: &Step) -> Result {
        if !step.is_socket_activated() {
            return step.load(false);
        }
        // Ubuntu generates the addresses of the socket from sshd's files.
        let sockets: Vec<String> = step.units.iter().map(|unit| format!("{unit}.socket")).collect();
        let addresses = || systemctl::run(&["show", "--property=Listen", "--", &sockets[0]]).map(|shown| shown.stdout);
        let before = addresses()?;
        systemctl::daemon_reload()?;
        if addresses()? != before {
            systemctl::act(&["stop"], &step.units)?;
            systemctl::act(&["restart"], &sockets)?;
        }
        // After SIGHUP, sshd would try to bind the port that systemd holds, and end.
        step.load(true)
    }

    fn probe(&self, step: &Step) -> Result {
        let daemon = Daemon::of("sshd", sshd::listeners())?;
        daemon.must_listen()?;
        daemon.when_due(step, || {
            let configured = configured_addresses();
            if step.kind == Kind::Verify {
                // sshd goes on without a port that is taken. The unit or its socket may replace the default port.
                let mut chosen = configured.iter().map(SocketAddr::port).filter(|port| *port != DEFAULT_PORT);
                chosen.try_for_each(|port| daemon.must_listen_on(port))?;
            }
            must_listen_only_on(&daemon, &configured)?;
            daemon.address(|_| true).map_or(Ok(()), |address| exchange(address, b"SSH-2.0-eccluster\r\n"))
        })
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        proof::prove(step)
    }

    fn proof_properties(&self) -> ProofProperties {
        ProofProperties { reads_edited_lines: true, ..ProofProperties::default() }
    }
}

/// sshd ignores `Port` and `ListenAddress` if it gets a socket from systemd.
fn must_listen_only_on(daemon: &Daemon, configured: &[SocketAddr]) -> Result {
    let listeners: Vec<SocketAddr> = daemon.listeners().iter().map(|listener| listener.address).collect();
    let Some(stray) = stray_listener(&listeners, configured) else {
        return Ok(());
    };
    match ["ssh.socket", "sshd.socket"].into_iter().find(|socket| systemctl::is_active(socket)) {
        Some(socket) => fail(format!(
            "sshd listens on {stray} against its files, because {socket} decides that; change ListenStream there first"
        )),
        // The command line of the unit can name addresses too.
        None => Ok(()),
    }
}

/// Returns a listener that sshd's files do not allow. Files that choose no address or port allow all.
fn stray_listener(listeners: &[SocketAddr], configured: &[SocketAddr]) -> Option<SocketAddr> {
    if configured.iter().all(|address| address.ip().is_unspecified() && address.port() == DEFAULT_PORT) {
        return None;
    }
    listeners.iter().copied().find(|listener| !configured.iter().any(|address| allows(*address, *listener)))
}

fn allows(configured: SocketAddr, listener: SocketAddr) -> bool {
    configured.port() == listener.port() && (configured.ip().is_unspecified() || configured.ip() == listener.ip())
}

fn configured_addresses() -> Vec<SocketAddr> {
    addresses_in(&run(&["sshd", "-T"]).map(|output| output.stdout).unwrap_or_default())
}

/// `settings` is the output of `sshd -T`.
fn addresses_in(settings: &str) -> Vec<SocketAddr> {
    let addresses = settings.lines().filter_map(|line| line.strip_prefix("listenaddress ")?.split(' ').next());
    addresses.filter_map(|address| address.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_beyond_the_configured_addresses_is_stray() {
        for (settings, listener, is_stray) in [
            ("listenaddress 127.0.0.1:22", "[::]:22", true),
            ("listenaddress 127.0.0.1:22", "192.0.2.1:22", true),
            ("port 22\nlistenaddress 127.0.0.1:22 rdomain blue", "0.0.0.0:22", true),
            ("listenaddress [::1]:22\nlistenaddress 127.0.0.1:22", "127.0.0.1:22", false),
            ("listenaddress 0.0.0.0:2222", "0.0.0.0:22", true),
            ("listenaddress 0.0.0.0:2222", "192.0.2.1:2222", false),
            // The files choose nothing, or sshd could not read them.
            ("listenaddress [::]:22\nlistenaddress 0.0.0.0:22", "[::]:2222", false),
            ("", "[::]:22", false),
        ] {
            let listener: SocketAddr = listener.parse().unwrap();
            let found = stray_listener(&[listener], &addresses_in(settings));
            assert_eq!(found, is_stray.then_some(listener), "{settings}");
        }
    }
}
