//! History: log, blame, diffs, single commits.

use std::collections::HashSet;
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::Response;
use ec_wire::units::HumanSize;
use ec_wire::{Blame, BlamedLines, ChangeStatus, CommitDetail, Diff, DiffEntry, DiffSide, LogEntry, RevisionSpec};
use ecconfigd_replica::entry::RepoName;
use http::{HeaderMap, HeaderValue, header};
use repos::{BlamedLine, Change, CommitInfo, LogOptions, Mode, Oid, Patch, PatchOptions, Reader, RepoPath, Signature};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::MinRevision;
use super::committers::Committers;
use super::files::repo_path;
use super::read::{ReadQuery, with_revision};
use super::visible::Visible;
use crate::accounts::Caller;
use crate::app::App;
use crate::extract::{Path, Query, accepts, number, revision_number};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// Entries of a log unless the request names a limit.
const LOG_DEFAULT: usize = 50;
/// The most entries in one response; longer logs are read page by page.
const LOG_MAX: usize = 1000;
/// A patch is truncated at a size that is enough for people, and bounds the memory of a request.
const PATCH_OPTIONS: PatchOptions = PatchOptions {
    context: 3,
    limit_bytes: 8 << 20,
    max_file_bytes: 4 << 20,
    path: None,
    binary: false,
    renames: false,
    redact: None,
};

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(log)).routes(routes!(blame)).routes(routes!(diff)).routes(routes!(commit))
}

/// Which commits to list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LogQuery {
    /// Only commits that changed this file or directory. A revision is compared with the revision before it.
    path: Option<String>,
    /// Number of commits: 50 by default, at most 1000.
    #[serde(default, deserialize_with = "number")]
    #[param(value_type = Option<u64>)]
    limit: Option<usize>,
    /// Number of commits to skip first.
    #[serde(default, deserialize_with = "number")]
    #[param(value_type = Option<u64>)]
    skip: Option<usize>,
    /// Follow only the first parent of merges. That skips the revisions which a merge has pulled.
    #[serde(default)]
    first_parent: bool,
    /// List every revision, and leave out the commits that were pushed together with a later one.
    #[serde(default)]
    only_revisions: bool,
}

/// Lists the commits that led to a revision, the newest first.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/log", tag = "history", operation_id = "getLog", params(
    ("repo" = String, Path, description = "The repository"), ReadQuery, LogQuery,
), responses(
    (status = 200, description = "The commits", body = Vec<LogEntry>,
        headers(("X-Revision" = u64, description = "The revision that the log begins at"))),
))]
async fn log(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(at): Query<ReadQuery>,
    Query(query): Query<LogQuery>,
) -> Result<Response, ApiError> {
    let options = LogOptions {
        path: query.path.as_deref().filter(|path| !path.is_empty()).map(repo_path).transpose()?,
        limit: query.limit.unwrap_or(LOG_DEFAULT).min(LOG_MAX),
        skip: query.skip.unwrap_or(0),
        first_parent: query.first_parent,
        only_revisions: query.only_revisions,
        ..LogOptions::default()
    };
    let resolved = app.resolve(&caller, &repo, &at).await?;
    let (shared, name, visible) = (app.clone(), repo.clone(), Visible::new(&caller, &repo));
    let work = move |reader: &Reader| {
        let commits = visible.log(reader, resolved.commit, &options)?;
        let mut committers = Committers::new(&shared, &name, reader)?;
        let entries = commits.into_iter().map(|commit| log_entry(&shared, &name, &mut committers, commit));
        let entries = entries.collect::<Result<Vec<_>, _>>()?;
        Ok(with_revision(resolved, JsonBody(entries)))
    };
    app.with_reader(&repo, work).await
}

