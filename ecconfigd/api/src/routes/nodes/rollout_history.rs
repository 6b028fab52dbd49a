//! The outcomes of many revisions at once. It reads the nodes' reports only on request, and then once for all revisions.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use ec_wire::{NodeCounts, NodeHealth, RolloutNode, RolloutSummary};
use ecconfigd_replica::entry::RepoName;
use ecconfigd_replica::verdict::effects::Scope;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::rollouts::{authorize_following, authorize_reports, hide_reasons, show_running};
use super::undo::Range;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Path, Query};
use crate::problem::ApiError;
use crate::routes::erased::routes;

const MAX_REVISIONS: usize = 100;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list))
}

/// What the list has beside the stages.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Details {
    /// Also count the nodes on which each revision is in effect.
    #[serde(default)]
    counts: bool,
}

/// Lists how far each revision has come, for the newest 100 of a range.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/rollouts", tag = "nodes", operation_id = "listRollouts",
    params(("repo" = String, Path, description = "The repository"), Range, Details), responses(
    (status = 200, description = "The revisions, newest first", body = Vec<RolloutSummary>),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(range): Query<Range>,
    Query(details): Query<Details>,
) -> Result<Json<Vec<RolloutSummary>>, ApiError> {
    authorize_following(&caller, &repo)?;
    let newest = app.core.repos().get_or_catch_up(&repo).await?.head.revision;
    app.core.rollouts().await_queue(&repo).await;
    let revisions = range.after.unwrap_or(0).saturating_add(1)..=range.upto.unwrap_or(newest).min(newest);
    // A reason quotes the output of a node, which may quote any file.
    let sees_reasons =
        app.core.nodes().all().iter().all(|node| authorize(&caller, Action::ReadReports(&node.name)).is_ok());
    let is_counted = details.counts && authorize_reports(&app, &caller, &repo, None).is_ok();
    let contacts = if is_counted { Some(app.core.agents().contacts().await) } else { None };
    let core = app.core.clone();
    let shared = Arc::clone(&app);
    app.blocking(move || {
        let followers = contacts.map(|contacts| core.effects().followers(&repo, &contacts)).transpose()?;
        let mut summaries = Vec::new();
        for revision in revisions.rev().take(MAX_REVISIONS) {
            let stages = core.rollouts().stages(&repo, revision)?;
            let mut counts = None;
            if let Some(followers) = &followers {
                let judged = core.effects().verdicts(followers, (&repo, revision), &stages, Scope::States)?;
                let shown: Vec<_> = judged.iter().map(|one| core.effects().shown(one, (&repo, revision))).collect();
                counts = Some(NodeCounts { nodes: followers.len() as u64, ..count(repo.as_str(), revision, &shown) });
            }
            let mut subclusters: Vec<_> = stages.into_values().collect();
            for stage in &mut subclusters {
                stage.rings.clear();
                show_running(&shared, &caller, stage);
                if !sees_reasons {
                    hide_reasons(stage);
                    stage.reason = None;
                }
            }
            let unconfirmed = core.rollouts().confirm_within(&repo, revision).is_some();
            summaries.push(RolloutSummary { revision, subclusters, unconfirmed, counts });
        }
        Ok(Json(summaries))
    })
    .await
}

fn count(repo: &str, revision: u64, verdicts: &[RolloutNode]) -> NodeCounts {
    let mut counts = NodeCounts::default();
    let mut blockers = BTreeSet::new();
    for verdict in verdicts {
        let blocker = verdict.failure.as_ref().and_then(|failure| failure.blocker_of(repo, revision));
        match (verdict.state, blocker) {
            (NodeHealth::Healthy, _) => counts.healthy += 1,
            (NodeHealth::Failed, None) => counts.failed += 1,
            (NodeHealth::Failed, Some(blocker)) => {
                counts.blocked += 1;
                blockers.insert(blocker.to_string());
            }
            (NodeHealth::Pinned, _) => counts.pinned += 1,
            _ => {}
        }
    }
    NodeCounts { blocked_by: blockers.into_iter().collect(), ..counts }
}
