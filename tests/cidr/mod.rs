//! End-to-end tests of `cidr`: real daemons, sockets and command lines.

mod alarms;
mod cluster_alarms;
mod firewall;
mod late;
mod lists;
mod log_alarms;
mod member;
mod networks;
mod own_address;
mod protected;
mod real_programs;
mod replaced_server;
mod senders;
mod shell;
mod store_dir;
mod symptoms;

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use lab::{check_metrics, eccluster, eventually, ok, signal};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

/// A node with its own directory, and its daemon.
struct Node {
    name: String,
    home: PathBuf,
    conf: PathBuf,
    /// Another copy of the program under test.
    program: Option<PathBuf>,
    /// The address of the HTTP server; `None` for the default ones.
    listen: Option<String>,
    /// The options of a cluster's member, instead of a configuration directory and a cluster key.
    member_options: Vec<String>,
    /// `None` while the daemon is stopped.
    daemon: Option<Child>,
}

impl Node {
    /// A node whose daemon does not run yet.
    fn new(top: &Path, conf: &Path, name: &str) -> Node {
        let home = top.join(name);
        std::fs::create_dir_all(&home).unwrap();
        let (listen, conf) = (Some("127.0.0.1:0".into()), conf.into());
        Node { name: name.into(), home, conf, program: None, listen, member_options: Vec::new(), daemon: None }
    }

    fn start(top: &Path, conf: &Path, name: &str) -> Node {
        Self::start_with(top, conf, name, Vec::new())
    }

    fn start_with(top: &Path, conf: &Path, name: &str, member_options: Vec<String>) -> Node {
        let mut node = Self::new(top, conf, name);
        node.member_options = member_options;
        node.spawn();
        node
    }

    fn run_command(&self) -> Command {
        let mut command = eccluster(&self.home);
        if let Some(program) = &self.program {
            command = Command::new(program);
            lab::clean(&mut command, &self.home);
            command.env("ECCLUSTER_RUN", self.home.join("run"));
        }
        command.args(["cidr", "run", "--node", &self.name]);
        command.args(self.listen.iter().flat_map(|address| ["--listen", address]));
        // So little memory that a large sorted result needs many passes: such queries run long enough to be
        // cancelled.
        command.args(["--query-memory-mib", "2"]);
        command.arg("--data").arg(self.home.join("data")).arg("--port-file").arg(self.home.join("ports"));
        if !self.member_options.is_empty() {
            command.args(&self.member_options);
            return command;
        }
        command.arg("--conf").arg(&self.conf).arg("--identity").arg(self.home.join("no-identity"));
        command.arg("--logs").arg(self.home.join("logs"));
        let key = self.conf.parent().unwrap().join("key");
        if key.exists() {
            command.arg("--cluster-key").arg(key);
        }
        command
    }

    fn spawn(&mut self) {
        let _ = std::fs::remove_file(self.home.join("ports"));
        let log = std::fs::File::options().create(true).append(true).open(self.home.join("log")).unwrap();
        self.daemon = Some(self.run_command().stdin(Stdio::null()).stderr(log).spawn().unwrap());
        eventually("the daemon listens", || std::fs::read_to_string(self.home.join("ports")).ok());
        eventually("a configuration is in use", || {
            let status = self.cidr(&["status"]).output().unwrap();
            let status: Value = serde_json::from_slice(&status.stdout).ok()?;
            (status["version"] != "").then_some(())
        });
    }

    /// The lines of the port file: addresses of HTTP, and those of UDP after `udp:`.
    fn port_lines(&self) -> Vec<String> {
        std::fs::read_to_string(self.home.join("ports")).unwrap().lines().map(str::to_owned).collect()
    }

    fn http_addresses(&self) -> Vec<String> {
        self.port_lines().into_iter().filter(|line| !line.starts_with("udp:")).collect()
    }

    fn http_address(&self) -> String {
        self.http_addresses().remove(0)
    }

    fn udp_address(&self) -> String {
        self.port_lines().iter().find_map(|line| line.strip_prefix("udp:")).unwrap().to_owned()
    }

    fn port(&self) -> u16 {
        self.http_address().rsplit(':').next().unwrap().parse().unwrap()
    }

    fn cidr(&self, args: &[&str]) -> Command {
        let mut command = eccluster(&self.home);
        command.arg("cidr").args(args);
        command
    }

