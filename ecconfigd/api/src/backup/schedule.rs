//! Backups on a schedule: `[backup]` in the `ecconfigd.toml` of the servers that make them.
//!
//! The servers agree through the log which of them makes the next one, so a cluster has one backup per
//! interval, wherever the leader is, and another server takes over from one that fails or is off. Their
//! places and keys are settings of each machine: the permission to commit is not the permission to read a backup.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::ecconfigd::BackupSchedule;
use ec_daemon::backup::{BadKey, Encryption};
use ec_daemon::os::files;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ecconfigd_replica::core::{Core, Readiness};
use ecconfigd_replica::entry::rfc3339;
use ecconfigd_replica::environment::now_ms;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::careful::Careful;
use super::write::{WriteError, write};

/// How often a server checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The names of our files in the directory; others are left alone.
const PREFIX: &str = "eccluster-";
/// So much of the cluster's id ends a name, since several clusters may share the directory.
const ID_CHARS: usize = 12;

/// Why a scheduled backup failed.
#[derive(Debug, thiserror::Error)]
enum ScheduleError {
    #[error("the keys cannot be used")]
    Key(#[from] BadKey),
    #[error("cannot read {}", path.display())]
    Passphrase { path: PathBuf, source: io::Error },
    #[error("cannot write to {}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Files(#[from] files::FileError),
}

/// The schedule in effect, and how the backups are doing.
pub struct Schedule {
    settings: watch::Sender<Option<BackupSchedule>>,
}

impl Schedule {
    pub fn new(settings: Option<BackupSchedule>) -> Self {
        Self { settings: watch::Sender::new(settings) }
    }

    pub fn set(&self, settings: Option<BackupSchedule>) {
        self.settings.send_if_modified(|present| {
            let is_new = *present != settings;
            *present = settings;
            is_new
        });
    }

    /// Waits until backups no longer go to this directory.
    async fn moved_from(&self, directory: &Path) {
        let mut settings = self.settings.subscribe();
        drop(settings.wait_for(|now| now.as_ref().is_none_or(|now| now.directory.as_path() != directory)).await);
    }

