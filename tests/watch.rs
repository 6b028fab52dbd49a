//! Watches over real connections and restarts: `eccfg watch --exec`, long polls and event streams.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, Call, Incoming};
use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, WatchEvent};
use lab::{Server, eventually};

/// A running `eccfg watch`, in the server's directory.
struct Watch {
    child: Child,
    stderr: PathBuf,
}

impl Watch {
    fn start(server: &Server, name: &str, arguments: &[&str]) -> Watch {
        let stderr = server.dir.path().join(format!("{name}.err"));
        let mut eccfg = server.eccfg(&server.dir.path().join("nowhere"));
        let log = std::fs::OpenOptions::new().create(true).append(true).open(&stderr).unwrap();
        eccfg
            .env_remove("ECCFG_WC")
            .current_dir(server.dir.path())
            .arg("watch")
            .args(arguments)
            .stdout(Stdio::null())
            .stderr(log);
        Watch { child: eccfg.spawn().unwrap(), stderr }
    }

    fn stderr(&self) -> String {
        std::fs::read_to_string(&self.stderr).unwrap()
    }

    fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.stderr.display(), self.stderr());
        }
    }
}

/// A command for `--exec` that appends a line about its revision to the file `runs`.
const LOG_RUN: &str = "echo $EC_REPO $EC_REVISION $EC_COMMIT >> runs";

/// The line that [`LOG_RUN`] writes for a commit.
fn run_of(commit: &CommitResponse) -> String {
    format!("default {} {}", commit.revision, commit.commit)
}

