//! What a change does to the nodes: the difference of their plans, for each group of nodes that it changes alike.
//!
//! A template may quote any file, and even the fact that its output changes says something about that file. So a
//! node is compared only for a caller who may read both of its repositories entirely.

pub(in crate::routes) mod groups;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use axum::Json as JsonBody;
use axum::extract::State;
use config_documents::{Files, Mounted};
use config_plan::preview::Preview;
use config_plan::{Change, Comparison, NodeSpec};
use ec_wire::{ChangeEffect, CommitRequest, RevisionSpec};
use ecconfigd_replica::entry::RepoName;
use ecconfigd_replica::merge::{self, Sides};
use ecconfigd_replica::tree_files::{LazyFiles, TreeFiles};
use repos::{Draft, Oid, Reader};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use self::groups::Groups;
use super::commits::repo_change;
use super::read::ReadQuery;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(of_revisions, of_change))
}

/// Which revisions to compare.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct EffectQuery {
    /// The older revision; default: the one before the newer one.
    #[param(value_type = Option<String>)]
    from: Option<RevisionSpec>,
    /// The newer revision; default: the head.
    #[param(value_type = Option<String>)]
    to: Option<RevisionSpec>,
}

/// Returns the rendered difference between two revisions, for today's nodes and the head of their other repository.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/effect", tag = "history", operation_id = "getEffect", params(
    ("repo" = String, Path, description = "The repository"), EffectQuery,
), responses(
    (status = 200, description = "The groups of nodes with their differences", body = ChangeEffect),
))]
async fn of_revisions(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(query): Query<EffectQuery>,
) -> Result<JsonBody<ChangeEffect>, ApiError> {
    authorize(&caller, Action::Read(&repo))?;
    let to = app.resolve(&caller, &repo, &ReadQuery { revision: query.to, min_revision: None }).await?.commit;
    let from = match &query.from {
        Some(spec) => Some(app.resolve_spec(&caller, &repo, spec).await?.commit),
        None => None,
    };
    let (shared, name) = (app.clone(), repo.clone());
    let work = move |reader: &Reader| {
        let before = from.or(reader.predecessor(to)?).map(|from| reader.tree_of(from)).transpose()?;
        let before = before.unwrap_or(Oid::EMPTY_TREE);
        let trees = Trees { reader, before, after: reader.tree_of(to)?, is_revert: false };
        compare(&shared, &caller, &name, trees, None)
    };
    app.with_reader(&repo, work).await.map(JsonBody)
}

/// Returns the rendered difference that a commit would make, and commits nothing. Whether the commit would be
/// accepted is the answer of a dry run.
#[utoipa::path(post, path = "/api/v1/repos/{repo}/effect", tag = "commits", operation_id = "previewEffect", params(
    ("repo" = String, Path, description = "The repository"),
), request_body = CommitRequest, responses(
    (status = 200, description = "The groups of nodes with their differences", body = ChangeEffect),
))]
async fn of_change(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Json(request): Json<CommitRequest>,
) -> Result<JsonBody<ChangeEffect>, ApiError> {
    authorize(&caller, Action::Commit(&repo))?;
    authorize(&caller, Action::Read(&repo))?;
    let head = app.resolve(&caller, &repo, &ReadQuery::default()).await?.commit;
    let base = app.resolve_spec(&caller, &repo, &request.base).await?.commit;
    let shared = app.clone();
    let work = move || -> Result<ChangeEffect, ApiError> {
        let (repo, change) = repo_change((repo, (request.base, request.changes)))?;
        let mut draft = Draft::new(&shared.core.repos().store(&repo)?)?;
        let base = draft.tree_of(base)?;
        let head = draft.tree_of(head)?;
        let edited = draft.apply(base, &change.changes)?;
        let sides = Sides { base: Some(base), newest: head, changed: edited };
        let merged = merge::of_commit(&mut draft, &repo, sides, &request.message)?.tree;
        let merged =
            merged.ok_or_else(|| ApiError::new(Code::Conflict, "later commits have changed the same lines"))?;
        compare(&shared, &caller, &repo, Trees { reader: &draft, before: head, after: merged, is_revert: false }, None)
    };
    app.blocking(work).await.map(JsonBody)
}

