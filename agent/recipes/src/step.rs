//! What the agent passes to a step: its arguments, and the variables of every command.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_machine::error::{Error, Result};
use agent_machine::processes::{from_ticks, uptime};
use agent_machine::program::print_fatal_messages;
use agent_machine::systemctl;

use crate::note::Note;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Check,
    /// After the checks of an update: downloads what the new files name.
    Fetch,
    /// The units run.
    Reload,
    /// Instead of a reload: the units have failed, or never ran.
    Restart,
    /// Instead of a reload: the units stay stopped. They need their generated files at their next start.
    Build,
    Verify,
    Health,
    Prove,
    /// A step that only this recipe has. Users and other programs run it.
    Own,
}

#[derive(Clone, Debug)]
pub struct Step {
    pub(crate) recipe: String,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) units: Vec<String>,
    /// The files that the update changes or removes. `None`: any may have changed.
    pub(crate) changed: Option<BTreeSet<PathBuf>>,
    /// For `prove` and `health`: the files that the agent has installed for this service.
    pub(crate) installed: BTreeSet<PathBuf>,
    /// For `verify`, and for `prove` after a reload: the uptime at which the reload began, if that is known.
    pub(crate) reloaded: Option<Duration>,
    /// That of the subcluster's repository.
    pub(crate) revision: u64,
    /// For an update that takes changes back: the revision after which they were made.
    pub(crate) undoes: Option<u64>,
    pub(crate) service: String,
}

impl Step {
    pub(crate) fn from_process(words: &[String]) -> Result<Step> {
        let [recipe, name, units @ ..] = words else { return Err(Error::Usage) };
        let kind = match name.as_str() {
            "check" => Kind::Check,
            "fetch" => Kind::Fetch,
            "reload" => Kind::Reload,
            "restart" => Kind::Restart,
            "build" => Kind::Build,
            "verify" => Kind::Verify,
            "health" => Kind::Health,
            "prove" => Kind::Prove,
            _ => Kind::Own,
        };
        let variable = |name: &str| std::env::var(name).ok();
        // Before an update, the list has the new files already.
        let mut installed = listed_in("EC_INSTALLED").unwrap_or_default();
        installed.retain(|path| path.symlink_metadata().is_ok());
        Ok(Step {
            recipe: recipe.clone(),
            name: name.clone(),
            kind,
            units: units.to_vec(),
            changed: listed_in("EC_CHANGED"),
            installed,
            reloaded: variable("EC_RELOADED").and_then(|ticks| from_ticks(&ticks)).filter(|time| !time.is_zero()),
            revision: variable("EC_REVISION").and_then(|number| number.parse().ok()).unwrap_or_default(),
            undoes: variable("EC_UNDOES").and_then(|number| number.parse().ok()),
            service: variable("EC_SERVICE").unwrap_or_else(|| recipe.clone()),
        })
    }

    /// True if the update may have changed the file.
    pub(crate) fn changes(&self, path: &Path) -> bool {
        self.changed.is_none() || self.lists(path)
    }

    /// True if the update is known to have changed the file, or the one that it is a link to.
    pub(crate) fn lists(&self, path: &Path) -> bool {
        let Some(changed) = &self.changed else { return false };
        changed.contains(path) || path.canonicalize().is_ok_and(|real| changed.contains(&real))
    }

    /// The files that are known to have changed.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &Path> {
        self.changed.iter().flatten().map(PathBuf::as_path)
    }

    pub(crate) fn note(&self, topic: &str) -> Note {
        Note::new(&format!("{}.{topic}", self.service))
    }

    /// Reloads or restarts the units.
    pub(crate) fn load(&self, needs_restart: bool) -> Result {
        let begun = uptime();
        // With the instances, such as postfix@- on Debian 12.
        let patterns: Vec<String> = self.units.iter().flat_map(|unit| [unit.clone(), format!("{unit}@*")]).collect();
        let restarts = needs_restart || self.kind == Kind::Restart;
        if restarts {
            // systemd refuses a start after five others within ten seconds.
            let _ = systemctl::act(&["reset-failed"], &patterns);
        }
        let loaded = systemctl::act(&[if restarts { "restart" } else { "reload" }], &self.units);
        if loaded.is_err() {
            patterns.iter().for_each(|pattern| print_fatal_messages(pattern, begun));
        }
        loaded
    }

    /// If a `verify` has failed, prints what the units have logged about it.
    pub(crate) fn explained(&self, units: &str, result: Result) -> Result {
        if let (Err(_), Some(since)) = (&result, self.reloaded) {
            print_fatal_messages(units, since);
        }
        result
    }

    /// True if a socket unit listens for one of the units.
    pub(crate) fn is_socket_activated(&self) -> bool {
        self.units.iter().any(|unit| systemctl::is_active(&format!("{unit}.socket")))
    }
}

/// Returns the paths in the file that a variable names.
fn listed_in(variable: &str) -> Option<BTreeSet<PathBuf>> {
    let list = std::fs::read_to_string(std::env::var_os(variable)?).ok()?;
    Some(list.lines().map(PathBuf::from).collect())
}
