//! Clients during failures: requests with an idempotency key are executed once, and watches continue at
//! another server.

use std::collections::BTreeMap;
use std::time::Duration;

use ec_daemon::client::Incoming;
use ec_wire::{CommitResponse, CreateRepo, Head, RepoInfo, WatchEvent};
use lab::eventually;
use lab::servers::{Lab, is_temporary, retry};

use crate::cluster::commits::{COMMITS, commit_request, send_commit};

#[test]
#[ignore = "release tier"]
fn repeated_requests_with_one_key_commit_once() {
    let mut lab = Lab::cluster(3);
    let names = ["n1", "n2", "n3"];
    let head = lab.head_at("n1", "default").unwrap();
    let first = commit_request(head.revision, "once");
    // Concurrently through all servers.
    let responses: Vec<CommitResponse> = std::thread::scope(|scope| {
        let requests = names.map(|name| {
            scope.spawn({
                let (lab, first) = (&lab, &first);
                move || send_commit(lab, name, first, "once")
            })
        });
        requests.map(|request| request.join().unwrap()).into()
    });
    assert!(responses.iter().all(|response| response.revision == head.revision + 1), "{responses:?}");
    // The leader dies while it executes another request: the client cannot know whether that succeeded.
    let leader = lab.leader();
    let others: Vec<&str> = names.into_iter().filter(|name| *name != leader).collect();
    let second = commit_request(head.revision + 1, "twice");
    std::thread::scope(|scope| {
        let access = lab.access(&[&leader]);
        let second = &second;
        scope.spawn(move || {
            access.run(|client| async move {
                // Ignore the response, if there is one.
                let request = client.post_json_idempotent::<_, CommitResponse>(COMMITS, second, "twice");
                let _ = tokio::time::timeout(Duration::from_secs(2), request).await;
            });
        });
        lab.kill(&leader);
    });
    let response = send_commit(&lab, others[0], &second, "twice");
    assert_eq!(response.revision, head.revision + 2);
    // The keys survive a restart of every server.
    lab.start(&leader);
    for name in &others {
        lab.kill(name);
        lab.start(name);
    }
    for name in names {
        lab.wait_ready(name);
        assert_eq!(send_commit(&lab, name, &first, "once"), responses[0]);
        assert_eq!(send_commit(&lab, name, &second, "twice"), response);
        assert_eq!(lab.head_at(name, "default").unwrap().revision, head.revision + 2);
    }
}

#[test]
#[ignore = "release tier"]
fn watches_continue_at_another_server_without_gaps() {
    let mut lab = Lab::cluster(3);
    let first = lab.head_at("n3", "default").unwrap().revision;
    let last = first + 40;
    // Two watches start at n3: `eccfg watch`, which runs a command for each revision, and an event stream.
    let order = ["n3", "n1", "n2"];
    let output = lab.path("watched");
    let command = format!("echo $EC_REVISION $EC_COMMIT >> {}", output.display());
    let count = (last - first).to_string();
    let args = ["watch", "--repo", "default", "--after", &first.to_string(), "--count", &count, "--exec", &command];
    let mut watch = lab.eccfg_command(&order, &args).stdout(std::process::Stdio::null()).spawn().unwrap();
    let access = lab.access(&order);
    let stream = std::thread::spawn(move || {
        access.run(|client| async move {
            let mut events =
                client.events(&format!("/api/v1/repos/default/watch?after={first}"), Some(first.to_string()));
            let mut received = Vec::new();
            while received.len() < usize::try_from(last - first).unwrap() {
                if let Incoming::Event(event) = events.next().await.unwrap() {
                    let event: WatchEvent = serde_json::from_str(&event.data).unwrap();
                    received.push((event.revision, event.commit));
                }
            }
            received
        })
    });
    let mut head = Head { revision: first, commit: String::new() };
    let mut log = BTreeMap::new();
    for number in 0..last - first {
        match number {
            8 => lab.kill("n3"),
            16 => lab.start("n3"),
            // Watches that moved to n1 have to move again.
            24 => {
                lab.wait_ready("n3");
                lab.kill("n1");
            }
            _ => {}
        }
        let name = if number < 24 { "n1" } else { "n2" };
        let request = commit_request(head.revision, &format!("number {number}"));
        let response = send_commit(&lab, name, &request, &format!("key {number}"));
        head = Head { revision: response.revision, commit: response.commit };
        log.insert(head.revision, head.commit.clone());
    }
    let expected: Vec<(u64, String)> = log.into_iter().collect();
    assert_eq!(expected.len(), 40);
    assert_eq!(stream.join().unwrap(), expected);
    assert!(eventually("the watch exits", || watch.try_wait().unwrap()).success());
    let lines: String = expected.iter().map(|(revision, commit)| format!("{revision} {commit}\n")).collect();
    assert_eq!(std::fs::read_to_string(output).unwrap(), lines);
}

