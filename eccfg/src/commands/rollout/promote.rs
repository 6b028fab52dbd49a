//! `eccfg rollout promote`.

use ec_wire::name_lists::with_commas;
use ec_wire::verdict::{self, RunningCommit};
use ec_wire::{RevisionSpec, Rollout, RolloutAction, RolloutStage, SubclusterRollout};

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;
use crate::prompt::yes_or_no;

/// What a promotion does in one subcluster.
#[derive(Debug, PartialEq, Eq)]
struct Release {
    subcluster: String,
    commits: Vec<RunningCommit>,
    /// Those of the next ring. Empty in the last ring.
    nodes: Vec<String>,
}

pub(super) async fn run(
    client: &ConfigClient,
    repo: &str,
    revision: Option<&RevisionSpec>,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let releases = read(client, repo, revision).await?;
    let has_others = releases.iter().flat_map(|release| &release.commits).any(|commit| !commit.own);
    let lines: Vec<String> = releases.iter().map(Release::describe).collect();
    if let Some(terminal) = cx.ui.terminal().filter(|_| has_others) {
        let question = format!("{}. Not all of that is yours. Promote it?", lines.join(". "));
        let is_wanted = yes_or_no(terminal, &question, false);
        if !is_wanted.map_err(|error| CommandError::caused_by("cannot read the answer", error))? {
            return Err(CommandError::failed("nothing was promoted"));
        }
        if read(client, repo, revision).await? != releases {
            return Err(CommandError::failed("the rollout has moved on meanwhile, and nothing was promoted"));
        }
    }
    client.change_rollout(repo, RolloutAction::Promote).await?;
    cx.ui.progress(format!("The rollout of {repo} is promoted to the next ring"))?;
    lines.into_iter().try_for_each(|line| cx.ui.progress(line))?;
    Ok(0)
}

/// Fails if a revision is named, and no running rollout brings it.
async fn read(
    client: &ConfigClient,
    repo: &str,
    revision: Option<&RevisionSpec>,
) -> Result<Vec<Release>, CommandError> {
    let rollouts = match revision {
        Some(revision) => vec![require_running(client.rollout(repo, revision).await?)?],
        // The promotion itself says whether a rollout runs, and whether the account may promote it.
        None => {
            let own = super::read(client, repo, None).await.unwrap_or_default();
            [own, super::pending_global(client, repo).await].concat()
        }
    };
    let mut releases: Vec<Release> = Vec::new();
    for stage in rollouts.into_iter().flat_map(|rollout| rollout.subclusters).filter(is_running) {
        if !stage.running.is_empty() && releases.iter().all(|known| known.subcluster != stage.subcluster) {
            let next = stage.rings.into_iter().find(|ring| !ring.reached);
            let nodes = next.map(|ring| ring.nodes).unwrap_or_default();
            releases.push(Release { subcluster: stage.subcluster, commits: stage.running, nodes });
        }
    }
    Ok(releases)
}

fn is_running(stage: &SubclusterRollout) -> bool {
    matches!(stage.state, RolloutStage::Running | RolloutStage::Paused)
}

fn require_running(rollout: Rollout) -> Result<Rollout, CommandError> {
    if rollout.subclusters.iter().any(is_running) {
        return Ok(rollout);
    }
    let Rollout { repo, revision, subclusters, .. } = &rollout;
    let message = format!("no running rollout brings r{revision} of {repo}");
    Err(match subclusters.iter().find_map(|stage| Some((stage, verdict::queue(stage)?))) {
        Some((stage, queue)) => {
            CommandError::failed(format!("{message}: {queue}")).or_hint(&verdict::ways_out(&stage.subcluster))
        }
        None => {
            CommandError::failed(message).or_hint(&format!("`eccfg rollout {revision} --repo {repo}` shows its state"))
        }
    })
}

impl Release {
    fn describe(&self) -> String {
        let commits = with_commas(&self.commits.iter().map(ToString::to_string).collect::<Vec<_>>());
        if self.nodes.is_empty() {
            return format!("This ends the rollout of {commits}");
        }
        format!("This releases {commits} to {}", with_commas(&self.nodes))
    }
}
