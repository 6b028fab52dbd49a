//! Random trees, local edits and upstream changes: each path ends as a naive model expects, and `git status`
//! agrees with this crate's. Concurrent editors lose no edit.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;
use repos::Mode;
use repos::worktree::{ChangeKind, OnOverlap, Scan, StageOptions, WorktreeError};

use super::support::*;

type Tree = BTreeMap<String, (Mode, String)>;

/// Few names, so that files, directories and both sides often collide.
const NAMES: [&str; 12] = ["a", "a-b", "a.b", "a/x", "a/y", "b", "b/c/d", "b/c/e", "b/c.d", "é/ü", "z", "z/0"];

#[derive(Debug, Clone)]
enum Step {
    /// An upstream file is written or removed.
    Upstream(usize, Option<(Mode, u8)>),
    /// One line of the file is replaced, upstream or locally.
    Line {
        upstream: bool,
        name: usize,
        line: usize,
        text: u8,
    },
    Local(usize, Option<(Mode, u8)>),
    GitAdd(usize),
    GitCommit,
    /// `None`: with a full scan; otherwise with a watched one, with or without `maintain` right before.
    Update(OnOverlap, Option<bool>),
    Prepare,
    Maintain,
    /// Resets the working copy to upstream.
    Reset,
}

fn mode() -> impl Strategy<Value = Mode> {
    prop_oneof![4 => Just(Mode::File), 1 => Just(Mode::Exec), 1 => Just(Mode::Symlink)]
}

fn step() -> impl Strategy<Value = Step> {
    let name = 0..NAMES.len();
    let put = || proptest::option::weighted(0.75, (mode(), 0..6u8));
    prop_oneof![
        4 => (name.clone(), put()).prop_map(|(n, p)| Step::Upstream(n, p)),
        3 => (any::<bool>(), name.clone(), 0..12usize, any::<u8>()).prop_map(|(upstream, name, line, text)| Step::Line { upstream, name, line, text }),
        4 => (name.clone(), put()).prop_map(|(n, p)| Step::Local(n, p)),
        1 => name.prop_map(Step::GitAdd),
        1 => Just(Step::GitCommit),
        4 => (prop_oneof![3 => Just(OnOverlap::Refuse), 1 => Just(OnOverlap::Mine), 1 => Just(OnOverlap::Theirs)], any::<Option<bool>>()).prop_map(|(o, t)| Step::Update(o, t)),
        1 => Just(Step::Prepare),
        1 => Just(Step::Maintain),
        1 => Just(Step::Reset),
    ]
}

fn text(seed: u8) -> String {
    (0..12).map(|i| format!("line {i} of {seed}\n")).collect()
}

fn with_line(text: &str, line: usize, seed: u8) -> String {
    text.lines()
        .enumerate()
        .map(|(i, l)| if i == line { format!("changed by {seed}\n") } else { format!("{l}\n") })
        .collect()
}

/// Whether `name` can be a file in `tree`: no file is its parent directory, and no file is below it.
fn fits(tree: &Tree, name: &str) -> bool {
    tree.keys().all(|other| {
        other == name || (!other.starts_with(&format!("{name}/")) && !name.starts_with(&format!("{other}/")))
    })
}

fn on_disk(root: &Path) -> Tree {
    fn walk(dir: &Path, prefix: &str, out: &mut Tree) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let entry = entry.unwrap();
            let name = format!("{prefix}{}", entry.file_name().to_str().unwrap());
            let meta = entry.path().symlink_metadata().unwrap();
            if name == ".git" || name == "global" {
            } else if meta.is_dir() {
                walk(&entry.path(), &format!("{name}/"), out);
            } else if meta.is_symlink() {
                out.insert(name, (Mode::Symlink, std::fs::read_link(entry.path()).unwrap().to_str().unwrap().into()));
            } else {
                let mode = if meta.permissions().mode() & 0o100 != 0 { Mode::Exec } else { Mode::File };
                out.insert(name, (mode, std::fs::read_to_string(entry.path()).unwrap()));
            }
        }
    }
    let mut tree = Tree::new();
    walk(root, "", &mut tree);
    tree
}

fn write_local(root: &Path, name: &str, file: Option<&(Mode, String)>) {
    let path = root.join(name);
    let _ = std::fs::remove_file(&path);
    let Some((mode, data)) = file else { return };
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    if *mode == Mode::Symlink {
        std::os::unix::fs::symlink(data, &path).unwrap();
    } else {
        std::fs::write(&path, data).unwrap();
        let perm = if *mode == Mode::Exec { 0o755 } else { 0o644 };
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(perm)).unwrap();
    }
}

