//! What the servers ask agents to do beside their targets: delegated commands and trial runs.

pub(crate) mod delegation;
pub(crate) mod trials;

pub use self::delegation::{Commands, CoreUplink, Order};
pub use self::trials::Trials;
