//! `eccfg deploy --dry-run`: prints what the servers say that a deployment would do.

use std::sync::Arc;

use ec_wire::source::{DeployRequest, DeploymentPreview};
use ec_wire::text::names;
use ec_wire::{EffectGroup, Mistake, RepoChanges};

use super::checkout::Checkout;
use super::markdown::{self, Section};
use super::{Args, adapt_lfs_hints, changes, note_line, refusal, shown_path};
use crate::client::ConfigClient;
use crate::commands::commit::PendingChange;
use crate::commands::diff::print_patch;
use crate::context::{Context, blocking};
use crate::error::{self, CommandError};
use crate::output::Style;
use crate::update::GLOBAL;

/// `refusals` are the reasons against the deployment that only the checkout shows.
pub(super) async fn run(
    args: &Args,
    checkout: &Arc<Checkout>,
    mut request: DeployRequest,
    refusals: Vec<Mistake>,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    if args.repo != GLOBAL {
        request.global = tree_of_global(checkout, client).await?;
    }
    let preview = client.preview_deployment(&args.repo, &request).await;
    let mut preview = preview.map_err(|error| refusal(args, checkout, error))?;
    adapt_lfs_hints(checkout, &mut preview.mistakes);
    preview.mistakes.extend(refusals);
    let notes: Vec<String> = preview.notes.iter().map(|note| note_line(args, checkout, note)).collect();
    let shown = |repo: &str, path: &str| shown_path(args, checkout, repo, path);
    let refused = (!preview.mistakes.is_empty())
        .then(|| CommandError::of_mistakes("the deployment would be refused", &preview.mistakes, None, shown));

    let mut sections = sections(args, checkout, &preview);
    if cx.ui.json() {
        cx.ui.json_document(&preview)?;
    } else if args.markdown {
        // The comment has to be complete without the standard error.
        if !notes.is_empty() {
            sections.insert(1, Section::of_lines("Notes".to_owned(), &notes));
        }
        if let Some(error) = &refused {
            sections.insert(0, refusal_section(error));
        }
        cx.ui.bytes(markdown::document(&sections, args.limit.unwrap_or(markdown::DEFAULT_LIMIT)).as_bytes())?;
    } else {
        for section in &sections {
            let heading = cx.ui.styled(Style::Bold, &format!("# {}", section.heading));
            cx.ui.line(heading)?;
            print_patch(section.body.as_bytes(), cx)?;
        }
        notes.iter().for_each(|note| cx.ui.note(note));
    }
    refused.map_or(Ok(()), Err)
}

/// Returns the tree that the commit has for `global`, if this project is the source of `global` too.
async fn tree_of_global(checkout: &Arc<Checkout>, client: &ConfigClient) -> Result<Option<RepoChanges>, CommandError> {
    let status = client.sources().await?.into_iter().find(|source| source.repo == GLOBAL);
    let Some(deployed) = status.and_then(|status| status.newest().cloned()) else { return Ok(None) };
    let shared = checkout.clone();
    let Some(files) = blocking(move || shared.files_for(&deployed)).await? else { return Ok(None) };
    let part = changes(client, GLOBAL, checkout, &files).await?;
    Ok(Some(RepoChanges { base: part.base, changes: part.changes.into_iter().map(PendingChange::into_api).collect() }))
}

/// The files, and then the groups of nodes.
fn sections(args: &Args, checkout: &Checkout, preview: &DeploymentPreview) -> Vec<Section> {
    let mut files = Vec::new();
    for (letter, paths) in [("A", &preview.added), ("M", &preview.modified), ("D", &preview.deleted)] {
        files.extend(paths.iter().map(|path| format!("{letter}  {}", checkout.shown(path))));
    }
    let commit = format!("Commit {:.10} in {}", checkout.head.id, args.repo);
    let Some(effect) = &preview.effect else { return vec![Section::of_lines(commit, &files)] };
    let heading = if files.is_empty() { format!("{commit}: no file changes") } else { commit };

    let mut sections = vec![Section::of_lines(heading, &files)];
    sections.extend(effect.groups.iter().map(group_section));
    if !effect.unknown.is_empty() {
        sections.push(Section::of_lines(format!("Not compared: {}", listed(&effect.unknown)), &[]));
    } else if effect.groups.is_empty() && !files.is_empty() {
        sections.push(Section::of_lines("Nothing differs on the nodes".to_owned(), &[]));
    }
    sections
}

fn group_section(group: &EffectGroup) -> Section {
    let mut remarks: Vec<&str> = group.problems.iter().chain(&group.notes).map(String::as_str).collect();
    if group.truncated {
        remarks.push("the difference is left out, because the preview is too large");
    }
    let mut body = format!("# services: {}\n", group.services.join(", "));
    body.extend(remarks.iter().map(|remark| format!("# {remark}\n")));
    body.push_str(&group.patch);
    Section { heading: format!("On {}", listed(&group.nodes)), language: "diff", body }
}

fn refusal_section(error: &CommandError) -> Section {
    let mut diagnostic = error::diagnose(error);
    diagnostic.lines.extend(diagnostic.hint.map(|hint| format!("hint: {hint}")));
    Section::of_lines("The deployment would be refused".to_owned(), &diagnostic.lines)
}

fn listed(nodes: &[String]) -> String {
    names(&nodes.iter().map(String::as_str).collect::<Vec<_>>())
}
