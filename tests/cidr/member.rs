//! A member of a cluster: it follows commits, requires logins, counts a log of logd, and uses the lists of
//! its groups.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};

use lab::{Server, eccluster, eventually, fails, ok, signal};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{Node, SETTINGS};

/// An IPv4 address of this machine that is not loopback, if it has one.
fn external_address() -> Option<String> {
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let mut ips = interfaces.filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()));
    ips.find(|ip| !ip.is_loopback()).map(|ip| ip.to_string())
}

struct Logd(Child);

impl Logd {
    fn start(server: &Server, home: &Path) -> Self {
        let log = std::fs::File::create(home.join("logd.log")).unwrap();
        let child = eccluster(home)
            .args(["logd", "run", "--node", "n1", "--listen", "127.0.0.1:0", "--server", &server.url()])
            .arg("--identity")
            .arg(server.data().join("identity"))
            .arg("--data")
            .arg(home.join("logd"))
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        Self(child)
    }
}

impl Drop for Logd {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn member_follows_commits_and_requires_logins() {
    let server = Server::start();
    let home = server.dir.path().join("n1");
    std::fs::create_dir_all(&home).unwrap();
    let socket = home.join("auth.sock");
    let logd_toml = format!("[log.auth]\ninput = \"unix:{}\"\nsubscribers = []\n", socket.display());
    let ssh_fail = "[series.ssh_fail]\nlog = \"auth\"\npattern = 'Failed password .* from (?P<ip>\\S+)'\n";
    let cidr_toml = format!("{SETTINGS}{ssh_fail}");
    let files = [
        ("default/cidr.toml", cidr_toml.as_str()),
        ("default/logd.toml", &logd_toml),
        ("relays/cidr/lists/dial", "10.0.0.0/8 of the relays\n"),
        ("edge/cidr/lists/dial", "10.0.0.0/8 of the edge\n"),
    ];
    server.commit("global", "Nodes", &[("cluster.toml", "[node.n1]\naddress = \"127.0.0.1\"\n")]).unwrap();
    server.commit("default", "Count", &files).unwrap();

    let logd = Logd::start(&server, &home);
    let mut options = vec!["--server".into(), server.url(), "--identity".into()];
    options.push(server.data().join("identity").display().to_string());
    options.extend(["--logs".into(), home.join("logd/journal").display().to_string()]);
    if let Some(address) = external_address() {
        options.extend(["--listen".into(), format!("{address}:0")]);
    }
    let mut node = Node::start_with(server.dir.path(), Path::new("/nonexistent"), "n1", options);

    // A log of logd becomes a series.
    let send = |lines: &str| {
        let mut sender = eccluster(&home).args(["logd", "send", "auth"]).stdin(Stdio::piped()).spawn().unwrap();
        sender.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
        sender.wait().unwrap().success()
    };
    let lines = "sshd: Failed password for root from 10.7.7.7\nsshd: Accepted password for me from 10.7.7.8\n\
                 sshd: Failed password for x from ::ffff:10.7.7.7\nsshd: Failed password for x from nowhere\n";
    eventually("logd accepts lines", || send(lines).then_some(()));
    node.wait_for_sum("ssh_fail", 2);
    assert_eq!(node.query("show count for 10.7.7.0/24 in ssh_fail"), "10.7.7.7/32        :         2\n");

    check_logins(&server, &node);
    if let Some(address) = node.http_addresses().get(1) {
        // On other than loopback addresses there is no response without TLS.
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"GET /series HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        assert_eq!(response, b"", "{}", String::from_utf8_lossy(&response));
    }

