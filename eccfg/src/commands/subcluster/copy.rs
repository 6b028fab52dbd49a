//! `eccfg subcluster copy`.

use ec_wire::{ClientError, CopyRepo, RepoInfo, RevisionSpec};
use serde::Serialize;

use crate::client::ConfigClient;
use crate::commands::wait::{self, Waiting};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Copy one subcluster onto another
///
/// The newest tree of SRC becomes the newest revision of DST, which is created if it does not exist. A DST that
/// exists keeps its own secrets, and the facts and accepted files of its nodes. The command lists the files that it
/// removes.
///
/// With --with-history DST must not exist and gets the whole history: every revision, branch and tag.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster copy default staging --with-history")]
pub struct Args {
    /// Copy the whole history into a new subcluster
    #[arg(long)]
    with_history: bool,
    /// The subcluster to copy
    #[arg(value_name = "SRC")]
    from: String,
    /// The subcluster to overwrite or create
    #[arg(value_name = "DST")]
    to: String,
    #[command(flatten)]
    waiting: Waiting,
}

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Copied<'a> {
    #[serde(flatten)]
    info: &'a RepoInfo,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let until = args.waiting.until(cx)?;
    let before = client.repos().await?.into_iter().find(|repo| repo.name == args.to).map_or(0, |repo| repo.revision);
    let request = CopyRepo { from: args.from.clone(), with_history: args.with_history };
    let info = client.copy_repo(&args.to, &request).await?;
    let removed = removed_files(&client, &info, before).await;
    let removed = removed.map_err(|error| CommandError::caused_by("the copy is made, but cannot be listed", error))?;
    if cx.ui.json() {
        cx.ui.json_document(&Copied { info: &info, removed })?;
    } else {
        cx.ui.lines(removed.iter().map(|path| format!("Removed {path}")))?;
        cx.ui.progress(format!("Copied {} to {}, which is at revision {} now", args.from, info.name, info.revision))?;
    }
    // A new subcluster has no nodes.
    if let Some(until) = until
        && before != 0
    {
        wait::until_live(&client, &[(info.name, vec![info.revision])].into(), until, cx).await?;
    }
    Ok(0)
}

/// The files that the revision `before` had, and that the repository no longer has.
async fn removed_files(client: &ConfigClient, repo: &RepoInfo, before: u64) -> Result<Vec<String>, ClientError> {
    if before == 0 || before == repo.revision {
        return Ok(Vec::new());
    }
    let now = RevisionSpec::Number(repo.revision);
    let changes = client.diff(&repo.name, &RevisionSpec::Number(before), Some(&now)).await?.changes;
    Ok(changes.into_iter().filter(|change| change.new.is_none()).map(|change| change.path).collect())
}
