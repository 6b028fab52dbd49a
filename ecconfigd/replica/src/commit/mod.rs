//! The Committer: the only place where commits are built and proposed.
//!
//! It is one task with a bounded queue. It drains the queue, builds all requests in memory (one draft per
//! repository, each commit on the head that the one before it will leave), asks the gate about each, proposes
//! ONE log entry with everything that passed, and answers all. So a burst of commits shares one sync of the
//! log; and since nothing else moves refs, the state that was validated is the state that the entry is applied
//! to. A rejected request leaves nothing behind: the pack holds only what the accepted commits reach.
//!
//! Changes that the gate may need long for are validated before that, on threads of their own, so that no other
//! commit waits for it. In the queue the verdict is only compared with what has changed meanwhile.
//!
//! Non-goals: pipelining a second batch while one is in flight. It would have to read objects that are not
//! applied yet, and to be rolled back if the first is refused; one batch at a time already shares the sync
//! among all waiting requests.

mod access;
mod addresses;
mod authority;
mod build;
mod deployment;
mod deployment_preview;
mod dry_run;
mod gate_check;
mod pool_entries;
mod precedents;
mod proposer;
mod push;
mod pushed_credentials;
mod queue;
mod secrets;
#[cfg(test)]
mod tests;
mod trial;
mod types;
mod verdict;
mod vetting;
mod visible_refs;
mod without_rings;

#[cfg(test)]
pub(crate) use tests::noise_text;

pub(crate) use build::{BatchBuilder, Decision, NewRepo};
pub(crate) use deployment_preview::try_deployment;
pub use deployment_preview::{TriedDeployment, TriedTrees};
pub(crate) use dry_run::dry_run;
#[cfg(test)]
pub(crate) use proposer::ChunkSource;
pub(crate) use proposer::{Propose, Proposer};
pub(crate) use push::{PushPack, needs_upload, open_pack};
pub(crate) use queue::{CommitQueue, CommitterStats, Job, PushJob};
pub use trial::Trial;
pub use types::{
    CommitAnswer, CommitRequest, Committed, Deployment, DeploymentExtension, Purpose, PushCommand, PushOutcome,
    PushRequest, RepoChange, TemplateFile,
};
pub(crate) use verdict::Verdict;
pub use visible_refs::visible_refs;

/// The largest pack inside a log entry; larger ones are uploaded in chunks first.
pub const INLINE_PACK_BYTES: u64 = 4 << 20;
/// The size of a chunk: small enough that heartbeats and other commits are not delayed behind it.
pub const CHUNK_BYTES: usize = 1 << 20;