/// Tells which commit each line of a file is from.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/blame/{*path}", tag = "history", operation_id = "getBlame", params(
    ("repo" = String, Path, description = "The repository"),
    ("path" = String, Path, description = "The path from the repository's root, slashes included"),
    ReadQuery,
), responses(
    (status = 200, description = "The lines and their commits", body = Blame,
        headers(("X-Revision" = u64, description = "The revision that was read"))),
))]
async fn blame(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, path)): Path<(RepoName, String)>,
    Query(at): Query<ReadQuery>,
) -> Result<Response, ApiError> {
    let path = repo_path(&path)?;
    let resolved = app.resolve(&caller, &repo, &at).await?;
    let limit_bytes = app.limits.current().file_bytes;
    let (shared, name, visible) = (app.clone(), repo.clone(), Visible::new(&caller, &repo));
    let work = move |reader: &Reader| {
        let lines = if visible.has(&path) { reader.blame(resolved.commit, &path, limit_bytes)? } else { None };
        let lines = lines.ok_or_else(|| ApiError::not_found(format!("there is no file {path}")))?;
        let mut seen = HashSet::new();
        let ids = lines.iter().map(|line| line.commit).filter(|id| seen.insert(*id));
        let commits = ids.map(|id| reader.commit(id)).collect::<Result<Vec<_>, _>>()?;
        let mut committers = Committers::new(&shared, &name, reader)?;
        let commits = commits.into_iter().map(|commit| log_entry(&shared, &name, &mut committers, commit));
        let blame = Blame { commits: commits.collect::<Result<_, _>>()?, lines: blamed_lines(&lines) };
        Ok(with_revision(resolved, JsonBody(blame)))
    };
    app.with_reader(&repo, work).await
}

/// Joins successive lines that are from successive lines of one commit.
fn blamed_lines(lines: &[BlamedLine]) -> Vec<BlamedLines> {
    let mut first = 1;
    let groups = lines.chunk_by(|one, next| one.commit == next.commit && one.line + 1 == next.line);
    let joined = groups.map(|group| {
        let (commit, original, last) = (group[0].commit.to_string(), group[0].line, first + group.len() as u32 - 1);
        let lines = BlamedLines { commit, first, last, original };
        first = last + 1;
        lines
    });
    joined.collect()
}

pub(crate) fn log_entry(
    app: &App,
    repo: &RepoName,
    committers: &mut Committers<'_>,
    commit: CommitInfo,
) -> Result<LogEntry, ApiError> {
    let revision = app.revision_number_of(repo, commit.id);
    Ok(LogEntry {
        revision,
        pushed_by: committers.pushed_by(&commit, revision)?,
        commit: commit.id.to_string(),
        parents: commit.parents.iter().map(Oid::to_string).collect(),
        author: person(&commit.author),
        committer: person(&commit.committer),
        time: rfc3339(commit.committer.time_s),
        message: commit.message,
    })
}

fn person(signature: &Signature) -> String {
    format!("{} <{}>", signature.name, signature.email)
}

/// A commit's time; times before 1970 are shown as 1970.
fn rfc3339(time_s: i64) -> String {
    ecconfigd_replica::entry::rfc3339(u64::try_from(time_s).unwrap_or(0).saturating_mul(1000))
}

/// Which revisions to compare.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DiffQuery {
    /// The older revision; default: the one before the newer one.
    #[param(value_type = Option<String>)]
    from: Option<RevisionSpec>,
    /// The newer revision; default: the head.
    #[param(value_type = Option<String>)]
    to: Option<RevisionSpec>,
    /// Only this file or directory.
    path: Option<String>,
    /// Show moved files as renames in the patch, with what changed in them.
    #[serde(default)]
    renames: bool,
    /// Wait until this server has at least this revision; 503 when that takes too long.
    #[serde(default, deserialize_with = "revision_number")]
    min_revision: Option<u64>,
}

/// Returns the difference between two revisions. With `Accept: text/x-diff` only the patch, for `git apply`.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/diff", tag = "history", operation_id = "getDiff", params(
    ("repo" = String, Path, description = "The repository"), DiffQuery,
), responses(
    (status = 200, description = "The difference", content(
        (Diff = "application/json"), (String = "text/x-diff"),
    ), headers(("X-Revision" = u64, description = "The newer revision"))),
))]
async fn diff(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(query): Query<DiffQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let path = query.path.as_deref().filter(|path| !path.is_empty()).map(repo_path).transpose()?;
    let at = ReadQuery { revision: query.to, min_revision: query.min_revision };
    let to = app.resolve(&caller, &repo, &at).await?;
    let from = match &query.from {
        Some(spec) => Some(app.resolve_spec(&caller, &repo, spec).await?.commit),
        None => None,
    };
    let as_text = accepts(&headers, "text/x-diff") || accepts(&headers, "text/plain");
    let visible = Visible::new(&caller, &repo);
    let work = move |reader: &Reader| {
        let from = match from {
            Some(from) => Some(from),
            None => reader.predecessor(to.commit)?,
        };
        let options = PatchOptions { renames: query.renames, binary: as_text, ..PATCH_OPTIONS };
        let (changes, patch) = compare(reader, &visible, (from, to.commit), path, &options)?;
        if !as_text {
            return Ok(with_revision(to, JsonBody(diff_of((from, to.commit), &changes, patch))));
        }
        if patch.truncated {
            let limit = HumanSize::from_bytes(PATCH_OPTIONS.limit_bytes as u64);
            let error = ApiError::new(Code::TooLarge, format!("the patch has more than {limit}"));
            return Err(error.hint("ask for one directory with path=, or use `git diff` in a clone"));
        }
        let plain = [(header::CONTENT_TYPE, HeaderValue::from_static("text/x-diff; charset=utf-8"))];
        Ok(with_revision(to, (plain, patch.text)))
    };
    app.with_reader(&repo, work).await
}

