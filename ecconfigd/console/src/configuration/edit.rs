//! The editor of one text. Its [review](super::review) checks the text while it is written, together with the other
//! drafts of the user's change.

use std::time::Instant;

use axum::response::Response;
use ec_daemon::client::escape;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::draft::{Draft, Kind, default_message};
use super::file::Content;
use super::review::{Review, Step, form_start};
use super::{At, api_address, change, conflict, drafts_notice, head_of, line_ends};
use crate::frame::{Page, Section};
use crate::parts::{breadcrumbs, repo_address, revealed};
use crate::submission::{Fields, Submission};
use crate::visit::Visit;

#[derive(Serialize)]
struct Editor {
    #[serde(flatten)]
    draft: Draft,
    /// Most lines of the file end with CR and LF.
    crlf: bool,
    /// The other users who have the file open.
    others: Vec<String>,
    #[serde(flatten)]
    review: Review,
    /// The other drafts of the change. `None` if the text comes from the repository, and not from a form.
    #[serde(skip)]
    carried: Option<Vec<Draft>>,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct EditorQuery {
    /// The directory of a new file.
    #[serde(default)]
    directory: String,
    /// Not empty if the browser has a draft to restore.
    #[serde(default)]
    draft: String,
}

pub(crate) async fn page(
    visit: Visit,
    Path((repo, path)): Path<(RepoName, String)>,
    Query(query): Query<EditorQuery>,
) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Commit(&repo))?;
    authorize(&visit.caller, Action::WritePath(&repo, path.as_bytes()))?;
    let base = head_of(&visit, &repo).await?;
    let text = match Content::read(&visit, &repo, &path, &At::number(base)).await.and_then(Content::into_editable) {
        // A draft stays within reach, whatever has become of its file.
        Err(error) if !query.draft.is_empty() && matches!(error.code(), Code::NotFound | Code::NotPossible) => {
            String::new()
        }
        other => other?,
    };
    let draft = Draft { text: line_ends::plain(&text), ..Draft::new(Kind::Edit, &path, base) };
    let review = Review::new(&visit, repo, &Fields::default()).await;
    Ok(Editor { draft, crlf: line_ends::is_crlf(&text), others: Vec::new(), review, carried: None }.show(&visit))
}

pub(crate) async fn new_file(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(query): Query<EditorQuery>,
) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Commit(&repo))?;
    let base = head_of(&visit, &repo).await?;
    let to = if query.directory.is_empty() { String::new() } else { format!("{}/", query.directory) };
    let draft = Draft { id: query.draft, to, ..Draft::new(Kind::Edit, "", base) };
    let review = Review::new(&visit, repo, &Fields::default()).await;
    Ok(Editor { draft, crlf: false, others: Vec::new(), review, carried: None }.show(&visit))
}

/// Receives every form with drafts. That of the editor has a base of its own.
pub(crate) async fn submit(
    Path(repo): Path<RepoName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    let carried = Draft::carried(&fields)?;
    if fields.get("base").is_empty() {
        return Ok(change::submit(&visit, repo, carried, &fields).await);
    }
    let mut draft = Draft::of_editor(&fields)?;
    let mut review = Review::new(&visit, repo.clone(), &fields).await;
    if fields.get("step") == "rebase"
        && let Err(error) = conflict::resolve(&visit, &repo, &mut draft, &fields).await
    {
        review.fail(&error, Step::Check);
    }
    let drafts = [vec![draft.clone()], carried.clone()].concat();
    review.of_drafts(&visit, &drafts, Step::of(&fields)).await;
    let crlf = fields.get("crlf") == "true";
    Ok(Editor { draft, crlf, others: Vec::new(), review, carried: Some(carried) }.show(&visit))
}

impl Editor {
    fn show(mut self, visit: &Visit) -> Response {
        let editors = &visit.console.editors;
        if self.review.is_committed() {
            editors.forget(&self.review.repo, &self.draft.path, visit.caller.name());
        } else if !self.draft.path.is_empty() {
            self.others = editors.note(&self.review.repo, &self.draft.path, visit.caller.name(), Instant::now());
        }
        self.review.respond(visit, &self)
    }

    fn carried(&self) -> &[Draft] {
        self.carried.as_deref().unwrap_or_default()
    }

    fn steps(&self, visit: &Visit) -> Html {
        let files = self.carried().len() + 1;
        html! {
            button.primary name="step" value="commit" { "Commit" @if files > 1 { " " (files) " drafts" } }
            button.with-script type="button" value="add" { "Add to change" }
            button.without-script name="step" value="check" { "Check and compare" }
            (self.review.try_button(visit))
        }
    }
}

impl Page for Editor {
    fn title(&self) -> String {
        match self.draft.path.as_str() {
            "" => format!("New file in {}", self.review.repo),
            path => format!("Edit {}", path.rsplit('/').next().unwrap_or(path)),
        }
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        let (draft, repo) = (&self.draft, &self.review.repo);
        let watch = || api_address(repo, &format!("watch?after={}&path={}", draft.base, escape(&draft.path)));
        let message = default_message(&[std::slice::from_ref(draft), self.carried()].concat());
        html! {
            (breadcrumbs(repo.as_str(), &draft.path, ""))
            h1 { (revealed(&self.title())) }
            (drafts_notice(visit, repo))
            p #said role="status" {}
            form.editor.review method="post" action=(repo_address(repo.as_str(), "edit")) autocomplete="off"
                data-returned[self.carried.is_some()] data-watch=[(!draft.path.is_empty()).then(watch)] {
                (form_start(visit, self.carried()))
                input type="hidden" name="base" value=(draft.base);
                input type="hidden" name="path" value=(draft.path);
                input type="hidden" name="draft-id" value=(draft.id);
                input type="hidden" name="crlf" value=(self.crlf);
                p.field.file-name {
                    label for="to" { "File" }
                    input #to name="to" value=(draft.to) required spellcheck="false" autocapitalize="none";
                }
                div.code {
                    // The parser of HTML drops the first line end.
                    textarea #text name="text" aria-label="Text" aria-describedby="keys" wrap="off" spellcheck="false" autocapitalize="none" {
                        "\n" (draft.text)
                    }
                }
                p.hint #keys {
                    span.with-script { "Tab indents. To leave the text, press Escape and then Tab. " }
                    @if self.crlf { "New lines end with CRLF. " }
                    b #others { @if !self.others.is_empty() { "Also editing this file: " (self.others.join(", ")) "." } }
                }
                (self.review.results(Some(draft)))
                (self.review.controls(&message, self.steps(visit)))
            }
        }
    }
}
