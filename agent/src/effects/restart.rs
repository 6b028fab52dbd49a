//! One node's turn in `eccfg run SERVICE restart`: check, hand over, restart, verify, probe, and take the addresses back.
//!
//! Invariants: nothing changes before the check has passed. The turn runs in the agent's loop, so no update runs beside it.
//! It records nothing, so a failure blocks no later run. If the agent dies in it, its next attempt takes the addresses back.
//!
//! Non-goal: waiting for the other commands of the service. One that hangs must not delay the repair.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use agent_core::work::commands::{Command, CommandKind, Past};
use agent_core::{Halt, MachinePath, Service};
use agent_machine::systemd::{self, states};
use agent_machine::transcript::Transcript;
use agent_recipes::is_restartable;
use config_documents::schema::rollout_policy::DEFAULT_HOLD;
use config_plan::reload::UnitReload;
use ec_wire::error::Failure;
use ec_wire::name_lists::with_commas;
use ec_wire::runs::{NO_SERVICE, RunOrder};
use ec_wire::{ServiceHealth, Target};

use super::addresses::await_checks;
use super::commands::CHANGED;
use super::driver::Driver;
use super::error::UpdaterError;
use super::{Effects, units};

/// Edited files that a refusal names.
const NAMED_EDITS: usize = 5;

struct Restart<'a> {
    effects: &'a mut Effects,
    service: Arc<Service>,
    /// What the service has accepted.
    target: Target,
    /// The caller insists.
    is_forced: bool,
    /// How long the service has to run after its restart.
    settle: Duration,
    transcript: &'a Transcript,
}

impl Driver {
    pub(crate) async fn restart(
        &mut self,
        service: Arc<Service>,
        order: &RunOrder,
        transcript: &Transcript,
    ) -> Result<(), Failure> {
        let repos = self.ledger().accepted().of(&service.name).clone();
        let target = Target { serial: self.ledger().record.applied_serial, repos, ..Target::default() };
        // The hold has to fit into the timeout of `verify`, together with the start.
        let hold = if order.hold { DEFAULT_HOLD.get().min(service.timeout / 2) } else { Duration::ZERO };
        let settle = service.settle.max(hold);
        let mut restart =
            Restart { effects: &mut self.effects, service, target, is_forced: order.force, settle, transcript };
        let outcome = restart.run().await;
        self.effects.turn = None;
        outcome
    }
}

