//! The audit log: what the operations of the log did, and on whose behalf.
//!
//! Entries are derived from operations that are replicated anyway, so a commit costs no further log entry, and no
//! caller can forget to record what it does. The texts are part of the replicated state: every build must derive
//! the same ones, so those of an operation never change.
//!
//! To record a new operation, add it to [`describe`].

use std::collections::BTreeMap;
use std::io::Write as _;

use ec_wire::audit::{Chain, hash_of};
use ec_wire::{AuditEntry, AuditResult};
use redb::ReadableTable as _;
use serde::{Deserialize, Serialize};

use super::Applying;
use crate::entry::{
    ActorRecord, AuditOutcome, Author, AuthorityChange, ChangeSet, DiagnosisChange, InvitationChange, JoinTokenChange,
    Limits, Op, Outcome, PeopleChange, PoolChange, Role, SecretChange, SourceChange, TokenRecord, TrustChange, rfc3339,
    versions,
};
use crate::state::db::StateError;
use crate::state::{PART_ENTRIES, keys};

/// Longer texts are truncated: a line has to be shorter than the longest one that [`ec_wire::audit::verify`] reads.
pub(crate) const MAX_TEXT_BYTES: usize = 1000;

/// Where the audit log stands.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditState {
    pub newest: Chain,
    /// The newest entry that is in a file instead of the table.
    pub moved: Chain,
}

/// What an operation did.
pub(super) struct Description {
    action: &'static str,
    on: String,
    detail: String,
}

impl Applying<'_, '_> {
    /// Describes an operation before it runs, while the records that it removes still exist.
    pub(super) fn describe_before(&self, op: &Op) -> Result<Option<Description>, StateError> {
        let Some(mut description) = describe(op) else { return Ok(None) };
        if let Op::DeleteToken { id } = op
            && self.view.version >= versions::PROVIDER_LOGINS
            && let Some(token) =
                self.table.get::<TokenRecord>(&keys::token(id))?.or(self.table.get(&keys::ended_login(id))?)
        {
            description.detail = format!("of {}", token.user);
        }
        Ok(Some(description))
    }

    /// Writes what an operation did to the audit log.
    pub(super) fn audit(
        &mut self,
        op: &Op,
        description: Option<Description>,
        outcome: &Outcome,
    ) -> Result<(), StateError> {
        if self.view.version < versions::ACCOUNTS {
            return Ok(());
        }
        let origin = self.origin.take();
        // It belongs to a decision that was refused as a whole.
        if self.is_outdated && matches!(op, Op::Audit(_)) {
            return Ok(());
        }
        let entry = match op {
            Op::Audit(event) => AuditEntry {
                result: match event.result {
                    AuditOutcome::Done => AuditResult::Done,
                    AuditOutcome::Denied => AuditResult::Denied,
                    AuditOutcome::Failed => AuditResult::Failed,
                },
                detail: truncated(event.detail.clone()),
                count: event.count,
                ..self.entry(&event.origin, &event.action, event.on.clone())
            },
            op => {
                let (cluster, revert) = origin.is_none().then(|| self.own_revert(op)).flatten().unzip();
                let Some(Description { action, on, detail }) = revert.or(description) else { return Ok(()) };
                // A node that joins or enrols has no login before.
                let joining = match op {
                    Op::RegisterNode { record, .. }
                    | Op::Join { record, .. }
                    | Op::Trust(TrustChange::Enrol { record, .. }) => {
                        let user = format!("node:{}", record.name);
                        Some(ActorRecord { user, ..origin.cloned().unwrap_or_default() })
                    }
                    _ => None,
                };
                // The servers' other operations get no line in the audit log.
                let Some(origin) = joining.as_ref().or(origin).or(cluster.as_ref()) else { return Ok(()) };
                let entry = AuditEntry { detail, ..self.entry(origin, action, on) };
                match outcome {
                    Outcome::Done => entry,
                    Outcome::Changed(heads) => {
                        let moved = heads.iter().filter(|(_, (_, moved))| *moved);
                        let revisions = moved.map(|(repo, (head, _))| (repo.to_string(), head.revision)).collect();
                        AuditEntry { revisions, detail: self.with_commit_ids(op, &entry.detail), ..entry }
                    }
                    // It was recorded the first time, or will be tried again.
                    Outcome::Replayed(_) | Outcome::Stale { .. } => return Ok(()),
                    Outcome::Exists => failed(entry, "it exists"),
                    Outcome::NotFound => failed(entry, "it does not exist"),
                    // Its reason may be that of a damaged pack, which other builds put into other words.
                    Outcome::Refused(_) if matches!(op, Op::Change(_)) => failed(entry, "it was refused"),
                    Outcome::Refused(why) => failed(entry, why),
                }
            }
        };
        let mut state: AuditState = self.table.get(keys::AUDIT)?.unwrap_or_default();
        let line = state.newest.append(&entry);
        self.table.put(&keys::audit(state.newest.number), line.as_bytes())?;
        self.table.put_record(keys::AUDIT, &state)
    }

