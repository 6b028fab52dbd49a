//! `eccfg show`.

use crate::commands::{diff, log, revision};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Show one revision: author, time, message and patch
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg show 47")]
pub struct Args {
    /// The revision: 47, r47 or a commit id of at least seven digits
    #[arg(value_name = "REV")]
    revision: String,
    /// The repository [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wanted = revision(&args.revision)?;
    let wc = cx.working_copy_if_any()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), wc.as_ref());
    let client = cx.connect(wc.as_ref(), Access::Read).await?;
    let detail = client.commit(&repo, &wanted).await?;
    if cx.ui.json() {
        cx.ui.json_document(&detail)?;
        return Ok(0);
    }
    log::print_entry(&detail.commit, cx)?;
    cx.ui.line("")?;
    diff::print_patch(detail.diff.patch.as_bytes(), cx)?;
    if detail.commit.revision.is_some() && detail.commit.parents != detail.diff.from.as_slice() {
        cx.ui.note("this revision has brought several commits, and the patch has the changes of all of them");
    }
    if detail.diff.truncated {
        cx.ui.warning("the patch is too large and the server cut it");
    }
    Ok(0)
}
