//! The steps of a maintenance on one machine.

use std::time::Duration;

use ec_wire::NodeHealth;
use ec_wire::daemons::duravip::{Member, Overview, Ownership};
use ec_wire::maintenance::{
    FailingServices, MachineState, MaintainedNode, Maintenance, MaintenanceRun, MaintenanceStep as Step, RunState,
};
use ec_wire::text::printable;
use serde_json::Value;

use super::ask::{Setback, ask, within};
use super::lock::Lock;
use super::outage::{
    DURAVIP, kept_addresses, lost_address, lost_majority, unserved_address, voting_members, voting_servers,
};
use super::ports::Shown;
use crate::client::{ConfigClient, random_key};
use crate::error::CommandError;
use crate::fleet;
use crate::output::Ui;

/// How long an outage may last that the machine before has caused, as when its checks have yet to pass.
const SETTLING: Duration = Duration::from_secs(90);
/// The same for a leader that is being elected, or an agent that connects.
const MOMENT: Duration = Duration::from_secs(5);
/// For how long the services have to pass their probes.
const STEADY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Lines of a command's output.
const SHOWN_LINES: usize = 10;

pub(super) struct Turns<'a> {
    pub(super) client: &'a ConfigClient,
    pub(super) lock: &'a Lock<'a>,
    pub(super) accepts_outage: bool,
    pub(super) timeout: Duration,
}

/// The turn of one machine.
struct Turn<'a> {
    client: &'a ConfigClient,
    node: MaintainedNode,
    reboots: bool,
    accepts_outage: bool,
    timeout: Duration,
    /// How long the cluster may take until it can do without this machine.
    patience: Duration,
    /// The last lines of the command, if it has succeeded in this step.
    output: Vec<String>,
}

impl Turns<'_> {
    /// Maintains the remaining machines, and frees the lock after the last one.
    pub(super) async fn take_all(&self, ui: &mut Ui) -> Result<(), CommandError> {
        let mut patience = MOMENT;
        loop {
            let maintenance = self.lock.get().await;
            let Some(at) = maintenance.turn() else { return self.lock.free().await };
            let mut turn = Turn {
                client: self.client,
                node: maintenance.nodes[at].clone(),
                reboots: maintenance.reboot,
                accepts_outage: self.accepts_outage,
                timeout: self.timeout,
                patience: patience.min(self.timeout),
                output: Vec::new(),
            };
            let taken = turn.take_step().await;
            let node = turn.node;
            if let Err(setback) = taken {
                return Err(self.stop(at, node, setback).await?);
            }
            if node.step == Step::Done {
                patience = SETTLING;
            }
            for line in &turn.output {
                ui.progress(format!("  {}", printable(line)))?;
            }
            ui.progress(format!("{}  {}", node.name, node.step))?;
            self.lock.change(|maintenance| maintenance.nodes[at] = node).await?;
        }
    }

    /// Records a failure, and returns its error. A maintenance that has done nothing yet ends.
    async fn stop(&self, at: usize, node: MaintainedNode, setback: Setback) -> Result<CommandError, CommandError> {
        let has_begun = at > 0 || node.step != Step::Waiting;
        let (why, hint) = match setback {
            Setback::Outage(why) => (why, "fix that first, or accept the outage with --accept-outage"),
            Setback::NotYet(why) | Setback::Failed(why) if has_begun => (
                why,
                "when the cause is removed, `eccfg node maintain --resume` continues; --abort ends the maintenance",
            ),
            Setback::NotYet(why) | Setback::Failed(why) => (why, "nothing was changed"),
        };
        let mut lines = why.lines().map(printable);
        let drained = if node.undrains { ", and stays drained" } else { "" };
        let event = if has_begun {
            format!("has stopped at the step {}{drained}", node.step)
        } else {
            "is not maintained".into()
        };
        let message = format!("{} {event}: {}", node.name, lines.next().unwrap_or_default());
        let record = |maintenance: &mut Maintenance| {
            maintenance.nodes[at] = node;
            maintenance.failure = Some(message.clone());
        };
        self.lock.change(record).await?;
        if !has_begun {
            self.lock.free().await?;
        }
        Ok(CommandError::Unhealthy { message, nodes: lines.collect(), hint: hint.to_owned() })
    }
}

