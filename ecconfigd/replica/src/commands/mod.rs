//! What the servers ask agents to do beside their targets: delegated commands, the commands of services, and trial runs.

pub(crate) mod delegation;
mod runs;
pub(crate) mod trials;

pub use self::delegation::{Commands, CoreUplink, Order};
pub use self::runs::{Declared, Offer, Runs};
pub use self::trials::Trials;
