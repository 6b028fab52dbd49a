//! Performs the work of [`agent_core`], which decides what is due. [`real_machine`] passes each piece to its effect.
//!
//! Between two steps the effects keep only caches, and the handles of the installation and the download that are under way.
//!
//! Non-goals: knowing which list a step belongs to, or what the agent has done before.

mod accounts;
pub(crate) mod addresses;
mod commands;
mod compare;
mod daemons;
mod downloads;
pub(crate) mod driver;
pub(crate) mod edits;
pub(crate) mod error;
mod evidence;
mod links;
pub(crate) mod moved;
mod node;
mod own_files;
mod packages;
pub(crate) mod persistent_error;
pub(crate) mod plans;
mod queries;
mod real_machine;
mod reload;
mod removal;
mod restart;
mod reverts;
pub(crate) mod runs;
mod setup;
mod sources;
pub(crate) mod stored;
mod switch;
mod tree;
mod units;
pub(crate) mod uplink;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use agent_core::{Heads, InstallEntry};
use ec_client::update::UpdateError;
use ec_wire::SecretFetch;
use ec_wire::sync::{blocking, locked};
use repos::worktree::{Settled, Staged, WorkingCopy};
use tokio::sync::{OwnedMutexGuard, watch};

use self::downloads::Downloads;
use self::edits::Writes;
use self::error::UpdaterError;
use self::plans::Plans;
use self::runs::Runs;
use self::tree::Tree;
use self::uplink::{Reached, Uplink};
use crate::drift::Watched;
use crate::facts::Gatherer;
use crate::install::{Installer, Preview};
use crate::report::Reporter;
use crate::services::crashes::Crashes;
use crate::services::health::Watcher;
use crate::services::turns::Turns;
use crate::stop::Stop;

pub(crate) struct Effects {
    pub(crate) tree: Tree,
    /// The agent's data directory.
    data: PathBuf,
    pub(crate) installer: Arc<Mutex<Installer>>,
    pub(crate) reporter: Reporter,
    uplink: Uplink,
    pub(crate) stop: Stop,
    pub(crate) machine: Option<Machine>,
    /// True when local edits block every update (`autoupdate = "ifunchanged"`).
    pub(crate) only_unchanged: bool,
    /// The timeout of each command of the package manager.
    pub(crate) package_time: Duration,
    pub(crate) downloads: Downloads,
    plans: Plans,
    underway: Underway,
    writes: Writes,
    /// Shared with the probes of the services.
    turns: Turns,
    /// The service whose commands run, and which is not probed meanwhile.
    turn: Option<(String, OwnedMutexGuard<()>)>,
    /// The addresses that this node could serve before it gave way for a restart in an update.
    handed_over: Option<BTreeSet<String>>,
    /// By service: the last count during a hold and its time, unless the service was loaded since.
    crashes: BTreeMap<String, (Crashes, Instant)>,
    runs: Runs,
    /// When each service's last reload began: see `EC_RELOADED`.
    reloaded: BTreeMap<String, String>,
    /// The servers that the node has reached before the reloads.
    reached: Option<Reached>,
    /// The value that the servers have refused last.
    refused_secret: Option<SecretFetch>,
    /// The revisions whose daemons were started.
    daemons_at: Heads,
}

/// What only an agent on a real machine has.
pub(crate) struct Machine {
    /// The directory of the node-local files.
    pub(crate) config: PathBuf,
    pub(crate) facts: Arc<Gatherer>,
    pub(crate) watcher: Watcher,
    pub(crate) watched: watch::Sender<Option<Watched>>,
}

/// The handles of an installation.
#[derive(Default)]
struct Underway {
    /// Where checks find the compared files.
    preview: Option<Preview>,
    /// The entries of `install` that were compared. An error is blamed on the service that has its path.
    entries: Vec<InstallEntry>,
    staged: Option<Staged>,
    /// Reinstates the displaced tree while files are installed. It holds the working copy's lock.
    settling: Option<Settling>,
}

type Settling = Pin<Box<dyn Future<Output = Result<Settled, UpdateError>> + Send>>;

/// What the effects share with the rest of the agent.
pub(crate) struct Shared {
    pub(crate) data: PathBuf,
    pub(crate) installer: Arc<Mutex<Installer>>,
    pub(crate) reporter: Reporter,
    pub(crate) uplink: Uplink,
    pub(crate) stop: Stop,
    pub(crate) machine: Option<Machine>,
}

impl Effects {
    pub(crate) fn new(wc: WorkingCopy, node: &str, subcluster: &str, shared: Shared) -> Self {
        let Shared { data, installer, reporter, uplink, stop, machine } = shared;
        Self {
            tree: Tree { wc, node: node.to_owned(), subcluster: subcluster.to_owned() },
            turns: machine.as_ref().map(|machine| machine.watcher.turns()).unwrap_or_default(),
            data,
            installer,
            reporter,
            uplink,
            stop,
            machine,
            only_unchanged: false,
            package_time: Duration::ZERO,
            downloads: Downloads::default(),
            plans: Plans::default(),
            underway: Underway::default(),
            writes: Writes::new(),
            turn: None,
            handed_over: None,
            crashes: BTreeMap::new(),
            runs: Runs::default(),
            reloaded: BTreeMap::new(),
            reached: None,
            refused_secret: None,
            daemons_at: Heads::new(),
        }
    }

    /// Lets the service be probed again whose commands have run last. Only work on commands and units keeps its turn.
    fn without_turn(&mut self) -> &mut Self {
        self.turn = None;
        self
    }

    /// Runs work that reads or changes installed files.
    async fn with_installer<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Installer) -> T + Send + 'static,
    ) -> Result<T, UpdaterError> {
        let installer = Arc::clone(&self.installer);
        let done = blocking(move || work(&mut locked(&installer))).await;
        Ok(done.map_err(UpdateError::Died)?)
    }
}
