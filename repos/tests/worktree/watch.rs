//! A watched working copy: every edit is known before the exchange or carried over after it, and none is
//! lost. Each test compares with the result of a full scan.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use repos::worktree::{Exposure, Readers, Scan, Settled, StageOptions, WorkingCopy};

use super::support::*;

fn mode(mode: u32) -> std::fs::Permissions {
    std::fs::Permissions::from_mode(mode)
}

fn watched() -> StageOptions {
    StageOptions { scan: Scan::Watched, ..without_sync() }
}

/// A watched working copy without paths left to scan.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.commit(
        "default",
        &[put("d/a", "a\n"), put("d/sub/b", "b\n"), put("e/c", "c\n"), put("f", "f\n"), put("bulk", "0\n")],
    );
    fixture.commit("global", &[put("g/h", "h\n")]);
    fixture.wc.watch().unwrap();
    fixture.update().unwrap();
    fixture.wc.prepare().unwrap();
    for _ in 0..2 {
        assert!(fixture.wc.maintain(Scan::Watched).unwrap().is_empty());
        assert_eq!(fixture.wc.watch_error(), None);
    }
    fixture
}

/// Updates to another revision, which changes only `bulk`.
fn update(fixture: &mut Fixture, round: u64) -> Settled {
    fixture.commit("default", &[put("bulk", &format!("{round}\n"))]);
    fixture.update_with(&watched()).unwrap()
}

