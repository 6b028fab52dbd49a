//! Dovecot. It loads its certificate only for a client. It logs that, so the proof connects only in updates.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use agent_core::Discrepancy;
use agent_machine::error::{Error, Result};
use agent_machine::processes;
use agent_machine::program::run;

use crate::recipe::Recipe;
use crate::shared::probe::{Daemon, connect, exchange};
use crate::shared::{complaints, unusable_part};
use crate::step::Step;

/// The ports on which Dovecot greets without TLS, each with the command that ends a session.
const PORTS: [(u16, &str); 3] = [(143, "a LOGOUT\r\n"), (110, "QUIT\r\n"), (24, "QUIT\r\n")];
/// What Dovecot says to a client when it cannot use a part of its configuration, each with that part.
const FAULTS: [(&str, &str); 2] = [
    ("Auth process broken", "its settings for authentication"),
    ("TLS initialization failed", "its certificate or key"),
];
/// After its process for authentication has failed, Dovecot delays greetings by 2, 4, 8 and 16 seconds.
const GREETING_TIME: Duration = Duration::from_secs(20);

pub(crate) struct Dovecot;

impl Recipe for Dovecot {
    fn probe(&self, step: &Step) -> Result {
        let daemon = Daemon::named("Dovecot", &["dovecot"])?;
        // Clients start new processes too, but only a reload replaces the one that logs.
        step.explained("dovecot", daemon.must_have_workers(step, &processes::named(&["log"]), "its log"))?;
        run(&["doveadm", "process", "status"])?;
        daemon.when_due(step, || {
            PORTS.iter().try_for_each(|(port, request)| {
                daemon.address(|other| other == *port).map_or(Ok(()), |address| exchange(address, request.as_bytes()))
            })
        })
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        let daemon = Daemon::named("Dovecot", &["dovecot"]);
        let Some(daemon) = daemon.ok().filter(|_| step.changed.is_some()) else { return Ok(Vec::new()) };
        let mut found = complaints::since(step.reloaded, "dovecot", &["failed: Address already in use"]);
        let Some(address) = daemon.address(|port| port == 143) else { return Ok(found) };
        let replies = begin_imap(address).map_err(|error| Error::silent(address, error))?;
        for (reply, part) in FAULTS.into_iter().filter(|(reply, _)| replies.contains(reply)) {
            found.push(unusable_part("Dovecot", part, reply));
        }
        Ok(found)
    }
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
