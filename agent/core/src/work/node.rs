//! Work on what surrounds the services: their probes, our daemons, virtual addresses, and the way to the servers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::downloads::Download;
use config_documents::services::{MaintenanceCommand, Metrics};

use super::commands::Proof;
use crate::{Heads, MachinePath, Service, Services};

#[derive(Debug)]
pub enum NodeWork {
    /// Declares these services to the servers, and probes them.
    Watch(Arc<Services>),
    /// By service: the change that its `health` has to confirm. `None` ends a probation.
    Probations(BTreeMap<String, Option<NewProbation>>),
    /// Has the machine compared with this, for findings.
    Expect(Box<Expected>),
    ServeMetrics(Metrics),

    /// Finds the servers that the node reaches, unless that is known for this serial. Waits this long for one.
    NoteReach {
        serial: u64,
        patience: Duration,
    },
    ForgetReach,

    /// Says why the node must own no virtual address, or ends that.
    SetUnready(Option<String>),
    /// Moves the addresses that other nodes can take, because this service is about to stop.
    GiveWay(String),
    /// The same before a restart, if a check of an address depends on the service.
    GiveWayForRestart(Arc<Service>),
    /// Ends that, and waits until the node can serve its addresses again.
    TakeAddressesBack,
    EndGivingWay,
}

impl NodeWork {
    /// Why a new node is unready.
    pub const NOT_READY: &str = "its services have not been installed and checked yet";
}

#[derive(Clone, Debug)]
pub struct NewProbation {
    pub from: Heads,
    pub to: Heads,
    /// The service was healthy before the change.
    pub has_worked: bool,
}

/// What the accepted plan expects of the machine, beside its files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expected {
    pub is_managed: bool,
    pub maintenance: Option<MaintenanceCommand>,
    /// The entries of `packages` that name a version.
    pub versions: BTreeSet<String>,
    /// The entries of `removes`.
    pub unwanted: BTreeSet<String>,
    /// The replaced or removed packages that have to come back.
    pub owed: BTreeSet<String>,
    /// The packages that the last installation has left unfinished.
    pub broken: BTreeSet<String>,
    /// The services whose update waits for a source of packages, each with the package manager's message.
    pub failing_sources: BTreeMap<String, String>,
    /// The units of the removed services that have lost files with secrets.
    pub abandoned: BTreeMap<String, Vec<String>>,
    /// The retired services that may still run.
    pub unstopped: BTreeSet<String>,
    /// The units that ran before a first installation which was taken back.
    pub given_back: BTreeSet<String>,
    /// The paths that set-up commands have created, each with its service.
    pub created: BTreeMap<MachinePath, String>,
    /// The releases that run.
    pub releases: Vec<Download>,
    pub proofs: Vec<Proof>,
    /// The service whose spool must have space.
    pub spooling: Option<Arc<Service>>,
}
