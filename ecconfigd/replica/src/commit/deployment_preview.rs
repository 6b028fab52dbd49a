//! Builds and validates a deployment on drafts that are never committed.
//!
//! A job deploys `global` first, and then the subclusters. The preview of a subcluster takes the same steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use config_plan::gate::GateLimits;
use ec_wire::{Mistake, Revert};
use repos::{Change, Draft, Oid};

use super::access::Client;
use super::build::{BatchBuilder, Candidate};
use super::deployment::{Prepared, only_part};
use super::gate_check::file_mistake;
use super::types::{CommitRequest, RepoChange};
use crate::actor::Actor;
use crate::entry::{ActorRecord, Author, RepoName};
use crate::error::{Error, Result};
use crate::request::{Deployment, Purpose};
use crate::state::State;
use crate::{revisions, source};

const INCLUDES_GLOBAL: &str = "the commit also changes global, and this preview assumes that global is deployed first";

/// What a deployment would do.
#[derive(Default)]
pub struct TriedDeployment {
    pub changes: Vec<Change>,
    /// Why it would be refused.
    pub mistakes: Vec<Mistake>,
    pub notes: Vec<Mistake>,
    /// `None` unless the gate accepts the deployed tree.
    pub trees: Option<TriedTrees>,
    /// Those of `global`, if the same commit of the source changes it too.
    pub global_trees: Option<TriedTrees>,
}

/// The trees of a repository before and after a deployment.
pub struct TriedTrees {
    /// Has the objects of both.
    pub draft: Draft,
    pub present: Oid,
    pub deployed: Oid,
    /// The deployment is known to be a revert.
    pub is_revert: bool,
}

/// `global` is the tree that the same commit has for that repository. `reader` must be allowed to read all that the gate
/// may quote. Blocks.
pub(crate) fn try_deployment(
    state: Arc<State>,
    limits: GateLimits,
    time_ms: u64,
    request: &CommitRequest,
    global: Option<&RepoChange>,
    reader: Actor,
) -> Result<TriedDeployment> {
    let Purpose::Deployment(deployment) = &request.purpose else {
        return Err(Error::Invalid("the request is no deployment".into()));
    };
    let (repo, _) = only_part(request)?;
    let mut builder = BatchBuilder::beside_queue(state, limits, time_ms, reader.clone())?;
    let mut tried = TriedDeployment::default();
    match builder.try_deployment(request, deployment, global, reader, &mut tried) {
        Ok(()) => {}
        Err(Error::Refused { mistakes }) => tried.mistakes.extend(mistakes),
        Err(error @ (Error::Forbidden(_) | Error::UseTheSource(_))) => {
            tried.mistakes.push(file_mistake(repo, String::new(), error.to_string()))
        }
        Err(error) => return Err(error),
    }
    Ok(tried)
}

impl BatchBuilder {
    /// Fills in what is known until the deployment is refused.
    fn try_deployment(
        &mut self,
        request: &CommitRequest,
        deployment: &Deployment,
        global: Option<&RepoChange>,
        reader: Actor,
        tried: &mut TriedDeployment,
    ) -> Result<()> {
        let (repo, change) = only_part(request)?;
        let global_change = global.map(|change| self.change_of_global(change)).transpose()?.flatten();
        if let Some([_, deployed]) = global_change {
            tried.notes.push(file_mistake(repo, String::new(), INCLUDES_GLOBAL.to_owned()));
            self.client = self.deployer(&RepoName::global(), reader.clone())?;
            self.assume_global(deployed, &request.author)?;
        }

        self.client = self.deployer(repo, reader)?;
        let present = self.pending_repo(repo)?.tree;
        let Prepared { candidate, message, judgement, .. } = self.prepare(repo, change, &request.author, deployment)?;
        let is_revert = self.is_revert(repo, &candidate, &message)?;
        tried.changes = candidate.changes.clone();
        tried.mistakes = judgement.objections;
        tried.notes.extend(judgement.notes);
        if let Some(facts) = judgement.lateness {
            tried.notes.push(file_mistake(repo, String::new(), format!("{facts}, so it is late until it is merged")));
        }
        let deployed = candidate.tree;
        let candidates = BTreeMap::from([(repo.clone(), candidate)]);
        tried.notes.extend(self.ask_gate(&candidates, false, None)?.unwrap_or_default());
        tried.trees = self.take_trees(repo, [present, deployed], is_revert);
        tried.global_trees = global_change.and_then(|trees| self.take_trees(&RepoName::global(), trees, false));
        Ok(())
    }

    /// Whether nodes would get the candidate as a revert.
    fn is_revert(&mut self, repo: &RepoName, candidate: &Candidate, message: &str) -> Result<bool> {
        if candidate.changes.is_empty() || !Revert::is_claimed_by(message) {
            return Ok(false);
        }
        let state = self.state.clone();
        let view = self.view.clone();
        revisions::would_undo(&state, &view, &mut self.pending_repo(repo)?.draft, repo, candidate.head)
    }

    /// Returns the present and the deployed tree of `global`, if they differ in more than what the cluster owns.
    fn change_of_global(&mut self, change: &RepoChange) -> Result<Option<[Oid; 2]>> {
        let global = RepoName::global();
        let view = self.view.clone();
        let source = self.source_tree(&global, change)?;
        let pending = self.pending_repo(&global)?;
        let present = pending.tree;
        let deployed = source::deployed_tree(&mut pending.draft, &view, &global, source, present)?;
        let differences = source::differences(&pending.draft, &global, present, deployed)?;
        Ok((!differences.is_empty()).then_some([present, deployed]))
    }

    /// Lets further checks see this tree of `global`. It has to pass the gate, whose limits protect the parsers. Other
    /// objections and the notes are left to the preview of `global`.
    fn assume_global(&mut self, tree: Oid, author: &Author) -> Result<()> {
        let global = RepoName::global();
        let signature = self.signature(author);
        let candidate = self.candidate_of_tree(&global, tree, signature.clone(), signature, "Preview")?;
        self.ask_gate(&BTreeMap::from([(global.clone(), candidate)]), false, None)?;
        self.pending_repo(&global)?.tree = tree;
        Ok(())
    }

    /// The client of a dry run: the source's account if there is one, and otherwise the reader without its limits.
    fn deployer(&self, repo: &RepoName, reader: Actor) -> Result<Client> {
        let Some(user) = self.state.source(repo)?.and_then(|source| source.account) else {
            return Ok(Client { actor: reader, permissions: None });
        };
        Client::of(&self.state, Actor::Client(Arc::new(ActorRecord { user, ..ActorRecord::default() })))
    }

    fn take_trees(&mut self, repo: &RepoName, [present, deployed]: [Oid; 2], is_revert: bool) -> Option<TriedTrees> {
        self.pending.remove(repo).map(|pending| TriedTrees { draft: pending.draft, present, deployed, is_revert })
    }
}
