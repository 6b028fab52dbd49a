//! Commits the edits of one service.
//!
//! Invariants:
//! * The form carries the contents that the page has shown, and exactly those are committed.
//! * A file that has changed again since then stays an edit, so that no update replaces it.

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::hand_work::{HandFile, HandWork};
use ec_wire::text::shell_word;
use ec_wire::{ChangeEffect, ChangeRequest, CommitRequest, CommitResponse, GLOBAL, NodeInfo};
use ecconfigd_api::accounts::Action;
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::adoption::{self, Destination, Layers, Mark};
use ecconfigd_api::terms::{NodeName, RepoName, RepoPath};
use maud::{Html, html};

use super::{invalid_file, page_address, read};
use crate::parts::{repo_address, revealed};
use crate::question::Question;
use crate::submission::Submission;
use crate::visit::Visit;

/// A commit, and its repository.
struct Commit {
    repo: String,
    request: CommitRequest,
}

/// Empty if the visitor may write the files to no layer. `head` is the newest revision of the node's subcluster.
pub(super) fn form(visit: &Visit, node: &NodeInfo, work: &HandWork, head: Option<u64>) -> Html {
    let is_possible = |layer: &&String| in_layer(work, node, layer).is_some_and(|moved| may_write(visit, &moved, node));
    let layers: Vec<&String> = node.search_path.iter().filter(is_possible).collect();
    let mut carried =
        HandWork { service: work.service.clone(), revisions: work.revisions.clone(), ..HandWork::default() };
    carried.files = work.files.iter().map(|file| HandFile { committed: None, ..file.clone() }).collect();
    html! {
        @if !layers.is_empty() && !work.files.is_empty() {
            form.keep method="post" action={ (page_address(node)) "/keep" } {
                input type="hidden" name="csrf" value=(visit.csrf());
                input type="hidden" name="shown" value=(serde_json::to_string(&carried).unwrap_or_default());
                input type="hidden" name="head" value=[head];
                p.hint {
                    "Keep commits exactly these lines, as "
                    @for file in &work.files { span.item { code { (revealed(&file.to)) } } }
                    ". In the layer " (node.name) ", they override these files of all other layers."
                    @for template in work.files.iter().filter(|file| file.is_rendered).filter_map(|file| file.source.as_ref()) {
                        " The template " code { (revealed(template)) } " then no longer applies to " (node.name) "."
                    }
                }
                label.field {
                    "Layer"
                    select name="layer" {
                        // The visitor has to choose any other layer.
                        @if *layers[0] != node.name { option value="" { "choose" } }
                        @for layer in layers {
                            option value=(layer) { (layer) @if *layer == node.name { " (only this node)" } }
                        }
                    }
                }
                label.field { "Message" input.wide name="message" placeholder=(default_message(work, node)); }
                button.primary { "Keep" }
            }
        }
    }
}

pub(crate) async fn submit(
    Path(name): Path<NodeName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    let node: NodeInfo = visit.get(&format!("/api/v1/nodes/{name}")).await?;
    let shown: HandWork = serde_json::from_str(fields.get("shown"))
        .map_err(|error| ApiError::bad_request(format!("the form has invalid files: {error}")))?;
    let layer = fields.get("layer");
    let work = in_layer(&shown, &node, layer).ok_or_else(|| {
        ApiError::new(Code::Invalid, format!("{name} would not get these files from the layer “{layer}”"))
            .hint("go back, and choose a layer")
    })?;
    let mut commit = commit_of(&work, &node, fields.get("message"))?;
    if layer == node.name {
        if let Ok(head) = fields.get("head").parse::<u64>()
            && are_new_overrides(&work)
        {
            commit.request.base = head.into();
        }
    } else {
        let question = sharing(&visit, &commit, &node, layer).await;
        if let Some(asking) = question.unless_agreed(&visit, &fields, &page_address(&node)) {
            return Ok(asking);
        }
    }

    // Before the commit, whose entry may reach the agent at once.
    let unchanged = unchanged_files(&visit, &node, &work).await;
    mark(&visit, &node, &unchanged, Mark::Adopted).await;
    let address = format!("/api/v1/repos/{}/commits", escape(&commit.repo));
    match visit.post::<CommitResponse>(&address, &commit.request).await {
        Ok(done) => Ok(Redirect::to(&repo_address(&commit.repo, &format!("commit/{}", done.revision))).into_response()),
        Err(error) => {
            mark(&visit, &node, &unchanged, Mark::Undone).await;
            let hint = if are_new_overrides(&shown) {
                format!("show the difference again, and keep the files in the layer {name}")
            } else {
                format!("to merge both versions, run `eccfg adopt {} --node {name}`", shell_word(&work.service))
            };
            Err(if error.code() == Code::Conflict { error.hint(hint) } else { error })
        }
    }
}

/// New files of the node's own layer replace what was committed there until the page was shown. Any other file keeps the
/// node's revision as its base, so that the servers merge it with later commits.
fn are_new_overrides(work: &HandWork) -> bool {
    work.files.iter().all(|file| file.source.as_ref() != Some(&file.to))
}

