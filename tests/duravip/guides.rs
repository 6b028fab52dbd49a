//! The files that the manual and its guides show, with the lab's names and addresses: real BIRD with BFD, the stand-in
//! for a provider, and the reset of connections.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::{TcpListener, TcpStream};

use lab::addresses::Lab;
use lab::network::{ip, within};
use lab::{DEADLINE, Need, Program, eventually, needs, ok};

use crate::duravip::ports::Service;
use crate::duravip::{PATIENT, SETTINGS, is_pinged, shell, wait_for_state, wait_for_text};
use crate::first_steps::manual;

const CLOUD: &str = "docs/daemons/addresses.md#in-a-cloud";
const ROUTED: &str = "docs/daemons/addresses.md#in-a-routed-network";

/// The block of a page that begins with this text.
fn block(lab: &Lab, page: &str, begin: &str) -> String {
    let page = manual::page(page);
    let lines = page[page.find(&format!("    {begin}")).unwrap()..].lines().map_while(|line| line.strip_prefix("    "));
    let text: String = lines.map(|line| format!("{line}\n")).collect();
    let text = text.replace("192.0.2.1", "10.77.0.1").replace("192.0.2.", "10.77.1.").replace("lb", "n");
    text.replace("/etc/eccluster/", &lab.file("n1", "").display().to_string())
}

/// Starts members with the document of a guide and its script, behind the outside host as their gateway.
fn start_with_script(lab: &mut Lab, page: &str, script: &str) {
    fs::write(lab.file("n1", script), block(lab, page, &format!("# /etc/eccluster/{script}"))).unwrap();
    lab.configure(&format!("{PATIENT}{}", block(lab, page, "# default/duravip.toml")));
    for name in lab.names() {
        ip(&format!("-n {} route add default via 10.77.0.1", lab.machine(&name).namespace));
        lab.wrap(&name, "env no_proxy=*");
        lab.start(&name);
    }
}

/// Moves an address as soon as the node is a candidate.
fn move_to(lab: &Lab, address: &str, name: &str) {
    eventually("the move", || lab.json(name, &format!("move {address} to {name}")));
}

