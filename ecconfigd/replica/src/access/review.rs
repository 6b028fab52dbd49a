//! What permissions cannot decide at a commit, because nodes and their services come later.
//!
//! A file is *planted* if it was changed without `control`, and a node or a service that was not known then now makes
//! something of it that can run commands. It stays so until a commit with `control` changes it. All of it blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use config_documents::Files as _;
use config_plan::control::by_path::PathRules;
use config_plan::inputs::Inputs;
use config_plan::services::accepted;
use ec_wire::spec::{Declarations, DeclaredBy, DeclaredService};
use ec_wire::sync::locked;
use repos::Oid;

use super::exposed::{self, Places, Scans};
use crate::core::Core;
use crate::entry::{Head, NodeName, NodeRecord, RepoName, RevisionRecord, VettingRecord};
use crate::error::{Error, Result};
use crate::revisions::{self, Heads};
use crate::state::{Action, State, View};
use crate::tree_files::{LazyFiles, in_repository, in_working_copy};

/// Revisions that are read at once.
const PAGE: u64 = 1000;

/// Files, as in a working copy, that are wrong for a service on some nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remark {
    pub nodes: Vec<String>,
    pub files: BTreeSet<String>,
}

/// By subcluster and service.
pub type Remarks = BTreeMap<(RepoName, String), Remark>;

#[derive(Debug, Default)]
pub struct Review {
    pub planted: Remarks,
    /// Files in a service's directory that its entry of `install` does not name.
    pub left_out: Remarks,
    /// The lines with passwords and private keys.
    pub credentials: Places,
    pub units_with_secrets: Places,
}

#[derive(Default)]
pub(crate) struct KnownReview(Mutex<Known>);

#[derive(Default)]
struct Known {
    histories: BTreeMap<RepoName, History>,
    scans: Scans,
    /// What the review was made of.
    heads: Heads,
    nodes: Arc<BTreeMap<NodeName, Arc<NodeRecord>>>,
    services: Arc<BTreeMap<NodeName, Arc<Declarations>>>,
    review: Arc<Review>,
}

/// The files of a repository that were last changed without `control`.
#[derive(Default)]
pub(crate) struct History {
    read: Option<Head>,
    files: BTreeMap<String, Judged>,
    /// Those that `control` has changed since, each with that revision. A node's target may be older.
    mended: BTreeMap<String, (u64, Judged)>,
    /// The files that declare services and were changed when that needed no `control`, each with the digests of the
    /// contents that it got from `control` later.
    pub(crate) inherited: BTreeMap<String, BTreeSet<String>>,
}

/// For what all changes of a file were judged, since the last one with `control`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Judged {
    /// The nodes that had joined by then.
    time_ms: u64,
    services: BTreeSet<u64>,
}

impl Judged {
    /// Whether a service on a node was known then.
    fn covers(&self, node: &NodeRecord, fingerprint: u64) -> bool {
        self.time_ms >= node.joined_time_ms && self.services.contains(&fingerprint)
    }
}

impl Known {
    fn read_histories(&mut self, state: &State, view: &View) -> Result<()> {
        self.histories.retain(|repo, _| view.repos.contains_key(repo));
        for (name, repo) in view.repos.iter() {
            self.histories.entry(name.clone()).or_default().read_up_to(state, view, name, repo.record.head)?;
        }
        Ok(())
    }
}

impl Core {
    pub(crate) fn with_histories<T>(
        &self,
        read: impl FnOnce(&View, &BTreeMap<RepoName, History>) -> Result<T>,
    ) -> Result<T> {
        let mut known = locked(&self.memory::<KnownReview>().0);
        let view = self.view();
        known.read_histories(&self.inner.proposer.state, &view)?;
        read(&view, &known.histories)
    }

    pub fn review(&self) -> Result<Arc<Review>> {
        let mut known = locked(&self.memory::<KnownReview>().0);
        let (view, state) = (self.view(), &self.inner.proposer.state);
        let heads: Heads = view.repos.iter().map(|(name, repo)| (name.clone(), repo.record.head)).collect();
        if known.heads == heads
            && Arc::ptr_eq(&known.nodes, &view.nodes)
            && Arc::ptr_eq(&known.services, &view.declarations)
        {
            return Ok(known.review.clone());
        }
        known.read_histories(state, &view)?;
        let mut review = Review {
            credentials: known.scans.credentials(&view)?,
            units_with_secrets: exposed::units_with_secrets(&view)?,
            ..Review::default()
        };
        for subcluster in view.targets.keys() {
            review.add(&view, subcluster, &known.histories)?;
        }
        (known.heads, known.nodes, known.services) = (heads, view.nodes.clone(), view.declarations.clone());
        known.review = Arc::new(review);
        Ok(known.review.clone())
    }

