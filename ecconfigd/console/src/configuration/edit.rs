//! The editor: checks a text against the newest state while it is written, shows what it changes and what a
//! node gets, and commits it.
//!
//! A text is never lost: whatever the server objects to, it returns the text in the form. When others have
//! changed the same lines, it shows theirs, and the user decides.

use std::time::Instant;

use axum::response::{IntoResponse as _, Redirect, Response};
use cluster::api::{
    ChangeRequest, CommitRequest, CommitResponse, Diff, DryRun, Finding, Head, LogEntry, NodeInfo, Preview,
};
use cluster::client::escape;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use http::StatusCode;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

use super::file::Content;
use super::{At, api_address};
use crate::frame::{Page, Section};
use crate::parts::{authorship, breadcrumbs, commit_link, file_address, lines, patch, repo_address, source, subject};
use crate::submission::{Fields, Submission};
use crate::visit::Visit;

/// The choices for a commit that undoes itself: value and text.
const CONFIRMATIONS: [(&str, &str); 4] =
    [("", "never"), ("2m", "in 2 minutes"), ("10m", "in 10 minutes"), ("1h", "in an hour")];

#[derive(Serialize)]
struct Editor {
    repo: RepoName,
    /// The file at the base; empty for a new one.
    path: String,
    /// Where the text is written.
    to: String,
    /// The revision that the text was made on.
    base: u64,
    /// With plain line ends, as forms have it.
    text: String,
    /// The file's lines end with CR and LF.
    crlf: bool,
    message: String,
    /// How long the commit waits for its confirmation, such as `10m`; empty if it needs none.
    confirm: String,
    /// Whose preview is shown.
    node: String,
    /// The nodes that read this repository.
    nodes: Vec<String>,
    /// The other users who have the file open.
    others: Vec<String>,
    check: Option<DryRun>,
    theirs: Option<Theirs>,
    /// Why the last step was not done.
    problem: Option<String>,
}

/// What others have changed since the base.
#[derive(Serialize)]
struct Theirs {
    commits: Vec<LogEntry>,
    patch: String,
}

pub(crate) async fn page(visit: Visit, Path((repo, path)): Path<(RepoName, String)>) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Commit(&repo))?;
    let content = Content::read(&visit, &repo, &path, &At::default()).await?;
    let (Some(text), Some(base)) = (content.text.filter(|_| content.mode != Content::LINK), content.revision) else {
        return Err(ApiError::new(Code::NotPossible, format!("{path} is no text"))
            .hint("change it in a working copy, and commit it with eccfg commit or git"));
    };
    // A few lines with other ends get those of the most.
    let crlf = 2 * text.matches("\r\n").count() > text.matches('\n').count();
    let editor = Editor { path: path.clone(), text: text.replace("\r\n", "\n"), crlf, ..Editor::new(repo, path, base) };
    editor.show(&visit).await
}

/// The directory of a new file.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct NewFileQuery {
    #[serde(default)]
    directory: String,
}

pub(crate) async fn new_file(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(NewFileQuery { directory }): Query<NewFileQuery>,
) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Commit(&repo))?;
    let head: Head = visit.get(&api_address(&repo, "head")).await?;
    let to = if directory.is_empty() { String::new() } else { format!("{directory}/") };
    Editor::new(repo, to, head.revision).show(&visit).await
}

pub(crate) async fn submit(
    Path(repo): Path<RepoName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    let mut editor = Editor::from_form(repo, &fields)?;
    match fields.get("step") {
        "commit" => {
            let changes = editor.changes();
            editor.commit(&visit, changes).await
        }
        "delete" => {
            let changes = vec![ChangeRequest::delete(&editor.path)];
            editor.commit(&visit, changes).await
        }
        "rebase" => {
            let head: Head = visit.get(&api_address(&editor.repo, "head")).await?;
            editor.base = head.revision;
            editor.check(&visit).await?;
            editor.show(&visit).await
        }
        _ => {
            editor.check(&visit).await?;
            editor.show(&visit).await
        }
    }
}

