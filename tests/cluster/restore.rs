//! A backup under load, the loss of the cluster, and its return from the backup.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use ec_daemon::client::{ApiClient, ClientError};
use ec_daemon::identity::ReloadingIdentity;
use ec_wire::{AgentTarget, Head, NodeHealth, NodeInfo, WatchEvent, Whoami};
use lab::servers::{Lab, retry};
use lab::{assert_success, eventually, git, ok};

use crate::cluster::commits::{commit, wait_for_head};
use crate::cluster::load::Load;
use crate::cluster::snapshots::wait_for_finding;

/// A machine without a server, with its agent.
pub struct Node {
    name: &'static str,
    dir: PathBuf,
    agent: Option<Child>,
}

impl Node {
    pub fn enroll(lab: &Lab, name: &'static str) -> Node {
        let dir = lab.path(name);
        let (token, url) = (lab.join_token(), lab.machine("n1").url());
        let arguments = ["eccfg", "node", "enroll", "--node", name, "--token", &token, "--server", &url, "--identity"];
        ok(lab.program(&arguments).arg(dir.join("identity")));
        Node { name, dir, agent: None }
    }

    pub fn start_agent(&mut self, lab: &Lab) {
        std::fs::create_dir_all(self.dir.join("etc")).unwrap();
        let log = File::create(self.dir.join("log")).unwrap();
        let mut agent = lab.program(&["eccfg", "agent", "--node", self.name, "--server", &lab.machine("n1").url()]);
        for (option, directory) in
            [("--wc", "conf"), ("--config", "etc"), ("--data", "data"), ("--identity", "identity")]
        {
            agent.arg(option).arg(self.dir.join(directory));
        }
        self.agent = Some(agent.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    pub fn stop_agent(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }

    /// Waits until the agent has installed this text and says that it is healthy.
    pub fn wait_for(&self, lab: &Lab, text: &str) {
        eventually(&format!("{} has {text:?}", self.name), || {
            let found = std::fs::read_to_string(self.dir.join("conf/default/f.txt")).ok()?;
            let path = format!("/api/v1/nodes/{}", self.name);
            let node: NodeInfo = lab.with_client(&["n1"], |client| async move { client.get_json(&path).await }).ok()?;
            (found == text && node.health == Some(NodeHealth::Healthy)).then_some(())
        });
    }

    /// Who the server takes the node for.
    fn whoami(&self, lab: &Lab) -> Result<Whoami, ClientError> {
        let (url, identity) = (lab.machine("n1").url(), self.dir.join("identity"));
        lab.with_client(&["n1"], |_| async move {
            let client = ApiClient::as_node(vec![url.parse().unwrap()], ReloadingIdentity::load(identity).unwrap());
            client.unwrap().get_json("/api/v1/whoami").await
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop_agent();
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.name, std::fs::read_to_string(self.dir.join("log")).unwrap_or_default());
        }
    }
}

/// The first revision of `default` after this one.
fn next_event(lab: &Lab, after: u64) -> WatchEvent {
    let path = format!("/api/v1/repos/default/watch?after={after}");
    lab.with_client(&["n1"], |client| async move { client.get_json(&path).await.unwrap() })
}

/// Runs `eccfg watch` until it has handled one revision, and returns that.
fn watch_one(lab: &Lab, options: &[&str]) -> WatchEvent {
    let state = lab.path("watch.state");
    let mut watch = lab.eccfg_command(&["n1"], &["watch", "--repo", "default", "--count", "1", "--json", "--state"]);
    serde_json::from_str(&ok(watch.arg(state).args(options))).unwrap()
}

/// Runs `eccfg watch --exec` until its command has run once, and returns the commit that it was given.
pub fn watch_exec(lab: &Lab, first_after: u64) -> String {
    let mut watch = lab.eccfg_command(&["n1"], &["-q", "watch", "--repo", "default", "--count", "1"]);
    watch.args(["--exec", "echo $EC_COMMIT", "--after", &first_after.to_string(), "--state"]);
    ok(watch.arg(lab.path("exec.state"))).trim().to_owned()
}

/// One of two servers has no majority. It saves what it has if that is asked for, and says what that means.
fn save_last_server(lab: &mut Lab, recipient: &str, key: &str, newest: &Head) {
    // Alone, it cannot know whether the last entries of its log are confirmed.
    lab.kill("n2");
    lab.start("n2");
    eventually("n2 answers", || lab.head_at("n2", "default").ok().map(drop));
    let (refused, file) = (lab.path("refused.age"), lab.path("alone.age"));
    let (refused, file) = (refused.to_str().unwrap(), file.to_str().unwrap());
    let mut backup = lab.eccfg_command(&["n2"], &["backup", "--recipient", recipient, refused]);
    let backup = backup.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut alone = lab.eccfg_command(&["n2"], &["backup", "--recipient", recipient, "--without-quorum", file]);
    let alone = alone.output().unwrap();
    assert!(alone.status.success(), "{alone:?}");
    let note = String::from_utf8_lossy(&alone.stderr);
    assert!(note.contains("made without a majority of the servers: it has what n2 has received, up to log "), "{note}");
    let new = lab.path("new");
    let place = ["--node", "n9", "--listen", "127.0.0.1:2027", "--json", "--data", new.to_str().unwrap()];
    let mut restore = lab.program(&[&["ecconfigd", "restore", file, "--key", key], &place[..]].concat());
    let restored = ok(restore.env("ECCLUSTER_CONFIG", lab.path("new-etc")));
    let restored: serde_json::Value = serde_json::from_str(&restored).unwrap();
    assert_eq!(restored["revisions"]["default"], newest.revision, "{restored}");
    let backup = backup.wait_with_output().unwrap();
    let message = String::from_utf8_lossy(&backup.stderr);
    assert!(backup.status.code() == Some(1) && message.contains("--without-quorum"), "{message}");
    assert!(!Path::new(refused).exists());
}

#[test]
#[ignore = "system tier"]
fn lost_cluster_returns_from_a_backup() {
    let mut lab = Lab::cluster(2);
    let mut web = Node::enroll(&lab, "web1");
    web.start_agent(&lab);
    commit(&lab, &["n1"], "kept");
    web.wait_for(&lab, "kept");

    let (key, file) = (lab.path("key"), lab.path("cluster.age"));
    let (key, file) = (key.to_str().unwrap(), file.to_str().unwrap());
    let recipient = lab.eccfg_ok(&["backup", "--new-key", key]);
    let load = Load::start(&lab, 2);
    eventually("the load works", || (lab.head_at("n1", "default").ok()?.revision > 20).then_some(()));
    lab.eccfg_ok(&["backup", "--recipient", recipient.trim(), file]);
    load.verify(&lab);
    let verified: serde_json::Value =
        serde_json::from_str(&lab.eccfg_ok(&["backup", "--verify", "--key", key, "--json", file])).unwrap();
    let kept: Head = serde_json::from_value(verified["about"]["repos"]["default"].clone()).unwrap();
    let source = next_event(&lab, kept.revision - 1);
    assert_eq!((source.revision, &source.commit), (kept.revision, &kept.commit), "the backup differs from its source");

    // What happens now is lost with the cluster, though nodes know it.
    let lost = commit(&lab, &["n2"], "lost");
    web.wait_for(&lab, "lost");
    let seen = watch_one(&lab, &["--after", &(lost.revision - 1).to_string()]);
    assert_eq!(seen.revision, lost.revision);
    let copy = lab.path("copy");
    let in_copy = ["--wc", copy.to_str().unwrap()];
    lab.eccfg_ok(&[&in_copy[..], &["bootstrap", "--clustername", "default"]].concat());
    std::fs::write(copy.join("default/own.txt"), "own").unwrap();
    let late = Node::enroll(&lab, "web2");
    let n1_url = lab.machine("n1").url();

    lab.kill("n1");
    save_last_server(&mut lab, recipient.trim(), key, &lost);
    let data = lab.machine("n1").data();
    std::fs::rename(&data, data.with_extension("lost")).unwrap();
    let listen = n1_url.trim_start_matches("https://");
    let arguments = ["ecconfigd", "restore", file, "--key", key, "--node", "n1", "--listen", listen, "--data"];
    assert_success(&lab.machine("n1").command(&arguments).arg(&data).output().unwrap());
    lab.start("n1");
    lab.wait_ready("n1");
    assert_eq!(lab.head_at("n1", "default").unwrap(), kept);
    for repo in ["default", "global"] {
        ok(git(&data.join(format!("repos/{repo}.git"))).args(["fsck", "--full", "--no-dangling"]));
    }

    // The old working copy, node and watcher continue, although their revisions are newer.
    let refused = [&in_copy[..], &["commit", "--add-all", "--message", "own"]].concat();
    let refused = lab.eccfg_command(&["n1"], &refused).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("`eccfg pull` follows it"), "{refused:?}");
    ok(&mut lab.eccfg_command(&["n1"], &[&in_copy[..], &["pull"]].concat()));
    let in_copy = ["f.txt", "own.txt"].map(|name| std::fs::read_to_string(copy.join("default").join(name)).unwrap());
    assert_eq!(in_copy, ["kept", "own"], "only local edits stay");
    web.wait_for(&lab, "kept");
    let new = commit(&lab, &["n1"], "new");
    assert_eq!(new.revision, kept.revision + 1);
    let event = watch_one(&lab, &[]);
    assert_eq!((event.revision, event.commit), (new.revision, new.commit.clone()));
    web.wait_for(&lab, "new");

    // A node that enrolled after the backup is admitted, until it is removed.
    assert_eq!(late.whoami(&lab).unwrap().name, "web2");
    ok(&mut lab.eccfg_command(&["n1"], &["node", "remove", "web2"]));
    assert_eq!(late.whoami(&lab).unwrap_err().status(), Some(403));

    // The server that was not restored says why it is alone, and joins like a new one.
    eventually("n2 knows that it is no member", || {
        lab.machine("n2").log().contains("the cluster was restored from a backup without it").then_some(())
    });
    assert!(!lab.is_ready("n2"));
    let doctor = eventually("the old server knows what it is", || {
        let output = lab.eccfg_command(&["n2"], &["doctor"]).output().unwrap();
        String::from_utf8(output.stdout).ok().filter(|text| text.contains("server-no-member"))
    });
    assert!(!doctor.contains("server-down") && !doctor.contains("no-leader"), "{doctor}");
    lab.wipe("n2");
    let token = lab.join_token();
    lab.join_with("n2", &token, &[]);
    lab.start("n2");
    lab.wait_ready("n2");
    lab.wait_voters(2);
    wait_for_head(&lab, "n2", &new);
}

#[test]
#[ignore = "release tier"]
fn restore_keeps_settings_and_pauses_confirmations() {
    let mut lab = Lab::cluster(2);
    let path = |name: &str| lab.path(name).to_str().unwrap().to_owned();
    let [key, file, copy, scheduled] = ["key", "cluster.age", "copy", "scheduled"].map(path);
    let recipient = lab.eccfg_ok(&["backup", "--new-key", &key]).trim().to_owned();
    // Only the server that does not write the backup has a schedule.
    let settings = lab.machine("n2").data().join("ecconfigd.toml");
    let schedule = format!("[backup]\ndirectory = {scheduled:?}\nrecipients = [{recipient:?}]\n");
    std::fs::write(&settings, std::fs::read_to_string(&settings).unwrap() + &schedule).unwrap();
    lab.eccfg_ok(&["--wc", &copy, "bootstrap", "--clustername", "default"]);
    std::fs::write(Path::new(&copy).join("default/risky.txt"), "risky").unwrap();
    lab.eccfg_ok(&["--wc", &copy, "commit", "--add-all", "--message", "risky", "--confirm", "1h"]);
    retry("the backup", || lab.eccfg_command(&["n1"], &["backup", "--recipient", &recipient, &file]));
    let kept = lab.head_at("n1", "default").unwrap();
    let lost = commit(&lab, &["n1"], "lost");
    assert_eq!(watch_exec(&lab, kept.revision), lost.commit);

    lab.kill("n2");
    lab.wipe("n1");
    let listen = format!("{}:2027", lab.machine("n1").address);
    let arguments = ["ecconfigd", "restore", &file, "--key", &key, "--node", "n1", "--listen", &listen, "--data"];
    let said = ok(lab.machine("n1").command(&arguments).arg(lab.machine("n1").data()));
    assert!(said.contains("settings:  backup") && said.contains("paused:    the confirmation of r2"), "{said}");
    lab.start("n1");
    lab.wait_ready("n1");
    assert_eq!(watch_exec(&lab, kept.revision), kept.commit, "the files have changed without a commit");
    wait_for_finding(&lab, "n1", "confirmation-paused");
    let target: AgentTarget = lab.with_client(&["n1"], |client| async move {
        client.get_json("/api/v1/nodes/n1/target?program=agent&pins=true").await.unwrap()
    });
    assert!(matches!(&target.timers.unconfirmed[..], [only] if only.remaining_ms.is_none()), "{target:?}");
    lab.eccfg_ok(&["confirm", "2", "--repo", "default"]);
    eventually("a scheduled backup", || lab.machine("n1").log().contains("made the scheduled backup").then_some(()));
}

#[test]
#[ignore = "release tier"]
fn only_a_stored_backup_is_on_record() {
    let lab = Lab::cluster(1);
    let key = lab.path("key");
    let recipient = lab.eccfg_ok(&["backup", "--new-key", key.to_str().unwrap()]);
    for (path, is_stored) in [(PathBuf::from("/dev/full"), false), (lab.path("backup.age"), true)] {
        let mut backup = lab.eccfg_command(&["n1"], &["backup", "--recipient", recipient.trim(), "-"]);
        assert_eq!(backup.stdout(File::create(path).unwrap()).status().unwrap().success(), is_stored);
        let doctor = lab.eccfg_ok(&["doctor"]);
        assert_eq!(doctor.contains("no-backup"), !is_stored, "{doctor}");
    }
}
