//! `eccfg revert`.

use std::path::PathBuf;

use config_plan::gate::GLOBAL;
use config_plan::rollback::revert_message;
use ec_daemon::control::ControlError;
use ec_wire::{CommitDetail, LogEntry, RevisionSpec};
use repos::RepoPath;
use repos::worktree::WorktreeError;

use super::commit;
use super::commit::Delivery;
use super::rollback::{self};
use super::stored::{self, name_of};
use crate::arguments::{no_such_path, unknown_paths};
use crate::client::ConfigClient;
use crate::commands::note_no_match;
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::{local_agent, working_copy};

/// The commits of another repository among which the other part of a commit is looked for.
const SEARCHED_PARTS: u32 = 200;
const UNKNOWN_PATH_HINT: &str =
    "`eccfg status` lists the local edits, and `eccfg revert --commit REV` undoes a revision";

/// Undo local edits, or with --commit a revision
///
/// The files, or all files below a directory, are restored to the version of the last update. Untracked files
/// stay. Files that the agent has installed outside of the working copy, such as /etc/nginx/nginx.conf, are
/// restored by the agent, which checks them and reloads their service.
///
/// With --commit, undoes what one revision has changed, with a new commit. The changes of later revisions are kept. If
/// they overlap with it, nothing is committed and the exit status is 3.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg revert default/nginx/nginx.conf
  eccfg revert --commit 47")]
pub struct Args {
    /// The files or directories to revert
    #[arg(value_name = "FILE", required_unless_present = "commit")]
    files: Vec<PathBuf>,
    /// The revision to undo: 47, r47 or a commit id
    #[arg(long, value_name = "REV")]
    commit: Option<String>,
    /// The repository of that revision [default: that of FILE, else the one at the working copy's root]
    #[arg(long, value_name = "NAME", requires = "commit")]
    repo: Option<String>,
    /// The message of the new commit
    #[arg(short, long, value_name = "TEXT", requires = "commit")]
    message: Option<String>,
    /// Commit even if only the git host's deployment account may write to the repository; the reason goes to the audit
    /// log
    #[arg(long, value_name = "REASON", requires = "commit")]
    emergency: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if let Some(revision) = &args.commit {
        return undo(&super::revision(revision)?, args, cx).await;
    }
    let unknown = unknown_paths(&args.files, cx.working_copy_if_any()?.as_ref(), cx).await?;
    if let Some(file) = unknown.iter().find(|file| super::is_revision(file)) {
        return Err(no_such_path(file, format!("`eccfg revert --commit {}` undoes that revision", file.display())));
    }
    if args.delivery.waiting.is_given() || args.delivery.confirm.is_some() || args.delivery.skip_holds {
        return Err(CommandError::usage(
            "--wait, --confirm and --skip-holds need --commit",
            "local edits are reverted at once",
        ));
    }
    let wc = cx.working_copy()?;
    let (own, installed): (Vec<PathBuf>, Vec<PathBuf>) = args.files.iter().cloned().partition(|file| {
        !matches!(wc.relative(cx.environment.current_dir(), file), Err(WorktreeError::BadPath { .. }))
    });
    if let Some(file) = unknown.iter().find(|file| own.contains(file)) {
        return Err(no_such_path(file, UNKNOWN_PATH_HINT));
    }
    let mut reverted = revert_installed(&installed, cx).await?;
    // Only the agent knows whether a missing file is one that it installs.
    if let Some(file) = unknown.first().filter(|_| reverted.is_empty()) {
        return Err(no_such_path(file, UNKNOWN_PATH_HINT));
    }
    if !own.is_empty() {
        let paths = working_copy::relative_paths(&wc, &cx.environment, &own)?;
        crate::pulled::follow(&wc, cx).await?;
        let own: Vec<RepoPath> = blocking(move || wc.revert(&paths)).await?;
        reverted.extend(own.iter().map(ToString::to_string));
    }
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "reverted": reverted }))?;
    } else {
        for path in &reverted {
            cx.ui.line(format!("Reverted {path}"))?;
        }
    }
    if reverted.is_empty() {
        note_no_match(cx, "nothing to revert there");
    }
    Ok(0)
}

