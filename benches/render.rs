//! A commit that changes 20 templates for 300 nodes, one of which loops over all nodes; and what it costs
//! the others.
//!
//!     cargo bench -p eccluster --bench render [-- NODES]
//!
//! The servers are three ecconfigd with TLS. The nodes are enrolled, and report that their services install
//! the directory of the templates; no agent runs. Every tenth node has variables of its own. Meanwhile
//! another client commits small files to the same repository, alone first and then beside the large commits.
//! At the end an account with limits does so, whose commits are judged by their effect.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, Call};
use ec_wire::{
    ChangeRequest, CommitRequest, CommitResponse, MultiCommitRequest, MultiCommitResponse, NodeReport, RepoChanges,
    ReportState, StepReport,
};
use futures::StreamExt as _;
use lab::agents::Servers;
use lab::voters::{Ecconfigd, head};

const TEMPLATES: usize = 20;
const ROUNDS: usize = 20;
/// Small commits that are measured alone.
const ALONE: usize = 500;

fn main() {
    let count = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(300);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(run(count));
}

async fn run(count: usize) {
    let cluster = Ecconfigd::start().await;
    let leader = cluster.leader().await;
    let servers = Servers { leader: cluster.client(leader), urls: cluster.urls() };
    let dir = tempfile::tempdir().unwrap();
    let enrolling = futures::stream::iter(0..count).map(|number| servers.enroll(number, dir.path()));
    let nodes: Vec<String> = enrolling.buffer_unordered(16).map(|(node, _)| node).collect().await;
    describe(&servers.leader, &nodes).await;
    futures::stream::iter(&nodes).for_each_concurrent(16, |node| report(&servers.leader, node)).await;

    let other = cluster.client(leader);
    let stop = Arc::new(AtomicBool::new(false));
    print("small commits alone", &small_commits(&other, 0, |done| done < ALONE).await);
    let beside = tokio::spawn({
        let stop = stop.clone();
        async move { small_commits(&other, ALONE, |_| !stop.load(Ordering::Relaxed)).await }
    });
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        let changes = (0..TEMPLATES).map(|number| {
            ChangeRequest::put(format!("default/app/{number}.conf.j2"), template(number, round).into_bytes())
        });
        let base = head(&servers.leader).await.unwrap().revision;
        let request = CommitRequest { base: base.into(), message: "templates".into(), changes: changes.collect() };
        let begun = Instant::now();
        let _: CommitResponse = servers.leader.post_json("/api/v1/repos/default/commits", &request).await.unwrap();
        times.push(begun.elapsed());
    }
    stop.store(true, Ordering::Relaxed);
    print("small commits beside the templates", &beside.await.unwrap());
    print(&format!("{TEMPLATES} templates for {count} nodes"), &times);
    let limited = limited_client(&cluster, leader).await;
    print("small commits without control", &small_commits(&limited, 0, |done| done < ROUNDS).await);
    assert_eq!(cluster.leader().await, leader, "the leader has changed");
}

async fn limited_client(cluster: &Ecconfigd, leader: usize) -> ApiClient {
    let (own, password) = (["default:default/other"], "correct horse");
    let account = serde_json::json!({"role": "committer", "paths": own, "read": own, "password": password});
    cluster.client(leader).send(Call::post("/api/v1/users/dev").json(&account).unwrap()).await.unwrap();
    cluster.client_of(leader, "dev", password)
}

/// Gives the nodes different entries in `cluster.toml`, and variables.
async fn describe(client: &ApiClient, nodes: &[String]) {
    let known = client.get_bytes("/api/v1/repos/global/files/cluster.toml", 1 << 20).await.unwrap();
    let mut cluster: toml::Table = std::str::from_utf8(&known).unwrap().parse().unwrap();
    for (number, (_, entry)) in cluster["node"].as_table_mut().unwrap().iter_mut().enumerate() {
        let entry = entry.as_table_mut().unwrap();
        entry.insert("address".into(), format!("10.0.{}.{}", number / 250, number % 250 + 1).into());
        entry.insert("labels".into(), vec![format!("rack-{}", number % 7)].into());
    }
    let own = nodes
        .iter()
        .step_by(10)
        .map(|node| ChangeRequest::put(format!("{node}/vars.toml"), format!("name = \"{node}\"\n").into_bytes()));
    let shared = ChangeRequest::put("default/vars.toml", b"port = 8080\nname = \"app\"\nworkers = 4\n".to_vec());
    let revision = |repo: &str| format!("/api/v1/repos/{repo}/head");
    let global: ec_wire::Head = client.get_json(&revision("global")).await.unwrap();
    let default: ec_wire::Head = client.get_json(&revision("default")).await.unwrap();
    let text = cluster.to_string();
    let request = MultiCommitRequest {
        message: "the fleet".into(),
        repos: [
            (
                "global".to_owned(),
                RepoChanges {
                    base: global.revision.into(),
                    changes: vec![ChangeRequest::put("cluster.toml", text.into_bytes())],
                },
            ),
            (
                "default".to_owned(),
                RepoChanges { base: default.revision.into(), changes: own.chain([shared]).collect() },
            ),
        ]
        .into(),
    };
    let _: MultiCommitResponse = client.post_json("/api/v1/commits", &request).await.unwrap();
}

/// Reports for a node that its services install the templates.
async fn report(client: &ApiClient, node: &String) {
    let report = NodeReport {
        program: "agent".into(),
        serial: 1,
        repos: Default::default(),
        state: ReportState::Healthy,
        detail: String::new(),
        steps: StepReport::installs(["app"]).map(|step| step.with_commands(["app"])).into_iter().collect(),
        search_path: None,
        version: ec_wire::version::of_program(),
        time: None,
    };
    let call = Call::post(&format!("/api/v1/nodes/{node}/report")).json(&report).unwrap();
    client.send(call.idempotency_key(node)).await.unwrap();
}

/// A configuration file of 40 lines; the first one lists all nodes.
fn template(number: usize, round: usize) -> String {
    let mut text = format!("# {{{{ node.name }}}}, version {round}\n");
    if number == 0 {
        text.push_str("{% for n in nodes %}\nserver {{ n.name }} {{ n.address }}:{{ vars.port }};\n{% endfor %}\n");
    }
    for line in 0..30 {
        writeln!(text, "setting_{line} = {};", line * number).unwrap();
    }
    text.push_str("listen {{ node.address }}:{{ vars.port }};\nworkers {{ vars.workers }};\nname {{ vars.name }};\n");
    text.push_str("{% if 'rack-1' in node.labels %}\nrole first;\n{% else %}\nrole other;\n{% endif %}\n");
    text
}

/// Commits one file after the other, and returns the time of each.
async fn small_commits(client: &ApiClient, first: usize, go_on: impl Fn(usize) -> bool) -> Vec<Duration> {
    let mut times = Vec::new();
    while go_on(times.len()) {
        let base = head(client).await.unwrap().revision;
        let text = format!("{}\n", first + times.len());
        let begun = Instant::now();
        lab::voters::commit(client, base, "default/other/notes.txt", text.as_bytes()).await.unwrap();
        times.push(begun.elapsed());
    }
    times
}

fn print(what: &str, times: &[Duration]) {
    let mut times = times.to_vec();
    times.sort_unstable();
    let at = |permille: usize| times[(times.len() - 1) * permille / 1000].as_secs_f64() * 1e3;
    println!("{what:<40} p50 {:>7.1} ms   p99 {:>7.1} ms   max {:>7.1} ms", at(500), at(990), at(1000));
}
