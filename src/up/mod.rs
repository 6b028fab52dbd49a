//! `eccluster up`: a cluster on this machine, for a first look and for development.
//!
//! Every node has what it would have on a machine of its own: a server, an agent that keeps a working copy at
//! the node's target, a small web service that shows its configuration, and the daemons: one for the virtual
//! address of the web services, one for their access logs, one that counts their clients. Each program is a
//! process of its own. Where the machine allows it, each node has a network namespace, and a bridge connects
//! them. The first node creates the cluster and the others join it, as on separate machines.
//!
//! Nothing is simulated, and a real cluster needs nothing of this.

mod details;
mod documents;
mod forward;
mod launch;
mod layout;
mod members;
mod network;
mod node;
mod show;
mod tour;
mod web;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use ec_daemon::os::files::write_atomic;
use ec_lock::{DirLock, Owner};
use tokio::process::Child;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use layout::Layout;
use node::{Capabilities, Event, Node, Role};
use tour::Tour;

/// The smallest cluster that survives the loss of a node.
const DEFAULT_NODES: u8 = 3;
/// The capacity of the queues of process events. Printing is faster than processes end, so they do not fill
/// up.
const EVENT_QUEUE: usize = 64;

/// Run a cluster on this machine and show its commits as they arrive; Ctrl-C ends it, the same command
/// resumes it
#[derive(clap::Args)]
#[command(after_help = "Examples:
  eccluster up
  eccluster up --nodes 5 --dir /tmp/five")]
