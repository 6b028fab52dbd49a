//! Forms that people's configurations have. Each result must be a valid document.
#![allow(clippy::unwrap_used)]

use config_documents::schema::duravip::{Duravip, Placement, Probe};
use config_documents::{MemoryFiles, NodeConf};

use super::*;

fn imported(text: &str) -> Imported {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keepalived.conf");
    std::fs::write(&path, text).unwrap();
    import(&path, "lb1", "lb1").unwrap()
}

/// Translates and loads the document.
fn duravip(text: &str) -> (Duravip, Vec<String>) {
    let Imported { document, notes, .. } = imported(text);
    let cluster = "[node.lb1]\naddress = \"10.255.0.1\"\n[node.lb2]\naddress = \"10.255.0.2\"\n[node.lb3]\naddress = \"10.255.0.3\"\n";
    let files = MemoryFiles::from_texts([("global/cluster.toml", cluster), ("default/duravip.toml", &document)]);
    let loaded = NodeConf::read(&files, "lb1", None).unwrap().load::<Duravip>();
    (loaded.unwrap_or_else(|error| panic!("{error}\n{document}")), notes)
}

#[test]
fn an_instance_with_a_check_is_translated() {
    let (document, notes) = duravip(
        "! keepalived\nglobal_defs {\n  router_id LB\n  notification_email {\n    a@example.com\n  }\n  smtp_server 127.0.0.1\n}\n\
         vrrp_script chk_web {\n  script \"/usr/bin/killall -0 nginx\"\n  interval 2\n  weight -20\n  fall 3\n}\n\
         vrrp_instance VI_1 {\n  state MASTER\n  interface ens3\n  virtual_router_id 51\n  priority 100\n  advert_int 1\n\
         authentication {\n    auth_type PASS\n    auth_pass s3cret\n  }\n\
         virtual_ipaddress {\n    192.0.2.10/24 dev ens3 label ens3:1\n    192.0.2.11/24\n    2001:db8::10/64\n  }\n\
         track_script {\n    chk_web\n  }\n  notify_master \"/etc/keepalived/up.sh now\"\n}\n",
    );
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    let first = &document.vips[&address("192.0.2.10")];
    assert_eq!((first.name.as_deref(), &first.placement), (Some("VI_1"), &Placement::Preferred("lb1".into())));
    assert!(first.checks.contains("chk_web"));
    for other in ["192.0.2.11", "2001:db8::10"] {
        assert_eq!(document.vips[&address(other)].placement, Placement::Follows(address("192.0.2.10")), "{other}");
    }
    let interfaces: BTreeSet<&str> = document.topologies.values().map(|topology| &*topology.interface).collect();
    assert_eq!((interfaces, document.topologies.len()), (["ens3"].into(), 2));
    let check = &document.checks["chk_web"];
    assert!(matches!(&check.probe, Probe::Exec(argv) if argv.len() == 3), "{check:?}");
    assert_eq!((check.interval.to_string(), check.rise, check.fall), ("2s".into(), 1, 3));
    assert_eq!(document.hooks["VI_1"].acquired, Some(vec!["/etc/keepalived/up.sh".into(), "now".into()]));
    for expected in [
        "notification_email",
        "weight -20",
        "label ens3:1",
        "advert_int",
        "priority 100",
        "smtp_server",
        "router_id",
        "authentication",
        "no_quorum",
    ] {
        assert!(notes.iter().any(|note| note.contains(expected)), "{expected}: {notes:?}");
    }
    assert!(!notes.iter().any(|note| note.contains("s3cret")), "{notes:?}");
}

#[test]
fn groups_and_pinned_instances_stay_together() {
    let (document, notes) = duravip(
        "vrrp_sync_group G {\n group {\n  inside\n  outside\n }\n}\n\
         vrrp_instance outside {\n interface eth0\n nopreempt\n virtual_ipaddress {\n  192.0.2.1\n }\n track_script {\n  a\n }\n}\n\
         vrrp_instance inside\n{\n interface eth1\n virtual_ipaddress { 198.51.100.1/28 }\n}\n\
         vrrp_script a {\n script \"</dev/tcp/127.0.0.1/80\"\n interval 0.5\n}\n\
         virtual_server 192.0.2.1 80 {\n lb_algo rr\n real_server 10.0.0.1 80 {\n weight 1\n }\n}\n",
    );
    let [outside, inside] = ["192.0.2.1", "198.51.100.1"].map(|address| &document.vips[&address.parse().unwrap()]);
    assert_eq!(outside.placement, Placement::Follows(inside.address));
    assert!(inside.checks.contains("a"), "the unit has the checks of all: {document:?}");
    assert_eq!(document.checks["a"].interval.to_string(), "500ms");
    assert_eq!(document.rebalance, config_documents::schema::duravip::Rebalance::Manual);
    assert!(notes.iter().any(|note| note.contains("virtual_server") && note.contains("IPVS")), "{notes:?}");
}

