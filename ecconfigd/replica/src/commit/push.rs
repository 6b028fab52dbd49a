//! Validates git pushes.
//!
//! `main` only moves forward and is never deleted. Its newest tree is the only one that nodes check out, so
//! the path rules and the gate validate that. Other branches, tags and notes move freely, and commits behind a
//! tip stay as they are: they only must not harm a git client, or have a credential that the repository refuses.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ec_wire::released_texts::{ATOMIC_PUSH_FAILED, NO_PERMISSION, NOTE, UNFOLLOWED_BRANCH};
use repos::{CheckError, ObjectKind, Oid, Reader, RefName, TreeRules};

use super::build::{BatchBuilder, Decision};
use super::gate_check::{self, Proposed};
use super::pushed_credentials::{self, PushedTip};
use super::types::{Purpose, PushCommand, PushOutcome, PushRequest};
use super::verdict::Verdict;
use crate::entry::{
    ChangeSet, Head, IdempotencyKey, NewRevision, Op, PackSource, RefUpdate, RepoName, RepoUpdate, UploadId,
};
use crate::error::{Error, Result};
use crate::rollout;
use crate::state::RepoView;

/// The namespaces in which refs are accepted.
const NAMESPACES: [&str; 3] = ["refs/heads/", "refs/tags/", "refs/notes/"];

/// The reason if another reference is in the way that the client may not see.
const NAME_TAKEN: &str = "its name is taken";

/// How a push's pack is replicated. The order of the variants is part of the peer protocol.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(crate) enum PushPack {
    /// The push has no pack.
    None,
    /// Inside the log entry.
    Inline(Bytes),
    /// Uploaded before, in chunks.
    Upload(UploadId),
}

impl PushPack {
    pub(crate) fn upload(&self) -> Option<UploadId> {
        match self {
            PushPack::Upload(id) => Some(*id),
            PushPack::None | PushPack::Inline(_) => None,
        }
    }
}

/// Whether a pack is too large for a log entry and has to be uploaded in chunks.
pub(crate) fn needs_upload(bytes: u64) -> bool {
    bytes > super::INLINE_PACK_BYTES
}

/// Opens a received pack. Also returns its bytes, if they fit into a log entry. Blocks.
pub(crate) fn open_pack(path: &Path) -> io::Result<(File, Option<Bytes>)> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    if needs_upload(length) {
        return Ok((file, None));
    }
    let mut bytes = Vec::with_capacity(length as usize);
    file.read_to_end(&mut bytes)?;
    Ok((file, Some(bytes.into())))
}

/// A validated push: its outcome, and the accepted updates.
pub(crate) struct ValidatedPush {
    pub(crate) outcome: PushOutcome,
    refs: Vec<RefUpdate>,
    revision: Option<NewRevision>,
    /// Others have changed what the gate's verdict depends on.
    is_stale: bool,
    /// All new objects keep the rules for histories, those of refused commands included.
    is_checked: bool,
}

impl ValidatedPush {
    pub(crate) fn moves_refs(&self) -> bool {
        !self.refs.is_empty()
    }
}

/// What an accepted command does.
enum Accepted {
    /// The ref already is where the client wants it.
    Unchanged,
    Ref(RefUpdate),
    /// With notes for the client's terminal.
    Main(RefUpdate, NewRevision, Vec<String>),
    /// It has to be validated again.
    Stale,
}

/// Why a command is refused: the reason for the `ng` line, and lines for the client's terminal.
struct Refused {
    reason: String,
    lines: Vec<String>,
}

impl From<&str> for Refused {
    fn from(reason: &str) -> Self {
        Refused { reason: reason.into(), lines: Vec::new() }
    }
}

type Validation = Result<std::result::Result<Accepted, Refused>>;

