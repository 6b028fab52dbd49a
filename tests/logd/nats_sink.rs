//! A real nats-server with JetStream as a sink: kills, limits of the message size, TLS, and every kind of
//! credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ec_daemon::identity::Ca;
use lab::logs::{Client, Lab, check_at_least_once, free_port, text};
use lab::{Program, eventually};
use serde_json::{Value, json};

use crate::logd::nats_client::{Nats, Nkey};

const PASSWORD: &str = "authorization { user: logd, password: secret }";

/// A node with the log `a` and the sink `bus`, which is a nats-server.
struct Bus {
    lab: Lab,
    /// The address of the nats-server.
    address: String,
}

impl Bus {
    /// `credentials` is the sink's file on the node.
    fn new(url_scheme: &str, credentials: &str) -> Self {
        let mut lab = Lab::new(&["n1"], "");
        let address = format!("{}:{}", lab.address("n1"), free_port(lab.address("n1")));
        fs::create_dir_all(lab.path("sinks")).unwrap();
        fs::write(lab.path("sinks/bus"), credentials).unwrap();
        lab.configure(&format!("[log.a]\nsubscribers = []\n[sinks.bus]\nurl = \"{url_scheme}://{address}\"\n"));
        Self { lab, address }
    }

    /// Starts the server with JetStream and additional settings.
    fn serve(&self, settings: &str) -> Program {
        self.serve_without_streams(&format!("jetstream {{ store_dir: {:?} }}\n{settings}", self.lab.path("jetstream")))
    }

    fn serve_without_streams(&self, settings: &str) -> Program {
        let settings = format!("listen: \"{}\"\n{settings}\n", self.address);
        fs::write(self.lab.path("nats.conf"), settings).unwrap();
        let mut command = Command::new("nats-server");
        command.arg("-c").arg(self.lab.path("nats.conf")).arg("-l").arg(self.lab.path("nats.log"));
        Program::start(&mut command)
    }

    fn connect(&self) -> Nats {
        eventually("the server responds", || Nats::connect(&self.address))
    }

    fn create_stream(&self, fields: &Value) {
        self.connect().create_stream(fields);
    }

    /// Sends lines with `logd send`.
    fn send(&self, lines: &str) {
        let mut sender = self.lab.spawn_send("n1", "a");
        sender.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
        assert!(sender.wait().unwrap().success());
    }

    fn metrics(&self) -> String {
        text(&self.lab.run("n1", &["metrics"]))
    }

    fn wait_drained(&self) {
        eventually("every record is confirmed", || (self.lab.lag("n1", "bus") == 0).then_some(()));
    }

    /// Waits until the metrics show that records of the log `a` wait for the sink.
    fn wait_waiting(&self) {
        eventually("the sink waits", || {
            self.metrics().contains("logd_sink_waiting{sink=\"bus\",log=\"a\"} 1").then_some(())
        });
    }
}

/// The daemon and the server are killed, and a second log is added to the sink.
#[test]
#[ignore = "system tier"]
fn jetstream_receives_every_line_despite_kills() {
    let mut bus = Bus::new("nats", "logd:secret\n");
    let configure = |bus: &mut Bus, logs: &str| {
        let address = &bus.address;
        let sink = format!("[sinks.bus]\nurl = \"nats://{address}\"\nlogs = [{logs}]\n");
        bus.lab.configure(&format!("[log.a]\nsubscribers = []\n[log.b]\nsubscribers = []\n{sink}"));
    };
    configure(&mut bus, "\"a\"");
    let server = bus.serve(PASSWORD);
    bus.create_stream(&json!({}));

    bus.lab.start("n1");
    let stop = Arc::new(AtomicBool::new(false));
    let sender = Client::new(bus.lab.socket("n1", "a"), "one").send_in_background(20, &stop);
    let wait_for_more = |bus: &Bus, before: u64| {
        let mut nats = bus.connect();
        eventually("more messages", || nats.count().filter(|count| *count > before + 200))
    };
    let before = wait_for_more(&bus, 0);
    bus.lab.kill("n1");
    bus.lab.start("n1");
    let before = wait_for_more(&bus, before);
    server.kill();
    bus.wait_waiting();
    let _server = bus.serve(PASSWORD);
    wait_for_more(&bus, before);
    // The second log already has lines when the sink begins to read it.
    Client::new(bus.lab.socket("n1", "b"), "two").send_until(30);
    configure(&mut bus, "\"a\", \"b\"");
    stop.store(true, Ordering::Relaxed);
    let last = sender.join().unwrap();
    bus.wait_drained();
    let mut nats = bus.connect();
    eventually("the second log", || (nats.messages("logs.b.n1")?.len() >= 30).then_some(()));
    check_at_least_once(&nats.messages("logs.a.n1").unwrap(), &BTreeMap::from([("one".into(), last)]));
    check_at_least_once(&nats.messages("logs.b.n1").unwrap(), &BTreeMap::from([("two".into(), 30)]));
    let logs = text(&bus.lab.run("n1", &["logs"]));
    assert!(logs.contains("sink bus"), "{logs}");
    let refused = bus.lab.run("n1", &["subscriber", "remove", "bus"]);
    assert!(text(&refused).contains("the sink bus"), "{}", text(&refused));
    bus.lab.stop("n1");
}

