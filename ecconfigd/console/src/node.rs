//! One node: what it runs, why it does not, and its documents and files as it gets them.

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::{escape, escape_path};
use ec_wire::remedies::remedy_for;
use ec_wire::{
    EffectiveDocument, FailureCause, NodeHealth, NodeInfo, NodeReport, RenderedFile, ReportState, StepReport,
    revision_ranges,
};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::{AGENT, NodeName};
use futures::future::join_all;
use http::Method;
use maud::{Html, html};
use serde::Serialize;

use super::examination::{Finding, latest_findings, summary};
use super::findings::Notices;
use super::frame::{Page, Section};
use super::parts::{
    Tone, ago, badge, end_of, file_address, heard, highlighted, lines, repo_address, revealed, revision, source,
    state_badge, state_of, with_code,
};
use super::question::Question;
use super::services;
use super::submission::Submission;
use super::visit::Visit;

/// Characters of the outputs of a program's commands together, and of each at least.
const OUTPUTS_CHARS: usize = 30_000;
const OUTPUT_CHARS: usize = 200;

/// The documents that programs on a node read.
const DOCUMENTS: [&str; 4] = ["duravip.toml", "logd.toml", "cidr.toml", "vars.toml"];

#[derive(Serialize)]
struct Node {
    #[serde(flatten)]
    info: NodeInfo,
    /// Those that some layer has.
    documents: Vec<&'static str>,
    files: Vec<RenderedFile>,
    /// Disk, certificate, clock; for those who may see them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    findings: Vec<Finding>,
    #[serde(skip)]
    notices: Notices,
    #[serde(skip)]
    may_retry: bool,
}

pub(super) async fn page(visit: Visit, Path(name): Path<NodeName>) -> Result<Response, ApiError> {
    let info: NodeInfo = visit.get(&format!("/api/v1/nodes/{name}?verdicts=true")).await?;
    // A node that has not joined has none, and a mistake in the layers is shown where the documents are.
    let files = format!("/api/v1/nodes/{name}/files");
    let (files, documents, notices, findings) = tokio::join!(
        visit.get(&files),
        join_all(DOCUMENTS.map(|file| existing_document(&visit, &info, file))),
        Notices::of_node(&visit, &info.name),
        latest_findings(&visit)
    );
    let (files, documents) = (files.unwrap_or_default(), documents.into_iter().flatten().collect());
    // The page has the others from the node's reports.
    let is_news =
        |finding: &&Finding| finding.node == info.name && !matches!(&*finding.check, "target" | "edits" | "services");
    let findings = findings.iter().flat_map(|all| all.answer.iter().filter(is_news).cloned()).collect();
    let may_retry = visit.may(Action::RetryTarget(&name));
    Ok(visit.show(&Node { info, documents, files, findings, notices, may_retry }))
}

async fn existing_document(visit: &Visit, node: &NodeInfo, file: &'static str) -> Option<&'static str> {
    let address = format!("/api/v1/effective/{}/{}/{file}", node.subcluster, node.name);
    visit.get_raw(&address, "application/toml").await.ok().map(|_| file)
}

/// Has the agent try its target again.
pub(super) async fn retry(
    Path(name): Path<NodeName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::RetryTarget(&name))?;
    let info: NodeInfo = visit.get(&format!("/api/v1/nodes/{name}")).await?;
    if let Some(asking) = retrying(&info).unless_agreed(&visit, &fields, &format!("/nodes/{name}")) {
        return Ok(asking);
    }
    visit.order(Method::POST, &format!("/api/v1/nodes/{name}/retry")).await?;
    Ok(Redirect::to(&format!("/nodes/{name}")).into_response())
}

fn retrying(node: &NodeInfo) -> Question {
    let mut effects = Vec::new();
    let mut difference = None;
    for (repo, target) in node.target.iter().flat_map(|target| target.unpinned()) {
        let to = target.revision;
        if let Some(from) = node.runs.get(repo).map(|head| head.revision).filter(|from| *from != to) {
            effects.push(format!("The node goes from r{from} to r{to} of {repo}."));
            difference = Some(repo_address(repo, &format!("compare?from={from}&to={to}")));
        }
    }
    effects.push("The agent checks and installs the files of its target, and reloads the services concerned.".into());
    effects.push("If a service fails again, the agent restores the previous files.".into());
    Question {
        action: format!("Retry the update of {}", node.name),
        effects,
        nodes: vec![node.name.clone()],
        difference,
    }
}

impl Page for Node {
    fn title(&self) -> String {
        self.info.name.clone()
    }

    fn section(&self) -> Section {
        Section::Nodes
    }

