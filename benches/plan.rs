//! How the processor time of a plan grows with its size. Ten times the size should cost about ten times as much.
//!
//!     cargo bench -p eccluster --bench plan
//!
//! One server and one agent run. The times include those of their workers. `ECCLUSTER_BIN` names another binary, for a
//! comparison.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::Duration;

use ec_wire::ReportState;
use lab::{Agent, Server, eventually, ok};

const ROUNDS: u32 = 10;
/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

fn main() {
    for count in [50, 500] {
        first_secrets(count);
    }
    for count in [10, 100] {
        first_services(count);
    }
    for has_rules in [false, true] {
        one_changed_file(has_rules);
    }
    for count in [0, 100] {
        unrelated_commit(count);
    }
}

fn first_secrets(count: usize) {
    let node = Node::start(&["app".to_owned()]);
    let value = node.server.dir.path().join("value");
    std::fs::write(&value, "a-value-for-the-benchmark").unwrap();
    let mut set = node.server.eccfg(&node.server.dir.path().join("operator"));
    set.args(["secret", "set", "--service", "app", "--node", "n1", "--wait"]);
    ok(set.args((0..count).map(|number| format!("s{number}={}", value.display()))));
    let template = |number| (format!("default/app/key{number}.j2"), format!("{{{{ secret('s{number}') }}}}\n"));
    let files: Vec<_> = (0..count).map(template).collect();
    node.measure(&format!("first installation of {count} secrets"), 1, |_| files.clone());
}

fn first_services(count: usize) {
    let names: Vec<String> = (0..count).map(|number| format!("app{number}")).collect();
    let file = |name| (format!("default/{name}/main.conf.j2"), "{{ node.name }}\n".to_owned());
    let files: Vec<_> = names.iter().map(file).collect();
    Node::start(&names).measure(&format!("first installation of {count} services"), 1, |_| files.clone());
}

fn one_changed_file(has_rules: bool) {
    let node = Node::start(&["app".to_owned()]);
    let file = |number: usize, text: &str| {
        (format!("default/app/d{}/f{number}.conf", number / 100), format!("{number} {text}\n"))
    };
    for first in (0..10_000).step_by(1000) {
        node.install(&Vec::from_iter((first..first + 1000).map(|number| file(number, "first"))));
    }
    if has_rules {
        node.install(&[("default/app/.files.toml".to_owned(), "[\"d0/f1.conf\"]\nmode = \"0600\"\n".to_owned())]);
    }
    let what = format!("one changed file of 10,000, {} a .files.toml", if has_rules { "with" } else { "without" });
    node.measure(&what, ROUNDS, |round| vec![file(0, &round.to_string())]);
}

fn unrelated_commit(edits: usize) {
    let node = Node::start(&[]);
    let directory = node.server.dir.path().canonicalize().unwrap().display().to_string();
    let mut services = format!("[service.app]\ninstall = [{{ from = 'app', to = '{directory}/app' }}]\n");
    services.push_str("debounce = '0s'\n[service.base]\nhealth = ['true']\n");
    for number in 0..edits {
        let path = format!("{directory}/edited{number}");
        std::fs::write(&path, "LEVEL=0\n").unwrap();
        services
            .push_str(&format!("edits.e{number} = {{ path = '{path}', line = 'LEVEL=1', matching = '^LEVEL=' }}\n"));
    }
    let file = |round: u32| ("default/app/a.conf".to_owned(), round.to_string());
    node.install(&[("default/services.toml".to_owned(), services), file(u32::MAX)]);
    node.measure(&format!("an unrelated commit beside {edits} edits"), 5 * ROUNDS, |round| vec![file(round)]);
}

struct Node {
    agent: Agent,
    server: Server,
}

impl Node {
    /// Without services of its own, the node is managed.
    fn start(services: &[String]) -> Self {
        let server = Server::start();
        let mut declared = String::new();
        for name in services {
            let to = server.dir.path().join("installed").join(name);
            let install = format!("install = [{{ from = \"{name}\", to = \"{}\" }}]", to.display());
            declared.push_str(&format!(
                "[[service]]\nname = \"{name}\"\n{install}\nreload = [\"true\"]\ndebounce = \"0s\"\n"
            ));
        }
        let mut agent = Agent::new(&server, &declared);
        std::fs::write(agent.config.join("boot.toml"), format!("managed = {}", services.is_empty())).unwrap();
        agent.spawn();
        // The revision is not known, because the server commits the facts of a managed node.
        let is_healthy = || server.node("n1").reports.iter().any(|report| report.state == ReportState::Healthy);
        eventually("the agent is healthy", || is_healthy().then_some(()));
        ok(server.eccfg(&server.dir.path().join("operator")).args(["bootstrap", "--clustername", "default"]));
        Self { agent, server }
    }

    /// Commits files, and waits until the agent has installed them.
    fn install(&self, files: &[(String, String)]) {
        let files: Vec<_> = files.iter().map(|(path, text)| (path.as_str(), text.as_str())).collect();
        let revision = self.server.commit("default", "Change", &files).unwrap().revision.to_string();
        // This waits without asking the server again and again, which would count as its work.
        ok(self.server.eccfg(&self.server.dir.path().join("operator")).args(["wait", &revision, "--timeout", "20m"]));
    }

    fn measure(&self, what: &str, rounds: u32, files_of_round: impl Fn(u32) -> Vec<(String, String)>) {
        let server_before = processor_time(self.server.pid());
        let agent_before = processor_time(self.agent.pid());
        for round in 0..rounds {
            self.install(&files_of_round(round));
        }
        let server = (processor_time(self.server.pid()) - server_before) / rounds;
        let agent = (processor_time(self.agent.pid()) - agent_before) / rounds;
        println!("{what:<52} server {server:>8.2?}   agent {agent:>8.2?}");
    }
}

/// Of a process, and of its ended and running children.
fn processor_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
    // `utime`, `stime`, `cutime` and `cstime`.
    let ticks: u32 = after_name.split(' ').skip(11).take(4).map(|ticks| ticks.parse::<u32>().unwrap()).sum();
    TICK * ticks + lab::children_of(pid).into_iter().map(processor_time).sum::<Duration>()
}
