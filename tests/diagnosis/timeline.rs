//! `eccfg doctor --since`.

use lab::network::in_own_network;
use serde_json::Value;

use super::fleet::{Fleet, wait};

/// The entries that a command prints with `--json`, if it succeeds.
fn entries(fleet: &Fleet, eccfg: &str, since: &str) -> Option<Vec<Value>> {
    let output = fleet.shell(&format!("{eccfg} doctor --since '{since}' --json")).output().unwrap();
    serde_json::from_slice::<Value>(&output.stdout).ok()?["entries"].as_array().cloned()
}

fn failure(entries: &[Value]) -> Option<&Value> {
    entries.iter().find(|entry| entry["code"] == "service-failing")
}

#[test]
#[ignore = "release tier"]
fn ended_findings_outlast_their_leader() {
    in_own_network(|| {
        let mut fleet = Fleet::start(3);
        fleet.sh("echo a-long-password | eccfg user add rita --password-stdin --role reader --path default:default/x");
        fleet.commit("default/x/before", "1");
        fleet.sh("touch web/dead");
        let begun = wait("the failure", || failure(&entries(&fleet, "eccfg", "1h")?).cloned());
        assert_eq!(begun["until"], Value::Null);
        fleet.commit("default/other", "1");
        fleet.sh("rm web/dead");
        let ended = wait("its end", || {
            failure(&entries(&fleet, "eccfg", "1h")?).filter(|entry| entry["until"].is_string()).cloned()
        });
        assert_eq!((&ended["since"], &ended["message"]), (&begun["since"], &begun["message"]));

        // No server remembers anything but its replicated state, and `n1` stays down.
        for node in ["n1", "n2", "n3"] {
            fleet.kill(node, "ecconfigd");
        }
        fleet.restart("n2", "ecconfigd");
        fleet.restart("n3", "ecconfigd");
        let admin = "ECCFG_SERVER=https://127.0.0.2:2027 $E eccfg";
        let is_down =
            |all: &Vec<Value>| all.iter().any(|entry| entry["code"] == "server-down" && entry["node"] == "n1");
        let all = wait("a record of the new leader", || entries(&fleet, admin, "yesterday").filter(is_down));
        let position = all.iter().position(|entry| *entry == ended).unwrap();
        let revision = |entries: &[Value]| {
            entries.iter().rfind(|entry| entry["repo"] == "default").unwrap()["revision"].as_u64().unwrap()
        };
        let before = revision(&all[..position]);
        assert_eq!(revision(&all[position..]), before + 1, "the finding stands between the commits");

        let text = fleet.sh(&format!("{admin} doctor --since 1h"));
        let [since, until] = ["since", "until"].map(|field| ended[field].as_str().unwrap());
        assert!(
            text.contains(&format!("{since}  BAD   web  service-failing (app) until {until}: app is failing")),
            "{text}"
        );
        assert!(text.contains(&format!("  r{before:<3}  default  admin: change\n")), "{text}");
        let later = entries(&fleet, admin, "now").unwrap();
        assert!(failure(&later).is_none() && is_down(&later), "only what lasts: {later:?}");
        assert!(later.iter().all(|entry| entry["kind"] == "finding"), "{later:?}");

        let rita = format!("ECCFG_USERNAME=rita ECCFG_PASSWORD=a-long-password {admin}");
        let seen = entries(&fleet, &rita, "1h").unwrap();
        let hidden = failure(&seen).unwrap();
        assert!(hidden["hidden"] == true && !hidden.to_string().contains("app"), "{hidden}");
        let commits = seen.iter().filter(|entry| entry["kind"] == "commit");
        assert_eq!(commits.map(|commit| commit["revision"].as_u64().unwrap()).collect::<Vec<_>>(), [before]);
    });
}
