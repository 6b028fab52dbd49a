//! Compresses and indexes finished files, and removes expired ones.
//!
//! It processes only files that the [`record`] has. A file is finished when the pattern produces
//! another name now and did so a grace period ago, and neither the writer nor another manager owns it. A kill
//! leaves nothing that the next run does not repeat. The files of a former pattern are all finished.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use config_documents::schema::logd::{Compression, PathPattern};
use ec_daemon::clock_leaps::pauses_retention;
use ec_wire::sync::blocking;
use logd_journal::Space;
use regex::Regex;
use tokio_util::sync::CancellationToken;

use super::catalog::{AggregatedFile, with_extension};
use super::files::Claims;
use super::identity::Identity;
use super::index::timeline::Timeline;
use super::index::{self, build};
use super::inventory::Inventory;
use super::ownership::Ownership;
use super::survey::Survey;
use super::{foreign, record, time_index};
use crate::path::{as_regex_of_log, has_time, now_us, render, root};

/// The interval of runs. It is also the time that one run spends on missing indexes, so that an old archive
/// delays no compression, and takes half of a core at most.
const INTERVAL: Duration = Duration::from_secs(60);
/// When the first missing indexes are made. Compression waits for the interval: nodes may have lines for old files.
const FIRST_INDEXES: Duration = Duration::from_secs(2);
/// How long a file stays uncompressed after its period, for late lines.
const GRACE_PERIOD: Duration = Duration::from_secs(600);

/// What happens to finished files.
#[derive(Debug, Clone, PartialEq)]
pub struct Rules {
    pub pattern: PathPattern,
    pub compress: Compression,
    pub retention: Option<Duration>,
    /// The size of all files beyond which the oldest finished ones are removed.
    pub max_bytes: Option<u64>,
    /// The configured logs, each with its own retention if it has one.
    pub logs: BTreeMap<String, Option<Duration>>,
    /// The nodes of the cluster, each with its subcluster.
    pub nodes: BTreeMap<String, String>,
    pub file_mode: u32,
    pub dir_mode: u32,
}

impl Rules {
    /// True if any file is ever compressed or removed.
    pub(super) fn changes_files(&self) -> bool {
        let has_retention = self.retention.is_some() || self.logs.values().any(Option::is_some);
        has_retention || self.max_bytes.is_some() || self.compress != Compression::None
    }

    /// The extension that compression adds.
    pub(super) fn extension(&self) -> Option<&'static str> {
        match self.compress {
            Compression::None => None,
            Compression::Gzip => Some(".gz"),
            Compression::Zstd => Some(".zst"),
        }
    }

    /// The rules at this time: without any retention after a leap of the clock. Blocks.
    fn in_effect(self, data: &Path, now_us: u64) -> Self {
        let now_s = i64::try_from(now_us / 1_000_000).unwrap_or_default();
        if pauses_retention(data, now_s) { Self { retention: None, logs: BTreeMap::new(), ..self } } else { self }
    }
}

/// Runs periodically until `stop` is cancelled. `data` is the daemon's data directory. Each run begins with `survey`.
pub async fn run(
    data: PathBuf,
    rules: tokio::sync::watch::Receiver<Rules>,
    claims: Claims,
    ownership: Ownership,
    identity: Identity,
    survey: Survey,
    stop: CancellationToken,
) {
    let (mut pause, mut failed) = (FIRST_INDEXES, HashSet::new());
    while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        let (rules, claims, stop) = (rules.borrow().clone(), claims.clone(), stop.clone());
        let (ownership, is_first) = (ownership.clone(), std::mem::replace(&mut pause, INTERVAL) == FIRST_INDEXES);
        let identity = identity.clone();
        let data = data.clone();
        let survey = survey.clone();
        let run = blocking(move || {
            survey.run_first();
            let mut inventory = Inventory::list(&rules, &identity.remaining_former(), &ownership);
            survey.update_note(&inventory);
            // The rules hold only for this reading of the clock.
            let now_us = now_us();
            let rules = rules.in_effect(&data, now_us);
            if !is_first {
                clean_up(&rules, &mut inventory, &claims, now_us, &stop);
            }
            add_indexes(&rules, &inventory, &mut failed, &stop);
            failed
        });
        failed = run.await.unwrap_or_default();
    }
}

