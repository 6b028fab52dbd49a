//! What the chat gets, and what it does not get: missing lines, a closed port, a dead machine, a full disk, heartbeats.

use lab::network::in_own_network;
use serde_json::Value;

use super::fleet::{Fleet, wait};

const RELAYS: [&str; 2] = ["web", "mx"];
/// All nodes share one network, so `mx` has ports of its own.
const NODES: &str = "[node.n1]\nduravip = false\n\
    [node.web]\naddress = '192.0.2.1'\ngroups = ['relays']\n\
    [node.mx]\naddress = '192.0.2.2'\ngroups = ['relays']\nports = { logd = 4812, cidr = 9010 }";
const STOPPED_MAIL: &str =
    "[series.sent]\nlog = 'mail'\npattern = ' status=sent '\nalarm = { below = 1, within = '20s' }";
const DEFERRED_MAIL: &str = "[series.deferred]\nlog = 'mail'\npattern = ' status=deferred '\n\
    alarm = { count = 2, across = 'subcluster', report_only = true }";

/// Starts logd and cidr on two relays, with these series. `web` keeps the lines of both.
fn relays(series: &str) -> Fleet {
    let mut fleet = Fleet::start(1);
    fleet.sh("ip addr add 192.0.2.1/32 dev lo; ip addr add 192.0.2.2/32 dev lo");
    fleet.enroll("mx");
    for (unit, address) in [("logd", "192.0.2.2:4812"), ("cidr", "192.0.2.2:9010")] {
        fleet.listen.insert(("mx".into(), unit.into()), address.into());
    }
    fleet.commit("global/cluster.toml", NODES);
    let archive = fleet.path("archive").display().to_string();
    fleet.commit("relays/logd.toml", &format!("[log.mail]\n[managers.web]\nlogfile = '{archive}/%{{l}}'"));
    fleet.commit("relays/cidr.toml", series);
    fleet.restart("mx", "eccfg-agent");
    for node in RELAYS {
        wait("the documents", || fleet.path(&format!("{node}/conf/relays/cidr.toml")).exists().then_some(()));
        fleet.restart(node, "logd");
        fleet.restart(node, "cidr");
    }
    wait("only the backup is missing", || (codes(&fleet) == ["no-backup"]).then_some(()));
    fleet
}

fn codes(fleet: &Fleet) -> Vec<String> {
    fleet.doctor().iter().map(|finding| finding["code"].as_str().unwrap().to_owned()).collect()
}

fn log(fleet: &Fleet, node: &str, status: &str) {
    let send = format!(
        "echo 'to=<ann@example.net>, status={status} (by {node})' | ECCLUSTER_RUN=$PWD/{node}/run $E logd send mail"
    );
    wait("logd takes a line", || fleet.shell(&send).output().unwrap().status.success().then_some(()));
}

/// The messages about findings of these checks, each as its code. An end has a minus sign.
fn messages(fleet: &mut Fleet, checks: &[&str]) -> Vec<String> {
    let mut messages = Vec::new();
    for event in fleet.events() {
        let finding = &event["data"]["finding"];
        if checks.iter().any(|check| finding["check"] == *check) {
            let sign = if event["type"] == "finding_ended" { "-" } else { "" };
            messages.push(format!("{sign}{}", finding["code"].as_str().unwrap()));
        }
    }
    messages
}

fn wait_for(fleet: &mut Fleet, code: &str, is_end: bool) -> Value {
    let is_wanted =
        |event: &&Value| event["data"]["finding"]["code"] == code && (event["type"] == "finding_ended") == is_end;
    wait(&format!("a message about {code}, end: {is_end}"), || fleet.events().iter().find(is_wanted).cloned())
}

