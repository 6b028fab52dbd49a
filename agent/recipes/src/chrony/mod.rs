//! chrony. It loads sources and keys while it runs. A restart costs it its measurements.

use std::path::Path;

use agent_core::Discrepancy;
use agent_machine::error::{Result, fail};
use agent_machine::files;
use agent_machine::program::{print, run};

use crate::recipe::Recipe;
use crate::shared::complaints;
use crate::step::Step;

/// The check reads neither keys nor certificates.
const COMPLAINTS: [&str; 3] = ["Invalid type in key", "Could not parse key", "Could not set credentials"];

pub(crate) struct Chrony;

impl Recipe for Chrony {
    fn check(&self, step: &Step) -> Result {
        print(&run(&["chronyd", "-p"])?.stderr);
        // That has not read the files of `sourcedir`.
        for path in step.listed().filter(|path| has_sources(path) && path.exists()) {
            let path = path.display().to_string();
            // First: these files are data, and `-p` would follow an `include`.
            for (number, line) in (1_u32..).zip(files::text(&path).lines()) {
                let word = line.split_whitespace().next().unwrap_or("#").to_ascii_lowercase();
                if !word.starts_with(['#', '!', ';', '%']) && !matches!(word.as_str(), "server" | "pool" | "peer") {
                    return fail(format!("{path}:{number}: only server, pool and peer are allowed here"));
                }
            }
            run(&["chronyd", "-p", "-f", &path])?;
        }
        Ok(())
    }

    fn reload(&self, step: &Step) -> Result {
        let is_loadable = |path: &Path| has_sources(path) || files::name(path).ends_with(".keys");
        let can_reload = step.changed.is_some() && step.listed().all(is_loadable);
        if can_reload && run(&["chronyc", "-m", "rekey", "reload sources"]).is_ok() { Ok(()) } else { step.load(true) }
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        Ok(complaints::since(step.reloaded, "chrony*", &COMPLAINTS))
    }
}

fn has_sources(path: &Path) -> bool {
    files::name(path).ends_with(".sources")
}
