//! Gathers the facts of this machine, and notices when the committed ones are out of date.
//!
//! Invariants: templates read only committed facts. What changes in normal operation is
//! no fact: virtual addresses, temporary addresses, and the interfaces of containers.

mod local;
mod network;
mod system;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_api::error::Failure;
use cluster_api::symptoms::Symptom;
use cluster_api::sync::{blocking, locked};
use cluster_daemon::control::{Router, programs};
use cluster_documents::{Checkout, DocumentKind, Files as _, NodeConf};
use cluster_plan::CLUSTER_FILE;
use cluster_plan::templates::facts::{self, FILE};
use serde_json::{Map, Value};

use super::config::{Config, is_managed, managed_services};

type Facts = Map<String, Value>;

/// How often the committed file is read, and how often an unchanged one is compared with the machine.
const READ_INTERVAL: Duration = Duration::from_secs(2);
const GATHER_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct Gatherer {
    pub(crate) node: String,
    /// The root of the working copy.
    pub(crate) wc: PathBuf,
    /// The directory of `agent.toml`.
    pub(crate) config: PathBuf,
    pub(crate) outdated: Mutex<Option<Symptom>>,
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
        let mut compared = None;
        loop {
            let gatherer = Arc::clone(&self);
            compared = blocking(move || gatherer.compare(compared)).await.ok().flatten();
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }

    /// Returns the committed facts, and when they were last compared.
    fn compare(&self, last: Option<(Facts, Instant)>) -> Option<(Facts, Instant)> {
        let data = Checkout::new(&self.wc).read(&format!("{}/{FILE}", self.node)).ok().flatten();
        // A managed node without the file may have been refused its commit.
        let is_managed = is_managed(&self.config);
        let data = data.or((is_managed && self.wc.join(CLUSTER_FILE).exists()).then(Vec::new));
        let Some(Value::Object(committed)) = data.and_then(|data| facts::parse(FILE, &data).ok()) else {
            *locked(&self.outdated) = None;
            return None;
        };
        if last.as_ref().is_some_and(|(known, when)| *known == committed && when.elapsed() < GATHER_INTERVAL) {
            return last;
        }
        let names = differing(&committed, &self.gather()).join(", ");
        let message = format!("the machine differs from {}/{FILE} in: {names}", self.node);
        let matters = !names.is_empty() && (!is_managed || self.are_mentioned());
        *locked(&self.outdated) = matters.then(|| Symptom::new("facts-outdated", "", message));
        Some((committed, Instant::now()))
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

    /// Whether a template may use facts. A managed node has them without being asked, and each upgrade of a package
    /// outdates them.
    fn are_mentioned(&self) -> bool {
        let files = Checkout::new(&self.wc);
        let mut paths = files.list("").unwrap_or_default();
        paths.retain(|path| [".j2", "/vars.yml", "/.files.toml"].iter().any(|ending| path.ends_with(ending)));
        paths.iter().filter_map(|path| files.read(path).ok().flatten()).any(|data| {
            let text = String::from_utf8_lossy(&data);
            text.contains("facts") || text.contains("ansible_")
        })
    }

    fn virtual_addresses(&self) -> Option<BTreeSet<std::net::IpAddr>> {
        let files = Checkout::new(&self.wc);
        let document = NodeConf::read(&files, &self.node, None).ok()?.document(DocumentKind::Duravip).ok()?.to_json();
        Some(
            document["vip"].as_object()?.keys().filter_map(|address| address.split('/').next()?.parse().ok()).collect(),
        )
    }
}

/// The kernel reserves a little more or less memory at each boot, so one per cent of it is no difference.
fn differing(committed: &Facts, actual: &Facts) -> Vec<String> {
    let differs = |name: &&String| match (committed.get(*name), actual.get(*name)) {
        (Some(was), Some(is)) if *name == "memtotal_mb" => {
            was.as_u64().zip(is.as_u64()).is_none_or(|(was, is)| was.abs_diff(is) > is / 100)
        }
        (was, is) => was != is,
    };
    committed.keys().chain(actual.keys()).collect::<BTreeSet<_>>().into_iter().filter(differs).cloned().collect()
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
