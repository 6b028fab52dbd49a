//! Upgrades from the releases, one server at a time, and the way back.
//!
//! In the system tier this build behaves like a release. The release tier runs the real programs.

use cluster_api::version::NEWEST;
use cluster_api::{ChangeRequest, CommitRequest, CommitResponse, Head};
use cluster_daemon::client::{ApiClient, ClientError};
use cluster_daemon::identity::ReloadingIdentity;
use lab::servers::{Former, Lab};
use lab::{eventually, ok, released};

use crate::cluster::commits::commit;
use crate::cluster::load::Load;

/// A document with a key that the former release does not know.
fn commit_new_key(lab: &Lab) -> Result<CommitResponse, ClientError> {
    lab.with_client(&lab.running(), |client| async move {
        let base = client.get_json::<Head>("/api/v1/repos/global/head").await?.revision;
        let text = "[node.web]\nduravip = false\n".to_owned();
        let changes = vec![ChangeRequest::put("cluster.toml", text.into_bytes())];
        let request = CommitRequest { base: base.into(), message: "A client node".into(), changes };
        client.post_json_idempotent("/api/v1/repos/global/commits", &request, &format!("new-key-{base}")).await
    })
}

fn refusal(lab: &Lab) -> String {
    eventually("a refusal", || match commit_new_key(lab) {
        Err(error) if error.status() == Some(422) => Some(format!("{:?}", error.api())),
        Err(_) => None,
        Ok(done) => panic!("the key was accepted: {done:?}"),
    })
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_version_1_and_back() {
    upgrade(&Former::Simulated(1), 1);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_version_2_and_back() {
    upgrade(&Former::Simulated(2), 2);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_version_3_and_back() {
    upgrade(&Former::Simulated(3), 3);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_version_4_and_back() {
    upgrade(&Former::Simulated(4), 4);
}

#[test]
#[ignore = "system tier"]
fn servers_are_upgraded_from_version_5_and_back() {
    upgrade(&Former::Simulated(5), 5);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_first_release_and_back() {
    upgrade(&Former::Program(released::FIRST.program()), released::FIRST.cluster_version);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_second_release_and_back() {
    upgrade(&Former::Program(released::SECOND.program()), released::SECOND.cluster_version);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_third_release_and_back() {
    upgrade(&Former::Program(released::THIRD.program()), released::THIRD.cluster_version);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_fourth_release_and_back() {
    upgrade(&Former::Program(released::FOURTH.program()), released::FOURTH.cluster_version);
}

#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_fifth_release_and_back() {
    upgrade(&Former::Program(released::FIFTH.program()), released::FIFTH.cluster_version);
}

/// This build has the same cluster version as that release, so the way back stays open. With the next version, this test
/// can call [`upgrade`].
#[test]
#[ignore = "release tier"]
fn servers_are_upgraded_from_sixth_release_and_back() {
    let former = Former::Program(released::SIXTH.program());
    let mut lab = Lab::former_cluster(3, &former);
    lab.eccfg_ok(&["cluster", "version", "--hold"]);
    let load = Load::start(&lab, 2);
    for program in [None, Some(&former), None] {
        for name in ["n1", "n2", "n3"] {
            lab.install(name, program);
        }
    }
    load.verify(&lab);
}

/// This build generates its keys on another curve, and with another library.
#[test]
#[ignore = "release tier"]
fn sixth_release_uses_keys_of_this_build() {
    let release = Former::Program(released::SIXTH.program());
    let mut lab = Lab::cluster(3);
    let load = Load::start(&lab, 2);
    for name in ["n1", "n2", "n3"] {
        lab.install(name, Some(&release));
    }
    load.verify(&lab);
}

/// The way back from an upgrade, with a key that the release has generated and with a passphrase.
#[test]
#[ignore = "release tier"]
fn sixth_release_restores_backups_of_this_build() {
    let release = Former::Program(released::SIXTH.program());
    let mut lab = Lab::former_cluster(1, &release);
    lab.eccfg_ok(&["cluster", "version", "--hold"]);
    let key = lab.path("key").into_string().unwrap();
    let recipient = ok(&mut lab.machine("n1").command(&["eccfg", "backup", "--new-key", &key]));
    let passphrase = lab.path("passphrase").into_string().unwrap();
    std::fs::write(&passphrase, "a long passphrase\n").unwrap();
    let kinds = [
        ("key.age", ["--recipient", recipient.trim()], ["--key", &key]),
        ("passphrase.age", ["--passphrase-file", &passphrase], ["--passphrase-file", &passphrase]),
    ];

    for (name, encryption, decryption) in kinds {
        lab.install("n1", None);
        let head = commit(&lab, &["n1"], name);
        let file = lab.path(name);
        ok(lab.eccfg_command(&["n1"], &["backup"]).args(encryption).arg(&file));

        lab.wipe("n1");
        lab.machine_mut("n1").former = Some(release.clone());
        let machine = lab.machine("n1");
        let mut restore = machine.command(&["ecconfigd", "restore", "--node", "n1", "--listen"]);
        ok(restore
            .arg(machine.url().trim_prefix("https://"))
            .args(decryption)
            .arg("--data")
            .arg(machine.data())
            .arg(&file));
        lab.start("n1");
        lab.wait_ready("n1");
        assert_eq!(lab.head_at("n1", "default").unwrap(), head);
    }
}

/// This build changes one voter in a single step, and the releases do it by a joint consensus.
#[test]
#[ignore = "release tier"]
fn voters_change_under_leaders_of_both_releases() {
    let mut lab = Lab::former_cluster(3, &Former::Program(released::FOURTH.program()));
    lab.install("n1", None);
    let load = Load::start(&lab, 2);
    for (leader, changed) in [("n1", "n3"), ("n2", "n1"), ("n2", "n3")] {
        lab.eccfg_ok(&["subcluster", "override", "default", leader]);
        eventually("the pinned leader", || (lab.leader() == leader).then_some(()));
        lab.eccfg_ok(&["node", "demote", changed]);
        lab.wait_voters(2);
        lab.eccfg_ok(&["node", "promote", changed]);
        lab.wait_voters(3);
        lab.eccfg_ok(&["subcluster", "resume", "default", leader]);
    }
    load.verify(&lab);
}

/// Version 2 has no records of enrolments and addresses.
#[test]
#[ignore = "release tier"]
fn certificates_follow_what_happened_before_version_3() {
    let mut lab = Lab::former_cluster(1, &Former::Simulated(2));
    let url = lab.machine("n1").url();
    for (node, dir) in [("web1", "ended"), ("web1", "web1"), ("web2", "web2")] {
        let token = lab.eccfg_ok(&["node", "token", "--client", "--node", node]);
        let enroll = ["eccfg", "node", "enroll", "--node", node, "--token", token.trim(), "--server", &url];
        ok(lab.program(&enroll).arg("--identity").arg(lab.path(dir)));
    }
    let ca = std::fs::read_to_string(lab.ca()).unwrap();
    lab.with_client(&["n1"], |admin| async move {
        let password = "a-long-password".to_owned();
        let account = serde_json::json!({"role": "committer", "password": password});
        let _: serde_json::Value = admin.post_json("/api/v1/users/plain", &account).await.unwrap();
        let login = cluster_daemon::client::Credentials::Basic { username: "plain".into(), password: password.into() };
        let plain = ApiClient::new(admin.servers().to_vec(), &ca, login).unwrap();
        for (client, second) in [(admin, "b.example"), (plain, "c.example")] {
            let base = client.get_json::<Head>("/api/v1/repos/global/head").await.unwrap().revision;
            let text = format!("[node.web1]\naddress = \"a.example\"\n[node.web2]\naddress = \"{second}\"\n");
            let changes = vec![ChangeRequest::put("cluster.toml", text.into_bytes())];
            let request = CommitRequest { base: base.into(), message: "Addresses".into(), changes };
            let _: CommitResponse = client.post_json("/api/v1/repos/global/commits", &request).await.unwrap();
        }
    });
    lab.install("n1", None);
    eventually("the newest version", || (lab.cluster_info().ok()?.cluster_version?.reached == NEWEST).then_some(()));
    let last_name = |dir: &str| {
        let identity = ReloadingIdentity::load(lab.path(dir)).unwrap();
        lab.with_client(&["n1"], |admin| async move {
            let node = ApiClient::as_node(admin.servers().to_vec(), identity).unwrap();
            let names = node.get_json::<Vec<String>>("/api/v1/certificate-names").await;
            names.map(|mut names| names.pop().unwrap()).map_err(|error| error.status())
        })
    };
    assert_eq!(["ended", "web1", "web2"].map(last_name), [Err(Some(403)), Ok("a.example".into()), Ok("::1".into())]);
}

/// What needs version 2 is refused, with the reason.
fn check_held_at_version_1(lab: &Lab) {
    let refused = refusal(lab);
    assert!(refused.contains("needs cluster version 2") && refused.contains("held back"), "{refused}");
    // Commands to nodes are recorded if they change something.
    lab.eccfg_ok(&["broadcast", "--timeout", "60s", "version"]);
    let changing = lab.eccfg(&["broadcast", "agent", "update"]);
    let message = String::from_utf8_lossy(&changing.stderr);
    assert!(message.contains("need cluster version 2") && message.contains("held back"), "{message}");
}

/// Upgrades servers that know the cluster version `from`, under load.
fn upgrade(former: &Former, from: u32) {
    let mut lab = Lab::former_cluster(3, former);
    // Also works while all servers are of the former release.
    let held = lab.eccfg_ok(&["cluster", "version", "--hold"]);
    assert!(held.contains("older releases can run again"), "{held}");
    let load = Load::start(&lab, 2);
    for name in ["n1", "n2"] {
        lab.install(name, None);
    }
    if from == 1 {
        refusal(&lab);
    }
    lab.install("n3", None);
    eventually("all servers know that the version is held back", || {
        let held = |name| lab.cluster_info_of(name).ok()?.cluster_version.filter(|version| version.held);
        ["n1", "n2", "n3"].into_iter().map(held).all(|version| version.is_some_and(|v| v.reached == from)).then_some(())
    });
    if from == 1 {
        check_held_at_version_1(&lab);
    }

    for name in ["n3", "n2", "n1"] {
        lab.install(name, Some(former));
    }
    for name in ["n1", "n2"] {
        lab.install(name, None);
    }
    lab.eccfg_ok(&["cluster", "version", "--release"]);
    eventually("n1 names the server that is missing", || {
        let version = lab.cluster_info_of("n1").ok()?.cluster_version?;
        (version.reached == from && version.older == ["ecconfigd of n3"]).then_some(())
    });
    lab.install("n3", None);
    eventually("the newest version on all servers", || {
        let reached = |name| Some(lab.cluster_info_of(name).ok()?.cluster_version?.reached);
        ["n1", "n2", "n3"].into_iter().all(|name| reached(name) == Some(NEWEST)).then_some(())
    });
    eventually("the new key is accepted", || commit_new_key(&lab).ok());
    load.verify(&lab);

    // From here on there is no way back.
    lab.terminate("n3");
    lab.machine_mut("n3").former = Some(former.clone());
    let ended = lab.run_to_end("n3");
    let message = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && message.contains("written by a newer ecconfigd"), "{message}");
    lab.add("n4");
    let refused = lab.try_join("n4", &lab.join_token(), &[]);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && message.contains(&format!("the cluster is at version {NEWEST}")), "{message}");

    // A machine without a server reads no log. It has to know only the keys that its enrolment writes.
    let mut enroll = lab.machine("n4").command(&["eccfg", "node", "enroll", "--node", "n4", "--server"]);
    enroll.arg(lab.machine("n1").url()).args(["--token", &lab.join_token(), "--identity"]).arg(lab.path("n4"));
    let enrolled = enroll.output().unwrap();
    assert_eq!(enrolled.status.success(), from >= 2, "{}", String::from_utf8_lossy(&enrolled.stderr));
}
