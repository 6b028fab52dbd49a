//! One diagnosis: what breaks is named everywhere, its remedy works, and a healthy cluster has no finding.

mod alerts;
mod disks;
mod faults;
mod fleet;
mod takeover;
mod timeline;

use std::time::{Duration, Instant};

use lab::network::in_own_network;
use nix::sys::signal::Signal;
use serde_json::Value;

use self::faults::Fault;
use self::fleet::{Fleet, wait};

const RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// Every cluster begins with this one.
const NO_BACKUP: Fault = Fault {
    code: "no-backup",
    cause: |_| {},
    repair: |fleet| drop(fleet.sh(&format!("eccfg backup --recipient {RECIPIENT} backup.age"))),
    remedy: "or run `eccfg backup`",
};

/// The groups mostly wait for timers, so each has a cluster of its own.
#[test]
#[ignore = "release tier, alone"]
fn faults_are_named_everywhere_and_remedies_work() {
    let groups = [
        (3, false, faults::OF_SERVERS),
        (1, false, faults::OF_SETTINGS),
        (1, false, faults::OF_CHANGES),
        (1, false, faults::OF_SERVICES),
        (1, false, faults::OF_AGENTS),
        (1, false, faults::OF_NODES),
        (1, false, faults::OF_ENTRIES),
        (1, true, faults::OF_DAEMONS),
        (1, true, faults::OF_BLOCKS),
    ];
    std::thread::scope(|scope| {
        for (servers, has_daemons, faults) in groups {
            let play_all = move || {
                let mut fleet = healthy(servers, has_daemons);
                faults.iter().for_each(|fault| play(&mut fleet, fault));
            };
            scope.spawn(move || in_own_network(play_all));
        }
    });
}

fn healthy(servers: usize, has_daemons: bool) -> Fleet {
    let mut fleet = Fleet::start(servers);
    if has_daemons {
        fleet.start_daemons();
    }
    play(&mut fleet, &NO_BACKUP);
    wait("all is well", || fleet.doctor().is_empty().then_some(()));
    fleet
}

fn play(fleet: &mut Fleet, Fault { code, cause, repair, remedy }: &Fault) {
    let earlier = if *code == NO_BACKUP.code { 0 } else { events_until_end_of(fleet, code) };
    let has_event = |fleet: &mut Fleet, is_end: bool| {
        let mut events = fleet.events()[earlier..].iter().filter(|event| event["data"]["finding"]["code"] == *code);
        events.any(|event| (event["type"] == "finding_ended") == is_end).then_some(())
    };
    let begun = Instant::now();
    cause(fleet);
    wait(&format!("the webhook gets {code}"), || has_event(fleet, false));
    println!("{code} was sent after {:.1?}", begun.elapsed());
    wait(&format!("all show {code}"), || (shown(fleet, code) == [true; 4]).then_some(()));

    let has_remedy = |finding: &Value| finding["code"] == *code && finding["remedy"].as_str().unwrap().contains(remedy);
    let finding = wait(&format!("{code} recommends {remedy}"), || fleet.doctor().into_iter().find(has_remedy));
    repair(fleet);
    let mut commands = finding["remedy"].as_str().unwrap().split('`').skip(1).step_by(2);
    if let Some(command) = commands.find(|command| command.starts_with(remedy)) {
        run(fleet, finding["node"].as_str().unwrap(), command);
    }
    wait(&format!("the webhook gets the end of {code}"), || has_event(fleet, true));
    wait(&format!("none shows {code}"), || (shown(fleet, code) == [false; 4]).then_some(()));
}

/// An earlier fault may have had this finding as a side effect. It is sent again only after it has ended.
fn events_until_end_of(fleet: &mut Fleet, code: &str) -> usize {
    wait(&format!("an earlier {code} ends"), || {
        let events = fleet.events();
        let last = events.iter().rfind(|event| event["data"]["finding"]["code"] == code);
        last.is_none_or(|event| event["type"] == "finding_ended").then_some(events.len())
    })
}

/// Whether `doctor`, `node list`, the console and the metrics have a code.
fn shown(fleet: &Fleet, code: &str) -> [bool; 4] {
    let overview: Value = wait("the overview", || {
        serde_json::from_str(&fleet.get("/")).ok().filter(|overview: &Value| overview["concerns"].is_array())
    });
    [
        fleet.doctor().iter().any(|finding| finding["code"] == code),
        fleet.sh("eccfg node list 2>&1").contains(&format!("  {code} ")),
        overview["concerns"].as_array().unwrap().iter().any(|concern| concern["code"] == code),
        fleet.get("/metrics").contains(&format!("ecconfigd_findings{{code=\"{code}\"")),
    ]
}

