//! `eccfg confirm`.

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Confirm a commit, so that the nodes keep it
///
/// The nodes roll back a commit made with `eccfg commit --confirm 10m` unless you run this command in time, from any
/// machine. A change that locks you out is therefore undone automatically. The time begins when the last ring (stage)
/// has the commit.
///
/// If a failure keeps a commit from reaching the nodes, you cannot confirm it until an affected node runs it.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg confirm
  eccfg confirm 47")]
pub struct Args {
    /// The revision [default: your own unconfirmed commit]
    #[arg(value_name = "REV")]
    revision: Option<String>,
    /// The repository [default: with REV the one at the working copy's root, otherwise any]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
}

/// The option with which the command finds the repository's commits on any machine; empty for the default.
pub(super) fn repo_option(repo: &str, cx: &Context<'_>) -> String {
    if repo == cx.repo_or_outer(None, None) { String::new() } else { format!(" --repo {repo}") }
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let revision = args.revision.as_deref().map(super::revision_number).transpose()?;
    let wc = cx.working_copy_if_any()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), wc.as_ref());
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let answer = if revision.is_none() && args.repo.is_none() {
        client.confirm_own().await?
    } else {
        client.confirm(&repo, revision).await?
    };
    if cx.ui.json() {
        cx.ui.json_document(&answer)?;
        return Ok(0);
    }
    let revisions = answer.revisions.iter().map(|(repo, revision)| format!("revision {revision} of {repo}"));
    let revisions = revisions.collect::<Vec<_>>().join(" and ");
    cx.ui.progress(format!("Confirmed {revisions}"))?;
    Ok(0)
}
