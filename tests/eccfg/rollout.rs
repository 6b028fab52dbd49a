//! Rollouts in rings: node n1 has a real agent and nginx's own check, three others only report.

use std::collections::BTreeSet;
use std::process::Output;
use std::sync::{Arc, Mutex};

use ec_daemon::client::ApiClient;
use ec_wire::{Head, NodeReport, ReportState, Target};
use lab::agents::{Servers, send_report};
use lab::{eventually, fails, ok};

use crate::eccfg::session::{Server, Session};

/// The revisions of `default` that the reporting nodes have got.
type Seen = Arc<Mutex<BTreeSet<u64>>>;

/// Reports every target as healthy.
async fn follow(node: String, client: ApiClient, seen: Seen) {
    let mut targets = client.events(&format!("/api/v1/nodes/{node}/target?program=agent&pins=true"), Some("0".into()));
    while let Ok(event) = targets.next_event().await {
        let target: Target = serde_json::from_str(&event.data).expect("a target");
        seen.lock().expect("no test thread panics with it").insert(target.repos["default"].revision);
        let report = NodeReport {
            program: "agent".into(),
            serial: target.serial,
            repos: target.repos,
            state: ReportState::Healthy,
            detail: String::new(),
            steps: Vec::new(),
            search_path: None,
            version: ec_wire::version::of_program(),
            time: None,
        };
        send_report(&node, &client, &report).await;
    }
}

fn text(output: &Output) -> String {
    [&output.stdout[..], &output.stderr[..]].map(String::from_utf8_lossy).concat()
}

struct World<'a> {
    server: &'a Server,
    session: Session<'a>,
    runtime: tokio::runtime::Runtime,
}

impl World<'_> {
    fn head(&self) -> u64 {
        let head = self.runtime.block_on(self.server.client().get_json::<Head>("/api/v1/repos/default/head"));
        head.expect("a head").revision
    }

    /// Edits files of the working copy and commits them.
    fn commit(&self, files: &[(&str, &str)], options: &[&str]) -> Output {
        let wc = self.session.dir().join("a");
        for (path, text) in files {
            let file = wc.join(path);
            std::fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
            std::fs::write(file, text).expect("a file");
        }
        ok(self.session.command(&["pull"]).current_dir(&wc));
        let args = [&["commit", "--add-all", "-m", "change"], options].concat();
        self.session.command(&args).current_dir(&wc).output().expect("eccfg runs")
    }

    fn eccfg(&self, args: &[&str]) -> String {
        ok(&mut self.session.command(args))
    }
}

