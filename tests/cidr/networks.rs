//! Counts by network owner and country, from a database file of the machine.

use std::path::Path;

use lab::{fails, ok};
use nix::sys::signal::Signal;

use super::{Node, SETTINGS, write_conf};

#[test]
fn counts_add_up_by_owner_and_country() {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(&top, &[("default/cidr.toml", SETTINGS)]);
    let databases = top.path().join("databases");
    std::fs::create_dir(&databases).unwrap();
    let options = [("--conf", &*conf), ("--identity", Path::new("/nonexistent")), ("--networks", &*databases)];
    let options = options.iter().flat_map(|(option, path)| [(*option).to_owned(), path.display().to_string()]);
    let mut node = Node::start_with(top.path(), &conf, "n1", options.collect());
    node.add("spam 198.51.100.7 3\nspam 198.51.100.200 4\nspam 203.0.113.7 5\nspam 192.0.2.7\nspam 2001:db8::1 2\n");
    node.wait_for_sum("spam", 13);
    let error = fails(&mut node.cidr(&["query", "show count for all in spam by as"]));
    assert!(error.contains("no database of networks") && error.contains("geoipupdate"), "{error}");

    let owners = |first: &str| {
        let records =
            [("198.51.100.0/24", lab::mmdb::owner(64_500, first)), ("203.0.113.0/25", lab::mmdb::owner(64_501, "Two"))];
        lab::mmdb::write(&databases.join("asn.mmdb"), &records);
    };
    owners("One");
    let error = fails(&mut node.cidr(&["query", "show count for all in spam by country"]));
    assert!(error.contains("no database of networks has countries"), "{error}");
    lab::mmdb::write(&databases.join("country.mmdb"), &[("198.51.0.0/16", lab::mmdb::country("DE"))]);
    let row = |name: &str, count: i64| format!("{name:<40} : {count:>9}\n");
    assert_eq!(
        node.query("show count for all in spam by as"),
        [row("AS64500 One", 7), row("AS64501 Two", 5), row("unknown", 3)].concat()
    );
    assert_eq!(node.query("show count for 0.0.0.0/0 in spam by country limit 1"), row("DE", 7));
    let json = ok(&mut node.cidr(&["query", "--json", "show count for 198.51.100.0/24 in spam by as"]));
    assert!(json.contains(r#"{"group":"AS64500 One","counts":[7]}"#), "{json}");
    // A newer file is used from the next query on.
    owners("A new name");
    assert_eq!(node.query("show count for 198.51.100.7 in spam by as"), row("AS64500 A new name", 3));
    node.stop(Signal::SIGTERM);
}
