//! `eccfg doctor`: a diagnosis for which everything is measured anew, and the replicas are compared.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_wire::diagnosis::{ClusterFinding, DoctorEvent};
use ec_wire::sync::locked;
use ec_wire::{CheckupEvent, DoctorLine, Level};
use ecconfigd_replica::core::Disagreement;
use ecconfigd_replica::environment::now_ms;
use futures::Stream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::survey;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::diagnosis::findings::{Diagnosis, Found, Passed, Tracked, Verdicts, codes};
use crate::problem::ApiError;

/// Events that wait for the client. When the channel is full, the examination pauses.
const QUEUE: usize = 32;
/// How long an examination renders templates by two editions of their rules.
const EDITIONS_TIME: Duration = Duration::from_secs(10);

/// Begins an examination. With `deep`, every server also reads all of its data.
///
/// An account that does not manage nodes gets the findings of a fresh diagnosis, as far as it may see them.
pub fn examine(
    app: Arc<App>,
    caller: &Caller,
    deep: bool,
) -> Result<impl Stream<Item = DoctorEvent> + use<>, ApiError> {
    authorize(caller, if deep { Action::ManageNodes } else { Action::ReadCluster })?;
    let caller = caller.clone();
    let (events, mut receiver) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        tokio::select! {
            () = run(&app, &caller, deep, &events) => {}
            () = events.closed() => {}
        }
    });
    Ok(futures::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

async fn run(app: &Arc<App>, caller: &Caller, deep: bool, events: &mpsc::Sender<DoctorEvent>) {
    if authorize(caller, Action::ManageNodes).is_err() {
        let findings = super::fresh(app).await.findings.clone();
        let caller = caller.clone();
        let own = app.node_name().to_string();
        let seen = app.blocking(move || Ok(finding_lines(&findings, &own, |finding| finding.as_seen_by(&caller))));
        for line in seen.await.unwrap_or_default() {
            drop(events.send(line).await);
        }
        return;
    }
    // A former member can examine nothing, and its diagnosis says so.
    let (diagnosis, verdicts) = match app.core.quorum().removed() {
        Some(_) => (super::fresh(app).await, Verdicts::default()),
        None => check_servers(app, deep, events).await,
    };
    for line in lines(&diagnosis, verdicts, app.node_name().as_str()) {
        drop(events.send(line).await);
    }
}

async fn check_servers(app: &Arc<App>, deep: bool, events: &mpsc::Sender<DoctorEvent>) -> (Arc<Diagnosis>, Verdicts) {
    let own = app.node_name().as_str();
    let mut verdicts = Verdicts::default();
    if deep {
        verdicts = read_objects(app, events).await;
    } else {
        drop(
            timeout(app.core.timing().stretch(survey::CHECKUP_TIMEOUT), survey::check_up(app, false, |_, _| async {}))
                .await,
        );
    }
    // Needs a digest of all members at one index, which no server's own report can contain.
    let (compared, ()) = tokio::join!(app.core.self_check().compare_replicas(deep), survey::check_audit(app));
    let diagnosis = super::fresh(app).await;
    match compared {
        Ok(()) => verdicts.pass(own, "replicas", "all servers that answer have the same state"),
        Err(error @ Disagreement::Differ(_)) => verdicts.add(Found::new(&codes::REPLICAS_DIFFER, error.to_string())),
        Err(_) if !deep && has_unready_server(&diagnosis) => {}
        Err(error) => verdicts.add(Found::new(&codes::EXAMINATION_INCOMPLETE, error.to_string())),
    }
    name_limited_accounts(app, &mut verdicts).await;
    name_corrected_templates(app, &mut verdicts).await;
    (diagnosis, verdicts)
}

/// Accounts are meant to have limits, so this is no finding. After an upgrade it shows whose commits may be refused.
async fn name_limited_accounts(app: &Arc<App>, verdicts: &mut Verdicts) {
    let core = app.core.clone();
    match app.blocking(move || Ok(core.accounts_without_control()?)).await {
        Ok(accounts) => {
            for (account, file) in accounts {
                let file = file.escape_debug();
                let message =
                    format!("{account} may write {file}, but lacks control to change what services get from it");
                verdicts.pass(app.node_name().as_str(), "rights", message);
            }
        }
        Err(error) => verdicts.add(Found::new(&codes::EXAMINATION_INCOMPLETE, &error.problem().detail)),
    }
}

/// A repository may keep its edition, so this is no finding, and an upgrade raises no alert.
async fn name_corrected_templates(app: &Arc<App>, verdicts: &mut Verdicts) {
    let core = app.core.clone();
    let subclusters = match app.blocking(move || Ok(core.corrections(Instant::now() + EDITIONS_TIME)?)).await {
        Ok(subclusters) => subclusters,
        Err(error) => return verdicts.add(Found::new(&codes::EXAMINATION_INCOMPLETE, &error.problem().detail)),
    };
    for (subcluster, corrections) in subclusters {
        let mut files: Vec<String> = corrections.templates.iter().map(|path| path.escape_debug().to_string()).collect();
        if corrections.is_incomplete {
            files.push("perhaps files that there was no time to compare (see `eccfg diff --rendered`)".to_owned());
        }
        if !files.is_empty() {
            let message = format!("edition = 2 in .templates.toml of {subcluster} would correct {}", files.join(", "));
            verdicts.pass(app.node_name().as_str(), "edition", message);
        }
    }
}

/// Such a server has its finding, which may be silenced.
fn has_unready_server(diagnosis: &Diagnosis) -> bool {
    diagnosis.findings.iter().any(|finding| matches!(finding.found.kind.topic.check, "reachable" | "ready"))
}

async fn read_objects(app: &App, events: &mpsc::Sender<DoctorEvent>) -> Verdicts {
    let verdicts = &Mutex::new(Verdicts::default());
    let handle = |node: String, event| async move {
        match event {
            CheckupEvent::Progress { repo, objects, bytes } => {
                drop(events.send(DoctorLine::Progress { node, repo, objects, bytes }.into()).await);
            }
            CheckupEvent::Objects { objects, problems, .. } if problems.is_empty() => {
                locked(verdicts).pass(&node, "objects", format!("{objects} objects match their ids"));
            }
            CheckupEvent::Objects { problems, .. } => {
                let damaged = problems.iter().map(|problem| Found::new(&codes::OBJECTS_DAMAGED, problem).on(&node));
                locked(verdicts).found.extend(damaged);
            }
            CheckupEvent::Failed { why } => {
                locked(verdicts).add(Found::new(&codes::EXAMINATION_INCOMPLETE, why).on(&node));
            }
            CheckupEvent::Checkup(_) => {}
        }
    };
    survey::check_up(app, true, handle).await;
    locked(verdicts).clone()
}

/// The diagnosis, and the verdicts that only an examination has.
fn lines(diagnosis: &Diagnosis, further: Verdicts, own: &str) -> Vec<DoctorEvent> {
    let just_found = |found| Tracked { found, since_ms: now_ms(), is_established: false, silence: None };
    let findings: Vec<Tracked> =
        diagnosis.findings.iter().cloned().chain(further.found.into_iter().map(just_found)).collect();
    let mut lines = Vec::new();
    for Passed { node, check, message } in diagnosis.passed.iter().cloned().chain(further.passed) {
        lines.push(DoctorLine::Finding { node, check: check.to_owned(), level: Level::Ok, message }.into());
    }
    lines.extend(finding_lines(&findings, own, Tracked::api));
    lines
}

/// A line for each finding, and the last line.
fn finding_lines(findings: &[Tracked], own: &str, show: impl Fn(&Tracked) -> ClusterFinding) -> Vec<DoctorEvent> {
    let count = |level| {
        let counted = findings.iter().filter(|finding| finding.found.kind.level == level && finding.silence.is_none());
        u32::try_from(counted.count()).unwrap_or(u32::MAX)
    };
    let mut lines: Vec<_> = findings.iter().map(|finding| DoctorEvent::of(show(finding), own)).collect();
    lines.push(DoctorLine::End { bad: count(Level::Bad), warned: count(Level::Warn) }.into());
    lines
}
