//! Creating and accepting an invitation, with which a person sets the password of an account.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::Problem;
use ec_wire::invitations::{InvitationAcceptance, InvitationCreated};
use ec_wire::logins::is_provider_account;
use http::{Extensions, HeaderValue, StatusCode, header};
use utoipa_axum::router::OpenApiRouter;

use super::{find_user, invalid};
use crate::accounts::password::Secret;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{self, Json, Path, Payload};
use crate::problem::ApiError;
use crate::routes::erased::routes;

impl Payload for InvitationAcceptance {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(invite)).routes(routes!(accept))
}

/// Creates a secret that sets the password of a local account once, within a day. It replaces an earlier invitation, and
/// ends with the caller's token or with a change of the password.
#[utoipa::path(post, path = "/api/v1/users/{name}/invitation", tag = "accounts", operation_id = "inviteUser", params(
    ("name" = String, Path, description = "The login name"),
), responses(
    (status = 201, description = "The secret, shown once", body = InvitationCreated),
    (status = 422, description = "The account may not use a password", body = Problem, content_type = "application/problem+json"),
))]
async fn invite(State(app): State<Arc<App>>, caller: Caller, Path(name): Path<String>) -> Result<Response, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    // Another server may have created the account a moment ago.
    app.core.linearize().await?;
    check_uses_password(&app, &name)?;
    let created = app.accounts.invite(&caller, &name).await?;
    tracing::info!(by = caller.name(), user = name, id = created.id, "an invitation was created");
    let no_store = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    Ok((StatusCode::CREATED, no_store, JsonBody(created)).into_response())
}

/// Uses up an invitation, and sets the password of its account. Needs no other credentials.
#[utoipa::path(post, path = "/api/v1/invitations/accept", tag = "account", operation_id = "acceptInvitation", security(()),
    request_body = InvitationAcceptance, responses(
    (status = 204, description = "The password is set"),
    (status = 403, description = "The invitation is not valid", body = Problem, content_type = "application/problem+json"),
))]
async fn accept(
    State(app): State<Arc<App>>,
    extensions: Extensions,
    Json(request): Json<InvitationAcceptance>,
) -> Result<StatusCode, ApiError> {
    let address = extract::connection(&extensions)?.remote.ip();
    let secret = Secret::new(request.secret);
    app.accounts.accept_invitation(&secret, Secret::new(request.password), address).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn check_uses_password(app: &App, name: &str) -> Result<(), ApiError> {
    if is_provider_account(name) {
        return Err(invalid(format!("{name} has no password, and logs in through the provider"))
            .hint("run `eccfg user invite --provider`"));
    }
    let creation = format!("`eccfg user add {name} --role ROLE --invite` creates the account");
    find_user(app, name).map_err(|error| error.hint(creation))?;
    match app.core.people().password_accounts()? {
        Some(only) if !only.iter().any(|allowed| allowed == name) => {
            let hint = format!("`eccfg provider passwords --only {} {name}` allows it", only.join(" "));
            Err(invalid(format!("{name} may not log in with a password")).hint(hint))
        }
        _ => Ok(()),
    }
}
