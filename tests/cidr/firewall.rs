//! The blocks in nftables, in networks of their own.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use lab::Need::{Root, Tool};
use lab::network::{in_own_network, ip, within};
use lab::{eventually, needs, ok};
use nix::sys::signal::Signal;

use super::{Node, write, write_conf};

fn nft(commands: &str) -> String {
    ok(Command::new("nft").arg(commands))
}

#[track_caller]
pub(super) fn wait_for_rules(what: &str, is_there: impl Fn(&str) -> bool) {
    eventually(what, || is_there(&nft("list ruleset")).then_some(()));
}

/// A client with one address, in a network that is connected to this thread's.
pub(super) struct Client(pub(super) String);

impl Client {
    const SERVER: &str = "198.18.0.1";

    pub(super) fn new(number: u8, address: &str) -> Self {
        let name = format!("cidr-{}-{number}", std::process::id());
        ip(&format!("netns add {name}"));
        ip(&format!("link add c{number} type veth peer name eth0 netns {name}"));
        ip(&format!("address add {} peer {address} dev c{number}", Self::SERVER));
        ip(&format!("link set c{number} up"));
        ip(&format!("-n {name} address add {address} peer {} dev eth0", Self::SERVER));
        ip(&format!("-n {name} link set eth0 up"));
        Self(name)
    }

    fn connect(&self, port: u16) -> Option<TcpStream> {
        let server = format!("{}:{port}", Self::SERVER).parse().unwrap();
        within(&self.0, || TcpStream::connect_timeout(&server, Duration::from_millis(300)).ok())
    }

    #[track_caller]
    fn wait_until_it_reaches(&self, port: u16) -> TcpStream {
        eventually(&format!("{} reaches the port {port}", self.0), || self.connect(port))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        ip(&format!("netns delete {}", self.0));
    }
}

#[test]
#[ignore = "system tier"]
fn own_table_drops_only_new_connections_of_offenders() {
    needs(&[Root, Tool("nft")]);
    in_own_network(|| {
        let top = tempfile::tempdir().unwrap();
        let settings = "[blocked]\nfirewall = true\nnever = [\"203.0.113.2\"]\n";
        let list = "203.0.113.0/24\n10.0.0.0/8\n";
        let conf = write_conf(&top, &[("default/cidr.toml", settings), ("default/cidr/firewall/drop", list)]);
        let [offender, local, listed, spared, private] =
            [(1, "198.51.100.7"), (2, "169.254.0.7"), (3, "203.0.113.1"), (4, "203.0.113.2"), (5, "10.1.1.1")]
                .map(|(number, address)| Client::new(number, address));
        let listeners = [25, 80, 2027].map(|port| TcpListener::bind(("0.0.0.0", port)).unwrap());
        let mut before = offender.wait_until_it_reaches(25);
        let mut node = Node::start(top.path(), &conf, "n1");
        assert!(lab::fails(&mut node.cidr(&["block", "169.254.0.7"])).contains("is protected"));
        for address in ["2001:db8::/64", "198.51.100.7"] {
            ok(&mut node.cidr(&["block", address, "--for", "300d"]));
        }
        let is_complete =
            |rules: &str| ["198.51.100.7", "2001:db8::/64", "203.0.113.3-"].iter().all(|one| rules.contains(one));
        wait_for_rules("the sets are filled", is_complete);
        assert!(offender.connect(25).is_none() && listed.connect(25).is_none());
        for (client, port) in [(&offender, 2027), (&local, 25), (&spared, 25), (&private, 25)] {
            client.wait_until_it_reaches(port);
        }

        // What began before goes on, and so does what this machine begins.
        before.write_all(b"x").unwrap();
        listeners[0].accept().unwrap().0.read_exact(&mut [0]).unwrap();
        let (theirs, _server) =
            within(&offender.0, || (UdpSocket::bind("0.0.0.0:53").unwrap(), TcpListener::bind("0.0.0.0:25").unwrap()));
        TcpStream::connect("198.51.100.7:25").unwrap();
        let ours = UdpSocket::bind("0.0.0.0:5353").unwrap();
        within(&offender.0, || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"new", (Client::SERVER, 5353)).unwrap());
        ours.send_to(b"?", "198.51.100.7:53").unwrap();
        theirs.send_to(b"!", theirs.recv_from(&mut [0]).unwrap().1).unwrap();
        assert_eq!(ours.recv(&mut [0; 9]).unwrap(), 1, "only the answer arrives");

        for removal in ["flush ruleset", "flush table inet eccluster_cidr"] {
            nft(removal);
            wait_for_rules(removal, |rules| is_complete(rules) && rules.contains("@blocked_v4"));
        }
        write(&conf, "default/cidr.toml", &format!("{settings}ports = [25]\n"));
        offender.wait_until_it_reaches(80);
        assert!(offender.connect(25).is_none());
        node.stop(Signal::SIGTERM);
        assert_eq!(nft("list ruleset"), "");

        // A daemon that was killed leaves its table to the next one.
        node.spawn();
        wait_for_rules("the blocks are restored", is_complete);
        node.stop(Signal::SIGKILL);
        write(&conf, "default/cidr.toml", "[series.a]\n");
        node.spawn();
        wait_for_rules("the table is removed", str::is_empty);
    });
}

