//! `eccfg rollback`.

use std::path::PathBuf;

use config_documents::secrets::{Reference, name_at};
use config_plan::rollback::{DOCUMENT, Documents, Rollback, document_change, revert_message};
use ec_wire::{DiffEntry, RevisionSpec};
use repos::worktree::WorkingCopy;
use repos::{Mode, RepoPath};

use super::commit::{self, Delivery, RepoPart};
use super::stored::{self, Subject, name_of};
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::working_copy;

/// Return to an earlier revision
///
/// Makes a new commit that restores all files, or only those at PATH, to their state at REV. The revisions in between
/// stay in the history, and `eccfg rollback` can return to them, too. Secrets return to their earlier values, with a
/// warning for each.
///
/// Without PATH, newer secrets stay, and so do the entries, facts and accepted files of nodes.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg rollback 45
  eccfg rollback 45 default/nginx")]
pub struct Args {
    /// The revision to return to: 47, r47 or a commit id
    #[arg(value_name = "REV")]
    revision: String,
    /// Only these files or directories
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// The repository [default: that of PATH, else the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Commit even if only the git host's deployment account may write to the repository; the reason goes to the audit
    /// log
    #[arg(long, value_name = "REASON")]
    emergency: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let to = super::revision(&args.revision)?;
    let wc = cx.working_copy_if_any()?;
    let wc = wc.as_ref();
    let (repo, subjects) = subjects(&args.paths, args.repo.as_deref(), wc, cx)?;
    let client = cx.connect(wc, Access::User).await?;
    let newest = client.base(&repo).await?.revision;
    let head = RevisionSpec::Number(newest);
    let paths = paths_of(&subjects);
    let differences = stored::differences(&client, &repo, (&head, &to), &paths).await?;
    let rollback = if paths.is_empty() {
        of_repository(&client, &repo, (&head, &to), differences).await?
    } else {
        Rollback::exact(differences)
    };
    let mut part = stored::restore(&client, &repo, (&head, &to), rollback.changes, wc).await?;
    if let Some(text) = rollback.document {
        let path = DOCUMENT.parse().expect("the name of a file is a path");
        part.lines.push(("Sending", working_copy::shown_path(wc, &repo, DOCUMENT)));
        part.changes.push(stored::file(path, Mode::File.to_string(), text.into()));
    }
    for kept in &rollback.kept {
        cx.ui.note(kept);
    }
    if !rollback.kept.is_empty() {
        cx.ui.note("to roll such a file back too, name its path");
    }
    for name in replaced_secrets(&client, &repo, newest, &part).await? {
        cx.ui.warning(format!(
            "this restores the value that the secret {name} had in {}, which has been replaced since; if that value \
             has leaked, run `eccfg secret set {name}` again",
            name_of(&to)
        ));
    }
    let mut request = stored::request_of(&repo, part);
    request.emergency.clone_from(&args.emergency);
    if request.is_empty() {
        require_existing(&client, &subjects, [&head, &to], wc).await?;
        return commit::nothing_to_commit(cx);
    }
    let message = args.message.clone().unwrap_or_else(|| {
        if subjects.is_empty() {
            format!("Roll back to {}", name_of(&to))
        } else {
            format!("Roll back {} to {}", shown(&subjects, wc), name_of(&to))
        }
    });
    let message = revert_message(message, &repo, &name_of(&to), &name_of(&head));
    commit::deliver(&args.delivery, request, message, &client, wc, cx).await
}

/// Leaves out of the differences what a rollback of a whole repository keeps.
async fn of_repository(
    client: &ConfigClient,
    repo: &str,
    (head, to): (&RevisionSpec, &RevisionSpec),
    differences: Vec<DiffEntry>,
) -> Result<Rollback, CommandError> {
    let mut documents = Documents::default();
    if document_change(repo, &differences).is_some() {
        documents.present = document_at(client, repo, head).await?;
        documents.earlier = document_at(client, repo, to).await?;
    }
    let nodes = client.nodes().await?;
    Ok(Rollback::of_repository(repo, differences, &nodes, &documents))
}

async fn document_at(client: &ConfigClient, repo: &str, revision: &RevisionSpec) -> Result<String, CommandError> {
    let data = client.file_at(repo, DOCUMENT, revision).await?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&data).into_owned())
}

/// Returns the secrets to which these changes give another version than they have in this revision.
async fn replaced_secrets(
    client: &ConfigClient,
    repo: &str,
    revision: u64,
    part: &RepoPart,
) -> Result<Vec<String>, CommandError> {
    let mut names = Vec::new();
    for change in &part.changes {
        let path = change.request.path.as_str();
        let Some(content) = change.content.as_ref().filter(|_| name_at(path).is_some()) else { continue };
        let Ok(restored) = Reference::parse(path, content) else { continue };
        let present = client.file(repo, path, revision).await?.and_then(|data| Reference::parse(path, &data).ok());
        if present.is_some_and(|present| present.version != restored.version) {
            names.push(restored.name);
        }
    }
    Ok(names)
}

/// The repository that a command with revisions is about, and the paths in it. A whole repository is no limit.
pub(super) fn subjects(
    paths: &[PathBuf],
    repo: Option<&str>,
    wc: Option<&WorkingCopy>,
    cx: &Context<'_>,
) -> Result<(String, Vec<Subject>), CommandError> {
    let outer = cx.repo_or_outer(repo, wc);
    let found: Vec<Subject> =
        paths.iter().map(|path| cx.subject(path, wc, &outer)).collect::<Result<_, CommandError>>()?;
    let repo = match (repo, found.first()) {
        (None, Some(first)) => first.repo.clone(),
        _ => outer,
    };
    if let Some(other) = found.iter().find(|subject| subject.repo != repo) {
        return Err(CommandError::usage(
            format!("{} belongs to {}, and the revision to {repo}", other.shown(wc), other.repo),
            "each repository has its own revisions: run the command once for each",
        ));
    }
    let is_whole = found.iter().any(|subject| subject.path.is_none());
    Ok((repo, if is_whole { Vec::new() } else { found }))
}

pub(super) fn paths_of(subjects: &[Subject]) -> Vec<RepoPath> {
    subjects.iter().filter_map(|subject| subject.path.clone()).collect()
}

fn shown(subjects: &[Subject], wc: Option<&WorkingCopy>) -> String {
    subjects.iter().map(|subject| subject.shown(wc)).collect::<Vec<_>>().join(", ")
}

/// Fails for a path that is in none of the revisions: it is probably mistyped.
async fn require_existing(
    client: &ConfigClient,
    subjects: &[Subject],
    revisions: [&RevisionSpec; 2],
    wc: Option<&WorkingCopy>,
) -> Result<(), CommandError> {
    for subject in subjects {
        let mut exists = false;
        for revision in revisions {
            exists = exists || !stored::files_at(client, subject, revision).await?.is_empty();
        }
        if !exists {
            let [now, then] = revisions.map(name_of);
            let message = format!("there is no {} in {then}, nor in {now}", subject.shown(wc));
            return Err(CommandError::failed(message).or_hint("`eccfg log PATH` lists the revisions that changed it"));
        }
    }
    Ok(())
}
