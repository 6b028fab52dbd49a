//! An updating process is killed at every fault point: each time the tree is the old or the new one, no edit
//! is lost, and the next run recovers.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

use repos::worktree::{OnOverlap, Scan, StageOptions, Target, Targets, WorkingCopy, fault};

use super::support::*;

/// The process to kill: runs an update as its environment says.
#[test]
#[ignore = "child process"]
fn child() {
    let root = std::env::var("CHILD_ROOT").unwrap();
    let wc = WorkingCopy::open(Path::new(&root)).unwrap();
    let targets: Targets =
        serde_json::from_str::<std::collections::BTreeMap<String, Target>>(&std::env::var("CHILD_TARGETS").unwrap())
            .unwrap();
    let mut options = StageOptions { on_overlap: OnOverlap::Theirs, ..StageOptions::default() };
    if std::env::var_os("CHILD_WATCHED").is_some() {
        // Like an agent: with a watch, the update handles only paths that differ.
        wc.watch().unwrap();
        wc.maintain(Scan::Full).unwrap();
        wc.maintain(Scan::Watched).unwrap();
        options.scan = Scan::Watched;
    }
    let staged = wc.stage(&targets, &options).unwrap();
    if std::env::var_os("CHILD_LATE").is_some() {
        std::fs::write(wc.root().join("n1/x"), "late edit\n").unwrap();
        std::fs::write(wc.root().join("late-new"), "late new\n").unwrap();
        std::fs::remove_file(wc.root().join("n1/doomed")).unwrap();
    }
    staged.exchange().unwrap().settle().unwrap();
}

fn child_command(fixture: &Fixture) -> Command {
    let mut command = tiers::child("worktree::kill::child");
    command.env("CHILD_ROOT", fixture.root());
    command.env("CHILD_TARGETS", serde_json::to_string(&fixture.targets()).unwrap());
    command
}

fn kill_at(fixture: &Fixture, point: &str, late: bool) {
    let mut command = child_command(fixture);
    command.env("ECCFG_FAULT", point);
    if late {
        command.env("CHILD_LATE", "1");
    }
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.signal(), Some(9), "{point} was not passed: {:?} {text}", output.status);
}

/// The content of every file and the base of each repository, as text.
fn snapshot(fixture: &Fixture) -> String {
    fn walk(dir: &Path, out: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.file_name() == Some(std::ffi::OsStr::new(".git")) {
                let state = std::fs::read_to_string(path.join("eccfg/state")).unwrap();
                let state: serde_json::Value = serde_json::from_str(&state).unwrap();
                out.push(format!("base {}: {}", path.display(), state["base"]["revision"]));
                let main = std::fs::read_to_string(path.join("refs/heads/main")).unwrap();
                out.push(format!("main {}: {}", path.display(), main.trim()));
            } else if path.is_dir() {
                walk(&path, out);
            } else {
                out.push(format!("{}: {}", path.display(), String::from_utf8_lossy(&std::fs::read(&path).unwrap())));
            }
        }
    }
    let mut lines = Vec::new();
    walk(fixture.root(), &mut lines);
    lines.sort();
    lines.join("\n")
}

/// A working copy after two updates, with local edits, and a third update to install.
fn prepared(spare: bool) -> Fixture {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("default/bulk", "1\n"), put("n1/doomed", "d\n"), put("will/go", "1\n")]);
    fixture.update().unwrap();
    if spare {
        fixture.wc.prepare().unwrap();
    } else {
        std::fs::remove_dir_all(fixture.wc.state_dir().join("spare")).unwrap();
    }
    fixture.write("default/a.conf", "ONE\ntwo\nthree\nfour\nfive\n");
    fixture.write("untracked/file", "mine\n");
    fixture.write("both", "my version\0\n");
    fixture.write("staged", "staged\n");
    fixture.git(&["add", "staged"]);
    fixture.commit(
        "default",
        &[
            put("default/a.conf", "one\ntwo\nthree\nfour\nFIVE\n"),
            delete("will/go"),
            put("new/file", "n\n"),
            put("both", "upstream\n"),
        ],
    );
    fixture.commit("global", &[put("cluster.toml", "[node.n2]\n")]);
    fixture
}

/// The snapshots before and after the update of an uninterrupted run, with or without late edits.
fn expected(spare: bool, late: bool) -> (String, String) {
    let fixture = prepared(spare);
    let old = snapshot(&fixture);
    let options = StageOptions { on_overlap: OnOverlap::Theirs, ..without_sync() };
    fixture.update_with(&options).unwrap();
    if late {
        fixture.write("n1/x", "late edit\n");
        fixture.write("late-new", "late new\n");
        std::fs::remove_file(fixture.file("n1/doomed")).unwrap();
    }
    let new = snapshot(&fixture);
    (
        old.replace(&fixture.root().display().to_string(), "ROOT"),
        new.replace(&fixture.root().display().to_string(), "ROOT"),
    )
}