    /// Completes the detail of a commit by its id in each repository, and by the id of its source.
    fn with_commit_ids(&self, op: &Op, detail: &str) -> String {
        let Op::Change(change) = op else { return detail.to_owned() };
        if self.view.version < versions::SOURCES {
            return detail.to_owned();
        }
        let mut parts = Vec::new();
        for update in change.updates.iter().filter(|update| update.revision.is_some()) {
            let Some(head) = self.view.head(&update.repo) else { continue };
            parts.push(format!("commit {}", head.commit));
            for other in &self.proposal.ops {
                if let Op::Source(SourceChange::Deployed { repo, record, .. }) = other
                    && *repo == update.repo
                    && record.head == head
                {
                    parts.push(format!("source {}", record.commit));
                }
            }
        }
        let ids = truncated(parts.join(", "));
        if detail.is_empty() { ids } else { format!("{detail} ({ids})") }
    }

    /// Records where the entries end that a former release may have written.
    pub(super) fn mark_old_audit_entries(&mut self) -> Result<(), StateError> {
        match self.table.get::<AuditState>(keys::AUDIT)? {
            Some(state) => self.table.put_record(keys::AUDIT_OLD, &state.newest.number),
            None => Ok(()),
        }
    }

    /// The entries that are not moved to files yet, without damaged ones. They are the same on all replicas.
    pub(super) fn recent_audit_entries(&self) -> Result<Vec<AuditEntry>, StateError> {
        let state: AuditState = self.table.get(keys::AUDIT)?.unwrap_or_default();
        let mut entries = Vec::new();
        for number in state.moved.number + 1..=state.newest.number {
            let line = self.table.inner.get(keys::audit(number).as_slice())?;
            entries.extend(line.and_then(|line| serde_json::from_slice::<AuditEntry>(line.value()).ok()));
        }
        Ok(entries)
    }

    /// The actor and description of a revert: the only commit that the cluster makes on no client's behalf.
    fn own_revert(&self, op: &Op) -> Option<(ActorRecord, Description)> {
        let Op::Change(change) = op else { return None };
        let revision = change.updates.iter().find_map(|update| update.revision.as_ref())?;
        let cluster = Author::of_cluster(&self.view.cluster);
        if self.view.version < versions::TRUST || revision.author != cluster.to_string() {
            return None;
        }
        // The title, and the reason.
        let lines: Vec<&str> = revision.message.lines().filter(|line| !line.is_empty()).take(2).collect();
        let description =
            Description { action: "commit.revert", detail: truncated(lines.join(": ")), ..describe_change(change) };
        Some((ActorRecord { user: cluster.user, ..ActorRecord::default() }, description))
    }

    fn entry(&self, origin: &ActorRecord, action: &str, on: String) -> AuditEntry {
        AuditEntry {
            number: 0,
            time: rfc3339(self.proposal.time_ms),
            user: origin.user.clone(),
            token: origin.token.clone(),
            from: origin.address.clone(),
            action: action.to_owned(),
            on: truncated(on),
            revisions: BTreeMap::new(),
            result: AuditResult::Done,
            detail: String::new(),
            count: 1,
        }
    }

