//! A machine that loses its power closes no connection: neither an agent to its server, nor a server to its agents.

use std::process::{Child, Command};
use std::time::{Duration, Instant};

use ec_daemon::client::ApiClient;
use ec_wire::{NodeHealth, NodeInfo};
use lab::servers::Lab;
use lab::{assert_success, eventually};

struct Agent(Child);

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Enrolls the machine `web1`. Returns its agent, which is not started.
pub(super) fn enroll(lab: &Lab, servers: &[&str]) -> Command {
    let (token, identity) = (lab.join_token(), lab.path("web1-identity"));
    let urls: Vec<String> = servers.iter().map(|name| lab.machine(name).url()).collect();
    let web1 = lab.machine("web1");
    let args = ["eccfg", "node", "enroll", "--node", "web1", "--token", &token, "--server", &urls[0], "--identity"];
    assert_success(&web1.command(&args).arg(&identity).output().unwrap());
    let mut agent = web1.command(&["eccfg", "agent", "--identity"]);
    agent.arg(&identity).arg("--config").arg(lab.path("web1-etc"));
    agent.arg("--wc").arg(lab.path("web1-conf")).arg("--data").arg(lab.path("web1-data"));
    for url in &urls {
        agent.args(["--server", url]);
    }
    agent
}

#[test]
#[ignore = "system tier"]
fn machines_without_power_are_noticed_in_time() {
    let mut lab = Lab::cluster(3);
    lab.add("web1");
    let leader = lab.leader();
    let other = lab.names().into_iter().find(|name| *name != leader && name != "web1").unwrap();
    let log = lab.path("web1-log");
    let file = std::fs::File::create(&log).unwrap();
    let mut agent = enroll(&lab, &[&other, &leader]);
    let _agent = Agent(agent.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap());
    let health = || {
        let node =
            |client: ApiClient| async move { client.get_json::<NodeInfo>("/api/v1/nodes/web1").await.unwrap().health };
        lab.with_client(&[&leader], node)
    };
    eventually("the node is healthy", || (health() == Some(NodeHealth::Healthy)).then_some(()));

    // The agent finds another server before it counts as silent.
    lab.set_link(&other, false);
    let begun = Instant::now();
    eventually("the agent finds another server", || {
        assert_eq!(health(), Some(NodeHealth::Healthy), "after {:?}", begun.elapsed());
        std::fs::read_to_string(&log).unwrap().contains("a server answers again").then_some(())
    });

    lab.set_link("web1", false);
    let begun = Instant::now();
    eventually("the node is silent", || (health() == Some(NodeHealth::Silent)).then_some(()));
    // The machine may have answered last up to 10 s before.
    assert!(begun.elapsed() > Duration::from_secs(18), "{:?}", begun.elapsed());
}
