//! The node agent as a process: updates, local edits, commands that fail or hang, node-local files, and
//! outages of the server.

mod health;
mod install;
#[cfg(debug_assertions)] // a release has no fault points
mod kill;
mod old_kernel;
mod templates;
mod trial;
mod undo;

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use ec_wire::ReportState;
use lab::node::{Node, conf_path, service_section};
use lab::{Server, eventually, fails, git, ok};
use nix::sys::signal::Signal::SIGTERM;

/// The steps of a successful update of these services, if they have checks.
fn checked_update(services: &[&str], revision: u64, content: &str) -> Vec<String> {
    let checks = services.iter().map(|service| format!("{service} check r{revision} {content}"));
    checks.chain(activation(services, revision, content)).collect()
}

/// `reload` and `verify` of each of these services.
fn activation(services: &[&str], revision: u64, content: &str) -> Vec<String> {
    let steps = services.iter().flat_map(|service| [(service, "reload"), (service, "verify")]);
    steps.map(|(service, step)| format!("{service} {step} r{revision} {content}")).collect()
}

/// `eccfg` on the node, logged in as `admin`, with access to the agent's control socket.
fn eccfg(node: &Node) -> Command {
    let mut eccfg = node.server.eccfg(&node.agent.wc);
    eccfg.env("ECCLUSTER_RUN", node.agent.dir().join("run"));
    eccfg
}