    fn main(&self, visit: &Visit) -> Html {
        let info = &self.info;
        html! {
            nav.path aria-label="Nodes" { a href="/nodes" { "nodes" } " / " b { (info.name) } }
            h1 { (info.name) }
            // That it is silent causes no event.
            div #live data-live data-every="10" {
                p {
                    (state_badge(state_of(info))) " "
                    span.quiet { @if info.hidden { "Your account may not see the reports of this node." } @else { "heard " (heard(info.heard)) } }
                }
                @if let Some(reason) = &info.reason {
                    @if !info.health.is_some_and(NodeHealth::has_accepted) { pre.reason tabindex="0" { (with_code(reason)) } }
                }
                @if let Some(failure) = &info.failure {
                    p.hint { "Remedy: " (with_code(&remedy_for(failure, &info.name, info.reason.as_deref()))) }
                }
                (self.actions(visit))
                (self.notices.show())
                (self.facts())
                (services::of_node(info))
                @for report in &info.reports { (self.program(report)) }
            }
            (self.documents(visit))
        }
    }
}

impl Node {
    fn actions(&self, visit: &Visit) -> Html {
        let info = &self.info;
        let is_blocked = info.failure.as_ref().is_some_and(|failure| failure.cause == FailureCause::Edits);
        html! {
            @if !info.edited.is_empty() {
                p { "Edited by hand: " @for file in &info.edited { span.item { code { (revealed(file)) } } } }
            }
            div.actions {
                @if is_blocked || !info.edited.is_empty() {
                    a.button.primary[is_blocked] href={ "/nodes/" (escape(&info.name)) "/edits" } { "Show the difference" }
                }
                @if self.may_retry && info.health == Some(NodeHealth::Failed) {
                    form method="post" action={ "/nodes/" (escape(&info.name)) "/retry" } {
                        input type="hidden" name="csrf" value=(visit.csrf());
                        button.primary[!is_blocked] { "Retry…" }
                    }
                }
            }
        }
    }

    fn facts(&self) -> Html {
        let info = &self.info;
        let runs = revision_ranges(info);
        html! {
            dl.facts {
                dt { "Subcluster" } dd { a href={ "/configuration/" (escape(&info.subcluster)) } { (info.subcluster) } }
                dt { "Role" } dd { @match info.role { Some(role) => { (role) } None => { "has not joined" } } }
                @if let Some(address) = &info.address { dt { "Address" } dd { (address) } }
                @if !runs.is_empty() {
                    dt { "Runs" }
                    dd { @for (repo, range) in &runs { span.item { (revision_range(repo, *range.start(), *range.end())) } } }
                }
                @if let Some(target) = &info.target {
                    dt { "Target" }
                    dd { @for (repo, head) in target.unpinned() { span.item { (revision(repo, head)) } } }
                }
                @if !info.labels.is_empty() { dt { "Labels" } dd { (info.labels.join(", ")) } }
                @if !info.groups.is_empty() { dt { "Groups" } dd { (info.groups.join(", ")) } }
                @if !self.findings.is_empty() {
                    dt { a href="/examination" { "Examination" } }
                    dd { (summary(&self.findings)) }
                }
            }
        }
    }

    fn documents(&self, visit: &Visit) -> Html {
        let (files, pager) = visit.paged("page", &self.files);
        let node = escape(&self.info.name);
        html! {
            section {
                h2 { "Configuration as this node reads it" }
                ul.files {
                    @for file in &self.documents {
                        li {
                            a href={ "/nodes/" (node) "/documents/" (file) } { (file) }
                            " " span.quiet { "merged from its layers" }
                        }
                    }
                    @for file in files {
                        li {
                            a href={ "/nodes/" (node) "/files/" (escape_path(file.name.as_bytes())) } { (file.name) }
                            " " span.quiet { @if file.template { "rendered from " } @else { "from " } (file.path) }
                        }
                    }
                }
                (pager)
                @if self.files.is_empty() && self.documents.is_empty() {
                    p.empty { "The node has no files yet. Commit files to " code { "default/" } " to give them to all nodes." }
                }
            }
        }
    }

