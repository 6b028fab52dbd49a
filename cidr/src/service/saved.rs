//! Recent counts and alarms over a restart, in two files that are written every minute and at shutdown.
//!
//! Each file has the positions in logs that belong to its counts (see [`crate::positions`]): a crash at any
//! moment neither loses a line nor counts it twice. Events from other inputs are lost since the last save,
//! those of series without `persist` since the last shutdown.
//!
//! ```text
//! recent-counts: "ECM1" · u32 length · positions as JSON · a delivery (see `delivery`) · CRC-32C
//! ```
//!
//! The first release stored `monitors/SERIES` instead: a delivery and its CRC-32C, for each series with `persist`. Such a
//! file is newer than `recent-counts`, unless its journal id marks it as a copy. The next save removes the directory.
//!
//! Builds between the releases had one such file of all series, and one of the alarms' blocks without their events.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cidr_engine::live::{MonitorSnapshot, PrefixSums};
use cidr_engine::{Counts, Timestamp};
use ec_daemon::os::files::{self, FileError};
use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use tokio_util::sync::CancellationToken;

use super::Service;
use super::findings::BLOCKS_LOST;
use crate::alarms::{Alarms, BlockedEntry, SavedAlarms};
use crate::counters::Now;
use crate::delivery::{Delivery, SeriesWindow};
use crate::positions::LogPositions;
use crate::settings::Settings;

/// A restart reads the lines since the last save again, and logd keeps them so long.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Below the data directory.
const MONITORS: &str = "recent-counts";
const ALARMS: &str = "alarms.json";
/// How the name of a file of alarms that could not be read begins. The time follows.
const DAMAGED_ALARMS: &str = "alarms.json.damaged-";
/// The directory of the first release.
const OLD_MONITORS: &str = "monitors";
/// The journal id of a file there that repeats what `recent-counts` has.
const COPY_MARK: [u8; 16] = *b"copy of ECM1....";
/// The files of the builds between.
const MONITORS_AT_STOP: &str = "monitors-at-stop";
const OLD_BLOCKS: &str = "blocked.json";
const MAGIC: &[u8; 4] = b"ECM1";
/// The largest file that is read: windows of millions of addresses.
const MAX_BYTES: u64 = 1 << 30;

/// Saves the monitors every minute.
pub async fn run(service: Arc<Service>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await.is_some() {
        let service = service.clone();
        let _ = blocking(move || save_monitors(&service, false)).await;
    }
}

/// Saves everything at shutdown: recent counts must not begin anew with every upgrade.
pub fn save_at_stop(service: &Service) {
    save_monitors(service, true);
    save_alarms(service);
}

/// Saves the monitors of series from logs and of those with `persist`, or of all.
pub fn save_monitors(service: &Service, all: bool) {
    let settings = service.settings();
    // Without a configuration, nothing has been restored from the file yet.
    if settings.version.is_empty() {
        return;
    }
    let mut saved = locked(&service.saved_monitors);
    // The last save has all series.
    if !all && service.finished.is_closed() {
        return;
    }
    let series = settings.cidr.series.iter().filter(|(_, series)| series.persist || series.source.is_some());
    let mut names: Vec<String> = series.map(|(name, _)| name.clone()).collect();
    if all {
        names.extend(service.with_counters(|counters, _| counters.monitor_shapes()).into_keys());
        names.sort_unstable();
        names.dedup();
    }
    let mut windows = Vec::new();
    let mut positions = LogPositions::new();
    for name in names {
        windows.extend(monitor_windows(service, &name, &mut positions));
    }
    let path = service.data.join(MONITORS);
    // A series that is no longer saved must not return with its old counts.
    if windows.is_empty() && positions.is_empty() && !path.exists() {
        return;
    }
    if let Err(error) = files::write_atomic(&path, &encode(&windows, &positions), 0o644) {
        return report("recent counts", &error);
    }
    *saved = positions;
    let _ = std::fs::remove_file(service.data.join(MONITORS_AT_STOP));
    let _ = std::fs::remove_dir_all(service.data.join(OLD_MONITORS));
}

fn report(what: &str, error: &FileError) {
    tracing::warn!(error = %Chain(error), "{what} could not be saved for the next start");
}

/// The windows of a monitor. Adds the position that belongs to them.
fn monitor_windows(service: &Service, series: &str, positions: &mut LogPositions) -> Vec<SeriesWindow> {
    let (snapshot, position, now) = service.with_counters(|counters, now| {
        let snapshot = counters.monitor_snapshot(series).zip(counters.shape(series));
        (snapshot, counters.monitor_position(series), now)
    });
    positions.extend(position.map(|position| (series.to_owned(), position)));
    snapshot.map(|(snapshot, (window_s, _))| by_wall_clock(series, snapshot, window_s, now)).unwrap_or_default()
}

