//! Checks files of a directory as a server would check a push of them: with the same code, without a server.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use config_documents::{Checkout, FileKind, Files, FilesError, MemoryFiles, Mistake, Overlay, services};
use config_plan::gate::{self, Change, ChangeKind, GateLimits, RegisteredNode, Report, Tree, check_tree};
use config_plan::templates::rendered_name;
use config_plan::{Comparison, NodeSpec, secrets};
use ec_client::leftovers;
use repos::worktree::{DirectoryFile, WorkingCopy, check_directory};
use repos::{Mode, TreeRules, Violation};

use crate::error::CommandError;
use crate::node_specs::{self, Reported};
use crate::trees::CommittedFiles;

/// Which files count as committed. They get only notes where former releases accepted them.
#[derive(Clone, Copy)]
pub enum Committed<'a> {
    Nothing,
    /// Those that are unchanged in the working copy, which has the directory as its root.
    AsIn(&'a WorkingCopy),
    Everything,
}

/// Checks every file of a directory that is laid out like a working copy of `subcluster`.
///
/// `nodes` are those of a server. Without them it is not known which templates are installed, so what is
/// wrong with any is a note.
pub fn check_whole(
    root: &Path,
    subcluster: &str,
    committed: Committed<'_>,
    nodes: Option<&Reported>,
) -> Result<Report, CommandError> {
    let has_global = root.join(gate::GLOBAL).is_dir();
    let skip: &[&str] = if has_global { &[gate::GLOBAL] } else { &[] };
    let own_rules = TreeRules { reserved_root_names: vec![gate::GLOBAL.to_owned()], ..TreeRules::default() };
    let (mut files, mut violations) = check_directory(root, skip, &own_rules)?;
    if has_global {
        let (below, refused) = check_directory(&root.join(gate::GLOBAL), &[], &TreeRules::default())?;
        let inside = |path: Vec<u8>| [b"global/".as_slice(), &path].concat();
        files.extend(below.into_iter().map(|file| DirectoryFile { path: inside(file.path), ..file }));
        violations.extend(refused.into_iter().map(|one| Violation { path: format!("global/{}", one.path), ..one }));
    }
    let wc = WorkingCopy::open(root).ok();
    if let Some(wc) = &wc {
        for leftover in leftovers::take_from(&mut wc.status()?) {
            files.retain(|file| file.path != leftover.as_bytes());
            violations.retain(|violation| violation.path != leftover.to_string());
        }
    }
    // A submodule is among the violations.
    let blobs = files.iter().filter(|file| file.mode.is_blob());
    let changes = blobs.map(|file| Change { path: file.path.clone(), kind: kind_of(file) }).collect();
    let mut directory = Directory { root, subcluster, committed, changes, sent: None };
    if let Some(wc) = &wc {
        directory.limit_to_commit(wc)?;
    }
    let mut report = match nodes {
        Some(reported) => directory.check(&reported.nodes)?,
        None => directory.check_without_server()?,
    };
    report.mistakes.extend(violations.into_iter().map(|one| Mistake::whole(&one.path, one.reason)));
    report.mistakes.sort();
    // The servers' limits are not known here, so what is over the default is no error.
    let limits = GateLimits::default();
    let sizes =
        files.iter().filter_map(|file| gate::oversized(&String::from_utf8_lossy(&file.path), file.size_bytes, &limits));
    report.notes.extend(sizes);
    Ok(report)
}

/// Whether a directory has files whose effect depends on the nodes' services.
pub fn has_plans(root: &Path) -> bool {
    let paths = Checkout::new(root).list("").unwrap_or_default();
    paths.iter().any(|path| rendered_name(path).is_some() || path.ends_with(services::FILE))
}

fn kind_of(file: &DirectoryFile) -> ChangeKind {
    match file.mode {
        Mode::Symlink => ChangeKind::Symlink,
        _ => ChangeKind::File { size: Some(file.size_bytes) },
    }
}

fn unreadable(error: FilesError) -> CommandError {
    CommandError::caused_by("the directory cannot be read", error)
}

/// A directory all of whose files count as changed.
struct Directory<'a> {
    root: &'a Path,
    subcluster: &'a str,
    committed: Committed<'a>,
    changes: Vec<Change>,
    /// In a working copy, the files that a commit would have. A template must not find others.
    sent: Option<BTreeSet<String>>,
}

