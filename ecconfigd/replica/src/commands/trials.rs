//! Trial runs: nodes check revisions that `main` does not have.
//!
//! The revisions are stored under references of their own, which every server then has and nodes can fetch, until all
//! nodes have answered. No target names them.

use std::collections::BTreeMap;
use std::sync::Arc;

use config_plan::gate::GateLimits;
use ec_wire::sync::blocking;
use repos::{Oid, RefName};

use super::Order;
use crate::actor::Actor;
use crate::commit::{BatchBuilder, CommitRequest, Propose as _, PushOutcome, PushPack, PushRequest, Trial, open_pack};
use crate::core::Core;
use crate::delegation::CommandId;
use crate::entry::{ChangeSet, Head, NodeName, NodeRecord, Op, Outcome, PackSource, RefUpdate, RepoName, RepoUpdate};
use crate::error::{Error, Result};
use crate::revisions::{self, Heads};
use crate::state::State;

/// The references of trial runs. Clients cannot push to them.
const NAMESPACE: &str = "refs/try/";
/// A later trial run removes references whose server was lost, this long after they were made.
const LOST_AFTER_MS: u64 = 24 * 3600 * 1000;

/// What revisions are built with: the newest state, the actor, and an unused reference.
struct Basis {
    state: Arc<State>,
    gate: GateLimits,
    time_ms: u64,
    actor: Actor,
    name: RefName,
}

impl Basis {
    fn builder(self) -> Result<(BatchBuilder, RefName)> {
        let builder = BatchBuilder::new(self.state, self.gate, self.time_ms, self.actor)?;
        Ok((builder, self.name))
    }
}

/// The revisions of trial runs.
#[derive(Clone, Copy)]
pub struct Trials<'a> {
    core: &'a Core,
}

impl Core {
    pub fn trials(&self) -> Trials<'_> {
        Trials { core: self }
    }
}

