//! A machine with a real agent and three services: `a`, `b`, and `c`, which comes after `b`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use agent_core::{Followed, Now, Record, Settings, WayBack};
use config_documents::local::parse_local;
use config_documents::schema::agent::Agent;
use ec_daemon::client::{ApiClient, Credentials};
use ec_daemon::identity::Ca;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::managed::{Clearance, ClearanceRequest, FirstFacts};
use ec_wire::report::Report;
use ec_wire::spec::DeclaredBy;
use ec_wire::{ClientError, Revert, SecretBytes, SecretFetch, ServiceHealth, ServiceState, Target};
use ecconfigd_replica::in_process::Leader;
use repos::PackLimits;
use repos::protocol::client::{FetchRequest, fetch_request, read_fetch_response};
use repos::protocol::{AdvertisedRefs, Version, upload_pack};
use repos::worktree::{CreateOptions, Targets, WorkingCopy};
use tokio::sync::watch;

use super::Promise;
use crate::effects::driver::{Driver, Servers};
use crate::effects::stored::LedgerFiles;
use crate::effects::uplink::Uplink;
use crate::effects::{Effects, Shared};
use crate::install::{Installer, OwnKeys};
use crate::report::{Outbox, Reporter};
use crate::rescue::Rescue;
use crate::services::service_of;
use crate::stop::Stop;
use ec_client::update::{self, UpdateError};

pub(super) const SERVICES: [&str; 3] = ["a", "b", "c"];
/// The file that every machine has before its first installation, with its text and mode.
pub(super) const OWN_FILE: (&str, &str, u32) = ("a/x", "of the machine", 0o600);
/// A file with this word fails `verify`.
pub(super) const BAD: &str = "BAD";
/// A file of the machine. On a managed node, `c` keeps a copy of `c/x` in it as a block.
pub(super) const EDITED: &str = "edited/file";
pub(super) const BLOCK: &str = "{% include 'c/x' ignore missing %}";
const RECORD: &str = "data/state.json";
const RECORD_WHILE_FULL: &str = "state.json";

/// Texts by their paths, such as `a/x`.
pub(super) type Files = BTreeMap<String, String>;

pub(super) struct Node {
    pub(super) name: String,
    pub(super) dir: PathBuf,
    pub(super) is_managed: bool,
    pub(super) driver: Driver,
    pub(super) rescue: Rescue,
    outbox: watch::Receiver<Outbox>,
    pub(super) is_connected: bool,
    /// Stands for the id of its boot.
    pub(super) boots: u32,
    /// The last target that has reached it.
    pub(super) newest: Option<Followed>,
    /// The revisions of all targets that have reached it.
    pub(super) has_had: BTreeSet<[u64; 2]>,
    /// A report that the servers have acknowledged during an attempt. They store it even if the agent crashes.
    pub(super) acknowledged: RefCell<Option<Report>>,
}

/// Stands in for the address of the servers, which a node that went back has to reach.
pub(super) fn client(listener: &TcpListener) -> ApiClient {
    let server = listener.local_addr().unwrap().to_string().parse().unwrap();
    ApiClient::new(vec![server], Ca::create("test").unwrap().certificate_pem(), Credentials::None).unwrap()
}

impl Node {
    pub(super) fn new(
        name: &str,
        dir: PathBuf,
        is_managed: bool,
        client: &ApiClient,
        now: Now,
        broken: Option<Promise>,
    ) -> Node {
        for directory in ["data", "edited", "etc/a"] {
            std::fs::create_dir_all(dir.join(directory)).unwrap();
        }
        std::fs::write(dir.join(EDITED), "own\n").unwrap();
        let (path, text, mode) = OWN_FILE;
        std::fs::write(dir.join("etc").join(path), text).unwrap();
        std::fs::set_permissions(dir.join("etc").join(path), std::fs::Permissions::from_mode(mode)).unwrap();
        let mounts = update::mounts(["default", "global"], "https://unused");
        WorkingCopy::create(&dir.join("wc"), CreateOptions { mounts, ..CreateOptions::default() }).unwrap();
        let (driver, outbox) = start(name, &dir, is_managed, client, now, broken);
        let rescue = Rescue::open(&dir.join("data"), name, Arc::clone(&driver.effects.installer));
        Node {
            name: name.to_owned(),
            dir,
            is_managed,
            driver,
            rescue,
            outbox,
            is_connected: true,
            boots: 0,
            newest: None,
            has_had: BTreeSet::new(),
            acknowledged: RefCell::default(),
        }
    }

    /// Starts the agent anew, as after a crash.
    pub(super) fn restart(&mut self, client: &ApiClient, now: Now, broken: Option<Promise>) {
        (self.driver, self.outbox) = start(&self.name, &self.dir, self.is_managed, client, now, broken);
        self.rescue = Rescue::open(&self.dir.join("data"), &self.name, Arc::clone(&self.driver.effects.installer));
        self.newest = None;
    }

