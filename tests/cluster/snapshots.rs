//! Servers that return from snapshots of their machines, and copies of servers.

use std::fs;
use std::path::Path;
use std::process::Command;

use ec_wire::Head;
use ec_wire::diagnosis::ClusterFinding;
use lab::servers::Lab;
use lab::{eventually, ok};
use nix::sys::signal::Signal;

use crate::cluster::commits::commit;
use crate::cluster::restore::{Node, watch_exec};

fn copy(from: &Path, to: &Path) {
    ok(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to));
}

/// Copies the files of a running server at one moment, as a hypervisor does.
fn take_snapshot(lab: &Lab, name: &str) {
    let snapshot = lab.path(&format!("{name}.snapshot"));
    lab.signal(name, Signal::SIGSTOP);
    // A thread may finish its last system call during the first copy.
    eventually("the files stand still", || {
        let _ = fs::remove_dir_all(&snapshot);
        let copied =
            Command::new("cp").args(["-a", "--sparse=always"]).arg(lab.machine(name).data()).arg(&snapshot).status();
        let compared = Command::new("diff").arg("-rq").arg(lab.machine(name).data()).arg(&snapshot).status();
        (copied.unwrap().success() && compared.unwrap().success()).then_some(())
    });
    lab.signal(name, Signal::SIGCONT);
}

fn return_from_snapshots(lab: &mut Lab, names: &[&str]) {
    names.iter().for_each(|name| lab.kill(name));
    for name in names {
        fs::remove_dir_all(lab.machine(name).data()).unwrap();
        copy(&lab.path(&format!("{name}.snapshot")), &lab.machine(name).data());
    }
    names.iter().for_each(|name| lab.start(name));
}

/// Commits, and waits until these servers have the commit.
fn commit_to(lab: &Lab, names: &[&str], text: &str) -> Head {
    let head = commit(lab, names, text);
    names.iter().for_each(|name| wait_until_at(lab, name, &head));
    head
}

fn wait_until_at(lab: &Lab, name: &str, head: &Head) {
    let is_there = || lab.head_at(name, "default").is_ok_and(|found| found == *head) && lab.is_ready(name);
    eventually(&format!("{name} serves {head:?}"), || is_there().then_some(()));
}

fn wait_until_rebuilt(lab: &Lab, name: &str, raft_id: u64, head: &Head) {
    let quarantine = lab.machine(name).data().join(format!("damaged/rebuilt-{raft_id}/repos"));
    eventually(&format!("{name} has quarantined its data"), || quarantine.exists().then_some(()));
    wait_until_at(lab, name, head);
    lab.wait_voter(name);
}

fn findings(lab: &Lab, server: &str) -> Option<Vec<ClusterFinding>> {
    lab.with_client(&[server], |client| async move { client.get_json("/api/v1/findings?fresh=true").await }).ok()
}

pub fn wait_for_finding(lab: &Lab, server: &str, code: &str) -> ClusterFinding {
    eventually(code, || findings(lab, server)?.into_iter().find(|finding| finding.code == code))
}

fn wait_for_end_of(lab: &Lab, server: &str, code: &str) {
    eventually(&format!("the end of {code}"), || {
        findings(lab, server)?.iter().all(|one| one.code != code).then_some(())
    });
}

/// Does what the finding `commits-lost` advises.
fn push_again(lab: &Lab, server: &str, source: &Path, lost: &Head) {
    let finding = wait_for_finding(lab, server, "commits-lost");
    assert!(finding.remedy.contains(&lost.commit), "{finding:?}");
    let clone = lab.path("clone");
    ok(lab.git(&lab.path("")).args(["clone", &lab.repo_url(server, "default")]).arg(&clone));
    ok(lab.git(&clone).arg("fetch").arg(source).arg(&lost.commit));
    ok(lab.git(&clone).args(["merge", "--no-edit", "--strategy-option=theirs", "FETCH_HEAD"]));
    eventually("the push", || lab.git(&clone).arg("push").output().unwrap().status.success().then_some(()));
    wait_for_end_of(lab, server, "commits-lost");
}

