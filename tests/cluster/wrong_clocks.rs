//! Wall clocks that are wrong, jump, or have run on while the servers were off.

use std::process::Command;
use std::time::{Duration, Instant};

use lab::eventually;
use lab::servers::{Lab, is_temporary, retry};

use crate::cluster::commits::{commit_request, send_commit};

/// Plays a story of `wrong_clocks.sh` in namespaces of its own, so that its ports are free and its processes end with it.
fn play(story: &str) {
    lab::needs(&[lab::Need::Root, lab::Need::Tool("curl")]);
    let dir = tempfile::tempdir().unwrap();
    let script = tiers::checkout().join("tests/cluster/wrong_clocks.sh");
    let mut command = Command::new("unshare");
    lab::clean(&mut command, dir.path());
    command.args(["--net", "--pid", "--mount-proc", "--kill-child", "bash"]).arg(script).arg(story);
    command.env("LIBRARY", lab::faketime().with_file_name("libfaketimeMT.so.1"));
    let output = lab::ok(command.env("E", lab::binary()).current_dir(&dir));
    assert!(output.ends_with("the story has ended\n"), "{output}");
}

#[test]
#[ignore = "system tier"]
fn tokens_end_at_their_date_and_survive_jumps() {
    play("tokens");
}

#[test]
#[ignore = "release tier"]
fn records_of_the_future_hide_nothing() {
    play("future");
}

#[test]
#[ignore = "release tier"]
fn wrong_clock_is_named_on_every_node() {
    play("findings");
}

#[test]
#[ignore = "release tier"]
fn wrong_clocks_do_not_affect_keys_and_tokens() {
    // One clock is correct, one a month ahead, and one twenty hours behind: certificates are still valid.
    // The server that is ahead joins last, because it would refuse a join token for its date.
    let mut lab = Lab::cluster(1);
    for (name, offset) in [("n3", "-20h"), ("n2", "+30d")] {
        let token = lab.join_token();
        lab.add(name);
        lab.machine_mut(name).clock_offset = Some(offset);
        lab.join_with(name, &token, &[]);
        lab.start(name);
        lab.wait_ready(name);
    }
    lab.wait_voters(3);
    let create_token = |name: &str, ttl: &str| {
        let command = || lab.eccfg_command(&[name], &["node", "token", "--ttl", ttl]);
        retry("a token", command).trim().to_owned()
    };
    let enroll = |server: &str, token: &str, node: &str| {
        let identity = lab.path(&format!("identity-{node}"));
        let args = ["node", "enroll", "--node", node, "--token", token, "--identity"];
        let mut command = lab.eccfg_command(&[server], &args);
        command.arg(identity);
        command
    };
    for leader in ["n2", "n3"] {
        lab.eccfg_ok(&["subcluster", "override", "default", leader]);
        eventually("the leadership moves", || (lab.leader() == leader).then_some(()));
        // The first token is created by the clock that is ahead, and used by the one that is behind.
        let (long, short) = (create_token("n2", "1h"), create_token("n3", "2s"));
        let created = Instant::now();
        retry("an enrolment", || enroll("n3", &long, &format!("late-{leader}")));
        let key = format!("key {leader}");
        let head = lab.head_at("n1", "default").unwrap();
        let response = send_commit(&lab, "n2", &commit_request(head.revision, &key), &key);
        assert_eq!(send_commit(&lab, "n3", &commit_request(head.revision, &key), &key), response);
        // The second token expires after two seconds, for every server.
        eventually("two seconds have passed", || (created.elapsed() > Duration::from_secs(3)).then_some(()));
        for server in ["n1", "n2", "n3"] {
            let refused = eventually("a response", || {
                Some(enroll(server, &short, "nobody").output().unwrap()).filter(|output| !is_temporary(output))
            });
            let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
            assert!(!refused.status.success() && stderr.contains("has expired"), "{server}: {stderr}");
        }
        lab.eccfg_ok(&["subcluster", "resume", "default", leader]);
    }
}

/// Its clock was ahead when it renewed its certificate. The others refuse that, so it cannot ask them for
/// another.
#[test]
#[ignore = "release tier"]
fn voter_returns_with_certificate_of_the_future() {
    let mut lab = Lab::cluster(3);
    lab.terminate("n3");
    lab.machine_mut("n3").clock_offset = Some("+70d");
    let identity = lab.machine("n3").data().join("identity");
    let is_valid = || {
        let identity = ec_daemon::identity::Identity::load(&identity).unwrap();
        !identity.peer().is_of_the_future()
    };
    lab.start("n3");
    eventually("the certificate is renewed", || (!is_valid()).then_some(()));
    lab.terminate("n3");
    lab.machine_mut("n3").clock_offset = None;
    lab.start("n3");
    lab.wait_ready("n3");
    assert!(is_valid());
}