    /// Makes the backups that are due, until the server stops.
    pub(crate) async fn run(self: Arc<Self>, core: Core, draining: CancellationToken) {
        let mut settings = self.settings.subscribe();
        loop {
            let wait = async {
                tokio::select! {
                    () = tokio::time::sleep(CHECK_INTERVAL) => false,
                    Ok(()) = settings.changed() => true,
                }
            };
            let Some(is_new) = draining.run_until_cancelled(wait).await else { return };
            let schedule = settings.borrow_and_update().clone();
            if core.readiness() != Readiness::Ready {
                continue;
            }
            // Without a schedule on any server, no backup is missing.
            core.backups().announce_schedule(schedule.is_some()).await;
            let Some(schedule) = schedule else { continue };
            if !begin(&core, schedule.every.as_millis(), is_new).await {
                continue;
            }
            core.audit().complete().await;
            let of_servers = core.backups().settings().await;
            let (making, stop) = (core.clone(), draining.child_token());
            let _abandon = stop.clone().drop_guard();
            let directory = schedule.directory.clone();
            tracing::info!(directory = %directory.display(), "a scheduled backup begins");
            // A directory that hangs must not hold up the one that replaces it.
            let made = tokio::select! {
                made = blocking(move || make(&making, &schedule, &of_servers, &stop)) => made,
                () = self.moved_from(&directory) => {
                    core.backups().end(&format!("the backup to {} was given up for new settings", directory.display())).await;
                    continue;
                }
            };
            let failure = match made {
                Ok(Ok(file)) => {
                    tracing::info!(file = %file.display(), "made the scheduled backup");
                    String::new()
                }
                Ok(Err(error)) => Chain(&error).to_string(),
                Err(error) => error.to_string(),
            };
            if !failure.is_empty() {
                tracing::error!(error = failure, "the scheduled backup failed; it is tried again");
            }
            core.backups().end(&failure).await;
        }
    }
}

/// Whether this server is to make a backup now.
async fn begin(core: &Core, every_ms: u64, retry: bool) -> bool {
    let node = core.node_name();
    // Only voters hold the CA's key.
    let votes = || core.group().members.iter().any(|member| member.voter && member.node == node.as_str());
    if !core.backups().record().is_due(node, every_ms, retry, core.clock_ms()) || !votes() {
        return false;
    }
    core.backups().begin(every_ms, retry).await
}

/// Writes a backup into the directory, and removes the oldest ones there. Blocks.
fn make(
    core: &Core,
    schedule: &BackupSchedule,
    settings: &BTreeMap<String, String>,
    stop: &CancellationToken,
) -> Result<PathBuf, ScheduleError> {
    let directory = &schedule.directory;
    let passphrase = schedule.passphrase_file.as_ref().map(|path| {
        let text = files::read_text(path).map_err(|source| ScheduleError::Passphrase { path: path.clone(), source })?;
        Ok::<_, ScheduleError>(zeroize::Zeroizing::new(text.lines().next().unwrap_or_default().to_owned()))
    });
    let passphrase = passphrase.transpose()?;
    let encryption = Encryption::new(&schedule.recipients, passphrase.as_ref().map(|text| text.as_str()))?;
    files::create_dirs(directory, 0o700)?;
    let io = |source| ScheduleError::Directory { path: directory.clone(), source };
    let ca = super::write::ca_keys(core)?.current;
    let id: String = ca.cluster_id().chars().take(ID_CHARS).collect();
    let suffix = format!("-{id}.age");
    // Several servers may share the directory. No name has a tilde, so none is the beginning of another one.
    let unfinished = format!(".unfinished-{id}-{}~", core.node_name());
    remove_unfinished(directory, &unfinished).map_err(io)?;
    // Readable by its owner only, and removed again unless the backup is complete.
    let file = tempfile::Builder::new().prefix(&unfinished).tempfile_in(directory).map_err(io)?;
    let mut out = Careful::new(file.as_file(), core, stop);
    let about = write(core, &mut out, &encryption, settings, None, |_| ())?;
    about.notes().iter().for_each(|note| tracing::warn!("the scheduled backup is not complete: {note}"));
    file.as_file().sync_all().map_err(io)?;
    let path = directory.join(file_name(now_ms(), &suffix));
    file.persist(&path).map_err(|error| io(error.error))?;
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(io)?;
    remove_oldest(directory, &suffix, &path, schedule.keep as usize).map_err(io)?;
    Ok(path)
}

/// `eccluster-20261223T233000Z-5f0c2a91d3e7.age`: names in the order of time, on every file system.
fn file_name(time_ms: u64, suffix: &str) -> String {
    let time: String = rfc3339(time_ms).chars().take(19).filter(|c| !matches!(c, '-' | ':')).collect();
    format!("{PREFIX}{time}Z{suffix}")
}

/// Removes what this server left when it was killed.
fn remove_unfinished(directory: &Path, prefix: &str) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Keeps so many backups of this cluster. The new one is among them. Those with a later date are removed first: a
/// wrong clock has named them, and they would take the places of newer ones until that date.
fn remove_oldest(directory: &Path, suffix: &str, new: &Path, keep: usize) -> io::Result<()> {
    let mut backups = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let digits = name.strip_circumfix(PREFIX, suffix).unwrap_or_default();
        // Backups that an operator has named are kept.
        if digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'T' | b'Z')) {
            backups.push(path);
        }
    }
    backups.retain(|path| path != new);
    backups.sort_unstable();
    let earlier = backups.partition_point(|path| path.as_path() < new);
    backups.rotate_left(earlier);
    let surplus = backups.len().saturating_sub(keep.saturating_sub(1));
    backups[..surplus].iter().try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_oldest_of_our_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let new = file_name(1_795_363_200_123, "-a.age");
        assert_eq!(new, "eccluster-20261122T160000Z-a.age");
        let removed = ["eccluster-20261119T160000Z-a.age", "eccluster-20300101T160000Z-a.age"];
        let kept = [
            &new,
            "eccluster-20261120T160000Z-a.age",
            "eccluster-20251121T160000Z-b.age",
            "eccluster-20251121T160000Z.age",
            "eccluster-before-upgrade-a.age",
            "eccluster-20251121T160000Z-a.age.old",
        ];
        removed.iter().chain(&kept).for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        remove_oldest(dir.path(), "-a.age", &dir.path().join(&new), 2).unwrap();
        assert!(!removed.iter().any(|name| dir.path().join(name).exists()));
        assert!(kept.iter().all(|name| dir.path().join(name).exists()));
    }
}