fn lines(path: &Path) -> Vec<String> {
    std::fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[test]
fn command_runs_once_per_revision_across_restarts() {
    let mut server = Server::start();
    let runs = server.dir.path().join("runs");
    let start = server.head("default").revision.to_string();
    let command = format!("{LOG_RUN}; test -e good || {{ echo 'no good' >&2; exit 3; }}");
    let watch = Watch::start(
        &server,
        "watch",
        &["--repo", "default", "--path", "default/mail/**", "--after", &start, "--exec", &command],
    );
    let commit = |server: &Server, path: &str| server.commit("default", "Change", &[(path, path)]).unwrap();
    let mut expected = Vec::new();

    // A failed command is reported, and the watch continues with the next revision.
    let first = commit(&server, "default/mail/a");
    expected.push(run_of(&first));
    eventually("the failure is reported", || {
        watch.stderr().contains(&format!("at revision {}: the command ended with", first.revision)).then_some(())
    });
    assert!(watch.stderr().contains("no good"), "{}", watch.stderr());
    std::fs::write(server.dir.path().join("good"), "").unwrap();

    // Only revisions with a matching path run it, and only those of this repository.
    commit(&server, "default/web/a");
    expected.push(run_of(&commit(&server, "default/mail/deep/b")));
    commit(&server, "default/mail.conf");
    server.commit("global", "Change", &[("default/mail/x", "another repository")]).unwrap();
    expected.push(run_of(&commit(&server, "default/mail/c")));
    eventually("all runs before the restart", || (lines(&runs).len() >= expected.len()).then_some(()));

    // Revisions from before and after a crash of the server arrive once and in order.
    expected.push(run_of(&commit(&server, "default/mail/d")));
    server.kill();
    eventually("the outage is reported", || watch.stderr().contains("lost the server").then_some(()));
    server.run();
    for number in 0..10 {
        expected.push(run_of(&commit(&server, &format!("default/mail/after-{number}"))));
        commit(&server, &format!("default/other/{number}"));
    }
    eventually("all runs after the restart", || (lines(&runs).len() >= expected.len()).then_some(()));
    assert!(watch.stderr().contains("a server answers again"), "{}", watch.stderr());

    // Events are in order, so a repeated run of an earlier revision would be in the file before this last
    // one.
    expected.push(run_of(&commit(&server, "default/mail/last")));
    eventually("the last run", || (lines(&runs).last() == expected.last()).then_some(()));
    assert_eq!(lines(&runs), expected);
    assert_eq!(watch.stderr().matches("the command ended with").count(), 1);
}

/// A watch that is killed before it has stored a command's success repeats that command, and skips none.
#[test]
fn killed_watch_resumes_from_its_state_file() {
    let server = Server::start();
    let runs = server.dir.path().join("runs");
    let command = format!("{LOG_RUN}; touch held; while test -e hold; do sleep 0.01; done");
    let arguments = ["--repo", "default", "--state", "state", "--exec", command.as_str()];
    let watch = Watch::start(&server, "watch", &arguments);
    let state = server.dir.path().join("state");
    eventually("the first state is stored", || state.exists().then_some(()));
    let commit = |number: u32| server.commit("default", "Change", &[("default/x", &number.to_string())]).unwrap();
    let first = commit(1);
    eventually("the first revision is stored", || {
        let text = std::fs::read_to_string(&state).ok()?;
        text.contains(&format!("\"revision\":{}", first.revision)).then_some(())
    });
    std::fs::write(server.dir.path().join("hold"), "").unwrap();
    std::fs::remove_file(server.dir.path().join("held")).unwrap();
    let interrupted = commit(2);
    eventually("the second command runs", || server.dir.path().join("held").exists().then_some(()));
    watch.kill();
    let missed = commit(3);
    std::fs::remove_file(server.dir.path().join("hold")).unwrap();
    let _watch = Watch::start(&server, "resumed watch", &arguments);
    let last = commit(4);
    let expected = [&first, &interrupted, &interrupted, &missed, &last].map(run_of);
    eventually("all runs", || (lines(&runs).len() >= expected.len()).then_some(()));
    assert_eq!(lines(&runs), expected);
}

/// Commits a file on top of the head of `default`. Returns the revision.
async fn put(client: &ApiClient, path: String, content: String) -> u64 {
    let base: ec_wire::Head = client.get_json("/api/v1/repos/default/head").await.unwrap();
    let changes = vec![ChangeRequest::put(path, content.into_bytes())];
    let request = CommitRequest { base: base.revision.into(), message: "Change".into(), changes };
    let response: CommitResponse = client.post_json("/api/v1/repos/default/commits", &request).await.unwrap();
    response.revision
}

#[test]
fn long_poll_returns_first_match_or_304() {
    let server = Server::start();
    let after = server.head("default").revision;
    let client = server.client();
    server.runtime.block_on(async {
        let path = format!("/api/v1/repos/default/watch?after={after}&path=default/mail/**");
        let begun = Instant::now();
        let poll = Call::get(&path).header("prefer", "wait=1").timeout(Duration::from_secs(30));
        let other = put(&client, "default/other".into(), "other".into());
        let (reply, _) = tokio::join!(client.send(poll), other);
        assert_eq!(reply.unwrap().status().as_u16(), 304);
        assert!(begun.elapsed() >= Duration::from_secs(1), "it did not wait: {:?}", begun.elapsed());

        // An earlier revision is returned at once, and a new one as soon as it is committed.
        let first = put(&client, "default/mail/a".into(), "a".into()).await;
        put(&client, "default/mail/b".into(), "b".into()).await;
        let wait = Duration::from_secs(50);
        let event: WatchEvent = client.long_poll(&path, wait).await.unwrap().expect("an event");
        assert_eq!((event.revision, event.paths), (first, vec!["default/mail/a".to_owned()]));
        let path = format!("/api/v1/repos/default/watch?after={}&path=default/mail/**", first + 1);
        let begun = Instant::now();
        let (event, third) = tokio::join!(
            client.long_poll::<WatchEvent>(&path, wait),
            put(&client, "default/mail/c".into(), "c".into())
        );
        assert_eq!(event.unwrap().expect("an event").revision, third);
        assert!(begun.elapsed() < wait, "the event came only with the timeout");
    });
}

/// Readers disconnect and resume while clients commit concurrently, and the server is killed once.
#[test]
fn resumed_streams_have_every_revision_once() {
    const WRITERS: u64 = 4;
    const COMMITS_PER_WRITER: u64 = 20;
    let mut server = Server::start();
    let after = server.head("default").revision;
    let client = server.client();
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let client = client.clone();
            server.runtime.spawn(async move {
                for number in 0..COMMITS_PER_WRITER {
                    let path = format!("default/w/{writer}/{number}");
                    let changes = vec![ChangeRequest::put(path, b"x".to_vec())];
                    let request = CommitRequest { base: after.into(), message: "Change".into(), changes };
                    loop {
                        // Retries have the same idempotency key, so each commit is applied once.
                        let call = Call::post("/api/v1/repos/default/commits")
                            .json(&request)
                            .unwrap()
                            .idempotency_key(&format!("{writer}-{number}"))
                            .timeout(Duration::from_secs(5));
                        match client.send(call).await {
                            Ok(_) => break,
                            Err(error) => assert!(error.is_temporary(), "{error}"),
                        }
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                }
            })
        })
        .collect();
    let last = after + WRITERS * COMMITS_PER_WRITER;
    let (sender, seen) = std::sync::mpsc::channel();
    let readers: Vec<_> = (1..=3)
        .map(|reader: usize| {
            let (client, sender) = (client.clone(), sender.clone());
            server.runtime.spawn(async move {
                let mut revisions: Vec<u64> = Vec::new();
                // Each reader disconnects after another number of events, and resumes after the last one.
                while revisions.last() != Some(&last) {
                    let id = revisions.last().copied().unwrap_or(after).to_string();
                    let mut stream = client.events("/api/v1/repos/default/watch", Some(id));
                    let mut events = 0;
                    while events < reader * 3 && revisions.last() != Some(&last) {
                        if let Incoming::Event(event) = stream.next().await.unwrap() {
                            let change: WatchEvent = serde_json::from_str(&event.data).unwrap();
                            assert_eq!(event.id, Some(change.revision.to_string()));
                            revisions.push(change.revision);
                            let _ = sender.send(change.revision);
                            events += 1;
                        }
                    }
                }
                revisions
            })
        })
        .collect();
    // Kill the server when a reader has seen half of the revisions.
    let middle = after + WRITERS * COMMITS_PER_WRITER / 2;
    while seen.recv_timeout(lab::DEADLINE).expect("events arrive") < middle {}
    server.kill();
    server.run();
    let expected: Vec<u64> = (after + 1..=last).collect();
    server.runtime.block_on(async {
        for writer in writers {
            writer.await.unwrap();
        }
        for reader in readers {
            let revisions = tokio::time::timeout(lab::DEADLINE, reader).await.expect("in time").unwrap();
            assert_eq!(revisions, expected);
        }
    });
}