/// Compresses and removes files. `now_us` is a parameter for tests.
fn clean_up(rules: &Rules, inventory: &mut Inventory, claims: &Claims, now_us: u64, stop: &CancellationToken) {
    inventory.prune_record(SystemTime::UNIX_EPOCH + Duration::from_micros(now_us).saturating_sub(GRACE_PERIOD));
    process_all(rules, &finished(inventory, now_us), claims, now_us, stop);
    for former in &inventory.former {
        let pattern = former.pattern.clone();
        // A file without a time in its name is written again if its pattern returns.
        let compress = if has_time(&pattern) { rules.compress } else { Compression::None };
        process_all(&Rules { pattern, compress, ..rules.clone() }, &former.recorded, claims, now_us, stop);
    }
    inventory.refresh(rules);
    limit_size(rules, inventory, claims, now_us);
}

/// Removes the oldest finished files while all recorded files are larger than the limit.
fn limit_size(rules: &Rules, inventory: &Inventory, claims: &Claims, now_us: u64) {
    let Some(max_bytes) = rules.max_bytes else { return };
    let mut total_bytes: u64 = inventory.listings().flat_map(|listing| &listing.recorded).map(size_of).sum();
    let finished = finished(inventory, now_us);
    let mut removable: Vec<(&PathPattern, &AggregatedFile)> = Vec::new();
    for former in &inventory.former {
        removable.extend(former.recorded.iter().map(|file| (&former.pattern, file)));
    }
    removable.extend(finished.iter().map(|file| (&rules.pattern, file)));
    removable.sort_by_cached_key(|(_, file)| std::fs::metadata(&file.path).and_then(|found| found.modified()).ok());
    for (pattern, file) in removable {
        if total_bytes <= max_bytes {
            return;
        }
        if !claims.claim_for_janitor(&file.path) {
            continue;
        }
        let bytes = size_of(file);
        match remove(pattern, file, "max_size") {
            Ok(()) => total_bytes = total_bytes.saturating_sub(bytes),
            Err(error) => tracing::error!(path = %file.path.display(), %error, "a file cannot be removed"),
        }
        claims.release_janitor(&file.path);
    }
}

fn process_all(rules: &Rules, files: &[AggregatedFile], claims: &Claims, now_us: u64, stop: &CancellationToken) {
    let retentions = Retentions::new(rules);
    for found in files.iter().take_while(|_| !stop.is_cancelled()) {
        if !claims.claim_for_janitor(&found.path) {
            continue;
        }
        let result = process(rules, found, retentions.of(found), now_us, stop);
        claims.release_janitor(&found.path);
        if let Some(error) = result.err().filter(|_| !stop.is_cancelled()) {
            tracing::error!(path = %found.path.display(), %error, "a finished file");
        }
    }
}

/// Indexes the finished files that have no index for their present state, the newest first. That needs no claim: a
/// late line only makes the index outdated. Files that have `failed` for their content are not tried again.
fn add_indexes(rules: &Rules, inventory: &Inventory, failed: &mut HashSet<PathBuf>, stop: &CancellationToken) {
    let (started, now_us) = (Instant::now(), now_us());
    for found in finished(inventory, now_us).into_iter().rev() {
        let Ok(metadata) = std::fs::metadata(&found.path) else { continue };
        let is_to_be_compressed = rules.compress != Compression::None && found.path == found.plain;
        let is_settled = metadata.modified().is_ok_and(|modified| age_of(modified, now_us) >= GRACE_PERIOD);
        let is_due = found.compressed.is_some() || (is_settled && !is_to_be_compressed);
        if !is_due || failed.contains(&found.path) || Timeline::is_indexed(&found, &metadata) {
            continue;
        }
        if Space::of(&found.path).usable_bytes() == 0 {
            return;
        }
        let result = build::index(&found, rules.file_mode, stop);
        if let Some(error) = result.err().filter(|_| !stop.is_cancelled()) {
            tracing::warn!(path = %found.path.display(), %error, "a file gets no index, and searches read all of it");
            if error.kind() == io::ErrorKind::StorageFull {
                return;
            }
            failed.insert(found.path);
        }
        if stop.is_cancelled() || started.elapsed() >= INTERVAL {
            return;
        }
    }
}