/// The naive model of one path: the expected file, `Ok(None)` if lines must be merged, `Err` for a conflict.
fn expect(
    base: Option<&(Mode, String)>,
    ours: Option<&(Mode, String)>,
    theirs: Option<&(Mode, String)>,
) -> Result<Option<Option<(Mode, String)>>, ()> {
    if theirs == base || ours == theirs {
        return Ok(Some(ours.cloned()));
    }
    if ours == base {
        return Ok(Some(theirs.cloned()));
    }
    match (ours, theirs) {
        (Some((a, _)), Some((b, _))) if *a != Mode::Symlink && *b != Mode::Symlink => Ok(None),
        _ => Err(()),
    }
}

struct Model {
    fixture: Fixture,
    upstream: Tree,
    base: Tree,
    pending: Vec<(String, Option<(Mode, String)>)>,
}

impl Model {
    fn new() -> Model {
        let mut fixture = Fixture::new();
        fixture.commit("default", &[put("a/x", &text(0)), put("b/c/d", &text(1)), put("keep", "k\n")]);
        fixture.commit("global", &[put("cluster.toml", "")]);
        fixture.wc.watch().unwrap();
        fixture.update().unwrap();
        fixture.wc.maintain(Scan::Watched).unwrap();
        let upstream = on_disk(fixture.root());
        Model { fixture, base: upstream.clone(), upstream, pending: Vec::new() }
    }

    fn set_upstream(&mut self, name: &str, file: Option<(Mode, String)>) {
        match &file {
            Some(file) if fits(&self.upstream, name) => drop(self.upstream.insert(name.into(), file.clone())),
            None if self.upstream.remove(name).is_some() => {}
            _ => return,
        }
        self.pending.push((name.into(), file));
    }

    fn push_upstream(&mut self) {
        let changes = std::mem::take(&mut self.pending);
        // Only the last state of each path is committed, if it differs from the last commit.
        let names: std::collections::BTreeSet<&String> = changes.iter().map(|(n, _)| n).collect();
        let tip: Tree = {
            let store = self.fixture.wc.objects("default").unwrap();
            let reader = store.reader().unwrap();
            let tree = reader.tree_of(self.fixture.tips["default"].commit).unwrap();
            let read = |e: repos::Entry| {
                (e.path.to_string(), (e.mode, String::from_utf8(reader.blob(e.id, 1 << 20).unwrap()).unwrap()))
            };
            reader.list(tree, None, true).unwrap().into_iter().map(read).collect()
        };
        let mut edits: Vec<Edit<'_>> = Vec::new();
        for name in names {
            match (self.upstream.get(name), tip.get(name)) {
                (None, Some(_)) => edits.push((name.as_bytes(), None)),
                (Some(file), old) if old != Some(file) => {
                    edits.push((name.as_bytes(), Some((file.0, file.1.as_bytes()))))
                }
                _ => {}
            }
        }
        if !edits.is_empty() {
            self.fixture.commit("default", &edits);
        }
    }

    fn local(&self, name: &str, file: Option<(Mode, String)>) {
        let now = on_disk(self.fixture.root());
        if file.is_none() || fits(&now, name) {
            let path = self.fixture.file(name);
            if path.is_dir() && !path.is_symlink() {
                // `fits` has shown that there are no files below.
                let _ = std::fs::remove_dir_all(&path);
            }
            write_local(self.fixture.root(), name, file.as_ref());
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Upstream(name, file) => self.set_upstream(NAMES[*name], file.map(|(mode, seed)| (mode, text(seed)))),
            Step::Local(name, file) => self.local(NAMES[*name], file.map(|(mode, seed)| (mode, text(seed)))),
            Step::Line { upstream, name, line, text } => {
                let name = NAMES[*name];
                let tree = if *upstream { self.upstream.clone() } else { on_disk(self.fixture.root()) };
                let Some((mode, old)) = tree.get(name).filter(|(mode, _)| *mode != Mode::Symlink) else { return };
                let new = Some((*mode, with_line(old, *line, *text)));
                if *upstream { self.set_upstream(name, new) } else { self.local(name, new) }
            }
            Step::GitAdd(name) => {
                let _ = git_command(self.fixture.root()).args(["add", "-A", "--", NAMES[*name]]).output().unwrap();
            }
            Step::GitCommit => {
                let _ = git_command(self.fixture.root()).args(["commit", "-q", "-m", "local"]).output().unwrap();
            }
            Step::Update(how, watched) => self.update(*how, *watched),
            Step::Prepare => self.fixture.wc.prepare().unwrap(),
            Step::Maintain => assert!(self.fixture.wc.maintain(Scan::Watched).unwrap().is_empty()),
            Step::Reset => {
                self.fixture.git(&["reset", "-q", "--hard", "origin/main"]);
                self.fixture.git(&["clean", "-q", "-fdx", "-e", "/global"]);
            }
        }
        self.check();
    }