pub(crate) struct Options {
    /// The number of nodes [default: 3, or as many as the cluster has]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// The cluster's directory [default: $XDG_STATE_HOME/eccluster/up, or ~/.local/state/eccluster/up]
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Commands that `up` starts processes with.
#[derive(clap::Subcommand)]
pub(crate) enum Internal {
    #[command(name = "up-launch", hide = true)]
    Launch(launch::Options),
    #[command(name = "up-web", hide = true)]
    Web(web::Options),
    #[command(name = "up-forward", hide = true)]
    Forward(forward::Options),
}

/// Runs the cluster until SIGINT or SIGTERM.
pub(crate) fn main(options: Options) -> ExitCode {
    finish(runtime().and_then(|runtime| runtime.block_on(run(options))))
}

pub(crate) fn internal(step: Internal) -> ExitCode {
    match step {
        Internal::Launch(options) => launch::main(&options),
        Internal::Forward(options) => finish(runtime().and_then(|runtime| runtime.block_on(forward::run(options)))),
        Internal::Web(options) => finish(runtime().and_then(|runtime| runtime.block_on(web::run(options)))),
    }
}

/// The runtime has a single thread, because the children get their signal when the thread that started them
/// exits.
fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

fn finish(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: Options) -> anyhow::Result<()> {
    let layout = Layout::open(options.dir)?;
    let _lock = DirLock::acquire(layout.dir(), &Owner::current("eccluster up", "n1")).map_err(|error| {
        anyhow::anyhow!("{error}\nhint: stop the running cluster, or name another directory with --dir")
    })?;
    let mut ending = Ending::new()?;
    let count = count(options.nodes, layout.node_count()?)?;
    show::line(&format!("Starting a cluster in {}", layout.dir().display()));
    let capabilities = node::probe_capabilities(&layout).await?;
    let opened = layout.open_ports(count, capabilities.bridge.is_some())?;
    let servers: Vec<_> = opened.iter().map(|(ports, _)| ports.server_address()).collect();
    let mut nodes = Vec::new();
    for (number, opened) in (1..=count).zip(opened) {
        show::progress(&format!("preparing node {number} of {count}"));
        nodes.push(Arc::new(Node::prepare(&layout, number, opened, &servers, &capabilities).await?));
    }
    layout.write_credentials(&servers)?;
    crate::links::install(&layout.dir().join("bin"))
        .map_err(|(path, cause)| anyhow::anyhow!("cannot make {}: {cause}", path.display()))?;
    let address = VirtualAddress::open(&layout, &capabilities)?;
    let joining: Vec<String> = nodes.iter().filter(|node| !node.has_joined()).map(|node| node.name.clone()).collect();
    let mut cluster = Cluster::start(nodes, Role::all(&capabilities.network));
    let outcome = tokio::select! {
        outcome = print_events(&layout, &capabilities, address.as_ref(), &joining, &mut cluster) => outcome,
        () = ending.wait() => Ok(()),
    };
    show::line("Ending the cluster; the same command resumes it.");
    if let Some(address) = address {
        address.close().await;
    }
    cluster.end().await;
    capabilities.close().await;
    outcome
}

/// The number of nodes to start. Fewer than the cluster has could be less than a quorum.
fn count(asked: Option<u8>, has: u8) -> anyhow::Result<u8> {
    let count = asked.unwrap_or(if has == 0 { DEFAULT_NODES } else { has });
    anyhow::ensure!(
        count >= has,
        "this cluster has {has} nodes and cannot run with {count}\nhint: name another directory with --dir for a smaller one"
    );
    Ok(count)
}

/// Prints how to reach the cluster once it serves, then its commits, the steps of the tour, and process events.
async fn print_events(
    layout: &Layout,
    capabilities: &Capabilities,
    address: Option<&VirtualAddress>,
    joining: &[String],
    cluster: &mut Cluster,
) -> anyhow::Result<()> {
    let client = show::Client::new(layout, &cluster.nodes)?;
    show::progress("waiting until all servers vote");
    let pids = started_processes(cluster, capabilities).await?;
    client.wait_ready(cluster.nodes.len()).await?;
    show::progress("preparing the web page, a backup and your working copy");
    furnish(layout, &client, &cluster.nodes, address.is_some(), joining).await;

    let details = details::text(layout, capabilities, &cluster.nodes, &pids, address.map(|address| address.port));
    write_atomic(&layout.details(), details.as_bytes(), 0o644)?;
    let first = cluster.nodes.first().context("the cluster has no node")?;
    let mut tour = Tour::new(first.web_address(), &client.page_revisions().await?);
    let mut news = client.follow_commits().await?;
    show::console(first, client.login_link().await.as_deref());
    show::line(&tour.beginning(layout));
    show::line(&format!("Addresses and credentials are listed in {}", layout.details().display()));
    show::line("Commits appear below as they arrive, and so does the next step. Ctrl-C ends the cluster.");
    loop {
        tokio::select! {
            Some((name, event)) = cluster.events.recv() => show::event(&name, event)?,
            Some(news) = news.recv() => {
                show::line(&news.line);
                if let Some(step) = news.page_revision.and_then(|revision| tour.advance(revision)) {
                    show::line(&step);
                }
            }
            else => return Ok(()),
        }
    }
}

/// Waits until all programs run, and returns their node, role and process id.
async fn started_processes(
    cluster: &mut Cluster,
    capabilities: &Capabilities,
) -> anyhow::Result<Vec<(String, Role, u32)>> {
    let mut pids = Vec::new();
    while pids.len() < cluster.nodes.len() * Role::all(&capabilities.network).len() {
        let Some((name, event)) = cluster.events.recv().await else { anyhow::bail!("every process ended") };
        match event {
            Event::Started(role, pid) => pids.push((name, role, pid)),
            other => show::event(&name, other)?,
        }
    }
    Ok(pids)
}

/// Gives the cluster what a first visit needs. The cluster also runs without these things, so a failure is only printed.
async fn furnish(layout: &Layout, client: &show::Client, nodes: &[Arc<Node>], has_address: bool, joining: &[String]) {
    if let Err(error) = client.first_documents(layout, has_address).await {
        // An operator's documents may contradict them, and the cluster runs without them.
        show::line(&format!("The first documents are missing: {error:#}"));
    }
    if has_address
        && !joining.is_empty()
        && let Err(error) = members::admit(client.api(), joining).await
    {
        show::line(&format!("The virtual address does not move to {}: {error:#}", joining.join(", ")));
    }
    if let Err(error) = ensure_backup(layout, client, nodes).await {
        show::line(&format!("The cluster has no backup: {error:#}"));
    }
    if let Some(first) = nodes.first()
        && let Err(error) = first.check_out(layout).await
    {
        show::line(&format!("The working copy for the tour is missing: {error:#}"));
    }
}

/// Takes a backup if the diagnosis misses one, so that the console does not open with that finding.
async fn ensure_backup(layout: &Layout, client: &show::Client, nodes: &[Arc<Node>]) -> anyhow::Result<()> {
    let Some(first) = nodes.first() else { return Ok(()) };
    if client.lacks_backup().await? {
        first.back_up(layout).await?;
        // This also renews the diagnosis that the console shows.
        anyhow::ensure!(!client.lacks_backup().await?, "the one that was taken is not on record");
    }
    Ok(())
}

/// The host's way to the virtual address.
struct VirtualAddress {
    port: u16,
    forwarder: Child,
}

impl VirtualAddress {
    /// `None` without a network of the nodes' own.
    fn open(layout: &Layout, capabilities: &Capabilities) -> anyhow::Result<Option<VirtualAddress>> {
        let Some(bridge) = capabilities.bridge.as_ref().and_then(Child::id) else { return Ok(None) };
        let socket = layout.open_address_port()?;
        let forwarder = node::start_forwarder(bridge, &socket, &layout.dir().join("address.log"))?;
        Ok(Some(VirtualAddress { port: socket.local_addr()?.port(), forwarder }))
    }

