//! Gathers the facts of this machine, and notices when the committed ones are out of date.
//!
//! Invariants: templates read only committed facts. What changes in normal operation is
//! no fact: virtual addresses, temporary addresses, and the interfaces of containers. A difference is a symptom only if
//! it changes a plan.

mod local;
mod network;
mod outdated;
mod system;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use config_documents::{Checkout, DocumentKind, Files as _, NodeConf};
use config_plan::CLUSTER_FILE;
use config_plan::templates::facts::{self, FILE};
use ec_client::local_agent::AgentStatus;
use ec_client::node_config::{is_managed, managed_services};
use ec_daemon::control::{Router, programs};
use ec_wire::error::Failure;
use ec_wire::spec::NodeSpec;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::{blocking, locked};
use ec_wire::{Head, ReportState};
use serde_json::{Map, Value};

use self::outdated::Outdated;
use super::config::{Config, declarations};

type Facts = Map<String, Value>;

/// How often the committed file is read, and how often an unchanged one is compared with the machine.
const READ_INTERVAL: Duration = Duration::from_secs(2);
const GATHER_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a comparison of plans, as a multiple of its duration. It may render templates for hundreds of nodes.
const PAUSE_FACTOR: u32 = 10;
/// The files that a symptom names.
const NAMED_FILES: usize = 3;

pub(crate) struct Gatherer {
    pub(crate) node: String,
    /// The root of the working copy.
    pub(crate) wc: PathBuf,
    /// The directory of `agent.toml`.
    pub(crate) config: PathBuf,
    pub(crate) subcluster: String,
    pub(crate) status: Arc<Mutex<AgentStatus>>,
    pub(crate) outdated: Mutex<Option<Symptom>>,
}

/// What the result of a comparison depends on.
#[derive(Clone, PartialEq)]
struct Inputs {
    committed: Facts,
    /// Those of the last update, which stand for the working copy.
    revisions: BTreeMap<String, Head>,
    actual: Facts,
    own: NodeSpec,
}

/// What one round of [`Gatherer::watch`] leaves to the next.
#[derive(Default)]
struct Memory {
    /// The newest inputs, and when the machine was read for them.
    gathered: Option<(Inputs, Instant)>,
    /// The inputs for which the symptom was set.
    compared: Option<Inputs>,
    /// No plans are compared before that.
    paused_until: Option<Instant>,
}

impl Gatherer {
    pub(crate) fn add_command(self: Arc<Self>, router: Router) -> Router {
        router.declare(&programs::agent::FACTS, move |_, _| {
            let gatherer = Arc::clone(&self);
            async move { blocking(move || Value::Object(gatherer.gather())).await.map_err(|error| Failure::of(&error)) }
        })
    }

    /// Keeps `outdated` current, until it is dropped.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut memory = Memory::default();
        loop {
            let gatherer = Arc::clone(&self);
            let round = move || {
                gatherer.compare(&mut memory);
                memory
            };
            memory = blocking(round).await.unwrap_or_default();
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }

    /// Sets the symptom. It stays as it is during an update.
    fn compare(&self, memory: &mut Memory) {
        let revisions = match &locked(&self.status).report {
            Some(report)
                if matches!(report.state, ReportState::Fetched | ReportState::Checked | ReportState::Applied) =>
            {
                return;
            }
            Some(report) => report.repos.clone(),
            None => BTreeMap::new(),
        };
        let inputs = self.inputs(revisions, memory).filter(|inputs| inputs.committed != inputs.actual);
        let Some(inputs) = inputs else {
            memory.compared = None;
            *locked(&self.outdated) = None;
            return;
        };
        let begun = Instant::now();
        if memory.compared.as_ref() == Some(&inputs) || memory.paused_until.is_some_and(|end| begun < end) {
            return;
        }
        let outdated = outdated::find(&Checkout::new(&self.wc), &inputs.own, &inputs.actual);
        memory.paused_until = Some(Instant::now() + begun.elapsed() * PAUSE_FACTOR);
        *locked(&self.outdated) = symptom(&inputs, &outdated);
        memory.compared = outdated.error.is_none().then_some(inputs);
    }

