//! Reading a repository at a revision: what all read endpoints share.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use ec_wire::{RevisionSpec, X_REVISION};
use ecconfigd_replica::core::Resolved;
use ecconfigd_replica::entry::RepoName;
use http::{HeaderName, HeaderValue, header};
use repos::{Oid, Reader};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::node_repos::committed;
use crate::extract::revision_number;
use crate::problem::{ApiError, Code};

/// How long a read waits for its `min_revision`, unless the limit `wait` is shorter.
const MIN_REVISION_WAIT: Duration = Duration::from_secs(10);

/// The commit that a response was read from, besides `X-Revision`.
const X_COMMIT: HeaderName = HeaderName::from_static("x-commit");

/// Which revision to read, and how new this server's state must be.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ReadQuery {
    /// The revision to read: `47`, `r47` or a commit id of at least seven hex digits. Default: the head.
    #[param(value_type = Option<String>)]
    pub revision: Option<RevisionSpec>,
    /// Wait until this server has at least this revision; 503 when that takes too long.
    #[serde(default, deserialize_with = "revision_number")]
    pub min_revision: Option<u64>,
}

impl App {
    /// Authorizes the caller to read a repository and waits for `min_revision`.
    pub(crate) async fn authorize_read(
        &self,
        caller: &Caller,
        repo: &RepoName,
        min: Option<u64>,
    ) -> Result<(), ApiError> {
        authorize(caller, Action::ReadSome(repo))?;
        self.core.repos().get(repo)?;
        self.wait_min_revision(repo, min).await
    }

    /// Waits until this server has applied `min_revision`.
    pub(crate) async fn wait_min_revision(&self, repo: &RepoName, min: Option<u64>) -> Result<(), ApiError> {
        let Some(min) = min else { return Ok(()) };
        let waited = self.core.repos().wait_revision(repo, min, self.min_revision_wait()).await;
        waited.map_err(|error| match error {
            ecconfigd_replica::error::Error::Unavailable(_) => {
                ApiError::new(Code::NotYet, format!("{repo} has not reached revision {min} on this server"))
            }
            other => other.into(),
        })
    }

    pub(crate) fn min_revision_wait(&self) -> Duration {
        self.core.timing().stretch(MIN_REVISION_WAIT).min(self.limits.current().max_wait)
    }

    /// Authorizes a read request and resolves its revision.
    pub(crate) async fn resolve(
        &self,
        caller: &Caller,
        repo: &RepoName,
        query: &ReadQuery,
    ) -> Result<Resolved, ApiError> {
        self.authorize_read(caller, repo, query.min_revision).await?;
        match &query.revision {
            Some(spec) => self.resolve_spec(caller, repo, spec).await,
            None => Ok(committed(repo, self.core.repos().head(repo)?)?.into()),
        }
    }

    /// Resolves a further revision of a repository that the caller may read.
    pub(crate) async fn resolve_spec(
        &self,
        caller: &Caller,
        repo: &RepoName,
        spec: &RevisionSpec,
    ) -> Result<Resolved, ApiError> {
        let resolved = self.core.repos().resolve(repo, spec).await?;
        self.check_visible(caller, repo, &resolved).await?;
        Ok(resolved)
    }

    /// Runs git reads on a blocking thread. The reader knows the repository's revisions.
    pub(crate) async fn with_reader<T: Send + 'static>(
        &self,
        repo: &RepoName,
        work: impl FnOnce(&Reader) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let store = self.core.repos().store(repo)?;
        let revisions = self.core.repos().revisions_for_reader(repo);
        self.blocking(move || work(&store.reader()?.with_revisions(revisions))).await
    }

    /// The revision number of a commit, if `main` was ever moved to it.
    pub(crate) fn revision_number_of(&self, repo: &RepoName, commit: Oid) -> Option<u64> {
        self.core.repos().revision_of(repo, commit).ok().flatten()
    }
}

/// Adds the headers of a response that depends on a revision.
pub fn with_revision(resolved: impl Into<Resolved>, body: impl IntoResponse) -> Response {
    let (resolved, mut response) = (resolved.into(), body.into_response());
    let headers = response.headers_mut();
    if let Some(revision) = resolved.revision {
        headers.insert(X_REVISION, HeaderValue::from(revision));
    }
    if let Ok(commit) = HeaderValue::from_str(&resolved.commit.to_string()) {
        headers.insert(X_COMMIT, commit);
    }
    // Caches have to revalidate: the head may have moved, or the caller's permissions may have changed.
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("private, no-cache"));
    response
}
