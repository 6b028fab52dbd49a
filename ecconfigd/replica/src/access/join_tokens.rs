//! The one-time tokens that admit new nodes: creating, listing and revoking them.

use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::replicated::Replicated;
use crate::core::{Core, check_done};
use crate::entry::{JoinTokenChange, JoinTokenTerms, Moment, NodeName, NodeTokenRecord, Op};
use crate::error::{Error, Result};

/// No id is longer.
const MAX_ID_BYTES: usize = 64;

/// The records of join tokens.
#[derive(Clone, Copy)]
pub struct JoinTokens<'a> {
    pub(crate) replicated: Replicated<'a>,
}

/// A join token that still admits a node.
#[derive(Debug, Clone)]
pub struct UnusedToken {
    pub record: NodeTokenRecord,
    /// `None` for a token from before cluster version 4, which only the cluster clock ends.
    pub terms: Option<JoinTokenTerms>,
    /// The date at which it ends, perhaps with its parent.
    pub expires_time_ms: u64,
}

impl Core {
    pub fn join_tokens(&self) -> JoinTokens<'_> {
        JoinTokens { replicated: self.replicated() }
    }
}

impl JoinTokens<'_> {
    /// Returns an unexpired and unused token by its public part.
    pub fn get(self, id: &str) -> Result<Option<UnusedToken>> {
        match self.replicated.state().node_token(id)? {
            Some(record) => self.unless_expired(record),
            None => Ok(None),
        }
    }

    /// Returns all unexpired and unused tokens, the one that ends first at the beginning.
    pub fn all(self) -> Result<Vec<UnusedToken>> {
        let mut tokens = Vec::new();
        for record in self.replicated.state().node_tokens()? {
            tokens.extend(self.unless_expired(record)?);
        }
        tokens.sort_by_key(|token| token.expires_time_ms);
        Ok(tokens)
    }

    /// Creates a token. Its subcluster must exist.
    pub async fn create(self, actor: &Actor, token: NodeTokenRecord, terms: JoinTokenTerms) -> Result<()> {
        let subcluster = token.subcluster.to_string();
        let description = JoinTokenChange::Describe { id: token.id.clone(), terms };
        self.store(actor, Op::PutNodeToken(token), description, "subcluster", &subcluster).await
    }

    /// Creates a token with which a new machine replaces a member and takes over its name.
    pub async fn create_replacing(
        self,
        actor: &Actor,
        node: &NodeName,
        token: NodeTokenRecord,
        terms: JoinTokenTerms,
    ) -> Result<()> {
        let description = JoinTokenChange::Describe { id: token.id.clone(), terms };
        self.store(actor, Op::AllowReplace { node: node.clone(), token }, description, "member", node.as_str()).await
    }

    /// Revokes an unused token, also if its date has passed: the wall clock may return.
    pub async fn revoke(self, actor: &Actor, id: &str) -> Result<()> {
        // The id gets into the audit log. Text that is none may be a whole token.
        if id.len() > MAX_ID_BYTES || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Error::NotFound { kind: "join token".into(), name: "(not an id)".into() });
        }
        let op = Op::JoinToken(JoinTokenChange::Revoke { id: id.to_owned() });
        self.replicated.propose_simple(actor, op, "join token", id).await
    }

    /// Proposes both in one entry, so that no token is ever without its date.
    async fn store(
        self,
        actor: &Actor,
        creation: Op,
        description: JoinTokenChange,
        kind: &'static str,
        name: &str,
    ) -> Result<()> {
        let ops = vec![creation, Op::JoinToken(description)];
        let outcomes = self.replicated.writer(actor).propose(ops, Vec::new()).await?;
        outcomes.into_iter().try_for_each(|outcome| check_done(outcome, kind, name))
    }

    fn unless_expired(self, record: NodeTokenRecord) -> Result<Option<UnusedToken>> {
        let terms = self.replicated.state().node_token_terms(&record.id)?;
        let time_ms = terms.as_ref().map_or(u64::MAX, |terms| terms.expires_time_ms);
        let date = self.replicated.date_of_token(&record.id, Moment { time_ms, clock_ms: record.expires_clock_ms })?;
        Ok(date.map(|expires_time_ms| UnusedToken { record, terms, expires_time_ms }))
    }
}