fn compare(
    reader: &Reader,
    visible: &Visible,
    (from, to): (Option<Oid>, Oid),
    path: Option<RepoPath>,
    options: &PatchOptions,
) -> Result<(Vec<Change>, Patch), ApiError> {
    let old_tree = from.map(|from| reader.tree_of(from)).transpose()?;
    let new_tree = reader.tree_of(to)?;
    let mut changes = reader.changes(old_tree, new_tree)?;
    if let Some(path) = &path {
        changes.retain(|change| change.path.starts_with(path));
    }
    visible.retain(&mut changes);
    let patch = reader.patch_of(&changes, options)?;
    Ok((changes, patch))
}

fn diff_of((from, to): (Option<Oid>, Oid), changes: &[Change], patch: Patch) -> Diff {
    Diff {
        from: from.map(|from| from.to_string()),
        to: to.to_string(),
        changes: changes.iter().map(changed).collect(),
        patch: String::from_utf8_lossy_owned(patch.text),
        truncated: patch.truncated,
    }
}

fn changed(change: &Change) -> DiffEntry {
    let side =
        |side: Option<(Mode, Oid)>| side.map(|(mode, id)| DiffSide { mode: mode.to_string(), id: id.to_string() });
    let status = match (change.old, change.new) {
        (None, _) => ChangeStatus::Added,
        (_, None) => ChangeStatus::Deleted,
        _ => ChangeStatus::Modified,
    };
    DiffEntry { path: change.path.to_string(), status, old: side(change.old), new: side(change.new) }
}

/// Returns one commit with its patch. For a revision, that is the difference from the revision before it.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/commits/{revision}", tag = "history", operation_id = "getCommit", params(
    ("repo" = String, Path, description = "The repository"),
    ("revision" = String, Path, description = "`47`, `r47` or a commit id of at least seven hex digits"),
    MinRevision,
), responses(
    (status = 200, description = "The commit", body = CommitDetail,
        headers(("X-Revision" = u64, description = "The commit's revision"))),
))]
async fn commit(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, revision)): Path<(RepoName, String)>,
    Query(min): Query<MinRevision>,
) -> Result<Response, ApiError> {
    let revision: RevisionSpec =
        revision.parse().map_err(|error: ec_wire::BadRevision| ApiError::not_found(error.to_string()))?;
    let resolved =
        app.resolve(&caller, &repo, &ReadQuery { revision: Some(revision), min_revision: min.min_revision }).await?;
    let (shared, name, visible) = (app.clone(), repo.clone(), Visible::new(&caller, &repo));
    let work = move |reader: &Reader| {
        let commit = reader.commit(resolved.commit)?;
        if !visible.has_change(reader, &commit, None)? {
            return Err(ApiError::not_found(format!("no such commit: {} in {name}", commit.id.short())));
        }
        let between = (reader.predecessor(commit.id)?, commit.id);
        let (changes, patch) = compare(reader, &visible, between, None, &PATCH_OPTIONS)?;
        let diff = diff_of(between, &changes, patch);
        let mut committers = Committers::new(&shared, &name, reader)?;
        let commit = log_entry(&shared, &name, &mut committers, commit)?;
        Ok(with_revision(resolved, JsonBody(CommitDetail { commit, diff })))
    };
    app.with_reader(&repo, work).await
}
