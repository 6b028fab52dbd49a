//! Authorization of readers: managers and voters by their certificate, people and programs by the cluster's
//! accounts.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use ec_daemon::http_server::{HttpError, authenticate, serve_while_logged_in};
use http::header::AUTHORIZATION;

use super::App;
use crate::wire::PeerIdentity;

/// The peer of the connection, if it has a certificate.
#[derive(Debug, Clone)]
pub(super) struct Peer(pub(super) Option<PeerIdentity>);

/// Lets a request pass if its sender may read logs.
pub(super) async fn readers(State(app): State<App>, request: Request, next: Next) -> Result<Response, HttpError> {
    let peer = request.extensions().get::<Peer>().and_then(|peer| peer.0.clone());
    // A valid login suffices, whatever the certificate permits.
    let has_login = request.headers().get(AUTHORIZATION).is_some_and(|header| header.to_str().is_ok());
    match peer.filter(|_| !has_login) {
        None => {
            authenticate(app.accounts.as_deref(), request.headers()).await?;
            return serve_while_logged_in(app.accounts, request, next).await;
        }
        Some(PeerIdentity::Member) => {}
        Some(PeerIdentity::Node { node, voter }) => {
            if !voter && !app.control.is_manager(&node) {
                return Err(HttpError::forbidden("only managers and voters read logs by their certificate"));
            }
        }
    }
    Ok(next.run(request).await)
}
