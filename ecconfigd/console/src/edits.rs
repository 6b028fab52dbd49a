//! The edits by hand on a node: their difference, and the buttons that keep or discard them.
//!
//! The page makes the requests of `eccfg node diff`, `eccfg adopt --node` and `eccfg node discard`, so their
//! permissions apply. The agent sends no file that has a secret. The page does not refresh itself: the audit log
//! records each reading.

mod discard;
mod keep;

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::hand_work::{HandWork, HandWorkQuery};
use ec_wire::text::shell_word;
use ec_wire::{FailureCause, Head, NodeInfo};
use ecconfigd_api::extract::{Path, work_on};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::routes::patch_of;
use ecconfigd_api::terms::{NodeName, adoption};
use maud::{Html, html};
use serde::Serialize;

pub(super) use self::discard::submit as discard;
pub(super) use self::keep::submit as keep;
use super::ask::is_heard;
use super::failure::notice;
use super::frame::{Page, Section};
use super::parts::{command, is_shown_whole, names, patch_among, repo_address, revealed, with_code};
use super::visit::Visit;

#[derive(Serialize)]
struct Edits {
    #[serde(skip)]
    node: NodeInfo,
    services: Vec<Shown>,
    /// The newest revision of the node's subcluster, if the account may know it.
    #[serde(skip)]
    head: Option<u64>,
    /// Why the files could not be read.
    #[serde(skip)]
    problem: Option<ApiError>,
}

/// The differences of one service.
#[derive(Serialize)]
struct Shown {
    /// It has exactly the files of the patch.
    #[serde(flatten)]
    work: HandWork,
    patch: String,
    /// The files that only the node has, and that no update changes.
    left_alone: Vec<String>,
}

pub(super) async fn page(visit: Visit, Path(name): Path<NodeName>) -> Result<Response, ApiError> {
    let node: NodeInfo = visit.get(&format!("/api/v1/nodes/{name}")).await?;
    let (services, problem) = match read(&visit, &node, None).await {
        Ok(all) => (show_all(all).await?, None),
        Err(error) if visit.wants_json() => return Err(error),
        Err(error) => (Vec::new(), Some(error)),
    };
    let head = visit.get::<Head>(&format!("/api/v1/repos/{}/head", escape(&node.subcluster))).await.ok();
    Ok(visit.show(&Edits { node, services, head: head.map(|head| head.revision), problem }))
}

/// Asks the agent of a node for the files of one service, or of all that have edits.
async fn read(visit: &Visit, node: &NodeInfo, service: Option<&str>) -> Result<Vec<HandWork>, ApiError> {
    if !is_heard(node) {
        return Err(ApiError::new(
            Code::NotPossible,
            format!("{} is unreachable, so its files cannot be read", node.name),
        ));
    }
    // The node's own layer can also take the results of templates.
    let query = HandWorkQuery { service: service.map(str::to_owned), own_layer: true, ..HandWorkQuery::default() };
    visit.post(&format!("/api/v1/nodes/{}/hand-work", escape(&node.name)), &query).await
}

async fn show_all(all: Vec<HandWork>) -> Result<Vec<Shown>, ApiError> {
    let versions = all.iter().flat_map(|work| &work.files).flat_map(|file| file.on_node.iter().chain(&file.committed));
    let bytes = versions.map(|version| version.base64.len()).sum();
    work_on(bytes, move || all.into_iter().map(Shown::of).collect()).await?
}

fn invalid_file() -> ApiError {
    ApiError::new(Code::NotPossible, "the node has sent an invalid file")
}

fn page_address(node: &NodeInfo) -> String {
    format!("/nodes/{}/edits", escape(&node.name))
}

/// The edited files of a node's working copy. Installed files have absolute paths, and a long list ends with a number.
fn edits_of_working_copy(node: &NodeInfo) -> Vec<&str> {
    node.edited.iter().map(String::as_str).filter(|path| !path.starts_with('/') && path.contains('/')).collect()
}

