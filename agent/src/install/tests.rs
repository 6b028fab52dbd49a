//! Installations as the agent's updates make them, with a naive model of the layers, and with a kill at any
//! point.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use agent_core::MachinePath;
use agent_core::work::files::Compared;
use config_documents::MemoryFiles;
use config_documents::schema::agent::Install;
use config_documents::schema::values::FileMode;
use config_plan::declare_directory;
use ec_wire::error::Chain;
use ec_wire::spec::{Declarations, DeclaredService};
use proptest::collection::vec;
use proptest::prelude::*;

use super::access::{FileState, Kind};
use super::wanted::WantedFile;
use super::*;
use crate::fault::crash;

mod declared;

const CLUSTER: &str = "[node.n1]\ngroups = [\"relays\"]";

/// A machine whose service `app` reads a directory.
struct Machine {
    dir: tempfile::TempDir,
    installer: Installer,
    entries: Vec<InstallEntry>,
    /// The number of the next plan.
    revision: u64,
}

impl Machine {
    fn new(whole: bool) -> Machine {
        // In memory a thousand updates need not wait for a disk.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        std::fs::create_dir(data(&dir)).unwrap();
        let installer = Installer::open(&data(&dir), &[]).unwrap();
        let mut machine = Machine { dir, installer, entries: Vec::new(), revision: 1 };
        std::fs::create_dir(machine.to()).unwrap();
        let to = machine.to().to_str().unwrap().to_owned();
        let install = Install {
            from: "app".into(),
            to,
            files: None,
            owner: None,
            mode: FileMode(0o644),
            whole,
            local: Vec::new(),
        };
        machine.entries.push(InstallEntry {
            service: "app".into(),
            install,
            own: OwnKeys { mode: true, owner: false },
        });
        machine
    }

    fn to(&self) -> PathBuf {
        self.dir.path().canonicalize().unwrap().join("app")
    }

    fn path(&self, name: &str) -> String {
        self.to().join(name).to_str().unwrap().to_owned()
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.to().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn read(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.to().join(name)).ok()
    }

    /// Restarts the agent.
    fn reopen(&mut self) {
        self.installer = Installer::open(&data(&self.dir), &[]).unwrap();
    }

    fn plan(&mut self, files: &MemoryFiles) -> Result<Compared, NotInstallable> {
        self.plan_with(files, None, &Undone::default())
    }

    /// With the `accepted` tree, only what differs from it is planned.
    fn plan_with(
        &mut self,
        files: &MemoryFiles,
        accepted: Option<&MemoryFiles>,
        undone: &Undone,
    ) -> Result<Compared, NotInstallable> {
        let changed = accepted.map(|accepted| changed_paths(accepted, files));
        let services = services_with(&self.entries);
        let request = Request {
            spec: &spec(&services),
            parts: &[Part { files, services: &services }],
            untouched: &[],
            withdrawn: &[],
            limit: accepted.zip(changed.as_ref()).map(|(before, changed)| Limit { before, changed }),
            revisions: &[("default".to_owned(), self.revision)].into(),
            layers: &agent_core::work::files::Layers { undone: undone.clone(), ..Default::default() },
        };
        self.revision += 1;
        let preview = self.installer.plan(&request).unwrap()?;
        Ok(Compared { has_journal: preview.is_some(), ..self.installer.describe(&self.entries, &self.entries) })
    }

    /// Carries out the planned update, and returns from it. Returns the services whose files the return changes.
    fn go_there_and_back(&mut self) -> BTreeSet<String> {
        self.installer.next.as_mut().unwrap().plan.kept_as = Some(1);
        self.installer.begin().unwrap();
        self.installer.complete().unwrap();

        self.installer.plan_return(1, true, &Revisions::new(), &self.entries, &[]).unwrap().unwrap();
        let changed = self.installer.changed_paths().into_keys().collect();
        self.installer.begin().unwrap();
        self.installer.complete().unwrap();
        changed
    }

    /// An update that takes the last one back, whose tree was `from`.
    fn revert(&mut self, from: &[(&str, &str)], to: &[(&str, &str)]) {
        self.plan_revert(from, to).unwrap();
        self.installer.begin().unwrap();
        self.installer.complete().unwrap();
    }

    fn plan_revert(&mut self, from: &[(&str, &str)], to: &[(&str, &str)]) -> Result<Compared, NotInstallable> {
        let after = [("default".to_owned(), self.revision - 2)].into();
        let spec = spec(&services_with(&self.entries));
        let changed = changed_services(&tree(from), &tree(to), &changed_paths(&tree(from), &tree(to)), &spec).unwrap();
        let services = changed.keys().cloned().collect();
        let paths = changed.into_values().flat_map(|change| change.files).collect();
        let undone = Undone { paths, services, after, ..Undone::default() };
        self.plan_with(&tree(to), Some(&tree(from)), &undone)
    }

