//! Whether a commit has arrived: `wait`, `commit --wait`, `node retry`, and what the other commands show of
//! nodes that are not healthy.

use ec_wire::{NodeHealth, NodeInfo, ReportState};
use lab::agents::Servers;
use lab::{Agent, eventually, ok};

use crate::eccfg::session::{Server, Session};

/// The agent of a node whose service accepts a revision unless the file `broken` exists, and takes its time
/// while `slow` does.
fn agent(server: &Server, session: &Session<'_>) -> Agent {
    let dir = session.dir().display();
    let verify = format!("while test -e {dir}/slow; do sleep 0.05; done; ! test -e {dir}/broken");
    server.agent(&format!(
        "[[service]]\nname = \"web\"\npaths = [\"default/web/**\"]\nreload = [\"true\"]\nverify = [\"sh\", \"-c\", \"{verify}\"]\nsettle = \"0s\"\ndebounce = \"0s\"\n"
    ))
}

fn touch(session: &Session<'_>, file: &str) {
    std::fs::write(session.dir().join(file), "").expect("a file");
}

fn delete(session: &Session<'_>, file: &str) {
    std::fs::remove_file(session.dir().join(file)).expect("the file exists");
}

fn nodes(session: &Session<'_>) -> Vec<NodeInfo> {
    serde_json::from_str(&ok(&mut session.command(&["node", "list", "--json"]))).expect("nodes")
}

#[test]
fn failed_node_is_named_until_a_retry_succeeds() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.comment("without an agent");
    session.run("", &["wait", "1"]);
    session.run("", &["node", "retry", "n1"]);

    let mut agent = agent(&server, &session);
    agent.spawn();
    server.report(1, ReportState::Healthy);
    session.edit("a/default/web/page", "one\n");
    session.run("a", &["commit", "--add-all", "-m", "one", "--wait"]);
    session.run("", &["wait", "r2"]);
    session.run("", &["wait", "9"]);
    session.run("", &["wait", "1", "--repo", "global"]);

    touch(&session, "broken");
    session.edit("a/default/web/page", "two\n");
    session.run("a", &["commit", "-m", "two", "--wait"]);
    session.run("", &["node", "list"]);
    session.run("", &["status", "--node", "n1"]);
    session.run("", &["status", "--node", "nosuch"]);
    session.run("", &["node", "retry", "n1"]);

    session.comment("its cause is removed");
    delete(&session, "broken");
    session.run("", &["node", "retry", "n1"]);
    session.run("", &["wait", "3"]);
    session.run("", &["node", "retry", "n1"]);
    let is_audited = || ok(&mut session.command(&["audit", "list"])).contains("node.retry");
    lab::eventually("the audit log has the retry", || is_audited().then_some(()));

    insta::assert_snapshot!(crate::eccfg::nodes::without_durations(&session.transcript()));
}

#[test]
#[ignore = "release tier"]
fn unfinished_node_is_named_at_the_timeout() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let mut agent = agent(&server, &session);
    agent.spawn();
    server.report(1, ReportState::Healthy);
    touch(&session, "slow");
    std::fs::create_dir_all(session.dir().join("a/default/web")).expect("a directory");
    std::fs::write(session.dir().join("a/default/web/page"), "one").expect("a file");
    std::fs::write(session.dir().join("a/global/motd"), "one").expect("a file");
    // Long enough for the commit itself and for the first answer on a machine that stalls.
    let mut commit = session.command(&["commit", "--add-all", "-m", "one", "--wait", "--timeout", "15s"]);
    let begun = std::time::Instant::now();
    let output = commit.current_dir(session.dir().join("a")).output().expect("eccfg runs");
    let seconds = begun.elapsed().as_secs();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("not healthy on 1 of 1 node") && error.contains("n1  pending: "), "{error}");
    assert!((15..30).contains(&seconds), "both repositories share the timeout: {seconds} s");
    delete(&session, "slow");
    ok(&mut session.command(&["wait", "2"]));
}

#[test]
fn commit_prints_one_document_with_its_rollouts() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let mut agent = agent(&server, &session);
    agent.spawn();
    server.report(1, ReportState::Healthy);
    std::fs::write(session.dir().join("a/default/x"), "x").expect("a file");
    let mut commit = session.command(&["commit", "--add-all", "-m", "x", "--wait", "--json"]);
    let answer = ok(commit.current_dir(session.dir().join("a")));
    let answer: serde_json::Value = serde_json::from_str(&answer).expect("one document");
    assert_eq!(answer["repos"]["default"]["revision"], 2);
    let rollout = &answer["rollouts"][0];
    assert_eq!((&rollout["state"], &rollout["revision"]), (&"done".into(), &2.into()), "{answer:#}");
    assert_eq!(rollout["nodes"]["n1"]["state"], "healthy", "{answer:#}");
}

