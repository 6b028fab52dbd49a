//! Pools: their tokens, and the enrolment and departure of members.
//!
//! These operations only write records. The leader's task in [`crate::node_entries::pools`] makes the repositories follow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config_documents::Files as _;
use config_plan::CLUSTER_FILE;
use config_plan::gate::GateLimits;
use config_plan::templates::facts;
use ec_daemon::identity::JoinToken;
use ec_wire::pools::{MEMBER_SUFFIX_BYTES, MemberStage, PoolMembership};
use ec_wire::sync::blocking;
use toml::Value;

use crate::actor::Actor;
use crate::cluster_toml::text;
use crate::commit::Propose as _;
use crate::core::{Core, check_done};
use crate::entry::{
    NodeName, NodeRecord, Op, PoolChange, PoolMemberRecord, PoolRecord, PoolTerms, PoolToken, RepoName,
};
use crate::error::{Error, Result};
use crate::pool_silence::{self, Outage};
use crate::revisions::{self, Heads};
use crate::state::View;
use crate::verdict::evidence::{Contacts, SILENT_AFTER};

/// How long a request waits for the leader's commit. Shorter than the request's own time limit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub struct Pools<'a> {
    core: &'a Core,
}

impl Core {
    pub fn pools(&self) -> Pools<'_> {
        Pools { core: self }
    }
}

