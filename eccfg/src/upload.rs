//! Uploads the content of files that are too large for a JSON request, so that a commit can refer to it.
//!
//! The files go to the server as pushes of commits to references of their own. A push has as many files as
//! the server accepts in one, and a moderate size, because its pack is made in memory. The references are
//! deleted after the commit, which keeps the objects alive by then. If this program ends before that, they
//! stay and do no harm: no node follows them.

use std::collections::VecDeque;
use std::io::Write;

use bytes::Bytes;
use ec_wire::released_texts::PushMessage;
use ec_wire::units::HumanSize;
use repos::protocol::push::{PushReport, TOO_LARGE};
use repos::protocol::receive_pack::RefCommand;
use repos::{Content, Draft, Mode, NewCommit, Oid, RefName, RepoPath, Signature, Store, TreeChange};

use crate::client::{ConfigClient, random_key};
use crate::context::blocking;
use crate::error::CommandError;
use crate::push::{push, require_done};

/// The most that a push has, apart from a single larger file.
const PUSH_BYTES: usize = 64 << 20;

/// A path in a repository, and the content.
type File = (RepoPath, Bytes);

/// The references that hold uploaded contents.
#[derive(Default)]
pub struct Uploads(Vec<Upload>);

struct Upload {
    repo: String,
    name: RefName,
    commit: Oid,
}

impl Uploads {
    /// Uploads files with their paths in the repository, which are in the reasons of a refusal. Returns the
    /// ids of their contents, in the same order.
    pub async fn add(&mut self, client: &ConfigClient, repo: &str, files: Vec<File>) -> Result<Vec<Oid>, CommandError> {
        let mut ids = Vec::with_capacity(files.len());
        let mut parts = parts(files);
        while let Some(mut part) = parts.pop_front() {
            let files = part.clone();
            let (new, commit, pack) = blocking(move || pack(files)).await?;
            let report = self.push(client, repo, commit, pack).await?;
            if !report.refused.iter().any(|(_, reason)| reason == TOO_LARGE) {
                require_done(&report)?;
                ids.extend(new);
            } else if part.len() > 1 {
                let rest = part.split_off(part.len() / 2);
                parts.push_front(rest);
                parts.push_front(part);
            } else {
                return Err(larger_than_a_push(&part, &report));
            }
        }
        Ok(ids)
    }

    async fn push(
        &mut self,
        client: &ConfigClient,
        repo: &str,
        commit: Oid,
        pack: Vec<u8>,
    ) -> Result<PushReport, CommandError> {
        let name = format!("refs/notes/upload-{}", random_key());
        let name = RefName::try_from(name).map_err(|error| CommandError::caused_by("the upload has no name", error))?;
        let command = RefCommand { name: name.clone(), old: Oid::NULL, new: commit };
        let write = move |out: &mut dyn Write| {
            let sent = out.write_all(&pack);
            sent.map_err(|source| repos::protocol::Error::Io { attempt: "sending the files failed", source })
        };
        let report = push(client, repo, vec![command], Some(write)).await?;
        if report.refused.is_empty() {
            self.0.push(Upload { repo: repo.to_owned(), name, commit });
        }
        Ok(report)
    }

    /// Deletes the references. A failure is no error: the commit is done, or has failed for another reason.
    pub async fn remove(self, client: &ConfigClient) {
        for upload in self.0 {
            let command = RefCommand { name: upload.name.clone(), old: upload.commit, new: Oid::NULL };
            let nothing = None::<fn(&mut dyn Write) -> Result<(), repos::protocol::Error>>;
            let removed = push(client, &upload.repo, vec![command], nothing).await;
            if let Err(error) = removed.and_then(|report| require_done(&report)) {
                tracing::debug!(%error, name = %upload.name, "an upload was not removed");
            }
        }
    }
}

/// Divides files into pushes, in their order.
fn parts(files: Vec<File>) -> VecDeque<Vec<File>> {
    let mut parts: VecDeque<Vec<File>> = VecDeque::new();
    let mut bytes = 0;
    for file in files {
        bytes += file.1.len();
        match parts.back_mut().filter(|_| bytes <= PUSH_BYTES) {
            Some(part) => part.push(file),
            None => {
                bytes = file.1.len();
                parts.push_back(vec![file]);
            }
        }
    }
    parts
}

fn larger_than_a_push(files: &[File], report: &PushReport) -> CommandError {
    // The rest of the server's message is advice for git.
    let limit = match report.messages.first().map(|line| PushMessage::of(line)) {
        Some(PushMessage::OverLimit { limit }) => format!("a push may have {limit}"),
        _ => "that exceeds the limit of a push".to_owned(),
    };
    let line = |(path, data): &File| {
        format!(
            "{path}: the file has {}; {limit}; hint: keep it outside the repository, or raise push_size under \
             [limits] in ecconfigd.toml on the servers",
            HumanSize::approximate(data.len() as u64)
        )
    };
    let message = format!("the change is refused, and nothing was committed: {TOO_LARGE}");
    CommandError::Refused { message, mistakes: files.iter().map(line).collect(), hint: None }
}

/// A commit with the files: their ids, its id, and the pack.
fn pack(files: Vec<File>) -> Result<(Vec<Oid>, Oid, Vec<u8>), CommandError> {
    let dir = crate::scratch::directory()
        .map_err(|error| CommandError::caused_by("no directory for the upload could be made", error))?;
    let mut draft = Draft::new(&Store::init(dir.path())?)?;
    let put = |(path, data)| TreeChange::Put { path, mode: Some(Mode::File), content: Content::Bytes(data) };
    let changes: Vec<TreeChange> = files.into_iter().map(put).collect();
    let tree = draft
        .apply(Oid::EMPTY_TREE, &changes)
        .map_err(|error| CommandError::caused_by("the files cannot be uploaded", error))?;
    let mut ids = Vec::new();
    for change in &changes {
        if let TreeChange::Put { path, .. } = change
            && let Some(entry) = draft.entry(tree, path)?
        {
            ids.push(entry.id);
        }
    }
    let author = Signature { name: "eccfg".into(), email: "eccfg@localhost".into(), time_s: 0, offset_min: 0 };
    let (committer, message) = (author.clone(), "Files of a commit that is being sent".into());
    let commit = draft.commit(&NewCommit { tree, parents: Vec::new(), author, committer, message })?;
    let pack = draft.into_pack()?.unwrap_or_default();
    Ok((ids, commit, pack))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_divided_in_their_order() {
        let mib = |sizes: &[usize]| -> Vec<usize> { sizes.iter().map(|size| size << 20).collect() };
        for (sizes, expected) in [
            (&[][..], &[][..]),
            (&[1, 2, 3], &[3]),
            (&[40, 24, 1], &[2, 1]),
            (&[100], &[1]),
            (&[1, 100, 1, 1], &[1, 1, 2]),
        ] {
            let file = |size: usize| (RepoPath::new("x").expect("a path"), Bytes::from(vec![0; size]));
            let parts = parts(mib(sizes).into_iter().map(file).collect());
            assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), expected, "{sizes:?}");
        }
    }
}
