//! Drafts: what a user wants to do to one file, and on which revision. Several drafts make one commit.
//!
//! The browser keeps drafts and sends them with each form, so they survive the end of a server.
//!
//! Invariants:
//! * A draft never undoes what was committed after its base. It is merged with that, or it is a conflict.
//! * A new or renamed file never replaces another file.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ec_daemon::client::{escape, escape_path};
use ec_wire::{ChangeRequest, Diff, TreeEntry};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::work_on;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use ecconfigd_api::terms::text::{Chunk, merge};
use serde::{Deserialize, Serialize};

use super::file::Content;
use super::{At, api_address, line_ends};
use crate::parts::names;
use crate::submission::Fields;
use crate::visit::Visit;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// A text from the editor.
    Edit,
    Upload,
    Rename,
    Delete,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Draft {
    /// The browser's name for the draft of a new file, whose path may still change.
    #[serde(default)]
    pub(super) id: String,
    pub(super) kind: Kind,
    /// The file or directory at the base; empty for a new text.
    pub(super) path: String,
    /// Its path afterwards.
    pub(super) to: String,
    /// The revision that the draft was made on.
    pub(super) base: u64,
    /// A text with plain line ends, or an upload in base64.
    #[serde(default)]
    pub(super) text: String,
}

/// A draft on a later revision.
pub(super) enum Rebased {
    Changes(Vec<ChangeRequest>),
    Conflict(Overlap),
}

/// How later commits conflict with a draft.
pub(super) enum Overlap {
    Lines(Vec<Chunk>),
    /// The edited file was deleted or renamed.
    Removed,
    /// The file has changed, and cannot be merged by lines.
    Whole,
}

impl Draft {
    pub(super) fn new(kind: Kind, path: &str, base: u64) -> Self {
        Self { id: String::new(), kind, path: path.to_owned(), to: path.to_owned(), base, text: String::new() }
    }

    /// The draft in the fields of the editor.
    pub(super) fn of_editor(fields: &Fields) -> Result<Self, ApiError> {
        let base = fields.get("base").parse().map_err(|_| ApiError::bad_request("the form has no base revision"))?;
        let path = fields.get("path");
        let to = if fields.get("to") == path { path } else { fields.get("to").trim() };
        Ok(Self {
            id: fields.get("draft-id").to_owned(),
            to: to.to_owned(),
            text: line_ends::plain(fields.get("text")),
            ..Self::new(Kind::Edit, path, base)
        })
    }

    /// The drafts that a form carries as JSON.
    pub(super) fn carried(fields: &Fields) -> Result<Vec<Self>, ApiError> {
        let drafts: Result<Vec<Self>, _> = fields.all("draft").iter().map(|json| serde_json::from_str(json)).collect();
        drafts.map_err(|error| ApiError::bad_request(format!("the form has an invalid draft: {error}")))
    }

    pub(super) async fn rebase(&self, visit: &Visit, repo: &RepoName, head: u64) -> Result<Rebased, ApiError> {
        self.check_name(visit, repo, head).await?;
        let change = match self.kind {
            Kind::Edit if self.path.is_empty() => ChangeRequest::put(&self.to, self.text.clone().into_bytes()),
            Kind::Edit => return self.rebase_text(visit, repo, head).await,
            Kind::Rename => ChangeRequest::rename(&self.path, &self.to),
            _ if self.is_outdated(visit, repo, head).await? => return Ok(Rebased::Conflict(Overlap::Whole)),
            Kind::Delete => ChangeRequest::delete(&self.path),
            Kind::Upload => ChangeRequest {
                path: self.path.clone(),
                content_base64: Some(self.text.clone()),
                ..ChangeRequest::default()
            },
        };
        Ok(Rebased::Changes(vec![change]))
    }