    /// Moves the oldest entries to files, in parts of [`PART_ENTRIES`], so that the table does not grow without end.
    /// As many stay in the table. Every replica writes the same files, at the same index.
    pub(super) fn move_audit_parts(&mut self) -> Result<(), StateError> {
        let Some(mut state) = self.table.get::<AuditState>(keys::AUDIT)? else { return Ok(()) };
        while state.newest.number - state.moved.number >= 2 * PART_ENTRIES {
            let first = state.moved.number + 1;
            let mut text = state.moved.beginning() + "\n";
            for number in first..first + PART_ENTRIES {
                let key = keys::audit(number);
                let line = self.table.inner.get(key.as_slice())?.map(|line| line.value().to_vec()).unwrap_or_default();
                let line = String::from_utf8_lossy(&line).into_owned();
                // A damaged line stays as it is, for `eccfg audit verify` to find it.
                state.moved = Chain { number, hash: hash_of(&line).unwrap_or_default().to_owned() };
                text.push_str(&line);
                text.push('\n');
                self.table.remove(&key)?;
            }
            text.push_str(&state.moved.ending());
            text.push('\n');
            let path = self.state.audit_part_path(first);
            std::fs::File::create(&path)
                .and_then(|mut file| file.write_all(text.as_bytes()))
                .map_err(|source| StateError::Io { action: "write", path: path.clone(), source })?;
            self.pending.audit_parts.push(path);
            self.table.put_record(&keys::audit_part(first), &state.moved)?;
            self.table.put_record(keys::AUDIT, &state)?;
        }
        Ok(())
    }
}

fn failed(entry: AuditEntry, why: &str) -> AuditEntry {
    AuditEntry { result: AuditResult::Failed, detail: truncated(why.to_owned()), ..entry }
}

fn truncated(mut text: String) -> String {
    if text.len() > MAX_TEXT_BYTES {
        let end = (0..=MAX_TEXT_BYTES).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
    }
    text
}