/// Partial updates handle only paths that differ, so the result is compared with git's view of every file.
#[test]
fn partial_updates_are_clean_for_git() {
    let mut fixture = fixture();
    let check = |fixture: &Fixture, what: &str| {
        fixture.git(&["update-index", "--really-refresh", "-q"]);
        assert_eq!(fixture.git(&["status", "--porcelain"]), "", "{what}");
        assert_eq!(fixture.git(&["diff", "origin/main"]), "", "{what}");
        assert!(fixture.wc.status().unwrap().is_clean(), "{what}");
    };
    let rounds: &[(&str, &[Edit<'_>])] = &[
        ("one file", &[put("f", "1\n")]),
        ("another file, the first one catches up", &[put("d/a", "2\n")]),
        ("two files in different directories", &[put("d/sub/b", "3\n"), put("e/c", "3\n")]),
        ("a mode change", &[(b"f", Some((repos::Mode::Exec, b"1\n")))]),
        ("a symlink replaces it", &[(b"f", Some((repos::Mode::Symlink, b"d/a")))]),
        ("a new file", &[put("d/new", "6\n")]),
        ("contents only", &[put("d/new", "7\n"), put("bulk", "7\n")]),
        ("a deleted file", &[delete("d/new")]),
        ("contents only, after a deletion", &[put("bulk", "9\n")]),
        ("a directory replaces a file", &[delete("e/c"), put("e/c/x", "10\n")]),
        ("contents only, in the new directory", &[put("e/c/x", "11\n")]),
    ];
    for (what, edits) in rounds {
        fixture.commit("default", edits);
        assert!(fixture.update_with(&watched()).unwrap().is_empty());
        check(&fixture, what);
        fixture.wc.maintain(Scan::Watched).unwrap();
        check(&fixture, what);
        fixture.wc.maintain(Scan::Watched).unwrap();
    }
    fixture.commit("global", &[put("g/h", "12\n")]);
    assert!(fixture.update_with(&watched()).unwrap().is_empty());
    check(&fixture, "only the nested repository");
    // The same files in another commit: the directory stays, and its manifest must cover all files.
    fixture.wc.maintain(Scan::Watched).unwrap();
    fixture.commit("default", &[put("bulk", "13\n")]);
    fixture.write("bulk", "13\n");
    assert!(fixture.update_with(&watched()).unwrap().is_empty());
    check(&fixture, "a local edit equal to upstream");
    fixture.wc.maintain(Scan::Full).unwrap();
    check(&fixture, "after a full scan");
    fixture.git(&["fsck", "--strict"]);
}

/// Creates a hard link outside before the file is watched: inotify reports writes through it to the outside
/// only.
fn link(fixture: &Fixture, path: &str) -> std::path::PathBuf {
    let outside = fixture.temp.path().join("outside");
    std::fs::hard_link(fixture.file(path), &outside).unwrap();
    fixture.wc.maintain(Scan::Full).unwrap();
    outside
}

#[test]
fn watched_edits_are_found_before_exchange() {
    let mut fixture = fixture();
    let outside = fixture.temp.path().join("dir");
    type Action = fn(&Fixture, &Path);
    let edits: &[(&str, Action)] = &[
        ("write in place", |w, _| std::fs::write(w.file("d/a"), "A\n").unwrap()),
        ("same size, right after", |w, _| std::fs::write(w.file("d/a"), "B\n").unwrap()),
        ("append", |w, _| {
            std::fs::File::options().append(true).open(w.file("f")).unwrap().write_all(b"x\n").unwrap();
        }),
        ("replace by rename", |w, _| {
            w.write("e/.tmp", "C\n");
            std::fs::rename(w.file("e/.tmp"), w.file("e/c")).unwrap();
        }),
        ("chmod", |w, _| std::fs::set_permissions(w.file("f"), mode(0o755)).unwrap()),
        ("chmod of a directory", |w, _| std::fs::set_permissions(w.file("e"), mode(0o700)).unwrap()),
        ("delete", |w, _| std::fs::remove_file(w.file("d/sub/b")).unwrap()),
        ("a new file", |w, _| w.write("d/sub/new", "n\n")),
        ("a new directory", |w, _| w.write("new/deep/file", "1\n")),
        ("an edit in the new directory", |w, _| w.write("new/deep/file", "2\n")),
        ("renamed new directory", |w, _| std::fs::rename(w.file("new"), w.file("newer")).unwrap()),
        ("an edit in the renamed directory", |w, _| w.write("newer/deep/file", "3\n")),
        ("renamed tracked directory", |w, _| std::fs::rename(w.file("d"), w.file("d2")).unwrap()),
        ("an edit in it", |w, _| w.write("d2/a", "moved\n")),
        ("renamed back", |w, _| std::fs::rename(w.file("d2"), w.file("d")).unwrap()),
        ("an edit after renaming back", |w, _| w.write("d/a", "back\n")),
        ("a directory moved out of the tree", |w, to| std::fs::rename(w.file("newer"), to).unwrap()),
        ("edited and moved in again", |w, from| {
            std::fs::write(from.join("deep/file"), "4\n").unwrap();
            std::fs::rename(from, w.file("e/in")).unwrap();
        }),
        ("an edit in the moved directory", |w, _| w.write("e/in/deep/file", "5\n")),
        ("a file replaces a directory", |w, _| {
            std::fs::remove_dir_all(w.file("e/in")).unwrap();
            w.write("e/in", "file\n");
        }),
        ("a directory replaces a file", |w, _| {
            std::fs::remove_file(w.file("e/in")).unwrap();
            w.write("e/in/again", "6\n");
        }),
        ("an empty directory", |w, _| std::fs::create_dir(w.file("empty")).unwrap()),
        ("a directory replaces another one", |w, to| {
            w.write("other/a", "from the other\n");
            std::fs::rename(w.file("d"), to).unwrap();
            std::fs::rename(w.file("other"), w.file("d")).unwrap();
        }),
        ("a symlink", |w, _| std::os::unix::fs::symlink("a", w.file("d/link")).unwrap()),
        ("an edit in the nested repository", |w, _| w.write("global/g/h", "H\n")),
        ("a new directory there", |w, _| w.write("global/i/j", "J\n")),
        ("a renamed directory there", |w, _| std::fs::rename(w.file("global/i"), w.file("global/k")).unwrap()),
        ("an edit there", |w, _| w.write("global/k/j", "K\n")),
    ];
    for (round, (what, edit)) in edits.iter().enumerate() {
        edit(&fixture, &outside);
        let before = tree(fixture.root());
        let settled = update(&mut fixture, round as u64);
        assert!(settled.is_empty(), "{what}: found only after the exchange: {settled:?}");
        assert_eq!(without_bulk(&tree(fixture.root())), without_bulk(&before), "{what}");
        if round % 3 == 0 {
            assert!(fixture.wc.maintain(Scan::Watched).unwrap().is_empty(), "{what}");
        }
        let status = fixture.wc.status().unwrap();
        assert!(fixture.wc.maintain(Scan::Full).unwrap().is_empty(), "{what}");
        assert_eq!(fixture.wc.status().unwrap(), status, "{what}");
        assert_eq!(fixture.wc.saved().unwrap(), [], "{what}");
    }
    fixture.git(&["fsck", "--strict"]);
}

/// Every path with its type, permissions and content.
fn tree(root: &Path) -> Vec<String> {
    fn walk(dir: &Path, out: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let meta = path.symlink_metadata().unwrap();
            let mode = meta.permissions().mode();
            if path.file_name().is_some_and(|name| name == ".git") {
                continue;
            }
            if meta.is_dir() {
                out.push(format!("{} {mode:o}", path.display()));
                walk(&path, out);
            } else {
                let data = if meta.is_symlink() { Vec::new() } else { std::fs::read(&path).unwrap() };
                out.push(format!("{} {mode:o} {}", path.display(), String::from_utf8_lossy(&data)));
            }
        }
    }
    let mut out = Vec::new();
    walk(root, &mut out);
    out.sort();
    out
}

fn without_bulk(tree: &[String]) -> Vec<&String> {
    tree.iter().filter(|line| !line.contains("/bulk ")).collect()
}

#[test]
fn unreported_edit_of_updated_file_is_merged() {
    let mut fixture = fixture();
    fixture.commit("default", &[put("f", "1\n2\n3\n4\n5\n")]);
    fixture.update_with(&watched()).unwrap();
    let outside = link(&fixture, "f");
    std::fs::write(&outside, "mine\n2\n3\n4\n5\n").unwrap();
    fixture.commit("default", &[put("f", "1\n2\n3\n4\ntheirs\n")]);
    assert_eq!(fixture.update_with(&watched()).unwrap().carried, [path("f")]);
    assert_eq!(fixture.read("f"), "mine\n2\n3\n4\ntheirs\n");
    assert_eq!(fixture.wc.saved().unwrap(), []);
}

#[test]
fn unreported_edit_of_updated_line_is_saved() {
    let mut fixture = fixture();
    let outside = link(&fixture, "bulk");
    std::fs::write(&outside, "mine\n").unwrap();
    let settled = update(&mut fixture, 1);
    assert_eq!(fixture.read("bulk"), "1\n");
    assert_eq!(settled.saved.len(), 1, "{settled:?}");
    assert_eq!(std::fs::read_to_string(settled.saved[0].file.as_ref().unwrap()).unwrap(), "mine\n");
}

/// Shows that a watched update does not scan every file, and that unreported edits survive nevertheless.
#[test]
fn unreported_edits_of_other_files_stay() {
    let mut fixture = fixture();
    let outside = link(&fixture, "f");
    std::fs::write(&outside, "through another name\n").unwrap();
    for round in 1..3 {
        assert!(update(&mut fixture, round).is_empty());
        assert_eq!(fixture.read("f"), "through another name\n");
    }
    // Once a full scan has found the edit, an update copies it to the spare tree.
    assert!(fixture.wc.maintain(Scan::Full).unwrap().is_empty());
    assert!(update(&mut fixture, 3).is_empty());
    // Late writes through a link to the spare tree are found by the next full scan.
    std::fs::remove_file(&outside).unwrap();
    std::fs::hard_link(fixture.wc.state_dir().join("spare/f"), &outside).unwrap();
    assert!(fixture.wc.maintain(Scan::Full).unwrap().is_empty());
    std::fs::write(&outside, "late, through another name\n").unwrap();
    assert!(fixture.wc.maintain(Scan::Watched).unwrap().is_empty());
    assert_eq!(fixture.wc.maintain(Scan::Full).unwrap().carried, [path("f")]);
    assert_eq!(fixture.read("f"), "late, through another name\n");
}

#[test]
fn full_scan_finds_unreported_edits() {
    let mut fixture = fixture();
    let outside = link(&fixture, "f");
    std::fs::write(&outside, "through another name\n").unwrap();
    fixture.wc.maintain(Scan::Full).unwrap();
    assert!(update(&mut fixture, 1).is_empty());
    assert_eq!(fixture.read("f"), "through another name\n");
}

/// A file written through a shared memory mapping, as databases and some editors do.
struct Mapping(*mut libc::c_void);

const LEN: usize = 2;

#[allow(unsafe_code)] // Only writes through a mapping go unreported by inotify.
impl Mapping {
    fn new(path: &Path) -> Mapping {
        let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
        let fd = std::os::fd::AsRawFd::as_raw_fd(&file);
        // SAFETY: a new mapping of an open file, at an address that the kernel chooses.
        let at = unsafe {
            libc::mmap(std::ptr::null_mut(), LEN, libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED, fd, 0)
        };
        assert_ne!(at, libc::MAP_FAILED);
        Mapping(at)
    }

    fn write(&self, data: [u8; LEN]) {
        // SAFETY: the mapping is LEN bytes long, and only this test writes to it.
        unsafe { std::ptr::copy_nonoverlapping(data.as_ptr(), self.0.cast(), LEN) };
    }
}

#[allow(unsafe_code)]
impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: mapped in `new` and not used after this.
        unsafe { libc::munmap(self.0, LEN) };
    }
}

