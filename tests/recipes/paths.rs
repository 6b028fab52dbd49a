//! What belongs to a path, whichever service brings the file: checks with the real tools, and the directories of programs.
//! Each test is a function of `scripts/paths.sh`.

use lab::machines::{Debian, Machines};

const TOOLS: &[&str] = &["cron", "curl", "nginx-light", "openssh-server", "sudo"];

/// Plays a story on `n1`, a managed server with the service `files`.
fn play(story: &str, debian: Debian, names: &[&str]) -> Machines {
    let machines = Machines::boot_with(debian, names, TOOLS);
    play_managed(&machines, "paths.sh", story);
    machines
}

/// Makes `n1` a managed server, and runs a function of a script there.
pub(super) fn play_managed(machines: &Machines, script: &str, story: &str) {
    for name in ["helpers.sh", script] {
        machines.copy("n1", &tiers::checkout().join("tests/recipes/scripts").join(name), &format!("/root/{name}"));
    }
    machines.run(
        "n1",
        "/opt/eccluster install > /dev/null
         ecconfigd init --managed --data /var/lib/eccluster/ecconfigd --node n1 --listen 0.0.0.0:2027",
    );
    machines.wait("n1", "test -e /etc/eccluster/conf/n1/facts.toml");
    machines.run("n1", "eccfg bootstrap --clustername default --wc ~/conf; eccfg wait");
    machines.run("n1", &format!("bash -e {script} {story} < /dev/null"));
}

macro_rules! on_each_debian {
    ($($story:ident)*) => {
        mod debian_12 {
            $(#[test] #[ignore = "release tier"] fn $story() { super::play(stringify!($story), super::Debian::Bookworm, &["n1"]); })*
        }

        mod debian_13 {
            $(#[test] #[ignore = "release tier"] fn $story() { super::play(stringify!($story), super::Debian::Trixie, &["n1"]); })*
        }
    };
}

on_each_debian!(bad_sudoers_are_refused ignored_cron_files_are_refused unparsable_fstab_is_refused bad_sshd_files_are_refused);

#[test]
#[ignore = "release tier"]
fn bad_lines_of_hosts_are_refused() {
    play("bad_lines_of_hosts_are_refused", Debian::Bookworm, &["n1"]);
}

#[test]
#[ignore = "release tier"]
fn guest_file_checks_and_reloads_its_program() {
    play("guest_file_checks_and_reloads_its_program", Debian::Bookworm, &["n1"]);
}

#[test]
#[ignore = "release tier"]
fn reverts_and_new_nodes_only_warn() {
    let machines = play("revert_restores_an_ignored_file", Debian::Bookworm, &["n1", "n2"]);
    let token = machines.run("n1", "eccfg node token --client --node n2");
    let join = format!("/opt/eccluster install > /dev/null; eccluster join {} --server n1 2>&1", token.trim());
    let printed = machines.run("n2", &join);
    assert!(printed.contains("/etc/cron.d/old.cron: cron ignores a name"), "{printed}");
    machines.run("n2", "test -e /etc/cron.d/old.cron");
}