    /// An update that the service accepts.
    fn update(&mut self, files: &[(&str, &str)]) -> Result<(), String> {
        self.plan(&tree(files)).map_err(|refusal| Chain(&refusal).to_string())?;
        self.installer.begin().unwrap();
        self.installer.install().unwrap();
        self.installer.finish().unwrap();
        self.installer.forget_discarded();
        Ok(())
    }

    /// The texts of all files, and the targets of links.
    fn files(&self) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        collect(&self.to(), "", &mut found);
        found
    }
}

/// Returns a service for each entry.
fn services_with(entries: &[InstallEntry]) -> Vec<Arc<Service>> {
    let service = |entry: &InstallEntry| {
        let directories = vec![declare_directory(&entry.install, entry.own.mode)];
        let declaration = DeclaredService { name: entry.service.clone(), directories, ..DeclaredService::default() };
        Arc::new(Service {
            name: entry.service.clone(),
            declaration,
            install: vec![entry.clone()],
            ..Service::default()
        })
    };
    entries.iter().map(service).collect()
}

fn spec(services: &[Arc<Service>]) -> NodeSpec {
    let services = services.iter().map(|service| service.declaration.clone()).collect();
    NodeSpec::new("n1", "default", Declarations { services, systems: None })
}

/// Returns the files of the node `n1` if it has these entries.
pub(super) fn wanted_files(
    files: &MemoryFiles,
    entries: &[InstallEntry],
) -> Result<BTreeMap<MachinePath, WantedFile>, WantedError> {
    wanted::wanted_files(files, &spec(&services_with(entries)), entries)
}

fn data(dir: &tempfile::TempDir) -> PathBuf {
    dir.path().canonicalize().unwrap().join("data")
}

fn collect(dir: &Path, above: &str, found: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = format!("{above}{}", entry.file_name().to_str().unwrap());
        if entry.file_type().unwrap().is_dir() {
            collect(&entry.path(), &format!("{name}/"), found);
        } else if entry.file_type().unwrap().is_symlink() {
            found.insert(name, format!("-> {}", std::fs::read_link(entry.path()).unwrap().display()));
        } else {
            found.insert(name, std::fs::read_to_string(entry.path()).unwrap());
        }
    }
}

fn tree(files: &[(&str, &str)]) -> MemoryFiles {
    let all = files.iter().copied().chain([("global/cluster.toml", CLUSTER)]);
    MemoryFiles::from_texts(all)
}

fn changed_paths(one: &MemoryFiles, other: &MemoryFiles) -> BTreeSet<TreePath> {
    one.0
        .keys()
        .chain(other.0.keys())
        .filter(|path| one.0.get(*path) != other.0.get(*path))
        .map(TreePath::new)
        .collect()
}

fn texts(files: &[(&str, &str)]) -> BTreeMap<String, String> {
    files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

#[test]
fn plan_stays_unbegun_until_another_begins() {
    let mut machine = Machine::new(false);
    machine.plan(&tree(&[("default/app/a", "one")])).unwrap();
    machine.reopen();
    machine.installer.abandon();
    machine.reopen();
    assert!(machine.installer.has_unbegun_plan());
    // The contents may be secrets.
    assert_eq!(std::fs::read(data(&machine.dir).join(NEXT)).unwrap(), b"");

    machine.update(&[]).unwrap();
    assert!(!machine.installer.has_unbegun_plan());
}

#[test]
fn failed_beginning_installs_nothing_later() {
    let mut machine = Machine::new(false);
    machine.plan(&tree(&[("default/app/a", "one")])).unwrap();
    // This is what `begin` leaves if it cannot sync the directory.
    std::fs::rename(data(&machine.dir).join(NEXT), data(&machine.dir).join(BEGUN)).unwrap();
    machine.installer.abandon();
    machine.reopen();
    machine.installer.complete().unwrap();
    assert_eq!(machine.read("a"), None);
}

#[test]
fn journal_with_an_altered_path_is_restored() {
    let mut machine = Machine::new(false);
    machine.plan(&tree(&[("default/app/a", "one")])).unwrap();
    machine.installer.begin().unwrap();
    let journal = data(&machine.dir).join(BEGUN);
    std::fs::write(&journal, std::fs::read_to_string(&journal).unwrap().replace("app/a", "app/b")).unwrap();
    machine.reopen();
    machine.installer.complete().unwrap();
    assert_eq!(machine.files(), texts(&[("a", "one")]));
    assert!(!is_interrupted(&data(&machine.dir)));
}

#[test]
fn unreadable_journal_does_not_count_as_lost() {
    let dir = tempfile::tempdir().unwrap();
    let journal = dir.path().join(BEGUN);
    std::fs::create_dir(&journal).unwrap();
    assert!(matches!(Journal::load(&journal), Err(JournalError::Read(path, _)) if path == journal));
}

#[test]
fn journal_deleted_during_its_update_is_kept() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/a", "one")]).unwrap();
    machine.plan(&tree(&[("default/app/a", "two")])).unwrap();
    machine.installer.next.as_mut().unwrap().plan.kept_as = Some(1);
    machine.installer.begin().unwrap();
    with_spare::remove(&data(&machine.dir).join(BEGUN)).unwrap();
    machine.installer.complete().unwrap();

    machine.installer.plan_return(1, true, &Revisions::new(), &machine.entries, &[]).unwrap().unwrap();
    machine.installer.begin().unwrap();
    machine.installer.complete().unwrap();
    assert_eq!(machine.files(), texts(&[("a", "one")]));
}

