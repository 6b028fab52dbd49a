//! Files that the agent installs where a service reads them.
//!
//! The service's directory has a file of its own, `00-machine.conf`. Each step logs the texts of all files
//! there, fails if one has `bad-STEP`, and hangs if one has `slow-STEP`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use ec_wire::{EDITS_STEP, ReportState};

use super::{Node, eccfg, eventually, fails, ok};

/// The seconds of a step that finds `slow-STEP`; its process has this argument.
pub const SLOW: &str = "86397";

pub struct Service {
    pub node: Node,
    pub etc: PathBuf,
}

impl Service {
    /// `mode` is that of the installed files.
    pub fn new(mode: &str) -> Service {
        let node = Node::new(&[]);
        let etc = node.dir.join("etc-app");
        std::fs::create_dir(&etc).unwrap();
        std::fs::write(etc.join("00-machine.conf"), "machine\n").unwrap();
        let script = node.dir.join("app");
        let text = format!(
            "#!/bin/sh\nfound=$(cat {}/*.conf | tr '\\n' ' ')\necho \"$EC_STEP $found\" >> {}/steps.log\n\
             case \"$found\" in *bad-$EC_STEP*) echo rejected; exit 7 ;; *slow-$EC_STEP*) sleep {SLOW} ;; esac\n",
            etc.display(),
            node.dir.display()
        );
        std::fs::write(&script, text).unwrap();
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
        let service = Service { node, etc };
        let to = service.etc.display();
        let step = script.display();
        service.configure(&format!(
            "install = [{{ from = \"app\", to = \"{to}\", mode = \"{mode}\" }}]\n\
             reload = [\"{step}\"]\nverify = [\"{step}\"]\nsettle = \"0s\"\ndebounce = \"0s\"\ntimeout = \"1h\""
        ));
        service
    }

    /// See [`Node::with_checks`].
    #[track_caller]
    pub fn with_check(self) -> Service {
        Service { node: self.node.with_checks(), etc: self.etc }
    }

    /// Writes `agent.toml`.
    pub fn configure(&self, keys: &str) {
        let text = format!("[[service]]\nname = \"app\"\n{keys}\n");
        std::fs::write(self.node.agent.config.join("agent.toml"), text).unwrap();
    }

    pub fn commit(&self, files: &[(&str, &str)]) -> u64 {
        self.node.server.commit("default", "Change", files).unwrap().revision
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.etc.join(name)).unwrap_or_else(|error| format!("({error})"))
    }

    pub fn path(&self, name: &str) -> String {
        self.etc.join(name).display().to_string()
    }

    /// `eccfg` with the machine's `agent.toml`.
    pub fn eccfg(&self) -> Command {
        let mut eccfg = eccfg(&self.node);
        eccfg.env("ECCLUSTER_CONFIG", &self.node.agent.config);
        eccfg
    }

    /// The files that the last report calls edited.
    pub fn wait_for_edits(&self, expected: &[String]) {
        eventually("the edits are reported", || {
            let report = self.node.server.node("n1").reports.into_iter().find(|report| report.program == "agent")?;
            let edits = report.steps.iter().find(|step| step.step == EDITS_STEP);
            let edits = edits.map(|step| step.output.lines().collect::<Vec<_>>()).unwrap_or_default();
            (edits == expected).then_some(())
        });
    }
}

fn vars(text: &str) -> String {
    format!("text = \"{text}\"\n")
}

fn steps(texts: &[(&str, &str)]) -> Vec<String> {
    texts.iter().map(|(step, text)| format!("{step} machine {text} ")).collect()
}

/// The steps of a successful update.
pub fn successful(text: &str) -> Vec<String> {
    steps(&[("reload", text), ("verify", text)])
}

/// The steps of a successful update, if the service has a check.
pub fn checked(text: &str) -> Vec<String> {
    steps(&[("check", text), ("reload", text), ("verify", text)])
}