    fn add(&self, lines: &str) {
        let mut child = self.cidr(&["add", "-"]).stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
        assert!(child.wait().unwrap().success());
    }

    fn query(&self, query: &str) -> String {
        let output = self.cidr(&["query", query]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The sum of all IPv4 addresses in the stored windows of a series.
    fn sum(&self, series: &str) -> Option<i64> {
        let response = self.query(&format!("show count for 0.0.0.0/0 in {series} cidrsize 0"));
        response.trim().rsplit(' ').next()?.parse().ok()
    }

    fn wait_for_sum(&self, series: &str, expected: i64) {
        eventually(&format!("{} has {expected} in {series}", self.name), || {
            (self.sum(series) == Some(expected)).then_some(())
        });
    }

    fn http(&self, method: &str, path: &str, content_type: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.http_address()).unwrap();
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    fn get(&self, path: &str) -> (u16, String) {
        self.http("GET", path, "text/plain", "")
    }

    /// The blocks in the file for other programs.
    fn blocked(&self) -> Vec<String> {
        let list = std::fs::read_to_string(self.home.join("run/cidr-blocked")).unwrap_or_default();
        let blocks = list.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(' ').next());
        blocks.map(str::to_owned).collect()
    }

    #[track_caller]
    fn wait_for_blocks(&self, expected: &[&str]) {
        eventually(&format!("{} blocks {expected:?}", self.name), || (self.blocked() == expected).then_some(()));
    }

    fn status(&self) -> Value {
        serde_json::from_str(&ok(&mut self.cidr(&["status", "--json"]))).unwrap()
    }

    /// The message of a finding in the status.
    fn finding(&self, code: &str) -> Option<String> {
        let status = self.status();
        let finding = status["findings"].as_array()?.iter().find(|finding| finding["code"] == code)?;
        Some(finding["message"].as_str()?.to_owned())
    }

    #[track_caller]
    fn wait_for_symptoms(&self, expected: &[(&str, &str)]) {
        lab::wait_for_symptoms(&self.home.join("run/cidr.sock"), expected);
    }

    fn stop(&mut self, with: Signal) {
        let Some(mut daemon) = self.daemon.take() else { return };
        signal(daemon.id(), with);
        let status = daemon.wait().unwrap();
        assert!(with == Signal::SIGKILL || status.success(), "{status}\n{}", self.log());
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        if std::thread::panicking() {
            println!("log of {}:\n{}", self.name, self.log());
        }
    }
}

const SETTINGS: &str =
    "[as_logger]\nlog_interval = \"1s\"\nseries_include_default = \"all\"\nseries_exclude = [\"^test-\"]\n";

/// Writes a configuration directory, laid out like a working copy.
fn write_conf(top: &TempDir, files: &[(&str, &str)]) -> PathBuf {
    let conf = top.path().join("conf");
    for (path, text) in files {
        write(&conf, path, text);
    }
    conf
}

fn write(conf: &Path, path: &str, text: &str) {
    let path = conf.join(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

#[test]
fn events_of_all_inputs_are_stored_and_queried() {
    play_all_inputs(|_| {});
}

#[test]
#[ignore = "release tier"]
fn metrics_pass_promtool() {
    play_all_inputs(check_metrics);
}

fn play_all_inputs(inspect_metrics: fn(&str)) {
    let top = tempfile::tempdir().unwrap();
    let conf = write_conf(
        &top,
        &[("default/cidr.toml", SETTINGS), ("default/cidr/lists/bad", "10.0.0.0/8 ten\n!10.9.0.0/16\n")],
    );
    let mut node = Node::start(top.path(), &conf, "n1");

    node.add("spam 10.79.18.1 3\nspam 2001:db8::1\ntest-x 10.0.0.1\n");
    let mut unix = UnixStream::connect(node.home.join("run/cidr-events.sock")).unwrap();
    unix.write_all(b"spam 10.79.18.1 4\nnonsense\nspam ::ffff:10.79.18.2").unwrap();
    unix.shutdown(std::net::Shutdown::Write).unwrap();
    let mut response = String::new();
    unix.read_to_string(&mut response).unwrap();
    assert!(
        response.starts_with("counted 2 refused 1: a line is SERIES ADDRESS [AMOUNT] in \"nonsense\""),
        "{response}"
    );
    let mut unix = UnixStream::connect(node.home.join("run/cidr-events.sock")).unwrap();
    unix.write_all(b"ECB1\x12\0\0\0\0\x04spam\x02\0\0\0\x0a\x4f\x12\x01\x0a\x4f\x12\x03").unwrap();
    unix.shutdown(std::net::Shutdown::Write).unwrap();
    response.clear();
    unix.read_to_string(&mut response).unwrap();
    assert_eq!(response, "counted 2\n");
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    udp.send_to(b"spam 10.79.18.1 100", node.udp_address()).unwrap();
    udp.send_to(&[0xff; 900], node.udp_address()).unwrap();
    let two_days_ago =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs() - 2 * 86_400;
    let lines = format!(
        "{{\"series\":\"spam\",\"address\":\"10.79.18.1\",\"amount\":10}}\n{{\"series\":\"spam\"}}\n\
         {{\"series\":\"old\",\"address\":\"10.79.18.1\",\"time\":{two_days_ago}}}\n"
    );
    let (status, response) = node.http("POST", "/events", "application/x-ndjson", &lines);
    assert!(
        status == 200 && response.contains("\"counted\":2,\"refused\":1,\"why\":\"line 2: missing field"),
        "{response}"
    );

    node.wait_for_sum("spam", 3 + 4 + 1 + 2 + 100 + 10);
    assert_eq!(
        node.query("show count for 10.79.18.0/24 in spam order by count"),
        "10.79.18.1/32      :       118\n10.79.18.2/32      :         1\n10.79.18.3/32      :         1\n"
    );
    assert_eq!(node.query("show count for ::/0 in spam"), "2001:db8::1/128    :         1\n");
    // Late events are in their own window; excluded series are not stored.
    node.wait_for_sum("old", 1);
    assert_eq!(node.query("show count for 10.0.0.0/8 in old since 3d"), "10.79.18.1/32      :         1\n");
    assert_eq!(node.query("show count for 10.0.0.0/8 in old since 1d"), "");
    assert!(!node.query("show available").contains("test-x"));
    // The recent count, over HTTP and the command line.
    assert_eq!(ok(&mut node.cidr(&["count", "10.79.18.0/24", "in", "spam", "last", "30m"])), "120\n");
    let (status, response) = node.get("/count?series=spam&block=10.79.18.1&last=5m");
    assert!(status == 200 && response.contains("\"count\":118"), "{response}");
    ok(&mut node.cidr(&["remove", "spam", "10.79.18.1"]));
    assert_eq!(ok(&mut node.cidr(&["count", "10.79.18.0/24 in spam"])), "2\n");

    let (status, response) = node.get("/query?q=show+count+for+10.79.18.0/24+in+spam+cidrsize+24&format=json");
    let json: Value = serde_json::from_str(
        response
            .split_once("\r\n")
            .map_or(&*response, |(_, rest)| rest.rsplit_once("\r\n0").map_or(rest, |(json, _)| json)),
    )
    .unwrap();
    assert_eq!((status, &json["rows"][0]["counts"][0]), (200, &Value::from(120)));
    let (status, response) = node.get("/query?q=show+cuont");
    assert!(status == 400 && response.contains("did you mean"), "{status} {response}");
    assert_eq!(node.get("/healthz").0, 200);
    let metrics = node.get("/metrics").1;
    assert!(metrics.contains("cidr_events_total{input=\"udp\"} 1"), "{metrics}");
    inspect_metrics(&metrics);
    assert!(node.get("/series").1.contains("\"series\":\"spam\""));
    assert_eq!(node.get("/cluster/count?series=spam&block=10.0.0.0/8&last=5m").0, 403);
    let wrong = node.cidr(&["query", "show cuont for 10.0.0.0/8 in spam"]).output().unwrap();
    let error = String::from_utf8_lossy(&wrong.stderr).into_owned();
    assert!(wrong.status.code() == Some(2) && error.contains("^^^^^") && error.contains("count"), "{error}");

    // Lists are replaced when their file changes.
    let lookup = |address: &str| node.get(&format!("/lists/lookup?address={address}")).1;
    assert!(lookup("10.1.2.3").contains("\"block\":\"10.0.0.0/8\",\"text\":\"ten\""), "{}", lookup("10.1.2.3"));
    assert!(lookup("10.9.2.3").contains("\"found\":[]"));
    write(&conf, "default/cidr/lists/bad", "10.1.2.0/24 closer\n");
    eventually("the list is replaced", || lookup("10.1.2.3").contains("closer").then_some(()));
    let (_, bulk) = node.http("POST", "/lists/lookup", "text/plain", "10.1.2.3\nx\n10.9.2.3\n");
    assert!(bulk.lines().filter(|line| line.contains("address")).count() == 3, "{bulk}");

    // A second daemon reports a conflict, and a stop loses no events.
    let second = node.run_command().output().unwrap();
    assert_eq!(second.status.code(), Some(3), "{}", String::from_utf8_lossy(&second.stderr));
    node.add("spam 10.79.18.9 1000\n");
    node.stop(Signal::SIGTERM);
    node.spawn();
    node.wait_for_sum("spam", 1120);
    assert_eq!(ok(&mut node.cidr(&["count", "10.79.18.9 in spam"])), "1000\n", "the recent count survives, too");
    assert!(ok(&mut node.cidr(&["verify"])).contains(" 0 damaged"));
    assert!(ok(&mut node.cidr(&["maintain", "--json"])).contains("\"days\":"));
    let mut shell = node.cidr(&[]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    shell.stdin.take().unwrap().write_all(b"show count for 10.79.18.9 in spam\ncache details\nquit\n").unwrap();
    let output = shell.wait_with_output().unwrap();
    assert!(output.status.success() && output.stdout.starts_with(b"10.79.18.9/32      :      1000\n"), "{output:?}");
    node.stop(Signal::SIGTERM);
}

#[test]
fn servers_receive_every_window_once_after_an_outage() {
    let top = tempfile::tempdir().unwrap();
    std::fs::write(top.path().join("key"), "5a".repeat(32)).unwrap();
    let settings = format!("[servers]\nnodes = [\"n1\", \"n2\"]\n{SETTINGS}");
    let names = ["n1", "n2", "n3"];
    // The addresses are known once the daemons listen.
    let without_addresses: String = names.iter().map(|name| format!("[node.{name}]\n")).collect();
    let conf = write_conf(&top, &[("default/cidr.toml", &settings), ("global/cluster.toml", &without_addresses)]);
    let mut nodes: Vec<Node> = names.iter().map(|name| Node::start(top.path(), &conf, name)).collect();
    let publish_addresses = |nodes: &[Node]| {
        let node = |node: &Node| {
            format!("[node.{}]\naddress = \"127.0.0.1\"\nports = {{ cidr = {} }}\n", node.name, node.port())
        };
        write(&conf, "global/cluster.toml", &nodes.iter().map(node).collect::<String>());
    };
    publish_addresses(&nodes);
    nodes[2].add("spam 10.0.0.1 1\n");
    nodes[0].wait_for_sum("spam", 1);
    nodes[1].wait_for_sum("spam", 1);
    // A node that is not a server names the servers.
    let refused = nodes[2].cidr(&["query", "show available"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("ask n1, n2"), "{refused:?}");

    nodes[1].stop(Signal::SIGKILL);
    for node in [0, 2] {
        nodes[node].add("spam 10.0.0.1 10\nspam 10.0.0.2 100\n");
    }
    nodes[0].wait_for_sum("spam", 221);
    // The recent count names the node that it lacks.
    let count = nodes[0].cidr(&["count", "10.0.0.1/32", "in", "spam", "--json"]).output().unwrap();
    let response: Value = serde_json::from_slice(&count.stdout).unwrap();
    assert_eq!((count.status.code(), &response["count"], &response["nodes"]["n3"]), (Some(1), &21.into(), &11.into()));
    assert!(response["missing"]["n2"].is_string(), "{response}");
    // A node that restarts delivers its windows once.
    nodes[2].stop(Signal::SIGTERM);
    nodes[2].spawn();
    nodes[1].spawn();
    publish_addresses(&nodes);
    nodes[1].wait_for_sum("spam", 221);
    nodes[2].add("spam 10.0.0.3 1000\n");
    nodes[0].wait_for_sum("spam", 1221);
    nodes[1].wait_for_sum("spam", 1221);
    let query = "show count for 10.0.0.0/8 in spam";
    assert_eq!(nodes[0].query(query), nodes[1].query(query));
    assert_eq!(
        nodes[0].query("show count for 10.0.0.0/8 in spam node n1 order by count limit 1"),
        "10.0.0.2/32        :       100\n"
    );
    let count = ok(&mut nodes[1].cidr(&["count", "10.0.0.3 in spam"]));
    assert_eq!(count, "1000\n");
    nodes.iter_mut().for_each(|node| node.stop(Signal::SIGTERM));
}
