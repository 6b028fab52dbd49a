//! Exim and Dovecot.

use super::error::Result;
use super::machine::processes;
use super::machine::program::run;
use super::probe::{Daemon, exchange};
use super::smtp;
use super::step::Step;

/// The ports on which Dovecot greets without TLS, each with the command that ends a session.
const DOVECOT_PORTS: [(u16, &str); 3] = [(143, "a LOGOUT\r\n"), (110, "QUIT\r\n"), (24, "QUIT\r\n")];

pub(super) fn reload_exim(step: &Step) -> Result {
    // Exim tries for minutes to get a port that is taken, and ignores a reload meanwhile.
    step.load(listening_exim().is_err() || step.note("failed").read::<bool>() == Some(true))
}

pub(super) fn probe_exim(step: &Step) -> Result {
    let result = listening_exim().and_then(|daemon| daemon.when_due(step, || talk_to_exim(&daemon)));
    step.note("failed").write(&result.is_err());
    result
}

fn talk_to_exim(daemon: &Daemon) -> Result {
    let option = |name: &str| run(&[daemon.processes[0].name.as_str(), "-n", "-bP", name]).map(|output| output.stdout);
    let with_tls = option("tls_on_connect_ports")?;
    let is_plain = |port: u16| port != 465 && with_tls.split(':').all(|other| other.trim() != port.to_string());
    let Some(address) = daemon.address(is_plain) else { return Ok(()) };
    smtp::talk(address, "localhost", false)
}

fn listening_exim() -> Result<Daemon> {
    let daemon = Daemon::named("Exim", &["exim4", "exim"])?;
    daemon.must_listen()?;
    Ok(daemon)
}

pub(super) fn probe_dovecot(step: &Step) -> Result {
    let daemon = Daemon::named("Dovecot", &["dovecot"])?;
    // Clients start new processes too, but only a reload replaces the one that logs.
    step.explained("dovecot", daemon.must_have_workers(step, &processes::named(&["log"]), "its log"))?;
    run(&["doveadm", "process", "status"])?;
    daemon.when_due(step, || {
        DOVECOT_PORTS.iter().try_for_each(|(port, request)| {
            daemon.address(|other| other == *port).map_or(Ok(()), |address| exchange(address, request.as_bytes()))
        })
    })
}
