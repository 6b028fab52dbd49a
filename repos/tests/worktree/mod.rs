//! Working copies, checked with the git command line.

mod bases;
mod directories;
#[cfg(debug_assertions)] // a release has no fault points
mod kill;
mod local_git;
mod model;
mod support;
mod watch;

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use repos::worktree::{
    ChangeKind, CreateOptions, OnOverlap, Ownership, ResolveTo, Scan, StageOptions, Targets, WorkingCopy, WorktreeError,
};
use repos::{Mode, PatchOptions};
use support::*;
use tiers::Need::Root;
use tiers::needs;

fn kinds(fixture: &Fixture) -> Vec<(String, ChangeKind)> {
    let status = fixture.wc.status().unwrap();
    status.mounts.iter().flat_map(|m| &m.changes).map(|c| (c.path.to_string(), c.kind)).collect()
}

fn with(on_overlap: OnOverlap) -> StageOptions {
    StageOptions { on_overlap, ..without_sync() }
}

#[test]
fn newer_version_is_refused_unchanged() {
    let mut fixture = Fixture::new();
    fixture.commit("default", &[put("a", "a\n")]);
    fixture.update().unwrap();
    let root = fixture.root().to_owned();
    let file = root.with_file_name(format!(".{}.eccfg", root.file_name().unwrap().to_str().unwrap())).join("copy.json");
    let newer = std::fs::read_to_string(&file).unwrap().replace("\"version\": 1", "\"version\": 2");
    std::fs::write(&file, &newer).unwrap();
    let message = WorkingCopy::open(&root).err().unwrap().to_string();
    assert!(message.contains("copy.json has version 2") && message.contains("newer"), "{message}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), newer);
}

#[test]
fn updates_leave_fewer_than_sixteen_packs() {
    let mut fixture = Fixture::filled();
    let store = fixture.wc.objects("default").unwrap();
    for number in 0..17 {
        fixture.commit("default", &[put("n1/x", &number.to_string())]);
        fixture.update().unwrap();
        assert!(store.packs().unwrap().len() < 16, "{number}");
    }
    fixture.assert_git_clean();
}

#[test]
fn first_checkout_is_clean_for_git() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.wc.base("default").unwrap(), None);
    assert_eq!(
        git(fixture.root(), &["status", "--porcelain", "--branch"]),
        "## No commits yet on main...origin/main [gone]\n"
    );
    fixture.commit(
        "default",
        &[
            put("default/a.conf", "a\n"),
            (b"default/run", Some((Mode::Exec, b"#!/bin/sh\n"))),
            (b"link", Some((Mode::Symlink, b"default/a.conf"))),
            put("empty", ""),
        ],
    );
    fixture.commit("global", &[put("cluster.toml", "[node.n1]\n")]);
    fixture.update().unwrap();
    fixture.assert_git_clean();
    assert_eq!(fixture.read("link"), "a\n");
    assert_eq!(fixture.read("global/cluster.toml"), "[node.n1]\n");
    assert!(fixture.file("default/run").metadata().unwrap().permissions().mode() & 0o111 == 0o111);
    assert_eq!(fixture.git(&["log", "--format=%s"]), "revision 1\n");
    assert_eq!(fixture.git(&["rev-parse", "--abbrev-ref", "HEAD"]), "main\n");
    assert_eq!(fixture.git(&["rev-parse", "origin/main"]), format!("{}\n", fixture.tips["default"].commit));
    assert_eq!(fixture.git(&["remote", "get-url", "origin"]), "https://config.test:2027/default.git\n");
    assert_eq!(fixture.wc.base("default").unwrap().unwrap().revision, 1);
}

#[test]
fn updates_go_forward_and_back() {
    let mut fixture = Fixture::filled();
    let first = fixture.targets();
    fixture.commit("default", &[put("default/a.conf", "changed\n"), delete("default/b.conf"), put("n1/y/z", "deep\n")]);
    let second = fixture.targets();
    let staged = fixture.wc.stage(&second, &without_sync()).unwrap();
    assert_eq!(staged.changed(), [path("default/a.conf"), path("default/b.conf"), path("n1/y/z")]);
    assert_eq!(std::fs::read_to_string(staged.path().join("default/a.conf")).unwrap(), "changed\n");
    assert_eq!(fixture.read("default/b.conf"), "b\n");
    let settled = staged.exchange().unwrap().settle().unwrap();
    assert!(settled.is_empty(), "{settled:?}");
    fixture.assert_git_clean();
    assert!(!fixture.file("default/b.conf").exists());
    for (targets, a) in
        [(&first, "one\ntwo\nthree\nfour\nfive\n"), (&second, "changed\n"), (&first, "one\ntwo\nthree\nfour\nfive\n")]
    {
        fixture.wc.stage(targets, &without_sync()).unwrap().exchange().unwrap().settle().unwrap();
        fixture.assert_git_clean();
        assert_eq!(fixture.read("default/a.conf"), a);
        assert_eq!(fixture.file("n1/y").exists(), a == "changed\n");
    }
}

