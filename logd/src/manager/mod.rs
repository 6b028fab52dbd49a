//! The manager: reads the logs of all nodes and writes aggregated files.
//!
//! A node is a manager if `[managers]` has its name. A new configuration opens and closes connections, and
//! changes names and modes of files; blocks in progress are not affected. The state is one directory, and a
//! restarted manager continues from it.

pub mod archive;
pub mod catalog;
pub mod coverage;
mod endings;
pub mod files;
mod floods;
mod foreign;
mod generation;
pub mod identity;
pub mod index;
mod inventory;
pub mod janitor;
pub(crate) mod losses;
mod mounts;
pub mod ownership;
mod record;
pub mod scope;
pub mod source;
pub mod state;
pub mod survey;
pub mod time_index;
pub mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::cluster::{Cluster, Node as ClusterNode};
use config_documents::schema::logd::{Logd, Manager as Settings, PathPattern};
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use files::{Claims, FileOptions};
use janitor::Rules;
use ownership::Ownership;
use source::{MAX_BLOCKS, Node, Shared};
use survey::Survey;
use writer::{ManagerMetrics, Output, Sources, Writer, WriterError, WriterHandle};

use crate::notes::Notes;
use crate::wire::Credentials;
use crate::{mount, path};

/// The directory of the state, relative to the daemon's data directory.
pub const STATE: &str = "manager";

/// The interval at which a directory that failed its check is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// What notes of a manager are about.
const MOUNT: &str = "the directory of aggregated files";
const UNLISTED: &str = "the manager's entry in cluster.toml";

#[derive(Debug)]
pub struct Manager {
    shared: Shared,
    output: watch::Sender<Output>,
    rules: watch::Sender<Rules>,
    nodes: BTreeMap<String, (Node, CancellationToken)>,
    tasks: TaskTracker,
    stop: CancellationToken,
    stop_writer: CancellationToken,
    thread: std::thread::JoinHandle<()>,
    ownership: Ownership,
    survey: Survey,
    notes: Notes,
    /// The directory of the files that was checked last.
    checked: PathBuf,
    /// Ends its checks.
    end_checks: CancellationToken,
}

/// What a manager needs to know of its node.
#[derive(Debug, Clone)]
pub struct Home {
    pub node: String,
    pub subcluster: String,
    /// The daemon's data directory.
    pub data: PathBuf,
    pub credentials: Credentials,
    /// The address of the node's own log service.
    pub own_address: Option<String>,
    /// Cancelled when the manager cannot continue.
    pub failed: CancellationToken,
    pub notes: Notes,
}

impl Manager {
    /// Opens the state and starts the writer. Nodes are read from the first [`Manager::configure`] on.
    pub fn start(home: &Home, logd: &Logd, settings: &Settings, cluster: &Cluster) -> Result<Self, WriterError> {
        let (output, output_changes) = watch::channel(output_of(home, logd, settings, None));
        let (rules, rules_changes) = watch::channel(rules_of(home, logd, settings, cluster));
        let ownership = Ownership::new(&home.node);
        ownership.configure(possible_managers(home, logd, cluster), settings.dir_mode.0);
        let claims = Claims::default();
        let (stop, stop_writer) = (CancellationToken::new(), CancellationToken::new());
        let dir = home.data.join(STATE);
        let context = writer::Context {
            output: output_changes,
            claims: claims.clone(),
            ownership: ownership.clone(),
            notes: home.notes.clone(),
            stop: stop_writer.clone(),
            failed: home.failed.clone(),
        };
        let (writer, thread) = Writer::start(&dir, &home.node, context)?;
        let tasks = TaskTracker::new();
        let identity = writer.identity.clone();
        let survey = Survey::open(writer.clone(), rules_changes.clone());
        let janitor = janitor::run(
            home.data.clone(),
            rules_changes,
            claims,
            ownership.clone(),
            identity,
            survey.clone(),
            stop.clone(),
        );
        tasks.spawn(once_present(writer.present.clone(), stop.clone(), janitor));
        let blocks = Arc::new(Semaphore::new(MAX_BLOCKS));
        let begun_us = writer.positions.borrow().is_empty().then(path::now_us);
        let shared =
            Shared { own_name: home.node.clone(), credentials: home.credentials.clone(), writer, blocks, begun_us };
        Ok(Self {
            shared,
            output,
            rules,
            nodes: BTreeMap::new(),
            tasks,
            end_checks: stop.child_token(),
            stop,
            stop_writer,
            thread,
            ownership,
            survey,
            notes: home.notes.clone(),
            checked: PathBuf::new(),
        })
    }