fn leftovers(fixture: &Fixture) -> Vec<String> {
    let mut names: Vec<_> = std::fs::read_dir(fixture.wc.state_dir())
        .unwrap()
        .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
        .collect();
    let trash = std::fs::read_dir(fixture.wc.state_dir().join("trash")).into_iter().flatten();
    names.extend(trash.map(|e| format!("trash/{}", e.unwrap().file_name().to_string_lossy())));
    names.retain(|n| {
        !n.starts_with("manifest-")
            && !["copy.json", "lock", "journal", "objects", "replaced", "saved", "spare", "trash"].contains(&n.as_str())
    });
    names
}

fn run(point: &str, spare: bool, late: bool, old: &str, new: &str) {
    let fixture = prepared(spare);
    let shell = Shell::enter(&fixture.file("default"));
    kill_at(&fixture, point, late);
    let root = fixture.root().display().to_string();
    let seen = snapshot(&fixture).replace(&root, "ROOT");
    let exchanged = seen.contains("new/file");
    if !late || point.starts_with("stage.") {
        let one = if exchanged { new } else { old };
        if late {
            assert!(!exchanged, "{point}");
        } else {
            assert_eq!(seen, one, "{point}: neither the old nor the new tree");
        }
    }
    // git finds an intact repository even before recovery.
    fixture.git(&["fsck", "--strict"]);
    fixture.git(&["status"]);
    // The next run recovers, and its update has the same result as without the kill.
    let wc = WorkingCopy::open(fixture.root()).unwrap();
    assert!(wc.is_settled().unwrap(), "{point}");
    assert!(shell.is_in(&fixture.file("default")), "{point}");
    assert_eq!(leftovers(&fixture), Vec::<String>::new(), "{point}");
    assert!(!fixture.file(".git/index.lock").exists() && !fixture.file("global/.git/index.lock").exists(), "{point}");
    if late && !point.starts_with("stage.locked") {
        let edited = point.starts_with("exchange") || point.starts_with("settle");
        if edited {
            assert_eq!(fixture.read("n1/x"), "late edit\n", "{point}");
            assert_eq!(fixture.read("late-new"), "late new\n", "{point}");
            assert!(!fixture.file("n1/doomed").exists(), "{point}");
        }
    }
    let options = StageOptions { on_overlap: OnOverlap::Theirs, ..without_sync() };
    wc.stage(&fixture.targets(), &options).unwrap().exchange().unwrap().settle().unwrap();
    let seen = snapshot(&fixture).replace(&root, "ROOT");
    if !late || seen.contains("late edit") {
        assert_eq!(seen, new, "{point}");
    }
    assert_eq!(wc.saved().unwrap().iter().map(|s| s.path.to_string()).collect::<Vec<_>>(), ["both"], "{point}");
    fixture.git(&["fsck", "--strict"]);
    let status = fixture.git(&["status", "--porcelain"]);
    assert!(
        status.contains("A  staged\n") && status.contains(" M default/a.conf\n") && status.contains("?? untracked/\n"),
        "{point}: {status}"
    );
}

#[test]
fn kill_during_update_is_recovered() {
    for spare in [true, false] {
        let (old, new) = expected(spare, false);
        for point in fault::POINTS.iter().filter(|p| !p.starts_with("flip.")) {
            run(point, spare, false, &old, &new);
        }
    }
}

/// The later passes of the fault points, while the displaced tree is reinstated.
const REINSTATING: [&str; 14] = [
    "stage.harvested#3",
    "stage.journal-staging#2",
    "stage.patched-first#3",
    "stage.patched#3",
    "stage.index-written#3",
    "stage.base-written#3",
    "stage.patched#4",
    "stage.journal-ready#2",
    "exchange.before#2",
    "exchange.after#2",
    "settle.carried#3",
    "settle.manifest-live#2",
    "settle.manifest-spare#2",
    "settle.journal-cleared#2",
];

#[test]
#[ignore = "release tier"]
fn kill_during_reinstating_is_recovered() {
    let (_, new) = expected(true, false);
    for point in REINSTATING {
        // The update is complete by then.
        run(point, true, false, &new, &new);
    }
}

/// Work goes on before the next run: in a shell that may be in the displaced tree, and by path.
#[test]
fn edits_after_a_kill_survive_recovery() {
    for point in ["settle.journal-cleared", "stage.patched#3", "exchange.before#2", "exchange.after#2"] {
        let mut fixture = Fixture::filled();
        fixture.commit("default", &[put("default/a.conf", "one\ntwo\nthree\nfour\nFIVE\n"), put("n1/x", "2\n")]);
        let shell = Shell::enter(&fixture.file("default"));
        kill_at(&fixture, point, false);
        let text = std::fs::read_to_string(shell.file("a.conf")).unwrap();
        std::fs::write(shell.file("a.conf"), text.replace("one", "ONE")).unwrap();
        fixture.write("n1/x", "x\n");
        let wc = WorkingCopy::open(fixture.root()).unwrap();
        assert!(shell.is_in(&fixture.file("default")), "{point}");
        assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nFIVE\n", "{point}");
        assert_eq!(fixture.read("n1/x"), "x\n", "{point}");
        assert_eq!(wc.saved().unwrap(), [], "{point}");
    }
}

