//! Runs of the commands that services declare. They travel as the agent's command `run`.
//!
//! Invariants: a node that has not begun a run within seconds never begins it. The output is dropped soon after the end.
//!
//! Non-goal: permissions. The API checks them against the [`Offer`]s, and each node checks them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config_documents::ConfError;
use config_documents::schema::commands::{self, Command};
use config_plan::services::Catalog;
use ec_daemon::control::programs;
use ec_daemon::delegation::parse;
use ec_wire::AccountRole;
use ec_wire::runs::RunOrder;
use ec_wire::spec::{DeclaredBy, NodeSpec};
use ec_wire::text::shell_word;
use jiff::Timestamp;

use super::Order;
use crate::actor::Actor;
use crate::core::Core;
use crate::delegation::CommandId;
use crate::entry::{NodeName, NodeRecord, RepoName};
use crate::error::{Error, Result};
use crate::revisions::{self, Heads};
use crate::state::MAX_AUDIT_TEXT_BYTES;
use crate::verdict::evidence::{Contacts, NodeEvidence, parse_reports};

/// The time in which a node has to begin.
const BEGIN_WITHIN: Duration = Duration::from_secs(10);
/// A node reports at least every ten seconds while it runs a command. After this time it counts as lost.
const QUIET_LIMIT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Nodes enforce the timeout of a command themselves. This is for its beginning and its last output.
const EXTRA_TIME: Duration = Duration::from_secs(60);
/// The time after the end in which a caller can reconnect and read the rest of the output.
const KEPT: Duration = Duration::from_secs(60);

/// The commands of a service that some nodes of one subcluster have alike.
#[derive(Debug, Clone, PartialEq)]
pub struct Offer {
    pub service: String,
    pub subcluster: RepoName,
    pub commands: BTreeMap<String, Declared>,
    pub nodes: Vec<NodeName>,
}

/// A command, with the files of the working copy that declare it.
#[derive(Debug, Clone, PartialEq)]
pub struct Declared {
    pub command: Command,
    pub sources: Vec<String>,
}

/// The services of nodes, by the subcluster and the revisions that they run.
type ByRevisions<'a> = BTreeMap<(RepoName, Vec<u64>), (Heads, Vec<(&'a NodeRecord, String)>)>;

/// The commands of services.
#[derive(Clone, Copy)]
pub struct Runs<'a> {
    core: &'a Core,
}

impl Core {
    pub fn runs(&self) -> Runs<'_> {
        Runs { core: self }
    }
}

