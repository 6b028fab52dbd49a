use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::super::inspect::{Touched, compare};
use super::*;

async fn release(node: &Node, version: &str) -> Download {
    let entries = [file("bin/a", version), file("b", "b"), file("c", "c"), file("d", "d")];
    node.unpack(&archive(&entries), false).await.unwrap()
}

#[tokio::test]
async fn missing_changed_and_foreign_files_are_found() {
    let node = Node::new();
    let download = release(&node, "1").await;
    let root = target(&download);
    let mut touched = Touched::default();
    // The same content is no change.
    fs::write(root.join("d"), "d").unwrap();
    assert!(compare(&download, &mut touched).unwrap().unwrap().is_empty());

    fs::write(root.join("upload"), "").unwrap();
    assert_eq!(state(&download), State::Intact);
    fs::write(root.join("bin/a"), "2").unwrap();
    fs::remove_file(root.join("b")).unwrap();
    fs::set_permissions(root.join("c"), Permissions::from_mode(0o644)).unwrap();
    let found = compare(&download, &mut touched).unwrap().unwrap();
    let expected = "TO/b is missing; TO/bin/a and 1 more are changed; TO/upload is not from the download";
    assert_eq!(found.to_string(), expected.replace("TO", &download.to));
    assert_eq!(Inspector::default().differences(&download), found);
    assert_eq!(state(&download), State::Damaged);

    fs::remove_dir_all(root).unwrap();
    assert_eq!(Inspector::default().differences(&download).missing, [node.path("app")]);
}

#[tokio::test]
async fn running_release_and_two_before_are_kept() {
    let node = Node::new();
    let mut releases = Vec::new();
    for version in ["1", "2", "3", "4"] {
        releases.push(release(&node, version).await);
        prune(releases.last().unwrap(), &[]).unwrap();
    }
    let present = |releases: &[Download]| Vec::from_iter(releases.iter().map(|one| target(one).exists()));
    assert_eq!(present(&releases), [false, true, true, true]);

    // A release that never ran displaces none.
    releases.push(release(&node, "broken").await);
    prune(&releases[3], &releases[4..]).unwrap();
    assert_eq!(present(&releases), [false, true, true, true, true]);
    prune(&releases[3], &[]).unwrap();
    assert_eq!(present(&releases), [false, true, true, true, false]);

    prune(&releases[1], &[]).unwrap();
    releases.push(release(&node, "5").await);
    prune(&releases[5], &[]).unwrap();
    assert_eq!(present(&releases), [false, true, false, true, false, true]);
    assert!(!node.path(".app.releases/kept-1").exists());
}

#[tokio::test]
async fn linked_release_and_other_files_are_kept() {
    let node = Node::new();
    let linked = release(&node, "1").await;
    symlink(target(&linked), &linked.to).unwrap();
    fs::write(node.path(".app.releases/notes.json"), "{}").unwrap();
    prune(&release(&node, "2").await, &[]).unwrap();
    assert_eq!(read(node.path(".app.releases/notes.json")), "{}");
    assert_eq!(read(node.path("app/bin/a")), "1");
}

#[tokio::test]
async fn second_download_repairs_and_saves_other_files() {
    let node = Node::new();
    let root = target(&release(&node, "1").await);
    fs::write(root.join("b"), "edited").unwrap();
    fs::write(root.join("upload"), "data").unwrap();
    fs::rename(root.join("bin"), node.path("outside")).unwrap();
    symlink(node.path("outside"), root.join("bin")).unwrap();

    let download = release(&node, "1").await;
    assert!(Inspector::default().differences(&download).is_empty());
    let kept = node.path(".app.releases/kept-1");
    assert_eq!(
        [read(kept.join("b")), read(kept.join("upload")), read(node.path("outside/a"))],
        ["edited", "data", "1"]
    );
    assert!(!kept.join("c").exists());
}

#[tokio::test]
async fn remains_of_a_crash_are_removed() {
    let node = Node::new();
    let download = release(&node, "1").await;
    let half = node.path(".app.releases/partial/release/half");
    fs::create_dir_all(&half).unwrap();
    assert!(!target(&release(&node, "2").await).join("half").exists());
    fs::create_dir_all(&half).unwrap();
    prune(&download, &[]).unwrap();
    assert!(!node.path(".app.releases/partial").exists());
}

#[tokio::test]
async fn directory_that_others_may_write_is_refused() {
    let node = Node::new();
    let download = release(&node, "1").await;
    fs::set_permissions(node.path(".app.releases"), Permissions::from_mode(0o777)).unwrap();
    assert_eq!(state(&download), State::Absent);
    let error = node.fetch(&node.declare(&Host::serving(b"a").url, b"a")).await.unwrap_err();
    assert!(Chain(&error).to_string().contains("may write to it"), "{error:?}");
}

#[tokio::test]
async fn link_above_to_is_not_followed() {
    let node = Node::new();
    let other = release(&node, "1").await;
    symlink(node.dir.path(), node.path("link")).unwrap();
    let mut download = node.declare(&Host::serving(b"a").url, b"a");
    download.to = node.path("link/app").to_str().unwrap().to_owned();
    let error = node.fetch(&download).await.unwrap_err();
    assert!(Chain(&error).to_string().contains("link is a link"), "{error:?}");
    assert!(prune(&download, &[]).is_err());
    assert_eq!(state(&other), State::Intact);
}
