//! Makes the core's [`Services`] from the planner's plan, which has the node's real spec. A usual revision keeps those of
//! the one before it, so that only the installer plans it.

use std::sync::Arc;

use agent_core::{Heads, NodeRevisions, Refusal, Service, Services, Setback};
use config_documents::recipes::system;
use config_documents::{Files, FilesError, services};
use config_plan::{LayerPath, PlanError, Planner, ServiceInputs, ServicePlan};
use ec_client::update::UpdateError;
use ec_wire::spec::{Declarations, DeclaredBy, NodeSpec};
use ec_wire::sync::blocking;
use ec_wire::{FailureCause, NodeFailure};

use super::Effects;
use super::error::UpdaterError;
use super::tree::Tree;
use crate::config::declarations;
use crate::install::InstallError;
use crate::services::service_of_entry;

/// Trees whose plans are kept in memory: the accepted one, a target, and those of a few held services.
const REMEMBERED: usize = 8;

/// What the node declares itself, and a cache.
#[derive(Default)]
pub(super) struct Plans {
    /// The services of `agent.toml`, in their order there.
    local: Vec<Arc<Service>>,
    /// Present on a managed node.
    systems: Option<Vec<String>>,
    /// Newest first.
    known: Vec<Known>,
    /// A file of each service in the last tree. While it stays, no directory is listed to learn that it has files.
    samples: Vec<LayerPath>,
}

#[derive(Clone)]
struct Known {
    heads: Heads,
    plan: Arc<Services>,
    inputs: ServiceInputs,
}

/// The plan of one tree.
struct Read {
    plan: Arc<Services>,
    inputs: ServiceInputs,
    samples: Vec<LayerPath>,
    /// Why it is not known whether a service has files. It counts as one that has.
    doubt: Option<PlanError>,
}

impl Plans {
    pub(super) fn new(local: Vec<Arc<Service>>, is_managed: bool) -> Self {
        Self { local, systems: is_managed.then(system::names), ..Self::default() }
    }

    /// Returns the declarations of a node that has these services.
    pub(super) fn declaring(&self, services: &[Arc<Service>]) -> Declarations {
        Declarations { systems: self.systems.clone(), ..declarations(services, false) }
    }

    /// Whether the node has installed files, or should have.
    pub(super) fn may_install(&self) -> bool {
        self.systems.is_some() || self.local.iter().any(|service| !service.install.is_empty())
    }

    fn local_plan(&self) -> Arc<Services> {
        Arc::new(Services::new(self.local.clone()))
    }
}

impl Effects {
    /// A plan reads the services of the repository from its own tree.
    pub(super) fn spec(&self) -> NodeSpec {
        NodeSpec::new(&self.tree.node, &self.tree.subcluster, self.plans.declaring(&self.plans.local))
    }

    /// Returns the services, each as its own revisions declare it. A tree that cannot be used declares nothing.
    pub(super) async fn read_plan(
        &mut self,
        revisions: &NodeRevisions,
        is_managed: bool,
    ) -> Result<Arc<Services>, UpdaterError> {
        if is_managed && let Some(plan) = self.usable_plan_at(&revisions.revisions).await? {
            return self.with_held(plan, revisions).await;
        }
        Ok(self.plans.local_plan())
    }

    /// The same, but a mistake in the tree is refused.
    pub(super) async fn read_desired_plan(
        &mut self,
        revisions: &NodeRevisions,
        is_managed: bool,
    ) -> Result<Arc<Services>, Setback> {
        if !is_managed {
            return Ok(self.plans.local_plan());
        }
        let plan = self.strict_plan_at(&revisions.revisions, None).await?;
        // Without a plan, a pinned service would look like one that is removed.
        for (name, pin) in revisions.pins.iter().filter(|(name, _)| !revisions.held.contains_key(*name)) {
            self.strict_plan_at(pin, Some(name)).await?;
        }
        Ok(self.with_held(plan, revisions).await?)
    }