#[test]
fn update_to_present_commit_is_noop() {
    let fixture = Fixture::filled();
    let ino = fixture.root().metadata().unwrap().ino();
    let staged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap();
    assert!(staged.is_noop());
    let _unsettled = staged.exchange().unwrap();
    assert_eq!(fixture.root().metadata().unwrap().ino(), ino);
}

#[test]
fn local_edits_survive_updates_that_do_not_overlap() {
    let mut fixture = Fixture::filled();
    fixture.write("default/a.conf", "ONE\ntwo\nthree\nfour\nfive\n");
    fixture.write("n1/x", "my x\n");
    std::fs::remove_file(fixture.file("default/b.conf")).unwrap();
    fixture.write("notes/todo", "untracked\n");
    fixture.write("global/local", "g\n");
    std::fs::create_dir_all(fixture.file("empty/dir")).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", fixture.file("default/pw")).unwrap();
    for round in 0..3 {
        fixture.commit(
            "default",
            &[
                put("default/a.conf", &format!("one\ntwo\nthree\nfour\nFIVE {round}\n")),
                put("new", &format!("{round}\n")),
            ],
        );
        fixture.commit("global", &[put("cluster.toml", &format!("[node.n{round}]\n"))]);
        assert!(fixture.update().unwrap().is_empty());
        assert_eq!(fixture.read("default/a.conf"), format!("ONE\ntwo\nthree\nfour\nFIVE {round}\n"));
        assert_eq!(fixture.read("n1/x"), "my x\n");
        assert!(!fixture.file("default/b.conf").exists());
        assert_eq!(fixture.read("notes/todo"), "untracked\n");
        assert_eq!(fixture.read("global/cluster.toml"), format!("[node.n{round}]\n"));
        assert!(fixture.file("empty/dir").is_dir());
        assert_eq!(std::fs::read_link(fixture.file("default/pw")).unwrap().to_str(), Some("/etc/passwd"));
        assert_eq!(
            fixture.git(&["status", "--porcelain"]),
            " M default/a.conf\n D default/b.conf\n M n1/x\n?? default/pw\n?? notes/\n"
        );
        assert_eq!(git(&fixture.file("global"), &["status", "--porcelain"]), "?? local\n");
        let expected = [
            ("default/a.conf", ChangeKind::Modified),
            ("default/b.conf", ChangeKind::Missing),
            ("default/pw", ChangeKind::Untracked),
            ("n1/x", ChangeKind::Modified),
            ("notes/todo", ChangeKind::Untracked),
            ("global/local", ChangeKind::Untracked),
        ];
        assert_eq!(kinds(&fixture), expected.map(|(p, k)| (p.to_owned(), k)));
    }
}

#[test]
fn overlap_is_refused_without_changes() {
    let mut fixture = Fixture::filled();
    fixture.write("default/a.conf", "MINE\ntwo\nthree\nfour\nfive\n");
    fixture.write("fresh", "local\n");
    std::fs::remove_file(fixture.file("n1/x")).unwrap();
    let before = fixture.targets();
    fixture.commit(
        "default",
        &[
            put("default/a.conf", "THEIRS\ntwo\nthree\nfour\nFIVE\n"),
            put("fresh", "upstream\n"),
            put("n1/x", "x2\n"),
            put("other", "o\n"),
        ],
    );
    let ino = fixture.root().metadata().unwrap().ino();
    let err = fixture.update().unwrap_err();
    assert!(err.is_conflict());
    assert_eq!(err.paths(), [path("default/a.conf"), path("fresh"), path("n1/x")]);
    assert_eq!(fixture.root().metadata().unwrap().ino(), ino);
    assert!(!fixture.file("other").exists());
    assert_eq!(fixture.wc.base("default").unwrap().unwrap().commit, before["default"].commit);
    assert_eq!(fixture.read("default/a.conf"), "MINE\ntwo\nthree\nfour\nfive\n");
}

#[test]
fn mine_and_theirs_resolve_overlaps() {
    for (how, a, fresh, x) in [
        (OnOverlap::Mine, "MINE\ntwo\nthree\nfour\nFIVE\n", "local\n", None),
        (OnOverlap::Theirs, "THEIRS\ntwo\nthree\nfour\nFIVE\n", "upstream\n", Some("x2\n")),
    ] {
        let mut fixture = Fixture::filled();
        fixture.write("default/a.conf", "MINE\ntwo\nthree\nfour\nfive\n");
        fixture.write("fresh", "local\n\0");
        fixture.write("fresh", if how == OnOverlap::Mine { "local\n" } else { "local\0\n" });
        std::fs::remove_file(fixture.file("n1/x")).unwrap();
        let upstream_fresh = "upstream\n";
        fixture.commit(
            "default",
            &[
                put("default/a.conf", "THEIRS\ntwo\nthree\nfour\nFIVE\n"),
                put("fresh", upstream_fresh),
                put("n1/x", "x2\n"),
            ],
        );
        let exchanged = fixture.wc.stage(&fixture.targets(), &with(how)).unwrap().exchange().unwrap();
        let saved = exchanged.saved().to_vec();
        assert!(exchanged.settle().unwrap().is_empty());
        assert_eq!(fixture.read("default/a.conf"), a);
        assert_eq!(fixture.read("fresh"), fresh);
        assert_eq!(std::fs::read_to_string(fixture.file("n1/x")).ok().as_deref(), x);
        if how == OnOverlap::Theirs {
            // A local file that loses as a whole is saved.
            assert_eq!(saved.len(), 1);
            assert_eq!(saved[0].path, path("fresh"));
            assert_eq!(std::fs::read(saved[0].file.as_ref().unwrap()).unwrap(), b"local\0\n");
            assert_eq!(fixture.wc.status().unwrap().saved, saved);
            fixture.wc.forget_saved(saved[0].id).unwrap();
            fixture.assert_git_clean();
        }
        assert_eq!(fixture.wc.base("default").unwrap().unwrap().revision, 2);
    }
}

