//! Unbound. A reload keeps its sockets open, and ignores settings such as `interface` without a word.

use agent_core::Discrepancy;
use agent_machine::error::Result;
use agent_machine::program::{print, run};

use crate::recipe::Recipe;
use crate::shared::complaints;
use crate::shared::probe::Daemon;
use crate::shared::startup::Startup;
use crate::step::Step;

/// It uses only one of two forward or stub zones with the same name.
const COMPLAINTS: [&str; 2] = ["duplicate forward zone", "second hints for zone"];
const STARTUP: Startup = Startup { process: "unbound", path: "/etc/unbound", needs_restart };
/// The beginnings of the settings that a reload is known to load.
const RELOADED: &str = "server: name: local- access-control forward- stub- private- domain-insecure cache- hide- \
                        harden- prefetch serve-expired verbosity log-queries log-replies";

pub(crate) struct Unbound;

impl Recipe for Unbound {
    fn check(&self, step: &Step) -> Result {
        STARTUP.remember(step);
        print(&run(&["unbound-checkconf"])?.stderr);
        Ok(())
    }

    fn reload(&self, step: &Step) -> Result {
        // The unit copies the files into a chroot only at the start.
        STARTUP.load(step, run(&["unbound-checkconf", "-o", "chroot"])?.stdout.trim().is_empty())
    }

    fn restart(&self, step: &Step) -> Result {
        self.reload(step)
    }

    fn probe(&self, _: &Step) -> Result {
        Daemon::named("Unbound", &["unbound"])?.ask_dns()
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        Ok(complaints::since(step.reloaded, "unbound", &COMPLAINTS))
    }
}

fn needs_restart(file: &str, line: &str) -> bool {
    // A line can have several settings.
    let keys = line.split_whitespace().enumerate().filter(|(at, word)| *at == 0 || word.ends_with(':'));
    let mut are_reloaded = keys.map(|(_, key)| RELOADED.split(' ').any(|start| key.starts_with(start)));
    !file.ends_with(".zone") && are_reloaded.any(|is_reloaded| !is_reloaded)
}
