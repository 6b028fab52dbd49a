//! Starts the units of a new node, and shows its first update until that has a result.
//!
//! The result counts when the local agent and the servers agree on it. The agent alone does not know whether a newer
//! target is on its way. The servers alone may still have the report of a former machine with this name.

use std::path::Path;
use std::time::Duration;

use ec_daemon::client::ApiClient;
use ec_daemon::command_line::Failure;
use ec_daemon::enroll::installed_units;
use ec_daemon::identity::ReloadingIdentity;
use ec_wire::pools::MemberStage;
use ec_wire::sync::blocking;
use ec_wire::text::{printable, shell_word};
use ec_wire::{ClientError, NodeHealth, NodeInfo, NodeReport, NodeRole, ServerUrl};
use eccfg::client::ConfigClient;
use eccfg::local_agent::{self, AgentStatus, NOT_PROBED};

use super::NewNode;
use super::outcome::Outcome;
use super::server::NewServer;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct FirstUpdate<'a> {
    node: &'a NewNode<'a>,
    server: Option<&'a NewServer>,
    pub(crate) subcluster: String,
    /// Authenticates as the node.
    pub(crate) client: ConfigClient,
}

enum Progress {
    /// What the node is doing, if that is known.
    Pending(Option<String>),
    Done(Outcome),
}

impl<'a> FirstUpdate<'a> {
    pub(crate) fn new(
        node: &'a NewNode<'a>,
        server: Option<&'a NewServer>,
        servers: Vec<ServerUrl>,
    ) -> Result<Self, Failure> {
        let identity = ReloadingIdentity::load(node.identity_dir()).map_err(|error| Failure::of(&error))?;
        let current = identity.current();
        let client = ApiClient::as_node(servers, identity).map_err(|error| Failure::of(&error))?;
        let client = ConfigClient::new(client, current.ca_pem().to_owned());
        Ok(Self { node, server, subcluster: current.peer().subcluster.clone(), client })
    }

    /// Returns the started units, and the result of the update.
    pub(crate) async fn run(&self) -> Result<(Vec<&'static str>, Outcome), Failure> {
        let timeout = self.node.options.timeout;
        // systemctl returns only when the agent has its files, so the progress is shown meanwhile.
        let both = async { tokio::try_join!(self.start_units(), async { Ok(self.follow().await) }) };
        let Ok(ended) = tokio::time::timeout(timeout.get(), both).await else {
            let name = &self.node.name;
            return Err(Failure::new(format!(
                "{name} is a node now, but has not finished its first update in {timeout}"
            ))
            .hint("it keeps trying; see `eccfg node list` and `journalctl -u eccfg-agent -u ecconfigd`"));
        };
        let (units, outcome) = ended?;
        self.node.say(&format!("Started {}, now and at every boot", units.join(", ")));
        Ok((units, outcome))
    }

    async fn start_units(&self) -> Result<Vec<&'static str>, Failure> {
        let config = self.node.config.clone();
        let name = self.node.name.clone();
        let subcluster = self.subcluster.clone();
        let data = self.server.map(|server| server.data.clone());
        let started = blocking(move || match data {
            Some(data) => installed_units::start_server(&config, &data, &name, &subcluster),
            None => installed_units::start_agent(&config, &name, &subcluster),
        });
        let name = &self.node.name;
        let Some(started) = started.await? else {
            return Err(without_units(name, self.server.map(|server| server.data.as_path())));
        };
        if started.failed.is_empty() {
            return Ok(started.units);
        }
        let problem = started.problem.as_deref().unwrap_or_default();
        let enable = format!("systemctl enable --now {}", started.failed.join(" "));
        Err(Failure::new(format!("{name} is a node now, but {problem}"))
            .hint(format!("`{}` shows the cause; when it is fixed, run `{enable}`", started.next())))
    }

    async fn follow(&self) -> Outcome {
        let mut shown = Vec::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let status = local_agent::status_of(&self.node.name).await;
            let activity = match self.progress(status.as_ref()).await {
                Ok(Progress::Done(outcome)) => return outcome,
                Ok(Progress::Pending(activity)) => activity,
                // This machine's server is still starting.
                Err(_) if status.is_none() => None,
                Err(error) => Some(error.to_string()),
            };
            if let Some(activity) = activity.filter(|activity| !shown.contains(activity)) {
                self.node.say(&format!("{}: {}", self.node.name, printable(&activity)));
                shown.push(activity);
            }
        }
    }

    async fn progress(&self, status: Option<&AgentStatus>) -> Result<Progress, ClientError> {
        if let Some(server) = self.server
            && !self.is_voter().await?
        {
            let activity = format!("it waits for the data of the leader, which has to reach {}", server.advertise);
            return Ok(Progress::Pending(Some(activity)));
        }
        let Some(status) = status else { return Ok(Progress::Pending(None)) };
        let info = self.client.node(&self.node.name).await?;
        let stage = info.pool.as_ref().map(|pool| pool.stage);
        if stage == Some(MemberStage::Unlisted) {
            return Ok(Progress::Pending(Some("it waits for its entry in global/cluster.toml".to_owned())));
        }
        if !has_result(&info, status) {
            return Ok(Progress::Pending(status.last_error.clone().or_else(|| activity(&info))));
        }
        let unprobed = status.health.iter().find(|(_, state)| state.reason.as_deref() == Some(NOT_PROBED));
        Ok(match unprobed {
            Some((service, _)) => Progress::Pending(Some(format!("it checks the health of {service}"))),
            // No person is there to repeat `join`, and a failure may pass or be corrected.
            None if stage == Some(MemberStage::Arriving) => {
                let troubled = status.health.iter().find(|(_, state)| state.needs_attention());
                let trouble = troubled.map(|(service, state)| format!("{service} is {state}"));
                Progress::Pending(info.reason.clone().or(trouble))
            }
            None => Progress::Done(Outcome::of(&info, status)),
        })
    }

    async fn is_voter(&self) -> Result<bool, ClientError> {
        let members = self.client.cluster().await?.members;
        Ok(members.iter().any(|member| member.node == self.node.name && member.role == NodeRole::Voter))
    }
}

/// Returns what the agent is doing about the node's present target.
fn activity(info: &NodeInfo) -> Option<String> {
    let is_about_target = stored_report(info)?.serial == info.target.as_ref()?.serial;
    info.reason.clone().filter(|_| is_about_target && info.health == Some(NodeHealth::Pending))
}

fn stored_report(info: &NodeInfo) -> Option<&NodeReport> {
    info.reports.iter().find(|report| report.program == "agent")
}

fn has_result(info: &NodeInfo, status: &AgentStatus) -> bool {
    let Some((stored, local)) = stored_report(info).zip(status.report.as_ref()) else { return false };
    let is_final = matches!(
        info.health,
        Some(NodeHealth::Healthy | NodeHealth::Degraded | NodeHealth::Failed | NodeHealth::Manual)
    );
    is_final && stored.serial == local.serial && stored.state == local.state
}

fn without_units(node: &str, data: Option<&Path>) -> Failure {
    let server = data.map(|data| format!("`ecconfigd run --data {}` and ", shell_word(&data.to_string_lossy())));
    Failure::new(format!(
        "{node} is a node now, but nothing runs: this machine has no systemd units for its directories"
    ))
    .hint(format!("start {}`eccfg agent` yourself", server.unwrap_or_default()))
}
