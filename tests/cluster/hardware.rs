//! Servers with default settings at the limits of `docs/run/limits.md`.

use std::io::Read as _;
use std::time::{Duration, Instant};

use ec_wire::NodeRole;
use lab::servers::Lab;
use lab::{Line, Program, eventually, ok, voters};
use nix::sys::signal::Signal;

use super::power_loss::enroll;
use super::restore::Node;

const THIN: Line = Line { round_trip: Duration::from_millis(100), bits_per_s: Some(1_000_000) };

/// Three voters: the leader, and its followers.
fn cluster() -> (Lab, [String; 3]) {
    let lab = Lab::adjustable().with_voters(3);
    lab.names().iter().for_each(|name| lab.wait_role(name, NodeRole::Voter));
    let (leader, mut names) = (lab.leader(), lab.names());
    names.sort_by_key(|name| *name != leader);
    (lab, names.try_into().unwrap())
}

fn commit(lab: &Lab, server: &str, path: &str) -> u64 {
    eventually("a commit", || {
        lab.with_client(&[server], |client| async move { voters::commit(&client, 1, path, b"x").await }).ok()
    })
}

fn term(lab: &Lab, server: &str) -> u64 {
    lab.cluster_info_of(server).unwrap().term
}

fn doctor_says(lab: &Lab, server: &str, words: &[&str]) {
    eventually(&format!("the doctor says {words:?}"), || {
        let said = String::from_utf8(lab.eccfg_command(&[server], &["doctor"]).output().unwrap().stdout).unwrap();
        words.iter().all(|words| said.contains(words)).then_some(())
    });
}

/// Pushes a file that cannot be compressed.
fn push(lab: &Lab, server: &str, bytes: usize) {
    let dir = lab.path("pusher");
    std::fs::create_dir(&dir).unwrap();
    let git = |args: &[&str]| ok(lab.git(&dir).args(args));
    git(&["clone", "-q", &lab.repo_url(server, "default"), "."]);
    let mut content = vec![0; bytes];
    std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut content).unwrap();
    std::fs::write(dir.join("default/large"), content).unwrap();
    git(&["add", "."]);
    git(&["commit", "-qm", "a large file"]);
    git(&["push", "-q", "origin", "HEAD:main"]);
}

#[test]
#[ignore = "release tier"]
fn slow_disks_elect_a_leader() {
    let (mut lab, [leader, follower, _]) = cluster();
    lab.machines.iter().for_each(|machine| machine.disk().set(Duration::from_secs(1)));
    lab.kill(&leader);
    assert_eq!(commit(&lab, &follower, "default/after"), 2);
    doctor_says(&lab, &follower, &["server-disk-slow", "a sync takes"]);
}

#[test]
#[ignore = "release tier"]
fn far_voters_keep_and_replace_their_leader() {
    let (mut lab, [leader, follower, _]) = cluster();
    let far = Line { round_trip: Duration::from_millis(400), bits_per_s: None };
    lab.machines.iter().for_each(|machine| machine.wire().set(far));
    commit(&lab, &follower, "default/first");
    let before = term(&lab, &follower);
    doctor_says(&lab, &follower, &["round trips take 4"]);
    commit(&lab, &follower, "default/second");
    assert_eq!(term(&lab, &follower), before);
    lab.kill(&leader);
    assert_eq!(commit(&lab, &follower, "default/after"), 4);
}

#[test]
#[ignore = "release tier"]
fn large_push_passes_thin_lines_without_election() {
    let (lab, [leader, followers @ ..]) = cluster();
    followers.iter().for_each(|name| lab.machine(name).wire().set(THIN));
    commit(&lab, &leader, "default/first");
    let before = term(&lab, &leader);
    push(&lab, &leader, 1_300_000);
    assert_eq!(term(&lab, &leader), before);
    assert_eq!(commit(&lab, &followers[0], "default/after"), 4);
}

