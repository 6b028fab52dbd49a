//! Publishes the blocks of the alarms: to the other nodes, as a file, as sets of nftables, and as a list for
//! lookups and queries.
//!
//! A node sends its changes to all others at once. One that was down or unreachable asks them for everything,
//! at its start and every few minutes.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cidr_engine::lists::List;
use cluster::control::run_dir;
use cluster::error::Chain;
use cluster::os::files;
use cluster::os::program_error::{ProgramError, succeeded};
use cluster::sync::{blocking, locked};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::alarms::nftables_script;
use crate::service::{Service, saved};

/// In the directory of the sockets: the list for other programs.
const LIST_FILE: &str = "cidr-blocked";
/// How often expired blocks leave the file, and the sets are written again in case another program removed
/// them.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How often the other nodes are asked for what this one has missed.
const PULL_INTERVAL: Duration = Duration::from_secs(300);
/// Blocks in one request.
const MAX_SENT: usize = 1_000;

pub async fn run(service: Arc<Service>, stop: CancellationToken) {
    // The first configuration says which blocks may be on the list, and how many.
    loop {
        let reconfigured = service.reconfigured.notified();
        if !service.settings().version.is_empty() {
            break;
        }
        if stop.run_until_cancelled(reconfigured).await.is_none() {
            return;
        }
    }
    let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
    refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next_pull = Instant::now();
    loop {
        let changed = service.alarms_changed.notified();
        let changes = std::mem::take(&mut *locked(&service.alarm_changes));
        if changes.is_empty() {
            tokio::select! {
                () = stop.cancelled() => return,
                () = changed => {}
                _ = refresh.tick() => {}
            }
        }
        let publishing = service.clone();
        let _ = blocking(move || publish(&publishing)).await;
        for part in changes.chunks(MAX_SENT) {
            let body = serde_json::to_vec(part).unwrap_or_default();
            for (node, error) in service.peers.send_blocked(body.into()).await {
                tracing::debug!(node, error = %Chain(&error), "a node did not take the blocks; it will ask for them");
            }
        }
        if Instant::now() >= next_pull {
            next_pull = Instant::now() + PULL_INTERVAL;
            for entries in service.peers.blocked().await {
                let merging = service.clone();
                let _ = blocking(move || merging.merge_blocked(&entries)).await;
            }
        }
    }
}

/// Blocks on the disk and on `nft`.
fn publish(service: &Service) {
    saved::save_alarms(service);
    let now = service.wall_clock();
    let table = service.settings().cidr.blocked.nftables.clone();
    let (text, script) = {
        let alarms = locked(&service.alarms);
        (alarms.to_text(now), table.map(|table| nftables_script(&table, &alarms.active(now))))
    };
    let path = run_dir().join(LIST_FILE);
    if service.blocked.load().source_digest() != List::digest(text.as_bytes()) || !path.exists() {
        if let Err(error) = files::write_atomic(&path, text.as_bytes(), 0o644) {
            tracing::warn!(error = %Chain(&error), "the list of alarms cannot be written");
        }
        // After the file: a script that has found a block with `cidr lookup` may read that next.
        service.blocked.store(Arc::new(List::parse(text.as_bytes()).list));
    }
    let problem = script.and_then(|script| run_nft(&script).err()).map(|error| match error {
        ProgramError::Io(error) if error.kind() == std::io::ErrorKind::NotFound => {
            "there is no program nft: install nftables".to_owned()
        }
        error => error.to_string(),
    });
    // Repeated every minute, but logged once.
    let known = std::mem::replace(&mut *locked(&service.nftables_problem), problem.clone());
    if let Some(reason) = problem.filter(|problem| known.as_ref() != Some(problem)) {
        tracing::warn!(reason, "the firewall does not have the blocks of alarms");
    }
}

fn run_nft(script: &str) -> Result<(), ProgramError> {
    let mut child = Command::new("nft")
        .args(["--file", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    // If it ends early, its own message says why; and one that nothing waits for would stay as a zombie.
    let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(script.as_bytes()));
    succeeded(&child.wait_with_output()?)?;
    written.map_err(ProgramError::Io)
}
