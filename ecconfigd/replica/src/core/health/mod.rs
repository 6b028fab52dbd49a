//! Detects a node whose state or objects are wrong, takes it out of service and repairs it.
//!
//! Every node compares hashes of its state with the other members', and verifies its objects. Invariants: a
//! node judges only itself ([`verdict`]); an outage is written to disk before the node acts on it, so that a
//! restart does not forget it; a node out of service serves nothing and transfers its leadership if another
//! node can take it.
//!
//! Its log is not in doubt: it keeps voting, and keeps acknowledging entries unless its state has to be
//! replaced. It returns to service by itself: objects are fetched from the other members ([`objects`]), the
//! state is replaced by a snapshot ([`state_transfer`]). Damaged data is quarantined (see [`crate::state`]).

mod checkup;
pub(crate) mod objects;
pub(crate) mod state_transfer;
pub(crate) mod verdict;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::os::files::FileError;
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::released_texts::ServerTrouble;
use ec_wire::sync::{blocking, locked};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, watch};

use self::verdict::{Verdict, judge};
use super::{Core, leadership};
use crate::error::{Error, Result};
use crate::peer::{Method, Refusal, Target};
use crate::state::{Hash, State};

/// How often the members are asked for their hashes: one small message to each.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// In large groups less often, so that no node gets more requests per second than this.
const MAX_REQUESTS_PER_S: u32 = 8;
const HASHES_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`SelfCheck::replicas_agree`] waits until all replicas have applied the compared entry, and how often
/// it asks.
const AGREE_TIMEOUT: Duration = Duration::from_secs(5);
const AGREE_INTERVAL: Duration = Duration::from_millis(200);
/// The file in the data directory that records this node's outage.
const MARKER: &str = "out.json";

/// The part of a node's data that is wrong or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Component {
    /// The replicated state.
    State,
    /// Git objects.
    Objects,
}

/// Why a node has taken itself out of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage {
    #[serde(rename = "part")]
    pub(crate) component: Component,
    pub(crate) why: String,
}

impl Outage {
    pub(crate) fn message(&self) -> String {
        ServerTrouble::OutOfService.text(&self.why)
    }
}

/// The content of [`MARKER`].
#[derive(Serialize, Deserialize)]
struct Marker {
    version: u32,
    #[serde(flatten)]
    outage: Outage,
}

/// The request of [`Method::HASHES`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HashesRequest {
    /// Indexes whose running hash is wanted.
    pub(crate) hashes: Vec<u64>,
    /// Indexes whose digest, the hash of the whole table, is wanted.
    pub(crate) digests: Vec<u64>,
}

/// The response: hashes in hex by index. Indexes that the node has not reached, or no longer remembers, are
/// missing.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct HashesResponse {
    pub(crate) applied: u64,
    #[serde(rename = "out", default)]
    pub(crate) out_of_service: Option<String>,
    /// Why the node is a leader without a quorum, if so.
    #[serde(rename = "lost", default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_quorum: Option<String>,
    /// The newest cluster version that the server knows; absent in the first release.
    #[serde(rename = "knows", default, skip_serializing_if = "Option::is_none")]
    pub(crate) known_version: Option<u32>,
    #[serde(default)]
    pub(crate) hashes: BTreeMap<u64, String>,
    #[serde(default)]
    pub(crate) digests: BTreeMap<u64, String>,
}

/// A request has few indexes; more are ignored.
const MAX_INDEXES: usize = 16;

impl HashesResponse {
    pub(crate) fn new(state: &State, request: &HashesRequest, out_of_service: Option<String>) -> HashesResponse {
        let known = |indexes: &[u64], find: &dyn Fn(u64) -> Option<Hash>| {
            let found = indexes.iter().take(MAX_INDEXES).filter_map(|index| Some((*index, hex::encode(find(*index)?))));
            found.collect()
        };
        HashesResponse {
            applied: state.view().applied_index(),
            out_of_service,
            lost_quorum: None,
            known_version: Some(ec_wire::version::NEWEST),
            hashes: known(&request.hashes, &|index| state.hash_at(index)),
            digests: known(&request.digests, &|index| state.digest_at(index)),
        }
    }
}

