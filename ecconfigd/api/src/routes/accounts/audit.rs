//! The audit log over HTTP: what it records of requests, and reading it.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use ec_wire::audit::Chain;
use ec_wire::{AuditEntry, missing_entries};
use futures::StreamExt as _;
use http::{HeaderValue, StatusCode, header};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::auditors::HiddenLogins;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::audit::Sender;
use crate::extract;
use crate::extract::{Query, number};
use crate::problem::{ApiError, ProblemBody};
use crate::routes::erased::routes;

/// Entries of a list unless the request names a limit.
const LIST_DEFAULT: u64 = 50;
const LIST_MAX: u64 = 1000;
/// Entries that are read together.
const PAGE: u64 = 1000;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list)).routes(routes!(export))
}

/// Serves a request, and records it if it is denied. Only here is it known whether the client may learn the servers.
pub(crate) async fn record_denial(app: &App, mut request: Request, next: Next) -> Response {
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let sender = match extract::connection(request.extensions()) {
        Ok(connection) => Sender::new(connection.remote.ip()),
        Err(error) => return error.into_response(),
    };
    request.extensions_mut().insert(sender.clone());
    let wants_servers = request.headers().contains_key(ec_wire::X_SERVERS);
    let mut response = next.run(request).await;
    if wants_servers
        && !sender.record().user.is_empty()
        && let Some(servers) = app.server_list()
    {
        response.headers_mut().insert(ec_wire::X_SERVERS, servers);
    }
    let problem = response.extensions().get::<ProblemBody>().filter(|_| response.status() == StatusCode::FORBIDDEN);
    if let Some(ProblemBody(problem)) = problem {
        // Clients choose the path, and it may have 64 KiB.
        let operation = format!("{method} {:.300}", uri.path());
        app.events.denied(&sender.record(), "request", operation, problem.detail.clone());
        mention_token_limits(app, &sender, &mut response);
    }
    response
}

/// A refusal names the account, which may well have the permission that its token lacks.
fn mention_token_limits(app: &App, sender: &Sender, response: &mut Response) {
    if let Some(id) = sender.record().token
        && matches!(app.core.accounts().token_limit(&id), Ok(Some(_)))
        && let Some(ProblemBody(problem)) = response.extensions_mut().get_mut::<ProblemBody>()
    {
        problem.hint.get_or_insert(format!(
            "the token {id} has limits; `eccfg user show` lists them and its account's permissions"
        ));
    }
}

/// Which entries to list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ListQuery {
    /// Only entries older than the one with this number.
    #[serde(default, deserialize_with = "number")]
    before: Option<u64>,
    /// Number of entries: 50 by default, at most 1000.
    #[serde(default, deserialize_with = "number")]
    limit: Option<u64>,
    /// Only those of this account, or of `node:NAME`.
    user: Option<String>,
    /// Only this action, such as `login`, or a group of them, such as `user`.
    action: Option<String>,
    /// Only those with this result: `done`, `denied` or `failed`.
    result: Option<String>,
}

/// Whether an entry is the denial of a `commit` or `push`. Denials have the action `request`, and name the request.
fn is_refused(entry: &AuditEntry, action: &str) -> bool {
    let is_push = entry.on.starts_with("push ") || entry.on.ends_with("/git-receive-pack");
    let is_commit = entry.on.strip_prefix("POST ").is_some_and(|path| {
        path.ends_with("/commits") || path.ends_with("/deployments") || path.starts_with("/configuration/")
    });
    entry.action == "request" && ((action == "push" && is_push) || (action == "commit" && (is_push || is_commit)))
}

impl ListQuery {
    fn matches(&self, entry: &AuditEntry) -> bool {
        let is_action = |action: &String| {
            entry.action == *action
                || is_refused(entry, action)
                || entry.action.strip_prefix(action.as_str()).is_some_and(|rest| rest.starts_with('.'))
        };
        self.user.as_ref().is_none_or(|user| entry.user == *user)
            && self.action.as_ref().is_none_or(is_action)
            && self.result.as_ref().is_none_or(|result| entry.result.as_str() == result)
    }
}

