//! Alerts on their way to people, and the certificate with which their links open. Each test is a function of
//! `stories.sh`. Alertmanager is Debian's. Slack and Mattermost are only the stand-in `chat.py`.

use std::process::Command;

use lab::Need::Tool;
use lab::needs;

/// `$RECEIVER` is a free address for the webhook's receiver.
fn play(story: &str) {
    needs(&[Tool("curl"), Tool("openssl"), Tool("python3")]);
    let dir = tempfile::tempdir().unwrap();
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    let script =
        format!("for file in first_steps/helpers managed/site alerts/stories; do . \"$0/$file.sh\"; done; {story}");
    let mut bash = Command::new("bash");
    bash.args(["-ec", &script, tests]).current_dir(dir.path());
    bash.env("E", lab::binary());
    for variable in ["LISTEN", "RECEIVER"] {
        bash.env(variable, lab::reserve_port([127, 0, 0, 1]).to_string());
    }
    lab::ok(&mut bash);
}

#[test]
#[ignore = "release tier"]
fn chat_shows_a_stopped_commit_as_text() {
    play("chat_shows_a_stopped_commit_as_text");
}

#[test]
#[ignore = "system tier"]
fn alertmanager_gets_findings_and_their_ends() {
    needs(&[Tool("prometheus-alertmanager")]);
    play("alertmanager_gets_findings_and_their_ends");
}

#[test]
#[ignore = "release tier"]
fn restarted_alertmanager_gets_lasting_findings_again() {
    needs(&[Tool("prometheus-alertmanager")]);
    play("restarted_alertmanager_gets_lasting_findings_again");
}

#[test]
#[ignore = "release tier"]
fn listed_names_get_the_operators_certificate() {
    play("listed_names_get_the_operators_certificate");
}

#[test]
#[ignore = "release tier"]
fn released_program_keeps_the_clusters_certificate() {
    let program = lab::released::program().display();
    play(&format!("RELEASED='{program}'; released_program_keeps_the_clusters_certificate"));
}
