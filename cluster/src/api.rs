//! The JSON of ecconfigd's HTTP API, the address of a server, and the error of a request.
//!
//! Requests refuse unknown fields. Responses may get new fields, so clients ignore unknown ones.

pub use cluster_api::pools::{MemberStage, PoolMembership};
pub use cluster_api::verdict::NodeOutcome;
pub use cluster_api::{
    ALL_NODES, ANSWER_LIMIT_BYTES, AbortRequest, Aborted, AccountRights, AccountRole, AgentTarget, AnswerReceipt,
    ApiError, Attempt, AuditEntry, AuditResult, BackupGaps, BackupInfo, BackupRequest, BadRevision, Blame, BlamedLines,
    BlamedRevision, CallerKind, ChangeRequest, ChangeStatus, Checkup, CheckupEvent, ClientError, ClusterInfo,
    ClusterMember, ClusterVersion, CommandAnswer, CommandEvent, CommandInfo, CommandRequest, CommandState,
    CommitDetail, CommitRequest, CommitResponse, ConfirmRequest, ConfirmResponse, ConfirmedCommit, ConflictPath,
    CopyRepo, CreateRepo, Diff, DiffEntry, DiffSide, DoctorLine, DryRun, EDITS_STEP, EffectiveDocument, EffectiveRight,
    EnrollRequest, EnrollResponse, EntryKind, EntryRange, Fact, FailureCause, Finding, Grant, GroupInfo, GroupRequest,
    Head, Health, IDEMPOTENCY_KEY, INSTALLS_STEP, JoinRequest, JoinResponse, LOGIN_TOKEN_PREFIX, Level, LogEntry,
    LoginLink, MANUAL_STEP, MAX_LISTED_SERVERS, MemberState, MultiCommitRequest, MultiCommitResponse, NOT_FOUND_STATUS,
    NodeAnswer, NodeFailure, NodeHealth, NodeInfo, NodeReport, NodeRole, NodeTokenRequest, NodeTokenResponse, Origin,
    PROBLEM_JSON, PasswordRequest, PinRequest, Preview, Problem, ProgramCommand, ProgramInfo, REVERTS_TRAILER, Reach,
    RefInfo, ReissueRequest, RenderedFile, RenewRequest, RenewResponse, RepoChanges, RepoInfo, ReportState, Revert,
    RevisionSpec, Rollout, RolloutAction, RolloutNode, RolloutRequest, RolloutRing, RolloutStage, RolloutState,
    RolloutSummary, SecretFetch, SecretGrant, SecretInfo, SecretUse, SecretValue, SecretVersion, ServerUrl,
    ServiceDeclaration, ServiceHealth, ServiceOrigin, ServiceState, StepReport, Stop, SubclusterRollout, Target,
    Timers, TokenCreated, TokenInfo, TokenRequest, TreeEntry, TrialRequest, Unconfirmed, UserInfo, UserRequest,
    WENT_BACK_STEP, WatchEvent, Whoami, X_BACKUP, X_REQUEST_ID, X_REVISION, X_SERVERS, missing_entries,
};
pub use cluster_api::{continuity, daemons, diagnosis, epoch, managed, symptoms};

/// Texts that released servers send to clients without a code, and what they mean.
pub mod released_texts {
    pub use cluster_api::released_texts::{
        ATOMIC_PUSH_FAILED, NO_ROUTE, NOTE, PUSH_OVER_LIMIT, PushMessage, ServerTrouble, UNFOLLOWED_BRANCH,
        Unsupported, is_refused_with_others,
    };
}
