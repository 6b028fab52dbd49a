//! Enrolling machines as nodes, acting as a node, and the reports of nodes.

use ec_wire::ReportState;
use lab::{eventually, ok};

use crate::eccfg::session::{Server, Session};

#[test]
fn token_enrolls_one_node() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.run("", &["node", "list"]);
    let output = ok(&mut session.command(&["node", "token"]));
    let token = output.trim();
    assert_eq!(output, format!("{token}\n"), "the output is the token alone");
    assert!(!token.is_empty() && !token.contains(char::is_whitespace));
    std::fs::write(session.dir().join("token"), token).expect("a file");

    session.comment("a server of another cluster does not get the token");
    let other = Server::start();
    let other_url = other.url();
    let args =
        ["node", "enroll", "--node", "w1", "--token-file", "token", "--identity", "identity", "--server", &other_url];
    let output = session.command(&args).output().expect("eccfg runs");
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(!session.dir().join("identity").exists());
    session.comment("keys of another program are not replaced");
    session.edit("other/key.pem", "another key\n");
    let args = ["node", "enroll", "--node", "w1", "--token-file", "token", "--identity", "other"];
    session.run("", &args);

    // A new machine has only the token and a server's address.
    let args = ["node", "enroll", "--node", "w1", "--token-file", "token", "--identity", "identity"];
    let mut command = session.command(&args);
    command.env_remove("ECCFG_CA").env_remove("ECCFG_PASSWORD_FILE").env_remove("ECCFG_USERNAME");
    session.run_command("", &args, command);
    session.run("", &args);
    let second = ["node", "enroll", "--node", "w2", "--token-file", "token", "--identity", "identity2"];
    session.run("", &second);
    session.run("", &["node", "list"]);
    session.run("", &["node", "list", "--subcluster", "nosuch"]);

    session.comment("as a node");
    for args in [
        &["bootstrap", "--clustername", "default", "--wc", "conf"][..],
        &["pull", "--auto", "--wc", "conf"],
        &["status", "--wc", "conf"],
        &["commit", "--add-all", "--wc", "conf", "-m", "nodes do not commit"],
    ] {
        if args[0] == "commit" {
            session.edit("conf/default/x", "x\n");
        }
        let mut command = session.command(args);
        for name in ["ECCFG_CA", "ECCFG_PASSWORD_FILE", "ECCFG_USERNAME", "ECCFG_NODE"] {
            command.env_remove(name);
        }
        command.env("ECCFG_IDENTITY", session.dir().join("identity"));
        session.run_command("", args, command);
    }
    session.comment("without an identity");
    session.run("", &["pull", "--auto", "--wc", "conf"]);
    insta::assert_snapshot!(session.transcript());
}

/// `status` and `node list` show the agent's report, with the output of failed commands. On the node they do
/// so without a server, too.
#[test]
#[ignore = "release tier"]
fn status_shows_the_report_of_the_node() {
    let server = Server::start();
    let mut session = Session::new(&server);
    let mut agent = server.agent(
        "[[service]]\nname = \"web\"\npaths = [\"default/web/**\"]\nreload = [\"true\"]\nverify = [\"sh\", \"-c\", \"cat default/web/page; ! grep -q bad default/web/page\"]\nsettle = \"0s\"\n",
    );
    agent.spawn();
    session.checkout("a");
    session.edit("a/default/web/page", "good\n");
    // A pin would replace the report of the failure.
    session.edit("a/.rollout.toml", lab::node::TOLERANT_RING);
    session.run("a", &["commit", "--add-all", "-m", "good"]);
    server.report(2, ReportState::Healthy);
    session.run("a", &["status", "--output"]);
    session.edit("a/default/web/page", "bad\n");
    session.run("a", &["commit", "-m", "bad"]);
    server.report(3, ReportState::Failed);
    session.run("a", &["status"]);
    session.run("a", &["node", "list"]);
    let page = std::fs::read_to_string(agent.wc.join("default/web/page")).expect("a file");
    assert_eq!(page, "good\n", "the update was rolled back");

    session.comment("on the node, while no server responds");
    server.kill();
    let args = ["status"];
    let mut command = session.command(&args);
    // The directory of the agent's control socket.
    command.current_dir(&agent.wc).env("ECCLUSTER_RUN", agent.dir().join("run"));
    // At first the agent has not noticed it, and then it names the way in which its connection broke.
    eventually("the agent tries to connect", || ok(&mut command).contains("cannot connect").then_some(()));
    session.run_command("n1", &args, command);
    insta::assert_snapshot!(without_durations(&session.transcript()));
}

/// Replaces the durations of commands, `(12 ms)`, by a placeholder.
pub fn without_durations(transcript: &str) -> String {
    let mut out = String::new();
    for piece in transcript.split_inclusive(" ms)") {
        match piece.rsplit_once('(') {
            Some((before, _)) if piece.ends_with(" ms)") => out.push_str(&format!("{before}([N] ms)")),
            _ => out.push_str(piece),
        }
    }
    out
}

/// `ecconfigd init` links the default identity into its data directory.
#[test]
fn identity_link_of_a_removed_server_is_replaced() {
    let server = Server::start();
    let session = Session::new(&server);
    let old = session.dir().join("old/identity");
    let link = session.dir().join("identity");
    std::os::unix::fs::symlink(&old, &link).expect("a link");
    let enroll = |node: &str, replace: &[&str]| {
        let token = ok(&mut session.command(&["node", "token"]));
        let args = ["node", "enroll", "--node", node, "--token", token.trim(), "--identity", "identity"];
        ok(session.command(&args).args(replace).current_dir(session.dir()));
        assert!(link.join("key.pem").exists() && !link.is_symlink(), "{node}");
    };
    enroll("w1", &[]);

    // Its data directory still exists, and stays as it is.
    std::fs::create_dir_all(old.parent().expect("a parent")).expect("a directory");
    std::fs::rename(&link, &old).expect("a directory");
    std::fs::write(old.with_file_name("ecconfigd.toml"), "").expect("a file");
    std::os::unix::fs::symlink(&old, &link).expect("a link");
    let key = std::fs::read(old.join("key.pem")).expect("a key");
    enroll("w2", &["--replace"]);
    assert_eq!(std::fs::read(old.join("key.pem")).expect("a key"), key);
}

/// The operator has not seen the servers' entries, and needs no second command.
#[test]
fn node_added_by_hand_replaces_the_servers_entry() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    for name in ["web1", "web2"] {
        let token = ok(&mut session.command(&["node", "token"]));
        let args = ["node", "enroll", "--node", name, "--identity", name, "--token", token.trim()];
        ok(&mut session.command(&args));
    }
    let file = session.dir().join("a/global/cluster.toml");
    let text = std::fs::read_to_string(&file).expect("a document");
    let edited = format!("{text}\n[node.web1]\nlabels = [\"mine\"]\n");
    std::fs::write(&file, &edited).expect("a file");
    let commit = session.command(&["commit", "--wc", "a", "-m", "web1"]).output().expect("eccfg runs");
    let said = String::from_utf8_lossy(&commit.stderr);
    assert!(commit.status.success() && !said.contains("warning"), "{said}");
    let merged = std::fs::read_to_string(&file).expect("a document");
    assert!(merged.starts_with(&edited) && merged[edited.len()..].contains("[node.web2]"), "{merged}");
    assert!(ok(&mut session.command(&["status", "--wc", "a"])).contains("global: revision 4"), "it follows");
}
