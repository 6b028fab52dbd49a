//! Finds what still needs eccluster on the leaving machine, and what needs that machine on other nodes.
//!
//! It reads the plans of the working copy. A program that no service declares is not found.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;

use config_documents::schema::cidr::Cidr;
use config_documents::schema::logd::{Input, Logd};
use config_documents::{Checkout, DocumentKind, Files, MemoryFiles, NodeConf, Overlay};
use config_plan::daemons::Tasks;
use config_plan::{CLUSTER_FILE, Change, NodeSpec, Planner, Usage};
use ec_client::in_place::{self, Evidence};
use ec_client::node_config::NodeConfig;
use ec_daemon::control::{self, DEFAULT_RUN_DIR};
use ec_wire::error::Chain;
use memchr::memmem;
use serde::Serialize;

use super::remains::Departure;
use super::standing::Standing;
use crate::node_specs;

/// A reboot empties these.
const VOLATILE: [&str; 2] = ["/run/", "/dev/shm/"];

#[derive(Serialize)]
pub(super) struct Dependent {
    kind: Kind,
    pub(super) message: String,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    WorkingCopy,
    VolatileFile,
    Socket,
    Daemon,
    Template,
    /// A part of the search has failed.
    Unknown,
}

impl Kind {
    fn says(self, message: String) -> Dependent {
        Dependent { kind: self, message }
    }
}

type Found = Result<Vec<Dependent>, Box<dyn Error>>;

pub(super) async fn find(departure: &Departure, standing: Option<&Standing>) -> Vec<Dependent> {
    let files = Checkout::new(departure.working_copy());
    let is_last = standing.is_some_and(Standing::is_last);
    let mut searches =
        vec![("services", of_services(&files, departure)), ("daemons", of_daemons(&files, departure, is_last))];
    if let Some(standing) = standing.filter(|_| !is_last) {
        searches.push(("templates", of_templates(&files, departure, standing).await));
    }
    let mut dependents = Vec::new();
    for (what, found) in searches {
        match found {
            Ok(found) => dependents.extend(found),
            Err(error) => {
                dependents.push(Kind::Unknown.says(format!("it is not known which {what} do: {}", Chain(&*error))))
            }
        }
    }
    dependents
}

/// False only if it is known that no service reads the working copy.
pub(super) fn may_read_in_place(departure: &Departure) -> bool {
    !of_working_copy(departure).is_ok_and(|found| found.is_empty())
}

fn spec_of(departure: &Departure) -> Result<NodeSpec, Box<dyn Error>> {
    let declarations = NodeConfig::load(&departure.config)?.declarations();
    Ok(NodeSpec::new(&departure.node, &departure.subcluster, declarations))
}

fn of_working_copy(departure: &Departure) -> Found {
    let root = departure.working_copy();
    let working_copy = root.display();
    let mut found = Vec::new();
    for in_place::Reader { service, evidence } in in_place::find(&root, &spec_of(departure)?)? {
        found.push(Kind::WorkingCopy.says(match evidence {
            Evidence::Paths => {
                format!("{service} reads the working copy {working_copy}, which a purge of the package deletes")
            }
            Evidence::NamedIn(path) => format!("{service} names the working copy {working_copy} in {path}"),
        }));
    }
    Ok(found)
}

fn of_services(files: &Checkout, departure: &Departure) -> Found {
    let mut found = of_working_copy(departure)?;
    for plan in Planner::new(files)?.plan(&spec_of(departure)?).services {
        for path in plan.with_usage(Usage::Installed).filter_map(|file| file.path()) {
            found.extend(of_installed_file(plan.service.name(), &path));
        }
    }
    Ok(found)
}