#[test]
fn return_from_an_adoption_only_forgets_the_file() {
    let mut machine = Machine::new(false);
    machine.write("own", "mine");
    machine.plan(&tree(&[("default/app/own", "mine")])).unwrap();
    assert_eq!(machine.go_there_and_back(), BTreeSet::new());
    assert!(machine.installer.is_empty());
    assert_eq!(machine.files(), texts(&[("own", "mine")]));
    // Otherwise a later commit would replace it without consent.
    let path = machine.path("own");
    assert!(!machine.installer.origins.is_generated(&path, &origins::Digest::at(&path).unwrap()));
}

#[test]
fn return_names_an_adopted_file_that_was_edited() {
    let mut machine = Machine::new(false);
    machine.write("own", "mine");
    machine.plan(&tree(&[("default/app/own", "mine")])).unwrap();
    machine.write("own", "edited");
    assert_eq!(machine.go_there_and_back().len(), 1);
    assert_eq!(machine.files(), texts(&[("own", "edited")]));
}

#[test]
fn edit_after_an_adopted_one_lasts() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/a", "one")]).unwrap();
    let paths = [MachinePath::new(machine.path("a"))];
    machine.write("a", "adopted");
    machine.installer.mark_adopted(&paths, true).unwrap();
    assert_eq!(machine.installer.lasting_edits(&machine.entries, &[]), []);

    machine.write("a", "edited again");
    assert_eq!(machine.installer.lasting_edits(&machine.entries, &[]), paths);
}

#[test]
fn blocked_update_replaces_no_adopted_edit() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/a", "one")]).unwrap();
    machine.write("a", "night");
    machine.update(&[("default/app/a", "day")]).unwrap_err();
    machine.installer.mark_adopted(&[MachinePath::new(machine.path("a"))], true).unwrap();

    machine.revision -= 1;
    machine.update(&[("default/app/a", "day")]).unwrap_err();
    assert_eq!(machine.files(), texts(&[("a", "night")]));
    machine.update(&[("default/app/a", "day and night")]).unwrap();
    assert_eq!(machine.files(), texts(&[("a", "day and night")]));
}

#[test]
fn repeated_revert_of_an_adoption_keeps_the_file() {
    let (before, after) = ([("default/app/a", "one")], [("default/app/a", "one"), ("default/app/own", "mine")]);
    let mut machine = Machine::new(false);
    machine.write("own", "mine");
    machine.update(&before).unwrap();
    machine.update(&after).unwrap();
    let revision = machine.revision;
    machine.plan_revert(&after, &before).unwrap();
    machine.go_there_and_back();

    machine.revision = revision;
    machine.revert(&after, &before);
    assert_eq!(machine.files(), texts(&[("a", "one"), ("own", "mine")]));
}

#[test]
fn first_installation_saves_what_was_there() {
    let mut machine = Machine::new(false);
    machine.write("main.conf", "of the package");
    machine.write("other.conf", "foreign");
    machine.update(&[("default/app/main.conf", "ours"), ("default/app/sub/new.conf", "new")]).unwrap();
    assert_eq!(machine.files(), texts(&[("main.conf", "ours"), ("other.conf", "foreign"), ("sub/new.conf", "new")]));
    let saved = |name: &str| {
        let path = machine.path(name);
        std::fs::read_to_string(data(&machine.dir).join("saved").join(path.trim_start_matches('/'))).ok()
    };
    assert_eq!((saved("main.conf").as_deref(), saved("other.conf")), (Some("of the package"), None));

    // A file that no layer gives any more is removed, with the directory that was made for it.
    machine.update(&[("default/app/main.conf", "ours")]).unwrap();
    assert!(!machine.to().join("sub").exists());
}

