//! A test network: one network namespace with a real `duravip run` per node, a bridge between them, a host
//! outside the cluster that probes the addresses, and the faults that real nodes have.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use ec_daemon::identity::{Ca, KeyRequest, NodeCert, NodeRole};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::network::{Cable, Network, ip, within};
use crate::process::last_lines;
use crate::{DEADLINE, binary, eventually, ok};

/// The owner of each address.
pub type Owners = BTreeMap<IpAddr, String>;

/// A node.
#[derive(Debug)]
pub struct Machine {
    pub name: String,
    pub namespace: String,
    port: String,
    dir: PathBuf,
    child: Option<Child>,
    pub mac: [u8; 6],
}

/// The network and its nodes.
#[derive(Debug)]
pub struct Lab {
    dir: TempDir,
    network: Network,
    pub machines: Vec<Machine>,
    witnesses: BTreeSet<String>,
    /// Nodes that are removed from the configuration.
    removed_members: BTreeSet<String>,
    /// Nodes with an identity; the others use the cluster key.
    with_identity: BTreeSet<String>,
    /// Subclusters of nodes that do not belong to the default one.
    other_subclusters: BTreeMap<String, String>,
    /// Words before the command of a node's daemon, such as `env NAME=value`.
    wrappers: BTreeMap<String, Vec<String>>,
    /// Whether the configuration names the nodes instead of their addresses.
    pub by_name: bool,
    /// The disks of daemons that start from now on, by name, where they are not the machine's.
    pub disks: BTreeMap<String, std::sync::Arc<crate::SlowDisk>>,
    /// Further lines of the IPv4 topology.
    pub topology_lines: &'static str,
    duravip: String,
    /// The source of the configuration, unless it is a directory.
    server: Option<Server>,
}

/// An ecconfigd on the host outside the cluster.
#[derive(Debug)]
struct Server {
    child: Option<Child>,
}

const SERVER: &str = "10.77.0.1:2027";

impl Lab {
    /// A network with the nodes `n1`, `n2`, …, which are not started, and this text in `duravip.toml` after
    /// the topologies.
    #[track_caller]
    pub fn new(machines: usize, duravip: &str) -> Lab {
        let dir = tempfile::tempdir().unwrap();
        let mut lab = Lab {
            dir,
            network: Network::new(),
            machines: Vec::new(),
            witnesses: BTreeSet::new(),
            removed_members: BTreeSet::new(),
            with_identity: BTreeSet::new(),
            other_subclusters: BTreeMap::new(),
            wrappers: BTreeMap::new(),
            by_name: false,
            disks: BTreeMap::new(),
            topology_lines: "",
            duravip: String::new(),
            server: None,
        };
        lab.connect(&lab.network.add("out"), "outside", 1);
        for number in 1..=machines {
            let (namespace, port) = (lab.network.add(&format!("m{number}")), format!("p{number}"));
            let mac = lab.connect(&namespace, &port, number + 10);
            let (name, dir) = (format!("n{number}"), lab.dir.path().join(format!("n{number}")));
            fs::create_dir_all(dir.join("run")).unwrap();
            lab.machines.push(Machine { name, namespace, port, dir, child: None, mac });
        }
        fs::write(lab.dir.path().join("key"), "5a".repeat(32)).unwrap();
        lab.configure(duravip);
        lab
    }

    /// Turns a node into a witness.
    pub fn witness(&mut self, name: &str) {
        self.witnesses.insert(name.to_owned());
        self.configure(&self.duravip.clone());
    }

    /// Removes a node from the configuration.
    pub fn remove_member(&mut self, name: &str) {
        self.removed_members.insert(name.to_owned());
        self.configure(&self.duravip.clone());
    }

    /// Has a node take the place of another one in the configuration.
    pub fn replace_member(&mut self, former: &str, new: &str) {
        self.removed_members.remove(new);
        self.remove_member(former);
    }

    /// Turns a node into a witness that belongs to another subcluster and votes in this one.
    pub fn external_witness(&mut self, name: &str) {
        self.other_subclusters.insert(name.to_owned(), "east".to_owned());
        self.witness(name);
    }

    // ── an ecconfigd
    // ──────────────────────────────────────────────────────────────────────────────────────────────────────────

