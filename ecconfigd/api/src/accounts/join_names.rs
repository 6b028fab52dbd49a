//! The name that a join token is bound to. The token's plain form lacks it, and only its holder may learn it.

use ec_daemon::identity::JoinToken;
use ec_wire::invitations::JoinName;
use ecconfigd_replica::core::Core;

use crate::problem::{ApiError, Code};

/// Returns the name for a token that may still be used. `None` if the token is not valid.
pub(crate) fn name_of(core: &Core, token: &JoinToken) -> Result<Option<JoinName>, ApiError> {
    let id = token.id();
    if let Some(unused) = core.join_tokens().get(&id)? {
        let node = unused.terms.and_then(|terms| terms.node);
        let is_holder = token.scope_for(node.as_deref().unwrap_or_default(), &unused.record.secret_sha256).is_some();
        return Ok(is_holder.then_some(JoinName { node }));
    }
    // A server repeats an interrupted join with the token that it has used up.
    for node in core.nodes().all() {
        if let Some(member) = core.members().get(&node.name)
            && member.token == id
            && let Some(scope) = token.scope_for(node.name.as_str(), &member.token_sha256)
        {
            return Ok(Some(JoinName { node: scope.node.map(str::to_owned) }));
        }
    }
    Ok(None)
}

/// Every kind of invalid token gets the same error, so that guessing reveals nothing.
pub(crate) fn wrong_token() -> ApiError {
    ApiError::new(Code::Forbidden, "the token is unknown, for another node, was used already, or has expired")
        .hint("eccfg node token makes a fresh one")
}

/// The error for a token that does not admit the name which a machine has asked for.
pub(crate) fn wrong_name(core: &Core, token: &JoinToken) -> ApiError {
    match name_of(core, token) {
        Ok(Some(JoinName { node: Some(bound) })) => {
            ApiError::new(Code::Forbidden, format!("the token is for another node: it admits only {bound}"))
                .hint(format!("the token was not used; repeat the command with `--node {bound}`"))
        }
        Ok(_) => wrong_token(),
        Err(error) => error,
    }
}