/// Oversized lines are stored in a file on the node, and later lines continue. With `too_large = "wait"` the
/// sink waits until its limit is raised.
#[test]
#[ignore = "release tier"]
fn oversized_lines_are_stored_or_wait() {
    let mut bus = Bus::new("nats", "logd:secret\n");
    // The server has a limit, and the stream a smaller one.
    let server = bus.serve(&format!("{PASSWORD}\nmax_payload: 2000"));
    bus.create_stream(&json!({ "max_msg_size": 1000 }));
    bus.lab.start("n1");
    let long = |letter: &str, length: usize| letter.repeat(length);
    bus.send(&format!("s 1\n{}\ns 2\n{}\ns 3\n", long("x", 1500), long("y", 3000)));
    bus.wait_drained();
    let short_lines = |bus: &Bus| {
        let all = bus.connect().messages("logs.a.n1").unwrap();
        all.into_iter().filter(|line| line.starts_with("s ")).collect::<Vec<String>>()
    };
    check_at_least_once(&short_lines(&bus), &BTreeMap::from([("s".into(), 3)]));
    let stored = fs::read_to_string(bus.lab.path("n1/data/aside/bus/a")).unwrap();
    let lines: Vec<&str> = stored.lines().map(|line| line.rsplit_once(' ').unwrap().1).collect();
    assert_eq!(lines, [long("x", 1500), long("y", 3000)]);
    assert!(bus.metrics().contains("logd_sink_aside_records_total{sink=\"bus\",log=\"a\"} 2"), "{}", bus.metrics());
    let logs = text(&bus.lab.run("n1", &["logs"]));
    assert!(logs.contains("sink bus (2 aside)"), "{logs}");

    let conf = fs::read_to_string(bus.lab.path("conf/default/logd.toml")).unwrap() + "too_large = \"wait\"\n";
    bus.lab.configure(&conf);
    eventually("the change is applied", || {
        (bus.lab.log("n1").matches("configuration applied").count() == 2).then_some(())
    });
    bus.send(&format!("s 4\n{}\ns 5\n", long("z", 3000)));
    eventually("the sink waits", || text(&bus.lab.run("n1", &["logs"])).contains("sink bus (waits").then_some(()));
    eventually("the lines before it are confirmed", || (bus.lab.lag("n1", "bus") == 2).then_some(()));
    assert!(bus.lab.log("n1").contains("max_payload is 2000"), "{}", bus.lab.log("n1"));
    check_at_least_once(&short_lines(&bus), &BTreeMap::from([("s".into(), 4)]));
    // Both limits are raised.
    server.kill();
    let _server = bus.serve(PASSWORD);
    let update = json!({ "name": "LOGS", "subjects": ["logs.>"], "max_msg_size": -1 });
    let updated = bus.connect().request("$JS.API.STREAM.UPDATE.LOGS", &update).unwrap();
    assert!(updated["error"].is_null(), "{updated}");
    bus.wait_drained();
    check_at_least_once(&short_lines(&bus), &BTreeMap::from([("s".into(), 5)]));
    let all = bus.connect().messages("logs.a.n1").unwrap();
    assert!(all.contains(&long("z", 3000)) && !all.contains(&long("y", 3000)));
    bus.lab.stop("n1");
}

/// The server requires the node's certificate and a password. The node requires a server with TLS.
#[test]
#[ignore = "release tier"]
fn jetstream_over_tls_authenticates_both_sides() {
    let mut bus = Bus::new("nats+tls", "logd:secret\n");
    let ca = Ca::create("lab").unwrap();
    bus.lab.issue_identities_by(&ca, &["n1".into()]);
    // The test's client has no TLS: it creates and reads the stream while the server runs without it.
    let plain = bus.serve("");
    bus.create_stream(&json!({}));
    plain.kill();
    let identity = bus.lab.identity("n1").display().to_string();
    let tls = |password: &str| {
        format!(
            "tls {{ cert_file: \"{identity}/cert.pem\", key_file: \"{identity}/key.pem\", ca_file: \"{identity}/ca.pem\", verify: true }}\n\
             authorization {{ user: logd, password: {password} }}"
        )
    };
    let other_password = bus.serve(&tls("another"));
    bus.lab.start("n1");
    Client::new(bus.lab.socket("n1", "a"), "one").send_until(300);
    eventually("a wrong password is logged", || bus.lab.log("n1").contains("Authorization Violation").then_some(()));
    other_password.kill();
    let secured = bus.serve(&tls("secret"));
    bus.wait_drained();
    // The server keeps its certificate of a CA that ends.
    bus.lab.issue_identities_by(&ca.successor().unwrap(), &["n1".into()]);
    bus.wait_waiting();
    secured.kill();
    // A server without TLS receives nothing.
    let _plain = bus.serve("");
    let messages = bus.connect().messages("logs.a.n1").unwrap();
    check_at_least_once(&messages, &BTreeMap::from([("one".into(), 300)]));
    Client::resume(bus.lab.socket("n1", "a"), "one", 300).send_until(310);
    bus.wait_waiting();
    assert_eq!(bus.connect().messages("logs.a.n1").unwrap().len(), messages.len());
    bus.lab.stop("n1");
}

