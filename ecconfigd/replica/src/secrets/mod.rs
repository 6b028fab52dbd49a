//! Secrets: storing and destroying versions, and handing values to nodes.
//!
//! Invariants:
//! * A value is encrypted before it is proposed, and is decrypted only for a node.
//! * A fetch is decided from the node's target and enrolment. What the node reports has no part in it.
//! * A pinned service gets the versions of its pin, and only while the newest grant allows that too.
//! * A value leaves the server only after its fetch is in the audit log.
//!
//! Non-goals: commits. A stored version has no effect until a commit names it (`commit/secrets.rs`).

mod listing;
mod lost;
mod moved;
mod planned;
#[cfg(test)]
mod tests;

use config_documents::secrets::{Reference, VERSION_DIGITS};
use config_documents::{Files, NodeConf, services};
use ec_wire::sync::blocking;
use ec_wire::{SecretBytes, SecretFetch};
use x509_parser::pem::Pem;

pub(crate) use self::planned::PlannedSecrets;
use crate::actor::Actor;
use crate::core::Core;
use crate::entry::{
    AuditEvent, AuthorityChange, NodeKind, NodeName, NodeRecord, Op, RepoName, SecretChange, SecretId, SecretRecord,
    Sha256,
};
use crate::environment::now_ms;
use crate::error::{Error, Result};
use crate::revisions;
use crate::secret_key::Key;

/// The largest value whatever the settings say: it has to fit into one log entry.
const MAX_VALUE_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy)]
pub struct Secrets<'a> {
    core: &'a Core,
}

impl Core {
    pub fn secrets(&self) -> Secrets<'_> {
        Secrets { core: self }
    }
}

