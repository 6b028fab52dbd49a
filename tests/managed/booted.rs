//! Packages, accounts and units on booted machines. Each test is a function of `booted.sh`, `in_use.sh`, `chores.sh` or
//! `restarts.sh`.

use lab::machines::{Machines, PACKAGES};

fn play(story: &str, packages: &[&str]) {
    play_on(&Machines::boot(&["n1"], packages), story);
}

fn play_on(machines: &Machines, story: &str) {
    machines.copy("n1", &tiers::checkout().join("tests/first_steps/helpers.sh"), "/run/helpers.sh");
    machines.copy("n1", &tiers::checkout().join("tests/managed/booted.sh"), "/run/booted.sh");
    machines.copy("n1", &tiers::checkout().join("tests/managed/in_use.sh"), "/run/in_use.sh");
    machines.copy("n1", &tiers::checkout().join("tests/managed/chores.sh"), "/run/chores.sh");
    machines.copy("n1", &tiers::checkout().join("tests/managed/restarts.sh"), "/run/restarts.sh");
    machines.run(
        "n1",
        &format!(". /run/helpers.sh; . /run/booted.sh; . /run/in_use.sh; . /run/chores.sh; . /run/restarts.sh; {story} < /dev/null"),
    );
}

#[test]
#[ignore = "system tier"]
fn packages_bring_only_what_boots() {
    play("packages_bring_only_what_boots", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn units_and_rules_of_the_machine_stay() {
    play("units_and_rules_of_the_machine_stay", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn cut_installation_is_completed() {
    play("cut_installation_is_completed", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn idle_or_failed_service_touches_nothing() {
    play("idle_or_failed_service_touches_nothing", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn services_of_one_unit_fail_together() {
    play("services_of_one_unit_fail_together", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn reload_of_a_killed_agent_costs_no_time() {
    play("reload_of_a_killed_agent_costs_no_time", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn volatile_directory_precedes_its_unit() {
    let mut machines = Machines::boot(&["n1"], PACKAGES);
    play_on(&machines, "declare_volatile_directory");
    machines.reboot(&["n1"]);
    play_on(&machines, "volatile_directory_precedes_its_unit");
}

#[test]
#[ignore = "release tier"]
fn absent_mirror_is_waited_for() {
    play("absent_mirror_is_waited_for", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn named_versions_are_held_during_a_maintenance() {
    play("named_versions_are_held_during_a_maintenance", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn only_changed_package_files_are_own() {
    play("only_changed_package_files_are_own", &["openssh-server", "sudo"]);
}

#[test]
#[ignore = "release tier"]
fn own_source_holds_back_its_packages() {
    play("own_source_holds_back_its_packages", &["openssh-server", "sudo"]);
}

#[test]
#[ignore = "release tier"]
fn former_keys_stay_until_discarded() {
    play("former_keys_stay_until_discarded", &["openssh-server", "sudo"]);
}

#[test]
#[ignore = "release tier"]
fn only_an_outdated_application_restarts_when_adopted() {
    play("only_an_outdated_application_restarts_when_adopted", &["openssh-server", "sudo"]);
}

#[test]
#[ignore = "release tier"]
fn failed_takeover_restarts_the_unit_or_says_so() {
    play("failed_takeover_restarts_the_unit_or_says_so", PACKAGES);
}

#[test]
#[ignore = "system tier"]
fn joining_changes_no_service_in_use() {
    play("joining_changes_no_service_in_use", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn new_group_and_reverted_adoption_wait() {
    play("new_group_and_reverted_adoption_wait", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn unreadable_keys_are_own() {
    play("unreadable_keys_are_own", &["openssh-server", "sudo"]);
}

#[test]
#[ignore = "release tier"]
fn postgresql_restarts_for_no_unloaded_edit() {
    play("postgresql_restarts_for_no_unloaded_edit", &["postgresql"]);
}

#[test]
#[ignore = "release tier"]
fn removed_package_returns_without_its_mirror() {
    play("removed_package_returns_without_its_mirror", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn removal_takes_nothing_along() {
    play("removal_takes_nothing_along", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn reach_is_noted_before_a_removal() {
    play("reach_is_noted_before_a_removal", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn removed_package_gives_way_to_its_rival() {
    play("removed_package_gives_way_to_its_rival", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn dnf_removes_like_apt() {
    play("dnf_removes_like_apt", &["createrepo-c", "dnf", "rpm"]);
}

#[test]
#[ignore = "release tier"]
fn replaced_unit_loses_its_triggers() {
    play("replaced_unit_loses_its_triggers", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn adoption_restarts_only_with_evidence() {
    play("adoption_restarts_only_with_evidence", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn changed_mount_is_remounted_or_named() {
    play("changed_mount_is_remounted_or_named", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn people_get_groups_and_are_locked_out() {
    play("people_get_groups_and_are_locked_out", &["openssh-server", "sudo"]);
}

fn play_patch_day(story: &str) {
    let machines = Machines::boot(&["n1"], &["needrestart"]);
    machines.copy("n1", &tiers::checkout().join("docs/run/upgrades.md"), "/run/upgrades.md");
    play_on(&machines, story);
}

#[test]
#[ignore = "release tier"]
fn patch_day_installs_a_new_kernel() {
    play_patch_day("patch_day_installs_a_new_kernel");
}

#[test]
#[ignore = "release tier"]
fn patch_day_fails_without_its_mirror() {
    play_patch_day("patch_day_fails_without_its_mirror");
}

#[test]
#[ignore = "release tier"]
fn maintenance_spares_itself_and_other_tables() {
    play("maintenance_spares_itself_and_other_tables", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn firewall_spares_the_tables_of_others() {
    play("firewall_spares_the_tables_of_others", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn misspelt_source_is_named_during_its_rollout() {
    play("misspelt_source_is_named_during_its_rollout", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn replaced_package_returns_with_its_mirror() {
    play("replaced_package_returns_with_its_mirror", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn broken_package_is_named_and_blames_no_other() {
    play("broken_package_is_named_and_blames_no_other", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn metapackage_stands_for_its_daemons() {
    play("metapackage_stands_for_its_daemons", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn init_scripts_count_as_units() {
    play("init_scripts_count_as_units", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn provider_is_not_the_real_package() {
    play("provider_is_not_the_real_package", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn dnf_names_wrong_keys_and_failed_scripts() {
    play("dnf_names_wrong_keys_and_failed_scripts", &["createrepo-c", "dnf", "rpm"]);
}

#[test]
#[ignore = "release tier"]
fn dnf_works_like_apt() {
    play("dnf_works_like_apt", &["createrepo-c", "dnf", "rpm"]);
}

#[test]
#[ignore = "release tier"]
fn dnf_keeps_a_conflicting_provider() {
    play("dnf_keeps_a_conflicting_provider", &["createrepo-c", "dnf", "rpm"]);
}

#[test]
#[ignore = "release tier"]
fn unsigned_source_refuses_only_its_own_change() {
    play("unsigned_source_refuses_only_its_own_change", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn proof_fails_only_what_an_update_causes() {
    play("proof_fails_only_what_an_update_causes", &["openssh-server"]);
}

#[test]
#[ignore = "release tier"]
fn stopped_unit_pins_nothing() {
    let machines = Machines::boot(&["n1", "n2"], PACKAGES);
    let prepare = "printf '[Service]\\nExecStart=sleep infinity\\n' > /etc/systemd/system/shop.service\n\
                   /opt/eccluster install > /dev/null";
    let created = machines.run("n1", &format!("{prepare}; eccluster init"));
    let join = created.lines().find(|line| line.contains("eccluster join ecjoin_")).unwrap();
    machines.run("n2", &format!("{prepare}; {join}"));
    play_on(&machines, "stopped_unit_pins_nothing");
}

#[test]
#[ignore = "release tier"]
fn restart_refuses_what_is_unsafe() {
    play("restart_refuses_what_is_unsafe", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn restart_leaves_out_a_service_without_files() {
    play("restart_leaves_out_a_service_without_files", PACKAGES);
}

#[test]
#[ignore = "release tier"]
fn exim_holds_and_deletes_a_mail() {
    play("exim_holds_and_deletes_a_mail", &["exim4-daemon-light", "openssl"]);
}

#[test]
#[ignore = "release tier"]
fn bind_flushes_a_name() {
    play("bind_flushes_a_name", &["bind9", "bind9-dnsutils"]);
}

#[test]
#[ignore = "release tier"]
fn unbound_flushes_a_name() {
    play("unbound_flushes_a_name", &["unbound", "dns-root-data", "bind9-dnsutils"]);
}

#[test]
#[ignore = "release tier"]
fn haproxy_lists_its_servers() {
    play("haproxy_lists_its_servers", &["haproxy", "curl"]);
}

/// Two machines with the service `shop` behind a virtual address.
fn shop_with_an_address() -> Machines {
    let machines = Machines::boot(&["n1", "n2"], PACKAGES);
    // Each stop of the unit notes whether the machine has the address.
    let prepare = "printf '[Service]\\nExecStart=systemd-socket-activate --accept --inetd --listen 8080 cat\\nExecStop=-sh -c \"ip -o address >> /root/at-stop\"\\n' \
                   > /etc/systemd/system/shop.service\n/opt/eccluster install > /dev/null";
    let created = machines.run("n1", &format!("{prepare}; eccluster init"));
    let join = created.lines().find(|line| line.contains("eccluster join ecjoin_")).unwrap();
    machines.run("n2", &format!("{prepare}; {join}"));
    play_on(&machines, "declare_shop_with_an_address");
    machines
}

#[test]
#[ignore = "release tier"]
fn address_waits_for_its_new_service() {
    play_on(&shop_with_an_address(), "address_waits_for_its_new_service");
}

#[test]
#[ignore = "release tier"]
fn program_that_crashes_soon_reaches_one_node() {
    let machines = shop_with_an_address();
    let crashing = "mkdir /etc/systemd/system/shop.service.d; cd /etc/systemd/system/shop.service.d
        printf '[Service]\\nRestart=always\\nExecStart=\\nExecStart=sh /etc/shop/run\\n' > crash.conf
        echo 'if grep -q \"crash\\|retire\" /etc/shop/conf; then t=4; fi
        timeout ${t:-0} systemd-socket-activate --accept --inetd --listen 8080 cat || grep -q retire /etc/shop/conf' > /etc/shop/run; systemctl daemon-reload";
    for node in ["n1", "n2"] {
        machines.run(node, crashing);
    }
    play_on(&machines, "crash_is_pinned_in_the_hold");
    play_on(&machines, "clean_exit_passes_the_hold");
}

#[test]
#[ignore = "release tier"]
fn restart_hands_the_address_over() {
    let machines = shop_with_an_address();
    for node in ["n1", "n2"] {
        machines.run(node, ": > /root/at-stop");
    }
    let said = machines.run("n1", "eccfg run shop restart --all");
    assert_eq!(said.matches("other nodes have the addresses").count(), 2, "{said}");
    for node in ["n1", "n2"] {
        let addresses = machines.run(node, "cat /root/at-stop");
        assert!(addresses.contains("10.78.0.") && !addresses.contains("10.78.0.100"), "{node}: {addresses}");
    }
    play_on(&machines, "both_can_serve_the_address");
    play_on(&machines, "failing_shop_needs_no_handover");
    play_on(&machines, "restart_ends_at_a_program_that_dies_soon");
}

#[test]
#[ignore = "release tier"]
fn update_that_restarts_hands_the_address_over() {
    let machines = shop_with_an_address();
    for node in ["n1", "n2"] {
        machines.run(node, ": > /root/at-stop");
    }
    play_on(&machines, "restart_shop_by_a_commit");
    for node in ["n1", "n2"] {
        let addresses = machines.run(node, "cat /root/at-stop");
        assert!(addresses.contains("10.78.0.") && !addresses.contains("10.78.0.100"), "{node}: {addresses}");
    }
}
