//! The HTTP API of the configuration server, and the tasks that face the outside: [alerts](app::diagnosis) and scheduled
//! backups.
//!
//! A request passes these layers, from the outside in: its connection ([`transport`]), its id, log line and metrics
//! ([`web`]), the permits that bound concurrent requests ([`limits`]), authentication ([`accounts`]), and its handler
//! ([`routes`]). Every failure becomes a problem document in [`problem`].
//!
//! Non-goals: HTML, which the console makes; Raft, which the replica hides.
#![recursion_limit = "256"]

pub mod accounts;
pub mod app;
pub mod audit;
pub mod backup;
pub mod extract;
pub mod limits;
pub mod outbound;
pub mod problem;
pub mod provider;
pub mod routes;
pub mod transport;
pub mod web;

/// Names and values of the replica that appear in requests and answers.
/// `text` compares and merges strings as commits do, and opens no repository.
pub mod terms {
    pub use config_plan::{adoption, rollback};
    pub use ecconfigd_replica::delegation::OF_PAGE;
    pub use ecconfigd_replica::entry::{NodeName, RepoName};
    pub use ecconfigd_replica::verdict::evidence::{AGENT, coarse};
    pub use repos::{RepoPath, text};
}