#[test]
#[ignore = "release tier"]
fn jetstream_accepts_nkeys_and_signed_tokens() {
    let user = Nkey::new('U', 1);
    let mut bus = Bus::new("nats", &user.seed());
    let by_key =
        format!("authorization {{ users: [ {{ nkey: {} }}, {{ user: logd, password: secret }} ] }}", user.name());
    let server = bus.serve(&by_key);
    bus.create_stream(&json!({}));
    bus.lab.start("n1");
    Client::new(bus.lab.socket("n1", "a"), "one").send_until(100);
    bus.wait_drained();
    check_at_least_once(&bus.connect().messages("logs.a.n1").unwrap(), &BTreeMap::from([("one".into(), 100)]));
    server.kill();

    // Decentralized authentication: the operator signs accounts, and an account signs its users.
    let (operator, system) = (Nkey::new('O', 2), Nkey::new('A', 5));
    let (account, unknown_account) = (Nkey::new('A', 3), Nkey::new('A', 4));
    let limits = json!({
        "subs": -1, "data": -1, "payload": -1, "imports": -1, "exports": -1, "wildcards": true, "conn": -1, "leaf": -1
    });
    let mut limits_with_streams = limits.clone();
    for limit in ["mem_storage", "disk_storage", "streams", "consumer"] {
        limits_with_streams[limit] = (-1).into();
    }
    let account_token =
        |key: &Nkey, limits: &Value| operator.token(key, json!({ "type": "account", "limits": limits }));
    let operator_token = operator.token(&operator, json!({ "type": "operator" }));
    let system_token = account_token(&system, &limits);
    let by_token = |limits: &Value| {
        let account_token = account_token(&account, limits);
        let preload = format!("{}: {account_token}\n{}: {system_token}", account.name(), system.name());
        let system = system.name();
        format!(
            "operator: {operator_token}\nsystem_account: {system}\nresolver: MEMORY\nresolver_preload {{\n{preload}\n}}"
        )
    };
    let user_token =
        |signer: &Nkey| signer.token(&user, json!({ "type": "user", "subs": -1, "data": -1, "payload": -1 }));
    let credentials = |signer: &Nkey| {
        let (token, seed) = (user_token(signer), user.seed());
        format!(
            "-----BEGIN NATS USER JWT-----\n{token}\n------END NATS USER JWT------\n\n-----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
        )
    };
    fs::write(bus.lab.path("sinks/bus"), credentials(&unknown_account)).unwrap();
    let without_streams = bus.serve_without_streams(&by_token(&limits));
    Client::resume(bus.lab.socket("n1", "a"), "one", 100).send_until(110);
    eventually("an unknown account is rejected", || {
        bus.lab.log("n1").contains("Authorization Violation").then_some(())
    });
    assert!(!bus.lab.log("n1").contains("no stream takes"), "{}", bus.lab.log("n1"));
    fs::write(bus.lab.path("sinks/bus"), credentials(&account)).unwrap();
    // Only an authenticated user can find out that the account has no stream.
    eventually("the account's user is accepted", || bus.lab.log("n1").contains("no stream takes").then_some(()));
    without_streams.kill();
    // With a stream, the sink receives the lines that waited.
    let server = bus.serve(&by_token(&limits_with_streams));
    let login = |nonce: &str| json!({ "jwt": user_token(&account), "sig": user.sign(nonce) });
    let mut nats = eventually("the server responds", || Nats::log_in(&bus.address, login));
    nats.create_stream(&json!({}));
    bus.wait_drained();
    let received: BTreeSet<String> = nats.messages("logs.a.n1").unwrap().into_iter().collect();
    assert_eq!(received, (101..=110).map(|number| format!("one {number}")).collect());

    // The account accepts shorter messages than the server.
    server.kill();
    limits_with_streams["payload"] = 500.into();
    let _server = bus.serve(&by_token(&limits_with_streams));
    bus.send(&format!("short\n{}\nlast\n", "x".repeat(1000)));
    bus.wait_drained();
    let mut nats = eventually("the server responds", || Nats::log_in(&bus.address, login));
    let received = nats.messages("logs.a.n1").unwrap();
    assert!(received.contains(&"short".into()) && received.contains(&"last".into()), "{received:?}");
    let stored = fs::read_to_string(bus.lab.path("n1/data/aside/bus/a")).unwrap();
    assert!(stored.lines().count() == 1 && stored.contains("xxx"), "{stored}");
    bus.lab.stop("n1");
}
