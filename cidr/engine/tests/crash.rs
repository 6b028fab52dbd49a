//! Crash tests: a power failure after any byte of a commit, and during maintenance. A random part of the
//! unsynced data is lost. After recovery the store has the state before or after the interrupted operation,
//! and continues from there.

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use cidr_engine::language::{Statement, parse};
use cidr_engine::{
    CommitOutcome, DAY_S, DeliveryId, Disk, QueryOptions, RetentionPolicy, Store, StoreOptions, Window, WritableFile,
};

use crate::common;
use crate::common::{Model, NODES, Random, SERIES, first_day, open, options, window};

/// A disk that fails once its budget of bytes and calls is used up, and then loses unsynced data.
#[derive(Clone)]
struct FailingDisk(Arc<Mutex<State>>);

struct State {
    /// The number of bytes and calls that succeed.
    budget: u64,
    used: u64,
    /// The value of `used` at the start of each call, so that tests can fail every one of them.
    calls: Vec<u64>,
    /// The durable length of each file.
    synced: HashMap<PathBuf, u64>,
    /// How to undo unsynced changes of names, by directory, oldest first.
    names: Vec<(PathBuf, Undo)>,
}

enum Undo {
    Create(PathBuf),
    Rename { from: PathBuf, to: PathBuf, replaced: Option<Vec<u8>> },
    Remove { path: PathBuf, content: Vec<u8> },
}

fn power_failure() -> io::Error {
    io::Error::other("simulated power failure")
}

impl FailingDisk {
    fn with_budget(budget: u64) -> Self {
        let state = State { budget, used: 0, calls: Vec::new(), synced: HashMap::new(), names: Vec::new() };
        Self(Arc::new(Mutex::new(state)))
    }

    fn call(&self) -> io::Result<std::sync::MutexGuard<'_, State>> {
        let mut state = self.0.lock().unwrap();
        let used = state.used;
        state.calls.push(used);
        if state.used >= state.budget {
            return Err(power_failure());
        }
        state.used += 1;
        Ok(state)
    }

    /// Simulates the power failure: a random part of the unsynced data and names is lost, newest first.
    fn lose_unsynced(&self, random: &mut Random) {
        let mut state = self.0.lock().unwrap();
        state.budget = 0;
        for (path, synced) in std::mem::take(&mut state.synced) {
            if let Ok(file) = OpenOptions::new().write(true).open(&path) {
                let length = file.metadata().unwrap().len();
                file.set_len(synced + random.below(length.saturating_sub(synced) + 1)).unwrap();
            }
        }
        let lost = random.below(state.names.len() as u64 + 1) as usize;
        for _ in 0..lost {
            match state.names.pop().unwrap().1 {
                Undo::Create(path) => drop(fs::remove_file(path)),
                Undo::Rename { from, to, replaced } => {
                    fs::rename(&to, &from).unwrap();
                    if let Some(content) = replaced {
                        fs::write(&to, content).unwrap();
                    }
                }
                Undo::Remove { path, content } => fs::write(path, content).unwrap(),
            }
        }
    }
}

struct FailingFile {
    disk: FailingDisk,
    path: PathBuf,
    file: fs::File,
}

