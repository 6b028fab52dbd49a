//! What can be shown about secrets: which versions are in use, and where. All of it blocks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use config_documents::secrets::Reference;
use config_plan::Planner;
use config_plan::download_secrets::DownloadSecret;
use config_plan::secrets::SecretSearch;
use ec_wire::report::{Partial, Report};
use ec_wire::{ReportState, SecretInfo, SecretUse};

use super::Secrets;
use super::moved::FormerUse;
use crate::entry::{NodeRecord, RepoName, SecretId};
use crate::error::{Error, Result};
use crate::fleet::runs::runs_of_services;
use crate::revisions::{self, Heads};
use crate::state::View;
use crate::tree_files::TreeFiles;

/// Services of a node that run the same revisions.
pub(super) struct Running {
    node: Arc<NodeRecord>,
    services: Services,
    /// False for the revisions of an update that has failed. An error may have left their files in place, so their versions
    /// only count as in use.
    pub(super) is_listed: bool,
}

enum Services {
    Only(String),
    Except(BTreeSet<String>),
}

impl Services {
    fn include(&self, name: &str) -> bool {
        match self {
            Self::Only(only) => only == name,
            Self::Except(others) => !others.contains(name),
        }
    }
}

impl Secrets<'_> {
    /// The secrets of all repositories, without their uses.
    pub fn all(self) -> Result<Vec<SecretInfo>> {
        let view = self.core.view();
        let mut all = Vec::new();
        for (repo, known) in view.repos.iter() {
            let mut secrets = BTreeMap::new();
            let named = |name: &str| SecretInfo { repo: repo.to_string(), name: name.into(), ..SecretInfo::default() };
            for Reference { name, version, grant, .. } in self.references(&view, repo, known.record.head.revision)? {
                secrets.insert(name.clone(), SecretInfo { version: Some(version), grant, ..named(&name) });
            }
            let mut records = self.core.replicated().state().secrets(repo)?;
            records.sort_by_key(|record| Reverse(record.index));
            let in_use = if records.is_empty() { BTreeSet::new() } else { self.in_use(&view, repo)? };
            for record in records {
                let secret = secrets.entry(record.id.name.clone()).or_insert_with(|| named(&record.id.name));
                let is_used = in_use.contains(&record.id);
                secret.versions.push(record.api(is_used));
            }
            all.extend(secrets.into_values());
        }
        Ok(all)
    }

    /// The secrets of the readable repositories, with their uses in readable subclusters.
    pub fn with_uses(self, is_readable: impl Fn(&RepoName) -> bool) -> Result<Vec<SecretInfo>> {
        let mut all = self.all()?;
        all.retain(|secret| secret.repo.parse::<RepoName>().is_ok_and(|repo| is_readable(&repo)));
        let view = self.core.view();
        let mut uses = Vec::new();
        for subcluster in view.targets.keys().filter(|name| is_readable(name)) {
            for (heads, mut nodes) in self.running(&view, subcluster)? {
                nodes.retain(|running| running.is_listed);
                uses.extend(self.uses(&view, subcluster, &heads, &nodes)?);
            }
        }
        for FormerUse { subcluster, id, used } in self.uses_of_moved_nodes(&view)? {
            if is_readable(&subcluster) {
                uses.push((id, used));
            }
        }

        // During an update, both sides may have the same use.
        let mut listed = BTreeSet::new();
        uses.retain(|(id, used)| {
            listed.insert((id.clone(), used.node.clone(), used.service.clone(), used.file.clone()))
        });
        uses.sort_by(|(_, one), (_, other)| one.node.cmp(&other.node));
        for (id, used) in uses {
            if let Some(secret) = all.iter_mut().find(|one| one.repo == id.repo.as_str() && one.name == id.name) {
                secret.uses.push(used);
            }
        }
        Ok(all)
    }

    /// Groups the services of a subcluster's nodes by the revisions that they run.
    fn running(self, view: &View, subcluster: &RepoName) -> Result<HashMap<Heads, Vec<Running>>> {
        let mut alike: HashMap<Heads, Vec<Running>> = HashMap::new();
        for node in view.nodes.values().filter(|node| node.subcluster == *subcluster) {
            for (heads, running) in self.running_on(view, node)? {
                alike.entry(heads).or_default().push(running);
            }
        }
        Ok(alike)
    }

    /// Returns the revisions of its subcluster whose files a node has, or may have.
    pub(super) fn running_on(self, view: &View, node: &Arc<NodeRecord>) -> Result<Vec<(Heads, Running)>> {
        let mut found = Vec::new();
        let Some(targets) = view.targets_of(&node.subcluster) else { return Ok(found) };
        let report = self.report_with_values(node)?;
        let Partial { revisions, held, .. } =
            report.as_ref().map(|report| runs_of_services(&node.name, report)).unwrap_or_default();

        let services = Services::Except(held.keys().cloned().collect());
        let others = Running { node: Arc::clone(node), services, is_listed: true };
        if let Some(heads) = self.known(node, &revisions)? {
            found.push((heads, others));
        } else if self.former_uses(node)?.is_none() {
            // What a node waits for shows its operator that it needs an approval.
            found.push((targets.of(&node.name).record.repos.clone(), others));
        }
        for (name, service) in held {
            if let Some(heads) = self.known(node, &service.runs)? {
                let services = Services::Only(name);
                found.push((heads, Running { node: Arc::clone(node), services, is_listed: true }));
            }
        }

        // The update that the report is about. Its target may have been replaced since.
        if let Some(Report { progress, pins, .. }) =
            report.filter(|report| report.progress.state != ReportState::Healthy)
        {
            let is_listed = !matches!(progress.state, ReportState::Failed | ReportState::Refused);
            let unpinned = (Services::Except(pins.keys().cloned().collect()), progress.repos);
            for (services, named) in pins.into_iter().map(|(name, pin)| (Services::Only(name), pin)).chain([unpinned]) {
                if let Some(heads) = self.known(node, &named)? {
                    found.push((heads, Running { node: Arc::clone(node), services, is_listed }));
                }
            }
        }
        Ok(found)
    }

    /// Returns the report of a node's agent, unless the node gets no values.
    pub(super) fn report_with_values(self, node: &NodeRecord) -> Result<Option<Report>> {
        if self.is_approved(node)? { self.core.report_of_agent(&node.name) } else { Ok(None) }
    }

    /// Returns revisions that a node has named, if they are of this history.
    fn known(self, node: &NodeRecord, named: &BTreeMap<String, ec_wire::Head>) -> Result<Option<Heads>> {
        let Some(heads) = revisions::heads_of(node, named) else { return Ok(None) };
        for (repo, head) in &heads {
            if !revisions::is_known(self.core.replicated().state(), repo, *head)? {
                return Ok(None);
            }
        }
        Ok(Some(heads))
    }

    /// The uses by services that run the same revisions.
    pub(super) fn uses(
        self,
        view: &View,
        subcluster: &RepoName,
        heads: &Heads,
        nodes: &[Running],
    ) -> Result<Vec<(SecretId, SecretUse)>> {
        let files = revisions::files(view, subcluster, heads)?;
        let search = SecretSearch::new(&files).map_err(Error::internal)?;
        let mut found = Vec::new();
        let Some(planner) = Planner::new(&files).ok().filter(|_| !search.is_empty()) else { return Ok(found) };
        for Running { node: record, services, .. } in nodes {
            let (node, approved) = (record.name.as_str(), self.is_approved(record)?);
            let spec = view.spec(record);
            for service in planner.services(&spec).iter().filter(|service| services.include(service.name())) {
                for file in search.in_service(&planner, &spec, &service.declared).map_err(Error::internal)? {
                    found.extend(file.content.secrets.iter().map(|secret| {
                        let used = SecretUse {
                            node: node.to_owned(),
                            service: service.name().to_owned(),
                            file: file.source.path.clone(),
                            version: secret.version.clone(),
                            approved,
                        };
                        (SecretId::of(subcluster, secret), used)
                    }));
                }
            }
            for download in planner.download_secrets(&spec).unwrap_or_default() {
                let DownloadSecret { service, file, granted: Ok(secret), .. } = download else { continue };
                if services.include(&service) {
                    let version = secret.version.clone();
                    let used = SecretUse { node: node.to_owned(), service, file, version, approved };
                    found.push((SecretId::of(subcluster, &secret), used));
                }
            }
        }
        Ok(found)
    }

    /// The versions that `main`, a target or a pin names, that a node may have, or that a missed confirmation could bring back.
    pub(super) fn in_use(self, view: &View, repo: &RepoName) -> Result<BTreeSet<SecretId>> {
        let live = view.targets.keys().flat_map(|subcluster| view.live_heads(subcluster, repo).into_keys());
        let revisions: BTreeSet<u64> = live.chain(view.head(repo).map(|head| head.revision)).collect();
        let mut found = BTreeSet::new();
        for revision in revisions {
            found.extend(self.references(view, repo, revision)?.iter().map(|secret| SecretId::of(repo, secret)));
        }
        for subcluster in view.targets.keys().filter(|name| repo.is_global() || *name == repo) {
            for (heads, nodes) in self.running(view, subcluster)? {
                // Plans are made only where a node may have a version that nothing else names.
                let named = self.references(view, repo, heads.get(repo).map_or(0, |head| head.revision))?;
                if named.iter().any(|secret| !found.contains(&SecretId::of(repo, secret))) {
                    let used = self.uses(view, subcluster, &heads, &nodes)?.into_iter().map(|(id, _)| id);
                    found.extend(used.filter(|id| id.repo == *repo));
                }
            }
        }
        found.extend(self.uses_of_moved_nodes(view)?.into_iter().map(|former| former.id).filter(|id| id.repo == *repo));
        Ok(found)
    }

    fn uses_of_moved_nodes(self, view: &View) -> Result<Vec<FormerUse>> {
        let mut uses = Vec::new();
        for node in view.nodes.values() {
            uses.extend(self.former_uses(node)?.unwrap_or_default());
        }
        Ok(uses)
    }

    fn references(self, view: &View, repo: &RepoName, revision: u64) -> Result<Vec<Reference>> {
        let known = view.repos.get(repo).ok_or_else(|| Error::no_repo(repo))?;
        let reader = known.store.reader().map_err(Error::internal)?;
        let tree = revisions::tree_at(self.core.replicated().state(), &reader, repo, revision)?;
        Reference::all(&TreeFiles::new(reader, tree)).map_err(Error::internal)
    }
}
