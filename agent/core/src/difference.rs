//! What the way from one plan to another does to the declarations of the services.
//!
//! | a service leaves the plan by | it is | its units | its files |
//! |---|---|---|---|
//! | the revert or rollback of its first installation | withdrawn | as before it | as before it |
//! | a commit, with `on_removal = "retire"` | retired, and withdrawn | stopped and disabled | as before it |
//! | any other commit | forgotten | stay | stay, except those with secrets |
//!
//! An edit or a link that a service gives up is always withdrawn.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{InstallEntry, Service, Services};

#[derive(Debug, Default)]
pub(crate) struct Difference {
    /// The plan that the way leads to, and the withdrawn services as idle ones. So they are reloaded without their files.
    pub(crate) plan: Arc<Services>,
    /// The services whose declarations change in a way that they have to load, and those that come or go.
    pub(crate) redeclared: BTreeSet<String>,
    /// Whether any key changes.
    pub(crate) is_redeclared: bool,
    /// The entries whose files leave. Those of other former entries stay.
    pub(crate) withdrawn: Vec<InstallEntry>,
    /// The services that stop, because they are withdrawn or lose their last file.
    pub(crate) stopping: BTreeSet<String>,
    pub(crate) forgotten: Vec<Arc<Service>>,
}

impl Difference {
    /// `is_withdrawn` says of a service whether its former directories are taken back.
    pub(crate) fn between(from: &Services, to: &Services, is_withdrawn: impl Fn(&str) -> bool) -> Self {
        let mut difference = Self::default();
        let mut services = to.services().to_vec();
        for old in from.managed() {
            let stays = to.get(&old.name);
            if stays.is_none_or(|new| new.install != old.install) {
                let leaves =
                    |entry: &&InstallEntry| is_withdrawn(&old.name) || (entry.is_declared_path() && stays.is_some());
                let is_given_up = |entry: &&InstallEntry| !to.services().iter().any(|new| new.has_entry(entry));
                difference.withdrawn.extend(old.install.iter().filter(leaves).filter(is_given_up).cloned());
            }
            match stays {
                Some(new) if new.is_idle && !old.is_idle => {
                    difference.stopping.insert(old.name.clone());
                }
                Some(_) => {}
                None if is_withdrawn(&old.name) => {
                    difference.stopping.insert(old.name.clone());
                    let without_files =
                        Service { install: Vec::new(), declared_files: Default::default(), ..Service::clone(old) };
                    services.push(Arc::new(Service { is_idle: true, ..without_files }));
                }
                None => difference.forgotten.push(Arc::clone(old)),
            }
        }

        for service in from.managed().chain(to.managed()) {
            let name = &service.name;
            let is_same = from.get(name).zip(to.get(name)).is_some_and(|(old, new)| old.loads_like(new));
            // One that has no file on either side has nothing to load.
            if !is_same && (from.runs(name) || to.runs(name)) {
                difference.redeclared.insert(name.clone());
            }
        }
        difference.is_redeclared = !difference.redeclared.is_empty() || !from.is_declared_like(to);
        difference.plan = Arc::new(to.with_services(services));
        difference
    }
}
