//! git commands that users run in a working copy, and the locks that git leaves behind.

use std::os::unix::fs::MetadataExt;

use repos::worktree::{ChangeKind, StageOptions, WorktreeError};

use crate::worktree::kinds;
use crate::worktree::support::*;

#[test]
fn updates_keep_local_git_state() {
    let mut fixture = Fixture::filled();
    fixture.write("n1/x", "stashed\n");
    fixture.git(&["stash"]);
    fixture.git(&["branch", "topic"]);
    fixture.write("n1/mine", "committed locally\n");
    fixture.git(&["add", "n1/mine"]);
    fixture.git(&["commit", "-m", "local work"]);
    let local = fixture.git(&["rev-parse", "HEAD"]);
    fixture.write("default/b.conf", "staged\n");
    fixture.git(&["add", "default/b.conf"]);
    fixture.git(&["config", "user.nickname", "me"]);
    std::fs::write(fixture.file(".git/hooks/post-commit"), "#!/bin/sh\n").unwrap();
    for round in 0..3 {
        fixture.commit("default", &[put("default/a.conf", &format!("{round}\n"))]);
        fixture.update().unwrap();
        fixture.git(&["fsck", "--strict"]);
        assert_eq!(fixture.git(&["status", "--porcelain"]), "M  default/b.conf\n");
        assert_eq!(fixture.read("n1/mine"), "committed locally\n");
        assert!(fixture.git(&["log", "--format=%H"]).contains(local.trim()), "the local commit is in the history");
        assert!(
            fixture.git(&["log", "--format=%H"]).contains(&fixture.tips["default"].commit.to_string()),
            "so is upstream"
        );
        assert_eq!(fixture.git(&["stash", "list"]).lines().count(), 1);
        assert_eq!(fixture.git(&["branch", "--list", "topic"]).trim(), "topic");
        assert_eq!(fixture.git(&["config", "user.nickname"]), "me\n");
        assert!(fixture.file(".git/hooks/post-commit").exists());
        let status = fixture.wc.status().unwrap();
        assert_eq!(status.mounts[0].local_commits.len(), 2 + round);
        assert_eq!(
            kinds(&fixture),
            [("default/b.conf".to_owned(), ChangeKind::Modified), ("n1/mine".to_owned(), ChangeKind::Added)]
        );
    }
    fixture.git(&["stash", "pop"]);
    assert_eq!(fixture.read("n1/x"), "stashed\n");
    // The server has committed all local changes at once, so nothing local remains.
    fixture.commit(
        "default",
        &[put("default/b.conf", "staged\n"), put("n1/mine", "committed locally\n"), put("n1/x", "stashed\n")],
    );
    let target = fixture.tips["default"];
    let ino = fixture.root().metadata().unwrap().ino();
    fixture.wc.committed("default", target.revision, target.commit).unwrap();
    assert_eq!(fixture.root().metadata().unwrap().ino(), ino, "equal files stay where they are");
    fixture.assert_git_clean();
    assert_eq!(fixture.git(&["rev-parse", "HEAD"]).trim(), target.commit.to_string());
}

/// Does what `git pull` does, with the objects that the store has.
fn git_pull(fixture: &Fixture) {
    let tip = fixture.tips["default"].commit.to_string();
    fixture.git(&["update-ref", "refs/remotes/origin/main", &tip]);
    fixture.git(&["merge", "-q", "--ff-only", "origin/main"]);
}

/// An agent makes such updates.
#[test]
fn updates_merge_from_the_pulled_commit() {
    let mut fixture = Fixture::filled();
    let first = fixture.read("n1/x");
    let mut targets = fixture.targets();
    fixture.commit("default", &[put("n1/x", "pulled\n"), put("n1/edited", "1\n"), put("n1/deleted", "1\n")]);
    git_pull(&fixture);
    let pulled = fixture.tips["default"].commit;
    fixture.write("n1/edited", "2\n");
    std::fs::remove_file(fixture.file("n1/deleted")).unwrap();

    // An update of the other repository does not forget the pull.
    fixture.commit("global", &[put("g", "g\n")]);
    targets.insert("global".to_owned(), fixture.tips["global"]);
    fixture.wc.stage(&targets, &without_sync()).unwrap().exchange().unwrap().settle().unwrap();
    assert_eq!(fixture.wc.pulled_commit("default").unwrap(), Some(pulled));

    fixture.commit("default", &[put("n1/x", &first)]);
    fixture.update().unwrap();
    assert_eq!(fixture.read("n1/x"), first);
    assert_eq!(fixture.git(&["status", "--porcelain"]), " D n1/deleted\n M n1/edited\n");
    assert_eq!(fixture.wc.pulled_commit("default").unwrap(), None);
}

