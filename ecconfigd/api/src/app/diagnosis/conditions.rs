//! Stores what machines observe about themselves. A condition that has not changed is not written again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ec_daemon::control::probe::Probe;
use ec_daemon::identity::IdentityError;
use ec_wire::diagnosis::{Condition, DaemonState};
use ec_wire::error::Chain;
use ec_wire::released_texts::ReportingMachine;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::blocking;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{NodeName, ReportRecord};
use ecconfigd_replica::error::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::app::diagnosis::findings::{codes, one_line};

/// The names under which the conditions stand among a node's reports.
pub(super) const OF_AGENT: &str = "+agent";
pub(super) const OF_SERVER: &str = "+ecconfigd";
/// Agents repeat their condition every ten seconds at least, so two of them take turns within this time.
const CLONED_FOR: Duration = Duration::from_secs(25);
/// So many copies of a machine are always told apart from restarts of its agent.
const FORMER_AGENTS: usize = 32;
/// The record has to stay below the limit of a report.
const MAX_SYMPTOMS: usize = 200;

/// A condition, and what its predecessors have shown. JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    pub condition: Condition,
    /// The daemons that have ever answered here.
    pub have_run: BTreeSet<String>,
    pub has_webhook: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_heartbeat: bool,
    /// The host name and address of the condition's agent.
    machine: String,
    /// The instances that have reported before, oldest first. One that has ended never reports again.
    former: Vec<String>,
    /// The machine that last gave way to a former instance, and the cluster clock at that time.
    twin: Option<(String, u64)>,
}

impl Stored {
    /// Blocks.
    pub fn read(core: &Core, node: &NodeName, observer: &str) -> Result<Option<Self>> {
        Ok(core.diagnosis().condition(node, observer)?.and_then(|record| serde_json::from_slice(&record.json).ok()))
    }

    /// The address from which the agent has reported first after its start.
    pub fn address(&self) -> Option<IpAddr> {
        ReportingMachine::of(&self.machine)?.address.parse().ok()
    }

    /// Two machines that both report as this node.
    pub fn twins(&self, clock_ms: u64) -> Option<[&str; 2]> {
        let (other, seen_ms) = self.twin.as_ref()?;
        let mut twins = [self.machine.as_str(), other];
        twins.sort_unstable();
        (Duration::from_millis(clock_ms.saturating_sub(*seen_ms)) < CLONED_FOR).then_some(twins)
    }

    fn identify(&mut self, condition: &Condition, address: &str, clock_ms: u64) {
        if condition.instance == self.condition.instance {
            return;
        }
        let machine = ReportingMachine { host: &condition.host, address };
        let before = std::mem::replace(&mut self.machine, machine.to_string());
        if self.former.contains(&condition.instance) {
            self.twin = Some((before, clock_ms));
        }
        self.former.retain(|former| *former != condition.instance);
        self.former.push(self.condition.instance.clone());
        self.former.drain(..self.former.len().saturating_sub(FORMER_AGENTS));
    }

    fn take(&mut self, mut condition: Condition) {
        condition.symptoms.truncate(MAX_SYMPTOMS);
        condition.symptoms.iter_mut().for_each(|symptom| symptom.message = one_line(&symptom.message));
        let running = condition.daemons.iter().filter(|(_, state)| **state == DaemonState::Running);
        self.have_run.extend(running.map(|(daemon, _)| daemon.clone()));
        self.have_run.retain(|daemon| condition.daemons.contains_key(daemon));
        self.condition = condition;
    }
}

/// Takes the condition that a node's agent has sent from this address.
pub(crate) async fn receive(core: &Core, node: &NodeName, condition: Condition, address: &str) -> Result<()> {
    let change = |stored: &mut Stored| {
        stored.identify(&condition, address, core.clock_ms());
        stored.take(condition);
    };
    update(core, node, OF_AGENT, change).await
}

