#![allow(clippy::unwrap_used)]
//! Golden scripts for the Committer (`stories/`): each command is printed with its effects.
//!
//! ```text
//! commit A base=1 default/a.txt="one"      several lines without `serve` in between form one batch
//! serve                                    builds and proposes the batch; prints every answer and the heads
//! ```

mod push;
mod verdict;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::Arc;

use ec_wire::RevisionSpec;
use repos::{RepoPath, TreeChange};
use tokio::sync::oneshot;

use super::queue::{Committer, Queued, can_build_inline};
use super::*;
use crate::actor::Actor;
use crate::core::Core;
use crate::core::tests::{author, name, put, started};
use crate::error::{Error, Result};

/// Hardly compressible text, the same each time.
pub(crate) fn noise_text(bytes: usize) -> String {
    hex::encode(push::noise(bytes / 2))
}

/// Splits a command into words and removes the quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    let mut chars = line.chars();
    while let Some(char) = chars.next() {
        match char {
            '"' => quoted = !quoted,
            '\\' if quoted => match chars.next() {
                Some('n') => words.last_mut().unwrap().push('\n'),
                Some(other) => words.last_mut().unwrap().push(other),
                None => {}
            },
            ' ' if !quoted => words.push(String::new()),
            other => words.last_mut().unwrap().push(other),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Parses `base=1 [repo:]path="text" -path path>other key=k`; a repository name ends with `:`.
fn commit_request(args: &[String]) -> CommitRequest {
    let mut request = CommitRequest::new(author(), "story".into(), BTreeMap::new());
    let mut base = RevisionSpec::Number(1);
    for word in args {
        if let Some(text) = word.strip_prefix("base=") {
            base = text.parse().unwrap();
            continue;
        }
        if let Some(key) = word.strip_prefix("key=") {
            request.idempotency_key = Some(key.into());
            continue;
        }
        let (repo, rest) = word.split_once(':').unwrap_or(("default", word));
        let path = |text: &str| RepoPath::new(text).unwrap();
        let change = match rest.split_once('=') {
            Some((at, text)) => put(at, text),
            None => match (rest.strip_prefix('-'), rest.split_once('>')) {
                (Some(at), _) => TreeChange::Delete { path: path(at) },
                (None, Some((from, to))) => TreeChange::Rename { from: path(from), to: path(to) },
                _ => panic!("what is {word:?}?"),
            },
        };
        let part = request.repos.entry(name(repo));
        part.or_insert_with(|| RepoChange { base: base.clone(), changes: vec![] }).changes.push(change);
    }
    request
}

fn show(result: Result<CommitAnswer>) -> String {
    match result {
        Ok(answer) => {
            let part = |(name, one): (_, &Committed)| {
                format!("{name} r{}{}", one.head.revision, if one.changed { "" } else { " unchanged" })
            };
            let parts: Vec<String> = answer.repos.iter().map(part).collect();
            format!("{}{}", parts.join(", "), if answer.replayed { " (replayed)" } else { "" })
        }
        Err(Error::Conflict { paths }) => {
            let part = |path: &ec_wire::ConflictPath| format!("{}:{} ({})", path.repo, path.path, path.reason);
            format!("conflict: {}", paths.iter().map(part).collect::<Vec<_>>().join(", "))
        }
        Err(Error::Refused { mistakes }) => {
            let part = |mistake: &ec_wire::Mistake| mistake.to_string();
            format!("refused: {}", mistakes.iter().map(part).collect::<Vec<_>>().join("; "))
        }
        Err(error) => format!("error: {error}"),
    }
}

fn heads(core: &Core) -> String {
    let mut out = String::new();
    for (name, repo) in core.repos().all() {
        let reader = core.repos().store(&name).unwrap().reader().unwrap();
        let tree = reader.tree_of(repo.head.commit).unwrap();
        let files: Vec<String> = reader
            .list(tree, None, true)
            .unwrap()
            .iter()
            .map(|entry| {
                let data = reader.blob(entry.id, 1 << 20).unwrap();
                format!("{}={:?}", entry.path, String::from_utf8_lossy(&data))
            })
            .collect();
        writeln!(out, "  {name} r{}: {}", repo.head.revision, files.join(" ")).unwrap();
    }
    out
}

async fn run(script: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let mut committer = Committer::of(core.proposer(), Default::default(), Arc::default());
    let (mut out, mut jobs, mut answers) = (String::new(), VecDeque::new(), Vec::new());
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        writeln!(out, "> {line}").unwrap();
        let args = words(line);
        match args[0].as_str() {
            "commit" => {
                let (answer, answered) = oneshot::channel();
                jobs.push_back(Queued::new(Actor::Server, Job::Commit(Box::new(commit_request(&args[2..])), answer)));
                answers.push((args[1].clone(), answered));
            }
            "create" => {
                let (answer, answered) = oneshot::channel();
                let new = NewRepo { repo: name(&args[1]), author: author(), files: vec![], key: None };
                jobs.push_back(Queued::new(Actor::Server, Job::Create(Box::new(new), answer)));
                answers.push((args[1].clone(), answered));
            }
            "serve" => {
                let before = core.group().applied;
                committer.serve(std::mem::take(&mut jobs)).await;
                while !committer.deferred.is_empty() {
                    writeln!(out, "  {} left for the next batch", committer.deferred.len()).unwrap();
                    let deferred = std::mem::take(&mut committer.deferred);
                    committer.serve(deferred).await;
                }
                for (who, answered) in answers.drain(..) {
                    writeln!(out, "  {who}: {}", show(answered.await.unwrap())).unwrap();
                }
                writeln!(out, "  {} log entries", core.group().applied - before).unwrap();
                out.push_str(&heads(&core));
            }
            other => panic!("what is {other:?}?"),
        }
    }
    core.shutdown().await;
    out
}

macro_rules! stories {
    ($($name:ident),* $(,)?) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            let script = include_str!(concat!("stories/", stringify!($name), ".txt"));
            let output = run(script).await;
            insta::with_settings!({ omit_expression => true, prepend_module_to_snapshot => false, snapshot_path => "stories" }, {
                insta::assert_snapshot!(stringify!($name), output);
            });
        }
    )*};
}

