//! Asks the servers whether they still have a revision that this client has seen.

use ec_daemon::client::{Call, escape};
use ec_wire::continuity::RevisionContinuity;
use ec_wire::{ClientError, Head};

use crate::client::ConfigClient;

/// Later than every epoch, so that only commits are compared.
const ANY_EPOCH: u64 = u64::MAX >> 1;

/// What a client knows about a revision.
#[derive(Clone, Copy)]
pub(crate) struct Seen<'a> {
    pub(crate) repo: &'a str,
    pub(crate) revision: u64,
    pub(crate) epoch: u64,
    pub(crate) commit: Option<&'a str>,
    /// A time at which it was the newest one.
    pub(crate) time_ms: Option<u64>,
}

impl Seen<'_> {
    pub(crate) async fn compare(self, client: &ConfigClient) -> Result<RevisionContinuity, ClientError> {
        let call = Call::get(&format!("/api/v1/repos/{}/continuity", escape(self.repo)));
        let mut call = call.query("revision", self.revision).query("epoch", self.epoch);
        if let Some(commit) = self.commit {
            call = call.query("commit", commit);
        }
        if let Some(time_ms) = self.time_ms {
            call = call.query("time_ms", time_ms);
        }
        client.api().send(call).await?.json().await
    }
}

/// Whether the servers lack this revision, or have it with another commit. False if they cannot tell.
pub(crate) async fn is_lost(client: &ConfigClient, repo: &str, head: &Head) -> bool {
    let seen = Seen { repo, revision: head.revision, epoch: ANY_EPOCH, commit: Some(&head.commit), time_ms: None };
    seen.compare(client).await.is_ok_and(|found| found.lost)
}
