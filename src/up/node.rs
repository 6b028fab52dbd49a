//! The processes of one node: its server, its agent, the agent's web service, and the daemons. They are
//! supervised and restarted.

use std::ffi::{OsStr, OsString};
use std::fs::OpenOptions;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ec_daemon::control::RUN_DIR_VARIABLE;
use ec_daemon::os::node_files::CONFIG_DIR_VARIABLE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};

use super::layout::{Layout, Ports, SERVER_PORT, Sockets, WEB_PORT, node_name};
use super::network;

/// How long a process has between SIGTERM and SIGKILL.
const END_DEADLINE: Duration = Duration::from_secs(10);
/// The node that creates the cluster.
const FIRST: &str = "n1";
/// The timeout for joining, which includes the start of the first node.
const JOIN_DEADLINE: Duration = Duration::from_secs(120);
/// The pause between two attempts to join.
const JOIN_PAUSE: Duration = Duration::from_millis(200);
/// The pause before a process that ended unexpectedly is restarted.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// How the nodes are connected, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    /// Each node has a network namespace.
    Own(&'static str),
    /// The nodes use ports on the host's loopback address.
    Host(String),
}

/// What this machine permits.
pub(crate) struct Capabilities {
    pub(crate) network: Network,
    /// The process that keeps the namespace with the bridge.
    pub(crate) bridge: Option<Child>,
    /// Why the agent cannot run checks, if it cannot: they need a private mount namespace.
    pub(crate) no_checks: Option<String>,
}

/// A node and its programs.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) ports: Ports,
    dir: PathBuf,
    data: PathBuf,
    exe: PathBuf,
    sockets: Sockets,
    holder: Option<Child>,
    /// The server's address for the other nodes.
    cluster_address: SocketAddr,
    /// The addresses of all servers for the host, the node's own first.
    servers: Vec<SocketAddr>,
    /// The addresses of all servers for the nodes, the node's own first.
    cluster_addresses: Vec<SocketAddr>,
    /// The data directory of the first node, with the admin's password and the CA.
    first: PathBuf,
    /// True once the node has joined the cluster. Programs that need its identity wait for that.
    member: watch::Sender<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Server,
    Agent,
    Web,
    Logd,
    Cidr,
    Duravip,
}

impl Role {
    const ALL: [Role; 6] = [Role::Server, Role::Logd, Role::Web, Role::Cidr, Role::Duravip, Role::Agent];

    /// The programs of each node. The daemons need a network of their own: their ports are the same on all
    /// nodes, and virtual addresses on the host's interfaces would change the host.
    pub(crate) fn all(network: &Network) -> &'static [Role] {
        match network {
            Network::Own(_) => &Self::ALL,
            Network::Host(_) => &[Role::Server, Role::Web, Role::Agent],
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Role::Server => "ecconfigd",
            Role::Agent => "agent",
            Role::Web => "web",
            Role::Logd => "logd",
            Role::Cidr => "cidr",
            Role::Duravip => "duravip",
        }
    }
}

/// A change in the life of a program.
pub(crate) enum Event {
    /// With its process id.
    Started(Role, u32),
    /// It ended unexpectedly, with this status, and is restarted.
    Ended(Role, String),
    /// It could not be started, and there is no further attempt.
    Failed(Role, anyhow::Error),
}

impl Node {
    /// Creates the node's namespace. On the first run, also sets up its data directory.
    pub(crate) async fn prepare(
        layout: &Layout,
        number: u8,
        (ports, sockets): (Ports, Sockets),
        servers: &[SocketAddr],
        capabilities: &Capabilities,
    ) -> anyhow::Result<Node> {
        let name = node_name(number);
        let dir = layout.node(&name);
        std::fs::create_dir_all(dir.join("run")).with_context(|| format!("cannot make {}", dir.display()))?;
        let exe = std::env::current_exe().context("cannot find this program's own file")?;
        let holder = match capabilities.bridge.as_ref().and_then(Child::id) {
            Some(bridge) => Some(hold_network(&exe, Some((bridge, number))).await?),
            None => None,
        };
        let cluster_addresses: Vec<SocketAddr> = match holder {
            Some(_) => (1..).take(servers.len()).map(|number| (network::address(number), SERVER_PORT).into()).collect(),
            None => servers.to_vec(),
        };
        let own = usize::from(number) - 1;
        let own_first = |all: &[SocketAddr]| {
            let mut all = all.to_vec();
            all[..=own].rotate_right(1);
            all
        };
        let (cluster_address, data, first) = (cluster_addresses[own], layout.data(&name), layout.data(FIRST));
        let (servers, cluster_addresses) = (own_first(servers), own_first(&cluster_addresses));
        let member = watch::Sender::new(data.join("ecconfigd.toml").exists());
        let node = Node {
            name,
            ports,
            data,
            dir,
            exe,
            sockets,
            holder,
            cluster_address,
            servers,
            cluster_addresses,
            first,
            member,
        };
        if node.name == FIRST {
            node.init().await?;
            node.member.send_replace(true);
        }
        node.write_agent_files(capabilities.no_checks.is_none())?;
        Ok(node)
    }