    /// The accounts that may write a file on which a service that can run commands depends, and lack `control` for it.
    /// Each has one such file.
    pub fn accounts_without_control(&self) -> Result<BTreeMap<String, String>> {
        let (view, state) = (self.view(), &self.inner.proposer.state);
        let mut accounts = Vec::new();
        for user in state.users()? {
            let permissions = state.permissions(&user.name, None)?.filter(|permissions| !permissions.is_admin());
            accounts.extend(permissions.map(|permissions| (user.name, permissions)));
        }
        let mut found = BTreeMap::new();
        for subcluster in view.targets.keys().filter(|_| !accounts.is_empty()) {
            for path in controlled_files(&view, subcluster)? {
                let (repo, path) = in_repository(subcluster, &path);
                let (write, control) =
                    (Action::WritePath(&repo, path.as_bytes()), Action::Control(&repo, path.as_bytes()));
                for (name, _) in
                    accounts.iter().filter(|(_, permissions)| permissions.allow(write) && !permissions.allow(control))
                {
                    found.entry(name.clone()).or_insert_with(|| format!("{repo}:{path}"));
                }
            }
        }
        Ok(found)
    }
}

fn controlled_files(view: &View, subcluster: &RepoName) -> Result<BTreeSet<String>> {
    let files = revisions::files(view, subcluster, &view.target_heads(subcluster))?;
    let nodes = view.specs(subcluster);
    let rules = PathRules::new(subcluster.as_str(), &nodes);
    let all = files.list("").map_err(Error::internal)?;
    let layers: BTreeSet<String> = all.iter().filter_map(|path| Some(path.split_once('/')?.0.to_owned())).collect();
    let (mut found, others): (BTreeSet<_>, BTreeSet<_>) =
        all.into_iter().partition(|path| rules.is_always_controlled(path));
    let Ok(inputs) = Inputs::new(&files, subcluster.as_str()) else { return Ok(found) };
    let mut seen = BTreeSet::new();
    for node in &nodes {
        let mut own = inputs.layers(&node.name).directories().to_vec();
        own.retain(|layer| layers.contains(layer));
        for service in node.declarations.controlled().filter(|service| seen.insert((*service, own.clone()))) {
            found.extend(inputs.controlled(&node.name, service, &others).unwrap_or_default());
        }
    }
    Ok(found)
}

impl Review {
    /// A node without a plan installs nothing, and has a finding of its own.
    fn add(&mut self, view: &View, subcluster: &RepoName, histories: &BTreeMap<RepoName, History>) -> Result<()> {
        let mut changed: BTreeMap<&Judged, Vec<&String>> = BTreeMap::new();
        let histories = histories.iter().filter(|(repo, _)| repo.is_global() || *repo == subcluster);
        for (path, judged) in histories.flat_map(|(_, history)| &history.files) {
            changed.entry(judged).or_default().push(path);
        }
        let is_reviewed = |service: &&DeclaredService| {
            service.directories.iter().any(|directory| directory.files.is_some())
                || (service.runs_commands && !changed.is_empty())
        };
        let nodes = view.nodes.values().filter(|node| node.subcluster == *subcluster);
        let of_node = |node: &NodeRecord| {
            view.declarations.get(&node.name).into_iter().flat_map(|all| &all.services).filter(is_reviewed)
        };
        let services: Vec<_> = nodes.flat_map(|node| of_node(node).map(move |service| (node, service))).collect();
        if services.is_empty() {
            return Ok(());
        }
        let files = revisions::files(view, subcluster, &view.target_heads(subcluster))?;
        let Ok(inputs) = Inputs::new(&files, subcluster.as_str()) else { return Ok(()) };
        for (node, service) in services {
            let note = |remarks: &mut Remarks, files: BTreeSet<String>| {
                if !files.is_empty() {
                    let remark = remarks.entry((subcluster.clone(), service.name.clone())).or_default();
                    remark.nodes.push(node.name.to_string());
                    remark.files.extend(files);
                }
            };
            note(&mut self.left_out, inputs.left_out(node.name.as_str(), service).unwrap_or_default());
            let fingerprint = VettingRecord::fingerprint(service);
            // The other services of a managed node do not get such files until they are accepted.
            let is_exposed = service.runs_commands && service.origin != DeclaredBy::Repository;
            let unjudged = changed.iter().filter(|(judged, _)| is_exposed && !judged.covers(node, fingerprint));
            let paths: BTreeSet<String> = unjudged.flat_map(|(_, paths)| paths).map(|path| (*path).clone()).collect();
            if !paths.is_empty() {
                note(&mut self.planted, inputs.controlled(node.name.as_str(), service, &paths).unwrap_or_default());
            }
        }
        // A file that was deleted since is no longer an input.
        for (_, remark) in self.planted.iter_mut().filter(|((name, _), _)| name == subcluster) {
            remark.files.retain(|path| !matches!(files.kind(path), Ok(None)));
        }
        self.planted.retain(|_, remark| !remark.files.is_empty());
        Ok(())
    }
}

