//! Nodes that authenticate with certificates instead of the cluster key: managers, and syslog over TLS.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use ec_daemon::identity::Ca;
use lab::logs::{Client, Lab, check_at_least_once, check_exactly_once, free_port, text};
use lab::{Program, eventually};

const TWO_MANAGERS: &str = r#"
[log.mainlog]
subscribers = ["m1", "m2"]
[managers.m1]
logfile = "{out}/m1/%{l}"
[managers.m2]
logfile = "{out}/m2/%{l}"
"#;

#[test]
fn only_managers_with_cluster_certificates_read_logs() {
    let mut lab = Lab::new(&["n1", "m1", "m2"], TWO_MANAGERS);
    lab.issue_identities();
    lab.issue_identities_by(&Ca::create("another").unwrap(), &["m2".into()]);
    for node in ["n1", "m1", "m2"] {
        lab.start(node);
    }
    let mut client = Client::new(lab.socket("n1", "mainlog"), "one");
    client.send_until(300);
    let check = |lab: &Lab, manager: &str, lines: u64| {
        let path = format!("{manager}/mainlog");
        eventually(&format!("{lines} lines in {path}"), || (lab.lines(&path).len() as u64 >= lines).then_some(()));
        check_exactly_once(&lab.lines(&path), &BTreeMap::from([("one".into(), lines)]));
    };
    check(&lab, "m1", 300);
    eventually("m2 is rejected", || lab.log("m2").contains("its logs cannot be read").then_some(()));
    assert!(lab.lines("m2/mainlog").is_empty(), "a manager of another cluster has lines");
    let rejected = lab.run("m2", &["logs", "--node", "n1"]);
    assert_eq!(rejected.status.code(), Some(1), "{}", text(&rejected));

    // With a certificate of the same cluster, m2 reads everything from the beginning.
    lab.stop("m2");
    lab.issue_identities();
    for node in ["n1", "m1"] {
        lab.stop(node);
    }
    for node in ["n1", "m1", "m2"] {
        lab.start(node);
    }
    client.send_until(600);
    check(&lab, "m1", 600);
    check(&lab, "m2", 600);

    // m2 is decommissioned with the steps of docs/daemons/logs.md.
    let without_subscriber = TWO_MANAGERS.replace("[\"m1\", \"m2\"]", "[\"m1\"]");
    lab.configure(&without_subscriber);
    client.send_until(700);
    let drained = lab.run("m1", &["subscriber", "drain", "m2", "--timeout", "50s"]);
    assert!(drained.status.success(), "{}", text(&drained));
    check(&lab, "m2", 700);
    lab.configure(without_subscriber.split("[managers.m2]").next().unwrap());
    eventually("m2 is removed", || {
        let removed = lab.run("m1", &["subscriber", "remove", "m2"]);
        removed.status.success().then_some(())
    });
    client.send_until(800);
    check(&lab, "m1", 800);
    let logs = text(&lab.run("m1", &["logs", "--all", "--json"]));
    assert!(logs.contains("\"name\":\"m1\"") && !logs.contains("\"name\":\"m2\""), "{logs}");
    assert_eq!(lab.lines("m2/mainlog").len(), 700, "m2 must not read any more");
}

/// The senders are a sink of another node, which waits for its connection to be closed, and rsyslog.
#[test]
#[ignore = "system tier"]
fn syslog_over_tls_accepts_nodes_and_rsyslog() {
    let mut lab = Lab::new(&["n1", "n2"], "");
    lab.issue_identities();
    let ip = lab.address("n1").to_owned();
    let port = free_port(&ip);
    let address = format!("{ip}:{port}");
    // Each node has its own layer, which overrides the common one.
    let receiver = format!(
        "[log.tls]\ninput = \"syslog:tls://{address}\"\n[managers.n1]\nlogfile = \"{}/%{{l}}\"\n",
        lab.path("out").display()
    );
    let sender = format!("[log.a]\n[sinks.n1]\nurl = \"syslog+tls://{address}\"\n");
    for (node, logd) in [("n1", receiver), ("n2", sender)] {
        fs::create_dir_all(lab.path(&format!("conf/{node}"))).unwrap();
        fs::write(lab.path(&format!("conf/{node}/logd.toml")), logd).unwrap();
    }
    lab.start("n1");
    lab.start("n2");
    let mut client = Client::new(lab.socket("n2", "a"), "one");
    client.send_until(500);
    let received = |prefix: &str| {
        let lines = lab.lines("tls").into_iter();
        let texts = lines.filter_map(|line| line.split_once(" - - - ").map(|(_, text)| text.trim_start().to_owned()));
        texts.filter(|text| text.starts_with(prefix)).collect::<Vec<String>>()
    };
    eventually("every line", || (received("one ").len() >= 500).then_some(()));
    eventually("every line is confirmed", || {
        text(&lab.run("n2", &["metrics"])).contains("logd_sink_records_total{sink=\"n1\",log=\"a\"} 500").then_some(())
    });
    check_at_least_once(&received("one "), &BTreeMap::from([("one".into(), 500)]));
    let first = lab.lines("tls").remove(0);
    assert!(first.starts_with("<14>1 ") && first.contains(" n2 a - - - "), "{first:?}");

    let lines: String = (1..=200).map(|number| format!("two {number}\n")).collect();
    fs::write(lab.path("source"), lines).unwrap();
    let settings = format!(
        r#"
        global(workDirectory="{dir}" defaultNetstreamDriver="ossl" defaultNetstreamDriverCAFile="{identity}/ca.pem"
               defaultNetstreamDriverCertFile="{identity}/cert.pem" defaultNetstreamDriverKeyFile="{identity}/key.pem")
        module(load="imfile" mode="polling" pollingInterval="1")
        input(type="imfile" file="{dir}/source" tag="app")
        action(type="omfwd" protocol="tcp" target="{ip}" port="{port}" template="RSYSLOG_SyslogProtocol23Format"
               tcp_framing="octet-counted" streamDriverMode="1" streamDriverAuthMode="x509/certvalid")
        "#,
        dir = lab.dir.path().display(),
        identity = lab.identity("n2").display(),
    );
    fs::write(lab.path("rsyslog.conf"), settings).unwrap();
    let mut command = Command::new("/usr/sbin/rsyslogd");
    command.args(["-n", "-i", "NONE", "-f"]).arg(lab.path("rsyslog.conf"));
    let _rsyslog = Program::start(&mut command);
    eventually("every line of rsyslog", || (received("two ").len() >= 200).then_some(()));
    check_exactly_once(&received("two "), &BTreeMap::from([("two".into(), 200)]));
}
