//! How old a followed file is, and when a renamed one is no longer waited for.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, UNIX_EPOCH};

use super::QUIET_PERIOD;
use super::tailed::TailedFile;

impl TailedFile {
    /// Finds out where a renamed file is now, and whether it is over: deleted, which compression does, too, or quiet.
    pub(super) fn check_renamed(&mut self, max_quiet: Duration) {
        let Some(renamed) = self.renamed else { return };
        let quiet = renamed.elapsed().min(self.grown.elapsed());
        let found = self.file.metadata().ok();
        self.active |= found.as_ref().is_none_or(|found| self.has_changed(found));
        let found = found.filter(|found| found.nlink() > 0);
        if let (Some(_), Ok(name)) = (&found, std::fs::read_link(self.open_path())) {
            self.real_path = name;
        }
        // A rename changes this time, and it survives a restart of the daemon.
        let is_gone_or_old = found.is_none_or(|found| age_of(found.ctime()) >= max_quiet);
        self.is_over = quiet >= max_quiet || (quiet >= QUIET_PERIOD && is_gone_or_old);
    }

    /// True while a renamed file may have events that were not noticed under its new name.
    pub(super) fn is_just_renamed(&self) -> bool {
        self.renamed.is_some_and(|renamed| renamed.elapsed() < QUIET_PERIOD)
    }

    pub(super) fn is_quiet_for(&self, time: Duration) -> bool {
        self.grown.elapsed() >= time || age_of(self.modified.0) >= time
    }
}

/// When a file was created, if its file system says so.
pub(super) fn birth_of(found: &Metadata) -> Option<(i64, i64)> {
    let since = found.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some((i64::try_from(since.as_secs()).ok()?, since.subsec_nanos().into()))
}

/// The age of a time in whole seconds, which may be up to a second later.
fn age_of(time_s: i64) -> Duration {
    let time = Duration::from_secs(u64::try_from(time_s).unwrap_or_default() + 1);
    UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(time)
}
