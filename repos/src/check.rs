//! Validates objects: new ones before they are trusted, stored ones when their integrity is in doubt.
//!
//! New commits must be complete, and none of their trees may harm a git client. Only what is new is walked: a
//! tree, or an entry of one, that a parent commit has at the same path was checked when that parent came in.
//!
//! Trees that nodes check out keep further rules; a history that was made elsewhere may break these, see
//! [`TreeRules::history`]. A symbolic link must not leave its tree, except to `/dev/null`. Its target may
//! climb only at its beginning (`../../x`), and no further than the link is deep. Then it stays inside
//! whatever other links are on its way, because the same holds for each of them.
//!
//! Nothing received may be built on objects that no reference reaches, although the store has them: another
//! replica may lack them, and a client may not see them.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::iter::Peekable;

use crate::gitmodules;
use crate::log::Walk;
use crate::object::{self, tag_target};
use crate::path::{MAX_DEPTH, MAX_PATH_BYTES, check_name, join_bytes};
use crate::reader::{Mode, ObjectKind, Reader, TAG_LIMIT_BYTES};
use crate::tree::{self, RawEntry};
use crate::well_formed::{commit_problem, tag_problem};
use crate::{Error, Oid, RepoPath, Result, Store};

/// Rules for new trees, beyond those that always apply.
#[derive(Debug, Clone)]
pub struct TreeRules {
    /// Names that no entry of a root tree may have, such as `global`.
    pub reserved_root_names: Vec<String>,
    /// How many files a new tree may unfold to. A few small trees that contain each other many times are a
    /// bomb.
    pub max_files: u64,
    /// No node checks the trees out. Submodules, links out of the tree and reserved names are accepted.
    pub is_history: bool,
}

impl Default for TreeRules {
    fn default() -> Self {
        TreeRules { reserved_root_names: Vec::new(), max_files: 1_000_000, is_history: false }
    }
}

impl TreeRules {
    /// The rules for commits that no node checks out: those before the newest, and other branches than
    /// `main`.
    pub fn history() -> Self {
        TreeRules { is_history: true, ..TreeRules::default() }
    }

    /// Checks a file that is in no tree yet as if it were pushed. `target` is that of a link.
    pub fn check_file(&self, path: &[u8], mode: Mode, target: Option<&[u8]>) -> Option<Violation> {
        let violation =
            |path: &[u8], reason| Violation { path: RepoPath::from_tree(path.to_vec()).to_string(), reason };
        let (mut end, mut depth) = (0, 0);
        for name in path.split(|byte| *byte == b'/') {
            end += name.len();
            let mode = if end == path.len() { mode } else { Mode::Dir };
            if let Some(problem) = self.problem_of(name, &path[..end], Some(mode), depth) {
                return Some(violation(&path[..end], problem));
            }
            (end, depth) = (end + 1, depth + 1);
        }
        let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
        Some(violation(path, link_problem(name, target?, depth - 1)?))
    }

    /// What is wrong with an entry, apart from its content. A malformed tree may have a slash in `name`, so
    /// it is not taken from `path`.
    fn problem_of(&self, name: &[u8], path: &[u8], mode: Option<Mode>, depth: usize) -> Option<String> {
        if let Err(problem) = check_name(name, mode == Some(Mode::Symlink)) {
            return Some(problem.to_string());
        }
        if depth == 0 && self.reserved_root_names.iter().any(|reserved| reserved.as_bytes() == name) {
            return Some("the name is reserved at the root of this repository".into());
        }
        if path.len() > MAX_PATH_BYTES {
            return Some(format!("a path is longer than {MAX_PATH_BYTES} bytes"));
        }
        if depth >= MAX_DEPTH {
            return Some(format!("a path is more than {MAX_DEPTH} directories deep"));
        }
        (mode == Some(Mode::Submodule) && !self.is_history).then(|| SUBMODULE.into())
    }
}

