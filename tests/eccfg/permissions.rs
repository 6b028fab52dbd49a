//! Accounts, groups and the audit log, as an administrator manages them.

use std::fs::File;
use std::process::{Command, Stdio};

use lab::{eventually, ok};

use crate::eccfg::session::{Server, Session};

/// A command that reads this file as its standard input.
fn with_input(session: &Session<'_>, args: &[&str], file: &str) -> Command {
    let mut command = session.command(args);
    command.stdin(Stdio::from(File::open(session.dir().join(file)).expect("the file exists")));
    command
}

#[test]
fn accounts_groups_and_tokens_are_managed() {
    let server = Server::start();
    let mut session = Session::new(&server);
    std::fs::write(session.dir().join("password"), "correct horse\n").expect("a file");
    let groups: &[&[&str]] = &[
        &["group", "set", "web", "--role", "committer", "--path", "default:default/web/**"],
        &["group", "set", "web", "--role", "committer", "--path", "default/web"],
    ];
    for args in groups {
        session.run("", args);
    }
    let users: &[&[&str]] = &[
        &["user", "add", "alice", "--role", "reader", "--group", "web", "--password-stdin"],
        &["user", "add", "bob", "--role", "committer", "--control", "--password-stdin", "--json"],
        &["user", "add", "bob", "--role", "reader", "--password-stdin"],
        &["user", "add", "carol", "--role", "reader", "--group", "webb", "--password-stdin"],
        &["user", "add", "Carol", "--role", "reader", "--password-stdin"],
        &["user", "set", "bob", "--password-stdin", "--control=false", "--path", "default:default/db"],
    ];
    for args in users {
        let command = with_input(&session, args, "password");
        session.run_command("", args, command);
    }
    for args in [
        &["user", "list"][..],
        &["user", "list", "--json"],
        &["group", "list"],
        &["user", "set", "admin", "--role", "reader"],
        &["user", "set", "dave", "--role", "reader"],
        &["group", "remove", "web"],
        &["group", "remove", "web"],
        &["user", "remove", "alice", "admin"],
        &["group", "list", "--json"],
        &["audit", "list", "--action", "user"],
        &["audit", "list", "--action", "group", "--user", "nobody"],
    ] {
        session.run("", args);
    }
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn refused_commit_names_the_file() {
    let server = Server::start();
    let mut session = Session::new(&server);
    std::fs::write(session.dir().join("password"), "correct horse\n").expect("a file");
    let add = ["user", "add", "alice", "--role", "committer", "--path", "default:default/web", "--password-stdin"];
    ok(&mut with_input(&session, &add, "password"));
    session.checkout("a");
    let commit = |session: &mut Session<'_>, args: &[&str]| {
        let mut command = session.command(args);
        command.current_dir(session.dir().join("a"));
        command.env("ECCFG_USERNAME", "alice").env("ECCFG_PASSWORD_FILE", session.dir().join("password"));
        session.run_command("a", args, command)
    };
    session.edit("a/default/web/index", "1\n");
    assert!(commit(&mut session, &["commit", "--add-all", "-m", "own"]).status.success());
    session.edit("a/default/db/conf", "1\n");
    session.edit("a/default/duravip.toml", "[hook]\nacquired = [\"/bin/true\"]\n");
    assert_eq!(commit(&mut session, &["commit", "--add-all", "-m", "of others"]).status.code(), Some(1));
    let list = commit(&mut session, &["user", "list"]);
    assert!(String::from_utf8_lossy(&list.stderr).contains("alice may not manage other accounts"), "{list:?}");
    // The server records a refusal after it has answered.
    let tree = eventually("the refused commit is in the audit log", || {
        let tree = ok(&mut session.command(&["audit", "list", "--user", "alice", "--action", "commit"]));
        tree.contains("denied: alice may not change").then_some(tree)
    });
    assert!(tree.lines().count() == 3 && tree.contains("commit default r2") && tree.contains("127.0.0.1"), "{tree}");
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn exported_log_is_verified_without_a_server() {
    let server = Server::start();
    let session = Session::new(&server);
    let verify = |args: &[&str]| {
        let mut command = session.command(args);
        command.env_remove("ECCFG_SERVER").env_remove("ECCFG_CA");
        command.output().expect("eccfg runs")
    };
    ok(&mut session.command(&["token", "create", "one", "--role", "reader"]));
    let log = ok(&mut session.command(&["audit", "verify"]));
    assert!(log.starts_with("Entries 1 to ") && log.contains(" are intact\nHash of the last one: "), "{log}");
    ok(&mut session.command(&["audit", "export", "log.jsonl"]));
    let path = session.dir().join("log.jsonl");
    let text = std::fs::read_to_string(&path).expect("it was written");
    assert!(text.contains("\"action\":\"token.create\""), "{text}");
    let intact = verify(&["audit", "verify", "log.jsonl"]);
    assert!(intact.status.success(), "{intact:?}");
    let again = session.command(&["audit", "export", "log.jsonl"]).output().expect("eccfg runs");
    assert_eq!(again.status.code(), Some(1), "an export replaces no file");

    std::fs::write(&path, text.replace("token.create", "token.revoke")).expect("a file");
    let changed = verify(&["audit", "verify", "log.jsonl"]);
    let message = String::from_utf8_lossy(&changed.stderr);
    assert!(changed.status.code() == Some(1) && message.contains("log.jsonl was changed"), "{message}");
    let after = ok(&mut session.command(&["audit", "export", "--after", "1"]));
    assert!(after.starts_with("{\"after\":1,"), "{after}");
}

/// Root of a server machine needs no login for a lost password, and other machines cannot set it.
#[test]
fn lost_password_is_set_on_a_server_machine() {
    let server = Server::start();
    let session = Session::new(&server);
    std::fs::write(session.dir().join("password"), "a new password\n").expect("a file");
    let data = server.ca().parent().expect("the CA's file is in the data directory").to_owned();
    let reset = |identity: &std::path::Path| {
        let mut command = with_input(&session, &["password", "--reset", "admin", "--password-stdin"], "password");
        command.env_remove("ECCFG_PASSWORD_FILE").env_remove("ECCFG_USERNAME").env("ECCFG_IDENTITY", identity);
        command.output().expect("eccfg runs")
    };
    let token = ok(&mut session.command(&["node", "token"]));
    std::fs::write(session.dir().join("token"), token).expect("a file");
    let enroll = ["node", "enroll", "--node", "web1", "--token-file", "token", "--identity", "web1"];
    ok(&mut session.command(&enroll));
    let refused = reset(&session.dir().join("web1"));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("web1 may not set a lost password"), "{refused:?}");
    let done = reset(&data.join("identity"));
    assert!(done.status.success(), "{done:?}");
    assert!(!session.command(&["log"]).output().expect("eccfg runs").status.success(), "the old password is void");
    let mut command = session.command(&["log"]);
    ok(command.env("ECCFG_PASSWORD_FILE", session.dir().join("password")));
}

