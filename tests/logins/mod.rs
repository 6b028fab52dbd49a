//! Logins through an OpenID provider, with real servers on the loopback address.
//!
//! The quick tier uses a scripted provider, because a real one sends no wrong token. `real.rs` has two real ones, with
//! Chromium.

mod checks;
mod codes;
mod findings;
mod hosted;
mod permissions;
mod real;
mod records;
mod scripted;
mod site;
