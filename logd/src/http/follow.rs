//! `tail -f` as server-sent events: one event per line.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse, Response};
use config_documents::schema::logd::PathPattern;
use ec_daemon::control::Failure;
use ec_daemon::http_server::HttpError;
use ec_wire::sync::blocking;
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use tokio::sync::OwnedSemaphorePermit;

use super::App;
use super::lines::{Query, aggregated, check_known};
use crate::read::page::Row;
use crate::read::{OwnedLine, TailPositions, files, newest};

/// The interval at which files are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of existing lines at the start.
const INITIAL_LINES: usize = 10;
/// After this many checks without a line a comment is sent, by which a closed connection is noticed.
const QUIET_CHECKS: u32 = 60;

struct Tail {
    query: Query,
    pattern: PathPattern,
    positions: Option<TailPositions>,
    quiet: u32,
    _permit: OwnedSemaphorePermit,
}

pub(super) async fn follow(
    State(app): State<App>,
    Path(log): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, HttpError> {
    let query = Query::of(log, query).await?;
    let (pattern, configured) = aggregated(&app)?;
    let permit = app.followers.clone().try_acquire_owned().map_err(|_| {
        HttpError::new(StatusCode::SERVICE_UNAVAILABLE, Failure::new("the limit of concurrent followers is reached"))
    })?;
    let tail = Tail { query, pattern, positions: None, quiet: 0, _permit: permit };
    let checked = blocking(move || {
        check_known(&tail.pattern, &tail.query, &configured)?;
        Ok(tail)
    });
    let internal_error = |_| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, Failure::new("an internal error of logd"));
    let tail: Tail = checked.await.map_err(internal_error)??;
    let events = futures::stream::unfold(tail, |mut tail| async move {
        loop {
            if tail.positions.is_some() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            // A file that cannot be read ends the stream; the client reconnects.
            let (next, text) = blocking(move || tail.check()).await.ok()?;
            tail = next;
            let text = text.ok()?;
            if !text.is_empty() {
                return Some((Ok::<_, std::convert::Infallible>(text), tail));
            }
        }
    });
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-cache")];
    Ok((headers, Body::from_stream(events)).into_response())
}

impl Tail {
    /// Checks the files and returns new lines as events.
    fn check(mut self) -> (Self, std::io::Result<String>) {
        let text = self.new_lines().map(|lines| {
            let selected = lines.iter().filter(|line| self.query.0.matches(&line.text));
            selected.map(event).collect::<String>()
        });
        self.quiet = if text.as_ref().is_ok_and(String::is_empty) { self.quiet + 1 } else { 0 };
        if self.quiet < QUIET_CHECKS {
            return (self, text);
        }
        self.quiet = 0;
        (self, Ok(":\n\n".into()))
    }

    fn new_lines(&mut self) -> std::io::Result<Vec<OwnedLine>> {
        let found = files(&self.pattern, &self.query.0.filter);
        match &mut self.positions {
            Some(positions) => positions.new_lines(&found),
            None => {
                let (lines, positions) = newest(found, INITIAL_LINES)?;
                self.positions = Some(positions);
                Ok(lines)
            }
        }
    }
}

fn event(line: &OwnedLine) -> String {
    let row = Row::of(line.time_us, &line.node, &line.text);
    let json = serde_json::to_string(&row).unwrap_or_default();
    format!("data: {json}\n\n")
}
