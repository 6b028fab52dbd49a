//! Plans a transition: which installed files change, and which services that affects.
//!
//! Local edits of the working copy are no part of a plan: a user who may write to it must not write to other directories.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use cluster_api::error::Chain;
use cluster_api::sync::{blocking, locked};
use cluster_api::{ClientError, FailureCause, NodeFailure, SecretFetch};
use cluster_documents::{DocumentKind, Files};
use eccfg_agent_core::{self as core, Affected, Course, Event, Heads, Revisions, Transition};

use super::activation::CHANGED;
use super::driver::Servers;
use super::effects::Effects;
use super::error::UpdaterError;
use super::tree::Tree;
use crate::install::{InstallError, Installer, Limit, Part, Planned, Refusal, Request, Target, Undone};
use crate::services::Service;
use eccfg_base::update::UpdateError;

/// The paths of the working copy that change, for each service that reads some of them.
type Reads = BTreeMap<String, BTreeSet<String>>;

/// What the installer is asked, in a form that can move to its thread.
#[derive(Clone)]
struct Order {
    tree: Tree,
    course: Course,
    /// The directories that are planned, with the revisions of their files.
    parts: Vec<(Heads, Vec<Target>)>,
    untouched: Vec<Target>,
    withdrawn: Vec<Target>,
    /// The accepted revisions and the paths that differ from them, if only those need a plan.
    limit: Option<(Heads, BTreeSet<String>)>,
    revisions: Revisions,
    undone: Undone,
    way_back: Option<u64>,
}

impl Effects {
    /// Plans the running transition, and fetches the secrets that it lacks.
    pub(super) async fn plan(&mut self, servers: &impl Servers) -> Result<Event, UpdaterError> {
        // Each turn stores at least one more of the plan's values, so this ends.
        loop {
            let missing = match self.plan_offline().await {
                Err(UpdaterError::Install(InstallError::MissingSecrets(missing))) => missing,
                planned => return planned,
            };
            for request in missing {
                let value = match servers.secret(&self.tree.node, &request).await {
                    Some(Ok(value)) => value,
                    Some(Err(error)) => return self.lack_secret(request, error),
                    None => return Ok(Event::Interrupted),
                };
                tracing::info!(name = request.name, version = request.version, "fetched a secret");
                self.with_installer(move |installer| installer.add_secret(&request, value)).await??;
            }
        }
    }

    /// Plans the running transition with the secrets that are here.
    pub(super) async fn plan_offline(&mut self) -> Result<Event, UpdaterError> {
        let course = self.work.transition.course;
        let Transition { from, to, .. } = &self.work.transition;
        let changed = match self.tree.changed_paths(from.tree(), to.tree()) {
            Ok(changed) => changed,
            // They are only for the lists of changes, and an update that has begun has to end.
            Err(_) if matches!(course, Course::Resume | Course::Rollback) => BTreeSet::new(),
            Err(error) => return Err(error),
        };
        let order = self.order(&changed);
        let mut problem = None;
        self.work.planned = match self.with_installer(move |installer| order.plan(installer)).await?? {
            Ok(planned) => planned,
            Err(refusal) if course == Course::Return => {
                problem = Some(Chain(&refusal).to_string());
                Planned::default()
            }
            Err(refusal) => return Ok(Event::Refused(self.refused(&refusal))),
        };

        let reads = self.reads(&changed)?;
        self.work.affected =
            self.managed.services.0.iter().filter(|one| self.is_affected(one, &reads)).cloned().collect();
        self.list_changes(&reads).await?;
        let mut affected = Vec::new();
        for service in &self.work.affected {
            affected.push(Affected {
                name: service.name.clone(),
                is_active: service.is_active(),
                debounce: service.debounce,
                after: service.after.clone(),
                fingerprint: self.fingerprint(service, reads.get(&service.name))?,
            });
        }
        let mut removed: Vec<String> = self.managed.changed.iter().cloned().collect();
        removed.retain(|name| self.managed.services.0.iter().all(|service| service.name != *name));
        Ok(Event::Planned(core::Planned {
            affected,
            dependants: self.dependants(),
            removed,
            has_journal: self.work.planned.preview.is_some(),
            needs_tree: self.managed.is_redeclared || !reads.is_empty() || changed.iter().any(|path| is_document(path)),
            problem,
        }))
    }