    /// What a program made of its target, with the output of what failed.
    fn program(&self, report: &NodeReport) -> Html {
        let is_unreachable = matches!(self.info.health, Some(NodeHealth::Silent | NodeHealth::Unknown));
        // A server without an agent is unknown, and its daemons report by themselves.
        let has_agent = self.info.reports.iter().any(|other| other.program == AGENT);
        let is_silent = (is_unreachable && has_agent) || self.notices.name(&report.program);
        let passed = if is_silent { Tone::Plain } else { Tone::Good };
        let tone = match report.state {
            // Its last report stays.
            _ if is_silent => Tone::Plain,
            ReportState::Healthy => Tone::Good,
            // Only agents verify.
            ReportState::Applied if report.program != AGENT => Tone::Good,
            ReportState::Failed | ReportState::Refused => Tone::Bad,
            ReportState::Fetched | ReportState::Checked | ReportState::Applied => Tone::Busy,
        };
        let state = format!("{}{:?}", if is_silent { "silent, was " } else { "" }, report.state).to_lowercase();
        // The page begins with it.
        let reason = self.info.reason.as_ref();
        let commands: Vec<&StepReport> = report.steps.iter().filter(|step| step.is_command()).collect();
        let chars = (OUTPUTS_CHARS / commands.len().max(1)).max(OUTPUT_CHARS);
        html! {
            section.program {
                h2 { (report.program) " " (badge(tone, &state)) }
                p.quiet {
                    @for (repo, head) in &report.repos { span.item { (revision(repo, head)) } }
                    @if let Some(time) = &report.time { ", reported " (ago(time)) }
                    @if !report.version.is_empty() { ", version " (report.version) }
                }
                @if !report.detail.is_empty() && Some(&report.detail) != reason { pre.reason tabindex="0" { (with_code(&report.detail)) } }
                @for step in commands {
                    details.step open[!step.ok || step.is_skipped()] {
                        summary {
                            @if step.is_skipped() { (badge(Tone::Warn, &format!("{} skipped", step.step))) }
                            @else { (badge(if step.ok { passed } else { Tone::Bad }, &step.step)) }
                            " " (step.service)
                            " " span.quiet {
                                (step.duration_ms) " ms"
                                @if let Some(exit) = step.exit.filter(|exit| *exit != 0) { ", exit status " (exit) }
                            }
                        }
                        @if step.output.is_empty() { p.empty { "No output." } }
                        @else { pre tabindex="0" role="region" aria-label={ "Output of " (step.service) } { (end_of(&step.output, chars)) } }
                    }
                }
            }
        }
    }
}

/// Such as `default r5 to r10`, or one revision if both are the same.
fn revision_range(repo: &str, oldest: u64, newest: u64) -> Html {
    html! {
        (repo) " "
        @if oldest != newest { a href=(repo_address(repo, &format!("commit/{oldest}"))) { "r" (oldest) } " to " }
        a href=(repo_address(repo, &format!("commit/{newest}"))) { "r" (newest) }
    }
}

/// A document as the node reads it.
#[derive(Serialize)]
struct Document {
    #[serde(flatten)]
    document: EffectiveDocument,
    /// The same as TOML, with the origin of each value in a comment.
    text: String,
}

pub(super) async fn document(visit: Visit, Path((name, file)): Path<(NodeName, String)>) -> Result<Response, ApiError> {
    let info: NodeInfo = visit.get(&format!("/api/v1/nodes/{name}")).await?;
    let address = format!("/api/v1/effective/{}/{name}/{}", info.subcluster, escape_path(file.as_bytes()));
    let (document, text) = tokio::join!(visit.get(&address), visit.get_raw(&address, "application/toml"));
    let text = String::from_utf8_lossy(&text?.body).into_owned();
    Ok(visit.show(&Document { document: document?, text }))
}

impl Page for Document {
    fn title(&self) -> String {
        format!("{} on {}", self.document.file, self.document.node)
    }

    fn section(&self) -> Section {
        Section::Nodes
    }

    fn main(&self, _: &Visit) -> Html {
        let document = &self.document;
        html! {
            (path_of_node(&document.node, &document.file))
            h1 { (document.file) }
            p.quiet { "Each value comes from the first of these layers that sets it: " (document.search_path.join(", ")) }
            pre.source tabindex="0" role="region" aria-label=(self.title()) {
                @for line in lines(&self.text) { span { (self.line(line.text)) "\n" } }
            }
        }
    }
}

impl Document {
    /// A line whose comment leads to the place that the value comes from.
    fn line(&self, line: &str) -> Html {
        let origin =
            line.rsplit_once(" # ").and_then(|(value, origin)| Some((value, origin, origin.rsplit_once(':')?)));
        let Some((value, origin, (file, number))) = origin else { return highlighted(line) };
        let (repo, path) = match file.strip_prefix("global/") {
            Some(path) => ("global", path),
            None => (self.document.subcluster.as_str(), file),
        };
        html! { (highlighted(value)) " " a.c href={ (file_address(repo, "file", path)) "#L" (number) } { "# " (origin) } }
    }
}

/// A file as the node's services get it.
#[derive(Serialize)]
struct InstalledFile {
    node: String,
    file: String,
    text: String,
}

pub(super) async fn file(visit: Visit, Path((name, file)): Path<(NodeName, String)>) -> Result<Response, ApiError> {
    let address = format!("/api/v1/nodes/{name}/files/{}", escape_path(file.as_bytes()));
    let answer = visit.get_raw(&address, "text/plain").await?;
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    Ok(visit.show(&InstalledFile { node: name.to_string(), file, text }))
}

impl Page for InstalledFile {
    fn title(&self) -> String {
        format!("{} on {}", self.file, self.node)
    }

    fn section(&self) -> Section {
        Section::Nodes
    }

    fn main(&self, _: &Visit) -> Html {
        html! {
            (path_of_node(&self.node, &self.file))
            h1 { (self.file) }
            (source(&self.title(), lines(&self.text)))
        }
    }
}

fn path_of_node(node: &str, file: &str) -> Html {
    html! {
        nav.path aria-label="Nodes" {
            a href="/nodes" { "nodes" } " / " a href={ "/nodes/" (escape(node)) } { (node) } " / " b { (file) }
        }
    }
}