#[test]
fn edits_by_hand_are_kept_or_block_updates() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/a", "1"), ("default/app/b", "1")]).unwrap();
    machine.write("a", "by hand");
    assert_eq!(machine.installer.edited(), [machine.path("a")].map(MachinePath::new));

    // Another file may change, also by a restarted agent, and so may the layer.
    machine.reopen();
    machine.update(&[("n1/app/a", "1"), ("default/app/b", "2")]).unwrap();
    assert_eq!(machine.files(), texts(&[("a", "by hand"), ("b", "2")]));
    assert_eq!(machine.installer.edited(), [machine.path("a")].map(MachinePath::new));

    // The same one may neither change nor go.
    for files in [vec![("default/app/a", "3"), ("default/app/b", "3")], vec![("default/app/b", "3")]] {
        let refusal = machine.update(&files).unwrap_err();
        assert!(refusal.starts_with(&format!("{} was edited by hand", machine.path("a"))), "{refusal}");
        assert_eq!(machine.files(), texts(&[("a", "by hand"), ("b", "2")]));
    }

    // Once it is committed, the edit is none.
    machine.update(&[("default/app/a", "by hand"), ("default/app/b", "2")]).unwrap();
    assert_eq!(machine.installer.edited(), Vec::new());

    // Deleting is an edit, too. One that is discarded is replaced.
    std::fs::remove_file(machine.to().join("a")).unwrap();
    machine.write("b", "worse");
    assert_eq!(machine.installer.edited(), [machine.path("a"), machine.path("b")].map(MachinePath::new));
    let to = machine.path("");
    assert_eq!(machine.installer.discard_edits(&[MachinePath::new(to.trim_end_matches('/'))]).len(), 2);
    // An update that comes too early is planned again.
    machine.plan(&tree(&[("default/app/a", "by hand"), ("default/app/b", "2")])).unwrap();
    machine.installer.abandon();
    machine.update(&[("default/app/a", "by hand"), ("default/app/b", "2")]).unwrap();
    assert_eq!(machine.files(), texts(&[("a", "by hand"), ("b", "2")]));
}

#[test]
fn entries_decide_which_files_are_removed() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/a", "1")]).unwrap();
    assert_eq!(machine.plan(&tree(&[("default/other/a", "1")])).unwrap().emptied, ["app".to_owned()].into());
    // Without the entry the files stay, and are no longer managed.
    let entries = std::mem::take(&mut machine.entries);
    machine.update(&[("default/other/a", "1")]).unwrap();
    machine.write("a", "mine");
    assert_eq!((machine.installer.edited().len(), machine.installer.is_empty()), (0, true));
    machine.entries = entries;
    machine.update(&[("default/app/b", "1")]).unwrap();
    assert_eq!(machine.files(), texts(&[("a", "mine"), ("b", "1")]));
}

#[test]
fn edit_within_one_clock_tick_is_noticed() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/a", "old")]).unwrap();
    let path = machine.path("a");
    let changed = std::fs::metadata(&path).unwrap();
    let changed = UNIX_EPOCH + Duration::new(changed.ctime() as u64, changed.ctime_nsec() as u32);
    assert_eq!(machine.installer.edited_at(changed + Duration::from_millis(9)), Vec::new());

    machine.write("a", "new");
    // A kernel with a coarse clock would have left the stamp as it was.
    for (stamp, _) in machine.installer.seen.values_mut() {
        *stamp = access::stamp(&path).unwrap();
    }
    assert_eq!(machine.installer.edited_at(changed + Duration::from_secs(3600)), [MachinePath::new(&path)]);
    assert!(machine.installer.seen.contains_key(path.as_str()), "an old file is read only once");
}

#[test]
fn failed_update_restores_owners_modes_and_links() {
    for whole in [false, true] {
        let mut machine = Machine::new(whole);
        machine.write("a", "old");
        machine.write("sub/b", "old");
        symlink("sub/b", machine.to().join("link")).unwrap();
        std::fs::set_permissions(machine.to().join("a"), std::fs::Permissions::from_mode(0o640)).unwrap();
        // Giving a file away needs CAP_CHOWN, which even root lacks in some containers.
        let is_given_away = chown(machine.to().join("a"), Some(1), None).is_ok();
        let owner = if is_given_away { 1 } else { nix::unistd::geteuid().as_raw() };
        let before = machine.files();

        machine
            .plan(&tree(&[("default/app/a", "new"), ("default/app/link", "new"), ("default/app/deep/er/c", "new")]))
            .unwrap();
        machine.installer.begin().unwrap();
        machine.installer.install().unwrap();
        let metadata = machine.to().join("a").metadata().unwrap();
        assert_eq!((metadata.mode() & 0o777, machine.read("link").as_deref()), (0o644, Some("new")));
        // Written by the service while it runs with the new files.
        machine.write("state", "late");
        assert!(machine.installer.restore(&Share::All).unwrap());
        machine.installer.forget(&Share::All).unwrap();

        let metadata = machine.to().join("a").metadata().unwrap();
        assert_eq!((metadata.mode() & 0o777, metadata.uid()), (0o640, owner), "whole: {whole}");
        let mut after = machine.files();
        assert_eq!(after.remove("state").as_deref(), Some("late"), "whole: {whole}");
        assert_eq!(after, before, "whole: {whole}");
        assert!(!machine.to().join("deep").exists(), "whole: {whole}");
    }
}

