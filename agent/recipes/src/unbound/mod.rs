//! Unbound. A reload keeps its sockets open, and ignores settings such as `interface` without a word.

use super::error::Result;
use super::machine::program::{print, run};
use super::probe::Daemon;
use super::startup::Startup;
use super::step::Step;

/// It uses only one of two forward or stub zones with the same name.
pub(super) const COMPLAINTS: [&str; 2] = ["duplicate forward zone", "second hints for zone"];
const STARTUP: Startup = Startup { process: "unbound", path: "/etc/unbound", needs_restart };
/// The beginnings of the settings that a reload is known to load.
const RELOADED: &str = "server: name: local- access-control forward- stub- private- domain-insecure cache- hide- \
                        harden- prefetch serve-expired verbosity log-queries log-replies";

pub(super) fn check(step: &Step) -> Result {
    STARTUP.remember(step);
    print(&run(&["unbound-checkconf"])?.stderr);
    Ok(())
}

pub(super) fn reload(step: &Step) -> Result {
    // The unit copies the files into a chroot only at the start.
    STARTUP.load(step, run(&["unbound-checkconf", "-o", "chroot"])?.stdout.trim().is_empty())
}

pub(super) fn probe() -> Result {
    Daemon::named("Unbound", &["unbound"])?.ask_dns()
}

fn needs_restart(file: &str, line: &str) -> bool {
    // A line can have several settings.
    let keys = line.split_whitespace().enumerate().filter(|(at, word)| *at == 0 || word.ends_with(':'));
    let mut are_reloaded = keys.map(|(_, key)| RELOADED.split(' ').any(|start| key.starts_with(start)));
    !file.ends_with(".zone") && are_reloaded.any(|is_reloaded| !is_reloaded)
}