#[test]
fn one_network_on_two_interfaces_is_split() {
    let (document, _) = duravip(
        "vrrp_instance a {\n interface eth0\n virtual_ipaddress {\n 192.0.2.1/24\n }\n}\n\
         vrrp_instance b {\n interface eth1\n virtual_ipaddress {\n 192.0.2.2/24\n }\n}\n",
    );
    let interface = |address: &str| {
        let vip = &document.vips[&address.parse().unwrap()];
        &*document.topologies[&vip.topology].interface
    };
    assert_eq!((interface("192.0.2.1"), interface("192.0.2.2")), ("eth0", "eth1"));
}

#[test]
fn commands_are_run_as_keepalived_users_mean_them() {
    let shell = |command: &str| vec!["sh".to_owned(), "-c".into(), command.into()];
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    let cases = [
        ("\"/bin/c.sh a b\"", words(&["/bin/c.sh", "a", "b"])),
        ("/bin/c.sh a b", words(&["/bin/c.sh", "a", "b"])),
        ("\"bash -c \\\"pgrep nginx\\\"\"", shell("bash -c \"pgrep nginx\"")),
        ("/bin/bash -c 'test -e /a; exit'", words(&["/bin/bash", "-c", "test -e /a; exit"])),
        ("pidof nginx | grep 1", shell("pidof nginx | grep 1")),
        ("\"/bin/c.sh\" nobody nogroup", words(&["/bin/c.sh"])),
    ];
    for (script, expected) in cases {
        let instance = "vrrp_instance a {\n virtual_ipaddress {\n 192.0.2.1/0\n }\n track_script {\n s\n gone\n }\n}\n";
        let text =
            format!("global_defs {{\n default_interface eth7\n}}\n{instance}vrrp_script s {{\n script {script}\n}}\n");
        let (document, notes) = duravip(&text);
        assert!(
            matches!(&document.checks["s"].probe, Probe::Exec(argv) if *argv == expected),
            "{script}: {document:?}"
        );
        let topology = document.topologies.values().next().unwrap();
        assert_eq!((&*topology.interface, topology.prefix_length), ("eth7", 32), "a route to everything");
        assert!(notes.iter().any(|note| note.contains("no vrrp_script gone")), "{notes:?}");
    }
}

#[test]
fn processes_and_checks_of_groups_become_checks() {
    let (document, notes) = duravip(
        "vrrp_track_process web {\n process nginx\n}\n\
         vrrp_sync_group G {\n group {\n a\n b\n }\n track_process {\n web weight 2\n }\n}\n\
         vrrp_instance a {\n interface eth0\n state BACKUP\n virtual_ipaddress {\n 192.0.2.1\n }\n}\n\
         vrrp_instance b {\n interface eth0\n state BACKUP\n virtual_ipaddress {\n 192.0.2.2\n }\n}\n\
         @other priority 7\n",
    );
    assert!(document.vips[&"192.0.2.1".parse().unwrap()].checks.contains("web"), "{document:?}");
    assert!(matches!(&document.checks["web"].probe, Probe::Exec(argv) if argv[1] == "nginx"), "{document:?}");
    for expected in ["highest priority", "@other", "ignores the weighted check web"] {
        assert_eq!(notes.iter().filter(|note| note.contains(expected)).count(), 1, "{expected}: {notes:?}");
    }
}

/// An instance with the address 192.0.2.`last` and these further lines.
fn instance(name: &str, last: u8, lines: &str) -> String {
    format!("vrrp_instance {name} {{\n interface eth0\n virtual_ipaddress {{\n 192.0.2.{last}\n }}\n{lines}\n}}\n")
}

