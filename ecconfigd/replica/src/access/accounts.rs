//! Accounts, their groups and tokens.

use std::sync::Arc;

use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::Core;
use crate::core::replicated::Replicated;
use crate::entry::{AccountRecord, GrantRecord, InvitationChange, Op, TokenRecord, TrustChange, UserRecord};
use crate::error::Result;
use crate::state::Permissions;

/// The records of accounts, groups and API tokens.
#[derive(Clone, Copy)]
pub struct Accounts<'a> {
    replicated: Replicated<'a>,
}

impl Core {
    pub fn accounts(&self) -> Accounts<'_> {
        Accounts { replicated: self.replicated() }
    }
}

impl Accounts<'_> {
    pub fn user(self, name: &str) -> Result<Option<UserRecord>> {
        Ok(self.replicated.state().user(name)?)
    }

    /// All accounts by name.
    pub fn users(self) -> Result<Vec<UserRecord>> {
        Ok(self.replicated.state().users()?)
    }

    /// The limits and groups of an account.
    pub fn account(self, name: &str) -> Result<AccountRecord> {
        Ok(self.replicated.state().account(name)?)
    }

    /// What an account may do, or one of its tokens; `None` if one of them does not exist.
    pub fn permissions(self, user: &str, token: Option<&str>) -> Result<Option<Arc<Permissions>>> {
        Ok(self.replicated.state().permissions(user, token)?)
    }

    /// Creates or replaces an account; the stored `generation` becomes one more than the old account's.
    pub async fn put_user(self, actor: &Actor, user: UserRecord) -> Result<()> {
        let name = user.name.clone();
        self.replicated.propose_simple(actor, Op::PutUser(user), "user", &name).await
    }

    /// Creates an account, or changes everything of one except for its password.
    pub async fn put_account(
        self,
        actor: &Actor,
        user: UserRecord,
        account: AccountRecord,
        create: bool,
    ) -> Result<()> {
        let name = user.name.clone();
        self.replicated.propose_simple(actor, Op::PutAccount { user, account, create }, "user", &name).await
    }

    /// Whether an account has the permission to read the audit log.
    pub fn is_auditor(self, user: &str) -> Result<bool> {
        Ok(self.replicated.state().is_auditor(user)?)
    }

    pub async fn set_auditor(self, actor: &Actor, user: &str, is_auditor: bool) -> Result<()> {
        self.replicated.propose_simple(actor, Op::SetAuditor { user: user.to_owned(), is_auditor }, "user", user).await
    }

    pub fn is_files_only(self, user: &str) -> Result<bool> {
        Ok(self.replicated.state().is_files_only(user)?)
    }

    /// Limits an account to the files, or ends that.
    pub async fn set_files_only(self, actor: &Actor, user: &str, is_files_only: bool) -> Result<()> {
        let op = Op::SetFilesOnly { user: user.to_owned(), is_files_only };
        self.replicated.propose_simple(actor, op, "user", user).await
    }

    /// Replaces the password of an account.
    pub async fn set_password(self, actor: &Actor, user: &str, password_hash: String) -> Result<()> {
        let op = Op::SetPassword { user: user.to_owned(), password_hash };
        self.replicated.propose_simple(actor, op, "user", user).await
    }

    /// Removes an account and its tokens.
    pub async fn delete_user(self, actor: &Actor, name: &str) -> Result<()> {
        self.replicated.propose_simple(actor, Op::DeleteUser { name: name.to_owned() }, "user", name).await
    }

    /// The groups of accounts by name.
    pub fn groups(self) -> Result<Vec<(String, GrantRecord)>> {
        Ok(self.replicated.state().account_groups()?)
    }

    /// Creates or replaces a group of accounts.
    pub async fn put_group(self, actor: &Actor, name: &str, grant: GrantRecord) -> Result<()> {
        self.replicated.propose_simple(actor, Op::PutGroup { name: name.to_owned(), grant }, "group", name).await
    }

    /// Removes a group; its members lose its permissions.
    pub async fn delete_group(self, actor: &Actor, name: &str) -> Result<()> {
        self.replicated.propose_simple(actor, Op::DeleteGroup { name: name.to_owned() }, "group", name).await
    }

    /// An unexpired token by its public part.
    pub fn token(self, id: &str) -> Result<Option<TokenRecord>> {
        match self.stored_token(id)? {
            Some(token) => self.unless_expired(token),
            None => Ok(None),
        }
    }

    /// The unexpired tokens of a user, or of all users.
    pub fn tokens(self, user: Option<&str>) -> Result<Vec<TokenRecord>> {
        let mut unexpired = Vec::new();
        for token in self.replicated.state().tokens()? {
            if user.is_none_or(|user| token.user == user) {
                unexpired.extend(self.unless_expired(token)?);
            }
        }
        Ok(unexpired)
    }

    /// A token that can be revoked. That includes one whose date has passed, because the wall clock may return.
    pub fn stored_token(self, id: &str) -> Result<Option<TokenRecord>> {
        Ok(self.replicated.state().token(id)?)
    }

    /// Returns the token with the date at which it really ends.
    fn unless_expired(self, token: TokenRecord) -> Result<Option<TokenRecord>> {
        let date = self.replicated.date_of_token(&token.id, token.end())?;
        Ok(date.map(|expires_time_ms| TokenRecord { expires_time_ms, ..token }))
    }

    /// The day of a token's last use, counted from 1970 in UTC.
    pub fn token_use(self, id: &str) -> Result<Option<u64>> {
        Ok(self.replicated.state().token_use(id)?)
    }

    /// Records the day of a token's last use. Does nothing for a token that has ended.
    pub async fn record_token_use(self, id: &str, day: u64) -> Result<()> {
        self.replicated.writer(&Actor::Server).propose_one(Op::UseToken { id: id.to_owned(), day }).await.map(drop)
    }

    /// What a token is limited to.
    pub fn token_limit(self, id: &str) -> Result<Option<GrantRecord>> {
        Ok(self.replicated.state().token_limit(id)?)
    }

    /// Creates a token; its user must exist.
    pub async fn put_token(self, actor: &Actor, token: TokenRecord) -> Result<()> {
        let user = token.user.clone();
        self.replicated.propose_simple(actor, Op::PutToken(token), "user", &user).await
    }

    /// Creates a token that may do less than its user.
    pub async fn put_limited_token(self, actor: &Actor, token: TokenRecord, limit: GrantRecord) -> Result<()> {
        let user = token.user.clone();
        self.replicated.propose_simple(actor, Op::PutLimitedToken { token, limit }, "user", &user).await
    }

    /// Stores an invitation for the token's account, in place of an earlier one.
    pub async fn invite(self, actor: &Actor, token: TokenRecord) -> Result<()> {
        let user = token.user.clone();
        self.replicated.propose_simple(actor, Op::Invitation(InvitationChange::Create(token)), "user", &user).await
    }

    /// Uses up an invitation, and sets the password of its account. Of concurrent callers, one succeeds.
    pub async fn accept_invitation(self, actor: &Actor, invitation: &TokenRecord, password_hash: String) -> Result<()> {
        let TokenRecord { id, user, .. } = invitation;
        let change = InvitationChange::Accept { user: user.clone(), id: id.clone(), password_hash };
        self.replicated.propose_simple(actor, Op::Invitation(change), "invitation", id).await
    }

    /// Revokes a token.
    pub async fn delete_token(self, actor: &Actor, id: &str) -> Result<()> {
        self.replicated.propose_simple(actor, Op::DeleteToken { id: id.to_owned() }, "token", id).await
    }

    /// Revokes all tokens and sessions of a user that this server knows, and its unused join tokens.
    pub async fn delete_tokens(self, actor: &Actor, user: &str) -> Result<()> {
        let mut ops = Vec::new();
        // Also those whose date has passed, because the wall clock may return.
        let mut tokens = self.replicated.state().tokens()?;
        // A login would take its tokens along, whose own revocations would then fail.
        tokens.sort_by_key(|token| std::cmp::Reverse(token.created_time_ms));
        for token in tokens {
            // The others end with these.
            if token.user == user && self.token_parent(&token.id)?.is_none() {
                ops.push(Op::DeleteToken { id: token.id });
            }
        }
        ops.push(Op::Trust(TrustChange::EndJoinTokens { user: user.to_owned() }));
        self.replicated.writer(actor).propose(ops, Vec::new()).await.map(drop)
    }

    /// The id of the token with which this one ends.
    pub fn token_parent(self, id: &str) -> Result<Option<String>> {
        Ok(self.replicated.state().token_parent(id)?)
    }

    /// The id of the login that has created a token, and whose revocation ends that token.
    pub fn token_creator(self, id: &str) -> Result<Option<String>> {
        Ok(self.replicated.state().token_creator(id)?)
    }

    /// The logins that have expired or logged out, and can still be revoked with the tokens that they have created.
    pub fn ended_logins(self) -> Result<Vec<TokenRecord>> {
        Ok(self.replicated.state().ended_logins()?)
    }

    /// Whether metrics need no login, because the cluster is from an earlier release and has had no token for them.
    pub fn has_open_metrics(self) -> Result<bool> {
        Ok(self.replicated.view().needs_upgrade() || self.replicated.state().has_open_metrics()?)
    }

    /// Incremented whenever an account or token changes: credentials cached under an older value are stale.
    pub fn version(self) -> u64 {
        self.replicated.view().accounts
    }
}