    /// Returns `None` for a node that should have no committed facts.
    fn inputs(&self, revisions: BTreeMap<String, Head>, memory: &mut Memory) -> Option<Inputs> {
        let committed = self.committed()?;
        if let Some((inputs, when)) = &memory.gathered
            && inputs.committed == committed
            && inputs.revisions == revisions
            && when.elapsed() < GATHER_INTERVAL
        {
            return Some(inputs.clone());
        }
        let mut actual = self.gather();
        keep_similar_memory(&committed, &mut actual);
        let services = Config::load(&self.config).map(|config| config.services).unwrap_or_default();
        let own = NodeSpec::new(&self.node, &self.subcluster, declarations(&services, is_managed(&self.config)));
        let inputs = Inputs { committed, revisions, actual, own };
        memory.gathered = Some((inputs.clone(), Instant::now()));
        Some(inputs)
    }

    fn committed(&self) -> Option<Facts> {
        let data = Checkout::new(&self.wc).read(&format!("{}/{FILE}", self.node)).ok().flatten();
        // A managed node without the file may have been refused its commit.
        let should_have_file = is_managed(&self.config) && self.wc.join(CLUSTER_FILE).exists();
        match facts::parse(FILE, &data.or(should_have_file.then(Vec::new))?) {
            Ok(Value::Object(committed)) => Some(committed),
            _ => None,
        }
    }

    pub(crate) fn gather(&self) -> Facts {
        let local = Config::load(&self.config).map(|config| config.services).unwrap_or_default();
        let services = local.iter().flat_map(|service| service.declaration.sources().chain([service.name.as_str()]));
        let mut services: Vec<String> = services.map(str::to_owned).collect();
        for service in managed_services(&self.config, &Checkout::new(&self.wc), &self.node) {
            services.extend(
                service.install.into_iter().map(|entry| entry.from).chain([service.name]).chain(service.packages),
            );
        }
        let mut facts = system::gather(services.into_iter());
        facts.extend(network::gather(&self.virtual_addresses().unwrap_or_default()));
        facts.insert(
            "local".into(),
            local::gather(&["/etc/ansible/facts.d".into(), self.config.join("facts.d")]).into(),
        );
        facts.values_mut().for_each(remove_nulls);
        facts.retain(|_, fact| !fact.is_null());
        facts
    }

    fn virtual_addresses(&self) -> Option<BTreeSet<std::net::IpAddr>> {
        let files = Checkout::new(&self.wc);
        let document = NodeConf::read(&files, &self.node, None).ok()?.document(DocumentKind::Duravip).ok()?.to_json();
        Some(
            document["vip"].as_object()?.keys().filter_map(|address| address.split('/').next()?.parse().ok()).collect(),
        )
    }
}

fn symptom(inputs: &Inputs, outdated: &Outdated) -> Option<Symptom> {
    let effect = if outdated.files.is_empty() {
        format!("the effect of new facts is unknown ({})", outdated.error.as_ref()?.lines().next().unwrap_or_default())
    } else {
        format!("new facts would change {}", first_files(&outdated.files))
    };
    let node = &inputs.own.name;
    let facts = differing(&inputs.committed, &inputs.actual).join(", ");
    Some(Symptom::new("facts-outdated", "", format!("{effect}; the machine differs from {node}/{FILE} in: {facts}")))
}

fn first_files(files: &BTreeMap<String, String>) -> String {
    let named: Vec<String> = files.iter().take(NAMED_FILES).map(|(path, node)| format!("{path} on {node}")).collect();
    match files.len() - named.len() {
        0 => named.join(", "),
        further => format!("{} and {further} more", named.join(", ")),
    }
}

fn differing<'f>(committed: &'f Facts, actual: &'f Facts) -> Vec<&'f str> {
    let names: BTreeSet<&str> = committed.keys().chain(actual.keys()).map(String::as_str).collect();
    names.into_iter().filter(|name| committed.get(*name) != actual.get(*name)).collect()
}

/// The kernel reserves a little more or less memory at each boot, so one per cent of it is no difference.
fn keep_similar_memory(committed: &Facts, actual: &mut Facts) {
    const MEMORY: &str = "memtotal_mb";
    if let Some(was) = committed.get(MEMORY).and_then(Value::as_u64)
        && let Some(is) = actual.get(MEMORY).and_then(Value::as_u64)
        && was.abs_diff(is) <= is / 100
    {
        actual.insert(MEMORY.to_owned(), was.into());
    }
}

/// TOML has no null.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => {
            items.retain(|item| !item.is_null());
            items.iter_mut().for_each(remove_nulls);
        }
        Value::Object(entries) => {
            entries.retain(|_, entry| !entry.is_null());
            entries.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

/// Empty if the machine does not have the file.
fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn facts_of(object: Value) -> Facts {
    serde_json::from_value(object).expect("it is an object")
}
