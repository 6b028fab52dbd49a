//! Reports the node's progress to the cluster.
//!
//! Reports are delivered in the background: a slow or lost server does not delay an update. Only the newest
//! report matters, because it says how far the node is. So the queue holds one, and a report that could not
//! be delivered is retried until a newer one replaces it.
//!
//! Daemons that read the working copy do not report by themselves. So a report has what they have made of their
//! configuration.

mod daemons;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_core::{AgentReport, Unverified};
use ec_daemon::client::{ApiClient, Call, escape};
use ec_daemon::continuity::Withheld;
use ec_wire::actions::Update;
use ec_wire::backoff::Backoff;
use ec_wire::report::{Partial, Report};
use ec_wire::spec::Declarations;
use ec_wire::sync::locked;
use ec_wire::uptime::Uptime;
use ec_wire::version;
use ec_wire::{ClientError, FailureCause, NodeReport, ReportState, Target};
use tokio::sync::watch;

use self::daemons::Daemons;
use crate::older_servers::OlderServers;
use crate::states::{FailedWrite, States, StatesFile};
use ec_client::client::random_key;

/// Takes reports for delivery.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    outbox: watch::Sender<Outbox>,
    file: Arc<Mutex<StatesFile>>,
    /// The serial in the last report that a server has stored.
    stored: watch::Sender<Option<u64>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    newest: Option<AgentReport>,
    /// No attempt has begun since that report.
    is_of_attempt: bool,
    /// What the node runs, if that is a part of a target.
    partial: Option<Partial>,
    update: Option<Update>,
    uptime: Uptime,
    /// The node's services. Only the servers get them.
    declarations: Declarations,
    pub(crate) states: States,
    /// The node follows no target, because the servers went back in time.
    pub(crate) is_held: bool,
    /// Present while the node waits for an upgrade of its servers. That is a symptom. A change has the report sent
    /// again, because older servers may have refused it.
    pub(crate) older_servers: Option<OlderServers>,
}

impl Outbox {
    /// The report that the servers should have.
    pub(crate) fn report(&self) -> Option<Report> {
        let mut recorded = self.newest.clone()?;
        let was_healthy = recorded.state == ReportState::Healthy;
        self.states.amend(&mut recorded);
        let mut report = recorded.for_servers();
        report.partial.clone_from(&self.partial);
        if was_healthy && report.progress.state == ReportState::Failed {
            let whole =
                Partial { revisions: report.progress.repos.clone(), pins: report.pins.clone(), ..Partial::default() };
            report.partial = Some(report.partial.take().unwrap_or(whole));
        }
        if let Some(partial) = &mut report.partial {
            self.states.add_unverified(partial);
        }
        if self.is_held {
            report.progress.state = ReportState::Refused;
            report.progress.detail = Withheld::WentBack.to_string();
            report.failure = Some(FailureCause::ServersWentBack.into());
        }
        report.services = self.states.reported();
        for (name, probation) in &self.states.probations {
            report.probations.insert(name.clone(), probation.reported.clone());
        }
        report.declarations.clone_from(&self.declarations);
        report.update.clone_from(&self.update);
        report.uptime = Some(self.uptime.clone());
        Some(report)
    }
}

impl Reporter {
    /// Returns a reporter, and the task that delivers its reports. The task ends when the last reporter is
    /// dropped, not at shutdown: the report of an update that is running then is still delivered.
    pub(crate) fn new(client: ApiClient, node: String, data: &Path) -> (Reporter, impl Future<Output = ()> + use<>) {
        let (reporter, outbox) = Reporter::without_delivery(data);
        let stored = reporter.stored.clone();
        (reporter, deliver(client, node, outbox, stored))
    }

    pub(crate) fn without_delivery(data: &Path) -> (Reporter, watch::Receiver<Outbox>) {
        let file = StatesFile::open(data);
        let uptime = Uptime { boot: ec_lock::boot_id(), ..Uptime::default() };
        let (outbox, receiver) = watch::channel(Outbox { states: file.stored.clone(), uptime, ..Outbox::default() });
        (Reporter { outbox, file: Arc::new(Mutex::new(file)), stored: watch::Sender::new(None) }, receiver)
    }

