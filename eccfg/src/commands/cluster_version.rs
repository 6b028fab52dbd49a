//! `eccfg cluster version`.

use std::collections::BTreeMap;

use cluster_api::version;
use cluster_api::{ChangeRequest, ClusterVersion, MultiCommitRequest, RepoChanges, RevisionSpec};
use cluster_documents::schema::version_plan::{self, VersionPlan};
use cluster_plan::gate::GLOBAL;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Show the cluster's version, or hold it back
///
/// The cluster version is a number that lets programs of different releases work together during an upgrade. Each new
/// feature stays off until the cluster reaches the version that the feature needs. The version rises automatically once
/// all servers, agents and daemons support the next one. From then on, older servers refuse to start.
///
/// --hold keeps a downgrade possible: until --release, you can return all programs to the previous release. You can set
/// the hold before you upgrade the first server. These settings are in the file .version.toml of the repository global.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg cluster version
  eccfg cluster version --hold")]
pub struct VersionArgs {
    /// Keep the cluster at its version
    #[arg(long, conflicts_with = "release")]
    hold: bool,
    /// Allow the version to rise again
    #[arg(long)]
    release: bool,
    /// Do not wait for the agent and daemons of this node, because they will never report again; repeatable
    #[arg(long, value_name = "NODE")]
    ignore: Vec<String>,
}

pub async fn run(args: &VersionArgs, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    if args.hold || args.release || !args.ignore.is_empty() {
        change_plan(args, &client).await?;
    }
    for node in &args.ignore {
        if client.node(node).await.is_err_and(|error| error.status() == Some(404)) {
            cx.ui.warning(format!("the cluster has no node {node}; `eccfg node list` has their names"));
        }
    }
    let plan = read_plan(&client).await?.1;
    // A server of the first release does not know its version.
    let first = ClusterVersion { reached: version::FIRST, known: version::FIRST, held: false, older: Vec::new() };
    let shown = client.cluster().await?.cluster_version.unwrap_or(first);
    // The servers check only once a second, so the plan is more recent.
    let shown = ClusterVersion { held: plan.hold, ..shown };
    if cx.ui.json() {
        cx.ui.json_document(&shown)?;
        return Ok(0);
    }
    cx.ui.line(format!("The cluster is at version {}", shown.reached))?;
    // A server of a former release does not know that there is a next version.
    if shown.held && shown.reached >= shown.known.max(version::known()) {
        cx.ui.line("The version has risen already: older releases cannot run again")?;
        cx.ui.line("It is held there for the next upgrade, until `eccfg cluster version --release`")?;
    } else if shown.held {
        cx.ui.line("It is held back: older releases can run again until `eccfg cluster version --release`")?;
    } else if !shown.older.is_empty() {
        cx.ui.line("It rises once these are updated:")?;
        for program in &shown.older {
            cx.ui.line(format!("  {program}"))?;
        }
    } else if shown.known < version::known() {
        cx.ui.line("The server that answered runs an older release: it rises once all programs are updated")?;
    }
    Ok(0)
}

/// The revision of `global`, and the plan in it.
async fn read_plan(client: &ConfigClient) -> Result<(u64, VersionPlan), CommandError> {
    let revision = client.head(GLOBAL).await?.revision;
    let Some(data) = client.file(GLOBAL, version_plan::FILE, revision).await? else {
        return Ok((revision, VersionPlan::default()));
    };
    let plan = VersionPlan::parse(&data).map_err(|error| CommandError::caused_by("the plan cannot be read", error))?;
    Ok((revision, plan))
}

async fn change_plan(args: &VersionArgs, client: &ConfigClient) -> Result<(), CommandError> {
    let (revision, before) = read_plan(client).await?;
    let mut plan = before.clone();
    plan.hold = args.hold || (plan.hold && !args.release);
    plan.ignore.extend(args.ignore.iter().cloned());
    plan.ignore.sort();
    plan.ignore.dedup();
    if plan == before {
        return Ok(());
    }
    let change = match plan.to_text() {
        Some(text) => ChangeRequest::put(version_plan::FILE, text.into_bytes()),
        None => ChangeRequest::delete(version_plan::FILE),
    };
    let message = match (args.hold, args.release) {
        (true, _) => "Hold back the cluster version",
        (_, true) => "Let the cluster version rise",
        _ => "Let the cluster version rise without some nodes",
    };
    let changes = RepoChanges { base: RevisionSpec::Number(revision), changes: vec![change] };
    let repos = BTreeMap::from([(GLOBAL.to_owned(), changes)]);
    client.commit_all(&MultiCommitRequest { message: message.to_owned(), repos }).await?;
    Ok(())
}