impl Turn<'_> {
    /// Takes the step that is due, and notes the next one with all that it needs.
    async fn take_step(&mut self) -> Result<(), Setback> {
        self.node.step = match self.node.step {
            Step::Waiting => {
                self.admit().await?;
                Step::Draining
            }
            Step::Draining => self.drain().await?,
            Step::Running => {
                self.node.boot = self.run_command().await?.boot;
                if self.reboots { Step::Rebooting } else { Step::Recovering }
            }
            Step::Rebooting => {
                self.reboot().await?;
                Step::Recovering
            }
            Step::Recovering | Step::Done => {
                self.recover().await?;
                Step::Done
            }
        };
        Ok(())
    }

    /// Makes sure that the machine can be maintained now, and notes how it is.
    async fn admit(&mut self) -> Result<(), Setback> {
        let machine = within(self.patience, || self.machine()).await?;
        within(self.timeout, || self.has_its_target()).await?;
        let has_command = machine.has_command || self.machine().await?.has_command;
        if !machine.is_managed || !(has_command || self.reboots) {
            return Err(Setback::Failed(
                "it has no [maintenance] in services.toml, so only --reboot does something".into(),
            ));
        }
        let ownership = within(self.patience, || self.can_leave()).await?;
        self.node.failing = within(self.patience, || self.failing()).await?.into_keys().collect();
        if ownership.is_some() {
            let shown = within(self.patience, || self.ask::<Shown>(" duravip show")).await?;
            if !self.accepts_outage {
                shown.is_unblocked()?;
            }
            self.node.failing.extend(shown.failing_checks());
        }
        self.node.undrains = self.is_undrained(ownership.as_ref());
        Ok(())
    }

    /// Returns the next step.
    async fn drain(&mut self) -> Result<Step, Setback> {
        let before = within(self.patience, || self.can_leave()).await?;
        // It may have been undrained since its admission. That the drain is ours has to be on record first.
        if !self.node.undrains && self.is_undrained(before.as_ref()) {
            self.node.undrains = true;
            return Ok(Step::Draining);
        }
        if let Some(before) = before.filter(|ownership| self.member(ownership).is_some()) {
            // The mark makes the drain a finding if it outlasts the maintenance.
            let mark = if self.node.undrains { " --maintenance" } else { "" };
            let order = format!("duravip drain {}{mark}", self.node.name);
            within(self.timeout, || self.ask::<Value>(&order)).await?;
            within(self.timeout, || self.is_drained(&before)).await?;
        }
        let cluster = self.client.cluster().await?;
        // A pinned leadership would return at once. Its server hands over when it stops.
        if cluster.leader.as_ref() == Some(&self.node.name) && cluster.pinned.is_none() {
            within(self.timeout, || self.ask::<Value>("ecconfigd step-down")).await?;
        }
        self.node.run = random_key();
        Ok(Step::Running)
    }

    fn is_undrained(&self, ownership: Option<&Ownership>) -> bool {
        ownership.and_then(|all| self.member(all)).is_some_and(|member| !member.drained)
    }

    /// Returns the machine after its command has succeeded. A command has its own timeout on the machine.
    async fn run_command(&mut self) -> Result<MachineState, Setback> {
        loop {
            let machine = within(self.timeout, || self.machine()).await?;
            let Some(MaintenanceRun { state, output, .. }) = machine.run.clone().filter(|run| run.id == self.node.run)
            else {
                if !machine.has_command {
                    return Ok(machine);
                }
                let order = format!("agent maintain {}", self.node.run);
                within(self.timeout, || self.ask::<Value>(&order)).await?;
                continue;
            };
            let why = match state {
                RunState::Exited(0) => {
                    self.output = last_lines(&output);
                    return Ok(machine);
                }
                RunState::Running => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                RunState::Exited(status) => format!("its command has ended with the status {status}"),
                RunState::Interrupted => "its command was interrupted".to_owned(),
            };
            // Resuming runs it again.
            self.node.run.clear();
            return Err(Setback::Failed(format!("{why}\n{}", last_lines(&output).join("\n"))));
        }
    }

    async fn reboot(&self) -> Result<(), Setback> {
        if within(self.timeout, || self.machine()).await?.boot == self.node.boot {
            // The command may have taken an hour.
            within(SETTLING.min(self.timeout), || self.can_leave()).await?;
            let order = format!("agent reboot {}", self.node.boot);
            within(self.timeout, || self.ask::<Value>(&order)).await?;
        }
        let has_booted = || async {
            let is_new = self.machine().await?.boot != self.node.boot;
            if is_new { Ok(()) } else { Err(Setback::NotYet("it has not rebooted".to_owned())) }
        };
        within(self.timeout, has_booted).await
    }

    async fn recover(&mut self) -> Result<(), Setback> {
        let stays_well = || async {
            self.is_well().await?;
            tokio::time::sleep(STEADY).await;
            self.is_well().await
        };
        within(self.timeout, stays_well).await?;
        if self.node.undrains {
            let order = format!("duravip undrain {}", self.node.name);
            within(self.timeout, || self.ask::<Value>(&order)).await?;
            self.node.undrains = false;
        }
        within(self.timeout, || self.is_reached()).await
    }

    async fn is_reached(&self) -> Result<(), Setback> {
        if !self.needs_duravip().await? {
            return Ok(());
        }
        match self.ask::<Shown>(" duravip show").await {
            Ok(shown) => shown.is_reached(&self.node.failing),
            // Its DuraVIP may not have run before the turn either.
            Err(_) if self.accepts_outage => Ok(()),
            Err(setback) => Err(setback),
        }
    }

    async fn needs_duravip(&self) -> Result<bool, Setback> {
        Ok(self.client.node(&self.node.name).await?.needs.iter().any(|daemon| daemon == "duravip"))
    }

    /// Returns the addresses, if the node runs DuraVIP and that answers.
    async fn can_leave(&self) -> Result<Option<Ownership>, Setback> {
        let name = &self.node.name;
        if self.accepts_outage {
            return Ok(self.ownership().await.ok().flatten());
        }
        if let Some(why) = lost_majority("the servers", &voting_servers(self.client).await?, name, self.reboots) {
            return Err(Setback::Outage(why));
        }
        let Some(ownership) = self.ownership().await? else { return Ok(None) };
        let lost = lost_majority(DURAVIP, &voting_members(&ownership), name, self.reboots);
        match lost.or_else(|| lost_address(&ownership, name)) {
            Some(why) => Err(Setback::Outage(why)),
            None => Ok(Some(ownership)),
        }
    }

    async fn is_drained(&self, before: &Ownership) -> Result<(), Setback> {
        let now = self.ownership().await?.unwrap_or_default();
        let unserved = unserved_address(before, &now).filter(|_| !self.accepts_outage);
        kept_addresses(&now, &self.node.name).or(unserved).map_or(Ok(()), |why| Err(Setback::NotYet(why)))
    }

    /// Services that failed before may go on failing.
    async fn is_well(&self) -> Result<(), Setback> {
        let failing = self.failing().await?;
        if let Some((service, why)) = failing.iter().find(|(service, _)| !self.node.failing.contains(service)) {
            return Err(Setback::NotYet(printable(&format!("{service} fails: {why}"))));
        }
        let info = self.client.node(&self.node.name).await?;
        if !info.health.is_some_and(NodeHealth::has_accepted) {
            return Err(Setback::NotYet(format!("it is {}", fleet::summary(&info).unwrap_or_default())));
        }
        if voting_servers(self.client).await?.iter().any(|voter| voter.name == self.node.name && !voter.is_well) {
            return Err(Setback::NotYet("its server is not back".to_owned()));
        }
        match self.ownership().await {
            Ok(Some(all)) if self.member(&all).is_some_and(|member| !member.present) => {
                Err(Setback::NotYet("its DuraVIP is not back".to_owned()))
            }
            Err(setback) if self.node.undrains => Err(setback),
            _ => Ok(()),
        }
    }

    async fn has_its_target(&self) -> Result<(), Setback> {
        let info = self.client.node(&self.node.name).await?;
        let state = format!("it is {}", fleet::summary(&info).unwrap_or_default());
        match info.health {
            Some(NodeHealth::Healthy | NodeHealth::Degraded) => Ok(()),
            Some(NodeHealth::Pending) => Err(Setback::NotYet(state)),
            _ => Err(Setback::Failed(state)),
        }
    }

    async fn ownership(&self) -> Result<Option<Ownership>, Setback> {
        if !self.needs_duravip().await? {
            return Ok(None);
        }
        let ownership = self.ask::<Overview>(" duravip show").await?.ownership;
        if ownership.complete { Ok(Some(ownership)) } else { Err(Setback::Outage("DuraVIP has no leader".to_owned())) }
    }

    fn member<'o>(&self, ownership: &'o Ownership) -> Option<&'o Member> {
        ownership.members.iter().find(|member| member.name == self.node.name && !member.witness)
    }

    async fn machine(&self) -> Result<MachineState, Setback> {
        self.ask(" agent machine").await
    }

    async fn failing(&self) -> Result<FailingServices, Setback> {
        self.ask(" agent probe").await
    }

    async fn ask<T: serde::de::DeserializeOwned>(&self, line: &str) -> Result<T, Setback> {
        ask(self.client, &self.node.name, line).await
    }
}

fn last_lines(output: &str) -> Vec<String> {
    let mut lines: Vec<String> = output.lines().map(str::to_owned).collect();
    lines.split_off(lines.len().saturating_sub(SHOWN_LINES))
}
