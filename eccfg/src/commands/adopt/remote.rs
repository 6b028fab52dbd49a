//! Adopts the files that a node's agent sends. That needs no working copy.

use std::time::Duration;

use config_plan::adoption::{self, Destination, Layers, Mark};
use ec_wire::hand_work::{FileVersion, HandFile, HandWork, HandWorkQuery};
use ec_wire::name_lists::many_names;
use ec_wire::text::printable;
use ec_wire::{CommandRequest, NodeInfo, RevisionSpec};
use repos::{Mode, RepoPath};

use super::credentials::Advice;
use super::{Args, Proposal, absence, nothing_adopted, preview, receivers};
use crate::client::ConfigClient;
use crate::commands::commit::{self, Delivery, RepoPart, Request};
use crate::commands::stored;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// The agent answers from memory.
const MARK_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(args: &Args, node: &str, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let paths = args.files.iter().map(|file| cx.environment.absolute(file).display().to_string()).collect();
    let query = HandWorkQuery {
        service: Some(args.service.clone()),
        paths,
        layer: args.layer.clone(),
        own_layer: args.own_layer,
    };
    let mut work = fetch(&client, node, query).await?.pop().unwrap_or_default();
    note_others(&work, cx);
    if work.files.is_empty() && work.misses_edit {
        return Err(nothing_adopted(&format!(
            "`eccfg node discard {node} {}` agrees to the update, and saves what it replaces",
            args.service
        )));
    }

    let info = client.node(node).await?;
    absence::turn_into_rules(&mut work, &info.subcluster, &client, cx).await?;
    let request = request_of(&work, &info, args)?;
    let proposals: Vec<Proposal> = work.files.iter().map(proposal_of).collect();
    let receivers = receivers::find(&client, node, &proposals).await?;
    receivers::announce(&receivers, node, args, cx)?;
    let advice = advice_for(&work);
    if args.dry_run || proposals.is_empty() {
        advice.show_before_gate(cx);
        return preview(&proposals, &receivers, cx);
    }

    // Before the commit, whose entry may reach the agent at once.
    mark_edits(&client, node, &work, Mark::Adopted).await;
    // A node's working copy follows its agent, and may be held back.
    let delivery = Delivery::plain(args.waiting);
    let stored = commit::store(&delivery, request, args.message_for(node), &client, None, cx).await;
    if stored.is_err() {
        mark_edits(&client, node, &work, Mark::Undone).await;
    }
    if matches!(stored, Err(CommandError::Refused { .. })) {
        advice.show_after_refusal(cx);
    }
    match stored {
        Err(CommandError::Conflict { paths, .. }) if !paths.is_empty() => {
            Err(super::conflict::hand_over(&work, node, paths, &client, cx).await)
        }
        stored => commit::await_nodes(&delivery, stored?, &client, cx).await,
    }
}

/// Asks a node what was done there by hand.
pub(crate) async fn fetch(
    client: &ConfigClient,
    node: &str,
    mut query: HandWorkQuery,
) -> Result<Vec<HandWork>, CommandError> {
    for path in &mut query.paths {
        *path = std::path::Path::new(path).components().collect::<std::path::PathBuf>().display().to_string();
    }
    client.hand_work(node, &query).await.map_err(|error| match CommandError::from(error) {
        CommandError::Conflict { message, paths, hint } => {
            CommandError::Conflict { message: format!("cannot read the files of {node}: {message}"), paths, hint }
        }
        other => other,
    })
}

/// Names the files that are neither shown nor adopted.
pub(crate) fn note_others(work: &HandWork, cx: &mut Context<'_>) {
    for (path, why) in &work.left_out {
        cx.ui.note(printable(&format!("left out {path}: {why}")));
    }
    if work.misses_edit {
        let service = &work.service;
        cx.ui.warning(printable(&format!(
            "a file that is left out can block {service}, until you adopt it by its path, move it away or discard it"
        )));
    }
    if !work.incoming.is_empty() {
        let paths: Vec<&str> = work.incoming.iter().map(String::as_str).collect();
        cx.ui.warning(printable(&format!("{} also gets the repository's {}", work.service, many_names(&paths))));
    }
}

pub(super) fn decode(version: &FileVersion) -> Result<(Mode, Vec<u8>), CommandError> {
    version
        .mode
        .parse()
        .ok()
        .zip(version.data())
        .ok_or_else(|| CommandError::failed("the node has sent an invalid file"))
}

fn advice_for(work: &HandWork) -> Advice {
    let mut advice = Advice::default();
    for file in &work.files {
        if let Some(data) = file.on_node.as_ref().and_then(FileVersion::data) {
            advice.add(&file.path, &file.to, &data);
        }
    }
    advice
}

fn proposal_of(file: &HandFile) -> Proposal {
    Proposal { path: file.path.clone(), to: file.to.clone(), delete: file.on_node.is_none() }
}

fn request_of(work: &HandWork, node: &NodeInfo, args: &Args) -> Result<Request, CommandError> {
    let layers = if args.own_layer { Layers::Own } else { Layers::Read(args.layer.as_deref()) };
    let mut request = Request::default();
    for file in &work.files {
        let invalid = || CommandError::failed(printable(&format!("{} cannot be committed as {}", file.path, file.to)));
        let Destination { repo, path, base } = adoption::destination(file, work, node, layers).ok_or_else(invalid)?;
        let path = RepoPath::new(path).map_err(|_| invalid())?;
        let base = RevisionSpec::Number(base);
        let (verb, change) = match file.on_node.as_ref().map(decode).transpose()? {
            None => ("Deleting", stored::deletion(&path)),
            Some((mode, data)) => {
                let verb = if file.source.as_ref() == Some(&file.to) { "Sending" } else { "Adding" };
                (verb, stored::file(path, mode.to_string(), data.into()))
            }
        };
        let part =
            request.repos.entry(repo.to_owned()).or_insert(RepoPart { base, changes: Vec::new(), lines: Vec::new() });
        part.changes.push(change);
        part.lines.push((verb, printable(&file.to)));
    }
    request.settled_notes = super::notes_about(&node.name, work.files.iter().map(|file| &file.path));
    Ok(request)
}

async fn mark_edits(client: &ConfigClient, node: &str, work: &HandWork, mark: Mark) {
    let Some(command) = adoption::mark_command(&work.files, mark) else { return };
    let request = CommandRequest { command, nodes: vec![node.to_owned()], ..CommandRequest::default() };
    if let Err(error) = client.ask_nodes(&request, MARK_TIMEOUT).await {
        tracing::debug!(%error, "the agent does not know of the adopted edits");
    }
}
