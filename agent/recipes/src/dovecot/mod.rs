//! Exim and Dovecot. Both load their certificates only for a client. They log it, so their proofs connect only in updates.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use agent_core::{Cause, Discrepancy};

use super::error::{Error, Result};
use super::machine::program::run;
use super::machine::{complaints, processes};
use super::probe::{Daemon, connect, exchange};
use super::smtp;
use super::step::Step;

/// The ports on which Dovecot greets without TLS, each with the command that ends a session.
const DOVECOT_PORTS: [(u16, &str); 3] = [(143, "a LOGOUT\r\n"), (110, "QUIT\r\n"), (24, "QUIT\r\n")];
/// What Dovecot says to a client when it cannot use a part of its configuration, each with that part.
const DOVECOT_FAULTS: [(&str, &str); 2] = [
    ("Auth process broken", "its settings for authentication"),
    ("TLS initialization failed", "its certificate or key"),
];
/// After its process for authentication has failed, Dovecot delays greetings by 2, 4, 8 and 16 seconds.
const GREETING_TIME: Duration = Duration::from_secs(20);

pub(super) fn reload_exim(step: &Step) -> Result {
    // Exim tries for minutes to get a port that is taken, and ignores a reload meanwhile.
    step.load(listening_exim().is_err() || step.note("failed").read::<bool>() == Some(true))
}

pub(super) fn probe_exim(step: &Step) -> Result {
    let result = listening_exim().and_then(|daemon| daemon.when_due(step, || talk_to_exim(&daemon)));
    step.note("failed").write(&result.is_err());
    result
}

pub(super) fn prove_exim(step: &Step) -> Result<Vec<Discrepancy>> {
    let Some(daemon) = listening_exim().ok().filter(|_| step.changed.is_some()) else { return Ok(Vec::new()) };
    // Without a certificate, Exim generates one. A variable may choose one that only other clients get.
    let certificate = exim_option(&daemon, "tls_certificate")?;
    if certificate.trim().is_empty() || certificate.contains('$') {
        return Ok(Vec::new());
    }
    let Some(address) = plain_exim_address(&daemon)? else { return Ok(Vec::new()) };
    let reply = smtp::tls_refusal(address).map_err(|error| Error::silent(address, error))?;
    Ok(Vec::from_iter(reply.map(|reply| refusal("Exim", "its certificate or key", &reply))))
}

fn talk_to_exim(daemon: &Daemon) -> Result {
    plain_exim_address(daemon)?.map_or(Ok(()), |address| smtp::talk(address, "localhost", false))
}

fn plain_exim_address(daemon: &Daemon) -> Result<Option<SocketAddr>> {
    let with_tls = exim_option(daemon, "tls_on_connect_ports")?;
    Ok(daemon.address(|port| port != 465 && with_tls.split(':').all(|other| other.trim() != port.to_string())))
}

fn exim_option(daemon: &Daemon, name: &str) -> Result<String> {
    Ok(run(&[daemon.processes[0].name.as_str(), "-n", "-bP", name])?.stdout)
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

pub(super) fn prove_dovecot(step: &Step) -> Result<Vec<Discrepancy>> {
    let daemon = Daemon::named("Dovecot", &["dovecot"]);
    let Some(daemon) = daemon.ok().filter(|_| step.changed.is_some()) else { return Ok(Vec::new()) };
    let mut found = complaints::since(step.reloaded, "dovecot", &["failed: Address already in use"]);
    let Some(address) = daemon.address(|port| port == 143) else { return Ok(found) };
    let replies = begin_imap(address).map_err(|error| Error::silent(address, error))?;
    for (reply, part) in DOVECOT_FAULTS.into_iter().filter(|(reply, _)| replies.contains(reply)) {
        found.push(refusal("Dovecot", part, reply));
    }
    Ok(found)
}

/// Returns the greeting, and the replies to `STARTTLS` if the greeting offers that.
fn begin_imap(address: SocketAddr) -> io::Result<String> {
    let stream = connect(address)?;
    stream.set_read_timeout(Some(GREETING_TIME))?;
    let mut reader = BufReader::new(&stream);
    let mut replies = String::new();
    reader.read_line(&mut replies)?;
    if replies.contains("Waiting for authentication process") {
        reader.read_line(&mut replies)?;
    }
    if replies.contains("STARTTLS") {
        (&stream).write_all(b"a STARTTLS\r\n")?;
        reader.read_line(&mut replies)?;
        // A server that works now waits for a handshake, and may end the connection in any way.
        let _ = stream.shutdown(Shutdown::Write);
        let _ = reader.read_to_string(&mut replies);
    }
    Ok(replies)
}

fn refusal(program: &str, part: &str, reply: &str) -> Discrepancy {
    Discrepancy {
        cause: Cause::Refused,
        subject: part.to_owned(),
        committed: String::new(),
        files: BTreeSet::new(),
        message: format!("{program} cannot use {part}, and answers clients with \"{reply}\""),
        remedy: "correct what its log reports".to_owned(),
    }
}