#[test]
fn manual_writes_markers_for_resolve() {
    for to in [ResolveTo::Edited, ResolveTo::Mine, ResolveTo::Upstream] {
        let mut fixture = Fixture::filled();
        fixture.write("default/a.conf", "MINE\ntwo\nthree\nfour\nfive\n");
        std::fs::remove_file(fixture.file("n1/x")).unwrap();
        fixture.commit(
            "default",
            &[put("default/a.conf", "THEIRS\ntwo\nthree\nfour\nfive\n"), put("n1/x", "x2\n"), put("other", "o\n")],
        );
        let exchanged = fixture.wc.stage(&fixture.targets(), &with(OnOverlap::Manual)).unwrap().exchange().unwrap();
        assert_eq!(
            exchanged.conflicts().iter().map(|c| c.path.to_string()).collect::<Vec<_>>(),
            ["default/a.conf", "n1/x"]
        );
        exchanged.settle().unwrap();
        let marked = "<<<<<<< local\nMINE\n=======\nTHEIRS\n>>>>>>> upstream\ntwo\nthree\nfour\nfive\n";
        assert_eq!(fixture.read("default/a.conf"), marked);
        assert_eq!(fixture.read("other"), "o\n");
        assert_eq!(fixture.git(&["status", "--porcelain"]), "UU default/a.conf\nDU n1/x\n");
        assert_eq!(fixture.git(&["show", ":2:default/a.conf"]), "MINE\ntwo\nthree\nfour\nfive\n");
        assert_eq!(fixture.wc.status().unwrap().mounts[0].conflicts.len(), 2);
        fixture.git(&["fsck", "--strict"]);

        // Updates and commits are refused while there are conflicts.
        fixture.commit("default", &[put("other", "o2\n")]);
        assert!(matches!(fixture.update(), Err(WorktreeError::Unresolved { paths }) if paths.len() == 2));
        assert!(matches!(fixture.wc.local_changes("default", &mut |_| true), Err(WorktreeError::Unresolved { .. })));

        if to == ResolveTo::Edited {
            fixture.write("default/a.conf", "BOTH\ntwo\nthree\nfour\nfive\n");
        }
        assert_eq!(fixture.wc.resolve(&[path("default")], to).unwrap(), [path("default/a.conf")]);
        assert_eq!(fixture.wc.resolve(&[path("n1/x")], to).unwrap(), [path("n1/x")]);
        let (a, x) = match to {
            ResolveTo::Edited => ("BOTH\ntwo\nthree\nfour\nfive\n", Some("x2\n")),
            ResolveTo::Mine => ("MINE\ntwo\nthree\nfour\nfive\n", None),
            ResolveTo::Upstream => ("THEIRS\ntwo\nthree\nfour\nfive\n", Some("x2\n")),
        };
        assert_eq!(fixture.read("default/a.conf"), a);
        assert_eq!(std::fs::read_to_string(fixture.file("n1/x")).ok().as_deref(), x);
        assert!(fixture.wc.status().unwrap().mounts[0].conflicts.is_empty());
        fixture.update().unwrap();
        assert_eq!((fixture.read("other").as_str(), fixture.read("default/a.conf").as_str()), ("o2\n", a));
        if to == ResolveTo::Upstream {
            fixture.assert_git_clean();
        }
    }
}

