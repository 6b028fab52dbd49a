//! What the cluster says about a node: its services between changes, and the cause of a failure.

use std::fs;
use std::path::Path;
use std::process::Command;

use ec_wire::{FailureCause, NodeFailure, NodeHealth, NodeInfo, ReportState, ServiceHealth};
use lab::Tmpfs;
use tiers::Need::{Root, Tool};

use super::install::Service;
use super::{Node, eccfg, eventually, fails, ok};

fn wait_until(node: &Node, what: &str, holds: impl Fn(&NodeInfo) -> bool) -> NodeInfo {
    eventually(what, || Some(node.server.node("n1")).filter(&holds))
}

fn wait_for_service(node: &Node, name: &str, state: ServiceHealth) -> NodeInfo {
    wait_until(node, &format!("{name} is {state}"), |info| info.services.get(name).is_some_and(|it| it.state == state))
}

fn wait_for_cause(node: &Node, cause: FailureCause) -> NodeFailure {
    eventually(&format!("{cause:?}"), || node.server.node("n1").failure.filter(|failure| failure.cause == cause))
}

/// All that a command prints, which must succeed.
fn said(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn lines(path: &Path) -> usize {
    fs::read_to_string(path).unwrap_or_default().lines().count()
}

/// A started node with one service. Its commands are lines of shell that run in the node's `dir`.
fn node_with(commands: &[(&str, &str)]) -> Node {
    let service = Service::new("0644");
    let dir = service.node.dir.display();
    let commands: Vec<_> =
        commands.iter().map(|(key, line)| format!("{key} = ['sh', '-c', 'cd {dir}; {line}']")).collect();
    service.configure(&format!(
        "paths = ['default/app/**']\nsettle = '0s'\ndebounce = '0s'\nhealth_interval = '20ms'\nhealth_timeout = '1h'\n{}",
        commands.join("\n")
    ));
    let mut node = service.node;
    node.commit(&[("app", "first")]);
    node.start();
    node
}

#[test]
fn failing_service_degrades_its_node_quietly() {
    let health = "echo >> probes; echo DOWN; echo probe $$; test ! -e dead";
    let node = node_with(&[("health", health), ("reload", "echo >> steps"), ("verify", "echo >> steps")]);
    assert!(!wait_for_service(&node, "app", ServiceHealth::Healthy).degraded);
    fs::write(node.dir.join("dead"), "").unwrap();
    let info = wait_for_service(&node, "app", ServiceHealth::Failing);
    assert_eq!((info.health, info.degraded), (Some(NodeHealth::Degraded), true));
    assert_eq!(node.control("status")["health"]["app"]["state"], "failing");
    let list = ok(eccfg(&node).args(["node", "list"]));
    assert!(
        list.contains("agent degraded") && list.contains("n1  services: app is failing: health failed: DOWN … probe"),
        "{list}"
    );
    assert!(fails(eccfg(&node).arg("wait")).contains("warning: n1: app is failing"));

    let (reports, probes) = (node.server.node("n1").reports, lines(&node.dir.join("probes")));
    eventually("more probes", || (lines(&node.dir.join("probes")) > probes + 20).then_some(()));
    assert_eq!(node.server.node("n1").reports, reports);

    fs::remove_file(node.dir.join("dead")).unwrap();
    assert!(!wait_for_service(&node, "app", ServiceHealth::Healthy).degraded);
    assert_eq!(lines(&node.dir.join("steps")), 2);
}

#[test]
#[ignore = "release tier"]
fn hanging_probe_ends_before_a_reload() {
    let health = "echo $$ >> probes; exec sleep 600";
    let reload = "for pid in $(cat probes); do ! grep -qs sleep /proc/$pid/cmdline || exit 1; done";
    let mut node = node_with(&[("health", health), ("reload", reload)]);
    let runs = |pid: &str| Path::new("/proc").join(pid).exists();
    eventually("a probe", || fs::read_to_string(node.dir.join("probes")).ok()?.lines().any(runs).then_some(()));
    node.agent.kill();
    node.start();
    node.wait_healthy(node.commit(&[("app", "second")]));
    assert_eq!(node.server.node("n1").services["app"].state, ServiceHealth::Unknown);
    lab::signal(node.agent.pid(), nix::sys::signal::Signal::SIGTERM);
    node.agent.wait();
}

#[test]
fn failed_rollback_lasts_until_verify_passes() {
    let mut node = node_with(&[("verify", "test ! -e dead")]);
    fs::write(node.dir.join("dead"), "").unwrap();
    node.wait_for(node.commit(&[("app", "second")]), ReportState::Failed);
    node.wait_for(node.commit(&[("app", "first")]), ReportState::Failed);
    node.agent.kill();
    node.agent.spawn();
    node.wait_for(node.commit(&[("other", "unrelated")]), ReportState::Failed);
    let failure = wait_for_cause(&node, FailureCause::RollbackFailed);
    assert_eq!((failure.service.as_deref(), failure.blamed), (Some("app"), None));
    assert!(fails(eccfg(&node).args(["node", "retry", "n1"])).contains("app has not recovered"));
    fs::remove_file(node.dir.join("dead")).unwrap();
    ok(eccfg(&node).args(["node", "retry", "n1"]));
}

#[test]
fn first_change_of_the_service_is_blamed() {
    let mut node = Node::new(&["web", "db"]);
    let good = node.start().repos["default"].revision;
    // The node gets three revisions at once.
    node.agent.kill();
    let [_, bad, later] =
        [("db", "second"), ("web", "bad-verify"), ("db", "third")].map(|change| node.commit(&[change]));
    node.agent.spawn();
    node.wait_for(later, ReportState::Failed);
    let failure = wait_for_cause(&node, FailureCause::Change);
    assert_eq!((failure.service.as_deref(), failure.blamed.unwrap().revision), (Some("web"), bad));
    assert_eq!(node.server.node("n1").runs["default"].revision, good);

    ok(eccfg(&node).args(["wait", &good.to_string()]));
    assert!(!fails(eccfg(&node).args(["wait", &bad.to_string()])).contains("blocked"));
    let blocked = fails(eccfg(&node).arg("wait"));
    assert!(blocked.contains(&format!("blocked by r{bad} of default")), "{blocked}");
    let remedy = blocked.split('`').find(|command| command.starts_with("eccfg revert")).unwrap();
    ok(eccfg(&node).args(remedy.split(' ').skip(1)).arg("--wait"));
    assert_eq!(node.content("db"), "third");
}

#[test]
fn commit_that_no_node_installs_says_so() {
    let mut service = Service::new("0644");
    service.commit(&[("n1/app/own.conf", "own\n")]);
    service.node.start();
    for (path, is_unused) in [
        ("default/ap/a.conf", true),
        ("default/app/a.conf", false),
        ("default/app/own.conf", true),
        ("default/logd.toml", false),
    ] {
        service.commit(&[(path, "# text\n")]);
        assert_eq!(said(service.eccfg().arg("wait")).contains("no node installs"), is_unused, "{path}");
    }
}

#[test]
fn limited_committer_learns_only_the_state() {
    let mut node = Node::new(&["web"]);
    node.start();
    let password = node.dir.join("password");
    fs::write(&password, "correct horse").unwrap();
    let add = ["user", "add", "dev", "--role", "committer", "--path", "default:default/web", "--password-stdin"];
    ok(eccfg(&node).args(add).args(["--read", "default:default/web"]).stdin(fs::File::open(&password).unwrap()));
    let as_dev = |args: &[&str]| {
        let mut command = lab::eccluster(&node.dir);
        command.env("ECCFG_SERVER", node.server.url()).env("ECCFG_CA", node.server.ca());
        command.args(["eccfg", "--username", "dev", "--password-file"]).arg(&password).args(args);
        command
    };
    assert!(said(&mut as_dev(&["wait"])).contains("is healthy on 1 node"));
    node.commit(&[("web", "bad-verify")]);
    let failed = fails(&mut as_dev(&["wait"]));
    assert!(failed.contains("n1  failed: the reason is hidden") && !failed.contains("rejects"), "{failed}");
    for args in [&["node", "list"][..], &["status", "--node", "n1"], &["rollout", "--json"]] {
        let shown = said(&mut as_dev(args));
        assert!(shown.contains("hidden") && !shown.contains("rejects"), "{shown}");
    }
}

#[test]
fn edit_is_the_cause_of_a_refusal() {
    let mut service = Service::new("0644");
    service.commit(&[("default/app/a.conf", "one\n")]);
    service.node.start();
    fs::write(service.etc.join("a.conf"), "by hand\n").unwrap();
    let revision = service.commit(&[("default/app/a.conf", "two\n")]);
    assert_eq!(wait_for_cause(&service.node, FailureCause::Edits).blamed.unwrap().revision, revision);
}

#[test]
#[ignore = "release tier"]
fn missing_program_of_a_check_is_named() {
    tiers::needs(&[Root]);
    let mut service = Service::new("0644");
    service.node.start();
    service.configure("paths = ['default/app/**']\ncheck = ['no-such-program']");
    service.node.reload_config();
    service.commit(&[("default/app/a.conf", "one\n")]);
    wait_for_cause(&service.node, FailureCause::MissingProgram);
    // The agent also notices the new `agent.toml` by itself, and then tries again.
    let status = || said(service.eccfg().args(["status", "--node", "n1"]));
    let shown = eventually("the cause", || Some(status()).filter(|shown| shown.contains("is not installed")));
    assert!(!shown.contains("namespace"), "{shown}");
}

#[test]
#[ignore = "release tier"]
fn unwritable_places_are_named() {
    tiers::needs(&[Tool("chattr"), Tool("mount")]);
    let mut service = Service::new("0644").with_check();
    let data = service.node.agent.dir().join("agent");
    let [data_disk, _installed] = [&data, &service.etc].map(|path| Tmpfs::mount(path, 1 << 20));
    service.commit(&[("default/app/a.conf", "one\n")]);
    service.node.start();
    let file = service.etc.join("a.conf");
    let play = |cause: FailureCause, path: &Path, set: &dyn Fn(bool)| {
        set(true);
        let revision = service.commit(&[("default/app/a.conf", &format!("{cause:?}\n"))]);
        let failure = wait_for_cause(&service.node, cause);
        assert!(Path::new(failure.path.as_ref().unwrap()).starts_with(path), "{failure:?}");
        set(false);
        ok(service.eccfg().args(["node", "retry", "n1"]));
        service.node.wait_recovered(revision);
    };
    play(FailureCause::ImmutableFile, &file, &|on| {
        ok(Command::new("chattr").arg(if on { "+i" } else { "-i" }).arg(&file));
    });
    play(FailureCause::DiskFull, &data, &|on| if on { data_disk.fill() } else { data_disk.free() });
    play(FailureCause::DiskReadOnly, &service.etc, &|on| {
        ok(Command::new("mount").args(["-o", if on { "remount,ro" } else { "remount,rw" }]).arg(&service.etc));
    });
}

#[test]
fn refused_settings_are_a_symptom() {
    let mut service = Service::new("0644");
    service.node.start();
    service.configure("health = ['true']\nhealth_fall = 0");
    let symptom = eventually("the symptom", || service.node.control("symptoms").get(0).cloned());
    assert_eq!(symptom["code"], "agent-settings-refused");
    assert!(symptom["message"].as_str().unwrap().contains("health_fall must be more than 0"), "{symptom}");
    service.configure("health = ['true']");
    wait_for_service(&service.node, "app", ServiceHealth::Healthy);
    eventually("its end", || service.node.control("symptoms").get(0).is_none().then_some(()));
}

#[test]
#[ignore = "release tier"]
fn stream_of_commits_hides_no_hanging_service() {
    let mut node = node_with(&[("health", "test ! -e hung || sleep 600"), ("reload", "true")]);
    let file = node.agent.config.join("agent.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("'1h'", "'6s'\nhealth_fall = 1")).unwrap();
    node.agent.kill();
    node.start();
    wait_for_service(&node, "app", ServiceHealth::Healthy);
    fs::write(node.dir.join("hung"), "").unwrap();
    let is_degraded_after = |number: u32| {
        node.wait_healthy(node.commit(&[("app", &number.to_string())]));
        node.server.node("n1").degraded
    };
    assert!((0..60).any(is_degraded_after));
}