/// What is wrong with a symbolic link.
fn link_problem(name: &[u8], target: &[u8], depth: usize) -> Option<String> {
    if NEVER_LINKS.contains(&name.trim_ascii_end().to_ascii_lowercase().as_slice()) {
        return Some("git does not read this file through a symbolic link".into());
    }
    let reason = check_link(target, depth).err()?;
    Some(format!("the symbolic link to {}: {reason}", crate::path::printable(target)))
}

/// A path that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Made printable: it may be a path that `RepoPath` would refuse.
    pub path: String,
    pub reason: String,
}

/// Why new commits are refused.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// They violate rules. Never empty; at most a hundred violations are listed.
    #[error("{}", .0.iter().map(|r| format!("{}: {}", r.path, r.reason)).collect::<Vec<_>>().join("; "))]
    Refused(Vec<Violation>),
    /// An object that they need is missing or damaged, or the store failed.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// A missing or damaged object, found by [`Store::verify`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub id: Oid,
    pub kind: ProblemKind,
    /// The commit, tree or tag that refers to it, if it is not a tip.
    pub referrer: Option<Oid>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProblemKind {
    Missing,
    /// It does not decode, or its content does not match its id.
    Damaged(String),
}

/// Longer lists help neither a person nor a client.
const MAX_VIOLATIONS: usize = 100;
const MAX_PROBLEMS: usize = 1000;
/// Longer paths are cut in violations.
const MAX_SHOWN_BYTES: usize = 1000;
/// A merge has two parents, rarely a dozen.
const MAX_PARENTS: usize = 16;
/// See [`Checker::parent_data`].
const MAX_PARENT_BYTES: usize = 16 << 20;
/// Trees that are kept for the next commits: those of a directory with 100,000 files fit.
const MAX_KEPT_BYTES: usize = 8 << 20;
/// Far more than a file with thousands of submodules.
const MAX_GITMODULES_BYTES: u64 = 1 << 20;
/// A link's target is a path, and PATH_MAX is 4096.
const MAX_LINK_BYTES: u64 = 4096;
const SUBMODULE: &str = "submodules are not supported: commit the files themselves (`git rm --cached` the submodule, \
                         remove its .git, `git add` it again)";
/// The one link out of the tree that means the same on every machine: systemd masks units with it, and many
/// programs take it for an empty file.
const NULL_DEVICE: &[u8] = b"/dev/null";
/// Files that git reads from a working tree but never through a symbolic link.
const NEVER_LINKS: [&[u8]; 4] = [b".gitmodules", b".gitattributes", b".gitignore", b".mailmap"];

impl Reader {
    /// Checks what `new_tips` add to `old_tips`; see [`Quarantine::check_new`](crate::Quarantine::check_new).
    pub fn check_new(&self, old_tips: &[Oid], new_tips: &[Oid], rules: &TreeRules) -> Result<(), CheckError> {
        self.check_tips(old_tips, new_tips, Checker::new(self, rules))
    }

    /// Like [`check_new`](Self::check_new) for a push: what it uses must come with it, or be reachable from
    /// `old_tips`. For a client that may not read everything, `known` has the files that it may: any other that did
    /// not come with the push is as good as missing, unless a parent has it at the same path.
    pub fn check_push(
        &self,
        old_tips: &[Oid],
        new_tips: &[Oid],
        rules: &TreeRules,
        known: Option<&HashSet<Oid>>,
    ) -> Result<(), CheckError> {
        let checker = Checker { borrowed: Some(HashSet::new()), known, ..Checker::new(self, rules) };
        self.check_tips(old_tips, new_tips, checker)
    }