/// Moves the files from the node's own layer to another one. `None` if the node would not get all of them from there.
fn in_layer(work: &HandWork, node: &NodeInfo, layer: &str) -> Option<HandWork> {
    let position = |layer: &str| node.search_path.iter().position(|read| read == layer);
    let wanted = position(layer)?;
    let mut moved = work.clone();
    for file in &mut moved.files {
        // The result of a template has the values of this node.
        if file.is_rendered && layer != node.name {
            return None;
        }
        let name = file.to.strip_prefix(&node.name)?.strip_prefix('/')?;
        file.to = format!("{layer}/{name}");
        let Some(source) = &file.source else { continue };
        let overrides_source = wanted < position(source.split('/').next()?)? && file.on_node.is_some();
        // A template has another name than its result, and stays.
        if !overrides_source && *source != file.to {
            return None;
        }
    }
    Some(moved)
}

fn may_write(visit: &Visit, work: &HandWork, node: &NodeInfo) -> bool {
    work.files.iter().all(|file| {
        let Some(to) = adoption::destination(file, work, node, Layers::Read(None)) else { return false };
        to.repo.parse::<RepoName>().is_ok_and(|repo| visit.may(Action::WritePath(&repo, to.path.as_bytes())))
    })
}

/// All files are in one layer, and so in one repository.
fn commit_of(work: &HandWork, node: &NodeInfo, message: &str) -> Result<Commit, ApiError> {
    let destination = |file| adoption::destination(file, work, node, Layers::Read(None)).ok_or_else(invalid_file);
    let first = work.files.first().ok_or_else(|| ApiError::bad_request("the form has no files"))?;
    let Destination { repo, base, .. } = destination(first)?;
    let mut changes = Vec::new();
    for file in &work.files {
        let path = RepoPath::new(destination(file)?.path).map_err(|_| invalid_file())?.to_string();
        changes.push(match &file.on_node {
            Some(version) => {
                ChangeRequest::put(path, version.data().ok_or_else(invalid_file)?).with_mode(&version.mode)
            }
            None => ChangeRequest::delete(path),
        });
    }
    let message = if message.trim().is_empty() { default_message(work, node) } else { message.trim().to_owned() };
    Ok(Commit { repo: repo.to_owned(), request: CommitRequest { base: base.into(), message, changes } })
}

fn default_message(work: &HandWork, node: &NodeInfo) -> String {
    format!("Adopt {} from {}", work.service, node.name)
}

/// The question before a commit that other nodes may get.
async fn sharing(visit: &Visit, commit: &Commit, node: &NodeInfo, layer: &str) -> Question {
    let prefix = if layer == GLOBAL { "global/" } else { "" };
    let committed = commit
        .request
        .changes
        .iter()
        .map(|change| format!("{prefix}{} gets the version of {}.", change.path, node.name));
    let mut effects: Vec<String> = committed.collect();
    effects.push(format!(
        "Each node that reads these files from the layer {layer} installs them, and reloads the service."
    ));
    // An account with limits may commit without seeing what the nodes get.
    let address = format!("/api/v1/repos/{}/effect", escape(&commit.repo));
    let mut nodes = Vec::new();
    if let Ok(effect) = visit.post::<ChangeEffect>(&address, &commit.request).await {
        nodes.extend(effect.groups.into_iter().flat_map(|group| group.nodes).chain(effect.unknown));
    }
    nodes.sort();
    Question { action: format!("Commit to the layer {layer}"), effects, nodes, difference: None }
}

/// Returns those of the shown files that the node still has. None, if the node does not answer.
async fn unchanged_files(visit: &Visit, node: &NodeInfo, shown: &HandWork) -> Vec<HandFile> {
    let now = read(visit, node, Some(&shown.service)).await.unwrap_or_default();
    let was_shown =
        |file: &HandFile| shown.files.iter().any(|old| old.path == file.path && old.on_node == file.on_node);
    now.into_iter().flat_map(|work| work.files).filter(was_shown).collect()
}

/// The commit does not depend on the mark, which needs more permissions.
async fn mark(visit: &Visit, node: &NodeInfo, files: &[HandFile], mark: Mark) {
    if let Some(command) = adoption::mark_command(files, mark) {
        drop(visit.tell(&node.name, &command).await);
    }
}

#[cfg(test)]
mod tests {
    use ec_wire::hand_work::FileVersion;

    use super::*;

    /// The layers that can take a file which the node has from this source.
    fn layers(to: &str, source: Option<&str>) -> String {
        let search_path = ["web1", "web", "default", "global"].map(String::from).to_vec();
        let node = NodeInfo { name: "web1".into(), search_path, ..NodeInfo::default() };
        let on_node = Some(FileVersion::default());
        let is_rendered = source.is_some_and(|source| source.contains(".j2"));
        let source = source.map(String::from);
        let file = HandFile { to: to.into(), source, is_rendered, on_node, ..HandFile::default() };
        let work = HandWork { files: vec![file], ..HandWork::default() };
        let possible = node.search_path.iter().filter(|layer| in_layer(&work, &node, layer).is_some());
        possible.cloned().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_layers_that_reach_the_node_are_offered() {
        assert_eq!(layers("web1/app/a", Some("default/app/a")), "web1 web default");
        assert_eq!(layers("web1/app/a", Some("default/app/a.j2")), "web1");
        assert_eq!(layers("web1/app/a", Some("web1/app/a")), "web1");
        assert_eq!(layers("web1/app/a", None), "web1 web default global");
        assert_eq!(layers("default/app/a", None), "");
    }

    #[test]
    fn existing_files_of_the_own_layer_are_merged() {
        for (source, expected) in [("default/app/a", true), ("web1/app/a", false)] {
            let file = HandFile { to: "web1/app/a".into(), source: Some(source.into()), ..HandFile::default() };
            assert_eq!(are_new_overrides(&HandWork { files: vec![file], ..HandWork::default() }), expected);
        }
    }
}