    // A commit adds the node to a group, whose list is then in use. Others change the list and the pattern.
    let lookup = || node.get("/lists/lookup?address=10.1.2.3").1;
    assert!(lookup().contains("\"found\":[]"), "{}", lookup());
    let grouped = "[node.n1]\naddress = \"127.0.0.1\"\ngroups = [\"relays\"]\n";
    server.commit("global", "Group", &[("cluster.toml", grouped)]).unwrap();
    eventually("the group's list is in use", || lookup().contains("of the relays").then_some(()));
    server.commit("default", "List", &[("relays/cidr/lists/dial", "10.1.0.0/16 changed\n")]).unwrap();
    eventually("the list is replaced", || lookup().contains("changed").then_some(()));
    let other = format!("{SETTINGS}{}", ssh_fail.replace("Failed", "Accepted"));
    server.commit("default", "Count others", &[("default/cidr.toml", &other)]).unwrap();
    eventually("the new pattern counts", || {
        send("sshd: Accepted password for me from 10.7.7.9\n");
        node.query("show count for 10.7.7.9 in ssh_fail").starts_with("10.7.7.9/32").then_some(())
    });
    // SIGHUP reloads the configuration without ending the daemon.
    signal(node.daemon.as_ref().unwrap().id(), Signal::SIGHUP);
    let status = ok(&mut node.cidr(&["status"]));
    assert!(serde_json::from_str::<Value>(&status).unwrap()["lists"]["dial"] == 1, "{status}");
    drop(logd);
    node.stop(Signal::SIGTERM);
}

/// With TLS all clients but nodes must log in, also on loopback.
fn check_logins(server: &Server, node: &Node) {
    let url = format!("https://127.0.0.1:{}", node.port());
    let ca = server.ca().display().to_string();
    let remote = |args: &[&str], login: Option<(&str, &Path)>| {
        let mut command = node.cidr(args);
        command.args(["--server", &url, "--ca", &ca]);
        if let Some((user, file)) = login {
            command.args(["--username", user, "--password-file"]).arg(file);
        }
        command
    };
    let password = server.password_file();
    let admin = Some(("admin", password.as_path()));
    // The variables of `eccfg`, as `eccluster up` sets them. This machine's daemon needs no login.
    let text = std::fs::read_to_string(&password).unwrap();
    let variables = [("ECCFG_USERNAME", "admin"), ("ECCFG_PASSWORD", text.trim_end())];
    let count = ["count", "10.7.7.7 in ssh_fail"];
    assert_eq!(ok(node.cidr(&count).envs([variables[0]])), "2\n");
    assert_eq!(ok(remote(&count, None).envs(variables)), "2\n");
    assert!(fails(remote(&count, None).envs([variables[0]])).contains("no password of admin"));
    let query = ["query", "show count for 10.7.7.0/24 in ssh_fail"];
    assert_eq!(ok(&mut remote(&query, admin)), "10.7.7.7/32        :         2\n");
    let error = fails(&mut remote(&query, None));
    assert!(error.contains("log in with an account of the cluster"), "{error}");
    let wrong = node.home.join("wrong");
    std::fs::write(&wrong, "wrong\n").unwrap();
    let error = fails(&mut remote(&query, Some(("admin", &wrong))));
    assert!(error.contains("does not know this login"), "{error}");
    // Lines and counts come from anywhere, so an account that reads only some files gets none.
    let limited = node.home.join("limited");
    std::fs::write(&limited, "correct horse\n").unwrap();
    let mut eccfg = eccluster(&node.home);
    eccfg
        .args(["eccfg", "--server", &server.url(), "--ca", &ca, "--username", "admin", "--password-file"])
        .arg(&password);
    eccfg.args(["user", "add", "docs", "--role", "reader", "--path", "default:docs", "--password-stdin"]);
    ok(eccfg.stdin(std::fs::File::open(&limited).unwrap()));
    let error = fails(&mut remote(&query, Some(("docs", &limited))));
    assert!(error.contains("docs may not read everything"), "{error}");
    let error = fails(&mut remote(&["remove", "ssh_fail", "10.7.7.7"], None));
    assert!(error.contains("log in"), "{error}");
    let mut add = remote(&["add", "far", "10.9.9.9", "3"], admin);
    ok(&mut add);
    node.wait_for_sum("far", 3);
    let count = ok(&mut remote(&["count", "10.9.9.9 in far", "--json"], admin));
    assert_eq!(serde_json::from_str::<Value>(&count).unwrap()["count"], 3, "{count}");
}
