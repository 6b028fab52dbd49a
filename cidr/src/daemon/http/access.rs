//! Authorization: clients on this machine by plain loopback, nodes by their certificate, people and programs
//! by the cluster's accounts.
//!
//! Every account may read. Adding and removing counts requires a role that may change the configuration.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use ec_daemon::http_server::{HttpError, authenticate, serve_while_logged_in};
use ec_daemon::identity::Peer;
use ec_wire::{AccountRole, Whoami};
use http::header::ORIGIN;

use super::App;
use super::listen::Transport;

/// Lets a request pass if its client may read.
pub(super) async fn readers(State(app): State<App>, request: Request, next: Next) -> Result<Response, HttpError> {
    if needs_login(&request) {
        authenticate(app.accounts.as_deref(), request.headers()).await?;
        return serve_while_logged_in(app.accounts, request, next).await;
    }
    Ok(next.run(request).await)
}

/// Lets a request pass if its client may add and remove counts.
pub(super) async fn writers(State(app): State<App>, request: Request, next: Next) -> Result<Response, HttpError> {
    // Browsers send this header: a web page must not write through the browser of a user on this machine.
    let is_plain = matches!(request.extensions().get(), Some(Transport::Plain));
    if is_plain && request.headers().contains_key(ORIGIN) {
        return Err(HttpError::forbidden("this daemon does not accept requests from web pages"));
    }
    if !needs_login(&request) {
        return Ok(next.run(request).await);
    }
    if !may_write(&authenticate(app.accounts.as_deref(), request.headers()).await?) {
        return Err(HttpError::forbidden(
            "this account may only query; adding and removing need write access to all files",
        ));
    }
    serve_while_logged_in(app.accounts, request, next).await
}

/// Lets a request pass if its client is a node.
pub(super) async fn nodes(request: Request, next: Next) -> Result<Response, HttpError> {
    match peer_of(request.extensions()) {
        Some(_) => Ok(next.run(request).await),
        None => Err(HttpError::forbidden("only nodes of the cluster may ask this, with their certificate")),
    }
}

/// Refuses a pool's member that has no entry in `cluster.toml`. The servers do not list the certificates of departed
/// members as refused, because that list would grow without bound.
pub(super) async fn no_former_members(
    State(app): State<App>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    if let Some(Peer { node, .. }) = peer_of(request.extensions())
        && *node != app.service.node
        && app.service.settings().is_former_member(node)
    {
        return Err(HttpError::forbidden(format!("{node} has no entry in global/cluster.toml")));
    }
    Ok(next.run(request).await)
}

/// The node that sent a request.
pub(super) fn peer_of(extensions: &http::Extensions) -> Option<&Peer> {
    match extensions.get() {
        Some(Transport::Tls(Some(peer))) => Some(peer),
        _ => None,
    }
}

/// True except for clients on this machine and nodes.
fn needs_login(request: &Request) -> bool {
    !matches!(request.extensions().get(), Some(Transport::Plain | Transport::Tls(Some(_))))
}

/// A server that reports no role is older than roles; its accounts may read.
fn may_write(whoami: &Whoami) -> bool {
    matches!(whoami.account_role, Some(AccountRole::Admin | AccountRole::Committer))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_committers_and_admins_may_write() {
        let may_write = |json: &str| may_write(&serde_json::from_str(json).unwrap());
        let user =
            |role: &str| may_write(&format!(r#"{{"kind":"user","name":"a","by":"token","account_role":"{role}"}}"#));
        assert_eq!([user("admin"), user("committer"), user("reader")], [true, true, false]);
        assert!(!may_write(r#"{"kind":"user","name":"a","by":"password"}"#));
    }
}