#[test]
fn installed_templates_follow_their_documents() {
    let mut service = Service::new("0640");
    std::fs::write(service.etc.join("main.conf"), "packaged\n").unwrap();
    service.commit(&[("default/app/main.conf.j2", "{{ vars.text }}\n"), ("default/vars.toml", &vars("one"))]);
    let report = service.node.start();
    assert_eq!(report.installs(), ["app"]);
    assert_eq!(service.node.take_steps(), successful("one"));
    let mode = std::fs::metadata(service.etc.join("main.conf")).unwrap().permissions().mode();
    assert_eq!((service.read("main.conf").as_str(), mode & 0o777), ("one\n", 0o640));
    let saved = service.node.agent.dir().join("agent/saved");
    let saved = saved.join(Path::new(&service.path("main.conf")).strip_prefix("/").unwrap());
    assert_eq!(std::fs::read_to_string(saved).unwrap(), "packaged\n");
    assert!(report.detail.starts_with("1 replaced file saved in "), "{report:#?}");

    // The template is the same; what it reads has changed.
    let revision = service.commit(&[("default/vars.toml", &vars("two"))]);
    service.node.wait_healthy(revision);
    assert_eq!(service.node.take_steps(), successful("two"));

    // Nothing that is installed differs.
    let revision = service.commit(&[("default/other", "x"), ("n2/app/main.conf", "of another node\n")]);
    assert_eq!(service.node.wait_healthy(revision).installs(), ["app"]);
    assert_eq!(service.node.take_steps(), [""; 0]);

    let revision = service.commit(&[("default/vars.toml", &vars("bad-verify"))]);
    let report = service.node.wait_for(revision, ReportState::Failed);
    assert!(report.detail.ends_with("rolled back to the previous revision"), "{report:#?}");
    let tried = ["reload", "verify"].map(|step| (step, "bad-verify"));
    let restored = ["reload", "verify"].map(|step| (step, "two"));
    assert_eq!(service.node.take_steps(), steps(&[&tried[..], &restored].concat()));
    assert_eq!(service.read("main.conf"), "two\n");
}

#[test]
#[ignore = "system tier"]
fn only_the_check_sees_a_refused_file() {
    let mut service = Service::new("0640").with_check();
    service.commit(&[("default/app/main.conf.j2", "{{ vars.text }}\n"), ("default/vars.toml", &vars("one"))]);
    service.node.start();
    assert_eq!(service.node.take_steps(), checked("one"));
    service.node.wait_healthy(service.commit(&[("default/vars.toml", &vars("two"))]));
    assert_eq!(service.node.take_steps(), checked("two"));

    let revision = service.commit(&[("default/vars.toml", &vars("bad-check"))]);
    let report = service.node.wait_for(revision, ReportState::Refused);
    assert!(report.detail.contains("check of app failed: rejected"), "{report:#?}");
    assert_eq!(service.node.take_steps(), steps(&[("check", "bad-check")]));
    assert_eq!(service.read("main.conf"), "two\n");
}

