//! Brings the blocks to where they act on this node: the file, lookups, and the firewall. Also saves them, and logs
//! the findings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ec_wire::sync::blocking;
use tokio_util::sync::CancellationToken;

use crate::block_set::BlockSet;
use crate::firewall::{Firewall, Wanted};
use crate::service::findings::{CODES, FIREWALL, LOG_UNREADABLE, NEVER_MATCHED, UNDELIVERED};
use crate::service::{Service, saved};
use crate::settings::Settings;

/// How often blocks are checked for their end, and the firewall for changes by other programs.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often the recent events are saved, and the file is written again in case it was removed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Blocks, logins and watched addresses that are saved within a few milliseconds.
const SMALL_STATE: usize = 2_000;
/// After saving, a larger state is not saved for so many times what that took.
const SAVE_IDLE_FACTOR: u32 = 10;
/// Changes that follow each other are handled together, after a pause as long as the work, up to this.
const MAX_PAUSE: Duration = Duration::from_millis(500);
const FINDINGS_INTERVAL: Duration = Duration::from_secs(2);

/// Waits for the first configuration, which says which blocks may be on the list. False after a stop.
pub async fn configured(service: &Service, stop: &CancellationToken) -> bool {
    loop {
        let reconfigured = service.reconfigured.notified();
        if !service.settings().version.is_empty() {
            return true;
        }
        if stop.run_until_cancelled(reconfigured).await.is_none() {
            return false;
        }
    }
}

/// Runs `work` on the blocking pool after every change of the blocks, and in between. Returns its state at the stop.
async fn repeat<T: Send + 'static>(
    service: Arc<Service>,
    stop: CancellationToken,
    mut state: T,
    work: fn(&mut T, &Service),
) -> Option<T> {
    let mut changes = service.blocks_changed.subscribe();
    configured(&service, &stop).await;
    while !stop.is_cancelled() {
        let (service, started) = (service.clone(), Instant::now());
        let step = blocking(move || {
            work(&mut state, &service);
            state
        });
        state = step.await.ok()?;
        let next = async {
            if changes.has_changed().unwrap_or(false) {
                tokio::time::sleep(started.elapsed().min(MAX_PAUSE)).await;
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
        };
        stop.run_until_cancelled(next).await;
    }
    Some(state)
}

/// Keeps the file and the list for lookups.
pub async fn publish(service: Arc<Service>, stop: CancellationToken) {
    let step = |progress: &mut Progress, service: &Service| {
        if progress.is_due(service) {
            // First, so that a block that was seen survives a crash.
            if !is_large(service) {
                saved::save_alarms(service);
            }
            service.publish_blocks();
        }
    };
    repeat(service, stop, Progress::new(), step).await;
}

/// Saves a state that is too large to be saved before every block.
pub async fn save_large_state(service: Arc<Service>, stop: CancellationToken) {
    let step = |(progress, idle_until): &mut (Progress, Instant), service: &Service| {
        let started = Instant::now();
        if started >= *idle_until && is_large(service) && progress.is_due(service) {
            saved::save_alarms(service);
            *idle_until = Instant::now() + started.elapsed() * SAVE_IDLE_FACTOR;
        }
    };
    repeat(service, stop, (Progress::new(), Instant::now()), step).await;
}

fn is_large(service: &Service) -> bool {
    let usage = service.with_alarms(|alarms, _| alarms.usage());
    usage.watched + usage.blocks + usage.logins > SMALL_STATE
}

/// The version of the blocks that a task has handled.
struct Progress {
    version: Option<u64>,
    refresh: Instant,
}

impl Progress {
    fn new() -> Self {
        Self { version: None, refresh: Instant::now() }
    }

    /// True once after a change of the blocks, and every [`REFRESH_INTERVAL`].
    fn is_due(&mut self, service: &Service) -> bool {
        let (version, now) = (Some(service.with_alarms(|alarms, now| alarms.version(now))), Instant::now());
        let is_due = std::mem::replace(&mut self.version, version) != version || now >= self.refresh;
        if is_due {
            self.refresh = now + REFRESH_INTERVAL;
        }
        is_due
    }
}

/// Keeps the firewall, which does not wait for the disk.
pub async fn keep_firewall(service: Arc<Service>, stop: CancellationToken) {
    let data = service.data.clone();
    let Ok(firewall) = blocking(move || Firewall::new(&data)).await else { return };
    let keeper = Keeper {
        firewall,
        wanted: Wanted::default(),
        settings: Arc::new(Settings::none()),
        interfaces: Arc::default(),
        version: None,
    };
    let Some(Keeper { firewall, .. }) = repeat(service, stop, keeper, Keeper::step).await else { return };
    if let Ok(Err(error)) = blocking(move || firewall.stop()).await {
        tracing::warn!(%error, "the firewall keeps its blocks");
    }
}

struct Keeper {
    firewall: Firewall,
    /// Made from these settings, these addresses of nodes, and this version of the blocks.
    wanted: Wanted,
    settings: Arc<Settings>,
    interfaces: Arc<BlockSet>,
    version: Option<u64>,
}

impl Keeper {
    fn step(&mut self, service: &Service) {
        let settings = service.settings();
        let interfaces = service.with_alarms(|alarms, _| alarms.interfaces());
        if !Arc::ptr_eq(&settings, &self.settings) || !Arc::ptr_eq(&interfaces, &self.interfaces) {
            self.wanted.configure(&settings, &interfaces);
            self.interfaces = interfaces;
            (self.settings, self.version) = (settings, None);
        }
        let blocks = service.with_alarms(|alarms, now| {
            let version = Some(alarms.version(now));
            let has_changed = std::mem::replace(&mut self.version, version) != version;
            has_changed.then(|| alarms.in_effect(now).map(|(block, entry)| (block, entry.until)).collect::<Vec<_>>())
        });
        if let Some(blocks) = blocks {
            self.wanted.set_blocks(&blocks);
        }
        let problems = self.firewall.keep(&self.wanted, service.wall_clock());
        service.problems.set(FIREWALL, "", (!problems.is_empty()).then(|| problems.join("; ")));
        service.problems.set(FIREWALL, "rules", self.firewall.lacks_rules());
    }
}

/// Counts the findings for the metrics, and logs each kind when it appears.
pub async fn report_findings(service: Arc<Service>, stop: CancellationToken) {
    let mut logged = BTreeSet::new();
    while stop.run_until_cancelled(tokio::time::sleep(FINDINGS_INTERVAL)).await.is_some() {
        let reading = service.clone();
        let findings = blocking(move || reading.findings()).await.unwrap_or_default();
        for code in CODES {
            let of_kind: Vec<_> = findings.iter().filter(|finding| finding.code == code).collect();
            service.metrics.set_findings(code, of_kind.len());
            // Readers and deliveries log their own, and every series begins without a match.
            if of_kind.is_empty() || [LOG_UNREADABLE, UNDELIVERED, NEVER_MATCHED].contains(&code) {
                logged.remove(code);
            } else if logged.insert(code) {
                of_kind.iter().for_each(|finding| tracing::warn!(code, "{}", finding.message));
            }
        }
    }
}
