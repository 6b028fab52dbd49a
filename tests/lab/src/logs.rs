//! Nodes with real logd processes on this machine. Each has its own loopback address, directory and control
//! socket.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::UdpSocket;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ec_daemon::identity::{Ca, KeyRequest, NodeCert, NodeRole};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::last_lines;
use crate::{DEADLINE, binary, eventually, reserve_port};

/// A configuration, a cluster key, and the daemons that use them.
pub struct Lab {
    pub dir: TempDir,
    addresses: BTreeMap<String, String>,
    daemons: BTreeMap<String, Child>,
    logd: String,
    /// Directories with certificates, for nodes that use these instead of the cluster key.
    identities: BTreeMap<String, PathBuf>,
    /// The ecconfigd of nodes that subscribe to one instead of reading the configuration directory.
    servers: BTreeMap<String, String>,
    /// The configuration directories of nodes in subclusters of their own.
    confs: BTreeMap<String, PathBuf>,
}

impl Lab {
    /// Nodes that are not started, and their `logd.toml`. In its text `{out}` stands for the directory of
    /// aggregated files, and `{dir}` for the lab's directory.
    pub fn new(nodes: &[&str], logd: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let net = reserve_net();
        let addresses = (1..).zip(nodes).map(|(host, node)| ((*node).to_owned(), format!("{net}.{host}"))).collect();
        let mut lab = Self {
            dir,
            addresses,
            daemons: BTreeMap::new(),
            logd: String::new(),
            identities: BTreeMap::new(),
            servers: BTreeMap::new(),
            confs: BTreeMap::new(),
        };
        fs::create_dir_all(lab.path("conf/global")).unwrap();
        fs::create_dir_all(lab.path("conf/default")).unwrap();
        fs::write(lab.path("key"), "5a".repeat(32)).unwrap();
        lab.advertise(&BTreeMap::new());
        lab.configure(logd);
        lab
    }

    /// Issues certificates of a new cluster to all nodes. They use these instead of the cluster key from
    /// their next start.
    pub fn issue_identities(&mut self) {
        let nodes: Vec<String> = self.addresses.keys().cloned().collect();
        self.issue_identities_by(&Ca::create("lab").unwrap(), &nodes);
    }

    /// The same for some nodes, with this CA.
    pub fn issue_identities_by(&mut self, ca: &Ca, nodes: &[String]) {
        for node in nodes {
            let request = KeyRequest::generate(node).unwrap();
            let mut names = NodeCert::new(node, "default", NodeRole::Client);
            for address in [self.addresses[node].as_str(), "localhost", "127.0.0.1"] {
                names = names.with_address(address);
            }
            let chain = ca.issue(request.csr_pem(), &names, Duration::from_secs(3600)).unwrap();
            let identity = request.into_identity(&chain.pem, ca.certificate_pem()).unwrap();
            let dir = self.dir.path().join(node).join("identity");
            identity.store(&dir).unwrap();
            self.identities.insert(node.clone(), dir);
        }
    }

    /// Writes `cluster.toml`. Nodes in `proxies` are reached at the address there, the others at the address
    /// that they listen on.
    pub fn advertise(&self, proxies: &BTreeMap<String, String>) {
        let mut cluster = String::new();
        for (node, address) in &self.addresses {
            let address = proxies.get(node).unwrap_or(address);
            cluster.push_str(&format!("[node.{node}]\naddress = \"{address}\"\n"));
        }
        fs::write(self.path("conf/global/cluster.toml"), cluster).unwrap();
    }

    /// Moves nodes to subclusters, each with a `logd.toml` of its own.
    pub fn split(&mut self, subclusters: &[(&str, &[&str], &str)]) {
        let mut cluster = String::new();
        for (subcluster, nodes, _) in subclusters {
            for node in *nodes {
                let address = &self.addresses[*node];
                cluster.push_str(&format!("[node.{node}]\naddress = \"{address}\"\nsubcluster = \"{subcluster}\"\n"));
            }
        }
        for (subcluster, nodes, logd) in subclusters {
            let conf = self.path(&format!("conf-{subcluster}"));
            fs::create_dir_all(conf.join("global")).unwrap();
            fs::create_dir_all(conf.join("default")).unwrap();
            fs::write(conf.join("global/cluster.toml"), &cluster).unwrap();
            let logd = logd.replace("{out}", &self.path("out").display().to_string());
            fs::write(conf.join("default/logd.toml"), logd).unwrap();
            self.confs.extend(nodes.iter().map(|node| ((*node).to_owned(), conf.clone())));
        }
    }