impl Restart<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let name = self.service.name.clone();
        if self.service.is_idle {
            return Err(Failure::new(format!("{name} has no files on this node")).code(NO_SERVICE));
        }
        let units = self.choose_units().await?;
        let edits = self.effects.edits_of(&self.service).await.map_err(|error| Failure::new(error.explain()))?;
        if !self.is_forced {
            refuse_stopped(&units).await?;
            refuse_edits(&edits)?;
        }

        let changes = ListedChanges::replace(self.effects.data.join(CHANGED).join(&name), &edits)
            .map_err(|error| Failure::new(format!("cannot list the changed files: {error}")))?;
        let outcome = self.take_turn(units).await;
        changes.restore();
        outcome
    }

    async fn take_turn(&mut self, units: Vec<String>) -> Result<(), Failure> {
        if !self.service.check.is_empty() {
            self.step(CommandKind::Check { is_sealed: false }).await?;
            self.transcript.say("check has passed");
        }
        let checks = self.effects.checks_of(&self.service).await;
        if checks.is_empty() || self.is_failing() {
            self.restart_and_probe(units).await?;
            // DuraVIP has to know of a recovery before the next node gives way.
            await_checks(&self.effects.checks_of(&self.service).await).await;
            return Ok(());
        }

        let served = self.effects.servable_addresses().await;
        self.hand_over().await?;
        if let Err(failure) = self.restart_and_probe(units).await {
            // DuraVIP has to know of the failure before the addresses may return.
            await_checks(&checks).await;
            self.effects.end_giving_way();
            return Err(failure);
        }
        self.take_back(&served).await
    }

    /// Returns the units to restart, and names the others.
    async fn choose_units(&mut self) -> Result<Vec<String>, Failure> {
        let shown = states::show(&self.service.units).await;
        if shown.is_empty() {
            return Err(Failure::new("systemd does not answer"));
        }
        let mut chosen = Vec::new();
        for (name, unit) in shown {
            if is_restartable(&unit) {
                chosen.push(name);
            } else {
                self.transcript.say(&format!("{name} is left out, because the agent never restarts it"));
            }
        }
        if chosen.is_empty() {
            return Err(refusal(format!("{} has no unit that can be restarted", self.service.name)));
        }
        Ok(chosen)
    }

    async fn hand_over(&mut self) -> Result<(), Failure> {
        if self.effects.hand_over(&format!("the agent restarts {}", self.service.name)).await {
            match self.effects.own_addresses().await.as_deref() {
                None => {}
                Some([]) => self.transcript.say("other nodes have the addresses"),
                Some(kept) => self.transcript.say(&format!("warning: no other node can take {}", with_commas(kept))),
            }
        } else if !self.is_forced {
            self.effects.end_giving_way();
            let message = "the virtual addresses have not moved, so nothing was restarted".to_owned();
            return Err(refusal(message).hint("`duravip show` says why; --force restarts all the same"));
        }
        Ok(())
    }

    async fn take_back(&mut self, addresses: &BTreeSet<String>) -> Result<(), Failure> {
        if !self.effects.take_back(addresses).await {
            let message = format!("{} has restarted, but the node cannot serve its addresses yet", self.service.name);
            return Err(Failure::new(message).hint("`duravip show` says why"));
        }
        self.transcript.say("this node can serve its addresses again");
        Ok(())
    }

    /// Afterwards the service's state is up to date, also after a failure.
    async fn restart_and_probe(&mut self, units: Vec<String>) -> Result<(), Failure> {
        let verified = self.restart_and_verify(units).await;
        self.effects.turn = None;
        let Some(prober) = self.effects.machine.as_ref().map(|machine| machine.watcher.prober()) else {
            return verified;
        };
        let patience = if verified.is_ok() { self.service.timeout } else { Duration::ZERO };
        let failure = prober.probe_restarted(&self.service.name, patience).await;
        verified?;
        match failure {
            Some(reason) => Err(Failure::new(format!("{} fails after its restart: {reason}", self.service.name))),
            None => Ok(()),
        }
    }

    async fn restart_and_verify(&mut self, units: Vec<String>) -> Result<(), Failure> {
        if states::show(&units).await.iter().any(|(_, unit)| unit.get("NeedDaemonReload") == "yes") {
            units::daemon_reload().await;
        }
        self.step(CommandKind::BeginLoading { reloads: true }).await?;
        self.step(CommandKind::Restart(units.clone())).await?;
        self.transcript.say(&format!("restarted {}", units.join(", ")));
        self.step(CommandKind::Verify { units, settle: self.settle }).await?;
        if !self.service.verify.is_empty() {
            self.transcript.say("verify has passed");
        }
        Ok(())
    }

    /// Runs a step as an update does. Its output is shown if it fails.
    async fn step(&mut self, kind: CommandKind) -> Result<(), Failure> {
        let command = Command { service: Arc::clone(&self.service), target: self.target.clone(), undoes: None, kind };
        let stop = self.effects.stop.clone();
        let ran = self.effects.run_command(command, &stop).await.map_err(|halt| match halt {
            Halt::Error(error) => Failure::new(UpdaterError::from_core(error).explain()),
            _ => Failure::new("the agent stops").code("stopping"),
        })?;
        let Some(failure) = ran.failure else { return Ok(()) };
        for report in ran.reports.iter().filter(|report| !report.ok) {
            self.transcript.say(&report.output);
        }
        Err(Failure::new(failure))
    }

    fn is_failing(&self) -> bool {
        let states = self.effects.reporter.states();
        states.services.get(&self.service.name).is_some_and(|known| known.state == ServiceHealth::Failing)
    }
}

/// The list that `EC_CHANGED` names, while it has the edits by hand. A `verify` during a hold needs the former one again.
struct ListedChanges {
    path: PathBuf,
    former: Option<Vec<u8>>,
}

impl ListedChanges {
    fn replace(path: PathBuf, edits: &[MachinePath]) -> io::Result<Self> {
        let former = std::fs::read(&path).ok();
        let text: String = edits.iter().flat_map(|path| [path.as_str(), "\n"]).collect();
        std::fs::create_dir_all(path.parent().expect("the list is in a directory"))?;
        std::fs::write(&path, text)?;
        Ok(Self { path, former })
    }

    fn restore(self) {
        // Without a list, any file counts as changed.
        if self.former.is_none_or(|former| std::fs::write(&self.path, former).is_err()) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Refuses the units that an update would leave alone.
async fn refuse_stopped(units: &[String]) -> Result<(), Failure> {
    let Some(command) = UnitReload::of_units(units) else { return Ok(()) };
    let left_alone = systemd::adapt(&command, Past::default()).await.unwrap_or_default().left_alone;
    if left_alone.is_empty() {
        return Ok(());
    }
    Err(refusal(left_alone.join(", ")).hint("--force starts it"))
}

fn refuse_edits(edits: &[MachinePath]) -> Result<(), Failure> {
    if edits.is_empty() {
        return Ok(());
    }
    let named: Vec<&str> = edits.iter().take(NAMED_EDITS).map(|path| path.as_str()).collect();
    let message = format!("a restart would load edits by hand: {}", named.join(", "));
    Err(refusal(message).hint("`eccfg node diff` shows them; --force loads them"))
}

fn refusal(message: String) -> Failure {
    Failure::new(message).code("refused")
}