    /// Returns the unaffected services that come after an affected one, each with that service.
    fn dependants(&self) -> BTreeMap<String, String> {
        let affected: BTreeSet<&String> = self.work.affected.iter().map(|service| &service.name).collect();
        let mut dependants = BTreeMap::new();
        // Each service is listed after those that it names.
        for service in self.managed.services.0.iter().filter(|service| !affected.contains(&service.name)) {
            let mut earlier = service.after.iter();
            let cause = earlier.find_map(|name| affected.get(name).copied().or_else(|| dependants.get(name))).cloned();
            if let Some(cause) = cause {
                dependants.insert(service.name.clone(), cause);
            }
        }
        dependants
    }

    /// A refusal may come from a server that has a newer target, so only its repetition fails the service.
    fn lack_secret(&mut self, request: SecretFetch, error: ClientError) -> Result<Event, UpdaterError> {
        let is_repeated =
            !error.is_temporary() && self.refused_secret.replace(request.clone()).as_ref() == Some(&request);
        let cause = NodeFailure { service: Some(request.service.clone()), ..FailureCause::Other.into() };
        let error = UpdaterError::Secret(Box::new(request), Box::new(error));
        if is_repeated {
            Ok(Event::Refused(core::Refusal::new(error.explain(), cause).transient()))
        } else {
            Err(error)
        }
    }

    fn refused(&self, refusal: &Refusal) -> core::Refusal {
        let cause = refusal.failure(&self.managed.services.install_targets());
        core::Refusal {
            is_transient: refusal.is_edit(),
            behind: refusal.holder().map(str::to_owned),
            ..core::Refusal::new(Chain(refusal).to_string(), cause)
        }
    }

    fn order(&self, changed: &BTreeSet<String>) -> Order {
        let transition = &self.work.transition;
        let Transition { course, from, to, reverted, .. } = transition;
        let is_limited = transition.is_limited && !self.managed.is_redeclared;
        let mut order = Order {
            tree: self.tree.clone(),
            course: *course,
            parts: Vec::new(),
            untouched: Vec::new(),
            withdrawn: self.managed.withdrawn.clone(),
            limit: is_limited.then(|| (from.revisions.clone(), changed.clone())),
            revisions: to.revisions.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect(),
            undone: Undone { after: reverted.after.clone(), ..Undone::default() },
            way_back: transition.way_back,
        };
        for service in self.managed.services.0.iter().filter(|service| !service.install.is_empty()) {
            if is_left_alone(transition, &service.name) {
                order.untouched.extend(service.install.iter().cloned());
                continue;
            }
            let heads = to.of(&service.name);
            match order.parts.iter_mut().find(|(known, _)| known == heads) {
                Some((_, targets)) => targets.extend(service.install.iter().cloned()),
                None => order.parts.push((heads.clone(), service.install.clone())),
            }
        }
        for (name, revert) in reverted.services.iter().filter(|(name, _)| !to.held.contains_key(*name)) {
            order.undone.paths.extend(revert.files.iter().cloned());
            order.undone.services.insert(name.clone());
            if !reverted.forked.is_empty() {
                order.undone.may_empty.insert(name.clone());
            }
        }
        for name in order.withdrawn.iter().map(|target| &target.service) {
            if !self.managed.services.0.iter().any(|service| service.name == *name && !service.install.is_empty()) {
                order.undone.may_empty.insert(name.clone());
            }
        }
        order
    }

    fn is_affected(&self, service: &Service, reads: &Reads) -> bool {
        let Transition { course, services, .. } = &self.work.transition;
        let name = &service.name;
        match course {
            Course::Resume | Course::Rollback => services.contains(name),
            Course::Return => services.contains(name) || reads.contains_key(name),
            _ => {
                self.work.planned.services.contains(name)
                    || self.managed.changed.contains(name)
                    || reads.contains_key(name)
            }
        }
    }

    /// `changed` are the paths in which the working copy changes. A held service may come from other revisions.
    fn reads(&self, changed: &BTreeSet<String>) -> Result<Reads, UpdaterError> {
        let Transition { from, to, .. } = &self.work.transition;
        let mut reads = Reads::new();
        for service in self.managed.services.0.iter().filter(|service| !service.declaration.paths.is_empty()) {
            let name = &service.name;
            let mut paths = if from.of(name) == from.tree() && to.of(name) == to.tree() {
                changed.clone()
            } else {
                self.tree.changed_paths(from.of(name), to.of(name))?
            };
            paths.retain(|path| service.owns(path));
            if !paths.is_empty() {
                reads.insert(name.clone(), paths);
            }
        }
        Ok(reads)
    }

