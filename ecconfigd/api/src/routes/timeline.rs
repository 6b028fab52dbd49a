//! The timeline: past and present findings, beside the commits of the same time.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::timeline::{Timeline, TimelineCommit, TimelineEntry};
use ec_wire::timestamps;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{FindingEpisode, MAX_ENDED_FINDINGS, RepoName, RevisionRecord, rfc3339};
use ecconfigd_replica::error::{Error, Result};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::diagnosis::findings::{episodes, one_line};
use crate::extract::Query;
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// The commits in one answer. With more, the answer says where the next request has to begin.
const MAX_COMMITS: usize = 2000;

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TimelineQuery {
    /// A time in the form of RFC 3339.
    since: String,
}

/// Lists the findings that have held since a time, and the commits since then. The servers keep the last thousand
/// findings that have ended.
#[utoipa::path(get, path = "/api/v1/timeline", tag = "operations", operation_id = "getTimeline", params(TimelineQuery), responses(
    (status = 200, description = "Without the commits and the details that the caller may not see", body = Timeline),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<TimelineQuery>,
) -> std::result::Result<JsonBody<Timeline>, ApiError> {
    authorize(&caller, Action::ReadCluster)?;
    let since = timestamps::parse(&query.since)
        .ok_or_else(|| ApiError::new(Code::Invalid, "since must be a time such as 2026-12-18T21:40:00Z"))?;
    let since_ms = u64::try_from(since.as_millisecond()).unwrap_or(0);
    let core = app.core.clone();
    app.blocking(move || Ok(JsonBody(read(&core, &caller, since_ms)?))).await
}

/// Blocks.
fn read(core: &Core, caller: &Caller, since_ms: u64) -> Result<Timeline> {
    let mut commits = Vec::new();
    for (repo, record) in core.repos().all() {
        if authorize(caller, Action::ReadSome(&repo)).is_ok() {
            commits.extend(visible_commits(core, caller, &repo, record.head.revision, since_ms)?);
        }
    }
    commits.sort_by(|one, other| one.time.cmp(&other.time));
    let more_since = commits.get(MAX_COMMITS).map(|commit| commit.time.clone());

    let mut findings = core.diagnosis().ended_findings()?;
    let complete_since = complete_since_ms(&findings).filter(|complete_ms| *complete_ms > since_ms).map(rfc3339);
    findings.retain(|episode| episode.until_ms.is_some_and(|until_ms| until_ms >= since_ms));
    findings.extend(core.diagnosis().lasting_findings()?);
    let findings = findings.into_iter().filter_map(|episode| episodes::as_seen_by(episode, caller, core));

    let mut entries: Vec<TimelineEntry> = commits.into_iter().map(TimelineEntry::Commit).collect();
    entries.extend(findings.map(|finding| TimelineEntry::Finding(Box::new(finding))));
    entries.retain(|entry| more_since.as_deref().is_none_or(|next| entry.time() < next));
    entries.sort_by(|one, other| one.time().cmp(other.time()));
    Ok(Timeline { entries, complete_since, more_since })
}

/// The end of the oldest finding that is kept, if earlier ones may have been forgotten.
fn complete_since_ms(ended: &[FindingEpisode]) -> Option<u64> {
    ended.first().filter(|_| ended.len() >= MAX_ENDED_FINDINGS)?.until_ms
}

/// The oldest revisions since a time that change a file which the caller may read. Returns one more than an answer holds.
fn visible_commits(
    core: &Core,
    caller: &Caller,
    repo: &RepoName,
    head: u64,
    since_ms: u64,
) -> Result<Vec<TimelineCommit>> {
    let reads_all = caller.reads_all(repo);
    let mut commits = Vec::new();
    for revision in first_since(core, repo, head, since_ms)?..=head {
        let Some(record) = revision_record(core, repo, revision)? else { continue };
        if reads_all || record.paths.iter().any(|path| caller.reads(repo, path.as_bytes())) {
            commits.push(commit(repo, &record));
        }
        if commits.len() > MAX_COMMITS {
            break;
        }
    }
    Ok(commits)
}

/// The first revision that is not older than a time, or the one after `head`.
fn first_since(core: &Core, repo: &RepoName, head: u64, since_ms: u64) -> Result<u64> {
    let mut older = 0;
    let mut found = head + 1;
    while older + 1 < found {
        let middle = older + (found - older) / 2;
        if revision_record(core, repo, middle)?.is_some_and(|record| record.time_ms >= since_ms) {
            found = middle;
        } else {
            older = middle;
        }
    }
    Ok(found)
}

/// The first revisions of a repository may be missing from its records.
fn revision_record(core: &Core, repo: &RepoName, revision: u64) -> Result<Option<RevisionRecord>> {
    match core.repos().revision_record(repo, revision) {
        Err(Error::NotFound { .. }) => Ok(None),
        record => record.map(Some),
    }
}

fn commit(repo: &RepoName, record: &RevisionRecord) -> TimelineCommit {
    // The record has `Name <mail>`.
    let account = record.author.split(" <").next().unwrap_or_default();
    TimelineCommit {
        time: rfc3339(record.time_ms),
        repo: repo.to_string(),
        revision: record.revision,
        pushed_by: one_line(account),
        title: one_line(&record.message),
    }
}
