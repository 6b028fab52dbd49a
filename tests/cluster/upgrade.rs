//! Upgrades servers of the previous release, one at a time, and goes back.
//!
//! `first_steps/packages.rs` does that with packages, agents and daemons.

use std::path::PathBuf;

use ec_wire::version::NEWEST;
use lab::servers::{Build, Lab};
use lab::{eventually, ok, released};

use crate::cluster::commits::commit;
use crate::cluster::load::Load;

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_under_load() {
    upgrade(Lab::cluster_of(3, Build::Previous), released::CLUSTER_VERSION);
}

#[test]
#[ignore = "release tier"]
fn held_cluster_is_upgraded_under_load() {
    let mut lab = Lab::cluster_of(3, Build::PreviousAt(5));
    let mut hold = lab.machine("n1").command(&["eccfg", "cluster", "version", "--hold", "--username", "admin"]);
    hold.arg("--server").arg(lab.machine("n1").url()).arg("--ca").arg(lab.ca());
    ok(hold.arg("--password-file").arg(lab.password_file()));
    for name in SERVERS {
        lab.install(name, Build::Previous);
        lab.wait_ready(name);
    }
    upgrade(lab, 5);
}

fn upgrade(mut lab: Lab, from: u32) {
    let load = Load::start(&lab, 2);
    lab.install("n1", Build::This);
    wait_for_refusal(&lab, "n1", "n2, n3");
    lab.install("n2", Build::This);
    wait_for_refusal(&lab, "n1", "n3");
    wait_for_refusal(&lab, "n2", "n3");

    // The old server serves all requests.
    eventually("the old server leads", || (lab.cluster_info_of("n3").ok()?.leader? == "n3").then_some(()));
    commit(&lab, &SERVERS, "while one old server is left");
    let shown = lab.eccfg_ok(&["cluster", "version"]);
    assert!(shown.starts_with(&format!("The cluster is at version {from}\n")), "{shown}");
    assert!(shown.ends_with("release:\n  ecconfigd of n3\n"), "{shown}");

    // The old release still opens the data of the upgraded servers.
    for build in [Build::Previous, Build::This] {
        for name in ["n1", "n2"] {
            lab.install(name, build);
            wait_until_replicating(&mut lab, name);
        }
    }
    assert_eq!(ways_back(&lab), [] as [PathBuf; 0]);

    lab.install("n3", Build::This);
    for name in SERVERS {
        lab.wait_ready(name);
        assert_eq!(lab.cluster_info_of(name).unwrap().cluster_version.unwrap().reached, NEWEST);
    }
    commit(&lab, &SERVERS, "after the upgrade");
    load.verify(&lab);
    eventually("one server has the way back", || (ways_back(&lab).len() == 1).then_some(()));
}

/// Waits until `/readyz` and the API of an upgraded server answer 503, and name the old servers.
fn wait_for_refusal(lab: &Lab, name: &str, old: &str) {
    for path in ["/readyz", "/api/v1/cluster", "/api/v1/repos/default/head"] {
        eventually(&format!("{path} of {name} names {old}"), || {
            let error =
                lab.with_client(&[name], |client| async move { client.get_bytes(path, 1 << 16).await }).err()?;
            let is_named = error.to_string().ends_with(&format!("waits for the upgrade of {old}"));
            (error.status() == Some(503) && is_named).then_some(())
        });
    }
}

/// An upgraded server is not ready while `n3` is old.
fn wait_until_replicating(lab: &mut Lab, name: &str) {
    if lab.machine(name).build != Build::This {
        return lab.wait_ready(name);
    }
    let awaited = if name == "n1" { "n2, n3" } else { "n3" };
    wait_for_refusal(lab, name, awaited);
}

fn ways_back(lab: &Lab) -> Vec<PathBuf> {
    let directories = lab.machines.iter().map(|machine| machine.data().join("before-upgrade"));
    directories.filter(|directory| directory.exists()).collect()
}

