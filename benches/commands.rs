//! A command to a thousand nodes, whose simulated agents are connected to three ecconfigd.
//!
//!     cargo bench -p eccluster --bench commands [-- AGENTS]
//!
//! Prints how long `version` takes until every node has answered: at the server that is asked, and for `eccfg
//! broadcast` as a whole process. The agents execute it with the code of the real one.
//!
//! Then compares `eccfg run` of `true` with `eccfg broadcast version`, on another cluster with at most 300 real agents.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, Call};
use ec_daemon::control::Router;
use ec_wire::{CommandInfo, CommandRequest, CommandState};
use lab::agents::{Servers, execute_commands};
use lab::voters::Ecconfigd;
use lab::{Program, assert_success, eventually, ok};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

const ROUNDS: usize = 7;
/// Longer than connections without a request stay open, so that each answer needs a new one.
const IDLE: Duration = Duration::from_secs(95);
/// Each is a process.
const REAL_AGENTS: usize = 300;
/// Each new agent commits its facts, and all others follow that commit on the same cores.
const SETTLING: Duration = Duration::from_secs(900);
const SERVICES: &str = "[service.idle]\ninstall = []\ncommands.true.run = ['true']\n";

fn main() {
    // Each agent has two connections.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let count = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(1_000);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(run(count));
    // Ends the simulated agents.
    drop(runtime);
    compare_declared_command(count.min(REAL_AGENTS));
}

async fn run(count: usize) {
    let cluster = Ecconfigd::start().await;
    let leader = cluster.leader().await;
    let servers = Servers { leader: cluster.client(leader), urls: cluster.urls() };
    let dir = tempfile::tempdir().unwrap();
    for (node, client) in servers.enroll_all(count, dir.path()).await {
        drop(execute_commands(&node, &client, Router::new()));
    }
    // Until all agents are connected.
    while !broadcast(&servers.leader).await.1.failed.is_empty() {}

    tokio::time::sleep(IDLE).await;
    let (idle, _) = broadcast(&servers.leader).await;
    println!("{count} nodes answered after a pause in   {:>7.0} ms", idle.as_secs_f64() * 1e3);
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let (time, info) = broadcast(&servers.leader).await;
        assert_eq!((info.state, info.failed.len()), (CommandState::Done, 0));
        times.push(time);
    }
    times.sort_unstable();
    println!("again, median of {ROUNDS}                    {:>7.0} ms", times[ROUNDS / 2].as_secs_f64() * 1e3);
    let mut eccfg = cluster.eccfg(leader, &["broadcast", "version"]);
    let begun = Instant::now();
    let output = tokio::task::spawn_blocking(move || eccfg.output().unwrap()).await.unwrap();
    assert_success(&output);
    println!("`eccfg broadcast version`             {:>7.0} ms", begun.elapsed().as_secs_f64() * 1e3);
}

/// Sends `version` to all nodes, and waits for the answers.
async fn broadcast(client: &ApiClient) -> (Duration, CommandInfo) {
    let request = CommandRequest {
        command: "version".into(),
        all: true,
        timeout: Some("30s".into()),
        ..CommandRequest::default()
    };
    let begun = Instant::now();
    let call = Call::post("/api/v1/commands").json(&request).unwrap().header("prefer", "wait=40");
    let info: CommandInfo = client.send(call).await.unwrap().json().await.unwrap();
    (begun.elapsed(), info)
}

/// The target: `run` takes at most twice the time of `broadcast`, plus the time for starting the processes.
fn compare_declared_command(count: usize) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let cluster = runtime.block_on(Ecconfigd::start());
    let leader = runtime.block_on(cluster.leader());
    let eccfg = |arguments: &[&str]| cluster.eccfg(leader, arguments);
    let dir = tempfile::tempdir().unwrap();

    let services = dir.path().join("services.toml");
    std::fs::write(&services, SERVICES).unwrap();
    let put = ["put", services.to_str().unwrap(), "default/services.toml"];
    eventually("the service is declared", || eccfg(&put).output().unwrap().status.success().then_some(()));
    let nodes: Vec<String> = (0..count).map(|number| format!("agent{number}")).collect();
    // Agents that are still settling would slow the enrolments down.
    let mut agents: Vec<Command> = nodes.iter().map(|node| enroll(&eccfg, node, &dir.path().join(node))).collect();
    let _running: Vec<Program> = agents.iter_mut().map(Program::start).collect();

    let run = ["run", "idle", "true", "--all", "--json"];
    let is_ready = || {
        let output = eccfg(&run).output().unwrap();
        output.status.success() && String::from_utf8_lossy(&output.stdout).matches("\"ok\"").count() == count
    };
    let begun = Instant::now();
    while !is_ready() {
        assert!(begun.elapsed() < SETTLING, "not all agents run the command");
        std::thread::sleep(Duration::from_secs(10));
    }

    let broadcast_ms = median_ms(|| drop(ok(&mut eccfg(&["broadcast", "version"]))));
    let run_ms = median_ms(|| drop(ok(&mut eccfg(&run))));
    let processes_ms = median_ms(|| run_true(count));
    println!("{count} real agents, medians of {ROUNDS}");
    println!("`eccfg broadcast version`             {broadcast_ms:>7.0} ms");
    println!("{count} processes of `true`               {processes_ms:>7.0} ms");
    println!("`eccfg run` of `true`                 {run_ms:>7.0} ms");
    println!("its target                            {:>7.0} ms", 2.0 * broadcast_ms + processes_ms);
}

/// Enrolls a node that has all its files in `dir`. Returns the command of its agent.
fn enroll(eccfg: &impl Fn(&[&str]) -> Command, node: &str, dir: &Path) -> Command {
    let on_node = |arguments: &[&str]| {
        let mut command = eccfg(arguments);
        command.env("ECCLUSTER_CONFIG", dir.join("etc")).env("ECCLUSTER_RUN", dir.join("run"));
        command
    };
    let token = ok(&mut eccfg(&["node", "token", "--client", "--node", node]));
    ok(&mut on_node(&["node", "enroll", "--managed", "--token", token.trim(), "--node", node]));
    let mut agent = on_node(&["agent"]);
    agent.stderr(Stdio::null()).arg("--wc").arg(dir.join("conf")).arg("--data").arg(dir.join("data"));
    agent
}

fn run_true(count: usize) {
    let processes: Vec<_> = (0..count).map(|_| Command::new("true").stdin(Stdio::null()).spawn().unwrap()).collect();
    for mut process in processes {
        assert!(process.wait().unwrap().success(), "`true` has failed");
    }
}

fn median_ms(act: impl Fn()) -> f64 {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        act();
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    times[ROUNDS / 2].as_secs_f64() * 1e3
}
