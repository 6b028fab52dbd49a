//! An existing git repository that becomes a subcluster.
//!
//! The machine's own git makes a copy of it, because only git reads every kind of repository, and a URL needs
//! the user's keys and helpers. All rules that a server applies to the files of a push are checked on the
//! copy, before anything is created.

use std::io::Write;
use std::path::{Path, PathBuf};

use repos::protocol::push::write_pack;
use repos::protocol::receive_pack::RefCommand;
use repos::{CheckError, Oid, RefName, Store, TreeRules};

use crate::error::CommandError;
use crate::git;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefKind {
    Branch,
    Tag,
}

/// A complete copy of the repository.
pub struct Source {
    store: Store,
    /// The names that they get in the cluster.
    refs: Vec<(RefName, Oid)>,
    notes: Vec<String>,
    /// Removed when the source is dropped.
    dir: tempfile::TempDir,
}

impl Source {
    /// Copies the repository that `from` names: a path relative to `here`, or a URL. Blocks.
    pub fn read(from: &str, here: &Path) -> Result<Source, CommandError> {
        let path = here.join(from);
        let location = if path.exists() {
            path.into_os_string()
        } else if from.contains(':') {
            from.into()
        } else {
            return Err(CommandError::failed(format!("{from} does not exist")).or_hint("name a directory or a URL"));
        };
        let dir = crate::scratch::directory()
            .map_err(|error| CommandError::caused_by("no directory for a copy could be made", error))?;
        let copy = dir.path().join("copy.git");
        let mut clone = git::command(here);
        // An argument behind `--` is never an option, and there is no shell.
        clone.args(["clone", "--quiet", "--mirror", "--"]).arg(&location).arg(&copy);
        // `HEAD` is read as a file.
        clone.env("GIT_DEFAULT_REF_FORMAT", "files");
        let from = &without_login(from);
        git::output(clone, &format!("{from} could not be cloned"))?;
        refuse_incomplete(&copy, from)?;
        let (refs, notes) = renamed(list_refs(&copy)?, head(&copy)?, from)?;
        let store = Store::open(&copy)?;
        check(&store, &refs, from)?;
        Ok(Source { store, refs, notes, dir })
    }

    pub fn count(&self, kind: RefKind) -> usize {
        let is_kind = |name: &RefName| match kind {
            RefKind::Branch => name.is_branch(),
            RefKind::Tag => name.as_str().starts_with("refs/tags/"),
        };
        self.refs.iter().filter(|(name, _)| is_kind(name)).count()
    }

    /// What the user should know about the names.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The commands of a push to an empty repository, and what writes its pack.
    pub fn into_push(
        self,
    ) -> (Vec<RefCommand>, impl FnOnce(&mut dyn Write) -> Result<(), repos::protocol::Error> + Send + 'static) {
        let Source { store, refs, dir, .. } = self;
        let command = |(name, id): &(RefName, Oid)| RefCommand { name: name.clone(), old: Oid::NULL, new: *id };
        let commands = refs.iter().map(command).collect();
        let pack = move |out: &mut dyn Write| {
            let _dir = dir;
            write_pack(&store, refs.iter().map(|(_, id)| *id).collect(), out)
        };
        (commands, pack)
    }
}

/// The parts of a URL with a login: scheme, login, and the rest from the host on.
fn login_in(url: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let authority = &rest[..rest.find('/').unwrap_or(rest.len())];
    let (login, _) = authority.rsplit_once('@')?;
    Some((scheme, login, &rest[login.len() + 1..]))
}

/// A URL for messages: without user and password, of which either may be a secret token.
fn without_login(from: &str) -> String {
    login_in(from).map_or_else(|| from.to_owned(), |(scheme, _, rest)| format!("{scheme}://{rest}"))
}

pub fn has_password(from: &str) -> bool {
    login_in(from).is_some_and(|(_, login, _)| login.contains(':'))
}

/// What a copy without all objects, or with others than SHA-1's, cannot become.
fn refuse_incomplete(copy: &Path, from: &str) -> Result<(), CommandError> {
    if std::fs::metadata(copy.join("shallow")).is_ok_and(|file| file.len() > 0) {
        let message = format!("{from} is a shallow clone: its older commits are missing");
        return Err(CommandError::failed(message).or_hint("`git fetch --unshallow` there completes it"));
    }
    let config = std::fs::read_to_string(copy.join("config")).unwrap_or_default().to_ascii_lowercase();
    if config.contains("objectformat = sha256") {
        let message = format!("{from} has SHA-256 object ids; the cluster's repositories have SHA-1");
        return Err(CommandError::failed(message)
            .or_hint("`git fast-export --all | git fast-import` in a new repository converts it"));
    }
    Ok(())
}

