//! What programs report about their nodes, and the declarations in those reports.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::NodeReport;
use ec_wire::node_specs::NodeSpecs;
use ec_wire::report::Report;
use ec_wire::spec::{Declarations, has_plain_names};
use ecconfigd_replica::entry::{NodeName, RepoName, ReportRecord, rfc3339};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::verdict::evidence::AGENT;
use http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::diagnosis::moved;
use crate::app::{App, former_services};
use crate::extract::{Json, Path, Payload, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// Bytes that are kept of a command's output: its end, where errors are.
const OUTPUT_MAX_BYTES: usize = 16 << 10;
/// Results of commands per report.
const STEPS_MAX: usize = 200;
/// Entries of `install` per report. The gate compares the destinations of a node pairwise.
const DIRECTORIES_MAX: usize = 2000;

impl Payload for NodeReport {}

impl Payload for Report {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(report)).routes(routes!(agent_report)).routes(routes!(specs))
}

/// Reports what a program on a node did with its target. The newest report of each program is kept.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/report", tag = "nodes", operation_id = "report", params(
    ("node" = String, Path, description = "The node"),
), request_body = NodeReport, responses(
    (status = 204, description = "Stored"),
))]
async fn report(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(mut report): Json<NodeReport>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    app.core.nodes().get(&node)?;
    sanitize(&mut report)?;
    if moved::is_left_behind(&app.core, &node, &report.program, &Vec::from_iter(report.repos.keys())).await? {
        return Ok(StatusCode::NO_CONTENT);
    }
    report.time = Some(rfc3339(now_ms()));
    let json = serde_json::to_vec(&report).map_err(|error| ApiError::internal(&error))?;
    app.core.reports().store(ReportRecord { node, program: report.program, json }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Reports what a node's agent did with its target, which services it has, and how they are doing.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/agent-report", tag = "nodes", operation_id = "reportAgent", params(
    ("node" = String, Path, description = "The node"),
), request_body = Report, responses(
    (status = 204, description = "Stored"),
))]
async fn agent_report(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(mut report): Json<Report>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::Report(&node))?;
    app.core.nodes().get(&node)?;
    if report.progress.program != AGENT {
        return Err(ApiError::new(Code::Invalid, format!("progress.program must be {AGENT}")));
    }
    sanitize(&mut report.progress)?;
    if moved::is_left_behind(&app.core, &node, AGENT, &Vec::from_iter(report.progress.repos.keys())).await? {
        return Ok(StatusCode::NO_CONTENT);
    }
    report.progress.steps.retain(|step| !step.is_old_form());
    drop_invalid_directories(&mut report.declarations);
    if report.declarations.services.iter().map(|service| service.directories.len()).sum::<usize>() > DIRECTORIES_MAX {
        return Err(ApiError::new(
            Code::Invalid,
            format!("a node can have at most {DIRECTORIES_MAX} entries of install"),
        ));
    }
    let mut report = app.core.follow_report(&node, report).await?;
    former_services::forget_restored(&app.core, &node, &report.declarations).await;
    report.progress.time = Some(rfc3339(now_ms()));
    let json = serde_json::to_vec(&report).map_err(|error| ApiError::internal(&error))?;
    app.core.reports().store(ReportRecord { node, program: report.progress.program, json }).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SpecsQuery {
    /// Also name the revisions that the services run.
    #[serde(default)]
    runs: bool,
}

/// Lists the nodes that get a repository, with the services that their agents report. With these, a client can make the
/// nodes' plans from its own files.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/nodes", tag = "nodes", operation_id = "listNodeSpecs", params(
    ("repo" = String, Path, description = "The repository"),
    SpecsQuery,
), responses(
    (status = 200, description = "The nodes by name", body = NodeSpecs),
))]
async fn specs(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(query): Query<SpecsQuery>,
) -> Result<JsonBody<NodeSpecs>, ApiError> {
    authorize(&caller, Action::ReadCluster)?;
    authorize(&caller, Action::Read(&repo))?;
    app.core.repos().head(&repo)?;
    for node in app.core.nodes().all().iter().filter(|node| repo.is_global() || node.subcluster == repo) {
        authorize(&caller, Action::ReadReports(&node.name))?;
    }
    let mut specs = app.core.node_specs(&repo);
    if query.runs {
        let core = app.core.clone();
        specs.runs = app.blocking(move || Ok(core.runs_of_nodes(&repo)?)).await?;
    }
    Ok(JsonBody(specs))
}

/// The gate lists these directories for every commit, so one node's mistake must not reach it.
fn drop_invalid_directories(declarations: &mut Declarations) {
    for service in &mut declarations.services {
        service.directories.retain(|directory| has_plain_names(&directory.from));
    }
}

/// Validates a report and truncates what is too long.
fn sanitize(report: &mut NodeReport) -> Result<(), ApiError> {
    let word = |text: &str| {
        (1..=32).contains(&text.len())
            && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
    };
    if !word(&report.program) {
        return Err(ApiError::new(Code::Invalid, "program: 1 to 32 characters of a-z, 0-9 and '-'"));
    }
    let revisions = report.repos.values().map(|head| head.revision);
    let mut numbers = revisions.chain(report.steps.iter().map(|step| step.duration_ms)).chain([report.serial]);
    // Clients in many languages could not read the report back.
    if numbers.any(|number| i64::try_from(number).is_err()) {
        return Err(ApiError::new(Code::Invalid, "a number is larger than 2^63 - 1"));
    }
    let mut commands = 0;
    report.steps.retain(|step| {
        commands += usize::from(step.is_command());
        !step.is_command() || commands <= STEPS_MAX
    });
    keep_end(&mut report.detail);
    report.steps.iter_mut().for_each(|step| keep_end(&mut step.output));
    Ok(())
}

fn keep_end(text: &mut String) {
    if text.len() > OUTPUT_MAX_BYTES {
        let mut from = text.len() - OUTPUT_MAX_BYTES;
        while !text.is_char_boundary(from) {
            from += 1;
        }
        text.replace_range(..from, "…");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_output_is_truncated_at_the_start() {
        let mut text = "ü".repeat(OUTPUT_MAX_BYTES);
        text.push_str("the error");
        keep_end(&mut text);
        assert!(text.len() <= OUTPUT_MAX_BYTES + 4 && text.starts_with('…') && text.ends_with("the error"));
    }
}