/// Follows the link of a message, until the console shows this text there.
fn link_shows(fleet: &Fleet, message: &Value, text: &str) {
    let link = message["text"].as_str().unwrap().lines().last().unwrap();
    let path = link.strip_prefix("https://127.0.0.1:2027").unwrap();
    assert!(path.starts_with("/logs/mail?"), "{link}");
    wait(&format!("{link} shows {text}"), || fleet.get(&format!("'{path}'")).contains(text).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn stopped_mail_is_one_finding_for_all_relays() {
    in_own_network(|| {
        let mut fleet = relays(STOPPED_MAIL);
        // The lines of one relay are enough for both, for longer than the alarm's time and the finding's delay.
        let begun = std::time::Instant::now();
        while begun.elapsed().as_secs() < 40 {
            log(&fleet, "mx", "sent");
            assert_eq!(codes(&fleet), ["no-backup"]);
        }

        let message = wait_for(&mut fleet, "lines-missing", false);
        assert_eq!(message["data"]["message"], "sent: no line within 20s in the log mail");
        assert_eq!(message["data"]["subject"], "default/sent");
        assert_eq!(codes(&fleet), ["lines-missing", "no-backup"]);
        link_shows(&fleet, &message, "status=sent (by mx)");

        fleet.kill("mx", "logd");
        let message = wait_for(&mut fleet, "lines-uncounted", false);
        let reason = "but the lines of mx cannot be counted (mx: logd does not answer)";
        assert!(message["data"]["message"].as_str().unwrap().ends_with(reason), "{message}");
        assert!(!codes(&fleet).contains(&"lines-missing".to_owned()));
        assert_eq!(messages(&mut fleet, &["blocks"]), ["lines-missing", "lines-uncounted"]);

        fleet.restart("mx", "logd");
        wait("both findings end", || {
            log(&fleet, "web", "sent");
            (messages(&mut fleet, &["blocks"]).len() == 4).then_some(())
        });
        assert_eq!(messages(&mut fleet, &["blocks"])[2..], ["-lines-missing", "-lines-uncounted"]);
    });
}

#[test]
#[ignore = "release tier"]
fn outage_of_logd_is_no_silence_afterwards() {
    in_own_network(|| {
        let mut fleet = relays(STOPPED_MAIL);
        log(&fleet, "mx", "sent");
        fleet.kill("mx", "logd");
        wait_for(&mut fleet, "lines-uncounted", false);

        fleet.restart("mx", "logd");
        let restarted = std::time::Instant::now();
        wait_for(&mut fleet, "lines-missing", false);
        assert!(restarted.elapsed().as_secs() >= 20, "the lines were counted for only {:?}", restarted.elapsed());
    });
}

#[test]
#[ignore = "release tier"]
fn deferred_mail_links_to_its_lines() {
    in_own_network(|| {
        let mut fleet = relays(DEFERRED_MAIL);
        for node in RELAYS {
            log(&fleet, node, "deferred");
        }
        let message = wait_for(&mut fleet, "lines-matched", false);
        wait("a message of each relay", || (messages(&mut fleet, &["blocks"]) == ["lines-matched"; 2]).then_some(()));
        link_shows(&fleet, &message, "status=deferred (by mx)");
        link_shows(&fleet, &message, "status=deferred (by web)");
    });
}

/// Two relays whose cidr daemons do not reach each other, which is five findings.
fn relays_with_closed_port(format: &str) -> Fleet {
    let counts = "[servers]\nnodes = ['web', 'mx']\n[as_logger]\nlog_interval = '1s'";
    let fleet = relays(&format!("{DEFERRED_MAIL}\n{counts}"));
    fleet.configure("n1", &format!("format = '{format}'\n"));
    fleet.sh("nft 'add table inet closed; add chain inet closed input { type filter hook input priority 0; }
        add rule inet closed input tcp dport { 9000, 9010 } reject with tcp reset'
        for node in web mx; do export ECCLUSTER_RUN=$PWD/$node/run; $E cidr add spam 198.51.100.1 1; done
        $E cidr block 198.51.100.2");
    wait("five findings", || (codes(&fleet).len() == 6).then_some(()));
    fleet
}

#[test]
#[ignore = "release tier"]
fn programs_get_each_finding_singly() {
    in_own_network(|| {
        let mut fleet = relays_with_closed_port("default");
        wait("five beginnings", || (messages(&mut fleet, &["blocks"]).len() == 5).then_some(()));
        fleet.sh("nft delete table inet closed");
        wait("five ends", || (messages(&mut fleet, &["blocks"]).len() == 10).then_some(()));
        assert!(fleet.events().iter().all(|event| event["data"]["others"].is_null()));
    });
}

#[test]
#[ignore = "release tier"]
fn closed_port_is_one_message_and_outlasts_death() {
    in_own_network(|| {
        let mut fleet = relays_with_closed_port("chat");
        let first = wait("a message", || messages(&mut fleet, &["blocks"]).pop());

        // The findings about `mx` give way to that of its machine. None of them has ended.
        for unit in ["eccfg-agent", "logd", "cidr"] {
            fleet.kill("mx", unit);
        }
        let message = wait_for(&mut fleet, "node-silent", false);
        let remedy = message["data"]["finding"]["remedy"].as_str().unwrap();
        assert!(remedy.contains("`eccfg node token --node mx`") && !remedy.contains("node remove"), "{remedy}");
        assert_eq!(codes(&fleet), ["no-backup", "node-silent"]);
        // This message begins later than an end would have.
        fleet.sh("touch web/dead");
        wait_for(&mut fleet, "service-failing", false);
        let timeline: Value = serde_json::from_str(&fleet.sh("eccfg doctor --since 1h --json")).unwrap();
        let of_cidr = timeline["entries"].as_array().unwrap().iter().filter(|entry| entry["check"] == "blocks");
        assert_eq!(of_cidr.filter(|entry| entry["until"].is_null()).count(), 5, "{timeline:#}");
        assert_eq!(messages(&mut fleet, &["blocks", "logs"]), std::slice::from_ref(&first));

        fleet.sh("nft delete table inet closed");
        for unit in ["logd", "cidr", "eccfg-agent"] {
            fleet.restart("mx", unit);
        }
        wait_for(&mut fleet, "node-silent", true);
        wait("the end", || (messages(&mut fleet, &["blocks"]).len() > 1).then_some(()));
        let end = fleet.events().iter().rfind(|event| event["data"]["finding"]["check"] == "blocks").unwrap();
        assert_eq!((&end["type"], end["data"]["others"].as_array().map(Vec::len)), (&"finding_ended".into(), Some(4)));
    });
}

#[test]
#[ignore = "release tier"]
fn nearly_full_disk_of_any_program_is_reported() {
    in_own_network(|| {
        let mut fleet = Fleet::start(1);
        let foreign = tempfile::tempdir().unwrap();
        let foreign = foreign.path().display();
        fleet.sh(&format!("mount -t tmpfs -o size=1000k foreign {foreign}; head -c 990k /dev/zero > {foreign}/filler"));
        fleet.sh("mkdir spool chroot; mount -t tmpfs -o size=1000k spool spool; mount --bind spool chroot
            head -c 928k /dev/zero > spool/queue");
        let spool = fleet.path("spool").display().to_string();
        let message = wait_for(&mut fleet, "disk-low", false);
        assert_eq!(message["data"]["message"], format!("web: the file system of {spool} is 93% full"));
        assert_eq!(
            codes(&fleet),
            ["disk-low", "no-backup"],
            "two mounts are one finding, and that of another test is none"
        );
        fleet.sh("rm spool/queue");
        wait_for(&mut fleet, "disk-low", true);
        fleet.sh(&format!("umount spool chroot {foreign}"));
    });
}

#[test]
#[ignore = "release tier"]
fn heartbeats_need_a_leader_with_a_majority() {
    in_own_network(|| {
        let mut fleet = Fleet::start(3);
        for node in ["n1", "n2", "n3"] {
            fleet.configure(node, &format!("[heartbeat]\nurl = '{}-{node}'\nevery = '1s'\n", fleet.receiver.url()));
        }
        let first = next_heartbeat(&mut fleet);
        assert_eq!([next_heartbeat(&mut fleet), next_heartbeat(&mut fleet)], [first.as_str(); 2]);

        fleet.kill(&first, "ecconfigd");
        let second =
            wait("another server takes over", || Some(next_heartbeat(&mut fleet)).filter(|node| *node != first));

        let third = ["n1", "n2", "n3"].into_iter().find(|node| *node != first && *node != second).unwrap();
        fleet.kill(third, "ecconfigd");
        // That alert takes five seconds, in which a heartbeat that was on its way may still arrive.
        let mut heartbeats = 0;
        wait("the alert of a server without a leader", || {
            let request = fleet.receiver.try_next()?;
            heartbeats += usize::from(request.head.starts_with("get "));
            request.body.contains("no-leader").then_some(())
        });
        assert!(heartbeats <= 1, "{heartbeats} heartbeats without a majority");

        fleet.restart(third, "ecconfigd");
        assert_ne!(next_heartbeat(&mut fleet), first);
        assert_eq!(fleet.sh("grep -l hush n*/ecconfigd.log || true"), "", "the URL is a secret");
    });
}

/// Returns the server that has sent it.
fn next_heartbeat(fleet: &mut Fleet) -> String {
    lab::eventually("a heartbeat", || {
        let request = fleet.receiver.try_next()?;
        Some(request.head.strip_prefix("get /hook?key=hush-")?.split(' ').next()?.to_owned())
    })
}