/// Runs a command of a remedy. The fleet stands in for systemd.
fn run(fleet: &mut Fleet, node: &str, command: &str) {
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["systemctl", "reload", unit] => fleet.signal(node, unit, Signal::SIGHUP),
        ["systemctl", "start" | "restart", unit] => fleet.restart(node, unit),
        _ => drop(fleet.sh(&format!("$E {command}"))),
    }
}

#[test]
#[ignore = "system tier"]
fn a_commit_that_darkens_is_not_healthy() {
    in_own_network(|| {
        let mut fleet = Fleet::start(1);
        fleet.start_daemons();
        let commit = |edit: &str| {
            fleet.sh(&format!("cd me; eccfg pull; {edit}; eccfg commit --wait -m change 2>&1 || echo status $?"))
        };
        let wait_until_safe = || {
            let show = "eccfg unicast web duravip show 2>&1 || true";
            wait("the address is served", || fleet.sh(show).contains("safe").then_some(()));
        };
        let is_healthy = |said: &str| said.contains("is healthy on") && !said.contains("status 1");

        let unserved = "warning: web: duravip: the virtual address 192.0.2.100 is not served";
        for (right, wrong, failure, is_dark) in [
            ("eth0", "eht0", "192.0.2.100 is not served: it is unowned", true),
            ("'test'", "'tset'", "has not passed, and is ignored", false),
        ] {
            wait_until_safe();
            let said = commit(&format!("sed -i \"s/{right}/{wrong}/\" default/duravip.toml"));
            assert!(said.contains(failure) && said.contains("status 1"), "{said}");
            assert!(!said.contains("is healthy on"), "{said}");
            let said = fleet.sh("eccfg wait 2>&1 || echo status $?");
            assert!(said.contains(failure) && said.contains("status 1"), "{said}");
            let said = commit("echo >> default/duravip.toml");
            assert_eq!(said.contains(unserved), is_dark, "{said}");
            assert!(is_healthy(&said), "this commit has taken nothing: {said}");
            commit(&format!("sed -i \"s/{wrong}/{right}/\" default/duravip.toml"));
        }

        wait_until_safe();
        let said = commit("sed -i s/20s/30s/ default/duravip.toml");
        assert!(is_healthy(&said), "{said}");
        let said = commit("sed -i -e '1i plumb = \"route\"' -e s/eth0/lo/ default/duravip.toml");
        assert!(said.contains("warning: web: duravip: with this plumb"), "{said}");
        let said = commit("echo 'witness = true' >> global/cluster.toml");
        assert!(said.contains("a running duravip on web refuses the change of witness"), "{said}");
        assert!(said.contains("requires a restart of duravip") && said.contains("status 1"), "{said}");
        let said = fleet.sh("eccfg wait --repo global 2>&1 || echo status $?");
        assert!(said.contains("duravip: it refuses its configuration") && said.contains("status 1"), "{said}");
    });
}

#[test]
#[ignore = "release tier"]
fn address_without_a_member_is_a_finding() {
    in_own_network(|| {
        let mut fleet = Fleet::start(1);
        fleet.start_daemons();
        let unowned = |fleet: &Fleet| {
            let finding = fleet.doctor().into_iter().find(|finding| finding["code"] == "address-unowned")?;
            assert_eq!(finding["subject"], "192.0.2.100");
            finding["words"].as_str().map(str::to_owned)
        };
        let wait_for =
            |fleet: &Fleet, text: &str| wait(text, || unowned(fleet).filter(|message| message.contains(text)));
        let commit = |fleet: &Fleet, script: &str| {
            fleet.sh(&format!("cd me; eccfg pull; {script}; eccfg commit --add-all --delete-all -m change 2>&1"))
        };
        wait("the address has an owner", || unowned(&fleet).is_none().then_some(()));

        // The address gets a label that no node has. Only that commit warns.
        let warning = "no member of DuraVIP in default may own the virtual address 192.0.2.100";
        assert!(commit(&fleet, "sed -i '/^checks/a labels = [\"edge\"]' default/duravip.toml").contains(warning));
        assert!(!commit(&fleet, "echo >> default/duravip.toml").contains(warning));
        wait_for(&fleet, "192.0.2.100");
        assert!(!commit(&fleet, "echo \"labels = ['edge']\" >> global/cluster.toml").contains(warning));
        wait("the address has an owner", || unowned(&fleet).is_none().then_some(()));

        // Two new members could do without the first.
        let add = r#"printf '[node.m%s]\naddress = "192.0.2.%s"\n' 1 11 2 12 >> global/cluster.toml"#;
        let noted = fleet.sh(&format!("cd me; {add}; eccfg validate 2>&1; eccfg revert global/cluster.toml"));
        assert!(noted.contains("that stay in default are no majority"), "{noted}");

        // Recovering needs control.
        fleet.sh("echo 'correct horse battery' | eccfg user add dev --role committer --password-stdin");
        let recover = "eccfg unicast web duravip recover --yes 2>&1 || true";
        let as_dev = format!("export ECCFG_USERNAME=dev ECCFG_PASSWORD='correct horse battery'; {recover}");
        assert!(fleet.sh(&as_dev).contains("dev may not change what runs commands"));
        wait("the member leads", || fleet.sh(recover).contains("the members have a majority").then_some(()));
        fleet.sh("eccfg audit list | grep 'duravip recover'");

        // The only member is removed, and then deleted from the document.
        let removed = fleet.sh("eccfg node remove web --yes 2>&1");
        assert!(removed.contains("no other member of DuraVIP may own the virtual address 192.0.2.100"), "{removed}");
        wait_for(&fleet, "no running duravip is reported by web");
        // The author of a change of `global` may not be allowed to read the address.
        let noted = commit(&fleet, "sed -i '/^.node.web/,$d' global/cluster.toml");
        assert!(noted.contains("may own some of its virtual addresses") && !noted.contains("192.0.2.100"), "{noted}");
        wait_for(&fleet, "no member of duravip in default may own");
    });
}

