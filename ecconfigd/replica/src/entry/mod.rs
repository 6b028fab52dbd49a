//! The content of log entries: operations and their outcomes, the records that they write, and the names in
//! both.
//!
//! This is the lowest layer of the replicated core. Consensus (`raft/`), the replicated state (`state/`),
//! accounts and HTTP build on it, so it imports none of them.

mod accounts;
mod alert;
mod authority;
mod backup;
pub mod before_pins;
mod command;
mod delegation;
mod diagnosis;
mod invitations;
mod join_tokens;
mod maintenance;
mod model;
mod moment;
mod names;
mod paths;
mod people;
mod pools;
mod rebuild;
mod rollouts;
mod secrets;
mod snapshot;
mod source;
mod stops;
mod subjects;
mod trust;
pub(crate) mod versions;

pub use accounts::{AccountRecord, ActorRecord, AuditEvent, AuditOutcome, GrantRecord, Limits};
pub use alert::{AlertChanges, AlertRecord};
pub use authority::{
    AuthorityChange, AuthorityRecord, CaRecord, KeyRecord, KeyState, NodeKey, RefusedRecord, RotationRecord, Sha256,
};
pub use backup::{BackupRecord, RestoreRecord, WayBackRecord};
pub use command::{
    Applied, ChangeSet, Command, CommandError, IdempotencyKey, NewRevision, Op, Outcome, PackSource, Proposal,
    RefUpdate, RepoUpdate, UploadId,
};
pub use delegation::CommandRecord;
pub use diagnosis::{
    DiagnosisChange, FindingDescription, FindingEpisode, FindingRecord, MAX_ENDED_FINDINGS, MAX_SILENCE_MS, Selector,
    SilenceLifetime, SilenceRecord, VettingRecord,
};
pub use invitations::{INVITATION_LETTER, InvitationChange, InvitationRecord};
pub use join_tokens::{JoinTokenChange, JoinTokenTerms};
pub use maintenance::MaintenanceRecord;
pub use model::{
    AGENT, Author, CertificateRecord, Head, Heads, MemberRecord, NodeKind, NodeRecord, NodeTokenRecord, RepoRecord,
    ReportRecord, RevisionRecord, Role, TargetRecord, TokenRecord, UserRecord, rfc3339,
};
pub use moment::Moment;
pub use names::{BadName, NodeName, RepoName};
pub(crate) use paths::NO_FILES;
pub use paths::{BadPattern, PathSet};
pub use people::{Claim, MakerRecord, MappingRecord, PeopleChange, PersonRecord, ProviderLogin};
pub use pools::{PoolChange, PoolMemberRecord, PoolRecord, PoolTerms, PoolToken};
pub use rebuild::RebuildRecord;
pub use rollouts::{Announcement, Change, Confirmation, Deadline, Lead, Replacement, Ring, Rollout, RolloutsRecord};
pub use secrets::{SecretChange, SecretId, SecretRecord};
pub use snapshot::SnapshotFile;
pub use source::{DeploymentDetails, DeploymentRecord, SourceChange, SourceRecord};
pub(crate) use stops::names_of;
pub use stops::{Cause, FailedNode, Pins, Returning, Revisions, Stop};
pub(crate) use stops::{oldest, pins_on};
pub use subjects::Subjects;
pub(crate) use trust::MAX_CERTIFICATES;
pub use trust::{AddressAuthor, AddressRecord, EnrolmentRecord, TrustChange};