    pub(crate) fn has_joined(&self) -> bool {
        *self.member.borrow()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.ports.server_address()
    }

    pub(crate) fn web_address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports.web))
    }

    /// Runs a program until `stop` changes, and restarts it whenever it ends before that.
    pub(crate) async fn supervise(&self, role: Role, events: mpsc::Sender<Event>, mut stop: watch::Receiver<bool>) {
        let joined = tokio::select! {
            joined = self.wait_for_membership(role) => joined,
            _ = stop.changed() => return,
        };
        if let Err(error) = joined {
            let _ = events.send(Event::Failed(role, error)).await;
            return;
        }
        while !*stop.borrow() {
            let mut child = match self.start(role) {
                Ok(child) => child,
                Err(error) => {
                    let _ = events.send(Event::Failed(role, error)).await;
                    return;
                }
            };
            let _ = events.send(Event::Started(role, child.id().unwrap_or_default())).await;
            tokio::select! {
                status = child.wait() => {
                    let status = status.map_or_else(|cause| cause.to_string(), |status| status.to_string());
                    let _ = events.send(Event::Ended(role, status)).await;
                    let _ = tokio::time::timeout(RESTART_PAUSE, stop.changed()).await;
                }
                _ = stop.changed() => end(&mut child).await,
            }
        }
    }

    /// Takes a backup of the cluster, with a new key.
    pub(crate) async fn back_up(&self, layout: &Layout) -> anyhow::Result<()> {
        let (key, recipient) = ec_daemon::backup::new_key();
        self.run(self.as_admin(layout).args(["backup", "--recipient", &recipient]).arg(layout.backup())).await?;
        Ok(ec_daemon::os::files::write_atomic(&layout.backup_key(), key.as_bytes(), 0o600)?)
    }

    /// Creates the user's working copy, unless an earlier run has.
    pub(crate) async fn check_out(&self, layout: &Layout) -> anyhow::Result<()> {
        let root = layout.working_copy();
        if !root.join("default").exists() {
            let arguments = ["bootstrap", "--subcluster", "default", "--node", &self.name, "--wc"];
            self.run(self.as_admin(layout).args(arguments).arg(root)).await?;
        }
        Ok(())
    }

    /// Removes the namespace. The node's programs must have ended.
    pub(crate) async fn close(mut self) {
        if let Some(holder) = &mut self.holder {
            let _ = holder.kill().await;
        }
    }

    async fn init(&self) -> anyhow::Result<()> {
        // The admin password is written last. Without it an earlier init was interrupted, and is repeated.
        if self.data.join("admin-password").exists() {
            return Ok(());
        }
        let address = self.cluster_address.to_string();
        let mut init = self.tool(&["ecconfigd", "init", "--node", &self.name, "--listen", &address]);
        self.run(init.args(["--advertise", &address, "--data"]).arg(&self.data))
            .await
            .with_context(|| format!("ecconfigd init of {}", self.name))?;
        Ok(())
    }

    /// Waits until the node has joined the cluster. The task of its server is the one that joins.
    async fn wait_for_membership(&self, role: Role) -> anyhow::Result<()> {
        let mut member = self.member.subscribe();
        if role == Role::Server && !*member.borrow() {
            self.join().await.with_context(|| format!("{} could not join the cluster", self.name))?;
            self.member.send_replace(true);
        }
        member.wait_for(|member| *member).await?;
        Ok(())
    }

    /// Joins like any other machine: with a one-time token that an administrator creates.
    async fn join(&self) -> anyhow::Result<()> {
        let (others, kept) = (urls(&self.servers[1..]), self.dir.join("join-token"));
        // An interrupted join is repeated with the same token.
        if !kept.exists() {
            let mut token =
                self.tool(&["eccfg", "node", "token", "--as-server", "--username", "admin", "--password-file"]);
            token.arg(self.first.join("admin-password")).arg("--ca").arg(self.first.join("ca.pem"));
            token.args(server_options(&others));
            let printed = self.retry_until_served(&mut token).await?;
            ec_daemon::os::files::write_atomic(&kept, &printed, 0o600)?;
        }
        let address = self.cluster_address.to_string();
        let mut join = self.tool(&["ecconfigd", "join", "--node", &self.name, "--listen", &address]);
        join.args(["--advertise", &address, "--token-file"]).arg(&kept).args(server_options(&others));
        self.retry_until_served(join.arg("--data").arg(&self.data)).await?;
        // The token is used up.
        let _ = std::fs::remove_file(&kept);
        Ok(())
    }

    /// Repeats a command that needs a server until it succeeds, or until the deadline.
    async fn retry_until_served(&self, command: &mut Command) -> anyhow::Result<Vec<u8>> {
        let begun = tokio::time::Instant::now();
        loop {
            match self.run(command).await {
                Err(_) if begun.elapsed() < JOIN_DEADLINE => tokio::time::sleep(JOIN_PAUSE).await,
                done => return done,
            }
        }
    }

    /// `eccfg` with the login of the admin user.
    fn as_admin(&self, layout: &Layout) -> Command {
        let mut eccfg = self.tool(&["eccfg", "--username", "admin", "--password-file"]);
        eccfg.arg(layout.password()).arg("--ca").arg(layout.ca()).args(server_options(&urls(&self.servers)));
        eccfg
    }

    /// A command of this binary, without the environment variables of another cluster.
    fn tool(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.exe);
        command.args(arguments).stdin(Stdio::null());
        self.keep_inside(&mut command);
        for name in
            ["ECCFG_SERVER", "ECCFG_CA", "ECCFG_USERNAME", "ECCFG_PASSWORD", "ECCFG_PROXY", "ECCFG_TOKEN", "ECCFG_WC"]
        {
            command.env_remove(name);
        }
        command
    }

    /// Gives a program the node's directories instead of the machine's, which root could write to.
    fn keep_inside(&self, command: &mut Command) {
        command.env(RUN_DIR_VARIABLE, self.dir.join("run")).env(CONFIG_DIR_VARIABLE, self.dir.join("etc"));
    }

    /// The standard output of a command that succeeds.
    async fn run(&self, command: &mut Command) -> anyhow::Result<Vec<u8>> {
        let output = command.kill_on_drop(true).output().await?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim_end());
        }
        Ok(output.stdout)
    }

    /// Tells the server where browsers reach all of them: the host's ports, not the nodes' own addresses.
    fn write_console_addresses(&self) -> anyhow::Result<()> {
        let path = self.data.join("ecconfigd.toml");
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let addresses = toml::Value::from(urls(&self.servers));
        let rest: String =
            text.lines().filter(|line| !line.starts_with("console = ")).map(|line| format!("{line}\n")).collect();
        Ok(ec_daemon::os::files::write_atomic(&path, format!("console = {addresses}\n{rest}").as_bytes(), 0o600)?)
    }

    fn start(&self, role: Role) -> anyhow::Result<Child> {
        if role == Role::Server {
            self.write_console_addresses()?;
        }
        let log = self.dir.join(format!("{}.log", role.name()));
        let output = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("cannot open {}", log.display()))?;
        let mut command = Command::new(&self.exe);
        command.arg("up-launch").arg("--parent").arg(std::process::id().to_string());
        if let Some(holder) = self.holder.as_ref().and_then(Child::id) {
            command.arg("--join").arg(holder.to_string());
        }
        // An inheritable copy of the socket that this role serves. It has to stay open until the child is
        // spawned.
        let socket = self.inheritable(role)?;
        if let Some(socket) = &socket {
            command.arg("--listen-fd").arg(socket.as_raw_fd().to_string());
        }
        command.arg("--").arg(&self.exe).args(self.arguments(role));
        self.keep_inside(&mut command);
        command.env_remove("ECCFG_PASSWORD").env_remove("ECCFG_PROXY").env_remove("ECCFG_TOKEN");
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).process_group(0).kill_on_drop(true);
        command.spawn().with_context(|| format!("cannot start {} of {}", role.name(), self.name))
    }

    /// Copies the role's socket. `dup` clears close-on-exec, so the next child that is started inherits the
    /// copy.
    fn inheritable(&self, role: Role) -> anyhow::Result<Option<std::os::fd::OwnedFd>> {
        let socket = match role {
            Role::Server => &self.sockets.server,
            Role::Web => &self.sockets.web,
            Role::Agent | Role::Logd | Role::Cidr | Role::Duravip => return Ok(None),
        };
        Ok(Some(nix::unistd::dup(socket).context("cannot copy a listening socket")?))
    }

    fn arguments(&self, role: Role) -> Vec<OsString> {
        // In its own network, the service also answers for the virtual address.
        let own: SocketAddr = (Ipv4Addr::UNSPECIFIED, WEB_PORT).into();
        let listen = if self.holder.is_some() { own } else { self.web_address() }.to_string();
        let path = |name: &str| self.dir.join(name).into_os_string();
        let strings = |list: &[&str]| list.iter().map(OsString::from).collect::<Vec<_>>();
        match role {
            Role::Server => [strings(&["ecconfigd", "run", "--data"]), vec![self.data.clone().into()]].concat(),
            Role::Web => {
                [strings(&["up-web", "serve", "--node", &self.name, "--listen", &listen, "--wc"]), vec![path("conf")]]
                    .concat()
            }
            Role::Agent => {
                self.follower(&["eccfg", "agent"], "agent", &[("--wc", path("conf")), ("--config", path("etc"))])
            }
            Role::Duravip => self.follower(&["duravip", "run"], "duravip", &[]),
            Role::Logd => self.follower(&["logd", "run"], "logd", &[("--sinks", path("etc"))]),
            Role::Cidr => self.follower(&["cidr", "run"], "cidr", &[("--logs", path("logd/journal"))]),
        }
    }

    /// The arguments of a program that follows the node's configuration, with its data in the node's
    /// directory.
    fn follower(&self, program: &[&str], data: &str, more: &[(&str, OsString)]) -> Vec<OsString> {
        let mut all: Vec<OsString> = program.iter().map(OsString::from).collect();
        all.extend(["--node", &self.name].map(OsString::from));
        all.extend(server_options(&urls(&self.cluster_addresses)).map(OsString::from));
        let own = [("--data", self.dir.join(data).into()), ("--identity", self.data.join("identity").into())];
        for (option, value) in own.iter().chain(more) {
            all.extend([OsString::from(option), value.clone()]);
        }
        all
    }

    /// Writes `agent.toml`, which has the commands that check, reload and verify the web service. It is
    /// written at each run, because it names this binary. Where checks cannot be isolated each of them would
    /// fail and block every update. It has none there, and an invalid document fails at `reload` and is
    /// rolled back.
    fn write_agent_files(&self, checks: bool) -> anyhow::Result<()> {
        let etc = self.dir.join("etc");
        std::fs::create_dir_all(&etc).with_context(|| format!("cannot make {}", etc.display()))?;
        let command = |verb: &str, more: &[&OsStr]| -> toml::Value {
            let argv = [self.exe.as_os_str(), "up-web".as_ref(), verb.as_ref()];
            argv.iter()
                .chain(more)
                .map(|argument| toml::Value::from(&*argument.to_string_lossy()))
                .collect::<Vec<_>>()
                .into()
        };
        let conf = self.dir.join("conf");
        let wc: [&OsStr; 4] = ["--node".as_ref(), self.name.as_ref(), "--wc".as_ref(), conf.as_ref()];
        let mut service = toml::Table::new();
        service.insert("name".into(), "web".into());
        let globs = ["default/web/**".to_owned(), "global/web/**".to_owned(), format!("{}/web/**", self.name)];
        service.insert("paths".into(), toml::Value::from(globs.to_vec()));
        if checks {
            service.insert("check".into(), command("check", &wc));
        }
        service.insert("reload".into(), command("reload", &[]));
        service.insert("verify".into(), command("verify", &[]));
        // It asks the process itself, which answers for what it has loaded: once is enough.
        service.insert("settle".into(), "0s".into());
        service.insert("timeout".into(), "10s".into());
        let mut document = toml::Table::new();
        document.insert("service".into(), vec![toml::Value::Table(service)].into());
        ec_daemon::os::files::write_atomic(&etc.join("agent.toml"), toml::to_string(&document)?.as_bytes(), 0o600)?;
        Ok(())
    }
}

