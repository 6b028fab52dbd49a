//! Commands and options of the original, as its administrators' scripts write them.

use crate::eccfg::session::{Server, Session};

#[test]
fn directories_are_copied_in_the_repository() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit("a/web1/app/site.conf", "listen 1\n");
    session.edit("a/web1/motd", "web1\n");
    session.edit("a/web2/app/old.conf", "old\n");
    session.edit("a/web3/app/own.conf", "own\n");
    session.run("a", &["commit", "--add-all", "-m", "three nodes"]);

    session.run("a", &["clone", "web1", "web2"]);
    assert_eq!(session.read("a/web2/app/site.conf"), "listen 1\n");
    assert!(!session.dir().join("a/web2/app/old.conf").exists(), "clone replaces the whole directory");
    session.run("a", &["overlay", "web1", "web3"]);
    assert_eq!(session.read("a/web3/app/own.conf"), "own\n", "overlay keeps other files");
    session.run("a", &["overlay", "web1", "web3"]);
    session.run("a/web1", &["clone", "app", "../default/app", "-m", "for all nodes"]);
    session.comment("between repositories, and from outside of the working copy");
    session.run("", &["overlay", "web1/app", "global/app", "--wc", "a"]);
    assert_eq!(session.read("a/global/app/site.conf"), "listen 1\n");
    for args in [
        &["clone", "web1", "web1"][..],
        &["clone", "nosuch", "web1"],
        &["clone", "web1", "global"],
        &["clone", "web1", "."],
        &["clone", "web1", "/etc"],
    ] {
        session.run("a", args);
    }

    session.comment("a single file");
    session.edit("motd", "hello\n");
    session.run("", &["put", "motd", "default/motd", "--wc", "a"]);
    session.run("", &["put", "motd", "default/motd", "--wc", "a"]);
    session.run("a/default", &["put", "../../motd", "app", "-message=two words"]);
    session.run("a/default", &["put", "../../nosuch", "app"]);
    assert_eq!(session.read("a/default/app/motd"), "hello\n");
    session.run("a", &["log", "-n", "3"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn scripts_of_the_original_keep_working() {
    let server = Server::start();
    let mut session = Session::new(&server);
    let host = format!("127.0.0.1:{}", server.port);
    let mut bootstrap = session.command(&["bootstrap", "-clustername", "default", &host, "--working-copy", "a"]);
    bootstrap.env_remove("ECCFG_SERVER");
    session.run_command(
        "",
        &["bootstrap", "-clustername", "default", "127.0.0.1:[PORT]", "--working-copy", "a"],
        bootstrap,
    );

    session.comment("a commit without a message, and one whose message has two words");
    session.edit("a/default/one", "1\n");
    session.run("a", &["commit", "-add-all"]);
    session.edit("a/default/one", "2\n");
    session.edit("a/default/two", "2\n");
    session.run("a", &["commit", "-add", "-message=two words"]);
    session.edit("a/default/one", "3\n");
    session.edit("a/default/two", "3\n");
    session.run("a", &["commit", "-quiet"]);
    session.run("a", &["log", "-n", "3"]);

    session.comment("a directory below the working copy limits the command");
    session.edit("a/default/one", "4\n");
    session.edit("a/web1/own", "4\n");
    session.run("", &["status", "-local", "-wc", "a/web1"]);
    session.run("", &["diff", "-wc", "a/default"]);
    session.run("", &["commit", "-add-all", "-wc", "a/web1", "-message", "web1 only"]);
    session.run("a", &["status", "--local"]);
    session.run("a", &["status", "--local", "web1"]);
    session.run("", &["status", "-wc", "nowhere"]);
    insta::assert_snapshot!(session.transcript());
}
