//! Clients that commit, push, read and watch during faults, and the verification of what they observed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, ClientError, Incoming};
use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, Head, LogEntry, WatchEvent};
use lab::linear::{self, Interval};
use lab::servers::{Access, Lab};
use lab::{DEADLINE, eventually, ok};

use crate::cluster::commits::COMMITS;

/// After this time a client gives up on a commit. Its outcome is unknown then.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A commit that was acknowledged.
#[derive(Debug, Clone)]
struct Acknowledged {
    head: Head,
    path: String,
}

/// What clients observed.
#[derive(Default)]
struct Observations {
    commits: Vec<(Acknowledged, Interval)>,
    /// Commit ids of `main` in ref advertisements.
    reads: Vec<(String, Interval)>,
    /// Commit ids that `git push` has pushed successfully.
    pushed: Vec<String>,
    events: Vec<WatchEvent>,
}

impl Observations {
    /// The history of `main` for the linearizability check. Revisions without an acknowledgement were written
    /// by requests with an unknown outcome, which may have begun at any time.
    fn operations(&self, log: &BTreeMap<u64, String>) -> Vec<linear::Op<String>> {
        let by_id: BTreeMap<&str, u64> = log.iter().map(|(revision, id)| (id.as_str(), *revision)).collect();
        let mut unacknowledged = log.clone();
        let mut operations = Vec::new();
        for (Acknowledged { head, .. }, interval) in &self.commits {
            unacknowledged.remove(&head.revision);
            operations.push(linear::Op::write(head.revision, head.commit.clone(), *interval));
        }
        for (id, interval) in &self.reads {
            let revision = by_id.get(id.as_str()).unwrap_or_else(|| panic!("a read returned {id}, which no log has"));
            operations.push(linear::Op::read(*revision, id.clone(), *interval));
        }
        operations.extend(unacknowledged.into_iter().map(|(revision, id)| linear::Op::maybe(revision, id, 0)));
        operations
    }
}

/// Measures time since the start of the load.
#[derive(Clone, Copy)]
struct Clock(Instant);

impl Clock {
    fn now_ns(self) -> u64 {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap()
    }

    fn since(self, invoked_ns: u64) -> Interval {
        Interval { invoked_ns, answered_ns: self.now_ns() }
    }
}

/// Running clients.
pub struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Observations>>,
}

impl Load {
    /// Starts committers, one reader per running server, a watch, and a git client that pushes.
    pub fn start(lab: &Lab, committers: usize) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let mut load = Load { stop: stop.clone(), clients: Vec::new() };
        let (names, clock) = (lab.running(), Clock(Instant::now()));
        for number in 0..committers {
            // Each prefers another server.
            let mut order = names.clone();
            order.rotate_left(number % names.len());
            let (access, stop) = (lab.access(&order), stop.clone());
            load.spawn(move || run_committer(access, &format!("c{number}"), clock, &stop));
        }
        for name in &names {
            let (access, stop) = (lab.access(&[name]), stop.clone());
            load.spawn(move || run_reader(access, clock, &stop));
        }
        let (access, stop_watch) = (lab.access(&names), stop.clone());
        load.spawn(move || run_watch(access, &stop_watch));
        let repo = lab.path("pusher");
        std::fs::create_dir_all(&repo).unwrap();
        let git = lab.git(&repo);
        let remotes: Vec<String> = names.iter().map(|name| lab.repo_url(name, "default")).collect();
        load.spawn(move || run_git_push(&repo, &git, &remotes, &stop));
        load
    }

    fn spawn(&mut self, client: impl FnOnce() -> Observations + Send + 'static) {
        self.clients.push(std::thread::spawn(client));
    }

    /// Stops the clients, and waits for their last requests.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
        eventually("the clients end", || self.clients.iter().all(JoinHandle::is_finished).then_some(()));
    }

    /// Stops the clients, and verifies their observations against the history of every running server.
    pub fn verify(self, lab: &Lab) {
        self.stop();
        let mut all = Observations::default();
        for client in self.clients {
            let observed = client.join().expect("a client does not panic");
            all.commits.extend(observed.commits);
            all.reads.extend(observed.reads);
            all.pushed.extend(observed.pushed);
            all.events.extend(observed.events);
        }
        eprintln!(
            "{} commits, {} pushes, {} reads, {} events",
            all.commits.len(),
            all.pushed.len(),
            all.reads.len(),
            all.events.len()
        );
        assert!(!all.commits.is_empty() && !all.reads.is_empty() && !all.pushed.is_empty(), "the clients did nothing");
        let newest = eventually("the same head on all servers", || common_head(lab));
        let log = read_equal_logs(lab, newest);
        for (commit, _) in &all.commits {
            let id = log.get(&commit.head.revision);
            assert_eq!(id, Some(&commit.head.commit), "an acknowledged commit is not in the log: {commit:?}");
        }
        linear::check(&all.operations(&log)).unwrap();
        let mut expected = all.events.first().map(|event| event.revision);
        for event in &all.events {
            assert_eq!(Some(event.revision), expected, "the watch missed or repeated a revision");
            assert_eq!(log.get(&event.revision), Some(&event.commit), "the watch received another commit");
            expected = Some(event.revision + 1);
        }
        check_clones(lab, &all);
    }
}