    /// Starts an ecconfigd on the host outside the cluster, enrols all nodes, and commits the configuration.
    /// From then on daemons subscribe to it, and `configure` writes to a working copy.
    pub fn start_ecconfigd(&mut self) {
        let data = self.dir.path().join("ecconfigd");
        let mut init = self.outside_command(&["ecconfigd", "init", "--node", "c1", "--listen", SERVER, "--data"]);
        ok(init.arg(data));
        self.server = Some(Server { child: None });
        self.start_server();
        for name in self.names() {
            let token = ok(&mut self.eccfg(&["node", "token"]));
            let words = ["eccfg", "node", "enroll", "--node", &name, "--token", token.trim(), "--server"];
            let mut enroll = self.outside_command(&words);
            ok(enroll.arg(format!("https://{SERVER}")).arg("--identity").arg(self.file(&name, "identity")));
            self.with_identity.insert(name);
        }
        fs::remove_dir_all(self.conf()).unwrap();
        ok(self.eccfg(&["bootstrap", "--clustername", "default", "--wc"]).arg(self.conf()));
        self.configure(&self.duravip.clone());
        self.commit();
    }

    pub fn start_server(&mut self) {
        let log = File::options().create(true).append(true).open(self.dir.path().join("ecconfigd.log")).unwrap();
        let mut run = self.outside_command(&["ecconfigd", "run", "--data"]);
        run.arg(self.dir.path().join("ecconfigd")).stdout(log.try_clone().unwrap()).stderr(log);
        self.server.as_mut().expect("a server").child = Some(run.spawn().unwrap());
        eventually("ecconfigd answers", || {
            self.eccfg(&["node", "list"]).output().unwrap().status.success().then_some(())
        });
    }