#[test]
#[ignore = "release tier"]
fn silence_mutes_and_limited_account_sees_codes() {
    in_own_network(|| {
        let mut fleet = Fleet::start(1);
        let status = |fleet: &Fleet, script: &str| fleet.shell(script).output().unwrap().status.code().unwrap();
        let was_sent =
            |fleet: &mut Fleet, code: &str| fleet.events().iter().any(|event| event["data"]["finding"]["code"] == code);
        assert_eq!([status(&fleet, "eccfg doctor"), status(&fleet, "eccfg doctor --nagios")], [0, 1]);
        assert_eq!(status(&fleet, "eccfg silence mistyped --for 1h --reason x"), 1);
        fleet.sh(
            "eccfg silence no-backup --for 1h --reason trial; eccfg silence --node web --for 1h --reason 'new disk'",
        );
        fleet.sh("touch web/dead");
        let failing = |fleet: &Fleet| fleet.doctor().into_iter().find(|finding| finding["code"] == "service-failing");
        let before = wait("the service fails", || failing(&fleet));
        assert_eq!(before["silenced"]["reason"], "new disk");
        fleet.sh("eccfg doctor; eccfg doctor --nagios; eccfg audit list | grep 'silence.set.*new disk'");
        lab::check_metrics(&fleet.get("/metrics"));

        // A later finding arrives, so the silenced one would have.
        fleet.sh("echo plain > secret");
        wait("a later alert", || was_sent(&mut fleet, "webhook-key-plain").then_some(()));
        assert!(!was_sent(&mut fleet, "service-failing"));

        fleet.restart("n1", "ecconfigd");
        let after = wait("the finding after a restart", || failing(&fleet));
        assert_eq!((&after["since"], &after["silenced"]), (&before["since"], &before["silenced"]));
        fleet.sh("eccfg silence --node web --end");
        wait("the alert", || was_sent(&mut fleet, "service-failing").then_some(()));
        assert_eq!([status(&fleet, "eccfg doctor"), status(&fleet, "eccfg doctor --nagios")], [1, 2]);

        fleet.sh("echo a-long-password | eccfg user add rita --password-stdin --role reader --path default:default/x");
        let rita = "ECCFG_USERNAME=rita ECCFG_PASSWORD=a-long-password $E eccfg";
        let seen = fleet.sh(&format!("{rita} doctor --nagios || true"));
        assert!(seen.contains("service-failing web: the details are hidden") && !seen.contains("app"), "{seen}");
        assert_eq!(status(&fleet, &format!("{rita} silence --node web --for 1h --reason x")), 1);
        fleet.kill("n1", "ecconfigd");
        assert_eq!(status(&fleet, "eccfg doctor --nagios"), 3);
    });
}

#[test]
#[ignore = "release tier, alone"]
fn healthy_cluster_under_load_has_no_finding() {
    in_own_network(|| {
        let mut fleet = healthy(3, true);
        let (begun, earlier) = (Instant::now(), fleet.events().len());
        for round in (0..).take_while(|_| begun.elapsed() < Duration::from_secs(600)) {
            fleet.commit_with("default/app/conf", &round.to_string(), "--wait");
            fleet.sh("seq -f 'refused from 198.51.100.%g' 250 >> mail.log");
            assert_eq!(fleet.doctor(), Vec::<Value>::new(), "in round {round}");
        }
        let sent: Vec<_> = fleet.events()[earlier..].iter().filter(|event| event["type"] != "finding_ended").collect();
        assert!(sent.is_empty(), "{sent:?}");
    });
}
