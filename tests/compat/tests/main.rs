//! The data of each release, and programs that use the libraries.
#![allow(clippy::unwrap_used)]

mod follow_example;
mod released_data;
mod sender;
