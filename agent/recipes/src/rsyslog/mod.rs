//! rsyslog. Its protocol has no answers, and it goes on without an input that it cannot open.

use std::io::{ErrorKind, Read as _};
use std::net::Shutdown;

use agent_core::Discrepancy;
use agent_machine::error::{Error, Result, fail_on};
use agent_machine::program::journal;

use crate::recipe::Recipe;
use crate::shared::complaints;
use crate::shared::probe::{Daemon, connect};
use crate::step::Step;

/// It opens the file of an output with the first message for it.
const COMPLAINTS: [&str; 2] = ["omfile: creating parent directories", "': open error"];
const LOST_INPUT: [&str; 3] =
    ["Could not create tcp listener", "Could not create udp listener", "could not load module"];

pub(crate) struct Rsyslog;

impl Recipe for Rsyslog {
    fn probe(&self, step: &Step) -> Result {
        let daemon = Daemon::named("rsyslogd", &["rsyslogd"])?;
        if step.reloaded.is_some() {
            let logged = journal("rsyslog", daemon.processes[0].started);
            fail_on(logged.lines().filter(|line| LOST_INPUT.iter().any(|words| line.contains(words))))?;
        }
        let Some(address) = daemon.address(|_| true) else { return Ok(()) };
        daemon.when_due(step, || {
            // An input that works ends a session without messages.
            let ended = connect(address).and_then(|mut stream| {
                let _ = stream.shutdown(Shutdown::Write);
                stream.read(&mut [0; 64])
            });
            match ended {
                Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(Error::silent(address, error)),
                _ => Ok(()),
            }
        })
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        Ok(complaints::since(step.reloaded, "rsyslog", &COMPLAINTS))
    }
}