impl Shown {
    fn of(mut work: HandWork) -> Result<Self, ApiError> {
        let left_alone =
            work.files.extract_if(.., |file| adoption::is_left_alone(file)).map(|file| file.path).collect();
        let mut patch = String::new();
        for file in &work.files {
            patch.push_str(&patch_of(&adoption::difference(file).ok_or_else(invalid_file)?));
        }
        Ok(Self { work, patch, left_alone })
    }

    fn section(&self, visit: &Visit, page: &Edits) -> Html {
        let Self { work, patch, left_alone } = self;
        let node = &page.node;
        let failure = node.failure.as_ref().filter(|failure| failure.cause == FailureCause::Edits);
        let blocked = failure
            .filter(|failure| failure.service.as_ref() == Some(&work.service))
            .and_then(|failure| failure.blamed.as_ref());
        let adopt = format!("eccfg adopt {} --node {} --own-layer", shell_word(&work.service), node.name);
        // The commit would need rules that keep these files away from the node.
        let lacks_files = work.files.iter().any(|file| file.on_node.is_none() && !file.is_edit);
        // The visitor cannot agree to lines that the page does not show.
        let is_whole = is_shown_whole(patch, page.services.len());
        let diff = format!("eccfg node diff {} {}", node.name, shell_word(&work.service));
        html! {
            section.edits {
                h2 { (work.service) }
                @if let Some(blocked) = blocked {
                    p { "These files block " a href=(repo_address(&blocked.repo, &format!("commit/{}", blocked.revision))) { (blocked.to_string()) } "." }
                }
                (patch_among(patch, false, page.services.len()))
                @for (path, why) in &work.left_out {
                    p.note { code { (revealed(path)) } " is neither shown nor kept: " (with_code(why)) "." }
                }
                @if !left_alone.is_empty() {
                    p.hint { "Only on " (node.name) ", and left alone: " (listed(left_alone)) ". " (command(&adopt)) " commits such files too." }
                }
                @if !work.incoming.is_empty() { p.hint { (work.service) " also gets the repository's " (listed(&work.incoming)) "." } }
                @if lacks_files { p.hint { "To keep the machine as it is, run " (command(&adopt)) "." } }
                @if !is_whole {
                    p.hint { "This page cannot show the whole difference. Check it with " (command(&diff)) ", and keep it with " (command(&adopt)) "." }
                }
                div.actions {
                    @if is_whole && !lacks_files { (keep::form(visit, node, work, page.head)) }
                    (discard::form(visit, node, Some(&work.service)))
                }
            }
        }
    }
}

fn listed(paths: &[String]) -> Html {
    revealed(&names(&paths.iter().map(String::as_str).collect::<Vec<_>>()))
}

impl Page for Edits {
    fn title(&self) -> String {
        format!("Edits by hand on {}", self.node.name)
    }

    fn section(&self) -> Section {
        Section::Nodes
    }

    fn main(&self, visit: &Visit) -> Html {
        let node = &self.node;
        let in_working_copy = edits_of_working_copy(node);
        html! {
            nav.path aria-label="Nodes" {
                a href="/nodes" { "nodes" } " / " a href={ "/nodes/" (escape(&node.name)) } { (node.name) } " / " b { "edits" }
            }
            h1 { (self.title()) }
            @if let Some(problem) = &self.problem {
                (notice(problem))
                ul { @for path in node.edited.iter().filter(|path| path.starts_with('/')) { li { code { (revealed(path)) } } } }
            } @else if self.services.iter().any(|service| !service.patch.is_empty()) {
                p.quiet { "A minus marks the lines of the repository, and a plus those of " (node.name) "." }
            } @else if self.services.is_empty() && in_working_copy.is_empty() {
                p.empty { "No installed file of " (node.name) " differs from the repository." }
            }
            @for service in &self.services { (service.section(visit, self)) }
            @if !in_working_copy.is_empty() {
                section.edits {
                    h2 { "Working copy" }
                    ul { @for path in in_working_copy { li { code { (revealed(path)) } } } }
                    p { "In the working copy on " (node.name) ", " (command("eccfg diff")) " shows these edits, and " (command("eccfg commit")) " keeps them." }
                    (discard::form(visit, node, None))
                }
            }
        }
    }
}