#[test]
fn local_changes_returns_chosen_changes() {
    let mut fixture = Fixture::filled();
    fixture.write("default/a.conf", "new\n");
    fixture.write("unknown", "u\n");
    fixture.write("global/cluster.toml", "[node.n2]\n");
    std::fs::remove_file(fixture.file("default/b.conf")).unwrap();
    std::fs::set_permissions(fixture.file("n1/x"), std::fs::Permissions::from_mode(0o755)).unwrap();
    let (base, changes) = fixture.wc.local_changes("default", &mut |c| c.kind != ChangeKind::Untracked).unwrap();
    assert_eq!(base.revision, 1);
    assert_eq!(changes.len(), 3, "{changes:?}");
    let store = fixture.wc.objects("default").unwrap();
    let mut draft = repos::Draft::new(&store).unwrap();
    let tree = draft.apply(draft.tree_of(base.commit).unwrap(), &changes).unwrap();
    let names: Vec<_> =
        draft.list(tree, None, true).unwrap().into_iter().map(|e| (e.path.to_string(), e.mode)).collect();
    assert_eq!(names, [("default/a.conf".to_owned(), Mode::File), ("n1/x".to_owned(), Mode::Exec)]);
    // Both repositories advance together, without an exchange.
    fixture.commit(
        "default",
        &[put("default/a.conf", "new\n"), delete("default/b.conf"), (b"n1/x", Some((Mode::Exec, b"x\n")))],
    );
    fixture.commit("global", &[put("cluster.toml", "[node.n2]\n")]);
    fixture.wc.committed_all(&fixture.targets(), &without_sync()).unwrap();
    assert_eq!(kinds(&fixture), [("unknown".to_owned(), ChangeKind::Untracked)]);
    assert_eq!(fixture.git(&["status", "--porcelain"]), "?? unknown\n");
    // The next update patches a spare tree that lacks these changes.
    fixture.commit("default", &[put("n1/z", "z\n")]);
    fixture.update().unwrap();
    assert_eq!(fixture.git(&["status", "--porcelain"]), "?? unknown\n");
    assert_eq!(fixture.read("default/a.conf"), "new\n");
    fixture.git(&["fsck", "--strict"]);
}

#[test]
fn revert_and_delete() {
    let mut fixture = Fixture::filled();
    fixture.write("default/a.conf", "edited\n");
    std::fs::remove_dir_all(fixture.file("n1")).unwrap();
    fixture.write("added", "new\n");
    fixture.git(&["add", "added"]);
    fixture.write("global/cluster.toml", "edited\n");
    assert_eq!(fixture.wc.revert(&[path("default"), path("n1"), path("added"), path("global")]).unwrap().len(), 4);
    assert_eq!(fixture.git(&["status", "--porcelain"]), "?? added\n");
    assert_eq!(fixture.read("n1/x"), "x\n");
    std::fs::remove_file(fixture.file("added")).unwrap();
    fixture.assert_git_clean();

    assert_eq!(
        fixture.wc.schedule_delete(&[path("default")], false).unwrap(),
        [path("default/a.conf"), path("default/b.conf")]
    );
    assert_eq!(fixture.git(&["status", "--porcelain"]), "D  default/a.conf\nD  default/b.conf\n");
    assert_eq!(
        kinds(&fixture),
        [("default/a.conf".to_owned(), ChangeKind::Deleted), ("default/b.conf".to_owned(), ChangeKind::Deleted)]
    );
    fixture.wc.revert(&[path("default/b.conf")]).unwrap();
    fixture.commit("default", &[put("n1/x", "2\n")]);
    fixture.update().unwrap();
    assert_eq!(kinds(&fixture), [("default/a.conf".to_owned(), ChangeKind::Deleted)]);
    fixture.write("n1/x", "edited\n");
    assert!(fixture.wc.schedule_delete(&[path("n1/x")], false).is_err());
    assert!(fixture.wc.schedule_delete(&[path("nothing")], true).is_err());
    fixture.wc.schedule_delete(&[path("n1/x")], true).unwrap();
    fixture.wc.revert(&[path("n1"), path("default")]).unwrap();
    fixture.assert_git_clean();
}

#[test]
fn diff_shows_both_repositories() {
    let fixture = Fixture::filled();
    fixture.write("n1/x", "edited\n");
    fixture.write("global/cluster.toml", "edited\n");
    let all = fixture.wc.diff(&[], &PatchOptions::default()).unwrap();
    let text = String::from_utf8(all.text).unwrap();
    assert!(text.contains("+++ b/n1/x\n") && text.contains("+++ b/global/cluster.toml\n"), "{text}");
    assert!(text.contains("-[node.n1]\n+edited\n"), "{text}");
    let one = fixture.wc.diff(&[path("global")], &PatchOptions::default()).unwrap();
    assert_eq!(one.files, 1);
}

#[test]
fn files_and_directories_replace_each_other() {
    let mut fixture = Fixture::filled();
    fixture.commit(
        "default",
        &[
            delete("default/a.conf"),
            delete("default/b.conf"),
            put("default", "a file now\n"),
            delete("n1/x"),
            put("n1/x/deep/er", "dir now\n"),
        ],
    );
    fixture.update().unwrap();
    fixture.assert_git_clean();
    assert_eq!(fixture.read("default"), "a file now\n");
    fixture.commit(
        "default",
        &[
            delete("default"),
            put("default/a.conf", "dir again\n"),
            delete("n1/x"),
            (b"n1/x", Some((Mode::Symlink, b"../default"))),
        ],
    );
    fixture.update().unwrap();
    fixture.assert_git_clean();
    assert_eq!(fixture.read("n1/x/a.conf"), "dir again\n");
}

