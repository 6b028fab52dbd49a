//! Renders templates in worker processes, so that no committed text can end a server or an agent.
//!
//! Counting inside the engine has holes: its parser recurses, and a filter may build any amount of data. So the
//! kernel sets the limits. A worker is this binary with a limit on its memory and its stack, and it is killed when a
//! template takes too long. It can open no file and no socket. It asks its parent for each file of the tree.
//!
//! [`pool`] is the parent's side, [`serve`] the worker's, and [`protocol`] what they say to each other.
//!
//! A program that has not called [`use_workers`] renders on the calling thread, with the engine's own limits only.

mod jobs;
mod pool;
mod protocol;
mod sandbox;
mod serve;

use std::sync::Mutex;
use std::time::Duration;

pub use self::jobs::{JobError, JobHandler, run_job};
pub(super) use self::pool::{Session, WorkerError};
pub use self::pool::{end_idle_workers, use_workers};
pub(super) use self::protocol::{Node, Task, Work};
pub use self::serve::main as worker_main;
use config_documents::schema::boot::{TEMPLATE_MEMORY, TEMPLATE_TIME};
use ec_wire::sync::locked;
use ec_wire::units::{HumanDuration, HumanSize};

/// The first argument of a worker. The program has to call `config_plan::worker_main` when it gets it.
pub const WORKER_ARGUMENT: &str = "render-templates";

static LIMITS: Mutex<Limits> = Mutex::new(Limits::DEFAULT);

/// What one template may cost for one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub time: HumanDuration,
    pub memory: HumanSize,
}

impl Limits {
    pub const DEFAULT: Self = Self { time: TEMPLATE_TIME, memory: TEMPLATE_MEMORY };

    /// Sets the limits of this process. They hold from the next template on.
    pub fn apply(self) {
        *locked(&LIMITS) = self;
    }

    pub(super) fn current() -> Self {
        *locked(&LIMITS)
    }

    fn timeout(self) -> Duration {
        self.time.get()
    }
}