/// Waits until the others know how far a server has got: a new run of it compares with all of them before it is ready.
fn restart(lab: &mut Lab, name: &str) {
    lab.terminate(name);
    lab.start(name);
    lab.wait_ready(name);
}

const ALL: [&str; 3] = ["n1", "n2", "n3"];

#[test]
#[ignore = "system tier"]
fn restored_server_is_rebuilt_and_clone_refused() {
    let mut lab = Lab::cluster(3);
    commit_to(&lab, &ALL, "before");
    take_snapshot(&lab, "n3");
    commit_to(&lab, &ALL, "forgotten");
    restart(&mut lab, "n3");
    // The second time, the snapshot has a Raft id that is no member any more.
    for raft_id in [4, 5] {
        let head = commit_to(&lab, &ALL, &format!("for {raft_id}"));
        return_from_snapshots(&mut lab, &["n3"]);
        wait_until_rebuilt(&lab, "n3", raft_id, &head);
    }

    take_snapshot(&lab, "n2");
    lab.add("copy");
    copy(&lab.path("n2.snapshot"), &lab.machine("copy").data());
    let settings = format!("listen = \"{}:2027\"\n", lab.machine("copy").address);
    fs::write(lab.machine("copy").data().join("ecconfigd.toml"), settings).unwrap();
    lab.start("copy");
    assert_eq!(wait_for_finding(&lab, "n1", "server-cloned").node.as_deref(), Some("n2"));
    eventually("the copy says why", || lab.machine("copy").log().contains("a copy of the server").then_some(()));
    commit_to(&lab, &ALL, "beside the copy");
    let members = format!("{:?}", lab.cluster_info_of("n1").unwrap().members);
    assert!(members.contains(&format!("{}:2027", lab.machine("n2").address)), "{members}");
    assert!(!lab.machine("n2").data().join("damaged").exists());
}

#[test]
#[ignore = "release tier"]
fn server_of_forgotten_history_quarantines_it() {
    let mut lab = Lab::cluster(3);
    commit_to(&lab, &ALL, "before");
    take_snapshot(&lab, "n2");
    take_snapshot(&lab, "n3");
    commit_to(&lab, &ALL, "lost first");
    let lost = commit_to(&lab, &ALL, "lost");
    lab.terminate("n1");
    return_from_snapshots(&mut lab, &["n2", "n3"]);
    lab.wait_ready("n2");
    let head = commit_to(&lab, &["n2", "n3"], "other");
    lab.start("n1");
    wait_until_rebuilt(&lab, "n1", 4, &head);
    push_again(&lab, "n2", &lab.machine("n1").data().join("damaged/rebuilt-4/repos/default.git"), &lost);
}

#[test]
#[ignore = "release tier"]
fn indispensable_voter_catches_up_without_rebuild() {
    let mut lab = Lab::cluster(2);
    commit_to(&lab, &["n1", "n2"], "before");
    take_snapshot(&lab, "n2");
    let head = commit_to(&lab, &["n1", "n2"], "kept");
    return_from_snapshots(&mut lab, &["n2"]);
    wait_until_at(&lab, "n2", &head);
    commit_to(&lab, &["n2", "n1"], "after");
    assert!(!lab.machine("n2").data().join("damaged").exists());
}