#[test]
#[ignore = "release tier"]
fn open_and_forwarded_connections_are_dropped_on_request() {
    needs(&[Root, Tool("nft")]);
    in_own_network(|| {
        let top = tempfile::tempdir().unwrap();
        let settings =
            "[blocked]\nfirewall = true\ndrop_open = true\ndrop_forwarded = true\nports = [25, 2027, 8080, 9000]\n";
        let conf = write_conf(&top, &[("default/cidr.toml", settings)]);
        let offender = Client::new(1, "198.51.100.7");
        let container = Client::new(2, "172.17.0.2");
        ip(&format!("-n {} route add default via {}", container.0, Client::SERVER));
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        let publish = "type nat hook prerouting priority -100; tcp dport { 8080, 9000 } dnat to 172.17.0.2:80;";
        nft(&format!("table ip containers {{ chain publish {{ {publish} }}; }}"));
        let _service = within(&container.0, || TcpListener::bind("0.0.0.0:80").unwrap());
        let ports = [25, 2027];
        let listeners = ports.map(|port| TcpListener::bind(("0.0.0.0", port)).unwrap());
        let node = Node::start(top.path(), &conf, "n1");
        wait_for_rules("the table exists", |rules| rules.contains("@blocked_v4"));
        offender.wait_until_it_reaches(8080);
        offender.wait_until_it_reaches(9000);
        let mut clients = ports.map(|port| offender.wait_until_it_reaches(port));
        let [mut closed, mut exempt] = listeners.each_ref().map(|listener| listener.accept().unwrap().0);

        ok(&mut node.cidr(&["block", "198.51.100.7"]));
        wait_for_rules("the address is blocked", |rules| rules.contains("198.51.100.7 timeout"));
        clients.iter_mut().for_each(|client| client.write_all(b"x").unwrap());
        exempt.read_exact(&mut [0]).unwrap();
        assert!(offender.connect(8080).is_none());
        assert!(offender.connect(9000).is_none(), "the cluster's ports are not exempt for a container");
        closed.set_nonblocking(true).unwrap();
        assert_eq!(closed.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);

        write(&conf, "default/cidr.toml", "[blocked]\nfirewall = true\n");
        offender.wait_until_it_reaches(8080);
        assert_eq!(node.finding("firewall"), None);
    });
}

#[test]
#[ignore = "release tier"]
fn users_sets_are_filled_however_declared() {
    needs(&[Root, Tool("nft")]);
    in_own_network(|| {
        let top = tempfile::tempdir().unwrap();
        let conf = write_conf(&top, &[("default/cidr.toml", "[blocked]\nnftables = \"filter\"\n")]);
        let mut node = Node::start(top.path(), &conf, "n1");
        ok(&mut node.cidr(&["block", "198.51.100.7"]));
        wait_for_rules("the set is made", |rules| rules.contains("198.51.100.7 timeout"));
        eventually("nothing uses it", || node.finding("firewall").filter(|message| message.contains("has no rule")));
        node.wait_for_symptoms(&[("blocks-not-in-firewall", "")]);
        let declare =
            |set: &str| nft(&format!("flush ruleset; table inet filter {{ set cidr_blocked_v4 {{ {set} }}; }}"));
        declare("type inet_service;");
        eventually("the set is refused", || {
            node.finding("firewall").filter(|message| message.contains("declare it as"))
        });
        for flags in ["flags timeout;", "flags interval, timeout; counter;", "flags interval; auto-merge;", ""] {
            declare(&format!("type ipv4_addr; {flags}"));
            wait_for_rules(flags, |rules| rules.contains("198.51.100.7"));
        }
        ok(&mut node.cidr(&["block", "203.0.113.0/24"]));
        eventually("the network is missed", || {
            node.finding("firewall").filter(|message| message.contains("1 networks"))
        });

        // Without timeouts, the daemon ends the blocks.
        declare("type ipv4_addr; flags interval;");
        ok(&mut node.cidr(&["block", "198.51.100.0/24", "--for", "4s"]));
        wait_for_rules("the network is blocked", |rules| rules.contains("198.51.100.8-"));
        wait_for_rules("only the address stays", |rules| !rules.contains("198.51.100.8-") && rules.contains("100.7"));
        assert_eq!(node.status()["nftables_problem"], serde_json::Value::Null);
        node.stop(Signal::SIGTERM);
        assert!(!nft("list ruleset").contains("elements"));
    });
}