#[test]
fn open_file_survives_a_kill_during_its_replacement() {
    use std::io::Write as _;
    let mut fixture = Fixture::filled();
    let mut handle = std::fs::File::options().append(true).open(fixture.file("default/a.conf")).unwrap();
    fixture.commit("default", &[put("default/a.conf", "ONE\ntwo\nthree\nfour\nfive\n")]);
    kill_at(&fixture, "reinstate.replacing", false);
    writeln!(handle, "six").unwrap();
    WorkingCopy::open(fixture.root()).unwrap();
    assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nfive\nsix\n");
}

/// An update that changes contents only, after a comparison of both trees: it handles only paths
/// that differ.
#[test]
#[ignore = "system tier"]
fn kill_during_partial_update_is_recovered() {
    let prepared = || {
        let mut fixture = Fixture::filled();
        fixture.commit("default", &[put("default/bulk", "1\n"), put("n1/x", "x\n")]);
        fixture.update().unwrap();
        fixture.wc.prepare().unwrap();
        fixture.commit("default", &[put("default/bulk", "2\n")]);
        fixture.update().unwrap();
        fixture.write("untracked/file", "mine\n");
        fixture.commit("default", &[put("n1/x", "xx\n")]);
        fixture.commit("global", &[put("cluster.toml", "[node.n2]\n")]);
        fixture
    };
    let snapshot = |fixture: &Fixture| snapshot(fixture).replace(&fixture.root().display().to_string(), "ROOT");
    let (old, new) = {
        let fixture = prepared();
        let old = snapshot(&fixture);
        fixture.update().unwrap();
        (old, snapshot(&fixture))
    };
    for point in fault::POINTS.iter().filter(|p| !p.starts_with("flip.")) {
        let fixture = prepared();
        let output = child_command(&fixture).env("ECCFG_FAULT", point).env("CHILD_WATCHED", "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.signal(), Some(9), "{point} was not passed: {:?} {text}", output.status);
        let seen = snapshot(&fixture);
        assert!(seen == old || seen == new, "{point}: neither the old nor the new tree\n{seen}");
        fixture.git(&["fsck", "--strict"]);
        let wc = WorkingCopy::open(fixture.root()).unwrap();
        assert!(wc.is_settled().unwrap(), "{point}");
        wc.stage(&fixture.targets(), &without_sync()).unwrap().exchange().unwrap().settle().unwrap();
        assert_eq!(snapshot(&fixture), new, "{point}");
        assert!(wc.saved().unwrap().is_empty(), "{point}");
        assert_eq!(fixture.git(&["status", "--porcelain"]), "?? untracked/\n", "{point}");
    }
}

#[test]
fn late_edits_survive_a_kill() {
    let (old, new) = expected(true, true);
    for point in fault::POINTS.iter().filter(|p| p.starts_with("exchange.") || p.starts_with("settle.")) {
        run(point, true, true, &old, &new);
    }
}

#[test]
fn kill_during_metadata_update_is_recovered() {
    for point in fault::POINTS.iter().filter(|p| p.starts_with("flip.")) {
        let mut fixture = Fixture::filled();
        fixture.write("n1/x", "committed\n");
        fixture.write("global/g", "committed\n");
        fixture.commit("default", &[put("n1/x", "committed\n")]);
        fixture.commit("global", &[put("g", "committed\n")]);
        kill_at(&fixture, point, false);
        let wc = WorkingCopy::open(fixture.root()).unwrap();
        assert!(wc.is_settled().unwrap(), "{point}");
        wc.stage(&fixture.targets(), &without_sync()).unwrap().exchange().unwrap().settle().unwrap();
        fixture.assert_git_clean();
        assert_eq!(wc.base("global").unwrap().unwrap().revision, 2);
        assert_eq!(leftovers(&fixture), Vec::<String>::new(), "{point}");
        assert!(!fixture.file(".git/index.lock").exists(), "{point}");
    }
}

/// Opens the working copy in a process that sees another boot id.
fn after_power_loss(fixture: &Fixture) {
    let output = child_command(fixture).env("ECCFG_BOOT", "1".repeat(32)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Simulates a power loss while the spare tree is patched: the disk has the names but not the contents of the
/// new files, and lacks both the journal and the removal of the tree's id. (A file system with ordered
/// metadata leaves this if another process's fsync makes it commit in the middle of the update.)
#[test]
fn torn_spare_tree_is_rebuilt_after_power_loss() {
    let (_, new) = expected(true, false);
    for point in ["stage.journal-staging", "stage.patched-first", "stage.patched", "stage.base-written"] {
        let fixture = prepared(true);
        let files = [".conf.eccfg/journal", ".conf.eccfg/spare/.git/eccfg/tree"].map(|f| fixture.temp.path().join(f));
        let before = files.each_ref().map(|f| std::fs::read(f).unwrap());
        kill_at(&fixture, point, false);
        for (file, data) in files.iter().zip(before) {
            std::fs::write(file, data).unwrap();
        }
        for file in ["default/a.conf", "new/file", "both", "n1/x"] {
            let file = fixture.wc.state_dir().join("spare").join(file);
            if file.exists() {
                std::fs::write(file, "").unwrap();
            }
        }
        // A late edit of the previous tree that did reach the disk.
        std::fs::write(fixture.wc.state_dir().join("spare/n1/late"), "late\n").unwrap();
        after_power_loss(&fixture);
        let seen = snapshot(&fixture).replace(&fixture.root().display().to_string(), "ROOT");
        assert_eq!(seen, new, "{point}");
        let saved: Vec<_> = fixture.wc.saved().unwrap().iter().map(|s| s.path.to_string()).collect();
        assert_eq!(saved, ["n1/late", "both"], "{point}");
        fixture.git(&["fsck", "--strict"]);
    }
}

/// The update was killed while it patched the displaced tree, and a shell worked there until the restart.
#[test]
fn restart_saves_edits_of_the_displaced_tree() {
    let mut fixture = Fixture::filled();
    // The patch writes the merged text, which is no edit of the displaced tree.
    fixture.write("default/a.conf", "ONE\ntwo\nthree\nfour\nfive\n");
    fixture.commit("default", &[put("default/a.conf", "one\ntwo\nthree\nfour\nFIVE\n"), put("n1/x", "2\n")]);
    let shell = Shell::enter(&fixture.file("n1"));
    kill_at(&fixture, "stage.patched#3", false);
    std::fs::write(shell.file("x"), "mine\n").unwrap();
    after_power_loss(&fixture);
    let saved = fixture.wc.saved().unwrap();
    assert_eq!(saved.iter().map(|edit| edit.path.to_string()).collect::<Vec<_>>(), ["n1/x"]);
    assert_eq!(std::fs::read_to_string(saved[0].file.as_ref().unwrap()).unwrap(), "mine\n");
    assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nFIVE\n");
}

/// The new tree is durable before the exchange; only caches are not synced.
#[test]
fn exchange_is_settled_after_losing_caches() {
    let (_, new) = expected(true, false);
    let first = fault::POINTS.iter().filter(|p| p.starts_with("exchange.") || p.starts_with("settle."));
    for point in first.chain(&["stage.patched#3", "exchange.before#2", "exchange.after#2"]) {
        let fixture = prepared(true);
        kill_at(&fixture, point, false);
        for entry in std::fs::read_dir(fixture.wc.state_dir()).unwrap() {
            let entry = entry.unwrap();
            if entry.file_name().to_string_lossy().starts_with("manifest-") {
                std::fs::write(entry.path(), "").unwrap();
            }
        }
        after_power_loss(&fixture);
        let seen = snapshot(&fixture).replace(&fixture.root().display().to_string(), "ROOT");
        assert_eq!(seen, new, "{point}");
        let saved: Vec<_> = fixture.wc.saved().unwrap().iter().map(|s| s.path.to_string()).collect();
        assert_eq!(saved, ["both"], "{point}");
        fixture.git(&["fsck", "--strict"]);
    }
}

/// Otherwise the base could name a commit that a power loss has taken.
#[test]
fn base_moves_only_after_its_objects_are_synced() {
    let mut fixture = Fixture::filled();
    let before = fixture.wc.base("default").unwrap();
    fixture.write("n1/x", "2\n");
    let target = fixture.commit("default", &[put("n1/x", "2\n")]);

    // A device stands for a new pack whose sync fails.
    let store = fixture.wc.objects("default").unwrap();
    let known = store.packs().unwrap();
    fixture.commit("default", &[put("n1/x", "3\n")]);
    let new = store.packs().unwrap().into_iter().find(|pack| !known.contains(pack)).unwrap();
    let file = new.path.with_extension("pack");
    std::fs::remove_file(&file).unwrap();
    std::os::unix::fs::symlink("/dev/null", &file).unwrap();

    let error = fixture.wc.committed("default", target.revision, target.commit).unwrap_err();
    assert!(error.to_string().contains("sync"), "{error}");
    assert_eq!(fixture.wc.base("default").unwrap(), before);
}
