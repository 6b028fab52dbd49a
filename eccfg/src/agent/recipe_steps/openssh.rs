//! OpenSSH's server. Sessions outlive both a reload and a restart.

use super::error::Result;
use super::machine::processes;
use super::machine::program::run;
use super::probe::{Daemon, exchange};
use super::step::{Kind, Step};

pub(super) fn reload(step: &Step) -> Result {
    // After SIGHUP, sshd would try to bind the port that systemd holds, and end.
    step.load(step.is_socket_activated())
}

pub(super) fn probe(step: &Step) -> Result {
    // The processes of sessions listen too, on the ports that their users forward.
    let mut listeners = processes::named(&["sshd"]);
    listeners.retain(|process| {
        let title = process.arguments().join(" ");
        title.contains("[listener]") || title.starts_with("/usr/sbin/sshd")
    });
    let daemon = Daemon::of("sshd", listeners)?;
    daemon.must_listen()?;
    daemon.when_due(step, || {
        if step.kind == Kind::Verify {
            // sshd goes on without a port that is taken, and ignores its ports if it gets a socket from systemd.
            chosen_ports().into_iter().try_for_each(|port| daemon.must_listen_on(port))?;
        }
        daemon.address(|_| true).map_or(Ok(()), |address| exchange(address, b"SSH-2.0-eccluster\r\n"))
    })
}

/// Without the default port, which the unit or its socket may replace.
fn chosen_ports() -> Vec<u16> {
    let settings = run(&["sshd", "-T"]).map(|output| output.stdout).unwrap_or_default();
    let addresses = settings.lines().filter_map(|line| line.strip_prefix("listenaddress "));
    addresses.filter_map(|address| address.rsplit_once(':')?.1.parse::<u16>().ok()).filter(|port| *port != 22).collect()
}