/// The finished and recorded files of the present pattern.
fn finished(inventory: &Inventory, now_us: u64) -> Vec<AggregatedFile> {
    let pattern = &inventory.present.pattern;
    let before_us = now_us.saturating_sub(u64::try_from(GRACE_PERIOD.as_micros()).unwrap_or(u64::MAX));
    let mut files = if has_time(pattern) { inventory.present.recorded.clone() } else { Vec::new() };
    files.retain(|found| {
        [now_us, before_us].iter().all(|time_us| render(pattern, &found.names, *time_us) != found.plain)
    });
    files
}

/// The times and the index of a file.
fn companions(file: &AggregatedFile) -> [PathBuf; 2] {
    [time_index::index_path(file.plain_name()), index::index_path(file.plain_name())]
}

fn size_of(file: &AggregatedFile) -> u64 {
    let paths = companions(file).into_iter().chain([file.path.clone()]);
    paths.filter_map(|path| std::fs::metadata(path).ok()).map(|found| found.len()).sum()
}

/// Removes a file because of a key of `logd.toml`.
fn remove(pattern: &PathPattern, file: &AggregatedFile, key: &str) -> io::Result<()> {
    std::fs::remove_file(&file.path)?;
    tracing::info!(path = %file.path.display(), "removed because of {key}");
    record::remove(&root(pattern), file.plain_name());
    for path in companions(file).into_iter().chain([foreign::tail_path(file.plain_name())]) {
        let _ = std::fs::remove_file(path);
    }
    Ok(())
}

/// The retention of each file.
struct Retentions {
    /// The paths of each log; empty if no log has a retention of its own.
    logs: Vec<(Regex, Option<Duration>)>,
    others: Option<Duration>,
}

impl Retentions {
    fn new(rules: &Rules) -> Self {
        let has_own = rules.logs.values().any(Option::is_some);
        let of_log = |(log, own): (&String, &Option<Duration>)| {
            Some((as_regex_of_log(&rules.pattern, Some(log))?, own.or(rules.retention)))
        };
        Self { logs: rules.logs.iter().filter(|_| has_own).filter_map(of_log).collect(), others: rules.retention }
    }

    /// `None`: unlimited. With `%{l}.%{n}`, `mail.audit.n1` may be of two logs; then the longer retention counts.
    fn of(&self, file: &AggregatedFile) -> Option<Duration> {
        let possible = self.logs.iter().filter(|(paths, _)| paths.is_match(&file.plain.to_string_lossy()));
        let longest =
            possible.map(|(_, retention)| *retention).max_by_key(|retention| retention.unwrap_or(Duration::MAX));
        longest.unwrap_or(self.others)
    }
}

fn age_of(modified: SystemTime, now_us: u64) -> Duration {
    (SystemTime::UNIX_EPOCH + Duration::from_micros(now_us)).duration_since(modified).unwrap_or_default()
}