#[test]
fn local_file_conflicts_with_upstream_directory() {
    for how in [OnOverlap::Refuse, OnOverlap::Mine, OnOverlap::Theirs, OnOverlap::Manual] {
        let mut fixture = Fixture::filled();
        fixture.write("spool", "local file\n");
        fixture.write("box/inner", "local directory\n");
        fixture.commit("default", &[put("spool/job", "j\n"), put("box", "b\n")]);
        let result = fixture.update_with(&with(how));
        match how {
            OnOverlap::Refuse => {
                assert_eq!(result.unwrap_err().paths(), [path("box/inner"), path("spool")]);
            }
            OnOverlap::Theirs => {
                result.unwrap();
                assert_eq!(fixture.wc.saved().unwrap().len(), 2);
                assert_eq!((fixture.read("spool/job").as_str(), fixture.read("box").as_str()), ("j\n", "b\n"));
                fixture.assert_git_clean();
            }
            OnOverlap::Mine | OnOverlap::Manual => {
                result.unwrap();
                assert_eq!(
                    (fixture.read("spool").as_str(), fixture.read("box/inner").as_str()),
                    ("local file\n", "local directory\n")
                );
                assert_eq!(
                    fixture.wc.status().unwrap().mounts[0].conflicts.len(),
                    if how == OnOverlap::Manual { 2 } else { 0 }
                );
                fixture.git(&["status"]);
            }
        }
    }
}

#[test]
fn unusual_names_and_modes_are_kept() {
    let mut fixture = Fixture::filled();
    let long = format!("{}/{}", "d".repeat(250), "f".repeat(255));
    fixture.commit(
        "default",
        &[
            (b"caf\xe9/\xff\xfe", Some((Mode::File, b"latin\n"))),
            (b"new\nline \"q\"", Some((Mode::File, b"q\n"))),
            (long.as_bytes(), Some((Mode::File, b"long\n"))),
            (b" ", Some((Mode::File, b"space\n"))),
        ],
    );
    fixture.update().unwrap();
    fixture.assert_git_clean();
    std::fs::write(fixture.root().join(os(b"caf\xe9/\xff\xfe")), "edited\n").unwrap();
    std::fs::write(fixture.root().join(os(b"caf\xe9/unk\xf0wn")), "u\n").unwrap();
    std::fs::set_permissions(fixture.file("n1/x"), std::fs::Permissions::from_mode(0o600)).unwrap();
    std::fs::set_permissions(fixture.file("n1"), std::fs::Permissions::from_mode(0o750)).unwrap();
    std::fs::set_permissions(fixture.root(), std::fs::Permissions::from_mode(0o711)).unwrap();
    for round in 0..3 {
        fixture.commit("default", &[put("n1/x", &format!("{round}\n")), put("tick", &format!("{round}\n"))]);
        fixture.update().unwrap();
        assert_eq!(std::fs::read_to_string(fixture.root().join(os(b"caf\xe9/\xff\xfe"))).unwrap(), "edited\n");
        let mode = |p: &str| fixture.file(p).metadata().unwrap().permissions().mode() & 0o7777;
        assert_eq!((mode("n1/x"), mode("n1"), mode("")), (0o600, 0o750, 0o711));
        assert_eq!(kinds(&fixture).len(), 2);
        assert_eq!(fixture.git(&["status", "--porcelain"]).lines().count(), 2);
    }
    let text = serde_json::to_string(&fixture.wc.status().unwrap()).unwrap();
    assert_eq!(serde_json::from_str::<repos::worktree::Status>(&text).unwrap(), fixture.wc.status().unwrap());
}

#[test]
fn open_logs_sockets_and_fifos_stay_usable() {
    use std::io::Write;
    let mut fixture = Fixture::filled();
    std::fs::write(fixture.file("global/.gitignore"), "").unwrap();
    fixture.write(".gitignore", "*.log\n");
    let mut log = std::fs::File::create(fixture.file("default/daemon.log")).unwrap();
    writeln!(log, "before").unwrap();
    let socket = std::os::unix::net::UnixListener::bind(fixture.file("n1/socket")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, fixture.file("n1/fifo"), rustix::fs::Mode::RWXU).unwrap();
    for round in 0..3 {
        fixture.commit("default", &[put("n1/x", &format!("{round}\n"))]);
        let staged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap();
        writeln!(log, "staged {round}").unwrap();
        let exchanged = staged.exchange().unwrap();
        writeln!(log, "exchanged {round}").unwrap();
        exchanged.settle().unwrap();
        writeln!(log, "settled {round}").unwrap();
    }
    assert_eq!(fixture.read("default/daemon.log").lines().count(), 10);
    std::os::unix::net::UnixStream::connect(fixture.file("n1/socket")).unwrap();
    drop(socket);
    assert!(fixture.file("n1/fifo").symlink_metadata().is_ok());
    assert_eq!(fixture.wc.status().unwrap().mounts[0].ignored, 1);
}

#[test]
fn trees_share_no_tracked_inode() {
    let mut fixture = Fixture::filled();
    fixture.write("added", "one\n");
    for round in 0..2 {
        fixture.commit("default", &[put("n1/x", &format!("{round}\n"))]);
        fixture.update().unwrap();
    }
    // Both trees share the inode of an untracked file; once a commit tracks it, each has its own.
    let spare = fixture.wc.state_dir().join("spare");
    let ino = |p: &std::path::Path| p.metadata().unwrap().ino();
    assert_eq!(ino(&spare.join("added")), ino(&fixture.file("added")));
    fixture.commit("default", &[put("added", "one\n")]);
    fixture.update().unwrap();
    for round in 0..2 {
        fixture.commit("default", &[put("n1/x", &format!("again {round}\n"))]);
        fixture.update().unwrap();
        for file in ["added", "n1/x", "default/a.conf", "global/cluster.toml"] {
            assert_ne!(ino(&spare.join(file)), ino(&fixture.file(file)), "{file}");
        }
    }
    fixture.assert_git_clean();
}

