//! A test network: one network namespace with a real ecconfigd per node, a bridge between them, a namespace
//! for clients, and the faults that real nodes have.

use std::cell::Cell;
use std::fmt::Write as _;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;

use ec_daemon::client::{ApiClient, ClientError, Credentials, ServerUrl};
use ec_wire::{ClusterInfo, Head, NodeRole};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::network::{self, Cable, Network, ip};
use crate::{
    DEADLINE, SlowDisk, SlowWire, assert_success, binary, clean, eventually, faketime, git, memory_dir, released,
};

const PORT: u16 = 2027;
const CLIENTS_MAC: [u8; 6] = [2, 0x77, 0, 0, 0, 1];

/// A node.
pub struct Machine {
    pub name: String,
    pub address: Ipv4Addr,
    namespace: String,
    dir: PathBuf,
    child: Option<Child>,
    /// The offset of the wall clock, in the syntax of faketime.
    pub clock_offset: Option<&'static str>,
    /// The size of its own file system, if it has one.
    disk_bytes: Option<u64>,
    pub build: Build,
    hardware: Option<(SlowDisk, SlowWire)>,
}

/// The network and its nodes.
pub struct Lab {
    dir: TempDir,
    network: Network,
    pub machines: Vec<Machine>,
    /// The number of addresses assigned so far. None is reused, so that a replacement has a new address.
    addresses: u8,
    /// What new nodes run.
    build: Build,
    /// New nodes get a disk and a line that can be slowed down.
    is_adjustable: bool,
}

/// The program that a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    This,
    /// The [previous release](released).
    Previous,
    /// The previous release, which keeps its cluster at this lower version.
    PreviousAt(u32),
}

impl Lab {
    /// A network without nodes.
    #[track_caller]
    pub fn empty() -> Lab {
        let lab = Lab {
            dir: memory_dir(),
            network: Network::new(),
            machines: Vec::new(),
            addresses: 0,
            build: Build::This,
            is_adjustable: false,
        };
        lab.plug("cl", "clients", Ipv4Addr::new(10, 77, 0, 1));
        lab
    }

    /// A running cluster of the voters `n1`, `n2`, ….
    pub fn cluster(voters: usize) -> Lab {
        Lab::empty().with_voters(voters)
    }

    /// The same with servers of the given build.
    pub fn cluster_of(voters: usize, build: Build) -> Lab {
        let mut lab = Lab::empty();
        lab.build = build;
        lab.with_voters(voters)
    }

    /// A network without nodes, whose nodes will have a [`Machine::disk`] and a [`Machine::wire`].
    pub fn adjustable() -> Lab {
        let mut lab = Lab::empty();
        lab.is_adjustable = true;
        lab
    }

    /// Adds and starts the voters `n1`, `n2`, ….
    pub fn with_voters(mut self, voters: usize) -> Lab {
        let lab = &mut self;
        lab.add("n1");
        lab.init("n1");
        lab.start("n1");
        lab.wait_ready("n1");
        for number in 2..=voters {
            lab.join(&format!("n{number}"), &[]);
        }
        lab.wait_voters(voters);
        self
    }

    /// The clients' namespace.
    pub fn clients(&self) -> String {
        self.network.namespace("cl")
    }

    /// Adds a host that is connected to the bridge, and returns its namespace.
    fn plug(&self, host: &str, port: &str, address: Ipv4Addr) -> String {
        let namespace = self.network.add(host);
        let (mac, address) = ([2, 0x77, 0, 0, 0, address.octets()[3]], format!("{address}/24"));
        self.network
            .connect(&namespace, &Cable { interface: "eth0", mac, addresses: &[&address], port, bridge: "br0" });
        namespace
    }

    fn next_address(&mut self) -> Ipv4Addr {
        self.addresses += 1;
        Ipv4Addr::new(10, 77, 0, 10 + self.addresses)
    }

    // ── nodes ───────────────────────────────────────────────────────────────────────────────────────────