stories!(same_file, disjoint, renames, two_repositories, keys, no_change, rules, bases, creation);

/// Commits that are built on an async thread need no merge, no search in the history, and no check of
/// documents.
#[tokio::test(flavor = "multi_thread")]
async fn only_simple_commits_are_built_inline() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let first = core.repos().head(&name("default")).unwrap().commit;
    core.commit(&Actor::Server, commit_request(&["default/a=1".into()])).await.unwrap();
    let head = core.repos().head(&name("default")).unwrap().commit;
    let state = core.proposer().state;
    let jobs = |args: &str| -> VecDeque<Queued> {
        let requests =
            args.split(" & ").map(|args| commit_request(&args.split(' ').map(Into::into).collect::<Vec<_>>()));
        requests
            .map(|request| Queued::new(Actor::Server, Job::Commit(Box::new(request), oneshot::channel().0)))
            .collect()
    };
    let many = (0..100).map(|number| format!(" default/f{number}=x")).collect::<String>();
    for (args, inline) in [
        ("base=2 default/a=2".to_owned(), true),
        (format!("base={head} default/a=2 default/b=1"), true),
        ("base=1 default/a=2".to_owned(), false),
        (format!("base={first} default/a=2"), false),
        (format!("base={} default/a=2", &head.to_string()[..12]), false),
        ("base=2 default/logd.toml=x".to_owned(), false),
        ("base=2 -default/a".to_owned(), false),
        ("base=2 default/a=2 & base=2 default/b=1".to_owned(), false),
        (format!("base=2{many}"), false),
        (format!("base=2 default/a={}", "x".repeat(100_000)), false),
        ("base=2 none:a=2".to_owned(), false),
    ] {
        assert_eq!(can_build_inline(&state.view(), &jobs(&args)), inline, "{}", &args[..args.len().min(60)]);
    }
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_clients_lose_no_commit() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let mut tasks = Vec::new();
    for client in 0..8 {
        let core = core.clone();
        tasks.push(tokio::spawn(async move {
            for number in 0..10 {
                let args = [format!("base={}", 1), format!("default/c{client}/f{number}=x")];
                let answer = core.commit(&Actor::Server, commit_request(&args)).await.unwrap();
                assert!(answer.repos[&name("default")].changed);
            }
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(core.repos().head(&name("default")).unwrap().revision, 81);
    let figures = core.figures();
    assert!(figures.entries < figures.requests, "a burst shares entries: {figures:?}");
    let reader = core.repos().store(&name("default")).unwrap().reader().unwrap();
    let head = core.repos().head(&name("default")).unwrap().commit;
    assert_eq!(reader.list(reader.tree_of(head).unwrap(), None, true).unwrap().len(), 81);
    let chain = reader.log(head, &repos::LogOptions { limit: 1000, ..Default::default() }).unwrap();
    assert_eq!(chain.len(), 81, "one history, one commit per revision");
    core.shutdown().await;
}

#[test]
fn only_changes_of_installed_files_wait_for_templates() {
    let installed = ["nginx", "mail/relay"].into();
    for (change, expected) in [
        ("default/motd/text=x", false),
        ("default/nginx=x", false),
        ("default/nginx-old/a=x", false),
        ("default/mail/other=x", false),
        ("default/nginx/sites/a.j2=x", true),
        ("web1/mail/relay/map=x", true),
        ("default/app.toml=x", true),
    ] {
        assert_eq!(queue::may_be_installed(&installed, &commit_request(&[change.into()])), expected, "{change}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_queues_and_oversized_commits_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let limit = crate::core::CoreLimits::default().max_commit_bytes as usize;
    let large = commit_request(&[format!("default/x={}", "y".repeat(limit + 1))]);
    assert!(matches!(core.commit(&Actor::Server, large).await, Err(Error::TooLarge { .. })));

    let (queue, committer) = CommitQueue::new(core.proposer(), Default::default(), 1);
    tokio::spawn(committer);
    // The Committer's task cannot run before this one yields, so the second job does not fit.
    let job = || {
        let (answer, answered) = oneshot::channel();
        (Job::Commit(Box::new(commit_request(&["default/q=1".into()])), answer), answered)
    };
    let runtime = tokio::runtime::Handle::current();
    let results: Vec<Result<()>> = std::thread::spawn(move || {
        let _guard = runtime.enter();
        (0..2000).map(|_| queue.submit(&Actor::Server, job().0)).collect()
    })
    .join()
    .unwrap();
    assert!(results.iter().any(|result| matches!(result, Err(Error::Overloaded { .. }))));
    core.shutdown().await;
    let late = core.commit(&Actor::Server, commit_request(&["default/z=1".into()])).await;
    assert!(matches!(late, Err(Error::Unavailable(_) | Error::NotDone(_))));
}

/// Over the API, too, a commit may be larger than a log entry.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_commit_is_uploaded_in_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let before = core.group().applied;
    let noise = push::noise(6 << 20);
    let content = repos::Content::Bytes(noise.clone().into());
    let change = TreeChange::Put { path: RepoPath::new("default/noise").unwrap(), mode: None, content };
    let mut request = commit_request(&["default/small=x".into()]);
    request.repos.get_mut(&name("default")).unwrap().changes.push(change);
    let answer = core.commit(&Actor::Server, request).await.unwrap();
    assert!(core.group().applied - before >= 6, "six chunks and the entry that names them");
    let head = answer.repos[&name("default")].head.commit;
    let reader = core.repos().store(&name("default")).unwrap().reader().unwrap();
    let file = reader.read(head, &RepoPath::new("default/noise").unwrap(), 8 << 20).unwrap().unwrap();
    assert_eq!(file.data, noise);
    core.shutdown().await;
}

/// A check that is newer than a file does not keep its repository from being copied.
#[tokio::test(flavor = "multi_thread")]
async fn former_mistakes_can_be_copied() {
    use crate::core::tests::request;

    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let rules = RepoPath::new(".gate.toml").unwrap();
    let exempt = put(".gate.toml", "skip_syntax = [\"**\"]\n");
    core.commit(&Actor::Server, request(1, vec![exempt, put("default/twice.yaml", "a: 1\na: 2\n")])).await.unwrap();
    core.commit(&Actor::Server, request(2, vec![TreeChange::Delete { path: rules }])).await.unwrap();
    let copy =
        core.subclusters().copy_tip(&Actor::Server, &name("default"), &name("south"), &author(), None).await.unwrap();
    assert_eq!(copy.revision, 1);
    let new = request(3, vec![put("default/other.yaml", "a: 1\na: 2\n")]);
    assert!(matches!(core.commit(&Actor::Server, new).await, Err(Error::Refused { .. })));
    core.shutdown().await;
}
