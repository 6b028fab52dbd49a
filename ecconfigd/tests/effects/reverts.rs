//! Reverts while more revisions are open than the Committer can combine.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Site, delete, put, service};
use crate::support::DEADLINE;

const VARIABLES: &str = "default/vars.toml";
const USUAL: &str = "a = 1\nb = 1\n\n\nc = 1\n";
const PLANTED: &str = "a = 2\nb = 1\n\n\nc = 1\n";

/// A paused rollout with a queue. The job uses the variable `a` only if both `masks` are reverted, and nothing else is.
struct Queue {
    site: Site,
    masks: [u64; 2],
}

impl Queue {
    async fn start() -> Self {
        let site = Site::start(json!({})).await;
        let files = [
            (VARIABLES, USUAL),
            ("default/jobs/job.j2", "{% include '/parts/outer' %}"),
            ("default/parts/outer", "{% include '/parts/inner' %}"),
            ("default/parts/inner", "fixed"),
            (".rollout.toml", "[[ring]]\nname = 'canary'\nnodes = ['n1']\nhold = '1h'\n[[ring]]\nname = 'others'\n"),
        ];
        site.declare("n1", &[service("jobs", true)]).await;
        site.0.commit("default", &files).await;
        site.0.commit("default", &[("default/jobs/other", "x")]).await;
        assert!(site.0.post("/api/v1/repos/default/rollout", &json!({"action": "pause"})).await.status().is_success());

        site.0.commit("default", &[("default/parts/inner", "{{ vars.a }}")]).await;
        let outer = site.0.commit("default", &[("default/parts/outer", "fixed")]).await;
        let job = site.0.commit("default", &[("default/jobs/job.j2", "fixed")]).await;
        site.0.commit("default", &[("default/one.txt", "x")]).await;
        Self { site, masks: [outer, job] }
    }

