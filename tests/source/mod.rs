//! Deployments from a source, with real servers and agents on the loopback address. Each story is a function of
//! `stories.sh` or `team.sh`. The page "Deploy from a git host" is played as it stands, on the site of `guide.sh`.

use std::process::Command;

use tiers::Need::{Root, Tool};

use crate::first_steps::manual::{blocks, list, page};

const SCRIPTS: &str = "first_steps/helpers managed/{site,alone,machine} source/{stories,team,guide,hosts}";

fn play(script: &str) {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("for file in {SCRIPTS}; do . \"$0/$file.sh\"; done\n{script}");
    let mut bash = Command::new("bash");
    lab::clean(&mut bash, dir.path());
    bash.args(["-ec", &script, concat!(env!("CARGO_MANIFEST_DIR"), "/tests")]).current_dir(dir.path());
    bash.env("E", lab::binary());
    bash.env("FOLLOWER", lab::reserve_port([127, 0, 0, 1]).to_string());
    lab::ok(bash.env("LISTEN", lab::reserve_port([127, 0, 0, 1]).to_string()));
}

/// Each session of the guide is a subshell.
fn play_guide(host: &str) {
    let mut script = format!("HOST={host} HOST_PORT={}\n", lab::reserve_port([127, 0, 0, 1]).port());
    script.push_str("before_guide\n");
    for name in list("git_host") {
        let section = page(&name);
        for block in blocks(&section) {
            script.push_str(&format!("(\non '{}'\n{})\nnothing_is_hidden\n", block.machine, block.commands));
        }
        let title = section.lines().next().unwrap().trim_start_matches("## ");
        script.push_str(&format!("after_section '{title}'\n"));
    }
    script.push_str("after_guide\n");
    play(&script);
}

#[test]
#[ignore = "system tier"]
fn guide_works_with_a_bare_repository() {
    play_guide("bare");
}

#[test]
#[ignore = "release tier"]
fn guide_works_with_gitea() {
    tiers::needs(&[Root, Tool("gitea"), Tool("setpriv"), Tool("curl")]);
    play_guide("gitea");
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
    only_the_right_tree_is_deployed,
    shallow_checkout_of_a_child_is_deployed,
    follower_forwards_deployments_and_refusals,
    #[ignore = "release tier"]
    tree_larger_than_a_request_is_deployed,
    source_has_one_writer,
    #[ignore = "release tier"]
    deployment_names_a_node_that_differs,
    withdrawn_commit_needs_force_to_return,
    commit_reverted_by_hand_is_not_promoted,
    preview_includes_the_change_of_global,
    #[ignore = "release tier"]
    pinned_deployment_waits_for_its_correction,
    corrected_deployment_is_never_healthy,
    #[ignore = "release tier"]
    deployment_that_breaks_health_is_not_promoted,
    deployment_waits_for_its_confirmation,
    preview_runs_nothing_and_held_service_fails,
    copy_keeps_secrets_and_lists_removals,
    auditor_reads_the_ids_of_deployments,
    late_commit_needs_force,
    #[ignore = "release tier"]
    absent_node_gives_only_a_note,
    #[ignore = "release tier"]
    absent_canary_does_not_stop_the_rings,
    files_only_account_previews_and_asks_no_node,
    private_key_is_concealed_and_refused,
    only_new_passwords_are_refused,
    filtered_file_is_refused,
    markdown_fits_and_names_omissions,
    unread_layer_counts_only_after_service,
    used_token_shows_its_day_and_end,
    join_token_follows_its_node,
}

#[test]
#[ignore = "release tier"]
fn auditor_sees_no_old_login_names() {
    play(&format!("RELEASED='{}'; auditor_sees_no_old_login_names", lab::released::program().display()));
}
