//! The leader's task for pools. In rounds, it removes silent members, marks healthy ones as ready, and makes the
//! repositories follow the records.
//!
//! Invariants:
//! * What is due follows from the records and the repositories alone, so a new leader continues where the former one ended.
//! * A round commits for all members together, and a pause follows it. So many arrivals make few commits.
//! * A member whose entry the gate refuses holds up no other one, and is tried again when something has changed.
//! * Facts are removed after the entry, because templates read the facts of the nodes that `cluster.toml` names.

mod due;
mod live_trees;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use self::due::{Due, Subject};
use super::owed::{self, Change, Owed};
use super::{NodeEntries, add_entries, reason};
use crate::actor::Actor;
use crate::core::Core;
use crate::entry::{Head, NodeName, PoolChange, PoolRecord, RepoName};
use crate::error::{Error, Result};
use crate::pool_silence::Silences;
use crate::revisions;
use crate::rollout;
use crate::verdict::evidence::{Contacts, NodeEvidence, SILENT_AFTER, parse_reports};

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// For causes outside of the repositories and the targets, such as a report of an agent.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// After a round, the gate is left to other commits for so many times as long as the round has taken.
const IDLE_FACTOR: u32 = 2;
/// The longest pause for that reason. A balancer must not wait for long, even after a round that has stalled.
const MAX_IDLE: Duration = Duration::from_secs(10);
/// Enough to find one refused member among thousands. If a template fails for all members, the search ends here.
const MAX_SPLITS: usize = 12;

/// What a leader remembers between two rounds.
#[derive(Default)]
struct Memory {
    silences: Silences,
    /// By pool and member.
    refusals: BTreeMap<(String, Subject, NodeName), Refusal>,
    /// By pool: the inputs and the members, all of them ready, for which nothing was due.
    settled: BTreeMap<String, (Inputs, Vec<NodeName>)>,
}

struct Refusal {
    error: Error,
    inputs: Inputs,
    at: Instant,
}

/// What the verdict on a commit depends on: the heads of the repositories, and the serials of the targets.
type Inputs = (Vec<Head>, Vec<u64>);

impl NodeEntries {
    /// Maintains the pools while this server leads. Never returns.
    pub async fn maintain_pools(&self, core: &Core) {
        let mut memory = Memory::default();
        loop {
            sleep(ROUND_INTERVAL).await;
            let pools = core.pools().all();
            if pools.is_empty() || !core.is_leader() || core.quorum().ensure_connected().is_err() {
                memory = Memory::default();
                continue;
            }
            let contacts = Arc::new(core.agents().contacts().await);
            let begun = Instant::now();
            if let Err(error) = remove_silent(core, &contacts, &mut memory.silences).await {
                tracing::warn!("silent members of pools are not removed: {}", Chain(&error));
            }
            for pool in &pools {
                if let Err(error) = self.maintain(core, pool, &contacts, &mut memory).await {
                    tracing::warn!(pool = pool.name, "a pool waits: {}", Chain(&error));
                }
            }
            memory.refusals.retain(|(pool, ..), _| core.pools().get(pool).is_some());
            memory.settled.retain(|pool, _| core.pools().get(pool).is_some());
            sleep((begun.elapsed() * IDLE_FACTOR).min(MAX_IDLE)).await;
        }
    }

    async fn maintain(
        &self,
        core: &Core,
        pool: &Arc<PoolRecord>,
        contacts: &Arc<Contacts>,
        memory: &mut Memory,
    ) -> Result<()> {
        let actor = Actor::pool(&pool.name);
        mark_ready(core, pool, contacts).await?;

        let due = read_due(core, pool, memory).await?;
        memory.refusals.retain(|(name, subject, node), _| *name != pool.name || due.of(*subject).contains(node));
        if due.is_empty() && pool.tokens.is_empty() && core.pools().view().members_of_pool(&pool.name).next().is_none()
        {
            let forget = PoolChange::Forget { pool: pool.name.clone() };
            return core.pools().change(&actor, forget, "pool", &pool.name).await;
        }
        if !due.is_empty() {
            let _turn = self.turn.lock().await;
            if !self.have_begun(core).await? {
                add_entries(core, &actor, BTreeMap::new(), true).await?;
            }
            for subject in Subject::ALL {
                commit_due(core, pool, subject, due.of(subject), memory).await?;
            }
        }
        record_refusals(core, pool, &due, memory).await
    }
}

