//! Request ids, which correlate a request, its log lines and its response across machines.

use std::fmt;
use std::sync::Arc;

/// The longest id that is accepted from a client: every log line of the request has it.
const MAX_LENGTH: usize = 64;

/// The id of a request: 16 random hex digits, or the client's.
#[derive(Clone, PartialEq, Eq, Hash, derive_more::Debug)]
#[debug("{self}")]
pub struct RequestId(Arc<str>);

impl RequestId {
    /// Generates an id.
    pub fn random() -> Self {
        let mut bytes = [0; 8];
        // If this fails, the id is all zeros, which is only less useful.
        let _ = getrandom::fill(&mut bytes);
        Self(hex::encode(bytes).into())
    }

    /// The client's id if it is valid (letters, digits, `-_.:`, at most 64), else a new one.
    pub fn accept(client_id: Option<&str>) -> Self {
        let is_valid = |id: &&str| {
            (1..=MAX_LENGTH).contains(&id.len())
                && id.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b':'))
        };
        client_id.filter(is_valid).map_or_else(Self::random, |id| Self(id.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// A span that adds the id to every log line in it.
    pub fn span(&self) -> tracing::Span {
        tracing::info_span!("request", id = %self)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_client_id_is_replaced() {
        assert_eq!(RequestId::accept(Some("req-1.a:b_c")).as_str(), "req-1.a:b_c");
        for bad in [None, Some(""), Some("a b"), Some("x\ny"), Some(&*"a".repeat(65))] {
            let id = RequestId::accept(bad);
            assert_eq!(id.as_str().len(), 16, "{bad:?} became {id}");
        }
        assert_ne!(RequestId::random(), RequestId::random());
    }
}
