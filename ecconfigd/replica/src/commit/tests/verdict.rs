//! Validating beside the queue.

use std::collections::VecDeque;

use ec_wire::StepReport;
use repos::TreeChange;
use tokio::sync::oneshot;

use crate::actor::Actor;
use crate::commit::queue::{Queued, can_build_inline};
use crate::commit::{BatchBuilder, CommitAnswer, CommitRequest, Decision, Job};
use crate::core::Core;
use crate::core::tests::{name, put, reopened, request, started};
use crate::entry::ReportRecord;
use crate::error::Error;

/// n1 reports that its services install these directories.
async fn install(core: &Core, directories: &[&str]) {
    let steps: Vec<StepReport> = StepReport::installs(directories.iter().copied()).into_iter().collect();
    let report = serde_json::json!({ "program": "agent", "serial": 1, "state": "healthy", "steps": steps });
    let json = serde_json::to_vec(&report).unwrap();
    core.reports().store(ReportRecord { node: "n1".parse().unwrap(), program: "agent".into(), json }).await.unwrap();
}

fn base(core: &Core) -> u64 {
    core.repos().head(&name("default")).unwrap().revision
}

async fn commit(core: &Core, changes: Vec<TreeChange>) -> Result<CommitAnswer, Error> {
    core.commit(&Actor::Server, request(base(core), changes)).await
}

fn refusal(result: Result<CommitAnswer, Error>) -> String {
    match result {
        Err(Error::Refused { mistakes }) => mistakes.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn templates_are_checked_for_installing_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let broken = |path: &str| vec![put(path, "a\n{{ vars.missing }}\n")];
    commit(&core, broken("default/nginx/a.conf.j2")).await.unwrap();
    install(&core, &["nginx"]).await;
    let refused = refusal(commit(&core, broken("default/nginx/b.conf.j2")).await);
    assert!(refused.contains("default/nginx/b.conf.j2:2") && refused.contains("(node n1)"), "{refused}");
    commit(&core, broken("default/other/b.conf.j2")).await.unwrap();
    core.shutdown().await;
    drop(core);
    // The reports are in the state.
    let core = reopened(dir.path()).await;
    refusal(commit(&core, broken("default/nginx/c.conf.j2")).await);
    install(&core, &[]).await;
    commit(&core, broken("default/nginx/d.conf.j2")).await.unwrap();
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_templates_delay_no_other_commit() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    install(&core, &["nginx"]).await;
    let slow = "{% for i in range(1000) %}{% for j in range(400) %}{% endfor %}{% endfor %}";
    let changes = (0..10).map(|number| put(&format!("default/nginx/{number}.j2"), slow)).collect();
    let request = request(base(&core), changes);
    let committer = core.clone();
    let slow = tokio::spawn(async move { committer.commit(&Actor::Server, request).await });
    let mut others = 0;
    while !slow.is_finished() {
        commit(&core, vec![put("default/other.txt", &others.to_string())]).await.unwrap();
        others += 1;
    }
    assert!(slow.await.unwrap().unwrap().repos[&name("default")].changed);
    assert!(others > 5, "{others} commits while ten slow templates were validated");
    core.shutdown().await;
}

fn word<T>(decision: &Decision<T>) -> &'static str {
    match decision {
        Decision::Answered(Err(_)) => "refused",
        Decision::Answered(Ok(_)) => "answered",
        Decision::Proposed(_) => "proposed",
        Decision::Deferred => "deferred",
        Decision::Stale => "stale",
    }
}

/// What the queue says about a change that was validated before another one, and validating it again after that.
async fn after(core: &Core, request: &CommitRequest, other: TreeChange) -> [&'static str; 2] {
    let state = core.proposer().state;
    let mut beside =
        BatchBuilder::beside_queue(state.clone(), Default::default(), 0, crate::actor::Actor::Server).unwrap();
    assert_eq!(word(&beside.commit(request, None)), "proposed");
    let verdict = beside.verdict.take().unwrap();
    commit(core, vec![other]).await.unwrap();
    let queued = BatchBuilder::new(state.clone(), Default::default(), 0, crate::actor::Actor::Server)
        .unwrap()
        .commit(request, Some(&verdict));
    let mut beside = BatchBuilder::beside_queue(state, Default::default(), 0, crate::actor::Actor::Server).unwrap();
    [word(&queued), word(&beside.commit(request, Some(&verdict)))]
}

#[tokio::test(flavor = "multi_thread")]
async fn verdicts_hold_until_inputs_change() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    install(&core, &["nginx"]).await;
    commit(&core, vec![put("default/vars.toml", "a = 1\n")]).await.unwrap();
    let request = request(2, vec![put("default/nginx/a.j2", "{{ vars.a }}")]);
    assert_eq!(after(&core, &request, put("default/other.txt", "x")).await, ["proposed"; 2]);
    assert_eq!(after(&core, &request, put("default/vars.toml", "a = 2\n")).await, ["stale", "proposed"]);
    assert_eq!(after(&core, &request, put("n1/vars.toml", "b = 1\n")).await, ["stale", "proposed"]);
    assert_eq!(after(&core, &request, put("default/vars.toml", "b = 1\n")).await, ["stale", "refused"]);
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn merged_changes_are_validated_again() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    commit(&core, vec![put("default/x", "0")]).await.unwrap();
    let before = base(&core);
    commit(&core, vec![put("default/x", "1")]).await.unwrap();
    // Only after the other commit does this one change x.
    let request = request(before, vec![put("default/x", "1"), put("default/y", "")]);
    assert_eq!(after(&core, &request, put("default/x", "0")).await, ["stale", "proposed"]);
    core.shutdown().await;
}

/// The gate may render templates for any file.
#[tokio::test(flavor = "multi_thread")]
async fn unvalidated_commits_are_not_built_inline() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    for (directories, is_inline) in [(&[][..], true), (&["nginx"], false)] {
        install(&core, directories).await;
        let change = request(base(&core), vec![put("default/a", "1")]);
        let jobs = VecDeque::from([Queued::new(Actor::Server, Job::Commit(Box::new(change), oneshot::channel().0))]);
        assert_eq!(can_build_inline(&core.proposer().state.view(), &jobs), is_inline, "{directories:?}");
    }
    core.shutdown().await;
}