/// The services have accepted the files, and refuse them after the agent's next start.
#[test]
fn update_killed_at_its_end_is_rolled_back() {
    for (whole, killed_at) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let mut machine = Machine::new(whole);
        machine.update(&[("default/app/a", "old")]).unwrap();
        machine.plan(&tree(&[("default/app/a", "new"), ("default/app/sub/b", "new")])).unwrap();
        machine.installer.begin().unwrap();
        machine.installer.install().unwrap();
        assert_eq!(crash::after(killed_at, || machine.installer.finish().unwrap()), None);
        machine.reopen();
        machine.installer.install().unwrap();
        machine.installer.restore(&Share::All).unwrap();
        machine.installer.forget(&Share::All).unwrap();
        assert_eq!(machine.files(), texts(&[("a", "old")]), "whole: {whole}, {killed_at}");
        assert_eq!(machine.installer.edited(), Vec::new(), "whole: {whole}, {killed_at}");
    }
}

/// The service has written into the directory that took the place of a file.
#[test]
fn rollback_ends_where_a_file_cannot_return() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/x", "file"), ("default/app/z", "old")]).unwrap();
    machine.plan(&tree(&[("default/app/x/y", "below"), ("default/app/z", "new")])).unwrap();
    machine.installer.begin().unwrap();
    machine.installer.install().unwrap();
    machine.write("x/state", "late");
    machine.installer.restore(&Share::All).unwrap();
    machine.installer.forget(&Share::All).unwrap();
    assert_eq!(machine.files(), texts(&[("x/state", "late"), ("z", "old")]));
    let saved = data(&machine.dir).join("saved").join(machine.path("x").trim_start_matches('/'));
    assert_eq!(std::fs::read_to_string(saved).unwrap(), "file");
}

#[test]
fn whole_directory_keeps_other_files_as_they_are() {
    let mut machine = Machine::new(true);
    machine.write("foreign", "mine");
    let inode = || machine.to().join("foreign").metadata().unwrap().ino();
    let (file, directory) = (inode(), machine.to().metadata().unwrap().ino());
    machine.update(&[("default/app/a", "1")]).unwrap();
    assert_eq!(machine.files(), texts(&[("a", "1"), ("foreign", "mine")]));
    assert_eq!(machine.to().join("foreign").metadata().unwrap().ino(), file);
    assert_ne!(machine.to().metadata().unwrap().ino(), directory);
    // Nothing else remains beside it.
    let beside = std::fs::read_dir(machine.to().parent().unwrap()).unwrap().count();
    assert_eq!(beside, 2, "the directory, and the agent's data");
}

#[test]
fn file_may_become_a_directory() {
    // Killed at every point, on the way and on the way back.
    for (killed_at, is_accepted) in (0..8).flat_map(|point| [(point, true), (point, false)]) {
        let mut machine = Machine::new(false);
        machine.update(&[("default/app/x", "file")]).unwrap();
        machine.plan(&tree(&[("default/app/x/y", "below")])).unwrap();
        machine.installer.begin().unwrap();
        let installing = crash::after(killed_at, || machine.installer.install().unwrap());
        machine.reopen();
        if is_accepted {
            machine.installer.complete().unwrap();
            assert_eq!(machine.files(), texts(&[("x/y", "below")]));
        } else {
            let _ = crash::after(killed_at, || machine.installer.restore(&Share::All).unwrap());
            machine.installer.restore(&Share::All).unwrap();
            machine.installer.forget(&Share::All).unwrap();
            assert_eq!(machine.files(), texts(&[("x", "file")]), "{killed_at}");
        }
        assert_eq!(installing.is_none(), killed_at < 4, "{killed_at}");
    }
}

#[test]
fn service_cannot_redirect_the_agent() {
    let mut machine = Machine::new(false);
    let outside = machine.dir.path().canonicalize().unwrap().join("outside");
    std::fs::create_dir(&outside).unwrap();
    symlink(&outside, machine.to().join("sub")).unwrap();
    let refusal = machine.update(&[("default/app/sub/a", "1")]).unwrap_err();
    assert!(refusal.contains("sub is a link to"), "{refusal}");
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 0);
}

/// The repository has relative links only, and packages install absolute ones.
#[test]
fn link_to_the_same_file_is_no_difference() {
    let machine = Machine::new(false);
    machine.write("b", "1");
    symlink(machine.path("b"), machine.to().join("a")).unwrap();
    let wanted = FileState {
        uid: nix::unistd::geteuid().as_raw(),
        gid: nix::unistd::getegid().as_raw(),
        kind: Kind::Link { target: "b".into() },
    };
    assert!(access::state(&machine.path("a")).unwrap().unwrap().is_same(&wanted, &machine.path("a")));
    let installed = inventory::InstalledFile {
        from: "app".into(),
        to: machine.path(""),
        layer: TreePath::new("default/app/a"),
        state: wanted,
        secrets: Default::default(),
    };
    assert!(!decide::is_edited(&machine.path("a"), &installed));
}