impl BatchBuilder {
    /// Validates a push and adds it to the batch if a ref moves. The second value is the outcome if the log
    /// accepts it. `verdict` is what is known about the push from validating it before.
    pub(crate) fn push(
        &mut self,
        request: &PushRequest,
        pack: &PushPack,
        verdict: Option<&Arc<Verdict>>,
    ) -> (Decision<PushOutcome>, Option<PushOutcome>) {
        if self.sealed {
            return (Decision::Deferred, None);
        }
        let validated = match self.validate_push(request, verdict) {
            Ok(validated) if validated.is_stale => return (Decision::Stale, None),
            Ok(validated) => validated,
            Err(error) => return (Decision::Answered(Err(error)), None),
        };
        if !validated.moves_refs() {
            return (Decision::Answered(Ok(validated.outcome)), None);
        }
        let source = match pack {
            PushPack::None => None,
            PushPack::Inline(bytes) => {
                let number = u32::try_from(self.attachments.len()).expect("a batch has few packs");
                self.attachments.push(bytes.clone());
                Some(PackSource::Attachment(number))
            }
            PushPack::Upload(id) => Some(PackSource::Upload(*id)),
        };
        self.packs.extend(source.map(|source| Op::Pack { repo: request.repo.clone(), source }));
        let moves_main = validated.revision.is_some();
        let idempotency = self.announced_key(request, &validated.refs);
        let update = RepoUpdate { repo: request.repo.clone(), refs: validated.refs, revision: validated.revision };
        let set = ChangeSet { updates: vec![update], unchanged: BTreeMap::new(), idempotency };
        let addresses = self.address_record(&set, request.quarantine.as_ref());
        let decision = self.push_change(set);
        self.changes.extend(addresses);
        self.changes.extend(self.after_push.drain(..).filter(|_| moves_main));
        self.sealed = true;
        (decision, Some(validated.outcome))
    }

    /// The key of a push that needs a confirmation: with it, applying the entry records that.
    fn announced_key(&self, request: &PushRequest, updates: &[RefUpdate]) -> Option<IdempotencyKey> {
        let main = self.main_of(&request.repo);
        let commit = updates.iter().find(|update| update.name == main)?.new;
        // The key names all that matters about the request.
        let key = IdempotencyKey {
            user: request.author.user.clone(),
            key: rollout::key_of_push(&request.repo, commit),
            fingerprint: [0; 16],
        };
        self.view.announcement(&key.user, &key.key).is_some().then_some(key)
    }

    /// Validates every command. With `atomic`, one refused command refuses all.
    pub(crate) fn validate_push(
        &mut self,
        request: &PushRequest,
        former: Option<&Arc<Verdict>>,
    ) -> Result<ValidatedPush> {
        let repo = self.view.repos.get(&request.repo).ok_or_else(|| Error::no_repo(&request.repo))?.clone();
        let reader = match &request.quarantine {
            Some(quarantine) => quarantine.reader(),
            None => repo.store.reader(),
        };
        let reader = reader.map_err(Error::internal)?.with_revisions(self.state.revisions_for_reader(&request.repo));
        let mut validated = ValidatedPush {
            outcome: PushOutcome { refs: Vec::new(), lines: Vec::new(), head: None },
            refs: Vec::new(),
            revision: None,
            is_stale: false,
            is_checked: false,
        };
        // All at once: an imported history would otherwise be read again for each of its branches and tags.
        let tips: Vec<Oid> = request.commands.iter().map(|command| command.new).collect();
        // The result of the check depends on the objects of the push and on those that the repository had.
        let is_known = former.is_some_and(|former| former.has_checked_push(&self.view, &request.repo));
        let files = if is_known { None } else { self.known_files(&request.repo, &repo, &reader)? };
        let check = |old: &[Oid], tips: &[Oid]| reader.check_push(old, tips, &TreeRules::history(), files.as_ref());
        let is_checked = is_known || tips.len() > 1 && check(&repo.tips(), &tips).is_ok();
        // If one tag is refused, the others share their history.
        let passed = RefCell::new(repo.tips());
        let check_one = |tip: Oid| -> std::result::Result<(), CheckError> {
            if !is_checked {
                check(&passed.borrow(), &[tip])?;
                passed.borrow_mut().push(tip);
            }
            Ok(())
        };
        for command in &request.commands {
            let result = if repo.record.frozen {
                Err("the repository is in CONFLICT".into())
            } else if validated.refs.iter().any(|one| one.name == command.name) {
                Err("the push updates it twice".into())
            } else if let Some(other) = validated.refs.iter().find(|one| clash(one, command)) {
                Err(Refused { reason: format!("its name conflicts with {}", other.name), lines: Vec::new() })
            } else {
                self.validate_command(request, &repo, &reader, command, &check_one, former)?
            };
            validated.record(&command.name, result);
        }
        // Otherwise each accepted command was checked alone.
        validated.is_checked = is_checked || validated.outcome.refs.iter().all(|(_, result)| result.is_ok());
        // A push with a file that its client may not write is refused as a whole, branches and tags included.
        if validated.outcome.lacks_permission() {
            validated.refuse_all("another reference of the push was refused");
        }
        if request.atomic && validated.outcome.refs.iter().any(|(_, result)| result.is_err()) {
            validated.refuse_all(ATOMIC_PUSH_FAILED);
        }
        validated.outcome.lines.extend(unfollowed_branches(&repo, &validated.refs));
        Ok(validated)
    }

