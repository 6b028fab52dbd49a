//! `eccfg put`.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ec_wire::RevisionSpec;
use repos::worktree::blob_oid;
use repos::{Mode, RepoPath};

use super::commit::{self, Delivery, RepoPart};
use super::running;
use super::stored::{self, Subject};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Store one file in the repository, if it differs
///
/// Commits the content of SRC as DST, whatever the working copy has there. If DST is a directory, the file keeps
/// its name in it.
///
/// `eccfg put running` saves the configuration that this machine's daemons have loaded, below running/NODE/.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg put /etc/motd default/motd -m 'Announce the maintenance'")]
pub struct Args {
    /// The file on this machine
    #[arg(value_name = "SRC")]
    source: PathBuf,
    /// Its path in the repository, such as default/motd
    #[arg(value_name = "DST")]
    destination: Option<PathBuf>,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let Some(typed) = &args.destination else {
        if args.source.as_os_str() == "running" {
            return running::save(args.message.as_deref(), &args.delivery, cx).await;
        }
        return Err(CommandError::usage("DST is missing", "`eccfg put /etc/motd default/motd`"));
    };
    let source = cx.environment.absolute(&args.source);
    let (content, mode) = read(&source)?;
    let wc = cx.working_copy_if_any()?;
    let wc = wc.as_ref();
    let outer = cx.repo_or_outer(None, wc);
    let destination = cx.subject(typed, wc, &outer)?;
    let client = cx.connect(wc, Access::User).await?;
    let base = RevisionSpec::Number(client.base(&destination.repo).await?.revision);
    let existing = stored::files_at(&client, &destination, &base).await?;
    let path = path_of(&source, typed, &destination, &existing)?;
    let old = existing.iter().find(|file| file.path == path);
    if old.is_some_and(|old| old.id == blob_oid(&content).to_string() && old.mode == mode.to_string()) {
        let stored = commit::Stored::Before(vec![(destination.repo, path.to_string())]);
        return commit::await_nodes(&args.delivery, stored, &client, cx).await;
    }
    let named = Subject { path: Some(path.clone()), ..destination };
    let verb = if old.is_none() { "Adding" } else { "Sending" };
    let change = stored::file(path, mode.to_string(), content.into());
    let part = RepoPart { base, changes: vec![change], lines: vec![(verb, named.shown(wc))] };
    let message = args.message.clone().unwrap_or_else(|| format!("Store {}", named.shown(wc)));
    let request = stored::request_of(&named.repo, part);
    commit::deliver(&args.delivery, request, message, &client, wc, cx).await
}

/// The content of a file, and whether it is executable. Links are followed: their targets may be missing elsewhere.
fn read(path: &Path) -> Result<(Vec<u8>, Mode), CommandError> {
    let io = |source| CommandError::io("read", path, source);
    let metadata = std::fs::metadata(path).map_err(io)?;
    if metadata.is_dir() {
        return Err(CommandError::usage(
            format!("{} is a directory", path.display()),
            "copy it into the working copy, then `eccfg commit --add-all`",
        ));
    }
    let mode = if metadata.permissions().mode() & 0o100 == 0 { Mode::File } else { Mode::Exec };
    Ok((std::fs::read(path).map_err(io)?, mode))
}

/// The path in the repository. A directory there, or a slash at the end, means a file of the same name in it.
fn path_of(
    source: &Path,
    typed: &Path,
    destination: &Subject,
    existing: &[stored::StoredFile],
) -> Result<RepoPath, CommandError> {
    let name = source.file_name().map(OsStrExt::as_bytes).unwrap_or_default();
    let bad_name =
        |error: repos::PathError| CommandError::caused_by("the file's name cannot be used in a repository", error);
    let Some(path) = &destination.path else { return RepoPath::new(name).map_err(bad_name) };
    let is_directory = existing.iter().any(|file| file.path != *path);
    if is_directory || typed.as_os_str().as_bytes().ends_with(b"/") {
        return Ok(path.join(&RepoPath::new(name).map_err(bad_name)?));
    }
    Ok(path.clone())
}
