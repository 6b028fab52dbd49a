//! What logd reports to the diagnosis, and that each symptom ends with its remedy.

use std::net::TcpListener;

use lab::logs::{Client, Lab};

#[test]
#[ignore = "release tier"]
fn stopped_node_and_taken_port_are_symptoms() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let manager = "[managers.m1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(
        &["n1", "m1"],
        &format!("{manager}[log.a]\ninput = \"syslog:tcp://{}\"\n", taken.local_addr().unwrap()),
    );
    lab.start("m1");
    lab.wait_for_symptoms("m1", &[("log-input-failing", "a"), ("logd-unreachable", "n1")]);
    drop(taken);
    lab.wait_for_symptoms("m1", &[("logd-unreachable", "n1")]);
    lab.start("n1");
    lab.wait_for_symptoms("m1", &[]);

    lab.configure("[log.a]\nmax_backlog = true\n");
    lab.wait_for_symptoms("m1", &[("configuration-refused", "logd")]);
    lab.configure(manager);
    lab.wait_for_symptoms("m1", &[]);
}

#[test]
fn loss_and_missing_file_are_symptoms() {
    let logs = "[log.a]\nsubscribers = [\"master\"]\nmax_backlog = \"1MiB\"\n[log.b]\ninput = \"file:{dir}/b.log\"\n";
    let mut lab = Lab::new(&["n1"], logs);
    lab.start("n1");
    Client::new(lab.socket("n1", "a"), "one").send_until(60_000);
    lab.wait_for_symptoms("n1", &[("log-loses-lines", "a"), ("logd-warning", "b")]);
    std::fs::write(lab.path("b.log"), "").unwrap();
    lab.wait_for_symptoms("n1", &[("log-loses-lines", "a")]);
}
