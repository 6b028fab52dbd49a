//! Has an agent save and drop edits by hand.

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_wire::text::shell_word;
use ec_wire::{AccountRole, NodeInfo};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::{NodeName, RepoName, adoption};
use maud::{Html, html};
use serde::Deserialize;

use super::{edits_of_working_copy, page_address, read};
use crate::parts::names;
use crate::question::Question;
use crate::submission::Submission;
use crate::visit::Visit;

/// The agent answers when its services have loaded the repository's files.
const WAIT_S: u64 = 50;

/// What the page needs of the agent's answer.
#[derive(Deserialize)]
struct Discarded {
    /// The files that are still as they were edited.
    left: Vec<String>,
}

/// Without a service, the button discards all edits of the node.
pub(super) fn form(visit: &Visit, node: &NodeInfo, service: Option<&str>) -> Html {
    let may_control = |repo: RepoName| visit.may(Action::Control(&repo, node.name.as_bytes()));
    let may_discard =
        visit.may(Action::Command(AccountRole::Committer)) && node.subcluster.parse().is_ok_and(may_control);
    html! {
        @if may_discard {
            form method="post" action={ (page_address(node)) "/discard" } {
                input type="hidden" name="csrf" value=(visit.csrf());
                input type="hidden" name="service" value=[service];
                button { @if service.is_some() { "Discard…" } @else { "Discard all edits…" } }
            }
        }
    }
}

pub(crate) async fn submit(
    Path(name): Path<NodeName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    let node: NodeInfo = visit.get(&format!("/api/v1/nodes/{name}")).await?;
    let subcluster: RepoName = node.subcluster.parse().map_err(|error| ApiError::internal(&error))?;
    authorize(&visit.caller, Action::Control(&subcluster, node.name.as_bytes()))?;
    let service = Some(fields.get("service")).filter(|service| !service.is_empty());
    if let Some(asking) = question(&visit, &node, service).await?.unless_agreed(&visit, &fields, &page_address(&node)) {
        return Ok(asking);
    }

    let argument = service.map(|service| format!(" -- {}", shell_word(service))).unwrap_or_default();
    let answer = visit.tell_within(&node.name, &format!("agent discard{argument}"), WAIT_S).await?;
    let Discarded { left } = answer.read()?;
    if left.is_empty() {
        return Ok(Redirect::to(&format!("/nodes/{name}")).into_response());
    }
    let left = names(&left.iter().map(String::as_str).collect::<Vec<_>>());
    let detail = format!("the update of {name} has not succeeded yet, so it still has its own version of {left}");
    Err(ApiError::new(Code::NotPossible, detail).hint(format!("`eccfg status --node {name}` says why")))
}

/// It names the files that are edited now, so the user is asked again after the edit of a further file.
async fn question(visit: &Visit, node: &NodeInfo, service: Option<&str>) -> Result<Question, ApiError> {
    let all = read(visit, node, service).await?;
    let files: Vec<_> = all.iter().flat_map(|work| &work.files).filter(|file| !adoption::is_left_alone(file)).collect();
    let unshown = all.iter().flat_map(|work| work.left_out.keys()).filter(|path| node.edited.contains(path));
    let paths = files.iter().map(|file| &file.path).chain(unshown);
    let mut effects: Vec<String> = paths.map(|path| format!("{path} gets the version of the repository.")).collect();
    let in_working_copy = edits_of_working_copy(node);
    match service {
        _ if in_working_copy.is_empty() => {}
        Some(service) => effects.push(format!("The files of {service} in the working copy lose their edits too.")),
        None => {
            effects.extend(in_working_copy.iter().map(|path| format!("{path} in the working copy loses its edits.")))
        }
    }
    effects.push(format!("The agent first saves the present files in its data directory on {}.", node.name));
    effects.push("The services concerned are reloaded, and a blocked update goes on.".to_owned());
    if files.iter().any(|file| file.is_in_the_way) || all.iter().any(|work| work.misses_edit) {
        let risk = "A first installation may start or restart a service with the machine's own files. No rollback can undo that.";
        effects.push(risk.to_owned());
    }
    let action = match service {
        Some(service) => format!("Discard the edits of {service} on {}", node.name),
        None => format!("Discard all edits on {}", node.name),
    };
    Ok(Question { action, effects, nodes: vec![node.name.clone()], difference: None })
}
