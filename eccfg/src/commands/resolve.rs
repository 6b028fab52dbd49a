//! `eccfg resolve`.

use std::path::{Path, PathBuf};

use repos::RepoPath;
use repos::worktree::{ResolveTo, WorkingCopy, WorktreeError};

use crate::commands::note_no_match;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::{update, working_copy};

/// Clear the conflict state of files after `pull --manual`
///
/// Without --revert the file counts as resolved as it is, so remove its conflict markers first. Edits that an update
/// has saved outside the tree (`eccfg status` lists them) are kept until --put-aside drops them.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg resolve default/nginx/nginx.conf
  eccfg resolve --revert=theirs default/nginx/nginx.conf")]
pub struct Args {
    /// The files or directories to resolve
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Take one whole side instead of the edited file: the repository's, or with --revert=mine the local one
    #[arg(long, value_name = "SIDE", num_args = 0..=1, require_equals = true, default_missing_value = "theirs", value_enum)]
    revert: Option<Side>,
    /// Resolve the file although it contains conflict markers
    #[arg(long, conflicts_with = "revert")]
    force: bool,
    /// Permanently drop the saved edits of these files, instead of resolving conflicts
    #[arg(long, conflicts_with_all = ["revert", "force"])]
    put_aside: bool,
}

/// The side that a conflict is resolved to.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Side {
    /// The repository's version; the local edit is dropped
    Theirs,
    /// The local version from before the update; the repository's change is dropped
    Mine,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let paths = working_copy::relative_paths(&wc, &cx.environment, &args.files)?;
    if args.put_aside {
        return drop_saved(wc, paths, cx).await;
    }
    if args.revert.is_none() && !args.force {
        refuse_markers(&wc, &paths).await?;
    }
    let to = match args.revert {
        None => ResolveTo::Edited,
        Some(Side::Theirs) => ResolveTo::Upstream,
        Some(Side::Mine) => ResolveTo::Mine,
    };
    let resolved = blocking(move || wc.resolve(&paths, to)).await?;
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "resolved": resolved }))?;
    } else {
        for path in &resolved {
            cx.ui.line(format!("Resolved {path}"))?;
        }
    }
    if resolved.is_empty() {
        note_no_match(cx, "no conflict there");
    }
    Ok(0)
}

/// Refuses files that still contain conflict markers: the next commit would contain them.
async fn refuse_markers(wc: &WorkingCopy, paths: &[RepoPath]) -> Result<(), CommandError> {
    let status = update::status(wc).await?;
    let conflicts = status.mounts.iter().flat_map(|mount| &mount.conflicts);
    let marked: Vec<String> = conflicts
        .filter(|conflict| is_named(&conflict.path, paths) && has_markers(&wc.root().join(conflict.path.as_path())))
        .map(|conflict| conflict.path.to_string())
        .collect();
    if marked.is_empty() {
        return Ok(());
    }
    Err(CommandError::Conflict {
        message: "conflict markers are still in the files; nothing was resolved".into(),
        paths: marked,
        hint: Some("edit them away, or take a whole side with --revert or --revert=mine".into()),
    })
}

/// True if the file contains the lines with which `pull --manual` marks both sides.
fn has_markers(file: &Path) -> bool {
    let Ok(data) = std::fs::read(file) else { return false };
    let any = |marker: &[u8]| data.split(|byte| *byte == b'\n').any(|line| line.trim_suffix(b"\r") == marker);
    any(b"<<<<<<< local") && any(b">>>>>>> upstream")
}

/// True if `paths` covers the path; an empty list covers everything.
fn is_named(path: &RepoPath, paths: &[RepoPath]) -> bool {
    paths.is_empty() || paths.iter().any(|named| path.starts_with(named))
}

async fn drop_saved(wc: WorkingCopy, paths: Vec<RepoPath>, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let dropped = blocking(move || -> Result<_, WorktreeError> {
        let edits: Vec<_> = wc.saved()?.into_iter().filter(|edit| is_named(&edit.path, &paths)).collect();
        edits.iter().try_for_each(|edit| wc.forget_saved(edit.id))?;
        Ok(edits)
    });
    let dropped = dropped.await?;
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "dropped": dropped }))?;
    } else {
        for edit in &dropped {
            cx.ui.line(format!("Dropped the saved edit of {}", edit.path))?;
        }
    }
    if dropped.is_empty() {
        note_no_match(cx, "no saved edit there");
    }
    Ok(0)
}