#[test]
fn late_edits_are_carried_or_saved() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("default/a.conf", "one\ntwo\nthree\nfour\nFIVE\n"), delete("default/b.conf")]);
    let staged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap();
    fixture.write("default/a.conf", "ONE\ntwo\nthree\nfour\nfive\n");
    fixture.write("n1/x", "late\n");
    fixture.write("default/b.conf", "late, and deleted upstream\n");
    fixture.write("brand/new", "late\n");
    std::fs::remove_file(fixture.file("global/cluster.toml")).unwrap();
    fixture.git(&["config", "user.nickname", "late"]);
    let settled = staged.exchange().unwrap().settle().unwrap();
    assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nFIVE\n");
    assert_eq!((fixture.read("n1/x").as_str(), fixture.read("brand/new").as_str()), ("late\n", "late\n"));
    assert!(!fixture.file("global/cluster.toml").exists());
    assert_eq!(fixture.git(&["config", "user.nickname"]), "late\n");
    assert_eq!(settled.saved.len(), 1);
    assert_eq!(settled.saved[0].path, path("default/b.conf"));
    assert_eq!(
        std::fs::read_to_string(settled.saved[0].file.as_ref().unwrap()).unwrap(),
        "late, and deleted upstream\n"
    );
    assert_eq!(fixture.git(&["status", "--porcelain"]), " M default/a.conf\n M n1/x\n?? brand/\n");
    // From now on they are ordinary local edits.
    fixture.commit("default", &[put("n1/y", "y\n")]);
    fixture.update().unwrap();
    assert_eq!((fixture.read("n1/x").as_str(), fixture.read("brand/new").as_str()), ("late\n", "late\n"));
}

#[test]
fn writes_through_old_handles_are_found() {
    use std::io::Write;
    let mut fixture = Fixture::filled();
    let open = |path: &str| std::fs::OpenOptions::new().append(true).open(fixture.file(path)).unwrap();
    let [mut kept, mut merged, mut changed] = ["n1/x", "default/a.conf", "default/b.conf"].map(open);
    fixture.commit(
        "default",
        &[put("default/a.conf", "ONE\ntwo\nthree\nfour\nfive\n"), put("default/b.conf", "other\0binary\n")],
    );
    fixture.update().unwrap();
    writeln!(kept, "appended late").unwrap();
    writeln!(merged, "six").unwrap();
    writeln!(changed, "appended to what was replaced").unwrap();
    assert_eq!(fixture.read("n1/x"), "x\nappended late\n", "an unchanged file is still the live one");
    assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nfive\n");
    let settled = fixture.wc.carry_late_edits().unwrap();
    assert_eq!(settled.carried, [path("default/a.conf")]);
    assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nfive\nsix\n");
    assert_eq!(settled.saved.len(), 1);
    assert_eq!(
        std::fs::read_to_string(settled.saved[0].file.as_ref().unwrap()).unwrap(),
        "b\nappended to what was replaced\n"
    );
    assert!(fixture.wc.carry_late_edits().unwrap().is_empty());
    // The next update finds such a write too, before it removes the replaced files.
    writeln!(changed, "once more").unwrap();
    fixture.commit("default", &[put("n1/z", "z\n")]);
    fixture.update().unwrap();
    assert_eq!(fixture.wc.saved().unwrap().len(), 2);
    assert_eq!(fixture.read("n1/x"), "x\nappended late\n");
    assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nfive\nsix\n");
}

/// Removing the tree does not remove the edits that an earlier update has saved.
#[test]
fn saved_edits_outlive_the_tree() {
    let mut fixture = Fixture::filled();
    fixture.write("default/b.conf", "mine\0\n");
    fixture.commit("default", &[put("default/b.conf", "theirs\0\n")]);
    let staged = fixture.wc.stage(&fixture.targets(), &with(OnOverlap::Theirs)).unwrap();
    staged.exchange().unwrap().settle().unwrap();
    let saved = fixture.wc.saved().unwrap();
    assert_eq!(saved.len(), 1);
    let root = fixture.root().to_owned();
    std::fs::remove_dir_all(&root).unwrap();
    assert!(matches!(WorkingCopy::open(&root), Err(WorktreeError::NotAWorkingCopy(_))));
    for _ in 0..2 {
        let options =
            CreateOptions { mounts: fixture.wc.mounts().to_vec(), ownership: Ownership::default(), readers: None };
        let made = WorkingCopy::create(&root, options).unwrap();
        assert_eq!(made.base("default").unwrap(), None);
        assert_eq!(made.saved().unwrap(), saved);
        assert_eq!(std::fs::read(saved[0].file.as_ref().unwrap()).unwrap(), b"mine\0\n");
        std::fs::remove_dir_all(&root).unwrap();
    }
}