/// Reports this server's own condition until it is dropped.
pub(super) async fn report_own(app: &App) {
    let mut probe = Probe::new(vec![app.core.data_dir().to_owned()]);
    loop {
        tokio::time::sleep(super::INTERVAL).await;
        // On a machine without an agent, the server asks the daemons.
        let has_agent = matches!(load(&app.core, app.node_name(), OF_AGENT).await, Ok(Some(_)));
        let needs = app.required_daemons.last();
        let daemons = needs.get(app.node_name()).filter(|_| !has_agent).into_iter().flatten();
        let daemons: Vec<&str> = daemons.map(String::as_str).collect();
        let mut symptoms = crate::app::diagnosis::alerts::symptoms(app).await;
        if app.findings.has_refused_settings.load(Ordering::Relaxed) {
            // The reason may quote the webhook's URL, which is a secret.
            let message = "ecconfigd.toml is invalid: the server's log has the line and the reason";
            symptoms.push(Symptom::new(codes::SERVER_SETTINGS_REFUSED.code, "", message));
        }
        symptoms.extend(crate::app::diagnosis::alerts::heartbeat::symptom(app));
        symptoms.extend(super::provider::symptom(app));
        symptoms.extend(damaged_ca_key(&app.core).await);
        if let Some(why) = app.console_certificate.failure() {
            symptoms.push(Symptom::new(codes::CONSOLE_CERTIFICATE_UNUSABLE.code, "", why));
        }
        if !has_agent {
            symptoms.extend(app.check_own_address().await);
            app.drop_confirmed_address(app.node_name(), None, &mut symptoms);
        }
        let condition = probe.observe(&daemons, symptoms).await;
        let change = |stored: &mut Stored| {
            stored.has_webhook = app.webhook.load().is_some();
            stored.has_heartbeat = app.heartbeat.load().is_some();
            stored.take(condition);
        };
        if let Err(error) = update(&app.core, app.node_name(), OF_SERVER, change).await {
            tracing::debug!(%error, "this server's condition is stored later");
        }
    }
}

/// A voter that cannot use its copy of the CA's key issues no certificates, decrypts no secrets, and makes no backups.
async fn damaged_ca_key(core: &Core) -> Option<Symptom> {
    core.members().get(core.node_name()).filter(|own| own.voter)?;
    let core = core.clone();
    let message = match blocking(move || core.authority().keys()).await.ok()?.err()? {
        IdentityError::Missing { .. } => "this voter lacks the CA's key".to_owned(),
        error => format!("this voter's copy of the CA cannot be used: {}", Chain(&error)),
    };
    Some(Symptom::new(codes::CA_KEY_DAMAGED.code, "", &message))
}

async fn load(core: &Core, node: &NodeName, observer: &'static str) -> Result<Option<Stored>> {
    let (core, node) = (core.clone(), node.clone());
    blocking(move || Stored::read(&core, &node, observer)).await.map_err(Error::internal)?
}

async fn update(core: &Core, node: &NodeName, observer: &'static str, change: impl FnOnce(&mut Stored)) -> Result<()> {
    let before = load(core, node, observer).await?.unwrap_or_default();
    let mut after = before.clone();
    change(&mut after);
    if after == before {
        return Ok(());
    }
    let json = serde_json::to_vec(&after).map_err(Error::internal)?;
    core.reports().store(ReportRecord { node: node.clone(), program: observer.to_owned(), json }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an agent that reports, one in five seconds.
    fn twins_after(agents: &str) -> Option<String> {
        let (mut stored, mut clock_ms) = (Stored::default(), 0);
        for agent in agents.chars() {
            clock_ms += 5000;
            let condition = Condition { instance: agent.into(), host: "web".into(), ..Condition::default() };
            stored.identify(&condition, &agent.to_string(), clock_ms);
            stored.take(condition);
        }
        stored.twins(clock_ms).map(|twins| twins.join(", "))
    }

    #[test]
    fn clones_are_told_from_restarts() {
        assert_eq!(twins_after("aabbcdef"), None);
        assert_eq!(twins_after("aaba").as_deref(), Some("web at a, web at b"));
        assert_eq!(twins_after("abcda").as_deref(), Some("web at a, web at d"));
        assert_eq!(twins_after("abaaaaaa"), None, "the copy was stopped");
    }
}
