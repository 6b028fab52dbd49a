//! Invitations of people, and what the holder of a join token may learn about it.
//!
//! The types that contain a secret have no `Debug`.

use serde::{Deserialize, Serialize};

/// A new invitation, with which a person sets the password of an account.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct InvitationCreated {
    /// The public part, by which it is listed and revoked among the API tokens.
    pub id: String,
    pub secret: String,
    /// The time of expiry.
    pub expires: String,
}

/// Uses up an invitation.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct InvitationAcceptance {
    /// The secret of the invitation.
    pub secret: String,
    /// The account's new password.
    pub password: String,
}

/// Asks about a join token, without using it up.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct JoinNameRequest {
    /// The join token.
    pub token: String,
}

/// The name under which a join token admits a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct JoinName {
    /// Missing if the token admits any new name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}