#[test]
fn writes_through_mappings_are_carried() {
    let mut fixture = fixture();
    let mapping = Mapping::new(&fixture.file("d/a"));
    fixture.wc.maintain(Scan::Watched).unwrap();
    mapping.write(*b"M\n");
    assert!(update(&mut fixture, 1).is_empty());
    assert_eq!(fixture.read("d/a"), "M\n");
    drop(mapping);
    assert!(update(&mut fixture, 2).is_empty());
    // Now the spare tree's file is mapped. inotify reports the end of the mapping.
    let mapping = Mapping::new(&fixture.wc.state_dir().join("spare/d/a"));
    assert!(fixture.wc.maintain(Scan::Watched).unwrap().is_empty());
    mapping.write(*b"N\n");
    drop(mapping);
    assert_eq!(fixture.wc.maintain(Scan::Watched).unwrap().carried, [path("d/a")]);
    assert_eq!(fixture.read("d/a"), "N\n");

    let mapping = Mapping::new(&fixture.file("e/c"));
    fixture.wc.maintain(Scan::Watched).unwrap();
    mapping.write(*b"O\n");
    drop(mapping);
    assert!(update(&mut fixture, 3).is_empty(), "known before the exchange");
    assert_eq!(fixture.read("e/c"), "O\n");
}