/// Refuses the name of a new pool if something has the name of a member. The servers would remove its facts.
pub async fn check_new_name(core: &Core, pool: &str, subcluster: &RepoName) -> Result<()> {
    let core = core.clone();
    let name = pool.to_owned();
    let subcluster = subcluster.clone();
    match blocking(move || due::namesake(&core, &name, &subcluster)).await.map_err(Error::internal)?? {
        Some(found) => {
            Err(Error::Invalid(format!("{found} would count as a member of the pool {pool}; choose another name")))
        }
        None => Ok(()),
    }
}

/// Reads nothing for a pool at rest.
async fn read_due(core: &Core, pool: &Arc<PoolRecord>, memory: &mut Memory) -> Result<Due> {
    let view = core.pools().view();
    let are_all_ready = view.members_of_pool(&pool.name).all(|member| member.is_ready);
    let members: Vec<NodeName> = view.members_of_pool(&pool.name).map(|member| member.node.clone()).collect();
    let present = (inputs_of(core), members);
    if memory.settled.get(&pool.name) == Some(&present) {
        return Ok(Due::default());
    }
    let due = Due::read(core, pool).await?;
    if are_all_ready && due.is_empty() && due.outdated_refusals.is_empty() {
        memory.settled.insert(pool.name.clone(), present);
    }
    Ok(due)
}

async fn remove_silent(core: &Core, contacts: &Arc<Contacts>, silences: &mut Silences) -> Result<()> {
    for (pool, mut nodes) in silences.expired(&core.pools().view(), contacts, Instant::now()) {
        let reader = core.clone();
        let contacts = Arc::clone(contacts);
        let select = move || {
            nodes.retain(|node| !is_evidence(&reader, node, &contacts).unwrap_or(false));
            nodes
        };
        let nodes = blocking(select).await.map_err(Error::internal)?;
        if nodes.is_empty() {
            continue;
        }
        tracing::info!(pool, count = nodes.len(), "silent members of a pool are removed");
        core.pools().remove_silent(&pool, nodes).await?;
    }
    Ok(())
}

/// Whether a member's silence may be the work of a change, which its removal would hide. It then stays until the rollout of
/// that change has ended, or until those who wait for its update have seen it silent. Blocks.
fn is_evidence(core: &Core, node: &NodeName, contacts: &Contacts) -> Result<bool> {
    let agent = agent_of(core, node, contacts)?;
    let Some(tried) = agent.tried() else { return Ok(false) };
    if rollout::has_fetched_change(&core.pools().view(), node, tried) {
        return Ok(true);
    }
    let is_recent = contacts.ago.get(node).is_some_and(|unheard| *unheard < 2 * SILENT_AFTER);
    let record = core.nodes().get(node)?;
    match (revisions::heads_of(&record, agent.runs()), revisions::heads_of(&record, tried)) {
        (Some(accepted), Some(fetched)) if is_recent => core.pools().has_users_commit(&accepted, &fetched),
        _ => Ok(false),
    }
}

/// Blocks.
fn agent_of(core: &Core, node: &NodeName, contacts: &Contacts) -> Result<NodeEvidence> {
    let reports = parse_reports(&core.reports().of_node(node)?);
    Ok(NodeEvidence::new(node, &reports, contacts, Timestamp::now()))
}

async fn mark_ready(core: &Core, pool: &Arc<PoolRecord>, contacts: &Arc<Contacts>) -> Result<()> {
    let view = core.pools().view();
    let arriving = view.members_of_pool(&pool.name).filter(|member| !member.is_ready);
    let mut nodes: Vec<NodeName> = arriving.map(|member| member.node.clone()).collect();
    if nodes.is_empty() {
        return Ok(());
    }
    let reader = core.clone();
    let contacts = Arc::clone(contacts);
    let select = move || {
        nodes.retain(|node| is_healthy_in_its_groups(&reader, node, &contacts).unwrap_or(false));
        nodes
    };
    let nodes = blocking(select).await.map_err(Error::internal)?;
    if nodes.is_empty() {
        return Ok(());
    }
    core.pools().change(&Actor::Server, PoolChange::Ready { nodes }, "pool", &pool.name).await
}

