//! Tells open pages when something has changed. They fetch themselves again and exchange what differs.
//!
//! An event has no content, so that each page needs one stream and no permissions of its own. A page in the
//! background closes its stream.

use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::routes::{changes, event_stream};

use super::visit::Visit;

/// Changes within this time are one event.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn events(visit: Visit) -> Result<Response, ApiError> {
    let app = visit.console.app.clone();
    let changes = changes(&app)?;
    let permit = app.permits.watchers.acquire().await?;
    let events = futures::stream::unfold(changes, |mut applied| async move {
        applied.changed().await.ok()?;
        tokio::time::sleep(PAUSE).await;
        applied.borrow_and_update();
        Some((Bytes::from_static(b"event: changed\ndata: {}\n\n"), applied))
    });
    Ok(event_stream(app, visit.caller, 0, events, permit))
}