    /// Whether it has all of the last target that has reached it, and can take nothing back.
    pub(super) fn is_at_rest(&self) -> bool {
        let record = self.record();
        let has_target = self.newest.as_ref().is_some_and(|newest| newest.target.repos == record.applied);
        let is_whole = record.partial.is_none() && record.pending.is_none() && record.rejected.is_none();
        has_target && is_whole && self.way_back().entries().is_empty() && self.way_back().went_back().is_empty()
    }

    /// Lets each write of the agent's record fail, as on a full disk: no file can replace a directory.
    pub(super) fn fill_disk(&self) {
        std::fs::rename(self.dir.join(RECORD), self.dir.join(RECORD_WHILE_FULL)).unwrap();
        std::fs::create_dir(self.dir.join(RECORD)).unwrap();
    }

    pub(super) fn free_disk(&self) {
        std::fs::remove_dir(self.dir.join(RECORD)).unwrap();
        std::fs::rename(self.dir.join(RECORD_WHILE_FULL), self.dir.join(RECORD)).unwrap();
    }

    /// The newest report, if it was not taken yet.
    pub(super) fn take_report(&mut self) -> Option<Report> {
        let is_new = self.outbox.has_changed().unwrap();
        self.outbox.borrow_and_update().report().filter(|_| is_new)
    }

    /// The report that the servers have, or are going to get.
    pub(super) fn report(&self) -> Option<Report> {
        self.outbox.borrow().report()
    }

    /// Lets the probes of all services find this.
    pub(super) fn set_health(&self, state: ServiceHealth) {
        set_health(&self.driver.effects.reporter, state);
    }

    pub(super) fn record(&self) -> &Record {
        &self.driver.ledger().record
    }

    pub(super) fn way_back(&self) -> &WayBack {
        &self.driver.ledger().way_back
    }

    /// Takes the list of what a service has loaded since the last call, a line for each reload.
    pub(super) fn take_loads(&self, service: &str) -> Vec<String> {
        let path = self.dir.join(format!("{service}.loads"));
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let _ = std::fs::remove_file(path);
        text.lines().map(str::to_owned).collect()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join("etc").join(name)
    }

    /// What is on the disk.
    pub(super) fn files(&self) -> Files {
        read_all(&self.dir.join("etc"))
    }

    pub(super) fn saved(&self) -> Files {
        read_all(&self.dir.join("data/saved"))
    }

    /// The versions of the secret that have a file in this directory of the agent's data.
    pub(super) fn versions_in(&self, directory: &str) -> Vec<String> {
        let files = read_all(&self.dir.join("data").join(directory));
        files.keys().filter_map(|name| name.strip_prefix("pw@")).map(str::to_owned).collect()
    }

    /// What the services have loaded.
    pub(super) fn loaded(&self) -> Files {
        let text: String =
            SERVICES.map(|name| std::fs::read_to_string(self.dir.join(name)).unwrap_or_default()).concat();
        text.lines().filter_map(|line| line.split_once(':')).map(|(path, text)| (path.into(), text.into())).collect()
    }
}

fn start(
    name: &str,
    dir: &Path,
    is_managed: bool,
    client: &ApiClient,
    now: Now,
    broken: Option<Promise>,
) -> (Driver, watch::Receiver<Outbox>) {
    let data = dir.join("data");
    let files = LedgerFiles::open(&data, now, Vec::new()).unwrap();
    let (reporter, outbox) = Reporter::without_delivery(&data);
    if let Some(report) = &files.record().report {
        reporter.send(report.clone(), files.ledger().reported_partial());
    }
    set_health(&reporter, ServiceHealth::Healthy);
    let shared = Shared {
        installer: Arc::new(Mutex::new(Installer::open(&data, &[]).unwrap())),
        uplink: Uplink::new(client.clone(), None, &data),
        data,
        reporter,
        stop: Stop::never(),
        machine: None,
    };
    let effects = Effects::new(WorkingCopy::open(&dir.join("wc")).unwrap(), name, "default", shared);
    let mut driver = Driver::new(files, effects);
    let mut text = String::new();
    for service in SERVICES.iter().filter(|_| !is_managed) {
        text.push_str(&format!("[[service]]\nname = \"{service}\"\n{}", keys_of(service, dir)));
    }
    let document: Agent = parse_local("agent.toml", text.as_bytes()).unwrap();
    let own = OwnKeys { mode: broken == Some(Promise::Mode), owner: false };
    let mut local = Vec::new();
    for service in &document.services {
        let declaration = config_plan::declare(service, DeclaredBy::Machine, &vec![own.mode; service.install.len()]);
        local.push(Arc::new(service_of(service, declaration, None, |_| own)));
    }
    driver.configure(Settings { node: name.to_owned(), is_managed, reloads: true, ..Settings::default() }, local);
    (driver, outbox)
}

fn set_health(reporter: &Reporter, state: ServiceHealth) {
    let services = SERVICES.map(|name| (name.to_owned(), ServiceState { state, ..ServiceState::default() }));
    reporter.change_states(|states| states.services = services.into());
}

/// Returns the `services.toml` of a managed machine in this directory.
pub(super) fn services_toml(dir: &Path) -> String {
    let mut text = SERVICES.map(|service| format!("[service.{service}]\n{}", keys_of(service, dir))).concat();
    text.push_str(&format!("edits.x = {{ path = \"{}/{EDITED}\", block = \"block\" }}\n", dir.display()));
    text
}