    /// Returns the messages of the reverts that follow, oldest first, when the last one has been committed.
    async fn abort(&self, revision: u64) -> Vec<String> {
        let server = &self.site.0;
        let repo = "default".parse().unwrap();
        let head = server.head("default").await;
        assert_eq!(server.post("/api/v1/repos/default/abort", &json!({"revision": revision})).await.status(), 200);
        let deadline = Instant::now() + DEADLINE;
        loop {
            let later = head + 1..=server.head("default").await;
            let repos = server.server.app().core.repos();
            let messages: Vec<String> =
                later.map(|number| repos.revision_record(&repo, number).unwrap().message).collect();
            if messages.last().is_some_and(|last| last.starts_with(&format!("Revert revision {revision} "))) {
                return messages;
            }
            assert!(Instant::now() < deadline, "r{revision} is not reverted: {messages:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the servers' account of a revision's rollout has this text.
    async fn wait_for(&self, revision: u64, text: &str) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let answer = self.site.0.get(&format!("/api/v1/repos/default/rollouts/{revision}")).await;
            let rollout = answer.text().await.unwrap();
            if rollout.contains(text) {
                return;
            }
            assert!(Instant::now() < deadline, "no {text} in {rollout}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn commit(&self, user: &str, repo: &str, changes: &[Value]) -> u64 {
        let (status, text) = self.site.send(user, repo, "commits", changes).await;
        assert_eq!(status, 201, "{text}");
        self.site.0.head(repo).await
    }

    async fn file(&self, repo: &str, path: &str) -> Option<String> {
        let answer = self.site.0.get(&format!("/api/v1/repos/{repo}/files/{path}")).await;
        let exists = answer.status() != 404;
        exists.then_some(answer.text().await.unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reverts_among_many_revisions_activate_nothing() {
    for order in [[0, 1], [1, 0]] {
        let queue = Queue::start().await;
        let planted = queue.commit("dev", "default", &[put(VARIABLES, PLANTED)]).await;
        // Harmless, although an administrator then has a job use it.
        let later = PLANTED.replace("c = 1", "c = 2");
        queue.commit("dev", "default", &[put(VARIABLES, &later)]).await;
        queue.commit("admin", "default", &[put("default/jobs/second.j2", "{{ vars.c }}")]).await;

        assert_eq!(queue.abort(queue.masks[order[0]]).await.len(), 1);
        assert_eq!(queue.file("default", VARIABLES).await, Some(later));

        let reverts = queue.abort(queue.masks[order[1]]).await;
        let reason =
            format!("activate r{planted} of default, which lacks the permission control for the service jobs on n1");
        assert!(reverts.len() == 2 && reverts[0].contains(&reason), "{reverts:?}");
        assert_eq!(queue.file("default", VARIABLES).await, Some(USUAL.replace("c = 1", "c = 2")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflict_with_a_planted_change_blocks_nothing() {
    let queue = Queue::start().await;
    queue.commit("dev", "default", &[put(VARIABLES, PLANTED)]).await;
    let beside = PLANTED.replace("b = 1", "b = 2");
    queue.commit("dev", "default", &[put(VARIABLES, &beside.replace("a = 2", "a = 3"))]).await;
    queue
        .commit("admin", "default", &[put(VARIABLES, &beside.replace("a = 2", "a = 3").replace("c = 1", "c = 2"))])
        .await;

    queue.abort(queue.masks[0]).await;
    assert_eq!(queue.abort(queue.masks[1]).await.len(), 3);
    assert_eq!(queue.file("default", VARIABLES).await, Some(USUAL.replace("c = 1", "c = 2")));
}

#[tokio::test(flavor = "multi_thread")]
async fn change_in_global_is_not_activated_either() {
    let queue = Queue::start().await;
    queue.commit("admin", "global", &[put("vars.toml", "a = 1\n")]).await;
    queue.commit("admin", "default", &[delete(VARIABLES)]).await;
    queue.commit("dev", "global", &[put("vars.toml", "a = 2\n")]).await;

    queue.abort(queue.masks[0]).await;
    assert_eq!(queue.file("global", "vars.toml").await.as_deref(), Some("a = 2\n"));
    queue.abort(queue.masks[1]).await;
    assert_eq!(queue.file("global", "vars.toml").await.as_deref(), Some("a = 1\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn revert_uncovers_no_planted_value() {
    let queue = Queue::start().await;
    queue.commit("dev", "default", &[put(VARIABLES, &USUAL.replace("c = 1", "c = 'planted'"))]).await;
    let cover = queue.commit("dev", "default", &[put(VARIABLES, &USUAL.replace("c = 1", "c = 3"))]).await;
    queue.commit("admin", "default", &[put("default/jobs/second.j2", "{{ vars.c }}")]).await;

    let server = &queue.site.0;
    assert_eq!(server.post("/api/v1/repos/default/abort", &json!({"revision": cover})).await.status(), 200);
    let reason = format!("a later commit depends on r{cover} of default, which lacks the permission control");
    queue.wait_for(cover, &reason).await;
    assert_eq!(queue.file("default", VARIABLES).await, Some(USUAL.replace("c = 1", "c = 3")));
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_change_is_reverted_below_later_commits() {
    let queue = Queue::start().await;
    let changed = USUAL.replace("b = 1", "b = 2");
    let unused = queue.commit("dev", "default", &[put(VARIABLES, &changed)]).await;
    let job = put("default/jobs/second.j2", "{{ vars.c }}");
    queue.commit("admin", "default", &[job, put(VARIABLES, &changed.replace("c = 1", "c = 2"))]).await;

    assert_eq!(queue.abort(unused).await.len(), 1);
    assert_eq!(queue.file("default", VARIABLES).await, Some(USUAL.replace("c = 1", "c = 2")));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_file_is_reverted_with_its_edit() {
    let queue = Queue::start().await;
    queue.commit("admin", "default", &[put("default/jobs/third", "x"), put("default/notes.txt", "1")]).await;
    let edit = queue.commit("dev", "default", &[put("default/notes.txt", "2")]).await;
    // The queued commits become one rollout.
    let server = &queue.site.0;
    queue.abort(queue.masks[0] - 2).await;
    assert!(server.post("/api/v1/repos/default/rollout", &json!({"action": "resume"})).await.status().is_success());
    queue.wait_for(edit, r#""subcluster":"default","state":"running""#).await;
    queue.commit("admin", "default", &[put("default/two.txt", "x")]).await;

    assert!(server.post("/api/v1/repos/default/rollout", &json!({"action": "abort"})).await.status().is_success());
    let deadline = Instant::now() + DEADLINE;
    while queue.file("default", "default/notes.txt").await.is_some() {
        assert!(Instant::now() < deadline, "the rollout is not reverted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(queue.file("default", "default/two.txt").await.as_deref(), Some("x"));
}
