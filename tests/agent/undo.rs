//! Reverts on a node: what comes back, what goes away, and what becomes of edits by hand.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ec_wire::ReportState;

use super::install::{Service, checked, successful};
use super::{eventually, ok};

impl Service {
    /// Runs `eccfg` on the node, and waits until the node is healthy at the head.
    fn run(&self, args: &[&str]) -> String {
        let printed = ok(self.eccfg().args(args).current_dir(&self.node.agent.wc));
        self.node.wait_recovered(self.node.server.head("default").revision);
        printed
    }

    fn revert(&self, revision: u64) {
        self.run(&["revert", "--commit", &revision.to_string()]);
    }

    fn mode(&self, name: &str) -> u32 {
        fs::metadata(self.etc.join(name)).unwrap().permissions().mode() & 0o777
    }

    /// Whether the agent has saved a file with this text.
    fn has_saved(&self, text: &str) -> bool {
        fn search(path: &Path, text: &str) -> bool {
            match fs::read_dir(path) {
                Ok(mut entries) => entries.any(|entry| search(&entry.unwrap().path(), text)),
                Err(_) => fs::read_to_string(path).is_ok_and(|found| found == text),
            }
        }
        search(&self.node.agent.dir().join("agent/saved"), text)
    }
}

#[test]
fn revert_brings_back_what_the_machine_had() {
    let mut service = Service::new("0644");
    fs::write(service.etc.join("main.conf"), "packaged\n").unwrap();
    fs::set_permissions(service.etc.join("main.conf"), Permissions::from_mode(0o600)).unwrap();
    service.node.start();
    let first = service.commit(&[("default/app/main.conf", "one\n"), ("default/app/new.conf", "new\n")]);
    service.node.wait_healthy(first);
    assert_eq!(service.mode("main.conf"), 0o644);
    service.node.wait_healthy(service.commit(&[("default/other", "stays\n")]));
    fs::write(service.etc.join("new.conf"), "by hand\n").unwrap();
    service.node.take_steps();

    service.revert(first);
    assert_eq!((service.read("main.conf").as_str(), service.mode("main.conf")), ("packaged\n", 0o600));
    assert!(!service.etc.join("new.conf").exists() && service.has_saved("by hand\n"));
    assert_eq!(service.node.take_steps(), successful("packaged"));
    assert_eq!(service.node.read("default/other"), "stays\n");
}

#[test]
#[ignore = "release tier"]
fn revert_of_all_files_is_not_checked() {
    let mut service = Service::new("0644").with_check();
    fs::write(service.etc.join("main.conf"), "packaged\n").unwrap();
    service.node.start();
    service.node.take_steps();
    let first = service.commit(&[("default/app/main.conf", "one\n")]);
    service.node.wait_healthy(first);
    assert_eq!(service.node.take_steps(), checked("one"));
    service.revert(first);
    assert_eq!(service.node.take_steps(), successful("packaged"));
}

#[test]
fn revert_names_the_other_part_of_its_commit() {
    let mut service = Service::new("0644");
    service.node.start();
    service.node.write("default/one", "1");
    service.node.write("global/other", "2");
    service.run(&["commit", "--add-all", "-m", "Both"]);
    let [own, other] = ["default", "global"].map(|repo| service.node.server.head(repo).revision);
    let said = service.eccfg().args(["revert", "--commit", &own.to_string()]).output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&said).contains(&format!("together with r{other} of global")), "{said:?}");
}

#[test]
fn plain_deletion_removes_a_file_that_the_machine_had() {
    let mut service = Service::new("0644");
    fs::write(service.etc.join("main.conf"), "packaged\n").unwrap();
    service.commit(&[("default/app/other.conf", "other\n")]);
    service.node.start();
    service.node.wait_healthy(service.commit(&[("default/app/main.conf", "one\n")]));
    service.run(&["delete", "default/app/main.conf"]);
    service.run(&["commit", "-m", "Remove"]);
    assert!(!service.etc.join("main.conf").exists() && service.has_saved("packaged\n"));
}

