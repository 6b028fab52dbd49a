//! Leadership: planned changes of it, and pinning it to a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use ec_wire::{ChangeRequest, CommitRequest, CommitResponse};
use lab::servers::{Access, Lab};
use lab::{eventually, ok};
use nix::sys::signal::Signal;

use crate::cluster::commits::COMMITS;

/// Commits through one server, without idempotency keys, and returns the failures.
fn commit_until(
    stop: &Arc<AtomicBool>,
    done: &Arc<AtomicUsize>,
    access: Access,
    name: &str,
) -> JoinHandle<Vec<String>> {
    let (stop, done, name) = (stop.clone(), done.clone(), name.to_owned());
    std::thread::spawn(move || {
        access.run(|client| async move {
            let mut failures = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let number = done.fetch_add(1, Ordering::Relaxed);
                let path = format!("default/{name}/{number}");
                let changes = vec![ChangeRequest::put(path, b"x".to_vec())];
                let request = CommitRequest { base: 1.into(), message: format!("{name} {number}"), changes };
                let committed = client.post_json::<_, CommitResponse>(COMMITS, &request).await;
                failures.extend(committed.err().map(|error| format!("{name}: {error}")));
            }
            failures
        })
    })
}

/// A leader that is stopped or upgraded transfers the leadership first. Clients of the other servers only wait a
/// little, also with requests that are not idempotent.
#[test]
#[ignore = "release tier"]
fn stopping_leader_fails_no_request() {
    let mut lab = Lab::cluster(3);
    let repo = lab.path("pusher");
    std::fs::create_dir_all(&repo).unwrap();
    let git = |lab: &Lab, args: &[&str]| ok(lab.git(&repo).args(args));
    git(&lab, &["init", "-q", "-b", "main", "."]);
    for round in 0..3 {
        let leader = lab.leader();
        let others: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|name| *name != leader).collect();
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let clients = others.iter().map(|name| commit_until(&stop, &done, lab.access(&[name]), name));
        let clients: Vec<_> = clients.collect();
        let progress = |count: usize| {
            let target = done.load(Ordering::Relaxed) + count;
            eventually("commits", || (done.load(Ordering::Relaxed) >= target).then_some(()));
        };
        progress(10);
        lab.signal(&leader, Signal::SIGTERM);
        let url = lab.repo_url(others[0], "default");
        git(&lab, &["fetch", "-q", &url, "main"]);
        git(&lab, &["push", "-q", &url, &format!("FETCH_HEAD:refs/heads/side{round}")]);
        eventually("its end", || (!lab.is_running(&leader)).then_some(()));
        progress(10);
        stop.store(true, Ordering::Relaxed);
        let failures: Vec<String> = clients.into_iter().flat_map(|client| client.join().unwrap()).collect();
        assert!(failures.is_empty(), "{failures:#?}");
        lab.start(&leader);
        lab.wait_ready(&leader);
    }
}

#[test]
#[ignore = "release tier"]
fn leadership_returns_to_the_pinned_node() {
    let mut lab = Lab::cluster(3);
    let leader = lab.leader();
    let pinned = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader).unwrap();
    lab.eccfg_ok(&["subcluster", "override", "default", pinned]);
    eventually("the leadership moves", || (lab.leader() == pinned).then_some(()));
    let second_pin = lab.eccfg(&["subcluster", "override", "default", &leader]);
    assert_eq!(second_pin.status.code(), Some(3), "{}", String::from_utf8_lossy(&second_pin.stderr));

    lab.kill(pinned);
    eventually("another leader", || (lab.leader() != pinned).then_some(()));
    lab.start(pinned);
    lab.wait_ready(pinned);
    eventually("the leadership returns", || (lab.leader() == pinned).then_some(()));

    // The pin survives a restart of all nodes.
    for name in ["n1", "n2", "n3"] {
        lab.kill(name);
    }
    for name in ["n1", "n2", "n3"] {
        lab.start(name);
    }
    // Another node may be elected first, and lead until it has transferred the leadership.
    eventually("the pinned node leads", || {
        let master = lab.eccfg(&["subcluster", "master", "default"]);
        (String::from_utf8_lossy(&master.stdout).trim() == pinned).then_some(())
    });
    // Another node leads for the moment, and the override has ended.
    lab.eccfg_ok(&["subcluster", "resume", "default", &leader]);
    eventually("another node leads without an override", || {
        let group: serde_json::Value =
            serde_json::from_str(&lab.eccfg_ok(&["subcluster", "master", "--json"])).unwrap();
        (group == serde_json::json!({"master": leader, "override": null})).then_some(())
    });
}