    /// What is known about the push that was validated last.
    pub(crate) fn verdict_on(&mut self, validated: &ValidatedPush) -> Arc<Verdict> {
        let mut verdict = self.verdict.take().unwrap_or_else(|| Arc::new(Verdict::without_gate(&self.view)));
        // A former one that still holds is shared, and says this about the state that it is from.
        if let Some(new) = Arc::get_mut(&mut verdict) {
            new.is_push_checked = validated.is_checked;
        }
        verdict
    }

    /// `check` applies the rules for histories to the objects behind a tip.
    fn validate_command(
        &mut self,
        request: &PushRequest,
        repo: &RepoView,
        reader: &Reader,
        command: &PushCommand,
        check: &dyn Fn(Oid) -> std::result::Result<(), CheckError>,
        former: Option<&Arc<Verdict>>,
    ) -> Validation {
        let main = repo.record.head_ref == command.name;
        // An accepted commit of this batch moves `main` before this push is applied.
        let pending = self.pending.get(&request.repo).map(|pending| pending.head.commit).filter(|_| main);
        let now = pending.or_else(|| repo.refs.get(&command.name).copied()).unwrap_or(Oid::NULL);
        if let Err(refused) = check_ref(command, main) {
            return Ok(Err(refused));
        }
        if let Some(other) = in_the_way(repo, command) {
            let is_seen = self.sees_ref(&request.repo, repo, reader, other)?;
            let reason = if is_seen { format!("its name conflicts with {other}") } else { NAME_TAKEN.into() };
            return Ok(Err(Refused { reason, lines: Vec::new() }));
        }
        if now != command.old {
            let is_seen = self.sees_ref(&request.repo, repo, reader, &command.name)?;
            if !is_seen && command.old.is_null() {
                return Ok(Err(NAME_TAKEN.into()));
            }
            let exists = is_seen && !now.is_null();
            let at = if exists { format!("it is at {} now", now.short()) } else { "it does not exist".to_owned() };
            return Ok(Err(Refused { reason: format!("fetch first: {at}"), lines: Vec::new() }));
        }
        if now == command.new {
            return Ok(Ok(Accepted::Unchanged));
        }
        let update = RefUpdate { name: command.name.clone(), old: command.old, new: command.new };
        if command.new.is_null() {
            let refused = self.refuse_ref(&request.repo, repo, reader, command)?;
            return Ok(refused.map_or(Ok(Accepted::Ref(update)), Err));
        }
        if let Some(refused) = self.refuse_objects(&request.repo, reader, command, check)? {
            return Ok(Err(refused));
        }
        let tip = PushedTip { id: command.new, is_main: main };
        let head = repo.record.head.commit;
        if let Some((commit, mistake)) = pushed_credentials::find(self, &request.repo, reader, tip, head)? {
            let remedy =
                format!("Remove it from the commit {}: a later deletion leaves it in the history.", commit.short());
            return Ok(Err(Refused {
                reason: "a commit has a credential".into(),
                lines: vec![mistake.to_string(), remedy],
            }));
        }
        if main {
            return self.validate_main(request, reader, update, former);
        }
        let refused = self.refuse_ref(&request.repo, repo, reader, command)?;
        Ok(refused.map_or(Ok(Accepted::Ref(update)), Err))
    }

    /// Why the new objects of a command are refused. A client with limits gets the same answer for a file that it may
    /// not read and for one that does not exist: it may have guessed the contents.
    fn refuse_objects(
        &self,
        name: &RepoName,
        reader: &Reader,
        command: &PushCommand,
        check: &dyn Fn(Oid) -> std::result::Result<(), CheckError>,
    ) -> Result<Option<Refused>> {
        if self.client.reads_all(name) {
            return check_object(reader, command)?.map_or_else(|| refusal(check(command.new)), |why| Ok(Some(why)));
        }
        let hidden = || access_refusal(Err(Error::Forbidden(self.client.hidden_refusal(name))));
        let kind = reader.header(command.new).map_err(Error::internal)?.map(|(kind, _)| kind);
        if kind != Some(ObjectKind::Commit) && !reader.is_received(command.new) {
            return hidden();
        }
        if let Some(refused) = check_object(reader, command)? {
            return Ok(Some(refused));
        }
        match check(command.new) {
            Err(CheckError::Failed(repos::Error::Missing { .. } | repos::Error::WrongKind { .. })) => hidden(),
            checked => refusal(checked),
        }
    }

