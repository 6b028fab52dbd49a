//! The operations that need permission, and which of them an account's permissions allow.
//!
//! Every way in asks here, with the same actions: git, HTTP, the console and commands to nodes before they do
//! anything, and the Committer for each path that a change touches. So a permission holds everywhere or nowhere.
//!
//! To add an operation, add an [`Action`] with its line in each match below. The API's `accounts/permissions.rs`
//! says whether nodes may do it, and has the table that tests all roles.

use ec_daemon::control;
use ec_wire::AccountRole;

use super::{Grant, Permissions};
use crate::entry::{NodeName, RepoName, Role};

/// An operation that needs permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action<'a> {
    /// Read all files of a repository: fetch from it with git.
    Read(&'a RepoName),
    /// Read some files of a repository. Which ones, [`Action::ReadPath`] decides for each.
    ReadSome(&'a RepoName),
    /// Read a file, or see that it exists.
    ReadPath(&'a RepoName, &'a [u8]),
    /// Commit to a repository or push to it. What may change there, [`Action::WritePath`] decides.
    Commit(&'a RepoName),
    /// Create, change, rename or delete a file.
    WritePath(&'a RepoName, &'a [u8]),
    /// The same for a file, or a part of it, that runs commands on the nodes.
    Control(&'a RepoName, &'a [u8]),
    /// Create, grant, delete and destroy the secrets of a repository.
    GrantSecrets(&'a RepoName),
    /// Fetch values for a node. No account may.
    FetchSecret(&'a NodeName),
    CreateRepo,
    /// Freeze, thaw or overwrite a repository with a copy.
    ManageRepo(&'a RepoName),
    /// Set or unset the source of a repository.
    SetSource(&'a RepoName),
    /// Pin the leadership to a node.
    PinLeader,
    /// List members and nodes.
    ReadCluster,
    /// Send commands that need this role to nodes, and read their answers.
    Command(AccountRole),
    /// List and run the commands of services. Which ones, their declarations decide.
    RunDeclared,
    /// Read a node's target and the reports of its programs, which quote any file.
    ReadReports(&'a NodeName),
    /// Follow a node's target and read its effective documents.
    Follow(&'a NodeName),
    /// Report for a node.
    Report(&'a NodeName),
    /// Have a node's agent try a failed target again, which reloads services of any files.
    RetryTarget(&'a NodeName),
    /// Create join tokens for new nodes.
    IssueNodeToken,
    /// List and revoke the join tokens of all accounts.
    ManageJoinTokens,
    /// Create a pool, or a token for one. Both outlast the login of their creator.
    CreatePool,
    /// Promote and replace nodes.
    ManageNodes,
    /// Take away a node's votes, and remove it.
    RemoveNode(&'a NodeName),
    /// Move a node to another subcluster, whose files and secrets it then gets.
    MoveNode,
    /// Manage one's own API tokens and password.
    OwnAccount,
    /// Manage accounts, groups and mappings; revoke the API tokens of all users.
    AllAccounts,
    /// List accounts, groups, mappings, and the API tokens of all users.
    ListAccounts,
    /// Set a lost password, as root of a voter.
    ResetPassword,
    /// Read the audit log.
    ReadAudit,
    /// Renew the caller's own node certificate.
    Renew,
    /// Take a backup, which has the CA's key and the hashes of all passwords.
    Backup,
    /// Replace the cluster's CA.
    RotateCa,
}

/// Why an action is refused.
pub fn refusal(caller: &str, action: Action<'_>) -> String {
    format!("{caller} may not {}", describe(action))
}

impl Permissions {
    /// Whether an account may do something. [`authorize`] asks this for requests, and the Committer for changes.
    pub fn allow(&self, action: Action<'_>) -> bool {
        if self.is_metrics_only {
            return false;
        }
        if self.is_files_only && reaches_nodes(action) {
            return false;
        }
        if matches!(action, Action::ReadAudit | Action::ListAccounts) && self.audits() {
            return true;
        }
        self.grants.iter().any(|grant| grant.allows(action))
            && self.limit.as_ref().is_none_or(|limit| limit.allows(action) && !needs_whole_login(action))
    }

    /// Entries of the audit log name any file. A token with limits does not have its account's permission.
    fn audits(&self) -> bool {
        self.is_auditor && self.limit.is_none() && self.grants.iter().any(|grant| grant.read.is_everything())
    }
}

/// Logs and counts are read with commands, and daemons ask for the same permission.
pub(super) fn reaches_nodes(action: Action<'_>) -> bool {
    matches!(action, Action::Command(_) | Action::RunDeclared | Action::ReadReports(_) | Action::RetryTarget(_))
}

/// A token with limits could otherwise create one without, or log in with a password that it has set. Its limits
/// also say nothing about the commands of services.
fn needs_whole_login(action: Action<'_>) -> bool {
    matches!(
        action,
        Action::OwnAccount
            | Action::AllAccounts
            | Action::ListAccounts
            | Action::ManageJoinTokens
            | Action::CreatePool
            | Action::ResetPassword
            | Action::Backup
            | Action::RotateCa
            | Action::MoveNode
            | Action::SetSource(_)
            | Action::RunDeclared
    )
}

impl Grant {
    pub(super) fn allows(&self, action: Action<'_>) -> bool {
        match action {
            Action::Read(repo) => self.read.covers(repo),
            Action::ReadSome(repo) => self.read.touches(repo),
            Action::ReadPath(repo, path) => self.read.contains(repo, path),
            Action::Commit(repo) => self.write.touches(repo),
            Action::WritePath(repo, path) => self.write.contains(repo, path),
            Action::Control(repo, path) => self.control && self.write.contains(repo, path),
            Action::ReadCluster | Action::Follow(_) | Action::OwnAccount | Action::RunDeclared => true,
            Action::ReadReports(_) => self.read.is_everything(),
            // As the agent's command `retry`.
            Action::RetryTarget(_) => self.allows(Action::Command(AccountRole::Committer)),
            // Answers quote any file and log.
            Action::Command(AccountRole::Reader) => self.read.is_everything(),
            Action::Command(needed) => {
                control::covers(self.role.into(), needed) && self.read.is_everything() && self.write.is_everything()
            }
            Action::CreateRepo
            | Action::ManageRepo(_)
            | Action::SetSource(_)
            | Action::PinLeader
            | Action::IssueNodeToken
            | Action::ManageJoinTokens
            | Action::CreatePool
            | Action::ManageNodes
            | Action::RemoveNode(_)
            | Action::MoveNode
            | Action::AllAccounts
            | Action::ListAccounts
            | Action::ResetPassword
            | Action::ReadAudit
            | Action::Backup
            | Action::RotateCa
            | Action::Report(_) => self.role == Role::Admin,
            Action::GrantSecrets(repo) => self.control && self.write.covers(repo),
            Action::Renew | Action::FetchSecret(_) => false,
        }
    }
}

fn describe(action: Action<'_>) -> String {
    let file = |repo: &RepoName, path: &[u8]| format!("{repo}:{}", String::from_utf8_lossy(path).escape_debug());
    match action {
        Action::Read(repo) => format!("read all of {repo}"),
        Action::ReadSome(repo) => format!("read {repo}"),
        Action::ReadPath(repo, path) => format!("read {}", file(repo, path)),
        Action::Commit(repo) => format!("commit to {repo}"),
        Action::WritePath(repo, path) => format!("change {}", file(repo, path)),
        Action::Control(repo, path) => format!("change what runs commands in {}", file(repo, path)),
        Action::GrantSecrets(repo) => format!("manage the secrets of {repo}, which needs control over all of it"),
        Action::FetchSecret(node) => format!("fetch secrets for {node}"),
        Action::CreateRepo => "create repositories".into(),
        Action::ManageRepo(repo) => format!("freeze, thaw, replace or delete {repo}"),
        Action::SetSource(repo) => format!("set or unset the source of {repo}"),
        Action::PinLeader => "pin the leadership".into(),
        Action::ReadCluster => "list the cluster's nodes".into(),
        Action::Command(AccountRole::Reader) => "send commands to nodes".into(),
        Action::Command(AccountRole::Committer) => "send commands that change nodes".into(),
        Action::Command(_) => "send commands that are reserved for administrators".into(),
        Action::RunDeclared => "run the commands of services".into(),
        Action::ReadReports(node) => format!("read the reports of {node}"),
        Action::Follow(node) => format!("follow {node}"),
        Action::Report(node) => format!("report for {node}"),
        Action::RetryTarget(node) => format!("have {node} try its target again"),
        Action::IssueNodeToken => "create node tokens".into(),
        Action::ManageJoinTokens => "list or revoke join tokens".into(),
        Action::CreatePool => "create pools, which only an administrator without limits may".into(),
        Action::ManageNodes | Action::RemoveNode(_) => "manage nodes".into(),
        Action::MoveNode => "move nodes, which only an administrator without limits may".into(),
        Action::OwnAccount => "manage an account".into(),
        Action::AllAccounts | Action::ListAccounts => "manage other accounts".into(),
        Action::ResetPassword => {
            "set a lost password, which only root of a voting server or an administrator may".into()
        }
        Action::ReadAudit => "read the audit log".into(),
        Action::Renew => "renew a node's certificate".into(),
        Action::Backup => "take backups".into(),
        Action::RotateCa => "replace the CA".into(),
    }
}
