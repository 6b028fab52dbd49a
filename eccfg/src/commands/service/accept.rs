//! `eccfg service accept`.

use std::collections::BTreeMap;

use config_plan::services::accepted;
use ec_daemon::client::escape;
use ec_wire::managed::{Clearance, ClearanceRequest};
use ec_wire::{Head, NodeInfo, RevisionSpec};
use repos::{Mode, RepoPath};

use crate::client::{ConfigClient, random_key};
use crate::commands::commit::{self, Delivery, RepoPart, Request};
use crate::commands::stored;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Accept the files that managed nodes wait for
///
/// A managed node waits if a new service would use files that were last changed without the permission control. Read
/// those files first: they can decide what runs as root. This command commits their names and checksums as
/// NODE/.accepted, which needs control. It also covers the files that a rollout has not brought to the node yet.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg service accept web2 --list
  eccfg service accept web2")]
pub struct Args {
    /// The nodes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    /// Only name the files
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    delivery: Delivery,
}

/// The digests of each path, in the order in which a node gets these contents.
type Waiting = BTreeMap<String, Vec<String>>;
/// Revisions by repository.
type Heads = BTreeMap<String, Head>;

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let known = client.nodes().await?;
    let mut by_repo: BTreeMap<String, BTreeMap<String, Waiting>> = BTreeMap::new();
    for name in &args.nodes {
        let node = known.iter().find(|node| node.name == *name).ok_or_else(|| super::no_node(name))?;
        let files = waiting(&client, name, coming_targets(node, &known)).await?;
        if !cx.ui.json() {
            files.keys().try_for_each(|path| cx.ui.line(format!("{name}: {}", path.escape_debug())))?;
        }
        if !files.is_empty() {
            by_repo.entry(node.subcluster.clone()).or_default().insert(name.clone(), files);
        }
    }
    if args.list {
        if cx.ui.json() {
            cx.ui.json_document(&by_repo.values().flatten().map(first_digests).collect::<BTreeMap<_, _>>())?;
        }
        return Ok(0);
    }
    let mut request = Request::default();
    for (repo, nodes) in &by_repo {
        request.repos.extend(stored::request_of(repo, lists(&client, repo, nodes).await?).repos);
    }
    if request.repos.is_empty() {
        return commit::nothing_to_commit(cx);
    }
    let message = format!("Accept files for {}", args.nodes.join(", "));
    commit::deliver(&args.delivery, request, message, &client, wc.as_ref(), cx).await
}

/// Returns the node's target, that of the rings before it, and `main`, which has no heads here. Each of them may have other
/// services and other contents.
fn coming_targets(node: &NodeInfo, all: &[NodeInfo]) -> Vec<Heads> {
    let own_serial = node.target.as_ref().map_or(0, |target| target.serial);
    let neighbours = all.iter().filter(|other| other.subcluster == node.subcluster);
    let targets = neighbours.filter_map(|other| other.target.as_ref()).filter(|target| target.serial >= own_serial);
    let by_serial: BTreeMap<u64, &Heads> = targets.map(|target| (target.serial, target.unpinned())).collect();
    by_serial.into_values().cloned().chain([Heads::new()]).collect()
}

/// Returns the files that a node waits for at any of these targets.
async fn waiting(client: &ConfigClient, node: &str, targets: Vec<Heads>) -> Result<Waiting, CommandError> {
    let path = format!("/api/v1/nodes/{}/clearance", escape(node));
    let mut files = Waiting::new();
    for repos in targets {
        let request = ClearanceRequest { repos, systems: Vec::new() };
        let clearance: Clearance = client.api().post_json_idempotent(&path, &request, &random_key()).await?;
        for file in clearance.unreviewed {
            let digests = files.entry(file.path).or_default();
            if !digests.contains(&file.sha256) {
                digests.push(file.sha256);
            }
        }
    }
    Ok(files)
}

/// `--json` has one digest for each path.
fn first_digests<'a>((node, files): (&'a String, &'a Waiting)) -> (&'a String, BTreeMap<&'a String, &'a String>) {
    (node, files.iter().filter_map(|(path, digests)| Some((path, digests.first()?))).collect())
}

/// The nodes' lists, with these files added.
async fn lists(client: &ConfigClient, repo: &str, nodes: &BTreeMap<String, Waiting>) -> Result<RepoPart, CommandError> {
    let revision = client.head(repo).await?.revision;
    let mut part = RepoPart { base: RevisionSpec::Number(revision), changes: Vec::new(), lines: Vec::new() };
    for (node, files) in nodes {
        let name = format!("{node}/{}", accepted::FILE);
        let old = client.file(repo, &name, revision).await?.unwrap_or_default();
        let mut lines: Vec<String> = String::from_utf8_lossy(&old).lines().map(str::to_owned).collect();
        if files.contains_key(&name) {
            // It was written without `control`.
            lines.clear();
        }
        for (path, digests) in files {
            lines.extend(digests.iter().map(|digest| accepted::line(path, digest)));
        }
        let content = format!("{}\n", lines.join("\n")).into_bytes();
        let path = RepoPath::new(name.as_bytes())
            .map_err(|error| CommandError::caused_by("a node has an invalid name", error))?;
        part.changes.push(stored::file(path, Mode::File.to_string(), content.into()));
        part.lines.push((if old.is_empty() { "Adding" } else { "Sending" }, name));
    }
    Ok(part)
}
