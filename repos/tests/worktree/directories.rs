//! An update leaves shells and open directories in the working copy.

use std::os::unix::fs::MetadataExt as _;

use repos::worktree::{ChangeKind, Scan, StageOptions};

use super::kinds;
use super::support::*;

#[test]
fn remaining_directories_and_files_keep_their_inodes() {
    for scan in [Scan::Full, Scan::Watched] {
        let mut fixture = Fixture::filled();
        fixture.wc.watch().unwrap();
        std::fs::create_dir(fixture.file("empty")).unwrap();
        let directories = ["", ".git", "default", "n1", "global", "empty"];
        let shells = directories.map(|dir| Shell::enter(&fixture.file(dir)));
        let inode = |fixture: &Fixture| fixture.file("default/a.conf").metadata().unwrap().ino();
        let unchanged = inode(&fixture);
        let mut only_file = "n1/x".to_owned();
        for round in 0..3 {
            fixture.wc.maintain(Scan::Watched).unwrap();
            let (text, next_file) = (format!("{round}\n"), format!("n1/{round}"));
            fixture.commit("default", &[put("default/b.conf", &text), delete(&only_file), put(&next_file, "n\n")]);
            fixture.commit("global", &[put("cluster.toml", &text)]);
            only_file = next_file;
            let settled = fixture.update_with(&StageOptions { scan, ..without_sync() }).unwrap();
            assert!(settled.is_empty() && !settled.directory_replaced, "{settled:?}");
            for (shell, dir) in shells.iter().zip(directories) {
                assert!(shell.is_in(&fixture.file(dir)), "{dir:?} in round {round}");
            }
            assert_eq!(std::fs::read_to_string(shells[2].file("b.conf")).unwrap(), text);
            assert_eq!(inode(&fixture), unchanged);
            fixture.assert_git_clean();
        }
    }
}

/// A reader by path sees one whole tree, and a shell never finds a file missing or half written.
#[test]
fn concurrent_readers_find_whole_files() {
    let mut fixture = Fixture::filled();
    let version = |round: usize| format!("{round:03}\n").repeat(1000);
    let update = |fixture: &mut Fixture, round: usize| {
        let text = version(round);
        fixture.commit("default", &[put("default/a.conf", &text), put("n1/x", &text)]);
        fixture.update().unwrap();
    };
    update(&mut fixture, 0);
    let root = fixture.root().to_owned();
    let shell = Shell::enter(&fixture.file("default"));
    let reader = fixture.wc.clone();
    std::thread::scope(|scope| {
        let updates = scope.spawn(|| {
            for round in 1..20 {
                update(&mut fixture, round);
            }
        });
        while !updates.is_finished() {
            // The first file is patched first, so a mixture would have an older second one.
            let first = std::fs::read_to_string(root.join("default/a.conf")).unwrap();
            let second = std::fs::read_to_string(root.join("n1/x")).unwrap();
            assert!(first[..3] <= second[..3], "{} beside {}", &first[..3], &second[..3]);
            let seen = std::fs::read_to_string(shell.file("a.conf")).unwrap();
            assert_eq!(seen, version(seen[..3].parse().unwrap()));
            assert!(reader.status().unwrap().is_clean(), "an update looks like a local edit");
        }
    });
}

/// The shell edits a file that the update changes too, and creates another one.
#[cfg(debug_assertions)]
#[test]
#[ignore = "release tier"]
fn edits_of_a_shell_survive_every_step() {
    for pass in 0.. {
        let mut fixture = Fixture::filled();
        fixture.commit("default", &[put("default/a.conf", "one\ntwo\nthree\nfour\nFIVE\n")]);
        let shell = Shell::enter(&fixture.file("default"));
        let edit = move || {
            let text = std::fs::read_to_string(shell.file("a.conf")).unwrap();
            std::fs::write(shell.file("a.conf"), text.replace("one", "ONE")).unwrap();
            std::fs::write(shell.file("notes"), "mine\n").unwrap();
        };
        let Some(point) = interfere(pass, edit, || drop(fixture.update().unwrap())) else {
            assert!(pass > 40, "only {pass} fault points were passed");
            return;
        };
        assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nFIVE\n", "{point}");
        let expected = [("default/a.conf", ChangeKind::Modified), ("default/notes", ChangeKind::Untracked)];
        assert_eq!(kinds(&fixture), expected.map(|(path, kind)| (path.to_owned(), kind)), "{point}");
        assert_eq!(fixture.wc.saved().unwrap(), [], "{point}");
    }
}

/// The first attempt fails, because a shell removes a directory into which the update writes.
#[cfg(debug_assertions)]
#[test]
fn failed_reinstating_is_repeated() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("n1/x", "2\n")]);
    let shell = Shell::enter(fixture.root());
    let exchanged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap().exchange().unwrap();
    let mut directory = Some(shell.file("n1"));
    let remove = move |point: &'static str| {
        if let Some(directory) = directory.take_if(|_| point == "stage.patched-first") {
            std::fs::remove_dir_all(directory).unwrap();
        }
    };
    let settled = repos::worktree::fault::with_hook(remove, || exchanged.settle().unwrap());
    assert!(!settled.directory_replaced && shell.is_in(fixture.root()));
    assert_eq!(fixture.read("n1/x"), "2\n");
    assert!(fixture.wc.is_settled().unwrap());
    fixture.assert_git_clean();
}

#[test]
fn replaced_files_are_swept_after_a_remount() {
    use std::io::Write as _;
    let mut fixture = Fixture::filled();
    let mut handle = std::fs::File::options().append(true).open(fixture.file("default/a.conf")).unwrap();
    fixture.commit("default", &[put("default/a.conf", "ONE\ntwo\nthree\nfour\nfive\n")]);
    fixture.update().unwrap();
    let moved = fixture.wc.clone().remount("east").unwrap();
    writeln!(handle, "six").unwrap();
    assert_eq!(moved.carry_late_edits().unwrap().carried, [path("default/a.conf")]);
    assert_eq!(fixture.read("default/a.conf"), "ONE\ntwo\nthree\nfour\nfive\nsix\n");
}

#[test]
fn update_stands_without_the_displaced_tree() {
    let mut fixture = Fixture::filled();
    fixture.commit("default", &[put("n1/x", "2\n")]);
    let exchanged = fixture.wc.stage(&fixture.targets(), &without_sync()).unwrap().exchange().unwrap();
    let state = fixture.wc.state_dir();
    std::fs::rename(state.join("spare"), fixture.temp.path().join("elsewhere")).unwrap();
    assert!(exchanged.settle().unwrap().directory_replaced);
    assert_eq!(fixture.read("n1/x"), "2\n");
    fixture.commit("default", &[put("n1/x", "3\n")]);
    assert!(!fixture.update().unwrap().directory_replaced);
    fixture.assert_git_clean();
}