    /// Applies a new configuration.
    pub fn configure(&mut self, home: &Home, logd: &Logd, settings: &Settings, cluster: &Cluster) {
        let configured = nodes_of(home, settings, cluster);
        self.ownership.configure(possible_managers(home, logd, cluster), settings.dir_mode.0);
        self.output.send_replace(output_of(home, logd, settings, Some(configured.keys().cloned().collect())));
        self.rules.send_replace(rules_of(home, logd, settings, cluster));
        let root = path::root(&self.output.borrow().pattern);
        self.check_directory(&root);
        self.note_unlisted(home, cluster);
        self.nodes.retain(|name, (node, end)| {
            let stays = configured.get(name) == Some(node);
            if !stays {
                end.cancel();
            }
            stays
        });
        for (name, node) in configured {
            if !self.nodes.contains_key(&name) {
                let end = self.stop.child_token();
                self.tasks.spawn(source::follow(node.clone(), self.shared.clone(), end.clone()));
                self.nodes.insert(name, (node, end));
            }
        }
    }

    /// Checks the locks, renames and syncs of a new directory, until they work. Its files are written in any
    /// case: former releases did not check it.
    fn check_directory(&mut self, dir: &Path) {
        if self.checked == dir {
            return;
        }
        self.checked = dir.into();
        std::mem::replace(&mut self.end_checks, self.stop.child_token()).cancel();
        let (dir, notes, end) = (dir.to_owned(), self.notes.clone(), self.end_checks.clone());
        let mut present = self.shared.writer.present.clone();
        self.tasks.spawn(async move {
            loop {
                // The check creates files.
                let is_present = |pattern: &Option<PathPattern>| pattern.as_ref().map(path::root) == Some(dir.clone());
                let waiting = async { present.wait_for(is_present).await.is_ok() };
                if end.run_until_cancelled(waiting).await != Some(true) {
                    return;
                }
                let problem = problem_of(dir.clone()).await;
                if end.is_cancelled() {
                    return;
                }
                let Some(problem) = problem else { return notes.clear(MOUNT) };
                notes.set(MOUNT, &problem);
                let _ = end.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await;
            }
        });
    }

    fn note_unlisted(&self, home: &Home, cluster: &Cluster) {
        if cluster.nodes.contains_key(&home.node) {
            return self.notes.clear(UNLISTED);
        }
        let text =
            "global/cluster.toml does not name this manager: it reads itself, and the nodes that are named there";
        self.notes.set(UNLISTED, text);
    }

    pub fn writer(&self) -> WriterHandle {
        self.shared.writer.clone()
    }

    pub fn survey(&self) -> Survey {
        self.survey.clone()
    }

    /// The logs that were read, with the position in each.
    pub fn sources(&self) -> Sources {
        self.shared.writer.positions.clone()
    }

    pub fn metrics(&self) -> &Arc<ManagerMetrics> {
        &self.shared.writer.metrics
    }

    /// Ends the streams, waits for the writer's current commit, and closes the state.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.stop_writer.cancel();
        let _ = blocking(move || self.thread.join()).await;
        [MOUNT, UNLISTED, writer::ARCHIVE, writer::DISK, writer::DIVERTED, losses::LOST_LINES, survey::UNRECORDED]
            .iter()
            .for_each(|about| self.notes.clear(about));
    }
}

/// Runs a task once the writer has found its archive.
async fn once_present(
    mut present: watch::Receiver<Option<PathPattern>>,
    stop: CancellationToken,
    task: impl Future<Output = ()>,
) {
    let waiting = async { present.wait_for(Option::is_some).await.is_ok() };
    if stop.run_until_cancelled(waiting).await == Some(true) {
        task.await;
    }
}