/// Updates, and opens `f` while the staged tree is live. The handle leads to the spare tree afterwards.
fn open_during_update(fixture: &mut Fixture, round: u64) -> std::fs::File {
    fixture.commit("default", &[put("bulk", &format!("{round}\n"))]);
    let exchanged = fixture.wc.stage(&fixture.targets(), &watched()).unwrap().exchange().unwrap();
    let handle = std::fs::File::options().append(true).open(fixture.file("f")).unwrap();
    assert!(exchanged.settle().unwrap().is_empty());
    handle
}

#[test]
fn late_writes_through_old_handles_are_reported() {
    let mut fixture = fixture();
    let mut handle = open_during_update(&mut fixture, 1);
    handle.write_all(b"late\n").unwrap();
    assert_eq!(fixture.wc.maintain(Scan::Watched).unwrap().carried, [path("f")]);
    assert_eq!(fixture.read("f"), "f\nlate\n");
    // Without `maintain`, the next update finds the write.
    let mut handle = open_during_update(&mut fixture, 2);
    handle.write_all(b"later\n").unwrap();
    update(&mut fixture, 3);
    assert_eq!(fixture.read("f"), "f\nlate\nlater\n");
    assert!(fixture.wc.saved().unwrap().is_empty());
}

/// Edits that happen exactly when an update passes a fault point; for each pass of each point.
#[cfg(debug_assertions)]
#[test]
#[ignore = "release tier"]
fn edits_at_every_fault_point_survive() {
    for pass in 0.. {
        let mut fixture = fixture();
        // A program with the file open appends to it.
        let mut handle = std::fs::File::options().append(true).open(fixture.file("d/sub/b")).unwrap();
        fixture.commit("default", &[put("bulk", "new\n"), put("e/added", "upstream\n")]);
        let root = fixture.root().to_owned();
        let edit = move || {
            std::fs::write(root.join("d/a"), "edited\n").unwrap();
            std::fs::write(root.join("e/.tmp"), "renamed over\n").unwrap();
            std::fs::rename(root.join("e/.tmp"), root.join("e/c")).unwrap();
            std::fs::create_dir_all(root.join("fresh/deep")).unwrap();
            std::fs::write(root.join("fresh/deep/file"), "created\n").unwrap();
            std::fs::remove_file(root.join("f")).unwrap();
            handle.write_all(b"appended\n").unwrap();
        };
        let Some(point) = interfere(pass, edit, || drop(fixture.update_with(&watched()).unwrap())) else {
            assert!(pass > 40, "only {pass} fault points were passed");
            return;
        };
        fixture.wc.maintain(Scan::Watched).unwrap();
        assert_eq!(fixture.read("d/a"), "edited\n", "{point}");
        assert_eq!(fixture.read("e/c"), "renamed over\n", "{point}");
        assert_eq!(fixture.read("fresh/deep/file"), "created\n", "{point}");
        assert!(!fixture.file("f").exists(), "{point}");
        assert_eq!(fixture.read("d/sub/b"), "b\nappended\n", "{point}");
        assert_eq!((fixture.read("bulk"), fixture.read("e/added")), ("new\n".into(), "upstream\n".into()), "{point}");
        assert!(fixture.wc.saved().unwrap().is_empty(), "{point}: {:?}", fixture.wc.saved().unwrap());
        // The next update knows all of these edits.
        assert!(update(&mut fixture, 7).is_empty(), "{point}");
        assert_eq!(fixture.read("d/a"), "edited\n", "{point}");
        fixture.git(&["fsck", "--strict"]);
    }
}

