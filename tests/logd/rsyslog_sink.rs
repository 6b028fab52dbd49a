//! A real rsyslogd as a sink, over TLS.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lab::logs::{Client, Lab, check_at_least_once, free_port, text};
use lab::{Program, eventually};

#[test]
#[ignore = "release tier"]
fn rsyslog_with_openssl_receives_every_line() {
    receives_every_line("ossl");
}

/// It ends connections without ending TLS.
#[test]
#[ignore = "release tier"]
fn rsyslog_with_gnutls_receives_every_line() {
    receives_every_line("gtls");
}

/// The daemon and rsyslog are killed while lines arrive.
fn receives_every_line(driver: &str) {
    lab::library(&format!("rsyslog/lmnsd_{driver}.so"));
    let mut lab = Lab::new(&["n1", "m1"], "");
    lab.issue_identities();
    let ip = lab.address("m1").to_owned();
    let port = free_port(&ip);
    let address = format!("{ip}:{port}");
    lab.configure(&format!("[log.a]\nsubscribers = []\n[sinks.siem]\nurl = \"syslog+tls://{address}\"\n"));
    let out = lab.path("received");
    // With a queue in memory, rsyslog would lose accepted lines when it is killed. A direct queue writes each
    // line to the file before the next one is read.
    let settings = format!(
        r#"
        global(workDirectory="{dir}" defaultNetstreamDriver="{driver}" defaultNetstreamDriverCAFile="{identity}/ca.pem"
               defaultNetstreamDriverCertFile="{identity}/cert.pem" defaultNetstreamDriverKeyFile="{identity}/key.pem")
        main_queue(queue.type="Direct")
        module(load="imtcp" streamDriver.name="{driver}" streamDriver.mode="1" streamDriver.authMode="x509/certvalid")
        input(type="imtcp" address="{ip}" port="{port}")
        template(name="text" type="string" string="%hostname% %app-name%|%msg%\n")
        action(type="omfile" file="{out}" template="text" asyncWriting="off" flushOnTXEnd="on")
        "#,
        dir = lab.dir.path().display(),
        identity = lab.identity("m1").display(),
        out = out.display(),
    );
    fs::write(lab.path("rsyslog.conf"), settings).unwrap();
    let start = |lab: &Lab| {
        let mut command = Command::new("/usr/sbin/rsyslogd");
        command.args(["-n", "-i", "NONE", "-f"]).arg(lab.path("rsyslog.conf"));
        Program::start(&mut command)
    };
    let rsyslog = start(&lab);
    lab.start("n1");
    let stop = Arc::new(AtomicBool::new(false));
    let sender = Client::new(lab.socket("n1", "a"), "one").send_in_background(20, &stop);
    let received = || {
        let text = fs::read_to_string(&out).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.strip_prefix("n1 a|").map(|line| line.trim().to_owned()));
        lines.collect::<Vec<String>>()
    };
    let wait_for_more =
        |before: usize| eventually("more lines", || Some(received().len()).filter(|count| *count > before + 200));
    let before = wait_for_more(0);
    // First the sink is killed, then the node.
    rsyslog.kill();
    let is_waiting = || text(&lab.run("n1", &["metrics"])).contains("logd_sink_waiting{sink=\"siem\",log=\"a\"} 1");
    eventually("the node reports that the sink waits", || is_waiting().then_some(()));
    let _rsyslog = start(&lab);
    wait_for_more(before);
    lab.kill("n1");
    lab.start("n1");
    stop.store(true, Ordering::Relaxed);
    let last = sender.join().unwrap();
    eventually("every line is confirmed", || (lab.lag("n1", "siem") == 0).then_some(()));
    // The kill of rsyslog may have torn a line, which was sent again.
    let complete: Vec<String> = received().into_iter().filter(|line| line.starts_with("one ")).collect();
    check_at_least_once(&complete, &BTreeMap::from([("one".into(), last)]));
    lab.stop("n1");
}