/// The windows by the wall clock, from which the next process starts its monotonic one.
fn by_wall_clock(series: &str, snapshot: MonitorSnapshot, window_s: u32, now: Now) -> Vec<SeriesWindow> {
    // Both clocks are truncated to seconds.
    let lead_s = Some(now.wall - now.monotonic).filter(|lead_s| lead_s.abs() > 1).unwrap_or_default();
    let window = |(start, counts): (Timestamp, Counts)| {
        let start = start.saturating_add(lead_s);
        SeriesWindow { series: series.into(), start, end: start.saturating_add(window_s.into()), counts }
    };
    snapshot.windows().into_iter().map(window).collect()
}

/// Saves the alarms, if their state differs from the saved one.
pub fn save_alarms(service: &Service) {
    if service.settings().version.is_empty() {
        return;
    }
    let mut saved = locked(&service.saved_alarms);
    let mut state = service.with_alarms(Alarms::saved);
    let (bytes, path) = (state.encode(), service.data.join(ALARMS));
    if !matches!(files::read_limited(&path, MAX_BYTES), Ok(Some(known)) if known == bytes)
        && let Err(error) = files::write_atomic(&path, &bytes, 0o600)
    {
        return report("alarms", &error);
    }
    let _ = std::fs::remove_file(service.data.join(OLD_BLOCKS));
    *saved = state.counted;
}

/// Restores what an earlier process has saved, after the counters and alarms were configured by `settings`.
pub fn restore(service: &Service, settings: &Settings) {
    match files::read_limited(&service.data.join(ALARMS), MAX_BYTES) {
        Ok(None) => restore_old_blocks(service),
        Ok(Some(bytes)) => match serde_json::from_slice::<SavedAlarms>(&bytes) {
            Ok(state) => {
                locked(&service.saved_alarms).clone_from(&state.counted);
                service.with_alarms(|alarms, now| alarms.restore(state, now));
            }
            Err(error) => quarantine_alarms(service, &error.to_string()),
        },
        Err(error) => quarantine_alarms(service, &Chain(&error).to_string()),
    }
    report_damaged_alarms(service);
    let read = |path: &str| read_monitors(&service.data.join(path));
    let own = read(MONITORS).or_else(|| read(MONITORS_AT_STOP));
    let has_own = own.is_some();
    let mut monitors = own.unwrap_or_default();
    for (name, _) in settings.cidr.series.iter().filter(|(_, series)| series.persist) {
        if let Some(old) = read(&format!("{OLD_MONITORS}/{name}")).filter(|old| !(old.is_copy && has_own)) {
            monitors.windows.retain(|window| window.series != *name);
            monitors.windows.extend(old.windows);
            monitors.positions.remove(name);
        }
    }
    restore_monitors(service, monitors);
}

/// Renames a file that cannot be read, so that the next save does not overwrite the blocks made by hand.
fn quarantine_alarms(service: &Service, reason: &str) {
    tracing::warn!(reason, "the saved alarms cannot be read; the list starts empty");
    let path = service.data.join(ALARMS);
    let copy = service.data.join(format!("{DAMAGED_ALARMS}{}", cidr_engine::compact_timestamp(service.wall_clock())));
    if let Err(error) = files::rename(&path, &copy) {
        let message = format!("blocks may be lost: {} cannot be read or renamed: {}", path.display(), Chain(&error));
        service.problems.set(BLOCKS_LOST, ALARMS, Some(message));
    }
}

/// A quarantined file is a finding until the operator deletes it. Blocks on the disk.
pub fn report_damaged_alarms(service: &Service) {
    let entries = std::fs::read_dir(&service.data).into_iter().flatten().flatten();
    let copies = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED_ALARMS));
    let message = copies.map(|entry| entry.path()).max().map(|copy| {
        format!(
            "blocks may be lost, because {ALARMS} was damaged: repeat the blocks made by hand that `cidr blocks` lacks, \
             and delete the saved copy {}",
            copy.display()
        )
    });
    service.problems.set(BLOCKS_LOST, "", message);
}

fn restore_old_blocks(service: &Service) {
    if let Ok(Some(bytes)) = files::read_limited(&service.data.join(OLD_BLOCKS), MAX_BYTES)
        && let Ok(entries) = serde_json::from_slice::<Vec<BlockedEntry>>(&bytes)
    {
        service.merge_blocked(&entries);
    }
}

