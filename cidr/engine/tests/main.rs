//! The public interface of `cidr-engine`.
#![allow(clippy::unwrap_used)]

mod common;
mod crash;
mod formats;
mod language;
mod model;
mod reference;