/// A stopped agent leaves a good report behind, and the node is not healthy all the same.
#[test]
#[ignore = "system tier"]
fn stopped_agent_makes_its_node_silent() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let mut agent = agent(&server, &session);
    agent.spawn();
    server.report(1, ReportState::Healthy);
    assert_eq!(nodes(&session)[0].health, Some(NodeHealth::Healthy));
    agent.kill();
    std::fs::write(session.dir().join("a/default/x"), "x").expect("a file");
    let mut commit = session.command(&["commit", "--add-all", "-m", "x", "--wait"]);
    let output = commit.current_dir(session.dir().join("a")).output().expect("eccfg runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("not healthy on 1 of 1 node") && error.contains("n1  silent, last seen "), "{error}");

    assert_eq!(nodes(&session)[0].health, Some(NodeHealth::Silent));
    let list = ok(&mut session.command(&["node", "list"]));
    assert!(list.contains("agent silent"), "{list}");
    let doctor = session.command(&["doctor"]).output().expect("eccfg runs");
    let findings = String::from_utf8_lossy(&doctor.stdout);
    assert!(findings.contains("BAD   n1  target: agent is silent for "), "{findings}");
}

#[test]
fn frozen_repository_ends_the_wait() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let mut agent = agent(&server, &session);
    agent.spawn();
    server.report(1, ReportState::Healthy);
    agent.kill();
    std::fs::write(session.dir().join("a/default/x"), "x").expect("a file");
    ok(session.command(&["commit", "--add-all", "-m", "x"]).current_dir(session.dir().join("a")));
    ok(&mut session.command(&["subcluster", "conflict", "default"]));
    agent.spawn();
    let output = session.command(&["wait", "2"]).output().expect("eccfg runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("n1  failed: default is in CONFLICT: the node stays at revision 1"), "{error}");
}

#[test]
fn edits_by_hand_are_listed() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    std::fs::write(session.dir().join("a/default/x"), "x\n").expect("a file");
    ok(session.command(&["commit", "--add-all", "-m", "x"]).current_dir(session.dir().join("a")));
    let mut agent = agent(&server, &session);
    // The edit has to be noticed without a poll.
    std::fs::write(agent.config.join("boot.toml"), "poll = \"1h\"\n").expect("a file");
    agent.spawn();
    server.report(2, ReportState::Healthy);
    std::fs::write(agent.wc.join("default/x"), "by hand\n").expect("a file");
    std::fs::write(agent.wc.join("default/untracked"), "").expect("a file");
    eventually("the edit is reported", || (nodes(&session)[0].edited == ["default/x"]).then_some(()));
    let list = ok(&mut session.command(&["node", "list"]));
    assert!(list.contains("agent healthy") && list.contains("n1: edited by hand: default/x"), "{list}");
    // An update merges the edit, and it is still there.
    std::fs::write(session.dir().join("a/default/y"), "y\n").expect("a file");
    ok(session.command(&["commit", "--add-all", "-m", "y", "--wait"]).current_dir(session.dir().join("a")));
    assert_eq!(nodes(&session)[0].edited, ["default/x"]);
}

#[test]
fn node_updated_by_hand_is_not_waited_for() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let mut agent = agent(&server, &session);
    let boot = agent.config.join("boot.toml");
    std::fs::write(&boot, "autoupdate = false\n").expect("a file");
    agent.spawn();
    eventually("the agent says so", || (nodes(&session)[0].health == Some(NodeHealth::Manual)).then_some(()));
    std::fs::write(session.dir().join("a/default/x"), "x").expect("a file");
    let mut commit = session.command(&["commit", "--add-all", "-m", "x", "--wait"]);
    let output = commit.current_dir(session.dir().join("a")).output().expect("eccfg runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && error.contains("is updated by hand"), "{error}");
    let list = ok(&mut session.command(&["node", "list"]));
    assert!(list.contains("agent manual") && list.contains("n1: it is updated by hand"), "{list}");

    std::fs::write(&boot, "autoupdate = true\n").expect("a file");
    ok(&mut session.command(&["wait", "2"]));
    eventually("the node follows", || (nodes(&session)[0].health == Some(NodeHealth::Healthy)).then_some(()));
    assert!(agent.wc.join("default/x").exists());
}

#[test]
#[ignore = "release tier"]
fn many_nodes_report_in_few_log_entries() {
    let server = Server::start();
    let session = Session::new(&server);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (arrival, rings) = runtime.block_on(async {
        let servers = Servers { leader: server.client(), urls: vec![server.url().parse().expect("a URL")] };
        let agents = servers.start_agents(60, session.dir()).await;
        let arrival = agents.report_commit(&servers, |args| session.command(args)).await;
        (arrival, agents.roll_out(&servers).await)
    });
    assert!(arrival.entries < 20, "{arrival:?}");
    assert!(rings.entries < 40, "in four rings: {rings:?}");
}

#[test]
fn long_wait_shows_what_nodes_do() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    let mut agent = agent(&server, &session);
    agent.spawn();
    server.report(1, ReportState::Healthy);
    touch(&session, "slow");
    session.edit("a/default/web/page", "one\n");

    let notes = session.dir().join("notes");
    let mut commit = session.command(&["commit", "--add-all", "-m", "one", "--wait"]);
    commit.current_dir(session.dir().join("a")).stderr(std::fs::File::create(&notes).unwrap());
    let mut commit = commit.spawn().unwrap();
    let count = || {
        std::fs::read_to_string(&notes)
            .unwrap()
            .matches("note: waiting for n1: the services are loading the new files\n")
            .count()
    };
    lab::eventually("the step is shown", || (count() > 0).then_some(()));
    delete(&session, "slow");
    assert!(commit.wait().unwrap().success());
    assert_eq!(count(), 1);
}