impl Write for FailingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.disk.0.lock().unwrap();
        let works = (state.budget - state.used.min(state.budget)).min(bytes.len() as u64);
        self.file.write_all(&bytes[..works as usize])?;
        state.used += works;
        if works < bytes.len() as u64 { Err(power_failure()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl WritableFile for FailingFile {
    fn sync(&mut self) -> io::Result<()> {
        let mut state = self.disk.call()?;
        state.synced.insert(self.path.clone(), self.file.metadata()?.len());
        Ok(())
    }
}

impl FailingDisk {
    fn file(&self, path: &Path, file: fs::File) -> Box<dyn WritableFile> {
        Box::new(FailingFile { disk: self.clone(), path: path.into(), file })
    }
}

impl Disk for FailingDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn WritableFile>> {
        let mut state = self.call()?;
        state.names.push((path.parent().unwrap().into(), Undo::Create(path.into())));
        state.synced.insert(path.into(), 0);
        Ok(self.file(path, fs::File::create(path)?))
    }

    fn append(&self, path: &Path) -> io::Result<Box<dyn WritableFile>> {
        let mut state = self.call()?;
        let file = OpenOptions::new().append(true).open(path)?;
        let length = file.metadata()?.len();
        state.synced.entry(path.into()).or_insert(length);
        Ok(self.file(path, file))
    }

    fn truncate(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let mut state = self.call()?;
        state.synced.insert(path.into(), bytes);
        common::QuickDisk.truncate(path, bytes)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.call()?;
        let replaced = fs::read(to).ok();
        let undo = Undo::Rename { from: from.into(), to: to.into(), replaced };
        state.names.push((to.parent().unwrap().into(), undo));
        if let Some(synced) = state.synced.remove(from) {
            state.synced.insert(to.into(), synced);
        }
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.call()?;
        let undo = Undo::Remove { path: path.into(), content: fs::read(path)? };
        state.names.push((path.parent().unwrap().into(), undo));
        state.synced.remove(path);
        fs::remove_file(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let _state = self.call()?;
        fs::create_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.call()?;
        state.names.retain(|(dir, _)| dir != path);
        Ok(())
    }
}

fn open_on(dir: &Path, disk: &FailingDisk) -> cidr_engine::Result<Store> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Store::open(dir, StoreOptions { disk, ..options() })
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

const QUERIES: [&str; 3] = [
    "show count for 0.0.0.0/0 in union(spam, virus, invalid_recipients) aggregate daily cidrsize 24",
    "show count for 0.0.0.0/0 in spam, virus, invalid_recipients",
    "show count for ::/0 in spam, virus order by count limit 50",
];

fn results(store: &Store) -> Vec<String> {
    let run_query = |text: &str| {
        let mut out = Vec::new();
        store.query(text, &QueryOptions::at(0), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };
    QUERIES.iter().map(|text| run_query(text)).collect()
}

fn expected(model: &Model) -> Vec<String> {
    let run_query = |text: &str| match parse(text).unwrap() {
        Statement::Count(query) => model.result(&query, 0),
        _ => panic!("{text}"),
    };
    QUERIES.iter().map(|text| run_query(text)).collect()
}

/// Fills a directory with windows of some days, and a model with the same.
fn sample_store(random: &mut Random, dir: &Path, windows: u64) -> Model {
    let (store, mut model) = (open(dir), Model::default());
    for n in 0..windows {
        let start = first_day().start() + random.below(40) as i64 * DAY_S / 4;
        let series = SERIES[n as usize % 3];
        let node = *random.pick(&NODES);
        let window = window(random, series, node, start, start + 900, 6);
        store.commit(None, std::slice::from_ref(&window)).unwrap();
        model.add(&window);
    }
    model
}

/// Recovers after a crash. Sometimes the recovery itself is interrupted first.
fn reopen(dir: &Path, random: &mut Random) -> Store {
    if random.one_in(3) {
        let disk = FailingDisk::with_budget(random.below(6));
        drop(open_on(dir, &disk));
        disk.lose_unsynced(random);
    }
    let store = open(dir);
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let left: Vec<String> = names.filter(|name| name.starts_with(".tmp")).collect();
    assert_eq!(left, Vec::<String>::new());
    let verified = store.verify(&|| false).unwrap();
    assert!(verified.damage.is_empty(), "{:?}", verified.damage);
    store
}

#[test]
fn interrupted_commits_are_atomic() {
    let (cuts, survived, absent) = interrupt_commits(1, 1, 1);
    assert!(cuts > 500 && survived > 0 && absent > 500, "{cuts} cuts, {survived} survived");
}

/// So many windows are packed into one file per day, which replaces others.
#[test]
#[ignore = "system tier"]
fn interrupted_imports_are_atomic() {
    let (cuts, survived, absent) = interrupt_commits(3, 10, 7);
    assert!(cuts > 300 && survived > 0 && absent > 300, "{cuts} cuts, {survived} survived");
}

/// Interrupts a commit of so many windows of two series, after every `step` bytes and calls. Returns the number of
/// cuts, and how often the commit was there and was not.
fn interrupt_commits(seed: u64, windows: i64, step: u64) -> (u64, u64, u64) {
    let mut random = Random(seed);
    let origin_dir = tempfile::tempdir().unwrap();
    let mut before = sample_store(&mut random, origin_dir.path(), 9);
    let start = first_day().start();
    // A packed day replaces the file of this window.
    let known = window(&mut Random(99), "spam", "n2", start, start + 900, 6);
    open(origin_dir.path()).commit(None, std::slice::from_ref(&known)).unwrap();
    before.add(&known);
    let origin = DeliveryId { node: "n1".into(), sequence: 7 };
    let ends = (1..=windows).map(|n| start + n * 900);
    let series = ends.flat_map(|end| ["spam", "virus"].map(|series| (series, end)));
    let batch: Vec<Window> =
        series.map(|(series, end)| window(&mut random, series, "n1", end - 900, end, 12)).collect();
    let mut after = before.clone();
    batch.iter().for_each(|window| after.add(window));
    let (before, after) = (expected(&before), expected(&after));
    let (mut cut, mut cuts, mut survived, mut absent) = (0, 0, 0, 0);
    loop {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(origin_dir.path(), dir.path());
        let disk = FailingDisk::with_budget(1_000_000);
        let store = open_on(dir.path(), &disk).unwrap();
        {
            let mut state = disk.0.lock().unwrap();
            state.budget = state.used + cut;
        }
        let result = store.commit(Some(&origin), &batch);
        if result.is_err() {
            // The disk still fails. If only the removal of replaced files did, the commit is there already.
            let again = store.commit(Some(&origin), &batch);
            assert!(!matches!(again, Ok(CommitOutcome::Written)), "cut at {cut}");
        }
        drop(store);
        disk.lose_unsynced(&mut random);
        let store = reopen(dir.path(), &mut random);
        let merged = store.last_delivery("n1") == Some(7);
        assert!(merged || result.is_err(), "a commit was acknowledged and lost, cut at {cut}");
        assert_eq!(results(&store), if merged { after.clone() } else { before.clone() }, "cut at {cut}");
        let again = store.commit(Some(&origin), &batch).unwrap();
        assert_eq!(again, if merged { CommitOutcome::Duplicate } else { CommitOutcome::Written });
        assert_eq!(results(&store), after, "cut at {cut}, delivered again");
        *(if merged { &mut survived } else { &mut absent }) += 1;
        if result.is_ok() {
            return (cuts, survived, absent);
        }
        (cut, cuts) = (cut + step, cuts + 1);
    }
}

#[test]
fn import_into_a_damaged_day_is_stored() {
    let mut random = Random(7);
    let dir = tempfile::tempdir().unwrap();
    let start = first_day().start();
    // The next day has a window, too, because only earlier ones are packed.
    let ends = [start + 900, start + DAY_S + 1_800].into_iter().chain((2..=9).map(|n| start + n * 900));
    let windows: Vec<Window> = ends.map(|end| window(&mut random, "spam", "n1", end - 900, end, 6)).collect();
    open(dir.path()).commit(None, &windows[..2]).unwrap();
    let mut files = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let damaged = files.find(|path| path.to_string_lossy().ends_with("T001500")).unwrap();
    OpenOptions::new().write(true).open(&damaged).unwrap().set_len(100).unwrap();
    let store = open(dir.path());
    store.commit(None, &windows[2..]).unwrap();
    let verified = store.verify(&|| false).unwrap();
    assert_eq!((verified.files, verified.damage.len()), (10, 1), "{verified:?}");
}

#[test]
#[ignore = "release tier"]
fn interrupted_maintenance_preserves_all_sums() {
    let mut random = Random(2);
    let dir = tempfile::tempdir().unwrap();
    let model = sample_store(&mut random, dir.path(), 60);
    // Half of the windows are in rollups, and late ones follow.
    open(dir.path()).maintain(first_day().start() + 5 * DAY_S, |_| RetentionPolicy::default(), &|| false).unwrap();
    interrupt_maintenance(&mut random, dir.path(), &model, 210);
}

#[test]
fn interrupted_rewrite_of_months_preserves_all_sums() {
    let mut random = Random(12);
    let dir = tempfile::tempdir().unwrap();
    let mut model = sample_store(&mut random, dir.path(), 60);
    let store = open(dir.path());
    let done = store.maintain(first_day().start() + 40 * DAY_S, CONDENSE, &|| false).unwrap();
    assert_eq!(done.months, 3, "March of three series: {done:?}");
    // Late windows for days of the packed months.
    for n in 0..9 {
        let start = first_day().start() + random.below(40) as i64 * DAY_S / 4;
        let window = window(&mut random, SERIES[n % 3], "n2", start, start + 900, 6);
        store.commit(None, std::slice::from_ref(&window)).unwrap();
        model.add(&window);
    }
    drop(store);
    interrupt_maintenance(&mut random, dir.path(), &model, 90);
}

const CONDENSE: fn(&str) -> RetentionPolicy = |_| RetentionPolicy { retention_days: None, condense_days: Some(2) };

/// Interrupts a round of maintenance at some of its calls, and inside some of its writes.
fn interrupt_maintenance(random: &mut Random, origin_dir: &Path, model: &Model, cuts: usize) {
    let now = first_day().start() + 40 * DAY_S;
    let right = expected(model);
    let run = |budget: u64, random: &mut Random| {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(origin_dir, dir.path());
        let disk = FailingDisk::with_budget(u64::MAX);
        let store = open_on(dir.path(), &disk).unwrap();
        {
            let mut state = disk.0.lock().unwrap();
            (state.budget, state.used) = (budget, 0);
            state.calls.clear();
        }
        let result = store.maintain(now, CONDENSE, &|| false);
        let calls = disk.0.lock().unwrap().calls.clone();
        drop(store);
        disk.lose_unsynced(random);
        let store = reopen(dir.path(), random);
        assert_eq!(results(&store), right, "cut at {budget}");
        store.maintain(now, CONDENSE, &|| false).unwrap();
        assert_eq!(results(&store), right, "cut at {budget}, maintained again");
        let verified = store.verify(&|| false).unwrap();
        assert!(verified.damage.is_empty(), "{:?}", verified.damage);
        (result.map(|done| done.months), calls)
    };
    let (whole, calls) = run(u64::MAX, random);
    assert!(whole.unwrap() > 0 && calls.len() > 30, "{} calls", calls.len());
    let last = *calls.last().unwrap();
    let some = calls.iter().copied().step_by(1 + calls.len() * 10 / (cuts * 7));
    let budgets: Vec<u64> = some.chain((0..cuts * 3 / 10).map(|_| random.below(last))).collect();
    for cut in budgets {
        assert!(run(cut, random).0.is_err(), "cut at {cut} of {last}");
    }
}

#[test]
fn repair_rebuilds_the_manifest_from_segments() {
    let mut random = Random(3);
    for round in 0..12 {
        let dir = tempfile::tempdir().unwrap();
        let model = sample_store(&mut random, dir.path(), 50);
        let store = open(dir.path());
        let condense_days = (round % 3 == 0).then_some(3);
        let care = |_: &str| RetentionPolicy { retention_days: None, condense_days };
        for days in [4, 7] {
            store.maintain(first_day().start() + days * DAY_S, care, &|| false).unwrap();
        }
        let right = expected(&model);
        assert_eq!(results(&store), right);
        drop(store);
        let manifest = dir.path().join("manifest");
        if round % 2 == 0 {
            fs::remove_file(&manifest).unwrap()
        } else {
            fs::write(&manifest, b"ECCIDRMF\x01\0\0\0").unwrap()
        }
        assert!(Store::open(dir.path(), options()).is_err(), "segments without a manifest are not ignored");
        let repaired = Store::repair(dir.path(), &common::QuickDisk, &options().owner).unwrap();
        assert!(repaired.kept > 10 && repaired.damaged.is_empty(), "{repaired:?}");
        let store = open(dir.path());
        assert_eq!(results(&store), right, "round {round}");
        store.maintain(first_day().start() + 40 * DAY_S, care, &|| false).unwrap();
        assert_eq!(results(&store), right, "round {round}, maintained");
    }
}

#[test]
fn flipped_bits_are_detected_and_files_quarantined() {
    let mut random = Random(4);
    let dir = tempfile::tempdir().unwrap();
    sample_store(&mut random, dir.path(), 12);
    let path = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let path = path.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("spam.2")).min().unwrap();
    let intact = fs::read(&path).unwrap();
    for byte in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[byte] ^= 1 << random.below(8);
        fs::write(&path, &damaged).unwrap();
        let found = open(dir.path()).verify(&|| false).unwrap().damage;
        assert!(matches!(&found[..], [(damaged, _)] if *damaged == path), "byte {byte}: {found:?}");
        // A query that reads the file fails instead of returning a wrong count.
        let result = open(dir.path()).query(QUERIES[1], &QueryOptions::at(0), &mut Vec::new());
        let refused = result.unwrap_err().to_string();
        assert!(refused.contains("is damaged") || refused.contains("has version"), "byte {byte}: {refused}");
    }
    fs::remove_file(dir.path().join("manifest")).unwrap();
    let repaired = Store::repair(dir.path(), &common::QuickDisk, &options().owner).unwrap();
    assert_eq!(repaired.damaged.len(), 1);
    assert!(dir.path().join("damaged").join(path.file_name().unwrap()).exists());
    results(&open(dir.path()));
}

#[test]
fn running_query_keeps_its_snapshot() {
    let mut random = Random(5);
    let dir = tempfile::tempdir().unwrap();
    let model = sample_store(&mut random, dir.path(), 60);
    let store = open(dir.path());
    let right = expected(&model);
    let condense = |_: &str| RetentionPolicy { retention_days: None, condense_days: Some(0) };
    let Statement::Count(query) = parse(QUERIES[0]).unwrap() else { panic!() };
    let mut rows = 0;
    store
        .rows(&query, &QueryOptions::at(0), &mut |_| {
            if rows == 3 {
                // Replaces all segments that the query still needs.
                store.maintain(first_day().start() + 40 * DAY_S, condense, &|| false).unwrap();
            }
            rows += 1;
            Ok(())
        })
        .unwrap();
    assert_eq!(rows, right[0].lines().count());
    assert_eq!(results(&store), right);
}

#[test]
fn second_open_fails_and_names_the_owner() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let second = Store::open(dir.path(), options()).err().unwrap().to_string();
    assert!(second.contains("is in use by test of node n1"), "{second}");
    let repair = Store::repair(dir.path(), &common::QuickDisk, &options().owner).err().unwrap().to_string();
    assert!(repair.contains("is in use by"), "{repair}");
    drop(store);
    drop(open(dir.path()));
}