#[test]
#[ignore = "system tier"]
fn bad_nginx_configuration_stops_in_the_first_ring() {
    lab::needs(&[lab::Need::Tool("nginx")]);
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (dir, seen) = (session.dir().display().to_string(), Seen::default());
    let mut agent = server.agent(&format!(
        "[[service]]\nname = \"nginx\"\npaths = [\"default/nginx/**\"]\ndebounce = \"0s\"\n\
         check = [\"nginx\", \"-t\", \"-e\", \"{dir}/error.log\", \"-c\", \"@WC@/default/nginx/nginx.conf\"]\n"
    ));
    agent.spawn();
    server.report(1, ReportState::Healthy);
    let servers = Servers { leader: server.client(), urls: vec![server.url().parse().expect("a URL")] };
    for number in 0..3 {
        let (node, client) = runtime.block_on(servers.enroll(number, session.dir()));
        runtime.spawn(follow(node, client, seen.clone()));
    }
    let world = World { server: &server, session, runtime };
    let conf = |http: &str| format!("pid {dir}/nginx.pid;\nevents {{}}\nhttp {{ {http} }}\n");
    let policy = "[[ring]]\nname = \"canary\"\nnodes = [\"n1\"]\nhold = \"1h\"\n";

    // The policy counts from the next commit on.
    let first = world.commit(&[(".rollout.toml", policy), ("default/nginx/nginx.conf", &conf(""))], &["--wait"]);
    assert!(first.status.success(), "{}", text(&first));
    let bad = world.commit(&[("default/nginx/nginx.conf", &conf("retrun 200;"))], &["--wait"]);
    assert!(bad.status.code() == Some(1) && text(&bad).contains("agent0, agent1, agent2  untouched"), "{}", text(&bad));
    let shown = world.eccfg(&["rollout", "3"]);
    assert!(shown.starts_with("Revision 3 of default is stopped: ring canary: n1: check of nginx failed"), "{shown}");
    let late = fails(&mut world.session.command(&["wait", "3"]));
    assert!(late.contains("revision 3 of default has stopped"), "{late}");
    assert_eq!(world.head(), 3);
    world.eccfg(&["revert", "--commit", "3", "--repo", "default"]);
    world.eccfg(&["wait", "4", "--all-rings"]);

    let good = world.commit(&[("default/motd", "one\n")], &["--first-ring"]);
    assert!(good.status.success(), "{}", text(&good));
    assert!(text(&good).contains("still to come in default: others (3 nodes)"), "{}", text(&good));
    let bar = "canary  [####################]  1 of 1 healthy\n  others  [....................]  3 to come\n";
    let shown = world.eccfg(&["rollout"]);
    assert!(shown.starts_with(&format!("Revision 5 of default is running\n  {bar}n1  healthy\n")), "{shown}");
    let json: serde_json::Value = serde_json::from_str(&world.eccfg(&["rollout", "--json"])).expect("one document");
    assert_eq!((&json["state"], &json["subcluster"]), (&"running".into(), &"default".into()), "{json:#}");
    assert_eq!((json["rings"].as_array().map(Vec::len), &json["nodes"]["n1"]["state"]), (Some(2), &"healthy".into()));

    // A paused rollout does not begin again for a further commit.
    world.eccfg(&["rollout", "pause"]);
    let later = world.commit(&[("default/issue", "two\n")], &["--wait", "--timeout", "1s"]);
    assert_eq!(later.status.code(), Some(1), "{}", text(&later));
    // A busy server may need longer for its first answer.
    eventually("the next revision waits", || {
        let waits = fails(&mut world.session.command(&["wait", "6", "--timeout", "1s"]));
        waits.contains("revision 6 of default waits").then_some(())
    });
    assert!(
        world.eccfg(&["rollout"]).contains("Revision 6 of default is waiting: the rollout of default 5 comes first")
    );
    world.eccfg(&["rollout", "resume"]);
    world.eccfg(&["rollout", "promote"]);
    world.eccfg(&["wait", "5"]);
    eventually("the next rollout", || world.eccfg(&["rollout", "6"]).contains("is running").then_some(()));
    world.eccfg(&["rollout", "abort"]);
    world.eccfg(&["revert", "--commit", "6", "--repo", "default"]);
    world.eccfg(&["wait", "7", "--all-rings"]);
    fails(&mut world.session.command(&["rollout", "pause"]));
    let seen = seen.lock().expect("no thread panics");
    assert!([4, 5, 7].iter().all(|revision| seen.contains(revision)), "{seen:?}");
    assert!(!seen.contains(&3) && !seen.contains(&6), "{seen:?}");
}

#[test]
fn unconfirmed_commit_is_pinned() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let world = World { server: &server, session, runtime: tokio::runtime::Runtime::new().expect("a runtime") };
    let kept = world.commit(&[("default/motd", "one\n")], &["--confirm", "1h"]);
    assert!(text(&kept).contains("`eccfg confirm` keeps it"), "{}", text(&kept));
    assert!(world.eccfg(&["confirm"]).contains("Confirmed revision 2 of default"));
    fails(&mut world.session.command(&["confirm"]));
    let lost = world.commit(&[("default/motd", "two\n")], &["--confirm", "1s"]);
    assert!(lost.status.success(), "{}", text(&lost));
    let stopped = "Revision 3 of default is stopped: it was not confirmed within 1s";
    eventually("the stop", || world.eccfg(&["rollout", "3"]).starts_with(stopped).then_some(()));
    assert_eq!(world.head(), 3);
}
