//! The two requests of an `eccfg login` through the provider. Neither needs a login.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::logins::is_provider_account;
use ec_wire::logins::{CompletedLogin, LoginCode, LoginCodeRequest, LoginPoll, LoginPollRequest};
use ecconfigd_replica::entry::rfc3339;
use http::{Extensions, HeaderValue, StatusCode, header};
use utoipa_axum::router::OpenApiRouter;

use super::own::TOKEN_TTL_MAX;
use crate::accounts::password::Secret;
use crate::accounts::token;
use crate::app::App;
use crate::extract::{self, Json, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;
use crate::routes::nodes::trust::ttl;

impl Payload for LoginCodeRequest {}
impl Payload for LoginPollRequest {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(begin)).routes(routes!(poll))
}

/// Begins a login through the OpenID provider, which a person completes on the console's page `/login/code`. Needs no
/// credentials. A server without `[oidc]` answers 404.
#[utoipa::path(post, path = "/api/v1/login-codes", tag = "account", operation_id = "createLoginCode", security(()),
    request_body = LoginCodeRequest, responses(
    (status = 201, description = "The code, and the token that it makes valid", body = LoginCode),
))]
async fn begin(
    State(app): State<Arc<App>>,
    extensions: Extensions,
    Json(request): Json<LoginCodeRequest>,
) -> Result<Response, ApiError> {
    if !is_host_name(&request.host) {
        return Err(ApiError::new(Code::Invalid, "host: 1 to 64 letters, digits, '-', '_' and '.'"));
    }
    let ttl = ttl(request.ttl.as_deref(), TOKEN_TTL_MAX, TOKEN_TTL_MAX)?;
    let code = app.new_login_code(extract::connection(&extensions)?.remote.ip(), request.host, ttl)?;
    let no_store = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    Ok((StatusCode::CREATED, no_store, JsonBody(code)).into_response())
}

/// Returns whether the token of a login code has become valid. Unlike a request with that token, this is no failed login.
#[utoipa::path(post, path = "/api/v1/login-codes/poll", tag = "account", operation_id = "pollLoginCode", security(()),
    request_body = LoginPollRequest, responses(
    (status = 200, description = "The login, if it is complete", body = LoginPoll),
))]
async fn poll(
    State(app): State<Arc<App>>,
    Json(request): Json<LoginPollRequest>,
) -> Result<JsonBody<LoginPoll>, ApiError> {
    let failed = token::split(&request.token).is_some_and(|(id, _)| app.core.login_codes().has_failed(id));
    let token = app.accounts.find_token(&Secret::new(request.token))?;
    let token = token.filter(|token| is_provider_account(&token.user));
    let login = token.map(|token| CompletedLogin { user: token.user, expires: rfc3339(token.expires_time_ms) });
    Ok(JsonBody(LoginPoll { login, failed }))
}

/// The page of the code shows the name, so it must not be a sentence.
fn is_host_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}