#[test]
#[ignore = "release tier"]
fn silent_server_is_left_behind_until_its_upgrade() {
    let mut lab = Lab::cluster_of(3, Build::Previous);
    lab.terminate("n3");
    lab.install("n1", Build::This);
    wait_for_refusal(&lab, "n1", "n2, n3 (does not answer)");
    lab.install("n2", Build::This);
    lab.wait_ready("n1");
    let head = commit(&lab, &["n1"], "without n3");

    let ended = lab.run_to_end("n3");
    let message = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && message.contains("written by a newer ecconfigd"), "{message}");

    lab.machine_mut("n3").build = Build::This;
    lab.start("n3");
    lab.wait_ready("n3");
    assert_eq!(lab.head_at("n3", "default").unwrap(), head);
}

#[test]
#[ignore = "release tier"]
fn previous_release_restores_the_way_back() {
    let mut lab = Lab::cluster_of(1, Build::Previous);
    let before = commit(&lab, &["n1"], "before the upgrade");
    lab.install("n1", Build::This);
    lab.wait_ready("n1");
    commit(&lab, &["n1"], "after the upgrade");
    let way_back = lab.path("way-back");
    lab.terminate("n1");
    std::fs::rename(&ways_back(&lab)[0], &way_back).unwrap();

    lab.wipe("n1");
    lab.machine_mut("n1").build = Build::Previous;
    let machine = lab.machine("n1");
    let mut restore = machine.command(&["ecconfigd", "restore", "--node", "n1", "--listen"]);
    restore.arg(machine.url().trim_prefix("https://")).arg("--data").arg(machine.data());
    ok(restore.arg("--key").arg(way_back.join("key")).arg(way_back.join("backup.age")));
    lab.start("n1");
    lab.wait_ready("n1");
    assert_eq!(lab.head_at("n1", "default").unwrap(), before);
    commit(&lab, &["n1"], "with the old release again");
}

#[test]
#[ignore = "release tier"]
fn failed_backup_leaves_the_old_version() {
    let mut lab = Lab::cluster_of(1, Build::Previous);
    let obstacle = lab.machine("n1").data().join("before-upgrade");
    std::fs::write(&obstacle, "").unwrap();
    lab.install("n1", Build::This);
    eventually("the reason", || {
        let error =
            lab.with_client(&["n1"], |client| async move { client.get_bytes("/readyz", 1 << 16).await }).err()?;
        error.to_string().contains("the backup before it has failed: cannot write to").then_some(())
    });
    lab.install("n1", Build::Previous);
    lab.wait_ready("n1");

    std::fs::remove_file(&obstacle).unwrap();
    lab.install("n1", Build::This);
    lab.wait_ready("n1");
    assert!(obstacle.join("backup.age").exists());
}

#[test]
#[ignore = "release tier"]
fn way_back_is_saved_by_an_able_voter_only() {
    let mut lab = Lab::cluster_of(3, Build::Previous);
    for name in SERVERS {
        lab.terminate(name);
        lab.machine_mut(name).build = Build::This;
    }
    for name in ["n2", "n3"] {
        std::fs::write(lab.machine(name).data().join("before-upgrade"), "").unwrap();
        lab.start(name);
    }
    eventually("a backup has failed", || {
        ["n2", "n3"]
            .iter()
            .any(|name| lab.machine(name).log().contains("the backup before it has failed"))
            .then_some(())
    });
    lab.start("n1");
    lab.wait_ready("n1");
    let way_back = lab.machine("n1").data().join("before-upgrade");
    assert!(way_back.join("backup.age").exists());

    // The backup contains the CA's key.
    lab.eccfg_ok(&["node", "demote", "n1"]);
    eventually("the learner has deleted it", || (!way_back.exists()).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn previous_release_enrols_and_joins_no_server() {
    let mut lab = Lab::cluster(1);
    lab.add("n2");
    lab.machine_mut("n2").build = Build::Previous;
    let refused = lab.try_join("n2", &lab.join_token(), &[]);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && message.contains(&format!("the cluster is at version {NEWEST}")), "{message}");

    let mut enroll = lab.machine("n2").command(&["eccfg", "node", "enroll", "--node", "n2", "--server"]);
    ok(enroll.arg(lab.machine("n1").url()).args(["--token", &lab.join_token(), "--identity"]).arg(lab.path("n2")));
}
