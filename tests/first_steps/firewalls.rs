//! The package's profiles for firewalld and ufw, with those programs and the commands of the manual.

use lab::machines::Machines;

/// The TCP ports of the profiles, and one that has to stay closed.
const PORTS: [u16; 5] = [2027, 4802, 4803, 9000, 9001];

/// Boots a machine with the package and this firewall, on which a program listens on each port.
fn listening_machine(firewall: &str) -> Machines {
    let machines = Machines::boot(&["n1"], &["ca-certificates", "netbase", "netcat-openbsd", "nftables", firewall]);
    machines.copy("n1", &super::packages::package(), "/root/eccluster.deb");
    machines.run("n1", "dpkg --install eccluster.deb");
    for port in PORTS {
        machines.run("n1", &format!("systemd-run --quiet nc -l -k -d {port}"));
        machines.wait("n1", &format!("nc -z 127.0.0.1 {port}"));
    }
    machines
}

/// Runs the commands of the manual that begin so, for the network of the test.
fn follow_manual(machines: &Machines, beginning: &str) {
    let helpers = super::page("tests/first_steps/helpers.sh");
    let commands = format!("sample install.md '{beginning}' | sed s/192.0.2/10.78.0/ | bash -e");
    machines.run("n1", &format!("{helpers}{commands}"));
}

fn open_ports(machines: &Machines) -> Vec<u16> {
    let connect = |port: &u16| format!("timeout 3 bash -c ': > /dev/tcp/10.78.0.1/{port}' && echo open");
    PORTS.into_iter().filter(|port| machines.outside(&connect(port)) == "open\n").collect()
}

#[test]
#[ignore = "release tier"]
fn firewalld_profiles_open_only_our_ports() {
    let machines = listening_machine("firewalld");
    machines.wait("n1", "firewall-cmd --state");
    assert_eq!(open_ports(&machines), [0; 0]);
    follow_manual(&machines, "firewall-cmd");
    assert_eq!(open_ports(&machines), [2027, 4802, 4803, 9000]);
    machines.run("n1", "nft list ruleset | grep 'udp dport 4803.* accept'");
}

#[test]
#[ignore = "release tier"]
fn ufw_profiles_open_only_our_ports() {
    let machines = listening_machine("ufw");
    machines.run("n1", "ufw --force enable");
    assert_eq!(open_ports(&machines), [0; 0]);
    follow_manual(&machines, "ufw");
    assert_eq!(open_ports(&machines), [2027, 4802, 4803, 9000]);
    machines.run("n1", "iptables-save | grep 'udp .*--dport 4803 .*ACCEPT'");
}