    fn update(&mut self, how: OnOverlap, watched: Option<bool>) {
        self.push_upstream();
        if watched == Some(true) {
            assert!(self.fixture.wc.maintain(Scan::Watched).unwrap().is_empty());
        }
        let before = on_disk(self.fixture.root());
        let options = StageOptions {
            on_overlap: how,
            scan: if watched.is_some() { Scan::Watched } else { Scan::Full },
            ..without_sync()
        };
        let result = self
            .fixture
            .wc
            .stage(&self.fixture.targets(), &options)
            .and_then(|s| s.exchange())
            .and_then(|e| e.settle());
        let after = on_disk(self.fixture.root());
        match result {
            Err(WorktreeError::Overlap { paths }) => {
                assert_eq!(how, OnOverlap::Refuse);
                assert!(!paths.is_empty());
                assert_eq!(before, after, "a refused update changes nothing");
            }
            Err(err) => panic!("{err:?}"),
            Ok(settled) => {
                assert!(settled.is_empty(), "{settled:?}");
                self.compare(&before, &after, how);
                self.base = self.upstream.clone();
            }
        }
    }

    fn compare(&self, before: &Tree, after: &Tree, how: OnOverlap) {
        let names: std::collections::BTreeSet<&String> =
            before.keys().chain(after.keys()).chain(self.upstream.keys()).chain(self.base.keys()).collect();
        for name in names {
            let (base, ours, theirs) = (self.base.get(name), before.get(name), self.upstream.get(name));
            // If one side has a file and the other a directory, the path alone does not decide the outcome.
            let crossed = !fits(before, name) || !fits(&self.upstream, name);
            match expect(base, ours, theirs) {
                _ if crossed => {}
                Ok(Some(expected)) => assert_eq!(after.get(name), expected.as_ref(), "{name} {how:?}"),
                Ok(None) => {}
                Err(()) => match how {
                    OnOverlap::Refuse => panic!("{name}: an overlap was not refused"),
                    OnOverlap::Mine => assert_eq!(after.get(name), ours, "{name}"),
                    _ => assert_eq!(after.get(name), theirs, "{name}"),
                },
            }
        }
    }

