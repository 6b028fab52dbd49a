//! The errors of the replicated core.
//!
//! All replicas would return the same error, and it goes to the client. A failure of this node alone (a full
//! disk, a failed fsync) stops the node instead, and callers get [`Error::Unavailable`]. `problem.rs` maps
//! errors to HTTP.

use std::borrow::Cow;

use ec_wire::error::Chain;
use ec_wire::released_texts::WriteRefusal;
use ec_wire::units::HumanSize;
use ec_wire::{ConflictPath, Mistake};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entry::{NodeName, RepoName};

/// Why the core refused or failed a request. Members send it to each other as JSON, so that a client gets the
/// same answer from each of them. The variants that released servers lack travel as a [`WriteRefusal`].
#[derive(Debug, Clone, Serialize, Deserialize, thiserror::Error)]
#[serde(remote = "Self")]
pub enum Error {
    /// Other changes since the base touched the same paths (409).
    #[error("{} path(s) have conflicting changes since the base", paths.len())]
    Conflict { paths: Vec<ConflictPath> },
    /// The gate or a path rule refuses the result (422).
    #[error("refused: {} finding(s)", mistakes.len())]
    Refused {
        #[serde(rename = "findings")]
        mistakes: Vec<Mistake>,
    },
    /// Something that the request names does not exist (404).
    #[error("no such {kind}: {name}")]
    NotFound {
        /// `repository`, `revision`, `node`, `user`, `token`, …
        kind: Cow<'static, str>,
        name: String,
    },
    /// The thing to create exists (409).
    #[error("{kind} exists already: {name}")]
    Exists { kind: Cow<'static, str>, name: String },
    /// The request cannot be valid here (400): a bad path, a base that is no ancestor.
    #[error("{0}")]
    Invalid(String),
    /// Over a fixed limit (413).
    #[error("{what} has more than {}", HumanSize::from_bytes(*limit_bytes))]
    TooLarge { what: Cow<'static, str>, limit_bytes: u64 },
    /// A queue is full (429 or 503 with Retry-After). Nothing was done.
    #[error("too busy: {queue} is full, try again")]
    Overloaded { queue: Cow<'static, str> },
    /// This node cannot serve the request now (503): it is not caught up, has no leader, is stopping, or was
    /// stopped by a failure of its own. A write may have happened or not; the client repeats it with the same
    /// idempotency key.
    #[error("not available: {0}")]
    Unavailable(String),
    /// The same, but certainly nothing was done (503): the client may send any request to another server.
    #[error("not available, and nothing was done: {0}")]
    NotDone(String),
    /// A bug or a damaged repository (500).
    #[error("internal error: {0}")]
    Internal(String),
    /// The cluster's state does not allow a valid request (409): the last voter cannot be removed.
    #[error("{0}")]
    NotPossible(String),
    /// The client lacks a permission (403).
    #[error("{0}")]
    Forbidden(String),
    /// The idempotency key was used for another request (422).
    #[error("{}", WriteRefusal::KeyReused.text())]
    #[serde(skip)]
    KeyReused,
    /// The commit to deploy is an ancestor of the deployed one (409).
    #[error("{}", WriteRefusal::OlderCommit.after(.0))]
    #[serde(skip)]
    OlderCommit(String),
    /// The same, and the cluster has reverted the deployed commit (409).
    #[error("{}", WriteRefusal::OlderThanReverted.after(.0))]
    #[serde(skip)]
    OlderThanReverted(String),
    /// A direct commit to a repository that only its source may change (403).
    #[error("{}", WriteRefusal::UseTheSource.after(.0))]
    #[serde(skip)]
    UseTheSource(String),
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn no_repo(repo: &RepoName) -> Self {
        Self::NotFound { kind: "repository".into(), name: repo.to_string() }
    }

    pub fn no_node(node: &NodeName) -> Self {
        Self::NotFound { kind: "node".into(), name: node.to_string() }
    }

    /// For a failure that no request should be able to cause. The text has all its causes.
    pub fn internal(error: impl Into<Box<dyn std::error::Error>>) -> Self {
        Self::Internal(Chain(&*error.into()).to_string())
    }
}

// `remote = "Self"` makes the derived code inherent functions, which these implementations wrap.
impl Serialize for Error {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let released = match self {
            Self::KeyReused => &Self::Invalid(self.to_string()),
            Self::OlderCommit(_) | Self::OlderThanReverted(_) => &Self::NotPossible(self.to_string()),
            Self::UseTheSource(_) => &Self::Forbidden(self.to_string()),
            other => other,
        };
        Self::serialize(released, serializer)
    }
}

impl<'de> Deserialize<'de> for Error {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let released = Self::deserialize(deserializer)?;
        let (Self::Invalid(text) | Self::NotPossible(text) | Self::Forbidden(text)) = &released else {
            return Ok(released);
        };
        Ok(match (&released, WriteRefusal::of(text)) {
            (Self::Invalid(_) | Self::NotPossible(_), Some((WriteRefusal::KeyReused, _))) => Self::KeyReused,
            (Self::NotPossible(_), Some((WriteRefusal::OlderCommit, facts))) => Self::OlderCommit(facts.into()),
            (Self::NotPossible(_), Some((WriteRefusal::OlderThanReverted, facts))) => {
                Self::OlderThanReverted(facts.into())
            }
            (Self::Forbidden(_), Some((WriteRefusal::UseTheSource, facts))) => Self::UseTheSource(facts.into()),
            _ => released,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io;

    use super::*;
    use crate::state::StateError;

    #[test]
    fn errors_travel_in_their_released_form() {
        for (error, released) in [
            (Error::KeyReused, r#"{"Invalid":"this idempotency key was used for another request"}"#),
            (Error::OlderCommit("a; b".into()), r#"{"NotPossible":"a; b; it is older, so nothing was changed"}"#),
            (
                Error::OlderThanReverted("a".into()),
                r#"{"NotPossible":"a; the cluster has reverted that commit, and this older one has changed nothing"}"#,
            ),
            (
                Error::UseTheSource("a".into()),
                r#"{"Forbidden":"a; make the change there, or use `eccfg commit --emergency REASON`"}"#,
            ),
            (Error::Forbidden("a".into()), r#"{"Forbidden":"a"}"#),
            (
                Error::Invalid("a; it is older, so nothing was changed".into()),
                r#"{"Invalid":"a; it is older, so nothing was changed"}"#,
            ),
            (Error::no_repo(&RepoName::global()), r#"{"NotFound":{"kind":"repository","name":"global"}}"#),
        ] {
            assert_eq!(serde_json::to_string(&error).unwrap(), released);
            let received: Error = serde_json::from_str(released).unwrap();
            assert_eq!(format!("{received:?}"), format!("{error:?}"));
        }
    }

    #[test]
    fn internal_error_names_each_cause_once() {
        let failed =
            || repos::Error::Io { action: "read", path: "/data/a.pack".into(), source: io::Error::other("no medium") };
        assert_eq!(Error::internal(failed()).to_string(), "internal error: could not read /data/a.pack: no medium");
        let of_state = StateError::Repo { repo: RepoName::global(), source: failed() };
        let expected = "internal error: repository global: could not read /data/a.pack: no medium";
        assert_eq!(Error::from(of_state).to_string(), expected);
    }
}
