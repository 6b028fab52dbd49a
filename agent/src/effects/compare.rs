//! Finds the installed files that change, and the services that read changed paths.
//!
//! Local edits of the working copy are no part of a plan: a user who may write to it must not write to other directories.

mod changed_paths;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use agent_core::work::files::{Compared, Comparison, Desired, Layers};
use agent_core::{Halt, Heads, InstallEntry, NodeRevisions, Refusal, Service, Services, Setback, TreePath};
use config_documents::DocumentKind;
use ec_client::update::UpdateError;
use ec_wire::error::Chain;
use ec_wire::spec::NodeSpec;
use ec_wire::sync::{blocking, locked};
use ec_wire::{SecretBytes, SecretFetch};

use self::changed_paths::ChangedPaths;
use super::Effects;
use super::commands::CHANGED;
use super::driver::Servers;
use super::error::UpdaterError;
use super::tree::Tree;
use crate::install::{InstallError, Installer, Limit, NotInstallable, Part, Preview, Request};

/// The paths of the working copy that change, for each service that reads some of them.
type Reads = BTreeMap<String, BTreeSet<TreePath>>;

/// What the installer is asked, in a form that can move to its thread.
#[derive(Clone)]
struct Inquiry {
    tree: Tree,
    spec: NodeSpec,
    comparison: Arc<Comparison>,
    /// The paths in which the working copy changes.
    changed: Arc<BTreeSet<TreePath>>,
}

impl Effects {
    /// Fetches the secrets that the desired files need.
    pub(super) async fn compare(
        &mut self,
        comparison: Comparison,
        servers: &impl Servers,
    ) -> Result<Compared, Setback> {
        let changed = match self.tree.changed_paths(comparison.from.tree(), comparison.to.tree()) {
            Ok(changed) => changed,
            // They are only for the lists of changes, and an update that has begun has to end.
            Err(_) if matches!(comparison.desired, Desired::Journal { .. }) => BTreeSet::new(),
            Err(error) => return Err(error.into()),
        };
        self.underway.entries = comparison.plan.entries();
        let inquiry = Inquiry {
            tree: self.tree.clone(),
            spec: self.spec(),
            comparison: comparison.into(),
            changed: changed.into(),
        };
        // Each turn stores at least one more of the plan's values, so this ends.
        loop {
            let asked = inquiry.clone();
            let missing = match self.with_installer(move |installer| asked.ask(installer)).await? {
                Ok(Answer::Installable(preview)) => {
                    self.underway.preview = preview;
                    return Ok(self.describe(&inquiry).await?);
                }
                Ok(Answer::Refused(problem)) if matches!(inquiry.comparison.desired, Desired::WayBack { .. }) => {
                    self.underway.preview = None;
                    let problem = Some(Chain(&problem).to_string());
                    return Ok(Compared { problem, ..self.describe(&inquiry).await? });
                }
                Ok(Answer::Refused(problem)) => return Err(self.refusal(&problem).into()),
                Err(UpdaterError::Install(InstallError::MissingSecrets(missing))) => missing,
                Err(error) => return Err(error.into()),
            };
            self.fetch_secrets(missing, servers).await?;
        }
    }

    pub(super) async fn fetch_secrets(
        &mut self,
        missing: Vec<SecretFetch>,
        servers: &impl Servers,
    ) -> Result<(), Setback> {
        for request in missing {
            let value = self.fetch_secret(&request, servers).await?;
            tracing::info!(name = request.name, version = request.version, "fetched a secret");
            let added = self.with_installer(move |installer| installer.add_secret(&request, value)).await?;
            added.map_err(UpdaterError::from)?;
        }
        Ok(())
    }

    async fn describe(&mut self, inquiry: &Inquiry) -> Result<Compared, UpdaterError> {
        let Inquiry { comparison, changed, .. } = inquiry;
        let reads = self.reads(comparison, changed)?;
        let mut compared = locked(&self.installer).describe(&comparison.former.entries(), &self.underway.entries);
        compared.has_journal = self.underway.preview.is_some();
        compared.changes_documents = changed.iter().any(is_document);
        compared.readers = reads.keys().cloned().collect();
        let mut installed = locked(&self.installer).changed_paths();
        changed_paths::note_checks(&installed, &mut compared);
        changed_paths::add_to_programs(comparison, &mut installed, &mut compared);
        let is_listed = |name: &String| {
            [&comparison.listed, &compared.installed, &compared.readers].iter().any(|set| set.contains(name))
        };
        // The proof of units reads the list of any service.
        let has_commands =
            |service: &Service| service.loads() || !service.check.is_empty() || agent_machine::has_systemd();
        let listed =
            comparison.plan.services().iter().filter(|service| is_listed(&service.name) && has_commands(service));
        self.list_changes(listed.map(|service| service.name.clone()).collect(), installed, &reads).await?;
        Ok(compared)
    }

