//! `eccfg node remove`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use config_documents::schema::duravip::owners;
use config_documents::{Document, MemoryFiles, conf};
use config_plan::gate::GLOBAL;
use ec_wire::{ClientError, ClusterInfo, MemberState, NodeRole};

use super::Wait;
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::prompt::yes_or_no;

/// Remove nodes permanently
///
/// A node may be dead or alive. It leaves the cluster, its certificate becomes invalid, and its name is free again. Do
/// not switch a server off before the command returns, because the other servers may still need its vote. On a terminal
/// the command asks first. It warns of virtual addresses that no other node may own.
///
/// If any of the names is unknown, no node is removed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node remove web1 web2")]
pub struct Args {
    /// The nodes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    wait: Wait,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let cluster = client.cluster().await?;
    let mut nodes = Vec::from_iter(BTreeSet::from_iter(args.nodes.iter().map(String::as_str)));
    if nodes.len() > 1 {
        check_all(&nodes, &cluster, &client).await?;
        sort_for_removal(&mut nodes, &cluster, &client.member_states().await?);
    }
    for node in &nodes {
        warn_of_addresses(node, &nodes, &client, cx).await;
    }
    if !args.yes && !confirmed(&nodes, &cluster, cx)? {
        let verb = if nodes.len() == 1 { "was" } else { "were" };
        return Err(CommandError::failed(format!("{} {verb} not removed", nodes.join(", "))));
    }
    let has_source = client.sources().await.is_ok_and(|sources| sources.iter().any(|source| source.repo == GLOBAL));
    for node in nodes {
        remove(node, &cluster, &args.wait, &client, cx).await?;
        // The servers add their entries to a deployed document, so it does not show which ones the source has.
        if has_source {
            cx.ui.note(format!(
                "if cluster.toml in the source of global has an entry for {node}, delete it there, or the next \
                 deployment brings it back"
            ));
        }
    }
    Ok(0)
}

/// Refuses a list that would fail halfway.
async fn check_all(nodes: &[&str], cluster: &ClusterInfo, client: &ConfigClient) -> Result<(), CommandError> {
    let known = client.nodes().await?;
    let is_registered = |name: &str| known.iter().any(|node| node.name == name && node.role.is_some());
    let unknown: Vec<&str> =
        nodes.iter().copied().filter(|name| !is_registered(name) && !is_member(name, cluster)).collect();
    if !unknown.is_empty() {
        return Err(CommandError::failed(format!("no such node: {}", unknown.join(", "))).or_hint("none was removed"));
    }
    let mut voters = cluster.members.iter().filter(|member| member.role == NodeRole::Voter);
    if voters.all(|voter| nodes.contains(&voter.node.as_str())) {
        return Err(CommandError::failed("without a voter there is no cluster").or_hint("none was removed"));
    }
    Ok(())
}

/// Clients come first, and dead servers before living ones, so that the others keep their majority. The server that
/// answers this command comes last.
fn sort_for_removal(nodes: &mut [&str], cluster: &ClusterInfo, states: &[MemberState]) {
    let has_trouble = |name: &str| states.iter().any(|state| state.node == name && state.trouble.is_some());
    nodes.sort_by_key(|name| (is_member(name, cluster), cluster.node == *name, !has_trouble(name)));
}

fn is_member(node: &str, cluster: &ClusterInfo) -> bool {
    cluster.members.iter().any(|member| member.node == node)
}

async fn remove(
    node: &str,
    cluster: &ClusterInfo,
    wait: &Wait,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let ids: BTreeSet<u64> =
        cluster.members.iter().filter(|member| member.node == node).map(|member| member.id).collect();
    let pool = client.node(node).await.ok().and_then(|info| info.pool);
    match client.remove_node(node).await {
        // An earlier attempt removed the node, but it was still a voter a moment ago.
        Err(ClientError::Api(error)) if error.status == 404 && !ids.is_empty() => {}
        removed => removed?,
    }
    wait.until(client, |info| info.members.iter().all(|member| !ids.contains(&member.id))).await?;
    cx.ui.progress(format!("Removed {node}"))?;
    if let Some(pool) = pool {
        cx.ui.warning(format!(
            "{node} still has a token of the pool {}, with which its root can join again; `eccfg node token list` shows \
             the tokens, and `eccfg node token revoke ID` ends one",
            pool.name
        ));
    }
    // An entry that an operator has written or changed stays.
    if client.node(node).await.is_ok_and(|node| node.role.is_none()) {
        cx.ui.note(format!("global/cluster.toml still names {node}"));
    }
    Ok(())
}

