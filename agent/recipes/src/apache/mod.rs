//! Apache's HTTP server.

use std::path::Path;

use agent_core::Discrepancy;
use agent_machine::error::Result;
use agent_machine::files;
use agent_machine::program::run;

use crate::recipe::Recipe;
use crate::shared::probe::{Daemon, exchange};
use crate::shared::web::{REQUEST, cached, prove_sites, unread_sites};
use crate::step::Step;

pub(crate) struct Apache;

impl Recipe for Apache {
    fn reload(&self, step: &Step) -> Result {
        // The main process keeps its environment and its multi-processing module, with the limits of that.
        step.load(step.listed().map(files::name).any(|name| name == "envvars" || name.contains("mpm")))
    }

    fn probe(&self, step: &Step) -> Result {
        let daemon = apache()?;
        daemon.must_have_workers(step, &daemon.processes, "its error log")?;
        daemon.when_due(step, || daemon.address(|_| true).map_or(Ok(()), |address| exchange(address, REQUEST)))
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        prove_sites(step, apache, ignored_sites)
    }
}

fn apache() -> Result<Daemon> {
    // mod_perl changes the name.
    Daemon::named("Apache", &["apache2", "httpd", "/usr/sbin/apach"])
}

/// Returns the sites that Apache ignores, although its check passes.
fn ignored_sites(step: &Step) -> Result<Vec<Discrepancy>> {
    let is_debian = Path::new("/etc/apache2/envvars").exists();
    cached(step, if is_debian { "/etc/apache2" } else { "/etc/httpd" }, || {
        let dump = run(&[if is_debian { "apachectl" } else { "httpd" }, "-t", "-D", "DUMP_INCLUDES"])?;
        let entries = dump.stdout.lines().filter_map(|line| line.split_once(") "));
        let read: Vec<&Path> = entries.map(|(_, file)| Path::new(file)).collect();
        Ok(unread_sites("Apache", step, &read))
    })
}