#[test]
fn files_and_directories_replace_each_other() {
    let mut service = Service::new("0644");
    fs::create_dir(service.etc.join("sites")).unwrap();
    fs::set_permissions(service.etc.join("sites"), Permissions::from_mode(0o700)).unwrap();
    service.commit(&[("default/app/sites/deep/one", "one\n")]);
    service.node.start();
    fs::remove_dir_all(service.node.agent.wc.join("default/app/sites")).unwrap();
    service.node.write("default/app/sites", "file\n");
    service.run(&["commit", "--add-all", "--delete-all", "-m", "A file"]);
    assert_eq!(service.read("sites"), "file\n");
    service.revert(service.node.server.head("default").revision);
    assert_eq!((service.read("sites/deep/one").as_str(), service.mode("sites")), ("one\n", 0o700));
}

#[test]
#[ignore = "release tier"]
fn no_edit_keeps_a_revert_out() {
    let mut service = Service::new("0644").with_check();
    service.commit(&[("default/app/a.conf", "one\n"), ("default/app/b.conf", "one\n")]);
    service.node.start();
    let revision = service.commit(&[("default/app/a.conf", "two\n")]);
    service.node.wait_healthy(revision);
    fs::write(service.etc.join("b.conf"), "bad-check\n").unwrap();
    service.node.write("default/app/a.conf", "in the working copy\n");
    service.wait_for_edits(&["default/app/a.conf".into(), service.path("b.conf")]);
    service.node.server.commit("default", "Revert it", &[("default/app/a.conf", "one\n")]).unwrap();
    service.node.wait_recovered(revision + 1);
    assert_eq!((service.read("a.conf"), service.read("b.conf")), ("one\n".into(), "one\n".into()));
    assert!(service.has_saved("bad-check\n") && service.has_saved("in the working copy\n"));
    service.wait_for_edits(&[]);
}

#[test]
fn commands_see_which_files_have_changed() {
    let mut service = Service::new("0644");
    let list = service.node.dir.join("list");
    service.configure(&format!(
        "install = [{{ from = \"app\", to = \"{}\" }}]\nreload = [\"sh\", \"-c\", \"cp $EC_CHANGED {}\"]\ndebounce = \"0s\"",
        service.etc.display(),
        list.display()
    ));
    service.commit(&[("default/app/a.conf", "one\n"), ("default/app/b.conf", "one\n")]);
    service.node.start();
    service.node.wait_healthy(service.commit(&[("default/app/b.conf", "two\n")]));
    assert_eq!(fs::read_to_string(list).unwrap(), format!("{}\n", service.path("b.conf")));
}

#[test]
fn edits_are_discarded_from_afar() {
    let mut service = Service::new("0644");
    service.commit(&[("default/app/a.conf", "one\n")]);
    service.node.start();
    fs::write(service.etc.join("a.conf"), "by hand\n").unwrap();
    let blocked = service.commit(&[("default/app/a.conf", "two\n")]);
    service.node.wait_for(blocked, ReportState::Refused);
    let printed = service.run(&["node", "discard", "n1", "app"]);
    assert_eq!(printed, format!("Discarded {}\n", service.path("a.conf")));
    assert!(service.read("a.conf") == "two\n" && service.has_saved("by hand\n"));
}

#[test]
#[ignore = "release tier"]
fn edit_that_fails_a_check_is_discarded() {
    let mut service = Service::new("0644").with_check();
    service.commit(&[("default/app/a.conf", "two\n")]);
    service.node.start();
    // The commit does not touch the edited file.
    fs::write(service.etc.join("a.conf"), "bad-check\n").unwrap();
    service.node.wait_for(service.commit(&[("default/app/b.conf", "new\n")]), ReportState::Refused);
    service.run(&["node", "discard", "n1"]);
    assert_eq!((service.read("a.conf"), service.read("b.conf")), ("two\n".into(), "new\n".into()));
}

