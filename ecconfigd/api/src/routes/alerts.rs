//! The test alert.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::Problem;
use ec_wire::alerts::TestAlert;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::diagnosis::alerts::test_alert;
use crate::problem::ApiError;
use crate::routes::erased::routes;

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(send_test))
}

/// Sends a test alert to the webhook of the server that answers.
#[utoipa::path(post, path = "/api/v1/alerts/test", tag = "operations", operation_id = "sendTestAlert", responses(
    (status = 200, description = "The receiver's answer, or why there was none", body = TestAlert),
    (status = 404, description = "This server has no webhook", body = Problem, content_type = "application/problem+json"),
))]
async fn send_test(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<TestAlert>, ApiError> {
    authorize(&caller, Action::ManageNodes)?;
    let Some(webhook) = app.webhook.load_full() else {
        return Err(ApiError::not_found(format!("the server {} has no webhook", app.node_name()))
            .hint("add [outbound] and [webhook] to its ecconfigd.toml, and run `systemctl reload ecconfigd` there"));
    };
    // Recorded first, because the receiver may get an alert that it never answers.
    app.events.done(caller.actor().event("alert.test", app.node_name().as_str()));
    Ok(JsonBody(test_alert::send(&app, &webhook, caller.name()).await))
}
