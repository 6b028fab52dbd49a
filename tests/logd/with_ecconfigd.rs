//! The configuration comes from a real ecconfigd, and stays in use while ecconfigd is down.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use lab::logs::{Client, Lab, check_exactly_once};
use lab::{Server, eventually, ok};

use crate::logd::http::{curl, response};

#[test]
#[ignore = "system tier"]
fn logd_applies_commits_and_restarts_without_ecconfigd() {
    let mut server = Server::start();
    let mut lab = Lab::new(&["n1"], "");
    let out = lab.path("out").display().to_string();
    let manager = format!("[managers.n1]\nlogfile = \"{out}/%{{l}}\"\n");
    let cluster = format!("[node.n1]\naddress = \"{}\"\n", lab.address("n1"));
    server.commit("global", "name the node", &[("cluster.toml", &cluster)]).unwrap();
    server.commit("default", "a log", &[("default/logd.toml", &format!("[log.a]\n{manager}"))]).unwrap();
    lab.subscribe("n1", &server.url(), &server.data().join("identity"));
    lab.start("n1");
    let send = |lab: &Lab, log: &str, id: &str, lines: u64| {
        eventually("the log's socket", || lab.socket("n1", log).exists().then_some(()));
        Client::new(lab.socket("n1", log), id).send_until(lines);
        eventually(&format!("the lines of {log}"), || (lab.lines(log).len() as u64 == lines).then_some(()));
        check_exactly_once(&lab.lines(log), &BTreeMap::from([(id.into(), lines)]));
    };
    send(&lab, "a", "one", 100);
    // A commit adds a log to the running daemon.
    server.commit("default", "another", &[("default/logd.toml", &format!("[log.a]\n[log.b]\n{manager}"))]).unwrap();
    send(&lab, "b", "two", 50);
    // Users read logs over HTTP with the password of their cluster account.
    let password = std::fs::read_to_string(server.password_file()).unwrap();
    let lines = |login: &str| response(curl(&lab, "n1", &server.ca(), "/logs/b/lines").args(["-u", login]));
    let (status, page) = lines(&format!("admin:{}", password.trim()));
    assert_eq!((status.as_str(), page["lines"].as_array().map(Vec::len)), ("200", Some(50)), "{page}");
    assert_eq!(lines("admin:wrong").0, "401");
    check_stream_ends_with_its_token(&lab, &server);
    // Without ecconfigd, logd starts with the configuration that it has stored.
    server.kill();
    lab.kill("n1");
    lab.start("n1");
    Client::new(lab.socket("n1", "b"), "three").send_until(10);
    eventually("lines without ecconfigd", || (lab.lines("b").len() == 60).then_some(()));
}

fn check_stream_ends_with_its_token(lab: &Lab, server: &Server) {
    let eccfg = |args: &[&str]| ok(server.eccfg(server.dir.path()).env_remove("ECCFG_WC").args(args));
    let follow = |name: &str| {
        let token = eccfg(&["token", "create", name, "--role", "reader"]);
        let mut curl = curl(lab, "n1", &server.ca(), "/logs/a/follow");
        curl.args(["--no-buffer", "--include", "--oauth2-bearer", token.trim()]);
        let mut child = curl.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.next().unwrap().contains("200"));
        (token, child, lines)
    };
    let (_, mut staying, mut lines) = follow("stays");
    let (token, mut ending, _open) = follow("ends");
    eccfg(&["token", "revoke", token.split('_').nth(1).unwrap()]);
    let status = eventually("the stream of the revoked token ends", || ending.try_wait().unwrap());
    assert!(!status.success(), "the client has to notice that the stream was cut");
    Client::new(lab.socket("n1", "a"), "later").send_until(1);
    assert!(lines.any(|line| line.contains("later")), "the other stream goes on");
    staying.kill().unwrap();
    staying.wait().unwrap();
}
