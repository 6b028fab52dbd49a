//! A real agent on the node of a [`Server`].

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

use crate::{Server, eccluster, signal};

/// The agent of node `n1`.
pub struct Agent {
    /// The root of the working copy.
    pub wc: PathBuf,
    /// The directory of `agent.toml` and `boot.toml`.
    pub config: PathBuf,
    log: PathBuf,
    dir: PathBuf,
    url: String,
    identity: PathBuf,
    child: Option<Child>,
}

impl Agent {
    /// An agent with this `agent.toml`, not started yet. `@WC@` in the text becomes the working copy's path.
    pub fn new(server: &Server, agent_toml: &str) -> Agent {
        let dir = server.dir.path().join("n1");
        let (wc, config) = (dir.join("conf"), dir.join("etc"));
        std::fs::create_dir_all(&config).unwrap();
        std::fs::write(config.join("agent.toml"), agent_toml.replace("@WC@", wc.to_str().unwrap())).unwrap();
        let (log, identity) = (dir.join("agent.log"), server.data().join("identity"));
        Agent { wc, config, log, dir, url: server.url(), identity, child: None }
    }

    pub fn command(&self) -> Command {
        let mut agent = self.command_without_server();
        agent.args(["--server", &self.url]);
        agent
    }

    /// Without `--server`, the agent reads the servers from `boot.toml`.
    fn command_without_server(&self) -> Command {
        let mut agent = eccluster(&self.dir);
        agent.args(["eccfg", "agent", "--node", "n1", "--wc"]).arg(&self.wc);
        agent
            .arg("--config")
            .arg(&self.config)
            .arg("--data")
            .arg(self.dir.join("agent"))
            .arg("--identity")
            .arg(&self.identity);
        agent
    }

    pub fn spawn(&mut self) {
        let command = self.command();
        self.spawn_command(command);
    }

    /// Starts an agent that finds its servers in `boot.toml`.
    pub fn spawn_without_server(&mut self) {
        let command = self.command_without_server();
        self.spawn_command(command);
    }

    /// Starts an agent that kills itself at a fault point (`repos::worktree::fault`).
    pub fn spawn_with_fault(&mut self, point: &str) {
        let mut command = self.command();
        command.env("ECCFG_FAULT", point);
        self.spawn_command(command);
    }

    pub fn spawn_command(&mut self, mut command: Command) {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(&self.log).unwrap();
        self.child = Some(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    /// The agent's HOME. `run/` in it has the control socket, `agent/` the agent's state.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the agent runs").id()
    }

    /// Waits until the agent exits by itself.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.take().expect("the agent runs").wait().unwrap()
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.as_mut().is_none_or(|child| child.try_wait().unwrap().is_some())
    }

    /// Ends the agent with SIGKILL, if it runs.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn send_sighup(&self) {
        signal(self.pid(), nix::sys::signal::Signal::SIGHUP);
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- agent\n{}", self.log());
        }
    }
}