async fn warn_of_addresses(node: &str, leaving: &[&str], client: &ConfigClient, cx: &mut Context<'_>) {
    match addresses_only_on(node, leaving, client).await {
        Ok(addresses) if addresses.is_empty() => {}
        Ok(addresses) => cx.ui.warning(format!(
            "no other member of DuraVIP may own the virtual address {}: first give another node the place of {node} in \
             global/cluster.toml",
            owners::summary(&addresses)
        )),
        // A node can be removed while the documents are broken or unreadable.
        Err(error) => tracing::debug!(%error, "it is not known which virtual addresses the node may own"),
    }
}

/// The virtual addresses that this node may own, and no other one that has joined or enrolled, and stays.
pub(super) async fn addresses_only_on(
    name: &str,
    leaving: &[&str],
    client: &ConfigClient,
) -> Result<BTreeSet<IpAddr>, CommandError> {
    const CLUSTER: &str = "global/cluster.toml";
    let files =
        MemoryFiles(read(client, GLOBAL, CLUSTER).await?.map(|data| (CLUSTER.into(), data)).into_iter().collect());
    let cluster = conf::read_cluster(&files).map_err(|error| CommandError::caused_by(CLUSTER, error))?;
    let Some(node) = cluster.nodes.get(name).filter(|node| node.duravip) else { return Ok(BTreeSet::new()) };

    let mut layers = owners::Layers::new();
    for path in cluster.members_of(&node.subcluster).flat_map(owners::layer_paths).collect::<BTreeSet<_>>() {
        let data = read(client, &node.subcluster, &path).await?;
        if let Some(layer) = data.and_then(|data| Document::parse(&path, &data).ok()) {
            layers.insert(path, Arc::new(layer));
        }
    }
    let all: BTreeSet<IpAddr> = layers.values().flat_map(|layer| owners::addresses_in(layer)).collect();
    let own = &all - &owners::without_owner(all.clone(), [node], &layers);
    if own.is_empty() {
        return Ok(own);
    }

    // The entry of a node that was removed earlier may have stayed.
    let nodes = client.nodes().await?;
    let is_registered = |name: &str| nodes.iter().any(|node| node.name == name && node.role.is_some());
    let stays = |name: &str| is_registered(name) && !leaving.contains(&name);
    let others = cluster.members_of(&node.subcluster).filter(|other| stays(&other.name));
    Ok(owners::without_owner(own, others, &layers))
}

/// The newest content at a path of a subcluster's working copy.
pub(super) async fn read(client: &ConfigClient, subcluster: &str, path: &str) -> Result<Option<Vec<u8>>, ClientError> {
    let (repo, path) = path.strip_prefix("global/").map_or((subcluster, path), |path| (GLOBAL, path));
    let revision = client.head(repo).await?.revision;
    client.file(repo, path, revision).await
}

/// Asks on a terminal. Scripts are not asked.
fn confirmed(nodes: &[&str], cluster: &ClusterInfo, cx: &mut Context<'_>) -> Result<bool, CommandError> {
    let Some(terminal) = cx.ui.terminal() else { return Ok(true) };
    let way_back = match nodes {
        [node] if is_member(node, cluster) => "it has to join again with an empty data directory",
        [_] => "it has to enrol again",
        _ => "each has to enrol or join again",
    };
    let question = format!("Remove {} permanently? To rejoin, {way_back}.", nodes.join(", "));
    yes_or_no(terminal, &question, false).map_err(|error| CommandError::caused_by("no answer", error))
}
