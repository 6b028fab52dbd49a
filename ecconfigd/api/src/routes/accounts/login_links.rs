//! Links that log in to the console once.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::LoginLink;
use ecconfigd_replica::entry::rfc3339;
use http::{Extensions, HeaderValue, StatusCode, header};
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract;
use crate::problem::ApiError;
use crate::routes::erased::routes;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(login_link))
}

/// Creates a secret that logs the caller in to the console once: `/login#SECRET` behind a server's address.
/// It lasts ten minutes, and works from the address that this request came from. Needs a login with the
/// password.
#[utoipa::path(post, path = "/api/v1/login-links", tag = "account", operation_id = "createLoginLink", responses(
    (status = 201, description = "The secret, shown once", body = LoginLink),
))]
async fn login_link(State(app): State<Arc<App>>, caller: Caller, extensions: Extensions) -> Result<Response, ApiError> {
    authorize(&caller, Action::OwnAccount)?;
    let address = extract::connection(&extensions)?.remote.ip();
    let (secret, expires_ms) = app.accounts.new_login_link(&caller, address).await?;
    let body = LoginLink { secret: secret.expose().to_owned(), expires: rfc3339(expires_ms) };
    let no_store = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    Ok((StatusCode::CREATED, no_store, JsonBody(body)).into_response())
}