/// What an operation does, for those that are recorded. Never change the text of one.
fn describe(op: &Op) -> Option<Description> {
    let description =
        |action, on: &dyn std::fmt::Display| Some(Description { action, on: on.to_string(), detail: String::new() });
    match op {
        Op::Change(change) => Some(describe_change(change)),
        Op::CreateRepo { repo, .. } => description("repo.create", repo),
        Op::CopyRepo { from, to } => {
            Some(Description { action: "repo.copy", on: to.to_string(), detail: format!("from {from}") })
        }
        Op::Diagnosis(DiagnosisChange::Silence(silence) | DiagnosisChange::TimedSilence { silence, .. }) => {
            let detail = format!("until {}: {}", rfc3339(silence.until_ms), silence.reason);
            Some(Description { action: "silence.set", on: silence.selector.to_string(), detail })
        }
        Op::Diagnosis(DiagnosisChange::EndSilence(selector)) => description("silence.end", selector),
        Op::SetMaintenance { event, .. } => {
            Some(Description { action: "node.maintain", on: String::new(), detail: event.clone()? })
        }
        Op::SetFilesOnly { user, is_files_only } => {
            let detail = if *is_files_only { "is limited to the files" } else { "is not limited to the files" };
            Some(Description { action: "user.set", on: user.clone(), detail: detail.to_owned() })
        }
        Op::Source(change) => describe_source(change),
        Op::SetAuditor { user, is_auditor } => {
            let detail = if *is_auditor { "may read the audit log" } else { "may not read the audit log" };
            Some(Description { action: "user.set", on: user.clone(), detail: detail.to_owned() })
        }
        Op::DeleteRepo { repo } => description("repo.delete", repo),
        Op::Freeze { repo, frozen: true } => description("repo.freeze", repo),
        Op::Freeze { repo, frozen: false } => description("repo.thaw", repo),
        Op::PutUser(user) => description("user.set", &user.name),
        Op::PutAccount { user, account, .. } => {
            let detail = describe_permissions(user.role, &account.limits, &account.groups);
            Some(Description { action: "user.set", on: user.name.clone(), detail })
        }
        Op::SetPassword { user, .. } => description("password.set", user),
        Op::Invitation(InvitationChange::Create(token)) => Some(Description {
            action: "user.invite",
            on: token.user.clone(),
            detail: format!("invitation {}", token.id),
        }),
        Op::Invitation(InvitationChange::Accept { user, id, .. }) => {
            Some(Description { action: "password.set", on: user.clone(), detail: format!("with the invitation {id}") })
        }
        Op::DeleteUser { name } => description("user.remove", name),
        Op::PutGroup { name, grant } => {
            let detail = describe_permissions(grant.role, &grant.limits, &[]);
            Some(Description { action: "group.set", on: name.clone(), detail })
        }
        Op::DeleteGroup { name } => description("group.remove", name),
        Op::People(change) => Some(describe_people(change)),
        Op::PutToken(token) => {
            Some(Description { action: "token.create", on: token.id.clone(), detail: format!("of {}", token.user) })
        }
        Op::PutLimitedToken { token, limit } => {
            let detail = format!("of {}, {}", token.user, describe_permissions(limit.role, &limit.limits, &[]));
            Some(Description { action: "token.create", on: token.id.clone(), detail })
        }
        Op::DeleteToken { id } => description("token.revoke", id),
        Op::Trust(TrustChange::EndJoinTokens { user }) => description("token.revoke-all", user),
        Op::Authority(AuthorityChange::Begin { .. }) => description("ca.rotate", &""),
        Op::Authority(AuthorityChange::Finish { cut_off, .. }) => {
            let nodes = cut_off.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let detail = if nodes.is_empty() { nodes } else { truncated(format!("cut off: {nodes}")) };
            Some(Description { action: "ca.finish", on: String::new(), detail })
        }
        Op::Authority(AuthorityChange::StoreSecret { record, .. }) => description("secret.set", &record.id),
        Op::Secret(SecretChange::Store { record, .. }) => description("secret.set", &record.id),
        Op::Secret(SecretChange::Destroy { id, .. }) => description("secret.destroy", id),
        Op::Secret(SecretChange::Approve { node, .. }) => description("node.approve", node),
        Op::PutNodeToken(token) => description("node.token", &token.subcluster),
        Op::JoinToken(JoinTokenChange::Revoke { id }) => description("node.token.revoke", id),
        Op::Pool(change) => describe_pool(change),
        Op::RegisterNode { record, .. } => description("node.enroll", &record.name),
        Op::Trust(TrustChange::Enrol { record, enrolment }) => {
            let token = if enrolment.bound { "with a token for this name" } else { "with a token for any name" };
            let detail = enrolment.names.iter().fold(token.to_owned(), |text, name| text + ", name " + name);
            Some(Description { action: "node.enroll", on: record.name.to_string(), detail: truncated(detail) })
        }
        Op::Join { record, .. } => description("node.join", &record.name),
        Op::SetVoter { node, voter: true } => description("node.promote", node),
        Op::SetVoter { node, voter: false } => description("node.demote", node),
        Op::RemoveNode { node } => description("node.remove", node),
        Op::MoveNode { node, to } => {
            Some(Description { action: "node.move", on: node.to_string(), detail: format!("to {to}") })
        }
        Op::AllowReplace { node, .. } => description("node.replace", node),
        Op::BeginEpoch { .. } => description("cluster.new-epoch", &""),
        Op::PinLeader { node } => description("leader.pin", node),
        Op::UnpinLeader { node } => description("leader.unpin", node),
        Op::RecordCommand(command) => {
            let nodes = command.nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            Some(Description { action: "command", on: truncated(nodes), detail: truncated(command.line.clone()) })
        }
        _ => None,
    }
}

fn describe_people(change: &PeopleChange) -> Description {
    let (action, on, details) = match change {
        PeopleChange::Map { claim, groups, is_admin } => {
            let mut permissions: Vec<String> = groups.iter().map(|group| format!("group {group}")).collect();
            permissions.extend(is_admin.then(|| "role admin".to_owned()));
            ("mapping.set", claim.to_string(), permissions)
        }
        PeopleChange::Unmap { claim } => ("mapping.remove", claim.to_string(), Vec::new()),
        PeopleChange::LogIn(login) => {
            let person = &login.person;
            let mut details = vec![
                format!("{} <{}>", login.full_name, login.email).trim_start().to_owned(),
                format!("subject {} of {}", person.subject, person.issuer),
                format!("token {}", login.token.id),
            ];
            details.extend(person.claims.iter().map(ToString::to_string));
            ("login", person.account.clone(), details)
        }
        PeopleChange::LimitPasswords { only } => {
            let accounts = only.clone().unwrap_or_else(|| vec!["all local accounts".to_owned()]);
            ("password.allow", String::new(), accounts)
        }
        PeopleChange::Exclude { account } => {
            ("token.revoke-all", account.clone(), vec!["no mapping admits it any more".to_owned()])
        }
    };
    Description { action, on, detail: truncated(details.join(", ")) }
}