    fn check_tips(&self, old_tips: &[Oid], new_tips: &[Oid], mut checker: Checker<'_>) -> Result<(), CheckError> {
        let old_tips: Vec<Oid> = old_tips.iter().copied().filter(|id| !id.is_null()).collect();
        // An old tip that is no commit excludes nothing.
        let ends = old_tips.iter().filter_map(|id| self.peel(*id).ok());
        let old: Vec<Oid> = ends.filter(|(_, kind)| *kind == ObjectKind::Commit).map(|(commit, _)| commit).collect();
        let mut commits = Vec::new();
        for id in new_tips.iter().filter(|id| !id.is_null()) {
            match checker.tags(*id)? {
                (commit, ObjectKind::Commit) => commits.push(commit),
                // A tag may name a tree or a blob directly: unusual, and harmless if the tree is.
                (tree, ObjectKind::Tree) => checker.root(&[], tree)?,
                (blob, ObjectKind::Blob | ObjectKind::Tag) => checker.blob(blob)?,
            }
        }
        let mut walk = Walk::new(self, &commits, &old, false)?;
        let mut buffer = Vec::new();
        while let Some((id, links)) = walk.next()? {
            if checker.borrow(id) {
                continue;
            }
            self.expect(id, ObjectKind::Commit, &mut buffer)?;
            if let Some(problem) = commit_problem(&buffer) {
                checker.refuse(format!("commit {id}").as_bytes(), problem);
            }
            let parents = links.parents.iter().take(MAX_PARENTS).map(|parent| self.tree_of(*parent));
            checker.root(&parents.collect::<Result<Vec<_>>>()?, links.tree)?;
        }
        if let Some(borrowed) = checker.borrowed.take().filter(|borrowed| !borrowed.is_empty()) {
            let reachable = self.reachable(&old_tips, Some(&borrowed))?;
            if let Some(id) = borrowed.difference(&reachable).min() {
                return Err(Error::Missing { id: *id }.into());
            }
        }
        checker.verdict()
    }
}

impl Reader {
    /// Checks everything in `tree` that is not in `base`, which keeps the rules already.
    pub fn check_tree(&self, base: Option<Oid>, tree: Oid, rules: &TreeRules) -> Result<(), CheckError> {
        let mut checker = Checker::new(self, rules);
        checker.root(base.as_slice(), tree)?;
        checker.verdict()
    }
}

struct Checker<'a> {
    reader: &'a Reader,
    rules: &'a TreeRules,
    refusals: Vec<Violation>,
    /// Checked trees by id and depth, with the number of files that they unfold to.
    seen: HashMap<(Oid, usize), u64>,
    /// The trees that the last commits were compared with, and their size. Those of a parent are checked next.
    parent_trees: HashMap<Oid, Vec<u8>>,
    parent_bytes: usize,
    /// Objects of a push that did not come with it. `None` if that does not matter.
    borrowed: Option<HashSet<Oid>>,
    /// The files that may be borrowed. `None` for all.
    known: Option<&'a HashSet<Oid>>,
}

impl<'a> Checker<'a> {
    fn new(reader: &'a Reader, rules: &'a TreeRules) -> Self {
        Checker {
            reader,
            rules,
            refusals: Vec::new(),
            seen: HashMap::new(),
            parent_trees: HashMap::new(),
            parent_bytes: 0,
            borrowed: None,
            known: None,
        }
    }

    fn verdict(self) -> Result<(), CheckError> {
        if self.refusals.is_empty() { Ok(()) } else { Err(CheckError::Refused(self.refusals)) }
    }

    fn refuse(&mut self, path: &[u8], reason: impl Into<String>) {
        let refusal = Violation { path: RepoPath::from_tree(path.to_vec()).to_string(), reason: reason.into() };
        if self.refusals.len() < MAX_VIOLATIONS && !self.refusals.contains(&refusal) {
            self.refusals.push(refusal);
        }
    }

    /// Records an object that did not come with the push; false for all others.
    fn borrow(&mut self, id: Oid) -> bool {
        let Some(borrowed) = &mut self.borrowed else { return false };
        let is_borrowed = id != Oid::EMPTY_TREE && !self.reader.is_received(id);
        if is_borrowed {
            borrowed.insert(id);
        }
        is_borrowed
    }

