//! Notices where the machine differs from the accepted plan in ways that no update mends, and makes symptoms of that.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_core::work::node::Expected;
use agent_machine::packages::{self, Database, Manager};
use agent_machine::systemctl;
use agent_recipes::is_down;
use config_documents::schema::prerequisites::Package;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::{blocking, locked};
use tokio::sync::watch;

use super::downloads::Inspector;
use super::install::Installer;

/// Each look may start a few programs.
const INTERVAL: Duration = Duration::from_secs(10);

/// What the machine is compared with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) expected: Expected,
    /// Files may be installed that their services have not loaded yet.
    pub(crate) is_updating: bool,
}

/// `None` until the agent knows its services.
pub(crate) type Expectations = watch::Receiver<Option<Watched>>;

/// Keeps `found` up to date, until it is dropped.
pub(super) async fn observe(
    mut expectations: Expectations,
    installer: Arc<Mutex<Installer>>,
    found: Arc<Mutex<Vec<Symptom>>>,
) {
    let inspector = Arc::new(Mutex::new(Inspector::default()));
    loop {
        let expected = expectations.borrow_and_update().clone().unwrap_or_default();
        let installer = Arc::clone(&installer);
        let inspector = Arc::clone(&inspector);
        let look = move || {
            let of_releases = expected.of_releases(&mut locked(&inspector));
            [expected.symptoms(), of_releases, locked(&installer).origins.symptoms()].concat()
        };
        let symptoms = blocking(look).await.unwrap_or_default();
        *locked(&found) = symptoms;
        if let Ok(Err(_)) = tokio::time::timeout(INTERVAL, expectations.changed()).await {
            return;
        }
    }
}

impl Watched {
    /// Blocks.
    fn symptoms(&self) -> Vec<Symptom> {
        let mut found = self.of_packages();
        for (service, why) in &self.expected.failing_sources {
            found.push(Symptom::new("package-source-failing", service, format!("{service} waits: {why}")));
        }
        for (service, units) in &self.expected.abandoned {
            let is_enabled = |unit: &&String| {
                systemctl::run(&["is-enabled", "--", unit]).is_ok_and(|shown| shown.stdout.trim() == "enabled")
            };
            if let Some(unit) = units.iter().find(is_enabled) {
                let message =
                    format!("{service} was removed and has lost its files with secrets, but {unit} is enabled");
                found.push(Symptom::new("service-abandoned", service, message));
            }
        }
        for unit in self.expected.given_back.iter().filter(|unit| is_down(unit)) {
            let message =
                format!("{unit} ran before the agent took it over, and fails with the machine's original files");
            found.push(Symptom::new("takeover-failed", unit, message));
        }
        for service in &self.expected.unstopped {
            let message = format!("{service} was retired and may still run, because it had no `units`");
            found.push(Symptom::new("retirement-unconfirmed", service, message));
        }
        for (path, service) in self.expected.created.iter().filter(|(path, _)| std::fs::symlink_metadata(path).is_err())
        {
            let message = format!("{path} has vanished, after a set-up command of {service} created it");
            found.push(Symptom::new("setup-result-missing", path.as_str(), message));
        }
        found.extend(self.of_spool());
        found
    }

    /// Blocks.
    fn of_releases(&self, inspector: &mut Inspector) -> Vec<Symptom> {
        let mut found = Vec::new();
        for download in &self.expected.releases {
            let differences = inspector.differences(download);
            if !differences.is_empty() {
                found.push(Symptom::new("release-differs", &download.to, differences.to_string()));
            }
        }
        found
    }

    /// A program whose settings cannot be read has no symptom here. Its probes report that.
    fn of_spool(&self) -> Option<Symptom> {
        let service = self.expected.spooling.as_ref()?;
        let recipe = agent_recipes::find(service.spool_recipe.as_ref()?)?;
        Some(Symptom::new("spool-full", &service.name, recipe.spool_shortage().ok()??))
    }

    fn of_packages(&self) -> Vec<Symptom> {
        let Expected { versions, unwanted, owed, broken, .. } = &self.expected;
        if [versions, unwanted, owed, broken].iter().all(|names| names.is_empty()) {
            return Vec::new();
        }
        let manager = packages::manager();
        self.compare_packages(&manager.database(), manager)
    }

    fn compare_packages(&self, database: &Database, manager: &dyn Manager) -> Vec<Symptom> {
        let mut found = Vec::new();
        for entry in self.expected.versions.iter().filter(|entry| !database.has(entry, manager)) {
            let name = Package::of(entry).name;
            // It is being installed, or is broken.
            if database.unfinished.contains(name) {
                continue;
            }
            let Some(installed) = database.versions.get(name) else {
                let message = format!("services.toml names {entry}, which is not installed");
                found.push(Symptom::new("package-missing", name, message));
                continue;
            };
            let message = format!("services.toml names {entry}, and the installed version is {installed}");
            found.push(Symptom::new("package-differs", name, message));
        }
        for name in self.expected.unwanted.iter().filter(|name| database.has(name, manager)) {
            found.push(Symptom::new(
                "package-unwanted",
                name,
                format!("services.toml removes {name}, which is installed"),
            ));
        }
        for name in self.expected.owed.iter().filter(|name| !database.has(name, manager)) {
            let message =
                format!("{name} has not been reinstalled, although no service replaces or removes it any more");
            found.push(Symptom::new("package-missing", name, message));
        }
        for name in self.expected.broken.intersection(&database.unfinished) {
            found.push(Symptom::new("package-broken", name, format!("the package {name} is only partly installed")));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(text: &str) -> BTreeSet<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    /// Returns the code and the subject of each symptom on a machine where `shop` and `foreign` are unfinished.
    fn symptoms(expected: &Expected) -> Vec<String> {
        let mut database = Database::default();
        database.versions.extend(names("mended tool").into_iter().map(|name| (name, "2".to_owned())));
        database.unfinished.extend(names("shop foreign"));
        let watched = Watched { expected: expected.clone(), ..Watched::default() };
        let found = watched.compare_packages(&database, packages::manager());
        found.iter().map(|symptom| format!("{} {}", symptom.code, symptom.subject)).collect()
    }

    /// Another program may be installing `foreign` right now.
    #[test]
    fn package_is_broken_until_mended_or_removed() {
        let broken = names("shop mended removed");
        let expected = Expected { versions: names("shop=1"), broken, ..Expected::default() };
        assert_eq!(symptoms(&expected), ["package-broken shop"]);
    }

    #[test]
    fn only_an_installed_package_differs() {
        let expected =
            Expected { versions: names("gone=1 tool=1 mended=2"), owed: names("clock tool"), ..Expected::default() };
        assert_eq!(symptoms(&expected), ["package-missing gone", "package-differs tool", "package-missing clock"]);
    }
}