#[test]
fn options_of_a_tracking_line_override_the_script() {
    let cases = [("", Some(20), true), ("weight 0", None, true), ("weight 7 reverse", Some(7), false)];
    let mut text = "vrrp_script s {\n script true\n weight -20\n}\n".to_owned();
    text.extend(
        (1..)
            .zip(cases)
            .map(|(last, (options, ..))| instance("a", last, &format!("track_script {{\n s {options}\n}}"))),
    );
    let (document, _) = duravip(&text);
    assert_eq!(document.vips.len(), cases.len());
    for (vip, (options, weight, passes)) in document.vips.values().zip(cases) {
        let check = &document.checks[vip.checks.first().unwrap()];
        let Probe::Exec(argv) = &check.probe else { panic!("{check:?}") };
        let status = std::process::Command::new(&argv[0]).args(&argv[1..]).status().unwrap();
        assert_eq!((check.soft_weight, status.success()), (weight, passes), "{options}");
    }
}

#[test]
fn notifications_stay_with_their_instance() {
    let lines = ["notify_master up\nnotify_fault alarm\nnotify_backup down", "priority 90\nnotify all", ""];
    let text: String = (1..).zip(lines).map(|(last, lines)| instance(&format!("i{last}"), last, lines)).collect();
    let (document, notes) = duravip(&text);
    let commands = |name: &String| {
        let hook = &document.hooks[name];
        assert!(hook.group);
        [&hook.acquired, &hook.released].map(|argv| argv.as_ref().unwrap().join(" ")).join(", ")
    };
    let hooks: Vec<String> = document.vips.values().map(|vip| vip.hooks.iter().map(commands).collect()).collect();
    assert_eq!(hooks, ["up, down", "all INSTANCE i2 MASTER 90, all INSTANCE i2 BACKUP 90", ""]);
    assert!(notes.iter().any(|note| note.contains("notify_fault alarm: left out")), "{notes:?}");
}

#[test]
fn scripts_that_depend_on_keepalived_get_a_note() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("check.sh");
    for (code, is_noted) in [
        ("pidof nginx || /etc/init.d/keepalived stop", true),
        ("ps ax | grep [k]eepalived", true),
        ("kill $(cat /run/keepalived.pid)", true),
        ("test -e /etc/keepalived/down", false),
    ] {
        std::fs::write(&file, format!("# for keepalived\n{code}\n")).unwrap();
        for command in [code.to_owned(), format!("sh {}", file.display())] {
            let notes = imported(&format!("vrrp_script s {{\n script \"{command}\"\n}}\n")).notes;
            assert_eq!(notes.iter().any(|note| note.contains("s seems to stop keepalived")), is_noted, "{notes:?}");
        }
    }
}

/// Has every kind of line that is translated.
const COMPLETE: &str = "global_defs {\ndefault_interface eth1\n}\n\
    vrrp_script s {\nscript \"true\"\ninterval 2\ntimeout 1\nrise 2\nfall 3\nweight 4 reverse\n}\n\
    vrrp_track_process p {\nprocess nginx\n}\nvrrp_sync_group g {\ngroup {\na\nb\n}\nnotify all\n}\n\
    vrrp_instance a {\ninterface eth0\nstate MASTER\npriority 9\npreempt_delay 5\nvirtual_router_id 1\n\
    virtual_ipaddress {\n192.0.2.1/24 dev eth2\n}\ntrack_script {\ns weight 1\n}\ntrack_interface {\neth0\n}\n}\n\
    vrrp_instance b {\nnopreempt\nvirtual_ipaddress {\n192.0.2.2/16\n}\ntrack_process {\np\n}\nnotify_master up\n}\n";

#[test]
fn no_added_word_or_line_is_dropped_silently() {
    for (end, _) in COMPLETE.match_indices('\n') {
        for addition in [" surplus", "\nsurplus 1"] {
            let text = [&COMPLETE[..end], addition, &COMPLETE[end..]].concat();
            let Imported { document, notes, .. } = imported(&text);
            assert!((document + &notes.concat()).contains("surplus"), "{text}");
        }
    }
}

#[test]
fn any_replaced_word_gives_a_valid_document() {
    let long = "x".repeat(200);
    let odd = [
        "0",
        "-1",
        "0.001",
        "1e99",
        "\"\"",
        "eth0:1",
        "224.0.0.1",
        "192.0.2.2",
        "::/0",
        "a",
        "unset",
        "\u{7f}ü",
        &long,
    ];
    let words: BTreeSet<&str> = COMPLETE.split_whitespace().filter(|word| !"{}".contains(word)).collect();
    for (word, other) in words.iter().flat_map(|word| odd.map(|other| (*word, other))) {
        let replace = |part: &str| if part.trim_end() == word { part.replace(word, other) } else { part.to_owned() };
        let (document, _) = duravip(&COMPLETE.split_inclusive([' ', '\n']).map(replace).collect::<String>());
        assert!(document.vips.len() <= 2);
    }
}
