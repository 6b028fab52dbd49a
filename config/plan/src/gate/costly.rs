//! Validates large or costly files in a worker, whose memory and time the kernel limits.
//!
//! Invariants: a worker runs the same stages as this process would, so only a limit can make a difference. A limit
//! refuses only contents that the repository has not had before. Nothing new passes without being validated.

use std::collections::BTreeMap;

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::{FileKind, services};
use config_templates::{JobError, run_job};
use serde::{Deserialize, Serialize};

use super::syntax::Language;
use super::{
    Change, ChangeKind, Collector, Files, FilesError, Mistake, Proposal, ProposedRepo, RegisteredNode, Report, Stage,
    density, nodes,
};

/// Parsing a smaller file takes at most some milliseconds and megabytes.
const LARGE_BYTES: u64 = 64 << 10;
/// Smaller changes of documents have too few patterns to be costly.
const MANY_PATTERNS_BYTES: u64 = 2 << 10;

/// Says whether a repository has had the proposed content of a path before.
pub type WasAccepted<'a> = &'a dyn Fn(&str, &str) -> bool;

/// A changed file in a known syntax.
struct Parsed {
    repo: String,
    path: String,
    size_bytes: u64,
    has_patterns: bool,
}

/// Validates the changed files by themselves, and then the documents of the nodes.
pub(super) fn check(
    proposal: &Proposal<'_>,
    was_accepted: WasAccepted<'_>,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    let files = parsed_files(proposal);
    let costly: Vec<&Parsed> = files.iter().filter(|file| file.is_costly()).collect();
    let is_costly = |repo: &str, change: &Change| costly.iter().any(|file| file.is(repo, change));
    Stage::Files.run(&restricted(proposal, &|repo, change| !is_costly(repo, change)), collector)?;
    for file in &costly {
        let alone = restricted(proposal, &|repo, change| file.is(repo, change));
        match run_in_worker(&alone, Stage::Files, &file.path, collector)? {
            Outcome::Validated => {}
            // It was validated when the repository had it.
            Outcome::Exceeded(mistake) if was_accepted(&file.repo, &file.path) => {
                collector.note(file.blamed_for(mistake))
            }
            Outcome::Exceeded(mistake) => {
                collector.add(file.blamed_for(mistake));
                return Ok(());
            }
        }
    }
    if collector.is_over_limit {
        return Ok(());
    }
    check_documents(proposal, &files, was_accepted, collector)
}

fn check_documents(
    proposal: &Proposal<'_>,
    files: &[Parsed],
    was_accepted: WasAccepted<'_>,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    let mut documents: Vec<&Parsed> = files.iter().filter(|file| file.has_patterns).collect();
    if documents.iter().map(|file| file.size_bytes).sum::<u64>() < MANY_PATTERNS_BYTES {
        return Stage::Documents.run(proposal, collector);
    }
    documents.sort_by_key(|file| std::cmp::Reverse(file.size_bytes));
    let Outcome::Exceeded(mistake) = run_in_worker(proposal, Stage::Documents, &documents[0].path, collector)? else {
        return Ok(());
    };
    match documents.iter().find(|file| !was_accepted(&file.repo, &file.path)) {
        Some(new) => collector.add(new.blamed_for(mistake)),
        // The servers have borne these patterns before, and the rest of the change still has to be validated.
        None => Stage::Documents.run(proposal, collector)?,
    }
    Ok(())
}

impl Parsed {
    fn is(&self, repo: &str, change: &Change) -> bool {
        self.repo == repo && self.path.as_bytes() == change.path
    }

    fn is_costly(&self) -> bool {
        self.size_bytes >= if self.has_patterns { MANY_PATTERNS_BYTES } else { LARGE_BYTES }
    }

    fn blamed_for(&self, mistake: Mistake) -> Mistake {
        Mistake { repo: self.repo.clone(), file: self.path.clone(), ..mistake }
    }
}

fn parsed_files(proposal: &Proposal<'_>) -> Vec<Parsed> {
    let mut found = Vec::new();
    for (repo, proposed) in &proposal.repos {
        for change in &proposed.changes {
            let ChangeKind::File { size: Some(size_bytes) } = change.kind else { continue };
            let Ok(path) = str::from_utf8(&change.path) else { continue };
            if Language::of(path).is_some() && size_bytes <= MAX_DOCUMENT_BYTES {
                let has_patterns = has_patterns(repo, path);
                found.push(Parsed { repo: repo.clone(), path: path.to_owned(), size_bytes, has_patterns });
            }
        }
    }
    found
}

fn has_patterns(repo: &str, path: &str) -> bool {
    match nodes::file_of_layer(repo, path) {
        Some((services::FILE, _)) => true,
        _ => density::has_patterns(repo, path),
    }
}

/// Returns a proposal with some of the changes.
fn restricted<'a>(proposal: &Proposal<'a>, keeps: &dyn Fn(&str, &Change) -> bool) -> Proposal<'a> {
    let mut repos = BTreeMap::new();
    for (name, repo) in &proposal.repos {
        let changes = repo.changes.iter().filter(|change| keeps(name, change)).cloned().collect();
        repos.insert(name.clone(), ProposedRepo { files: repo.files, before: repo.before, changes });
    }
    Proposal { repos, nodes: Vec::new(), meanwhile: None }
}