impl History {
    /// The files of a revision whose changes were not judged for a service on a node.
    pub(crate) fn unjudged(&self, revision: u64, node: &NodeRecord, fingerprint: u64) -> Vec<String> {
        let older = self.mended.iter().filter(|(_, (mended, _))| revision < *mended);
        let all = self.files.iter().chain(older.map(|(path, (_, judged))| (path, judged)));
        all.filter(|(_, judged)| !judged.covers(node, fingerprint)).map(|(path, _)| path.clone()).collect()
    }

    /// From cluster version 3 on, every revision that changes such a file has `control` for it, and a record.
    fn read_declaration(&mut self, view: &View, record: &RevisionRecord, path: &str, has_record: bool) -> Result<()> {
        let file = in_working_copy(&record.repo, &path);
        if !has_record {
            self.inherited.entry(file).or_default();
        } else if let Some(approved) = self.inherited.get_mut(&file) {
            let repo = view.repos.get(&record.repo).ok_or_else(|| Error::no_repo(&record.repo))?;
            let files = LazyFiles::new(repo.store.clone(), record.commit);
            approved.extend(accepted::digest(&files, path).ok().flatten());
        }
        Ok(())
    }

    fn read_up_to(&mut self, state: &State, view: &View, repo: &RepoName, head: Head) -> Result<()> {
        // A repository of the same name may have replaced it.
        if let Some(read) = self.read
            && state.revision(repo, read.revision)?.map_or(Oid::NULL, |record| record.commit) != read.commit
        {
            *self = Self::default();
        }
        let mut first = self.read.map_or(1, |read| read.revision + 1);
        while first <= head.revision {
            for record in state.revisions(repo, first, head.revision.min(first + PAGE - 1))? {
                // No person has reviewed what the cluster commits.
                if !revisions::is_by_cluster(view, &record) {
                    self.read_revision(state, view, &record)?;
                }
                self.read = Some(Head { revision: record.revision, commit: record.commit });
            }
            first += PAGE;
        }
        Ok(())
    }

    fn read_revision(&mut self, state: &State, view: &View, record: &RevisionRecord) -> Result<()> {
        let repo = &record.repo;
        let vetting = state.vetting(repo, record.commit)?;
        for path in revisions::paths_of(state, view, record)? {
            let file = in_working_copy(repo, &path);
            if VettingRecord::is_authoritative(repo, &path) {
                self.read_declaration(view, record, &path, vetting.is_some())?;
            }
            let lacks_control =
                |vetting: &&VettingRecord| !vetting.services.is_empty() && !vetting.controlled.contains(&path);
            let Some(vetting) = vetting.as_ref().filter(lacks_control) else {
                self.mended.extend(self.files.remove(&file).map(|judged| (file, (record.revision, judged))));
                continue;
            };
            let services = vetting.services.get(VettingRecord::layer_of(repo, &path)).cloned().unwrap_or_default();
            // A later change without `control` does not vouch for an earlier one.
            let judged =
                self.files.entry(file).or_insert(Judged { time_ms: record.time_ms, services: services.clone() });
            judged.services.retain(|service| services.contains(service));
        }
        Ok(())
    }
}
