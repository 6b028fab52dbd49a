//! The time limit of a request. It does not count what a thin line needs for the body, nor transfers between servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use http_body_util::BodyExt as _;

use crate::app::App;

/// The limit begins again if so much of the body has arrived within it. A client that drips bytes gains no time.
const PROGRESS_BYTES: usize = 64 << 10;

/// `None` if the request has timed out.
pub(super) async fn run(app: &App, request: Request, next: Next) -> Option<Response> {
    let arrived = Arc::new(AtomicUsize::new(0));
    let request = request.map(|body| counted(body, arrived.clone()));
    let mut work = std::pin::pin!(next.run(request));
    loop {
        match app.core.timing().within(app.limits.current().request_timeout, &mut work).await {
            Err(_) if arrived.swap(0, Ordering::Relaxed) >= PROGRESS_BYTES => {}
            done => return done.ok(),
        }
    }
}

fn counted(body: Body, arrived: Arc<AtomicUsize>) -> Body {
    Body::new(body.map_frame(move |frame| {
        arrived.fetch_add(frame.data_ref().map_or(0, |data| data.len()), Ordering::Relaxed);
        frame
    }))
}