fn urls(servers: &[SocketAddr]) -> Vec<String> {
    servers.iter().map(|server| format!("https://{server}")).collect()
}

/// `--server URL` for each.
fn server_options(urls: &[String]) -> impl Iterator<Item = &str> {
    urls.iter().flat_map(|url| ["--server", url.as_str()])
}

/// Starts the process that leads the host to the virtual address, in the network of the bridge.
pub(crate) fn start_forwarder(bridge: u32, socket: &std::net::TcpListener, log: &Path) -> anyhow::Result<Child> {
    let exe = std::env::current_exe().context("cannot find this program's own file")?;
    let output = OpenOptions::new().create(true).append(true).open(log)?;
    let inherited = nix::unistd::dup(socket).context("cannot copy a listening socket")?;
    let to = SocketAddr::from((network::VIRTUAL_ADDRESS, WEB_PORT));
    let mut command = Command::new(&exe);
    command.args(["up-launch", "--parent", &std::process::id().to_string(), "--join", &bridge.to_string()]);
    command.args(["--listen-fd", &inherited.as_raw_fd().to_string(), "--"]).arg(&exe);
    command.args(["up-forward", "--to", &to.to_string()]);
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).process_group(0).kill_on_drop(true);
    command.spawn().context("cannot start the process that leads to the virtual address")
}

