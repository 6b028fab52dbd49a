//! Keeps this server's own trust up to date, and does its part of a rotation of the CA.

use std::sync::Arc;
use std::time::Duration;

use ec_daemon::client::{ApiClient, Credentials};
use ec_daemon::identity::{IdentityError, Trusted};
use ec_daemon::os::files;
use ec_daemon::program_trust;
use ec_wire::authority::Trust;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ecconfigd_api::app::App;
use ecconfigd_replica::access::Advanced;
use tokio::time::Instant;

use super::own_certificate::voter_urls;
use crate::setup::data_dir::CA_FILE;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the programs of this machine are compared with the cluster's CAs.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a leader tries to fetch the key of a new CA before it makes another one.
const KEY_LOST_AFTER: Duration = Duration::from_secs(10);
/// Two certificates have a few kilobytes.
const CA_LIMIT_BYTES: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
enum TrustError {
    #[error(transparent)]
    Core(#[from] ecconfigd_replica::error::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Client(#[from] ec_wire::ClientError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Runs until shutdown.
pub(super) async fn run(app: Arc<App>) {
    let key_uses = app.accounts.key_uses.record(&app.core);
    let token_uses = app.accounts.token_uses.record(&app.core);
    let work = async { tokio::join!(follow(&app), report(&app), rotate(&app), key_uses, token_uses) };
    app.draining.run_until_cancelled(work).await;
}

async fn follow(app: &Arc<App>) {
    let mut stored = None;
    let mut failure = String::new();
    loop {
        let result =
            if app.core.quorum().is_isolated() { ask_voters(app).await } else { store(app, &mut stored).await };
        log_once(&mut failure, "the trusted CAs are not up to date", result);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Reports the programs of this machine, which may have no agent.
async fn report(app: &App) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let identity = app.identity.clone();
        if let Ok(programs) = blocking(move || program_trust::of_machine(&identity)).await {
            app.record_programs(app.core.node_name(), &programs).await;
        }
    }
}

/// Writes what the replicated state says to the identity, and to `ca.pem`. `stored` is what was written last.
async fn store(app: &Arc<App>, stored: &mut Option<Trust>) -> Result<(), TrustError> {
    app.core.authority().record_use(app.identity.current().peer()).await?;
    let has_rotated = app.core.authority().view().authority.is_some();
    let trust = app.trust();
    if Trusted::of(&trust) == app.identity.trusted() && (!has_rotated || stored.as_ref() == Some(&trust)) {
        return Ok(());
    }
    // The state may be older than what the agent of this machine has stored, or than the files before a crash.
    app.core.catch_up().await?;
    let shared = app.clone();
    *stored = Some(blocking(move || write(&shared)).await??);
    Ok(())
}

/// Blocks.
fn write(app: &App) -> Result<Trust, IdentityError> {
    let trust = app.trust();
    app.identity.adopt(&trust)?;
    let path = app.core.data_dir().join(CA_FILE);
    if files::read_text(&path).ok().as_ref() != Some(&trust.ca_pem) {
        files::write_atomic(&path, trust.ca_pem.as_bytes(), 0o644)?;
    }
    Ok(trust)
}

/// A server that knows a rotation, but not its newest CA, would refuse every leader: it does not have the leader's new
/// key on record. So it asks the other voters which CA follows the old one. They answer that without a majority.
async fn ask_voters(app: &Arc<App>) -> Result<(), TrustError> {
    let view = app.core.authority().view();
    let Some(old) = view.authority.as_ref().filter(|authority| authority.rotation.is_some()) else { return Ok(()) };
    for voter in voter_urls(&app.core) {
        let client = ApiClient::new(vec![voter], &old.ca.pem, Credentials::None)?;
        let Ok(answer) = client.get_bytes("/api/v1/ca", CA_LIMIT_BYTES).await else { continue };
        let ca_pem = String::from_utf8_lossy(&answer).into_owned();
        // A voter lists the CA of its own certificate first.
        if ca_pem != old.ca.pem && ca_pem.ends_with(&old.ca.pem) {
            let shared = app.clone();
            return Ok(blocking(move || shared.identity.adopt(&Trust { ca_pem, ..shared.trust() })).await??);
        }
    }
    Ok(())
}

async fn rotate(app: &Arc<App>) {
    let mut lacks_key_since = None;
    let mut failure = String::new();
    loop {
        let result = advance(app, &mut lacks_key_since).await;
        log_once(&mut failure, "the rotation of the CA waits", result);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn advance(app: &App, lacks_key_since: &mut Option<Instant>) -> Result<(), TrustError> {
    if app.core.authority().advance().await? == Advanced::Done {
        *lacks_key_since = None;
    } else if lacks_key_since.get_or_insert_with(Instant::now).elapsed() > KEY_LOST_AFTER {
        *lacks_key_since = None;
        app.core.authority().replace_lost_key().await?;
    }
    Ok(())
}

/// Logs a failure unless it was the last one, too. A missing leader is reported elsewhere.
fn log_once(last: &mut String, what: &str, result: Result<(), TrustError>) {
    use ecconfigd_replica::error::Error::{NotDone, Unavailable};
    let why = match result {
        Ok(()) | Err(TrustError::Core(NotDone(_) | Unavailable(_))) => String::new(),
        Err(error) => Chain(&error).to_string(),
    };
    if !why.is_empty() && why != *last {
        tracing::warn!("{what}: {why}");
    }
    *last = why;
}
