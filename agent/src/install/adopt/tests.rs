#![allow(clippy::unwrap_used)]
use std::os::unix::fs::{PermissionsExt as _, symlink};

use config_documents::MemoryFiles;
use config_documents::schema::agent::Install;
use config_documents::schema::values::FileMode;

use super::*;
use crate::install::OwnKeys;
use crate::install::tests::wanted_files;

/// Debian's `sites-enabled` has absolute ones, which the gate refuses.
#[test]
fn links_inside_the_directory_become_relative() {
    for (link, name, expected) in [
        ("/etc/nginx/sites-available/default", "sites-enabled/default", "../sites-available/default"),
        ("/etc/nginx/a", "b", "a"),
        ("../a", "b/c", "../a"),
        ("/etc/nginx2/a", "b", "/etc/nginx2/a"),
        ("/dev/null", "b", "/dev/null"),
    ] {
        assert_eq!(relative(link, name, "/etc/nginx"), expected);
    }
}

#[test]
fn only_given_files_of_shared_directories_are_found() {
    for (directory, expected) in [("/etc", true), ("/etc/sysconfig", true), ("/etc/nginx", false)] {
        assert_eq!(is_shared(directory), expected, "{directory}");
    }
    let dir = tempfile::tempdir().unwrap();
    let to = dir.path().canonicalize().unwrap().to_str().unwrap().to_owned();
    std::fs::set_permissions(&to, std::fs::Permissions::from_mode(0o755)).unwrap();
    for name in ["app.conf", "fstab"] {
        std::fs::write(format!("{to}/{name}"), "by hand").unwrap();
        std::fs::set_permissions(format!("{to}/{name}"), std::fs::Permissions::from_mode(0o644)).unwrap();
    }
    let install = Install {
        from: "app".into(),
        to: to.clone(),
        files: None,
        owner: None,
        mode: FileMode(0o644),
        whole: false,
        local: Vec::new(),
    };
    let target = InstallEntry { service: "app".into(), install, own: OwnKeys::default() };
    let files = MemoryFiles::from_texts([("default/app/app.conf", "old")]);
    let wanted = wanted_files(&files, std::slice::from_ref(&target)).unwrap();
    let selection = &after_edits(&wanted, &[&format!("{to}/app.conf")]);
    let mut search = Search { entry: &target, wanted: &wanted, selection, is_shared: true, found: Found::default() };
    search.walk(&to, true).unwrap();
    let found: Vec<&str> = search.found.files.iter().map(|file| file.layer.as_str()).collect();
    assert_eq!(found, ["default/app/app.conf"]);
}

#[test]
fn deleted_files_of_other_directories_stay() {
    let target = |to: &str| {
        let install = Install {
            from: "app".into(),
            to: to.into(),
            files: None,
            owner: None,
            mode: FileMode(0o644),
            whole: false,
            local: Vec::new(),
        };
        InstallEntry { service: "app".into(), install, own: OwnKeys::default() }
    };
    let targets = [target("/nonexistent/a"), target("/nonexistent/b")];
    let files = MemoryFiles::from_texts([("default/app/conf", "old")]);
    let wanted = wanted_files(&files, &targets).unwrap();
    let edited = after_edits(&wanted, &["/nonexistent/a/conf", "/nonexistent/b/conf"]);
    let expected = DeletedFile { path: "/nonexistent/a/conf".into(), layer: "default/app/conf".into() };
    assert_eq!(deleted(&edited, &targets[..1], &wanted), [expected]);
}

