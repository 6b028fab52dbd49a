//! Patterns with dates, such as `app-%Y-%m-%d.log`.
//!
//! A date stands for any date: the next file is found whenever the service begins it, in whatever time zone, and
//! the last one is read to its end. Files of former dates are read only if they changed after the log was read
//! last, so that a log that is followed for the first time begins with the present file.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use config_documents::schema::logd::{FilePattern, PathPattern};

use super::pattern::Pattern;
use super::position::{Inode, Position, key_of};
use crate::log::Log;
use crate::path::{Names, as_glob, has_time, is_days_ahead, now_us, render_now};

/// A file may have changed before the last change that was read, and not have been noticed yet.
const MARGIN_S: i64 = 60;
const DAY_S: i64 = 86_400;

/// The pattern of an input, with its dates.
#[derive(Debug)]
pub(super) struct Dates {
    pattern: PathPattern,
    names: Names,
    /// The time of the last change that was read, in seconds since 1970.
    since_s: i64,
}

/// The files of former dates that are not read.
pub(super) struct Past {
    present: Pattern,
    since_s: i64,
}

impl Dates {
    /// For a log of which nothing was read yet.
    pub(super) fn new(pattern: &PathPattern, names: &Names) -> Self {
        let since_s = i64::try_from(now_us() / 1_000_000).unwrap_or_default();
        Self { pattern: pattern.clone(), names: names.clone(), since_s }
    }

    /// Continues behind what was read earlier.
    pub(super) fn continue_behind(&mut self, stored: &[(Inode, Position)]) {
        let newest = last_change_s(stored.iter().map(|(_, position)| position.modified_s));
        self.since_s = newest.map_or(self.since_s, |newest| newest - MARGIN_S);
    }

    /// The files of all dates.
    pub(super) fn files(&self, exclude: Vec<FilePattern>) -> Pattern {
        match has_time(&self.pattern) {
            true => {
                Pattern::new(as_glob(&self.pattern, &self.names), exclude).shown_as(self.pattern.to_string().into())
            }
            false => Pattern::new(self.present(), exclude),
        }
    }

    fn present(&self) -> PathBuf {
        render_now(&self.pattern, &self.names)
    }

    /// `None` if the pattern has no dates.
    pub(super) fn past(&self) -> Option<Past> {
        has_time(&self.pattern)
            .then(|| Past { present: Pattern::new(self.present(), Vec::new()), since_s: self.since_s })
    }

    /// True if a file of a former date had been complete for a day when another one was read last. Services remove
    /// such files, and nothing of them is missing.
    pub(super) fn is_complete(&self, modified_s: i64) -> bool {
        has_time(&self.pattern) && modified_s + DAY_S < self.since_s
    }
}

impl Past {
    /// True if a file of a former date has been complete for a day. It need not stay open.
    pub(super) fn is_over(&self, path: &Path, found: &Metadata) -> bool {
        let now_s = i64::try_from(now_us() / 1_000_000).unwrap_or_default();
        found.mtime() + DAY_S < now_s && !self.present.matches(path)
    }

    pub(super) fn has(&self, path: &Path, found: &Metadata, log: &Log) -> bool {
        let is_known = || log.journal().metadata(&key_of((found.dev(), found.ino()))).is_some();
        found.mtime() < self.since_s && !self.present.matches(path) && !is_known()
    }
}

/// The last of these changes, without those that a wrong clock has dated. All files would seem older than such a change.
fn last_change_s(changes_s: impl Iterator<Item = i64>) -> Option<i64> {
    let micros = |time_s: i64| u64::try_from(time_s).unwrap_or_default().saturating_mul(1_000_000);
    changes_s.filter(|time_s| !is_days_ahead(micros(*time_s))).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_the_future_skips_no_files() {
        let now_s = i64::try_from(now_us() / 1_000_000).unwrap_or_default();
        let changes_s = [now_s - 9 * DAY_S, now_s + 1_826 * DAY_S, now_s - 2 * DAY_S];
        assert_eq!(last_change_s(changes_s.into_iter()), Some(now_s - 2 * DAY_S));
    }
}
