//! Tells the renewals that the servers refuse for good from those that a retry may mend.

use crate::identity::IdentityError;

/// A server of another CA cannot give this hint itself, because the handshake fails.
pub(super) const OTHER_CA_HINT: &str = "if the CA was replaced without this node, run `eccfg node enroll --replace` \
     on it with a token of `eccfg node token --node NAME`";

/// Returns what the operator has to do if the servers refuse the node's certificate. `None` for other failures.
pub fn refusal_hint(error: &IdentityError) -> Option<&str> {
    if is_of_other_ca(error) {
        return Some(OTHER_CA_HINT);
    }
    let IdentityError::Request { source, .. } = error else { return None };
    let refusal = source.api().filter(|answer| matches!(answer.status, 401 | 403))?;
    refusal.problem.hint.as_deref()
}

/// Whether a request has failed because node and server have different CAs.
pub(super) fn is_of_other_ca(error: &IdentityError) -> bool {
    matches!(error, IdentityError::Request { source, .. } if source.is_about_ca())
}
