//! Why work or a list ends early. Each of the three types says who has to deal with it.

use std::time::Duration;

use crate::work::prerequisites::Obstacle;
use crate::{Failure, Refusal};

/// An error of the agent itself, such as a full disk. Only the driver knows its type.
pub type MachineError = Box<dyn std::error::Error + Send + Sync>;

/// Ends the attempt. The next one goes on from the ledger.
#[derive(Debug)]
pub enum Halt {
    /// The update goes on after this time.
    Postponed(Duration),
    /// The agent stops, or has to go back.
    Interrupted,
    Error(MachineError),
}

/// Ends a list.
#[derive(Debug)]
pub enum Setback {
    /// No file has changed.
    Refused(Box<Refusal>),
    /// Files have changed, and have to be rolled back.
    Failed(Box<Failure>),
    Halt(Halt),
}

/// Ends the work on one service's prerequisites.
#[derive(Debug)]
pub enum Unmet {
    Obstacle(Obstacle),
    Halt(Halt),
}

/// For a list that counts as ended whatever was refused or has failed in it, because nothing else would follow.
pub(crate) fn unless_halted<T: Default>(result: Result<T, Setback>) -> Result<T, Halt> {
    match result {
        Ok(found) => Ok(found),
        Err(Setback::Refused(_) | Setback::Failed(_)) => Ok(T::default()),
        Err(Setback::Halt(halt)) => Err(halt),
    }
}

/// For work that must not keep its list from going on. The log gets the obstacle and this consequence.
pub(crate) fn despite_obstacle(result: Result<(), Unmet>, consequence: &str) -> Result<(), Halt> {
    match result {
        Ok(()) => {}
        Err(Unmet::Obstacle(error)) => tracing::warn!(%error, "{consequence}"),
        Err(Unmet::Halt(halt)) => return Err(halt),
    }
    Ok(())
}

impl From<Halt> for Setback {
    fn from(halt: Halt) -> Self {
        Self::Halt(halt)
    }
}

impl From<Refusal> for Setback {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(Box::new(refusal))
    }
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self::Failed(Box::new(failure))
    }
}

impl From<Halt> for Unmet {
    fn from(halt: Halt) -> Self {
        Self::Halt(halt)
    }
}

impl From<Obstacle> for Unmet {
    fn from(obstacle: Obstacle) -> Self {
        Self::Obstacle(obstacle)
    }
}
