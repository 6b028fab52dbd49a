//! What users of the released states rely on.
#![allow(clippy::unwrap_used)]

mod follow_example;
mod programs;
mod public_items;
mod released_data;