#[test]
fn cancelled_query_stops_at_the_next_block() {
    let mut random = Random(6);
    let dir = tempfile::tempdir().unwrap();
    sample_store(&mut random, dir.path(), 60);
    let store = open(dir.path());
    for after in [0, 1, 10] {
        let calls = std::cell::Cell::new(0);
        let stop = || {
            calls.set(calls.get() + 1);
            calls.get() > after
        };
        let options = QueryOptions { stop: &stop, ..QueryOptions::at(0) };
        assert!(store.query(QUERIES[1], &options, &mut Vec::new()).unwrap_err().is_cancelled());
        assert!(calls.get() <= after + 1);
    }
}

#[test]
fn windows_beside_their_packed_day_count_once() {
    let mut random = Random(6);
    let (dir, windows) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let model = sample_store(&mut random, dir.path(), 50);
    copy_dir(dir.path(), windows.path());
    let now = first_day().start() + 40 * DAY_S;
    let done = open(dir.path()).maintain(now, |_| RetentionPolicy::default(), &|| false).unwrap();
    let is_window =
        |path: &PathBuf| SERIES.iter().any(|series| path.file_name().unwrap().to_string_lossy().starts_with(series));
    let windows_of = |dir: &Path| {
        let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| path.is_file() && is_window(path)).collect::<Vec<_>>()
    };
    assert!(done.days > 0 && windows_of(dir.path()).is_empty(), "{done:?}");
    // As if the deletion of the windows and then the manifest had been lost.
    for path in windows_of(windows.path()) {
        fs::copy(&path, dir.path().join(path.file_name().unwrap())).unwrap();
    }
    fs::remove_file(dir.path().join("manifest")).unwrap();
    let repaired = Store::repair(dir.path(), &common::QuickDisk, &options().owner).unwrap();
    assert!(repaired.damaged.is_empty() && repaired.superseded >= 50, "{repaired:?}");
    let store = open(dir.path());
    assert_eq!(results(&store), expected(&model));
    assert!(windows_of(dir.path()).is_empty(), "orphans are deleted");
    drop(store);

    let nodes = fs::read_dir(dir.path().join("condensed")).unwrap().map(|entry| entry.unwrap().path());
    let packed =
        nodes.filter(|path| path.to_string_lossy().contains(".1d.")).max_by_key(|path| path.metadata().unwrap().len());
    let packed = packed.unwrap();
    let intact = fs::read(&packed).unwrap();
    for _ in 0..150 {
        let mut damaged = intact.clone();
        let byte = random.below(intact.len() as u64) as usize;
        damaged[byte] ^= 1 << random.below(8);
        fs::write(&packed, &damaged).unwrap();
        let found = open(dir.path()).verify(&|| false).unwrap().damage;
        assert!(found.iter().any(|(path, _)| *path == packed), "byte {byte}: {found:?}");
    }
}
