//! Streams a backup to the client, encrypted.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use ec_daemon::backup::{About, Encryption};
use ec_wire::error::Chain;
use ec_wire::{BackupRequest, X_BACKUP};
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{AuditEvent, DiagnosisChange};
use ecconfigd_replica::error::Error;
use http::{HeaderName, HeaderValue, StatusCode, header};
use serde::Deserialize;
use tokio::sync::oneshot;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::backup::write::{self, WriteError};
use crate::extract::{Json, Payload, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;
use crate::transport::bridge::{BodyWriter, TransferLimits};

impl Payload for BackupRequest {}

/// The way out for a server that is left alone.
const WITHOUT_QUORUM: &str = "`eccfg backup --without-quorum` saves what one server has";

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(backup)).routes(routes!(receipt))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct BackupQuery {
    /// The backup counts for the diagnosis only when the client posts its receipt. Default: when it is sent.
    #[serde(default)]
    receipt: bool,
}

/// Takes a backup of the whole cluster at one log index, while it works.
///
/// The response is a file for `ecconfigd restore`, encrypted with age. A response that is cut off is no backup.
#[utoipa::path(post, path = "/api/v1/backup", tag = "operations", operation_id = "backup",
    params(BackupQuery), request_body = BackupRequest, responses(
    (status = 200, description = "The backup", body = String, content_type = "application/octet-stream",
        headers(("X-Backup" = String, description = "JSON: its server, its log index, and what it lacks"))),
))]
async fn backup(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(query): Query<BackupQuery>,
    Json(request): Json<BackupRequest>,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::Backup)?;
    let encryption = Encryption::new(&request.recipients, request.passphrase.as_deref());
    let encryption = encryption.map_err(|error| ApiError::new(Code::Invalid, error.to_string()))?;
    let permit = app.permits.fetches.acquire().await?;
    // What was committed before the request is in the backup.
    let received = match app.core.catch_up().await {
        Ok(()) => None,
        Err(Error::NotDone(why)) if request.without_quorum => {
            tracing::warn!(by = caller.name(), why, "a backup is taken without a quorum");
            Some(app.core.backups().received_entries().await?)
        }
        Err(error) => return Err(ApiError::from(error).hint(WITHOUT_QUORUM)),
    };
    // It has the CA's key, which is not for an account that was removed meanwhile.
    if !app.accounts.revalidate(&caller) {
        return Err(ApiError::new(Code::Unauthorized, "the account has changed; log in again"));
    }
    if received.is_some() {
        let detail = "without a majority of the servers".to_owned();
        // Written once there is one.
        app.events.done(AuditEvent { detail, ..caller.actor().event("backup", "") });
    } else {
        app.core.audit().record(vec![caller.actor().event("backup", "")]).await?;
    }
    app.core.audit().complete().await;
    let settings = app.core.backups().settings().await;
    let limits = app.limits.current();
    let transfer =
        TransferLimits { stall_timeout: limits.stall_timeout, deadline: Instant::now() + limits.transfer_timeout };
    let (mut out, body) = BodyWriter::new(transfer);
    let (core, by, span) = (app.core.clone(), caller.name().to_owned(), tracing::Span::current());
    let draining = app.draining.clone();
    let (begun, about) = oneshot::channel();
    let begin = |about: &About| drop(begun.send(about.info()));
    // Runs beyond this handler: the response starts with the first data, and the rest is streamed.
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let _span = span.enter();
        match write::write(&core, &mut out, &encryption, &settings, received, begin) {
            Ok(about) => match out.finish() {
                Ok(()) => {
                    tracing::info!(by, index = about.index, "a backup was taken");
                    if !query.receipt {
                        tokio::spawn(draining.run_until_cancelled_owned(record(core)));
                    }
                }
                Err(error) => tracing::warn!(by, %error, "a backup was not received"),
            },
            Err(error) => {
                tracing::warn!(by, error = %Chain(&error), "a backup failed");
                out.fail(io::Error::other(error));
            }
        }
    });
    let body = body.await.map_err(failure)?;
    let info = about.await.map_err(|error| ApiError::internal(&error))?;
    let info = serde_json::to_string(&info).ok().and_then(|info| HeaderValue::from_str(&info).ok());
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.extend(info.map(|info| (HeaderName::from_static(X_BACKUP), info)));
    Ok(response)
}

/// Says that the client has stored a backup.
#[utoipa::path(post, path = "/api/v1/backup/receipt", tag = "operations", operation_id = "acknowledgeBackup", responses(
    (status = 204, description = "Noted"),
))]
async fn receipt(State(app): State<Arc<App>>, caller: Caller) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::Backup)?;
    record(app.core.clone()).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Lets the diagnosis know of a backup. That needs a majority, which the backup does not.
async fn record(core: Core) {
    if let Err(error) = core.diagnosis().change(&Actor::Server, DiagnosisChange::BackupTaken).await {
        tracing::debug!(%error, "the backup is not on record");
    }
}

/// The response when a backup failed before its first byte.
fn failure(error: io::Error) -> ApiError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<WriteError>()) {
        Some(
            error @ (WriteError::NoCaKey | WriteError::Ca(_) | WriteError::CaChanged | WriteError::MissingObjects(_)),
        ) => ApiError::new(Code::Unavailable, error.to_string()).hint("send the request to a voting server").not_done(),
        Some(error) => ApiError::internal(error),
        None => ApiError::internal(&error),
    }
}