#[test]
fn login_is_kept_in_private_files() {
    use std::os::unix::fs::PermissionsExt as _;
    let server = Server::start();
    let session = Session::new(&server);
    let home = session.dir().join("home");
    let in_home = |args: &[&str]| {
        let mut command = session.command(args);
        command.env("HOME", &home).env_remove("XDG_CONFIG_HOME");
        command
    };
    ok(&mut in_home(&["login", "--ttl", "1h"]));
    let config = home.join(".config/eccluster");
    for name in ["token", "eccfg.toml"] {
        let mode = std::fs::metadata(config.join(name)).expect("it was written").permissions().mode() & 0o777;
        assert_eq!(mode, 0o600, "{name}");
    }
    let without_login = |args: &[&str]| {
        let mut command = in_home(args);
        for name in ["ECCFG_SERVER", "ECCFG_CA", "ECCFG_USERNAME", "ECCFG_PASSWORD_FILE"] {
            command.env_remove(name);
        }
        command
    };
    let listed = ok(&mut without_login(&["token", "list"]));
    assert!(listed.contains("eccfg on "), "{listed}");
    ok(&mut in_home(&["login"]));
    ok(&mut without_login(&["token", "list"]));
    std::fs::write(config.join("eccfg.toml"), "username = \"admin\"\npassword = \"x\"\n").expect("a file");
    let other = in_home(&["login"]).output().expect("eccfg runs");
    assert!(String::from_utf8_lossy(&other.stderr).contains("has another login"), "{other:?}");
}

#[test]
fn laptop_without_working_copy_uses_its_login() {
    let server = Server::start();
    let session = Session::new(&server);
    let password = |name: &str| {
        std::fs::write(session.dir().join(name), format!("the {name} password\n")).expect("a file");
        std::fs::File::open(session.dir().join(name)).expect("it was written")
    };
    let on_laptop = |args: &[&str]| {
        let mut command = session.command(args);
        command.env("HOME", session.dir().join("home")).env_remove("XDG_CONFIG_HOME");
        command.env_remove("ECCFG_USERNAME").env_remove("ECCFG_PASSWORD_FILE");
        command
    };
    ok(session.command(&["user", "add", "al", "--role", "committer", "--password-stdin"]).stdin(password("old")));
    ok(&mut on_laptop(&["login", "--username", "al", "--password-file", "old"]));
    ok(&mut on_laptop(&["put", "old", "default/motd", "-m", "Greet"]));
    assert!(ok(&mut on_laptop(&["log", "default/motd"])).contains("Greet"));
    ok(on_laptop(&["password", "--password-file", "old", "--password-stdin"]).stdin(password("new")));
    ok(&mut on_laptop(&["login", "--username", "al", "--password-file", "new"]));
}