/// Undoes a revision. The servers merge the files from before it with everything later, on the revision itself as the
/// common base.
async fn undo(revision: &RevisionSpec, args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let wc = wc.as_ref();
    let (repo, subjects) = rollback::subjects(&args.files, args.repo.as_deref(), wc, cx)?;
    let client = cx.connect(wc, Access::User).await?;
    let CommitDetail { commit: detail, diff } = client.commit(&repo, revision).await?;
    let name = name_of(revision);
    let Some((undone, before)) = step_of(revision, &detail, diff.from.as_deref()) else {
        return Err(CommandError::failed(format!("{name} is the first of {repo}: there is nothing before it")));
    };
    let is_alone = detail.parents == diff.from.as_slice();
    if let (RevisionSpec::Commit(_), Some(number), false) = (&undone, detail.revision, is_alone) {
        let how = format!("`eccfg revert --commit {number}` undoes them all");
        cx.ui.note(format!("{name} is only the last of the commits of r{number}; {how}"));
    }
    let paths = rollback::paths_of(&subjects);
    let differences = stored::differences(&client, &repo, (&undone, &before), &paths).await?;
    let part = stored::restore(&client, &repo, (&undone, &before), differences, wc).await?;
    let mut request = stored::request_of(&repo, part);
    request.emergency.clone_from(&args.emergency);
    if request.is_empty() {
        for (file, subject) in args.files.iter().zip(&subjects) {
            let path = subject.path.as_ref().map(ToString::to_string);
            if client.log(&repo, path.as_deref(), 1).await?.is_empty() {
                return Err(no_such_path(file, format!("`eccfg show {name}` has the files of that revision")));
            }
        }
        note_no_match(cx, &format!("{name} changed nothing there"));
        return commit::nothing_to_commit(cx);
    }
    let other = if repo == GLOBAL { cx.repo_or_outer(None, wc) } else { GLOBAL.to_owned() };
    if let Some(part) = other_part(&client, &other, &detail).await.filter(|_| paths.is_empty() && other != repo) {
        let how = format!("`eccfg revert --commit {part} --repo {other}` undoes that part");
        cx.ui.note(format!("{name} was committed together with r{part} of {other}; {how}"));
    }
    let subject = detail.message.lines().next().unwrap_or_default();
    let message = args.message.clone().unwrap_or_else(|| format!("Revert {name}: {subject}"));
    let message = revert_message(message, &repo, &name_of(&before), &name_of(&undone));
    commit::deliver(&args.delivery, request, message, &client, wc, cx).await.map_err(|error| match error {
        CommandError::Conflict { paths, .. } if !paths.is_empty() => CommandError::Conflict {
            message: format!("later revisions overlap with {name}; nothing was committed"),
            paths,
            hint: Some(format!(
                "`eccfg show {name}` has its changes, to be undone by hand; `eccfg rollback {} FILE` undoes the later ones, too",
                name_of(&before)
            )),
        },
        other => other,
    })
}

/// What is undone, and the state before it. The id of an ordinary commit stands for that commit alone. A merge has no
/// changes of its own, so its id stands for what it has brought to `main`.
fn step_of(
    wanted: &RevisionSpec,
    commit: &LogEntry,
    predecessor: Option<&str>,
) -> Option<(RevisionSpec, RevisionSpec)> {
    let is_merge = commit.parents.len() > 1;
    let revision = commit.revision.filter(|number| is_merge || *wanted == RevisionSpec::Number(*number));
    if let Some(number) = revision {
        return (number > 1).then(|| (RevisionSpec::Number(number), RevisionSpec::Number(number - 1)));
    }
    let before = if is_merge { predecessor? } else { commit.parents.first()?.as_str() };
    Some((RevisionSpec::Commit(commit.commit.clone()), RevisionSpec::Commit(before.to_owned())))
}

/// The revision of another repository that was made by the same commit, if it is a recent one that may be read.
pub(super) async fn other_part(client: &ConfigClient, repo: &str, of: &LogEntry) -> Option<u64> {
    let is_same =
        |entry: &LogEntry| (&entry.author, &entry.time, &entry.message) == (&of.author, &of.time, &of.message);
    client.log(repo, None, SEARCHED_PARTS).await.ok()?.into_iter().find(is_same)?.revision
}

/// Lets the agent restore files outside of the working copy.
async fn revert_installed(files: &[PathBuf], cx: &Context<'_>) -> Result<Vec<String>, CommandError> {
    let Some(first) = files.first() else { return Ok(Vec::new()) };
    let paths = files.iter().map(|file| cx.environment.absolute(file).display().to_string()).collect();
    let answer = match local_agent::revert(paths).await {
        Ok(answer) => answer,
        Err(ControlError::NotRunning { .. }) => {
            let message = format!("{} is outside the working copy, and the agent does not run", first.display());
            return Err(
                CommandError::failed(message).or_hint("only the agent restores installed files: start it first")
            );
        }
        Err(error) => return Err(CommandError::caused_by("the agent cannot revert the files", error)),
    };
    if !answer.left.is_empty() {
        let message = format!("{} could not be restored, and stays as it is", answer.left.join(", "));
        return Err(CommandError::failed(message).or_hint("`eccfg status` says why"));
    }
    Ok(answer.reverted)
}
