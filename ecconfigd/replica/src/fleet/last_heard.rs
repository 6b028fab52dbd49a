//! The file with the times at which the agents were last heard, so that a restarted server knows for how long a node
//! has been silent. It is only shown to people, so it has wall-clock times and is never synced.
//!
//! The time of a silent node does not change, and that of the others changes always. So the file is written when a node
//! falls silent or returns, when the server stops, and otherwise rarely.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use crate::entry::NodeName;
use crate::environment::now_ms;
use crate::verdict::evidence::SILENT_AFTER;

const FILE: &str = "last-heard.json";
/// After a crash of the server, a node that does not return may seem silent for this much longer than it is.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// Milliseconds since 1970, by node.
#[derive(Default)]
pub(crate) struct LastHeard(BTreeMap<NodeName, u64>);

impl LastHeard {
    /// Empty if the file is missing or damaged. Blocks.
    pub(crate) fn read(data: &Path) -> Self {
        Self(serde_json::from_slice(&std::fs::read(data.join(FILE)).unwrap_or_default()).unwrap_or_default())
    }

    /// Blocks.
    pub(crate) fn write(data: &Path, ago: &BTreeMap<NodeName, Duration>) -> io::Result<()> {
        let time_ms = |ago: &Duration| now_ms().saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
        let times: BTreeMap<_, _> = ago.iter().map(|(node, ago)| (node, time_ms(ago))).collect();
        let next = data.join(FILE).with_extension("new");
        std::fs::write(&next, serde_json::to_vec(&times)?)?;
        std::fs::rename(next, data.join(FILE))
    }

    /// How long ago each was heard, without the times that are in the future.
    pub(crate) fn ago(&self) -> BTreeMap<NodeName, Duration> {
        let ago = |time_ms: u64| now_ms().checked_sub(time_ms).map(Duration::from_millis);
        self.0.iter().filter_map(|(node, time_ms)| Some((node.clone(), ago(*time_ms)?))).collect()
    }
}

/// Decides when the file is written.
#[derive(Default)]
pub(crate) struct WriteSchedule {
    written: Option<Instant>,
    /// Whether each node was silent then.
    is_silent: BTreeMap<NodeName, bool>,
}

impl WriteSchedule {
    /// Returns true if these times have to be written, and counts them as written.
    pub(crate) fn take_due(&mut self, ago: &BTreeMap<NodeName, Duration>, now: Instant) -> bool {
        let is_silent: BTreeMap<_, _> = ago.iter().map(|(node, ago)| (node.clone(), *ago > SILENT_AFTER)).collect();
        let is_fresh = self.written.is_some_and(|written| now < written + REFRESH_INTERVAL);
        if is_fresh && is_silent == self.is_silent {
            return false;
        }
        *self = Self { written: Some(now), is_silent };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_written_at_changes_and_rarely() {
        let node: NodeName = "web1".parse().unwrap();
        let begun = Instant::now();
        let mut schedule = WriteSchedule::default();
        for (now_s, ago_s, is_due) in [
            (0, 0, true),
            (10, 0, false),
            (290, 0, false),
            (300, 0, true),
            (330, 30, false),
            (340, 40, true),
            (350, 50, false),
            (360, 0, true),
        ] {
            let ago = BTreeMap::from([(node.clone(), Duration::from_secs(ago_s))]);
            assert_eq!(schedule.take_due(&ago, begun + Duration::from_secs(now_s)), is_due, "after {now_s} s");
        }
    }

    #[test]
    fn times_are_read_back_and_damage_ignored() {
        let (dir, hour) = (tempfile::tempdir().unwrap(), Duration::from_secs(3600));
        let node: NodeName = "web1".parse().unwrap();
        LastHeard::write(dir.path(), &[(node.clone(), hour)].into()).unwrap();
        assert!((hour..2 * hour).contains(&LastHeard::read(dir.path()).ago()[&node]));
        for damaged in ["", "{\"web1\":", "[]", "{\"web1\":18446744073709551615}"] {
            std::fs::write(dir.path().join(FILE), damaged).unwrap();
            assert!(LastHeard::read(dir.path()).ago().is_empty(), "{damaged}");
        }
    }
}