    /// Why the client may not move another reference like this.
    fn refuse_ref(
        &self,
        name: &RepoName,
        repo: &RepoView,
        reader: &Reader,
        command: &PushCommand,
    ) -> Result<Option<Refused>> {
        if command.name.as_str().starts_with("refs/tags/") && !command.old.is_null() && !self.client.writes_all(name) {
            let why =
                format!("{} may not move or delete a tag, which stands for all files of {name}", self.client.user());
            return access_refusal(Err(Error::Forbidden(why)));
        }
        access_refusal(self.check_ref_access(name, repo, reader, command.old, command.new))
    }

    /// Validates an update of `main`: fast-forward only, and the gate has to pass the new tree.
    fn validate_main(
        &mut self,
        request: &PushRequest,
        reader: &Reader,
        update: RefUpdate,
        former: Option<&Arc<Verdict>>,
    ) -> Validation {
        if !update.old.is_null() && !reader.is_ancestor(update.old, update.new).map_err(Error::internal)? {
            let lines = vec![
                "main only moves forward: a forced push to it is refused.".to_owned(),
                "To undo a change, commit its reverse (git revert).".to_owned(),
            ];
            return Ok(Err(Refused { reason: "non-fast-forward".into(), lines }));
        }
        let commit = reader.commit(update.new).map_err(Error::internal)?;
        let old_tree =
            if update.old.is_null() { None } else { Some(reader.tree_of(update.old).map_err(Error::internal)?) };
        let rules = gate_check::path_rules(&request.repo);
        if let Some(refused) = refusal(reader.check_tree(old_tree, commit.tree, &rules))? {
            return Ok(Err(refused));
        }
        let changes = reader.changes(old_tree, commit.tree).map_err(Error::internal)?;
        if let Some(refused) =
            access_refusal(self.check_writer(&request.repo, &request.author, &Purpose::Direct, &changes))?
        {
            return Ok(Err(refused));
        }
        self.after_push = self.vetting(&request.repo, update.new, &changes).into_iter().collect();
        if let Some(refused) = access_refusal(self.check_access(&request.repo, reader, &changes))? {
            return Ok(Err(refused));
        }
        let (mut proposed, before) = (self.pending_trees(), old_tree.unwrap_or(Oid::EMPTY_TREE));
        let claims_revert = ec_wire::Revert::is_claimed_by(&commit.message);
        proposed.insert(
            request.repo.clone(),
            Proposed { reader, before, tree: commit.tree, changes: &changes, is_copy: false, claims_revert },
        );
        let verdict = match self.validate(&proposed, former) {
            Ok(Some(verdict)) => verdict,
            Ok(None) => return Ok(Ok(Accepted::Stale)),
            Err(error) => return forbidden(error).map(Err),
        };
        if verdict.refusal().is_none() {
            let revision = self.view.head(&request.repo).map_or(0, |head| head.revision) + 1;
            let moved = [(request.repo.clone(), Head { revision, commit: update.new })].into();
            let skips = self.skip_rings(&request.author, &proposed, &moved, Some(&verdict));
            self.after_push.extend(skips);
        }
        let verdict = self.verdict.insert(verdict);
        if let Some(report) = verdict.refusal() {
            return Ok(Err(Refused { reason: "refused by the gate".into(), lines: self.client.shown(report).lines() }));
        }
        let notes = verdict.notes().iter().filter(|note| self.client.sees(note));
        let notes = notes.map(|note| format!("{NOTE}{note}")).collect();
        let (paths, paths_truncated) = gate_check::truncated_paths(&changes);
        let author = request.author.to_string();
        let revision = NewRevision { author, message: commit.message, paths, paths_truncated };
        Ok(Ok(Accepted::Main(update, revision, notes)))
    }
}

fn access_refusal(allowed: Result<()>) -> Result<Option<Refused>> {
    allowed.err().map(forbidden).transpose()
}

/// A refusal for a missing permission; other errors are passed on.
fn forbidden(error: Error) -> Result<Refused> {
    match error {
        Error::Forbidden(_) | Error::UseTheSource(_) => Ok(Refused {
            reason: NO_PERMISSION.into(),
            lines: error.to_string().split("; ").map(str::to_owned).collect(),
        }),
        error => Err(error),
    }
}

