//! Accounts that are limited to the files, such as that of a pull request's job.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::Path;
use crate::problem::ApiError;
use crate::routes::erased::routes;

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(limit_to_files, end_limit_to_files))
}

/// Limits an account to the files. It gets no reports, logs or counts of nodes, and sends them no commands.
#[utoipa::path(put, path = "/api/v1/users/{name}/files-only", tag = "accounts", operation_id = "limitToFiles", params(
    ("name" = String, Path, description = "The login name"),
), responses(
    (status = 204, description = "It has the limit"),
))]
async fn limit_to_files(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    set_files_only(&app, &caller, &name, true).await
}

/// Ends an account's limit to the files.
#[utoipa::path(delete, path = "/api/v1/users/{name}/files-only", tag = "accounts", operation_id = "endLimitToFiles",
    params(("name" = String, Path, description = "The login name")), responses(
    (status = 204, description = "It does not have the limit"),
))]
async fn end_limit_to_files(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    set_files_only(&app, &caller, &name, false).await
}

async fn set_files_only(app: &App, caller: &Caller, name: &str, is_files_only: bool) -> Result<StatusCode, ApiError> {
    authorize(caller, Action::AllAccounts)?;
    app.core.accounts().set_files_only(&caller.actor(), name, is_files_only).await?;
    Ok(StatusCode::NO_CONTENT)
}
