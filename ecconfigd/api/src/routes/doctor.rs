//! Streams an examination of the cluster, one JSON document per line. The last line has the kind `end`; without it
//! the examination was cut off.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use ec_wire::DoctorLine;
use futures::StreamExt as _;
use http::{HeaderValue, header};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::Caller;
use crate::app::App;
use crate::app::diagnosis;
use crate::extract::Query;
use crate::problem::ApiError;
use crate::routes::erased::routes;

/// Parameters of an examination.
#[derive(Debug, Clone, Copy, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DoctorQuery {
    /// Also read every object and every database row on every node.
    #[serde(default)]
    deep: bool,
}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(doctor))
}

/// Examines the cluster: servers, agents, certificates.
///
/// The line of a finding also has `code`, `title`, `subject`, `since`, `remedy` and `silenced`, as in `ClusterFinding`.
#[utoipa::path(get, path = "/api/v1/doctor", tag = "operations", operation_id = "doctor", params(DoctorQuery), responses(
    (status = 200, description = "One `DoctorLine` per line, streamed during the examination", body = DoctorLine,
        content_type = "application/x-ndjson"),
))]
async fn doctor(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<DoctorQuery>,
) -> Result<Response, ApiError> {
    let body = diagnosis::examine(app, &caller, query.deep)?.map(|event| {
        let mut json = serde_json::to_vec(&event).unwrap_or_default();
        json.push(b'\n');
        Ok::<_, std::convert::Infallible>(Bytes::from(json))
    });
    let mut response = Response::new(Body::from_stream(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    Ok(response)
}