    /// A refusal may come from a server that has a newer target, so only its repetition fails the service.
    pub(super) async fn fetch_secret(
        &mut self,
        request: &SecretFetch,
        servers: &impl Servers,
    ) -> Result<SecretBytes, Setback> {
        let error = match servers.secret(&self.tree.node, request).await.ok_or(Halt::Interrupted)? {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let is_repeated =
            !error.is_temporary() && self.refused_secret.replace(request.clone()).as_ref() == Some(request);
        let error = UpdaterError::Secret(Box::new(request.clone()), Box::new(error));
        Err(if is_repeated { Refusal::new(error.explain(), error.failure()).transient().into() } else { error.into() })
    }

    fn refusal(&self, problem: &NotInstallable) -> Refusal {
        Refusal {
            is_transient: problem.is_edit(),
            behind: problem.holder().map(str::to_owned),
            ..Refusal::new(Chain(problem).to_string(), problem.failure(&self.underway.entries))
        }
    }

    /// A held service may come from other revisions than the working copy.
    fn reads(&self, comparison: &Comparison, changed: &BTreeSet<TreePath>) -> Result<Reads, UpdaterError> {
        let Comparison { from, to, plan, .. } = comparison;
        let mut reads = Reads::new();
        for service in plan.services().iter().filter(|service| !service.paths.is_empty()) {
            let name = &service.name;
            let mut paths = if from.of(name) == from.tree() && to.of(name) == to.tree() {
                changed.clone()
            } else {
                self.tree.changed_paths(from.of(name), to.of(name))?
            };
            paths.retain(|path| service.reads(path));
            if !paths.is_empty() {
                reads.insert(name.clone(), paths);
            }
        }
        Ok(reads)
    }

    /// Writes the lists that `EC_CHANGED` names. A full disk must not keep a service from being rolled back, so it only
    /// leaves a list missing.
    async fn list_changes(
        &mut self,
        services: Vec<String>,
        mut installed: ChangedPaths,
        reads: &Reads,
    ) -> Result<(), UpdaterError> {
        let directory = self.data.join(CHANGED);
        let mut lists = Vec::new();
        for service in services {
            let read = reads.get(&service).into_iter().flatten().map(|path| self.tree.wc.root().join(path.as_str()));
            let paths =
                installed.remove(&service).into_iter().flatten().map(|path| PathBuf::from(path.as_str())).chain(read);
            let text: Vec<u8> = paths.flat_map(|path| [path.as_os_str().as_bytes(), b"\n"].concat()).collect();
            lists.push((directory.join(service), text));
        }
        if lists.is_empty() {
            return Ok(());
        }
        let write = move || {
            for (path, text) in lists {
                if let Err(error) = std::fs::create_dir_all(&directory).and_then(|()| std::fs::write(&path, text)) {
                    tracing::warn!(path = %path.display(), %error, "cannot list the changed files");
                    let _ = std::fs::remove_file(path);
                }
            }
        };
        Ok(blocking(write).await.map_err(UpdateError::Died)?)
    }
}

enum Answer {
    /// Without a preview, no installed file changes.
    Installable(Option<Preview>),
    Refused(NotInstallable),
}

impl From<Result<Option<Preview>, NotInstallable>> for Answer {
    fn from(planned: Result<Option<Preview>, NotInstallable>) -> Self {
        planned.map_or_else(Self::Refused, Self::Installable)
    }
}

impl Inquiry {
    /// Blocks.
    fn ask(&self, installer: &mut Installer) -> Result<Answer, UpdaterError> {
        let Comparison { plan, withdrawn, desired, .. } = &*self.comparison;
        match desired {
            Desired::Journal { .. } => {}
            // A new plan would lack the files that are in place already, and the services have yet to load them.
            Desired::WayBack { is_new: false, .. } if installer.has_begun() => {
                return Ok(Answer::Installable(None));
            }
            // The end of the installation before may not have been recorded.
            _ => installer.complete()?,
        }
        match desired {
            Desired::Journal { fallback } => Ok(match installer.lost_journal().zip(fallback.as_ref()) {
                Some((path, layers)) => self.plan_without_journal(installer, layers, NotInstallable::LostJournal(path)),
                None => Answer::Installable(None),
            }),
            Desired::WayBack { number, has_journal, after, spared, fallback, .. } => {
                let entries = [plan.entries(), withdrawn.clone()].concat();
                match (installer.plan_return(*number, *has_journal, after, &entries, spared)?, fallback) {
                    (Err(lost @ NotInstallable::LostJournal(_)), Some(layers)) => {
                        Ok(self.plan_without_journal(installer, layers, lost))
                    }
                    (planned, _) => Ok(planned.into()),
                }
            }
            Desired::Layers(layers) if layers.only_lost && installer.lost().is_empty() => Ok(Answer::Installable(None)),
            Desired::Layers(layers) => self.plan_layers(installer, layers),
        }
    }

