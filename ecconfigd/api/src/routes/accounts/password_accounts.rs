//! The limit of logins by password to some accounts.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::logins::{PasswordAccounts, PasswordAccountsRequest};
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use super::check_name;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Payload};
use crate::problem::ApiError;
use crate::routes::erased::routes;

impl Payload for PasswordAccountsRequest {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list, limit, allow_all))
}

/// Returns which accounts may log in with a password.
#[utoipa::path(get, path = "/api/v1/password-accounts", tag = "accounts", operation_id = "listPasswordAccounts", responses(
    (status = 200, description = "The accounts", body = PasswordAccounts),
))]
async fn list(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<PasswordAccounts>, ApiError> {
    authorize(&caller, Action::ListAccounts)?;
    Ok(JsonBody(PasswordAccounts { only: app.core.people().password_accounts()? }))
}

/// Names the only accounts that may log in with a password. The sessions of the other local accounts end, and so do
/// their tokens of `eccfg login`.
#[utoipa::path(put, path = "/api/v1/password-accounts", tag = "accounts", operation_id = "limitPasswords",
    request_body = PasswordAccountsRequest, responses(
    (status = 204, description = "Stored"),
))]
async fn limit(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<PasswordAccountsRequest>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    let mut only = request.only;
    only.iter().try_for_each(|name| check_name(name))?;
    only.sort();
    only.dedup();
    app.core.people().limit_passwords(&caller.actor(), Some(only)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lets all local accounts log in with a password.
#[utoipa::path(delete, path = "/api/v1/password-accounts", tag = "accounts", operation_id = "allowAllPasswords", responses(
    (status = 204, description = "There is no limit"),
))]
async fn allow_all(State(app): State<Arc<App>>, caller: Caller) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    app.core.people().limit_passwords(&caller.actor(), None).await?;
    Ok(StatusCode::NO_CONTENT)
}