    /// Queues a report; it replaces one that was not delivered yet. An attempt does not repeat its own report, because
    /// `eccfg node retry` would take the repetition for the end of the next attempt.
    pub(crate) fn send(&self, report: AgentReport, partial: Option<Partial>) {
        self.outbox.send_if_modified(|outbox| {
            let is_same = outbox.newest.as_ref() == Some(&report) && outbox.partial == partial;
            let is_repetition = is_same && outbox.is_of_attempt;
            outbox.newest = Some(report);
            outbox.partial = partial;
            outbox.is_of_attempt = true;
            !is_repetition
        });
    }

    /// Adds what the last update has done to the next report.
    pub(crate) fn set_update(&self, update: Option<Update>) {
        self.outbox.send_if_modified(|outbox| {
            outbox.update = update;
            false
        });
    }

    /// Tells the servers that the agent is stopping, so that they do not take the silence that follows for a crash.
    pub(crate) fn announce_stop(&self) {
        self.outbox.send_modify(|outbox| outbox.uptime.is_stopping = true);
    }

    /// Lets the next report be delivered even if it equals the last one.
    pub(crate) fn begin_attempt(&self) {
        self.outbox.send_if_modified(|outbox| {
            outbox.is_of_attempt = false;
            false
        });
    }

    /// Waits until a server has stored a report about the target with this serial.
    pub(crate) async fn until_stored(&self, serial: u64) {
        // The channel stays open, because this reporter has a sender.
        let _ = self.stored.subscribe().wait_for(|stored| *stored == Some(serial)).await;
    }

    /// Says in all reports whether the node waits for a new epoch. Returns true if that has changed.
    pub(crate) fn set_held(&self, is_held: bool) -> bool {
        self.outbox.send_if_modified(|outbox| std::mem::replace(&mut outbox.is_held, is_held) != is_held)
    }

    /// Returns the previous value.
    pub(crate) fn set_older_servers(&self, mut older: Option<OlderServers>) -> Option<OlderServers> {
        self.outbox.send_if_modified(|outbox| {
            std::mem::swap(&mut outbox.older_servers, &mut older);
            outbox.older_servers != older
        });
        older
    }

    /// Whether the newest report says that all services have accepted these revisions.
    pub(crate) fn is_healthy_at(&self, target: &Target) -> bool {
        let outbox = self.outbox.borrow();
        outbox.newest.as_ref().is_some_and(|report| report.state == ReportState::Healthy && report.is_about(target))
    }

    /// For readers, which must not keep the delivery from ending.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Outbox> {
        self.outbox.subscribe()
    }

    pub(crate) fn states(&self) -> States {
        self.outbox.borrow().states.clone()
    }

    /// Changes the states of services. The newest report is sent again if that changes it. Blocks if something begins
    /// or ends to be wrong.
    pub(crate) fn change_states(&self, change: impl FnOnce(&mut States)) {
        let mut file = locked(&self.file);
        let mut states = self.states();
        change(&mut states);
        file.store(states.clone());
        self.outbox.send_if_modified(|outbox| {
            // `eccfg node retry` takes a repeated failure without visible news for the end of its attempt.
            if outbox.report().is_some_and(|report| report.progress.state != ReportState::Healthy) {
                outbox.states.failed_before.clone_from(&states.failed_before);
            }
            let before = outbox.report();
            outbox.states = states;
            outbox.report() != before
        });
    }

    /// Takes over the ledger's unverified services, and repeats a write that has failed, as on a full disk. Blocks then.
    /// Returns the error of the write if a restart would forget one of these services.
    pub(crate) fn store_unverified(&self, unverified: &BTreeMap<String, Unverified>) -> Result<(), FailedWrite> {
        let is_behind = locked(&self.file).write_error.is_some();
        if is_behind || self.states().unverified != *unverified {
            self.change_states(|states| states.unverified.clone_from(unverified));
        }
        let file = locked(&self.file);
        match &file.write_error {
            Some(why) if unverified.keys().any(|name| !file.stored.unverified.contains_key(name)) => Err(why.clone()),
            _ => Ok(()),
        }
    }

    /// A recorded report as it holds now, for the control socket.
    pub(crate) fn shown(&self, recorded: Option<&AgentReport>) -> Option<NodeReport> {
        let mut report = recorded?.clone();
        self.states().amend(&mut report);
        let declarations = self.outbox.borrow().declarations.clone();
        Some(Report { declarations, ..report.for_servers() }.for_clients())
    }

    /// Sends these services with every report. If they have changed, the newest one is sent again.
    pub(crate) fn declare(&self, declarations: &Declarations) {
        self.outbox.send_if_modified(|outbox| {
            std::mem::replace(&mut outbox.declarations, declarations.clone()) != outbox.declarations
        });
    }
}