impl Trials<'_> {
    /// Builds and stores what a commit would make, on the newest `main`. `None` if that changes nothing.
    pub async fn store(self, actor: &Actor, request: CommitRequest) -> Result<Option<Trial>> {
        let basis = self.trial_basis(actor).await?;
        let build = move || {
            let (builder, name) = basis.builder()?;
            builder.trial_of_commit(&request, name)
        };
        let Some(mut trial) = blocking(build).await.map_err(Error::internal)?? else { return Ok(None) };
        self.keep(actor, &mut trial).await?;
        Ok(Some(trial))
    }

    /// The same for a push to `main`, or why that would be refused.
    pub async fn store_pushed(
        self,
        actor: &Actor,
        request: PushRequest,
    ) -> Result<std::result::Result<Trial, PushOutcome>> {
        let basis = self.trial_basis(actor).await?;
        let pack = self.pack_of(actor, &request).await?;
        let uploaded = if let PushPack::Upload(id) = &pack { Some(*id) } else { None };
        let build = move || {
            let (builder, name) = basis.builder()?;
            builder.trial_of_push(&request, &pack, name)
        };
        let stored = match blocking(build).await.map_err(Error::internal)? {
            Ok(Ok(mut trial)) => self.keep(actor, &mut trial).await.map(|()| Ok(trial)),
            other => other,
        };
        if let (Some(upload), Err(_) | Ok(Err(_))) = (uploaded, &stored) {
            self.core.writer(actor).abort_upload(upload).await;
        }
        stored
    }

    /// Returns the files that take the place of a changed one, by node. `tried` are the heads of a stored trial. Blocks.
    pub fn overriding_files(
        self,
        tried: &BTreeMap<RepoName, Head>,
        nodes: &[NodeName],
    ) -> Result<BTreeMap<String, Vec<String>>> {
        let view = self.core.view();
        let mut by_subcluster: BTreeMap<&RepoName, Vec<&NodeRecord>> = BTreeMap::new();
        for node in nodes.iter().filter_map(|name| view.nodes.get(name)) {
            by_subcluster.entry(&node.subcluster).or_default().push(node);
        }

        let mut found = BTreeMap::new();
        for (subcluster, nodes) in by_subcluster {
            let mut before = Heads::new();
            let mut after = Heads::new();
            for repo in [subcluster.clone(), RepoName::global()] {
                let newest = view.head(&repo).ok_or_else(|| Error::no_repo(&repo))?;
                after.insert(repo.clone(), tried.get(&repo).copied().unwrap_or(newest));
                before.insert(repo, newest);
            }
            for (node, impact) in nodes.iter().zip(revisions::compare_plans(&view, &nodes, &before, &after)?) {
                found.insert(node.name.to_string(), impact.overridden.into_values().collect());
            }
        }
        Ok(found)
    }

    async fn pack_of(self, actor: &Actor, request: &PushRequest) -> Result<PushPack> {
        let Some(path) = request.quarantine.as_ref().and_then(|quarantine| quarantine.pack_file()) else {
            return Ok(PushPack::None);
        };
        let path = path.to_owned();
        let opened = blocking(move || open_pack(&path)).await.map_err(Error::internal)?;
        match opened.map_err(Error::internal)? {
            (_, Some(bytes)) => Ok(PushPack::Inline(bytes)),
            (file, None) => {
                Ok(PushPack::Upload(self.core.writer(actor).upload(tokio::fs::File::from_std(file)).await?))
            }
        }
    }

    async fn trial_basis(self, actor: &Actor) -> Result<Basis> {
        self.core.ensure_writable()?;
        self.core.catch_up().await?;
        self.remove_lost_trials().await;
        let state = Arc::clone(&self.core.inner.proposer.state);
        let random = state.environment().random().map_err(Error::internal)?;
        let name = format!("{NAMESPACE}{}-{}", self.core.clock_ms(), hex::encode(random));
        Ok(Basis {
            state,
            gate: self.core.inner.options.limits.gate,
            time_ms: self.core.inner.proposer.wall_ms(),
            actor: actor.clone(),
            name: RefName::try_from(name).map_err(Error::internal)?,
        })
    }

    async fn keep(self, actor: &Actor, trial: &mut Trial) -> Result<()> {
        for (repo, pack) in std::mem::take(&mut trial.batch.large) {
            let upload = self.core.writer(actor).upload(pack).await?;
            trial.batch.insert_pack(Op::Pack { repo, source: PackSource::Upload(upload) });
        }
        let (ops, attachments) = (std::mem::take(&mut trial.batch.ops), std::mem::take(&mut trial.batch.attachments));
        // The command that follows is recorded with its author; this is no change of the configuration.
        let outcomes = self.core.writer(&Actor::Server).propose(ops, attachments).await?;
        let failed = outcomes.into_iter().find(|outcome| !matches!(outcome, Outcome::Done | Outcome::Changed(_)));
        match failed {
            None => Ok(()),
            Some(Outcome::Refused(why)) => Err(Error::NotPossible(why)),
            Some(other) => Err(Error::Internal(format!("unexpected outcome for a trial run: {other:?}"))),
        }
    }

    /// Sends the command that has nodes check stored revisions, and removes these when all nodes have answered.
    pub async fn run(self, actor: &Actor, trial: Trial, order: Order) -> Result<CommandId> {
        let sent = self.core.commands().send(actor, order).await;
        let (core, id) = (self.core.clone(), sent.as_ref().ok().copied());
        tokio::spawn(async move {
            let ended = async {
                if let Some(id) = id {
                    core.commands().done(id).await;
                }
                let heads = trial.heads.iter().map(|(repo, head)| (repo.clone(), head.commit));
                core.trials().remove_trial(heads, &trial.name).await;
            };
            core.inner.stopping.run_until_cancelled(ended).await;
        });
        sent
    }

    async fn remove_trial(self, revisions: impl Iterator<Item = (RepoName, Oid)> + Send, name: &RefName) {
        let removed = |(repo, old)| {
            let refs = vec![RefUpdate { name: name.clone(), old, new: Oid::NULL }];
            RepoUpdate { repo, refs, revision: None }
        };
        let updates: Vec<RepoUpdate> = revisions.map(removed).collect();
        let set = ChangeSet { updates, unchanged: BTreeMap::new(), idempotency: None };
        if let Err(error) = self.core.writer(&Actor::Server).propose_one(Op::Change(set)).await {
            tracing::info!("the revisions of a trial run are removed later: {error}");
        }
    }

    async fn remove_lost_trials(self) {
        let now_ms = self.core.clock_ms();
        let is_lost = |name: &RefName| {
            let made_ms = name.as_str().strip_prefix(NAMESPACE).and_then(|rest| rest.split('-').next()?.parse().ok());
            made_ms.is_some_and(|made_ms: u64| made_ms.saturating_add(LOST_AFTER_MS) < now_ms)
        };
        let view = self.core.view();
        for (repo, state) in view.repos.iter() {
            for (name, tip) in state.refs.iter().filter(|(name, _)| is_lost(name)) {
                self.remove_trial(std::iter::once((repo.clone(), *tip)), name).await;
            }
        }
    }
}