/// Why the directory of the files cannot be trusted with them.
async fn problem_of(dir: PathBuf) -> Option<String> {
    let checked = blocking(move || {
        let error = mount::check(&dir).err().filter(|_| dir.is_dir())?;
        Some(format!("aggregated files: {}", Chain(&error)))
    });
    checked.await.ok().flatten()
}

fn output_of(home: &Home, logd: &Logd, settings: &Settings, nodes: Option<BTreeSet<String>>) -> Output {
    let options = FileOptions {
        file: settings.file_mode.0,
        dir: settings.dir_mode.0,
        max_open: usize::try_from(settings.max_open).unwrap_or(usize::MAX),
        max_idle: settings.max_idle.get(),
    };
    let of_logs = logd.logs.values().filter_map(|log| log.retention);
    let longest_retention = settings.retention.map(|retention| of_logs.fold(retention, Ord::max).get());
    Output { pattern: settings.logfile.of_manager(&home.node), options, nodes, longest_retention }
}

fn rules_of(home: &Home, logd: &Logd, settings: &Settings, cluster: &Cluster) -> Rules {
    let nodes = cluster.nodes.values().map(|node| (node.name.clone(), node.subcluster.clone()));
    Rules {
        pattern: settings.logfile.of_manager(&home.node),
        compress: settings.compress,
        retention: settings.retention.map(|retention| retention.get()),
        max_bytes: settings.max_size.map(|size| size.bytes()),
        logs: logd.logs.iter().map(|(name, log)| (name.clone(), log.retention.map(|own| own.get()))).collect(),
        nodes: nodes.chain([(home.node.clone(), home.subcluster.clone())]).collect(),
        file_mode: settings.file_mode.0,
        dir_mode: settings.dir_mode.0,
    }
}

/// The nodes that may be managers: those that `logd.toml` names, and those whose own `logd.toml` may name others,
/// because it has layers that this node does not read.
fn possible_managers(home: &Home, logd: &Logd, cluster: &Cluster) -> BTreeSet<String> {
    let own_groups = cluster.groups_of(&home.node);
    let has_other_layers = |node: &&ClusterNode| {
        node.subcluster != home.subcluster || node.groups.iter().any(|group| !own_groups.contains(group))
    };
    let others = cluster.nodes.values().filter(has_other_layers).map(|node| node.name.clone());
    logd.managers.keys().cloned().chain(others).collect()
}

/// The nodes that this manager reads, with their addresses.
fn nodes_of(home: &Home, settings: &Settings, cluster: &Cluster) -> BTreeMap<String, Node> {
    let mut nodes = BTreeMap::new();
    for (name, node) in &cluster.nodes {
        let node_settings = settings.nodes.get(name);
        if node_settings.is_some_and(|node_settings| !node_settings.pull) {
            continue;
        }
        let subscriber = node_settings.and_then(|node_settings| node_settings.subscriber.clone());
        let subscriber = subscriber.unwrap_or_else(|| settings.subscriber.clone());
        let address = match (&node.address, &home.own_address) {
            (_, Some(own)) if *name == home.node => Some(own.clone()),
            (Some(host), _) => Some(address_of(&host.to_string(), node.ports.logd)),
            (None, _) => None,
        };
        // cluster.toml may name a node before its address is known.
        if let Some(address) = address {
            nodes.insert(name.clone(), Node { name: name.clone(), address, subscriber });
        }
    }
    // Before cluster.toml names any node, a manager has its own logs at least.
    if let Some(own) = &home.own_address
        && !cluster.nodes.contains_key(&home.node)
        && settings.nodes.get(&home.node).is_none_or(|node| node.pull)
    {
        let subscriber = settings.nodes.get(&home.node).and_then(|node| node.subscriber.clone());
        let subscriber = subscriber.unwrap_or_else(|| settings.subscriber.clone());
        nodes.insert(home.node.clone(), Node { name: home.node.clone(), address: own.clone(), subscriber });
    }
    nodes
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub fn address_of(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
