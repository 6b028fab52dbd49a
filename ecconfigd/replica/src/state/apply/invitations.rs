//! Invitations, with which people set the passwords of their accounts.
//!
//! An invitation is a record among the API tokens, so it expires, is listed and is revoked like those.
//!
//! Invariants:
//! * An account has at most one invitation, and only while it may log in with a password.
//! * An invitation ends with the token that has created it, even if that is a token of `eccfg login`.
//! * It also ends when the password changes, and when its creator stops being an administrator.

use ec_wire::logins::is_provider_account;

use super::Applying;
use crate::entry::{InvitationChange, InvitationRecord, Outcome, Role, TokenRecord, UserRecord};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn change_invitation(&mut self, change: &InvitationChange) -> Result<Outcome, StateError> {
        match change {
            InvitationChange::Create(token) => self.invite(token),
            InvitationChange::Accept { user, id, password_hash } => self.accept_invitation(user, id, password_hash),
        }
    }

    /// Ends the invitations that match. Writes nothing in a cluster without invitations.
    pub(super) fn end_invitations(&mut self, matches: impl Fn(&InvitationRecord) -> bool) -> Result<(), StateError> {
        for (key, invitation) in self.table.scan::<InvitationRecord>(keys::INVITATIONS)? {
            if matches(&invitation) {
                self.table.remove(&key)?;
                self.delete_token(&invitation.id)?;
            }
        }
        Ok(())
    }

    fn invite(&mut self, token: &TokenRecord) -> Result<Outcome, StateError> {
        let user = &token.user;
        if self.table.get::<UserRecord>(&keys::user(user))?.is_none() {
            return Ok(Outcome::NotFound);
        }
        if !self.may_use_password(user)? {
            return Ok(Outcome::Refused(format!("{user} may not log in with a password")));
        }
        // The request was authorized before this entry, and the creator may have lost the role since then.
        let Some(invited_by) = self.acting_administrator()? else {
            return Ok(Outcome::Refused("only an administrator may invite".into()));
        };
        let outcome = self.put_token(token)?;
        if outcome != Outcome::Done {
            return Ok(outcome);
        }
        self.end_invitations(|earlier| earlier.user == *user)?;
        let record = InvitationRecord { user: user.clone(), id: token.id.clone(), invited_by };
        self.table.put_record(&keys::invitation(user), &record)?;
        Ok(Outcome::Done)
    }

    fn accept_invitation(&mut self, user: &str, id: &str, password_hash: &str) -> Result<Outcome, StateError> {
        let invitation = self.table.get::<InvitationRecord>(&keys::invitation(user))?;
        let Some(invitation) = invitation.filter(|invitation| invitation.id == id) else {
            return Ok(Outcome::NotFound);
        };
        let token = self.table.get::<TokenRecord>(&keys::token(id))?;
        if token.is_none_or(|token| token.expires_clock_ms <= self.view.clock_ms) {
            return Ok(Outcome::NotFound);
        }
        // The creator has seen the secret, and so may be the one who has chosen this password.
        self.set_password_as(Some(invitation.invited_by), user, password_hash)
    }

    fn may_use_password(&self, user: &str) -> Result<bool, StateError> {
        let is_listed = self.password_accounts()?.is_none_or(|only| only.iter().any(|name| name == user));
        Ok(is_listed && !is_provider_account(user))
    }

    /// The account that causes this operation, if it is an administrator.
    fn acting_administrator(&self) -> Result<Option<String>, StateError> {
        let Some(name) = self.maker() else { return Ok(None) };
        let account = self.table.get::<UserRecord>(&keys::user(&name))?;
        Ok(account.filter(|account| account.role == Role::Admin).map(|account| account.name))
    }
}