/// Replaces the command of the first service's `step` in `agent.toml`. `command` is a TOML array.
fn replace_command(node: &Node, step: &str, command: &str) {
    let file = node.agent.config.join("agent.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let old = format!("{step} = [\"{}\"]", step_script(&node.dir));
    assert!(text.contains(&old), "{old} in\n{text}");
    std::fs::write(&file, text.replacen(&old, &format!("{step} = {command}"), 1)).unwrap();
}

fn step_script(dir: &Path) -> String {
    dir.join("step").display().to_string()
}

#[test]
fn first_start_creates_a_usable_working_copy() {
    let server = Server::start();
    let dir = server.dir.path().to_owned();
    let agent_toml = format!(
        "[[service]]\nname = \"web\"\npaths = [\"default/**\"]\nreload = [\"sh\", \"-c\", \"pwd > {0}/pwd; env > {0}/env\"]\n",
        dir.display()
    );
    let agent = lab::Agent::new(&server, &agent_toml);
    let mut node = Node { agent, server, dir };
    assert!(!node.agent.wc.exists());
    let report = node.start();

    // The documented environment of a service's commands.
    let head = node.server.head("default");
    let wc = node.agent.wc.display().to_string();
    let environment = std::fs::read_to_string(node.dir.join("env")).unwrap();
    let mut variables: Vec<&str> = environment.lines().filter(|line| line.starts_with("EC_")).collect();
    variables.sort_unstable();
    let expected = [
        format!("EC_CHANGED={}", node.agent.dir().join("agent/changed/web").display()),
        format!("EC_COMMIT={}", head.commit),
        "EC_NODE=n1".into(),
        "EC_REPO=default".into(),
        format!("EC_REVISION={}", head.revision),
        format!("EC_SERIAL={}", report.serial),
        "EC_SERVICE=web".into(),
        "EC_STEP=reload".into(),
        format!("EC_WC={wc}"),
    ];
    assert_eq!(variables, expected);
    assert_eq!(std::fs::read_to_string(node.dir.join("pwd")).unwrap(), format!("{wc}\n"));

    // Plain git works in both repositories. It finds the server and the CA in the working copy's settings.
    for (repo, path) in [("default", ""), ("global", "global")] {
        let clone = node.agent.wc.join(path);
        assert_eq!(ok(git(&clone).args(["rev-parse", "HEAD"])).trim(), node.server.head(repo).commit);
        assert_eq!(ok(git(&clone).args(["status", "--porcelain"])), "", "{repo}");
        let credentials = node.dir.join("credentials");
        let password = std::fs::read_to_string(node.server.password_file()).unwrap();
        let line = format!("https://admin:{}@{}\n", password.trim_end(), node.server.address());
        std::fs::write(&credentials, line).unwrap();
        let helper = format!("credential.helper=store --file {}", credentials.display());
        ok(git(&clone).args(["-c", &helper, "-c", "credential.username=admin", "fetch", "-q"]));
    }

    // So does eccfg, without --server and --ca.
    let mut status = lab::eccluster(node.server.dir.path());
    status.arg("eccfg").args(["--username", "admin", "--password-file"]).arg(node.server.password_file());
    let text = ok(status.current_dir(&node.agent.wc).arg("status"));
    assert!(text.contains("up to date") && text.contains("agent healthy"), "{text}");
}

#[test]
#[ignore = "system tier"]
fn services_run_in_order_until_one_fails() {
    let mut node = Node::new(&["b", "a", "c"]).with_checks();
    let all = ["b", "a", "c"];
    let first = node.start().repos["default"].revision;
    assert_eq!(node.take_steps(), checked_update(&all, first, "first"));

    // Only the services that a change affects are run.
    let revision = node.commit(&[("a", "second")]);
    let report = node.wait_healthy(revision);
    assert_eq!(node.take_steps(), checked_update(&["a"], revision, "second"));
    let steps: Vec<(&str, bool, Option<i32>)> =
        report.steps.iter().map(|step| (step.step.as_str(), step.ok, step.exit)).collect();
    assert_eq!(steps, [("check", true, Some(0)), ("reload", true, Some(0)), ("verify", true, Some(0))]);
    assert_eq!(report.steps[0].output, "check saw second");

    // After a failed check no other service is checked, none is reloaded, and the tree stays as it was.
    let checked = node.commit(&[("b", "third"), ("a", "bad-check"), ("c", "third")]);
    let report = node.wait_for(checked, ReportState::Refused);
    assert!(
        report.detail.contains("check of a failed") && report.detail.contains("a rejects its content"),
        "{report:#?}"
    );
    assert_eq!(report.steps.last().map(|step| step.exit), Some(Some(7)));
    assert_eq!(node.take_steps(), [format!("b check r{checked} third"), format!("a check r{checked} bad-check")]);
    assert_eq!((node.content("b"), node.content("a")), ("first".into(), "second".into()));

    // After a failed reload the old tree is restored. The services that had their turn reload it, with its revisions.
    let reloaded = node.commit(&[("b", "fourth"), ("a", "bad-reload"), ("c", "fourth")]);
    let report = node.wait_for(reloaded, ReportState::Failed);
    assert!(report.detail.contains("reload of a failed"), "{report:#?}");
    assert!(report.detail.contains("rolled back to the previous revision"), "{report:#?}");
    let mut expected = vec![format!("b check r{reloaded} fourth"), format!("a check r{reloaded} bad-reload")];
    expected.push(format!("c check r{reloaded} fourth"));
    expected.extend(activation(&["b"], reloaded, "fourth"));
    expected.push(format!("a reload r{reloaded} bad-reload"));
    expected.extend(activation(&["b"], revision, "first"));
    expected.extend(activation(&["a"], revision, "second"));
    assert_eq!(node.take_steps(), expected);
    assert_eq!((node.content("b"), node.content("a")), ("first".into(), "second".into()));

    // Only another commit replaces a rejected target.
    let fixed = node.commit(&[("b", "fifth"), ("a", "fifth"), ("c", "fifth")]);
    node.wait_healthy(fixed);
    assert_eq!(node.take_steps(), checked_update(&all, fixed, "fifth"));
}

/// What made a target fail may be outside the repository, and repaired there.
#[test]
fn failed_target_is_retried_on_request() {
    let mut node = Node::new(&["web"]);
    let broken = node.dir.join("broken");
    replace_command(&node, "verify", &format!("[\"test\", \"!\", \"-e\", \"{}\"]", broken.display()));
    node.start();
    let agent_toml = node.agent.config.join("agent.toml");
    type Request = (&'static str, fn(&mut Node));
    let requests: [Request; 3] = [
        ("SIGHUP", |node| node.agent.send_sighup()),
        ("a restart", |node| {
            node.agent.kill();
            node.agent.spawn();
        }),
        ("a change of agent.toml", |node| {
            let path = node.agent.config.join("agent.toml");
            let text = std::fs::read_to_string(&path).unwrap();
            std::fs::write(&path, text.replace("\"test\", \"!\"", "\"test\"")).unwrap();
        }),
    ];
    for (number, (what, request)) in requests.into_iter().enumerate() {
        std::fs::write(&broken, "").unwrap();
        let revision = node.commit(&[("web", &format!("{number}"))]);
        node.wait_for(revision, ReportState::Failed);
        node.wait_idle();
        // The last request repairs the command itself.
        if !what.contains("agent.toml") {
            std::fs::remove_file(&broken).unwrap();
        }
        request(&mut node);
        node.wait_recovered(revision);
        assert_eq!(node.content("web"), number.to_string(), "{what}");
    }
    assert!(std::fs::read_to_string(agent_toml).unwrap().contains("verify = [\"test\", \"-e\""));
}

/// A rollback reloads every service, even after one of them has failed again.
#[test]
fn rollback_continues_past_a_failed_service() {
    let mut node = Node::new(&["a", "b"]);
    let first = node.start().repos["default"].revision;
    node.take_steps();
    // The reload of `a` succeeds once, with the new content, and fails from then on.
    let script = node.dir.join("reload-once");
    let text = format!(
        "#!/bin/sh\n{0}/step || exit 1\ntest ! -e {0}/reloaded || exit 9\ntouch {0}/reloaded\n",
        node.dir.display()
    );
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    replace_command(&node, "reload", &format!("[\"{}\"]", script.display()));
    node.reload_config();
    let revision = node.commit(&[("a", "second"), ("b", "bad-verify")]);
    let report = node.wait_for(revision, ReportState::Failed);
    assert!(report.detail.contains("verify of b failed"), "{report:#?}");
    assert!(report.detail.contains("rolled back to the previous revision, and reload of a failed"), "{report:#?}");
    let steps = node.steps();
    assert_eq!(steps[steps.len() - 2..], activation(&["b"], first, "first"), "{steps:#?}");
}

#[test]
fn local_edits_are_merged_or_block_updates() {
    let mut node = Node::new(&["web"]);
    let lines = |first: &str, last: &str| format!("{first}\none\ntwo\nthree\nfour\n{last}\n");
    let file = conf_path("web");
    node.server.commit("default", "Lines", &[(&file, &lines("top", "bottom"))]).unwrap();
    node.start();
    node.take_steps();

    // An edit of other lines is merged, and an untracked file stays.
    node.write(&file, &lines("top", "local"));
    node.write("default/untracked", "mine");
    let revision = node.server.commit("default", "Top", &[(&file, &lines("TOP", "bottom"))]).unwrap().revision;
    node.wait_healthy(revision);
    assert_eq!((node.read(&file), node.read("default/untracked")), (lines("TOP", "local"), "mine".into()));
    node.take_steps();

    // An edit of the same line blocks the update, and the report names the path.
    let blocked = node.server.commit("default", "Bottom", &[(&file, &lines("TOP", "theirs"))]).unwrap().revision;
    let report = node.wait_for(blocked, ReportState::Refused);
    let has_run = report.steps.iter().any(ec_wire::StepReport::is_command);
    assert!(report.detail.contains("default/web/conf") && !has_run, "{report:#?}");
    assert_eq!((node.read(&file), node.steps()), (lines("TOP", "local"), Vec::new()));
    // A retry with the edit still in place has the same result.
    node.reload_config();
    assert_eq!(node.wait_for(blocked, ReportState::Refused).detail, report.detail);

    // SIGHUP retries the update once the edit is reverted.
    ok(eccfg(&node).arg("revert").arg(node.agent.wc.join(&file)));
    node.agent.send_sighup();
    node.wait_recovered(blocked);
    assert_eq!((node.read(&file), node.read("default/untracked")), (lines("TOP", "theirs"), "mine".into()));

    // So does the control command `update`.
    node.write(&file, &lines("TOP", "local again"));
    let blocked = node.server.commit("default", "Bottom", &[(&file, &lines("TOP", "newer"))]).unwrap().revision;
    node.wait_for(blocked, ReportState::Refused);
    node.write(&file, &lines("TOP", "theirs"));
    node.control("update");
    node.wait_recovered(blocked);
    assert_eq!(node.read(&file), lines("TOP", "newer"));

    // Without either, the agent notices that an edit is reverted.
    node.write(&file, &lines("TOP", "local once more"));
    let blocked = node.server.commit("default", "Bottom", &[(&file, &lines("TOP", "newest"))]).unwrap().revision;
    eventually("the edit is reported", || {
        let report = node.wait_for(blocked, ReportState::Refused);
        report.steps.iter().any(|step| step.step == ec_wire::EDITS_STEP).then_some(())
    });
    node.write(&file, &lines("TOP", "newer"));
    node.wait_recovered(blocked);
    assert_eq!(node.read(&file), lines("TOP", "newest"));
}

#[test]
fn autoupdate_mode_decides_when_files_change() {
    let mut node = Node::new(&["web"]);
    let set_mode = |node: &Node, mode: &str| {
        std::fs::write(node.agent.config.join("boot.toml"), format!("autoupdate = {mode}\n")).unwrap();
    };
    let wait_for_target = |node: &Node, revision: u64| {
        eventually("the agent knows the target", || {
            let target = node.control("status")["target"]["repos"]["default"]["revision"].as_u64();
            (target == Some(revision)).then_some(())
        });
    };
    let applied = |node: &Node| node.record()["applied"]["default"]["revision"].as_u64();

    // false: the agent creates an empty working copy. An operator pulls, and the services still reload.
    set_mode(&node, "false");
    node.agent.spawn();
    let first = node.server.head("default").revision;
    eventually("the agent's control socket", || node.control_socket().exists().then_some(()));
    wait_for_target(&node, first);
    assert!(!node.agent.wc.join(conf_path("web")).exists() && node.steps().is_empty());
    ok(eccfg(&node).arg("pull"));
    node.wait_healthy(first);
    assert_eq!(node.take_steps(), activation(&["web"], first, "first"));
    let second = node.commit(&[("web", "second")]);
    wait_for_target(&node, second);
    assert_eq!((node.content("web"), applied(&node)), ("first".into(), Some(first)));
    ok(eccfg(&node).arg("pull"));
    node.wait_healthy(second);
    // A pulled revision that fails is rolled back. Another pull is another try.
    let third = node.commit(&[("web", "bad-verify")]);
    node.take_steps();
    for _ in 0..2 {
        wait_for_target(&node, third);
        ok(eccfg(&node).arg("pull"));
        eventually("the rollback has reloaded the service", || {
            let steps = node.steps();
            (steps.last()? == &format!("web verify r{second} second")).then_some(())
        });
        node.wait_idle();
        assert_eq!(node.content("web"), "second");
        assert_eq!(node.take_steps().len(), 4);
    }

    // "ifunchanged": any local edit blocks updates, whether it overlaps with them or not.
    set_mode(&node, "\"ifunchanged\"");
    node.reload_config();
    node.write("default/untracked", "mine");
    let fourth = node.commit(&[("web", "fourth")]);
    let report = node.wait_for(fourth, ReportState::Refused);
    assert!(report.detail.contains("ifunchanged"), "{report:#?}");
    assert_eq!(node.content("web"), "second");
    std::fs::remove_file(node.agent.wc.join("default/untracked")).unwrap();
    node.control("update");
    node.wait_recovered(fourth);
    assert_eq!(node.content("web"), "fourth");

    // true: local edits are merged.
    set_mode(&node, "true");
    node.reload_config();
    node.write("default/untracked", "mine");
    let fifth = node.commit(&[("web", "fifth")]);
    node.wait_healthy(fifth);
    assert_eq!((node.content("web"), node.read("default/untracked")), ("fifth".into(), "mine".into()));
}

#[test]
#[ignore = "system tier"]
fn hanging_check_is_killed_with_its_children() {
    let mut node = Node::new(&["web"]).with_checks();
    node.start();
    let check = format!("[\"sh\", \"-c\", \"echo begun; sleep 1000 & echo $! > {}/pid; wait\"]", node.dir.display());
    replace_command(&node, "check", &check);
    // Long enough for the check to begin on a busy machine.
    let file = node.agent.config.join("agent.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("timeout = \"30s\"", "timeout = \"3s\"")).unwrap();
    node.reload_config();
    let revision = node.commit(&[("web", "second")]);
    let report = node.wait_for(revision, ReportState::Refused);
    let step = report.steps.last().unwrap();
    assert!(step.output.starts_with("begun\n") && step.output.contains("timeout of 3s"), "{report:#?}");
    assert_eq!((step.exit, node.content("web")), (None, "first".into()));
    let pid = std::fs::read_to_string(node.dir.join("pid")).unwrap();
    eventually("the check's child has ended", || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
        (stat.is_empty() || stat.contains(") Z ")).then_some(())
    });
}

