//! What the core knows of hooks: their configuration, and what it exchanges with the daemon that runs them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::FencingNumber;
use crate::time::Time;

/// The commands of one table of hooks. The core never reads their words.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct HookSpec {
    /// The key of its table: `hook`, or `hooks.NAME`.
    pub name: Arc<str>,
    pub acquired: Option<Vec<String>>,
    pub before_release: Option<Vec<String>>,
    pub released: Option<Vec<String>>,
    pub batch: bool,
    pub required: bool,
    pub timeout: Duration,
    pub attempts: u32,
    pub backoff: Duration,
}

impl HookSpec {
    pub fn command(&self, event: HookEvent) -> Option<&[String]> {
        match event {
            HookEvent::Acquired => self.acquired.as_deref(),
            HookEvent::BeforeRelease => self.before_release.as_deref(),
            HookEvent::Released => self.released.as_deref(),
        }
    }
}

/// What a hook runs for: one address, or a group of addresses that follow each other.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Subject {
    /// In a group, the address that the others follow. The next three fields describe it.
    pub address: IpAddr,
    pub name: Option<String>,
    pub interface: String,
    pub prefix_length: u8,
    pub addresses: Vec<IpAddr>,
}

/// A table of hooks with one of its subjects.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Binding {
    pub hook: Arc<HookSpec>,
    pub subject: Arc<Subject>,
}

/// Identifies a binding across configurations and restarts.
pub type BindingKey = (Arc<str>, IpAddr);

impl Binding {
    pub fn key(&self) -> BindingKey {
        (self.hook.name.clone(), self.subject.address)
    }
}

/// The hooks of one member. They are not replicated.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct HookConfig {
    pub bindings: Vec<Binding>,
    /// The longest timeout of a required hook on any member.
    pub longest_timeout: Duration,
    /// How long a member is avoided after it has given an address up.
    pub retry_after: Duration,
}

impl HookConfig {
    /// `retry_after`, doubled for each earlier time in a row: every attempt interrupts the service.
    pub fn avoidance(retry_after: Duration, earlier: u32) -> Duration {
        retry_after.saturating_mul(1 << earlier.min(6))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, derive_more::Display)]
#[display(rename_all = "snake_case")]
pub enum HookEvent {
    Acquired,
    BeforeRelease,
    Released,
}

/// One period in which this member owns a subject, until its `released` has run. It survives restarts, and has
/// everything that the hook needs: the configuration may no longer have the address.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Tenure {
    pub binding: Binding,
    pub addresses: BTreeSet<IpAddr>,
    pub number: FencingNumber,
    /// The last tenure in which a required `acquired` has succeeded.
    pub succeeded: FencingNumber,
}

/// How a required `acquired` has last ended on this member. It outlasts tenures and restarts: while a provider's API is
/// down, it is all that tells where the provider points.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The last tenure in which it has succeeded.
    pub succeeded: FencingNumber,
    /// A `released` has succeeded since, so the provider may point nowhere.
    pub is_released: bool,
    /// The last tenure in which all attempts have failed, unless it has succeeded since.
    pub failed: Option<FencingNumber>,
}

/// One execution of a command.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct HookRun {
    pub id: u64,
    pub event: HookEvent,
    /// In a batch, the first one.
    pub binding: Binding,
    pub addresses: Vec<IpAddr>,
    pub number: FencingNumber,
    /// A required hook must not run beyond this time: the next owner relies on that.
    pub deadline: Time,
}

/// What the daemon has to execute for hooks, in order.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum HookAction {
    /// Store the tenure before the next `acquired` starts, and pass it to the next incarnation.
    Record(Tenure),
    /// Delete a stored tenure.
    Forget(BindingKey),
    /// Store the outcome, and pass it to the next incarnation. Nothing waits for that.
    Remember(BindingKey, Outcome),
    /// Run the command, then report `HookEnded`.
    Run(HookRun),
    /// Kill a run, then report `HookEnded`.
    Stop(u64),
}
