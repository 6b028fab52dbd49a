//! Pools, with real servers and agents on the loopback address. Each story is a function of `stories.sh` or `rings.sh`.
//! `tests/first_steps/guides/pool.rs` has booted machines.

use std::process::Command;

use lab::Need::{Root, Tool};

const SCRIPTS: &str = "first_steps/helpers managed/site source/stories pools/stories pools/rings";

fn play(mut bash: Command, story: &str) {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("for file in {SCRIPTS}; do . \"$0/$file.sh\"; done\n{story}");
    lab::clean(&mut bash, dir.path());
    bash.args(["-ec", &script, concat!(env!("CARGO_MANIFEST_DIR"), "/tests")]).current_dir(dir.path());
    bash.env("E", lab::binary());
    bash.env("DAEMON", lab::reserve_port([127, 0, 0, 1]).to_string());
    lab::ok(bash.env("LISTEN", lab::reserve_port([127, 0, 0, 1]).to_string()));
}

macro_rules! stories {
    ($($(#[$attribute:meta])* $story:ident,)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $story() {
            play(Command::new("bash"), stringify!($story));
        }
    )*};
}

stories! {
    member_is_listed_only_while_it_serves,
    token_admits_only_within_its_terms,
    pool_outlives_the_account_that_made_it,
    commit_passes_the_entries_of_a_pool,
    #[ignore = "release tier"]
    secrets_need_the_administrators_word,
    #[ignore = "release tier"]
    refused_entry_names_the_template,
    #[ignore = "release tier"]
    others_see_only_addresses_among_facts,
    #[ignore = "release tier"]
    cidr_refuses_a_departed_member,
    #[ignore = "release tier"]
    entries_pass_a_hold_and_a_pause,
    #[ignore = "release tier"]
    entries_wait_behind_a_commit_to_global,
    #[ignore = "release tier"]
    ring_replaces_a_member_that_has_left,
    #[ignore = "release tier"]
    member_that_arrives_gets_the_last_ring,
    #[ignore = "release tier"]
    hold_goes_on_watching_after_an_entry,
    #[ignore = "release tier"]
    pinned_service_gets_entries,
    #[ignore = "release tier"]
    failure_of_a_member_stops_a_rollout,
    #[ignore = "system tier"]
    silent_member_is_removed_and_enrols_again,
    #[ignore = "release tier"]
    silence_counts_only_against_a_fetched_change,
    #[ignore = "release tier"]
    silent_canary_stays_as_evidence,
    #[ignore = "release tier"]
    silence_is_not_counted_in_an_outage,
    #[ignore = "release tier"]
    rotation_of_the_ca_ends_the_token,
    #[ignore = "release tier"]
    deployments_leave_the_members_alone,
}

#[test]
#[ignore = "release tier"]
fn outage_of_a_proxy_removes_no_member() {
    play_with_proxy("outage_of_a_proxy_removes_no_member");
}

#[test]
#[ignore = "release tier"]
fn outage_of_a_proxy_pins_until_a_retry() {
    play_with_proxy("outage_of_a_proxy_pins_until_a_retry");
}

/// In a network of its own, because a machine behind a local proxy gives the address of another interface, if it has one.
fn play_with_proxy(story: &str) {
    lab::needs(&[Root, Tool("tinyproxy"), Tool("ip")]);
    let mut bash = Command::new("unshare");
    bash.args(["--net", "bash"]);
    play(bash, story);
}