    /// Kills the ecconfigd.
    pub fn kill_server(&mut self) {
        let mut child = self.server.as_mut().and_then(|server| server.child.take()).expect("the server runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Takes a backup of the ecconfigd's cluster.
    pub fn back_up(&self) {
        fs::write(self.dir.path().join("passphrase"), "correct horse\n").unwrap();
        ok(self.eccfg(&["backup", "--passphrase-file"]).arg(self.dir.path().join("passphrase")).arg(self.backup()));
    }

    fn backup(&self) -> PathBuf {
        self.dir.path().join("cluster.age")
    }

    /// Replaces the ecconfigd by one that is restored from the backup.
    pub fn restore(&mut self) {
        self.kill_server();
        let (data, lost) = (self.dir.path().join("ecconfigd"), self.dir.path().join("lost"));
        fs::rename(&data, &lost).unwrap();
        let mut restore = self.outside_command(&["ecconfigd", "restore", "--node", "c1", "--listen", SERVER, "--data"]);
        restore.arg(&data).arg("--passphrase-file").arg(self.dir.path().join("passphrase"));
        ok(restore.arg(self.backup()));
        fs::copy(lost.join("admin-password"), data.join("admin-password")).unwrap();
        self.start_server();
    }

    /// Commits the working copy.
    pub fn commit(&self) {
        let words = ["commit", "--add-all", "--delete-all", "-m", "Change", "--wc"];
        ok(self.eccfg(&words).arg(self.conf()));
    }

    /// `eccfg` on the host outside the cluster, as the administrator.
    fn eccfg(&self, arguments: &[&str]) -> Command {
        let data = self.dir.path().join("ecconfigd");
        let mut eccfg = self.outside_command(&["eccfg", "--username", "admin", "--password-file"]);
        eccfg.arg(data.join("admin-password")).args(arguments);
        eccfg.env("ECCFG_SERVER", format!("https://{SERVER}")).env("ECCFG_CA", data.join("ca.pem"));
        eccfg
    }

    fn outside_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.outside(), binary()]).args(arguments).stdin(Stdio::null());
        command.env("HOME", self.dir.path()).env("ECCLUSTER_RUN", self.dir.path().join("run"));
        command.env("ECCLUSTER_CONFIG", self.dir.path().join("etc"));
        command
    }

    /// The configuration of all nodes that have no `conf` of their own.
    pub fn conf(&self) -> PathBuf {
        self.dir.path().join("conf")
    }

    // ── machines
    // ──────────────────────────────────────────────────────────────────────────────────────────────────────────────

    /// Issues identities of a new cluster to these nodes; they use them instead of the key from their next
    /// start.
    pub fn issue_identities(&mut self, names: &[&str]) {
        let ca = Ca::create("lab").unwrap();
        for name in names {
            let request = KeyRequest::generate(name).unwrap();
            let number =
                self.machines.iter().position(|machine| machine.name == **name).expect("a machine of this name");
            let subcluster = self.other_subclusters.get(*name).map_or("default", String::as_str);
            let node =
                NodeCert::new(name, subcluster, NodeRole::Client).with_address(&format!("10.77.0.{}", number + 11));
            let chain = ca.issue(request.csr_pem(), &node, Duration::from_secs(3600)).unwrap();
            let identity = request.into_identity(&chain.pem, ca.certificate_pem()).unwrap();
            identity.store(&self.file(name, "identity")).unwrap();
            self.with_identity.insert((*name).to_owned());
        }
    }

    /// Sets the configuration layer of one node.
    pub fn layer(&self, name: &str, duravip: &str) {
        let dir = self.conf().join(name);
        fs::create_dir_all(&dir).unwrap();
        let next = self.dir.path().join("layer.next");
        fs::write(&next, duravip).unwrap();
        fs::rename(next, dir.join("duravip.toml")).unwrap();
    }

    /// The log of a node's daemon.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.file(name, "log")).unwrap_or_default()
    }

    /// Replaces the configuration of all nodes at once.
    pub fn configure(&mut self, duravip: &str) {
        duravip.clone_into(&mut self.duravip);
        let topologies = format!(
            "[topology.\"10.77.0.0/16\"]\ninterface = \"eth0\"\n{}[topology.\"fd77::/64\"]\ninterface = \"eth0\"\n",
            self.topology_lines
        );
        let mut cluster = String::new();
        for (number, machine) in self.machines.iter().enumerate() {
            if self.removed_members.contains(&machine.name) {
                continue;
            }
            let witness = self.witnesses.contains(&machine.name);
            let subcluster = self.other_subclusters.get(&machine.name).map_or("default", String::as_str);
            let address =
                if self.by_name { format!("{}.lab.test", machine.name) } else { format!("10.77.0.{}", number + 11) };
            let _ = writeln!(
                cluster,
                "[node.{}]\naddress = \"{address}\"\nwitness = {witness}\nsubcluster = \"{subcluster}\"",
                machine.name
            );
        }
        let next = self.dir.path().join("conf.next");
        for (path, text) in
            [("global/cluster.toml", cluster), ("default/duravip.toml", insert_topologies(duravip, &topologies))]
        {
            let path = next.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let conf = self.conf();
        if conf.exists() {
            fs::create_dir_all(conf.join("default")).unwrap();
            // Each file is replaced atomically; the state between the two is valid, too.
            for path in ["global/cluster.toml", "default/duravip.toml"] {
                fs::rename(next.join(path), conf.join(path)).unwrap();
            }
        } else {
            fs::rename(next, conf).unwrap();
        }
    }

    pub fn switch(&self) -> String {
        self.network.switch()
    }

    pub fn outside(&self) -> String {
        self.network.namespace("out")
    }

    /// Runs a node's daemon through another program from its next start on.
    pub fn wrap(&mut self, name: &str, words: &str) {
        self.wrappers.insert(name.to_owned(), words.split_whitespace().map(str::to_owned).collect());
    }

    /// Connects all machines with a second segment, 10.78.0.0/16 and fd78::/64 on `eth1`.
    pub fn add_segment(&self) {
        self.network.add_bridge("br1");
        let nodes = self.machines.iter().zip(11..).map(|(machine, number)| (machine.namespace.clone(), number));
        for (namespace, number) in nodes.chain([(self.outside(), 1)]) {
            self.add_interface(&namespace, number, "br1", &format!("10.78.0.{number}/16"));
            ip(&format!("-n {namespace} addr add fd78::{number}/64 dev eth1 nodad"));
        }
    }

    /// Connects `eth1` of a machine with a bridge, at the port `q` with the machine's number.
    pub fn add_interface(&self, namespace: &str, number: usize, bridge: &str, address: &str) {
        let (mac, port) = ([2, 0x78, 0, 0, 0, number as u8], format!("q{number}"));
        self.network.connect(namespace, &Cable { interface: "eth1", mac, addresses: &[address], port: &port, bridge });
    }

    fn connect(&self, namespace: &str, port: &str, number: usize) -> [u8; 6] {
        let mac = [2, 0x77, 0, 0, 0, number as u8];
        let (v4, v6) = (format!("10.77.0.{number}/16"), format!("fd77::{number}/64"));
        self.network.connect(namespace, &Cable { interface: "eth0", mac, addresses: &[&v4, &v6], port, bridge: "br0" });
        mac
    }

    pub fn names(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.name.clone()).collect()
    }

    pub fn machine(&self, name: &str) -> &Machine {
        self.machines.iter().find(|machine| machine.name == name).expect("a machine of this name")
    }

    fn machine_mut(&mut self, name: &str) -> &mut Machine {
        self.machines.iter_mut().find(|machine| machine.name == name).expect("a machine of this name")
    }

    /// Starts a node's daemon.
    pub fn start(&mut self, name: &str) {
        let log = File::options().create(true).append(true).open(self.file(name, "log")).unwrap();
        self.start_with_log(name, log.into());
    }

    /// The same, with another destination for its log.
    pub fn start_with_log(&mut self, name: &str, log: Stdio) {
        let own = |file: &str| Some(self.file(name, file)).filter(|own| own.exists());
        let (conf, key) = (own("conf").unwrap_or(self.conf()), own("key").unwrap_or(self.dir.path().join("key")));
        let with_identity = self.with_identity.contains(name);
        let source = match &self.server {
            Some(_) => ["--server".into(), PathBuf::from(format!("https://{SERVER}"))],
            None => ["--conf".into(), conf],
        };
        let votes_in: &[&str] =
            if self.other_subclusters.contains_key(name) { &["--votes-in", "default"] } else { &[] };
        let disk = self.disks.get(name).cloned();
        let wrapper = self.wrappers.get(name).cloned().unwrap_or_default();
        let machine = self.machine_mut(name);
        let identity = machine.dir.join("identity");
        let known = match with_identity {
            true => vec![PathBuf::from("--identity"), identity],
            false => {
                ["--identity", "/nonexistent", "--cluster-key"].map(PathBuf::from).into_iter().chain([key]).collect()
            }
        };
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &machine.namespace])
            .args(wrapper)
            .args([binary(), "duravip", "run", "--node", name])
            .args(source)
            .args(votes_in)
            .arg("--data")
            .arg(machine.dir.join("data"))
            .args(known)
            .env("ECCLUSTER_RUN", machine.dir.join("run"))
            .env("ECCLUSTER_CONFIG", machine.dir.join("etc"))
            .stdout(Stdio::null())
            .stderr(log);
        machine.child = Some(match disk {
            Some(disk) => disk.spawn(&mut command),
            None => command.spawn().unwrap(),
        });
    }

    /// Starts all daemons, and waits until every address is on its owner.
    pub fn start_all(&mut self) {
        for name in self.names() {
            self.start(&name);
        }
        self.wait_settled();
    }

    pub fn signal(&self, name: &str, signal: Signal) {
        let child = self.machine(name).child.as_ref().expect("the daemon runs");
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
    }

    /// Kills the daemon.
    pub fn kill(&mut self, name: &str) {
        self.signal(name, Signal::SIGKILL);
        self.wait_end(name);
    }

    /// Kills the daemon and its guard, so that nothing removes the addresses.
    pub fn kill_with_guard(&mut self, name: &str) {
        // A running daemon might replace its guard before it dies, too.
        self.signal(name, Signal::SIGSTOP);
        let daemon = Pid::from_raw(self.machine(name).child.as_ref().expect("the daemon runs").id() as i32);
        waitpid(daemon, Some(WaitPidFlag::WUNTRACED)).unwrap();
        kill(self.guard(name), Signal::SIGKILL).unwrap();
        self.kill(name);
    }

    /// Stops the daemon like a service manager.
    pub fn stop(&mut self, name: &str) {
        self.signal(name, Signal::SIGTERM);
        let status = self.wait_end(name);
        assert!(status.success(), "{name}: {status}");
    }

    fn wait_end(&mut self, name: &str) -> std::process::ExitStatus {
        self.machine_mut(name).child.take().expect("the daemon runs").wait().unwrap()
    }

    /// Removes a node's interface.
    pub fn remove_interface(&self, name: &str) {
        ip(&format!("-n {} link del eth0", self.machine(name).namespace));
    }

    /// Creates a node's interface again.
    pub fn make_interface(&self, name: &str) {
        let number = self.machines.iter().position(|machine| machine.name == name).expect("a machine of this name");
        let machine = &self.machines[number];
        self.connect(&machine.namespace, &machine.port, number + 11);
    }

    /// Runs a function in a node's namespace.
    pub fn on<T: Send>(&self, name: &str, act: impl FnOnce() -> T + Send) -> T {
        within(&self.machine(name).namespace, act)
    }

    /// Sets a node's link up or down at the switch.
    pub fn set_link(&self, name: &str, plugged: bool) {
        let state = if plugged { "up" } else { "down" };
        ip(&format!("-n {} link set {} {state}", self.switch(), self.machine(name).port));
    }

    /// Isolated nodes reach the host outside the cluster but not each other. This is the worst kind of
    /// partition, since clients reach both sides.
    pub fn isolate(&self, names: &[&str], isolated: bool) {
        for name in names {
            let state = if isolated { "on" } else { "off" };
            let port = &self.machine(name).port;
            ip(&format!("-n {} link set {port} type bridge_slave isolated {state}", self.switch()));
        }
    }

    /// Drops what `from` sends to the other nodes; it still receives their messages.
    pub fn drop_outgoing(&self, from: &str, muted: bool) {
        let others = (0..self.machines.len()).filter(|number| self.machines[*number].name != from);
        for number in others {
            let verb = if muted { "replace" } else { "del" };
            ip(&format!("-n {} route {verb} blackhole 10.77.0.{}/32", self.machine(from).namespace, number + 11));
        }
    }

    /// The process id of a node's guard.
    pub fn guard(&self, name: &str) -> Pid {
        let daemon = self.machine(name).child.as_ref().expect("the daemon runs").id();
        let children = fs::read_dir(format!("/proc/{daemon}/task")).unwrap().flatten().flat_map(|task| {
            let listed = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            listed.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
        });
        let is_guard =
            |pid: &String| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().ends_with(b"\0guard\0");
        let guards: Vec<String> = children.filter(is_guard).collect();
        Pid::from_raw(guards.first().expect("a guard").parse().unwrap())
    }

    /// A path in a node's directory.
    pub fn file(&self, name: &str, file: &str) -> PathBuf {
        self.machine(name).dir.join(file)
    }

    /// The leader, as seen by a running member.
    pub fn leader(&self) -> String {
        eventually("a leader", || {
            let asked = self.machines.iter().find(|machine| machine.child.is_some())?;
            Some(self.json(&asked.name, "members")?["leader"].as_str()?.to_owned())
        })
    }

    /// Runs a `duravip` command on a node.
    pub fn duravip(&self, name: &str, arguments: &str) -> Output {
        let machine = self.machine(name);
        Command::new(binary())
            .arg("duravip")
            .args(arguments.split(' '))
            .env("ECCLUSTER_RUN", machine.dir.join("run"))
            .output()
            .unwrap()
    }

    /// The same with `--json`; `None` if it failed.
    pub fn json(&self, name: &str, arguments: &str) -> Option<Value> {
        let output = self.duravip(name, &format!("{arguments} --json"));
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap())
    }

    /// Runs a command that must succeed; repeated while there is no leader.
    #[track_caller]
    pub fn run_command(&self, name: &str, arguments: &str) {
        eventually(arguments, || {
            let output = self.duravip(name, arguments);
            let words = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(output.status.success() || words.contains("leader"), "duravip {arguments}: {words}");
            output.status.success().then_some(())
        });
    }

    /// Starts all daemons, and waits until each node owns at least this many addresses. With `rebalance =
    /// "manual"`, the nodes that started first would otherwise keep everything.
    pub fn start_all_with(&mut self, share: usize) -> Owners {
        self.start_all();
        for name in self.names() {
            self.rebalance_to(&name, share);
        }
        self.wait_settled_with("shares for all", |owners| {
            self.names().iter().all(|name| owners.values().filter(|owner| *owner == name).count() >= share)
        })
    }

    /// Number of leases that expired on a node without renewal since its daemon started.
    pub fn lapses(&self, name: &str) -> u64 {
        self.metric(name, "duravip_lapses_total")
    }

    /// A counter of a node's daemon.
    pub fn metric(&self, name: &str, metric: &str) -> u64 {
        let output = self.duravip(name, "metrics");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = text.lines().find(|line| line.starts_with(metric)).expect("a metric of this name");
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }

    /// Creates addresses that look like those of an earlier process, so many that their removal takes a
    /// while.
    pub fn add_leftovers(&self, name: &str) {
        let file = self.file(name, "litter");
        let route = |n: usize| {
            format!("route add local 10.77.{}.{}/32 dev eth0 table local proto 236\n", 100 + n / 250, n % 250)
        };
        fs::write(&file, (0..5000).map(route).collect::<String>()).unwrap();
        ip(&format!("-n {} -batch {}", self.machine(name).namespace, file.display()));
    }

    /// Moves addresses back to a returned node as soon as it is mature.
    #[track_caller]
    pub fn rebalance_to(&self, name: &str, share: usize) -> Owners {
        eventually("addresses given back", || {
            self.run_command(name, "rebalance");
            let shown = self.json(name, "members")?;
            let member = shown["members"].as_array()?.iter().find(|member| member["name"] == name)?;
            (member["addresses"].as_u64()? >= share as u64).then_some(())
        });
        self.wait_settled_with("addresses given back", |owners| {
            owners.values().filter(|owner| *owner == name).count() >= share
        })
    }

    /// The owners as shown by a node.
    pub fn owners(&self, name: &str) -> Option<BTreeMap<IpAddr, Option<String>>> {
        owners_in(&self.json(name, "show")?)
    }

    /// Waits until every running daemon shows the same owners, nothing is in transit, each address is
    /// installed exactly on its owner, and `wanted` holds. Intermediate states are ignored.
    #[track_caller]
    pub fn wait_settled_with(&self, what: &str, wanted: impl Fn(&Owners) -> bool) -> Owners {
        self.wait_settled_and(what, wanted, |_| Ok(()))
    }

    /// The same, and until `check` succeeds for these owners. It is repeated with the current owners each
    /// time, so that it does not wait for an outdated state.
    #[track_caller]
    pub fn wait_settled_and(
        &self,
        what: &str,
        wanted: impl Fn(&Owners) -> bool,
        check: impl Fn(&Owners) -> Result<(), String>,
    ) -> Owners {
        let begun = Instant::now();
        loop {
            let looked_at = Instant::now();
            let missing = match self.converged(&wanted) {
                Ok(owners) => match check(&owners) {
                    Ok(()) => return owners,
                    Err(missing) => format!("{missing}\nowners {owners:?}"),
                },
                Err(missing) => missing,
            };
            if begun.elapsed() > DEADLINE {
                let (missing, held) = (shortened(&missing), shortened(&format!("{:?}", self.held())));
                panic!("not settled within {DEADLINE:?}: {what}\n{missing}\nheld {held}");
            }
            // Listing thousands of addresses takes time: give the nodes as much.
            std::thread::sleep(looked_at.elapsed().max(Duration::from_millis(50)));
        }
    }

    /// The owners, if the nodes agree on them, they satisfy `wanted`, and the addresses are installed
    /// accordingly.
    fn converged(&self, wanted: impl Fn(&Owners) -> bool) -> Result<Owners, String> {
        let owners = self.agreed()?;
        if !wanted(&owners) {
            return Err(format!("not these owners: {owners:?}"));
        }
        let held = self.held();
        let wrong = |(address, owner): &(&IpAddr, &String)| {
            held.get(*address).is_none_or(|holders| holders.len() != 1 || !holders.contains(*owner))
        };
        match owners.iter().find(wrong) {
            Some((address, owner)) => Err(format!("{address} is not on {owner} alone: {owners:?}")),
            None => Ok(owners),
        }
    }

    #[track_caller]
    pub fn wait_settled(&self) -> Owners {
        self.wait_settled_with("every address on its owner", |_| true)
    }

    /// The owners, if every running daemon has the same table, it is committed, and the leader has nothing
    /// left to move. Only the version is compared between daemons; the addresses are read once.
    fn agreed(&self) -> Result<Owners, String> {
        let running = self.machines.iter().filter(|machine| machine.child.is_some());
        let mut agreed: Option<(Value, String)> = None;
        for Machine { name, .. } in running {
            let members = self.json(name, "members").ok_or_else(|| format!("{name} shows nothing"))?;
            let leader = members["leader"].as_str().ok_or_else(|| format!("{name} has no leader"))?.to_owned();
            let seen = (members["version"].clone(), leader);
            let same =
                agreed.as_ref().is_none_or(|agreed| *agreed == seen) && members["committed"] == members["version"];
            if !same {
                return Err(format!("{name} has {seen:?}, committed {}, another {agreed:?}", members["committed"]));
            }
            agreed = Some(seen);
        }
        let (version, leader) = agreed.ok_or("nothing runs")?;
        if self.machine(&leader).child.is_none() {
            return Err(format!("{leader} leads and is gone"));
        }
        let shown = self.json(&leader, "show").ok_or_else(|| format!("{leader} shows nothing"))?;
        let owners = owners_in(&shown).filter(|owners| !owners.is_empty()).ok_or("there are no addresses")?;
        if shown["at_rest"] != true || shown["version"] != version {
            return Err(format!("{leader} knows of addresses on their way: {owners:?}"));
        }
        let owned = |(address, owner): (&IpAddr, &Option<String>)| Some((*address, owner.clone()?));
        owners.iter().map(owned).collect::<Option<_>>().ok_or_else(|| format!("some have no owner: {owners:?}"))
    }

    /// The nodes on which each managed address is installed, as an address or as a local route.
    pub fn held(&self) -> BTreeMap<IpAddr, BTreeSet<String>> {
        let mut held: BTreeMap<IpAddr, BTreeSet<String>> = BTreeMap::new();
        for machine in &self.machines {
            for arguments in ["-j addr show", "-j route show table local proto 236"] {
                let output =
                    Command::new("ip").args(["-n", &machine.namespace]).args(arguments.split(' ')).output().unwrap();
                let listed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
                for address in addresses_in(&listed) {
                    if is_managed(address) {
                        held.entry(address).or_default().insert(machine.name.clone());
                    }
                }
            }
        }
        held
    }
}

