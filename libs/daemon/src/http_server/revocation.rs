//! Ends a request when its login ends: a response may be a stream that stays open for days.
//!
//! Invariant: no request outlives its login by a minute. A daemon that reaches no server cannot know about a
//! revocation, so it ends the request, too.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures::StreamExt as _;
use http::StatusCode;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{HttpError, authenticate};
use crate::client::accounts::{Accounts, CACHE_TTL};

/// Most checks are answered by the cache of logins.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a request goes on without a confirmation. The last one may have come from the cache.
const UNCONFIRMED_LIMIT: Duration = Duration::from_secs(55 - CACHE_TTL.as_secs());
const ENDED: &str = "the login has ended, or no server confirms it any more";

/// Serves a request that [`authenticate`] has accepted, for as long as it would be accepted again.
pub async fn serve_while_logged_in(
    accounts: Option<Arc<Accounts>>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let headers = request.headers().clone();
    let check = move || {
        let (accounts, headers) = (accounts.clone(), headers.clone());
        async move { authenticate(accounts.as_deref(), &headers).await.map(drop).map_err(|error| error.status) }
    };
    // A task of its own, because the body of a client that pauses is not polled.
    let ended = CancellationToken::new();
    let watching = ended.clone();
    tokio::spawn(async move {
        watching.run_until_cancelled(end_of_login(check)).await;
        watching.cancel();
    });
    let guard = ended.clone().drop_guard();
    let response = ended.run_until_cancelled(next.run(request)).await.ok_or_else(|| HttpError::unauthorized(ENDED))?;
    let is_complete = response.body().size_hint().exact().is_some();
    Ok(if is_complete { response } else { response.map(|body| cut_off(body, ended, guard)) })
}

/// Returns when `check` refuses the login, or has not confirmed it for too long.
async fn end_of_login<F: Future<Output = Result<(), StatusCode>>>(check: impl Fn() -> F) {
    loop {
        let is_valid = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                match check().await {
                    Err(StatusCode::SERVICE_UNAVAILABLE) => {}
                    answer => return answer.is_ok(),
                }
            }
        };
        if tokio::time::timeout(UNCONFIRMED_LIMIT, is_valid).await != Ok(true) {
            return;
        }
    }
}

/// The body up to the end of the login. It then fails, so that the client does not take a part for the whole.
fn cut_off(body: Body, ended: CancellationToken, guard: DropGuard) -> Body {
    let state = (body.into_data_stream(), ended, guard);
    Body::from_stream(futures::stream::try_unfold(state, |(mut chunks, ended, guard)| async move {
        let next = ended.run_until_cancelled(chunks.next()).await.filter(|_| !ended.is_cancelled());
        let chunk = next.ok_or_else(|| io::Error::other(ENDED))?.transpose().map_err(io::Error::other)?;
        io::Result::Ok(chunk.map(|chunk| (chunk, (chunks, ended, guard))))
    }))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn login_survives_only_a_short_outage() {
        let begun = Instant::now();
        let check = || async move {
            match begun.elapsed().as_secs() {
                100..130 | 1000.. => Err(StatusCode::SERVICE_UNAVAILABLE),
                _ => Ok(()),
            }
        };
        end_of_login(check).await;
        assert!((1030..1060 - CACHE_TTL.as_secs()).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
    }
}
