//! The lock under which `eccfg node maintain` takes machines one at a time.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::AccountRole;
use ec_wire::maintenance::{Maintenance, MaintenanceLock};
use ecconfigd_replica::entry::NodeName;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

impl Payload for MaintenanceLock {}

pub(in crate::routes) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(read, write))
}

/// Returns the lock for maintenance, with the progress of its holder.
#[utoipa::path(get, path = "/api/v1/maintenance", tag = "nodes", operation_id = "getMaintenance", responses(
    (status = 200, description = "The lock", body = MaintenanceLock),
))]
async fn read(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<MaintenanceLock>, ApiError> {
    // A failure quotes the output of a command.
    authorize(&caller, Action::Command(AccountRole::Reader))?;
    Ok(JsonBody(app.maintenance_lock().await?))
}

/// Takes, updates or frees the lock. `version` is that of the lock which is replaced.
#[utoipa::path(put, path = "/api/v1/maintenance", tag = "nodes", operation_id = "setMaintenance",
    request_body = MaintenanceLock, responses(
    (status = 200, description = "The new lock", body = MaintenanceLock),
))]
async fn write(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<MaintenanceLock>,
) -> Result<JsonBody<MaintenanceLock>, ApiError> {
    authorize(&caller, Action::Command(AccountRole::Committer))?;
    let present = app.maintenance_lock().await?;
    let next = request.maintenance.map(|next| Maintenance { by: caller.name().to_owned(), ..next });
    if next.as_ref().is_some_and(|next| next.nodes.is_empty()) {
        return Err(ApiError::new(Code::Invalid, "a maintenance needs a node"));
    }
    for node in next.iter().flat_map(|next| &next.nodes) {
        let name = node.name.parse::<NodeName>().map_err(|error| ApiError::new(Code::Invalid, error.to_string()))?;
        app.may_control(&caller, &name)?;
    }
    // A node that was removed meanwhile must not keep the lock from being freed.
    let former = present.maintenance.iter().flat_map(|present| &present.nodes);
    for name in former.filter_map(|node| node.name.parse::<NodeName>().ok()) {
        if app.core.nodes().get(&name).is_ok() {
            app.may_control(&caller, &name)?;
        }
    }
    if request.version != present.version {
        return Err(ApiError::new(Code::NotPossible, "the maintenance has changed meanwhile"));
    }
    if next.is_none() && present.maintenance.is_none() {
        return Ok(JsonBody(present));
    }
    app.core.replace_maintenance(&caller.actor(), &present, next.as_ref()).await?;
    Ok(JsonBody(MaintenanceLock { version: present.version + 1, maintenance: next }))
}

impl App {
    /// Allows a step of a maintenance only on the node whose turn it is.
    pub(super) async fn may_maintain(&self, caller: &Caller, nodes: &[NodeName]) -> Result<(), ApiError> {
        let maintenance = self.maintenance_lock().await?.maintenance.unwrap_or_default();
        let current = maintenance.turn().map(|turn| maintenance.nodes[turn].name.as_str());
        for node in nodes {
            self.may_control(caller, node)?;
            if current != Some(node.as_str()) {
                let error = ApiError::new(Code::NotPossible, format!("{node} is not being maintained"));
                return Err(error.hint("`eccfg node maintain` sends this command"));
            }
        }
        Ok(())
    }

    fn may_control(&self, caller: &Caller, node: &NodeName) -> Result<(), ApiError> {
        // The empty path is the repository's root.
        authorize(caller, Action::Control(&self.core.nodes().get(node)?.subcluster, b""))
    }

    async fn maintenance_lock(&self) -> Result<MaintenanceLock, ApiError> {
        self.core.catch_up().await?;
        let core = self.core.clone();
        self.blocking(move || Ok(core.maintenance_lock()?)).await
    }
}