    /// Hashes what a service gets anew: its commands, its installed files, and the files that it reads.
    fn fingerprint(&self, service: &Service, reads: Option<&BTreeSet<String>>) -> Result<u64, UpdaterError> {
        let mut hasher = DefaultHasher::new();
        [&service.check, &service.reload, &service.verify, &service.packages, &service.units].hash(&mut hasher);
        service.prerequisites.hash(&mut hasher);
        (service.timeout, service.settle, service.stay_connected).hash(&mut hasher);
        format!("{:?}", service.watch).hash(&mut hasher);
        locked(&self.installer).hash_changes(&service.name, &mut hasher);
        if let Some(paths) = reads.filter(|_| self.work.transition.course == Course::Update) {
            let files = self.tree.files_at(self.work.transition.to.of(&service.name))?;
            for path in paths {
                (path, files.read(path).ok().flatten()).hash(&mut hasher);
            }
        }
        Ok(hasher.finish())
    }

    /// Writes the lists that `EC_CHANGED` names. A full disk must not keep a service from being rolled back, so it only
    /// leaves a list missing.
    async fn list_changes(&mut self, reads: &Reads) -> Result<(), UpdaterError> {
        let directory = self.data().join(CHANGED);
        let mut installed = locked(&self.installer).changed_paths();
        let mut lists = Vec::new();
        for service in self.work.affected.iter().filter(|service| service.is_active() || !service.check.is_empty()) {
            let read = reads.get(&service.name).into_iter().flatten().map(|path| self.tree.wc.root().join(path));
            let paths = installed.remove(&service.name).into_iter().flatten().map(PathBuf::from).chain(read);
            let text: Vec<u8> = paths.flat_map(|path| [path.as_os_str().as_bytes(), b"\n"].concat()).collect();
            lists.push((directory.join(&service.name), text));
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

impl Order {
    /// Blocks.
    fn plan(&self, installer: &mut Installer) -> Result<Result<Planned, Refusal>, UpdaterError> {
        if matches!(self.course, Course::Resume | Course::Rollback) {
            // The journal has their files.
            return Ok(Ok(Planned::default()));
        }
        // The end of the installation before may not have been recorded.
        installer.complete()?;
        match (self.course, self.way_back) {
            (Course::Return, Some(number)) => {
                let mut targets: Vec<Target> = self.parts.iter().flat_map(|(_, targets)| targets.clone()).collect();
                targets.extend(self.untouched.iter().chain(&self.withdrawn).cloned());
                Ok(installer.plan_return(number, &self.undone.after, &targets)?)
            }
            (Course::Restore, _) if installer.lost().is_empty() => Ok(Ok(Planned::default())),
            _ => self.plan_trees(installer),
        }
    }

    fn plan_trees(&self, installer: &mut Installer) -> Result<Result<Planned, Refusal>, UpdaterError> {
        let mut trees = Vec::new();
        for (heads, _) in &self.parts {
            trees.push(self.tree.files_at(heads)?);
        }
        let parts: Vec<Part<'_>> =
            trees.iter().zip(&self.parts).map(|(files, (_, targets))| Part { files, targets }).collect();
        // The objects of the accepted revisions may be missing, as after the store was made anew.
        let before = self.limit.as_ref().and_then(|(accepted, _)| self.tree.files_at(accepted).ok());
        let limit = before.as_ref().zip(self.limit.as_ref()).map(|(before, (_, changed))| Limit { before, changed });
        // A move to another subcluster is never partial, so all parts are of one.
        let subcluster = match self.parts.first().zip(trees.first()) {
            Some(((heads, _), files)) => self.tree.subcluster_at(heads, files),
            None => self.tree.subcluster.clone(),
        };
        Ok(installer.plan(&Request {
            parts: &parts,
            untouched: &self.untouched,
            withdrawn: &self.withdrawn,
            limit,
            only_lost: self.course == Course::Restore,
            is_trial: self.course == Course::Trial,
            revisions: &self.revisions,
            node: &self.tree.node,
            subcluster: &subcluster,
            undone: &self.undone,
            keep_as: self.way_back,
        })?)
    }
}

/// Whether the files of a service stay as they are, whatever its revisions give.
fn is_left_alone(transition: &Transition, service: &str) -> bool {
    let Some(held) = transition.to.held.get(service) else { return false };
    match transition.course {
        // A service that is held at the target's revisions has failed with the machine's own declaration.
        Course::Repair => held.runs.is_empty() || held.runs == transition.to.revisions,
        Course::Restore => held.runs.is_empty(),
        _ => true,
    }
}

/// Whether a daemon reads this path of the working copy.
fn is_document(path: &str) -> bool {
    path.split_once('/').is_some_and(|(_, name)| DocumentKind::of_file_name(name).is_some())
}
