//! The web console in Debian's Chromium, on a cluster of `eccluster up`: by keyboard alone, on a phone and on
//! a screen, light and dark, and while a server ends.
//!
//! Cluster and browser are in a network namespace without a way out, so that the browser reaches no other
//! host.

pub mod browser;
mod editing;
mod grid;
mod operations;
mod runs;
mod screenshots;
mod timeline;
pub mod tour;
mod trouble;
mod unused;