impl Editor {
    fn new(repo: RepoName, to: String, base: u64) -> Self {
        Self {
            repo,
            path: String::new(),
            to,
            base,
            text: String::new(),
            crlf: false,
            message: String::new(),
            confirm: String::new(),
            node: String::new(),
            nodes: Vec::new(),
            others: Vec::new(),
            check: None,
            theirs: None,
            problem: None,
        }
    }

    fn from_form(repo: RepoName, fields: &Fields) -> Result<Self, ApiError> {
        let base = fields.get("base").parse().map_err(|_| ApiError::bad_request("the form has no base revision"))?;
        let text = |name: &str| fields.get(name).to_owned();
        Ok(Self {
            path: text("path"),
            // Browsers send every line end as CR and LF.
            text: fields.get("text").replace("\r\n", "\n"),
            crlf: fields.get("crlf") == "true",
            message: text("message"),
            confirm: text("confirm"),
            node: text("node"),
            ..Self::new(repo, fields.get("to").trim().to_owned(), base)
        })
    }

    fn changes(&self) -> Vec<ChangeRequest> {
        let text = if self.crlf { self.text.replace('\n', "\r\n") } else { self.text.clone() };
        let is_moved = !self.path.is_empty() && self.path != self.to;
        let moved = is_moved.then(|| ChangeRequest::rename(&self.path, &self.to));
        moved.into_iter().chain([ChangeRequest::put(&self.to, text.into_bytes())]).collect()
    }

    fn request(&self, changes: Vec<ChangeRequest>) -> CommitRequest {
        let what = if self.to.is_empty() { &self.path } else { &self.to };
        let verb = match (changes.iter().any(|change| change.delete), self.path.is_empty()) {
            (true, _) => "Delete",
            (false, true) => "Add",
            (false, false) => "Change",
        };
        let message = match self.message.trim() {
            "" => format!("{verb} {what}"),
            message => message.to_owned(),
        };
        CommitRequest { base: self.base.into(), message, changes }
    }