#[test]
fn unwatched_update_scans_every_file() {
    let mut fixture = Fixture::filled();
    fixture.wc.prepare().unwrap();
    fixture.write("n1/x", "unwatched edit\n");
    fixture.commit("default", &[put("default/b.conf", "b2\n")]);
    let options = StageOptions { scan: Scan::Watched, ..without_sync() };
    let settled = fixture.update_with(&options).unwrap();
    assert!(settled.is_empty());
    assert_eq!(fixture.read("n1/x"), "unwatched edit\n");
    assert_eq!(fixture.git(&["status", "--porcelain"]), " M n1/x\n");
}

#[test]
fn unsuitable_roots_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("conf");
    let wc = WorkingCopy::create(&root, options()).unwrap();
    assert!(matches!(WorkingCopy::create(&root, options()), Err(WorktreeError::AlreadyExists(_))));
    let full = temp.path().join("full");
    std::fs::create_dir_all(full.join("x")).unwrap();
    assert!(matches!(WorkingCopy::create(&full, options()), Err(WorktreeError::NotEmpty(_))));
    let link = temp.path().join("link");
    std::fs::create_dir(temp.path().join("target")).unwrap();
    std::os::unix::fs::symlink("target", &link).unwrap();
    let err = WorkingCopy::create(&link, options()).unwrap_err();
    assert!(matches!(err, WorktreeError::CannotExchange { .. }) && err.hint().unwrap().contains("target"), "{err}");
    let err = WorkingCopy::create(std::path::Path::new("/proc/conf"), options());
    assert!(err.is_err());
    let mut with_password = options();
    with_password.mounts[0].remote_url = "https://user:secret@host/default.git".into();
    assert!(matches!(WorkingCopy::create(&temp.path().join("p"), with_password), Err(WorktreeError::BadLayout(_))));

    let inside = root.join("global");
    assert_eq!(WorkingCopy::discover(&inside).unwrap().root(), wc.root());
    assert!(matches!(WorkingCopy::discover(temp.path()), Err(WorktreeError::NotAWorkingCopy(_))));
    assert_eq!(wc.relative(&inside, std::path::Path::new("../default/x")).unwrap(), Some(path("default/x")));
    assert_eq!(wc.relative(&inside, std::path::Path::new("..")).unwrap(), None);
    assert!(wc.relative(&inside, std::path::Path::new("../../y")).is_err());
    assert_eq!(wc.split(&path("global/cluster.toml")).unwrap().1, path("cluster.toml"));
}

#[test]
fn lock_timeout_names_holder() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("n1/x", "2\n")]);
    let staged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap();
    let other = WorkingCopy::open(fixture.root()).unwrap();
    let options = StageOptions { lock_wait: std::time::Duration::ZERO, ..without_sync() };
    let err = other.stage(&Targets::new(), &options).unwrap_err();
    assert!(
        matches!(&err, WorktreeError::Locked { holder, .. } if holder.contains(&std::process::id().to_string())),
        "{err}"
    );
    staged.exchange().unwrap().settle().unwrap();
    // The other instance's cached state is stale, which it notices by the tree's id.
    fixture.commit("default", &[put("n1/x", "3\n")]);
    other.stage(&fixture.targets(), &without_sync()).unwrap().exchange().unwrap().settle().unwrap();
    fixture.assert_git_clean();
    fixture.commit("default", &[put("n1/x", "4\n")]);
    fixture.update().unwrap();
    fixture.assert_git_clean();
}

#[test]
fn discarded_stage_leaves_valid_spare_tree() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("n1/x", "2\n"), put("extra", "e\n")]);
    fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap().discard().unwrap();
    drop(fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap());
    assert_eq!(fixture.read("n1/x"), "x\n");
    assert!(fixture.wc.is_settled().unwrap());
    fixture.commit("default", &[delete("extra")]);
    fixture.update().unwrap();
    fixture.assert_git_clean();
    assert!(!fixture.file("extra").exists());
}

#[test]
fn large_first_checkout_prepares_spare_tree() {
    let mut fixture = Fixture::new();
    let names: Vec<String> = (0..200).map(|i| format!("default/{}/{i}", i % 7)).collect();
    let edits: Vec<_> = names.iter().map(|n| put(n, "text\n")).collect();
    fixture.commit("default", &edits);
    fixture.commit("global", &[put("cluster.toml", "")]);
    fixture.update().unwrap();
    assert!(fixture.wc.state_dir().join("spare").join(&names[150]).exists());
    assert!(fixture.wc.is_settled().unwrap());
    fixture.assert_git_clean();
    fixture.commit("default", &[delete(&names[3]), put(&names[4], "other\n")]);
    fixture.update().unwrap();
    fixture.assert_git_clean();
}

