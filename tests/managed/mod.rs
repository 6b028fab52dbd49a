//! Services in the repository, with real servers and agents on the loopback address. Each test is a function of
//! `stories.sh`, `leave.sh`, `alone.sh`, `rings.sh`, `steps.sh`, `machine.sh`, `machines.sh`, `previews.sh`, `own_files.sh`,
//! `edits.sh`, `journals.sh`, `verdict.sh`, `daily.sh`, `setup.sh`, `releases.sh`, `commands.sh` or `defaults.sh`.
//!
//! Packages, units and addresses need booted machines: `booted.rs`, and `tests/first_steps/situations/services/managed.md`.

mod booted;

use std::process::Command;

fn play(story: &str) {
    let dir = tempfile::tempdir().unwrap();
    let address = lab::reserve_port([127, 0, 0, 1]);
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    let script = format!(
        "for file in first_steps/helpers managed/{{site,leave,stories,alone,rings,steps,machine,machines,previews,own_files,edits,journals,verdict,daily,setup,releases,commands,defaults}}; do . \"$0/$file.sh\"; done; {story}"
    );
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
    typo_reaches_one_node_and_its_fix_all,
    #[ignore = "release tier"]
    retry_fails_if_any_commit_does,
    later_commit_hides_no_stop_in_the_console,
    commands_wait_unless_they_are_told_not_to,
    only_a_requested_confirmation_is_a_success,
    #[ignore = "release tier"]
    paused_rollout_ends_the_wait,
    #[ignore = "release tier"]
    interrupt_ends_only_the_wait,
    migrating_node_goes_first_and_a_leaving_one_last,
    #[ignore = "release tier"]
    failure_of_an_earlier_ring_counts_until_the_end,
    #[ignore = "release tier"]
    dead_service_is_healthy_in_no_answer,
    node_checks_each_order_itself,
    node_runs_only_accepted_commands,
    command_outlives_its_caller_and_delays_its_update,
    service_of_agent_toml_has_no_commands,
    #[ignore = "release tier"]
    update_ends_a_command_that_takes_too_long,
    #[ignore = "release tier"]
    output_of_commands_is_masked_and_bounded,
    #[ignore = "system tier"]
    command_runs_as_its_user,
    half_a_result_waits_for_its_removal,
    #[ignore = "release tier"]
    half_a_result_of_a_crash_is_accepted,
    changed_command_is_skipped_with_a_warning,
    #[ignore = "release tier"]
    vanished_result_is_found_and_made_again,
    mistakes_of_migrations_are_refused,
    #[ignore = "system tier"]
    migration_has_its_user_directory_and_timeout,
    release_is_migrated_reverted_and_redone,
    broken_release_is_rolled_back_without_migration,
    wrong_checksum_changes_nothing,
    new_url_is_verified_and_restarts_nothing,
    #[ignore = "release tier"]
    download_gets_its_token_only_with_a_grant,
    #[ignore = "release tier"]
    absent_host_is_tried_again,
    #[ignore = "release tier"]
    stalled_download_lets_reverts_pass,
    #[ignore = "release tier"]
    node_keeps_three_releases,
    #[ignore = "release tier"]
    damaged_release_is_found_and_repaired,
    all_agree_on_a_failed_check,
    #[ignore = "release tier"]
    all_agree_on_a_failed_verify,
    #[ignore = "release tier"]
    all_agree_on_a_failed_probe,
    all_agree_on_an_edit,
    commit_says_what_it_did,
    #[ignore = "system tier"]
    machine_that_is_off_fails_only_its_own_commits,
    queued_commit_names_what_is_ahead,
    commit_that_no_node_uses_has_no_hold,
    revert_of_a_revert_is_checked,
    #[ignore = "release tier"]
    stopped_canary_keeps_its_commit,
    leftovers_reach_no_commit_and_no_preview,
    half_a_change_is_refused_without_a_terminal,
    adopted_conflict_is_left_in_the_working_copy,
    discard_in_a_group_stops_at_a_failure,
    trials_name_overrides_and_silent_nodes,
    refusal_names_the_command_that_grants,
    header_in_a_variable_needs_its_edition,
    secret_names_nodes_without_approval,
    node_removes_itself_and_no_other,
    replaced_or_cut_off_machine_leaves_alone,
    #[ignore = "release tier"]
    leave_keeps_only_files_that_are_needed,
    #[ignore = "release tier"]
    working_copy_closes_unless_it_is_needed_open,
    only_managed_nodes_follow_the_layers,
    gate_names_mistakes_of_declarations,
    #[ignore = "release tier"]
    wait_names_a_log_input_in_use,
    edit_is_applied_rolled_back_and_dropped,
    #[ignore = "release tier"]
    edit_stays_unless_its_service_is_retired,
    block_follows_its_template_and_needs_control,
    planted_block_waits_for_acceptance,
    #[ignore = "release tier"]
    link_needs_consent_only_for_a_file,
    installed_path_cannot_be_edited,
    essential_file_is_forgotten_and_not_deleted,
    forgotten_file_stays_also_on_a_stopped_node,
    own_file_waits_until_it_is_adopted,
    discarded_own_file_is_saved_and_named,
    #[ignore = "system tier"]
    revert_replaces_only_a_repair_by_hand,
    #[ignore = "release tier"]
    reverted_retirement_needs_no_second_consent,
    replacing_node_names_its_own_files,
    #[ignore = "release tier"]
    own_file_in_a_ring_is_discarded_afterwards,
    #[ignore = "release tier"]
    generated_and_forgotten_files_are_not_own,
    edits_are_adopted_from_another_machine,
    own_files_are_shown_only_with_control,
    failures_and_reverts_restore_declarations,
    #[ignore = "release tier"]
    trial_checks_new_services_and_installs_nothing,
    declarations_and_their_inputs_need_control,
    planted_files_wait_for_acceptance,
    variables_change_declarations_only_with_control,
    planted_variables_wait_for_acceptance,
    new_node_sends_facts_that_declarations_need,
    #[ignore = "release tier"]
    acceptance_covers_later_rings,
    ring_gets_an_affected_node_for_a_declaration,
    enrolment_commits_only_harmless_facts,
    #[ignore = "release tier"]
    only_facts_that_change_a_plan_are_outdated,
    replaced_node_holds_until_it_has_its_services,
    #[cfg(debug_assertions)] // a release has no fault points
    killed_agent_finishes_with_the_new_declaration,
    #[ignore = "release tier"]
    node_without_servers_takes_a_declaration_back,
    failed_service_holds_back_only_its_ties,
    each_service_shows_its_own_revision,
    new_node_gets_the_services_that_work,
    good_service_loads_once_between_two_failures,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "system tier"]
    killed_agent_rolls_back_only_the_failed_service,
    #[ignore = "release tier"]
    service_that_needs_the_undone_files_goes_back_too,
    #[ignore = "release tier"]
    hung_check_delays_no_later_commit,
    service_without_a_file_on_the_node_is_idle,
    returning_node_keeps_a_last_file,
    #[ignore = "release tier"]
    renamed_service_loads_once,
    #[ignore = "release tier"]
    first_rule_for_an_absent_file_is_reverted,
    #[ignore = "release tier"]
    directory_of_the_machine_gets_its_mode_back,
    #[ignore = "release tier"]
    revert_of_a_correction_keeps_a_last_file,
    #[ignore = "release tier"]
    first_files_are_reverted_in_any_order,
    revert_changes_only_its_own_service,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    killed_agent_finishes_a_partial_update,
    stopped_rollout_pins_only_the_failed_service,
    waiting_correction_gets_its_own_try,
    #[ignore = "system tier"]
    blocked_canary_is_replaced_by_another_node,
    #[ignore = "release tier"]
    canary_that_had_failed_proves_nothing,
    #[ignore = "release tier"]
    service_that_fails_everywhere_tests_its_fix,
    #[ignore = "release tier"]
    canary_keeps_its_dependants_healthy,
    reverted_revision_is_never_healthy,
    corrected_revision_fails_without_rings_too,
    each_failed_service_has_its_remedy,
    discard_loads_a_bad_change_only_once,
    canary_has_to_stay_healthy,
    one_failed_probe_excuses_no_update,
    mostly_failing_service_stops_its_ring,
    failure_before_an_update_pins_nothing,
    #[ignore = "release tier"]
    canary_that_just_broke_pins_nothing,
    broken_node_of_the_last_ring_pins_nothing,
    #[ignore = "release tier"]
    broken_canary_excuses_no_bad_commit,
    #[ignore = "release tier"]
    repair_during_a_hold_pins_nothing,
    #[ignore = "release tier"]
    pending_probe_is_not_called_a_failure,
    #[ignore = "release tier"]
    outage_of_the_later_nodes_stops_a_rollout,
    #[ignore = "release tier"]
    recovery_of_the_later_nodes_ends_a_rollout,
    #[ignore = "release tier"]
    shared_outage_spreads_no_untested_commit,
    #[ignore = "release tier"]
    commit_for_one_failing_node_is_pinned_until_its_retry,
    #[ignore = "release tier"]
    earlier_rollout_names_the_nodes_that_lack_it,
    #[ignore = "release tier"]
    doctor_names_all_commits_that_waited,
    #[ignore = "release tier"]
    retry_shows_why_a_service_fails_now,
    #[ignore = "release tier"]
    last_node_that_just_broke_pins_nothing,
    #[ignore = "release tier"]
    two_nodes_that_just_broke_pin_nothing,
    #[ignore = "release tier"]
    canary_that_breaks_a_later_node_is_pinned,
    #[ignore = "release tier"]
    outage_during_a_rollout_counts,
    #[ignore = "release tier"]
    restart_excuses_no_failed_rollback,
    #[ignore = "release tier"]
    damaged_record_hides_no_failed_rollback,
    #[ignore = "release tier"]
    lost_inventory_leaves_no_deleted_file,
    #[ignore = "release tier"]
    lost_record_makes_no_first_installation,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "system tier"]
    update_outlasts_a_lost_journal,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    rollback_outlasts_a_lost_journal,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    outdated_spare_journal_is_not_installed,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    operator_recovers_from_two_damaged_journals,
    #[ignore = "release tier"]
    canary_rolls_back_from_a_spare_journal,
    #[ignore = "release tier"]
    canary_without_journals_restores_its_own_file,
    #[ignore = "release tier"]
    node_without_previous_files_claims_no_rollback,
    #[ignore = "release tier"]
    node_without_a_saved_original_claims_no_rollback,
    #[ignore = "release tier"]
    revert_in_a_hold_needs_no_saved_original,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    interrupted_adoption_is_recorded,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    interrupted_revert_of_an_adoption_keeps_the_file,
    #[ignore = "release tier"]
    hold_outlasts_a_lost_way_back,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    interrupted_return_remembers_a_lost_original,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    interrupted_return_lists_its_files,
    #[ignore = "release tier"]
    released_entry_without_journal_goes_back,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    update_without_journals_loads_its_files,
    #[ignore = "release tier"]
    node_without_records_keeps_its_services,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    node_without_records_loads_an_interrupted_update,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    node_without_records_claims_no_earlier_revision,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    rollback_without_a_working_copy_reloads,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    ended_installation_is_no_lost_journal,
    #[ignore = "release tier"]
    edit_during_a_reload_is_named,
    #[cfg(debug_assertions)] // a release has no fault points
    #[ignore = "release tier"]
    node_without_records_loads_beside_a_refusal,
    #[ignore = "release tier"]
    node_without_records_claims_no_failed_revision,
    #[ignore = "release tier"]
    revert_warns_of_the_edits_that_it_replaces,
    #[ignore = "release tier"]
    reload_warns_of_edits_that_it_activates,
    #[ignore = "release tier"]
    revert_warns_of_a_lost_original,
    #[ignore = "release tier"]
    ring_borrows_beside_an_outage_from_its_wait,
    #[ignore = "release tier"]
    check_of_broken_canary_pins_nothing,
    #[ignore = "release tier"]
    check_of_broken_last_node_pins_nothing,
    #[ignore = "release tier"]
    check_of_broken_canary_excuses_no_commit,
    #[ignore = "release tier"]
    repair_after_a_failed_check_pins_nothing,
    #[ignore = "release tier"]
    replacement_without_its_services_is_a_finding,
    #[ignore = "release tier"]
    slow_failures_before_an_update_pin_nothing,
    #[ignore = "release tier"]
    hanging_canary_pins_nothing,
    #[ignore = "release tier"]
    hanging_last_node_pins_nothing,
    #[ignore = "release tier"]
    late_answer_excuses_no_bad_commit,
    #[ignore = "release tier"]
    unrecorded_failed_rollback_survives_a_restart,
    #[ignore = "release tier"]
    ended_outage_excuses_no_failed_check,
    #[ignore = "release tier"]
    retry_waits_for_health,
    #[ignore = "release tier"]
    ring_of_broken_nodes_keeps_a_tested_commit,
    #[ignore = "release tier"]
    borrowed_node_that_fails_is_not_replaced,
    abort_takes_only_its_own_service_back,
    #[ignore = "release tier"]
    pause_holds_back_no_pin,
    #[ignore = "release tier"]
    commands_name_an_aborted_commit_to_global,
    #[ignore = "release tier"]
    pause_goes_on_watching_and_is_shown,
    #[ignore = "release tier"]
    ring_without_a_hold_awaits_health,
    #[ignore = "release tier"]
    canary_that_is_off_is_replaced,
    #[ignore = "release tier"]
    later_override_does_not_test_a_commit,
    #[ignore = "release tier"]
    queued_fix_of_the_overridden_file_counts,
    #[ignore = "release tier"]
    queued_fix_may_restore_the_former_lines,
    #[ignore = "system tier"]
    queued_fix_keeps_the_good_lines,
    #[ignore = "release tier"]
    fix_after_the_revert_warns_of_lost_lines,
    #[ignore = "release tier"]
    each_subcluster_judges_global_for_itself,
    #[ignore = "release tier"]
    failed_node_counts_only_in_its_subcluster,
    #[ignore = "release tier"]
    copy_of_a_bad_file_shifts_no_blame,
    #[ignore = "release tier"]
    arriving_nodes_are_not_silent,
    #[ignore = "release tier"]
    failed_first_installation_pins_nothing,
    console_preview_names_what_a_correction_lets_in,
    bare_wait_names_a_pinned_commit,
    wait_lasts_until_the_rollout_ends,
    confirm_needs_a_node_that_runs_it,
    variable_of_a_pinned_template_needs_control,
    variable_of_a_pinned_template_joins_the_stop,
    node_that_gains_a_pinned_service_gets_no_aborted_change,
    limited_account_does_not_end_a_stop,
    #[ignore = "release tier"]
    cut_off_node_takes_back_a_removal_too,
    #[ignore = "system tier"]
    prerequisites_come_once_and_outlive_a_revert,
    failed_setup_is_named_and_changes_nothing,
    rollback_runs_the_former_setup,
    refused_update_runs_the_former_setup,
    #[ignore = "release tier"]
    first_installation_waits_for_earlier_services,
    retired_service_loses_its_files_and_returns,
    renamed_service_is_not_retired,
    wait_outlasts_a_warm_up,
    wait_awaits_a_changed_health,
    #[ignore = "release tier"]
    changed_health_that_fails_is_blamed,
    #[ignore = "release tier"]
    commit_that_breaks_health_fails,
    #[ignore = "release tier"]
    node_that_was_off_rolls_a_deadly_change_back,
    sources_and_maintenance_need_control,
    maintenance_stops_at_a_failure_and_resumes,
    #[ignore = "system tier"]
    maintenance_runs_once_although_its_drivers_die,
    #[ignore = "release tier"]
    moved_node_follows_and_retires_nothing,
    #[ignore = "release tier"]
    failed_move_keeps_the_former_files,
    #[ignore = "release tier"]
    moved_node_keeps_its_secret_in_use,
    node_enrolled_elsewhere_keeps_its_working_copy,
    several_nodes_are_removed_or_none,
    agent_recovers_from_damaged_state_and_packs,
    preview_shows_what_leaves_with_a_secret,
    preview_shows_last_files_and_exact_modes,
    ignored_files_reach_no_preview,
    previews_name_what_they_cannot_see,
    preview_names_what_a_correction_lets_in,
    trial_agrees_with_its_commit_beside_a_failure,
    version_on_a_held_node_is_in_use,
    version_of_a_running_update_is_in_use,
    #[ignore = "release tier"]
    taker_of_a_held_path_waits_too,
    #[ignore = "release tier"]
    certificate_expires_until_all_nodes_have_its_successor,
    #[ignore = "release tier"]
    remedies_end_two_bad_commits,
    #[ignore = "release tier"]
    unhealthy_canaries_count_against_max_failed,
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_ends_a_begun_update() {
    for point in ["begun", "install-begun", "exchanged", "installing", "installed", "recorded"] {
        for text in ["two", "BAD"] {
            play_upgrade(&format!("upgraded_agent_ends_a_begun_update {point} {text}"));
        }
    }
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_ends_a_begun_rollback() {
    for point in ["failed", "back-exchanged", "back-activated"] {
        play_upgrade(&format!("upgraded_agent_ends_a_begun_rollback {point}"));
    }
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_follows_a_confirmation() {
    play_upgrade("upgraded_agent_follows_a_confirmation");
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_follows_an_abort() {
    play_upgrade("upgraded_agent_follows_an_abort");
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_takes_an_interrupted_commit_back() {
    play_upgrade("upgraded_agent_takes_an_interrupted_commit_back");
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_takes_an_unconfirmed_commit_back() {
    play_upgrade("upgraded_agent_takes_an_unconfirmed_commit_back");
}

#[test]
#[ignore = "release tier"]
fn upgraded_declarations_wait_for_control() {
    play_upgrade("upgraded_declarations_wait_for_control");
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_waits_for_its_servers() {
    play_upgrade("upgraded_agent_waits_for_its_servers");
}

#[test]
#[ignore = "release tier"]
fn upgraded_server_lists_old_programs() {
    play_upgrade("upgraded_server_lists_old_programs");
}

#[test]
#[ignore = "release tier"]
fn upgraded_agent_closes_its_working_copy() {
    play_upgrade("upgraded_agent_closes_its_working_copy");
}

fn play_upgrade(story: &str) {
    play(&format!("RELEASED='{}'; {story}", lab::released::program().display()));
}

#[test]
#[ignore = "release tier"]
fn console_agrees_with_the_commands() {
    tiers::needs(&[tiers::Need::Tool("curl")]);
    play("console_agrees_with_the_commands");
}

#[test]
#[ignore = "release tier"]
fn lost_files_return_without_a_server() {
    tiers::needs(&[tiers::Need::Root]);
    play("lost_files_return_without_a_server");
}

#[test]
#[ignore = "release tier"]
fn checks_change_no_separate_mount() {
    tiers::needs(&[tiers::Need::Root, tiers::Need::Tool("unshare"), tiers::Need::Tool("mount")]);
    play("checks_change_no_separate_mount");
}