/// The content of a file of recent counts.
#[derive(Debug, Default, PartialEq)]
struct Monitors {
    windows: Vec<SeriesWindow>,
    positions: LogPositions,
    /// It has the [`COPY_MARK`].
    is_copy: bool,
}

/// Returns `None` if there is no file, or none that can be read.
fn read_monitors(path: &Path) -> Option<Monitors> {
    let bytes = files::read_limited(path, MAX_BYTES)
        .inspect_err(|error| tracing::warn!(error = %Chain(error), "recent counts cannot be restored"))
        .ok()??;
    let monitors = decode(&bytes);
    if monitors.is_none() {
        tracing::warn!(path = %path.display(), "the file of recent counts is damaged");
    }
    monitors
}

fn restore_monitors(service: &Service, Monitors { windows, positions, .. }: Monitors) {
    let mut by_series: BTreeMap<String, Vec<(Timestamp, PrefixSums)>> = BTreeMap::new();
    for SeriesWindow { series, start, counts, .. } in windows {
        // Summed before the counters are locked.
        by_series.entry(series).or_default().push((start, PrefixSums::new(counts)));
    }
    for (series, windows) in by_series {
        service.with_counters(|counters, now| counters.restore_monitor(&series, windows, now));
    }
    locked(&service.saved_monitors).clone_from(&positions);
    service.with_counters(|counters, _| counters.restore_monitor_positions(positions));
}

fn encode(windows: &[SeriesWindow], positions: &LogPositions) -> Vec<u8> {
    let positions = serde_json::to_vec(positions).unwrap_or_default();
    let length = (positions.len() as u32).to_le_bytes();
    with_checksum([&MAGIC[..], &length, &positions, &delivery(windows)].concat())
}

fn delivery(windows: &[SeriesWindow]) -> Vec<u8> {
    let records = windows.iter().flat_map(SeriesWindow::encode);
    let records: Vec<(u64, Vec<u8>)> = records.enumerate().map(|(number, record)| (number as u64, record)).collect();
    Delivery { journal: [0; 16], next: records.len() as u64, records }.encode()
}

fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Returns `None` if the bytes are damaged.
fn decode(bytes: &[u8]) -> Option<Monitors> {
    let (content, checksum) = bytes.split_last_chunk::<4>()?;
    if crc32c::crc32c(content) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (delivery, positions) = match content.strip_prefix(MAGIC) {
        Some(rest) => {
            let (length, rest) = rest.split_first_chunk::<4>()?;
            let (positions, delivery) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            (delivery, serde_json::from_slice(positions).ok()?)
        }
        None => (content, LogPositions::new()),
    };
    let Delivery { journal, records, .. } = Delivery::decode(delivery).ok()?;
    let windows = records.iter().map(|(_, record)| SeriesWindow::decode(record).ok());
    Some(Monitors { windows: windows.collect::<Option<_>>()?, positions, is_copy: journal == COPY_MARK })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cidr_engine::live::Limits;
    use config_documents::schema::cidr::{Monitor, Series};

    use super::*;
    use crate::counters::Counters;
    use crate::positions::LogPosition;

    /// The file that the first release wrote for a series with `persist`.
    fn released_file(windows: Vec<SeriesWindow>) -> Vec<u8> {
        let delivery = delivery(&windows);
        assert!(delivery.starts_with(b"ECW1"));
        with_checksum(delivery)
    }

    #[test]
    fn released_and_damaged_files_are_handled() {
        let dir = tempfile::tempdir().unwrap();
        let first = Service::for_test(dir.path());
        let path = dir.path().join(MONITORS);
        std::fs::write(&path, "damaged").unwrap();
        save_at_stop(&first);
        assert_eq!(std::fs::read(&path).unwrap(), b"damaged", "nothing was restored from it yet");

        let mut settings = Settings::none();
        settings.version = "1".into();
        let series = Series { source: None, monitor: Monitor::default(), persist: true, alarm: None };
        settings.cidr.series.insert("spam".into(), series);
        let (start, counts) = (first.wall_clock(), Counts::from_rows(vec![(1, 5)], Vec::new()));
        let window = SeriesWindow { series: "spam".into(), start, end: start + 300, counts };
        let old = dir.path().join(OLD_MONITORS);
        std::fs::create_dir(&old).unwrap();
        std::fs::write(old.join("spam"), released_file(vec![window.clone()])).unwrap();
        first.apply(settings.clone(), &|| false).unwrap();
        let count = |service: &Service| service.count_local_blocking("spam", &"0.0.0.0/0".parse().unwrap(), 600);
        assert_eq!(count(&first).unwrap(), 5);
        save_monitors(&first, false);
        drop(first);
        let restart = || {
            let service = Service::for_test(dir.path());
            service.apply(settings.clone(), &|| false).unwrap();
            count(&service).unwrap()
        };
        assert!(!old.exists());
        assert_eq!(restart(), 5);

        std::fs::create_dir(&old).unwrap();
        let copy = Delivery { journal: COPY_MARK, next: 0, records: Vec::new() };
        std::fs::write(old.join("spam"), with_checksum(copy.encode())).unwrap();
        assert_eq!(restart(), 5, "a copy does not replace the counts");

        let later = SeriesWindow { counts: Counts::from_rows(vec![(1, 8)], Vec::new()), ..window };
        std::fs::write(old.join("spam"), released_file(vec![later])).unwrap();
        assert_eq!(restart(), 8);
    }

    #[test]
    fn damaged_alarms_are_kept_and_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(ALARMS), "{\"blo").unwrap();
        let service = Service::for_test(dir.path());
        let mut settings = Settings::none();
        settings.version = "1".into();
        service.apply(settings, &|| false).unwrap();
        save_alarms(&service);
        let mode = std::os::unix::fs::MetadataExt::mode(&dir.path().join(ALARMS).metadata().unwrap());
        assert_eq!(mode & 0o777, 0o600, "it has the addresses of logins");
        let symptom = service.symptoms().into_iter().find(|symptom| symptom.code == "blocks-not-in-firewall").unwrap();
        let copy = symptom.message.split_once("saved copy ").unwrap().1;
        assert_eq!(std::fs::read(copy).unwrap(), b"{\"blo");
        std::fs::remove_file(copy).unwrap();
        report_damaged_alarms(&service);
        assert_eq!(service.problems.get(BLOCKS_LOST, ""), None);
    }

    #[test]
    fn files_of_builds_between_releases_are_restored() {
        let dir = tempfile::tempdir().unwrap();
        let service = Service::for_test(dir.path());
        let (start, counts) = (service.wall_clock(), Counts::from_rows(vec![(1, 5)], Vec::new()));
        let window = SeriesWindow { series: "spam".into(), start, end: start + 300, counts };
        let old = [MONITORS_AT_STOP, OLD_BLOCKS].map(|name| dir.path().join(name));
        std::fs::write(&old[0], released_file(vec![window])).unwrap();
        let (block, reason) = ("192.0.2.7/32".into(), "fail".into());
        let entry = BlockedEntry { block, until: start + 3_600, changed: start, reason, ..Default::default() };
        std::fs::write(&old[1], serde_json::to_vec(&[entry]).unwrap()).unwrap();
        let mut settings = Settings::none();
        settings.version = "1".into();
        service.apply(settings, &|| false).unwrap();
        assert_eq!(service.count_local_blocking("spam", &"0.0.0.0/0".parse().unwrap(), 600).unwrap(), 5);
        assert_eq!(locked(&service.alarms).running(start).count(), 1);
        save_at_stop(&service);
        assert!(old.iter().all(|path| !path.exists()));
    }

    #[test]
    fn recent_counts_survive_a_clock_that_was_set() {
        let at = |wall, monotonic| Now { wall, monotonic };
        let counters = |now| Counters::new(Limits::default(), 1, 60, now);
        // The clock was an hour behind when the first process started.
        let (mut first, now) = (counters(at(600, 600)), at(4_300, 700));
        first.add_event("spam", "10.0.0.1".parse().unwrap(), 5, None, now).unwrap();
        let windows = by_wall_clock("spam", first.monitor_snapshot("spam").unwrap(), 300, now);
        let now = at(4_310, 4_310);
        let mut second = counters(now);
        let windows = windows.into_iter().map(|window| (window.start, PrefixSums::new(window.counts))).collect();
        second.restore_monitor("spam", windows, now);
        let found = second.query("spam", &"10.0.0.0/8".parse().unwrap(), 600, now).unwrap().unwrap();
        assert_eq!(found.evaluate(), 5);
    }

    #[test]
    fn saved_monitors_round_trip_and_damage_is_detected() {
        let window = |series: &str, start, count| SeriesWindow {
            series: series.into(),
            start,
            end: start + 300,
            counts: Counts::from_rows(vec![(1, count)], Vec::new()),
        };
        let windows = vec![window("spam", 600, 5), window("spam", 300, 7), window("virus", 300, 1)];
        let positions = LogPositions::from([("spam".into(), LogPosition { journal: [7; 16], next: 9 })]);
        let bytes = encode(&windows, &positions);
        assert_eq!(decode(&bytes), Some(Monitors { windows, positions, is_copy: false }));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "byte {at}");
        }
    }
}
