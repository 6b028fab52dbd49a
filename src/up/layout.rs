//! The files of `eccluster up`, from which a later run resumes the same cluster.
//!
//! ```text
//! DIR/up.toml            the ports, so that clone URLs stay valid, and whether the nodes are connected by a bridge
//! DIR/lock               held while `up` runs
//! DIR/details.txt        the processes, addresses and credential files of the last start
//! DIR/env                to be sourced: the cluster's address and credentials for eccfg
//! DIR/netrc              the admin user for curl (0600)
//! DIR/git-credentials    the admin user for git's credential store (0600)
//! DIR/backup.age         a backup, taken at a start if there is none of the last week
//! DIR/backup.key         its key (0600)
//! DIR/bin/               a link to each program
//! DIR/work/              the user's working copy
//! DIR/logs/              the aggregated logs of all nodes
//! DIR/n1/data/           ecconfigd's data directory
//! DIR/n2/join-token      the node's join token, until it has joined (0600)
//! DIR/n1/conf/           the node's working copy
//! DIR/n1/etc/            the node-local files, such as agent.toml
//! DIR/n1/agent/          the agent's state; likewise duravip/, logd/ and cidr/
//! DIR/n1/run/            control sockets
//! DIR/n1/*.log           the output of each process
//! ```

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use ec_daemon::os::files::write_atomic;
use serde::{Deserialize, Serialize};

/// The preferred ports of the first node's server (contract.md) and web service. Each further node has the
/// next ones.
pub(crate) const SERVER_PORT: u16 = 2027;
pub(crate) const WEB_PORT: u16 = 8027;
/// The preferred port that leads to the virtual address.
const ADDRESS_PORT: u16 = 8026;

const STATE_FILE: &str = "up.toml";

/// The directory of a cluster that `eccluster up` runs.
pub(crate) struct Layout {
    dir: PathBuf,
}

/// The sockets on which the host reaches a node. They stay open while the node's programs restart.
pub(crate) struct Sockets {
    pub(crate) server: TcpListener,
    pub(crate) web: TcpListener,
}

/// The ports of one node on the host's loopback address.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ports {
    pub(crate) server: u16,
    pub(crate) web: u16,
}

impl Ports {
    pub(crate) fn server_address(self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.server))
    }
}

/// The content of `up.toml`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct State {
    /// True if the nodes have addresses of their own on a bridge, false if they use the host's ports.
    #[serde(rename = "wired", default)]
    bridged: bool,
    /// The port that leads to the virtual address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    address: Option<u16>,
    #[serde(default)]
    node: BTreeMap<String, Ports>,
}