#[test]
fn too_many_touched_paths_cause_full_scan() {
    let mut fixture = fixture();
    std::fs::create_dir(fixture.file("many")).unwrap();
    fixture.wc.maintain(Scan::Watched).unwrap();
    for i in 0..6000 {
        std::fs::write(fixture.file(&format!("many/{i}")), "x\n").unwrap();
    }
    let outside = link(&fixture, "f");
    std::fs::write(fixture.file("d/a"), "edited\n").unwrap();
    for i in 0..6000 {
        std::fs::set_permissions(fixture.file(&format!("many/{i}")), mode(0o600)).unwrap();
    }
    std::fs::write(&outside, "hidden\n").unwrap();
    // The full scan found the unreported edit, too.
    assert!(update(&mut fixture, 1).is_empty());
    assert_eq!((fixture.read("f"), fixture.read("d/a")), ("hidden\n".into(), "edited\n".into()));
    // Then the watch works again.
    fixture.wc.maintain(Scan::Watched).unwrap();
    fixture.write("e/c", "edited\n");
    assert!(update(&mut fixture, 2).is_empty());
    assert_eq!(fixture.read("e/c"), "edited\n");
}

#[test]
fn update_by_another_process_is_noticed() {
    let mut fixture = fixture();
    fixture.write("d/a", "edited\n");
    fixture.commit("default", &[put("bulk", "1\n")]);
    let other = WorkingCopy::open(fixture.root()).unwrap();
    other.stage(&fixture.targets(), &without_sync()).unwrap().exchange().unwrap().settle().unwrap();
    fixture.write("e/c", "edited\n");
    assert!(update(&mut fixture, 2).is_empty());
    assert_eq!((fixture.read("d/a"), fixture.read("e/c")), ("edited\n".into(), "edited\n".into()));
    other.revert(&[path("d/a")]).unwrap();
    assert!(update(&mut fixture, 3).is_empty());
    assert_eq!(fixture.read("d/a"), "a\n");
    assert!(fixture.wc.saved().unwrap().is_empty());
}

