//! Changing the configuration: checkouts, commits, pulls and conflicts.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use lab::ok;

use crate::eccfg::session::{Server, Session};

const SITE: &str = "server {\n    listen 80;\n    server_name one;\n    root /srv/one;\n    index index.html;\n    access_log off;\n}\n";

/// A session with the working copies `a` and `b`, and the site in `default/nginx/site.conf`.
fn two_working_copies(server: &Server) -> Session<'_> {
    let mut session = Session::new(server);
    session.checkout("a");
    std::fs::create_dir_all(session.dir().join("a/default/nginx")).expect("a directory");
    std::fs::write(session.dir().join("a/default/nginx/site.conf"), SITE).expect("a file");
    ok(&mut session.command(&["commit", "--wc", "a", "--add-all", "-m", "the site"]));
    session.checkout("b");
    session.comment("a and b are working copies at the same revision");
    session
}

#[test]
fn bootstrap_creates_a_working_copy() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.run("", &["bootstrap", "--clustername", "default", "--wc", "conf"]);
    session.run("", &["bootstrap", "--clustername", "default", "--wc", "conf"]);
    session.run("", &["bootstrap", "--clustername", "nosuch", "--wc", "other"]);
    assert!(!session.dir().join("other").exists(), "an unknown subcluster must leave no directory behind");
    session.edit("full/file", "in the way");
    session.run("", &["bootstrap", "--clustername", "default", "--wc", "full"]);
    session.run("conf/default", &["status"]);
    session.run("conf/global", &["log"]);
    session.comment("without options: server and CA come from the working copy");
    let mut command = session.command(&["pull"]);
    command.current_dir(session.dir().join("conf")).env_remove("ECCFG_SERVER").env_remove("ECCFG_CA");
    session.run_command("conf", &["pull"], command);
    let host = format!("127.0.0.1:{}", server.port);
    let args = ["bootstrap", "--singlenode", &host, "--wc", "single"];
    let mut command = session.command(&args);
    command.env_remove("ECCFG_SERVER");
    session.run_command("", &["bootstrap", "--singlenode", "127.0.0.1:[PORT]", "--wc", "single"], command);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn edits_of_both_repositories_are_one_commit() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    session.run("a", &["commit", "-m", "nothing"]);
    session.edit("a/default/nginx/site.conf", &SITE.replace("one;", "two;"));
    session.edit("a/global/motd", "hello\n");
    session.edit("a/default/new.conf", "new\n");
    session.run("a/default/nginx", &["status"]);
    session.run("a/default/nginx", &["diff"]);
    session.run("a/default/nginx", &["diff", "../../global"]);
    session.run("a/default/nginx", &["commit", "-m", "half of the change"]);
    session.run("a", &["commit", "--add-all", "-m", "both repositories\n\nwith a reason"]);
    session.run("a", &["commit", "--add-all", "--delete-all", "-m", "again"]);
    session.run("a", &["status"]);
    session.run("b", &["status"]);
    session.run("b/default/nginx", &["pull"]);
    session.run("b", &["pull"]);
    session.run("b", &["--json", "pull"]);
    assert_eq!(session.read("b/global/motd"), "hello\n");
    assert_eq!(session.read("b/default/new.conf"), "new\n");
    session.comment("a missing file is deleted only on request");
    session.remove("b/default/new.conf");
    session.run("b", &["status"]);
    session.run("b", &["commit", "-m", "missing"]);
    session.run("b", &["commit", "--delete-all", "-m", "missing"]);
    session.run("a", &["pull"]);
    assert!(!session.dir().join("a/default/new.conf").exists());
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn revert_restores_deleted_and_edited_files() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    session.edit("a/default/nginx/extra/x.conf", "x\n");
    session.edit("a/default/nginx/extra/y.conf", "y\n");
    session.run("a", &["commit", "--add-all", "-m", "extra"]);
    session.run("a/default", &["delete", "nginx/extra"]);
    session.run("a", &["status"]);
    session.run("a", &["revert", "default/nginx/extra/x.conf"]);
    assert_eq!(session.read("a/default/nginx/extra/x.conf"), "x\n");
    session.run("a", &["commit", "-m", "delete only y"]);
    session.edit("a/default/nginx/site.conf", "broken\n");
    session.run("a", &["delete", "default/nginx/site.conf"]);
    session.run("a", &["revert", "default"]);
    assert_eq!(session.read("a/default/nginx/site.conf"), SITE);
    session.run("a", &["revert", "default"]);
    session.run("a", &["delete", "default/nosuch"]);
    session.run("a", &["revert", "../b"]);
    session.run("a", &["delete", "."]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn pull_repairs_a_copy_that_lost_its_commit() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    let packs = session.dir().join(".a.eccfg/objects/default.git/objects/pack");
    let list = || -> Vec<_> { std::fs::read_dir(&packs).unwrap().map(|entry| entry.unwrap().path()).collect() };
    let known = list();
    session.edit("a/default/nginx/site.conf", "committed\n");
    session.run("a", &["commit", "-m", "change"]);
    session.edit("a/default/nginx/site.conf", "edited\n");
    // As a power loss leaves a file that was not synced.
    for index in list().iter().filter(|file| !known.contains(file) && file.extension() == Some("idx".as_ref())) {
        std::fs::remove_file(index).unwrap();
        std::fs::write(index, "").unwrap();
    }

    session.run("a", &["diff"]);
    assert!(session.transcript().contains("hint: run `eccfg pull`"), "{}", session.transcript());
    session.run("a", &["pull"]);
    session.run("a", &["diff"]);
    assert!(session.transcript().contains("-committed\n+edited\n"), "{}", session.transcript());
}

