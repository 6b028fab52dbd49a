//! `eccfg log`.

use std::path::PathBuf;

use ec_wire::LogEntry;
use ec_wire::timestamps;
use repos::LogOptions;
use repos::worktree::WorkingCopy;

use crate::arguments::no_such_path;
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::output::Style;
use crate::working_copy;

/// Show the history, newest first
///
/// Shows the repository at the working copy's root, or that of FILE. Without a server the history ends at the
/// working copy's revision.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg log -n 5
  eccfg log default/nginx")]
pub struct Args {
    /// Only commits that changed this file or directory
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The repository
    #[arg(long, value_name = "NAME", conflicts_with = "file")]
    repo: Option<String>,
    /// The maximum number of commits
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let (repo, path) = subject(args, wc.as_ref(), cx)?;
    let entries = match from_server(&repo, path.as_deref(), args.limit, wc.as_ref(), cx).await {
        Err(error) if error.is_unreachable() => match &wc {
            Some(wc) => {
                cx.ui.note(format!("no server answers; this is the history in the working copy ({error})"));
                from_working_copy(&repo, path.as_deref(), args.limit, wc).await?
            }
            None => return Err(error),
        },
        other => other?,
    };
    if let Some(file) = &args.file
        && entries.is_empty()
        && super::is_revision(file)
        && !cx.environment.absolute(file).exists()
    {
        return Err(no_such_path(file, format!("`eccfg show {}` shows that revision", file.display())));
    }
    if cx.ui.json() {
        cx.ui.json_document(&entries)?;
        return Ok(0);
    }
    for entry in &entries {
        print_entry(entry, cx)?;
    }
    if entries.is_empty() {
        cx.ui.note("no commit changed that");
    }
    Ok(0)
}

/// The repository, and the path inside it.
fn subject(
    args: &Args,
    wc: Option<&WorkingCopy>,
    cx: &mut Context<'_>,
) -> Result<(String, Option<String>), CommandError> {
    let Some(file) = &args.file else {
        return Ok((cx.repo_or_outer(args.repo.as_deref(), wc), None));
    };
    let Some(wc) = wc else {
        let subject = cx.subject(file, None, &cx.repo_or_outer(None, None))?;
        return Ok((subject.repo, subject.path.map(|path| path.to_string())));
    };
    match working_copy::relative_paths(wc, &cx.environment, std::slice::from_ref(file))?.first() {
        // The directory of a mount stands for its whole repository.
        Some(path) => match wc.mounts().iter().find(|mount| mount.at.as_bytes() == path.as_bytes()) {
            Some(mount) => Ok((mount.name.clone(), None)),
            None => working_copy::split(wc, path).map(|(repo, inside)| (repo, Some(inside.to_string()))),
        },
        None => Ok((cx.repo_or_outer(None, Some(wc)), None)),
    }
}

async fn from_server(
    repo: &str,
    path: Option<&str>,
    limit: u32,
    wc: Option<&WorkingCopy>,
    cx: &mut Context<'_>,
) -> Result<Vec<LogEntry>, CommandError> {
    let client = cx.connect(wc, Access::Read).await?;
    Ok(client.log(repo, path, limit).await?)
}

async fn from_working_copy(
    repo: &str,
    path: Option<&str>,
    limit: u32,
    wc: &WorkingCopy,
) -> Result<Vec<LogEntry>, CommandError> {
    let Some(base) = wc.base(repo)? else { return Ok(Vec::new()) };
    let path = path
        .map(repos::RepoPath::new)
        .transpose()
        .map_err(|error| CommandError::caused_by("the path cannot be used", error))?;
    let store = wc.objects(repo)?;
    let options = LogOptions { path, limit: limit as usize, ..LogOptions::default() };
    let read = move || store.reader()?.log(base.commit, &options);
    let unreadable = |error| CommandError::caused_by("the history cannot be read", error);
    let commits = blocking(move || read().map_err(unreadable)).await?;
    Ok(commits.iter().map(|commit| local_entry(commit, (commit.id == base.commit).then_some(base.revision))).collect())
}

fn local_entry(commit: &repos::CommitInfo, revision: Option<u64>) -> LogEntry {
    let person = |who: &repos::Signature| format!("{} <{}>", who.name, who.email);
    LogEntry {
        revision,
        commit: commit.id.to_string(),
        parents: commit.parents.iter().map(ToString::to_string).collect(),
        author: person(&commit.author),
        committer: person(&commit.committer),
        pushed_by: None,
        time: timestamps::format(jiff::SignedDuration::from_secs(commit.committer.time_s)).unwrap_or_default(),
        message: commit.message.clone(),
    }
}

pub fn print_entry(entry: &LogEntry, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let short = entry.commit.get(..10).unwrap_or(&entry.commit);
    let revision = entry.revision.map_or_else(|| "-".to_owned(), |revision| format!("r{revision}"));
    let revision = cx.ui.styled(Style::Yellow, &revision);
    let pushed_by = entry.pushed_by.as_ref().filter(|account| **account != entry.author);
    let pushed_by = pushed_by.map_or_else(String::new, |account| format!("  pushed by {account}"));
    cx.ui.line(format!("{revision}  {short}  {}  {}{pushed_by}", entry.time, entry.author))?;
    for line in entry.message.trim_end().lines() {
        cx.ui.quoted_line(format!("    {line}").trim_end())?;
    }
    Ok(())
}
