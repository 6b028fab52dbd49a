//! The other nodes that would get adopted files.

use std::collections::{BTreeMap, BTreeSet};

use config_plan::templates::EXTENSION;
use ec_wire::name_lists::many_names;
use ec_wire::text::{names, printable};
use ec_wire::{NodeInfo, RevisionSpec};

use super::{Args, Proposal};
use crate::client::ConfigClient;
use crate::commands::commit;
use crate::context::Context;
use crate::error::CommandError;

/// By the path in the working copy.
pub(super) type Receivers = BTreeMap<String, Vec<String>>;

pub(super) async fn find(client: &ConfigClient, node: &str, proposals: &[Proposal]) -> Result<Receivers, CommandError> {
    let nodes = client.nodes().await?;
    let Some(own) = nodes.iter().find(|one| one.name == node) else { return Ok(Receivers::new()) };
    let revision = RevisionSpec::Number(client.base(&own.subcluster).await?.revision);
    let listed = client.files_below(&own.subcluster, None, &revision).await?.unwrap_or_default();
    let committed: BTreeSet<&str> = listed.iter().map(|entry| entry.path.trim_end_matches(EXTENSION)).collect();

    let mut receivers = Receivers::new();
    for Proposal { to, .. } in proposals {
        let Some((layer, name)) = to.split_once('/') else { continue };
        // The service may be declared later, for any reader of the layer.
        let is_declared = nodes.iter().any(|other| installs(other, name));
        let mut found = Vec::new();
        for other in nodes.iter().filter(|other| other.name != node && other.role.is_some()) {
            let is_beside = other.subcluster == own.subcluster;
            let has_file =
                |read: &&String| *read == layer || (is_beside && committed.contains(&*format!("{read}/{name}")));
            let reads_it = (is_beside || layer == "global")
                && other.search_path.iter().find(has_file).is_some_and(|first| first == layer);
            if reads_it && (installs(other, name) || !is_declared || other.hidden) {
                found.push(other.name.clone());
            }
        }
        receivers.insert(to.clone(), found);
    }
    Ok(receivers)
}

/// Names the nodes. On a terminal it asks, unless the operator has chosen the layer.
pub(super) fn announce(
    receivers: &Receivers,
    node: &str,
    args: &Args,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let mut by_nodes: BTreeMap<Vec<&str>, Vec<&str>> = BTreeMap::new();
    for (path, nodes) in receivers.iter().filter(|(_, nodes)| !nodes.is_empty()) {
        by_nodes.entry(nodes.iter().map(String::as_str).collect()).or_default().push(path);
    }
    if by_nodes.is_empty() {
        return Ok(());
    }
    for (nodes, paths) in &by_nodes {
        cx.ui.warning(printable(&format!("{} would also get {}", many_names(nodes), names(paths))));
    }
    cx.ui.note(format!("that reloads or restarts the service there; with --own-layer, only {node} gets the files"));
    let asks = !args.dry_run && args.layer.is_none() && cx.ui.terminal().is_some();
    if asks && !commit::ask("Commit them for these nodes too?", cx)? {
        return Err(CommandError::failed("nothing was committed"));
    }
    Ok(())
}

fn installs(node: &NodeInfo, name: &str) -> bool {
    node.installs.iter().any(|directory| name.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/')))
}