impl Runs<'_> {
    /// Returns the commands of one service or of all, in the revisions that each node has reported as accepted. Blocks.
    pub fn offers(self, nodes: &[Arc<NodeRecord>], service: Option<&str>) -> Result<Vec<Offer>> {
        let view = self.core.view();
        let mut offers: Vec<Offer> = Vec::new();
        for ((subcluster, _), (heads, services)) in self.by_revisions(nodes, service)? {
            let files = revisions::files(&view, &subcluster, &heads)?;
            let catalog = Catalog::new(&files);
            for (node, service) in services {
                let unknown = |error| Error::NotPossible(format!("the commands of {} are unknown: {error}", node.name));
                let Some(commands) = declared(&catalog, &view.spec(node), &service).map_err(unknown)? else { continue };
                let is_alike = |offer: &&mut Offer| {
                    offer.service == service && offer.subcluster == subcluster && offer.commands == commands
                };
                match offers.iter_mut().find(is_alike) {
                    Some(offer) => offer.nodes.push(node.name.clone()),
                    None => {
                        let nodes = vec![node.name.clone()];
                        offers.push(Offer { service, subcluster: subcluster.clone(), commands, nodes });
                    }
                }
            }
        }
        Ok(offers)
    }

    /// Records a run under `line`, and sends it. `timeout` is that of the command.
    pub async fn start(
        self,
        actor: &Actor,
        line: String,
        order: &RunOrder,
        nodes: Vec<NodeName>,
        timeout: Duration,
    ) -> Result<CommandId> {
        // The audit log would lack a part of the values.
        if line.len() > MAX_AUDIT_TEXT_BYTES {
            return Err(Error::TooLarge { what: "the command".into(), limit_bytes: MAX_AUDIT_TEXT_BYTES as u64 });
        }
        let json = serde_json::to_string(order).map_err(Error::internal)?;
        let command =
            parse(&format!("agent {} {}", programs::agent::RUN.name, shell_word(&json))).map_err(Error::internal)?;
        let user = order.caller.name.clone();
        let order = Order { command, line, user, role: AccountRole::Committer, nodes, timeout: timeout + EXTRA_TIME };
        let id = self.core.commands().send(actor, order).await?;

        let core = self.core.clone();
        tokio::spawn(async move { core.inner.stopping.run_until_cancelled(core.runs().supervise(id)).await });
        Ok(id)
    }

    /// Ends the answers of nodes that are off, and drops the output at the end.
    async fn supervise(self, id: CommandId) {
        let commands = self.core.commands();
        let Some(run) = commands.kept(id) else { return };
        let begin_within = self.core.timing().stretch(BEGIN_WITHIN);
        while tokio::time::timeout(CHECK_INTERVAL, run.done()).await.is_err() {
            run.end_quiet(begin_within, QUIET_LIMIT);
        }
        // Under pressure the output is dropped earlier, and must not stay in memory here.
        drop(run);
        tokio::time::sleep(KEPT).await;
        commands.forget(id);
    }

    fn by_revisions<'n>(self, nodes: &'n [Arc<NodeRecord>], wanted: Option<&str>) -> Result<ByRevisions<'n>> {
        let view = self.core.view();
        let mut found = ByRevisions::new();
        for node in nodes {
            let services = managed_services(&view.spec(node), wanted);
            if services.is_empty() {
                continue;
            }
            let reports = parse_reports(&self.core.reports().of_node(&node.name)?);
            let agent = NodeEvidence::new(&node.name, &reports, &Contacts::default(), Timestamp::now());
            for service in services {
                // A service without revisions was never installed.
                let Some(heads) = revisions::heads_of(node, agent.runs_of(&service)) else { continue };
                let key = (node.subcluster.clone(), heads.values().map(|head| head.revision).collect());
                found.entry(key).or_insert_with(|| (heads, Vec::new())).1.push((&**node, service));
            }
        }
        Ok(found)
    }
}

/// Splits nodes into parts whose names fit into one entry of the audit log.
pub(super) fn audited_parts(nodes: &[NodeName]) -> Vec<Vec<NodeName>> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0;
    for node in nodes {
        let needed = node.as_str().len() + ", ".len();
        if bytes + needed > MAX_AUDIT_TEXT_BYTES {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        part.push(node.clone());
        bytes += needed;
    }
    parts.push(part);
    parts
}

/// Returns the names of the services that a node has from `services.toml`.
fn managed_services(spec: &NodeSpec, wanted: Option<&str>) -> Vec<String> {
    let managed = spec.declarations.services.iter().filter(|service| service.origin == DeclaredBy::Repository);
    let selected = managed.filter(|service| wanted.is_none_or(|wanted| wanted == service.name));
    selected.map(|service| service.name.clone()).collect()
}

/// Returns the commands of a service. `None` if the tree does not give the node this service.
fn declared(
    catalog: &Catalog<'_>,
    spec: &NodeSpec,
    service: &str,
) -> Result<Option<BTreeMap<String, Declared>>, ConfError> {
    let Some(systems) = &spec.declarations.systems else { return Ok(None) };
    let services = catalog.services(&spec.name, systems)?;
    let Some(entry) = services.entries.get(service) else { return Ok(None) };
    let mut all = BTreeMap::new();
    for (name, command) in commands::of(&entry.service) {
        let sources = services.sources_of(service, &name);
        all.insert(name, Declared { command, sources });
    }
    Ok(Some(all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_log_has_all_of_many_nodes() {
        let nodes: Vec<NodeName> = (100..400).map(|number| format!("relay{number}").parse().expect("a name")).collect();
        let parts = audited_parts(&nodes);
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [100, 100, 100]);
        assert_eq!(parts.concat(), nodes);
    }
}
