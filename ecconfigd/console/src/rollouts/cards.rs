//! The page Rollouts: a card for each subcluster, with all that is unfinished there in either of its repositories.

use axum::response::Response;
use config_documents::schema::rollout_policy;
use ec_daemon::client::escape;
use ec_wire::name_lists::with_commas;
use ec_wire::{GLOBAL, NodeHealth, NodeInfo, RepoInfo, Rollout, RolloutStage, RolloutState, RolloutSummary, Stop};
use ecconfigd_api::problem::{ApiError, Code};
use futures::future::join_all;
use maud::{Html, html};
use serde::Serialize;

use super::{Progress, commit_link, confirmation, explain_failures, progress, stop_note};
use crate::frame::{Page, Section};
use crate::parts::{Tone, badge};
use crate::visit::Visit;

#[derive(Serialize)]
#[serde(transparent)]
struct Cards {
    cards: Vec<Card>,
    /// Why other subclusters are not shown.
    #[serde(skip)]
    missing: Vec<String>,
}

#[derive(Serialize)]
struct Card {
    subcluster: String,
    /// The newest revision of the running rollout, or else the newest of the subcluster's repository.
    #[serde(flatten)]
    current: Progress,
    queued: Vec<Revision>,
    stops: Vec<Stop>,
    /// Those that wait for a confirmation.
    unconfirmed: Vec<Rollout>,
    /// The nodes that have failed with any revision, also where nothing is pinned for that.
    failed_nodes: Vec<String>,
}

#[derive(Clone, Serialize)]
struct Revision {
    repo: String,
    revision: u64,
}

/// The revisions of both repositories that are not final in a subcluster, oldest first.
#[derive(Default)]
struct Unfinished {
    running: Vec<Revision>,
    queued: Vec<Revision>,
    unconfirmed: Vec<Revision>,
}

pub(crate) async fn page(visit: Visit) -> Result<Response, ApiError> {
    let repos: Vec<RepoInfo> = visit.get("/api/v1/repos").await?;
    let of_global = summaries(&visit, GLOBAL).await?;
    let nodes: Vec<NodeInfo> = unless_hidden(visit.get("/api/v1/nodes").await)?;
    let subclusters: Vec<&RepoInfo> = repos.iter().filter(|repo| repo.name != GLOBAL && repo.revision > 0).collect();
    let answers = join_all(subclusters.iter().map(|repo| card(&visit, repo, &of_global, &nodes))).await;
    let mut cards = Vec::new();
    let mut missing = Vec::new();
    for (repo, answer) in subclusters.iter().zip(answers) {
        match answer {
            Ok(card) => cards.push(card),
            Err(error) if error.code() == Code::Forbidden => {
                missing.push(format!("The rollout of {} is hidden from your account.", repo.name));
            }
            Err(error) => missing.push(format!("The rollout of {} is unknown: {}", repo.name, error.problem().detail)),
        }
    }
    if subclusters.is_empty() {
        missing.push("All subclusters are hidden from your account.".to_owned());
    }
    explain_failures(&visit, cards.iter_mut().map(|card| &mut card.current).collect()).await?;
    Ok(visit.show(&Cards { cards, missing }))
}

async fn card(
    visit: &Visit,
    repo: &RepoInfo,
    of_global: &[RolloutSummary],
    nodes: &[NodeInfo],
) -> Result<Card, ApiError> {
    let name = &repo.name;
    let mut unfinished = Unfinished::default();
    unfinished.add(name, GLOBAL, of_global);
    unfinished.add(name, name, &summaries(visit, name).await?);

    let newest = Revision { repo: name.clone(), revision: repo.revision };
    let current = unfinished.running.last().unwrap_or(&newest);
    let current = progress(visit, &current.repo, current.revision, Some(name)).await?;
    let mut unconfirmed = Vec::new();
    for Revision { repo, revision } in &unfinished.unconfirmed {
        unconfirmed.push(visit.get(&format!("/api/v1/repos/{}/rollouts/{revision}", escape(repo))).await?);
    }
    let stops = unless_hidden(visit.get(&format!("/api/v1/repos/{}/stops", escape(name))).await)?;
    let failed = nodes.iter().filter(|node| node.subcluster == *name && node.health == Some(NodeHealth::Failed));
    let failed_nodes = failed.map(|node| node.name.clone()).collect();
    Ok(Card { subcluster: name.clone(), current, queued: unfinished.queued, stops, unconfirmed, failed_nodes })
}