/// What the hashes of all members say about one node's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Comparison {
    Consistent,
    /// Replicas diverge, and none has a majority: no node can be convicted.
    Disputed(String),
    /// This node diverges from a majority of the voters.
    Diverged(String),
}

/// Compares a node's own hashes with those of the others.
pub(crate) fn compare_hashes(
    raft_id: u64,
    voters: &[u64],
    own: &HashesResponse,
    others: &BTreeMap<u64, HashesResponse>,
) -> Comparison {
    let mut result = Comparison::Consistent;
    let kinds: [(&str, HashKind); 2] = [("hash", |response| &response.hashes), ("table", |response| &response.digests)];
    for (name, kind) in kinds {
        for (index, hash) in kind(own) {
            // A node out of service does not count: it knows itself that it is wrong.
            let trusted = others.iter().filter(|(id, other)| voters.contains(id) && other.out_of_service.is_none());
            let hashes = trusted.filter_map(|(_, other)| decode(kind(other).get(index)?)).collect::<Vec<_>>();
            let Some(own) = decode(hash) else { continue };
            match judge(own, voters.contains(&raft_id), &hashes, voters.len()) {
                Verdict::Equal | Verdict::Majority => {}
                Verdict::Minority { majority } => {
                    let of = voters.len();
                    return Comparison::Diverged(format!(
                        "its state differs from that of {majority} of {of} voters at entry {index} ({name})"
                    ));
                }
                Verdict::Undecided => {
                    let why = format!("replicas differ at entry {index} ({name}), and none has a majority");
                    result = Comparison::Disputed(why);
                }
            }
        }
    }
    result
}

/// Selects running hashes or digests.
type HashKind = fn(&HashesResponse) -> &BTreeMap<u64, String>;

/// A divergence without a majority, and for how many consecutive rounds it has been seen.
#[derive(Default)]
struct Dispute {
    why: String,
    rounds: u32,
}

/// A dispute is reported after this many rounds: a third replica may just not have answered yet.
const DISPUTED_ROUNDS: u32 = 4;

/// What this node knows about its own health and the other members'.
pub(crate) struct Health {
    data: PathBuf,
    outage: watch::Sender<Option<Outage>>,
    /// Held while `outage` and the marker change together.
    transition: tokio::sync::Mutex<()>,
    /// The last response of each member by Raft id.
    others: Mutex<BTreeMap<u64, HashesResponse>>,
    dispute: Mutex<Dispute>,
    /// Wakes [`objects::run`].
    scrub_requested: Notify,
    pub(crate) last_scrub: Mutex<Option<objects::ScrubReport>>,
    healed: AtomicU64,
    /// One deep examination at a time: each reads everything.
    examination: Semaphore,
}

/// Reads a marker. One that this build does not understand still means that something was wrong, so the node
/// doubts its whole state.
fn read_marker(json: &[u8]) -> Outage {
    #[derive(Deserialize)]
    struct Version {
        version: u32,
    }
    let unreadable = |why: String| Outage { component: Component::State, why };
    match serde_json::from_slice::<Version>(json) {
        Ok(Version { version: 1 }) => {}
        Ok(Version { version }) => {
            let why = format!("{MARKER} has version {version}, this build knows 1: a newer ecconfigd wrote it");
            return unreadable(why);
        }
        Err(error) => return unreadable(format!("{MARKER} cannot be read: {error}")),
    }
    let marker = serde_json::from_slice::<Marker>(json);
    marker.map_or_else(|error| unreadable(format!("{MARKER} cannot be read: {error}")), |marker| marker.outage)
}

impl Health {
    /// The health of the node with this data directory. An outage from before a restart continues.
    pub(crate) fn new(data: PathBuf) -> Health {
        let outage = std::fs::read(data.join(MARKER)).ok().map(|json| read_marker(&json));
        Health {
            data,
            outage: watch::Sender::new(outage),
            transition: tokio::sync::Mutex::default(),
            others: Mutex::default(),
            dispute: Mutex::default(),
            scrub_requested: Notify::new(),
            last_scrub: Mutex::default(),
            healed: AtomicU64::new(0),
            examination: Semaphore::new(1),
        }
    }

    /// Why this node is out of service, if it is.
    pub(crate) fn outage(&self) -> Option<Outage> {
        self.outage.borrow().clone()
    }

