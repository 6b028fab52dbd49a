//! `eccfg delete`.

use std::path::PathBuf;

use crate::commands::note_no_match;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::working_copy;

/// Schedule files for removal
///
/// The files are removed from the working copy now and from the repository with the next commit; `eccfg revert`
/// restores them. A directory is removed with all its files. A file with local edits is refused without --force.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg delete default/nginx/old.conf")]
pub struct Args {
    /// What to remove
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Remove files with local edits too; the edits are lost
    #[arg(long, short)]
    force: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let paths = working_copy::relative_paths(&wc, &cx.environment, &args.files)?;
    if paths.is_empty() {
        return Err(CommandError::usage(
            "the working copy itself cannot be deleted",
            "name the files or directories to remove",
        ));
    }
    let force = args.force;
    let deleted = blocking(move || wc.schedule_delete(&paths, force)).await?;
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "deleted": deleted }))?;
    } else {
        for path in &deleted {
            cx.ui.line(format!("D  {path}"))?;
        }
    }
    if deleted.is_empty() {
        note_no_match(cx, "git knows no file there");
    }
    Ok(0)
}