fn process(
    rules: &Rules,
    found: &AggregatedFile,
    retention: Option<Duration>,
    now_us: u64,
    stop: &CancellationToken,
) -> io::Result<()> {
    let metadata = std::fs::metadata(&found.path)?;
    let age = age_of(metadata.modified()?, now_us);
    if retention.is_some_and(|retention| age >= retention) {
        return remove(&rules.pattern, found, "retention");
    }
    let Some(extension) = rules.extension() else { return Ok(()) };
    // Late files are small, and may get more lines.
    if found.compressed.is_some() || found.path != found.plain || age < GRACE_PERIOD {
        return Ok(());
    }
    // A truncated file stays as it is, so that the operator can restore it.
    if metadata.len() < Timeline::of(found, &metadata).text_bytes {
        return Ok(());
    }
    // An interrupted run leaves a compressed file with the time of the plain one. Any other is not the manager's.
    if let Ok(existing) = std::fs::metadata(with_extension(&found.path, extension))
        && existing.modified()? != metadata.modified()?
    {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "another file has its compressed name"));
    }
    build::compress(found, extension, rules.file_mode, stop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs::File;

    use super::*;

    const MODES: record::Modes = record::Modes { file: 0o640, dir: 0o755 };

    fn run_once(rules: &Rules, claims: &Claims, ownership: &Ownership, now_us: u64, stop: &CancellationToken) {
        clean_up(rules, &mut Inventory::list(rules, &[], ownership), claims, now_us, stop);
    }

    fn run_at(rules: &Rules, now_us: u64) {
        run_once(rules, &Claims::default(), &Ownership::new("m1"), now_us, &CancellationToken::new());
    }

    fn rules(dir: &Path, compress: Compression, retention: Option<Duration>) -> Rules {
        let pattern = format!("{}/%Y/%{{l}}.%{{n}}", dir.display()).parse().unwrap();
        Rules {
            pattern,
            compress,
            retention,
            max_bytes: None,
            logs: BTreeMap::new(),
            nodes: BTreeMap::new(),
            file_mode: 0o640,
            dir_mode: 0o755,
        }
    }

    fn create(root: &Path, path: &Path, bytes: usize, age_days: u64) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, vec![b'\n'; bytes]).unwrap();
        record::add(root, path, MODES).unwrap();
        let modified = SystemTime::now() - Duration::from_secs(age_days * 86_400);
        File::options().write(true).open(path).unwrap().set_modified(modified).unwrap();
    }

    #[test]
    fn only_recorded_files_change_in_moved_archive() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["1999/own.n1", "1999/access.log", "1998/own.n1"] {
            create(&dir.path().join("old"), &dir.path().join("old").join(name), 100, 9);
        }
        let root = dir.path().join("new");
        std::fs::rename(dir.path().join("old"), &root).unwrap();
        std::fs::remove_file(root.join(".own/1999/.access.log.own")).unwrap();
        std::fs::rename(root.join("1998"), root.join("court")).unwrap();
        let files = ["1999/own.n1", "1999/access.log", "court/own.n1"].map(|name| root.join(name));
        let ownership = Ownership::new("m1");

        let limited = Rules { max_bytes: Some(100), ..rules(&root, Compression::None, None) };
        run_at(&limited, now_us());
        assert_eq!(files.each_ref().map(|path| path.exists()), [true; 3]);

        for retention in [None, Some(Duration::from_secs(3600))] {
            let rules = rules(&root, Compression::Gzip, retention);
            run_once(&rules, &Claims::default(), &ownership, now_us(), &CancellationToken::new());
            assert_eq!(files.each_ref().map(|path| path.exists()), [false, true, true]);
            assert_eq!(root.join("1999/own.n1.gz").exists(), retention.is_none());
        }
        assert_eq!(std::fs::read_dir(root.join("1999")).unwrap().count(), 1);
    }

    #[test]
    fn entry_ends_with_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("1999/a.n1");
        let entry = dir.path().join(".own/1999/.a.n1.own");
        let rules = rules(dir.path(), Compression::None, None);
        create(dir.path(), &file, 1, 9);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(std::fs::read_dir(dir.path().join("1999")).unwrap().count(), 0);
        run_at(&rules, now_us());
        assert!(entry.exists(), "the writer may be about to create the file");
        run_at(&rules, now_us() + 3_600_000_000);
        assert!(!entry.exists());
    }

    #[test]
    fn compressed_copy_outlives_its_original() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["1999/a.n1", "1999/a.n1.zst", "1999/a.n1.gz"].map(|name| dir.path().join(name));
        create(dir.path(), &files[0], 100, 9);
        std::fs::write(&files[2], "copy").unwrap();
        let rules = Rules { max_bytes: Some(1), ..rules(dir.path(), Compression::Zstd, None) };
        for _ in 0..2 {
            run_at(&rules, now_us());
            assert_eq!(files.each_ref().map(|path| path.exists()), [false, false, true]);
        }
    }

    #[test]
    fn compression_replaces_only_its_own_leftover() {
        let dir = tempfile::tempdir().unwrap();
        let plain = dir.path().join("1999/a.n1");
        let compressed = dir.path().join("1999/a.n1.gz");
        let rules = rules(dir.path(), Compression::Gzip, None);
        create(dir.path(), &plain, 100, 9);
        std::fs::write(&compressed, "precious").unwrap();
        run_at(&rules, now_us());
        assert_eq!(std::fs::read(&compressed).unwrap(), b"precious");

        File::open(&compressed).unwrap().set_modified(plain.metadata().unwrap().modified().unwrap()).unwrap();
        run_at(&rules, now_us());
        assert!(!plain.exists());
    }

    #[test]
    fn oldest_finished_files_go_at_max_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut rules = rules(dir.path(), Compression::None, None);
        let names = crate::path::Names { log: "a".into(), node: "n1".into(), subcluster: String::new() };
        let files =
            [dir.path().join("1999/b.n1"), dir.path().join("2000/a.n1"), render(&rules.pattern, &names, now_us())];
        files.iter().zip([9, 8, 0]).for_each(|(path, age_days)| create(dir.path(), path, 100, age_days));
        for (max_bytes, left) in [(300, [true, true, true]), (299, [false, true, true]), (1, [false, false, true])] {
            rules.max_bytes = Some(max_bytes);
            run_at(&rules, now_us());
            assert_eq!(files.each_ref().map(|path| path.exists()), left, "{max_bytes}");
        }
    }

    #[test]
    fn only_recorded_files_of_former_patterns_expire() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["recorded", "young", "later"].map(|name| dir.path().join("old").join(name));
        files.iter().zip([9, 1, 9]).for_each(|(path, age_days)| create(&dir.path().join("old"), path, 1, age_days));
        let location = serde_json::json!({ "pattern": format!("{}/old/%{{l}}", dir.path().display()) });
        let former = serde_json::json!({ "location": location, "files": ["recorded", "young"] });
        let former = [serde_json::from_value(former).unwrap()];
        let rules = rules(&dir.path().join("new"), Compression::None, Some(Duration::from_secs(5 * 86_400)));
        let mut inventory = Inventory::list(&rules, &former, &Ownership::new("m1"));
        clean_up(&rules, &mut inventory, &Claims::default(), now_us(), &CancellationToken::new());
        assert_eq!(files.map(|path| path.exists()), [false, true, true]);
    }

    #[test]
    fn clock_years_ahead_removes_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("1999/a.n1");
        create(dir.path(), &file, 1, 9);
        let month = Some(Duration::from_secs(30 * 86_400));
        let rules = Rules { logs: [("a".to_owned(), month)].into(), ..rules(dir.path(), Compression::None, month) };
        for (ahead_days, is_kept) in [(0, true), (1_826, true), (1, true), (22, false)] {
            let now_us = now_us() + ahead_days * 86_400_000_000;
            let rules = rules.clone().in_effect(dir.path(), now_us);
            run_once(&rules, &Claims::default(), &Ownership::new("m1"), now_us, &CancellationToken::new());
            assert_eq!(file.exists(), is_kept, "{ahead_days} days ahead");
        }
    }

    #[test]
    fn files_behind_links_never_expire() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["archive/1998/a.n1", "moved/a.n1"].map(|name| dir.path().join(name));
        files.iter().for_each(|path| create(&dir.path().join("archive"), path, 1, 9));
        record::add(&dir.path().join("archive"), &dir.path().join("archive/1999/a.n1"), MODES).unwrap();
        std::os::unix::fs::symlink(dir.path().join("moved"), dir.path().join("archive/1999")).unwrap();
        let rules = rules(&dir.path().join("archive"), Compression::None, Some(Duration::from_secs(86_400)));
        run_once(&rules, &Claims::default(), &Ownership::new("m1"), now_us(), &CancellationToken::new());
        assert_eq!(files.map(|path| path.exists()), [false, true]);
    }

    #[test]
    fn each_log_has_its_own_retention() {
        let dir = tempfile::tempdir().unwrap();
        let days = |days: u64| Duration::from_secs(days * 86_400);
        let files = [("debug.n1", false), ("debug.audit.n1", true), ("mail.n1", true), ("web.n1", true)];
        std::fs::create_dir(dir.path().join("1999")).unwrap();
        for (name, _) in files {
            create(dir.path(), &dir.path().join("1999").join(name), 0, 10);
        }
        let logs = [("debug", Some(days(1))), ("debug.audit", None), ("mail", Some(days(90)))];
        let logs = logs.map(|(log, own)| (log.to_owned(), own)).into();
        let rules = Rules { logs, ..rules(dir.path(), Compression::None, Some(days(30))) };
        let left_after = |time: Duration| {
            let now_us = now_us() + time.as_secs() * 1_000_000;
            run_once(&rules, &Claims::default(), &Ownership::new("m1"), now_us, &CancellationToken::new());
            files.map(|(name, _)| dir.path().join("1999").join(name).exists())
        };
        assert_eq!(left_after(days(0)), files.map(|(_, is_kept)| is_kept));
        assert_eq!(left_after(days(30)), [false, false, true, false]);
    }

    #[test]
    fn finished_files_are_compressed_and_expired_ones_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let now = now_us();
        let year = crate::path::render(&"/%Y".parse().unwrap(), &crate::path::Names::default(), now);
        let current = format!("{}/main.n1", year.strip_prefix("/").unwrap().display());
        for name in ["1999/main.n1", "1999/main.n2", &current, "1999/other", "1999/main.n3.late"] {
            std::fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            std::fs::write(path(name), "line\n").unwrap();
            record::add(dir.path(), &path(name), MODES).unwrap();
            let file = File::options().write(true).open(path(name)).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
        }
        let (claims, stop) = (Claims::default(), CancellationToken::new());
        let ownership = Ownership::new("m1");
        assert!(claims.claim_for_writer(&path("1999/main.n2")));
        for (compress, extension) in [(Compression::Gzip, "gz"), (Compression::Zstd, "zst")] {
            run_once(&rules(dir.path(), compress, None), &claims, &ownership, now, &stop);
            let done = path(&format!("1999/main.n1.{extension}"));
            assert!(done.exists() && !path("1999/main.n1").exists());
            let text = crate::manager::catalog::open(&done).unwrap();
            assert_eq!(io::read_to_string(text).unwrap(), "line\n");
            std::fs::write(path("1999/main.n1"), "line\n").unwrap();
            let file = File::options().write(true).open(path("1999/main.n1")).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
            std::fs::remove_file(&done).unwrap();
        }
        for kept in ["1999/main.n2", &current, "1999/other", "1999/main.n3.late"] {
            assert!(path(kept).exists(), "{kept}");
        }
        run_once(
            &rules(dir.path(), Compression::None, Some(Duration::from_secs(3600))),
            &claims,
            &ownership,
            now,
            &stop,
        );
        for (name, there) in [("1999/main.n1", false), ("1999/main.n2", true), (&current, true), ("1999/other", true)] {
            assert_eq!(path(name).exists(), there, "{name}");
        }
    }
}