    /// Checks the tags from `id` on. Returns the object that the last one names.
    fn tags(&mut self, id: Oid) -> Result<(Oid, ObjectKind)> {
        let (tags, end, kind) = self.reader.tag_chain(id)?;
        for (at, tag) in tags.iter().enumerate().filter(|(_, tag)| !self.borrow(**tag)).collect::<Vec<_>>() {
            let data = self.reader.object(*tag, TAG_LIMIT_BYTES)?.data;
            let named = tags.get(at + 1).map_or(kind, |_| ObjectKind::Tag);
            let says_otherwise = tag_target(&data).is_some_and(|(_, says)| says != named);
            let problem = says_otherwise.then_some("its type differs from that of its object");
            if let Some(problem) = tag_problem(&data).or(problem) {
                self.refuse(format!("tag {tag}").as_bytes(), problem);
            }
        }
        Ok((end, kind))
    }

    fn root(&mut self, parents: &[Oid], tree: Oid) -> Result<()> {
        if parents.contains(&tree) {
            return Ok(());
        }
        let files = self.tree(parents, tree, &[], 0)?;
        if files > self.rules.max_files {
            self.refuse(b"/", format!("the tree unfolds to more than {} files", self.rules.max_files));
        }
        Ok(())
    }

    /// Checks a tree that differs from all of `parents`; returns the number of files that it unfolds to.
    fn tree(&mut self, parents: &[Oid], id: Oid, path: &[u8], depth: usize) -> Result<u64> {
        if let Some(files) = self.seen.get(&(id, depth)) {
            return Ok(*files);
        }
        self.borrow(id);
        let data = self.take_tree(id)?;
        let parent_data = self.parent_data(parents)?;
        // An entry that a parent has under the same name was checked with that parent. Trees are sorted.
        let mut known: Vec<_> =
            parent_data.iter().map(|data| tree::entries(data).map_while(Result::ok).peekable()).collect();
        let mut before = Vec::new();
        // The previous names that the current one begins with. A file and a directory of one name may have others
        // between them.
        let mut prefixes: Vec<&[u8]> = Vec::new();
        let mut previous: Option<(&[u8], bool)> = None;
        let mut files = 0u64;
        for entry in tree::entries(&data) {
            let Ok(entry) = entry else {
                self.refuse(path, "the tree is malformed");
                break;
            };
            let is_dir = entry.mode() == Some(Mode::Dir);
            while prefixes.last().is_some_and(|prefix| !entry.name.starts_with(prefix)) {
                prefixes.pop();
            }
            if prefixes.last() == Some(&entry.name) {
                self.refuse(&join_bytes(path, entry.name), "the name is in the tree twice");
            } else if previous.is_some_and(|(name, was_dir)| tree::order(name, was_dir, entry.name, is_dir).is_ge()) {
                self.refuse(&join_bytes(path, entry.name), "the tree is not sorted");
            }
            prefixes.push(entry.name);
            previous = Some((entry.name, is_dir));
            before.clear();
            before.extend(known.iter_mut().filter_map(|known| same_entry(known, entry.name, is_dir)));
            let unchanged = before.iter().any(|old| (old.mode, old.id) == (entry.mode, entry.id));
            files = files.saturating_add(match unchanged {
                true => 1,
                false => self.entry(&before, entry, &join_bytes(path, entry.name), depth)?,
            });
        }
        self.seen.insert((id, depth), files);
        parents.iter().zip(parent_data).for_each(|(parent, data)| self.keep_tree(*parent, data));
        Ok(files)
    }

    fn take_tree(&mut self, id: Oid) -> Result<Vec<u8>> {
        let Some(data) = self.parent_trees.remove(&id) else { return self.reader.tree_data(id) };
        self.parent_bytes -= data.len();
        Ok(data)
    }

    fn keep_tree(&mut self, id: Oid, data: Vec<u8>) {
        // Trees of old commits are never taken.
        if self.parent_bytes + data.len() > MAX_KEPT_BYTES {
            self.parent_trees.clear();
            self.parent_bytes = 0;
        }
        if data.len() <= MAX_KEPT_BYTES && !self.parent_trees.contains_key(&id) {
            self.parent_bytes += data.len();
            self.parent_trees.insert(id, data);
        }
    }

