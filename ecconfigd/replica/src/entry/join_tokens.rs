//! What is recorded about a join token beside its [`super::NodeTokenRecord`], whose format is released. The order of
//! variants and fields is the format.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinTokenChange {
    /// Follows the operation that creates the token.
    Describe { id: String, terms: JoinTokenTerms },
    /// Removes an unused token.
    Revoke { id: String },
}

/// Until when a join token is valid, and which nodes it admits. The token's hash enforces the latter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenTerms {
    pub expires_time_ms: u64,
    /// The name that it is bound to.
    pub node: Option<String>,
    pub client_only: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_keep_their_bytes() {
        let terms = JoinTokenTerms { expires_time_ms: 5, node: Some("n".into()), client_only: true };
        let changes = [JoinTokenChange::Describe { id: "a".into(), terms }, JoinTokenChange::Revoke { id: "a".into() }];
        let bytes = changes.map(|change| hex::encode(postcard::to_vec(&change).unwrap()));
        assert_eq!(bytes, ["0001610501016e01", "010161"]);
    }
}
