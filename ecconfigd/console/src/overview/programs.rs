//! The overview's lists of addresses and logs, which it shows without waiting for the daemons.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::AccountRole;
use ec_wire::daemons::logd::NodeLogs;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::terms::coarse;
use serde::Serialize;

use crate::addresses::Vip;
use crate::latest::{Age, Dated};
use crate::parts::Tone;
use crate::visit::Visit;
use crate::{addresses, logs};

const AGE: Age = Age { fresh: Duration::from_secs(4), outdated: Duration::from_secs(3600), wait: Duration::ZERO };
const AGE_FOR_PROGRAM: Age = Age::for_program(Duration::from_secs(4), Duration::from_secs(10));
/// What is older was heard before the page was opened. Open pages ask every few seconds, and nodes may take some.
const CURRENT: Duration = Duration::from_secs(20);
/// The daemon of counts confirms lines at the end of a window, a minute by default.
const USUAL_S: u64 = 120;

/// An address, and who has it.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Owned {
    pub(super) address: String,
    pub(super) owner: Option<String>,
    pub(super) tone: Tone,
}

/// A log, and how far its slowest reader is behind.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Lag {
    pub(super) log: String,
    behind_s: u64,
    #[serde(skip)]
    has_readers: bool,
    #[serde(skip)]
    is_blocked: bool,
    /// The nodes that should have logs, and have not answered.
    #[serde(skip)]
    unanswered: Vec<String>,
}

impl Lag {
    pub(super) fn state(&self) -> (Tone, String) {
        if self.is_blocked {
            (Tone::Bad, "accepts no lines".to_owned())
        } else if self.behind_s >= USUAL_S {
            (Tone::Warn, format!("{} behind", coarse(Duration::from_secs(self.behind_s))))
        } else if !self.has_readers {
            (Tone::Plain, "no reader".to_owned())
        } else {
            logs::up_to_date_unless(&self.unanswered)
        }
    }
}

/// How much the answers say about the daemons.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Coverage {
    /// The account may not ask them.
    #[default]
    Hidden,
    /// They were asked and have not answered yet.
    Awaited,
    /// The same, and what they said some time ago is shown.
    Outdated,
    Complete,
}

#[derive(Debug, Default)]
pub(crate) struct DaemonSummary {
    pub(super) addresses: Vec<Owned>,
    pub(super) logs: Vec<Lag>,
}

/// What the daemons said last, and how long ago.
#[derive(Debug, Default)]
pub(super) struct LatestSummary {
    pub(super) heard: Arc<DaemonSummary>,
    pub(super) coverage: Coverage,
    pub(super) age: Duration,
}

pub(super) async fn heard(visit: &Visit) -> LatestSummary {
    if authorize(&visit.caller, Action::Command(AccountRole::Reader)).is_err() {
        return LatestSummary::default();
    }
    let age = if visit.wants_json() { &AGE_FOR_PROGRAM } else { &AGE };
    match visit.console.daemons.read(age, ask(visit.clone())).await {
        None => LatestSummary { coverage: Coverage::Awaited, ..LatestSummary::default() },
        Some(Dated { answer: heard, age }) => {
            let coverage = if age < CURRENT { Coverage::Complete } else { Coverage::Outdated };
            LatestSummary { heard, coverage, age }
        }
    }
}

async fn ask(visit: Visit) -> Option<DaemonSummary> {
    let nodes = visit.nodes().await.ok()?;
    let (addresses, logs) = tokio::join!(addresses::read(&visit, &nodes), logs::journals(&visit, &nodes));
    let shown = addresses.map(|(_, shown)| shown).unwrap_or_default();
    let owned = |vip: Vip| Owned { tone: vip.tone(), address: vip.address.clone(), owner: vip.owner.clone() };
    let addresses = shown.vips.into_iter().map(owned).collect();
    let journals = logs.unwrap_or_default();
    Some(DaemonSummary { addresses, logs: lags(&journals, &logs::unanswered(&nodes, &journals)) })
}

fn lags(nodes: &[NodeLogs], unanswered: &[String]) -> Vec<Lag> {
    let mut logs: BTreeMap<&str, Lag> = BTreeMap::new();
    for journal in nodes.iter().flat_map(|node| &node.logs) {
        let first = || Lag { log: journal.log.clone(), unanswered: unanswered.to_vec(), ..Lag::default() };
        let lag = logs.entry(&journal.log).or_insert_with(first);
        lag.behind_s = journal.subscribers.iter().map(|reader| reader.seconds).fold(lag.behind_s, u64::max);
        lag.has_readers |= !journal.subscribers.is_empty();
        lag.is_blocked |= journal.blocked || journal.full;
    }
    logs.into_values().collect()
}
