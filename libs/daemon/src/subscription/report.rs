//! Reports to the cluster about a node's target.
//!
//! Only the latest report of a program is relevant, so there is no queue: a new report replaces one that has
//! not been sent yet.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::snapshot::Shared;
use super::{Settings, Version};
use crate::client::{ApiClient, Call, escape};
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::{NodeReport, ReportState};

/// The longest detail of a report, which is a reason and not a log.
const DETAIL_LIMIT_CHARS: usize = 4000;

/// Sends reports about the configuration in use.
#[derive(Debug, Clone)]
pub struct Reporter {
    shared: Arc<Shared>,
}

impl Reporter {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Why the newest configuration is not in use.
    pub fn problem(&self) -> Option<String> {
        self.shared.problem()
    }

    /// Reports the state of the configuration in use: `Healthy` or `Failed`. Does nothing while none is in
    /// use.
    pub fn report(&self, state: ReportState, detail: impl Into<String>) {
        if let Some(version) = self.shared.running_version() {
            self.shared.report(&version, state, detail.into());
        }
    }
}

/// Delivers reports to the servers. Without servers, when a directory is followed, reports are dropped.
#[derive(Debug)]
pub(super) struct Reports {
    latest: Option<watch::Sender<Option<NodeReport>>>,
}

impl Reports {
    pub(super) fn start(client: Option<ApiClient>, settings: &Settings) -> Self {
        let Some(client) = client else { return Self { latest: None } };
        let (latest, reports) = watch::channel(None);
        let path = format!("/api/v1/nodes/{}/report", escape(&settings.node));
        tokio::spawn(deliver(client, path, reports, settings.stop.clone()));
        Self { latest: Some(latest) }
    }

    pub(super) fn send(&self, settings: &Settings, version: &Version, state: ReportState, detail: String) {
        let (Some(latest), Some(serial)) = (&self.latest, version.serial) else { return };
        let search_path = settings.search_path.as_ref().map(|path| path.directories().to_vec());
        let report = NodeReport {
            program: settings.program.clone(),
            serial,
            repos: version.repos.clone(),
            state,
            detail: detail.chars().take(DETAIL_LIMIT_CHARS).collect(),
            steps: Vec::new(),
            search_path,
            version: ec_wire::version::of_program(),
            time: None,
        };
        latest.send_if_modified(|latest| {
            let changed = latest.as_ref() != Some(&report);
            if changed {
                *latest = Some(report);
            }
            changed
        });
    }
}

async fn deliver(
    client: ApiClient,
    path: String,
    mut reports: watch::Receiver<Option<NodeReport>>,
    stop: CancellationToken,
) {
    let mut backoff = Backoff::default();
    while let Some(Ok(())) = stop.run_until_cancelled(reports.changed()).await {
        loop {
            let Some(report) = reports.borrow_and_update().clone() else { break };
            match post(&client, &path, &report).await {
                Ok(()) => {
                    backoff.reset();
                    break;
                }
                Err(error) if error.is_temporary_for_node() => {
                    tracing::debug!(error = %Chain(&error), "cannot deliver the report, will retry");
                    tokio::select! {
                        () = stop.cancelled() => return,
                        () = tokio::time::sleep(backoff.next_delay()) => {}
                        // A new report ends the delay of the failed one; the loop then sends it.
                        Ok(()) = reports.changed() => reports.mark_changed(),
                    }
                }
                Err(error) => {
                    tracing::warn!(error = %Chain(&error), serial = report.serial, "report refused by the server");
                    break;
                }
            }
        }
    }
}

async fn post(client: &ApiClient, path: &str, report: &NodeReport) -> Result<(), ec_wire::ClientError> {
    // Reports are idempotent, so all servers may be tried.
    let key = format!("{}-{}-{:?}", report.program, report.serial, report.state).to_lowercase();
    let key = format!("{key}-{:08x}", checksum(report.detail.as_bytes()));
    client.send(Call::post(path).json(report)?.idempotency_key(&key)).await.map(drop)
}

/// Distinguishes reports with different details; has no security purpose.
fn checksum(bytes: &[u8]) -> u32 {
    use sha2::{Digest as _, Sha256};
    let digest = Sha256::digest(bytes);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}