    /// What has begun has to end, so it does not wait for a server to send objects or secrets.
    fn plan_without_journal(&self, installer: &mut Installer, layers: &Layers, lost: NotInstallable) -> Answer {
        tracing::warn!(why = %lost, "the files are taken from the repository");
        self.plan_layers(installer, layers).unwrap_or_else(|error| {
            tracing::warn!(error = %Chain(&error), "the repository does not give the files");
            Answer::Refused(lost)
        })
    }

    fn plan_layers(&self, installer: &mut Installer, layers: &Layers) -> Result<Answer, UpdaterError> {
        let Self { tree, spec, changed, .. } = self;
        let Comparison { from, to, plan, withdrawn, .. } = &*self.comparison;
        let planning = Planning { tree, spec, from, to, plan, withdrawn, layers, changed };
        Ok(planning.with_request(|request| installer.plan(request))?.into())
    }
}

/// What the installer's request for the files of the layers is made from.
pub(super) struct Planning<'a> {
    pub(super) tree: &'a Tree,
    pub(super) spec: &'a NodeSpec,
    pub(super) from: &'a NodeRevisions,
    pub(super) to: &'a NodeRevisions,
    pub(super) plan: &'a Services,
    pub(super) withdrawn: &'a [InstallEntry],
    pub(super) layers: &'a Layers,
    pub(super) changed: &'a BTreeSet<TreePath>,
}

impl Planning<'_> {
    /// Opens the tree of each service. Blocks.
    pub(super) fn with_request<T>(
        &self,
        ask: impl FnOnce(&Request<'_>) -> Result<T, InstallError>,
    ) -> Result<T, UpdaterError> {
        let Self { from, to, plan, withdrawn, layers, changed, .. } = *self;
        let mut untouched = Vec::new();
        let mut by_tree: Vec<(&Heads, Vec<Arc<Service>>)> = Vec::new();
        for service in plan.services().iter().filter(|service| !service.install.is_empty() || service.sources.is_some())
        {
            let heads = to.of(&service.name);
            if layers.untouched.contains(&service.name) {
                untouched.extend(service.install.iter().cloned());
            } else if let Some((_, services)) = by_tree.iter_mut().find(|(known, _)| *known == heads) {
                services.push(Arc::clone(service));
            } else {
                by_tree.push((heads, vec![Arc::clone(service)]));
            }
        }
        let trees = by_tree.iter().map(|(heads, _)| self.tree.files_at(heads)).collect::<Result<Vec<_>, _>>()?;
        let parts: Vec<Part<'_>> =
            trees.iter().zip(&by_tree).map(|(files, (_, services))| Part { files, services }).collect();

        // The objects of the accepted revisions may be missing, as after the store was made anew.
        let before = layers.is_limited.then(|| self.tree.files_at(&from.revisions).ok()).flatten();
        // A move to another subcluster is never partial, so all parts are of one.
        let subcluster = match by_tree.first().zip(trees.first()) {
            Some(((heads, _), files)) => self.tree.subcluster_at(heads, files),
            None => self.tree.subcluster.clone(),
        };
        Ok(ask(&Request {
            spec: &NodeSpec { subcluster, ..self.spec.clone() },
            parts: &parts,
            untouched: &untouched,
            withdrawn,
            limit: before.as_ref().map(|before| Limit { before, changed }),
            revisions: &to.revisions.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect(),
            layers,
        })?)
    }
}

/// Whether a daemon reads this path.
fn is_document(path: &TreePath) -> bool {
    path.split_once('/').is_some_and(|(_, name)| DocumentKind::of_file_name(name).is_some())
}
