//! Commits with large contents.
//!
//! The Committer builds one batch after the other, so a commit of 60 MB would hold up all others while it is
//! compressed and replicated. Its contents are therefore pushed first, to references of their own, which takes
//! place beside the queue. The commit then only names them. `eccfg` does the same for files that are too large
//! for a request.
//!
//! The references are deleted when the commit is done. After a crash, the leader does that.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use ec_wire::sync::blocking;
use repos::{Content, Draft, NewCommit, Oid, PackLimits, Quarantine, RefName, Signature, TreeChange};
use tokio::time::Instant;

use super::Core;
use super::forward::{Write, WriteResponse};
use crate::actor::Actor;
use crate::commit::{CommitAnswer, CommitRequest, PushCommand, PushRequest, RepoChange, needs_upload};
use crate::entry::{Author, RepoName};
use crate::error::{Error, Result};

/// With random hexadecimal digits, the name of a reference that keeps contents.
const PREFIX: &str = "refs/notes/upload-";
/// Far longer than any commit takes, with all of its pushes.
const LOST_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A reference that keeps contents until their commit is done.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Stored {
    repo: RepoName,
    name: RefName,
    commit: Oid,
}

/// Finds the references that a crash has left. They do not say when they were made, so this remembers since when
/// they have been here.
#[derive(Default)]
pub(crate) struct LostContents {
    since: HashMap<Stored, Instant>,
}

impl LostContents {
    fn find(&mut self, present: impl Iterator<Item = Stored>, now: Instant) -> Vec<Stored> {
        let mut known = std::mem::take(&mut self.since);
        self.since = present
            .map(|stored| {
                let since = known.remove(&stored).unwrap_or(now);
                (stored, since)
            })
            .collect();
        let lost = self.since.iter().filter(|(_, since)| now.duration_since(**since) >= LOST_AFTER);
        lost.map(|(stored, _)| stored.clone()).collect()
    }
}