fn list_refs(copy: &Path) -> Result<Vec<(String, Oid)>, CommandError> {
    let mut command = git::command(copy);
    command.args(["for-each-ref", "--format=%(objectname) %(refname)", "refs/heads", "refs/tags", "refs/notes"]);
    let listed = git::text(command, "the references of the copy could not be listed")?;
    let parse = |line: &str| {
        let (id, name) = line.split_once(' ')?;
        Some((name.to_owned(), id.parse().ok()?))
    };
    Ok(listed.lines().filter_map(parse).collect())
}

/// The branch that is checked out; `None` for a detached HEAD.
fn head(copy: &Path) -> Result<Option<String>, CommandError> {
    let text = std::fs::read_to_string(copy.join("HEAD"))
        .map_err(|source| CommandError::io("read", &PathBuf::from("HEAD"), source))?;
    Ok(text.trim().strip_prefix("ref: ").map(str::to_owned))
}

/// The references with their new names, and notes about these.
type Renamed = (Vec<(RefName, Oid)>, Vec<String>);

/// Gives the references their names in the cluster: nodes follow `main`.
fn renamed(refs: Vec<(String, Oid)>, head: Option<String>, from: &str) -> Result<Renamed, CommandError> {
    const MAIN: &str = "refs/heads/main";
    const FORMER_MAIN: &str = "refs/heads/former-main";
    let has = |name: &str| refs.iter().any(|(existing, _)| existing == name);
    let usual = || [MAIN, "refs/heads/master"].into_iter().find(|name| has(name)).map(str::to_owned);
    let Some(default) = head.filter(|name| has(name)).or_else(usual) else {
        let message = format!("{from} has no commit on the branch that is checked out");
        return Err(CommandError::failed(message).or_hint("check the branch out that the nodes should follow"));
    };
    let mut notes = Vec::new();
    if default != MAIN {
        notes.push(format!("the branch {} is main in the cluster", default.trim_start_matches("refs/heads/")));
        if has(MAIN) {
            notes.push("the branch main is former-main in the cluster".to_owned());
        }
    }
    let mut named = Vec::new();
    for (name, id) in refs {
        let new = match name.as_str() {
            _ if name == default => MAIN,
            MAIN => FORMER_MAIN,
            other => other,
        };
        let new = RefName::try_from(new.to_owned())
            .map_err(|error| CommandError::caused_by(format!("{name} cannot be imported"), error))?;
        named.push((new, id));
    }
    Ok((named, notes))
}

/// Applies a server's rules: nodes check out the newest commit of `main`, everything else only has to be
/// harmless.
fn check(store: &Store, refs: &[(RefName, Oid)], from: &str) -> Result<(), CommandError> {
    let reader = store.reader()?;
    let refused = |error, message: String, hint: &str| match error {
        CheckError::Refused(violations) => CommandError::Refused {
            message,
            mistakes: violations.into_iter().map(|one| format!("{}: {}", one.path, one.reason)).collect(),
            hint: Some(hint.to_owned()),
        },
        CheckError::Failed(error) => error.into(),
    };
    let main = refs.iter().find(|(name, _)| *name == RefName::main());
    if let Some((_, tip)) = main {
        let rules =
            TreeRules { reserved_root_names: vec![config_plan::gate::GLOBAL.to_owned()], ..TreeRules::default() };
        reader.check_tree(None, reader.tree_of(*tip)?, &rules).map_err(|error| {
            let message = format!("the newest commit of {from} has files that nodes cannot have; nothing was created");
            refused(error, message, "correct them in a new commit there; older commits may keep them")
        })?;
    }
    let tips: Vec<Oid> = refs.iter().map(|(_, id)| *id).collect();
    reader.check_new(&[], &tips, &TreeRules::history()).map_err(|error| {
        let message = format!("the history of {from} has files that harm git clients; nothing was created");
        refused(
            error,
            message,
            "`git filter-repo --invert-paths --path PATH` in a clone removes a file from all commits",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_no_login() {
        for (from, shown, with_password) in [
            ("https://me:se@cret@example.org/a@b.git", "https://example.org/a@b.git", true),
            ("https://token@example.org", "https://example.org", false),
            ("ssh://git@example.org:22/conf.git", "ssh://example.org:22/conf.git", false),
            ("git@example.org:conf.git", "git@example.org:conf.git", false),
            ("../conf", "../conf", false),
        ] {
            assert_eq!((without_login(from).as_str(), has_password(from)), (shown, with_password));
        }
    }
}
