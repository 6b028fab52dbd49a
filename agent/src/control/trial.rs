//! Trial runs: what this node says about revisions that `main` does not have.
//!
//! The same steps as in an update, up to its checks: fetch, stage, plan the installed files, check. Then all of it is
//! discarded. The checks are sealed off from the machine ([`crate::install::sealed`]).
//!
//! Both need the working copy, so a trial run waits for the running update, and the next update for the trial
//! run. One that is cancelled ends its checks at once.

use std::pin::pin;

use agent_core::{Heads, TrialResult};
use ec_daemon::control::{Parts, Router, programs};
use ec_daemon::delegation::trial::{Accepted, BadRevisions, REFUSED, Revisions};
use ec_wire::error::Failure;
use ec_wire::{Head, StepReport};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use super::stopping;
use crate::effects::driver::{Driver, Servers as _};
use crate::effects::error::UpdaterError;
use crate::servers::Cluster;
use crate::stop::Stop;
use ec_client::update;
use ec_client::update::UpdateError;

/// A request that waits for the agent's loop.
pub(crate) struct Trial {
    revisions: Revisions,
    /// Gets the report of each check.
    parts: Parts,
    answer: oneshot::Sender<Answer>,
}

pub(crate) type Trials = mpsc::Receiver<Trial>;
type Answer = Result<Value, Failure>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    revisions: String,
}

/// Adds the command.
pub(crate) fn add_command(router: Router) -> (Router, Trials) {
    // One at a time: the others wait here.
    let (requests, trials) = mpsc::channel(1);
    let router = router.declare(&programs::agent::TRY, move |arguments, parts| {
        let requests = requests.clone();
        async move {
            let Arguments { revisions } = serde_json::from_value(arguments).map_err(|error| Failure::of(&error))?;
            let revisions =
                revisions.parse::<Revisions>().map_err(|error: BadRevisions| Failure::of(&error).code("usage"))?;
            let (answer, answered) = oneshot::channel();
            requests.send(Trial { revisions, parts, answer }).await.map_err(|_| stopping())?;
            answered.await.map_err(|_| stopping())?
        }
    });
    (router, trials)
}

impl Trial {
    pub(crate) async fn run(self, driver: &mut Driver, cluster: &Cluster) {
        let Trial { revisions, parts, mut answer } = self;
        // The time for the answers is over, as after a long update.
        if answer.is_closed() {
            return;
        }
        tracing::info!(%revisions, "a trial run");
        let stop = driver.effects.stop.child();
        let outcome = {
            let mut running = pin!(rehearse(driver, cluster, &revisions, &parts, &stop));
            tokio::select! {
                outcome = &mut running => outcome,
                () = answer.closed() => {
                    tracing::info!("the trial run was cancelled");
                    stop.end();
                    running.await
                }
            }
        };
        // After a cancellation nothing receives it.
        let _ = answer.send(outcome.map_or_else(|error| Err(Failure::new(error.explain())), answer_of));
    }
}

async fn rehearse(
    driver: &mut Driver,
    cluster: &Cluster,
    revisions: &Revisions,
    parts: &Parts,
    stop: &Stop,
) -> Result<TrialResult, UpdaterError> {
    let wc = driver.effects.tree.wc.clone();
    let mut committed = Heads::new();
    let mut edited = Heads::new();
    for mount in wc.mounts() {
        let tried = revisions.0.get(&mount.name);
        let base = base_of(cluster, &mount.name, tried).await?;
        edited.insert(mount.name.clone(), tried.unwrap_or(&base).clone());
        committed.insert(mount.name.clone(), base);
    }
    update::fetch(&cluster.client, &wc, &update::targets_of(&wc, &edited)?).await?;
    let result = driver.rehearse(committed, edited, cluster, parts, stop).await?;
    if let TrialResult::Accepted { failed, .. } = &result {
        for service in failed {
            // If the receiver is gone, no client waits for the answer.
            let _ = parts.send(remark_on_failure(service)).await;
        }
    }
    Ok(result)
}

/// Returns the revision of a repository that the edits were put on. That is the newest one, unless a commit has come since.
async fn base_of(cluster: &Cluster, repo: &str, tried: Option<&Head>) -> Result<Head, UpdateError> {
    let newest = cluster.client.head(repo).await?;
    let revision = tried.map_or(newest.revision, |tried| tried.revision.saturating_sub(1));
    if revision == newest.revision {
        return Ok(newest);
    }
    Ok(Head { revision, commit: cluster.commit(repo, revision).await? })
}

/// Clients print the output of a step that has not run.
fn remark_on_failure(service: &str) -> StepReport {
    let output = format!("another change of {service} has failed, and does not hold these edits back");
    StepReport { service: service.to_owned(), step: "check".into(), ok: true, exit: None, duration_ms: 0, output }
}

fn answer_of(result: TrialResult) -> Answer {
    match result {
        TrialResult::Accepted { actions, .. } => {
            let mut answer =
                json!(Accepted { services: actions.iter().map(|action| action.service.clone()).collect() });
            answer["actions"] = json!(actions);
            Ok(answer)
        }
        TrialResult::Refused(why) => Err(Failure::new(why).code(REFUSED)),
        TrialResult::Busy => {
            Err(Failure::new("an update of this node has not ended").hint("try again later").code("busy"))
        }
        TrialResult::Interrupted => Err(stopping()),
    }
}
