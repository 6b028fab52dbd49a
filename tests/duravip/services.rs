//! Services behind the addresses: nginx stays reachable, and its address leaves a node on which the health
//! check fails.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lab::addresses::Lab;
use lab::eventually;
use nix::sched::{CloneFlags, setns};

use crate::duravip::{SETTINGS, owned_by, v4_address};

struct Nginx(Child);

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a web server that returns the node's name.
fn nginx(lab: &Lab, name: &str) -> Nginx {
    let dir = lab.file(name, "nginx");
    fs::create_dir_all(&dir).unwrap();
    let dir_text = dir.display();
    let conf = format!(
        "daemon off; master_process off; pid {dir_text}/pid; error_log {dir_text}/error.log;\nevents {{}}\nhttp {{ access_log off;\n\
         client_body_temp_path {dir_text}/b; proxy_temp_path {dir_text}/p; fastcgi_temp_path {dir_text}/f; uwsgi_temp_path {dir_text}/u; \
         scgi_temp_path {dir_text}/s;\nserver {{ listen 80; return 200 '{name}'; }} }}\n"
    );
    fs::write(dir.join("nginx.conf"), conf).unwrap();
    lab::needs(&[lab::Need::Tool("nginx")]);
    let program = "/usr/sbin/nginx";
    let child = Command::new("ip")
        .args(["netns", "exec", &lab.machine(name).namespace, program, "-c"])
        .arg(dir.join("nginx.conf"))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    Nginx(child)
}

/// The node that answers a client outside the cluster, if there is one.
fn answering_node(lab: &Lab) -> Option<String> {
    let namespace = fs::File::open(format!("/var/run/netns/{}", lab.outside())).unwrap();
    let ask = move || {
        setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
        let endpoint = SocketAddr::new(v4_address(0), 80);
        let mut stream = TcpStream::connect_timeout(&endpoint, Duration::from_secs(1)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.rsplit("\r\n").next().map(str::to_owned).filter(|name| !name.is_empty())
    };
    // A separate thread, since a namespace belongs to a thread.
    std::thread::spawn(ask).join().unwrap()
}

#[test]
#[ignore = "system tier"]
fn a_service_stays_reachable_and_leaves_failing_nodes() {
    let vip = v4_address(0);
    let check = "[check.web]\nhttp = \"http://127.0.0.1/\"\ninterval = \"50ms\"\ntimeout = \"2s\"\n";
    let mut lab = Lab::new(
        3,
        &format!("{SETTINGS}[vip.\"{vip}\"]\nname = \"web\"\npreference = \"n1\"\nchecks = [\"web\"]\n{check}"),
    );
    let mut servers: std::collections::BTreeMap<String, Nginx> =
        lab.names().into_iter().map(|name| (name.clone(), nginx(&lab, &name))).collect();
    lab.start_all();
    let at = |lab: &Lab, name: &str| {
        lab.wait_settled_with(&format!("web on {name}"), |owners| owned_by(owners, name) == [vip]);
        eventually(&format!("the answer of {name}"), || (answering_node(lab)? == name).then_some(()));
    };
    at(&lab, "n1");
    lab.kill("n1");
    let successor = lab.wait_settled_with("a successor", |owners| owners[&vip] != "n1")[&vip].clone();
    at(&lab, &successor);
    lab.start("n1");
    at(&lab, "n1");
    // The service fails while the node stays up.
    drop(servers.remove("n1"));
    eventually("another owner", || (lab.owners("n2")?[&vip].as_deref() != Some("n1")).then_some(()));
    let successor =
        lab.wait_settled_with("a successor whose service is well", |owners| owners[&vip] != "n1")[&vip].clone();
    at(&lab, &successor);
    let why = eventually("the reason", || {
        lab.json("n2", "explain web")?["members"]["n1"].as_str().filter(|why| why.contains("check")).map(str::to_owned)
    });
    assert_eq!(why, "fails the check web");
    servers.insert("n1".into(), nginx(&lab, "n1"));
    at(&lab, "n1");
}
