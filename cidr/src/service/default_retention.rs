//! Limits the default retention to the counts that were stored under it.
//!
//! A store may have years of counts from a time when its retention was unlimited: under a release with another
//! default, or under a document that said more. No operator has asked to delete those.
//!
//! Invariant: the default retention deletes no day that had counts when the default came into effect. The last such
//! day is recorded then. Without a readable record, the default deletes nothing.

use std::path::PathBuf;

use cidr_engine::{Day, Store};
use ec_daemon::os::files::{self, FileError};
use ec_wire::error::Chain;
use serde::{Deserialize, Serialize};

use super::Service;
use crate::settings::Settings;

/// In the daemon's data directory, for as long as the default is in effect.
const FILE: &str = "default-retention.json";
const MAX_BYTES: u64 = 64 << 10;

#[derive(Serialize, Deserialize)]
struct Record {
    /// The directory of the store that this is about.
    store: PathBuf,
    /// In days since 1970; `None` if the store was empty.
    kept_through: Option<i64>,
}

/// Records that the default comes into effect with these settings, or ends. Blocks.
pub fn note(service: &Service, settings: &Settings) {
    let noted = match service.store() {
        Some(store) if settings.has_default_retention => begin(service, &store),
        _ if service.data.join(FILE).exists() => files::remove(&service.data.join(FILE)),
        _ => Ok(()),
    };
    if let Err(error) = noted {
        tracing::warn!(error = %Chain(&error), "the scope of the default retention cannot be recorded");
    }
}

fn begin(service: &Service, store: &Store) -> Result<(), FileError> {
    if read(service, store).is_some() {
        return Ok(());
    }
    let last_day = store.available().into_iter().map(|(_, _, last)| Day::of_end(last)).max();
    if let Some(day) = last_day {
        tracing::warn!(
            "counts up to {day} never expire by default; set maintain.retention in cidr.toml to delete them"
        );
    }
    let record = Record { store: store.dir().to_owned(), kept_through: last_day.map(|day| day.0) };
    files::write_atomic(&service.data.join(FILE), &serde_json::to_vec(&record).unwrap_or_default(), 0o644)
}

/// The last day that must not expire under these settings. Blocks.
pub fn kept_through(service: &Service, store: &Store, settings: &Settings) -> Option<Day> {
    if !settings.has_default_retention {
        return None;
    }
    read(service, store).map_or(Some(Day(i64::MAX)), |record| record.kept_through.map(Day))
}

fn read(service: &Service, store: &Store) -> Option<Record> {
    let bytes = files::read_limited(&service.data.join(FILE), MAX_BYTES).ok()??;
    serde_json::from_slice(&bytes).ok().filter(|record: &Record| record.store == store.dir())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;
    use std::sync::Arc;

    use cidr_engine::{Counts, DAY_S, Window};
    use ec_daemon::clock_leaps::pauses_retention;
    use ec_wire::units::HumanDuration;

    use super::*;
    use crate::daemon::maintenance::maintain;

    /// Who has chosen the retention.
    #[derive(Clone, Copy, PartialEq)]
    enum Retention {
        Unlimited,
        Default,
        Written,
    }

    fn start(dir: &Path, retention: Retention) -> Arc<Service> {
        let mut settings = Settings::none();
        settings.version = "1".into();
        settings.servers = vec!["n1".into()];
        settings.cidr.maintain.retention = (retention != Retention::Unlimited).then_some(HumanDuration::from_days(30));
        settings.has_default_retention = retention == Retention::Default;
        let service = Service::for_test(dir);
        service.apply(settings, &|| false).unwrap();
        service
    }

    fn store_counts(service: &Service, ages_in_days: &[i64]) {
        for age in ages_in_days {
            let (end, counts) = (service.wall_clock() - age * DAY_S, Counts::from_rows(vec![(1, 5)], Vec::new()));
            let window = Window { series: "spam".into(), node: "n1".into(), start: end - 1, end, counts };
            service.store().unwrap().commit(None, &[window]).unwrap();
        }
    }

    fn expired_days(service: &Service) -> u64 {
        maintain(service, &|| false).unwrap().unwrap().expired
    }

    #[test]
    fn default_deletes_only_what_was_stored_under_it() {
        let dir = tempfile::tempdir().unwrap();
        store_counts(&start(dir.path(), Retention::Unlimited), &[200, 100]);
        store_counts(&start(dir.path(), Retention::Default), &[60, 50, 0]);
        assert_eq!(expired_days(&start(dir.path(), Retention::Default)), 2, "those of 60 and 50 days");
        assert_eq!(expired_days(&start(dir.path(), Retention::Written)), 2, "those of 200 and 100 days");
    }

    #[test]
    fn default_covers_all_of_a_new_store() {
        let dir = tempfile::tempdir().unwrap();
        let service = start(dir.path(), Retention::Default);
        store_counts(&service, &[200, 0]);
        assert_eq!(expired_days(&service), 1);
    }

    #[test]
    fn returning_default_spares_the_time_between() {
        let dir = tempfile::tempdir().unwrap();
        drop(start(dir.path(), Retention::Default));
        store_counts(&start(dir.path(), Retention::Unlimited), &[200, 0]);
        assert_eq!(expired_days(&start(dir.path(), Retention::Default)), 0);
    }

    #[test]
    fn start_with_clock_years_ahead_deletes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let service = start(dir.path(), Retention::Written);
        store_counts(&service, &[1_826, 0]);
        // The last round before the clock went wrong.
        pauses_retention(&service.data, service.wall_clock() - 1_826 * DAY_S);
        assert_eq!(expired_days(&service), 0);
        std::fs::remove_file(service.data.join("retention-clock.json")).unwrap();
        assert_eq!(expired_days(&service), 1);
    }

    #[test]
    fn damaged_record_deletes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let service = start(dir.path(), Retention::Default);
        store_counts(&service, &[200, 0]);
        std::fs::write(dir.path().join(FILE), "damaged").unwrap();
        assert_eq!(expired_days(&service), 0);
    }
}