    /// A refusal blames this service, or the whole node.
    async fn strict_plan_at(&mut self, heads: &Heads, service: Option<&String>) -> Result<Arc<Services>, Setback> {
        match self.plan_at(heads, true).await? {
            Ok(plan) => Ok(plan),
            Err(error) if matches!(error, PlanError::Mistake(_)) && !error.is_worth_retrying() => {
                let cause = NodeFailure { service: service.cloned(), ..FailureCause::Change.into() };
                Err(Refusal::new(error.to_string(), cause).into())
            }
            Err(error) => Err(UpdaterError::from(InstallError::Template(error)).into()),
        }
    }

    async fn with_held(
        &mut self,
        mut plan: Arc<Services>,
        revisions: &NodeRevisions,
    ) -> Result<Arc<Services>, UpdaterError> {
        for (name, runs) in revisions.others() {
            let former = self.usable_plan_at(runs).await?.unwrap_or_else(|| self.plans.local_plan());
            plan = Arc::new(plan.with_held(name, &former));
        }
        Ok(plan)
    }

    async fn usable_plan_at(&mut self, heads: &Heads) -> Result<Option<Arc<Services>>, UpdaterError> {
        match self.plan_at(heads, false).await? {
            Err(error) if error.is_worth_retrying() => Err(InstallError::Template(error).into()),
            read => Ok(read.ok()),
        }
    }

    async fn plan_at(
        &mut self,
        heads: &Heads,
        is_strict: bool,
    ) -> Result<Result<Arc<Services>, PlanError>, UpdaterError> {
        if heads.is_empty() {
            return Ok(Ok(self.plans.local_plan()));
        }
        if let Some(known) = self.plans.known.iter().find(|known| known.heads == *heads) {
            return Ok(Ok(Arc::clone(&known.plan)));
        }
        let tree = self.tree.clone();
        let at = heads.clone();
        let spec = self.spec();
        let local = self.plans.local.clone();
        let samples = self.plans.samples.clone();
        let last = self.plans.known.first().cloned();
        let read = blocking(move || read(&tree, &at, spec, local, samples, last)).await.map_err(UpdateError::Died)?;
        Ok(read.and_then(|Read { plan, inputs, samples, doubt }| {
            self.plans.samples = samples;
            match doubt {
                Some(error) if is_strict => return Err(error),
                Some(_) => {}
                None => self.plans.known.insert(0, Known { heads: heads.clone(), plan: Arc::clone(&plan), inputs }),
            }
            self.plans.known.truncate(REMEMBERED);
            Ok(plan)
        }))
    }
}

/// Blocks.
fn read(
    tree: &Tree,
    heads: &Heads,
    spec: NodeSpec,
    local: Vec<Arc<Service>>,
    samples: Vec<LayerPath>,
    last: Option<Known>,
) -> Result<Read, PlanError> {
    let files = tree.files_at(heads).map_err(|error| FilesError::new(services::FILE, error))?;
    if let Some(last) = last.filter(|last| last.holds_at(tree, heads, &files)) {
        return Ok(Read { plan: last.plan, inputs: last.inputs, samples, doubt: None });
    }
    let spec = NodeSpec { subcluster: tree.subcluster_at(heads, &files), ..spec };
    plan_of(&files, &spec, local, &samples)
}

impl Known {
    /// Whether other revisions have the same services. False if a tree cannot be read. Blocks.
    fn holds_at(&self, tree: &Tree, heads: &Heads, files: &dyn Files) -> bool {
        if !self.heads.keys().eq(heads.keys()) || tree.is_foreign(&self.heads) || tree.is_foreign(heads) {
            return false;
        }
        let Ok(before) = tree.files_at(&self.heads) else { return false };
        let Ok(changed) = tree.changed_paths(&self.heads, heads) else { return false };
        self.inputs.are_kept(&before, files, &changed.iter().map(ToString::to_string).collect()).unwrap_or(false)
    }
}

