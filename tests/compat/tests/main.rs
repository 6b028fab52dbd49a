//! What users of the released states rely on.
#![allow(clippy::unwrap_used)]

mod programs;
mod public_items;
mod released_data;