    pub(crate) fn is_out_for(&self, component: Component) -> bool {
        self.outage.borrow().as_ref().is_some_and(|outage| outage.component == component)
    }

    /// Follows [`Health::outage`].
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Outage>> {
        self.outage.subscribe()
    }

    /// Whether this member has reported that it is out of service.
    fn is_out(&self, raft_id: u64) -> bool {
        locked(&self.others).get(&raft_id).is_some_and(|other| other.out_of_service.is_some())
    }

    /// Why this member is a leader without a quorum, if it has reported that.
    pub(crate) fn isolation_of(&self, raft_id: u64) -> Option<String> {
        locked(&self.others).get(&raft_id).and_then(|other| other.lost_quorum.clone())
    }

    /// The reasons of members that have reported that they are out of service, by Raft id.
    pub(crate) fn members_out(&self) -> BTreeMap<u64, String> {
        let others = locked(&self.others);
        others.iter().filter_map(|(id, other)| Some((*id, other.out_of_service.clone()?))).collect()
    }

    /// How replicas diverge without a majority for any, if they do.
    pub(crate) fn disputed(&self) -> Option<String> {
        let known = locked(&self.dispute);
        (known.rounds >= DISPUTED_ROUNDS).then(|| known.why.clone())
    }

    fn record_dispute(&self, found: Option<String>) {
        let mut known = locked(&self.dispute);
        match found {
            None => {
                if known.rounds >= DISPUTED_ROUNDS {
                    tracing::info!("the replicas that answer are equal again");
                }
                *known = Dispute::default();
            }
            Some(why) => {
                known.rounds += 1;
                if known.rounds == DISPUTED_ROUNDS {
                    tracing::error!("{why}: it is unknown which replica is right, and all stay in service");
                }
                known.why = why;
            }
        }
    }

    /// How often this node has returned to service.
    pub(crate) fn healed(&self) -> u64 {
        self.healed.load(Ordering::Relaxed)
    }

    /// Requests a scrub now.
    pub(crate) fn request_scrub(&self) {
        self.scrub_requested.notify_one();
    }
}

/// Why the replicas are not known to be equal.
#[derive(Debug, thiserror::Error)]
pub enum Disagreement {
    /// Another member has other data.
    #[error(transparent)]
    Differ(Error),
    /// They could not be compared.
    #[error(transparent)]
    Unknown(#[from] Error),
}

impl From<Disagreement> for Error {
    fn from(disagreement: Disagreement) -> Self {
        let (Disagreement::Differ(error) | Disagreement::Unknown(error)) = disagreement;
        error
    }
}

/// Compares this server's data with those of the others, and takes it out of service if they are wrong.
#[derive(Clone, Copy)]
pub struct SelfCheck<'a> {
    core: &'a Core,
    health: &'a Health,
}

impl Core {
    pub fn self_check(&self) -> SelfCheck<'_> {
        SelfCheck { core: self, health: &self.inner.health }
    }
}

