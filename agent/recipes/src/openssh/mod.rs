//! OpenSSH's server. Sessions outlive both a reload and a restart.

mod config;
mod overrides;
mod proof;
mod sshd;

use std::net::SocketAddr;
use std::path::Path;

pub(super) use self::proof::prove;
pub(super) use self::sshd::{Settings, Sshd};
use super::error::{Result, fail};
use super::machine::program::{run, systemctl};
use super::probe::{Daemon, exchange};
use super::step::{Kind, Step};

const DEFAULT_PORT: u16 = 22;

pub(super) fn reload(step: &Step) -> Result {
    if !step.is_socket_activated() {
        return step.load(false);
    }
    // Ubuntu generates the addresses of the socket from sshd's files.
    let sockets: Vec<String> = step.units.iter().map(|unit| format!("{unit}.socket")).collect();
    let addresses = || run(&["systemctl", "show", "--property=Listen", "--", &sockets[0]]).map(|shown| shown.stdout);
    let before = addresses()?;
    run(&["systemctl", "daemon-reload"])?;
    if addresses()? != before {
        systemctl(&["stop"], &step.units)?;
        systemctl(&["restart"], &sockets)?;
    }
    // After SIGHUP, sshd would try to bind the port that systemd holds, and end.
    step.load(true)
}

pub(super) fn probe(step: &Step) -> Result {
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

/// Whether sshd's main file includes this one.
pub(super) fn reads(file: &Path) -> bool {
    config::Config::read(Path::new(config::MAIN), &[]).reads(file)
}

/// For remedies. A reload would end a listener that has its socket from systemd.
pub(super) fn restart_command() -> &'static str {
    if Path::new("/etc/debian_version").exists() { "`systemctl restart ssh`" } else { "`systemctl restart sshd`" }
}

/// sshd ignores `Port` and `ListenAddress` if it gets a socket from systemd.
fn must_listen_only_on(daemon: &Daemon, configured: &[SocketAddr]) -> Result {
    let listeners: Vec<SocketAddr> = daemon.listeners().iter().map(|listener| listener.address).collect();
    let Some(stray) = stray_listener(&listeners, configured) else {
        return Ok(());
    };
    match ["ssh.socket", "sshd.socket"].into_iter().find(|socket| run(&["systemctl", "is-active", socket]).is_ok()) {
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