#[test]
fn only_public_differences_are_found() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    std::fs::set_permissions(&root, std::fs::Permissions::from_mode(0o755)).unwrap();
    let write = |name: &str, text: &str, mode: u32| {
        std::fs::write(root.join(name), text).unwrap();
        std::fs::set_permissions(root.join(name), std::fs::Permissions::from_mode(mode)).unwrap();
    };
    std::fs::create_dir(root.join("ssl")).unwrap();
    std::fs::create_dir(root.join("hidden")).unwrap();
    write("same", "same", 0o644);
    write("edited", "by hand", 0o640);
    write("edited.dpkg-dist", "new", 0o644);
    write(".edited.swp", "", 0o644);
    write("packaged", "default of the package", 0o644);
    write("older", "an older version", 0o644);
    write("new.sh", "#!/bin/sh", 0o755);
    write("rendered", "by hand", 0o644);
    write("passwords", "secret", 0o640);
    write("ssl/key.pem", "x\n-----BEGIN EC PRIVATE KEY-----\nx", 0o600);
    write("hidden/file", "x", 0o644);
    std::fs::set_permissions(root.join("hidden"), std::fs::Permissions::from_mode(0o700)).unwrap();
    symlink(root.join("same"), root.join("ssl/inside")).unwrap();
    symlink("/etc/passwd", root.join("outside")).unwrap();

    let to = root.to_str().unwrap().to_owned();
    let install = Install {
        from: "app".into(),
        to: to.clone(),
        files: None,
        owner: None,
        mode: FileMode(0o640),
        whole: false,
        local: Vec::new(),
    };
    let target = InstallEntry { service: "app".into(), install, own: OwnKeys::default() };
    let files = MemoryFiles::from_texts([
        ("default/app/same", "same"),
        ("n1/app/edited", "old"),
        ("default/app/packaged", "ours"),
        ("default/app/older", "newer"),
        ("default/app/rendered.j2", "{{ node.name }}"),
    ]);
    let wanted = wanted_files(&files, std::slice::from_ref(&target)).unwrap();
    let mut selection = after_edits(&wanted, &[&format!("{to}/edited"), &format!("{to}/rendered")]);
    selection.known.as_mut().unwrap().installed.remove(format!("{to}/packaged").as_str());
    let found = find(&target, &wanted, &selection).unwrap().unwrap();
    let adopted: Vec<&str> = found.files.iter().map(|file| file.layer.as_str()).collect();
    assert_eq!(adopted, ["n1/app/edited", "default/app/new.sh", "default/app/ssl/inside"]);
    assert!(matches!(&found.files[1].content, Content::File { executable: true, .. }));
    assert_eq!(found.files[2].content, Content::Link(b"../same".to_vec()));
    let left_out: Vec<String> =
        found.left_out.iter().map(|(path, why)| format!("{}: {why}", &path[to.len() + 1..])).collect();
    assert_eq!(
        left_out,
        [
            ".edited.swp: an editor or a package manager has left it behind".to_owned(),
            "edited.dpkg-dist: an editor or a package manager has left it behind".to_owned(),
            "hidden/file: not every user may read it; name it to commit it for all users of all nodes".to_owned(),
            format!("outside: the link to /etc/passwd leads out of {to}"),
            "packaged: the repository's version was never installed here; name it to commit this one".to_owned(),
            "passwords: not every user may read it; name it to commit it for all users of all nodes".to_owned(),
            "rendered: default/app/rendered.j2 is a template; change it there".to_owned(),
            "ssl/key.pem: it has a private key; store it with `eccfg secret set`".to_owned(),
        ]
    );
    selection.named = ["packaged", "passwords", "ssl/key.pem"].map(|name| format!("{to}/{name}")).into();
    selection.layer = "n1".into();
    let found = find(&target, &wanted, &selection).unwrap().unwrap();
    let adopted: Vec<&str> = found.files.iter().map(|file| file.layer.as_str()).collect();
    assert_eq!((adopted, found.left_out.len()), (vec!["n1/app/packaged", "n1/app/passwords"], 1));
}

/// The agent has installed all wanted files, and some were edited since.
fn after_edits(wanted: &BTreeMap<MachinePath, WantedFile>, edited: &[&str]) -> Selection {
    let edited = edited.iter().map(|path| (MachinePath::new(*path), wanted[*path].state.clone())).collect();
    let known = Known { installed: wanted.keys().cloned().collect(), edited, ..Known::default() };
    Selection { known: Some(known), layer: "default".into(), ..Selection::default() }
}
