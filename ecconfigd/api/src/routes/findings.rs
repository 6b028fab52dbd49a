//! The findings of the diagnosis, their silences, and what nodes contribute.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::AccountRole;
use ec_wire::clock::X_CLOCK;
use ec_wire::diagnosis::{ClusterFinding, Condition, Silence, SilenceRequest};
use ecconfigd_replica::entry::{DiagnosisChange, MAX_SILENCE_MS, NodeName, Selector, SilenceRecord};
use ecconfigd_replica::environment::now_ms;
use http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::diagnosis::findings::{self, codes, one_line};
use crate::app::diagnosis::{self, conditions};
use crate::extract::{Json, Path, Payload, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for Condition {}
impl Payload for SilenceRequest {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(silences, silence, end_silence))
        .routes(routes!(condition))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Freshness {
    /// Diagnose now, which takes up to two seconds while a server is down. Otherwise the findings are as old.
    #[serde(default)]
    fresh: bool,
}

/// Lists what is wrong with the cluster. An empty list means that all is well.
#[utoipa::path(get, path = "/api/v1/findings", tag = "operations", operation_id = "listFindings", params(Freshness), responses(
    (status = 200, description = "All findings, without the details that the caller may not see", body = Vec<ClusterFinding>),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<Freshness>,
) -> Result<JsonBody<Vec<ClusterFinding>>, ApiError> {
    authorize(&caller, Action::ReadCluster)?;
    let diagnosis = if query.fresh { diagnosis::fresh(&app).await } else { diagnosis::latest(&app).await };
    app.blocking(move || Ok(JsonBody(diagnosis.findings.iter().map(|one| one.as_seen_by(&caller)).collect()))).await
}

/// Lists the silences that have not expired.
#[utoipa::path(get, path = "/api/v1/silences", tag = "operations", operation_id = "listSilences", responses(
    (status = 200, description = "The silences", body = Vec<Silence>),
))]
async fn silences(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<Silence>>, ApiError> {
    authorize(&caller, Action::Command(AccountRole::Reader))?;
    let core = app.core.clone();
    let records = app.blocking(move || Ok(core.diagnosis().silences()?)).await?;
    Ok(JsonBody(records.iter().map(findings::silence).collect()))
}

/// Silences findings for a time, also those that begin later.
#[utoipa::path(put, path = "/api/v1/silences", tag = "operations", operation_id = "silence",
    request_body = SilenceRequest, responses(
    (status = 200, description = "The silence", body = Silence),
))]
async fn silence(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<SilenceRequest>,
) -> Result<JsonBody<Silence>, ApiError> {
    authorize(&caller, Action::ManageNodes)?;
    let SilenceRequest { code, node, subject, duration, reason } = request;
    let selector = Selection { code, node, subject }.selector()?;
    if let Some(node) = &selector.node {
        app.core.nodes().get(node)?;
    }
    if !(1..=MAX_SILENCE_MS).contains(&duration.as_millis()) {
        return Err(ApiError::new(Code::Invalid, "a silence must last more than 0s and at most 366d"));
    }
    let reason = one_line(&reason);
    if reason.is_empty() {
        return Err(ApiError::new(Code::Invalid, "a silence needs a reason"));
    }
    let now = app.core.now();
    let record =
        SilenceRecord { selector, until_ms: now.time_ms + duration.as_millis(), reason, by: caller.name().into() };
    let answer = findings::silence(&record);
    app.core.diagnosis().silence(&caller.actor(), record, now).await?;
    Ok(JsonBody(answer))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// The code of the silence, if it has one.
    code: Option<String>,
    /// Its node, if it has one.
    node: Option<String>,
    /// Its subject, if it has one.
    subject: Option<String>,
}

impl Selection {
    fn selector(self) -> Result<Selector, ApiError> {
        let Self { code, node, subject } = self;
        if code.is_none() && node.is_none() {
            return Err(ApiError::new(Code::Invalid, "a silence needs a code or a node"));
        }
        if let Some(code) = code.as_ref().filter(|code| codes::by_code(code).is_none()) {
            return Err(ApiError::not_found(format!("no finding has the code {:?}", one_line(code)))
                .hint("`eccfg doctor` shows the code below each finding"));
        }
        if subject.as_ref().is_some_and(|subject| subject == "*") {
            return Err(
                ApiError::new(Code::Invalid, "a subject cannot have wildcards").hint("leave it out to select all")
            );
        }
        let node = node.map(|node| node.parse::<NodeName>()).transpose();
        let node = node.map_err(|error| ApiError::new(Code::Invalid, error.to_string()))?;
        Ok(Selector { code, node, subject: subject.as_deref().map(one_line) })
    }
}

/// Ends a silence.
#[utoipa::path(delete, path = "/api/v1/silences", tag = "operations", operation_id = "endSilence", params(Selection), responses(
    (status = 204, description = "Ended"),
))]
async fn end_silence(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(selection): Query<Selection>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::ManageNodes)?;
    app.core.diagnosis().change(&caller.actor(), DiagnosisChange::EndSilence(selection.selector()?)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Reports which daemons of a node answer, and what its programs have noticed.
#[utoipa::path(put, path = "/api/v1/nodes/{node}/condition", tag = "nodes", operation_id = "reportCondition",
    params(("node" = String, Path, description = "The node")), request_body = Condition, responses(
    (status = 204, description = "Stored. The header `x-clock` has the name of the server and its time in milliseconds"),
))]
async fn condition(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    uri: http::Uri,
    headers: http::HeaderMap,
    Json(mut condition): Json<Condition>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    app.core.nodes().get(&node)?;
    let seen = (!app.is_sent_to_shared_name(&uri, &headers)).then_some(caller.address);
    app.drop_confirmed_address(&node, seen, &mut condition.symptoms);
    conditions::receive(&app.core, &node, condition, &caller.actor().record().address).await?;
    let clock = format!("{} {}", app.node_name(), now_ms());
    Ok((StatusCode::NO_CONTENT, [(X_CLOCK, clock)]).into_response())
}
