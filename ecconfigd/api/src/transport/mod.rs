//! Connections: admission, TLS, the two versions of HTTP, and the bodies of requests. Knows no endpoint.

pub mod activity;
pub mod alpn;
pub(crate) mod body_drain;
pub mod bridge;
pub mod connection;
pub mod console_certificate;
mod http1;
pub(crate) mod liveness;
mod parse_errors;
