//! Pauses, resumes, promotes, aborts, retries and confirms. The steps that change nodes ask first.

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::name_lists::with_commas;
use ec_wire::verdict::RunningCommit;
use ec_wire::{
    AbortRequest, ConfirmRequest, Head, NodeInfo, RetryRequest, Rollout, RolloutAction, RolloutRequest, RolloutRing,
    Stop, SubclusterRollout,
};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use http::Method;

use super::{Progress, progress};
use crate::parts::{repo_address, subject};
use crate::question::Question;
use crate::submission::{Fields, Submission};
use crate::visit::Visit;

const BACK: &str = "/rollouts";

pub(crate) async fn change(
    Path(repo): Path<RepoName>,
    Submission { visit, fields }: Submission,
) -> Result<Response, ApiError> {
    // The revision that the page showed: another rollout may have begun since.
    let revision = fields.get("revision").parse::<u64>().ok();
    let subcluster = Some(fields.get("subcluster")).filter(|name| !name.is_empty());
    let scope = escape(subcluster.unwrap_or(repo.as_str()));
    let action = match fields.get("step") {
        "confirm" => {
            visit.send(Method::POST, &format!("/api/v1/repos/{repo}/confirm"), &ConfirmRequest { revision }).await?;
            return Ok(Redirect::to(BACK).into_response());
        }
        "retry" => return retry(&visit, &scope, &fields).await,
        "pause" => RolloutAction::Pause,
        "resume" => RolloutAction::Resume,
        "abort" => RolloutAction::Abort,
        "promote" => RolloutAction::Promote,
        _ => return Err(ApiError::new(Code::Invalid, "the form names no step")),
    };
    if action != RolloutAction::Pause {
        let revision = revision.ok_or_else(|| ApiError::new(Code::Invalid, "the form names no revision"))?;
        let shown = progress(&visit, repo.as_str(), revision, subcluster).await?;
        let question = question(&visit, &shown, action, subcluster.is_some()).await?;
        if let Some(asking) = question.unless_agreed(&visit, &fields, BACK) {
            return Ok(asking);
        }
    }
    if action == RolloutAction::Abort {
        let aborted = AbortRequest { revision: if subcluster.is_some() { None } else { revision } };
        visit.send(Method::POST, &format!("/api/v1/repos/{scope}/abort"), &aborted).await?;
    } else {
        visit.send(Method::POST, &format!("/api/v1/repos/{scope}/rollout"), &RolloutRequest { action }).await?;
    }
    Ok(Redirect::to(BACK).into_response())
}

/// `repo` is escaped.
async fn retry(visit: &Visit, repo: &str, fields: &Fields) -> Result<Response, ApiError> {
    let stops: Vec<Stop> = visit.get(&format!("/api/v1/repos/{repo}/stops")).await?;
    let mut effects = Vec::new();
    for Stop { subcluster, commits, reason, .. } in &stops {
        let commits = with_commas(&commits.iter().map(ToString::to_string).collect::<Vec<_>>());
        effects.push(format!(
            "In the subcluster {subcluster}, the rings get {commits} again. That has stopped before: {reason}"
        ));
    }
    let difference = match stops.as_slice() {
        [only] if only.commits.len() == 1 => Some(repo_address(&only.repo, &format!("commit/{}", only.revision))),
        _ => None,
    };
    let question = Question { action: "Retry the rollout".to_owned(), effects, nodes: Vec::new(), difference };
    if let Some(asking) = question.unless_agreed(visit, fields, BACK) {
        return Ok(asking);
    }
    visit.send(Method::POST, &format!("/api/v1/repos/{repo}/retry"), &RetryRequest::default()).await?;
    Ok(Redirect::to(BACK).into_response())
}

