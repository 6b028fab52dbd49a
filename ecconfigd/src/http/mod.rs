//! The HTTP API: one file per group of endpoints, and what they share.
//!
//! A request passes these layers, from the outside in: its connection ([`connection`]), the request's id, log
//! and metrics ([`web`]), the permits that bound concurrent requests ([`crate::limits`]), authentication
//! ([`crate::accounts`]), and its handler. Handlers translate between HTTP and [`crate::core::Core`] and
//! decide nothing else; every failure becomes a problem document in [`crate::problem`].

mod account;
mod accounts;
pub mod activity;
pub mod alpn;
mod arrivals;
mod audit;
mod backup;
mod body_drain;
pub mod bridge;
mod certify;
mod commands;
mod commits;
pub mod connection;
mod doctor;
mod dry_run;
mod effective;
pub mod extract;
mod files;
mod git;
mod history;
mod http1;
mod json_error;
mod last_answer;
pub mod metrics;
mod needs;
mod nodes;
mod openapi;
mod operations;
mod read;
mod rendered;
mod repositories;
mod rollouts;
mod self_wake;
mod sessions;
mod stream;
mod subclusters;
mod trials;
mod trust;
mod visible;
mod watch;
pub mod web;
mod wire;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use cluster::documents::schema::outbound::Webhook;
use cluster::identity::ReloadingIdentity;
use http::{Extensions, HeaderMap, header};
use tokio_util::sync::CancellationToken;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Accounts, Caller, Principal, claimed_login};
use crate::audit::Events;
use crate::backup::schedule::Schedule;
use crate::console::{self, Console};
use crate::core::Core;
use crate::entry::Origin;
use crate::limits::{ConnectionLimiter, LiveLimits, Permits};
use crate::node_entries::NodeEntries;
use crate::origin;
use crate::outbound::Outbound;
use crate::problem::{ApiError, Code};
use metrics::Metrics;

pub(crate) use certify::{CertificateRequest, Issued, certificate_record};
pub(crate) use doctor::UNKNOWN_SPACE;
pub(crate) use needs::KnownNeeds;
pub use openapi::openapi_json;
pub(crate) use watch::event_stream;

/// The state that all handlers share.
pub struct App {
    pub core: Core,
    pub accounts: Accounts,
    pub limits: LiveLimits,
    pub permits: Permits,
    pub connections: Arc<ConnectionLimiter>,
    /// This node's certificate and key, and the CA's certificate.
    pub identity: Arc<ReloadingIdentity>,
    pub metrics: Metrics,
    /// Cancelled when shutdown begins: no new requests from then on.
    pub draining: CancellationToken,
    pub cluster: String,
    /// The scheduled backups.
    pub(crate) backups: Arc<Schedule>,
    /// Where browsers reach the servers, as `ecconfigd.toml` says; empty: at the members' addresses.
    pub(crate) console_addresses: Vec<String>,
    /// The entries of nodes in `global/cluster.toml`.
    pub(crate) entries: NodeEntries,
    /// For requests to the outside.
    pub outbound: Outbound,
    /// Where alerts are sent.
    pub webhook: ArcSwapOption<Webhook>,
    /// Logins and denials on their way into the audit log.
    pub(crate) events: Arc<Events>,
    pub(crate) needs: KnownNeeds,
}