impl Directory<'_> {
    /// Leaves out the files that git ignores. One that is committed all the same is checked like any other.
    fn limit_to_commit(&mut self, wc: &WorkingCopy) -> Result<(), CommandError> {
        let checkout = Checkout::new(self.root);
        let mut sent: BTreeSet<String> =
            self.changes.iter().filter_map(|change| String::from_utf8(change.path.clone()).ok()).collect();
        for path in CommittedFiles::open(wc)?.list("").map_err(unreadable)? {
            if sent.contains(&path) {
                continue;
            }
            let kind = match checkout.kind(&path).map_err(unreadable)? {
                Some(FileKind::Link(_)) => ChangeKind::Symlink,
                Some(FileKind::File { .. }) => ChangeKind::File { size: None },
                None => continue,
            };
            self.changes.push(Change { path: path.clone().into_bytes(), kind });
            sent.insert(path);
        }
        self.sent = Some(sent);
        Ok(())
    }

    fn files(&self) -> Box<dyn Files + '_> {
        let all = crate::plain_tree::open(self.root);
        match &self.sent {
            Some(sent) => Box::new(Overlay::new(MemoryFiles::default(), all, sent.iter().map(String::as_str))),
            None => Box::new(all),
        }
    }

    /// Without a server, the mistakes of templates are notes.
    fn check_without_server(&self) -> Result<Report, CommandError> {
        let mut report = self.check(&[])?;
        if !report.is_pass() {
            return Ok(report);
        }
        let files = self.files();
        let mut notes = Vec::new();
        let assumed = node_specs::assumed(&*files, self.subcluster).unwrap_or_default();
        if assumed.iter().any(|node| !node.declarations.is_empty()) {
            notes = self.run_gate(&assumed, self.changes.clone())?.mistakes;
        }
        let unignored: BTreeSet<&[u8]> = self.changes.iter().map(|change| change.path.as_slice()).collect();
        for mistake in gate::unparsable_templates(&*files).map_err(unreadable)? {
            if unignored.contains(mistake.file.as_bytes()) && !notes.iter().any(|note| note.file == mistake.file) {
                notes.push(mistake);
            }
        }
        report.notes.extend(notes);
        Ok(report)
    }

    /// Runs all that a server does for a commit of an administrator, apart from looking up the values of secrets.
    fn check(&self, nodes: &[NodeSpec]) -> Result<Report, CommandError> {
        let files = self.files();
        let before = self.before()?;
        let mut changes = self.changes.clone();
        let present: BTreeSet<Vec<u8>> = changes.iter().map(|change| change.path.clone()).collect();
        if matches!(self.committed, Committed::AsIn(_)) {
            // What a deleted file breaks is new, too.
            for path in before.list("").map_err(unreadable)? {
                if !present.contains(path.as_bytes()) {
                    changes.push(Change { path: path.into_bytes(), kind: ChangeKind::Deleted });
                }
            }
        }
        let changed = changes.iter().filter_map(|change| String::from_utf8(change.path.clone()).ok()).collect();
        let mut report = self.run_gate(nodes, changes)?;
        if report.is_pass() {
            let comparison =
                Comparison { subcluster: self.subcluster, nodes, before: &*before, after: &*files, changed: &changed };
            let deadline = Instant::now() + GateLimits::default().render_time;
            report.mistakes = secrets::ungranted(comparison, deadline).map_err(unreadable)?;
        }
        Ok(report)
    }

    fn before(&self) -> Result<Box<dyn Files + '_>, CommandError> {
        Ok(match self.committed {
            Committed::Nothing => Box::new(MemoryFiles::default()),
            Committed::AsIn(wc) => Box::new(CommittedFiles::open(wc)?),
            Committed::Everything => self.files(),
        })
    }

    fn run_gate(&self, nodes: &[NodeSpec], changes: Vec<Change>) -> Result<Report, CommandError> {
        let files = &*self.files();
        let before = self.before()?;
        let registered = nodes.iter().map(RegisteredNode::of).collect();
        let tree = Tree { subcluster: self.subcluster, files, before: Some(&*before), changes, nodes: registered };
        let limits = GateLimits {
            file_bytes: u64::MAX,
            commit_bytes: u64::MAX,
            commit_paths: usize::MAX,
            ..GateLimits::default()
        };
        // The servers' limits are not known here, so a file over the default ones is only a note.
        let former_trees = &Default::default();
        let context = gate::Context {
            nodes,
            limits: &limits,
            may_quote: true,
            claims_revert: false,
            was_accepted: &|_, _| true,
            former_trees,
        };
        check_tree(&tree, context).map_err(unreadable)
    }
}