/// A repository before and after a change.
#[derive(Clone, Copy)]
pub(super) struct Trees<'a> {
    pub(super) reader: &'a Reader,
    pub(super) before: Oid,
    pub(super) after: Oid,
    /// The change is known to be a revert, from which nodes accept more.
    pub(super) is_revert: bool,
}

impl<'a> Trees<'a> {
    /// The changed paths, as a working copy has them.
    fn changed_paths(self, repo: &RepoName) -> Result<BTreeSet<String>, ApiError> {
        let mount = if repo.is_global() { "global/" } else { "" };
        let changes = self.reader.changes(Some(self.before), self.after)?;
        Ok(changes.iter().map(|change| format!("{mount}{}", change.path)).collect())
    }

    fn files(self) -> [TreeFiles<&'a Reader>; 2] {
        [self.before, self.after].map(|tree| TreeFiles::new(self.reader, tree))
    }
}

/// Compares the plans of all nodes of a repository in two of its trees. `global` is a change that accompanies that of a
/// subcluster. Without it, the nodes have the head of their other repository. Blocks.
pub(super) fn compare(
    app: &App,
    caller: &Caller,
    repo: &RepoName,
    own: Trees<'_>,
    global: Option<Trees<'_>>,
) -> Result<ChangeEffect, ApiError> {
    let mut changed = own.changed_paths(repo)?;
    if let Some(global) = global {
        changed.extend(global.changed_paths(&RepoName::global())?);
    }
    let [before, after] = own.files();
    let global_files = global.map(Trees::files);
    // A partial answer is worth more than a timeout.
    let deadline = Instant::now() + app.limits.current().request_timeout / 2;
    let mut groups = Groups::default();
    let mut unknown = Vec::new();
    for (subcluster, nodes) in followers(app, caller, repo) {
        let other = if repo.is_global() { subcluster.clone() } else { RepoName::global() };
        let head = LazyFiles::new(app.core.repos().store(&other)?, app.core.repos().head(&other)?.commit);
        let (before, after) = match &global_files {
            Some([old, new]) => (mounted(repo, &before, old), mounted(repo, &after, new)),
            None => (mounted(repo, &before, &head), mounted(repo, &after, &head)),
        };
        let comparison = Comparison {
            subcluster: subcluster.as_str(),
            nodes: &nodes,
            before: &before,
            after: &after,
            changed: &changed,
        };
        let change = if caller.reads_all(&other) { Change::new(&before, &after, &changed).ok() } else { None };
        for node in &nodes {
            let in_time = change.as_ref().filter(|_| Instant::now() < deadline);
            match in_time.map(|change| Preview::of(&change.diff_or_whole(node)?, comparison)) {
                Some(Ok(mut preview)) => {
                    if own.is_revert {
                        preview.problems.retain(|problem| !problem.spares_reverts);
                    }
                    groups.add(groups::of_node(&node.name, preview));
                }
                Some(Err(error)) => return Err(ApiError::internal(&error)),
                None => unknown.push(node.name.clone()),
            }
        }
    }
    Ok(ChangeEffect { groups: groups.into_sorted(), unknown })
}

/// The nodes that get a repository, by subcluster.
fn followers(app: &App, caller: &Caller, repo: &RepoName) -> BTreeMap<RepoName, Vec<NodeSpec>> {
    let mut followers: BTreeMap<RepoName, Vec<NodeSpec>> = BTreeMap::new();
    for node in app.core.nodes().all().iter() {
        if (repo.is_global() || node.subcluster == *repo) && authorize(caller, Action::Follow(&node.name)).is_ok() {
            followers.entry(node.subcluster.clone()).or_default().extend(app.core.node_spec(&node.name).ok());
        }
    }
    followers
}

fn mounted<'a>(repo: &RepoName, own: &'a dyn Files, other: &'a dyn Files) -> Mounted<&'a dyn Files, &'a dyn Files> {
    if repo.is_global() {
        Mounted { subcluster: other, global: own }
    } else {
        Mounted { subcluster: own, global: other }
    }
}
