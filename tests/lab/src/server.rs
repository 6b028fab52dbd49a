//! A real ecconfigd on the loopback address, in a directory of its own.
//!
//! The test opens the server's listening socket and passes it on (`LISTEN_FDS`). So it knows the port without a
//! race, and a restarted server has the same address.

use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use ec_daemon::client::{ApiClient, ClientError, Credentials};
use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, Head, NodeInfo, NodeReport, ReportState};
use tempfile::TempDir;

use crate::{DEADLINE, assert_success, binary, eccluster, git, memory_dir, signal};

/// The ecconfigd of a cluster of one node, `n1`.
pub struct Server {
    pub dir: TempDir,
    pub runtime: tokio::runtime::Runtime,
    socket: TcpListener,
    child: Option<Child>,
}

impl Server {
    /// Initialises a new cluster and starts its server.
    pub fn start() -> Server {
        Server::start_in(memory_dir())
    }

    /// The same in a given directory, such as one on a disk.
    pub fn start_in(dir: TempDir) -> Server {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let mut server = Server { dir, runtime, socket, child: None };
        let address = server.address().to_string();
        let output = eccluster(server.dir.path())
            .args(["ecconfigd", "init", "--node", "n1", "--listen", "127.0.0.1:0", "--advertise", &address, "--data"])
            .arg(server.data())
            .output()
            .unwrap();
        assert_success(&output);
        server.run();
        server
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    pub fn url(&self) -> String {
        format!("https://{}", self.address())
    }

    pub fn ca(&self) -> PathBuf {
        self.data().join("ca.pem")
    }

    /// The file with the password of the user `admin`.
    pub fn password_file(&self) -> PathBuf {
        self.data().join("admin-password")
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the server runs").id()
    }

    /// Starts the server on its data and waits until it is ready.
    pub fn run(&mut self) {
        self.spawn();
        self.wait_ready();
    }

    pub fn spawn(&mut self) {
        // A duplicate without close-on-exec, which the child inherits. It is closed here when `socket` is
        // dropped.
        let socket = nix::unistd::dup(&self.socket).unwrap();
        let log =
            std::fs::OpenOptions::new().create(true).append(true).open(self.dir.path().join("ecconfigd.log")).unwrap();
        let child = eccluster(self.dir.path())
            .args([
                "up-launch",
                "--parent",
                &std::process::id().to_string(),
                "--listen-fd",
                &socket.as_raw_fd().to_string(),
                "--",
            ])
            .args([binary(), "ecconfigd", "run", "--data"])
            .arg(self.data())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
    }

    pub fn wait_ready(&mut self) {
        let client = self.client();
        let begun = Instant::now();
        while self.runtime.block_on(client.get_bytes("/readyz", 1 << 16)).is_err() {
            if let Some(status) = self.child.as_mut().unwrap().try_wait().unwrap() {
                panic!("ecconfigd exited: {status}\n{}", self.log());
            }
            assert!(begun.elapsed() < DEADLINE, "ecconfigd is not ready\n{}", self.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("ecconfigd.log")).unwrap_or_default()
    }

    /// Ends the server with SIGKILL.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the server runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Ends the server with SIGTERM.
    pub fn terminate(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the server runs");
        signal(child.id(), nix::sys::signal::Signal::SIGTERM);
        child.wait().unwrap()
    }

    /// A client that is logged in as `admin`.
    pub fn client(&self) -> ApiClient {
        let password = std::fs::read_to_string(self.password_file()).unwrap().trim_end().to_owned();
        let credentials = Credentials::Basic { username: "admin".into(), password: password.into() };
        ApiClient::new(vec![self.url().parse().unwrap()], &std::fs::read_to_string(self.ca()).unwrap(), credentials)
            .unwrap()
    }

    pub fn head(&self, repo: &str) -> Head {
        self.runtime.block_on(self.client().get_json(&format!("/api/v1/repos/{repo}/head"))).unwrap()
    }

    /// Commits files on top of the repository's head.
    pub fn commit(&self, repo: &str, message: &str, files: &[(&str, &str)]) -> Result<CommitResponse, ClientError> {
        let changes = files.iter().map(|(path, text)| ChangeRequest::put(*path, text.as_bytes().to_vec())).collect();
        let request = CommitRequest { base: self.head(repo).revision.into(), message: message.into(), changes };
        self.runtime.block_on(self.client().post_json(&format!("/api/v1/repos/{repo}/commits"), &request))
    }

    pub fn node(&self, node: &str) -> NodeInfo {
        self.runtime.block_on(self.client().get_json(&format!("/api/v1/nodes/{node}"))).unwrap()
    }

    /// Waits until the node's agent reports one of `states` for this revision of `default`.
    pub fn report(&self, node: &str, revision: u64, states: &[ReportState]) -> NodeReport {
        let mut last = None;
        let begun = Instant::now();
        loop {
            let report = self.node(node).reports.into_iter().find(|report| report.program == "agent");
            if let Some(report) = &report
                && report.repos.get("default").is_some_and(|head| head.revision == revision)
                && states.contains(&report.state)
            {
                return report.clone();
            }
            last = report.or(last);
            assert!(begun.elapsed() < DEADLINE, "no report {states:?} about r{revision}; the last: {last:#?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// `git` in `dir`, which trusts the cluster's CA and logs in as `admin`.
    pub fn git(&self, dir: &Path) -> Command {
        let password = std::fs::read_to_string(self.password_file()).unwrap();
        let store = self.dir.path().join("git-credentials");
        std::fs::write(&store, format!("https://admin:{}@{}\n", password.trim_end(), self.address())).unwrap();
        let mut git = git(dir);
        git.arg("-c").arg(format!("http.sslCAInfo={}", self.ca().display()));
        git.arg("-c").arg(format!("credential.helper=store --file {}", store.display()));
        git
    }

    pub fn repo_url(&self, repo: &str) -> String {
        format!("https://admin@{}/{repo}.git", self.address())
    }

    /// `eccfg` with the working copy `wc`, logged in as `admin`.
    pub fn eccfg(&self, wc: &Path) -> Command {
        let mut eccfg = eccluster(self.dir.path());
        eccfg.env("ECCFG_SERVER", self.url()).env("ECCFG_CA", self.ca()).env("ECCFG_WC", wc);
        eccfg.arg("eccfg").args(["--username", "admin", "--password-file"]).arg(self.password_file());
        eccfg
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- ecconfigd\n{}", self.log());
        }
    }
}