/// Probes what this machine permits, and creates the bridge if possible. An existing cluster keeps its kind
/// of network, because its members are stored with their addresses.
pub(crate) async fn probe_capabilities(layout: &Layout) -> anyhow::Result<Capabilities> {
    let bridged = layout.has_bridge()?;
    let (network, bridge) = match bridged {
        Some(false) => (Network::Host("as this cluster was made".into()), None),
        _ => match bridge().await {
            Ok(bridge) => (Network::Own(own_network_reason()), Some(bridge)),
            Err(error) if bridged.is_some() => bail!(
                "the nodes of this cluster reach each other through network namespaces, which cannot be created now: {error:#}\n\
                 hint: run it as it was run before, or name another directory with --dir"
            ),
            Err(error) => (Network::Host(format!("{error:#}")), None),
        },
    };
    Ok(Capabilities {
        network,
        bridge,
        no_checks: try_check(layout.dir()).await.err().map(|error| format!("{error:#}")),
    })
}

impl Capabilities {
    /// Removes the bridge. The nodes' namespaces must be gone.
    pub(crate) async fn close(mut self) {
        if let Some(bridge) = &mut self.bridge {
            let _ = bridge.kill().await;
        }
    }
}

fn own_network_reason() -> &'static str {
    if nix::unistd::Uid::effective().is_root() { "running as root" } else { "user namespaces are allowed" }
}

