//! What cidr reports to the cluster's diagnosis: its findings, without their counters, and without those that pass
//! by themselves when a daemon starts or the firewall is reloaded.

use std::time::Duration;

use ec_wire::symptoms::Symptom;
use ec_wire::sync::locked;

use super::Service;
use super::findings::{
    ADDRESSES_UNPROTECTED, BLOCKS_FULL, BLOCKS_LOST, BLOCKS_UNDELIVERED, FIREWALL, LINES_OLD, LOG_UNREADABLE,
    NODE_SILENT, REFUSED, UNDELIVERED, WATCHED_FULL,
};

/// How long a reload of the firewall may take.
const RELOAD: Duration = Duration::from_secs(3);
/// How long the start of another daemon may take.
const START: Duration = Duration::from_secs(10);

impl Service {
    pub fn symptoms(&self) -> Vec<Symptom> {
        let mut found = self.symptoms_of_limits();
        found.extend(self.symptoms_of_series());
        found.extend(self.symptoms_of_alarms());
        for (_, message) in self.problems.lasting(ADDRESSES_UNPROTECTED, Duration::ZERO) {
            found.push(Symptom::new(ADDRESSES_UNPROTECTED, "", message));
        }
        for (_, reason) in self.problems.lasting(REFUSED, Duration::ZERO) {
            found.push(Symptom::new(REFUSED, "cidr", format!("the configuration is refused: {reason}")));
        }
        for (_, message) in self.problems.lasting(BLOCKS_LOST, Duration::ZERO) {
            found.push(Symptom::new("blocks-not-in-firewall", "alarms.json", message));
        }
        if let Some((_, reason)) = self.problems.lasting(FIREWALL, RELOAD).first() {
            found.push(Symptom::new(
                "blocks-not-in-firewall",
                "",
                format!("blocks do not reach the firewall: {reason}"),
            ));
        }
        let about_peers = [
            (NODE_SILENT, "cidr-node-silent"),
            (UNDELIVERED, "counts-undelivered"),
            (BLOCKS_UNDELIVERED, BLOCKS_UNDELIVERED),
        ];
        for (problem, code) in about_peers {
            let lasting = self.problems.lasting(problem, START).into_iter();
            found.extend(lasting.map(|(node, message)| Symptom::new(code, node, message)));
        }
        found
    }

    fn symptoms_of_limits(&self) -> Vec<Symptom> {
        let limits = &self.settings().cidr.blocked;
        let usage = locked(&self.alarms).usage();
        let mut found = Vec::new();
        if self.was_list_full(&usage) {
            let message = format!("blocks ended early or were not made at blocked.max_blocks = {}", limits.max_blocks);
            found.push(Symptom::new(BLOCKS_FULL, "", message));
        }
        if usage.is_forgetting {
            let message = format!("alarms forgot recent events at blocked.max_watched = {}", limits.max_watched);
            found.push(Symptom::new(WATCHED_FULL, "", message));
        }
        found
    }

    fn symptoms_of_series(&self) -> Vec<Symptom> {
        let mut found = Vec::new();
        for (log, message) in self.problems.lasting(LOG_UNREADABLE, START) {
            for rule in self.settings().rules.iter().filter(|rule| rule.log == log) {
                found.push(Symptom::new(
                    "series-log-unreadable",
                    &rule.series,
                    format!("series {}: {message}", rule.series),
                ));
            }
        }
        for (series, _) in self.problems.lasting(LINES_OLD, Duration::ZERO) {
            let message = format!("new lines of the series {series} seem a quarter of an hour old, or more");
            found.push(Symptom::new("series-lines-old", series, message));
        }
        // A log without lines says nothing about the patterns.
        for (series, report) in self.unmatched_series().into_iter().filter(|(_, report)| report.found.lines > 0) {
            let message =
                format!("the series {series} has matched no line of the log {} since cidr started", report.log);
            found.push(Symptom::new("series-never-matched", series, message));
        }
        found
    }
}
