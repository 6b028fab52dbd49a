//! Requests of other nodes. A node can deliver only its own windows: its certificate names it.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::Extensions;
use bytes::Bytes;
use ec_daemon::control::Failure;
use ec_daemon::http_server::HttpError;
use ec_wire::sync::blocking;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::App;
use super::access::peer_of;
use super::events::RemoveParameters;
use super::query::CountParameters;
use crate::alarms::{Alarms, BlockedEntry, Login};
use crate::daemon::deliver;
use crate::daemon::exchange::{Events, Position, WAIT};
use crate::delivery::Delivery;
use crate::peers::KNOWN_SERIES;
use crate::service::Service;

#[derive(serde::Deserialize)]
pub(super) struct WindowsParameters {
    /// This server has acknowledged the records below this number.
    #[serde(default)]
    acknowledged: u64,
}

/// Merges a delivery. The windows are durable when this responds.
pub(super) async fn windows(
    State(app): State<App>,
    Query(parameters): Query<WindowsParameters>,
    extensions: Extensions,
    body: Bytes,
) -> Result<String, HttpError> {
    let peer = peer_of(&extensions).ok_or_else(|| HttpError::forbidden("only nodes deliver windows"))?;
    let (service, node) = (app.service.clone(), peer.node.clone());
    let next = blocking(move || {
        let delivery = Delivery::decode(&body).map_err(|error| HttpError::bad_request(error.to_string()))?;
        deliver::receive(&service, &node, &delivery, parameters.acknowledged).map_err(|error| unavailable(&error))?;
        Ok(delivery.next)
    });
    let next: u64 = next.await.unwrap_or_else(|error| Err(unavailable(&error)))?;
    Ok(format!("{next}\n"))
}

/// The node keeps the delivery and retries.
fn unavailable(error: &dyn std::error::Error) -> HttpError {
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, Failure::of(error).code("store"))
}

/// The count of this node alone.
pub(super) async fn count(
    State(app): State<App>,
    parameters: Result<Query<CountParameters>, QueryRejection>,
) -> Result<(HeaderMap, String), HttpError> {
    let Query(parameters) = parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    let (block, last_s) = parameters.parse()?;
    let count = app.service.count_local(&parameters.series, &block, last_s).await;
    let count = count.map_err(|failure| HttpError::new(StatusCode::BAD_REQUEST, failure))?;
    let is_known = if app.service.has_series(&parameters.series) { "1" } else { "0" };
    let header = (HeaderName::from_static(KNOWN_SERIES), HeaderValue::from_static(is_known));
    Ok((HeaderMap::from_iter([header]), format!("{count}\n")))
}

/// Removes an address from the counters of this node alone.
pub(super) async fn remove(
    State(app): State<App>,
    parameters: Result<Query<RemoveParameters>, QueryRejection>,
) -> Result<String, HttpError> {
    let Query(parameters) = parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    app.service.remove_local(&parameters.series, parameters.address()?);
    Ok("ok\n".into())
}

/// The events of this node's alarms behind a position. Waits a while for some.
pub(super) async fn events(
    State(app): State<App>,
    position: Result<Query<Position>, QueryRejection>,
) -> Result<Vec<u8>, HttpError> {
    let Query(position) = position.map_err(|error| HttpError::bad_request(error.body_text()))?;
    let (run, mut changes) = (app.service.run, app.service.events_changed.subscribe());
    let after = position.cursor_in(run);
    let read = |service: Arc<Service>| {
        blocking(move || {
            let page = service.with_alarms(|alarms, now| alarms.page(after, now));
            (page.next != after, serde_json::to_vec(&Events { run, page }).unwrap_or_default())
        })
    };
    let (has_news, body) = read(app.service.clone()).await.map_err(|error| unavailable(&error))?;
    if has_news || position.run != run {
        return Ok(body);
    }
    app.stop.run_until_cancelled(tokio::time::timeout(WAIT, changes.changed())).await;
    Ok(read(app.service.clone()).await.map_err(|error| unavailable(&error))?.1)
}

/// The addresses on this node's interfaces.
pub(super) async fn interfaces(State(app): State<App>) -> Result<Json<Vec<IpAddr>>, HttpError> {
    match app.service.shared_interfaces.load_full() {
        Some(addresses) => Ok(Json(addresses.to_vec())),
        None => Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, Failure::new("no configuration was applied yet"))),
    }
}

/// What this node knows about the alarms' blocks.
pub(super) async fn blocked(State(app): State<App>) -> Result<Json<Vec<BlockedEntry>>, HttpError> {
    let entries = blocking(move || app.service.with_alarms(Alarms::all)).await;
    entries.map(Json).map_err(|error| unavailable(&error))
}

/// Takes over what another node has changed.
pub(super) async fn merge_blocked(State(app): State<App>, body: Bytes) -> Result<&'static str, HttpError> {
    let entries: Vec<BlockedEntry> =
        serde_json::from_slice(&body).map_err(|error| HttpError::bad_request(error.to_string()))?;
    let merged = blocking(move || app.service.merge_blocked(&entries)).await;
    merged.map(|()| "ok\n").map_err(|error| unavailable(&error))
}

/// The recent logins that this node knows.
pub(super) async fn logins(State(app): State<App>) -> Result<Json<Vec<Login>>, HttpError> {
    let logins = blocking(move || app.service.with_alarms(|alarms, _| alarms.spared().logins())).await;
    logins.map(Json).map_err(|error| unavailable(&error))
}

/// Takes over the logins that another node has seen.
pub(super) async fn merge_logins(State(app): State<App>, body: Bytes) -> Result<&'static str, HttpError> {
    let logins: Vec<Login> =
        serde_json::from_slice(&body).map_err(|error| HttpError::bad_request(error.to_string()))?;
    let merged = blocking(move || app.service.with_alarms(|alarms, now| alarms.merge_logins(&logins, now))).await;
    merged.map(|()| "ok\n").map_err(|error| unavailable(&error))
}