/// Runs an empty check in the same way as the agent.
async fn try_check(dir: &Path) -> anyhow::Result<()> {
    let exe = std::env::current_exe().context("cannot find this program's own file")?;
    let mut command = Command::new(&exe);
    command.args(["eccfg", "agent-isolate", "--staged"]).arg(dir).arg("--over").arg(dir).arg("--");
    let output = command.arg(&exe).arg("--version").stdin(Stdio::null()).output().await?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    bail!("{}", message.lines().next().unwrap_or_default().trim_start_matches("error: "))
}

/// Creates the bridge, and connects a namespace to it as a test that nodes can be connected.
async fn bridge() -> anyhow::Result<Child> {
    let exe = std::env::current_exe().context("this program's own file cannot be found")?;
    let bridge = hold_network(&exe, None).await?;
    let number = bridge.id().context("the process that holds the bridge has ended")?;
    let mut tried = hold_network(&exe, Some((number, u8::MAX))).await?;
    let _ = tried.kill().await;
    Ok(bridge)
}

/// Starts a process that keeps a namespace (the bridge's, or that of a node connected to it), and waits until
/// it is ready.
async fn hold_network(exe: &Path, wired_to: Option<(u32, u8)>) -> anyhow::Result<Child> {
    let mut command = Command::new(exe);
    command.args(["up-launch", "--hold", "--parent"]).arg(std::process::id().to_string());
    if let Some((bridge, number)) = wired_to {
        command.arg("--wired-to").args([bridge.to_string(), number.to_string()]);
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).kill_on_drop(true);
    let mut holder = command.spawn().context("cannot start the process that holds a network namespace")?;
    let mut line = String::new();
    if let Some(output) = holder.stdout.take() {
        BufReader::new(output).read_line(&mut line).await?;
    }
    if line.trim_end() == "ready" {
        return Ok(holder);
    }
    let output = holder.wait_with_output().await?;
    bail!("{}", String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("error: "))
}

/// Ends a program with SIGTERM, and with SIGKILL after the deadline.
async fn end(child: &mut Child) {
    let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) else { return };
    let _ = kill(Pid::from_raw(id), Signal::SIGTERM);
    if tokio::time::timeout(END_DEADLINE, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}