#[test]
#[ignore = "release tier"]
fn hung_disk_sends_agents_to_other_servers() {
    let (mut lab, [leader, hung, _]) = cluster();
    lab.add("web1");
    let _agent = Program::start(&mut enroll(&lab, &[&hung, &leader]));
    let arrives = |path: &str| {
        commit(&lab, &leader, path);
        eventually("the agent has the commit", || lab.path("web1-conf").join(path).exists().then_some(()));
    };
    arrives("default/before");
    lab.machine(&hung).disk().hang();
    eventually("it is not ready", || {
        let ready =
            lab.with_client(&[hung.as_str()], |client| async move { client.get_bytes("/readyz", 1 << 16).await });
        ready.err().filter(|error| error.to_string().contains("not ready: the disk")).map(drop)
    });
    doctor_says(&lab, &leader, &["server-disk-hung", "voters-fragile"]);
    // It would still apply an entry that the others have on their disks, but not many.
    for number in 0..40 {
        commit(&lab, &leader, &format!("default/meanwhile/{number}"));
    }
    arrives("default/after");
    lab.machine(&hung).disk().set(Duration::ZERO);
    lab.wait_ready(&hung);
}

#[test]
#[ignore = "release tier"]
fn agent_leaves_a_server_that_stands_still() {
    let mut lab = Lab::cluster(1);
    let mut web = Node::enroll(&lab, "web1");
    web.start_agent(&lab);
    super::commits::commit(&lab, &["n1"], "before");
    web.wait_for(&lab, "before");
    lab.signal("n1", Signal::SIGSTOP);
    eventually("the agent gives up its stream", || {
        std::fs::read_to_string(lab.path("web1/log")).ok()?.contains("did not answer within 15s").then_some(())
    });
    lab.kill("n1");
}

#[test]
#[ignore = "system tier"]
fn leader_with_hung_disk_is_replaced() {
    let (lab, [leader, follower, _]) = cluster();
    lab.machine(&leader).disk().hang();
    for asked in [&follower, &leader] {
        eventually("another leader", || lab.cluster_info_of(asked).ok()?.leader.filter(|name| *name != leader));
    }
    assert_eq!(commit(&lab, &follower, "default/after"), 2);
}

#[test]
#[ignore = "release tier"]
fn server_far_behind_is_not_ready() {
    let (mut lab, [leader, behind, _]) = cluster();
    lab.machine(&behind).wire().set(THIN);
    push(&lab, &leader, 10_000_000);
    eventually("it is far behind", || lab.machine(&behind).log().contains("far behind the leader").then_some(()));
    eventually("it is not ready", || (!lab.is_ready(&behind)).then_some(()));
    lab.machine(&behind).wire().set(Line::default());
    lab.wait_ready(&behind);
}

#[test]
#[ignore = "release tier"]
fn wait_takes_no_revision_from_a_stale_server() {
    let (lab, [leader, stale, other]) = cluster();
    let wait = ["wait", "--json"];
    eventually("it knows the account", || {
        lab.eccfg_command(&[&stale], &wait).output().ok()?.status.success().then_some(())
    });
    lab.block(&leader, &stale);
    lab.block(&other, &stale);
    let revision = commit(&lab, &leader, "default/new");

    let printed = lab::servers::retry("wait", || lab.eccfg_command(&[&stale, &leader], &wait));
    let rollout: ec_wire::Rollout = serde_json::from_str(&printed).unwrap();
    assert_eq!(rollout.revision, revision);
}

#[test]
#[ignore = "release tier"]
fn operator_sets_the_election_timeout() {
    let (mut lab, names) = cluster();
    for name in &names {
        lab.kill(name);
        let file = lab.machine(name).data().join("ecconfigd.toml");
        let rest = std::fs::read_to_string(&file).unwrap();
        let set = |timeout| std::fs::write(&file, format!("limits.election_timeout = '{timeout}'\n{rest}")).unwrap();
        set("150ms");
        let refusal = String::from_utf8(lab.run_to_end(name).stderr).unwrap();
        assert!(refusal.contains("ecconfigd.toml:1") && refusal.contains("four times heartbeat_interval"), "{refusal}");
        set("3s");
    }
    let begun = Instant::now();
    names.iter().for_each(|name| lab.start(name));
    lab.wait_ready(&names[0]);
    assert!(begun.elapsed() >= Duration::from_secs(3));
}