impl Pools<'_> {
    pub fn all(self) -> Vec<Arc<PoolRecord>> {
        self.core.view().pools.values().cloned().collect()
    }

    pub fn get(self, name: &str) -> Option<Arc<PoolRecord>> {
        self.core.view().pools.get(name).cloned()
    }

    pub fn of_node(self, node: &NodeName) -> Option<Arc<PoolRecord>> {
        self.core.view().pool_of(node).cloned()
    }

    /// Returns the members whose silence is no evidence that they are gone.
    pub fn outages(self, contacts: &Contacts) -> BTreeMap<NodeName, Outage> {
        pool_silence::outages(&self.core.view(), contacts)
    }

    /// Returns the pool that has a token with this id, valid or not.
    pub fn with_token(self, id: &str) -> Option<Arc<PoolRecord>> {
        self.all().into_iter().find(|pool| pool.token(id).is_some())
    }

    /// Returns the pool to which a token admits machines now.
    pub fn admitting(self, token: &JoinToken) -> Option<Arc<PoolRecord>> {
        let pool = self.with_token(&token.id())?;
        let record = pool.token(&token.id())?;
        record.date_if_valid(self.core.now())?;
        token.is_valid_for("", &record.secret_sha256).then_some(pool)
    }

    pub async fn put_token(self, actor: &Actor, pool: &str, terms: PoolTerms, token: PoolToken) -> Result<()> {
        let subcluster = terms.subcluster.to_string();
        let change = PoolChange::Put { pool: pool.to_owned(), terms, token };
        self.change(actor, change, "subcluster", &subcluster).await
    }

    pub async fn revoke(self, actor: &Actor, id: &str) -> Result<()> {
        self.change(actor, PoolChange::Revoke { id: id.to_owned() }, "join token", id).await
    }

    /// Draws the name of a new member.
    pub fn new_name(self, pool: &PoolRecord) -> Result<NodeName> {
        let random = self.core.replicated().state().environment().random().map_err(Error::internal)?;
        format!("{}-{}", pool.name, hex::encode(&random[..MEMBER_SUFFIX_BYTES])).parse().map_err(Error::internal)
    }

    /// Returns the member that has enrolled with this key, and has perhaps not got the answer.
    pub fn arriving_with(self, pool: &PoolRecord, key_sha256: [u8; 32]) -> Option<NodeName> {
        let view = self.core.view();
        let found = view.members_of_pool(&pool.name).find(|member| member.key_sha256 == key_sha256 && !member.is_ready);
        found.map(|member| member.node.clone())
    }

    /// Registers a new member. `token` is the id of the token that admits it.
    pub async fn admit(
        self,
        pool: &PoolRecord,
        record: NodeRecord,
        member: PoolMemberRecord,
        token: String,
    ) -> Result<()> {
        let actor = Actor::node(member.node.as_str(), member.address);
        let silent = self.surplus_silent(pool).await?;
        self.change(&actor, PoolChange::Admit { record, member, token, silent }, "token of the pool", &pool.name).await
    }

    /// Returns the silent members, if the pool would be full with them. Fails if it is full anyway, so that machines that
    /// wait for a place write nothing to the log.
    async fn surplus_silent(self, pool: &PoolRecord) -> Result<BTreeSet<NodeName>> {
        let view = self.core.view();
        let max = pool.terms.max_members as usize;
        let count = view.members_of_pool(&pool.name).count();
        let mut silent = BTreeSet::new();
        if count < max {
            return Ok(silent);
        }
        let contacts = self.core.agents().contacts().await;
        let now_ms = self.core.now().time_ms;
        for member in view.members_of_pool(&pool.name) {
            let joined_ms = view.nodes.get(&member.node).map_or(now_ms, |node| node.joined_time_ms);
            let since_join = Duration::from_millis(now_ms.saturating_sub(joined_ms));
            let unheard = contacts.ago.get(&member.node).copied().unwrap_or(since_join);
            if unheard > SILENT_AFTER && contacts.uncertain.is_none() {
                silent.insert(member.node.clone());
            }
        }
        if count - silent.len() >= max {
            return Err(Error::NotPossible(format!("the pool {} is full", pool.name)));
        }
        Ok(silent)
    }

    /// Removes a member at its own request.
    pub async fn leave(self, actor: &Actor, node: &NodeName) -> Result<()> {
        self.change(actor, PoolChange::Depart { node: node.clone(), was_silent: false }, "node", node.as_str()).await
    }

    /// Blocks.
    pub fn membership(self, node: &NodeRecord) -> Option<PoolMembership> {
        let member = self.core.view().pool_members.get(&node.name).cloned()?;
        let stage = if member.is_ready {
            MemberStage::Ready
        } else if self.target_of(&node.name).is_some_and(|heads| self.has_entry_at(node, &heads)) {
            MemberStage::Arriving
        } else {
            MemberStage::Unlisted
        };
        Some(PoolMembership::new(member.pool.clone(), stage))
    }

    /// Whether `cluster.toml` names a node at these revisions. Blocks.
    pub(crate) fn has_entry_at(self, node: &NodeRecord, heads: &Heads) -> bool {
        let document = self.read(&node.subcluster, heads, CLUSTER_FILE).unwrap_or_default();
        text::has_header(&String::from_utf8_lossy(&document), node.name.as_str())
    }

    /// Whether the step from some revisions to later ones has a commit that is not the cluster's own. Blocks.
    pub(crate) fn has_users_commit(self, from: &Heads, to: &Heads) -> Result<bool> {
        let view = self.core.view();
        for (repo, head) in to {
            let first = from.get(repo).map_or(0, |head| head.revision) + 1;
            if first > head.revision {
                continue;
            }
            let records = self.core.replicated().state().revisions(repo, first, head.revision)?;
            if records.iter().any(|record| !revisions::is_by_cluster(&view, record)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits briefly until the target of a new member has its entry, so that its first update has its groups.
    pub async fn await_entry(self, node: &NodeName) {
        let Ok(record) = self.core.nodes().get(node) else { return };
        let is_listed = move |core: &Core| {
            core.pools().membership(&record).is_none_or(|membership| membership.stage != MemberStage::Unlisted)
        };
        self.await_commit(is_listed).await;
    }

    /// Waits briefly until `cluster.toml` no longer names a former member.
    pub async fn await_removal(self, record: Arc<NodeRecord>) {
        let is_removed =
            move |core: &Core| !core.pools().has_entry_at(&record, &core.view().target_heads(&record.subcluster));
        self.await_commit(is_removed).await;
    }

    /// Has the leader commit the facts of a new member together with those of others. Returns whether they have become a
    /// revision by now.
    ///
    /// No account with `control` consents to them. The templates of other nodes see a member's addresses and its facts
    /// under `local`. So the latter are left out, and so are addresses outside of the pool's networks.
    pub(crate) async fn offer_facts(self, pool: &PoolRecord, record: Arc<NodeRecord>, text: &str) -> Result<bool> {
        let node = record.name.clone();
        let path = format!("{node}/{}", facts::FILE);
        let are_committed = move |core: &Core| {
            core.pools().read(&record.subcluster, &core.view().target_heads(&record.subcluster), &path).is_some()
        };
        let is_ready = self.core.view().pool_members.get(&node).is_none_or(|member| member.is_ready);
        if is_ready || self.holds(are_committed.clone()).await {
            return Ok(false);
        }

        let mut table: toml::Table = text.parse().map_err(Error::internal)?;
        table.insert("local".to_owned(), toml::Table::new().into());
        table.retain(|name, value| !name.starts_with("default_ip") || is_within(pool, value));
        for (_, value) in table.iter_mut() {
            drop_foreign_addresses(pool, value);
        }
        let offered = Some(table.to_string());
        let offer = move |note: &mut Option<String>| *note = offered;
        self.core.change_node_note(&node, PoolMemberRecord::OFFERED_FACTS, offer).await?;
        Ok(self.await_commit(are_committed).await)
    }

    pub(crate) async fn change(self, actor: &Actor, change: PoolChange, kind: &'static str, name: &str) -> Result<()> {
        check_done(self.core.writer(actor).propose_one(Op::Pool(Box::new(change))).await?, kind, name)
    }

    /// Removes members for their silence, in one log entry.
    pub(crate) async fn remove_silent(self, pool: &str, nodes: Vec<NodeName>) -> Result<()> {
        let departures =
            nodes.into_iter().map(|node| Op::Pool(Box::new(PoolChange::Depart { node, was_silent: true })));
        self.core.writer(&Actor::pool(pool)).propose(departures.collect(), Vec::new()).await.map(drop)
    }

    pub(crate) fn view(self) -> Arc<View> {
        self.core.view()
    }

    pub(crate) fn gate_limits(self) -> GateLimits {
        self.core.inner.options.limits.gate
    }

    /// Returns false if a condition on the repositories has not come true in time.
    async fn await_commit(self, condition: impl Fn(&Core) -> bool + Clone + Send + Sync + 'static) -> bool {
        let come_true = async {
            let mut checked = None;
            loop {
                let view = self.core.view();
                let serials: Vec<u64> = view.targets.values().map(|target| target.record.serial).collect();
                let revisions: Vec<u64> = view.repos.values().map(|repo| repo.record.head.revision).collect();
                let now = Some((serials, revisions));
                if now != checked && self.holds(condition.clone()).await {
                    return;
                }
                checked = now;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.core.timing().within(COMMIT_TIMEOUT, come_true).await.is_ok()
    }

    async fn holds(self, condition: impl Fn(&Core) -> bool + Send + 'static) -> bool {
        let core = self.core.clone();
        blocking(move || condition(&core)).await.unwrap_or(false)
    }

    fn target_of(self, node: &NodeName) -> Option<Heads> {
        self.core.watches().target(node).ok().map(|target| target.record.repos.clone())
    }

    /// Reads a file of a subcluster's working copy. Blocks.
    fn read(self, subcluster: &RepoName, heads: &Heads, path: &str) -> Option<Vec<u8>> {
        revisions::files(&self.core.view(), subcluster, heads).ok()?.read(path).ok()?
    }
}

/// Removes the items of a fact that are, or have, an address outside of a pool's networks.
fn drop_foreign_addresses(pool: &PoolRecord, fact: &mut Value) {
    match fact {
        Value::Array(items) => items.retain(|item| is_within(pool, item)),
        Value::Table(interface) => {
            // Texts such as a netmask stay.
            interface.retain(|_, item| !item.is_table() || is_within(pool, item));
            for list in interface.iter_mut().filter_map(|(_, item)| item.as_array_mut()) {
                list.retain(|item| is_within(pool, item));
            }
        }
        _ => {}
    }
}

/// True for a value that is no address, and has no key `address`.
fn is_within(pool: &PoolRecord, value: &Value) -> bool {
    let text = value.get("address").unwrap_or(value).as_str();
    text.and_then(|text| text.parse().ok()).is_none_or(|address| pool.has_address(address))
}