    /// The trees to compare with. A merge of large directories may have too many for the memory; without them,
    /// more is checked than necessary.
    fn parent_data(&self, parents: &[Oid]) -> Result<Vec<Vec<u8>>> {
        let (mut trees, mut bytes) = (Vec::new(), 0);
        for parent in parents {
            let data = self.reader.tree_data(*parent)?;
            bytes += data.len();
            trees.push(data);
            if bytes > MAX_PARENT_BYTES {
                break;
            }
        }
        Ok(trees)
    }

    fn entry(&mut self, before: &[RawEntry<'_>], entry: RawEntry<'_>, path: &[u8], depth: usize) -> Result<u64> {
        let mode = entry.mode();
        // What is below a refused entry is not checked: one violation is enough.
        if let Some(problem) = self.rules.problem_of(entry.name, path, mode, depth) {
            let shown = if path.len() > MAX_SHOWN_BYTES { 200 } else { path.len() };
            self.refuse(&path[..shown], problem);
            return Ok(1);
        }
        match mode {
            Some(Mode::Dir) => {
                let parents: Vec<Oid> =
                    before.iter().filter(|old| old.mode() == Some(Mode::Dir)).map(|old| old.id).collect();
                return self.tree(&parents, entry.id, path, depth + 1);
            }
            Some(Mode::File | Mode::Exec) => {
                self.blob(entry.id)?;
                if entry.name.eq_ignore_ascii_case(b".gitmodules") {
                    self.submodules(entry.id, path)?;
                }
            }
            Some(Mode::Symlink) => {
                self.blob(entry.id)?;
                if !self.rules.is_history {
                    self.symlink(entry, path, depth)?;
                }
            }
            Some(Mode::Submodule) => {}
            None => self.refuse(path, format!("mode {:o} does not exist", entry.mode)),
        }
        Ok(1)
    }

    fn blob(&mut self, id: Oid) -> Result<()> {
        if self.borrow(id) && self.known.is_some_and(|known| !known.contains(&id)) {
            return Err(Error::Missing { id });
        }
        match self.reader.header(id)? {
            Some((ObjectKind::Blob, _)) => Ok(()),
            Some((actual, _)) => Err(Error::WrongKind { id, expected: ObjectKind::Blob, actual }),
            None => Err(Error::Missing { id }),
        }
    }

    fn submodules(&mut self, id: Oid, path: &[u8]) -> Result<()> {
        match self.reader.blob(id, MAX_GITMODULES_BYTES) {
            Ok(content) => {
                if let Some((line, problem)) = gitmodules::problem(&content) {
                    self.refuse(path, format!("line {line}: {problem}"));
                }
                Ok(())
            }
            Err(Error::TooLarge { .. }) => {
                self.refuse(path, format!("it has more than {MAX_GITMODULES_BYTES} bytes"));
                Ok(())
            }
            Err(err) => Err(err),
        }
    }

    fn symlink(&mut self, entry: RawEntry<'_>, path: &[u8], depth: usize) -> Result<()> {
        match self.reader.blob(entry.id, MAX_LINK_BYTES) {
            Ok(target) => {
                if let Some(problem) = link_problem(entry.name, &target, depth) {
                    self.refuse(path, problem);
                }
                Ok(())
            }
            Err(Error::TooLarge { .. }) => {
                self.refuse(path, format!("a symbolic link has more than {MAX_LINK_BYTES} bytes"));
                Ok(())
            }
            Err(err) => Err(err),
        }
    }
}

/// The next entry of a sorted tree, if it has this name and is a directory as well, or neither is. Skips those that
/// are sorted before it.
fn same_entry<'a>(
    entries: &mut Peekable<impl Iterator<Item = RawEntry<'a>>>,
    name: &[u8],
    is_dir: bool,
) -> Option<RawEntry<'a>> {
    loop {
        let next = entries.peek()?;
        match tree::order(next.name, next.mode() == Some(Mode::Dir), name, is_dir) {
            Ordering::Less => entries.next(),
            Ordering::Equal => return Some(*next),
            Ordering::Greater => return None,
        };
    }
}

