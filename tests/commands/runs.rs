//! `eccfg run` and its routes, with a real server and real agents. Each test is a function of `runs.sh`.

use std::process::Command;

fn play(story: &str) {
    let dir = tempfile::tempdir().unwrap();
    let address = lab::reserve_port([127, 0, 0, 1]);
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    let script =
        format!("for file in first_steps/helpers managed/site commands/runs; do . \"$0/$file.sh\"; done; {story}");
    let mut bash = Command::new("bash");
    bash.args(["-ec", &script, tests]).current_dir(dir.path());
    lab::ok(bash.env("E", lab::binary()).env("LISTEN", address.to_string()));
}

macro_rules! stories {
    ($($(#[$attribute:meta])* $story:ident,)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $story() {
            play(stringify!($story));
        }
    )*};
}

stories! {
    command_runs_once_on_selected_nodes,
    wrong_request_runs_on_no_node,
    control_counts_for_each_declaration,
    on_call_account_runs_only_its_commands,
    output_goes_only_to_the_caller,
    restart_stops_at_the_first_failure,
    no_node_begins_after_the_caller_has_gone,
    #[ignore = "release tier"]
    permission_is_that_of_the_accepted_plan,
    #[ignore = "release tier"]
    node_that_was_off_runs_nothing_later,
}
