//! A cluster of three ecconfigd on the loopback address: with TLS, started as an operator starts them.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, ClientError, Credentials, ServerUrl};
use ec_wire::{ChangeRequest, ClusterInfo, CommitRequest, CommitResponse, Head, NodeRole};

use crate::{DEADLINE, assert_success, eccluster, reserve_port};

/// The servers `n1` to `n3`, which methods call 0 to 2.
pub struct Ecconfigd {
    dir: tempfile::TempDir,
    ports: Vec<u16>,
    children: Vec<Option<Child>>,
}

impl Ecconfigd {
    /// Starts the cluster, and waits until it has three voters.
    pub async fn start() -> Ecconfigd {
        let ports = (0..3).map(|_| reserve_port(Ipv4Addr::LOCALHOST).port()).collect();
        let mut servers = Ecconfigd { dir: tempfile::tempdir().unwrap(), ports, children: vec![None, None, None] };
        let init = eccluster(&servers.home(0))
            .args(["ecconfigd", "init", "--node", "n1", "--listen", &servers.listen(0), "--data"])
            .arg(servers.data(0))
            .output()
            .unwrap();
        assert_success(&init);
        servers.run(0);
        servers.wait_ready(0).await;
        for number in 1..3 {
            servers.join(number);
            servers.run(number);
            servers.wait_ready(number).await;
        }
        let start = Instant::now();
        loop {
            let info: ClusterInfo = servers.client(0).get_json("/api/v1/cluster").await.unwrap();
            if info.members.iter().filter(|member| member.role == NodeRole::Voter).count() == 3 {
                return servers;
            }
            assert!(start.elapsed() < DEADLINE, "three voters");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Creates a token and joins a server to the cluster.
    fn join(&self, number: usize) {
        let token = eccluster(self.dir.path())
            .args(["eccfg", "node", "token", "--as-server", "--username", "admin", "--server", &self.url(0), "--ca"])
            .arg(self.data(0).join("ca.pem"))
            .arg("--password-file")
            .arg(self.data(0).join("admin-password"))
            .output()
            .unwrap();
        assert_success(&token);
        let token = String::from_utf8(token.stdout).unwrap();
        let name = format!("n{}", number + 1);
        let join = eccluster(&self.home(number))
            .args(["ecconfigd", "join", "--node", &name, "--listen", &self.listen(number), "--server", &self.url(0)])
            .args(["--token", token.trim(), "--data"])
            .arg(self.data(number))
            .output()
            .unwrap();
        assert_success(&join);
    }

    fn home(&self, number: usize) -> PathBuf {
        let home = self.dir.path().join(format!("n{}", number + 1));
        std::fs::create_dir_all(&home).unwrap();
        home
    }

    pub fn data(&self, number: usize) -> PathBuf {
        self.home(number).join("data")
    }

    fn listen(&self, number: usize) -> String {
        format!("127.0.0.1:{}", self.ports[number])
    }

    pub fn url(&self, number: usize) -> String {
        format!("https://{}", self.listen(number))
    }

    pub fn urls(&self) -> Vec<ServerUrl> {
        (0..3).map(|number| self.url(number).parse().unwrap()).collect()
    }

    pub fn pid(&self, number: usize) -> u32 {
        self.children[number].as_ref().expect("it runs").id()
    }

    /// `eccfg` as `admin`.
    pub fn eccfg(&self, number: usize, args: &[&str]) -> Command {
        let mut eccfg = eccluster(self.dir.path());
        // First, because a command line for nodes goes to the end.
        eccfg.args(["eccfg", "--username", "admin", "--server", &self.url(number), "--ca"]);
        eccfg.arg(self.data(0).join("ca.pem")).arg("--password-file").arg(self.data(0).join("admin-password"));
        eccfg.args(args);
        eccfg
    }

    pub fn run(&mut self, number: usize) {
        self.run_on(number, None);
    }

    /// Starts a server, on one core only if `core` is given.
    pub fn run_on(&mut self, number: usize, core: Option<usize>) {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.home(number).join("log")).unwrap();
        let mut run = eccluster(&self.home(number));
        run.args(["ecconfigd", "run", "--data"]).arg(self.data(number));
        let child = run.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        if let Some(core) = core {
            pin(child.id(), core);
        }
        self.children[number] = Some(child);
    }

    /// Pins this process and all running servers to one core.
    pub fn pin_all(&self, core: usize) {
        let pids = self.children.iter().flatten().map(Child::id).chain([std::process::id()]);
        pids.for_each(|pid| pin(pid, core));
    }

    pub fn kill(&mut self, number: usize) {
        let mut child = self.children[number].take().expect("it runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    pub async fn wait_ready(&self, number: usize) {
        let (client, start) = (self.client(number), Instant::now());
        while client.get_bytes("/readyz", 1 << 16).await.is_err() {
            assert!(start.elapsed() < DEADLINE, "n{} is not ready", number + 1);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// A client of one server, with its own connection.
    pub fn client(&self, number: usize) -> ApiClient {
        let password = std::fs::read_to_string(self.data(0).join("admin-password")).unwrap().trim_end().to_owned();
        self.client_of(number, "admin", &password)
    }

    pub fn client_of(&self, number: usize, user: &str, password: &str) -> ApiClient {
        let credentials = Credentials::Basic { username: user.into(), password: password.to_owned().into() };
        let ca = std::fs::read_to_string(self.data(0).join("ca.pem")).unwrap();
        ApiClient::new(vec![self.url(number).parse().unwrap()], &ca, credentials).unwrap()
    }

    /// Waits for a leader that runs, and returns its number.
    pub async fn leader(&self) -> usize {
        let start = Instant::now();
        loop {
            for number in (0..3).filter(|number| self.children[*number].is_some()) {
                let info: Result<ClusterInfo, ClientError> = self.client(number).get_json("/api/v1/cluster").await;
                let leader = info.ok().and_then(|info| info.leader);
                if let Some(leader) = leader.and_then(|name| name.strip_prefix('n')?.parse::<usize>().ok())
                    && self.children[leader - 1].is_some()
                {
                    return leader - 1;
                }
            }
            assert!(start.elapsed() < DEADLINE, "no leader");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Drop for Ecconfigd {
    fn drop(&mut self) {
        for child in self.children.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            for number in 0..3 {
                let log = std::fs::read_to_string(self.home(number).join("log")).unwrap_or_default();
                eprintln!("--- n{}\n{log}", number + 1);
            }
        }
    }
}

/// Pins all threads of a process to one core.
fn pin(pid: u32, core: usize) {
    let args = ["-a", "-c", "-p", &core.to_string(), &pid.to_string()].map(str::to_owned);
    let output = Command::new("taskset").args(args).output().unwrap();
    assert!(output.status.success(), "taskset: {}", String::from_utf8_lossy(&output.stderr));
}

pub async fn head(client: &ApiClient) -> Result<Head, ClientError> {
    client.get_json("/api/v1/repos/default/head").await
}

/// Commits one file, and returns the new revision.
pub async fn commit(client: &ApiClient, base: u64, path: &str, content: &[u8]) -> Result<u64, ClientError> {
    let changes = vec![ChangeRequest::put(path, content.to_vec())];
    let request = CommitRequest { base: base.into(), message: "bench".into(), changes };
    let response: CommitResponse = client.post_json("/api/v1/repos/default/commits", &request).await?;
    Ok(response.revision)
}