    /// Compares this crate's status with git's, and so checks the index that it writes.
    fn check(&self) {
        let status = self.fixture.wc.status().unwrap();
        let mine: BTreeMap<String, ChangeKind> =
            status.mounts[0].changes.iter().map(|c| (c.path.to_string(), c.kind)).collect();
        let git = self.fixture.git(&["-c", "core.quotePath=false", "status", "--porcelain", "-uall", "-z"]);
        let git: BTreeMap<String, String> =
            git.split('\0').filter(|l| !l.is_empty()).map(|l| (l[3..].to_owned(), l[..2].to_owned())).collect();
        // Changes against the base, as git lists them: differing tracked files and untracked ones.
        let names = self.fixture.git(&[
            "-c",
            "core.quotePath=false",
            "diff",
            "--name-only",
            "--no-renames",
            "-z",
            "origin/main",
        ]);
        let mut expected: Vec<String> = names.split('\0').filter(|l| !l.is_empty()).map(str::to_owned).collect();
        expected.extend(git.iter().filter(|(_, c)| *c == "??").map(|(n, _)| n.clone()));
        // git lists a file that was removed from the index only twice; it counts only if its content differs.
        expected.sort();
        expected.dedup();
        let on_disk = on_disk(self.fixture.root());
        expected.retain(|n| on_disk.get(n) != self.base.get(n));
        assert_eq!(mine.keys().cloned().collect::<Vec<_>>(), expected, "ours {mine:?}\ngit {git:?}");
        for (name, kind) in &mine {
            let code = git.get(name).map_or("", |c| c.as_str());
            match kind {
                ChangeKind::Untracked => assert_eq!(code, "??", "{name}"),
                ChangeKind::Missing => assert_eq!(&code[1..], "D", "{name}: {code}"),
                _ => {}
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: std::env::var("WORKTREE_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(24), max_shrink_iters: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "system tier"]
    fn updates_match_a_naive_model(steps in proptest::collection::vec(step(), 1..24)) {
        let mut model = Model::new();
        for step in &steps {
            model.step(step);
        }
        model.fixture.git(&["fsck", "--strict"]);
    }
}

#[test]
#[ignore = "release tier"]
fn added_file_stays_deleted() {
    let mut model = Model::new();
    let steps =
        [Step::Local(9, Some((Mode::File, 0))), Step::GitAdd(9), Step::Prepare, Step::Local(9, None), Step::Maintain];
    for step in &steps {
        model.step(step);
    }
    assert!(!model.fixture.file(NAMES[9]).exists());
}

/// Editors write, rename and append while updates run. The last text that an editor wrote to each file is in
/// the live tree or among the saved edits at the end.
#[test]
#[ignore = "release tier"]
fn concurrent_editors_lose_nothing() {
    let mut fixture = Fixture::new();
    let files: Vec<String> = (0..8).map(|i| format!("default/f{i}")).collect();
    let edits: Vec<_> = files.iter().map(|f| put(f, "start\n")).collect();
    fixture.commit("default", &edits);
    fixture.commit("global", &[put("cluster.toml", "")]);
    fixture.update().unwrap();
    let stop = AtomicBool::new(false);
    let root = fixture.root().to_owned();
    let written = std::thread::scope(|scope| {
        let editors: Vec<_> = (0..3)
            .map(|editor| {
                scope.spawn({
                    let (stop, root) = (&stop, &root);
                    move || edit(editor, root, stop)
                })
            })
            .collect();
        fixture.wc.watch().unwrap();
        for round in 0..40 {
            // Upstream changes its own files, and every fifth time one of the editors'.
            let name =
                if round % 5 == 4 { format!("default/f{}", round % 8) } else { format!("default/u{}", round % 4) };
            fixture.commit("default", &[put(&name, &format!("upstream {round}\n"))]);
            let options = StageOptions {
                on_overlap: OnOverlap::Mine,
                scan: if round % 2 == 0 { Scan::Full } else { Scan::Watched },
                ..without_sync()
            };
            let staged = fixture.wc.stage(&fixture.targets(), &options).unwrap();
            std::thread::yield_now();
            staged.exchange().unwrap().settle().unwrap();
            if round % 7 == 0 {
                fixture.wc.carry_late_edits().unwrap();
            } else if round % 3 == 0 {
                fixture.wc.maintain(Scan::Watched).unwrap();
            }
        }
        stop.store(true, Ordering::Relaxed);
        editors.into_iter().flat_map(|e| e.join().unwrap()).collect::<Vec<_>>()
    });
    // The editors have closed their files, so late writes through old handles are found now.
    fixture.wc.carry_late_edits().unwrap();
    let mut all = String::new();
    for (_, (_, data)) in on_disk(&root) {
        all.push_str(&data);
    }
    let saved = fixture.wc.saved().unwrap();
    for edit in &saved {
        all.extend(edit.file.iter().map(|f| std::fs::read_to_string(f).unwrap()));
    }
    let lost: Vec<_> = written.iter().filter(|text| !all.contains(text.as_str())).collect();
    assert!(lost.is_empty(), "{} of {} edits lost: {lost:?}; {} saved", lost.len(), written.len(), saved.len());
    fixture.git(&["fsck", "--strict"]);
}

/// Each editor writes files of its own. Returns the last text of each file, which must survive.
fn edit(editor: usize, root: &Path, stop: &AtomicBool) -> Vec<String> {
    let mut last: BTreeMap<String, String> = BTreeMap::new();
    let mut n = 0usize;
    while !stop.load(Ordering::Relaxed) {
        n += 1;
        // More updates mean more chances to lose an edit.
        std::thread::yield_now();
        let text = format!("<editor {editor} edit {n}>\n");
        let name = match editor {
            // A tracked file, written in place.
            0 => format!("default/f{}", n % 3),
            // A tracked file, replaced by rename as editors do.
            1 => format!("default/f{}", 3 + n % 3),
            // New files, each written once.
            _ if n > 300 => break,
            _ => format!("default/new/{n}"),
        };
        let path = root.join(&name);
        let written = match editor {
            1 => {
                let temp = root.join(format!("default/.swp-{editor}"));
                std::fs::write(&temp, &text).and_then(|()| std::fs::rename(&temp, &path))
            }
            _ => std::fs::create_dir_all(path.parent().unwrap()).and_then(|()| std::fs::write(&path, &text)),
        };
        // An exchange between write and rename makes the rename fail, which an editor would report.
        if written.is_ok() {
            last.insert(name, text);
        }
    }
    last.into_values().collect()
}