/// The child process of the next tests, which has a watch limit.
#[test]
#[ignore = "child process"]
fn limited() {
    let mut fixture = Fixture::new();
    let files: Vec<String> = (0..20).map(|i| format!("d{i}/f")).collect();
    fixture.commit("default", &files.iter().map(|f| put(f, "f\n")).collect::<Vec<_>>());
    fixture.commit("global", &[put("g", "g\n")]);
    fixture.update().unwrap();
    fixture.wc.watch().unwrap();
    fixture.wc.maintain(Scan::Watched).unwrap();
    let error = fixture.wc.watch_error().expect("20 directories are more than the limit");
    assert!(error.contains("fs.inotify.max_user_watches"), "{error}");
    // Every update scans every file, so even unreported edits are known before the exchange.
    let outside = link(&fixture, "d3/f");
    std::fs::write(&outside, "hidden\n").unwrap();
    fixture.write("d7/f", "edited\n");
    assert!(update(&mut fixture, 1).is_empty());
    fixture.wc.maintain(Scan::Watched).unwrap();
    assert_eq!((fixture.read("d3/f"), fixture.read("d7/f")), ("hidden\n".into(), "edited\n".into()));
}

const LIMITED: &str = "worktree::watch::limited";

#[cfg(debug_assertions)]
#[test]
fn too_many_directories_cause_full_scans() {
    tiers::assert_child_passes(tiers::child(LIMITED).env("ECCFG_WATCH_LIMIT", "10"));
}

/// The kernel's own limit, in a user namespace.
#[test]
#[ignore = "release tier"]
fn kernel_watch_limit_is_handled() {
    tiers::needs(&[tiers::Need::Root]);
    let script = "echo 10 > /proc/sys/user/max_inotify_watches && exec \"$0\" \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["-Ur", "sh", "-c", script]).arg(std::env::current_exe().unwrap());
    tiers::assert_child_passes(command.args(tiers::child_arguments(LIMITED)));
}

#[test]
fn no_update_opens_a_closed_working_copy() {
    let mut fixture = fixture();
    assert_eq!(fixture.wc.exposure().unwrap(), Exposure::Open);
    fixture.wc.close(Readers::OwnerOnly).unwrap();
    let state = fixture.wc.state_dir().to_owned();
    for round in 1..4 {
        if round == 3 {
            std::fs::remove_dir_all(state.join("spare")).unwrap();
        }
        update(&mut fixture, round);
        for directory in [fixture.root(), &state, &state.join("spare")] {
            let found = directory.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!(found, 0o700, "{} in round {round}", directory.display());
        }
    }
    assert_eq!(fixture.wc.exposure().unwrap(), Exposure::Closed);
}
