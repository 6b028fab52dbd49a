//! Restarts of a node's network by the programs that people use for it. A container with a systemd of its own
//! runs them in the network namespace of n1.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use lab::Need::Tool;
use lab::addresses::Lab;
use lab::{eventually, needs};

use crate::duravip::client::Client;
use crate::duravip::{SETTINGS, owned_by};

const V4: &str = "10.77.1.1";
const V6: &str = "fd77::1:1";

const NETWORKD: &str = "[Match]\nName=eth0\n[Network]\nAddress=10.77.0.11/16\nAddress=fd77::11/64\nIPv6AcceptRA=no\n";
const INTERFACES: &str =
    "iface eth0 inet static\n address 10.77.0.11/16\niface eth0 inet6 static\n address fd77::11/64\n dad-attempts 0\n";

/// A booted machine with this machine's files below an overlay.
struct Booted {
    nspawn: Child,
    /// Its systemd.
    leader: String,
    /// The file with what it prints.
    console: String,
}

impl Booted {
    fn start(lab: &Lab, name: &str) -> Booted {
        needs(&[Tool("systemd-nspawn"), Tool("ifup")]);
        let path = |file: &str| lab.file(name, file).display().to_string();
        fs::create_dir(path("root")).unwrap();
        fs::write(path("networkd"), NETWORKD).unwrap();
        fs::write(path("interfaces"), INTERFACES).unwrap();
        // nspawn refuses `/` itself. The mount vanishes with the process.
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", "mount --bind / \"$1\"; shift; exec systemd-nspawn \"$@\"", "sh"]);
        command.arg(path("root")).arg(format!("--directory={}", path("root")));
        command.arg(format!("--network-namespace-path=/run/netns/{}", lab.machine(name).namespace));
        command.args(["--quiet", "--volatile=overlay", "--register=no", "--keep-unit", "--resolv-conf=off"]);
        command.args([
            "--console=pipe",
            "--link-journal=no",
            "--capability=CAP_NET_ADMIN",
            "--tmpfs=/etc/systemd/system",
        ]);
        command.arg(format!("--bind-ro={}:/etc/systemd/network/10-eth0.network", path("networkd")));
        command.arg(format!("--bind-ro={}:/etc/network/interfaces", path("interfaces")));
        command.args(["--boot", "--", "--unit=basic.target"]);
        let log = File::create(path("console")).unwrap();
        let nspawn = command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let leader = eventually("a systemd in the container", || lab::systemd_below(nspawn.id())).to_string();
        let booted = Booted { nspawn, leader, console: path("console") };
        eventually("a booted container", || booted.run("systemctl is-active --quiet basic.target").then_some(()));
        booted
    }

    fn run(&self, script: &str) -> bool {
        self.command(script).stdout(Stdio::null()).status().unwrap().success()
    }

    fn output(&self, script: &str) -> String {
        String::from_utf8_lossy(&self.command(script).output().unwrap().stdout).into_owned()
    }

    fn command(&self, script: &str) -> Command {
        let mut enter = Command::new("nsenter");
        enter.arg(format!("--target={}", self.leader)).args([
            "--all",
            "env",
            "-i",
            "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
        ]);
        enter.args(["sh", "-ec", script]);
        enter
    }
}

impl Drop for Booted {
    fn drop(&mut self) {
        // The whole container ends with its first process, and nspawn after it.
        let _ = Command::new("kill").args(["-KILL", &self.leader]).status();
        let _ = self.nspawn.wait();
        if std::thread::panicking() {
            eprintln!("--- console\n{}", fs::read_to_string(&self.console).unwrap_or_default());
        }
    }
}

#[test]
#[ignore = "system tier"]
fn restarted_networks_keep_own_and_virtual_addresses() {
    let mut lab = Lab::new(3, "");
    lab.topology_lines = "prefix_length = 16\n";
    lab.configure(&format!("{SETTINGS}[vip.\"{V4}\"]\npreference = \"n1\"\n[vip.\"{V6}\"]\nfollow = \"{V4}\"\n"));
    let booted = Booted::start(&lab, "n1");
    // As networkd configures it. It sets an address that has no broadcast address thousands of times a second, and may
    // not start again after so many events.
    let own_address = "10.77.0.11/16 dev eth0";
    assert!(booted.run(&format!("ip address del {own_address}; ip address add {own_address} broadcast +")));
    lab.start_all();
    let own = Client::start(&lab, &["10.77.0.11", "fd77::11"]);
    let clients = Client::start(&lab, &[V4, V6]);
    let restarts = [
        ("networkd", "systemctl start systemd-networkd"),
        (
            "networkd again",
            // It is not on the bus at once, and a restart may fail once.
            "timeout 120 sh -c 'until networkctl reconfigure eth0; do sleep 0.1; done'; \
             systemctl restart systemd-networkd || systemctl start systemd-networkd",
        ),
        (
            "ifupdown",
            "systemctl stop systemd-networkd.socket systemd-networkd; mkdir -p /run/network; ifdown --force eth0; ifup eth0",
        ),
    ];
    for (program, script) in restarts {
        assert!(booted.run(script), "{program}: {}", booted.output("journalctl --no-pager --lines=40"));
        lab.wait_settled_with(&format!("everything on n1 after {program}"), |owners| owned_by(owners, "n1").len() == 2);
        clients.wait_for_answers(&format!("the virtual addresses after {program}"));
        own.reset();
        lab.run_command("n1", &format!("move {V4} to n2"));
        lab.wait_settled_with("everything on n2", |owners| owned_by(owners, "n2").len() == 2);
        own.assert_nothing_lost(&format!("the node after {program}, without its virtual addresses"));
        lab.run_command("n1", &format!("unpin {V4}"));
        lab.wait_settled_with("everything on n1", |owners| owned_by(owners, "n1").len() == 2);
    }
}
