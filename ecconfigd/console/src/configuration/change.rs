//! Pages that review drafts without an editor: the user's change of several files, a deletion, and a rename.

use axum::response::Response;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::draft::{Draft, Kind, default_message};
use super::review::{Review, Step, form_start};
use super::{drafts_notice, head_of, tabs};
use crate::frame::{Page, Section};
use crate::parts::{breadcrumbs, repo_address, revealed};
use crate::submission::Fields;
use crate::visit::Visit;

#[derive(Serialize)]
struct Change {
    drafts: Vec<Draft>,
    #[serde(flatten)]
    review: Review,
    /// Present on the page that the script fills with the browser's drafts.
    #[serde(skip)]
    uploads: Option<Uploads>,
    /// The drafts are those of the user's change.
    #[serde(skip)]
    is_kept: bool,
}

/// Where uploaded files go.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Uploads {
    #[serde(default)]
    directory: String,
}

pub(crate) async fn page(
    visit: Visit,
    Path(repo): Path<RepoName>,
    Query(uploads): Query<Uploads>,
) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Commit(&repo))?;
    head_of(&visit, &repo).await?;
    let review = Review::new(&visit, repo, &Fields::default()).await;
    Ok(visit.show(&Change { drafts: Vec::new(), review, uploads: Some(uploads), is_kept: true }))
}

pub(crate) async fn delete(visit: Visit, Path((repo, path)): Path<(RepoName, String)>) -> Result<Response, ApiError> {
    propose(&visit, repo, Kind::Delete, &path).await
}

pub(crate) async fn rename(visit: Visit, Path((repo, path)): Path<(RepoName, String)>) -> Result<Response, ApiError> {
    propose(&visit, repo, Kind::Rename, &path).await
}

async fn propose(visit: &Visit, repo: RepoName, kind: Kind, path: &str) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Commit(&repo))?;
    let draft = Draft::new(kind, path, head_of(visit, &repo).await?);
    Ok(submit(visit, repo, vec![draft], &Fields::default()).await)
}

pub(super) async fn submit(visit: &Visit, repo: RepoName, mut drafts: Vec<Draft>, fields: &Fields) -> Response {
    if let ([draft], Some(to)) = (drafts.as_mut_slice(), fields.all("to").pop()) {
        draft.to = to.trim().to_owned();
    }
    let mut review = Review::new(visit, repo, fields).await;
    if drafts.iter().any(|draft| draft.kind != Kind::Rename || draft.to != draft.path) {
        review.of_drafts(visit, &drafts, Step::of(fields)).await;
    }
    let page = Change { drafts, review, uploads: None, is_kept: fields.get("stored") == "true" };
    page.review.respond(visit, &page)
}

impl Change {
    /// The deletion or rename that the page asks about.
    fn proposed(&self) -> Option<&Draft> {
        self.drafts.first().filter(|_| !self.is_kept && self.drafts.len() == 1)
    }

    fn steps(&self, visit: &Visit) -> Html {
        let is_deletion = self.proposed().is_some_and(|draft| draft.kind == Kind::Delete);
        let (class, words) = if is_deletion { ("danger", "Delete and commit") } else { ("primary", "Commit") };
        html! {
            @if self.review.is_acceptable() {
                button class=(class) name="step" value="commit" { (words) }
                (self.review.try_button(visit))
            }
            @if self.proposed().is_some() { button.with-script type="button" value="add" { "Add to change" } }
            button.without-script name="step" value="check" { "Check and compare" }
        }
    }
}

impl Page for Change {
    fn title(&self) -> String {
        match self.proposed() {
            Some(draft) if draft.kind == Kind::Delete => format!("Delete {}?", draft.path),
            Some(draft) if draft.kind == Kind::Rename => format!("Rename {}", draft.path),
            _ => format!("Your change to {}", self.review.repo),
        }
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        let repo = &self.review.repo;
        html! {
            (breadcrumbs(repo.as_str(), self.proposed().map_or("", |draft| draft.path.as_str()), ""))
            h1 { (revealed(&self.title())) }
            @if self.is_kept { (tabs(visit, repo, "Your change")) } @else { (drafts_notice(visit, repo)) }
            p #said role="status" {}
            @if let Some(uploads) = &self.uploads { (list_of_drafts(uploads)) }
            form.editor.review method="post" action=(repo_address(repo.as_str(), "edit")) autocomplete="off" hidden[self.drafts.is_empty()] {
                (form_start(visit, &self.drafts))
                input type="hidden" name="stored" value=(self.is_kept);
                @if let Some(draft) = self.proposed().filter(|draft| draft.kind == Kind::Rename) {
                    p.field.file-name {
                        label for="to" { "New path" }
                        input #to name="to" value=(draft.to) required spellcheck="false" autocapitalize="none";
                    }
                }
                (self.review.results(None))
                (self.review.controls(&default_message(&self.drafts), self.steps(visit)))
            }
        }
    }
}

fn list_of_drafts(uploads: &Uploads) -> Html {
    html! {
        p.note.without-script { "Drafts and uploads need JavaScript. Without it, you can edit, rename and delete one file at a time." }
        div.with-script {
            p.empty #no-drafts {
                "You have no drafts. To commit several files together, edit, rename or delete each of them and choose "
                b { "Add to change" } ", or upload files here."
            }
            ul.commits #draft-list aria-label="Your drafts" hidden {}
            p.hint #none-included hidden { "Tick the drafts that you want to commit together." }
            div.upload {
                span.field {
                    label for="directory" { "Upload to directory" }
                    input #directory value=(uploads.directory) placeholder="default/nginx" spellcheck="false" autocapitalize="none";
                }
                input #upload type="file" multiple aria-label="Files to upload";
            }
        }
    }
}
