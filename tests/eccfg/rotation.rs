//! A rotation of the CA reports success only for what the running programs have in effect.

use std::path::{Path, PathBuf};
use std::process::Command;

use ec_daemon::identity::ReloadingIdentity;
use ec_daemon::program_trust::Record;
use ec_wire::authority::CaRotation;
use lab::{Agent, Server, eccluster, eventually, fails, ok, signal};
use nix::sys::signal::Signal;

const ROTATION: &str = "/api/v1/ca/rotation";

fn eccfg(server: &Server, args: &[&str]) -> Command {
    let mut eccfg = server.eccfg(server.dir.path());
    eccfg.env_remove("ECCFG_WC").args(args);
    eccfg
}

/// Enrols the client `web`, and starts its agent. Returns the node's directory, too.
fn start_client(server: &Server) -> (Agent, PathBuf) {
    let home = server.dir.path().join("web");
    let token = ok(&mut eccfg(server, &["node", "token", "--client", "--node", "web"]));
    let enroll = ["eccfg", "node", "enroll", "--node", "web", "--server", &server.url(), "--token", token.trim()];
    ok(eccluster(&home).args(enroll));
    let mut command = eccluster(&home);
    command.args(["eccfg", "agent", "--wc"]).arg(home.join("conf")).arg("--data").arg(home.join("agent"));
    let mut agent = Agent::new(server, "");
    agent.spawn_command(command);
    wait_for_record(&home, "agent");
    (agent, home)
}

fn wait_for_record(home: &Path, program: &str) {
    eventually(&format!("the record of {program}"), || {
        let mut names = std::fs::read_dir(home.join("run")).ok()?.flatten().map(|entry| entry.file_name());
        names.find(|name| name.to_str().is_some_and(|name| name.starts_with(program) && name.ends_with(".trust")))
    });
}

/// The record of a program on `web` that reloads nothing from now on.
fn stuck_program(home: &Path) -> Record {
    Record::write(&home.join("run"), "shop", &ReloadingIdentity::load(home.join("etc/identity")).unwrap()).unwrap()
}

#[test]
fn programs_that_hold_a_rotation_back_are_named() {
    let server = Server::start();
    // On n1 only the server is left to report, and on web only the agent.
    let mut frozen = Agent::new(&server, "");
    let mut command = frozen.command();
    command.env("ECCLUSTER_RUN", server.dir.path().join("run"));
    frozen.spawn_command(command);
    wait_for_record(server.dir.path(), "agent");
    signal(frozen.pid(), Signal::SIGSTOP);
    let (_agent, web) = start_client(&server);
    let shop = stuck_program(&web);

    let client = server.client();
    let _: CaRotation = server.runtime.block_on(client.post_json(ROTATION, &())).unwrap();
    eventually("only the two programs are behind", || {
        let rotation: CaRotation = server.runtime.block_on(client.get_json(ROTATION)).ok()?;
        let behind: Vec<String> = rotation.behind.iter().map(ToString::to_string).collect();
        let is_possible = rotation.lacking.is_empty() && rotation.obstacles.is_empty();
        (is_possible && behind == ["agent on n1", "shop on web"]).then_some(())
    });
    let refusal = fails(&mut eccfg(&server, &["cluster", "rotate-ca", "--finish"]));
    assert!(refusal.contains("this would cut off agent on n1, shop on web"), "{refusal}");

    frozen.kill();
    drop(shop);
    assert!(ok(&mut eccfg(&server, &["cluster", "rotate-ca"])).contains("All nodes have it."));
    assert!(ok(&mut eccfg(&server, &["cluster", "rotate-ca", "--finish"])).contains("The old CA has ended."));
    assert_eq!(std::fs::read_to_string(web.join("etc/identity/ca.pem")).unwrap().matches("BEGIN").count(), 1);
}

#[test]
#[ignore = "release tier"]
fn both_steps_fail_while_a_program_is_behind() {
    let server = Server::start();
    let (_agent, web) = start_client(&server);
    let _shop = stuck_program(&web);

    let begun = eccfg(&server, &["cluster", "rotate-ca"]).output().unwrap();
    let progress = String::from_utf8_lossy(&begun.stdout);
    assert_eq!(begun.status.code(), Some(1), "{begun:?}");
    assert!(progress.contains("These programs still lack it: shop on web\n"), "{progress}");
    assert!(!progress.contains("All nodes have it") && !progress.contains("Next"), "{progress}");

    let finished = fails(&mut eccfg(&server, &["cluster", "rotate-ca", "--finish", "--yes"]));
    assert!(finished.contains("these may still trust it: shop on web\n"), "{finished}");
    eventually("the finding", || {
        let doctor = eccfg(&server, &["doctor"]).output().unwrap();
        String::from_utf8_lossy(&doctor.stdout).contains("shop has other CAs in force").then_some(())
    });
}