#[test]
#[ignore = "release tier"]
fn only_the_check_sees_the_staged_tree() {
    let mut node = Node::new(&["web"]).with_checks();
    let first = node.start().repos["default"].revision;
    node.take_steps();
    node.hold("web", "check");
    let revision = node.commit(&[("web", "second")]);
    node.wait_held("web", "check");
    // At the same path the check reads the new content and this process the old one.
    assert_eq!(node.steps(), [format!("web check r{revision} second")]);
    assert_eq!(node.content("web"), "first");
    // Killing the agent leaves the old tree. The next agent is not disturbed by the check, which still runs.
    node.agent.kill();
    assert_eq!(node.content("web"), "first");
    assert_eq!(node.record()["applied"]["default"]["revision"], first);
    node.agent.spawn();
    eventually("the next agent runs the check", || (node.steps().len() == 2).then_some(()));
    node.release("web", "check");
    node.wait_healthy(revision);
    assert_eq!(node.content("web"), "second");
    assert_eq!(node.steps()[1..], checked_update(&["web"], revision, "second"));
}

#[test]
fn agent_works_through_a_server_outage() {
    let mut node = Node::new(&["web"]);
    node.start();
    let bad = node.commit(&[("web", "bad-verify")]);
    node.wait_for(bad, ReportState::Failed);
    // `eccfg status` shows the output of the failed command, with and without a server.
    let status = |node: &Node| {
        let text = ok(eccfg(node).arg("status"));
        assert!(text.contains("agent failed") && text.contains("| verify saw bad-verify"), "{text}");
        assert!(text.contains("| web rejects its content") && text.contains("failed with status 7"), "{text}");
        text
    };
    assert!(status(&node).contains("Node n1, target"));
    node.server.kill();
    assert!(status(&node).contains("The agent of n1:"));
    eventually("the agent notices", || node.agent.log().contains("lost the server").then_some(()));
    // An agent that starts during the outage keeps the tree, and the report of the failure.
    node.agent.kill();
    node.agent.spawn();
    eventually("the agent's control socket accepts", || UnixStream::connect(node.control_socket()).ok().map(drop));
    status(&node);
    assert_eq!(node.content("web"), "first");
    node.take_steps();
    node.server.run();
    let revision = node.commit(&[("web", "after")]);
    node.wait_healthy(revision);
    assert_eq!(node.content("web"), "after");
    // The restarted agent may have tried the failed revision again before it received the next one.
    let steps = node.take_steps();
    assert!(steps.ends_with(&activation(&["web"], revision, "after")), "{steps:?}");
}