fn describe_source(change: &SourceChange) -> Option<Description> {
    let (action, repo, detail) = match change {
        SourceChange::Set { repo, account, url } => {
            let url = url.as_ref().map(|url| format!(", url {url}")).unwrap_or_default();
            ("source.set", repo, format!("account {account}{url}"))
        }
        SourceChange::Unset { repo } => ("source.unset", repo, String::new()),
        SourceChange::Deployed { repo, record, is_commit: false, .. } => {
            ("deploy", repo, format!("source {}, which changes no file", record.commit))
        }
        SourceChange::Emergency { repo, commit, reason } => {
            ("commit.emergency", repo, format!("{reason} (commit {commit})"))
        }
        SourceChange::Overridden { repo, objections, .. } => ("deploy.override", repo, objections.clone()),
        // The entry of the commit names its source.
        SourceChange::Deployed { .. } | SourceChange::Healthy { .. } => return None,
        SourceChange::Dated { .. } | SourceChange::HealthyWithout { .. } => return None,
    };
    Some(Description { action, on: repo.to_string(), detail: truncated(detail) })
}

fn describe_pool(change: &PoolChange) -> Option<Description> {
    let (action, on, detail) = match change {
        PoolChange::Put { pool, terms, token } => {
            let detail = format!(
                "token {} until {}, subcluster {}, {} secrets, at most {} members, groups {}, networks {}",
                token.id,
                rfc3339(token.expires_time_ms),
                terms.subcluster,
                if terms.allows_secrets { "with" } else { "without" },
                terms.max_members,
                terms.groups.join(" "),
                terms.networks.join(" ")
            );
            ("pool.token", pool.clone(), detail)
        }
        PoolChange::Revoke { id } => ("node.token.revoke", id.clone(), String::new()),
        PoolChange::Admit { member, token, .. } => {
            let detail = format!("with the token {token} of the pool {}, address {}", member.pool, member.address);
            ("node.enroll", member.node.to_string(), detail)
        }
        PoolChange::Depart { node, was_silent } => {
            ("node.remove", node.to_string(), if *was_silent { "it was silent" } else { "it has left" }.to_owned())
        }
        PoolChange::Forget { pool } => ("pool.remove", pool.clone(), String::new()),
        PoolChange::Ready { .. } | PoolChange::Obstacle { .. } => return None,
    };
    Some(Description { action, on, detail: truncated(detail) })
}

/// What an account or group may do from now on.
fn describe_permissions(role: Role, limits: &Limits, groups: &[String]) -> String {
    let mut text = match role {
        Role::Admin => "role admin",
        Role::Committer => "role committer",
        Role::Reader => "role reader",
    }
    .to_owned();
    for (name, values) in [("path", &limits.paths[..]), ("read", &limits.read[..]), ("group", groups)] {
        for value in values {
            text = text + ", " + name + " " + value;
        }
    }
    if limits.control {
        text += ", control";
    }
    truncated(text)
}

/// A commit to `main`, or a push of other references.
fn describe_change(change: &ChangeSet) -> Description {
    let commit = change.updates.iter().any(|update| update.revision.is_some());
    let names = change.updates.iter().map(|update| {
        let others = update.refs.iter().filter(|_| update.revision.is_none()).map(|one| one.name.short());
        others.fold(update.repo.to_string(), |text, name| text + " " + name)
    });
    let on = names.collect::<Vec<_>>().join(", ");
    Description { action: if commit { "commit" } else { "push" }, on: truncated(on), detail: String::new() }
}
