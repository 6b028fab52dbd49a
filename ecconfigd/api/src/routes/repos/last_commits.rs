//! The last commit of each entry of a directory, found in one walk from revision to revision.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::Response;
use ec_wire::LogEntry;
use ecconfigd_replica::entry::RepoName;
use repos::{Mode, Oid, Reader, RepoPath};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::committers::Committers;
use super::files::repo_path;
use super::history::log_entry;
use super::read::{ReadQuery, with_revision};
use super::visible::Visible;
use crate::accounts::Caller;
use crate::app::App;
use crate::extract::{Path, Query, number};
use crate::problem::ApiError;
use crate::routes::erased::routes;

/// An entry that never changed must not cost a history of any length.
const DEPTH_MAX: usize = 100_000;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(last_commits))
}

/// The commits that last changed the entries of a directory.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LastCommits {
    /// The commits, the newest first.
    pub commits: Vec<LogEntry>,
    /// For the path of each entry, the index of its commit. Entries that are older than `depth` are absent.
    pub entries: BTreeMap<String, usize>,
}

/// Which directory, and how far back.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LastCommitsQuery {
    /// The directory. Default: the root.
    path: Option<String>,
    /// The number of commits to examine: 100,000 by default and at most.
    #[serde(default, deserialize_with = "number")]
    #[param(value_type = Option<u64>)]
    depth: Option<usize>,
}

/// Returns the last revision that changed each entry of a directory. Only files that the caller may read count.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/last-commits", tag = "history", operation_id = "getLastCommits", params(
    ("repo" = String, Path, description = "The repository"), ReadQuery, LastCommitsQuery,
), responses(
    (status = 200, description = "The entries and their commits", body = LastCommits,
        headers(("X-Revision" = u64, description = "The revision that was read"))),
))]
async fn last_commits(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(at): Query<ReadQuery>,
    Query(query): Query<LastCommitsQuery>,
) -> Result<Response, ApiError> {
    let directory = query.path.as_deref().filter(|path| !path.is_empty()).map(repo_path).transpose()?;
    let depth = query.depth.unwrap_or(DEPTH_MAX).min(DEPTH_MAX);
    let resolved = app.resolve(&caller, &repo, &at).await?;
    let (shared, name, visible) = (app.clone(), repo.clone(), Visible::new(&caller, &repo));
    let work = move |reader: &Reader| {
        let mut committers = Committers::new(&shared, &name, reader)?;
        let mut result = LastCommits::default();
        for (commit, paths) in walk(reader, &visible, resolved.commit, directory.as_ref(), depth)? {
            let index = result.commits.len();
            result.entries.extend(paths.into_iter().map(|path| (path, index)));
            result.commits.push(log_entry(&shared, &name, &mut committers, reader.commit(commit)?)?);
        }
        Ok(with_revision(resolved, JsonBody(result)))
    };
    app.with_reader(&repo, work).await
}

/// Commits with the entries that they were the last to change.
fn walk(
    reader: &Reader,
    visible: &Visible,
    from: Oid,
    directory: Option<&RepoPath>,
    depth: usize,
) -> repos::Result<Vec<(Oid, Vec<String>)>> {
    let mut commit = reader.commit(from)?;
    let mut found = Vec::new();
    let Some(mut tree) = subtree(reader, commit.tree, directory)? else { return Ok(found) };
    let entries = visible.list(reader, commit.tree, directory, false)?;
    let mut open: HashMap<Vec<u8>, String> =
        entries.iter().map(|entry| (entry.path.name().to_vec(), entry.path.to_string())).collect();
    for _ in 0..depth {
        let predecessor = reader.predecessor(commit.id)?.map(|id| reader.commit(id)).transpose()?;
        let before = predecessor.as_ref().map(|older| subtree(reader, older.tree, directory)).transpose()?.flatten();
        let mut paths = Vec::new();
        for change in reader.changes(before, tree)? {
            let path = directory.map_or_else(|| change.path.clone(), |directory| directory.join(&change.path));
            if visible.has(&path) {
                paths.extend(change.path.components().next().and_then(|name| open.remove(name)));
            }
        }
        if !paths.is_empty() {
            found.push((commit.id, paths));
        }
        let (Some(predecessor), Some(before), false) = (predecessor, before, open.is_empty()) else { break };
        commit = predecessor;
        tree = before;
    }
    Ok(found)
}

fn subtree(reader: &Reader, root: Oid, directory: Option<&RepoPath>) -> repos::Result<Option<Oid>> {
    let Some(directory) = directory else { return Ok(Some(root)) };
    Ok(reader.entry(root, directory)?.filter(|entry| entry.mode == Mode::Dir).map(|entry| entry.id))
}