fn of_installed_file(service: &str, path: &str) -> Vec<Dependent> {
    let mut found = Vec::new();
    if !Path::new(path).is_file() {
        return found;
    }
    if VOLATILE.iter().any(|directory| path.starts_with(directory)) {
        found.push(Kind::VolatileFile.says(format!("{service} loses {path} at the next reboot")));
    }
    let content = std::fs::read(path).unwrap_or_default();
    if memmem::find(&content, format!("{DEFAULT_RUN_DIR}/").as_bytes()).is_some() {
        found.push(
            Kind::Socket.says(format!("{service} names {DEFAULT_RUN_DIR} in {path}, where no program will listen")),
        );
    }
    found
}

fn of_daemons(files: &Checkout, departure: &Departure, is_last: bool) -> Found {
    let node = &departure.node;
    let conf = NodeConf::read(files, node, Some(&departure.subcluster))?;
    let has_work = |kind| conf.document(kind).map(|document| Tasks::of(kind, document.root()).concern(node));
    let mut found = Vec::new();

    let logd: Logd = conf.load()?;
    for (name, log) in &logd.logs {
        let own_socket = control::socket_path("logd").with_file_name("log").join(name);
        let further = match &log.input {
            None | Some(Input::File(_) | Input::Journald) => String::new(),
            Some(input) => format!(" and its input {input}"),
        };
        found.push(Kind::Socket.says(format!("the log {name} loses its socket {}{further}", own_socket.display())));
    }
    if logd.managers.contains_key(node) {
        found.push(Kind::Daemon.says(format!("logd.toml names {node} as a manager, and its collected logs stay here")));
    }
    if has_work(DocumentKind::Cidr)? {
        found.push(Kind::Daemon.says("cidr stops counting and blocking on this machine".to_owned()));
        if conf.load::<Cidr>()?.servers.contains(node) {
            found.push(
                Kind::Daemon.says(format!("cidr.toml names {node} as a server, and its stored counts stay here")),
            );
        }
    }
    if is_last && has_work(DocumentKind::Duravip)? {
        found.push(Kind::Daemon.says("the virtual addresses of duravip.toml end with the cluster".to_owned()));
    }
    Ok(found)
}

/// Compares the plans of the subcluster's other nodes with and without this node's entry.
async fn of_templates(files: &Checkout, departure: &Departure, standing: &Standing) -> Found {
    let node = &departure.node;
    // A node without a server may not read what the others have reported.
    let specs = match standing.client.node_specs(&departure.subcluster).await {
        Ok(specs) => specs.nodes,
        Err(_) => node_specs::assumed(files, &departure.subcluster)?,
    };
    let without = Overlay::new(files, without_entry(files, node)?, [CLUSTER_FILE]);
    let changed = BTreeSet::from([CLUSTER_FILE.to_owned()]);
    let change = Change::new(files, &without, &changed)?;

    // One reader is named for each template, so a large fleet needs few renderings.
    let mut readers: BTreeMap<String, &str> = BTreeMap::new();
    for spec in specs.iter().filter(|spec| standing.others.contains(&spec.name)) {
        let diff = change.diff(spec)?;
        for file in diff.services().iter().flat_map(|service| service.files()) {
            let Some(before) = &file.before else { continue };
            let template = &before.source.path;
            // A template that fails without the entry needs it too.
            if !readers.contains_key(template) && before.content().is_ok() && file.differs().unwrap_or(true) {
                readers.insert(template.clone(), &spec.name);
            }
        }
    }
    let describe =
        |(template, reader)| Kind::Template.says(format!("the template {template} lists {node}, as on {reader}"));
    Ok(readers.into_iter().map(describe).collect())
}

/// Returns `cluster.toml` without a node.
fn without_entry(files: &Checkout, node: &str) -> Result<MemoryFiles, Box<dyn Error>> {
    let mut document: toml::Table = String::from_utf8(files.read(CLUSTER_FILE)?.unwrap_or_default())?.parse()?;
    if let Some(nodes) = document.get_mut("node").and_then(toml::Value::as_table_mut) {
        nodes.remove(node);
    }
    Ok(MemoryFiles::from_texts([(CLUSTER_FILE, document.to_string().as_str())]))
}
