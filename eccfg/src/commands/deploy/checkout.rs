//! The commit that a git checkout is at. Files are read from the commit, and never from the working tree.
//!
//! All of it blocks.

use std::io::{Seek as _, Write as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ec_wire::Revert;
use ec_wire::source::{DeployedCommit, MAX_ANCESTORS, ROOT};
use repos::{Oid, RepoPath};

use crate::commands::stored::StoredFile;
use crate::error::CommandError;
use crate::git;

const SUBMODULE_MODE: &str = "160000";

pub(super) struct Checkout {
    /// Where git is run.
    dir: PathBuf,
    /// The deployed directory, from the root of the checkout.
    pub(super) directory: String,
    pub(super) head: SourceCommit,
    /// The ids of the newest ancestors, children before their parents. The checkout may lack these commits.
    pub(super) ancestors: Vec<String>,
    /// The ids of the commits whose messages call them reverts.
    pub(super) reverts: Vec<String>,
    pub(super) is_shallow: bool,
    /// The files of the directory, with paths from there.
    pub(super) files: Vec<StoredFile>,
    /// Whether files of the directory differ from the commit.
    pub(super) has_edits: bool,
}

pub(super) struct SourceCommit {
    pub(super) id: String,
    pub(super) author_name: String,
    pub(super) author_email: String,
    pub(super) title: String,
    /// The date of the committer, in seconds since 1970.
    pub(super) committed_s: Option<u64>,
    is_revert: bool,
}

impl Checkout {
    /// Reads the directory `named`, or else the whole checkout that `here` is in.
    pub(super) fn read(here: &Path, named: Option<&Path>) -> Result<Checkout, CommandError> {
        let dir = named.map_or_else(|| here.to_owned(), |named| here.join(named));
        let shown = named.unwrap_or(here).display();
        if !dir.is_dir() {
            return Err(CommandError::failed(format!("{shown} is not a directory")));
        }
        let outside = format!("{shown} is not in a git checkout");
        let prefix = rev_parse(&dir, "--show-prefix", &outside)?;
        let prefix = if named.is_some() { prefix.trim_end_matches('/') } else { "" };
        let is_shallow = rev_parse(&dir, "--is-shallow-repository", &outside)? == "true";

        let history = history(&dir)?;
        let reverts = history.iter().filter(|commit| commit.is_revert).map(|commit| commit.id.clone()).collect();
        let mut history = history.into_iter();
        let head = history.next().ok_or_else(unreadable)?;
        if head.id.parse::<Oid>().is_err() {
            return Err(CommandError::failed("the checkout has SHA-256 object ids, and only SHA-1 can be deployed"));
        }
        let mut ancestors: Vec<String> = history.map(|commit| commit.id).collect();
        if ancestors.is_empty() {
            ancestors = parents(&dir, &head.id)?;
        }
        Ok(Checkout {
            directory: if prefix.is_empty() { ROOT } else { prefix }.to_owned(),
            ancestors,
            reverts,
            is_shallow,
            files: files(&dir, &head.id, prefix)?,
            has_edits: has_edits(&dir, prefix),
            head,
            dir,
        })
    }

    /// Returns the contents with these ids, in the same order.
    pub(super) fn contents(&self, ids: &[String]) -> Result<Vec<Bytes>, CommandError> {
        let list = input_file(ids.join("\n").as_bytes())
            .map_err(|error| CommandError::caused_by("no temporary file could be made", error))?;
        let mut command = git::command(&self.dir);
        command.args(["cat-file", "--batch"]).stdin(list);
        let mut rest = Bytes::from(git::output(command, "the files of the commit cannot be read")?);
        let missing = |id: &String| CommandError::failed(format!("the checkout lacks the object {id}"));
        ids.iter().map(|id| next_content(&mut rest).ok_or_else(|| missing(id))).collect()
    }

    /// Returns the files that the commit has in the directory of another repository's deployment. `None` if that
    /// deployment is not known to be from this project, or if the directory is gone.
    pub(super) fn files_for(&self, deployed: &DeployedCommit) -> Result<Option<Vec<StoredFile>>, CommandError> {
        let prefix = if deployed.directory == ROOT { "" } else { deployed.directory.as_str() };
        let is_same_project = self.ancestors.contains(&deployed.commit) || self.has_object(&deployed.commit);
        if !is_same_project || !self.has_object(&format!("{}:{prefix}", self.head.id)) {
            return Ok(None);
        }
        files(&self.dir, &self.head.id, prefix).map(Some)
    }

    /// Returns the attribute `filter` of each of these paths of the directory, in the same order.
    pub(super) fn filters(&self, paths: &[RepoPath]) -> Result<Vec<Option<String>>, CommandError> {
        let no_file = |error| CommandError::caused_by("no temporary file could be made", error);
        let failure = "the attributes of the files cannot be read";
        let root = self.dir.join(rev_parse(&self.dir, "--show-cdup", failure)?);
        // An index of its own has the attributes of the commit, whatever the working tree has.
        let scratch = crate::scratch::directory().map_err(no_file)?;
        let index = scratch.path().join("index");
        let mut command = git::command(&root);
        command.env("GIT_INDEX_FILE", &index).args(["-c", "core.splitIndex=false", "read-tree", &self.head.id]);
        git::output(command, failure)?;

        let prefix = self.shown("");
        let list: Vec<u8> =
            paths.iter().flat_map(|path| [prefix.as_bytes(), path.as_bytes(), b"\0"].concat()).collect();
        let mut command = git::command(&root);
        command.env("GIT_INDEX_FILE", &index).args(["check-attr", "--cached", "-z", "--stdin", "filter"]);
        command.stdin(input_file(&list).map_err(no_file)?);
        // Each path has three fields: itself, the attribute, and its value.
        let fields = git::text(command, failure)?;
        let filters: Vec<Option<String>> = fields.split('\0').skip(2).step_by(3).map(filter_named).collect();
        if filters.len() == paths.len() { Ok(filters) } else { Err(unreadable()) }
    }

    fn has_object(&self, name: &str) -> bool {
        let mut command = git::command(&self.dir);
        command.args(["cat-file", "-e", "--", name]);
        git::output(command, "the object is missing").is_ok()
    }

    /// A path of the repository, as the source names it.
    pub(super) fn shown(&self, path: &str) -> String {
        if self.directory == ROOT { path.to_owned() } else { format!("{}/{path}", self.directory) }
    }
}

fn rev_parse(dir: &Path, option: &str, failure: &str) -> Result<String, CommandError> {
    let mut command = git::command(dir);
    command.args(["rev-parse", option]);
    git::text(command, failure)
}

/// The commit that is checked out, and then its newest ancestors.
fn history(dir: &Path) -> Result<Vec<SourceCommit>, CommandError> {
    let mut command = git::command(dir);
    command.args(["log", "-z", "--no-show-signature", "--encoding=UTF-8", "--date-order"]);
    command.arg(format!("--max-count={}", MAX_ANCESTORS + 1));
    command.args(["--format=%H%n%ct%n%an%n%ae%n%B", "HEAD", "--"]);
    let listed = git::text(command, "the checkout has no commit")?;
    listed.split_terminator('\0').map(|entry| source_commit(entry).ok_or_else(unreadable)).collect()
}

/// Reads the parents from the commit's object, because `git log` hides them in a checkout of depth 1.
fn parents(dir: &Path, commit: &str) -> Result<Vec<String>, CommandError> {
    let mut command = git::command(dir);
    command.args(["cat-file", "commit", commit]);
    let object = git::text(command, "the commit cannot be read")?;
    let headers = object.lines().take_while(|line| !line.is_empty());
    Ok(headers.filter_map(|line| line.strip_prefix("parent ")).map(str::to_owned).collect())
}

fn source_commit(entry: &str) -> Option<SourceCommit> {
    let mut parts = entry.splitn(5, '\n');
    let id = parts.next()?.to_owned();
    let committed_s = parts.next()?.parse().ok();
    let author_name = parts.next()?.to_owned();
    let author_email = parts.next()?.to_owned();
    let message = parts.next()?;
    let title = message.lines().next().unwrap_or_default().to_owned();
    Some(SourceCommit { id, author_name, author_email, title, committed_s, is_revert: Revert::is_claimed_by(message) })
}

fn files(dir: &Path, commit: &str, prefix: &str) -> Result<Vec<StoredFile>, CommandError> {
    let mut command = git::command(dir);
    command.args(["ls-tree", "-r", "-z", "--full-tree"]).arg(format!("{commit}:{prefix}"));
    let listed = git::output(command, &format!("the commit {commit:.10} has no directory '{prefix}'"))?;
    listed.split(|byte| *byte == 0).filter(|entry| !entry.is_empty()).map(file).collect()
}

/// Parses `MODE TYPE ID<tab>PATH`.
fn file(entry: &[u8]) -> Result<StoredFile, CommandError> {
    let tab = memchr::memchr(b'\t', entry).ok_or_else(unreadable)?;
    let path = RepoPath::new(&entry[tab + 1..])
        .map_err(|error| CommandError::caused_by("the commit cannot be deployed", error))?;
    let header = String::from_utf8_lossy(&entry[..tab]);
    let fields: Vec<&str> = header.split(' ').collect();
    let [mode, _, id] = fields[..] else { return Err(unreadable()) };
    if mode == SUBMODULE_MODE {
        let error = CommandError::failed(format!("{path} is a submodule, which cannot be deployed"));
        return Err(error.or_hint("commit its files instead, or deploy a directory without it"));
    }
    Ok(StoredFile { path, mode: mode.to_owned(), id: id.to_owned() })
}

fn filter_named(value: &str) -> Option<String> {
    (!matches!(value, "unspecified" | "unset")).then(|| value.to_owned())
}

/// A bare repository has no edits.
fn has_edits(dir: &Path, prefix: &str) -> bool {
    let mut command = git::command(dir);
    command.args(["--no-optional-locks", "status", "--porcelain", "--"]).arg(format!(":(top,literal){prefix}"));
    git::output(command, "the edits cannot be listed").is_ok_and(|listed| !listed.is_empty())
}

/// The input of git is a file, because a pipe would have to be written while its output is read.
fn input_file(input: &[u8]) -> std::io::Result<std::fs::File> {
    let mut file = tempfile::tempfile()?;
    file.write_all(input)?;
    file.rewind()?;
    Ok(file)
}

/// Takes `ID blob SIZE<newline>CONTENT<newline>` from the output of `git cat-file --batch`.
fn next_content(output: &mut Bytes) -> Option<Bytes> {
    let start = memchr::memchr(b'\n', output)? + 1;
    let header = std::str::from_utf8(&output[..start]).ok()?;
    let size: usize = header.trim_end().rsplit(' ').next()?.parse().ok()?;
    if output.len() <= start + size {
        return None;
    }
    Some(output.split_to(start + size + 1).slice(start..start + size))
}

fn unreadable() -> CommandError {
    CommandError::failed("the output of git cannot be read")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_are_cut_by_their_sizes() {
        let mut output = Bytes::from_static(b"a1 blob 4\nx\ny\n\nb2 blob 0\n\nc3 missing\n");
        assert_eq!(next_content(&mut output), Some(Bytes::from_static(b"x\ny\n")));
        assert_eq!(next_content(&mut output), Some(Bytes::new()));
        assert_eq!(next_content(&mut output), None);
    }
}
