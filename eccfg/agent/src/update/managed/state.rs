//! `managed.json` in the agent's data directory. It is a file beside the agent's record, because released agents refuse
//! a record with unknown fields.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use cluster_api::error::Chain;
use cluster_api::sync::locked;
use eccfg_agent_core::Heads;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    /// The accepted revisions were accepted with their `services.toml`.
    pub(super) is_active: bool,
    /// The revisions that the servers have cleared last.
    pub(super) cleared: Heads,
    /// The servers judge all later commits with this node's services.
    pub(super) is_final: bool,
    /// The services of `agent.toml`.
    local: BTreeSet<String>,
    /// The last update that has begun reverts the declarations of these services.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) withdrawn: Vec<String>,
    /// A released agent has begun it, and it reverts any declaration.
    pub(super) withdraws: bool,
    pub(super) has_sent_facts: bool,
    pub(super) units: BTreeMap<String, Unit>,
    /// The daemons that were enabled once.
    pub(super) daemons: BTreeSet<String>,
    /// Why addresses were last held back.
    pub(super) hold: Hold,
    /// The services whose first installation was accepted, and not taken back since. Also those that were only forgotten.
    pub(super) settled: BTreeSet<String>,
    /// By path.
    pub(super) sources: BTreeMap<String, Source>,
    /// The services that have a file in `/etc/tmpfiles.d`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) tmpfiles: BTreeSet<String>,
    /// An installation of packages that has begun.
    pub(super) installation: Option<Installation>,
    /// By package: the units that its installation has enabled. They start with a service that names the package.
    pub(super) brought: BTreeMap<String, BTreeSet<String>>,
    /// The services whose units may still run a former version of their packages.
    pub(super) upgraded: BTreeSet<String>,
    /// The packages that the last installation has left unfinished.
    pub(super) broken: BTreeSet<String>,
    /// By service.
    pub(super) replacements: BTreeMap<String, Replacement>,
    /// By unit.
    pub(super) displaced: BTreeMap<String, Displaced>,
    /// By service: those that the agent has added.
    pub(super) memberships: BTreeMap<String, BTreeSet<Membership>>,
    /// The units of forgotten services that had files with secrets.
    pub(super) abandoned: BTreeMap<String, Vec<String>>,
}

/// A file of `sources` as the agent has written it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) service: String,
    pub(super) sha256: String,
}

/// The machine before an installation of packages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Installation {
    pub(super) service: String,
    pub(super) enabled: BTreeSet<String>,
    pub(super) versions: BTreeMap<String, String>,
}

/// The packages that have given way to a service, and those that have come instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replacement {
    pub(super) removed: BTreeSet<String>,
    pub(super) added: BTreeSet<String>,
}

/// A unit of the machine that a service replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Displaced {
    pub(super) service: String,
    pub(super) was_running: bool,
    pub(super) was_enabled: bool,
    /// From then on the unit is the operator's.
    pub(super) is_stopped: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Membership {
    pub(super) user: String,
    pub(super) group: String,
}

/// What the agent has done to a unit, from its service's first installation on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unit {
    pub(super) service: String,
    pub(super) was_running: bool,
    /// The agent enables it, or has done so.
    pub(super) enables: bool,
    /// The first installation was accepted. From then on the unit is the operator's.
    pub(super) is_settled: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Hold {
    #[default]
    New,
    /// The machine before it had these services.
    Replaced(Vec<String>),
    /// A revert has stopped this service.
    Withdrawn(String),
}

pub(super) struct StateFile {
    path: PathBuf,
    state: Mutex<State>,
}

impl StateFile {
    /// Without the file, the services are installed as if for the first time.
    pub(super) fn open(data: &Path) -> StateFile {
        let path = data.join("managed.json");
        let stored = std::fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        StateFile { path, state: Mutex::new(stored.unwrap_or_default()) }
    }

    pub(super) fn get(&self) -> State {
        locked(&self.state).clone()
    }

    pub(super) fn brought_by(&self, package: &str) -> BTreeSet<String> {
        locked(&self.state).brought.get(package).cloned().unwrap_or_default()
    }

    /// Changes the state at once, and on disk if that is possible.
    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = locked(&self.state);
        let old = state.clone();
        change(&mut state);
        if *state == old {
            return;
        }
        let text = serde_json::to_vec_pretty(&*state).expect("its maps have strings as keys");
        if let Err(error) = cluster_daemon::os::files::write_atomic(&self.path, &text, 0o600) {
            tracing::warn!(error = %Chain(&error), "after a restart, units may be enabled again");
        }
    }

    /// No commit was judged for a service while the machine was not managed, or had its own of that name.
    pub(super) fn configure(&self, is_managed: bool, local: BTreeSet<String>) {
        self.change(|state| {
            if !is_managed || !state.local.is_subset(&local) {
                (state.cleared, state.is_final) = (Heads::new(), false);
            }
            state.is_active &= is_managed;
            state.local = if is_managed { local } else { BTreeSet::new() };
        });
    }

    pub(super) fn accept(&self, applied: &Heads) {
        self.change(|state| state.is_active |= !applied.is_empty() && state.cleared == *applied);
    }
}
