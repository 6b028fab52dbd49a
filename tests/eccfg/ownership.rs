//! Owner and permissions of the files in a working copy.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use lab::Need::Root;
use lab::{Agent, eventually, needs, ok};

use crate::eccfg::session::{Server, Session};

/// User, group and permissions of a file.
fn ownership(path: &Path) -> (u32, u32, u32) {
    let metadata = std::fs::symlink_metadata(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777)
}

#[test]
fn bootstrap_sets_the_umask() {
    insta::assert_snapshot!("bootstrap_sets_owner_and_umask", bootstrap(false));
}

#[test]
#[ignore = "release tier"]
fn bootstrap_sets_owner_and_umask() {
    needs(&[Root]);
    insta::assert_snapshot!(bootstrap(true));
}

/// Returns the transcript. Only root may change the owner.
fn bootstrap(changes_owner: bool) -> String {
    let server = Server::start();
    let mut session = Session::new(&server);
    for (option, value) in [("--umask", "700"), ("--umask", "rw"), ("--owner", ":"), ("--owner", "no-such-user")] {
        session.run("", &["bootstrap", "--clustername", "default", "--wc", "a", option, value]);
    }
    let mut args = vec!["bootstrap", "--clustername", "default", "--wc", "a", "--umask", "027"];
    if changes_owner {
        args.extend(["--owner", "65534:65534"]);
    }
    ok(&mut session.command(&args));
    let (uid, gid, _) = if changes_owner { (65534, 65534, 0) } else { ownership(session.dir()) };
    let a = session.dir().join("a");
    let check = |file: &str, mode: u32| assert_eq!(ownership(&a.join(file)), (uid, gid, mode), "{file}");
    check("README.md", 0o640);
    check("default", 0o750);
    check("global/README.md", 0o640);

    // Updates do the same for new files and directories. Executable files stay executable.
    session.checkout("b");
    for closed in ["b", ".b.eccfg"] {
        assert_eq!(ownership(&session.dir().join(closed)).2 & 0o027, 0, "{closed} is closed by default");
    }
    std::fs::create_dir(session.dir().join("b/default/new")).expect("a directory");
    std::fs::write(session.dir().join("b/default/new/hook"), "#!/bin/sh\n").expect("a file");
    std::fs::set_permissions(session.dir().join("b/default/new/hook"), Permissions::from_mode(0o755)).expect("a mode");
    ok(&mut session.command(&["commit", "--wc", "b", "--add-all", "-m", "a hook"]));
    ok(&mut session.command(&["pull", "--wc", "a"]));
    check("default/new", 0o750);
    check("default/new/hook", 0o750);
    session.transcript()
}

#[test]
fn agent_uses_umask_of_boot_toml() {
    start_agent(false);
}

#[test]
#[ignore = "release tier"]
fn agent_uses_owner_and_umask_of_boot_toml() {
    needs(&[Root]);
    start_agent(true);
}

fn start_agent(changes_owner: bool) {
    let server = lab::Server::start();
    let mut agent = Agent::new(&server, "");
    let boot = agent.config.join("boot.toml");
    std::fs::write(&boot, "owner = \"no-such-user\"\n").expect("a file");
    agent.spawn();
    assert!(!agent.wait().success());
    assert!(agent.log().contains("boot.toml: owner: there is no user \"no-such-user\""), "{}", agent.log());

    let (text, uid, gid) = if changes_owner {
        ("umask = \"077\"\nowner = \"65534:65534\"\n", 65534, 65534)
    } else {
        let (uid, gid, _) = ownership(server.dir.path());
        ("umask = \"077\"\n", uid, gid)
    };
    std::fs::write(&boot, text).expect("a file");
    agent.spawn();
    let file = agent.wc.join("default/README.md");
    eventually("the working copy has files", || file.exists().then_some(()));
    assert_eq!(ownership(&file), (uid, gid, 0o600));
}