#[test]
fn revert_returns_to_the_pulled_commit() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("n1/x", "pulled\n"), put("n1/new", "new\n"), delete("default/b.conf")]);
    git_pull(&fixture);
    fixture.write("n1/x", "edited\n");
    std::fs::remove_file(fixture.file("n1/new")).unwrap();

    assert_eq!(fixture.wc.revert(&[path("n1/x")]).unwrap(), [path("n1/x")]);
    assert_eq!(fixture.read("n1/x"), "pulled\n");
    assert_eq!(fixture.wc.revert(&[]).unwrap(), [path("n1/new")]);
    assert_eq!(fixture.git(&["status", "--porcelain"]), "");
    assert_eq!(fixture.wc.pulled_commit("default").unwrap(), Some(fixture.tips["default"].commit));

    fixture.commit("default", &[put("n1/x", "later\n")]);
    fixture.update().unwrap();
    assert_eq!(fixture.read("n1/x"), "later\n");
}

#[test]
fn undone_pull_can_be_repeated() {
    let mut fixture = Fixture::filled();
    let base = fixture.tips["default"].commit;
    fixture.commit("default", &[put("n1/x", "pulled\n"), put("n1/new", "new\n"), delete("default/b.conf")]);
    git_pull(&fixture);

    assert_eq!(fixture.wc.undo_pull("default").unwrap(), [path("n1/new"), path("default/b.conf"), path("n1/x")]);
    assert_eq!(fixture.git(&["rev-parse", "HEAD"]).trim(), base.to_string());
    fixture.assert_git_clean();

    git_pull(&fixture);
    assert_eq!(fixture.read("n1/x"), "pulled\n");
}

#[test]
fn pull_below_local_work_is_not_undone() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("n1/x", "pulled\n")]);
    git_pull(&fixture);
    fixture.write("n1/x", "edited\n");
    assert!(fixture.wc.undo_pull("default").unwrap().is_empty());
    fixture.git(&["commit", "-q", "--all", "-m", "Edit"]);
    fixture.write("n1/x", "pulled\n");
    fixture.git(&["add", "n1/x"]);
    assert!(fixture.wc.undo_pull("default").unwrap().is_empty());
    assert_eq!(fixture.git(&["show", "HEAD:n1/x"]), "edited\n");
}

#[test]
fn index_follows_a_pushed_and_reverted_commit() {
    let mut fixture = Fixture::new();
    fixture.commit("default", &[put("p", "1\n"), put("q", "1\n")]);
    fixture.commit("global", &[put("g", "1\n")]);
    fixture.update().unwrap();
    // The file is the base's again, while the index has the local commit.
    fixture.write("p", "2\n");
    fixture.git(&["commit", "-qam", "local"]);
    fixture.write("p", "1\n");
    fixture.commit("default", &[put("q", "2\n")]);
    fixture.update().unwrap();

    let pushed = fixture.git(&["rev-parse", "main"]).trim().parse().unwrap();
    fixture.tips.get_mut("default").unwrap().commit = pushed;
    fixture.commit("default", &[put("p", "1\n"), put("q", "3\n")]);
    fixture.update().unwrap();
    assert_eq!(fixture.git(&["show", ":p"]), "1\n");
    fixture.assert_git_clean();
}

#[test]
fn update_and_revert_replace_an_empty_index() {
    let mut fixture = Fixture::filled();
    std::fs::write(fixture.file(".git/index"), "").unwrap();
    // The second update reuses the tree that had the empty index.
    for text in ["second\n", "third\n"] {
        fixture.commit("default", &[put("n1/x", text)]);
        fixture.update().unwrap();
        assert_eq!(fixture.git(&["show", ":n1/x"]), text);
        fixture.assert_git_clean();
    }

    std::fs::write(fixture.file(".git/index"), "").unwrap();
    fixture.write("n1/x", "edited\n");
    assert_eq!(fixture.wc.revert(&[]).unwrap(), [path("n1/x")]);
    fixture.assert_git_clean();
}

#[test]
fn other_branches_are_refused() {
    let mut fixture = Fixture::filled();
    fixture.git(&["switch", "-q", "-c", "topic"]);
    fixture.commit("default", &[put("n1/x", "2\n")]);
    assert!(matches!(fixture.update(), Err(WorktreeError::NotOnMain { head, .. }) if head == "refs/heads/topic"));
    fixture.git(&["switch", "-q", "main"]);
    fixture.update().unwrap();
    fixture.assert_git_clean();
}

#[test]
fn git_add_before_exchange_is_detected() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("n1/x", "2\n")]);
    let staged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap();
    fixture.write("fresh", "f\n");
    fixture.git(&["add", "fresh"]);
    assert!(matches!(staged.exchange(), Err(WorktreeError::ChangedMeanwhile(_))));
    let staged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap();
    fixture.git(&["status"]);
    staged.exchange().unwrap().settle().unwrap();
    assert_eq!(fixture.git(&["status", "--porcelain"]), "A  fresh\n");
    // A lock that git holds, or has left behind.
    std::fs::write(fixture.file(".git/index.lock"), "").unwrap();
    fixture.commit("default", &[put("n1/x", "3\n")]);
    let options = StageOptions { git_lock_wait: std::time::Duration::ZERO, ..without_sync() };
    let err = fixture.update_with(&options).unwrap_err();
    assert!(matches!(err, WorktreeError::GitBusy { .. }) && err.hint().unwrap().contains("index.lock"));
    std::fs::remove_file(fixture.file(".git/index.lock")).unwrap();
    fixture.update().unwrap();
}

