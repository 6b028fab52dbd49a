//! Daily work with plain git and a shell. Each test is a function of `stories.sh`.

use std::process::Command;

fn play(story: &str) {
    let dir = tempfile::tempdir().unwrap();
    let address = lab::reserve_port([127, 0, 0, 1]);
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    let script =
        format!("for file in first_steps/helpers managed/site steps/stories; do . \"$0/$file.sh\"; done; {story}");
    let mut bash = Command::new("bash");
    bash.args(["-ec", &script, tests]).current_dir(dir.path());
    lab::ok(bash.env("E", lab::binary()).env("LISTEN", address.to_string()));
}

#[test]
fn commands_show_and_revert_the_step() {
    play("commands_show_and_revert_the_step");
}

#[test]
fn eccfg_follows_git_pull_and_push() {
    play("eccfg_follows_git_pull_and_push");
}

#[test]
fn discard_after_git_pull_undoes_no_commit() {
    play("discard_after_git_pull_undoes_no_commit");
}

#[test]
fn discard_drops_edits_in_the_index() {
    play("discard_drops_edits_in_the_index");
}

#[test]
fn busy_agent_reports_edits() {
    play("busy_agent_reports_edits");
}

#[test]
fn discard_removes_only_new_files_that_block() {
    play("discard_removes_only_new_files_that_block");
}

#[test]
fn edit_holds_only_its_service_after_a_pull() {
    play("edit_holds_only_its_service_after_a_pull");
}

#[test]
fn failure_beside_an_edit_keeps_a_pull() {
    play("failure_beside_an_edit_keeps_a_pull");
}

#[test]
fn status_calls_no_loading_service_healthy() {
    play("status_calls_no_loading_service_healthy");
}

#[test]
fn shell_stays_in_its_working_copy() {
    play("shell_stays_in_its_working_copy");
}

#[test]
fn readers_on_a_node_get_every_update() {
    play("readers_on_a_node_get_every_update \"$E\"");
}

#[test]
#[ignore = "release tier"]
fn released_daemon_gets_every_update() {
    play(&format!("readers_on_a_node_get_every_update '{}'", lab::released::program().display()));
}
