//! Lists of blocks on the command line, and users other than root.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use lab::Need::Root;
use lab::{eventually, fails, needs, ok};

use super::{Node, SETTINGS, write, write_conf};

#[test]
fn lists_are_looked_up_and_survive_bad_downloads() {
    let top = tempfile::tempdir().unwrap();
    let whois = "198.51.100.0 - 198.51.100.255 Example Hosting\n203.0.113.7#ssh\n";
    let conf = write_conf(&top, &[("default/cidr.toml", SETTINGS), ("default/cidr/lists/drop", whois)]);
    let mut node = Node::start(top.path(), &conf, "n1");
    let lookup = |node: &Node| ok(&mut node.cidr(&["lookup", "198.51.100.77", "203.0.113.8"]));
    let expected =
        "198.51.100.77        drop             198.51.100.0/24      Example Hosting\n203.0.113.8          -\n";
    assert_eq!(lookup(&node), expected);

    write(&conf, "default/cidr/lists/drop", "You can fetch this list every 30 minutes only.\n");
    let lists = |node: &Node| ok(&mut node.cidr(&["lists"]));
    let kept = eventually("the page is noticed", || Some(lists(&node)).filter(|lists| lists.contains("not used")));
    assert!(kept.contains("line 1: \"You can fetch"), "{kept}");
    node.stop(nix::sys::signal::Signal::SIGTERM);
    node.spawn();
    assert_eq!(lookup(&node), expected, "after a restart");
    ok(&mut node.cidr(&["lists", "--accept", "drop"]));
    assert!(lookup(&node).starts_with("198.51.100.77        -\n"));
    assert!(fails(&mut node.cidr(&["lists", "--accept", "drop"])).contains("no new content"));
}

#[test]
#[ignore = "release tier"]
fn other_users_than_root_add_and_ask() {
    needs(&[Root]);
    let top = tempfile::tempdir().unwrap();
    // The directory of the sockets must be reachable, as /run/eccluster is.
    std::fs::set_permissions(top.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", SETTINGS)]);
    let node = Node::start(top.path(), &conf, "n1");
    // Other users may not reach the build directory.
    let program = top.path().join("eccluster");
    std::fs::copy(node.cidr(&[]).get_program(), &program).unwrap();
    let as_other = |args: &[&str]| {
        let mut command = Command::new(&program);
        command.arg("cidr").args(args).env("ECCLUSTER_RUN", node.home.join("run")).uid(65_534).gid(65_534);
        command
    };
    ok(&mut as_other(&["add", "spam", "10.0.0.1", "3"]));
    assert_eq!(ok(&mut as_other(&["count", "10.0.0.1 in spam"])), "3\n");
    assert_eq!(ok(&mut as_other(&["query", "show count for 10.0.0.1 in spam"])), "10.0.0.1/32        :         3\n");
    assert!(fails(&mut as_other(&["maintain"])).contains("hint: only root may do this"));
}
