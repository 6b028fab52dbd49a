//! Secrets with real servers and agents. Each story is a script of what an operator types, with `fleet.sh` around it.

use std::process::Command;

/// Runs a story in namespaces of its own, so that its ports are free and its processes end with it.
fn play(story: &str) {
    let (dir, here) = (tempfile::tempdir().unwrap(), tiers::checkout().join("tests/secrets"));
    let mut command = Command::new("unshare");
    lab::clean(&mut command, dir.path());
    command.args(["--net", "--pid", "--mount-proc", "--kill-child", "bash"]).arg(here.join("fleet.sh")).arg(story);
    let output = lab::ok(command.env("E", lab::binary()).current_dir(&dir));
    assert!(output.ends_with("the story has ended\n"), "{output}");
}

#[test]
#[ignore = "system tier"]
fn values_stay_in_their_files() {
    play("node");
}

#[test]
#[ignore = "system tier"]
fn permissions_grants_and_approvals_hold() {
    play("rights");
}

#[test]
#[ignore = "release tier"]
fn rotation_follows_rings_and_pins() {
    play("rotation");
}

#[test]
#[ignore = "release tier"]
fn voters_and_backups_have_the_key() {
    play("servers");
}

#[test]
#[ignore = "release tier"]
fn restore_loses_no_value() {
    play("rescue");
}

#[test]
#[ignore = "release tier"]
fn values_leave_with_their_grant() {
    play("leaving");
}

#[test]
#[ignore = "release tier"]
fn bytes_and_variables_follow_all_rules() {
    play("forms");
}

#[test]
#[ignore = "release tier"]
fn imported_vaults_reach_only_their_hosts() {
    tiers::python();
    play("import");
}

#[test]
#[ignore = "release tier"]
fn relay_gets_keys_passwords_and_a_keytab() {
    play("relay");
}
