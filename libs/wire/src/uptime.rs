//! When a node's agent was stopped, and when its machine was rebooted.
//!
//! An agent says only which boot it runs in, and that it is stopping. The servers derive the rest from consecutive reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Head;

/// A ring counts up to two reboots.
const KEPT_ABSENCES: usize = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Uptime {
    /// The kernel's id of this boot.
    pub boot: String,
    /// The agent was told to stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
    /// When the servers learnt that, on the cluster clock. Set by the servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_clock_ms: Option<u64>,
    /// The last times that the node was away, oldest first. Set by the servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absences: Vec<Absence>,
}

/// A time without the agent that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Absence {
    pub kind: AbsenceKind,
    /// The revisions that the node had fetched before, by repository.
    pub had: BTreeMap<String, u64>,
    /// When it was back, on the cluster clock.
    pub back_clock_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AbsenceKind {
    /// The agent alone was stopped, for longer than a restart takes.
    Stop,
    Reboot,
    /// A reboot before which the agent has announced no stop.
    Crash,
}

impl Uptime {
    /// Fills in what the servers set. `previous` is of the node's last report, with the revisions of that report. A stop of
    /// the agent for up to `restart_ms` is no absence.
    pub fn follow(&mut self, previous: Option<(&Uptime, &BTreeMap<String, Head>)>, clock_ms: u64, restart_ms: u64) {
        self.stopped_clock_ms = self.is_stopping.then_some(clock_ms);
        self.absences.clear();
        let Some((previous, had)) = previous else { return };
        self.absences.clone_from(&previous.absences);

        let kind = match previous.stopped_clock_ms {
            Some(_) if previous.boot != self.boot => AbsenceKind::Reboot,
            None if previous.boot != self.boot => AbsenceKind::Crash,
            Some(since_ms) if clock_ms.saturating_sub(since_ms) > restart_ms => AbsenceKind::Stop,
            _ => return,
        };
        let had = had.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
        self.absences.push(Absence { kind, had, back_clock_ms: clock_ms });
        self.absences.drain(..self.absences.len().saturating_sub(KEPT_ABSENCES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each report is a boot, whether the agent stops, and the second at which it arrives.
    fn absences(reports: &[(&str, bool, u64)]) -> Vec<AbsenceKind> {
        let had = BTreeMap::new();
        let mut last: Option<Uptime> = None;
        for (boot, is_stopping, second) in reports {
            let mut next = Uptime { boot: (*boot).to_owned(), is_stopping: *is_stopping, ..Uptime::default() };
            next.follow(last.as_ref().map(|last| (last, &had)), second * 1000, 30_000);
            last = Some(next);
        }
        last.into_iter().flat_map(|last| last.absences).map(|absence| absence.kind).collect()
    }

    #[test]
    fn only_an_announced_reboot_is_orderly() {
        assert_eq!(absences(&[("a", true, 0), ("a", false, 2)]), []);
        assert_eq!(absences(&[("a", true, 0), ("a", false, 31)]), [AbsenceKind::Stop]);
        assert_eq!(absences(&[("a", true, 0), ("b", false, 2), ("b", false, 99)]), [AbsenceKind::Reboot]);
        assert_eq!(absences(&[("a", true, 0), ("a", false, 2), ("b", false, 9)]), [AbsenceKind::Crash]);
    }
}