#[test]
#[ignore = "release tier"]
fn node_waits_for_a_new_epoch() {
    let mut lab = Lab::cluster(1);
    let mut web = Node::enroll(&lab, "web1");
    web.start_agent(&lab);
    let before = commit(&lab, &["n1"], "before");
    web.wait_for(&lab, "before");
    take_snapshot(&lab, "n1");
    let lost_first = commit(&lab, &["n1"], "lost first");
    let lost = commit(&lab, &["n1"], "lost");
    web.wait_for(&lab, "lost");
    assert_eq!(watch_exec(&lab, before.revision), lost_first.commit);
    let own = lab.path("own");
    let own = own.to_str().unwrap();
    lab.eccfg_ok(&["bootstrap", "--clustername", "default", "--wc", own]);
    assert_eq!(watch_exec(&lab, before.revision), lost.commit);

    // The numbers overtake those of the node while it is off.
    web.stop_agent();
    return_from_snapshots(&mut lab, &["n1"]);
    lab.wait_ready("n1");
    let same_number = commit(&lab, &["n1"], "same number");
    let second = commit(&lab, &["n1"], "second");
    let pulled = lab.eccfg_ok(&["pull", "--wc", own]);
    assert!(pulled.contains(&format!("from the lost revision {}", lost.revision)), "{pulled}");
    commit(&lab, &["n1"], "other");
    web.start_agent(&lab);
    assert!(wait_for_finding(&lab, "n1", "servers-went-back").remedy.contains("`eccfg cluster new-epoch`"));
    eventually("the node reports it", || {
        lab.eccfg_ok(&["node", "list", "--json"]).contains("keeps what it runs until").then_some(())
    });
    let pulled = lab.eccfg_command(&["n1"], &["pull", "--wc"]).arg(lab.path("web1/conf")).output().unwrap();
    assert!(String::from_utf8_lossy(&pulled.stderr).contains("keeps what it runs"), "{pulled:?}");
    assert_eq!(fs::read_to_string(lab.path("web1/conf/default/f.txt")).unwrap(), "lost");

    lab.eccfg_ok(&["cluster", "new-epoch"]);
    web.wait_for(&lab, "other");
    wait_for_end_of(&lab, "n1", "servers-went-back");
    for head in [&before, &same_number, &second] {
        assert_eq!(watch_exec(&lab, before.revision), head.commit);
    }
    push_again(&lab, "n1", &lab.path("web1/conf"), &lost);
    web.wait_for(&lab, "lost");
}

#[test]
#[ignore = "release tier"]
fn forgotten_confirmation_is_paused_before_the_epoch() {
    let mut lab = Lab::cluster(1);
    let mut web = Node::enroll(&lab, "web1");
    web.start_agent(&lab);
    let file = lab.path("f.txt");
    fs::write(&file, "kept").unwrap();
    lab.eccfg_ok(&["put", file.to_str().unwrap(), "default/f.txt", "-m", "kept", "--confirm", "10m"]);
    web.wait_for(&lab, "kept");
    take_snapshot(&lab, "n1");
    lab.eccfg_ok(&["confirm"]);
    eventually("the node knows of the confirmation", || {
        let followed = fs::read_to_string(lab.path("web1/data/followed.json")).ok()?;
        followed.contains(r#""confirmed":{"default""#).then_some(())
    });

    // No commit is lost, only the confirmation.
    return_from_snapshots(&mut lab, &["n1"]);
    wait_for_finding(&lab, "n1", "servers-went-back");
    wait_for_finding(&lab, "n1", "confirmation-paused");
    let begun = lab.eccfg_ok(&["cluster", "new-epoch"]);
    assert!(begun.contains("paused: the confirmation"), "{begun}");
    web.wait_for(&lab, "kept");
}

#[test]
#[ignore = "release tier"]
fn epoch_overtakes_forgotten_ones_of_its_minute() {
    let mut lab = Lab::cluster(1);
    let mut web = Node::enroll(&lab, "web1");
    web.start_agent(&lab);
    commit(&lab, &["n1"], "before");
    take_snapshot(&lab, "n1");
    // These run ahead of the clock, so the test does not depend on the minute.
    for _ in 0..5 {
        lab.eccfg_ok(&["cluster", "new-epoch"]);
    }
    commit(&lab, &["n1"], "lost");
    web.wait_for(&lab, "lost");
    web.stop_agent();

    return_from_snapshots(&mut lab, &["n1"]);
    lab.wait_ready("n1");
    lab.eccfg_ok(&["cluster", "new-epoch"]);
    web.start_agent(&lab);
    web.wait_for(&lab, "before");
}