#[test]
fn revert_brings_back_what_the_machine_had() {
    for whole in [false, true] {
        let mut machine = Machine::new(whole);
        machine.write("a", "of the machine");
        machine.write("same", "same");
        machine.write("site", "a file");
        symlink("a", machine.to().join("link")).unwrap();
        std::fs::set_permissions(machine.to().join("a"), std::fs::Permissions::from_mode(0o640)).unwrap();
        let before = machine.files();
        let names = ["default/app/a", "default/app/link", "default/app/new", "default/app/same", "default/app/site/x"];
        let first = names.map(|path| (path, "same"));
        machine.update(&first).unwrap();
        machine.write("new", "by hand");
        machine.write("site/state", "of the service");
        machine.reopen();
        machine.revert(&first, &[]);
        assert_eq!(machine.files(), before, "whole: {whole}");
        assert_eq!(machine.to().join("a").metadata().unwrap().mode() & 0o777, 0o640);
        let saved = data(&machine.dir).join("saved").join(machine.path("").trim_start_matches('/'));
        assert_eq!(std::fs::read_to_string(saved.join("new")).unwrap(), "by hand");
        assert!(machine.installer.is_empty() && machine.installer.inventory.former.is_empty());
    }
}

#[test]
fn what_the_machine_had_outlasts_undoing_and_redoing() {
    for whole in [false, true] {
        let mut machine = Machine::new(whole);
        ["deleted", "file", "directory/inner"].iter().for_each(|name| machine.write(name, "of the machine"));
        let mut before = machine.files();
        before.insert("base".into(), "ours".into());
        let all = ["base", "deleted", "file/x", "directory"].map(|name| format!("default/app/{name}"));
        let all: Vec<(&str, &str)> = all.iter().map(|path| (path.as_str(), "ours")).collect();
        machine.update(&all[..2]).unwrap();
        machine.update(&all[..1]).unwrap();
        for _ in 0..2 {
            machine.revert(&all[..1], &all);
            assert_eq!(machine.read("directory").as_deref(), Some("ours"));
            machine.revert(&all, &all[..1]);
            assert_eq!(machine.files(), before, "whole: {whole}");
        }
    }
}

#[test]
fn plain_deletion_removes_a_displaced_file() {
    let mut machine = Machine::new(false);
    machine.write("a", "of the machine");
    machine.update(&[("default/app/a", "1"), ("default/app/b", "1")]).unwrap();
    machine.update(&[("default/app/b", "1")]).unwrap();
    assert_eq!(machine.files(), texts(&[("b", "1")]));
    // This commit has displaced nothing.
    machine.update(&[("default/app/a", "2"), ("default/app/b", "1")]).unwrap();
    machine.revert(&[("default/app/a", "2"), ("default/app/b", "1")], &[("default/app/b", "1")]);
    assert_eq!(machine.files(), texts(&[("b", "1")]));
}

#[test]
fn directory_may_become_a_file() {
    for (whole, killed_at, is_accepted) in
        (0..8).flat_map(|at| [(false, at, true), (false, at, false), (true, at, true), (true, at, false)])
    {
        let mut machine = Machine::new(whole);
        machine.update(&[("default/app/x/y/z", "below")]).unwrap();
        machine.plan(&tree(&[("default/app/x", "file")])).unwrap();
        machine.installer.begin().unwrap();
        let _ = crash::after(killed_at, || machine.installer.install().unwrap());
        machine.reopen();
        if is_accepted {
            machine.installer.complete().unwrap();
        } else {
            let _ = crash::after(killed_at, || machine.installer.restore(&Share::All).unwrap());
            machine.installer.restore(&Share::All).unwrap();
            machine.installer.forget(&Share::All).unwrap();
        }
        let expected = if is_accepted { ("x", "file") } else { ("x/y/z", "below") };
        assert_eq!(machine.files(), texts(&[expected]), "whole: {whole}, {killed_at}");
    }
}

#[test]
fn commit_wipes_no_directory_of_the_machine() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/x/y", "ours")]).unwrap();
    machine.write("x/other", "foreign");
    let refusal = machine.update(&[("default/app/x", "file")]).unwrap_err();
    assert!(refusal.contains("x/other, which the agent has not installed"), "{refusal}");
}

#[test]
fn entry_installs_only_the_files_that_it_names() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/own", "1"), ("default/app/earlier", "1")]).unwrap();
    machine.entries[0].install.files = Some(vec!["own".parse().unwrap()]);
    machine.update(&[("default/app/own", "2"), ("default/app/earlier", "2"), ("default/app/cron.d/own", "2")]).unwrap();
    let found = ["own", "earlier", "cron.d/own"].map(|name| machine.read(name));
    assert_eq!(found, [Some("2".into()), Some("1".into()), None]);
}