/// The head of all running servers, if they have the same.
pub fn common_head(lab: &Lab) -> Option<Head> {
    let heads: Result<Vec<Head>, _> = lab.running().iter().map(|name| lab.head_at(name, "default")).collect();
    let heads = heads.ok()?;
    heads.iter().all(|head| head == &heads[0]).then(|| heads[0].clone())
}

/// The commit of each revision, which must be the same on all running servers.
fn read_equal_logs(lab: &Lab, newest: Head) -> BTreeMap<u64, String> {
    let logs: Vec<_> = lab.running().into_iter().map(|name| read_log(lab, name, newest.revision)).collect();
    for (log, name) in logs.iter().zip(lab.running()) {
        assert!(log == &logs[0], "the log of {name} differs");
    }
    assert!(logs[0].keys().copied().eq(1..=newest.revision), "revisions are missing");
    logs.into_iter().next().unwrap()
}

/// Reads a server's log from the newest revision to the first, page by page.
fn read_log(lab: &Lab, name: &str, newest: u64) -> BTreeMap<u64, String> {
    lab.with_client(&[name], |client| async move {
        let (mut log, mut next) = (BTreeMap::new(), newest);
        while next > 0 {
            let path = format!("/api/v1/repos/default/log?limit=500&revision=r{next}&min_revision={newest}");
            let page: Vec<LogEntry> = client.get_json(&path).await.unwrap();
            log.extend(page.into_iter().filter_map(|entry| Some((entry.revision?, entry.commit))));
            let oldest = log.keys().next().copied().unwrap();
            assert!(oldest <= next, "the page has no new entries");
            next = oldest - 1;
        }
        log
    })
}

/// A clone of each server must be valid, and contain every acknowledged commit and file.
fn check_clones(lab: &Lab, all: &Observations) {
    for name in lab.running() {
        let clone = lab.path(&format!("clone-{name}"));
        std::fs::create_dir_all(&clone).unwrap();
        ok(lab.git(&clone).args(["clone", "-q", "--bare", &lab.repo_url(name, "default"), "."]));
        ok(lab.git(&clone).args(["fsck", "--strict"]));
        let log = ok(lab.git(&clone).args(["log", "--all", "--format=%H"]));
        let log: BTreeSet<&str> = log.lines().collect();
        let acknowledged = all.commits.iter().map(|(commit, _)| &commit.head.commit).chain(&all.pushed);
        for id in acknowledged {
            assert!(log.contains(id.as_str()), "{id} was acknowledged and is not in git log of {name}");
        }
        let files = ok(lab.git(&clone).args(["ls-tree", "-r", "--name-only", "main"]));
        let committed: BTreeSet<&str> = all.commits.iter().map(|(commit, _)| commit.path.as_str()).collect();
        for path in committed {
            assert!(files.lines().any(|line| line == path), "{path} is not in the tree of {name}");
        }
        std::fs::remove_dir_all(&clone).unwrap();
    }
}

/// Commits new versions of a file of its own.
fn run_committer(access: Access, client_name: &str, clock: Clock, stop: &AtomicBool) -> Observations {
    let path = format!("default/load/{client_name}.txt");
    access.run(|client| async move {
        let mut observed = Observations::default();
        let mut base = head(&client).await;
        for number in 0_u64.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let request = CommitRequest {
                base: base.into(),
                message: format!("{client_name} {number}"),
                changes: vec![ChangeRequest::put(&path, format!("{client_name} {number}\n").into_bytes())],
            };
            let key = format!("{client_name}-{number}");
            let start = clock.now_ns();
            if let Some(response) = commit(&client, &request, &key, stop).await {
                let head = Head { revision: response.revision, commit: response.commit };
                base = head.revision;
                observed.commits.push((Acknowledged { head, path: path.clone() }, clock.since(start)));
            } else {
                // The commit may exist: continue from the current head.
                base = base.max(head(&client).await);
            }
        }
        observed
    })
}