/// `is_for_all`: the action is for the whole rollout of the revision.
async fn question(
    visit: &Visit,
    shown: &Progress,
    action: RolloutAction,
    is_for_all: bool,
) -> Result<Question, ApiError> {
    let rollout @ Rollout { repo, revision, .. } = &shown.rollout;
    let commits = if is_for_all { commits(rollout) } else { Vec::new() };
    let is_open = open_stages(rollout).any(|stage| !stage.rings.is_empty());
    if !is_open && (is_for_all || rollout.confirm_within.is_none()) {
        return Err(ApiError::new(Code::NotPossible, format!("the rollout of r{revision} of {repo} has ended")));
    }
    let name = match &shown.commit {
        _ if commits.len() > 1 => commits.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        Some(commit) => format!("r{revision} of {repo} (“{}”)", subject(&commit.message)),
        None => format!("r{revision} of {repo}"),
    };
    if action == RolloutAction::Abort {
        let mut question = aborting(rollout, &name, commits.len() > 1);
        if !is_for_all {
            question.effects.extend(tied_commits(visit, rollout).await?);
        }
        return Ok(question);
    }
    let all: Vec<NodeInfo> = visit.get("/api/v1/nodes").await?;
    let mut question = match action {
        RolloutAction::Promote => promoting(rollout, &name),
        _ => resuming(rollout, &name),
    };
    // One rollout may bring several revisions.
    let targets = all.iter().filter(|node| question.nodes.contains(&node.name)).filter_map(|node| node.target.as_ref());
    let oldest = targets.filter_map(|target| target.unpinned().get(repo)).map(|head| head.revision).min();
    question.difference = oldest.map(|from| repo_address(repo, &format!("compare?from={from}&to={revision}")));
    Ok(question)
}

/// Names the other commits that the abort of one revision may take from the nodes.
async fn tied_commits(visit: &Visit, rollout: &Rollout) -> Result<Option<String>, ApiError> {
    let Rollout { repo, revision, .. } = rollout;
    let newest: Head = visit.get(&format!("/api/v1/repos/{}/head", escape(repo))).await?;
    let mut others: Vec<String> = (revision + 1..=newest.revision).map(|later| format!("r{later} of {repo}")).collect();
    for commit in commits(rollout) {
        if commit.repo != *repo || commit.revision < *revision {
            others.push(commit.to_string());
        }
    }
    let effect =
        format!("The pin also holds back what these commits change in the same services: {}.", with_commas(&others));
    Ok((!others.is_empty()).then_some(effect))
}

fn open_stages(rollout: &Rollout) -> impl Iterator<Item = &SubclusterRollout> {
    rollout.subclusters.iter().filter(|stage| stage.state.is_underway())
}

fn rings_to_come(stage: &SubclusterRollout) -> impl Iterator<Item = &RolloutRing> {
    stage.rings.iter().filter(|ring| !ring.reached && !ring.nodes.is_empty())
}

/// Returns all commits of both repositories that the running rollout of a revision brings.
fn commits(rollout: &Rollout) -> Vec<&RunningCommit> {
    open_stages(rollout).flat_map(|stage| &stage.running).collect()
}

fn aborting(rollout: &Rollout, name: &str, has_several: bool) -> Question {
    let Rollout { repo, revision, nodes, .. } = rollout;
    let from = rollout.subclusters.iter().filter_map(|stage| stage.from).min();
    let (action, name, difference) = match from {
        Some(from) if has_several => {
            let name = format!("everything in this rollout, which is {name},");
            ("Roll back the rollout".to_owned(), name, format!("compare?from={from}&to={revision}"))
        }
        _ => (format!("Roll back r{revision}"), name.to_owned(), format!("commit/{revision}")),
    };
    let effects = vec![
        format!(
            "The services that {name} changes are pinned, until you revert or retry it. No further node gets the change."
        ),
        "The nodes that have the change restore their previous files, and reload the services concerned.".to_owned(),
    ];
    let difference = Some(repo_address(repo, &difference));
    Question { action, effects, nodes: nodes.keys().cloned().collect(), difference }
}

fn promoting(rollout: &Rollout, name: &str) -> Question {
    let mut effects = vec!["The current ring passes now, even if its nodes are not healthy.".to_owned()];
    let mut nodes = Vec::new();
    for stage in open_stages(rollout).filter(|stage| !stage.rings.is_empty()) {
        let next = rings_to_come(stage).next();
        nodes.extend(next.iter().flat_map(|ring| ring.nodes.clone()));
        effects.push(match next {
            Some(ring) => format!("In the subcluster {}, the ring `{}` gets {name}.", stage.subcluster, ring.name),
            None => format!(
                "In the subcluster {}, the rollout ends. A later failure no longer rolls {name} back.",
                stage.subcluster
            ),
        });
    }
    Question { action: format!("Promote r{}", rollout.revision), effects, nodes, difference: None }
}

fn resuming(rollout: &Rollout, name: &str) -> Question {
    let mut effects = Vec::new();
    let mut nodes = Vec::new();
    for stage in open_stages(rollout) {
        effects.push(format!(
            "In the subcluster {}, the remaining rings get {name}, one after the other.",
            stage.subcluster
        ));
        nodes.extend(rings_to_come(stage).flat_map(|ring| ring.nodes.clone()));
    }
    Question { action: format!("Resume the rollout of r{}", rollout.revision), effects, nodes, difference: None }
}