#[test]
fn narrow_mode_lasts_until_the_entry_sets_one() {
    let mut machine = Machine::new(false);
    machine.entries[0].own = OwnKeys::default();
    machine.write("a", "secret");
    std::fs::set_permissions(machine.to().join("a"), std::fs::Permissions::from_mode(0o600)).unwrap();
    let mode = |machine: &Machine| machine.to().join("a").metadata().unwrap().mode() & 0o777;
    for text in ["1", "2"] {
        machine.update(&[("default/app/a", text)]).unwrap();
        machine.reopen();
        assert_eq!((mode(&machine), machine.installer.edited().len()), (0o600, 0));
    }
    machine.entries[0].own.mode = true;
    machine.update(&[("default/app/a", "2")]).unwrap();
    assert_eq!(mode(&machine), 0o644);
}

#[test]
fn changed_plan_counts_without_a_write() {
    let mut machine = Machine::new(false);
    machine.update(&[("default/app/a", "1")]).unwrap();
    machine.write("a", "2");
    let planned = machine.plan(&tree(&[("default/app/a", "2")])).unwrap();
    assert_eq!(planned.installed.len(), 1);
    assert_eq!(machine.installer.current().unwrap().changes, []);
}

#[test]
fn own_files_of_the_agent_are_never_installed() {
    let mut machine = Machine::new(false);
    let own = machine.to().join("eccluster");
    machine.installer = Installer::open(&data(&machine.dir), &[&own]).unwrap();
    machine.update(&[("default/app/eccluster.conf", "")]).unwrap();
    let refusal = machine.update(&[("default/app/eccluster/agent.toml", "")]).unwrap_err();
    assert!(refusal.starts_with(&format!("{} belongs to the agent", own.join("agent.toml").display())), "{refusal}");
}

/// The layers of the node, the most specific first.
const LAYERS: [&str; 4] = ["n1", "relays", "default", "global"];
const NAMES: [&str; 4] = ["a", "b", "sub/c", "sub/deep/d"];

/// A file of a layer: its content, and whether it is a template.
type Layers = BTreeMap<(usize, usize), (u8, bool)>;

fn layers() -> impl Strategy<Value = Layers> {
    let key = (0..LAYERS.len(), 0..NAMES.len());
    proptest::collection::btree_map(key, (0..3_u8, any::<bool>()), 0..10)
}

fn tree_of(layers: &Layers) -> MemoryFiles {
    let files = layers.iter().map(|((layer, name), (content, is_template))| {
        let (ending, text) = if *is_template { (".j2", "{{ node.name }} ") } else { ("", "plain ") };
        (format!("{}/app/{}{ending}", LAYERS[*layer], NAMES[*name]), format!("{text}{content}").into_bytes())
    });
    MemoryFiles(files.chain([("global/cluster.toml".to_owned(), CLUSTER.into())]).collect())
}

/// For each name the first layer that has it.
fn model(layers: &Layers) -> BTreeMap<String, String> {
    let file = |name: usize| {
        let (content, is_template) = (0..LAYERS.len()).find_map(|layer| layers.get(&(layer, name)))?;
        Some((NAMES[name].to_owned(), format!("{} {content}", if *is_template { "n1" } else { "plain" })))
    };
    (0..NAMES.len()).filter_map(file).collect()
}

/// Returns a tree with the files of `app` and of `other`.
fn two_services(app: &Layers, other: &Layers) -> MemoryFiles {
    let mut files = tree_of(app);
    files.0.extend(tree_of(other).0.into_iter().map(|(path, text)| (path.replace("/app/", "/other/"), text)));
    files
}

fn add_other(machine: &mut Machine, below: &str) {
    let install =
        Install { from: "other".into(), to: machine.path(below), whole: false, ..machine.entries[0].install.clone() };
    machine.entries.push(InstallEntry { service: "other".into(), install, ..machine.entries[0].clone() });
}