async fn summaries(visit: &Visit, repo: &str) -> Result<Vec<RolloutSummary>, ApiError> {
    unless_hidden(visit.get(&format!("/api/v1/repos/{}/rollouts", escape(repo))).await)
}

fn unless_hidden<T>(answer: Result<Vec<T>, ApiError>) -> Result<Vec<T>, ApiError> {
    match answer {
        Err(error) if error.code() == Code::Forbidden => Ok(Vec::new()),
        answer => answer,
    }
}

impl Unfinished {
    /// `summaries` are those of `repo`, newest first.
    fn add(&mut self, subcluster: &str, repo: &str, summaries: &[RolloutSummary]) {
        for summary in summaries.iter().rev() {
            let Some(stage) = summary.subclusters.iter().find(|stage| stage.subcluster == subcluster) else { continue };
            let revision = Revision { repo: repo.to_owned(), revision: summary.revision };
            if summary.unconfirmed && !stage.state.is_lost() {
                self.unconfirmed.push(revision.clone());
            }
            match stage.state {
                RolloutStage::Running | RolloutStage::Paused => self.running.push(revision),
                RolloutStage::Waiting => self.queued.push(revision),
                _ => {}
            }
        }
    }
}

impl Page for Cards {
    fn title(&self) -> String {
        "Rollouts".into()
    }

    fn section(&self) -> Section {
        Section::Rollouts
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Rollouts" }
            div #live data-live data-every="2" {
                @for card in &self.cards { (card.section(visit)) }
                @for why in &self.missing { p.empty { (why) } }
            }
            p.hint {
                "Nodes get each change in groups, called rings: one node, half of the others, and the rest, unless "
                code { (rollout_policy::FILE) } " defines other rings. A service that fails stays at its last good revision."
            }
        }
    }
}

impl Card {
    fn section(&self, visit: &Visit) -> Html {
        let Rollout { repo, revision, .. } = &self.current.rollout;
        html! {
            section.rollout {
                h2 { (self.subcluster) " " (self.state()) }
                @for stop in &self.stops { (stop_note(stop)) }
                @if !self.stops.is_empty() { (self.current.steps(visit, &self.subcluster, &[("retry", "Retry…")])) }
                @if self.has_earlier_failure() {
                    p { "Another change has failed on " a href="/nodes" { (with_commas(&self.failed_nodes)) } "." }
                }
                @for rollout in &self.unconfirmed { (confirmation(visit, rollout)) }
                p { (commit_link(repo, *revision)) " " (self.current.commit()) }
                (self.current.on_nodes(visit))
                @if !self.queued.is_empty() {
                    p { "Queued: " @for one in &self.queued { span.item { (commit_link(&one.repo, one.revision)) } } }
                }
                p {
                    span.item { (super::history_link(visit, &self.subcluster)) }
                    span.item { (super::history_link(visit, GLOBAL)) }
                }
            }
        }
    }

    /// Whether a node still fails with another revision than the one that is shown.
    fn has_earlier_failure(&self) -> bool {
        !self.failed_nodes.is_empty() && self.current.rollout.state == RolloutState::Done
    }

    /// A later commit hides nothing that needs a person.
    fn state(&self) -> Html {
        let is_underway = self.current.rollout.subclusters.iter().any(|stage| stage.state.is_underway());
        if !self.stops.is_empty() {
            badge(Tone::Bad, "stopped")
        } else if self.has_earlier_failure() {
            badge(Tone::Bad, "failed")
        } else if !self.unconfirmed.is_empty() && !is_underway {
            badge(Tone::Busy, "unconfirmed")
        } else {
            self.current.state()
        }
    }
}