impl Layout {
    /// Opens or creates the directory. Only its owner may read it, because it contains credentials.
    pub(crate) fn open(dir: Option<PathBuf>) -> anyhow::Result<Layout> {
        let dir = match dir {
            Some(dir) => dir,
            None => default_dir()?,
        };
        let dir = std::path::absolute(&dir).with_context(|| format!("cannot resolve {}", dir.display()))?;
        use std::os::unix::fs::DirBuilderExt as _;
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .with_context(|| format!("cannot make {}", dir.display()))?;
        Ok(Layout { dir })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn node(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(crate) fn data(&self, node: &str) -> PathBuf {
        self.node(node).join("data")
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.data("n1").join("ca.pem")
    }

    pub(crate) fn password(&self) -> PathBuf {
        self.data("n1").join("admin-password")
    }

    pub(crate) fn working_copy(&self) -> PathBuf {
        self.dir.join("work")
    }

    pub(crate) fn details(&self) -> PathBuf {
        self.dir.join("details.txt")
    }

    pub(crate) fn backup(&self) -> PathBuf {
        self.dir.join("backup.age")
    }

    pub(crate) fn backup_key(&self) -> PathBuf {
        self.dir.join("backup.key")
    }

    /// True if the nodes of this cluster are connected by a bridge; `None` before the first run.
    pub(crate) fn has_bridge(&self) -> anyhow::Result<Option<bool>> {
        let state = read_state(&self.dir.join(STATE_FILE))?;
        Ok((!state.node.is_empty()).then_some(state.bridged))
    }

    /// The number of nodes that this cluster has; 0 before the first run.
    pub(crate) fn node_count(&self) -> anyhow::Result<u8> {
        let state = read_state(&self.dir.join(STATE_FILE))?;
        u8::try_from(state.node.len()).context("up.toml names too many nodes")
    }

    /// Binds the ports of these nodes: those of the last run, else the preferred ones, else any free ones.
    /// The sockets stay open, so that no other process can take the ports.
    pub(crate) fn open_ports(&self, count: u8, bridged: bool) -> anyhow::Result<Vec<(Ports, Sockets)>> {
        let path = self.dir.join(STATE_FILE);
        let mut state = read_state(&path)?;
        state.bridged = bridged;
        let mut opened = Vec::new();
        for (step, number) in (0u16..).zip(1..=count) {
            let node = node_name(number);
            let sockets = match state.node.get(&node) {
                Some(ports) => Sockets { server: known_port(ports.server, &node)?, web: known_port(ports.web, &node)? },
                None => Sockets { server: free_port(SERVER_PORT + step)?, web: free_port(WEB_PORT + step)? },
            };
            let ports = Ports { server: sockets.server.local_addr()?.port(), web: sockets.web.local_addr()?.port() };
            state.node.insert(node, ports);
            opened.push((ports, sockets));
        }
        write_atomic(&path, toml::to_string(&state)?.as_bytes(), 0o600)?;
        Ok(opened)
    }

    /// Binds the port that leads to the virtual address: that of the last run if it is free.
    pub(crate) fn open_address_port(&self) -> anyhow::Result<TcpListener> {
        let path = self.dir.join(STATE_FILE);
        let mut state = read_state(&path)?;
        let socket = free_port(state.address.unwrap_or(ADDRESS_PORT))?;
        state.address = Some(socket.local_addr()?.port());
        write_atomic(&path, toml::to_string(&state)?.as_bytes(), 0o600)?;
        Ok(socket)
    }

    /// Writes the files with which git, curl and eccfg find the cluster. The password is only in files, never
    /// in arguments.
    pub(crate) fn write_credentials(&self, servers: &[SocketAddr]) -> anyhow::Result<()> {
        let path = self.password();
        let password = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let password = password.trim_end();
        let urls: Vec<String> = servers.iter().map(|server| format!("https://{server}")).collect();
        let netrc = format!("machine {} login admin password {password}\n", Ipv4Addr::LOCALHOST);
        write_atomic(&self.dir.join("netrc"), netrc.as_bytes(), 0o600)?;
        write_atomic(
            &self.dir.join("git-credentials"),
            servers.iter().map(|server| format!("https://admin:{password}@{server}\n")).collect::<String>().as_bytes(),
            0o600,
        )?;
        let env = format!(
            "# how eccfg finds the cluster of {dir}; source it\nexport PATH={dir}/bin:\"$PATH\"\nexport ECCLUSTER_CONFIG={dir}/n1/etc ECCLUSTER_RUN={dir}/n1/run\nexport ECCFG_SERVER={urls}\nexport ECCFG_CA={ca}\n\
             export ECCFG_USERNAME=admin\nECCFG_PASSWORD=$(cat {path})\nexport ECCFG_PASSWORD\n",
            dir = quoted(&self.dir),
            urls = urls.join(","),
            ca = quoted(&self.ca()),
            path = quoted(&path)
        );
        Ok(write_atomic(&self.dir.join("env"), env.as_bytes(), 0o600)?)
    }
}

pub(crate) fn node_name(number: u8) -> String {
    format!("n{number}")
}

/// Quotes a path for a shell.
pub(crate) fn quoted(path: &Path) -> String {
    ec_wire::text::shell_word(&path.display().to_string())
}

fn default_dir() -> anyhow::Result<PathBuf> {
    if let Some(dir) = std::env::var_os("XDG_STATE_HOME").filter(|value| !value.is_empty()) {
        return Ok(PathBuf::from(dir).join("eccluster/up"));
    }
    match std::env::var_os("HOME").filter(|value| !value.is_empty()) {
        Some(home) => Ok(PathBuf::from(home).join(".local/state/eccluster/up")),
        None => bail!("neither XDG_STATE_HOME nor HOME is set: name a directory with --dir"),
    }
}

fn read_state(path: &Path) -> anyhow::Result<State> {
    match std::fs::read_to_string(path) {
        Ok(text) => toml::from_str(&text).with_context(|| format!("cannot read {}", path.display())),
        Err(missing) if missing.kind() == std::io::ErrorKind::NotFound => Ok(State::default()),
        Err(cause) => Err(cause).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Binds a port of the last run. There is no alternative: clones have it in their remote URLs.
fn known_port(port: u16, node: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).with_context(|| {
        format!("cannot listen on 127.0.0.1:{port}, which {node} had at its last run and others may have noted")
    })
}

/// Binds the preferred port on the loopback address, or one that the kernel chooses if that is taken.
fn free_port(wanted: u16) -> anyhow::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, wanted))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .context("no free port on 127.0.0.1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_kept_and_distinct() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::open(Some(dir.path().join("up"))).unwrap();
        let ports =
            |opened: Vec<(Ports, Sockets)>| -> Vec<Ports> { opened.into_iter().map(|(ports, _)| ports).collect() };
        assert_eq!(layout.has_bridge().unwrap(), None);
        let opened = layout.open_ports(3, true).unwrap();
        let taken = layout.open_ports(3, true).err().expect("they are open").to_string();
        assert!(taken.contains("which n1 had at its last run"), "{taken}");
        let first = ports(opened);
        let mut all: Vec<u16> = first.iter().flat_map(|ports| [ports.server, ports.web]).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 6);
        assert_eq!(first, ports(layout.open_ports(3, true).unwrap()));
        assert_eq!((layout.has_bridge().unwrap(), layout.node_count().unwrap()), (Some(true), 3));
    }

    #[test]
    fn path_is_quoted_for_shells() {
        assert_eq!(quoted(Path::new("/srv/up")), "/srv/up");
        assert_eq!(quoted(Path::new("/srv/it's here")), r"'/srv/it'\''s here'");
    }
}
