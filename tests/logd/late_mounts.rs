//! File systems of `/etc/fstab` that are mounted after logd has started.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use lab::logs::{Client, Lab, check_exactly_once, text};
use lab::network::in_own_network;
use lab::{eventually, ok};
use nix::sched::{CloneFlags, unshare};

fn shell(lab: &Lab, line: &str) {
    ok(Command::new("sh").args(["-ec", line]).current_dir(lab.path("")));
}

/// Mounts the directory `disk` at `dir`, and lists that in an `/etc/fstab` which only this thread sees.
fn mount_listed(lab: &Lab, dir: &str) {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    shell(lab, &format!("mount --make-rprivate /; mkdir -p disk {dir}; mount --bind disk {dir}"));
    fs::write(lab.path("fstab"), format!("disk {} none bind\n", lab.path(dir).display())).unwrap();
    shell(lab, "mount --bind fstab /etc/fstab");
}

#[test]
#[ignore = "release tier"]
fn lines_wait_for_a_mount_below_the_archive() {
    in_own_network(|| {
        let mut lab = Lab::new(&["n1", "m1"], "[log.mail]\n[log.web]\n[managers.m1]\nlogfile = \"{out}/%{l}/%{n}\"\n");
        mount_listed(&lab, "out/mail");
        lab.start("n1");
        lab.start("m1");
        let mut client = Client::new(lab.socket("n1", "mail"), "one");
        client.send_until(10);
        lab.wait_committed("m1", 10);
        lab.stop("m1");
        shell(&lab, "umount out/mail");
        client.send_until(20);
        lab.start("m1");
        lab.wait_for_symptoms("m1", &[("log-archive-missing", "")]);
        Client::new(lab.socket("n1", "web"), "two").send_until(1);
        eventually("another log goes on", || (lab.lines("web/n1") == ["two 1"]).then_some(()));
        assert!(text(&lab.run("m1", &["cat", "mail"])).contains("out/mail is in /etc/fstab, but is not mounted"));
        assert_eq!(fs::read_dir(lab.path("out/mail")).unwrap().count(), 0);

        shell(&lab, "mount --bind disk out/mail");
        eventually("the lines arrive", || (lab.lines("mail/n1").len() >= 20).then_some(()));
        check_exactly_once(&lab.lines("mail/n1"), &BTreeMap::from([("one".to_owned(), 20)]));
        lab.wait_for_symptoms("m1", &[]);
        shell(&lab, "umount -l out/mail");
    });
}

#[test]
#[ignore = "release tier"]
fn followed_file_on_late_mount_is_no_loss() {
    in_own_network(|| {
        let conf = "[log.app]\ninput = \"file:{dir}/in/app.log\"\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n";
        let mut lab = Lab::new(&["n1"], conf);
        mount_listed(&lab, "in");
        shell(&lab, "echo one > in/app.log");
        lab.start("n1");
        lab.wait_committed("n1", 1);
        lab.stop("n1");
        shell(&lab, "umount in; echo two >> disk/app.log");
        lab.start("n1");
        let logs = || text(&lab.run("n1", &["logs"]));
        eventually("the mount is named", || logs().contains("is in /etc/fstab, but is not mounted").then_some(()));
        shell(&lab, "mount --bind disk in");
        eventually("the new line arrives", || (lab.lines("app") == ["one", "two"]).then_some(()));
        assert!(!logs().contains("may be missing") && !logs().contains("not mounted"), "{}", logs());
        shell(&lab, "umount -l in");
    });
}

#[test]
#[ignore = "release tier"]
fn manager_without_journals_starts_despite_outdated_fstab() {
    in_own_network(|| {
        let mut lab = Lab::new(&["m1"], "[managers.m1]\nlogfile = \"{out}/%{l}\"\n");
        lab.start("m1");
        lab.stop("m1");
        mount_listed(&lab, "m1/data");
        shell(&lab, "umount m1/data; test ! -e m1/data/journal");
        lab.start("m1");
    });
}