async fn head(client: &ApiClient) -> u64 {
    let start = Instant::now();
    loop {
        match client.get_json::<Head>("/api/v1/repos/default/head").await {
            Ok(head) => return head.revision,
            Err(error) => assert!(start.elapsed() < DEADLINE, "no head: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Repeats a commit with the same idempotency key. Returns `None` if its outcome is still unknown after
/// [`COMMIT_TIMEOUT`], or when the load stops.
async fn commit(client: &ApiClient, request: &CommitRequest, key: &str, stop: &AtomicBool) -> Option<CommitResponse> {
    let start = Instant::now();
    loop {
        match client.post_json_idempotent(COMMITS, request, key).await {
            Ok(response) => return Some(response),
            Err(error) if is_temporary(&error) => {}
            Err(error) => panic!("a commit was refused: {error}"),
        }
        if start.elapsed() > COMMIT_TIMEOUT || stop.load(Ordering::Relaxed) {
            return None;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn is_temporary(error: &ClientError) -> bool {
    error.is_temporary() || error.status().is_none() || matches!(error.status(), Some(429 | 500..=599))
}

/// Reads the ref advertisement of one server, like `git fetch`.
fn run_reader(access: Access, clock: Clock, stop: &AtomicBool) -> Observations {
    access.run(|client| async move {
        let mut observed = Observations::default();
        while !stop.load(Ordering::Relaxed) {
            let start = clock.now_ns();
            let response = client.get_bytes("/default.git/info/refs?service=git-upload-pack", 1 << 20).await;
            let interval = clock.since(start);
            let text = response.as_ref().map(|bytes| String::from_utf8_lossy(bytes)).unwrap_or_default();
            // `003f<40 hex> refs/heads/main`
            let main = text.lines().find_map(|line| line.split_once(" refs/heads/main")).map(|(before, _)| before);
            if let Some(id) = main.and_then(|before| before.get(before.len().checked_sub(40)?..)) {
                observed.reads.push((id.to_owned(), interval));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        observed
    })
}

/// Watches the repository. When its server fails, the client continues at another one.
fn run_watch(access: Access, stop: &AtomicBool) -> Observations {
    access.run(|client| async move {
        let mut observed = Observations::default();
        let mut events = client.events("/api/v1/repos/default/watch?after=1", Some("1".to_owned()));
        while !stop.load(Ordering::Relaxed) {
            let next = tokio::time::timeout(Duration::from_millis(200), events.next()).await;
            if let Ok(Ok(Incoming::Event(event))) = next {
                observed.events.push(serde_json::from_str(&event.data).expect("an event is JSON"));
            }
        }
        observed
    })
}

/// Commits to a branch of its own with `git`, and pushes to the servers in turn. `template` has the program,
/// environment and options of every call.
fn run_git_push(repo: &Path, template: &Command, remotes: &[String], stop: &AtomicBool) -> Observations {
    let git = |args: &[&str]| {
        let mut command = Command::new(template.get_program());
        command.env_clear().envs(template.get_envs().filter_map(|(key, value)| Some((key, value?))));
        command.args(template.get_args()).args(args).current_dir(repo);
        command.output().unwrap()
    };
    let mut observed = Observations::default();
    assert!(git(&["init", "-q", "-b", "main", "."]).status.success());
    for (number, remote) in remotes.iter().cycle().enumerate() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        // The branch starts at the cluster's `main`. The fetch may fail during a fault.
        let has_commits = git(&["rev-parse", "-q", "--verify", "HEAD"]).status.success();
        let fetch_main = || {
            git(&["fetch", "-q", remote, "main"]).status.success()
                && git(&["reset", "-q", "--hard", "FETCH_HEAD"]).status.success()
        };
        if !has_commits && !fetch_main() {
            continue;
        }
        std::fs::write(repo.join("pushed.txt"), format!("{number}\n")).unwrap();
        assert!(git(&["add", "-A"]).status.success());
        assert!(git(&["commit", "-q", "-m", &format!("push {number}")]).status.success());
        if git(&["push", "-q", remote, "HEAD:side"]).status.success() {
            let head = git(&["rev-parse", "HEAD"]);
            observed.pushed.push(String::from_utf8_lossy(&head.stdout).trim().to_owned());
        }
    }
    observed
}
