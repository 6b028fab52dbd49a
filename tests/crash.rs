//! SIGKILL of the server at random moments: no acknowledged commit is lost, and none is visible in part.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_daemon::client::{ApiClient, Call, ClientError};
use ec_wire::{ChangeRequest, MultiCommitRequest, MultiCommitResponse, RepoChanges};
use lab::{Random, Server, ok};

const COMMITS: u64 = 500;
const KILLS: u32 = 20;

/// Commits a file named after `number` to both repositories atomically.
async fn commit(client: &ApiClient, number: u64) -> Result<MultiCommitResponse, ClientError> {
    let changes = |path: &str| RepoChanges {
        base: 1.into(),
        changes: vec![ChangeRequest::put(path, format!("{number}\n").into_bytes())],
    };
    let (in_default, in_global) = (format!("default/n/{number}"), format!("n/{number}"));
    let repos =
        BTreeMap::from([("default".to_owned(), changes(&in_default)), ("global".to_owned(), changes(&in_global))]);
    let request = MultiCommitRequest { message: format!("Commit {number}"), repos };
    let call = Call::post("/api/v1/commits")
        .json(&request)?
        .idempotency_key(&format!("crash-{number}"))
        .timeout(Duration::from_secs(5));
    client.send(call).await?.json().await
}

#[test]
#[ignore = "release tier"]
fn no_acknowledged_commit_is_lost() {
    let seed = lab::setting("ECCLUSTER_TEST_SEED").unwrap_or(1);
    eprintln!("ECCLUSTER_TEST_SEED={seed}");
    let mut random = Random(seed);
    let mut server = Server::start();
    let client = server.client();
    let acknowledged: Arc<Mutex<BTreeMap<u64, MultiCommitResponse>>> = Arc::default();
    let (done, progress) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let load = {
        let (acknowledged, done, progress) = (Arc::clone(&acknowledged), Arc::clone(&done), Arc::clone(&progress));
        server.runtime.spawn(async move {
            for number in 1..=COMMITS {
                // Retries have the same idempotency key, so a commit that was applied before a kill is not
                // repeated.
                let response = loop {
                    match commit(&client, number).await {
                        Ok(response) => break response,
                        Err(error) if error.status().is_some_and(|status| status < 500 && status != 429) => {
                            panic!("commit {number}: {error}")
                        }
                        Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                    }
                };
                acknowledged.lock().unwrap().insert(number, response);
                progress.store(number, Ordering::SeqCst);
            }
            done.store(true, Ordering::SeqCst);
        })
    };
    for kill in 1..=KILLS {
        // The kills are spread over the commits. Each comes after a random commit of its share, plus a random
        // delay of up to about the duration of one commit.
        let share = COMMITS / u64::from(KILLS + 1);
        let after = share * u64::from(kill) + random.below(share);
        lab::eventually("commits make progress", || {
            (progress.load(Ordering::SeqCst) >= after || done.load(Ordering::SeqCst)).then_some(())
        });
        std::thread::sleep(Duration::from_micros(random.below(8_000)));
        server.kill();
        server.spawn();
    }
    server.runtime.block_on(load).unwrap();
    server.wait_ready();
    let acknowledged = acknowledged.lock().unwrap();
    assert_eq!(acknowledged.len() as u64, COMMITS);
    check(&server, &acknowledged);
    // The same from disk alone.
    server.kill();
    server.run();
    check(&server, &acknowledged);
}

/// Both repositories have every acknowledged commit once, with the acknowledged id and a revision of its own.
fn check(server: &Server, acknowledged: &BTreeMap<u64, MultiCommitResponse>) {
    let dir = tempfile::tempdir().unwrap();
    for (repo, prefix) in [("default", "default/n"), ("global", "n")] {
        let clone = dir.path().join(repo);
        ok(server.git(dir.path()).args(["clone", "-q", &server.repo_url(repo)]).arg(&clone));
        ok(server.git(&clone).args(["fsck", "--strict", "--no-dangling"]));
        let log = ok(server.git(&clone).args(["log", "--format=%H %s"]));
        let history: BTreeMap<&str, &str> = log.lines().filter_map(|line| line.split_once(' ')).collect();
        for (number, response) in acknowledged {
            let subject = format!("Commit {number}");
            assert_eq!(history.get(response.repos[repo].commit.as_str()).copied(), Some(subject.as_str()), "{repo}");
            assert_eq!(
                std::fs::read_to_string(clone.join(prefix).join(number.to_string())).unwrap(),
                format!("{number}\n")
            );
        }
        let count = history.values().filter(|subject| subject.starts_with("Commit ")).count();
        assert_eq!(count, acknowledged.len(), "{repo} has a commit twice");
        let revisions: BTreeSet<u64> = acknowledged.values().map(|response| response.repos[repo].revision).collect();
        assert_eq!(revisions.len(), acknowledged.len(), "{repo} has used a revision twice");
    }
}
