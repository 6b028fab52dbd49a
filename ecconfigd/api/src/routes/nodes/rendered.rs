//! The files that a node's services install, as the node gets them.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use config_plan::lookup::Found;
use config_plan::{PlanError, Planner, Usage};
use ec_wire::RenderedFile;
use ecconfigd_replica::entry::{NodeName, RepoName};
use http::{HeaderValue, header};
use utoipa_axum::router::OpenApiRouter;

use super::effective::document_error;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::node_repos::NodeRepos;
use crate::extract::{Path, Query};
use crate::problem::ApiError;
use crate::routes::erased::routes;
use crate::routes::repos::MinRevision;
use crate::routes::repos::read::with_revision;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list)).routes(routes!(file))
}

/// Lists the files that a node's services install, with where each comes from.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/files", tag = "files", operation_id = "listRendered", params(
    ("node" = String, Path, description = "The node"), MinRevision,
), responses(
    (status = 200, description = "The files by name", body = Vec<RenderedFile>,
        headers(("X-Revision" = u64, description = "The revision of the subcluster's repository"))),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Query(min): Query<MinRevision>,
) -> Result<Response, ApiError> {
    let view = app.view_of(&caller, &node, &min).await?;
    let spec = app.core.node_spec(&node)?;
    let work = move || {
        let files = view.open()?;
        let planner = Planner::on_node(&files, &spec.name, Some(&spec.subcluster)).map_err(plan_error)?;
        let mut found = Vec::new();
        for service in planner.plan(&spec).services {
            service.files.as_ref().map_err(|error| plan_error(error.clone()))?;
            for file in service.with_usage(Usage::Installed).filter(|file| !file.source.is_absent) {
                found.push(RenderedFile {
                    name: file.name(),
                    template: file.is_template(),
                    path: file.source.path.clone(),
                });
            }
        }
        found.sort_by(|one, other| one.name.cmp(&other.name));
        found.dedup();
        Ok(with_revision(view.head(), JsonBody(found)))
    };
    app.blocking(work).await
}

/// Returns a file as the node's services get it: a template is rendered.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/files/{*file}", tag = "files", operation_id = "getRendered", params(
    ("node" = String, Path, description = "The node"),
    ("file" = String, Path, description = "The file's name, relative to the directories of the search path"),
    MinRevision,
), responses(
    (status = 200, description = "The file", content((Vec<u8> = "application/octet-stream"), (String = "text/plain"))),
))]
async fn file(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((node, file)): Path<(NodeName, String)>,
    Query(min): Query<MinRevision>,
) -> Result<Response, ApiError> {
    let view = app.view_of(&caller, &node, &min).await?;
    let spec = app.core.node_spec(&node)?;
    let work = move || {
        let files = view.open()?;
        let missing = || ApiError::not_found(format!("{node} installs no {file}"));
        let planner = Planner::on_node(&files, &spec.name, Some(&spec.subcluster)).map_err(plan_error)?;
        if !planner.installs(&spec, &file) {
            return Err(missing());
        }
        let Found::Files(found) = planner.find(&spec, &file).map_err(plan_error)? else { return Err(missing()) };
        let found = found.iter().find(|found| found.name() == file).ok_or_else(missing)?;
        let data = found.content().map_err(plan_error)?.data.clone();
        let is_text = std::str::from_utf8(&data).is_ok();
        let content_type = if is_text { "text/plain; charset=utf-8" } else { "application/octet-stream" };
        let headers = [
            (header::CONTENT_TYPE, HeaderValue::from_static(content_type)),
            (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
            (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox")),
        ];
        Ok(with_revision(view.head(), (headers, data).into_response()))
    };
    app.blocking(work).await
}

fn plan_error(error: PlanError) -> ApiError {
    document_error(error.into())
}

impl App {
    /// The configuration that a node reads, if the caller may see it.
    async fn view_of(&self, caller: &Caller, node: &NodeName, min: &MinRevision) -> Result<NodeRepos, ApiError> {
        authorize(caller, Action::Follow(node))?;
        let subcluster = self.core.nodes().get(node)?.subcluster.clone();
        // A template may quote any file.
        authorize(caller, Action::Read(&subcluster))?;
        authorize(caller, Action::Read(&RepoName::global()))?;
        self.wait_min_revision(&subcluster, min.min_revision).await?;
        NodeRepos::current(self, &subcluster)
    }
}