    /// Adds an empty node.
    pub fn add(&mut self, name: &str) {
        let address = self.next_address();
        let number = self.addresses;
        let namespace = self.plug(&format!("m{number}"), &format!("p{number}"), address);
        let dir = self.dir.path().join(format!("m{number}"));
        fs::create_dir_all(&dir).unwrap();
        let wire = || SlowWire::insert(&self.network.switch(), &format!("p{number}"), CLIENTS_MAC);
        let hardware = self.is_adjustable.then(|| (SlowDisk::default(), wire()));
        self.machines.push(Machine {
            name: name.to_owned(),
            address,
            namespace,
            dir,
            child: None,
            clock_offset: None,
            disk_bytes: None,
            build: self.build,
            hardware,
        });
    }

    /// The newest node of this name.
    pub fn machine(&self, name: &str) -> &Machine {
        self.machines.iter().rev().find(|machine| machine.name == name).expect("a node of this name")
    }

    pub fn machine_mut(&mut self, name: &str) -> &mut Machine {
        self.machines.iter_mut().rev().find(|machine| machine.name == name).expect("a node of this name")
    }

    pub fn names(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.name.clone()).collect()
    }

    /// Kills a node and removes it from the lab.
    pub fn discard(&mut self, name: &str) {
        self.kill(name);
        let index = self.machines.iter().rposition(|machine| machine.name == name).unwrap();
        drop(self.machines.remove(index));
    }

    /// Kills a node and deletes its data.
    pub fn wipe(&mut self, name: &str) {
        self.kill(name);
        for entry in fs::read_dir(self.machine(name).data()).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
        }
    }

    /// Creates a cluster whose first node is this one.
    pub fn init(&mut self, name: &str) {
        let machine = self.machine(name);
        let listen = format!("{}:{PORT}", machine.address);
        let mut init = machine.command(&["ecconfigd", "init", "--node", name, "--listen", &listen, "--data"]);
        assert_success(&init.arg(machine.data()).output().unwrap());
        fs::copy(machine.data().join("ca.pem"), self.ca()).unwrap();
        fs::copy(machine.data().join("admin-password"), self.password_file()).unwrap();
    }

    /// Adds a node, joins it to the cluster, starts it, and waits until it is ready.
    pub fn join(&mut self, name: &str, options: &[&str]) {
        self.add(name);
        let token = self.join_token();
        self.join_with(name, &token, options);
        self.start(name);
        self.wait_ready(name);
    }

    /// Runs `ecconfigd join` on a node until it succeeds.
    pub fn join_with(&self, name: &str, token: &str, options: &[&str]) {
        let attempt = Cell::new(0);
        retry("a join", || self.join_command(name, token, options, attempt.replace(attempt.get() + 1)));
    }

    /// Runs `ecconfigd join` on a node once.
    pub fn try_join(&self, name: &str, token: &str, options: &[&str]) -> Output {
        self.join_command(name, token, options, 0).output().unwrap()
    }

    /// Every attempt begins with another server.
    fn join_command(&self, name: &str, token: &str, options: &[&str], attempt: usize) -> Command {
        let machine = self.machine(name);
        let listen = format!("{}:{PORT}", machine.address);
        let mut join = machine.command(&["ecconfigd", "join", "--node", name, "--listen", &listen, "--token", token]);
        for server in self.running_from(attempt) {
            join.args(["--server", &self.machine(server).url()]);
        }
        join.args(options).arg("--data").arg(machine.data());
        join
    }

    pub fn join_token(&self) -> String {
        self.eccfg_ok(&["node", "token", "--as-server"]).trim().to_owned()
    }

    /// A token for a new node that takes over this name.
    pub fn replacement_token(&self, name: &str) -> String {
        self.eccfg_ok(&["node", "replace", name]).trim().to_owned()
    }

    /// Restarts a node's ecconfigd with another build, and waits until it answers. During an upgrade it is not ready.
    pub fn install(&mut self, name: &str, build: Build) {
        self.terminate(name);
        self.machine_mut(name).build = build;
        self.start(name);
        eventually(&format!("{name} answers"), || {
            self.with_client(&[name], |client| async move { client.get_bytes("/healthz", 1 << 16).await }).ok()
        });
    }

    /// Runs `ecconfigd run` on a node until it exits.
    pub fn run_to_end(&self, name: &str) -> Output {
        let machine = self.machine(name);
        machine.command(&["ecconfigd", "run", "--data"]).arg(machine.data()).output().unwrap()
    }

    /// Starts a node's ecconfigd without waiting for it.
    pub fn start(&mut self, name: &str) {
        self.start_with(name, &[]);
    }

    /// The same with additional options.
    pub fn start_with(&mut self, name: &str, options: &[&str]) {
        let machine = self.machine_mut(name);
        let mut run = machine.command(&["ecconfigd", "run", "--data"]);
        run.arg(machine.data()).args(options);
        machine.spawn(&mut run);
    }

    /// Starts another server in place of a node's ecconfigd, in the node's directory.
    pub fn start_other(&mut self, name: &str, program: &Path, args: &[String]) {
        let machine = self.machine_mut(name);
        let mut run = in_namespace(&machine.namespace, program, &machine.dir);
        run.args(args).current_dir(&machine.dir);
        machine.spawn(&mut run);
    }

    pub fn wait_ready(&mut self, name: &str) {
        let start = Instant::now();
        while !self.is_ready(name) {
            let machine = self.machine_mut(name);
            if let Some(status) = machine.child.as_mut().expect("it runs").try_wait().unwrap() {
                panic!("ecconfigd of {name} exited: {status}");
            }
            assert!(start.elapsed() < DEADLINE, "{name} is not ready");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }

    pub fn is_ready(&self, name: &str) -> bool {
        self.with_client(&[name], |client| async move { client.get_bytes("/readyz", 1 << 16).await }).is_ok()
    }

    pub fn wait_voters(&self, voters: usize) {
        eventually(&format!("{voters} voters"), || {
            let info = self.cluster_info().ok()?;
            (info.members.iter().filter(|m| m.role == NodeRole::Voter).count() == voters).then_some(())
        });
    }

    /// Waits until the newest node of this name is a voter, and the only member of this name.
    pub fn wait_voter(&self, name: &str) {
        self.wait_role(name, NodeRole::Voter);
    }

    /// Waits until the newest node of this name has this role, and is the only member of this name.
    pub fn wait_role(&self, name: &str, role: NodeRole) {
        eventually(&format!("{name} is a {role}"), || {
            // Ask the node itself once it has caught up: another one may still know the replaced member.
            if !self.is_ready(name) {
                return None;
            }
            let members = self.cluster_info_of(name).ok()?.members;
            let mut of_name = members.iter().filter(|member| member.node == name);
            (of_name.next()?.role == role && of_name.next().is_none()).then_some(())
        });
    }

    // ── faults ──────────────────────────────────────────────────────────────────────────────────────────

    /// Kills a node's ecconfigd, like a power failure. Does nothing if it does not run.
    pub fn kill(&mut self, name: &str) {
        if let Some(mut child) = self.machine_mut(name).child.take() {
            let _ = child.kill();
            child.wait().unwrap();
        }
    }

    /// Stops a node's ecconfigd like a service manager. On a small disk it may fail: the disk may have been
    /// full until a moment ago.
    pub fn terminate(&mut self, name: &str) {
        let machine = self.machine_mut(name);
        let mut child = machine.child.take().expect("it runs");
        crate::signal(child.id(), Signal::SIGTERM);
        let status = child.wait().unwrap();
        assert!(status.success() || machine.disk_bytes.is_some(), "ecconfigd of {name} failed: {status}");
    }

    pub fn signal(&self, name: &str, signal: Signal) {
        if let Some(child) = &self.machine(name).child {
            crate::signal(child.id(), signal);
        }
    }

    /// Whether a node's ecconfigd was started and has not exited.
    pub fn is_running(&mut self, name: &str) -> bool {
        self.machine_mut(name).child.as_mut().is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// Restarts every ecconfigd that has exited, like a service manager. A node exits when it cannot write
    /// its log or state.
    pub fn restart_exited(&mut self) {
        for name in self.names() {
            let child = &mut self.machine_mut(&name).child;
            if child.as_mut().is_some_and(|child| child.try_wait().unwrap().is_some()) {
                eprintln!("{name}: exited, restarting");
                self.start(&name);
            }
        }
    }

    /// Sets a node's network link up or down.
    pub fn set_link(&self, name: &str, up: bool) {
        let machine = self.machine(name);
        ip(&format!("-n {} link set eth0 {}", machine.namespace, if up { "up" } else { "down" }));
    }

    /// Drops the packets from one node to another; the other direction is not affected.
    pub fn block(&self, from: &str, to: &str) {
        let (from, to) = (self.machine(from), self.machine(to));
        ip(&format!("-n {} route replace blackhole {}/32", from.namespace, to.address));
    }

    pub fn unblock(&self, from: &str, to: &str) {
        let (from, to) = (self.machine(from), self.machine(to));
        // The route may be missing: setting the link down removes routes.
        let _ = Command::new("ip")
            .args(["-n", &from.namespace, "route", "del", "blackhole", &format!("{}/32", to.address)])
            .output();
    }

    /// Mounts a small file system as the data directory of an empty node.
    pub fn mount_small_disk(&mut self, name: &str, megabytes: u64) {
        let machine = self.machine_mut(name);
        fs::create_dir_all(machine.data()).unwrap();
        assert!(machine.mount_disk(&format!("size={megabytes}m,mode=0700")));
        machine.disk_bytes = Some(megabytes << 20);
    }

    /// Fills a small disk completely.
    pub fn fill_disk(&self, name: &str) {
        self.fill_disk_except(name, 0);
    }

    /// Fills a small disk except for this many bytes, by shrinking it: writing a file would take seconds on a busy
    /// machine, in which the server goes on.
    pub fn fill_disk_except(&self, name: &str, free_bytes: u64) {
        let machine = self.machine(name);
        assert!(machine.disk_bytes.is_some(), "only a small disk may be filled");
        // It fails if the server has just written more.
        eventually("the disk shrinks", || {
            let found = nix::sys::statvfs::statvfs(&machine.data()).unwrap();
            let used_bytes = (found.blocks() - found.blocks_free()) * found.fragment_size();
            machine.mount_disk(&format!("remount,size={}", used_bytes + free_bytes)).then_some(())
        });
    }

    /// Gives back the space that `fill_disk` has taken.
    pub fn free_disk(&self, name: &str) {
        let machine = self.machine(name);
        assert!(machine.mount_disk(&format!("remount,size={}", machine.disk_bytes.expect("a small disk"))));
    }

    /// Changes a node's address, and the `ecconfigd.toml` that is read at its next start.
    pub fn change_address(&mut self, name: &str) {
        let address = self.next_address();
        let machine = self.machine_mut(name);
        ip(&format!("-n {} addr flush dev eth0", machine.namespace));
        ip(&format!("-n {} addr add {address}/24 dev eth0", machine.namespace));
        let path = machine.data().join("ecconfigd.toml");
        let text = fs::read_to_string(&path).unwrap().replace(&machine.address.to_string(), &address.to_string());
        fs::write(&path, text).unwrap();
        machine.address = address;
    }

    // ── clients ─────────────────────────────────────────────────────────────────────────────────────────

    pub fn ca(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    pub fn password_file(&self) -> PathBuf {
        self.dir.path().join("admin-password")
    }

    /// Access to these servers, in this order, as the administrator.
    pub fn access(&self, names: &[&str]) -> Access {
        let servers = names.iter().map(|name| self.machine(name).url().parse().unwrap()).collect();
        let password = fs::read_to_string(self.password_file()).unwrap().trim_end().to_owned();
        Access { servers, ca_pem: fs::read_to_string(self.ca()).unwrap(), password, namespace: self.clients() }
    }

    /// Runs requests with a client of these servers.
    pub fn with_client<T, F>(&self, names: &[&str], requests: impl FnOnce(ApiClient) -> F + Send) -> T
    where
        F: Future<Output = T>,
        T: Send,
    {
        let access = self.access(names);
        std::thread::scope(|scope| scope.spawn(move || access.run(requests)).join().unwrap())
    }

    /// The nodes whose ecconfigd was started.
    pub fn running(&self) -> Vec<&str> {
        self.machines.iter().filter(|machine| machine.child.is_some()).map(|machine| machine.name.as_str()).collect()
    }

    /// The same, rotated by the number of an attempt.
    fn running_from(&self, attempt: usize) -> Vec<&str> {
        let mut names = self.running();
        let first = attempt % names.len().max(1);
        names.rotate_left(first);
        names
    }

    pub fn cluster_info_of(&self, name: &str) -> Result<ClusterInfo, ClientError> {
        self.with_client(&[name], |client| async move { client.get_json("/api/v1/cluster").await })
    }

    pub fn cluster_info(&self) -> Result<ClusterInfo, ClientError> {
        self.with_client(&self.running(), |client| async move { client.get_json("/api/v1/cluster").await })
    }

    /// Waits for a leader and returns its name.
    pub fn leader(&self) -> String {
        eventually("a leader", || self.cluster_info().ok()?.leader)
    }

    pub fn head_at(&self, name: &str, repo: &str) -> Result<Head, ClientError> {
        let path = format!("/api/v1/repos/{repo}/head");
        self.with_client(&[name], |client| async move { client.get_json(&path).await })
    }

    /// Runs `eccfg` as the administrator, with all running servers.
    pub fn eccfg(&self, args: &[&str]) -> Output {
        self.eccfg_command(&self.running(), args).output().unwrap()
    }

    /// Runs `eccfg` until it succeeds, and returns its output. On a busy machine the leadership may move,
    /// which makes a request fail.
    #[track_caller]
    pub fn eccfg_ok(&self, args: &[&str]) -> String {
        let attempt = Cell::new(0);
        retry(&args.join(" "), || self.eccfg_attempt(attempt.replace(attempt.get() + 1), args))
    }

    /// `eccfg` with another first server for each attempt. If a server is cut off while it executes a request
    /// without an idempotency key, `eccfg` does not send the request to another one.
    pub fn eccfg_attempt(&self, attempt: usize, args: &[&str]) -> Command {
        self.eccfg_command(&self.running_from(attempt), args)
    }

    /// `eccfg` as the administrator, with these servers in this order.
    pub fn eccfg_command(&self, names: &[&str], args: &[&str]) -> Command {
        let urls: Vec<String> = names.iter().map(|name| self.machine(name).url()).collect();
        let mut eccfg = in_namespace(&self.clients(), Path::new(binary()), self.dir.path());
        eccfg.args(["eccfg", "--username", "admin", "--password-file"]).arg(self.password_file());
        eccfg.env("ECCFG_SERVER", urls.join(",")).env("ECCFG_CA", self.ca()).args(args).stdin(Stdio::null());
        eccfg
    }

    /// `eccluster` in the clients' namespace, without a login.
    pub fn program(&self, args: &[&str]) -> Command {
        let mut program = in_namespace(&self.clients(), Path::new(binary()), self.dir.path());
        program.args(args).stdin(Stdio::null());
        program
    }

    /// `git` in the clients' namespace, with the cluster's CA and the administrator's password.
    pub fn git(&self, dir: &Path) -> Command {
        let password = fs::read_to_string(self.password_file()).unwrap();
        let store = self.dir.path().join("git-credentials");
        let hosts = self.machines.iter().fold(String::new(), |mut text, machine| {
            let _ = writeln!(text, "https://admin:{}@{}:{PORT}", password.trim_end(), machine.address);
            text
        });
        fs::write(&store, hosts).unwrap();
        // The same environment and arguments as outside of a namespace.
        let plain = git(dir);
        let mut command = in_namespace(&self.clients(), Path::new("git"), dir);
        for (key, value) in plain.get_envs() {
            match value {
                Some(value) => command.env(key, value),
                None => command.env_remove(key),
            };
        }
        command.current_dir(dir).args(plain.get_args());
        command.arg("-c").arg(format!("http.sslCAInfo={}", self.ca().display()));
        command.arg("-c").arg(format!("credential.helper=store --file {}", store.display()));
        command
    }

    pub fn repo_url(&self, name: &str, repo: &str) -> String {
        format!("https://admin@{}:{PORT}/{repo}.git", self.machine(name).address)
    }

    /// A path in the lab's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

impl Machine {
    fn spawn(&mut self, server: &mut Command) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.dir.join("log")).unwrap();
        server.stdout(log.try_clone().unwrap()).stderr(log).stdin(Stdio::null());
        self.child = Some(match &self.hardware {
            Some((disk, _)) => disk.spawn(server),
            None => server.spawn().unwrap(),
        });
    }

    pub fn disk(&self) -> &SlowDisk {
        &self.hardware.as_ref().expect("an adjustable lab").0
    }

    /// Its line to the other nodes. Clients do not use it.
    pub fn wire(&self) -> &SlowWire {
        &self.hardware.as_ref().expect("an adjustable lab").1
    }

    /// Mounts a file system in memory as the data directory, or changes it.
    fn mount_disk(&self, options: &str) -> bool {
        Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(self.data()).status().unwrap().success()
    }

    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn url(&self) -> String {
        format!("https://{}:{PORT}", self.address)
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// `eccluster` on this machine.
    pub fn command(&self, args: &[&str]) -> Command {
        let program = match self.build {
            Build::This => Path::new(binary()),
            Build::Previous | Build::PreviousAt(_) => released::program(),
        };
        let mut command = in_namespace(&self.namespace, program, &self.dir);
        if let Build::PreviousAt(version) = self.build {
            // Debug builds of that release read this variable.
            command.env("ECCLUSTER_AS_VERSION", version.to_string());
        }
        if let Some(offset) = self.clock_offset {
            // The monotonic clock stays correct, as on a real machine with a wrong wall clock.
            command.env("LD_PRELOAD", faketime()).env("FAKETIME", offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        command.args(args);
        command
    }
}

/// Runs a command until it succeeds, and returns its standard output. Panics on failures that a retry cannot
/// fix.
#[track_caller]
pub fn retry(what: &str, command: impl Fn() -> Command) -> String {
    eventually(what, || {
        let output = command().output().unwrap();
        if output.status.success() {
            return Some(String::from_utf8(output.stdout).unwrap());
        }
        assert!(is_temporary(&output), "{what}: {output:?}");
        // Shown if the test fails.
        eprintln!("{what}: {}", String::from_utf8_lossy(&output.stderr).trim_end());
        None
    })
}

/// Whether a command failed because there was no leader, or no response in time.
pub fn is_temporary(output: &Output) -> bool {
    const MESSAGES: [&str; 7] = [
        "not available",
        "no server is available",
        "cannot connect",
        "broke before its response",
        "did not answer",
        "did not respond",
        "error: 503",
    ];
    let stderr = String::from_utf8_lossy(&output.stderr);
    MESSAGES.iter().any(|message| stderr.contains(message))
}

/// A command in a namespace, without the developer's environment. `ip` replaces itself with the command, so
/// that the child's process id is the command's.
fn in_namespace(namespace: &str, program: &Path, home: &Path) -> Command {
    let mut command = Command::new("ip");
    clean(&mut command, home);
    command.env("ECCLUSTER_RUN", home.join("run")).args(["netns", "exec", namespace]).arg(program);
    command
}

/// Servers and credentials of a client, usable from any thread.
#[derive(Clone)]
pub struct Access {
    pub servers: Vec<ServerUrl>,
    ca_pem: String,
    password: String,
    namespace: String,
}

impl Access {
    /// Moves this thread into the clients' namespace for good, and runs requests.
    pub fn run<T, F: Future<Output = T>>(self, requests: impl FnOnce(ApiClient) -> F) -> T {
        network::enter(&self.namespace);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let credentials = Credentials::Basic { username: "admin".into(), password: self.password.into() };
        let client = ApiClient::new(self.servers, &self.ca_pem, credentials).unwrap();
        runtime.block_on(requests(client))
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // A summary first: of a long output, often only the beginning is kept.
        if std::thread::panicking() {
            for machine in &mut self.machines {
                let (status, log) = (machine.child.as_mut().map(Child::try_wait), machine.log());
                eprintln!("{}: exit {status:?}, last line: {}", machine.name, log.lines().last().unwrap_or_default());
            }
        }
        for machine in &mut self.machines {
            if let Some(mut child) = machine.child.take() {
                let _ = child.kill();
                let _ = child.wait();
            }
            if std::thread::panicking() {
                eprintln!("--- {} ({})\n{}", machine.name, machine.address, machine.log());
            }
        }
        // Unmounting needs all processes to have exited. A mount that remains makes the removal of the
        // temporary directory fail.
        for number in 1..=self.addresses {
            let data = self.dir.path().join(format!("m{number}/data"));
            let _ = Command::new("umount").arg(data).stderr(Stdio::null()).status();
        }
    }
}
