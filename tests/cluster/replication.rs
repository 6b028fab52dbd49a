//! Replication: a write through any server reaches all of them, and the loss of a minority changes nothing.

use ec_daemon::client::{Call, Payload};
use ec_wire::{ChangeRequest, CommitRequest, CommitResponse};
use lab::servers::{Lab, retry};
use lab::{eventually, ok};
use nix::sys::signal::Signal;
use repos::protocol::client::{FetchRequest, fetch_request};

use crate::cluster::commits::{COMMITS, commit, wait_for_head};

/// The response to a fetch of a commit, as agents send it.
fn fetch(lab: &Lab, name: &str, commit: &str) -> Vec<u8> {
    let request = fetch_request(&FetchRequest { wants: &[commit.parse().unwrap()], ..FetchRequest::default() });
    let call = Call::post("/default.git/git-upload-pack")
        .body("application/x-git-upload-pack-request", Payload::Bytes(request.into()))
        .header("git-protocol", "version=2");
    lab.with_client(&[name], |client| async move { client.send(call).await?.bytes(1 << 20).await }).unwrap().into()
}

#[test]
#[ignore = "release tier"]
fn writes_survive_the_loss_of_a_minority() {
    let mut lab = Lab::cluster(3);
    let names = ["n1", "n2", "n3"];
    for name in names {
        let head = commit(&lab, &[name], &format!("through {name}"));
        // A server reads its own writes at once; the others follow soon.
        assert_eq!(lab.head_at(name, "default").unwrap(), head);
        names.iter().for_each(|other| wait_for_head(&lab, other, &head));
    }
    // A fetch from one server sees a push that another one has acknowledged.
    let repo = lab.path("push");
    std::fs::create_dir_all(&repo).unwrap();
    let git = |args: &[&str]| {
        let command = || {
            let mut git = lab.git(&repo);
            git.args(args);
            git
        };
        retry(&args.join(" "), command)
    };
    git(&["clone", "-q", &lab.repo_url("n1", "default"), "."]);
    for (number, to, from) in [(0, "n1", "n2"), (1, "n2", "n3"), (2, "n3", "n1")] {
        std::fs::write(repo.join("pushed"), format!("{number}")).unwrap();
        git(&["add", "-A"]);
        git(&["commit", "-q", "-m", "push"]);
        git(&["push", "-q", &lab.repo_url(to, "default"), "HEAD:main"]);
        let refs = git(&["ls-remote", &lab.repo_url(from, "default"), "refs/heads/main"]);
        assert_eq!(refs.split_whitespace().next().unwrap(), git(&["rev-parse", "HEAD"]).trim(), "{to} then {from}");
    }

    let leader = lab.leader();
    lab.kill(&leader);
    let rest: Vec<String> = lab.running().into_iter().map(str::to_owned).collect();
    let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
    let head = commit(&lab, &rest, "without the leader");
    wait_for_head(&lab, rest[0], &head);
    eventually("another leader", || (lab.leader() != leader).then_some(()));
    // Without a quorum, the remaining server must not acknowledge a commit.
    lab.signal(rest[1], Signal::SIGSTOP);
    let refused = lab.with_client(&[rest[0]], |client| async move {
        let request = CommitRequest {
            base: head.revision.into(),
            message: "alone".into(),
            changes: vec![ChangeRequest::put("default/alone.txt", b"x".to_vec())],
        };
        client.post_json_idempotent::<_, CommitResponse>(COMMITS, &request, "alone").await.is_err()
    });
    assert!(refused, "a minority acknowledged a commit");
    assert!(fetch(&lab, rest[0], &head.commit).windows(4).any(|bytes| bytes == b"PACK"), "its head needs no quorum");
    lab.signal(rest[1], Signal::SIGCONT);
    lab.start(&leader);
    lab.wait_ready(&leader);
    let head = commit(&lab, &rest, "with all servers again");
    wait_for_head(&lab, &leader, &head);
}

#[test]
#[ignore = "release tier"]
fn every_server_has_a_copy_with_history() {
    let mut lab = Lab::cluster(3);
    for number in 0..5 {
        commit(&lab, &["n2"], &format!("number {number}"));
    }
    lab.eccfg_ok(&["subcluster", "copy", "--with-history", "default", "east"]);
    let head = lab.head_at("n1", "east").unwrap();
    for name in ["n1", "n2", "n3"] {
        eventually("the copy on every server", || lab.head_at(name, "east").ok().filter(|copied| *copied == head));
        let clone = lab.path(&format!("east-{name}"));
        std::fs::create_dir_all(&clone).unwrap();
        ok(lab.git(&clone).args(["clone", "-q", &lab.repo_url(name, "east"), "."]));
        let log = ok(lab.git(&clone).args(["log", "--format=%H"]));
        assert_eq!(log.lines().count() as u64, head.revision);
    }
    // A server that joins later receives it, too.
    lab.join("n4", &["--learner"]);
    eventually("the copy on n4", || lab.head_at("n4", "east").ok().filter(|copied| *copied == head));
}