/// Checks the target of a link that is `depth` directories below the root.
fn check_link(target: &[u8], depth: usize) -> Result<(), &'static str> {
    if target == NULL_DEVICE {
        return Ok(());
    }
    if target.is_empty() {
        return Err("it leads nowhere");
    }
    if target[0] == b'/' {
        return Err("it is absolute; only relative links inside the repository and links to /dev/null are accepted");
    }
    if target.contains(&0) {
        return Err("it contains a NUL byte");
    }
    let mut climbs = 0;
    let mut went_down = false;
    for component in target.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." if went_down => return Err("“..” may stand only at its beginning"),
            b".." => climbs += 1,
            _ if check_name(component, false).is_err() => return Err("it leads into .git or has an unacceptable name"),
            _ => went_down = true,
        }
    }
    if climbs > depth { Err("it leaves the tree") } else { Ok(()) }
}

/// The progress of [`Store::verify_with_progress`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VerifyProgress {
    pub objects: u64,
    /// The sum of their sizes.
    pub bytes: u64,
}

impl Store {
    /// Reads everything that is reachable from `tips`. At most a thousand problems are listed.
    pub fn verify(&self, tips: &[Oid]) -> Result<Vec<Problem>> {
        self.verify_with_progress(tips, &mut |_| true)
    }

    /// Like [`verify`](Self::verify), but calls `keep_going` after every object; when it returns false the
    /// check ends with what was found so far.
    pub fn verify_with_progress(
        &self,
        tips: &[Oid],
        keep_going: &mut dyn FnMut(VerifyProgress) -> bool,
    ) -> Result<Vec<Problem>> {
        let reader = self.reader()?;
        let mut seen: HashSet<Oid> = tips.iter().copied().collect();
        let mut todo: Vec<(Oid, Option<Oid>)> = seen.iter().map(|id| (*id, None)).collect();
        let mut problems = Vec::new();
        let mut buffer = Vec::new();
        let mut so_far = VerifyProgress::default();
        while let Some((id, referrer)) = todo.pop() {
            if problems.len() >= MAX_PROBLEMS {
                break;
            }
            match verified(&reader, id, &mut buffer) {
                Ok(next) => {
                    todo.extend(next.into_iter().filter(|next| seen.insert(*next)).map(|next| (next, Some(id))))
                }
                Err(kind) => problems.push(Problem { id, kind, referrer }),
            }
            so_far.objects += 1;
            so_far.bytes += buffer.len() as u64;
            if !keep_going(so_far) {
                break;
            }
        }
        problems.sort_unstable_by_key(|problem| problem.id);
        Ok(problems)
    }
}

/// Reads an object, which checks it against its id, and returns the ids that it refers to.
pub(crate) fn verified(reader: &Reader, id: Oid, buffer: &mut Vec<u8>) -> Result<Vec<Oid>, ProblemKind> {
    let damaged = |reason: &str| ProblemKind::Damaged(reason.to_owned());
    let kind = reader.find(id, buffer).map_err(|err| match err {
        Error::Damaged { reason, .. } => ProblemKind::Damaged(reason),
        other => ProblemKind::Damaged(other.to_string()),
    })?;
    let kind = kind.ok_or(ProblemKind::Missing)?;
    match kind {
        ObjectKind::Blob => Ok(Vec::new()),
        ObjectKind::Tag => Ok(vec![object::tag_target(buffer).ok_or_else(|| damaged("it is not a tag"))?.0]),
        ObjectKind::Commit => {
            let links = object::links(buffer).ok_or_else(|| damaged("it is not a commit"))?;
            Ok([links.tree].into_iter().chain(links.parents).collect())
        }
        ObjectKind::Tree => tree::entries(buffer)
            .map(|entry| entry.map_err(|_| damaged("it is not a tree")))
            .filter(|entry| !matches!(entry, Ok(entry) if entry.mode() == Some(Mode::Submodule)))
            .map(|entry| entry.map(|entry| entry.id))
            .collect(),
    }
}