/// Why checked trees are refused; `None` if they are not.
fn refusal(checked: std::result::Result<(), CheckError>) -> Result<Option<Refused>> {
    match checked {
        Ok(()) => Ok(None),
        Err(CheckError::Refused(refusals)) => {
            let lines = refusals.iter().map(|r| format!("{}: {}", r.path, r.reason)).collect();
            Ok(Some(Refused { reason: "refused: a path breaks the rules".into(), lines }))
        }
        Err(CheckError::Failed(repos::Error::Missing { id })) => {
            let lines = vec![format!("object {id} is missing")];
            Ok(Some(Refused { reason: "missing necessary objects".into(), lines }))
        }
        Err(CheckError::Failed(error)) => Err(Error::internal(error)),
    }
}

/// A note about branches whose commit is not `main`'s: a push of `master` looks like a change of the
/// configuration and has no effect.
fn unfollowed_branches(repo: &RepoView, updates: &[RefUpdate]) -> Option<String> {
    const NAMED: usize = 5;
    let main = &repo.record.head_ref;
    let now = updates.iter().find(|update| update.name == *main).map(|update| update.new);
    let now = now.or_else(|| repo.refs.get(main).copied());
    let is_other = |update: &&RefUpdate| update.name.is_branch() && !update.new.is_null() && Some(update.new) != now;
    let names: Vec<&str> = updates.iter().filter(is_other).map(|update| update.name.short()).collect();
    let main = main.short();
    match names[..] {
        [] => None,
        [one] => Some(format!("{NOTE}{UNFOLLOWED_BRANCH} {one}; `git push origin {one}:{main}` applies it")),
        _ => {
            let more = names.len().saturating_sub(NAMED);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            let named = names[..names.len().min(NAMED)].join(", ");
            Some(format!("{NOTE}{UNFOLLOWED_BRANCH}es {named}{more}; nodes follow {main}"))
        }
    }
}

/// Whether git clients could not have both references: one would be the directory of the other.
fn is_inside(one: &RefName, other: &RefName) -> bool {
    let (one, other) = (one.as_str(), other.as_str());
    let (long, short) = if one.len() > other.len() { (one, other) } else { (other, one) };
    long.strip_prefix(short).is_some_and(|rest| rest.starts_with('/'))
}

/// Whether a push creates two such references.
fn clash(accepted: &RefUpdate, command: &PushCommand) -> bool {
    !accepted.new.is_null() && !command.new.is_null() && is_inside(&accepted.name, &command.name)
}

/// The checks that need no objects.
fn check_ref(command: &PushCommand, main: bool) -> std::result::Result<(), Refused> {
    let name = command.name.as_str();
    if !NAMESPACES.iter().any(|prefix| name.starts_with(prefix)) {
        return Err("only branches, tags and notes are accepted".into());
    }
    if main && command.new.is_null() {
        return Err("deletion of main is refused".into());
    }
    Ok(())
}

/// The reference that git clients could not have beside the new one.
fn in_the_way<'a>(repo: &'a RepoView, command: &PushCommand) -> Option<&'a RefName> {
    repo.refs.keys().find(|other| !command.new.is_null() && is_inside(other, &command.name))
}

/// The new object must exist, and a branch must be a commit.
fn check_object(reader: &Reader, command: &PushCommand) -> Result<Option<Refused>> {
    let kind = reader.header(command.new).map_err(Error::internal)?.map(|(kind, _)| kind);
    Ok(match kind {
        None => Some("missing necessary objects".into()),
        Some(ObjectKind::Commit) => None,
        Some(_) if command.name.is_branch() => Some("a branch must point to a commit".into()),
        Some(_) => None,
    })
}

impl ValidatedPush {
    fn record(&mut self, name: &RefName, result: std::result::Result<Accepted, Refused>) {
        let result = match result {
            Ok(accepted) => {
                match accepted {
                    Accepted::Unchanged => {}
                    Accepted::Ref(update) => self.refs.push(update),
                    Accepted::Main(update, revision, notes) => {
                        self.refs.push(update);
                        self.revision = Some(revision);
                        self.outcome.lines.extend(notes);
                    }
                    Accepted::Stale => self.is_stale = true,
                }
                Ok(())
            }
            Err(refused) => {
                self.outcome.lines.extend(refused.lines);
                Err(refused.reason)
            }
        };
        self.outcome.refs.push((name.clone(), result));
    }

    fn refuse_all(&mut self, reason: &str) {
        self.refs.clear();
        self.revision = None;
        refuse_accepted(&mut self.outcome, reason);
    }
}

/// Refuses the commands that were accepted.
pub(super) fn refuse_accepted(outcome: &mut PushOutcome, reason: &str) {
    for (_, result) in &mut outcome.refs {
        if result.is_ok() {
            *result = Err(reason.to_owned());
        }
    }
}