    async fn close(mut self) {
        let _ = self.forwarder.kill().await;
    }
}

/// The running programs of all nodes.
struct Cluster {
    nodes: Vec<Arc<Node>>,
    events: mpsc::Receiver<(String, Event)>,
    /// One switch per role. They are used from the last to the first, so that a program ends before those
    /// that it depends on.
    stops: Vec<watch::Sender<bool>>,
    tasks: Vec<JoinSet<()>>,
}

impl Cluster {
    fn start(nodes: Vec<Arc<Node>>, roles: &[Role]) -> Cluster {
        let (events_in, events) = mpsc::channel(EVENT_QUEUE);
        let mut cluster = Cluster { nodes, events, stops: Vec::new(), tasks: Vec::new() };
        for role in roles.iter().copied() {
            let (stop, stopped) = watch::channel(false);
            let mut tasks = JoinSet::new();
            for node in &cluster.nodes {
                let (node, stopped, events) = (Arc::clone(node), stopped.clone(), named(&node.name, events_in.clone()));
                tasks.spawn(async move { node.supervise(role, events, stopped).await });
            }
            cluster.stops.push(stop);
            cluster.tasks.push(tasks);
        }
        cluster
    }

    async fn end(mut self) {
        while let (Some(stop), Some(mut tasks)) = (self.stops.pop(), self.tasks.pop()) {
            let _ = stop.send(true);
            while tasks.join_next().await.is_some() {}
        }
        // Every task that shared a node has ended, so this holds the last reference.
        for node in self.nodes.into_iter().filter_map(Arc::into_inner) {
            node.close().await;
        }
    }
}

/// Adds the node's name to the events of its programs.
fn named(name: &str, events: mpsc::Sender<(String, Event)>) -> mpsc::Sender<Event> {
    let (sender, mut receiver) = mpsc::channel(EVENT_QUEUE);
    let name = name.to_owned();
    tokio::spawn(async move {
        while let Some(event) = receiver.recv().await {
            // During shutdown nothing receives the events, and the programs' tasks must not block on that.
            let _ = events.try_send((name.clone(), event));
        }
    });
    sender
}

/// SIGINT or SIGTERM, which end the cluster gracefully.
struct Ending {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl Ending {
    fn new() -> anyhow::Result<Ending> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Ending { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
