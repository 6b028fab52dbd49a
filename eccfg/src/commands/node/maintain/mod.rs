//! `eccfg node maintain`.
//!
//! The command drives the maintenance, and the servers keep its progress in a [`lock`]. Each step is recorded before it is
//! taken and is idempotent, so any later command can go on with it.

pub(super) mod ask;
mod lock;
pub(super) mod outage;
mod ports;
mod turn;

use std::collections::BTreeSet;

use ec_wire::columns::columns;
use ec_wire::maintenance::{MaintainedNode, Maintenance, MaintenanceLock, MaintenanceStep};
use ec_wire::text::printable;
use ec_wire::units::HumanDuration;
use ec_wire::{NodeInfo, NodeRole};

use self::lock::Lock;
use self::turn::Turns;
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Upgrade and reboot managed machines, one at a time
///
/// For each machine it drains the virtual addresses, hands the leadership over, runs the command of [maintenance] in
/// services.toml, reboots if asked, waits until the services are healthy, and undrains. It stops at the first failure.
/// The same command, or --resume, continues from there. It needs the permission `control` over the whole repository.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("what").required(true).args(["nodes", "group", "all", "resume", "status", "abort"]))]
#[command(after_help = "Examples:
  eccfg node maintain --all --reboot
  eccfg node maintain web1 web2
  eccfg node maintain --status")]
pub struct Args {
    /// The nodes, in this order
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// The managed nodes of this group
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// All managed nodes
    #[arg(long)]
    all: bool,
    /// Reboot each machine after its command
    #[arg(long, conflicts_with_all = ["resume", "status", "abort"])]
    reboot: bool,
    /// Continue even if the cluster loses a majority, or the last possible owner of a virtual address
    #[arg(long)]
    accept_outage: bool,
    /// How long to wait for a reboot, and for healthy services
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    timeout: HumanDuration,
    /// Continue a maintenance run that has stopped
    #[arg(long)]
    resume: bool,
    /// Show the progress of the maintenance, and change nothing
    #[arg(long)]
    status: bool,
    /// End the maintenance where it is
    #[arg(long)]
    abort: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let present = client.maintenance().await?;
    if args.status {
        return show(&present, cx).map(|()| 0);
    }
    if args.abort {
        return abort(&client, present, cx).await.map(|()| 0);
    }

    let maintenance = choose(args, &client, &present, cx).await?;
    let lock = Lock::take(&client, &present, maintenance, args.timeout.get()).await?;
    let turns = Turns { client: &client, lock: &lock, accepts_outage: args.accept_outage, timeout: args.timeout.get() };
    let outcome = tokio::select! {
        outcome = turns.take_all(cx.ui) => outcome,
        lost = lock.keep() => Err(lost),
    };
    if cx.ui.json() {
        cx.ui.json_document(&MaintenanceLock { maintenance: Some(lock.get().await), ..lock.as_stored().await })?;
    }
    outcome.map(|()| 0)
}

/// Returns the maintenance to drive: the one that has stopped, or a new one.
async fn choose(
    args: &Args,
    client: &ConfigClient,
    present: &MaintenanceLock,
    cx: &mut Context<'_>,
) -> Result<Maintenance, CommandError> {
    let names = if args.resume { Vec::new() } else { select(args, client, cx).await? };
    let Some(begun) = &present.maintenance else {
        if args.resume {
            return Err(CommandError::failed("no maintenance has begun"));
        }
        let nodes = names.into_iter().map(|name| MaintainedNode { name, ..MaintainedNode::default() }).collect();
        return Ok(Maintenance { reboot: args.reboot, nodes, ..Maintenance::default() });
    };
    let has_same_nodes = BTreeSet::from_iter(&names) == begun.nodes.iter().map(|node| &node.name).collect();
    if !(args.resume || (has_same_nodes && args.reboot == begun.reboot)) {
        return Err(CommandError::Conflict {
            message: format!("another maintenance by {} has not ended", printable(&begun.by)),
            paths: Vec::new(),
            hint: Some("`eccfg node maintain --status` shows it; --resume continues it, and --abort ends it".into()),
        });
    }
    if begun.failure.is_none() {
        cx.ui.note("this maintenance has begun already; waiting to see whether its command still runs");
        lock::await_silence(client, present).await?;
    }
    let mut resumed = Maintenance { failure: None, ..begun.clone() };
    // An operator may have undrained the node meanwhile.
    for node in resumed.nodes.iter_mut().filter(|node| node.step == MaintenanceStep::Running && node.run.is_empty()) {
        node.step = MaintenanceStep::Draining;
    }
    Ok(resumed)
}

