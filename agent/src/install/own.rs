//! Finds the machine's own files that a plan would change or remove, and remembers them for the operator.
//!
//! It runs before the prerequisites, so owners may not exist yet, and a template may lack facts. A file that cannot be
//! rendered counts as one that differs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent_core::work::files::{Clash, OwnFile, OwnSearch};
use agent_core::{Heads, InstallEntry, MachinePath, Service, Services, TreePath};
use agent_machine::packaged;
use config_documents::schema::databases::role_of_password;
use config_plan::templates::EXTENSION;

use super::inventory::above;
use super::origins::{Collision, Collisions, Consents, Digest, Listing};
use super::wanted::{Permissions, Selected, Wanted, WantedError, WantedFile, source_entries, wanted_files};
use super::{InstallError, Installer, Part, Request, access, adopt, takeover};

/// By service.
type Surveys = BTreeMap<String, Survey>;

/// What the plan of a service meets on the machine, apart from the installed files.
#[derive(Default)]
pub(super) struct Survey {
    /// The files that it would change or remove.
    pub(super) differing: BTreeMap<MachinePath, Digest>,
    /// The paths at which it has files.
    pub(super) planned: BTreeSet<MachinePath>,
    /// The new files with a password whose role exists with another one.
    passwords: BTreeMap<MachinePath, Digest>,
    /// The adopted files then count as not installed.
    reverts_adoption: bool,
}

/// A service whose update needs an operator's consent.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    /// Those of the update.
    pub(crate) heads: Heads,
    pub(crate) plan: Arc<Services>,
    pub(super) files: Collisions,
    pub(super) outlasts_target: bool,
}

impl Waiting {
    pub(super) fn paths(&self, clash: Clash) -> impl Iterator<Item = &MachinePath> {
        self.files.iter().filter(move |(_, collision)| collision.clash == clash).map(|(path, _)| path)
    }
}

impl Installer {
    pub(crate) fn find_own(&mut self, request: &Request<'_>, search: &OwnSearch) -> Result<Vec<OwnFile>, InstallError> {
        let mut surveys = Surveys::new();
        for part in request.parts {
            if self.may_reach_further_files(request, part) {
                self.collide(request, part, &mut surveys)?;
                collide_sources(request, part, &search.sources, &mut surveys);
            }
        }
        let mut found = BTreeMap::new();
        let mut takeovers = search.takeovers.clone();
        for (name, survey) in surveys {
            let service = search.plan.get(&name);
            let may_wait = request.layers.keeps_own_files && !request.layers.undone.concerns(&name);
            if may_wait && service.is_some_and(|one| takeover::may_gain_container(one, &survey)) {
                takeovers.entry(name.clone()).or_default();
            }
            let mut files = Collisions::new();
            if let Some((service, takeover)) = service.zip(takeovers.get(&name)) {
                files = self.disturbed_by(takeover, service, &survey);
            } else if survey.reverts_adoption {
                files = takeover::reconfigured(&survey);
            }
            files.extend(as_collisions(Clash::Replaced, self.only_own(survey.differing)));
            files.extend(as_collisions(Clash::Password, survey.passwords));
            if !files.is_empty() {
                found.insert(name, files);
            }
        }

        let mut own = Vec::new();
        for (service, files) in &found {
            own.extend(files.iter().map(|(path, collision)| OwnFile {
                service: service.clone(),
                path: path.clone(),
                clash: collision.clash,
                is_discarded: self.origins.has_consent(path, collision),
                has_returned: collision.clash == Clash::Replaced && self.inventory.absent.contains_key(path),
                was_installed: self.origins.was_installed(path),
            }));
        }
        if search.is_remembered {
            // A takeover is judged whole, so its result replaces that of an earlier commit.
            self.waiting.retain(|service, _| !takeovers.contains_key(service));
            self.remember(found, search);
        }
        Ok(own)
    }

    /// Returns the services that wait for files of the machine, by name.
    pub(crate) fn waiting(&mut self) -> &BTreeMap<String, Waiting> {
        let is_open = |path: &MachinePath, collision: &Collision| {
            let is_unadopted = || self.origins.is_in_the_way(path) && collision.digest.is_at(path);
            !self.inventory.files.contains_key(path) || is_unadopted()
        };
        for waiting in self.waiting.values_mut() {
            waiting.files.retain(|path, collision| is_open(path, collision));
        }
        self.waiting.retain(|_, waiting| !waiting.files.is_empty());
        &self.waiting
    }

    /// Returns the files that services wait for, and that are not the machine's own files which an update replaces.
    pub(crate) fn waited_for_otherwise(&mut self) -> BTreeSet<MachinePath> {
        let files = self.waiting().values().flat_map(|waiting| &waiting.files);
        files.filter(|(_, collision)| collision.clash != Clash::Replaced).map(|(path, _)| path.clone()).collect()
    }