#[test]
fn deletions_in_spare_tree_are_ignored() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("default/b.conf", "b2\n")]);
    fixture.update().unwrap();
    // A user cleans up in the state directory, or in a shell whose directory was exchanged.
    std::fs::remove_file(fixture.wc.state_dir().join("spare/n1/x")).unwrap();
    std::fs::write(fixture.wc.state_dir().join("spare/n1/late"), "written in the old directory\n").unwrap();
    fixture.commit("default", &[put("default/b.conf", "b3\n")]);
    fixture.update().unwrap();
    assert_eq!(fixture.read("n1/x"), "x\n");
    assert_eq!(fixture.read("n1/late"), "written in the old directory\n");
    assert_eq!(fixture.git(&["status", "--porcelain"]), "?? n1/late\n");
    std::fs::remove_dir_all(fixture.wc.state_dir().join("spare")).unwrap();
    fixture.commit("default", &[put("default/b.conf", "b4\n")]);
    fixture.update().unwrap();
    assert_eq!(fixture.git(&["status", "--porcelain"]), "?? n1/late\n");
}

#[test]
#[ignore = "system tier"]
fn owners_are_set_and_kept() {
    needs(&[Root]);
    let mut settings = options();
    settings.ownership = Ownership { uid: Some(1234), gid: Some(2345), umask: 0o027 };
    let mut fixture = Fixture::with(settings);
    fixture.commit(
        "default",
        &[
            put("default/a", "a\n"),
            (b"default/run", Some((Mode::Exec, b"r\n"))),
            (b"link", Some((Mode::Symlink, b"x"))),
        ],
    );
    fixture.commit("global", &[put("g", "g\n")]);
    fixture.update().unwrap();
    std::os::unix::fs::chown(fixture.file("default/run"), Some(77), Some(78)).unwrap();
    for round in 0..3 {
        fixture.commit(
            "default",
            &[
                put("new/file", &format!("{round}\n")),
                (b"default/run", Some((Mode::Exec, format!("r{round}\n").as_bytes()))),
            ],
        );
        fixture.update().unwrap();
        for (file, owner, mode) in [
            ("default/a", (1234, 2345), 0o640),
            ("default/run", (77, 78), 0o750),
            ("new", (1234, 2345), 0o750),
            ("new/file", (1234, 2345), 0o640),
            ("global/g", (1234, 2345), 0o640),
            (".git/index", (1234, 2345), 0o640),
        ] {
            let meta = fixture.file(file).metadata().unwrap();
            assert_eq!(((meta.uid(), meta.gid()), meta.mode() & 0o777), (owner, mode), "{file}");
        }
        assert_eq!(fixture.file("link").symlink_metadata().unwrap().uid(), 1234);
    }
}

#[test]
#[ignore = "child process"]
fn create_on_mount_point() {
    let root: std::path::PathBuf = tiers::setting("MOUNTED_ROOT").unwrap();
    let err = WorkingCopy::create(&root, options()).unwrap_err();
    assert!(matches!(&err, WorktreeError::CannotExchange { reason, .. } if reason.contains("mount point")), "{err}");
}

#[test]
#[ignore = "release tier"]
fn mount_point_is_refused() {
    needs(&[Root]);
    let temp = tempfile::tempdir().unwrap();
    let (target, source) = (temp.path().join("conf"), temp.path().join("source"));
    std::fs::create_dir_all(&target).unwrap();
    std::fs::create_dir_all(&source).unwrap();
    let script = "mount --bind \"$1\" \"$MOUNTED_ROOT\"; shift; exec \"$@\"";
    let mut child = std::process::Command::new("unshare");
    child.args(["--mount", "sh", "-ec", script, "sh"]).args([&source, &std::env::current_exe().unwrap()]);
    child.args(tiers::child_arguments("worktree::create_on_mount_point")).env("MOUNTED_ROOT", &target);
    tiers::assert_child_passes(&mut child);
}

#[test]
fn unchanged_files_keep_their_mtime() {
    let mut fixture = Fixture::filled();
    let files = ["default/a.conf", "n1/x", "global/cluster.toml"];
    let times = |fixture: &Fixture| files.map(|f| fixture.file(f).metadata().unwrap().mtime_nsec());
    let before = times(&fixture);
    for round in 0..4 {
        fixture.commit("default", &[put("default/b.conf", &format!("{round}\n"))]);
        fixture.update().unwrap();
        assert_eq!(times(&fixture), before);
        fixture.assert_git_clean();
    }
}

#[test]
#[ignore = "child process"]
fn read_status() {
    let root: std::path::PathBuf = tiers::setting("STATUS_ROOT").unwrap();
    let wc = WorkingCopy::open(&root).unwrap();
    assert_eq!(wc.status().unwrap().mounts[0].changes.len(), 1);
}

/// A user who does not own the working copy can read its status.
#[test]
#[ignore = "release tier"]
fn status_works_for_another_user() {
    needs(&[Root]);
    let fixture = Fixture::filled();
    fixture.write("n1/x", "edited\n");
    std::fs::set_permissions(fixture.temp.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let test = fixture.temp.path().join("test");
    std::fs::copy(std::env::current_exe().unwrap(), &test).unwrap();
    let mut command = std::process::Command::new(&test);
    command.args(tiers::child_arguments("worktree::read_status")).env("STATUS_ROOT", fixture.root());
    std::os::unix::process::CommandExt::uid(&mut command, 65534);
    std::os::unix::process::CommandExt::gid(&mut command, 65534);
    tiers::assert_child_passes(&mut command);
}
