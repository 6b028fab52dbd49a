//! Months and years of one cluster: certificates that expire, wrong clocks, and a CA that is replaced. Each test is a
//! function of `stories.sh` or `servers.sh`, on machines that `site.sh` makes.

use std::process::Command;

use lab::Need::{Root, Tool};

fn play(story: &str) {
    lab::needs(&[Root, Tool("ip"), Tool("curl"), Tool("openssl")]);
    let dir = tempfile::tempdir().unwrap();
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    let script =
        format!("for file in first_steps/helpers years/{{site,stories,servers}}; do . \"$0/$file.sh\"; done; {story}");
    let mut bash = Command::new("unshare");
    bash.args(["--net", "--mount", "bash", "-ec", &script, tests]).current_dir(dir.path());
    lab::ok(bash.env("E", lab::binary()).env("FAKETIME_LIBRARY", lab::faketime()));
}

#[test]
#[ignore = "release tier"]
fn addresses_do_not_depend_on_the_calendar() {
    play("addresses_do_not_depend_on_the_calendar");
}

#[test]
#[ignore = "release tier"]
fn daemons_refuse_a_removed_node() {
    play("daemons_refuse_a_removed_node");
}

#[test]
#[ignore = "system tier"]
fn new_ca_keeps_secrets_and_ends_credentials() {
    play("new_ca_keeps_secrets_and_ends_credentials");
}

#[test]
#[ignore = "release tier"]
fn rotation_survives_the_loss_of_its_first_key() {
    play("rotation_survives_the_loss_of_its_first_key");
}

#[test]
#[ignore = "release tier"]
fn cluster_lives_through_its_years() {
    play("cluster_lives_through_its_years");
}

#[test]
#[ignore = "release tier"]
fn learner_names_its_wrong_clock() {
    play("learner_names_its_wrong_clock");
}

#[test]
#[ignore = "release tier"]
fn servers_work_behind_haproxy() {
    lab::needs(&[Tool("haproxy")]);
    play("servers_work_behind_haproxy");
}

#[test]
#[ignore = "release tier"]
fn daemon_and_watch_leave_a_frozen_server() {
    play("daemon_and_watch_leave_a_frozen_server");
}

#[test]
#[ignore = "release tier"]
fn daemons_follow_their_node_to_another_subcluster() {
    play("daemons_follow_their_node_to_another_subcluster");
}
