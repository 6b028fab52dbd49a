//! The limit of logins by password to some accounts.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::logins::{PasswordAccounts, PasswordAccountsRequest, is_provider_account};
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use super::own::tokens_of_programs;
use super::{check_name, end_tokens, invalid};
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
/// their tokens of `eccfg login`. If they have tokens for programs, `end_tokens` has to say whether those end too.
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
    // Another server may have created a token a moment ago.
    app.core.linearize().await?;
    let losers = losing_passwords(&app, &only)?;
    if request.end_tokens.is_none() {
        refuse_tokens_of(&app, &losers)?;
    }
    app.core.people().limit_passwords(&caller.actor(), Some(only)).await?;
    if request.end_tokens == Some(true) {
        for user in &losers {
            end_tokens(&app, &caller, user).await?;
        }
    }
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

/// The local accounts that may log in with a password now, and that the new list lacks.
fn losing_passwords(app: &App, only: &[String]) -> Result<Vec<String>, ApiError> {
    let mut names = match app.core.people().password_accounts()? {
        Some(listed) => listed,
        None => app.core.accounts().users()?.into_iter().map(|user| user.name).collect(),
    };
    names.retain(|name| !is_provider_account(name) && !only.contains(name));
    Ok(names)
}

/// A token may be a person's way around the provider, or the login of a job. Only the administrator knows which.
fn refuse_tokens_of(app: &App, users: &[String]) -> Result<(), ApiError> {
    let mut tokens = Vec::new();
    for user in users {
        for token in tokens_of_programs(&app.core, user)? {
            tokens.push(format!("{} of {user}", token.describe()));
        }
    }
    if tokens.is_empty() {
        return Ok(());
    }
    Err(invalid(format!("accounts that would lose their password have tokens: {}", tokens.join(", ")))
        .hint("--end-tokens revokes all of them. Or revoke those of people first, and pass --keep-tokens"))
}
