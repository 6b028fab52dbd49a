//! Pauses, resumes, promotes, aborts, retries and confirms. The steps that change nodes ask first.

use std::collections::BTreeSet;

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_wire::name_lists::with_commas;
use ec_wire::{
    AbortRequest, ConfirmRequest, NodeInfo, RetryRequest, Rollout, RolloutAction, RolloutRequest, RolloutRing, Stop,
    SubclusterRollout,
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
    let action = match fields.get("step") {
        "confirm" => {
            visit.send(Method::POST, &format!("/api/v1/repos/{repo}/confirm"), &ConfirmRequest { revision }).await?;
            return Ok(Redirect::to(BACK).into_response());
        }
        "retry" => return retry(&visit, &repo, revision, &fields).await,
        "pause" => RolloutAction::Pause,
        "resume" => RolloutAction::Resume,
        "abort" => RolloutAction::Abort,
        "promote" => RolloutAction::Promote,
        _ => return Err(ApiError::new(Code::Invalid, "the form names no step")),
    };
    let mut aborted = AbortRequest { revision };
    if action != RolloutAction::Pause {
        let revision = revision.ok_or_else(|| ApiError::new(Code::Invalid, "the form names no revision"))?;
        let shown = progress(&visit, repo.as_str(), revision).await?;
        if brings_others(&shown.rollout) {
            aborted.revision = None;
        }
        let question = question(&visit, &shown, action).await?;
        if let Some(asking) = question.unless_agreed(&visit, &fields, BACK) {
            return Ok(asking);
        }
    }
    if action == RolloutAction::Abort {
        visit.send(Method::POST, &format!("/api/v1/repos/{repo}/abort"), &aborted).await?;
    } else {
        visit.send(Method::POST, &format!("/api/v1/repos/{repo}/rollout"), &RolloutRequest { action }).await?;
    }
    Ok(Redirect::to(BACK).into_response())
}

async fn retry(visit: &Visit, repo: &RepoName, revision: Option<u64>, fields: &Fields) -> Result<Response, ApiError> {
    let stops: Vec<Stop> = visit.get(&format!("/api/v1/repos/{repo}/stops")).await?;
    let mut effects = Vec::new();
    for Stop { subcluster, commits, reason, .. } in &stops {
        let commits = with_commas(&commits.iter().map(ToString::to_string).collect::<Vec<_>>());
        effects.push(format!(
            "In the subcluster {subcluster}, the rings get {commits} again. That has stopped before: {reason}"
        ));
    }
    let difference = revision.map(|revision| repo_address(repo.as_str(), &format!("commit/{revision}")));
    let question = Question { action: "Retry the rollout".to_owned(), effects, nodes: Vec::new(), difference };
    if let Some(asking) = question.unless_agreed(visit, fields, BACK) {
        return Ok(asking);
    }
    visit.send(Method::POST, &format!("/api/v1/repos/{repo}/retry"), &RetryRequest::default()).await?;
    Ok(Redirect::to(BACK).into_response())
}

async fn question(visit: &Visit, shown: &Progress, action: RolloutAction) -> Result<Question, ApiError> {
    let rollout @ Rollout { repo, revision, .. } = &shown.rollout;
    if rollout.confirm_within.is_none() && open_stages(rollout).next().is_none() {
        return Err(ApiError::new(Code::NotPossible, format!("the rollout of r{revision} of {repo} has ended")));
    }
    let name = match &shown.commit {
        _ if brings_others(rollout) => format!("{} of {repo}", numbers(rollout)),
        Some(commit) => format!("r{revision} of {repo} (“{}”)", subject(&commit.message)),
        None => format!("r{revision} of {repo}"),
    };
    if action == RolloutAction::Abort {
        return Ok(aborting(rollout, &name));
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

fn open_stages(rollout: &Rollout) -> impl Iterator<Item = &SubclusterRollout> {
    rollout.subclusters.iter().filter(|stage| stage.state.is_underway())
}

fn rings_to_come(stage: &SubclusterRollout) -> impl Iterator<Item = &RolloutRing> {
    stage.rings.iter().filter(|ring| !ring.reached && !ring.nodes.is_empty())
}

fn changes(rollout: &Rollout) -> BTreeSet<u64> {
    rollout.subclusters.iter().flat_map(|stage| stage.changes.iter().copied()).collect()
}

fn numbers(rollout: &Rollout) -> String {
    changes(rollout).iter().map(|change| format!("r{change}")).collect::<Vec<_>>().join(", ")
}

fn brings_others(rollout: &Rollout) -> bool {
    changes(rollout).iter().any(|change| *change != rollout.revision)
}

fn aborting(rollout: &Rollout, name: &str) -> Question {
    let Rollout { repo, revision, nodes, .. } = rollout;
    let from = rollout.subclusters.iter().filter_map(|stage| stage.from).min();
    let (numbers, name, difference) = match (from, changes(rollout).last()) {
        (Some(from), Some(last)) if brings_others(rollout) => {
            let name = format!("everything in this rollout, including {name},");
            (numbers(rollout), name, format!("compare?from={from}&to={}", last.max(revision)))
        }
        _ => (format!("r{revision}"), name.to_owned(), format!("commit/{revision}")),
    };
    let effects = vec![
        format!(
            "The services that {name} changes are pinned, until you revert or retry it. No further node gets the change."
        ),
        "The nodes that have the change restore their previous files, and reload the services concerned.".to_owned(),
    ];
    let difference = Some(repo_address(repo, &difference));
    Question { action: format!("Roll back {numbers}"), effects, nodes: nodes.keys().cloned().collect(), difference }
}

fn promoting(rollout: &Rollout, name: &str) -> Question {
    let mut effects = vec!["The current ring passes now, even if its nodes are not healthy.".to_owned()];
    let mut nodes = Vec::new();
    for stage in open_stages(rollout).filter(|stage| !stage.at_once && !stage.rings.is_empty()) {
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