fn plan_of(
    files: &dyn Files,
    spec: &NodeSpec,
    mut services: Vec<Arc<Service>>,
    samples: &[LayerPath],
) -> Result<Read, PlanError> {
    let planned = Planner::new(files)?.plan_only(spec, samples);
    if let Some(mistake) = planned.mistake {
        return Err(mistake);
    }
    let inputs = ServiceInputs::of(&planned, files)?;
    let mut samples = Vec::new();
    let mut doubt = None;
    for one in &planned.services {
        let Some(mut service) = declared_service(one, &planned.services) else { continue };
        if !service.declaration.directories.is_empty() && service.paths.is_empty() {
            match one.any_name() {
                Ok(Some(file)) => samples.push(file),
                Ok(None) => {
                    service.lacks_files = true;
                    service.is_idle = service.declared_files.is_empty();
                }
                // The comparison of its files refuses the service.
                Err(PlanError::Mistake(_)) => {}
                Err(error) => doubt = Some(error),
            }
        }
        services.push(Arc::new(service));
    }
    let mut plan = Services::new(services);
    plan.layers.extend(planned.layers.iter().map(|layers| layers.directories().to_vec()));
    plan.metrics = planned.settings.metrics;
    plan.maintenance = planned.settings.maintenance;
    Ok(Read { plan: Arc::new(plan), inputs, samples, doubt })
}

/// Returns `None` unless the tree declares the service.
fn declared_service(planned: &ServicePlan<'_>, all: &[ServicePlan<'_>]) -> Option<Service> {
    let config_plan::Service { declared, entry } = &*planned.service;
    let mut declarations = all.iter().map(|other| &other.service.declared);
    let sources = declarations.find(|other| other.origin == DeclaredBy::Sources && other.name == declared.name);
    Some(Service { sources: sources.cloned(), ..service_of_entry(entry.as_ref()?, declared.clone()) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use config_documents::MemoryFiles;

    use super::*;

    #[test]
    fn only_a_service_without_planned_files_is_idle() {
        let document = "[service.app]\ninstall = [{ from = 'app', to = '/etc/app', files = ['*.conf', '.*'] }]";
        let cases: [(&[(&str, &str)], bool); 7] = [
            (&[], true),
            (&[("default/app/a.conf", "")], false),
            (&[("default/app/.gitconfig", "")], false),
            (&[("default/app/.gitkeep", "")], true),
            (&[("default/app/a.txt", "")], true),
            (&[("default/app/.files.toml", "['a.conf']\nabsent = true")], false),
            (&[("default/app/a.conf", ""), ("default/app/.files.toml", "['a.conf']\nwhen = 'false'")], true),
        ];
        let spec = NodeSpec::new("n1", "default", declarations(&[], true));
        for (texts, is_idle) in cases {
            let common = [("default/services.toml", document), (".templates.toml", "rules = 'ansible'")];
            let files = MemoryFiles::from_texts(texts.iter().copied().chain(common));
            // A sample from another tree changes nothing.
            for samples in [vec![], vec![LayerPath { from: "app".into(), name: "a.conf".into() }]] {
                let read = plan_of(&files, &spec, Vec::new(), &samples).unwrap();
                assert_eq!(read.plan.get("app").unwrap().is_idle, is_idle, "{texts:?}");
            }
        }
    }

    #[test]
    fn only_other_contents_keep_the_services() {
        let document = "variables = true\n[service.app]\ninstall = [{ from = 'app', to = '/etc/{{ name }}' }]";
        let usual = [
            ("default/services.toml", document),
            (".templates.toml", "rules = 'ansible'"),
            ("default/vars.toml", "name = 'app'"),
            ("default/app/a.conf", "1"),
        ];
        let rules = [("default/app/.files.toml", "['a.conf']\nwhen = 'true'")];
        let cases = [
            (&[][..], "default/app/a.conf", Some("2"), true),
            (&[], "default/app/a.conf", None, false),
            (&[], "default/app/b.conf", Some(""), false),
            (&[], "default/services.toml", Some(""), false),
            (&[], "default/vars.toml", Some("name = 'other'"), false),
            (&[], ".templates.toml", Some("rules = 'basic'"), false),
            (&rules, "default/app/a.conf", Some("2"), false),
        ];
        let spec = NodeSpec::new("n1", "default", declarations(&[], true));
        for (more, path, text, is_kept) in cases {
            let before = MemoryFiles::from_texts(usual.iter().chain(more).copied());
            let others = usual.iter().chain(more).copied().filter(|(other, _)| *other != path);
            let after = MemoryFiles::from_texts(others.chain(text.map(|text| (path, text))));
            let inputs = plan_of(&before, &spec, Vec::new(), &[]).unwrap().inputs;
            assert_eq!(inputs.are_kept(&before, &after, &[path.to_owned()].into()).unwrap(), is_kept, "{path}");
        }
    }
}
