//! The JSON of ecconfigd's HTTP API, shared by the server and its clients so that the two cannot drift apart.
//! With it come the address of a server and the error of a request.
//!
//! Invariants: field names are the public contract (`docs/openapi.json` is generated from these types).
//! Requests refuse unknown fields, because a misspelt `delete` must not become a commit; responses may get
//! new fields, so clients ignore unknown ones. Lists are plain JSON arrays; the header `X-Revision` has the
//! revision that a response was read at. Times are RFC 3339 in UTC.
//!
//! Non-goals: behaviour. This module does no I/O and does not know how values are stored.

mod accounts;
mod audit_entries;
mod backup;
mod client_error;
mod commands;
mod commits;
pub mod continuity;
pub mod daemons;
pub mod diagnosis;
mod doctor;
mod documents;
mod effect;
pub mod epoch;
mod join_tokens;
pub mod logins;
pub mod managed;
pub mod moves;
mod node_state;
mod nodes;
mod old_form;
mod problem;
pub mod released_texts;
pub mod remedies;
mod repos;
mod revision;
mod rollouts;
mod secrets;
mod server_url;
pub mod symptoms;
mod trials;
mod trust;
mod undo;
pub(crate) mod verdicts;
mod watch;

pub use accounts::*;
pub use audit_entries::*;
pub use backup::*;
pub use client_error::{ApiError, Attempt, ClientError};
pub use commands::*;
pub use commits::*;
pub use doctor::*;
pub use documents::*;
pub use effect::*;
pub use join_tokens::*;
pub use node_state::*;
pub use nodes::*;
pub use old_form::*;
pub use problem::*;
pub use repos::*;
pub use revision::*;
pub use rollouts::*;
pub use secrets::*;
pub use server_url::ServerUrl;
pub use trials::*;
pub use trust::*;
pub use undo::*;
pub use watch::*;

/// The header with the revision (or the target's serial) that a response was read at.
pub const X_REVISION: &str = "x-revision";
/// In an authenticated request it asks for the cluster's servers, which the response then lists with commas.
pub const X_SERVERS: &str = "x-servers";
/// The length of that list. Voters come first.
pub const MAX_LISTED_SERVERS: usize = 12;
/// The header with a request's id, which is taken from the request or generated; every response and log line
/// has it.
pub const X_REQUEST_ID: &str = "x-request-id";
/// The header that makes a write idempotent, so that a client may repeat it.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The media type of a [`Problem`].
pub const PROBLEM_JSON: &str = "application/problem+json";