    async fn check(&mut self, visit: &Visit) -> Result<(), ApiError> {
        let node = if self.node.is_empty() { String::new() } else { format!("?node={}", escape(&self.node)) };
        let address = api_address(&self.repo, &format!("dry-run{node}"));
        match visit.post::<DryRun>(&address, &self.request(self.changes())).await {
            Ok(check) => {
                if !check.paths.is_empty() {
                    self.theirs = Some(self.read_theirs(visit).await?);
                }
                self.check = Some(check);
            }
            // A path that is not written to its end, for example.
            Err(error) if error.code() == Code::Invalid => self.problem = Some(error.problem().detail.clone()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn read_theirs(&self, visit: &Visit) -> Result<Theirs, ApiError> {
        let path = escape(if self.path.is_empty() { &self.to } else { &self.path });
        let log: Vec<LogEntry> = visit.get(&api_address(&self.repo, &format!("log?limit=10&path={path}"))).await?;
        let diff: Diff = visit.get(&api_address(&self.repo, &format!("diff?from={}&path={path}", self.base))).await?;
        let commits = log.into_iter().take_while(|commit| commit.revision.is_none_or(|revision| revision > self.base));
        Ok(Theirs { commits: commits.collect(), patch: diff.patch })
    }

    async fn commit(mut self, visit: &Visit, changes: Vec<ChangeRequest>) -> Result<Response, ApiError> {
        let request = self.request(changes);
        let confirm =
            if self.confirm.is_empty() { String::new() } else { format!("?confirm={}", escape(&self.confirm)) };
        let address = api_address(&self.repo, &format!("commits{confirm}"));
        let committed = visit.post::<CommitResponse>(&address, &request).await;
        let status = match committed {
            Ok(CommitResponse { unchanged: true, .. }) => {
                self.problem = Some("The text is the same as before: there is nothing to commit.".into());
                StatusCode::OK
            }
            Ok(committed) => {
                visit.console.editors.forget(&self.repo, &self.path, visit.caller.name());
                let address = repo_address(self.repo.as_str(), &format!("commit/{}", committed.revision));
                return Ok(Redirect::to(&address).into_response());
            }
            // Also when this server cannot commit at the moment: the text must not be lost.
            Err(error) => {
                self.problem = Some(error.problem().detail.clone());
                let is_explained = matches!(error.code(), Code::Refused | Code::Conflict);
                if is_explained && self.check(visit).await.is_ok() && self.is_refused() {
                    self.problem = None;
                }
                error.code().status()
            }
        };
        let mut response = self.show(visit).await?;
        *response.status_mut() = status;
        Ok(response)
    }

    /// Whether the check says why the text cannot be committed.
    fn is_refused(&self) -> bool {
        self.check.as_ref().is_some_and(|check| !check.findings.is_empty() || !check.paths.is_empty())
    }

    async fn show(mut self, visit: &Visit) -> Result<Response, ApiError> {
        // Without them there is no preview, but the text must be shown.
        let nodes: Vec<NodeInfo> = visit.get("/api/v1/nodes").await.unwrap_or_default();
        let reads = |node: &NodeInfo| self.repo.is_global() || node.subcluster == self.repo.as_str();
        self.nodes =
            nodes.into_iter().filter(|node| node.role.is_some() && reads(node)).map(|node| node.name).collect();
        let path = if self.path.is_empty() { &self.to } else { &self.path };
        self.others = visit.console.editors.note(&self.repo, path, visit.caller.name(), Instant::now());
        Ok(visit.show(&self))
    }
}

impl Page for Editor {
    fn title(&self) -> String {
        if self.path.is_empty() { format!("New file in {}", self.repo) } else { format!("Edit {}", self.path) }
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Markup {
        let repo = self.repo.as_str();
        let watch = || api_address(&self.repo, &format!("watch?after={}&path={}", self.base, escape(&self.path)));
        html! {
            (breadcrumbs(repo, &self.path, ""))
            h1 { (self.title()) }
            p #said role="status" {}
            form.editor method="post" action=(repo_address(repo, "edit"))
                data-draft={ (repo) "/" (self.path) }
                data-watch=[(!self.path.is_empty()).then(watch)] {
                input type="hidden" name="csrf" value=(visit.csrf());
                input type="hidden" name="base" value=(self.base);
                input type="hidden" name="path" value=(self.path);
                input type="hidden" name="crlf" value=(self.crlf);
                div.write {
                    label for="to" { "File" }
                    input #to name="to" value=(self.to) required spellcheck="false" autocapitalize="none" autocomplete="off";
                    label for="text" { "Text" }
                    // The parser of HTML drops the first line end.
                    textarea #text name="text" rows="24" wrap="off" spellcheck="false" autocapitalize="none" autocomplete="off" {
                        "\n" (self.text)
                    }
                    label for="message" { "Message" }
                    input #message name="message" value=(self.message) placeholder=(self.request(Vec::new()).message);
                    p.actions {
                        label for="confirm" { "Undo it unless I confirm it" } " "
                        select #confirm name="confirm" {
                            @for (value, text) in CONFIRMATIONS { option value=(value) selected[value == self.confirm] { (text) } }
                        }
                    }
                    p.actions {
                        button.primary name="step" value="commit" { "Commit" }
                        " " button name="step" value="check" { "Check and compare" }
                        @if !self.path.is_empty() { " " button.quiet name="step" value="delete" { "Delete this file" } }
                    }
                    @if !self.nodes.is_empty() {
                        p.actions {
                            label for="node" { "Preview for" } " "
                            select #node name="node" {
                                option value="" { "no node" }
                                @for node in &self.nodes { option value=(node) selected[*node == self.node] { (node) } }
                            }
                        }
                    }
                }
                section.check #check aria-label="What the change does" { (self.results()) }
            }
        }
    }
}

impl Editor {
    /// What the server says about the text. The page's script exchanges it while the user types.
    fn results(&self) -> Markup {
        html! {
            @if self.check.is_none() && self.problem.is_none() {
                p.empty { "While you type, this shows what the change does, and what would be refused." }
            }
            @if !self.others.is_empty() {
                p.note { (self.others.join(", ")) " " @if self.others.len() == 1 { "has" } @else { "have" } " this file open, too." }
            }
            @if let Some(problem) = &self.problem { p.problem { (problem) } }
            @if let Some(theirs) = &self.theirs { (self.conflict(theirs)) }
            @if let Some(check) = &self.check {
                @if !check.findings.is_empty() {
                    div.problem { p { b { "This would be refused" } } (self.findings(&check.findings)) }
                } @else if check.paths.is_empty() && !check.patch.is_empty() { p.good { "This can be committed." } }
                @if !check.notes.is_empty() { div.note { p { b { "Probably a mistake" } } (self.findings(&check.notes)) } }
                @if check.paths.is_empty() { (patch(&check.patch, check.truncated)) }
                @if let Some(preview) = &check.preview { (show_preview(preview)) }
            }
        }
    }