    /// Gives consent for some of the files that services wait for, as they are now. `selects` gets service, path
    /// and clash.
    pub(crate) fn discard_own(&mut self, selects: impl Fn(&str, &str, Clash) -> bool) -> Vec<MachinePath> {
        let mut files = Consents::new();
        for (service, waiting) in self.waiting() {
            for (path, Collision { clash, .. }) in &waiting.files {
                if selects(service, path, *clash) {
                    let digest = Digest::at(path).unwrap_or_else(Digest::unknown);
                    files.insert((path.clone(), Collision { clash: *clash, digest }));
                }
            }
        }
        let paths: BTreeSet<MachinePath> = files.iter().map(|(path, _)| path.clone()).collect();
        self.origins.consent(files);
        Vec::from_iter(paths)
    }

    pub(crate) fn is_waited_for(&mut self, path: &str) -> bool {
        self.waiting().values().any(|waiting| waiting.files.contains_key(path))
    }

    /// Records that the files have been replaced which were in the way of all but the `held` services. Returns them.
    pub(crate) fn note_replaced(&mut self, held: &BTreeSet<String>) -> Vec<OwnFile> {
        self.waiting.retain(|service, _| held.contains(service) || !self.origins.has_in_the_way(service));
        self.origins.note_replaced(|service| !held.contains(service))
    }

    /// False for the usual update, which changes only the sources of installed files. That saves it a second plan.
    fn may_reach_further_files(&self, request: &Request<'_>, part: &Part<'_>) -> bool {
        let Some(limit) = request.limit else { return true };
        let services = request.parts.iter().flat_map(|part| part.services);
        let entries: Vec<&InstallEntry> = services.flat_map(|service| &service.install).collect();
        let has_others = !limit.changed.iter().all(|path| entries.iter().any(|entry| self.is_source(path, entry)));
        let is_revert = !request.layers.undone.paths.is_empty();
        is_revert || has_others || part.services.iter().any(|service| !self.returned_of(service).is_empty())
    }

    /// Whether an entry has installed a file of the same name from `source`. A list of people does not count, because
    /// it displaces other files.
    pub(super) fn is_source(&self, source: &TreePath, entry: &InstallEntry) -> bool {
        if entry.is_declared_path() {
            return false;
        }
        let Some((_, name)) = source.split_once(format!("/{}/", entry.install.from).as_str()) else { return false };
        let path = format!("{}/{}", entry.install.to, name.trim_suffix(EXTENSION));
        !path.starts_with(agent_recipes::LISTS_OF_PEOPLE)
            && self.inventory.files.get(path.as_str()).is_some_and(|file| file.layer == *source)
    }

    /// Leaves out the services whose plans have mistakes. The comparison reports those.
    fn collide(&self, request: &Request<'_>, part: &Part<'_>, found: &mut Surveys) -> Result<(), InstallError> {
        let mut services = part.services.to_vec();
        loop {
            let part = Part { files: part.files, services: &services };
            let mistake = match self.select(request, &part, |selected| self.survey(selected, request, &part)) {
                Ok(surveys) => {
                    found.extend(surveys);
                    return Ok(());
                }
                Err(WantedError::Later(error)) => return Err(*error),
                Err(mistake) => mistake,
            };
            let Some(at) = services.iter().position(|one| Some(one.name.as_str()) == mistake.service()) else {
                return Ok(());
            };
            services.remove(at);
        }
    }

    fn survey(&self, selected: &Selected<'_>, request: &Request<'_>, part: &Part<'_>) -> Result<Surveys, WantedError> {
        let mut found = Surveys::new();
        for service in part.services {
            let mut files = self.returned_of(service);
            files.retain(|path, _| !selected.covers(path));
            let mut planned = BTreeSet::new();
            let mut passwords = BTreeMap::new();
            let unadopted = self.unadopted(service, request, selected);
            let recipe_of_people = takeover::reloading_recipe(service).filter(|recipe| recipe.lists_people());
            for (path, _) in selected.files.iter().filter(|(_, (name, _))| *name == service.name) {
                let render = || self.render(&selected.only(path), request, service);
                if let Some(recipe) = recipe_of_people
                    && let Some(list) = render()?
                {
                    for path in recipe.displaced_keys(&list.data).into_keys() {
                        files.insert(MachinePath::new(&path), Digest::at(&path).unwrap_or_else(Digest::unknown));
                    }
                }
                let is_installed = self.inventory.files.contains_key(path) && !unadopted.contains(path);
                if is_installed || selected.files[path].1.source.is_left {
                    continue;
                }
                // A trial run has only a placeholder for the password.
                if let Some(role) = role_of_password(path).filter(|_| !request.layers.is_hypothetical)
                    && render()?.is_some_and(|file| agent_recipes::has_other_password(role, &file.data))
                {
                    passwords.insert(path.clone(), Digest::at(path).unwrap_or_else(Digest::unknown));
                }
                let is_absent = selected.files[path].1.source.is_absent;
                if !is_absent {
                    planned.insert(path.clone());
                }
                match access::state(path) {
                    Ok(Some(there)) if render()?.is_none_or(|file| !adopt::is_same(path, &file.state, &there)) => {
                        files.insert(path.clone(), Digest::of(&there));
                    }
                    Ok(_) => {}
                    Err(_) if is_absent => {}
                    Err(_) => files.extend(self.obstacles(path, request.layers.undone.covers(path))),
                }
            }
            files.extend(self.under_links(service));
            let reverts_adoption = request.layers.keeps_own_files && self.has_own(&unadopted);
            found.insert(service.name.clone(), Survey { differing: files, planned, passwords, reverts_adoption });
        }
        Ok(found)
    }

