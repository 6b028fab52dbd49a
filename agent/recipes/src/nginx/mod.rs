//! nginx.

mod sites;

use agent_core::{Discrepancy, RecipeProperties};
use agent_machine::error::Result;
use agent_machine::program::run;

use crate::recipe::Recipe;
use crate::shared::probe::{Daemon, exchange};
use crate::shared::web::{REQUEST, prove_sites};
use crate::step::Step;

pub(crate) struct Nginx;

impl Recipe for Nginx {
    fn properties(&self) -> RecipeProperties {
        RecipeProperties { verifies_reload: true, ..RecipeProperties::default() }
    }

    fn probe(&self, step: &Step) -> Result {
        let daemon = nginx()?;
        daemon.must_have_workers(step, &daemon.processes, "its error log")?;
        daemon.when_due(step, || {
            let address = daemon.address(|port| port == 80);
            let address = address.or_else(|| daemon.address(|_| true).filter(|_| has_only_http()));
            address.map_or(Ok(()), |address| exchange(address, REQUEST))
        })
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        prove_sites(step, nginx, sites::ignored)
    }
}

fn nginx() -> Result<Daemon> {
    Daemon::named("nginx", &["nginx"])
}

/// False if a port may lead to a database or a mail server.
fn has_only_http() -> bool {
    let is_other = |line: &str| matches!(line.split('{').next().map(str::trim), Some("stream" | "mail"));
    run(&["nginx", "-T"]).is_ok_and(|output| !output.stdout.lines().any(is_other))
}