#[test]
fn services_that_exchange_a_path_stay_together() {
    let mut machine = Machine::new(false);
    add_other(&mut machine, "in");
    machine.update(&[("default/app/a", "1"), ("default/app/in/x", "1"), ("default/other/y", "1")]).unwrap();
    for (path, is_shared) in [("default/app/in/x", false), ("default/other/x", true), ("default/other/x/z", true)] {
        let compared = machine.plan(&tree(&[("default/app/a", "2"), (path, "2"), ("default/other/y", "2")])).unwrap();
        assert_eq!(compared.shares_paths.len(), if is_shared { 2 } else { 0 }, "{path}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// One of two services is rolled back, and the agent is killed meanwhile. They share a directory that is new.
    #[test]
    fn partial_rollback_leaves_the_other_service(
        (old, new) in ((layers(), layers()), (layers(), layers())),
        (failed, killed_at, is_rest_accepted) in (0..2_usize, 0..12_usize, any::<bool>()),
    ) {
        let mut machine = Machine::new(false);
        add_other(&mut machine, "sub/other");
        let files_of = |app: &Layers, other: &Layers| {
            let inner = model(other).into_iter().map(|(name, text)| (format!("sub/other/{name}"), text));
            model(app).into_iter().chain(inner).collect::<BTreeMap<_, _>>()
        };
        machine.plan(&two_services(&old.0, &old.1)).unwrap();
        machine.installer.begin().unwrap();
        machine.installer.complete().unwrap();
        let compared = machine.plan(&two_services(&new.0, &new.1)).unwrap();
        prop_assert!(compared.shares_paths.is_empty());
        machine.installer.begin().unwrap();
        machine.installer.install().unwrap();

        let share = Share::Of(vec![machine.entries[failed].clone()]);
        let roll_back = |installer: &mut Installer| {
            installer.restore(&share).unwrap();
            installer.forget(&share).unwrap();
        };
        let _ = crash::after(killed_at, || roll_back(&mut machine.installer));
        if compared.has_journal {
            machine.reopen();
        }
        roll_back(&mut machine.installer);
        let mut kept = if failed == 0 { (&old.0, &new.1) } else { (&new.0, &old.1) };
        if is_rest_accepted {
            machine.installer.complete().unwrap();
        } else {
            machine.installer.restore(&Share::All).unwrap();
            machine.installer.forget(&Share::All).unwrap();
            kept = (&old.0, &old.1);
        }
        prop_assert_eq!(machine.files(), files_of(kept.0, kept.1));
        machine.reopen();
        prop_assert_eq!(machine.installer.edited(), Vec::new());
        prop_assert!(machine.plan(&two_services(kept.0, kept.1)).unwrap().installed.is_empty());
    }

    /// Updates that the service accepts or not, each killed at some point and brought to an end by the next
    /// start.
    #[test]
    fn killed_installations_end_whole(
        whole in any::<bool>(),
        updates in vec((layers(), any::<bool>(), 0..40_usize, 0..20_usize), 1..5),
    ) {
        let mut machine = Machine::new(whole);
        machine.write("sub/foreign", "mine");
        let (mut installed, mut accepted) = (BTreeMap::new(), None);
        for (layers, is_accepted, killed_at, killed_again_at) in updates {
            let expected = model(&layers);
            let compared = machine.plan_with(&tree_of(&layers), accepted.as_ref(), &Undone::default()).unwrap();
            prop_assert_eq!(!compared.emptied.is_empty(), expected.is_empty() && !installed.is_empty());
            machine.installer.begin().unwrap();
            let end = |installer: &mut Installer| {
                if is_accepted {
                    installer.install().unwrap();
                    installer.finish().unwrap();
                } else {
                    installer.restore(&Share::All).unwrap();
                    installer.forget(&Share::All).unwrap();
                }
            };
            // Killed during the installation, again while the next agent ends it, and then no more.
            if crash::after(killed_at, || machine.installer.install().unwrap()).is_none() {
                machine.reopen();
            }
            if crash::after(killed_again_at, || end(&mut machine.installer)).is_none() {
                machine.reopen();
                end(&mut machine.installer);
            }
            if is_accepted {
                (installed, accepted) = (expected, Some(tree_of(&layers)));
            }
            let mut there = machine.files();
            prop_assert_eq!(there.remove("sub/foreign"), Some("mine".to_owned()));
            prop_assert_eq!(&there, &installed);
            prop_assert_eq!(machine.installer.edited(), Vec::new());
            prop_assert_eq!(std::fs::read_dir(machine.to().parent().unwrap()).unwrap().count(), 2);
        }
    }

    #[test]
    fn known_sources_equal_those_of_a_scan(updates in vec((0..4_usize, any::<bool>(), any::<bool>()), 1..5)) {
        let sources = ["default/app/a", "default/app/a.j2", "n1/app/sub/b.j2", "default/other"];
        let mut machine = Machine::new(false);
        for (source, is_accepted, restarts) in updates {
            machine.plan(&tree(&[(sources[source], "text")])).unwrap();
            machine.installer.begin().unwrap();
            if is_accepted {
                machine.installer.complete().unwrap();
            } else {
                machine.installer.install().unwrap();
                machine.installer.restore(&Share::All).unwrap();
                machine.installer.forget(&Share::All).unwrap();
            }
            if restarts {
                machine.reopen();
            }
            let installer = &machine.installer;
            prop_assert_eq!(installer.templates().into_owned(), wanted::installed_templates(&installer.inventory));
            for path in sources.map(TreePath::new) {
                let is_found = installer.inventory.files.values().any(|file| file.layer == path);
                prop_assert_eq!(installer.is_source(&path, &machine.entries[0]), is_found);
            }
        }
    }
}
