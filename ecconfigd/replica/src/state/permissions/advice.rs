//! The command that grants a missing permission.
//!
//! Invariant: the command keeps what the account has, because `--path` and `--read` replace their lists.

use ec_wire::AccountRole;
use ec_wire::logins::is_provider_account;
use ec_wire::text::shell_word;

use super::actions::reaches_nodes;
use super::{Action, Grant, Permissions};
use crate::entry::{GrantRecord, Role};

const ALL_FILES: &str = "*:**";

impl Permissions {
    /// Says how the account `user` gets the permission for refused actions. `None` if no account can have it, or if
    /// only the limits of a token are in the way.
    pub fn advice(&self, user: &str, actions: &[Action<'_>]) -> Option<String> {
        let own = self.records.first()?;
        let mut wanted = own.clone();
        let mut options = Vec::new();
        for &action in actions.iter().filter(|action| !self.grants.iter().any(|grant| grant.allows(**action))) {
            match action {
                Action::Renew | Action::FetchSecret(_) => return None,
                Action::ReadAudit => {
                    options.extend((!self.is_auditor).then(|| "--audit".to_owned()));
                    widen(&mut wanted, Action::Command(AccountRole::Reader));
                }
                _ => widen(&mut wanted, action),
            }
        }
        if self.is_files_only && wanted.role != Role::Admin && actions.iter().any(|action| reaches_nodes(*action)) {
            options.push("--files-only=false".to_owned());
        }
        options.extend(differences(own, &wanted));

        if options.is_empty() {
            return None;
        }
        if is_provider_account(user) {
            return Some("an administrator can grant that with `eccfg provider map`".to_owned());
        }
        Some(format!(
            "an administrator can grant that with `eccfg user set {} {}`",
            shell_word(user),
            options.join(" ")
        ))
    }
}

/// Adds to a record what an action needs, and no more.
fn widen(record: &mut GrantRecord, action: Action<'_>) {
    if allows(record, action) {
        return;
    }
    match action {
        Action::Read(repo) | Action::ReadSome(repo) => record.limits.read.push(format!("{repo}:**")),
        Action::ReadPath(repo, path) => record.limits.read.push(format!("{repo}:{}", glob_of(path))),
        Action::ReadReports(_) | Action::Command(AccountRole::Reader) => record.limits.read = vec![ALL_FILES.into()],
        Action::Commit(repo) => let_write(record, format!("{repo}:**")),
        Action::WritePath(repo, path) => let_write(record, format!("{repo}:{}", glob_of(path))),
        Action::RetryTarget(_) | Action::Command(AccountRole::Committer) => {
            record.role = Role::Committer;
            record.limits.paths = vec![ALL_FILES.into()];
        }
        Action::Control(repo, path) => {
            widen(record, Action::WritePath(repo, path));
            record.limits.control = true;
        }
        Action::GrantSecrets(repo) => {
            record.limits.control = true;
            if !allows(record, action) {
                let_write(record, format!("{repo}:**"));
            }
        }
        _ => record.role = Role::Admin,
    }
}

fn allows(record: &GrantRecord, action: Action<'_>) -> bool {
    Grant::new(record).is_ok_and(|grant| grant.allows(action))
}

fn let_write(record: &mut GrantRecord, pattern: String) {
    let limits = &mut record.limits;
    if record.role == Role::Reader {
        // A committer may write the paths that a reader may only read.
        limits.read.append(&mut limits.paths);
        record.role = Role::Committer;
    }
    limits.paths.push(pattern);
}

/// The client has chosen the name. One with wildcards would grant more than it seems to.
fn glob_of(path: &[u8]) -> &str {
    std::str::from_utf8(path).ok().filter(|path| shell_word(path) == *path).unwrap_or("FILE")
}

/// Returns the options of `eccfg user set` that lead from one record to the other.
fn differences(own: &GrantRecord, wanted: &GrantRecord) -> Vec<String> {
    let mut options = Vec::new();
    match wanted.role {
        role if role == own.role => {}
        Role::Admin => return vec!["--role admin".to_owned()],
        _ => options.push("--role committer".to_owned()),
    }
    if wanted.limits.paths != own.limits.paths {
        options.extend(wanted.limits.paths.iter().map(|pattern| format!("--path {}", shell_word(pattern))));
    }
    if wanted.limits.read != own.limits.read {
        options.extend(wanted.limits.read.iter().map(|pattern| format!("--read {}", shell_word(pattern))));
    }
    if wanted.limits.control != own.limits.control {
        options.push("--control".to_owned());
    }
    options
}
