//! Many nodes, some of which are dead, hang, or lose their server in the middle of an answer.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use ec_daemon::control::Router;
use ec_daemon::control::programs;
use ec_wire::NodeInfo;
use lab::agents::{Servers, execute_commands};
use lab::voters::Ecconfigd;
use lab::{DEADLINE, assert_success, eventually, fails, ok};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

const AGENTS: usize = 50;
/// The nodes whose agents are dead, and the one whose program hangs.
const DEAD: [usize; 3] = [3, 17, 40];
const HANGING: usize = 21;

/// The commands of a simulated agent. `status` has two parts, and waits for a permit between them.
fn router(number: usize, updates: &Arc<AtomicU32>, gate: &Arc<Semaphore>) -> Router {
    let (updates, gate) = (updates.clone(), gate.clone());
    let router = Router::new()
        .declare(&programs::agent::UPDATE, move |_, _| {
            updates.fetch_add(1, Ordering::Relaxed);
            async { Ok(Value::Null) }
        })
        .declare(&programs::agent::STATUS, move |_, parts| {
            let gate = gate.clone();
            async move {
                parts.send("first").await?;
                gate.acquire().await.unwrap().forget();
                parts.send("second").await?;
                Ok(json!("end"))
            }
        });
    if number == HANGING { router.declare(&programs::VERSION, |_, _| std::future::pending()) } else { router }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "release tier"]
async fn answers_arrive_from_all_living_nodes() {
    let mut cluster = Ecconfigd::start().await;
    let leader = cluster.leader().await;
    let servers = Servers { leader: cluster.client(leader), urls: cluster.urls() };
    let dir = tempfile::tempdir().unwrap();
    let nodes = servers.enroll_all(AGENTS, dir.path()).await;
    let (updates, gate) = (Arc::<AtomicU32>::default(), Arc::new(Semaphore::new(0)));
    let agents = nodes.iter().enumerate();
    let agents: Vec<_> = agents
        .map(|(number, (node, client))| execute_commands(node, client, router(number, &updates, &gate)))
        .collect();
    let begun = Instant::now();
    loop {
        // While a busy cluster elects a leader there is no answer.
        let known: Vec<NodeInfo> = servers.leader.get_json("/api/v1/nodes").await.unwrap_or_default();
        if known.iter().filter(|node| node.heard.is_some()).count() == AGENTS {
            break;
        }
        assert!(begun.elapsed() < DEADLINE, "all agents are connected");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // What changes something is executed once on each node, and recorded with its author.
    let asked = |server: usize, args: &[&str]| ok(&mut cluster.eccfg(server, args));
    let updated = tokio::task::block_in_place(|| {
        eventually("the cluster records the command", || {
            let output = fails(&mut cluster.eccfg(0, &["broadcast", "--timeout", "60s", "agent", "update"]));
            output.contains("nodes failed").then_some(output)
        })
    });
    // The servers n1 to n3 have no agent.
    assert!(updated.contains("3 of 53 nodes failed: n1, n2, n3"), "{updated}");
    assert_eq!(updates.load(Ordering::Relaxed), u32::try_from(AGENTS).unwrap());
    let recorded: Value = servers.leader.get_json("/api/v1/commands").await.unwrap();
    assert_eq!((&recorded[0]["command"], &recorded[0]["user"]), (&json!("agent update"), &json!("admin")));

    DEAD.iter().for_each(|number| agents[*number].abort());
    let broadcast = |timeout: &str| {
        let mut eccfg = cluster.eccfg(1, &["broadcast", "--timeout", timeout, "version", "--json"]);
        let output = tokio::task::block_in_place(|| eccfg.output().unwrap());
        assert_eq!(output.status.code(), Some(1));
        let (out, err) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
        let lines: Vec<Value> = out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let silent = lines.iter().filter(|line| line["code"] == "silent");
        let silent: BTreeSet<String> = silent.map(|line| line["node"].as_str().unwrap().to_owned()).collect();
        let answers = lines.iter().filter(|line| line["ok"].is_object()).count();
        (silent, answers, err)
    };
    // Long enough for all others on a machine that stalls.
    let (silent, answers, err) = broadcast("20s");
    assert_eq!(silent, BTreeSet::from(["agent17", "agent21", "agent3", "agent40"].map(str::to_owned)), "{err}");
    assert_eq!(answers, AGENTS - 4 + 3, "{err}");
    assert!(err.contains("4 of 53 nodes failed: agent17, agent21, agent3, agent40"), "{err}");

    // Another server has the answers, too, until they are flushed.
    let kept = tokio::task::block_in_place(|| asked(2, &["retrieve_node", "agent5", "version"]));
    assert!(kept.starts_with("agent: version "), "{kept}");
    let begun = Instant::now();
    loop {
        tokio::task::block_in_place(|| asked(0, &["flush", "control", "cache"]));
        let listed: Vec<Value> = servers.leader.get_json("/api/v1/commands?command=version").await.unwrap();
        if listed.is_empty() {
            break;
        }
        // A busy server may have missed it.
        assert!(begun.elapsed() < DEADLINE, "{listed:?}");
    }

    // The agent of this node is connected to n2, which dies in the middle of its answer; n1 collects it.
    let (node, _) = &nodes[1];
    let mut command = cluster.eccfg(0, &["unicast", "--timeout", "60s", node, "agent", "status"]);
    let mut eccfg = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(eccfg.stdout.take().unwrap());
    let mut first = String::new();
    tokio::task::block_in_place(|| out.read_line(&mut first).unwrap());
    assert_eq!(first, "first\n");
    cluster.kill(1);
    gate.add_permits(1);
    let mut rest = String::new();
    tokio::task::block_in_place(|| out.read_to_string(&mut rest).unwrap());
    assert_eq!(rest, "second\nend\n");
    assert_success(&eccfg.wait_with_output().unwrap());
}