/// git itself never removes the lock of a process that was killed.
#[test]
fn lock_of_dead_git_is_moved_away() {
    let mut fixture = Fixture::filled();
    let options = StageOptions { git_lock_wait: std::time::Duration::ZERO, ..without_sync() };
    let lock = fixture.file(".git/index.lock");
    let write_old_lock = |content: &[u8]| {
        std::fs::write(&lock, content).unwrap();
        let hour_ago = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
        std::fs::File::options().write(true).open(&lock).unwrap().set_modified(hour_ago).unwrap();
    };
    // While a git process works in the tree, the lock stays however old it is. `git commit -a` does not keep
    // the file open while the editor runs.
    fixture.write("n1/x", "edited\n");
    let editor = fixture.file(".git/editor");
    std::fs::write(&editor, "#!/bin/sh\ntouch \"$0.open\"\nwhile test -e \"$0.open\"; do sleep 0.01; done\nexit 1\n")
        .unwrap();
    std::fs::set_permissions(&editor, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let open = fixture.file(".git/editor.open");
    let mut commit = std::process::Command::new("git")
        .arg("-C")
        .arg(fixture.file(""))
        .args(["-c", "user.name=T", "-c", "user.email=t@example.org", "commit", "-a"])
        .env("GIT_EDITOR", &editor)
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();
    while !open.exists() {
        assert!(commit.try_wait().unwrap().is_none(), "git commit ended before its editor started");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    let hour_ago = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
    std::fs::File::options().write(true).open(&lock).unwrap().set_modified(hour_ago).unwrap();
    fixture.commit("default", &[put("default/b.conf", "b2\n")]);
    let err = fixture.update_with(&options).unwrap_err();
    assert!(err.to_string().contains(&format!("process {} (git", commit.id())), "{err}");
    std::fs::remove_file(&open).unwrap();
    commit.wait().unwrap();

    // An empty lock is removed; one with content is kept as a file that git can read as an index.
    write_old_lock(b"");
    fixture.update_with(&options).unwrap();
    assert_eq!(fixture.read("default/b.conf"), "b2\n");
    let index = std::fs::read(fixture.file(".git/index")).unwrap();
    write_old_lock(&index);
    fixture.commit("default", &[put("default/b.conf", "b3\n")]);
    fixture.update_with(&options).unwrap();
    assert_eq!(fixture.read("default/b.conf"), "b3\n");
    let kept: Vec<_> = std::fs::read_dir(fixture.file(".git"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_string_lossy().contains("index.abandoned-"))
        .collect();
    assert_eq!(kept.len(), 1);
    assert!(!lock.exists() && std::fs::read(&kept[0]).unwrap() == index);
}

#[test]
fn git_clone_gc_and_merge_work() {
    let mut fixture = Fixture::filled();
    fixture.write("n1/x", "mine\n");
    fixture.git(&["commit", "-qam", "mine"]);
    fixture.git(&["gc", "--quiet", "--prune=now"]);
    fixture.commit("default", &[put("default/b.conf", "b2\n")]);
    fixture.update().unwrap();
    fixture.git(&["gc", "--quiet", "--prune=now"]);
    fixture.git(&["fsck", "--strict"]);
    let clone = fixture.temp.path().join("clone");
    git(fixture.temp.path(), &["clone", "-q", "conf", "clone"]);
    assert_eq!(std::fs::read_to_string(clone.join("n1/x")).unwrap(), "mine\n");
    // A conflict of `git merge` in one repository survives an update of the other.
    fixture.git(&["switch", "-q", "-c", "topic", "origin/main"]);
    fixture.write("n1/x", "other\n");
    fixture.git(&["commit", "-qam", "other"]);
    fixture.git(&["switch", "-q", "main"]);
    assert!(!git_command(fixture.root()).args(["merge", "-q", "topic"]).output().unwrap().status.success());
    let before = fixture.git(&["ls-files", "--stage"]);
    assert_eq!(fixture.git(&["status", "--porcelain"]), "UU n1/x\n");
    fixture.commit("global", &[put("g", "g\n")]);
    fixture.update().unwrap();
    assert_eq!(fixture.git(&["ls-files", "--stage"]), before);
    assert_eq!(fixture.read("global/g"), "g\n");
    fixture.write("n1/x", "resolved\n");
    fixture.git(&["add", "n1/x"]);
    fixture.git(&["commit", "-q", "-m", "merged"]);
    fixture.commit("default", &[put("default/b.conf", "b3\n")]);
    fixture.update().unwrap();
    assert_eq!((fixture.read("n1/x"), fixture.git(&["status", "--porcelain"])), ("resolved\n".into(), String::new()));
    fixture.git(&["fsck", "--strict"]);
}
