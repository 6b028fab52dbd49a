//! The programs on the kernels of distributions, in virtual machines. `story.sh` has the steps of the release tier.

use std::path::{Path, PathBuf};
use std::time::Instant;

use lab::machines::{Boot, Debian, VirtualMachine};
use lab::{binary, portable};

/// What the story needs on every system.
const STORY_PACKAGES: [&str; 5] = ["ca-certificates", "git", "nftables", "nginx-light", "udev"];
const STORY: [&str; 6] =
    ["install_package", "commit_to_nginx", "clone_slowly", "move_address", "collect_log_line", "block_address"];

/// The server asks the kernel about a connection whose request has lasted five seconds.
#[test]
#[ignore = "release tier"]
fn server_holds_a_watch_on_debian_12() {
    let script = script("watch.sh");
    let files = [("eccluster", Path::new(binary())), ("watch.sh", &script)];
    let machine = VirtualMachine::boot(Debian::Bookworm, &[], Boot::OnlySsh, &files);
    assert!(machine.run("uname -r").starts_with("6.1."));
    machine.run(". /mnt/watch.sh");
}

#[test]
#[ignore = "release tier, alone"]
fn story_plays_on_debian_11_with_apparmor() {
    let machine = boot_for_story(Debian::Bullseye, &["apparmor"], Boot::AppArmor);
    assert!(machine.run("uname -r").starts_with("5.10."));
    machine.run("aa-enabled");
    play(&machine, &STORY);
    play(&machine, &["nothing_has_panicked"]);
}

#[test]
#[ignore = "release tier, alone"]
fn story_plays_on_debian_12_with_selinux() {
    let packages = ["chrony", "policycoreutils", "selinux-policy-default", "selinux-utils"];
    let machine = boot_for_story(Debian::Bookworm, &packages, Boot::Selinux);
    assert!(machine.run("uname -r").starts_with("6.1."));
    assert_eq!(machine.run("getenforce"), "Enforcing\n");
    play(&machine, &STORY);
    play(&machine, &["installed_files_have_labels", "checks_leave_no_pid_file", "installed_units_have_labels"]);
    play(&machine, &["stay_quiet_for_ten_minutes", "nothing_has_panicked"]);
}

fn boot_for_story(debian: Debian, packages: &[&str], boot: Boot) -> VirtualMachine {
    let package = portable::optimised();
    let script = script("story.sh");
    let files = [("eccluster.deb", package.as_path()), ("story.sh", &script)];
    VirtualMachine::boot(debian, &[&STORY_PACKAGES[..], packages].concat(), boot, &files)
}

fn play(machine: &VirtualMachine, steps: &[&str]) {
    for step in steps {
        let begun = Instant::now();
        println!("{step}");
        machine.run(&format!(". /mnt/story.sh; {step}"));
        println!("    took {:.0?}", begun.elapsed());
    }
}

fn script(name: &str) -> PathBuf {
    tiers::checkout().join("tests/kernels").join(name)
}