    fn findings(&self, findings: &[Finding]) -> Markup {
        html! {
            ul {
                @for finding in findings {
                    li {
                        @if finding.file == self.to && finding.line > 0 {
                            a href="#text" data-line=(finding.line) { "Line " (finding.line) } ": "
                        } @else {
                            code { (finding.file) @if finding.line > 0 { ":" (finding.line) } } ": "
                        }
                        (finding.message)
                        @if let Some(hint) = &finding.hint { " " span.hint { (hint) } }
                    }
                }
            }
        }
    }

    fn conflict(&self, theirs: &Theirs) -> Markup {
        html! {
            div.problem {
                p { b { "Others have changed the same lines" } }
                ul {
                    @for commit in &theirs.commits {
                        li { (commit_link(self.repo.as_str(), commit)) " " (authorship(commit)) ": " (subject(&commit.message)) }
                    }
                }
                (patch(&theirs.patch, false))
                p { "Take over what you want to keep of theirs, then:" }
                button name="step" value="rebase" { "Compare my text with the newest revision" }
                @if !self.path.is_empty() {
                    " " a href=(file_address(self.repo.as_str(), "file", &self.path)) target="_blank" { "Open theirs" }
                }
            }
        }
    }
}

fn show_preview(preview: &Preview) -> Markup {
    html! {
        h2 { (preview.file.strip_suffix(".j2").unwrap_or(&preview.file)) " on " (preview.node) }
        @match (&preview.text, &preview.problem) {
            (Some(text), _) => {
                @if let Some(path) = &preview.path { p.quiet { "from " (path) } }
                (source(&format!("{} on {}", preview.file, preview.node), lines(text)))
            }
            (None, Some(problem)) => { p.problem { (problem) } }
            (None, None) => { p.empty { (preview.node) " does not use this file." } }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn editor(form: &str) -> Editor {
        Editor::from_form("default".parse().unwrap(), &Fields::parse(form.as_bytes())).unwrap()
    }

    #[test]
    fn line_ends_of_the_file_are_kept() {
        let text = |form: &str| editor(form).changes().pop().unwrap().content.unwrap();
        assert_eq!(text("base=1&to=a&text=x%0D%0Ay%0D%0A"), "x\ny\n");
        assert_eq!(text("base=1&to=a&crlf=true&text=x%0D%0Ay%0D%0A"), "x\r\ny\r\n");
        assert_eq!(text("base=1&to=a&text=%C3%A4+%26"), "ä &");
    }

    #[test]
    fn changed_path_moves_the_file() {
        let changes = editor("base=1&path=a&to=b&text=x").changes();
        assert_eq!((changes[0].path.as_str(), changes[0].rename_to.as_deref()), ("a", Some("b")));
        assert_eq!(changes[1].path, "b");
        assert_eq!(editor("base=1&path=a&to=a&text=x").changes().len(), 1);
    }

    #[test]
    fn commit_without_a_message_says_what_it_does() {
        let message = |form: &str, changes: Vec<ChangeRequest>| editor(form).request(changes).message;
        assert_eq!(message("base=1&to=a&text=", Vec::new()), "Add a");
        assert_eq!(message("base=1&path=a&to=a&text=", Vec::new()), "Change a");
        assert_eq!(message("base=1&path=a&to=a&text=", vec![ChangeRequest::delete("a")]), "Delete a");
        assert_eq!(message("base=1&path=a&to=a&message=+why+", Vec::new()), "why");
    }
}
