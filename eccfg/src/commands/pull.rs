//! `eccfg pull`.

use std::collections::BTreeMap;

use ec_daemon::continuity::Withheld;
use ec_wire::Head;
use repos::worktree::{OnOverlap, StageOptions, WorkingCopy};

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::output::Style;
use crate::update::{self, FileChange, Follow, UpdateSummary};
use crate::working_copy::CopyMetadata;
use crate::{continuity, local_agent, working_copy};

/// Update the working copy
///
/// The update is atomic: the new tree is built beside the old one and swapped in. Local edits are kept. Where they
/// overlap with the update, nothing is changed and the exit status is 3, unless --mine, --theirs or --manual is given.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg pull
  eccfg pull --manual")]
pub struct Args {
    /// Act as this node: its own identity instead of a login, and its target instead of the newest revision
    #[arg(long)]
    auto: bool,
    /// Where both sides changed the same lines, keep the local ones
    #[arg(long, group = "overlap")]
    mine: bool,
    /// Where both sides changed the same lines, take the repository's version
    #[arg(long, group = "overlap")]
    theirs: bool,
    /// Where both sides changed the same lines, write both versions into the file, to be edited and resolved
    #[arg(long, group = "overlap")]
    manual: bool,
}

impl Args {
    fn on_overlap(&self) -> OnOverlap {
        match (self.mine, self.theirs, self.manual) {
            (true, _, _) => OnOverlap::Mine,
            (_, true, _) => OnOverlap::Theirs,
            (_, _, true) => OnOverlap::Manual,
            _ => OnOverlap::Refuse,
        }
    }
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let access = if args.auto { Access::Node } else { Access::Read };
    let client = cx.connect(Some(&wc), access).await?;
    let follow = if args.auto { Follow::Node(cx.node(Some(&wc))?) } else { Follow::Heads };
    let options = StageOptions {
        on_overlap: args.on_overlap(),
        server: client.preferred_server(),
        reason: "pull".into(),
        ..StageOptions::default()
    };
    refuse_if_held(&wc).await?;
    let before = update::bases(&wc)?;
    let summary = update::pull(&client, &wc, &follow, &options).await?;
    if !summary.changes.is_empty() && summary.conflicts.is_empty() {
        local_agent::wake().await;
    }
    let lost = lost_bases(&client, before, &summary).await;
    show_with_losses(&summary, &lost, &wc, cx)
}

/// An agent that waits for a new epoch would undo the update of its working copy at once.
async fn refuse_if_held(wc: &WorkingCopy) -> Result<(), CommandError> {
    let Some(node) = CopyMetadata::load(wc)?.node else { return Ok(()) };
    let held = local_agent::status_of(&node).await.and_then(|status| status.held_copy);
    if held.is_some() && held == wc.root().canonicalize().ok() {
        return Err(
            CommandError::failed(Withheld::WentBack.to_string()).or_hint("`eccfg doctor` names the lost commits")
        );
    }
    Ok(())
}

/// Those of the working copy's former revisions that the servers have lost.
async fn lost_bases(
    client: &ConfigClient,
    before: BTreeMap<String, Head>,
    summary: &UpdateSummary,
) -> BTreeMap<String, Head> {
    let mut lost = BTreeMap::new();
    for (repo, base) in before {
        let is_current = summary.repos.get(&repo).is_some_and(|step| step.commit.to_string() == base.commit);
        if !is_current && continuity::is_lost(client, &repo, &base).await {
            lost.insert(repo, base);
        }
    }
    lost
}

/// Prints what an update did. The status is 3 if it left conflicts to resolve.
pub fn show(summary: &UpdateSummary, wc: &WorkingCopy, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    show_with_losses(summary, &BTreeMap::new(), wc, cx)
}

fn show_with_losses(
    summary: &UpdateSummary,
    lost: &BTreeMap<String, Head>,
    wc: &WorkingCopy,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    for (repo, Head { revision, commit }) in lost {
        cx.ui.warning(format!(
            "the servers have lost r{revision} of {repo}; this working copy has it as commit {commit}"
        ));
    }
    if cx.ui.json() {
        cx.ui.json_document(summary)?;
    } else {
        show_changes(summary, lost, cx)?;
    }
    show_side_effects(summary, wc, cx);
    if summary.conflicts.is_empty() {
        return Ok(0);
    }
    let paths = summary.conflicts.iter().map(|conflict| format!("{}: {}", conflict.path, conflict.what)).collect();
    Err(CommandError::Conflict {
        message: "both sides changed the same lines; they are marked in the files".into(),
        paths,
        hint: Some("edit the files, then run `eccfg resolve FILE…`".into()),
    })
}

fn show_changes(
    summary: &UpdateSummary,
    lost: &BTreeMap<String, Head>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    for change in &summary.changes {
        let style = match change.change {
            FileChange::Added => Style::Green,
            FileChange::Updated => Style::Cyan,
            FileChange::Deleted | FileChange::Conflict => Style::Red,
        };
        let letter = cx.ui.styled(style, &change.change.as_char().to_string());
        cx.ui.line(format!("{letter}  {}", change.path))?;
    }
    for (repo, step) in &summary.repos {
        let message = match step.from {
            Some(from) if lost.contains_key(repo) => {
                format!("Moved {repo} from the lost revision {from} to the servers' revision {}", step.to)
            }
            Some(from) if from == step.to => format!("{repo} is at revision {} already", step.to),
            Some(from) => format!("Updated {repo} from revision {from} to {}", step.to),
            None => format!("Checked out {repo} at revision {}", step.to),
        };
        cx.ui.progress(message)?;
    }
    Ok(())
}

/// Prints notes about edits that were carried over or saved, and about the current directory.
pub fn show_side_effects(summary: &UpdateSummary, wc: &WorkingCopy, cx: &mut Context<'_>) {
    for repo in &summary.held {
        cx.ui.note(format!("{repo} is in CONFLICT and stays as it is; `eccfg subcluster thaw {repo}` ends that"));
    }
    for (repo, step) in &summary.ahead {
        let here = step.from.unwrap_or_default();
        cx.ui.note(format!(
            "{repo} is at revision {here}, the server that answered at {}; it stays (`eccfg pull --auto` goes where the cluster wants this node to be)",
            step.to
        ));
    }
    for path in &summary.carried {
        cx.ui.note(format!("{path} was edited during the update; the edit was carried over"));
    }
    cx.show_saved_edits(&summary.saved);
    if summary.directory_replaced && working_copy::contains_current_dir(wc, &cx.environment) {
        cx.ui.note("the current directory was replaced by the update; `cd \"$PWD\"` enters the new one");
    }
}
