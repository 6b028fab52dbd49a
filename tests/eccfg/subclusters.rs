//! `eccfg subcluster`: creating, copying and freezing subclusters, and the leader of the servers.

use lab::ok;

use crate::eccfg::session::{Server, Session};

#[test]
fn subclusters_are_created_and_copied() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.run("", &["subcluster", "clusters"]);
    session.run("", &["subcluster", "create", "east"]);
    session.run("", &["subcluster", "create", "east"]);
    session.run("", &["subcluster", "create", "East-1"]);
    session.run("", &["subcluster", "clusters"]);
    session.run("", &["subcluster", "clusters", "--json"]);

    session.checkout("conf");
    session.edit("conf/default/app.toml", "port = 1\n");
    std::os::unix::fs::symlink("app.toml", session.dir().join("conf/default/link")).expect("a link");
    session.edit(
        "conf/default/duravip.toml",
        "no_quorum = \"stop\"\n[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n[vip.\"10.1.1.1\"]\npreference = \"n1\"\n",
    );
    session.run("conf", &["commit", "--add-all", "-m", "an application"]);

    session.comment("copies onto an existing and onto a new subcluster");
    session.run("", &["subcluster", "copy", "default", "east"]);
    session.run("", &["subcluster", "copy", "default", "west"]);
    session.run("", &["subcluster", "copy", "--with-history", "default", "south"]);
    session.run("", &["subcluster", "copy", "--with-history", "default", "south"]);
    session.run("", &["subcluster", "copy", "nosuch", "north"]);
    session.run("", &["subcluster", "copy", "--with-history", "nosuch", "north"]);
    session.run("", &["subcluster", "copy", "default", "default"]);
    session.run("", &["subcluster", "copy", "global", "north"]);
    for name in ["east", "west", "south"] {
        session.run("", &["log", "--repo", name]);
        let wc = format!("conf-{name}");
        session.run("", &["bootstrap", "--clustername", name, "--wc", &wc]);
        assert_eq!(session.read(&format!("{wc}/default/link")), "port = 1\n", "{name}: through the link");
    }
    session.comment("the copies prefer a node that they do not have, which stops no commit to global");
    let nodes = session.read("conf/global/cluster.toml");
    session.edit("conf/global/cluster.toml", &format!("{nodes}\n[node.n2]\naddress = \"10.0.0.12\"\n"));
    session.run("conf", &["commit", "-m", "another node"]);
    session.comment("a commit to the copy does not change the original");
    session.edit("conf-south/default/app.toml", "port = 2\n");
    session.run("conf-south", &["commit", "-m", "another port"]);
    session.run("conf", &["pull"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn subcluster_is_deleted_after_a_backup() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.run("", &["subcluster", "create", "south"]);
    std::fs::write(session.dir().join("passphrase"), "correct horse\n").expect("a file");
    let delete = |name: &'static str| {
        ["--quiet", "subcluster", "delete", name, "--backup", "b.age", "--passphrase-file", "passphrase"]
    };
    session.comment("a subcluster with a node, the one of all, and one that does not exist");
    session.run("", &delete("default"));
    session.run("", &delete("global"));
    session.run("", &delete("nosuch"));
    session.run("", &delete("south"));
    session.run("", &["subcluster", "clusters"]);
    session.run("", &["subcluster", "delete", "south", "--no-backup"]);
    session.comment("the name can be used again");
    session.run("", &["subcluster", "create", "south"]);
    insta::assert_snapshot!(session.transcript());
    let verify = ["backup", "--verify", "--passphrase-file", "passphrase", "b.age"];
    let shown = ok(session.command(&verify).current_dir(session.dir()));
    assert!(shown.contains("b.age is complete: cluster eccluster of ") && shown.contains("south r1"), "{shown}");
}

#[test]
fn frozen_subcluster_accepts_no_changes() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("behind");
    session.checkout("ahead");
    session.edit("ahead/default/a.txt", "one\n");
    session.run("ahead", &["commit", "--add-all", "-m", "one"]);
    session.run("", &["subcluster", "conflict", "default"]);
    session.run("", &["subcluster", "clusters"]);
    session.run("behind", &["pull"]);
    session.edit("ahead/default/a.txt", "two\n");
    session.run("ahead", &["commit", "-m", "two"]);
    session.comment("other repositories are not affected");
    session.edit("ahead/global/g.txt", "g\n");
    session.run("ahead", &["revert", "default/a.txt"]);
    session.run("ahead", &["commit", "--add-all", "-m", "a change of global"]);
    session.run("behind", &["pull"]);
    session.run("", &["subcluster", "resolve", "default"]);
    session.run("", &["subcluster", "clusters"]);
    session.run("behind", &["pull"]);
    session.run("", &["subcluster", "conflict", "nosuch"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn leader_is_shown_and_pinned() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.run("", &["subcluster", "master"]);
    session.run("", &["subcluster", "master", "default"]);
    session.run("", &["subcluster", "master", "nosuch"]);
    session.run("", &["subcluster", "slaves"]);
    session.run("", &["subcluster", "override", "default", "n1"]);
    session.run("", &["subcluster", "override", "default", "n1"]);
    session.run("", &["subcluster", "override", "nosuch", "n1"]);
    session.run("", &["subcluster", "override", "default", "n9"]);
    session.run("", &["subcluster", "master", "--json"]);
    session.run("", &["subcluster", "resume", "default", "n2"]);
    session.run("", &["subcluster", "resume", "default", "n1"]);
    session.run("", &["subcluster", "master", "--json"]);
    session.run("", &["subcluster"]);
    session.run("", &["subcluster", "override", "default"]);
    session.comment("without a server");
    server.kill();
    session.run("", &["subcluster", "clusters"]);
    session.run("", &["subcluster", "master"]);
    insta::assert_snapshot!(session.transcript());
}
