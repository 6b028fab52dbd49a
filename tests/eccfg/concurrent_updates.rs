//! A working copy that shells, commands and an agent use concurrently.

use std::process::Stdio;

use lab::{eventually, ok};
use repos::worktree::{StageOptions, Target, Targets, WorkingCopy};

use crate::eccfg::session::{Server, Session};

/// A shell that enters the working copy in the middle of an update ends up in the spare tree, and so do the files
/// that it writes.
#[test]
fn edits_in_a_replaced_tree_are_carried_over() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.checkout("b");
    session.edit("a/default/x", "1\n");
    session.run("a", &["commit", "--add-all", "-m", "x"]);
    session.run("b/default", &["pull"]);
    session.comment("a shell that entered during the last command is in this directory now");
    session.run(".b.eccfg/spare/default", &["status"]);
    session.run(".b.eccfg/spare/default", &["commit", "-q", "-m", "nothing"]);
    session.run("b/default", &["commit", "-m", "nothing"]);
    session.comment("a script continues in the old directory");
    session.edit(".b.eccfg/spare/default/y", "2\n");
    session.edit(".b.eccfg/spare/README.md", "edited\n");
    session.run(".b.eccfg/spare", &["commit", "--add-all", "-m", "from the old directory"]);
    assert_eq!(session.read("b/default/y"), "2\n");
    insta::assert_snapshot!(session.transcript());
}

/// An agent moves the working copy further while `pull` waits for the lock. `pull` keeps the newer revision;
/// only `pull --auto`, which follows the node's target, may go back.
#[test]
fn pull_keeps_the_newer_revision_of_an_agent() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.checkout("b");
    session.edit("a/default/x", "1\n");
    // A staged tree holds the lock, as that of an agent does during an update.
    let wc = WorkingCopy::open(&session.dir().join("b")).unwrap();
    let base = wc.base("default").unwrap().unwrap();
    let newer = Target { revision: base.revision + 5, commit: base.commit };
    let staged = wc.stage(&Targets::from([("default".to_owned(), newer)]), &StageOptions::default()).unwrap();
    session.run("a", &["commit", "--add-all", "-m", "x"]);
    let commit = WorkingCopy::open(&session.dir().join("a")).unwrap().base("default").unwrap().unwrap().commit;
    let mut pull = session.command(&["pull"]);
    let pull = pull.current_dir(session.dir().join("b")).stderr(Stdio::piped()).spawn().unwrap();
    // From the fetch on it knows its target, and waits for the lock.
    eventually("pull has fetched", || wc.objects("default").unwrap().reader().unwrap().contains(commit).then_some(()));
    staged.exchange().unwrap().settle().unwrap();
    let output = pull.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("the server that answered at 2; it stays"), "{stderr}");
    assert_eq!(wc.base("default").unwrap().unwrap().revision, newer.revision);
    let identity = server.ca().with_file_name("identity");
    let mut pull = session.command(&["pull", "--auto"]);
    ok(pull.current_dir(session.dir().join("b")).env("ECCFG_IDENTITY", identity));
    assert_eq!(wc.base("default").unwrap().unwrap().revision, 2);
}

/// `commit` and the agent both move the working copy to the new revision. It never moves back.
#[test]
fn commits_succeed_beside_a_running_agent() {
    let server = Server::start();
    let session = Session::new(&server);
    let mut agent = server.agent("");
    agent.spawn();
    eventually("the agent's working copy", || agent.wc.join("global/cluster.toml").exists().then_some(()));
    for number in 0..15 {
        std::fs::write(agent.wc.join("default/number"), format!("{number}\n")).expect("a file");
        let output =
            session.command(&["commit", "--add-all", "-m", "x", "--wc"]).arg(&agent.wc).output().expect("eccfg runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        assert!(!stderr.contains("warning"), "{stderr}");
        assert_eq!(std::fs::read_to_string(agent.wc.join("default/number")).expect("a file"), format!("{number}\n"));
    }
    let status = ok(session.command(&["status", "--wc"]).arg(&agent.wc));
    assert!(
        status.contains("default: revision 16 (") && !status.contains("behind") && !status.contains("M  "),
        "{status}"
    );
}
