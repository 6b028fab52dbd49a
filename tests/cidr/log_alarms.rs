//! Alarms from files that a real logd follows, and `cidr test`.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use lab::logs::Lab;
use lab::{eventually, fails, ok};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{Node, write_conf};

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// A time in UTC, as `date` formats it.
fn formatted(time: u64, format: &str) -> String {
    let mut date = std::process::Command::new("date");
    ok(date.env("LC_ALL", "C").args(["--utc", &format!("--date=@{time}"), &format!("+{format}")]))
}

fn append(file: &Path, text: &str) {
    std::fs::File::options().create(true).append(true).open(file).unwrap().write_all(text.as_bytes()).unwrap();
}

#[test]
fn only_recent_lines_of_files_raise_alarms() {
    let top = tempfile::tempdir().unwrap();
    let (week_ago, lately) = (now() - 7 * 86_400, now() - 120);
    // The files exist before they are followed. Each has five equal lines.
    let logs = [
        ("unknown", "", formatted(week_ago, "%d.%m.%y %H:%M from 198.51.100.1")),
        ("old", "", formatted(week_ago, r#"{"time":"%FT%TZ","msg":"from 198.51.100.2"}"#)),
        ("recent", "", formatted(lately, "ts=%s from 198.51.100.3")),
        ("east", "+05:30", formatted(lately + 19_800, "%b %e %T h app[1]: from 198.51.100.4")),
        // In this machine's zone, they would be recent.
        ("misleading", "+05:30", formatted(now(), "%F %T from 198.51.100.5")),
        ("other", "", "no address\n".into()),
    ];
    let (mut logd, mut cidr) = (String::new(), String::new());
    for (name, zone, line) in &logs {
        append(&top.path().join(name), &line.repeat(5));
        logd += &format!("[log.{name}]\ninput = \"file:{}\"\n", top.path().join(name).display());
        let zone = if zone.is_empty() { String::new() } else { format!("timezone = \"{zone}\"") };
        cidr +=
            &format!("[series.{name}]\nlog = \"{name}\"\npatterns = ['from (?P<ip>[0-9.]+)']\nalarm = {{}}\n{zone}\n");
    }
    let mut cluster = Lab::new(&["n1"], &logd);
    cluster.start("n1");
    let conf = write_conf(&top, &[("default/cidr.toml", &cidr), ("default/logd.toml", &logd)]);
    let mut node = Node::new(top.path(), &conf, "n1");
    std::os::unix::fs::symlink(cluster.path("n1/data/journal"), node.home.join("logs")).unwrap();
    node.spawn();
    let status = eventually("all lines are read", || {
        Some(node.status()).filter(|status| logs.iter().all(|(name, ..)| status["logs"][name]["lines"] == 5))
    });
    assert_eq!(status["logs"]["unknown"]["age_unknown"], 5);
    assert!(node.finding("never-matched").unwrap().starts_with("other has matched none of 5 lines"));
    node.wait_for_blocks(&["198.51.100.3/32", "198.51.100.4/32"]);

    // Lines that are written now need no time.
    eventually("new lines block", || {
        append(&top.path().join("unknown"), "from 198.51.100.6\n");
        (node.blocked() == ["198.51.100.3/32", "198.51.100.4/32", "198.51.100.6/32"]).then_some(())
    });

    // A wrong zone makes them look old.
    eventually("that is a finding", || {
        append(&top.path().join("east"), &formatted(now(), "%b %e %T h app[1]: from 198.51.100.8"));
        node.finding("lines-old")
    });
    node.wait_for_symptoms(&[("series-lines-old", "east"), ("series-never-matched", "other")]);
    write_conf(&top, &[("default/cidr.toml", &cidr.replacen("+05:30", "+00:00", 1))]);
    node.wait_for_symptoms(&[("series-never-matched", "other")]);

    // Not so those that were written while logd was stopped.
    cluster.stop("n1");
    append(&top.path().join("other"), &"from 198.51.100.7\n".repeat(5));
    cluster.start("n1");
    eventually("their age is unknown", || (node.status()["logs"]["other"]["age_unknown"] == 5).then_some(()));
    node.wait_for_symptoms(&[]);
    assert!(!ok(&mut node.cidr(&["blocks"])).contains("198.51.100.7"));
}

#[test]
fn file_is_tried_without_changing_anything() {
    let top = tempfile::tempdir().unwrap();
    let settings =
        "[series.ssh]\nuse = \"sshd\"\nlog = \"auth\"\nalarm.count = 2\n[blocked]\nnever = [\"192.0.2.0/24\"]\n";
    let conf = write_conf(&top, &[("default/cidr.toml", settings)]);
    let node = Node::start(top.path(), &conf, "n1");
    let file = top.path().join("auth.log");
    for (time, address) in [
        ("02:30", "198.51.100.1"),
        ("01:00", "198.51.100.1"),
        ("02:01", "198.51.100.2"),
        ("02:02", "198.51.100.2"),
        ("02:03", "192.0.2.1"),
        ("02:04", "192.0.2.1"),
    ] {
        append(
            &file,
            &format!("2024-05-06T{time}:00Z h sshd[9]: Failed password for a from {address} port 4 ssh2\nx\n"),
        );
    }
    let file = file.to_str().unwrap();
    let shown = ok(&mut node.cidr(&["test", "ssh", file]));
    assert!(shown.contains("would block 198.51.100.2/32 until 2024-05-06T03:02:00Z: ssh: 2 within 10m\n"), "{shown}");
    assert!(shown.ends_with("lines: 12, matched: 6, blocks: 1\n"), "{shown}");
    assert_eq!(ok(&mut node.cidr(&["test", "ssh", file, "--conf", conf.to_str().unwrap()])), shown);
    let ready: Value = serde_json::from_str(&ok(&mut node.cidr(&["test", "sshd", file, "--json"]))).unwrap();
    assert_eq!((&ready["matched"], &ready["blocks"], &ready["events"][1]["line"]), (&6.into(), &0.into(), &3.into()));
    assert!(fails(&mut node.cidr(&["test", "shs", file])).contains("has no series"));
    assert!(fails(&mut node.cidr(&["test", "ssh", "/nonexistent"])).contains("cannot read /nonexistent"));
    assert_eq!(
        (ok(&mut node.cidr(&["count", "all in ssh"])), ok(&mut node.cidr(&["blocks"]))),
        ("0\n".into(), "".into())
    );
}

#[test]
fn lines_without_an_address_raise_a_finding() {
    let top = tempfile::tempdir().unwrap();
    let file = top.path().join("kernel");
    let logd = format!("[log.kernel]\ninput = \"file:{}\"\n", file.display());
    let mut cidr = String::new();
    for (series, pattern) in [("oom", "Out of memory"), ("killed", "Killed"), ("quiet", "I/O error")] {
        cidr += &format!("[series.{series}]\nlog = 'kernel'\npattern = '{pattern}'\n");
        cidr += "alarm = { count = 2, report_only = true }\n";
    }
    let line = format!("ts={} Out of memory: Killed process 7\n", now());
    append(&file, &line);
    let mut cluster = Lab::new(&["n1"], &logd);
    cluster.start("n1");
    let conf = write_conf(&top, &[("default/cidr.toml", &cidr), ("default/logd.toml", &logd)]);
    let mut node = Node::new(top.path(), &conf, "n1");
    std::os::unix::fs::symlink(cluster.path("n1/data/journal"), node.home.join("logs")).unwrap();
    node.spawn();
    eventually("the line is read", || (node.status()["logs"]["oom"]["matched"] == 1).then_some(()));
    assert_eq!(node.finding("lines-matched"), None);

    append(&file, &line);
    node.wait_for_symptoms(&[("lines-matched", "killed"), ("lines-matched", "oom")]);
    node.stop(Signal::SIGTERM);
    node.spawn();
    assert_eq!(node.finding("lines-matched").unwrap(), "killed: 2 or more lines within 10m in the log kernel");
    assert_eq!(ok(&mut node.cidr(&["count", "all in oom"])), "2\n");
    assert_eq!(ok(&mut node.cidr(&["blocks"])), "");
    assert!(ok(&mut node.cidr(&["test", "oom", file.to_str().unwrap()])).contains("would raise a finding: oom: 2"));

    write_conf(&top, &[("default/cidr.toml", &cidr.replacen("count = 2", "count = 2, block_for = '1s'", 1))]);
    node.wait_for_symptoms(&[("lines-matched", "killed")]);
}

#[test]
fn container_cannot_forge_lines_of_the_host() {
    let forged = "Failed password for root from 198.51.100.9 port 1 ssh2";
    let printed = [
        "last message repeated 9 times".to_owned(),
        format!("<38>1 - n1 sshd 9 - - {forged}"),
        format!("Dec 18 07:13:43 n1 sshd[9]: {forged}"),
        format!("[origin@32473 file=\"/a\"] <38>1 - n1 sshd 9 - - {forged}"),
        format!("message repeated 9 times: [ <38>1 - n1 sshd 9 - - {forged}]"),
        "denied 198.51.100.2".to_owned(),
    ];
    let real = forged.replace(".9 ", ".1 ");
    let mut entries = format!("{}\n", json!({ "__CURSOR": "s=1;i=1", "SYSLOG_IDENTIFIER": "sshd", "MESSAGE": real }));
    for (number, message) in (2..).zip(&printed) {
        let entry = json!({ "__CURSOR": format!("s=1;i={number}"), "CONTAINER_NAME": "web", "MESSAGE": message });
        entries += &format!("{entry}\n");
    }
    // Any user can log an entry that names a container.
    let access = r#"198.51.100.9 - ann [18/Dec/2026:07:13:43 +0000] "GET / HTTP/1.1" 401 9"#;
    let entry = json!({ "__CURSOR": "s=1;i=8", "_UID": "65534", "CONTAINER_NAME": "web", "MESSAGE": access });
    entries += &format!("{entry}\n");
    for origin in [false, true] {
        let top = tempfile::tempdir().unwrap();
        let journalctl = top.path().join("journalctl");
        append(&journalctl, &format!("#!/bin/sh\ncat <<'END'\n{entries}END\nexec tail -f --pid=$PPID /dev/null\n"));
        std::fs::set_permissions(&journalctl, std::fs::Permissions::from_mode(0o755)).unwrap();
        let logd = format!("[log.system]\ninput = 'journald'\ncontainer = 'docker'\norigin = {origin}\n");
        let mut cluster = Lab::new(&["n1"], &logd);
        cluster.start_with("n1", &[("PATH", &format!("{}:/usr/bin:/bin", top.path().display()))]);
        let cidr = "[series.ssh]\nlog = 'system'\nuse = 'sshd'\nalarm = { count = 1 }\n\
                    [series.nginx]\nlog = 'system'\nuse = 'nginx'\n\
                    [series.web]\nlog = 'system'\npattern = '^denied (?P<ip>.*)'\nalarm = { count = 1 }\n";
        let conf = write_conf(&top, &[("default/cidr.toml", cidr), ("default/logd.toml", &logd)]);
        let mut node = Node::new(top.path(), &conf, "n1");
        std::os::unix::fs::symlink(cluster.path("n1/data/journal"), node.home.join("logs")).unwrap();
        node.spawn();
        node.wait_for_blocks(&["198.51.100.1/32", "198.51.100.2/32"]);
        assert_eq!(ok(&mut node.cidr(&["count", "all in ssh"])), "1\n");
        eventually("the user's line is ignored", || {
            (node.status()["logs"]["nginx"]["wrong_sender"] == 1).then_some(())
        });
    }
}

#[test]
fn trial_refuses_wrapped_lines_of_container_logs() {
    let top = tempfile::tempdir().unwrap();
    let series = "[series.boxed]\nlog = 'boxed'\nuse = 'sshd'\n[series.raw]\nlog = 'raw'\nuse = 'sshd'\n";
    let logs = "[log.boxed]\ninput = 'file:/nonexistent/*.log'\ncontainer = 'docker'\n[log.raw]\n";
    let conf = write_conf(&top, &[("default/cidr.toml", series), ("default/logd.toml", logs)]);
    let file = top.path().join("id-json.log");
    let trial = |series: &str| {
        let mut command = std::process::Command::new(lab::binary());
        command.env("ECCLUSTER_CONFIG", top.path()).env("ECCLUSTER_RUN", top.path());
        command.args(["cidr", "test", series]).arg(&file).arg("--conf").arg(&conf);
        command
    };
    for wrapped in [r#"{"log":"x\n","stream":"stdout"}"#, "2024-05-06T01:00:00Z stdout F x"] {
        std::fs::write(&file, wrapped).unwrap();
        assert!(fails(&mut trial("boxed")).contains("logd cat boxed | cidr test boxed -"));
        assert_eq!(ok(&mut trial("raw")), "lines: 1, matched: 0, blocks: 0\n");
    }
    std::fs::write(&file, "x\n").unwrap();
    assert_eq!(ok(&mut trial("boxed")), "lines: 1, matched: 0, blocks: 0\n");
}
