use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use tar::EntryType::{Char, Directory, Fifo, GNULongLink, GNULongName, Link, Symlink, XGlobalHeader};

use super::*;

#[tokio::test]
async fn archives_of_gnu_tar_are_unpacked() {
    let source = TempDir::new().unwrap();
    let long = format!("lib/{}é", "n".repeat(150));
    let content = "line\n".repeat(200_000);
    fs::create_dir_all(source.path().join("app-1/lib")).unwrap();
    fs::write(source.path().join("app-1").join(&long), &content).unwrap();
    let tar = |options: &[&str]| {
        let made = Command::new("tar").current_dir(source.path()).arg("-c").args(options).arg("./app-1").output();
        made.unwrap().stdout
    };
    let plain = tar(&["--format=pax"]);
    for archive in [tar(&["-z"]), tar(&["-J"]), zstd::encode_all(&plain[..], 1).unwrap(), plain] {
        let node = Node::new();
        let stripped = node.unpack(&archive, true).await.unwrap();
        let whole = node.unpack(&archive, false).await.unwrap();
        assert!(read(target(&stripped).join(&long)) == content);
        assert!(read(target(&whole).join("app-1").join(&long)) == content);
        assert_eq!(state(&stripped), State::Intact);
    }
}

#[tokio::test]
async fn members_lose_owner_and_dangerous_modes() {
    let node = Node::new();
    let entries = [
        (XGlobalHeader, "pax_global_header", "13 comment=a\n"),
        file("._top", "attributes"),
        (Directory, "top/bin", ""),
        file("top/bin/a", "first"),
        file("top/bin/a", "second"),
        (Link, "top/hard", "top/bin/a"),
        (Symlink, "top/lib/soft", "../bin/a"),
    ];
    let download = node.unpack(&archive(&entries), true).await.unwrap();
    let release = target(&download);
    for name in ["", "bin", "bin/a", "lib"] {
        let metadata = release.join(name).metadata().unwrap();
        assert_eq!((metadata.mode() & 0o7777, metadata.uid()), (0o755, nix::unistd::geteuid().as_raw()), "{name}");
    }
    assert_eq!(release.join("bin/a").metadata().unwrap().mtime(), 1_000_000);
    assert_eq!([read(release.join("hard")), read(release.join("lib/soft"))], ["second", "second"]);
    assert_eq!(state(&download), State::Intact);
}

#[tokio::test]
async fn unsafe_members_are_refused() {
    let node = Node::new();
    let escaped = node.path("escaped");
    let outside = node.dir.path().to_str().unwrap();
    let long_name = "n".repeat(5 << 20);
    for (entries, expected) in [
        (vec![file("../../../escaped", "")], "leads outside"),
        (vec![file(escaped.to_str().unwrap(), "")], "leads outside"),
        (vec![(Symlink, "a", outside)], "\"a\" leads outside"),
        (vec![(Symlink, "d/a", "../..")], "\"d/a\" leads outside"),
        (vec![(Symlink, "a", "b/.."), (Symlink, "b", ".")], "\"a\" leads outside"),
        (vec![(Symlink, "a", outside), file("a/escaped", "")], "of another type"),
        (vec![(Symlink, "a", outside), (Directory, "a", "")], "of another type"),
        (vec![(Link, "a", "../../lock")], "leads outside"),
        (vec![(Symlink, "a", "b"), (Link, "c", "a")], "hard link to no earlier file"),
        (vec![(Char, "a", "")], "is no file, directory or link"),
        (vec![(Fifo, "a", "")], "is no file, directory or link"),
        (vec![file("a", ""), (GNULongName, "b", &long_name), file("b", "")], "header of a member is too long"),
        (vec![], "has no files"),
    ] {
        let error = node.unpack(&archive(&entries), false).await.unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
        assert!(!escaped.exists());
    }
}

#[tokio::test]
async fn strip_top_needs_one_directory() {
    for entries in [vec![file("a/a", ""), file("b/b", "")], vec![file("a", "")]] {
        let error = Node::new().unpack(&archive(&entries), true).await.unwrap_err();
        assert!(error.contains("strip_top needs all members in one directory"), "{error}");
    }
}

#[tokio::test]
async fn other_and_truncated_files_are_refused() {
    let node = Node::new();
    for (start, expected) in [("PK\x03\x04", "a zip file"), ("\n<html>", "an HTML page"), ("ELF", "no tar archive")] {
        let error = node.unpack(start.repeat(500).as_bytes(), false).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let error = node.unpack(&archive(&[file("a", "content")])[..515], false).await.unwrap_err();
    assert!(error.contains("the archive is damaged"), "{error}");
}

#[tokio::test]
async fn limits_count_what_is_unpacked() {
    let mut node = Node::new();
    node.settings.limits.size = HumanSize::from_kib(100);
    node.settings.limits.members = 2;
    let half = "0".repeat(60 << 10);
    let large = archive(&[file("a", &half), file("b", &half)]);
    for archive in [zstd::encode_all(&large[..], 1).unwrap(), large] {
        let error = node.unpack(&archive, false).await.unwrap_err();
        assert!(error.contains("more than 100KiB, the download_size"), "{error}");
    }
    let error = node.unpack(&archive(&[file("a/b/c", "")]), false).await.unwrap_err();
    assert!(error.contains("more than 2 members"), "{error}");
    let long_target = "a/".repeat(500);
    let error = node.unpack(&archive(&[(GNULongLink, "a", &long_target), (Symlink, "a", "a")]), false).await;
    assert!(error.unwrap_err().contains("names are too long"));
    node.unpack(&archive(&[file("a/b", &half)]), false).await.unwrap();
}
