//! The endpoints, and the layers that they share.
//!
//! Handlers translate between HTTP and the replica, and decide nothing else.

mod accounts;
mod alerts;
mod backup;
mod continuity;
mod doctor;
mod erased;
mod findings;
mod nodes;
mod openapi;
mod operations;
mod repos;
mod secrets;
mod time_limit;
mod timeline;

use std::sync::Arc;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
pub use ec_wire::{ChangeEffect, EffectGroup};
use futures::future::BoxFuture;
use http::request::Parts;
use utoipa_axum::router::OpenApiRouter;

use self::accounts::{audit, login_links, own};
use self::nodes::{commands, effective, rendered, rollouts, trust, undo};
pub use self::openapi::openapi_json;
pub use self::repos::effect::groups::patch as patch_of;
pub use self::repos::last_commits::LastCommits;
pub use self::repos::search::{FoundFile, FoundLine, SearchResult};
pub use self::repos::watch::{changes, event_stream};
use self::repos::{commits, dry_run, files, git, history, subclusters, trials, watch};
use crate::app::App;
use crate::extract;
use crate::problem::{ApiError, Code};

/// Pages for browsers, which are served beside the endpoints.
pub trait Pages: Send + Sync + 'static {
    fn routes(self: Arc<Self>) -> Router<Arc<App>>;

    /// Whether a browser asks for a page.
    fn is_wanted(&self, request: &Request) -> bool;

    /// The response to such a request, with a page in place of a problem document.
    fn present(self: Arc<Self>, request: Parts, response: Response) -> BoxFuture<'static, Response>;
}

/// The matched route of a request, passed to metrics and log in the response's extensions.
#[derive(Clone)]
pub(crate) struct Route(pub(crate) MatchedPath);

/// All endpoints, and the pages. `pages` gets the endpoints, to call them inside the process.
pub fn router(app: &Arc<App>, pages: impl FnOnce(Router) -> Arc<dyn Pages>) -> Router {
    let (bounded, _) = requests().split_for_parts();
    let (watches, _) = watch::routes().merge(rollouts::routes()).merge(commands::waiting_routes()).split_for_parts();
    let (operations, _) = operations::routes().split_for_parts();
    let (doctor, _) = doctor::routes().merge(backup::routes()).split_for_parts();
    let bounded = bounded.layer(from_fn_with_state(app.clone(), limit_requests));
    let all = bounded.merge(watches).merge(doctor).merge(git::routes());
    let all = all.layer(from_fn_with_state(app.clone(), refuse_out_of_service));
    let pages = pages(all.clone().with_state(app.clone()));
    all.merge(operations)
        .merge(pages.clone().routes())
        .fallback(extract::not_found)
        .method_not_allowed_fallback(extract::method_not_allowed)
        .layer(from_fn_with_state((app.clone(), pages), surround))
        .with_state(app.clone())
}

/// The endpoints that finish by themselves: each request holds a permit and has a time limit.
fn requests() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .merge(repos::routes())
        .merge(subclusters::routes())
        .merge(files::routes())
        .merge(history::routes())
        .merge(repos::effect::routes())
        .merge(repos::last_commits::routes())
        .merge(repos::search::routes())
        .merge(commits::routes())
        .merge(repos::deployments::routes())
        .merge(repos::sources::routes())
        .merge(trials::routes())
        .merge(dry_run::routes())
        .merge(effective::routes())
        .merge(rendered::routes())
        .merge(nodes::managed::routes())
        .merge(nodes::maintenance::routes())
        .merge(nodes::routes())
        .merge(trust::routes())
        .merge(nodes::authority::routes())
        .merge(nodes::join_tokens::routes())
        .merge(nodes::pools::routes())
        .merge(secrets::routes())
        .merge(own::routes())
        .merge(commands::routes())
        .merge(rollouts::commands())
        .merge(nodes::rollout_history::routes())
        .merge(continuity::routes())
        .merge(undo::routes())
        .merge(findings::routes())
        .merge(timeline::routes())
        .merge(alerts::routes())
        .merge(login_links::routes())
        .merge(accounts::routes())
        .merge(audit::routes())
}

async fn limit_requests(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let _permit = match app.permits.requests.acquire().await {
        Ok(permit) => permit,
        Err(error) => return error.into_response(),
    };
    match time_limit::run(&app, request, next).await {
        Some(response) => response,
        None => ApiError::new(Code::TimedOut, "the request exceeded its time limit")
            .hint("a write may have been committed; repeat it with the same Idempotency-Key")
            .into_response(),
    }
}

/// Endpoints that report the state of this node and of the cluster: they also work while the node is out of
/// service.
const AVAILABLE_OUT_OF_SERVICE: [&str; 5] =
    ["/api/v1/cluster", "/api/v1/cluster/members", "/api/v1/nodes", "/api/v1/doctor", "/api/v1/findings"];

/// A node that has taken itself out of service returns none of its replicated data, which may be wrong. One that waits
/// for an upgrade returns only its CAs, because its endpoints know only the newest formats.
async fn refuse_out_of_service(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let why = match app.core.out_of_service() {
        Some(why) if !AVAILABLE_OUT_OF_SERVICE.contains(&request.uri().path()) => Some(why),
        // During a rotation of the CA, a voter may need them before it accepts a leader.
        _ if request.uri().path() == "/api/v1/ca" => None,
        _ => app.core.upgrade().refusal(),
    };
    match why {
        Some(why) => ApiError::new(Code::Unavailable, why).hint("ask another server").not_done().into_response(),
        None => next.run(request).await,
    }
}

/// What all routes have in common. One layer, because four of them cost more than a small answer itself.
async fn surround(State((app, pages)): State<(Arc<App>, Arc<dyn Pages>)>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let is_git = git::is_client(request.headers());
    let is_for_page = pages.is_wanted(&request);
    let (parts, body) = request.into_parts();
    let browser = is_for_page.then(|| parts.clone());
    let request = Request::from_parts(parts, body);
    let mut response = audit::record_denial(&app, request, next).await;
    if let Some(browser) = browser {
        response = pages.present(browser, response).await;
    }
    if is_git {
        git::plain_error(&mut response);
    }
    if let Some(route) = route {
        response.extensions_mut().insert(Route(route));
    }
    response
}