    /// Makes a node subscribe to an ecconfigd from its next start.
    pub fn subscribe(&mut self, node: &str, url: &str, identity: &Path) {
        self.servers.insert(node.into(), url.into());
        self.identities.insert(node.into(), identity.into());
    }

    pub fn identity(&self, node: &str) -> &Path {
        &self.identities[node]
    }

    pub fn address(&self, node: &str) -> &str {
        &self.addresses[node]
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Replaces `logd.toml` atomically, like the exchange of a working copy.
    pub fn configure(&mut self, logd: &str) {
        self.logd = logd.replace("{out}", &self.path("out").display().to_string());
        self.logd = self.logd.replace("{dir}", &self.dir.path().display().to_string());
        fs::write(self.path("conf/default/.new"), &self.logd).unwrap();
        fs::rename(self.path("conf/default/.new"), self.path("conf/default/logd.toml")).unwrap();
    }

    /// `logd` with the control socket of a node.
    pub fn command(&self, node: &str) -> Command {
        let mut command = Command::new(binary());
        command.env("ECCLUSTER_RUN", self.path(node).join("run")).env_remove("EC_CONF_SEARCH_PATH").arg("logd");
        command
    }

    /// Starts a node's daemon, and waits until it responds.
    pub fn start(&mut self, node: &str) {
        self.start_with(node, &[]);
    }

    /// The same with additional environment variables.
    pub fn start_with(&mut self, node: &str, environment: &[(&str, &str)]) {
        self.spawn(node, environment);
        self.wait_ready(node);
    }

    pub fn wait_ready(&mut self, node: &str) {
        eventually("the daemon responds", || {
            if let Some(status) = self.daemons.get_mut(node).unwrap().try_wait().unwrap() {
                panic!("{node} exited: {status}\n{}", self.log(node));
            }
            self.run(node, &["logs"]).status.success().then_some(())
        });
    }

    /// Starts a node's daemon without waiting for it.
    pub fn spawn(&mut self, node: &str, environment: &[(&str, &str)]) {
        fs::create_dir_all(self.path(node)).unwrap();
        let log = fs::OpenOptions::new().create(true).append(true).open(self.path(&format!("{node}/log"))).unwrap();
        let child = self
            .command(node)
            .envs(environment.iter().copied())
            .args(["run", "--node", node])
            .args(match self.servers.get(node) {
                Some(url) => ["--server".into(), PathBuf::from(url)],
                None => ["--conf".into(), self.confs.get(node).cloned().unwrap_or_else(|| self.path("conf"))],
            })
            .arg("--data")
            .arg(self.path(&format!("{node}/data")))
            .arg("--sinks")
            .arg(self.path("sinks"))
            .args(match self.identities.get(node) {
                Some(identity) => ["--identity".into(), identity.clone()].to_vec(),
                None => vec!["--identity".into(), "/nonexistent".into(), "--cluster-key".into(), self.path("key")],
            })
            .args(["--listen", &format!("{}:4802", self.addresses[node])])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        assert!(self.daemons.insert(node.into(), child).is_none(), "{node} runs already");
    }

    /// Kills a daemon with SIGKILL.
    pub fn kill(&mut self, node: &str) {
        let mut child = self.daemons.remove(node).expect("it runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Stops a daemon like a service manager.
    pub fn stop(&mut self, node: &str) {
        let mut child = self.daemons.remove(node).expect("it runs");
        let pid = nix::unistd::Pid::from_raw(child.id().cast_signed());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        let status = eventually("the daemon exits", || child.try_wait().unwrap());
        assert!(status.success(), "{node}: {status}\n{}", self.log(node));
    }

    pub fn pid(&self, node: &str) -> u32 {
        self.daemons[node].id()
    }

    pub fn is_running(&self, node: &str) -> bool {
        self.daemons.contains_key(node)
    }

    /// The exit status of a daemon that has exited by itself.
    pub fn exited(&mut self, node: &str) -> Option<ExitStatus> {
        let status = self.daemons.get_mut(node)?.try_wait().unwrap()?;
        self.daemons.remove(node);
        Some(status)
    }

    pub fn log(&self, node: &str) -> String {
        fs::read_to_string(self.path(&format!("{node}/log"))).unwrap_or_default()
    }

    /// Runs a `logd` command on a node.
    pub fn run(&self, node: &str, args: &[&str]) -> Output {
        self.command(node).args(args).output().unwrap()
    }

    #[track_caller]
    pub fn wait_for_symptoms(&self, node: &str, expected: &[(&str, &str)]) {
        crate::wait_for_symptoms(&self.path(node).join("run/logd.sock"), expected);
    }

    /// The value of a metric, which is named with its labels. Those of a manager appear after the daemon's start.
    pub fn metric(&self, node: &str, name: &str) -> Option<u64> {
        let metrics = text(&self.run(node, &["metrics"]));
        metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Waits until a manager has committed so many lines since its start. Its files show them before that.
    #[track_caller]
    pub fn wait_committed(&self, manager: &str, lines: u64) {
        let committed = || self.metric(manager, "logd_manager_lines_total");
        eventually(&format!("{manager} has committed {lines} lines"), || (committed()? >= lines).then_some(()));
    }

    /// Starts `logd send`, which reads lines from its standard input.
    pub fn spawn_send(&self, node: &str, log: &str) -> Child {
        self.command(node).args(["send", log]).stdin(Stdio::piped()).spawn().unwrap()
    }

    /// The complete lines of an aggregated file; `path` is relative to `{out}`.
    pub fn lines(&self, path: &str) -> Vec<String> {
        let text = fs::read(self.path("out").join(path)).unwrap_or_default();
        let mut lines: Vec<String> =
            text.split(|byte| *byte == b'\n').map(|line| String::from_utf8_lossy(line).into()).collect();
        // The part after the last line break is empty, or a line that is being written.
        lines.pop();
        lines
    }

    /// The socket of a log, to which services send lines.
    pub fn socket(&self, node: &str, log: &str) -> PathBuf {
        self.path(&format!("{node}/run/log/{log}"))
    }

    /// The number of records that a node holds for a subscriber; `u64::MAX` if the node does not respond, or does not
    /// have the subscriber yet.
    pub fn lag(&self, node: &str, subscriber: &str) -> u64 {
        let logs = self.run(node, &["logs", "--json"]);
        let Ok(nodes) = serde_json::from_slice::<Value>(&logs.stdout) else { return u64::MAX };
        let logs = nodes[0]["logs"].as_array().unwrap();
        let subscribers = logs.iter().flat_map(|log| log["subscribers"].as_array().unwrap());
        let lags = subscribers.filter(|one| one["name"] == subscriber).map(|one| one["records"].as_u64().unwrap());
        lags.reduce(u64::saturating_add).unwrap_or(u64::MAX)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for child in self.daemons.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            for node in self.addresses.keys() {
                eprintln!("--- {node}\n{}", last_lines(&self.log(node)));
            }
        }
    }
}

/// A service that must not lose a line: it numbers its lines, and resends them until they are acknowledged.
pub struct Client {
    socket: PathBuf,
    id: String,
    pub acknowledged: u64,
}

impl Client {
    pub fn new(socket: PathBuf, id: &str) -> Self {
        Self::resume(socket, id, 0)
    }

    /// A service whose first lines, up to this number, were acknowledged earlier.
    pub fn resume(socket: PathBuf, id: &str, acknowledged: u64) -> Self {
        Self { socket, id: id.into(), acknowledged }
    }

    /// Sends the lines `ID NUMBER` up to a number. Reconnects as often as necessary.
    pub fn send_until(&mut self, last: u64) {
        let start = Instant::now();
        while self.acknowledged < last {
            assert!(start.elapsed() < DEADLINE, "{}: {} of {last} acknowledged", self.id, self.acknowledged);
            if self.send_once(last).is_err() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// Sends the remaining lines over one connection.
    fn send_once(&mut self, last: u64) -> std::io::Result<()> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        writeln!(stream, "ECLOG 1 {}", self.id)?;
        let mut responses = BufReader::new(stream.try_clone()?);
        // Always resend a few acknowledged lines, which the daemon has to drop.
        let from = self.acknowledged.saturating_sub(5).max(1);
        let lines: String = (from..=last).map(|number| format!("{number} {} {number}\n", self.id)).collect();
        // A separate thread, since the daemon may stop reading until its responses are read.
        let writer = std::thread::spawn(move || stream.write_all(lines.as_bytes()));
        let result = self.read_acknowledgements(&mut responses, last);
        drop(responses);
        let _ = writer.join();
        result
    }

    fn read_acknowledgements(&mut self, responses: &mut BufReader<UnixStream>, last: u64) -> std::io::Result<()> {
        while self.acknowledged < last {
            let mut response = String::new();
            if responses.read_line(&mut response)? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            let number = response.trim_end().strip_prefix("ack ").expect("an acknowledgement").parse().unwrap();
            self.acknowledged = self.acknowledged.max(number);
        }
        Ok(())
    }

    /// Sends `batch` lines at a time until `stop` is set. Returns the number of the last line.
    pub fn send_in_background(mut self, batch: u64, stop: &Arc<AtomicBool>) -> JoinHandle<u64> {
        let stop = stop.clone();
        std::thread::spawn(move || {
            let mut last = self.acknowledged;
            while !stop.load(Ordering::Relaxed) {
                last += batch;
                self.send_until(last);
            }
            last
        })
    }
}

/// Checks that every source's lines are complete, in order, and without duplicates. `expected` has the number
/// of lines of each source.
#[track_caller]
pub fn check_exactly_once(lines: &[String], expected: &BTreeMap<String, u64>) {
    let mut next: BTreeMap<&str, u64> = BTreeMap::new();
    for (index, line) in lines.iter().enumerate() {
        let (source, number) = line.rsplit_once(' ').unwrap_or_else(|| panic!("line {index} is {line:?}"));
        let number: u64 = number.parse().unwrap_or_else(|_| panic!("line {index} is {line:?}"));
        let expected = next.entry(source).or_insert(1);
        assert_eq!(number, *expected, "line {index} of {}: {source} continues with {number}", lines.len());
        *expected += 1;
    }
    for (source, count) in expected {
        assert_eq!(next.get(source.as_str()).map_or(0, |next| next - 1), *count, "lines of {source}");
    }
}

/// The same, but lines may be repeated after their first occurrence.
#[track_caller]
pub fn check_at_least_once(lines: &[String], expected: &BTreeMap<String, u64>) {
    let mut seen = BTreeSet::new();
    let first: Vec<String> = lines.iter().filter(|line| seen.insert(line.as_str())).cloned().collect();
    check_exactly_once(&first, expected);
}

/// Standard output and standard error.
pub fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Reserves a loopback network of 256 addresses until the process ends, so that nodes can use the default port.
fn reserve_net() -> String {
    // Not the same ones for each test: what a killed one has started may still listen there.
    let nets = (std::process::id()..).take(1_000).map(|n| format!("127.{}.{}", 100 + n / 250 % 100, n % 250));
    let mut free = nets.filter_map(|net| Some((UdpSocket::bind(format!("{net}.254:2027")).ok()?, net)));
    let (socket, net) = free.next().expect("a free loopback network");
    std::mem::forget(socket);
    net
}

/// A port of this address for a program that opens it itself.
pub fn free_port(ip: &str) -> u16 {
    reserve_port(ip.parse::<std::net::IpAddr>().unwrap()).port()
}