    /// Returns the regular files whose places the new links of a service would take. A link there needs no consent.
    fn under_links(&self, service: &Service) -> BTreeMap<MachinePath, Digest> {
        let mut files = BTreeMap::new();
        for path in service.declared_files.links.keys().filter(|path| !self.inventory.files.contains_key(path.as_str()))
        {
            if let Ok(Some(there)) = access::state(path)
                && matches!(there.kind, access::Kind::File { .. })
            {
                files.insert(MachinePath::new(path), Digest::of(&there));
            }
        }
        files
    }

    /// Returns the one selected file, unless it must be absent or has a mistake.
    fn render(
        &self,
        one: &Selected<'_>,
        request: &Request<'_>,
        service: &Service,
    ) -> Result<Option<WantedFile>, WantedError> {
        let rendered = Wanted::of(one, &service.install, Permissions::without_owner).and_then(|mut wanted| {
            self.secrets.reveal(one, &mut wanted, request.layers.is_hypothetical)?;
            Ok(wanted.files.into_values().next())
        });
        match rendered {
            Err(WantedError::Plan(..)) => Ok(None),
            rendered => rendered,
        }
    }

    /// Returns what would have to make way for a file: a regular file above it. A revert also removes a link there, and
    /// the files of a directory in its place.
    fn obstacles(&self, path: &str, is_revert: bool) -> BTreeMap<MachinePath, Digest> {
        let mut paths =
            if is_revert { Listing::of_directories([path.to_owned()].into()).paths } else { BTreeSet::new() };
        if let Some((outer, state)) = above(path).find_map(|outer| Some((outer, access::state(outer).ok()??)))
            && (is_revert || matches!(state.kind, access::Kind::File { .. }))
        {
            paths.insert(outer.to_owned());
        }
        paths.retain(|other| !self.inventory.files.contains_key(other.as_str()));
        paths.iter().filter_map(|other| Some((MachinePath::new(other), Digest::at(other)?))).collect()
    }

    /// Returns the files that the accepted plan of a service does not allow.
    fn returned_of(&self, service: &Service) -> BTreeMap<MachinePath, Digest> {
        let mut returned = BTreeMap::new();
        for (path, file) in &self.inventory.absent {
            if service.install.iter().any(|entry| file.belongs_to(entry) && entry.install.covers(path)) {
                returned.extend(Digest::at(path).map(|digest| (path.clone(), digest)));
            }
        }
        returned
    }

    /// Leaves out the files of packages, and those that were generated for the agent.
    pub(super) fn only_own(&self, mut files: BTreeMap<MachinePath, Digest>) -> BTreeMap<MachinePath, Digest> {
        files.retain(|path, digest| !self.origins.is_generated(path, digest));
        let unchanged = packaged::unchanged(&files.keys().map(|path| path.as_str()).collect::<Vec<_>>());
        files.retain(|path, _| !unchanged.contains(path.as_str()));
        files
    }

    fn remember(&mut self, found: BTreeMap<String, Collisions>, search: &OwnSearch) {
        let held = &search.layers.untouched;
        for waiting in self.waiting.values_mut().filter(|waiting| waiting.outlasts_target) {
            waiting.files.retain(|path, collision| collision.digest.is_at(path));
        }
        self.waiting.retain(|service, waiting| waiting.outlasts_target || held.contains(service));
        for (service, files) in found.clone().into_iter().filter(|_| search.layers.keeps_own_files) {
            let heads = search.to.of(&service).clone();
            let plan = Arc::clone(&search.plan);
            let outlasts_target = search.outlasts_target;
            self.waiting.insert(service, Waiting { heads, plan, files, outlasts_target });
        }
        self.origins.set_in_the_way(found, held);
    }
}

pub(super) fn as_collisions(clash: Clash, files: BTreeMap<MachinePath, Digest>) -> Collisions {
    files.into_iter().map(|(path, digest)| (path, Collision { clash, digest })).collect()
}

/// `written` are the sources that the agent has on the machine.
fn collide_sources(request: &Request<'_>, part: &Part<'_>, written: &BTreeSet<MachinePath>, found: &mut Surveys) {
    for service in part.services {
        let Some(sources) = service.sources.clone() else { continue };
        // After a mistake no source is written.
        let wanted = wanted_files(part.files, &request.spec.with_only(vec![sources]), &source_entries(service));
        for (path, file) in wanted.unwrap_or_default().into_iter().filter(|(path, _)| !written.contains(path)) {
            if let Some(there) = Digest::at(&path).filter(|there| *there != Digest::of(&file.state)) {
                found.entry(service.name.clone()).or_default().differing.insert(path, there);
            }
        }
    }
}
