//! `eccfg redo`.
//!
//! It computes the result first, then updates the working copy, and then writes the files of the revision. The update keeps
//! all local edits, so an interruption loses none.

use std::collections::BTreeSet;

use ec_wire::{CommitDetail, GLOBAL, RevisionSpec};
use repos::worktree::{EditedFile, OnOverlap, StageOptions, WorkingCopy, WorktreeError};
use repos::{Draft, MergeMode, Oid, RepoPath};

use super::revert::other_part;
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::{CommandError, PULL_CHOICES};
use crate::update::{self, Follow};
use crate::{pulled, working_copy};

/// Put the change of a reverted revision into the working copy again
///
/// Updates the working copy, and then makes all changes of that revision again as local edits. Where later
/// revisions or your own edits have changed the same lines, those stay. Nothing is committed.
///
/// If your edits overlap with a revision that you have not pulled, nothing is changed and the exit status is 3.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg redo 47")]
pub struct Args {
    /// The revision: 47, r47 or a commit id
    #[arg(value_name = "REV")]
    revision: String,
    /// The repository of that revision [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
}

/// The revision in one repository, as commits.
struct Part {
    repo: String,
    before: Oid,
    after: Oid,
    newest: Oid,
}

/// What becomes of a [`Part`].
struct Redone {
    repo: String,
    /// Those that stay reverted so far.
    files: Vec<EditedFile>,
    /// The files that keep other lines in the place of the revision's.
    overtaken: BTreeSet<RepoPath>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let revision = super::revision(&args.revision)?;
    let wc = cx.working_copy()?;
    wc.require_main()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), Some(&wc));
    if wc.mounts().iter().all(|mount| mount.name != repo) {
        return Err(CommandError::failed(format!("this working copy does not have the repository {repo}")));
    }
    let client = cx.connect(Some(&wc), Access::Read).await?;
    pulled::follow(&wc, cx).await?;

    let targets = update::resolve(&client, &wc, &Follow::Heads).await?.targets;
    update::fetch(&client, &wc, &targets).await?;
    let mut parts = Vec::new();
    for (repo, detail) in commits(&client, &repo, &revision, &cx.repo_or_outer(None, Some(&wc))).await? {
        let newest = targets.get(&repo).map(|target| target.commit);
        let before = detail.diff.from.and_then(|id| id.parse().ok());
        let (Some(before), Ok(after), Some(newest)) = (before, detail.commit.commit.parse(), newest) else {
            return Err(CommandError::failed(format!("{} of {repo} cannot have been reverted", args.revision)));
        };
        parts.push(Part { repo, before, after, newest });
    }
    let shared = wc.clone();
    let redo = move || parts.iter().map(|part| Redone::of(&shared, part)).collect();
    let redone: Vec<Redone> = blocking::<_, CommandError>(redo).await?;
    let mut paths = BTreeSet::new();
    for Redone { repo, files, overtaken } in &redone {
        paths.extend(files.iter().map(|file| shown(&wc, repo, &file.path)));
        for path in overtaken {
            cx.ui
                .warning(format!("{} keeps newer lines in the place of those of the revision", shown(&wc, repo, path)));
        }
    }
    if paths.is_empty() {
        let message = format!("nothing of {} of {repo} is left to redo", args.revision);
        return Err(
            CommandError::failed(message).or_hint("if it builds on another reverted revision, redo that one first")
        );
    }

    update_keeping(&paths, &client, &wc, cx).await?;
    blocking(move || redone.iter().try_for_each(|part| wc.make_edits(&part.repo, &part.files))).await?;
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "redone": paths }))?;
    } else {
        paths.iter().try_for_each(|path| cx.ui.line(format!("Redone {path}")))?;
        cx.ui.note("`eccfg diff` shows the change with your edits, and `eccfg commit` commits it");
    }
    Ok(0)
}

/// Returns the revision, and its other part if it was a commit to both repositories.
async fn commits(
    client: &ConfigClient,
    repo: &str,
    revision: &RevisionSpec,
    outer: &str,
) -> Result<Vec<(String, CommitDetail)>, CommandError> {
    let detail = client.commit(repo, revision).await?;
    let other = if repo == GLOBAL { outer } else { GLOBAL };
    let part = other_part(client, other, &detail.commit).await.filter(|_| other != repo);
    let mut commits = vec![(repo.to_owned(), detail)];
    if let Some(part) = part {
        commits.push((other.to_owned(), client.commit(other, &RevisionSpec::Number(part)).await?));
    }
    Ok(commits)
}

