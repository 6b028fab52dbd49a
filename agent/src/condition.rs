//! Sends the condition of this machine to the servers' diagnosis.
//!
//! An unchanged condition is repeated, too. The servers write nothing for it, but a restored cluster learns it again,
//! and two machines with one identity become visible. Each response has the server's time, with which the agent
//! compares its clock.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ec_daemon::client::{ApiClient, Call, escape};
use ec_daemon::control::{self, probe::Probe};
use ec_wire::ClientError;
use ec_wire::backoff::Backoff;
use ec_wire::clock::{self, X_CLOCK};
use ec_wire::diagnosis::Condition;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::{blocking, locked};
use ec_wire::version;
use tokio::time::{Instant, sleep, timeout};

use super::address::AddressCheck;
use crate::install::lost_secrets::LostSecrets;
use ec_client::client::random_key;

const DAEMONS: [&str; 3] = ["duravip", "logd", "cidr"];
const PROGRAMS: [&str; 4] = [super::PROGRAM, DAEMONS[0], DAEMONS[1], DAEMONS[2]];
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A daemon that hangs has a symptom of its own, which should not be delayed.
const VERSION_TIMEOUT: Duration = Duration::from_millis(500);
const REPEAT_INTERVAL: Duration = Duration::from_secs(8);

/// Runs until it is dropped. The agent writes to its data directory and its working copy.
pub(super) async fn report(
    client: ApiClient,
    node: String,
    data: PathBuf,
    wc: PathBuf,
    observed_elsewhere: [Arc<Mutex<Vec<Symptom>>>; 3],
) {
    let path = format!("/api/v1/nodes/{}/condition", escape(&node));
    let instance = random_key();
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let lost = LostSecrets::new(&data);
    let mut address = AddressCheck::new(&node, &wc);
    let mut probe = Probe::new(vec![data, wc]).with_free_space();
    let mut backoff = Backoff::new(Duration::from_millis(500), REPEAT_INTERVAL);
    let mut sent: Option<(Condition, Instant)> = None;
    let mut wrong_clock: Option<Symptom> = None;
    loop {
        let lost = lost.clone();
        let mut symptoms = blocking(move || lost.symptoms()).await.unwrap_or_default();
        symptoms.extend(observed_elsewhere.iter().flat_map(|found| locked(found).clone()));
        symptoms.extend(wrong_clock.clone());
        symptoms.extend(address.symptom().await);
        for daemon in DAEMONS {
            symptoms.extend(old_release(daemon).await);
        }
        let observed = probe.observe(&PROGRAMS, symptoms).await;
        let condition = Condition { instance: instance.clone(), host: host.clone(), ..observed };
        if sent.as_ref().is_none_or(|(last, when)| *last != condition || when.elapsed() >= REPEAT_INTERVAL) {
            let compared = match send(&client, &path, &condition).await {
                Ok(compared) => compared,
                Err(error) => {
                    tracing::debug!(%error, "the condition of this node is sent again");
                    sent = None;
                    sleep(backoff.next_delay()).await;
                    continue;
                }
            };
            if let (None, Some(symptom)) = (&wrong_clock, &compared) {
                tracing::warn!("this machine or its server has a wrong clock: {}", symptom.message);
            }
            wrong_clock = compared;
            backoff.reset();
            sent = Some((condition, Instant::now()));
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Returns a symptom if a daemon still runs an older release than this agent.
async fn old_release(daemon: &str) -> Option<Symptom> {
    let answer = timeout(VERSION_TIMEOUT, control::call(daemon, "version", ())).await.ok()?.ok()?;
    let is_old = answer["cluster_version"].as_u64() < Some(version::NEWEST.into());
    is_old.then(|| Symptom::new(version::OLD_CODE, daemon, version::describe_old(daemon)))
}

/// Returns a symptom if the response shows that this machine or the server has a wrong clock.
async fn send(client: &ApiClient, path: &str, condition: &Condition) -> Result<Option<Symptom>, ClientError> {
    let asked_ms = now_ms();
    let reply = client.send(Call::put(path).json(condition)?.idempotency_key(&random_key())).await?;
    Ok(reply.header(X_CLOCK).and_then(|header| compare_clocks(header, asked_ms..=now_ms())))
}

fn compare_clocks(header: &str, during_ms: RangeInclusive<u64>) -> Option<Symptom> {
    let (server, time_ms) = header.split_once(' ')?;
    let own_lead_ms = -clock::lead_ms(time_ms.parse().ok()?, during_ms);
    let is_wrong = own_lead_ms.unsigned_abs() >= clock::WRONG_MS;
    is_wrong.then(|| Symptom::new(clock::WRONG_CODE, server, clock::describe_lead(own_lead_ms, server)))
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