#[test]
fn adopt_shows_first_what_it_would_commit() {
    let mut service = Service::new("0644");
    let revision = service.commit(&[("default/app/a.conf", "one\n"), ("default/app/00-machine.conf", "machine\n")]);
    service.node.start();
    for name in ["a.conf", "a.conf~", "a.conf.dpkg-dist", "secret"] {
        fs::write(service.etc.join(name), "by hand\n").unwrap();
    }
    fs::set_permissions(service.etc.join("secret"), Permissions::from_mode(0o600)).unwrap();
    let preview = service.run(&["adopt", "app", "--dry-run"]);
    assert!(preview.contains("default/app/a.conf\n") && !preview.contains("secret"), "{preview}");
    assert_eq!(service.node.server.head("default").revision, revision);

    let has = |name: &str| service.node.agent.wc.join("default/app").join(name).exists();
    service.run(&["adopt", "app"]);
    assert_eq!(service.node.read("default/app/a.conf"), "by hand\n");
    assert!(!has("a.conf~") && !has("a.conf.dpkg-dist") && !has("secret"));
    service.run(&["adopt", "app", &service.path("secret")]);
    assert!(has("secret"));
}

#[test]
fn command_of_a_crashed_agent_is_ended_first() {
    let mut node = super::Node::new(&["web"]);
    node.start();
    node.hold("web", "reload");
    let revision = node.commit(&[("web", "second")]);
    let first = node.wait_held("web", "reload");
    node.agent.kill();
    node.take_steps();
    node.agent.spawn();
    eventually("the next reload", || node.steps().iter().any(|step| step.starts_with("web reload")).then_some(()));
    let state = fs::read_to_string(format!("/proc/{first}/stat")).unwrap_or_default();
    assert!(state.is_empty() || state.contains(") Z "), "{state}");
    node.release("web", "reload");
    node.wait_recovered(revision);
}

#[test]
fn pushes_wait_and_are_taken_back() {
    let mut service = Service::new("0644");
    service.commit(&[("default/app/a.conf", "one\n")]);
    service.node.start();
    let (server, clone) = (&service.node.server, service.node.dir.join("clone"));
    ok(server.git(&service.node.dir).args(["clone", "-q", &server.repo_url("default"), "clone"]));
    let push = |option: &str| {
        let output = server.git(&clone).args(["push", "-o", option]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.success(), !said.contains("failed: verify"), "{said}");
        said
    };
    let commit = |name: &str, text: &str| {
        fs::write(clone.join("default/app").join(name), text).unwrap();
        ok(server.git(&clone).args(["add", "."]));
        ok(server.git(&clone).args(["commit", "-qm", "Change"]));
    };
    fs::write(service.etc.join("b.conf"), "packaged\n").unwrap();
    commit("b.conf", "two\n");
    assert!(push("wait").contains("is healthy on 1 node"));
    assert_eq!(service.read("b.conf"), "two\n");
    ok(server.git(&clone).args(["revert", "--no-edit", "HEAD"]));
    push("wait");
    assert_eq!(service.read("b.conf"), "packaged\n");

    commit("a.conf", "bad-verify\n");
    let said = push("wait");
    assert!(said.contains("n1  failed: verify of app failed") && said.contains("not healthy on 1 of 1"), "{said}");
    assert!(said.contains("the push itself is stored"), "{said}");
    commit("a.conf", "three\n");
    push("wait");
    commit("a.conf", "unconfirmed\n");
    let said = push("confirm=1s");
    assert!(said.contains("the nodes roll"), "{said}");
    let stopped = || ok(service.eccfg().arg("rollout")).contains("not confirmed within 1s");
    eventually("the pin", || (stopped() && service.read("a.conf") == "three\n").then_some(()));
}

/// Starts the service with the files `a.conf` and `b.conf`.
fn start_with_two_files(mut service: Service) -> Service {
    service.commit(&[("default/app/a.conf", "one\n"), ("default/app/b.conf", "one\n")]);
    service.node.start();
    service
}