impl Redone {
    /// Blocks.
    fn of(wc: &WorkingCopy, part: &Part) -> Result<Self, CommandError> {
        let (base, edits) = wc.local_changes(&part.repo, &mut |_| true)?;
        let mut draft = Draft::new(&wc.objects(&part.repo)?).map_err(unreadable)?;
        let before = draft.tree_of(part.before).map_err(unreadable)?;
        let after = draft.tree_of(part.after).map_err(unreadable)?;
        let newest = draft.tree_of(part.newest).map_err(unreadable)?;
        let base = draft.tree_of(base.commit).map_err(unreadable)?;

        let edited =
            draft.apply(base, &edits).map_err(|error| CommandError::caused_by("cannot read the edits", error))?;

        // First the revision is made again, unless the working copy still has it.
        let (redone_base, conflicts) = merge(&mut draft, before, base, after)?;
        let still_has_it = redone_base == base && conflicts.is_empty();
        let (redone_edits, mut overtaken) =
            if still_has_it { (edited, Vec::new()) } else { merge(&mut draft, before, edited, after)? };
        let (redone_newest, conflicts) = merge(&mut draft, before, newest, after)?;
        if base != newest {
            overtaken.extend(conflicts);
        }

        // Then come the revisions that the working copy lacks, without the revert.
        let (result, conflicts) = merge(&mut draft, redone_base, redone_edits, redone_newest)?;
        if !conflicts.is_empty() {
            return Err(CommandError::Conflict {
                message: "your edits overlap with later revisions; nothing was changed".to_owned(),
                paths: conflicts.iter().map(|path| shown(wc, &part.repo, path)).collect(),
                hint: Some(format!("pull them, and run this command again:\n{PULL_CHOICES}")),
            });
        }

        let own: BTreeSet<RepoPath> = changed_paths(&draft, before, after)?;
        let mut files = Vec::new();
        for path in &own & &changed_paths(&draft, newest, result)? {
            let mut version = None;
            if let Some(entry) = draft.entry(result, &path).map_err(unreadable)?.filter(|entry| entry.mode.is_blob()) {
                version = Some((entry.mode, draft.blob(entry.id, u64::MAX).map_err(unreadable)?));
            }
            let stored = draft.entry(after, &path).map_err(unreadable)?.filter(|entry| entry.mode.is_blob());
            files.push(EditedFile { path, version, stored: stored.map(|entry| (entry.mode, entry.id)) });
        }
        Ok(Self { repo: part.repo.clone(), files, overtaken: overtaken.into_iter().collect() })
    }
}

/// Returns the merged tree, and the files in which `ours` has won a conflict.
fn merge(draft: &mut Draft, base: Oid, ours: Oid, theirs: Oid) -> Result<(Oid, Vec<RepoPath>), CommandError> {
    let merge = draft.merge(Some(base), ours, theirs, &MergeMode::Ours).map_err(unreadable)?;
    let paths = merge.conflicts.into_iter().map(|conflict| conflict.path).collect();
    Ok((merge.tree.expect("a merge that takes one side has a tree"), paths))
}

fn changed_paths(draft: &Draft, from: Oid, to: Oid) -> Result<BTreeSet<RepoPath>, CommandError> {
    Ok(draft.changes(Some(from), to).map_err(unreadable)?.into_iter().map(|change| change.path).collect())
}

fn unreadable(error: repos::Error) -> CommandError {
    CommandError::caused_by("cannot merge the revision", error)
}

fn shown(wc: &WorkingCopy, repo: &str, path: &RepoPath) -> String {
    working_copy::shown_path(Some(wc), repo, &path.to_string())
}

/// Updates the working copy. Edits of these files may overlap with the revert, and other edits with nothing.
async fn update_keeping(
    paths: &BTreeSet<String>,
    client: &ConfigClient,
    wc: &WorkingCopy,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let mut options =
        StageOptions { server: client.preferred_server(), reason: "redo".into(), ..StageOptions::default() };
    let summary = match update::pull(client, wc, &Follow::Heads, &options).await.map_err(CommandError::from) {
        Err(CommandError::Worktree(error @ WorktreeError::Overlap { .. }))
            if error.paths().iter().all(|path| paths.contains(&path.to_string())) =>
        {
            options.on_overlap = OnOverlap::Mine;
            update::pull(client, wc, &Follow::Heads, &options).await?
        }
        result => result?,
    };
    super::pull::show_side_effects(&summary, wc, cx);
    Ok(())
}