/// Without its entry a member lacks the services of its groups, and its health says nothing. Blocks.
fn is_healthy_in_its_groups(core: &Core, node: &NodeName, contacts: &Contacts) -> Result<bool> {
    let record = core.nodes().get(node)?;
    let agent = agent_of(core, node, contacts)?;
    let heads = agent.tried().and_then(|tried| revisions::heads_of(&record, tried));
    Ok(agent.is_serving() && heads.is_some_and(|heads| core.pools().has_entry_at(&record, &heads)))
}

/// Commits for these members, in as few commits as the gate accepts.
async fn commit_due(
    core: &Core,
    pool: &Arc<PoolRecord>,
    subject: Subject,
    nodes: &[NodeName],
    memory: &mut Memory,
) -> Result<()> {
    let mut fresh = Vec::new();
    let mut retried = Vec::new();
    let inputs = inputs_of(core);
    for node in nodes {
        match memory.refusals.get(&(pool.name.clone(), subject, node.clone())) {
            None => fresh.push(node.clone()),
            Some(refusal) if refusal.inputs != inputs || refusal.at.elapsed() >= RETRY_INTERVAL => {
                retried.push(node.clone());
            }
            Some(_) => {}
        }
    }

    // Removals go first and alone, so that no arrival holds them up.
    for nodes in [fresh, retried] {
        let (present, gone): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| core.nodes().get(node).is_ok());
        commit_batch(core, pool, subject, gone, memory).await?;
        commit_batch(core, pool, subject, present, memory).await?;
    }
    Ok(())
}

/// A batch that is refused is halved, until the members that cause it are found.
async fn commit_batch(
    core: &Core,
    pool: &Arc<PoolRecord>,
    subject: Subject,
    nodes: Vec<NodeName>,
    memory: &mut Memory,
) -> Result<()> {
    let mut batches = vec![nodes];
    let mut splits = 0;
    while let Some(mut batch) = batches.pop().filter(|batch| !batch.is_empty()) {
        let inputs = inputs_of(core);
        match due::commit(core, pool, subject, batch.clone()).await {
            Ok(()) => {
                for node in batch {
                    memory.refusals.remove(&(pool.name.clone(), subject, node));
                }
            }
            Err(Error::Refused { .. } | Error::Invalid(_)) if batch.len() > 1 && splits < MAX_SPLITS => {
                splits += 1;
                let half = batch.split_off(batch.len() / 2);
                batches.extend([half, batch]);
            }
            // Another commit was faster. The next round is based on it.
            Err(Error::Conflict { .. }) => {}
            Err(error @ (Error::Unavailable(_) | Error::NotDone(_) | Error::Overloaded { .. })) => return Err(error),
            Err(error) => {
                for node in batch {
                    let refusal = Refusal { error: error.clone(), inputs: inputs.clone(), at: Instant::now() };
                    memory.refusals.insert((pool.name.clone(), subject, node), refusal);
                }
            }
        }
    }
    Ok(())
}

/// Puts on record what the gate has refused, for the diagnosis. Writes nothing if that is unchanged.
async fn record_refusals(core: &Core, pool: &PoolRecord, due: &Due, memory: &Memory) -> Result<()> {
    let view = core.pools().view();
    for node in due.of(Subject::Entries).iter().chain(&due.outdated_refusals) {
        let Some(member) = view.pool_members.get(node) else { continue };
        let refusal = memory.refusals.get(&(pool.name.clone(), Subject::Entries, node.clone()));
        let result = refusal.map_or(Ok(()), |refusal| Err(refusal.error.clone()));
        let failure = owed::failure(core, node, Change::OfPool, result).await;
        owed::record(core, node, failure.map(|why| Owed { change: Change::OfPool, from: member.address, why })).await;
    }

    let mut refusals = memory.refusals.iter();
    let of_former = refusals.find(|((name, _, node), _)| *name == pool.name && !view.pool_members.contains_key(node));
    let why = of_former.map(|((.., node), refusal)| format!("{node} cannot be removed: {}", reason(&refusal.error)));
    if why == pool.obstacle {
        return Ok(());
    }
    core.pools().change(&Actor::Server, PoolChange::Obstacle { pool: pool.name.clone(), why }, "pool", &pool.name).await
}

fn inputs_of(core: &Core) -> Inputs {
    let view = core.pools().view();
    let heads = view.repos.values().map(|repo| repo.record.head).collect();
    let serials = view.targets.values().map(|target| target.record.serial).collect();
    (heads, serials)
}