/// The next pull finds the commit, and moves the base to it.
#[test]
#[ignore = "release tier"]
fn refused_pull_syncs_what_it_has_fetched() {
    lab::needs(&[lab::Need::Tool("strace")]);
    let server = Server::start();
    let mut session = two_working_copies(&server);
    session.edit("a/default/nginx/site.conf", "theirs\n");
    session.run("a", &["commit", "-m", "change"]);
    session.edit("b/default/nginx/site.conf", "mine\n");

    let pull = session.command(&["pull", "--wc", "b"]);
    let mut traced = std::process::Command::new("strace");
    traced.args(["-f", "-y", "-e", "trace=fsync"]).arg(pull.get_program()).args(pull.get_args());
    traced.envs(pull.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = traced.current_dir(session.dir()).output().unwrap();

    let trace = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "the edits overlap: {trace}");
    assert!(trace.contains(".pack>") && trace.contains(".idx>"), "{trace}");
}

/// All commands that take paths accept the root, `.` or `..`, but `delete` refuses it.
#[test]
fn root_directory_selects_all_files() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit("a/README.md", "edited");
    session.edit("a/global/README.md", "edited too");
    session.edit("a/default/untracked", "stays");
    session.run("a", &["delete", "."]);
    session.run("a/default", &["revert", ".."]);
    session.run("a", &["revert", "."]);
    session.run("a", &["resolve", "."]);
    session.run("a", &["status"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn changes_of_different_lines_are_merged() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    session.edit("a/default/nginx/site.conf", &SITE.replace("listen 80", "listen 8080"));
    session.run("a", &["commit", "-m", "port"]);
    session.edit("b/default/nginx/site.conf", &SITE.replace("access_log off", "access_log on"));
    session.run("b", &["commit", "-m", "log"]);
    assert!(session.read("b/default/nginx/site.conf").contains("8080"), "the working copy has both changes");
    session.edit(
        "a/default/nginx/site.conf",
        &SITE.replace("listen 80", "listen 8080").replace("root /srv/one", "root /srv/1"),
    );
    session.run("a", &["pull"]);
    let site = session.read("a/default/nginx/site.conf");
    assert!(site.contains("access_log on") && site.contains("/srv/1"), "the local edit is merged: {site}");
    session.run("a", &["diff"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn overlapping_changes_are_refused_until_resolved() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    session.edit("a/default/nginx/site.conf", &SITE.replace("listen 80", "listen 81"));
    session.run("a", &["commit", "-m", "81"]);
    session.edit("b/default/nginx/site.conf", &SITE.replace("listen 80", "listen 82"));
    session.run("b", &["commit", "-m", "82"]);
    session.run("b", &["pull"]);
    assert!(session.read("b/default/nginx/site.conf").contains("listen 82"), "nothing was changed");
    session.run("b", &["pull", "--manual"]);
    assert!(session.read("b/default/nginx/site.conf").contains("<<<<<<<"));
    session.run("b", &["status"]);
    session.run("b", &["commit", "-m", "with markers"]);
    session.run("b", &["pull"]);
    session.run("b", &["resolve", "."]);
    session.run("b", &["resolve", "--revert", "--force", "."]);
    session.edit("b/default/nginx/site.conf", &SITE.replace("listen 80", "listen 83"));
    session.run("b", &["resolve", "default/nginx/site.conf"]);
    session.run("b", &["resolve", "default/nginx/site.conf"]);
    session.run("b", &["commit", "-m", "83"]);

    session.comment("a takes the upstream version");
    session.edit("a/default/nginx/site.conf", &SITE.replace("listen 80", "listen 84"));
    session.run("a", &["pull", "--theirs"]);
    assert!(session.read("a/default/nginx/site.conf").contains("listen 83"));

    session.comment("b commits, a keeps the local version");
    session.edit("b/default/nginx/site.conf", &SITE.replace("listen 80", "listen 85"));
    session.run("b", &["commit", "-m", "85"]);
    session.edit("a/default/nginx/site.conf", &SITE.replace("listen 80", "listen 86"));
    session.run("a", &["pull", "--mine"]);
    session.run("a", &["commit", "-m", "86"]);

    session.comment("b takes the upstream version after --manual");
    session.edit("b/default/nginx/site.conf", &SITE.replace("listen 80", "listen 87"));
    session.run("b", &["pull", "--manual"]);
    session.run("b", &["resolve", "--revert", "."]);
    assert!(session.read("b/default/nginx/site.conf").contains("listen 86"));
    session.run("b", &["status"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn gate_errors_name_file_and_line() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    session.edit("a/default/duravip.toml", "mature = \"5s\"\nmatur = \"6s\"\n");
    session.edit("a/global/motd.json", "{\"a\": }\n");
    session.run("a", &["validate"]);
    session.run("a", &["--json", "validate"]);
    session.run("a", &["commit", "--add-all", "-m", "invalid"]);
    session.run("a", &["status"]);
    session.edit("a/default/duravip.toml", "mature = \"5s\"\n");
    session.edit("a/global/motd.json", "{\"a\": 1}\n");
    session.run("a", &["validate"]);
    session.run("a", &["commit", "--add-all", "-m", "fixed"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn modes_links_and_binary_files_are_kept() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    let hook = session.dir().join("a/default/hook");
    std::fs::write(&hook, "#!/bin/sh\n").expect("a file");
    std::os::unix::fs::symlink("hook", session.dir().join("a/default/link")).expect("a link");
    std::fs::write(session.dir().join("a/default/empty"), "").expect("a file");
    std::fs::write(session.dir().join("a/default/binary"), [0, 159, 146, 150, 255]).expect("a file");
    std::fs::write(session.dir().join("a/default/with space ä"), "x\n").expect("a file");
    session.run("a", &["commit", "--add-all", "-m", "special files"]);
    std::fs::set_permissions(&hook, Permissions::from_mode(0o755)).expect("a mode");
    session.run("a", &["status"]);
    session.run("a", &["commit", "-m", "executable"]);
    session.run("b", &["pull"]);
    let theirs = session.dir().join("b/default");
    assert_eq!(std::fs::read_link(theirs.join("link")).expect("a link"), Path::new("hook"));
    assert_eq!(std::fs::read(theirs.join("binary")).expect("a file"), [0, 159, 146, 150, 255]);
    let metadata = std::fs::metadata(theirs.join("hook")).expect("a file");
    assert_eq!(metadata.permissions().mode() & 0o111, 0o111);
    insta::assert_snapshot!(session.transcript());
}

/// The API has such names, and those that begin with a quotation mark, in git's quoted form.
#[test]
fn names_that_are_not_utf8_are_kept() {
    let name = |wc: &[u8]| PathBuf::from(OsStr::from_bytes(&[wc, b"/default/caf\xe9"].concat()));
    let server = Server::start();
    let mut session = two_working_copies(&server);
    let (a, b) = (session.dir().join(name(b"a")), session.dir().join(name(b"b")));
    std::fs::write(&a, "one\n").expect("a file");
    std::fs::write(session.dir().join("a/default/\"quoted\""), "x\n").expect("a file");
    session.run("a", &["status"]);
    session.run("a", &["commit", "--add-all", "-m", "latin"]);
    session.run("b", &["pull"]);
    assert_eq!(std::fs::read(&b).expect("a file"), b"one\n");
    assert_eq!(session.read("b/default/\"quoted\""), "x\n");
    session.comment("edited on both sides, and deleted");
    std::fs::write(&a, "two\n").expect("a file");
    session.run("a", &["commit", "-m", "two"]);
    std::fs::write(&b, "three\n").expect("a file");
    session.run("b", &["commit", "-m", "three"]);
    session.run("b", &["pull", "--theirs"]);
    assert_eq!(std::fs::read(&b).expect("a file"), b"two\n");
    std::fs::remove_file(&b).expect("a file");
    session.run("b", &["commit", "--delete-all", "-m", "deleted"]);
    session.run("a", &["pull"]);
    assert!(!a.exists());
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn large_file_is_committed_and_pulled() {
    let server = Server::start();
    let session = two_working_copies(&server);
    let large: Vec<u8> = (0..8_000_000_u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    std::fs::write(session.dir().join("a/default/large"), &large).expect("a file");
    ok(&mut session.command(&["commit", "--wc", "a", "--add-all", "-m", "large"]));
    ok(&mut session.command(&["pull", "--wc", "b"]));
    assert_eq!(std::fs::read(session.dir().join("b/default/large")).expect("a file"), large);
}

/// Commands that need no server still work, and the others name the one that they cannot reach.
#[test]
#[ignore = "release tier"]
fn unreachable_server_is_named_in_errors() {
    let server = Server::start();
    let mut session = two_working_copies(&server);
    session.edit("a/default/nginx/site.conf", "edited\n");
    session.comment("a server that accepts connections and never responds");
    server.kill();
    session.run("a", &["status"]);
    session.comment("no server at all");
    session.use_server("https://127.0.0.1:1");
    for args in [
        &["status"][..],
        &["diff"],
        &["diff", "--from", "r1"],
        &["log"],
        &["log", "default"],
        &["pull"],
        &["commit", "-m", "x"],
        &["show", "r1"],
        &["effective", "duravip.toml"],
        &["effective", "duravip.toml", "--committed"],
        &["validate"],
        &["revert", "default/nginx/site.conf"],
        &["delete", "default/nginx"],
        &["resolve", "default/nginx"],
        &["status", "--local"],
        &["commit", "-m", "x"],
        &["watch", "--count", "1"],
        &["node", "token"],
        &["node", "list"],
        &["subcluster", "clusters"],
        &["subcluster", "create", "web"],
        &["subcluster", "copy", "default", "web"],
        &["subcluster", "master", "default"],
        &["subcluster", "slaves", "default"],
        &["subcluster", "override", "default", "n1"],
        &["subcluster", "resume", "default", "n1"],
        &["subcluster", "conflict", "default"],
        &["subcluster", "resolve", "default"],
        &["bootstrap", "--clustername", "default", "--wc", "../new"],
    ] {
        session.run("a", args);
    }
    insta::assert_snapshot!(session.transcript());
}

/// On a terminal, `commit` prompts for files, the message and the password.
#[test]
fn commit_on_a_terminal_prompts() {
    let server = Server::start();
    let password = std::fs::read_to_string(server.password_file()).expect("init wrote it");
    let password = password.trim();
    let mut session = two_working_copies(&server);
    session.edit("a/default/wanted", "w\n");
    session.edit("a/default/wanted-too", "w\n");
    session.edit("a/global/unwanted", "u\n");
    session.remove("a/default/nginx/site.conf");
    let message = "# a comment\nadd what is wanted\n\n# another\n";
    let answers = ["no", "y", "maybe", "yes", "n", message, password];
    assert_eq!(session.run_on_terminal("a", &["commit"], &answers), 0);
    assert_eq!(session.run_on_terminal("a", &["commit"], &["n", "n"]), 0);
    assert_eq!(session.run_on_terminal("a", &["commit", "--delete-all"], &["n", "# nothing but comments"]), 1);
    assert_eq!(session.run_on_terminal("a", &["log", "-n", "1"], &["not the password"]), 1);
    assert!(!session.transcript().contains(password), "a password is never printed");
    insta::assert_snapshot!(session.transcript());
}
