//! Idempotency of requests that consist of more than one commit: creating and copying repositories.
//!
//! For a commit the Committer looks the key up. Creating and copying need more: what has to be written
//! depends on what exists, which is different after the first execution. So the key is looked up before the
//! work, on a node that has caught up, and again if the work fails, because an earlier request may still have
//! been in flight. The stored key is a hash of the client's key and the request: the same key with another
//! request is another key.

use sha2::{Digest as _, Sha256};

use crate::core::Core;
use crate::entry::{Author, Head, RepoName};
use crate::error::{Error, Result};

/// A client's idempotency key, bound to one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestKey(String);

impl RequestKey {
    /// `request` has every parameter of the request.
    pub fn new(key: &str, request: &[&str]) -> RequestKey {
        let mut hash = Sha256::new();
        for part in [&[key], request].concat() {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        // The prefix is part of stored keys.
        RequestKey(format!("once {}", hex::encode(&hash.finalize()[..16])))
    }
}

impl Core {
    /// Executes `work` unless an earlier request with this key did, and returns the repository's head as of
    /// that execution.
    ///
    /// `work` returns an outer error if an earlier request with the same key may be the cause (the repository
    /// exists); the key is looked up again then. An inner error is final.
    pub(crate) async fn idempotent(
        &self,
        repo: &RepoName,
        author: &Author,
        key: Option<RequestKey>,
        work: impl AsyncFnOnce(Option<String>) -> Result<Result<Head>>,
    ) -> Result<Head> {
        let Some(RequestKey(key)) = key else { return work(None).await? };
        let executed = || -> Result<Option<Head>> {
            let known = self.inner.proposer.state.idempotent_answer(&author.user, &key).map_err(Error::internal)?;
            Ok(known.and_then(|known| known.answer.get(repo).map(|(head, _)| *head)))
        };
        self.catch_up().await?;
        if let Some(head) = executed()? {
            return Ok(head);
        }
        match work(Some(key.clone())).await {
            // This node has applied everything that the failure depends on, so the lookup is recent enough.
            Err(error) => executed()?.ok_or(error),
            Ok(result) => result,
        }
    }
}