#[test]
fn undelivered_report_is_sent_by_next_agent() {
    let mut node = Node::new(&["web"]);
    node.start();
    node.hold("web", "verify");
    let revision = node.commit(&[("web", "second")]);
    node.wait_held("web", "verify");
    node.server.kill();
    node.release("web", "verify");
    eventually("the update ends", || (node.record()["applied"]["default"]["revision"] == revision).then_some(()));
    node.agent.kill();
    node.agent.spawn();
    node.server.run();
    node.wait_healthy(revision);
}

#[test]
fn sigterm_completes_update_and_report() {
    let mut node = Node::new(&["web"]);
    node.start();
    node.take_steps();
    node.hold("web", "reload");
    let revision = node.commit(&[("web", "second")]);
    node.wait_held("web", "reload");
    lab::signal(node.agent.pid(), SIGTERM);
    let socket = node.control_socket();
    eventually("the agent is shutting down", || UnixStream::connect(&socket).err().map(drop));
    node.release("web", "reload");
    assert!(node.agent.wait().success(), "{}", node.agent.log());
    assert_eq!(node.take_steps(), activation(&["web"], revision, "second"));
    // No agent runs any more, so the report was delivered before the exit.
    node.wait_healthy(revision);
}

#[test]
fn absent_daemon_is_no_finding_during_the_update() {
    let mut node = Node::new(&["web"]);
    node.start();
    let doctor = || {
        let output = node.server.eccfg(&node.agent.wc).arg("doctor").output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let finding = "cidr does not run, and cidr.toml gives it work";
    let commit = |files: &[(&str, &str)]| node.server.commit("default", "Change", files).unwrap().revision;
    let counting = ("default/cidr.toml", "[as_logger]\nlog_interval = '1s'\n");

    node.hold("web", "reload");
    let revision = commit(&[counting, (&conf_path("web"), "second")]);
    node.wait_held("web", "reload");
    let during = doctor();
    assert!(during.contains("errors: 0") && !during.contains("cidr"), "{during}");

    node.release("web", "reload");
    node.wait_healthy(revision);
    eventually("the finding", || doctor().contains(finding).then_some(()));
}

/// Signals the agent and this step of `web`, as a service manager signals all processes of a unit. That is no
/// verdict about the revision, so the next agent completes the update.
fn stop_and_resume(node: &mut Node, step: &str) {
    node.hold("web", step);
    let revision = node.commit(&[("web", step)]);
    let command = node.wait_held("web", step);
    // The command first: the agent sees its death before its own signal.
    lab::signal(command, SIGTERM);
    lab::signal(node.agent.pid(), SIGTERM);
    assert!(node.agent.wait().success(), "{}", node.agent.log());
    let report = node.server.node("n1").reports.into_iter().find(|report| report.program == "agent").unwrap();
    assert!(!matches!(report.state, ReportState::Failed | ReportState::Refused), "{step}: {report:#?}");
    node.release("web", step);
    node.agent.spawn();
    node.wait_healthy(revision);
    assert_eq!(node.content("web"), step);
}

#[test]
#[ignore = "release tier"]
fn stopped_check_is_resumed_by_next_agent() {
    let mut node = Node::new(&["web"]).with_checks();
    node.start();
    stop_and_resume(&mut node, "check");
}

#[test]
fn stopped_update_is_resumed_by_next_agent() {
    let mut node = Node::new(&["web"]);
    node.start();
    stop_and_resume(&mut node, "reload");
    stop_and_resume(&mut node, "verify");

    // A command that does not end is ended: after some seconds, or at once by a second signal.
    node.hold("web", "reload");
    let revision = node.commit(&[("web", "last")]);
    let command = node.wait_held("web", "reload");
    lab::signal(node.agent.pid(), SIGTERM);
    let socket = node.control_socket();
    eventually("the agent is shutting down", || UnixStream::connect(&socket).err().map(drop));
    lab::signal(node.agent.pid(), SIGTERM);
    node.agent.wait();
    assert!(!Path::new(&format!("/proc/{command}")).exists(), "{}", node.agent.log());
    node.release("web", "reload");
    node.agent.spawn();
    node.wait_healthy(revision);
}

#[test]
fn forgotten_git_lock_is_reported_and_removed() {
    let mut node = Node::new(&["web"]);
    node.start();
    let lock = node.agent.wc.join(".git/index.lock");
    std::fs::write(&lock, "").unwrap();
    let revision = node.commit(&[("web", "second")]);
    // While the lock is young its owner may live. The servers and the agent's log know what the node waits for.
    let report = node.wait_for(revision, ReportState::Refused);
    assert!(report.detail.contains("index.lock exists"), "{report:#?}");
    assert!(node.agent.log().contains("index.lock exists"), "{}", node.agent.log());
    assert_eq!(node.content("web"), "first");
    let hour_ago = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
    std::fs::File::options().write(true).open(&lock).unwrap().set_modified(hour_ago).unwrap();
    node.wait_recovered(revision);
    assert_eq!((node.content("web"), lock.exists()), ("second".into(), false));
}

#[test]
fn commit_on_the_node_reloads_its_services() {
    let mut node = Node::new(&["web"]);
    let first = node.start().repos["default"].revision;
    node.take_steps();
    node.write(&conf_path("web"), "by hand");
    let text = ok(eccfg(&node).args(["commit", "-m", "By hand"]));
    assert!(text.contains("Committed revision"), "{text}");
    let revision = first + 1;
    node.wait_healthy(revision);
    assert_eq!((node.content("web"), node.take_steps()), ("by hand".into(), activation(&["web"], revision, "by hand")));
    assert_eq!(ok(git(&node.agent.wc).args(["status", "--porcelain"])), "");

    assert_own_commit_is_rolled_back(&node, "bad-verify", ReportState::Failed);
}

#[test]
#[ignore = "release tier"]
fn commit_on_the_node_is_checked() {
    let mut node = Node::new(&["web"]).with_checks();
    let first = node.start().repos["default"].revision;
    node.take_steps();
    node.write(&conf_path("web"), "by hand");
    ok(eccfg(&node).args(["commit", "-m", "By hand"]));
    node.wait_healthy(first + 1);
    assert_eq!(node.take_steps(), checked_update(&["web"], first + 1, "by hand"));

    assert_own_commit_is_rolled_back(&node, "bad-check", ReportState::Refused);
}

/// Commits bad content on the node. It is rolled back there, like any other revision.
fn assert_own_commit_is_rolled_back(node: &Node, content: &str, state: ReportState) {
    node.wait_idle();
    let good = node.content("web");
    let before = node.record()["applied"].clone();
    node.write(&conf_path("web"), content);
    ok(eccfg(node).args(["commit", "-m", "Worse"]));
    let bad = node.server.head("default").revision;
    node.wait_for(bad, state);
    eventually("the old content is restored", || (node.content("web") == good).then_some(()));
    node.wait_idle();
    assert_eq!(node.record()["applied"], before);
    // The repository still has the bad content; only another commit replaces it.
    let fixed = node.commit(&[("web", &good)]);
    node.wait_healthy(fixed);
}

#[test]
fn invalid_config_files_are_refused() {
    let mut node = Node::new(&["web"]);
    let agent_toml = node.agent.config.join("agent.toml");
    let valid = std::fs::read_to_string(&agent_toml).unwrap();
    let invalid = format!("{valid}\n[[service]]\nname = \"more\"\npath = [\"x\"]\nreload = [\"true\"]\n");
    let line = invalid.lines().position(|line| line.starts_with("path = ")).unwrap() + 1;
    let location = format!("agent.toml:{line}");
    std::fs::write(&agent_toml, &invalid).unwrap();
    let message = fails(&mut node.agent.command());
    assert!(message.contains(&location) && message.contains("paths"), "{message}");

    // A running agent keeps the services that it has.
    std::fs::write(&agent_toml, &valid).unwrap();
    node.start();
    node.take_steps();
    std::fs::write(&agent_toml, &invalid).unwrap();
    node.agent.send_sighup();
    eventually("the agent refuses the file", || node.agent.log().contains("stay as they were").then_some(()));
    assert!(node.agent.log().contains(&location), "{}", node.agent.log());
    let revision = node.commit(&[("web", "second")]);
    let report = node.wait_healthy(revision);
    let mistake = report.steps.iter().find(|step| step.step == "configure").unwrap();
    assert!(!mistake.ok && mistake.output.contains(&location), "{report:#?}");
    assert_eq!(node.take_steps(), activation(&["web"], revision, "second"));

    // A valid file with a new service takes effect.
    let more = service_section("more", &node.dir, "debounce = \"0s\"");
    std::fs::write(&agent_toml, format!("{more}\n{valid}")).unwrap();
    node.reload_config();
    let revision = node.commit(&[("more", "third"), ("web", "third")]);
    assert!(node.wait_healthy(revision).steps.iter().all(|step| step.ok));
    assert_eq!(node.take_steps(), activation(&["more", "web"], revision, "third"));

    // A file that contradicts the certificate is refused, at SIGHUP and at the start.
    std::fs::write(node.agent.config.join("boot.toml"), "subcluster = \"other\"\n").unwrap();
    node.agent.send_sighup();
    eventually("the agent refuses the file", || {
        node.agent.log().contains("says that this node is in subcluster other").then_some(())
    });
    node.agent.kill();
    let message = fails(&mut node.agent.command());
    assert!(message.contains("subcluster other"), "{message}");
    std::fs::write(node.agent.config.join("boot.toml"), "node = \"n2\"\n").unwrap();
    let mut command = lab::eccluster(node.agent.dir());
    command.args(["eccfg", "agent", "--server", &node.server.url(), "--wc"]).arg(&node.agent.wc);
    command.arg("--config").arg(&node.agent.config).arg("--data").arg(node.agent.dir().join("agent"));
    let message = fails(command.arg("--identity").arg(node.server.data().join("identity")));
    assert!(message.contains("is of node n1, not n2"), "{message}");
}

/// Changes of `boot.toml` need neither a restart nor a signal.
#[test]
fn boot_toml_is_reloaded_on_change() {
    let mut node = Node::new(&["web"]);
    let boot = node.agent.config.join("boot.toml");
    let write_boot = |text: &str| {
        let new = boot.with_extension("new");
        std::fs::write(&new, text).unwrap();
        std::fs::rename(&new, &boot).unwrap();
    };
    // This server accepts connections and never answers. The agent would poll again only after an hour.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let unreachable = format!("https://{}", silent.local_addr().unwrap());
    write_boot(&format!("servers = [\"{unreachable}\"]\npoll = \"1h\"\n"));
    node.agent.spawn_without_server();
    // An agent that never found a server says so.
    eventually("the log says that no server answers", || {
        node.agent.log().contains(&format!("no answer yet from {unreachable}")).then_some(())
    });
    let trouble = node.control("status")["trouble"].to_string();
    assert!(trouble.contains(&unreachable), "{trouble}");
    let url = node.server.url();
    write_boot(&format!("servers = [\"{url}\", \"{unreachable}\"]\npoll = \"1h\"\n"));
    let first = node.server.head("default").revision;
    node.wait_healthy(first);
    let client = node.agent.wc.parent().unwrap().join(".conf.eccfg/client.toml");
    assert!(std::fs::read_to_string(&client).unwrap().contains(&url));

    // An invalid or missing file changes nothing, and the log names the error.
    let wait_for_log = |message: &str| {
        eventually(message, || node.agent.log().contains(message).then_some(()));
    };
    for (text, message) in [
        ("poll = \"60s\"\nservers = [\"http://n1:2027\"]\n", "boot.toml:2:12: "),
        ("poll = \"1h\"\n", "no server is named, neither by --server nor by `servers` in"),
    ] {
        write_boot(text);
        wait_for_log(message);
    }
    std::fs::remove_file(&boot).unwrap();
    wait_for_log("boot.toml has gone");
    let second = node.commit(&[("web", "second")]);
    node.wait_healthy(second);

    // New servers are stored in the working copy, for eccfg.
    let servers = format!("servers = [\"{url}\", \"https://127.0.0.1:2\"]\n");
    write_boot(&servers);
    eventually("the working copy has the new servers", || {
        std::fs::read_to_string(&client).unwrap().contains("127.0.0.1:2").then_some(())
    });

    // The new `poll` applies to the retries of an update that a local edit blocks.
    node.write(&conf_path("web"), "mine");
    let third = node.commit(&[("web", "third")]);
    node.wait_for(third, ReportState::Refused);
    let before = node.config_loads();
    write_boot(&format!("{servers}poll = \"1s\"\n"));
    eventually("the agent reloads the file", || (node.config_loads() > before).then_some(()));
    node.write(&conf_path("web"), "second");
    node.wait_recovered(third);

    let before = node.config_loads();
    write_boot(&format!("{servers}autoupdate = false\n"));
    eventually("the agent reloads the file", || (node.config_loads() > before).then_some(()));
    node.commit(&[("web", "fourth")]);
    ok(eccfg(&node).arg("pull"));
    node.wait_healthy(node.server.head("default").revision);

    node.agent.kill();
    write_boot(&servers.replace("127.0.0.1:2\"", "127.0.0.3:3\""));
    node.agent.spawn_without_server();
    eventually("the working copy has the servers of the start", || {
        std::fs::read_to_string(&client).unwrap().contains("127.0.0.3:3").then_some(())
    });
}

#[test]
#[ignore = "release tier"]
fn debounce_combines_changes_into_one_reload() {
    // Long enough for two commits on a machine that stalls.
    let mut node = Node::with_options(&["web"], "debounce = \"20s\"");
    let script = step_script(&node.dir);
    let reload = format!("[\"sh\", \"-c\", \"date +%s%N >> {}/times; exec {script}\"]", node.dir.display());
    replace_command(&node, "reload", &reload);
    let first = node.start().repos["default"].revision;
    // The second commit restarts the rollout. A further one would wait for its end.
    for content in ["second", "third"] {
        node.commit(&[("web", content)]);
    }
    let last = node.server.head("default").revision;
    node.wait_healthy(last);
    let reloads: Vec<String> = node.steps().into_iter().filter(|line| line.contains("reload")).collect();
    let times_ns: Vec<u64> =
        std::fs::read_to_string(node.dir.join("times")).unwrap().lines().map(|line| line.parse().unwrap()).collect();
    // The debounce counts from the beginning of an update, and its reload comes a varying moment later.
    assert!(times_ns.windows(2).all(|pair| pair[1] - pair[0] >= 10_000_000_000), "{times_ns:?}");
    let first_and_last = [format!("web reload r{first} first"), format!("web reload r{last} third")];
    assert_eq!(reloads, first_and_last);
}

/// Freezing and thawing a repository creates targets that change no file. The node reports them, and runs no
/// service.
#[test]
fn target_without_changes_is_reported() {
    let mut node = Node::new(&["web"]);
    node.start();
    let wait_for_target = |what: &str| {
        let (serial, report) = eventually(what, || {
            let info = node.server.node("n1");
            let report = info.reports.into_iter().find(|report| report.program == "agent")?;
            let serial = info.target?.serial;
            (report.serial == serial).then_some((serial, report))
        });
        assert_eq!(report.state, ReportState::Healthy, "{what}: {report:#?}");
        serial
    };
    let first = wait_for_target("the first target");
    node.take_steps();
    ok(eccfg(&node).args(["subcluster", "conflict", "default"]));
    let frozen = wait_for_target("the target after the freeze");
    ok(eccfg(&node).args(["subcluster", "resolve", "default"]));
    assert!(first < frozen && frozen < wait_for_target("the target after the thaw"));
    assert_eq!(node.steps(), Vec::<String>::new());
}

#[test]
#[ignore = "system tier"]
fn full_disk_is_reported_once() {
    let mut node = Node::new(&["web"]).with_checks();
    let disk = lab::Tmpfs::mount(&node.agent.dir().join("agent"), 256 << 10);
    node.start();
    node.take_steps();
    disk.fill();
    let revision = node.commit(&[("web", "second")]);
    let report = node.wait_for(revision, ReportState::Refused);
    assert!(report.detail.starts_with("no space is left on the disk of "), "{report:#?}");
    // The way back of its rollout is the first file that it cannot write.
    let detail = || node.server.report("n1", revision, &[ReportState::Refused]).detail;
    eventually("the record is named", || detail().contains("agent/state.json").then_some(()));
    let time = || node.server.report("n1", revision, &[ReportState::Refused]).time;
    let reported = time();
    // Each makes the agent try again.
    (0..3).for_each(|_| drop(node.control("update")));
    assert_eq!(node.steps(), [format!("web check r{revision} second")], "no check is repeated");
    assert_eq!(time(), reported);

    disk.free();
    node.control("update");
    node.wait_recovered(revision);
    assert_eq!(node.steps()[1..], checked_update(&["web"], revision, "second"));
    let log = node.agent.log();
    assert_eq!((log.matches("no space is left").count(), log.matches("the error is gone").count()), (3, 1), "{log}");

    // An update that has begun comes to its end, and is not repeated while its end cannot be recorded.
    node.take_steps();
    node.hold("web", "reload");
    let revision = node.commit(&[("web", "third")]);
    node.wait_held("web", "reload");
    disk.fill();
    node.release("web", "reload");
    node.wait_healthy(revision);
    (0..3).for_each(|_| drop(node.control("update")));
    disk.free();
    node.control("update");
    node.wait_idle();
    assert_eq!(node.steps(), checked_update(&["web"], revision, "third"));
}