    async fn rebase_text(&self, visit: &Visit, repo: &RepoName, head: u64) -> Result<Rebased, ApiError> {
        let base = Content::read(visit, repo, &self.path, &At::number(self.base)).await?.into_editable()?;
        let newest = found(Content::read(visit, repo, &self.path, &At::number(head)).await)?;
        let Some(newest) = newest else { return Ok(Rebased::Conflict(Overlap::Removed)) };
        let Ok(theirs) = newest.into_editable() else { return Ok(Rebased::Conflict(Overlap::Whole)) };
        let typed = self.text.clone();
        let bytes = base.len() + typed.len();
        let work = move || {
            let ours = line_ends::restored(&base, &typed);
            if theirs == base { vec![Chunk::Merged(ours)] } else { merge(&base, &ours, &theirs) }
        };
        let chunks = work_on(bytes, work).await?;
        let [Chunk::Merged(text)] = chunks.as_slice() else { return Ok(Rebased::Conflict(Overlap::Lines(chunks))) };
        let mut changes = vec![ChangeRequest::put(&self.path, text.clone().into_bytes())];
        if self.to != self.path {
            changes.push(ChangeRequest::rename(&self.path, &self.to));
        }
        Ok(Rebased::Changes(changes))
    }

    async fn check_name(&self, visit: &Visit, repo: &RepoName, head: u64) -> Result<(), ApiError> {
        if self.to.is_empty() || self.to.ends_with('/') {
            return Err(ApiError::new(Code::Invalid, "Enter a name for the file."));
        }
        // A hidden file looks like a free name, and no preview could show what is replaced.
        if self.kind != Kind::Delete {
            authorize(&visit.caller, Action::ReadPath(repo, self.to.as_bytes()))?;
        }
        if self.to == self.path || head == 0 {
            return Ok(());
        }
        let address = api_address(repo, &format!("tree/{}?revision={head}", escape_path(self.to.as_bytes())));
        match found(visit.get::<Vec<TreeEntry>>(&address).await)? {
            Some(_) => Err(ApiError::new(Code::Exists, format!("{} already exists. Choose another name.", self.to))),
            None => Ok(()),
        }
    }

    async fn is_outdated(&self, visit: &Visit, repo: &RepoName, head: u64) -> Result<bool, ApiError> {
        Ok(self.base != head && !self.changes_since(visit, repo, head).await?.changes.is_empty())
    }

    /// What was committed to its path after its base.
    pub(super) async fn changes_since(&self, visit: &Visit, repo: &RepoName, head: u64) -> Result<Diff, ApiError> {
        let query = format!("diff?from={}&to={head}&path={}", self.base, escape(&self.path));
        visit.get(&api_address(repo, &query)).await
    }
}

/// Orders changes so that each finds its path: deletions, contents, and then renames from the inside out.
pub(super) fn in_order(mut changes: Vec<ChangeRequest>) -> Vec<ChangeRequest> {
    changes.sort_by_key(|change| (!change.delete, change.rename_to.is_some(), Reverse(change.path.len())));
    changes
}

/// Refuses two drafts for one path, since the second would replace the first.
pub(super) fn check_distinct(drafts: &[Draft]) -> Result<(), ApiError> {
    let mut seen = BTreeSet::new();
    match drafts.iter().find(|draft| !seen.insert(draft.to.clone())) {
        Some(draft) => Err(ApiError::new(Code::Invalid, format!("The change has two drafts of {}.", draft.to))),
        None => Ok(()),
    }
}

/// The message of a commit whose author gives none.
pub(super) fn default_message(drafts: &[Draft]) -> String {
    let [draft] = drafts else {
        let files: Vec<&str> = drafts.iter().filter_map(|draft| draft.to.rsplit('/').next()).collect();
        return format!("Change {}", names(&files));
    };
    match draft.kind {
        Kind::Delete => format!("Delete {}", draft.path),
        Kind::Upload => format!("Upload {}", draft.to),
        _ if draft.path.is_empty() => format!("Add {}", draft.to),
        _ if draft.path != draft.to => format!("Rename {} to {}", draft.path, draft.to),
        _ => format!("Change {}", draft.to),
    }
}

fn found<T>(answer: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match answer {
        Err(error) if error.code() == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}