impl App {
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Identifies the sender of a request; `None` without credentials.
    async fn authenticate(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Option<Caller>, ApiError> {
        let info = extract::connection(extensions)?;
        let caller = self.accounts.authenticate(headers, info.peer.as_ref(), info.remote.ip()).await;
        // A certificate that is no longer valid will not become valid again: the client has to reconnect with
        // another one.
        if caller.is_err() && info.peer.is_some() && !headers.contains_key(header::AUTHORIZATION) {
            info.close();
        }
        let address = info.remote.ip();
        match &caller {
            Ok(Some(caller)) => {
                let origin = caller.origin(address);
                if matches!(caller.principal, Principal::User { .. }) {
                    self.events.login(&origin);
                }
                origin::set(origin);
            }
            Err(error) if matches!(error.code(), Code::Unauthorized | Code::TooMany) => {
                let client = Origin { address: address.to_canonical().to_string(), ..Origin::default() };
                self.events.denied(&client, "login", claimed_login(headers), error.problem().detail.clone());
            }
            _ => {}
        }
        caller
    }
}

/// The matched route of a request, passed to metrics and log in the response's extensions.
#[derive(Clone)]
struct Route(MatchedPath);

/// Routes of all endpoints.
pub fn router(app: &Arc<App>) -> Router {
    let (bounded, _) = requests().split_for_parts();
    let (watches, _) = watch::routes().merge(rollouts::routes()).merge(commands::waiting_routes()).split_for_parts();
    let (operations, _) = operations::routes().split_for_parts();
    let (doctor, _) = doctor::routes().merge(backup::routes()).split_for_parts();
    let bounded = bounded.layer(from_fn_with_state(app.clone(), limit_requests));
    let all = bounded.merge(watches).merge(doctor).merge(git::routes());
    let all = all.layer(from_fn_with_state(app.clone(), refuse_out_of_service));
    let console = Console::new(app, all.clone().with_state(app.clone()));
    all.merge(operations)
        .merge(console::routes(&console))
        .layer(from_fn_with_state((app.clone(), console), surround))
        .fallback(extract::not_found)
        .method_not_allowed_fallback(extract::method_not_allowed)
        .with_state(app.clone())
}

/// The endpoints that finish by themselves: each request holds a permit and has a time limit.
fn requests() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .merge(repositories::routes())
        .merge(subclusters::routes())
        .merge(files::routes())
        .merge(history::routes())
        .merge(commits::routes())
        .merge(trials::routes())
        .merge(dry_run::routes())
        .merge(effective::routes())
        .merge(rendered::routes())
        .merge(nodes::routes())
        .merge(trust::routes())
        .merge(account::routes())
        .merge(commands::routes())
        .merge(rollouts::commands())
        .merge(sessions::routes())
        .merge(accounts::routes())
        .merge(audit::routes())
}

async fn limit_requests(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let _permit = match app.permits.requests.acquire().await {
        Ok(permit) => permit,
        Err(error) => return error.into_response(),
    };
    match tokio::time::timeout(app.limits.current().request_timeout, next.run(request)).await {
        Ok(response) => response,
        Err(_) => ApiError::new(Code::TimedOut, "the request exceeded its time limit")
            .hint("a write may have been committed; repeat it with the same Idempotency-Key")
            .into_response(),
    }
}

/// Endpoints that report the state of this node and of the cluster: they also work while the node is out of
/// service.
const AVAILABLE_OUT_OF_SERVICE: [&str; 4] =
    ["/api/v1/cluster", "/api/v1/cluster/members", "/api/v1/nodes", "/api/v1/doctor"];

/// A node that has taken itself out of service returns none of its replicated data, which may be wrong.
async fn refuse_out_of_service(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    match app.core.out_of_service() {
        Some(why) if !AVAILABLE_OUT_OF_SERVICE.contains(&request.uri().path()) => {
            ApiError::new(Code::Unavailable, why).hint("ask another server").not_done().into_response()
        }
        _ => next.run(request).await,
    }
}

/// What all routes have in common. One layer, because four of them cost more than a small answer itself.
async fn surround(State((app, console)): State<(Arc<App>, Arc<Console>)>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let is_git = git::is_client(request.headers());
    let (browser, request) = console::browser_request(request);
    let mut response = audit::on_behalf(&app, request, next).await;
    if let Some(browser) = browser {
        response = console::problem_as_page(&console, browser, response).await;
    }
    if is_git {
        git::plain_error(&mut response);
    }
    if let Some(route) = route {
        response.extensions_mut().insert(Route(route));
    }
    response
}