async fn deliver(
    client: ApiClient,
    node: String,
    mut reports: watch::Receiver<Outbox>,
    stored: watch::Sender<Option<u64>>,
) {
    let path = format!("/api/v1/nodes/{}/agent-report", escape(&node));
    let mut backoff = Backoff::default();
    let mut daemons = Daemons::default();
    let mut newest: Option<Report> = None;
    // What the daemons had said when a server accepted the newest report.
    let mut delivered = None;
    loop {
        let mut wait = Duration::MAX;
        if let Some(report) = &newest {
            daemons.ask(report).await;
            let is_known = delivered == Some(daemons.summary());
            match if is_known { Ok(()) } else { post(&client, &path, report, &daemons).await } {
                Ok(()) => {
                    backoff.reset();
                    delivered = Some(daemons.summary());
                    stored.send_replace(Some(report.progress.serial));
                    wait = daemons.pause().unwrap_or(wait);
                }
                Err(error) if error.is_temporary_for_node() => {
                    tracing::debug!(%error, "the report is sent again");
                    delivered = None;
                    wait = backoff.next_delay();
                }
                Err(error) => {
                    tracing::warn!(%error, "the server rejects this node's report");
                    newest = None;
                }
            }
        }
        tokio::select! {
            changed = reports.changed() => match changed {
                Ok(()) => {
                    newest = reports.borrow_and_update().report();
                    delivered = None;
                    daemons.expect_news();
                }
                Err(_) => break,
            },
            () = tokio::time::sleep(wait) => {}
        }
    }
    // One last attempt; the next start sends the recorded report again.
    if let Some(report) = newest.filter(|_| delivered.is_none()) {
        let _ = post(&client, &path, &report, &daemons).await;
    }
}

async fn post(client: &ApiClient, path: &str, report: &Report, daemons: &Daemons) -> Result<(), ClientError> {
    let mut report = Report { daemons: daemons.reports(), ..report.clone() };
    report.progress.version = version::of_program();
    // Reports are idempotent, so another server may be tried after a lost answer.
    client.send(Call::post(path).json(&report)?.idempotency_key(&random_key())).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_before_an_update_repeat_no_report() {
        let data = tempfile::tempdir().unwrap();
        let (reporter, mut outbox) = Reporter::without_delivery(data.path());
        reporter.send(serde_json::from_str(r#"{"program":"agent","serial":1,"state":"refused"}"#).unwrap(), None);
        outbox.mark_unchanged();
        reporter.change_states(|states| states.failed_before = ["web".to_owned()].into());
        assert!(!outbox.has_changed().unwrap());
        assert_eq!(outbox.borrow().report().unwrap().services["web"].skipped, ["health"]);
    }

    #[test]
    fn only_a_new_attempt_repeats_a_report() {
        let data = tempfile::tempdir().unwrap();
        let (reporter, mut outbox) = Reporter::without_delivery(data.path());
        let failed: AgentReport = serde_json::from_str(r#"{"program":"agent","serial":1,"state":"failed"}"#).unwrap();
        reporter.send(failed.clone(), None);
        outbox.mark_unchanged();
        reporter.send(failed.clone(), None);
        reporter.begin_attempt();
        assert!(!outbox.has_changed().unwrap());
        reporter.send(failed, None);
        assert!(outbox.has_changed().unwrap());
    }

    #[test]
    fn failed_rollback_is_stored_after_a_failed_write() {
        let data = tempfile::tempdir().unwrap();
        let obstacle = data.path().join("health.json");
        std::fs::create_dir(&obstacle).unwrap();
        let (reporter, _outbox) = Reporter::without_delivery(data.path());
        let unverified = Unverified { why: "verify of web failed".into(), needs_reload: false, tried_at: None };
        let services = [("web".to_owned(), unverified.clone())].into();
        let failed = reporter.store_unverified(&services).unwrap_err();
        let cause = std::error::Error::source(&failed.cause).unwrap().downcast_ref::<std::io::Error>().unwrap();
        assert_eq!(cause.kind(), std::io::ErrorKind::IsADirectory);

        std::fs::remove_dir(&obstacle).unwrap();
        reporter.store_unverified(&services).unwrap();
        let (restarted, _outbox) = Reporter::without_delivery(data.path());
        assert_eq!(restarted.states().unverified.get("web"), Some(&unverified));
    }
}
