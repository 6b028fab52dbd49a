//! The mappings from what the provider says about people to their permissions in the cluster.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::logins::{MappingInfo, MappingKind, MappingRequest};
use ecconfigd_replica::entry::{Claim, MappingRecord};
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use super::{MAX_GROUPS, check_name, invalid};
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::ApiError;
use crate::routes::erased::routes;

/// The longest mail address, and more than a group's name has.
const MAX_VALUE_BYTES: usize = 320;

impl Payload for MappingRequest {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list)).routes(routes!(map, unmap))
}

/// Lists the mappings that give permissions to people at the OpenID provider.
#[utoipa::path(get, path = "/api/v1/mappings", tag = "accounts", operation_id = "listMappings", responses(
    (status = 200, description = "The mappings", body = Vec<MappingInfo>),
))]
async fn list(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<MappingInfo>>, ApiError> {
    authorize(&caller, Action::ListAccounts)?;
    Ok(JsonBody(app.core.people().mappings()?.into_iter().map(info).collect()))
}

/// Creates a mapping, or replaces its permissions with immediate effect.
#[utoipa::path(put, path = "/api/v1/mappings/{kind}/{value}", tag = "accounts", operation_id = "putMapping", params(
    ("kind" = inline(MappingKind), Path, description = "What is compared"),
    ("value" = String, Path, description = "The value of the claim, or the mail address"),
), request_body = MappingRequest, responses(
    (status = 204, description = "Stored"),
))]
async fn map(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((kind, value)): Path<(MappingKind, String)>,
    Json(request): Json<MappingRequest>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    let claim = claim(kind, value)?;
    let MappingRequest { mut groups, admin } = request;
    if (groups.is_empty() && !admin) || groups.len() > MAX_GROUPS {
        return Err(invalid(format!("a mapping makes administrators, or has 1 to {MAX_GROUPS} groups")));
    }
    groups.iter().try_for_each(|group| check_name(group))?;
    groups.sort();
    groups.dedup();
    app.core.people().map(&caller.actor(), claim, groups, admin).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a mapping. Its people lose its permissions at once, and their logins end unless another mapping admits them.
#[utoipa::path(delete, path = "/api/v1/mappings/{kind}/{value}", tag = "accounts", operation_id = "removeMapping", params(
    ("kind" = inline(MappingKind), Path, description = "What is compared"),
    ("value" = String, Path, description = "The value of the claim, or the mail address"),
), responses(
    (status = 204, description = "Removed"),
))]
async fn unmap(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((kind, value)): Path<(MappingKind, String)>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    app.core.people().unmap(&caller.actor(), claim(kind, value)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn claim(kind: MappingKind, value: String) -> Result<Claim, ApiError> {
    if value.is_empty() || value.len() > MAX_VALUE_BYTES || value.contains(char::is_control) {
        return Err(invalid(format!("a claim or a mail address has 1 to {MAX_VALUE_BYTES} printable characters")));
    }
    match kind {
        MappingKind::Claim => Ok(Claim::Group(value)),
        MappingKind::Mail if value.contains('@') => Ok(Claim::Mail(value.to_ascii_lowercase())),
        MappingKind::Mail => Err(invalid(format!("{value:?} is not a mail address"))),
    }
}

fn info(record: MappingRecord) -> MappingInfo {
    let MappingRecord { claim, groups, is_admin, bound_to, set_by } = record;
    let (kind, value) = match claim {
        Claim::Group(value) => (MappingKind::Claim, value),
        Claim::Mail(address) => (MappingKind::Mail, address),
    };
    MappingInfo { kind, value, groups, admin: is_admin, bound_to, set_by }
}
