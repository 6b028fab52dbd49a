//! The web console: pages for people, on every server.
//!
//! The console has no powers of its own. It calls the HTTP API inside the process ([`api`]) on behalf of the
//! user who is logged in, and a page is a view of what the API answers: as HTML, or with
//! `Accept: application/json` as that data. So the API's permissions and limits hold, and a page shows nothing
//! that the API would not.
//!
//! Invariants:
//! * The server makes the pages. Scripts refresh them, check what is typed, and find another server when this
//!   one ends; without scripts everything can be read and done, except drafts and uploads.
//! * Text is escaped by `maud`, also that of administrators. The content policy allows the server's own files
//!   and nothing inline.
//! * A form that changes something is refused without the session's token ([`submission`]).
//! * An action that changes nodes first shows its effect and asks ([`question`]).
//!
//! docs/internals/decisions/http-api.md has the reasons.

// The futures of a page nest deeper than the default allows.
#![recursion_limit = "256"]

mod accounts;
mod addresses;
mod answers;
mod api;
mod ask;
mod assets;
mod audit;
mod blocks;
mod commands;
mod configuration;
mod counters;
mod edits;
mod examination;
mod failure;
mod findings;
mod frame;
mod latest;
mod live;
mod login;
mod logs;
mod node;
mod nodes;
mod overview;
mod paging;
mod parts;
mod question;
mod rollouts;
mod runs;
mod secrets;
mod services;
mod submission;
mod timeline;
mod unused;
mod visit;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::{get, post};
use ec_wire::MemberState;
use ec_wire::daemons::logd::PastLag;
use ecconfigd_api::app::App;
use ecconfigd_api::routes::Pages;
use futures::future::BoxFuture;
use http::request::Parts;

use latest::Latest;

/// What all pages share.
pub struct Console {
    app: Arc<App>,
    /// The HTTP API without its connections.
    api: Router,
    editors: configuration::Editors,
    runs: runs::RecentRuns,
    /// What open pages share.
    asked: ask::RecentAnswers,
    /// What pages show without waiting for it.
    servers: Arc<Latest<Vec<MemberState>>>,
    daemons: Arc<Latest<overview::DaemonSummary>>,
    past_lag: Arc<Latest<Vec<PastLag>>>,
    examined: Arc<Latest<Vec<examination::Finding>>>,
}

impl Console {
    /// `api` has the endpoints that the pages show.
    pub fn new(app: &Arc<App>, api: Router) -> Arc<Self> {
        Arc::new(Self {
            app: app.clone(),
            api,
            editors: configuration::Editors::default(),
            runs: runs::RecentRuns::default(),
            asked: ask::RecentAnswers::default(),
            servers: Arc::default(),
            daemons: Arc::default(),
            past_lag: Arc::default(),
            examined: Arc::default(),
        })
    }
}

impl Pages for Console {
    fn routes(self: Arc<Self>) -> Router<Arc<App>> {
        routes(&self)
    }

    fn is_wanted(&self, request: &Request) -> bool {
        failure::is_for_page(request)
    }

    fn present(self: Arc<Self>, request: Parts, response: Response) -> BoxFuture<'static, Response> {
        Box::pin(async move { failure::problem_as_page(&self, request, response).await })
    }
}

/// Routes of all pages.
fn routes(console: &Arc<Console>) -> Router<Arc<App>> {
    Router::new()
        .route("/", get(overview::page))
        .route("/login", get(login::page).post(login::log_in))
        .route("/login/link", post(login::follow_link))
        .route("/login/provider", get(login::provider::begin))
        .route("/login/back", get(login::provider::finish))
        .route("/login/code", get(login::provider::code_page).post(login::provider::check_code))
        .route("/logout", post(login::log_out))
        .route("/live", get(live::events))
        .route("/nodes", get(nodes::page))
        .route("/secrets", get(secrets::page))
        .route("/secrets/{repo}/{name}", get(secrets::one))
        .route("/services", get(services::page))
        .route("/timeline", get(timeline::page))
        .route("/examination", get(examination::page))
        .route("/nodes/{node}", get(node::page))
        .route("/nodes/{node}/retry", post(node::retry))
        .route("/nodes/{node}/edits", get(edits::page))
        .route("/nodes/{node}/edits/keep", post(edits::keep))
        .route("/nodes/{node}/edits/discard", post(edits::discard))
        .route("/nodes/{node}/documents/{*file}", get(node::document))
        .route("/nodes/{node}/files/{*file}", get(node::file))
        .merge(configuration::routes())
        .route("/rollouts", get(rollouts::page))
        .route("/rollouts/{repo}", get(rollouts::history).post(rollouts::change))
        .route("/rollouts/{repo}/{revision}", get(rollouts::one))
        .route("/addresses", get(addresses::page).post(addresses::order))
        .route("/addresses/{address}", get(addresses::one))
        .route("/addresses/without/{node}", get(addresses::without))
        .route("/logs", get(logs::page))
        .route("/logs/{log}", get(logs::lines))
        .route("/counters", get(counters::page))
        .route("/blocks", get(blocks::page).post(blocks::order))
        .route("/commands", get(commands::page).post(commands::send))
        .route("/commands/run", get(runs::form).post(runs::submit))
        .route("/commands/runs/{id}", get(runs::page))
        .route("/commands/runs/{id}/stop", post(runs::stop))
        .route("/commands/{id}", get(commands::one))
        .route("/commands/{id}/stop", post(commands::stop))
        .merge(accounts::routes())
        .route("/audit", get(audit::page))
        .route("/assets/{name}", get(assets::file))
        .with_state(console.clone())
}