/// Returns the nodes in the order of their turns.
async fn select(args: &Args, client: &ConfigClient, cx: &mut Context<'_>) -> Result<Vec<String>, CommandError> {
    let mut nodes = client.nodes().await?;
    nodes.retain(|node| node.role.is_some());
    if let Some(unknown) = args.nodes.iter().find(|name| nodes.iter().all(|node| node.name != **name)) {
        let error = CommandError::failed(format!("no node {} has joined or enrolled", printable(unknown)));
        return Err(error.or_hint("`eccfg node list` shows the nodes"));
    }
    let is_in_group = |node: &NodeInfo| args.group.as_ref().is_some_and(|group| node.groups.contains(group));
    nodes.retain(|node| args.all || is_in_group(node) || args.nodes.contains(&node.name));

    let managed = managed_among(&nodes, client).await?;
    let others: Vec<&str> =
        nodes.iter().map(|node| node.name.as_str()).filter(|name| !managed.contains(*name)).collect();
    if !others.is_empty() && !args.nodes.is_empty() {
        return Err(CommandError::failed(format!("only managed nodes are maintained, and not {}", others.join(", "))));
    }
    if !others.is_empty() {
        cx.ui.note(format!("left out, because they are not managed: {}", others.join(", ")));
    }
    nodes.retain(|node| managed.contains(&node.name));
    if nodes.is_empty() {
        return Err(CommandError::failed("no managed node is selected").or_hint("`eccfg membership` shows the groups"));
    }

    if args.nodes.is_empty() {
        // The reboot of this machine ends this command, and each turn of a leader costs an election.
        let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
        let leader = client.cluster().await?.leader;
        nodes.sort_by_key(|node| {
            (node.name == host, Some(&node.name) == leader.as_ref(), node.role == Some(NodeRole::Voter))
        });
    } else {
        nodes.sort_by_key(|node| args.nodes.iter().position(|name| *name == node.name));
    }
    Ok(nodes.into_iter().map(|node| node.name).collect())
}

async fn managed_among(nodes: &[NodeInfo], client: &ConfigClient) -> Result<BTreeSet<String>, CommandError> {
    let mut managed = BTreeSet::new();
    for subcluster in nodes.iter().map(|node| &node.subcluster).collect::<BTreeSet<_>>() {
        let specs = client.node_specs(subcluster).await?.nodes;
        managed.extend(specs.into_iter().filter(|spec| spec.declarations.systems.is_some()).map(|spec| spec.name));
    }
    Ok(managed)
}

fn show(lock: &MaintenanceLock, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if cx.ui.json() {
        return Ok(cx.ui.json_document(lock)?);
    }
    let Some(maintenance) = &lock.maintenance else { return Ok(cx.ui.line("No maintenance has begun")?) };
    let mut rows = vec![vec!["NODE".to_owned(), "STEP".to_owned()]];
    rows.extend(maintenance.nodes.iter().map(|node| vec![node.name.clone(), node.step.to_string()]));
    columns(&rows).into_iter().try_for_each(|line| cx.ui.line(line))?;
    let by = printable(&maintenance.by);
    match &maintenance.failure {
        Some(why) => cx.ui.line(format!("The maintenance by {by} has stopped: {}", printable(why)))?,
        None => cx.ui.line(format!("The maintenance by {by} has not ended"))?,
    }
    Ok(())
}

async fn abort(client: &ConfigClient, mut lock: MaintenanceLock, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let Some(maintenance) = lock.maintenance.take() else { return show(&lock, cx) };
    let freed = client.set_maintenance(&lock).await?;
    for node in maintenance.nodes.iter().filter(|node| node.undrains && node.step != MaintenanceStep::Done) {
        let name = &node.name;
        cx.ui.warning(format!("{name} stays drained until `eccfg unicast {name} duravip undrain {name}`"));
    }
    if cx.ui.json() { show(&freed, cx) } else { Ok(cx.ui.progress("The maintenance has ended")?) }
}