/// An address that no member can try is `safe`, too.
fn wait_until_reached(lab: &Lab, owner: &str) {
    eventually("a member gets through", || {
        fs::read_to_string(lab.file(owner, "data/ports")).ok()?.contains(r#""reached":[80]"#).then_some(())
    });
}

fn wait_for_route(lab: &Lab, via: &str) {
    eventually(&format!("answers via {via}"), || {
        let route = ok(&mut shell(&lab.outside(), "ip route show 203.0.113.10"));
        (route.starts_with(&format!("203.0.113.10 via {via} ")) && is_pinged(lab, "203.0.113.10")).then_some(())
    });
}

#[test]
#[ignore = "release tier"]
fn the_provider_follows_the_owner() {
    needs(&[Need::Tool("python3"), Need::Tool("curl")]);
    let mut lab = Lab::new(3, PATIENT);
    fs::write(lab.file("n1", "provider.py"), include_str!("provider.py")).unwrap();
    let _provider = Program::start(shell(&lab.outside(), "exec python3 provider.py").current_dir(lab.file("n1", "")));
    eventually("the provider", || within(&lab.outside(), || TcpStream::connect("10.77.0.1:8080").ok()));
    // A cached redirect would keep pointing at the previous owner.
    let forward = "sysctl net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0";
    ok(&mut shell(&lab.outside(), forward));
    let _services = ["n1", "n2", "n3"].map(|name| Service::start(&lab, name));
    start_with_script(&mut lab, CLOUD, "assign-address");
    wait_for_route(&lab, "10.77.0.11");
    fs::write(lab.file("n1", "refuse-n2"), "").unwrap();
    eventually("the failure of the move", || {
        let output = lab.duravip("n2", "move www to n2");
        String::from_utf8_lossy(&output.stderr).contains("203.0.113.10 has not moved to n2").then_some(())
    });
    block(&lab, CLOUD, "  lb2: candidate").lines().for_each(|line| wait_for_text(&lab, "n3", "explain www", line));
    wait_for_state(&lab, "n1", "safe");
    fs::remove_file(lab.file("n1", "refuse-n2")).unwrap();
    move_to(&lab, "www", "n2");
    wait_for_route(&lab, "10.77.0.12");
    wait_until_reached(&lab, "n2");
    lab.kill("n2");
    wait_for_route(&lab, "10.77.0.11");
}

#[test]
#[ignore = "release tier"]
fn waiting_clients_are_reset_before_a_move() {
    let mut lab = Lab::new(3, PATIENT);
    let hook = block(&lab, "docs/daemons/addresses.md#hooks", "# default/duravip.toml: resets");
    lab.configure(&format!(
        "{PATIENT}[vip.'10.77.1.1']\npreference = 'n1'\n[vip.'fd77::1:1']\nfollow = '10.77.1.1'\n{hook}"
    ));
    lab.start_all();
    let connections = ["10.77.1.1:80", "[fd77::1:1]:80"].map(|endpoint| {
        let server = eventually("the address", || lab.on("n1", || TcpListener::bind(endpoint).ok()));
        (within(&lab.outside(), || TcpStream::connect(endpoint).unwrap()), server.accept().unwrap())
    });
    lab.run_command("n1", "drain n1");
    for (mut client, _served) in connections {
        client.set_read_timeout(Some(DEADLINE)).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

/// Puts each node into a subnet of its own, behind the outside host as their router.
fn divide_into_subnets(lab: &Lab) {
    let mut members = String::new();
    for (number, machine) in (1..).zip(&lab.machines) {
        let commands = format!(
            "ip addr flush eth0; ip addr add 10.0.{number}.2/24 dev eth0; ip route add default via 10.0.{number}.1"
        );
        ok(&mut shell(&machine.namespace, &commands));
        ip(&format!("-n {} addr add 10.0.{number}.1/24 dev eth0", lab.outside()));
        members += &format!("[node.{}]\naddress = '10.0.{number}.2'\n", machine.name);
    }
    lab.isolate(&["n1", "n2", "n3"], true);
    ok(&mut shell(&lab.outside(), "cd /proc/sys/net/ipv4; echo 1 > ip_forward; echo 0 | tee conf/*/send_redirects"));
    fs::write(lab.conf().join("global/cluster.toml"), members).unwrap();
}

#[test]
#[ignore = "release tier"]
fn bird_moves_hundreds_of_addresses_between_subnets() {
    needs(&[Need::Tool("bird")]);
    let mut lab = Lab::new(3, SETTINGS);
    // More addresses than `auto` puts on other interfaces, and so a wider network than the guide's.
    let widened = |lab: &Lab, begin: &str| block(lab, ROUTED, begin).replace("203.0.113.0/24", "203.0.112.0/22");
    let mut document = widened(&lab, "# default/duravip.toml").replace("birdc", "birdc -s $ECCLUSTER_RUN/bird.ctl");
    document.extend(
        (0..299).map(|number| format!("[vip.'203.0.{}.{}']\nfollow = 'www'\n", 113 + number / 200, 20 + number % 200)),
    );
    lab.configure(&format!("{SETTINGS}{document}"));
    divide_into_subnets(&lab);
    let _services = ["n1", "n2", "n3"].map(|name| Service::start(&lab, name));
    let bird = |namespace: &str, dir: std::path::PathBuf, conf: String| {
        fs::write(dir.join("bird.conf"), conf.replace("100 ms", "500 ms")).unwrap();
        Program::start(shell(namespace, "exec bird -f -c bird.conf -s bird.ctl").current_dir(dir))
    };
    let _router = bird(&lab.outside(), lab.file("n1", ""), include_str!("router.conf").to_owned());
    let [_first, _second, third] = [1, 2, 3].map(|number| {
        let conf = widened(&lab, "# /etc/bird/bird.conf on lb1").replace("10.0.1.", &format!("10.0.{number}."));
        let name = format!("n{number}");
        bird(&lab.machine(&name).namespace, lab.file(&name, "run"), conf)
    });
    lab.names().iter().for_each(|name| lab.start(name));
    let wait_for_all = |via: &str| {
        wait_for_route(&lab, via);
        let routes = || ok(&mut shell(&lab.outside(), &format!("ip route show via {via}")));
        eventually("all routes", || (routes().lines().count() == 300).then_some(()));
    };
    move_to(&lab, "www", "n3");
    wait_for_all("10.0.3.2");
    lab.run_command("n1", "drain n2");
    third.kill();
    wait_for_all("10.0.1.2");
    // The router keeps its link, and would prefer the route of n1. Only BFD tells it in time.
    lab.run_command("n1", "undrain n2");
    wait_for_text(&lab, "n2", "explain www", "n2: candidate\n");
    lab.set_link("n1", false);
    wait_for_all("10.0.2.2");
    wait_until_reached(&lab, "n2");
}