/// Lists entries of the audit log, the newest first.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", operation_id = "listAudit", params(ListQuery), responses(
    (status = 200, description = "The entries", body = Vec<AuditEntry>),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<ListQuery>,
) -> Result<JsonBody<Vec<AuditEntry>>, ApiError> {
    authorize(&caller, Action::ReadAudit)?;
    let limit = query.limit.unwrap_or(LIST_DEFAULT).clamp(1, LIST_MAX) as usize;
    let newest = app.core.audit().end()?.number;
    let mut last = query.before.map_or(newest, |before| newest.min(before.saturating_sub(1)));
    let lost = app.core.audit().lost_entries().await?;
    let mut found = Vec::new();
    while last > 0 && found.len() < limit {
        // `eccfg doctor` and `eccfg audit verify` report the gap.
        if let Some(gap) = lost.iter().find(|gap| (gap.first..=gap.last).contains(&last)) {
            last = gap.first - 1;
            continue;
        }
        let behind_gap = lost.iter().map(|gap| gap.last + 1).filter(|first| *first <= last).max();
        let first = last.saturating_sub(PAGE - 1).max(behind_gap.unwrap_or(1));
        let lines = app.core.audit().lines(first, last).await?;
        let entries = lines.iter().rev().filter_map(|line| serde_json::from_str::<AuditEntry>(line).ok());
        found.extend(entries.filter(|entry| query.matches(entry)).take(limit - found.len()));
        last = first - 1;
    }
    let hidden = HiddenLogins::of(&app, &caller)?;
    found.iter_mut().for_each(|entry| hidden.conceal(entry));
    Ok(JsonBody(found))
}

/// Where an export begins.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ExportQuery {
    /// Only entries newer than the one with this number.
    #[serde(default)]
    after: u64,
}

/// Returns the audit log with its hashes, the oldest entry first: a file that `eccfg audit verify` verifies.
#[utoipa::path(get, path = "/api/v1/audit/export", tag = "audit", operation_id = "exportAudit", params(ExportQuery),
    responses(
    (status = 200, description = "A line of JSON for each entry", content_type = "application/x-ndjson", body = String),
))]
async fn export(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<ExportQuery>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::ReadAudit)?;
    let end = app.core.audit().end()?;
    let mut lost = app.core.audit().lost_entries().await?;
    lost.retain(|gap| gap.last > query.after);
    if let (Some(missing), Some(gap)) = (missing_entries(&lost), lost.last()) {
        return Err(ApiError::not_found(missing).hint(format!("--after {} begins behind them", gap.last)));
    }
    HiddenLogins::of(&app, &caller)?.check_export(query.after).await?;
    let begin = app.core.audit().position(query.after).await?;
    let begin = begin.ok_or_else(|| ApiError::not_found(format!("the audit log has no entry {}", query.after)))?;
    let first = Bytes::from(begin.beginning() + "\n");
    let pages =
        futures::stream::try_unfold(Some(begin.number), move |after| next_page(app.clone(), after, end.clone()));
    let lines = futures::stream::once(std::future::ready(Ok(first))).chain(pages);
    let mut response = Body::from_stream(lines).into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    Ok(response)
}

/// The lines of the next entries; after the last ones, the end of the file.
async fn next_page(
    app: Arc<App>,
    after: Option<u64>,
    end: Chain,
) -> Result<Option<(Bytes, Option<u64>)>, ecconfigd_replica::error::Error> {
    let Some(after) = after else { return Ok(None) };
    if after >= end.number {
        return Ok(Some((Bytes::from(end.ending() + "\n"), None)));
    }
    let last = end.number.min(after + PAGE);
    let lines = app.core.audit().lines(after + 1, last).await?;
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    Ok(Some((text.into(), Some(last))))
}