/// Limits a text to a readable length.
fn shortened(text: &str) -> String {
    text.chars().take(4000).collect()
}

fn owners_in(shown: &Value) -> Option<BTreeMap<IpAddr, Option<String>>> {
    let pair = |vip: &Value| Some((vip["address"].as_str()?.parse().ok()?, vip["owner"].as_str().map(str::to_owned)));
    shown["vips"].as_array()?.iter().map(pair).collect()
}

/// Inserts the topologies between the settings and the tables.
fn insert_topologies(duravip: &str, topologies: &str) -> String {
    let at = duravip.find("\n[").map_or(duravip.len(), |at| at + 1);
    let (settings, tables) = duravip.split_at(at);
    format!("{settings}\n{topologies}{tables}")
}

/// The nodes' own addresses end in small numbers; managed ones are `10.77.1.0` and above, and `fd77::1:…`.
/// The same holds for the second segment.
fn is_managed(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [first, second, third, _] = address.octets();
            first == 10 && matches!(second, 77 | 78) && !matches!(third, 0 | 255)
        }
        IpAddr::V6(address) => matches!(address.segments()[0], 0xFD77 | 0xFD78) && address.segments()[6] != 0,
    }
}

fn addresses_in(listed: &Value) -> Vec<IpAddr> {
    let mut found = Vec::new();
    for item in listed.as_array().into_iter().flatten() {
        found.extend(item["dst"].as_str().and_then(|address| address.parse::<IpAddr>().ok()));
        let infos = item["addr_info"].as_array().into_iter().flatten();
        found.extend(infos.filter_map(|info| info["local"].as_str()?.parse::<IpAddr>().ok()));
    }
    found
}

impl Drop for Lab {
    fn drop(&mut self) {
        for machine in &mut self.machines {
            if let Some(child) = &mut machine.child {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        if let Some(mut child) = self.server.as_mut().and_then(|server| server.child.take()) {
            let _ = child.kill();
            let _ = child.wait();
        }
        // The guards of killed daemons exit by themselves, even without their namespace.
        if std::thread::panicking() {
            for Machine { name, .. } in &self.machines {
                eprintln!("--- {name}\n{}", last_lines(&self.log(name)));
            }
            if let Ok(log) = fs::read_to_string(self.dir.path().join("ecconfigd.log")) {
                eprintln!("--- ecconfigd\n{}", last_lines(&log));
            }
        }
    }
}