enum Outcome {
    Validated,
    /// The mistake names the limit.
    Exceeded(Mistake),
}

/// A process without workers runs the stage itself. `path` names the job in errors.
fn run_in_worker(
    proposal: &Proposal<'_>,
    stage: Stage,
    path: &str,
    collector: &mut Collector,
) -> Result<Outcome, FilesError> {
    let request = serde_json::to_string(&Job::of(proposal, stage)).expect("its maps have strings as keys");
    match run_job(&AllRepos(proposal), path, request) {
        None => stage.run(proposal, collector)?,
        Some(Ok(answer)) => {
            let answer: Answer = serde_json::from_str(&answer).map_err(|error| FilesError::new(path, error))?;
            collector.is_over_limit |= answer.is_over_limit;
            collector.add_report(Report {
                mistakes: answer.mistakes,
                more: answer.more,
                notes: answer.notes,
                ..Report::default()
            });
        }
        Some(Err(JobError::Failed(error))) => return Err(error),
        Some(Err(JobError::Exceeded(mistake))) => return Ok(Outcome::Exceeded(mistake)),
    }
    Ok(Outcome::Validated)
}

/// Runs a stage in the worker's process.
pub(crate) fn perform_job(files: &dyn Files, request: &str) -> Result<String, FilesError> {
    let job: Job = serde_json::from_str(request).map_err(|error| FilesError::new("the request", error))?;
    let mut trees = Vec::new();
    for repo in &job.repos {
        let after = Below { files, prefix: format!("after/{}/", repo.name) };
        let before = Below { files, prefix: format!("before/{}/", repo.name) };
        trees.push((repo, after, before));
    }
    let mut repos = BTreeMap::new();
    for (repo, after, before) in &trees {
        let before = repo.has_before.then_some(before as &dyn Files);
        repos.insert(repo.name.clone(), ProposedRepo { files: after, before, changes: repo.changes.clone() });
    }
    let mut collector = Collector::default();
    let proposal = Proposal { repos, nodes: job.nodes.clone(), meanwhile: job.meanwhile.clone() };
    job.stage.run(&proposal, &mut collector)?;
    let is_over_limit = collector.is_over_limit;
    let Report { mistakes, more, notes, .. } = collector.report();
    Ok(serde_json::to_string(&Answer { mistakes, more, notes, is_over_limit }).expect("mistakes are JSON"))
}

/// A [`Proposal`] without its trees.
#[derive(Serialize, Deserialize)]
struct Job {
    stage: Stage,
    repos: Vec<JobRepo>,
    nodes: Vec<RegisteredNode>,
    meanwhile: Option<BTreeMap<String, Vec<String>>>,
}

#[derive(Serialize, Deserialize)]
struct JobRepo {
    name: String,
    has_before: bool,
    changes: Vec<Change>,
}

#[derive(Serialize, Deserialize)]
struct Answer {
    mistakes: Vec<Mistake>,
    more: usize,
    notes: Vec<Mistake>,
    is_over_limit: bool,
}

impl Job {
    fn of(proposal: &Proposal<'_>, stage: Stage) -> Self {
        let mut repos = Vec::new();
        for (name, repo) in &proposal.repos {
            repos.push(JobRepo {
                name: name.clone(),
                has_before: repo.before.is_some(),
                changes: repo.changes.clone(),
            });
        }
        Self { stage, repos, nodes: proposal.nodes.clone(), meanwhile: proposal.meanwhile.clone() }
    }
}

/// The trees of a proposal as one: `after/REPO/PATH` and `before/REPO/PATH`.
struct AllRepos<'p, 'a>(&'p Proposal<'a>);

impl AllRepos<'_, '_> {
    fn split<'p>(&self, path: &'p str) -> Result<(&dyn Files, &'p str), FilesError> {
        let mut parts = path.splitn(3, '/');
        let side = parts.next();
        let repo = parts.next().and_then(|name| self.0.repos.get(name));
        let tree = repo.and_then(|repo| if side == Some("after") { Some(repo.files) } else { repo.before });
        tree.zip(parts.next()).ok_or_else(|| FilesError::new(path, "the proposal has no such tree"))
    }
}

impl Files for AllRepos<'_, '_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.split(path).and_then(|(tree, path)| tree.read(path))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.split(directory).and_then(|(tree, directory)| tree.list(directory))
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.split(path).and_then(|(tree, path)| tree.kind(path))
    }
}

/// One tree of [`AllRepos`], as the worker sees it. Listed paths come without the prefix.
struct Below<'a> {
    files: &'a dyn Files,
    prefix: String,
}

impl Files for Below<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.files.read(&format!("{}{path}", self.prefix))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.files.list(&format!("{}{directory}", self.prefix))
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.files.kind(&format!("{}{path}", self.prefix))
    }
}