impl Secrets<'_> {
    /// Stores a new version of a secret.
    pub async fn store(self, actor: &Actor, repo: RepoName, name: String, value: SecretBytes) -> Result<SecretRecord> {
        if value.0.len() as u64 > MAX_VALUE_BYTES {
            return Err(Error::TooLarge { what: "the value".into(), limit_bytes: MAX_VALUE_BYTES });
        }
        let random = self.core.replicated().state().environment().random().map_err(Error::internal)?;
        let id = SecretId { repo, name, version: hex::encode(&random[..VERSION_DIGITS / 2]) };
        let expires_ms = expiry_ms(&value.0);
        let record = SecretRecord { id, index: 0, time_ms: now_ms(), author: actor.record().user, expires_ms };
        loop {
            let ca = self.issuing_ca();
            match self.seal_and_store(actor, &record, value.clone()).await {
                // A rotation has changed the key meanwhile.
                Err(Error::NotPossible(_)) if self.issuing_ca() != ca => {}
                stored => return stored.map(|()| record),
            }
        }
    }

    /// `None` before the first rotation.
    fn issuing_ca(self) -> Option<Sha256> {
        self.core.view().authority.as_ref().map(|authority| authority.issuing().subject)
    }

    async fn seal_and_store(self, actor: &Actor, record: &SecretRecord, value: SecretBytes) -> Result<()> {
        let id = record.id.clone();
        let (ca, sealed) = self
            .off_thread(move |core| {
                let keys = core.authority().required_keys()?;
                Ok((keys.issuing().subject().0, Key::of(keys.issuing())?.seal(&id, &value)?))
            })
            .await?;
        let repo = record.id.repo.as_str();
        let record = record.clone();
        if self.issuing_ca().is_none() {
            return self.change(actor, SecretChange::Store { record, sealed }, "repository", repo).await;
        }
        let store = Op::Authority(AuthorityChange::StoreSecret { ca, record, sealed });
        self.core.replicated().propose_simple(actor, store, "repository", repo).await
    }

    /// Decrypts a version. Blocks.
    fn open(self, id: &SecretId) -> Result<SecretBytes> {
        let missing = || Error::NotPossible(format!("the servers have no value for {id}; set the secret again"));
        let sealed = self.core.replicated().state().sealed(id)?.ok_or_else(missing)?;
        // After the value, which a rotation may have encrypted again a moment ago.
        let keys = self.core.authority().required_keys()?;
        for ca in keys.next.iter().chain([&keys.current]) {
            if let Some(value) = Key::of(ca)?.open(id, &sealed) {
                return Ok(value);
            }
        }
        Err(Error::Internal(format!("the secret {id} cannot be decrypted")))
    }

    /// Removes the value of a version that nothing uses.
    pub async fn destroy(self, actor: &Actor, id: SecretId) -> Result<()> {
        self.core.catch_up().await?;
        let (view, repo) = (self.core.view(), id.repo.clone());
        let head = view.head(&repo).ok_or_else(|| Error::no_repo(&repo))?.commit;
        if self.off_thread(move |core| core.secrets().in_use(&view, &repo)).await?.contains(&id) {
            return Err(Error::NotPossible(format!(
                "{id} is in use: on main, on a node, in a target, or for a pending revert"
            )));
        }
        let name = id.to_string();
        self.change(actor, SecretChange::Destroy { id, head }, "version", &name).await
    }

    /// Lets the machine that has a node's name at present fetch values.
    pub async fn approve(self, actor: &Actor, node: &NodeName) -> Result<()> {
        self.core.catch_up().await?;
        let joined_time_ms = self.core.nodes().get(node)?.joined_time_ms;
        self.change(actor, SecretChange::Approve { node: node.clone(), joined_time_ms }, "node", node.as_str()).await
    }

    /// Whether an administrator has vouched for the name of a node. A voter has the key anyway.
    pub fn is_approved(self, node: &NodeRecord) -> Result<bool> {
        let (view, state) = (self.core.view(), self.core.replicated().state());
        let member = view.members.get(&node.name);
        // The record of a server's join follows the join itself.
        let enrolment =
            state.enrolment(&node.name)?.filter(|known| member.is_none_or(|member| member.token == known.token));
        Ok(member.is_some_and(|member| member.voter)
            || enrolment.is_some_and(|enrolment| enrolment.bound)
            || view.pool_of(&node.name).is_some_and(|pool| pool.terms.allows_secrets)
            || self.has_approval(node)?)
    }

    fn has_approval(self, node: &NodeRecord) -> Result<bool> {
        Ok(self.core.replicated().state().approval(&node.name)? == Some(node.joined_time_ms))
    }

    /// A value for the node that asks. `is_client` says that its certificate is not that of a server.
    pub async fn fetch(
        self,
        actor: &Actor,
        node: NodeName,
        is_client: bool,
        request: SecretFetch,
    ) -> Result<SecretBytes> {
        // A server that lags may not know that a grant has ended.
        self.core.catch_up().await?;
        let detail = format!("for {}", request.service);
        let (id, value) = self
            .off_thread(move |core| {
                // First, so that a learner answers every request alike.
                core.authority().required_keys()?;
                let id = core.secrets().permit(&node, is_client, &request)?;
                let value = core.secrets().open(&id)?;
                Ok((id, value))
            })
            .await?;
        self.core.audit().record(vec![AuditEvent { detail, ..actor.event("secret.fetch", id.to_string()) }]).await?;
        Ok(value)
    }

    /// The version that a node asks for, if it may have it. Blocks.
    fn permit(self, node: &NodeName, is_client: bool, request: &SecretFetch) -> Result<SecretId> {
        let SecretFetch { name, version, service, from } = request;
        let record = self.core.nodes().get(node)?;
        // A client keeps its certificate when a server joins under its name, but that join does not vouch for it.
        let is_of_earlier_enrolment = is_client && record.kind == NodeKind::Server;
        let is_approved =
            if is_of_earlier_enrolment { self.has_approval(&record)? } else { self.is_approved(&record)? };
        if !is_approved && let Some(pool) = self.core.pools().of_node(node) {
            let pool = &pool.name;
            return Err(Error::Forbidden(format!(
                "the pool {pool} gets no secrets until an administrator runs \
                 `eccfg node token --pool {pool} --allow-secrets`"
            )));
        }
        if !is_approved {
            return Err(Error::Forbidden(format!(
                "{node} was not enrolled with a token for its name, and gets no secrets until an administrator runs \
                 `eccfg node approve {node}`"
            )));
        }
        let target = self.core.watches().target(node)?;
        let (view, heads) = (self.core.view(), target.due(service));
        let files = revisions::files(&view, &record.subcluster, heads)?;
        let used = if from == services::FILE {
            planned::of_downloads(view.spec(&record), service, &files)?
        } else {
            self.core.memory::<PlannedSecrets>().of(&record, heads, from, &files)?
        };
        let Some(secret) = used.get(name).filter(|secret| secret.version == *version) else {
            return Err(Error::Forbidden(format!(
                "the target of {node} does not use this version of the secret {name}"
            )));
        };
        check_grant(secret, &files, &record, request)?;
        if target.pins.contains_key(service) {
            let newest = revisions::files(&view, &record.subcluster, &view.target_heads(&record.subcluster))?;
            let found = Reference::find(&newest, name).map_err(Error::internal)?;
            // One of that name in the other repository has another grant.
            let same = found.filter(|found| found.is_global == secret.is_global);
            let same = same.ok_or_else(|| Error::Forbidden(format!("the secret {name} was removed")))?;
            check_grant(&same, &newest, &record, request)?;
        }
        Ok(SecretId::of(&record.subcluster, secret))
    }

    async fn change(self, actor: &Actor, change: SecretChange, kind: &'static str, name: &str) -> Result<()> {
        self.core.replicated().propose_simple(actor, Op::Secret(change), kind, name).await
    }

    async fn off_thread<T: Send + 'static>(self, work: impl FnOnce(&Core) -> Result<T> + Send + 'static) -> Result<T> {
        let core = self.core.clone();
        blocking(move || work(&core)).await.map_err(Error::internal)?
    }
}

/// `files` are those that have the secret.
fn check_grant(secret: &Reference, files: &dyn Files, node: &NodeRecord, request: &SecretFetch) -> Result<()> {
    let conf = NodeConf::read(files, node.name.as_str(), Some(node.subcluster.as_str())).map_err(Error::internal)?;
    secret
        .refusal(&conf, &request.service, &request.from)
        .map_or(Ok(()), |mistake| Err(Error::Forbidden(mistake.message)))
}

/// When the first of the PEM certificates in a value expires.
fn expiry_ms(value: &[u8]) -> Option<u64> {
    let blocks = Pem::iter_from_buffer(value).map_while(std::result::Result::ok);
    let ends = blocks.filter_map(|pem| Some(pem.parse_x509().ok()?.validity().not_after.timestamp()));
    ends.min().map(|seconds| u64::try_from(seconds).unwrap_or(0) * 1000)
}
