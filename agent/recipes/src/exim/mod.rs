//! Exim. It loads its certificate only for a client. It logs that, so the proof connects only in updates.

use std::net::SocketAddr;

use agent_core::Discrepancy;
use agent_machine::error::{Error, Result};
use agent_machine::program::run;

use crate::recipe::Recipe;
use crate::shared::probe::Daemon;
use crate::shared::{smtp, unusable_part};
use crate::step::Step;

pub(crate) struct Exim;

impl Recipe for Exim {
    fn reload(&self, step: &Step) -> Result {
        // Exim tries for minutes to get a port that is taken, and ignores a reload meanwhile.
        step.load(listening_exim().is_err() || step.note("failed").read::<bool>() == Some(true))
    }

    fn probe(&self, step: &Step) -> Result {
        let result = listening_exim().and_then(|daemon| daemon.when_due(step, || talk_to_exim(&daemon)));
        step.note("failed").write(&result.is_err());
        result
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        let Some(daemon) = listening_exim().ok().filter(|_| step.changed.is_some()) else { return Ok(Vec::new()) };
        // Without a certificate, Exim generates one. A variable may choose one that only other clients get.
        let certificate = exim_option(&daemon, "tls_certificate")?;
        if certificate.trim().is_empty() || certificate.contains('$') {
            return Ok(Vec::new());
        }
        let Some(address) = plain_exim_address(&daemon)? else { return Ok(Vec::new()) };
        let reply = smtp::tls_refusal(address).map_err(|error| Error::silent(address, error))?;
        Ok(Vec::from_iter(reply.map(|reply| unusable_part("Exim", "its certificate or key", &reply))))
    }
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