/// Whether a reference has such a name, and is none that a user made.
fn keeps_contents(name: &RefName) -> bool {
    let random = name.as_str().strip_prefix(PREFIX);
    random.is_some_and(|random| random.len() >= 16 && random.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

impl Core {
    pub(crate) async fn commit_contents(&self, actor: &Actor, request: CommitRequest) -> Result<CommitAnswer> {
        if !needs_upload(request.content_bytes()) {
            return self.write(actor, Write::commit(request)).await?.committed();
        }
        let (core, actor) = (self.clone(), actor.clone());
        // In a task of its own: if the client disconnects, the references are still removed.
        let work = async move { core.commit_large(&actor, request).await };
        tokio::spawn(work).await.map_err(Error::internal)?
    }

    async fn commit_large(&self, actor: &Actor, request: CommitRequest) -> Result<CommitAnswer> {
        let mut stored = Vec::new();
        let result = match self.store_all(&request, &mut stored).await {
            Ok(small) => self.write(actor, Write::commit(small)).await.and_then(WriteResponse::committed),
            // That is about the contents. Nothing was committed.
            Err(Error::Unavailable(why)) => Err(Error::NotDone(why)),
            Err(error) => Err(error),
        };
        for stored in stored {
            self.remove_contents(stored, request.author.clone()).await;
        }
        result
    }

    async fn remove_contents(&self, Stored { repo, name, commit }: Stored, author: Author) {
        let command = PushCommand { name, old: commit, new: Oid::NULL };
        let removal = PushRequest { repo, author, commands: vec![command], atomic: false, quarantine: None };
        if let Err(error) = self.push(&Actor::Server, removal).await {
            tracing::warn!(%error, "a reference with the contents of a commit is left; it is deleted in a day");
        }
    }

    /// Deletes the references that were left, if this node is the leader.
    pub(crate) async fn remove_lost_contents(&self, lost: &mut LostContents) {
        if !self.inner.proposer.raft.is_leader() {
            return lost.since.clear();
        }
        let view = self.view();
        let present = view.repos.iter().flat_map(|(repo, state)| {
            let kept = state.refs.iter().filter(|(name, _)| keeps_contents(name));
            kept.map(move |(name, commit)| Stored { repo: repo.clone(), name: name.clone(), commit: *commit })
        });
        for stored in lost.find(present, Instant::now()) {
            tracing::info!(repo = %stored.repo, name = %stored.name, "deleting what a crashed commit left");
            self.remove_contents(stored, Author::of_cluster(&self.cluster())).await;
        }
    }

    /// Returns the request with the ids of its contents.
    async fn store_all(&self, request: &CommitRequest, stored: &mut Vec<Stored>) -> Result<CommitRequest> {
        let mut small = request.clone();
        for (repo, change) in &mut small.repos {
            match self.store_contents(repo, &request.author, change).await? {
                Some(contents) => stored.push(contents),
                // The commit is refused for the same reason, and with the proper message.
                None => return Ok(request.clone()),
            }
        }
        Ok(small)
    }

    /// Pushes the contents of a change, and replaces them by their ids. `None` if the push is refused.
    async fn store_contents(
        &self,
        repo: &RepoName,
        author: &Author,
        change: &mut RepoChange,
    ) -> Result<Option<Stored>> {
        let store = self.repos().store(repo)?;
        let mut contents: Vec<&mut Content> = change.changes.iter_mut().filter_map(content_of).collect();
        let data: Vec<Bytes> = contents.iter().filter_map(|content| bytes_of(content)).collect();
        let who = Signature { name: author.name.clone(), email: author.email.clone(), time_s: 0, offset_min: 0 };
        let packed = blocking(move || pack(Draft::new(&store)?, store.quarantine()?, &data, who));
        let (ids, commit, quarantine) = packed.await.map_err(Error::internal)?.map_err(Error::internal)?;
        let random = self.inner.proposer.state.environment().random().map_err(Error::internal)?;
        let name = format!("{PREFIX}{}", hex::encode(random));
        let name = RefName::try_from(name).expect("hexadecimal digits are valid in a reference");
        let command = PushCommand { name: name.clone(), old: Oid::NULL, new: commit };
        let (repo, author) = (repo.clone(), author.clone());
        let request = PushRequest {
            repo: repo.clone(),
            author,
            commands: vec![command],
            atomic: true,
            quarantine: Some(quarantine),
        };
        // On behalf of the server: the audit log and the permissions are about the commit.
        let outcome = self.push(&Actor::Server, request).await?;
        if outcome.refs.iter().any(|(_, result)| result.is_err()) {
            return Ok(None);
        }
        for (content, id) in contents.iter_mut().zip(ids) {
            **content = Content::Blob(id);
        }
        Ok(Some(Stored { repo, name, commit }))
    }
}

fn content_of(change: &mut TreeChange) -> Option<&mut Content> {
    match change {
        TreeChange::Put { content, .. } => Some(content).filter(|content| bytes_of(content).is_some()),
        _ => None,
    }
}

fn bytes_of(content: &Content) -> Option<Bytes> {
    match content {
        Content::Bytes(data) => Some(data.clone()),
        Content::Blob(_) => None,
    }
}

/// A commit of the contents in a quarantine: their ids, and its own.
fn pack(
    mut draft: Draft,
    mut quarantine: Quarantine,
    contents: &[Bytes],
    author: Signature,
) -> repos::Result<(Vec<Oid>, Oid, Quarantine)> {
    let mut tree = Vec::with_capacity(contents.len());
    let mut ids = Vec::with_capacity(contents.len());
    for (number, data) in contents.iter().enumerate() {
        let id = draft.write_blob(data)?;
        ids.push(id);
        let path = number.to_string().parse().expect("a number is a path");
        tree.push(TreeChange::Put { path, mode: None, content: Content::Blob(id) });
    }
    let tree = draft.apply(Oid::EMPTY_TREE, &tree).map_err(|error| match error {
        repos::ApplyError::Store(error) => error,
        repos::ApplyError::Change { .. } => unreachable!("the tree was empty, and its names differ"),
    })?;
    let message = "Contents of a commit that is being made".to_owned();
    let commit = draft.commit(&NewCommit { tree, parents: Vec::new(), committer: author.clone(), author, message })?;
    let pack = draft.into_pack()?.unwrap_or_default();
    quarantine.receive(&mut pack.as_slice(), &PackLimits::unlimited())?;
    Ok((ids, commit, quarantine))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn contents_are_lost_after_a_day() {
        let stored = |name: &str| {
            let (repo, name) = ("default".parse().unwrap(), RefName::try_from(name).unwrap());
            Stored { repo, name, commit: Oid::from_bytes([7; 20]) }
        };
        let (old, new) = (stored("refs/notes/upload-1"), stored("refs/notes/upload-2"));
        let (begin, mut lost) = (Instant::now(), LostContents::default());
        assert_eq!(lost.find([old.clone()].into_iter(), begin), []);
        assert_eq!(lost.find([old.clone(), new.clone()].into_iter(), begin + LOST_AFTER / 2), []);
        assert_eq!(lost.find([new.clone(), old.clone()].into_iter(), begin + LOST_AFTER), std::slice::from_ref(&old));
        // One that was away in between is another one.
        assert_eq!(lost.find([old.clone()].into_iter(), begin + LOST_AFTER), [old]);
        assert_eq!(lost.find([new].into_iter(), begin + 2 * LOST_AFTER), []);
    }

    #[test]
    fn notes_of_users_are_kept() {
        let cases = [
            ("refs/notes/upload-0123456789abcdef0123456789abcdef", true),
            ("refs/notes/upload-1", false),
            ("refs/notes/upload-of-the-newest-list", false),
            ("refs/notes/commits", false),
        ];
        for (name, expected) in cases {
            assert_eq!(keeps_contents(&RefName::try_from(name).unwrap()), expected, "{name}");
        }
    }
}