#[test]
fn revert_counts_among_other_pushed_commits() {
    let service = start_with_two_files(Service::new("0644"));
    let (server, clone) = (&service.node.server, service.node.dir.join("clone"));
    ok(server.git(&service.node.dir).args(["clone", "-q", &server.repo_url("default"), "clone"]));
    let git = |lines: &str| lines.split("; ").for_each(|line| drop(ok(server.git(&clone).args(line.split(' ')))));
    fs::write(service.etc.join("c.conf"), "packaged\n").unwrap();
    for undo in [
        "revert --no-edit HEAD; rm default/app/b.conf; commit -m Other",
        "checkout -b fix; revert --no-edit HEAD; checkout main; merge --no-ff --no-edit fix",
    ] {
        fs::write(clone.join("default/app/c.conf"), "ours\n").unwrap();
        git("add .; commit -m Ours; push -o wait");
        assert_eq!(service.read("c.conf"), "ours\n");
        git(&format!("{undo}; push -o wait"));
        assert_eq!(service.read("c.conf"), "packaged\n", "{undo}");
    }
}

#[test]
#[ignore = "release tier"]
fn refused_commit_keeps_no_unconfirmed_one_alive() {
    let service = start_with_two_files(Service::new("0644").with_check());
    service.node.write("default/app/a.conf", "unconfirmed\n");
    service.run(&["commit", "-m", "Risky", "--confirm", "1h"]);
    let refused = service.commit(&[("default/app/b.conf", "bad-check\n")]);
    service.node.wait_for(refused, ReportState::Refused);
    ok(service.eccfg().args(["rollout", "abort", &(refused - 1).to_string()]));
    eventually("the former file", || (service.read("a.conf") == "one\n").then_some(()));
}

#[test]
fn edit_that_blocks_another_commit_yields_to_reverts() {
    let service = start_with_two_files(Service::new("0644"));
    let bad = service.commit(&[("default/app/a.conf", "two\n")]);
    service.node.wait_healthy(bad);
    fs::write(service.etc.join("b.conf"), "by hand\n").unwrap();
    service.node.wait_for(service.commit(&[("default/app/b.conf", "two\n")]), ReportState::Refused);
    service.revert(bad);
    assert!(service.read("a.conf") == "one\n" && service.has_saved("by hand\n"));
}

#[test]
#[ignore = "system tier"]
fn abort_pins_below_a_commit_that_depends_on_it() {
    let service = start_with_two_files(Service::new("0644"));
    service.node.write("default/app/a.conf", "unconfirmed\n");
    service.node.write("default/vars.toml", "port = 25\n");
    service.run(&["commit", "--add-all", "-m", "Risky", "--confirm", "1h"]);
    let later = service.commit(&[("default/app/c.conf.j2", "{{ vars.port }}\n")]);
    service.node.wait_healthy(later);
    let risky = (later - 1).to_string();
    ok(service.eccfg().args(["rollout", "abort", &risky]));
    assert!(super::fails(service.eccfg().args(["wait", &risky])).contains("has stopped: app stays at"));
    let is_back = || service.read("a.conf") == "one\n" && !service.etc.join("c.conf").exists();
    eventually("the former files", || is_back().then_some(()));

    service.commit(&[("default/app/c.conf.j2", "587\n")]);
    service.revert(later - 1);
    assert_eq!((service.read("a.conf"), service.read("c.conf")), ("one\n".into(), "587\n".into()));
}

#[test]
fn adopted_deletion_uncovers_the_next_layer() {
    let service = start_with_two_files(Service::new("0644"));
    service.node.wait_healthy(service.commit(&[("n1/app/a.conf", "own\n")]));
    fs::remove_file(service.etc.join("a.conf")).unwrap();
    service.run(&["adopt", "app", "--wait"]);
    assert_eq!(service.read("a.conf"), "one\n");
}
