//! What `systemctl show` says about a unit.

use std::collections::BTreeMap;

/// The properties of a unit.
pub struct Unit(pub BTreeMap<String, String>);

impl Unit {
    pub fn parse(text: &str) -> Unit {
        let mut properties: BTreeMap<String, String> = BTreeMap::new();
        for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let value = match properties.get(name) {
                // This list has a line for each item.
                Some(earlier) if name == "EnvironmentFiles" => format!("{earlier} {value}"),
                _ => value.to_owned(),
            };
            properties.insert(name.to_owned(), value);
        }
        Unit(properties)
    }

    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// The words of a property that lists units.
    pub fn list(&self, name: &str) -> Vec<String> {
        self.get(name).split_whitespace().map(str::to_owned).collect()
    }

    pub fn is_oneshot(&self) -> bool {
        self.get("Type") == "oneshot" && self.get("RemainAfterExit") != "yes"
    }

    /// True for a target, and for a service that runs no program of its own.
    pub fn is_active_wrapper(&self) -> bool {
        let runs_true =
            self.get("ExecStart").split(';').next().is_some_and(|path| path.trim_end().ends_with("/bin/true"));
        let does_nothing = self.get("Type") == "oneshot" && (runs_true || self.get("ExecStart").is_empty());
        self.get("ActiveState") == "active" && (does_nothing || self.get("Id").ends_with(".target"))
    }

    /// True if it has ended with an error, and not because it was stopped.
    pub fn has_failed(&self) -> bool {
        self.get("ActiveState") == "failed" && !self.ended_by_stop()
    }

    /// True while a service starts, stops or waits for its next start.
    pub fn is_changing(&self) -> bool {
        matches!(self.get("ActiveState"), "activating" | "deactivating") && !self.is_oneshot()
    }

    /// True if a unit that counts as failed was stopped: it did not end in time and was killed, its `ExecStop`
    /// has failed, or it ended with an error, as daemons in Java do with 128 + SIGTERM.
    ///
    /// systemd does not record who ended a unit, but in which order. A unit that fails by itself loses its main
    /// process and then leaves the state `active`; one that is stopped leaves that state first.
    fn ended_by_stop(&self) -> bool {
        let time = |name| self.get(name).parse::<u64>().unwrap_or_default();
        let left_active = time("ActiveExitTimestampMonotonic");
        // Otherwise its last start has failed.
        let has_run = left_active > time("InactiveExitTimestampMonotonic");
        // systemd ends a running unit by itself, too.
        let by_systemd = match self.get("Result") {
            "watchdog" | "oom-kill" => true,
            "timeout" => !matches!(self.get("RuntimeMaxUSec"), "" | "infinity"),
            _ => false,
        };
        // Without an error the process had done its work, as that of a oneshot unit that remains.
        let process_failed = self.get("ExecMainStatus") != "0" && time("ExecMainExitTimestampMonotonic") <= left_active;
        has_run && !by_systemd && !process_failed
    }
}