fn keys_of(name: &str, dir: &Path) -> String {
    let dir = dir.display();
    let after = if name == "c" { "after = [\"b\"]\n" } else { "" };
    format!(
        "install = [{{ from = \"{name}\", to = \"{dir}/etc/{name}\" }}]\n\
         reload = [\"sh\", \"-c\", \"cd {dir}/etc; grep -rs . {name} > ../{name}; echo $(sort ../{name}) >> ../{name}.loads\"]\n\
         verify = [\"sh\", \"-c\", \"test ! -e {dir}/dead && ! grep -q {BAD} {dir}/{name}\"]\n\
         settle = \"0s\"\ndebounce = \"0s\"\n{after}"
    )
}

/// Returns the value of a version of the only secret.
pub(super) fn value_of(version: &str) -> String {
    format!("password-{version}")
}

fn read_all(root: &Path) -> Files {
    let (mut files, mut rest) = (Files::new(), vec![root.to_owned()]);
    while let Some(directory) = rest.pop() {
        for path in directory.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                rest.push(path);
            } else {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                files.insert(name, std::fs::read_to_string(&path).unwrap());
            }
        }
    }
    files
}

/// The way from a node to the leader.
pub(super) struct Connection<'a> {
    /// `None` while it is lost.
    pub(super) leader: Option<&'a Leader>,
    pub(super) broken: Option<Promise>,
    /// What a server that is behind passes off as the current target.
    pub(super) stale: Option<Target>,
    pub(super) acknowledged: &'a RefCell<Option<Report>>,
}

impl Servers for Connection<'_> {
    /// No target arrives during an attempt.
    async fn superseded(&self, _: u64) {
        std::future::pending().await
    }

    async fn fetch(&self, wc: &WorkingCopy, targets: &Targets) -> Result<bool, UpdateError> {
        for (repo, target) in targets {
            let store = wc.objects(repo)?;
            if store.reader()?.contains(target.commit) {
                continue;
            }
            let Some(leader) = self.leader else { return Ok(false) };
            let view = leader.view();
            let known = &view.repos[&repo.parse().unwrap()];
            let haves: Vec<_> = wc.base(repo)?.map(|base| base.commit).into_iter().collect();
            let request =
                fetch_request(&FetchRequest { wants: &[target.commit], haves: &haves, ..FetchRequest::default() });
            let (refs, mut answer) = (AdvertisedRefs { refs: &known.refs, head: &known.record.head_ref }, Vec::new());
            upload_pack::serve(&known.store, refs, Version::V2, &mut &*request, &mut answer, &Default::default())
                .unwrap();
            read_fetch_response(&mut &*answer, &store, &PackLimits::unlimited(), &mut |_| {}).unwrap();
        }
        Ok(true)
    }

    async fn reverts(&self, repo: &str, after: u64, upto: u64) -> Result<Vec<Revert>, UpdateError> {
        let mut reverts =
            self.leader.ok_or_else(|| lost(repo))?.reverts(&repo.parse().unwrap(), (after, upto)).unwrap();
        if self.broken == Some(Promise::Revert) {
            reverts.clear();
        }
        Ok(reverts)
    }

    async fn commit(&self, repo: &str, revision: u64) -> Result<String, UpdateError> {
        let leader = self.leader.ok_or_else(|| lost(repo))?;
        Ok(leader.revision(&repo.parse().unwrap(), revision.max(1)).unwrap().unwrap().commit.to_string())
    }

    async fn clearance(&self, _: &str, _: &ClearanceRequest) -> Result<Clearance, ClientError> {
        Ok(Clearance { unreviewed: Vec::new(), is_final: true })
    }

    async fn send_facts(&self, _: &str, _: &FirstFacts) -> Result<bool, ClientError> {
        Ok(false)
    }

    async fn current_target(&self, node: &str) -> Result<Option<Target>, UpdateError> {
        let current = self.leader.and_then(|leader| leader.target(&node.parse().unwrap())).map(|one| one.target);
        Ok(self.stale.clone().or(current))
    }

    async fn acknowledge(&self, reporter: &Reporter, _: u64) -> bool {
        if self.leader.is_some() {
            self.acknowledged.replace(reporter.subscribe().borrow().report());
        }
        self.leader.is_some()
    }

    async fn changes(&self, node: &str, request: &ChangesRequest) -> Option<NodeChanges> {
        let mut changes = self.leader?.changes(&node.parse().unwrap(), request).unwrap();
        if matches!(self.broken, Some(Promise::Alone | Promise::Spared)) {
            changes.commits = None;
        }
        Some(changes)
    }

    async fn secret(&self, _: &str, request: &SecretFetch) -> Option<Result<SecretBytes, ClientError>> {
        self.leader.map(|_| Ok(SecretBytes(value_of(&request.version).into_bytes())))
    }
}

fn lost(repo: &str) -> UpdateError {
    UpdateError::Answer { repo: repo.to_owned(), reason: "the connection is lost".into() }
}