/// Clients reach the server, but the other members do not.
#[test]
#[ignore = "system tier"]
fn clients_of_a_partitioned_server_use_another() {
    let lab = Lab::cluster(3);
    let leader = lab.leader();
    let isolated = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader).unwrap();
    let others: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|name| *name != isolated).collect();
    let order = [isolated, others[0], others[1]];
    let first = lab.head_at(isolated, "default").unwrap().revision;
    let access = lab.access(&order);
    let (connected, is_connected) = std::sync::mpsc::channel();
    let stream = std::thread::spawn(move || {
        access.run(|client| async move {
            let mut events = client.events("/api/v1/repos/default/watch", Some(first.to_string()));
            loop {
                match events.next().await.unwrap() {
                    Incoming::Connected => connected.send(()).unwrap(),
                    Incoming::Event(event) => return serde_json::from_str::<WatchEvent>(&event.data).unwrap(),
                    Incoming::Lost(_) => {}
                }
            }
        })
    });
    is_connected.recv().unwrap();

    for other in &others {
        lab.block(isolated, other);
        lab.block(other, isolated);
    }
    // Immediately, before any server has detected the partition. The request has an idempotency key, so the
    // client may send it to the other servers in any case.
    let create = ["subcluster", "create", "east"];
    // On a busy machine the others may be electing a leader at that moment.
    let created = eventually("a creation", || {
        Some(lab.eccfg_command(&order, &create).output().unwrap()).filter(|output| !is_temporary(output))
    });
    assert!(matches!(created.status.code(), Some(0 | 3)), "{created:?}");
    let repeated = lab.eccfg_command(&others, &create).output().unwrap();
    assert_eq!(repeated.status.code(), Some(3), "it was created once: {repeated:?}");
    // Later the server knows that a request was not executed: then the client tries the next server even
    // without a key.
    let body = CreateRepo { name: "west".into(), empty: false };
    let create_without_key = |names: &[&str]| {
        lab.with_client(names, |client| {
            let body = &body;
            async move { client.post_json::<_, RepoInfo>("/api/v1/repos", body).await }
        })
    };
    eventually("a response that nothing was done", || {
        let error = create_without_key(&[isolated]).unwrap_err();
        (error.status() == Some(503) && error.had_no_effect()).then_some(())
    });
    assert_eq!(create_without_key(&order).unwrap().revision, 1);
    assert!(!lab.is_ready(isolated));
    // The server does not know the new token, and must not reject it: it may be outdated.
    let token = retry("a token", || lab.eccfg_command(&others, &["node", "token"]));
    let args = ["node", "enroll", "--node", "web1", "--token", token.trim(), "--identity"];
    let mut enroll = lab.eccfg_command(&order, &args);
    enroll.arg(lab.path("identity-web1"));
    let enrolled = eventually("an enrolment", || Some(enroll.output().unwrap()).filter(|output| !is_temporary(output)));
    assert!(enrolled.status.success(), "{enrolled:?}");

    // The watch that began at the isolated server receives the event from another one.
    let head = send_commit(&lab, others[0], &commit_request(first, "news"), "news");
    let event = stream.join().unwrap();
    assert_eq!((event.revision, event.commit), (head.revision, head.commit));
    for other in &others {
        lab.unblock(isolated, other);
        lab.unblock(other, isolated);
    }
    eventually("the isolated server catches up", || {
        lab.head_at(isolated, "west").ok().filter(|_| lab.is_ready(isolated))
    });
}

#[test]
#[ignore = "release tier"]
fn clients_outlive_the_only_configured_server() {
    let mut lab = Lab::cluster(3);
    retry("a first command", || lab.eccfg_command(&["n1"], &["node", "list"]));
    lab.kill("n1");
    retry("a command at a learned server", || lab.eccfg_command(&["n1"], &["node", "list"]));
    let named = lab.machine("n1").url();
    let error = lab::fails(&mut lab.eccfg_command(&["n1"], &["--server", &named, "node", "list"]));
    assert!(error.contains("cannot connect"), "{error}");
}

#[test]
#[ignore = "release tier"]
fn clients_keep_the_last_remaining_server() {
    let mut lab = Lab::cluster(2);
    retry("a first command", || lab.eccfg_command(&["n1"], &["node", "list"]));
    let remaining = lab.machine("n2").url();
    retry("the removal", || lab.eccfg_command(&["n1"], &["--server", &remaining, "node", "remove", "n1"]));
    lab.kill("n1");
    for _ in 0..2 {
        retry("a command at the last server", || lab.eccfg_command(&["n1"], &["node", "list"]));
    }
}
