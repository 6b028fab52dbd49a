//! The file with the times at which the agents were last heard, so that a restarted server knows for how long a node
//! has been silent. It is only shown to people, so it has wall-clock times and is never synced.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::entry::NodeName;
use crate::environment::now_ms;

const FILE: &str = "last-heard.json";

/// Milliseconds since 1970, by node.
#[derive(Default)]
pub(super) struct LastHeard(BTreeMap<NodeName, u64>);

impl LastHeard {
    /// Empty if the file is missing or damaged. Blocks.
    pub(super) fn read(data: &Path) -> Self {
        Self(serde_json::from_slice(&std::fs::read(data.join(FILE)).unwrap_or_default()).unwrap_or_default())
    }

    /// Blocks.
    pub(super) fn write(data: &Path, ago: &BTreeMap<NodeName, Duration>) -> io::Result<()> {
        let time_ms = |ago: &Duration| now_ms().saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
        let times: BTreeMap<_, _> = ago.iter().map(|(node, ago)| (node, time_ms(ago))).collect();
        let next = data.join(FILE).with_extension("new");
        std::fs::write(&next, serde_json::to_vec(&times)?)?;
        std::fs::rename(next, data.join(FILE))
    }

    /// How long ago each was heard, without the times that are in the future.
    pub(super) fn ago(&self) -> BTreeMap<NodeName, Duration> {
        let ago = |time_ms: u64| now_ms().checked_sub(time_ms).map(Duration::from_millis);
        self.0.iter().filter_map(|(node, time_ms)| Some((node.clone(), ago(*time_ms)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