#[test]
fn edits_of_installed_files_are_reverted_or_adopted() {
    let mut service = Service::new("0644");
    service.commit(&[("default/app/a.conf", "one\n"), ("default/app/b.conf", "one\n")]);
    service.node.start();
    let (a, b) = (service.path("a.conf"), service.path("b.conf"));

    std::fs::write(&a, "by hand\n").unwrap();
    service.wait_for_edits(std::slice::from_ref(&a));
    let revision = service.commit(&[("default/app/b.conf", "two\n")]);
    service.node.wait_healthy(revision);
    assert_eq!((service.read("a.conf"), service.read("b.conf")), ("by hand\n".into(), "two\n".into()));
    let revision = service.commit(&[("default/app/a.conf", "three\n")]);
    let report = service.node.wait_for(revision, ReportState::Refused);
    assert!(report.detail.starts_with(&format!("{a} was edited by hand")), "{report:#?}");
    assert_eq!(service.read("a.conf"), "by hand\n");

    // With one mistyped path, nothing is reverted.
    let error = fails(service.eccfg().args(["revert", &a, &format!("{a}x")]));
    assert!(error.contains("a.confx is outside the working copy, and not installed"), "{error}");
    assert_eq!(service.read("a.conf"), "by hand\n");

    service.node.take_steps();
    assert_eq!(ok(service.eccfg().args(["revert", &a])), format!("Reverted {a}\n"));
    assert_eq!((service.read("a.conf"), service.node.take_steps()), ("three\n".into(), successful("three two")));
    service.node.wait_recovered(revision);
    service.wait_for_edits(&[]);

    // An edit that is adopted is in the repository, and the service loads it.
    std::fs::write(&b, "better\n").unwrap();
    std::fs::write(service.etc.join("key.conf"), "-----BEGIN PRIVATE KEY-----\n").unwrap();
    std::fs::write(service.etc.join("old.txt"), "old\n").unwrap();
    let output = service.eccfg().args(["adopt", "app"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(text.contains(&format!("left out {}: it has a private key", service.path("key.conf"))), "{text}");
    let revision = service.node.server.head("default").revision;
    service.node.wait_healthy(revision);
    assert_eq!(service.node.read("default/app/b.conf"), "better\n");
    assert_eq!(service.node.read("default/app/00-machine.conf"), "machine\n");
    assert_eq!(service.node.take_steps(), successful("three better -----BEGIN PRIVATE KEY-----"));
    service.wait_for_edits(&[]);
    assert_eq!(ok(service.eccfg().args(["adopt", "app"])), "Nothing to commit\n");
    std::fs::remove_file(service.etc.join("old.txt")).unwrap();
    let deleted = ok(service.eccfg().args(["adopt", "app", "--wait"]));
    assert!(deleted.starts_with("Deleting  default/app/old.txt\n"), "{deleted}");
    service.wait_for_edits(&[]);

    let error = fails(service.eccfg().args(["adopt", "other"]));
    assert!(error.contains("no service other that installs files") && error.contains("--from"), "{error}");
}

#[test]
#[ignore = "release tier"]
fn edit_is_reverted_while_a_check_refuses() {
    let mut service = Service::new("0644").with_check();
    service.commit(&[("default/app/a.conf", "one\n")]);
    service.node.start();
    let a = service.path("a.conf");

    // While a newer revision is refused, the one that is here is restored, and the refusal stays reported.
    let refused = service.commit(&[("default/app/a.conf", "bad-check\n")]);
    service.node.wait_for(refused, ReportState::Refused);
    std::fs::remove_file(&a).unwrap();
    service.wait_for_edits(std::slice::from_ref(&a));
    service.node.take_steps();
    assert_eq!(ok(service.eccfg().args(["revert", &a])), format!("Reverted {a}\n"));
    assert_eq!((service.read("a.conf"), service.node.take_steps()), ("one\n".into(), checked("one")));
    service.node.wait_for(refused, ReportState::Refused);
}

#[test]
fn first_installation_that_fails_restores_the_machine() {
    let mut service = Service::new("0644");
    std::fs::write(service.etc.join("main.conf"), "packaged\n").unwrap();
    let revision = service.commit(&[("default/app/main.conf", "bad-verify\n"), ("default/app/new.conf", "new\n")]);
    service.node.agent.spawn();
    let report = service.node.wait_for(revision, ReportState::Failed);
    assert!(report.detail.ends_with("restored the previous files"), "{report:#?}");
    assert_eq!(service.read("main.conf"), "packaged\n");
    assert!(!service.etc.join("new.conf").exists());
    assert_eq!(service.node.take_steps()[2..], steps(&[("reload", "packaged"), ("verify", "packaged")]));
}

#[test]
fn removed_entry_leaves_the_files() {
    let mut service = Service::new("0644");
    service.commit(&[("default/app/main.conf", "one\n")]);
    service.node.start();
    service.node.take_steps();
    // Nothing would be left.
    ok(service.eccfg().args(["delete", "default/app/main.conf"]).current_dir(&service.node.agent.wc));
    ok(service.eccfg().args(["commit", "-m", "Remove"]));
    let revision = service.node.server.head("default").revision;
    let report = service.node.wait_for(revision, ReportState::Refused);
    assert!(report.detail.starts_with("app would be left without any file"), "{report:#?}");
    service.configure("paths = [\"default/app/**\"]\nverify = [\"true\"]");
    service.node.wait_recovered(revision);
    assert_eq!(service.read("main.conf"), "one\n");
}