impl SelfCheck<'_> {
    /// Takes this node out of service, unless it is already for this reason or a graver one: repairing the
    /// state includes the objects.
    pub(crate) async fn leave_service(self, component: Component, why: String) {
        let outage = Outage { component, why };
        let transition = self.health.transition.lock().await;
        let before = self.health.outage();
        if before.as_ref().is_some_and(|before| before.component == component || before.component == Component::State) {
            return;
        }
        tracing::error!("{}; it serves nothing and rebuilds itself from the other members", outage.message());
        // The marker first: a crash from here on must not put the node back into service.
        let marker = Marker { version: 1, outage: outage.clone() };
        let json = serde_json::to_vec_pretty(&marker).expect("strings and numbers are JSON");
        self.update_marker(move |path| ec_daemon::os::files::write_atomic(path, &json, 0o600)).await;
        self.health.outage.send_replace(Some(outage));
        drop(transition);
        self.core.inner.proposer.state.hub().disconnect_watchers();
        self.yield_leadership().await;
    }

    /// Transfers the leadership while this node is out of service, if another node can take it.
    ///
    /// A node that lacks objects still stands for election: after a power loss all members may lack the
    /// newest ones, and only under a leader does the log go on that restores them.
    async fn yield_leadership(self) {
        let Some(outage) = self.health.outage() else { return };
        if outage.component == Component::State {
            self.core.inner.proposer.election.stand(false);
        }
        let in_service = |id| !self.health.is_out(id);
        leadership::transfer_away(&self.core.inner.proposer, &outage.why, in_service).await;
    }

    /// Writes or removes the marker. A failure is logged: the outage takes effect all the same, until a
    /// restart.
    async fn update_marker(self, work: impl FnOnce(&Path) -> std::result::Result<(), FileError> + Send + 'static) {
        let path = self.health.data.join(MARKER);
        match self.core.inner.proposer.state.environment().blocking(move || work(&path)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!("{MARKER} could not be updated: {}", Chain(&error)),
            Err(error) => tracing::error!("{MARKER} could not be updated: {error}"),
        }
    }

    /// Returns this node to service.
    pub(crate) async fn return_to_service(self) {
        let _transition = self.health.transition.lock().await;
        self.update_marker(ec_daemon::os::files::remove).await;
        self.health.outage.send_replace(None);
        self.health.healed.fetch_add(1, Ordering::Relaxed);
        self.core.inner.proposer.election.stand(self.core.read_only().is_none());
        tracing::info!("this node's data is repaired: it is in service again");
    }

    /// Answers [`Method::HASHES`].
    pub(crate) fn serve_hashes(self, body: &[u8]) -> std::result::Result<Bytes, Refusal> {
        let request: HashesRequest = serde_json::from_slice(body).map_err(Refusal::bad)?;
        serde_json::to_vec(&self.own_hashes(&request)).map(Bytes::from).map_err(Refusal::failed)
    }

    fn own_hashes(self, request: &HashesRequest) -> HashesResponse {
        let out_of_service = self.health.outage().map(|outage| outage.why);
        let response = HashesResponse::new(&self.core.inner.proposer.state, request, out_of_service);
        HashesResponse { lost_quorum: self.core.quorum().lost_quorum(), ..response }
    }

    /// Asks members for their hashes, concurrently. Those that time out are missing in the result.
    pub(crate) async fn fetch_hashes(
        self,
        request: &HashesRequest,
        targets: &[Target],
    ) -> BTreeMap<u64, HashesResponse> {
        let Some(client) = &self.core.inner.client else { return BTreeMap::new() };
        let body = Bytes::from(serde_json::to_vec(request).expect("numbers are JSON"));
        let calls = targets.iter().map(|target| {
            let body = body.clone();
            async move {
                let answer = client.call(target, Method::HASHES, body, HASHES_TIMEOUT).await.ok()?;
                Some((target.raft_id, serde_json::from_slice::<HashesResponse>(&answer).ok()?))
            }
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// One round of comparison. `previous` has the indexes of the last round, which slower members may have
    /// reached since, and gets this round's.
    async fn compare(self, previous: &mut HashesRequest) {
        let state = &self.core.inner.proposer.state;
        let (view, digest) = (state.view(), state.newest_digest());
        let mut request = std::mem::take(previous);
        request.hashes.push(view.applied_index());
        request.digests.extend(digest);
        for indexes in [&mut request.hashes, &mut request.digests] {
            indexes.dedup();
        }
        let own = self.own_hashes(&request);
        let others = self.fetch_hashes(&request, &self.core.other_members()).await;
        *locked(&self.health.others) = others.clone();
        *previous = HashesRequest { hashes: vec![view.applied_index()], digests: digest.into_iter().collect() };
        // A node that is out of service because of its state has nothing to learn from comparing it.
        if self.health.is_out_for(Component::State) {
            return;
        }
        let voters: Vec<u64> = state.view().membership.voter_ids().collect();
        match compare_hashes(self.core.inner.raft_id, &voters, &own, &others) {
            Comparison::Diverged(why) => self.leave_service(Component::State, why).await,
            Comparison::Disputed(why) => self.health.record_dispute(Some(why)),
            Comparison::Consistent => self.health.record_dispute(None),
        }
    }

    /// Checks that the reachable members have the same state as this node, and that these include a majority
    /// of the voters.
    pub(crate) async fn replicas_agree(self) -> Result<(), Disagreement> {
        let view = self.core.inner.proposer.state.view();
        let request = HashesRequest { hashes: vec![view.applied_index()], digests: Vec::new() };
        let (index, own) = (view.applied_index(), hex::encode(view.hash));
        let voters: Vec<u64> = view.membership.voter_ids().collect();
        let others = self.core.other_members();
        let deadline = tokio::time::Instant::now() + self.core.timing().stretch(AGREE_TIMEOUT);
        loop {
            let responses = self.fetch_hashes(&request, &others).await;
            let (mut equal, mut pending) = (usize::from(voters.contains(&self.core.inner.raft_id)), Vec::new());
            for target in &others {
                let node = &target.node;
                let response = responses.get(&target.raft_id);
                if let Some(why) = response.and_then(|response| response.out_of_service.as_ref()) {
                    return Err(Error::Unavailable(format!("{node} is out of service: {why}")).into());
                }
                match response.map(|response| response.hashes.get(&index)) {
                    Some(Some(hash)) if *hash != own => {
                        let message = format!("the state of {node} differs from this node's at entry {index}");
                        return Err(Disagreement::Differ(Error::Unavailable(message)));
                    }
                    Some(Some(_)) => equal += usize::from(voters.contains(&target.raft_id)),
                    Some(None) => pending.push(format!("{node} has not applied entry {index} yet")),
                    None => pending.push(format!("{node} does not answer")),
                }
            }
            let timed_out = tokio::time::Instant::now() > deadline;
            if equal > voters.len() / 2 && (pending.is_empty() || timed_out) {
                pending.iter().for_each(|why| tracing::warn!("replicas were compared without one: {why}"));
                return Ok(());
            }
            if timed_out {
                let message = format!("the replicas could not be compared: {}", pending.join(", "));
                return Err(Error::Unavailable(message).into());
            }
            tokio::time::sleep(AGREE_INTERVAL).await;
        }
    }

    async fn compute_digest_if_due(self) {
        let state = self.core.inner.proposer.state.clone();
        let done = blocking(move || state.compute_digest()).await;
        match done {
            Ok(Ok(_)) | Err(_) => {}
            Ok(Err(error)) => {
                self.leave_service(Component::State, format!("its state cannot be read: {error}")).await;
            }
        }
    }
}

fn decode(hash: &str) -> Option<Hash> {
    hex::decode(hash).ok()?.try_into().ok()
}

/// The delays after failed repairs.
fn repair_backoff() -> Backoff {
    Backoff::new(Duration::from_secs(2), Duration::from_secs(30))
}

/// Compares this node with the other members, and replaces its state while that is wrong. Runs until the core
/// stops.
pub(crate) async fn run(core: Core) {
    let mut previous = HashesRequest::default();
    let mut backoff = repair_backoff();
    let mut wait = COMPARE_INTERVAL;
    while core.inner.stopping.run_until_cancelled(tokio::time::sleep(wait)).await.is_some() {
        let members = u32::try_from(core.other_members().len()).unwrap_or(u32::MAX);
        wait = COMPARE_INTERVAL.max(Duration::from_secs(1) * members / MAX_REQUESTS_PER_S);
        core.self_check().compute_digest_if_due().await;
        core.self_check().compare(&mut previous).await;
        // Repeated in every round: another member may have returned to service meanwhile.
        core.self_check().yield_leadership().await;
        if !core.health().is_out_for(Component::State) {
            backoff.reset();
            continue;
        }
        match state_transfer::replace_state(&core).await {
            Ok(()) => {
                // The wrong state may have named wrong objects, so they are verified, too.
                match objects::repair(&core).await {
                    Ok(()) => core.self_check().return_to_service().await,
                    Err(error) => tracing::error!("objects are missing: {}", Chain(&error)),
                }
            }
            Err(error) => {
                tracing::error!("this node stays out of service: its state could not be replaced: {}", Chain(&error));
                wait = backoff.next_delay();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_marker_keeps_the_node_out_of_service() {
        let known = read_marker(br#"{"version":1,"part":"objects","why":"a pack"}"#);
        assert_eq!(known, Outage { component: Component::Objects, why: "a pack".into() });
        let newer = read_marker(br#"{"version":2,"parts":["objects"],"why":"a pack"}"#);
        assert!(newer.component == Component::State && newer.why.contains("out.json has version 2"), "{newer:?}");
        assert_eq!(read_marker(b"").component, Component::State);
    }
}
