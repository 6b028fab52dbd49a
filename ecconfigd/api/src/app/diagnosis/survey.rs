//! Asks the servers about themselves, and keeps their answers for the next diagnosis.

use std::time::Duration;

use ec_wire::clock::lead_ms;
use ec_wire::sync::locked;
use ec_wire::{CheckupEvent, missing_entries};
use ecconfigd_replica::core::MemberAnswer;
use ecconfigd_replica::environment::now_ms;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{date_refusals, rules};
use crate::app::App;

/// Disks change slowly, and a checkup takes a connection to every server.
const CHECKUP_INTERVAL: Duration = Duration::from_secs(15);
/// A server that takes longer keeps its former checkup.
pub(super) const CHECKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Events that wait to be handled. When the channel is full, the servers pause.
const QUEUE: usize = 32;

pub(super) async fn ask_members(app: &App) {
    let answers = app.core.measured_member_states().await;
    let mut survey = locked(&app.findings.survey);
    let is_member = |node: &str| answers.iter().any(|answer| answer.state.node == node);
    survey.checkups.retain(|node, _| is_member(node));
    survey.clock_leads_ms.retain(|node, _| is_member(node));
    survey.date_refusals.retain(|_, when| when.elapsed() < date_refusals::REMEMBERED);
    survey.measured.clear();
    survey.members.clear();
    for MemberAnswer { state, measured, clock_lead_ms } in answers {
        survey.measured.extend(measured.map(|measured| (state.node.clone(), measured)));
        survey.clock_leads_ms.extend(clock_lead_ms.map(|lead_ms| (state.node.clone(), lead_ms)));
        survey.members.push(state);
    }
}

pub(super) async fn repeat_checkups(app: &App) {
    loop {
        let asked = async { tokio::join!(check_up(app, false, |_, _| async {}), check_audit(app)) };
        drop(timeout(app.core.timing().stretch(CHECKUP_TIMEOUT), asked).await);
        sleep(CHECKUP_INTERVAL).await;
    }
}

/// Has all servers check themselves. `other` gets the events beside the checkups: failures, and those of `deep`.
pub(super) async fn check_up<F: Future>(app: &App, deep: bool, mut other: impl FnMut(String, CheckupEvent) -> F) {
    let (sender, mut events) = mpsc::channel::<(String, CheckupEvent)>(QUEUE);
    let asked_ms = now_ms();
    let receive = async {
        while let Some((node, event)) = events.recv().await {
            if let CheckupEvent::Checkup(checkup) = event {
                let verdicts = rules::of_checkup(&node, &checkup);
                let mut survey = locked(&app.findings.survey);
                survey.clock_leads_ms.insert(node.clone(), lead_ms(checkup.wall_ms, asked_ms..=now_ms()));
                survey.checkups.insert(node, verdicts);
            } else {
                other(node, event).await;
            }
        }
    };
    tokio::join!(app.core.self_check().examine_all(deep, sender), receive);
}

pub(super) async fn check_audit(app: &App) {
    let gaps = match app.core.audit().lost_entries().await {
        Ok(lost) => missing_entries(&lost),
        Err(error) => Some(format!("it cannot be read: {error}")),
    };
    locked(&app.findings.survey).audit_gaps = gaps;
}
