//! Invitations, with which people set the passwords of their accounts. The order of variants and fields is the format.

use serde::{Deserialize, Serialize};

use super::TokenRecord;

/// How the id of an invitation begins. The ids of API tokens are hexadecimal.
pub const INVITATION_LETTER: char = 'i';

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum InvitationChange {
    /// Stores an invitation for the token's account, in place of an earlier one.
    Create(TokenRecord),
    /// Uses up an invitation, and sets the password.
    Accept { user: String, id: String, password_hash: String },
}

/// The latest invitation for an account. It is valid only while the token with this id exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationRecord {
    pub user: String,
    pub id: String,
    pub invited_by: String,
}
