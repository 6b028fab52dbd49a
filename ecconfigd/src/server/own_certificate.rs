//! Replaces this server's certificate when it is not valid at the present time.
//!
//! That happens when the clock was ahead when the certificate was issued, or when the server was off for
//! months. The other servers refuse such a certificate, so a voter cannot ask them for another one; but it
//! holds the CA's key and issues one itself, for the key by which the other nodes know it. That certificate is not on
//! record, and the server renews it in the usual way as soon as the cluster accepts changes.
//!
//! A learner does not hold the key. It proves to a voter that it has the certificate's key
//! (`ec_daemon::enroll::reissue`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::client::ServerUrl;
use ec_daemon::enroll::reissue::reissue;
use ec_daemon::enroll::{lock_renewal, refusal_hint};
use ec_daemon::identity::{DEFAULT_VALIDITY, Identity, IdentityError, NodeCert, ReloadingIdentity};
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ec_wire::timestamps;
use ecconfigd_replica::ca_keys;
use ecconfigd_replica::core::Core;
use jiff::Timestamp;
use jiff::tz::Offset;
use tokio_util::sync::CancellationToken;

/// How often the certificate is compared with the clock, which may be set at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause after a failure. Each request to a voter writes to the audit log.
const MAX_PAUSE: Duration = Duration::from_secs(20);

/// CAs are valid from this year on.
const FIRST_YEAR: i16 = 2020;

/// Replaces the certificate whenever the clock shows that it is not valid, until `stop`.
pub(crate) async fn watch(core: Core, identity: Arc<ReloadingIdentity>, stop: CancellationToken) {
    let mut failed = String::new();
    let mut backoff = Backoff::new(CHECK_INTERVAL, MAX_PAUSE);
    let mut pause = CHECK_INTERVAL;
    while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        if is_valid(&identity.current()) {
            backoff.reset();
            pause = CHECK_INTERVAL;
            continue;
        }
        let Some(replaced) = stop.run_until_cancelled(replace(&core, &identity)).await else { return };
        let why = replaced.err().map(|error| describe(&error, &core)).unwrap_or_default();
        if !why.is_empty() && why != failed {
            tracing::error!("this server's certificate is not valid by its clock, and cannot be replaced: {why}");
        }
        pause = if why.is_empty() { CHECK_INTERVAL } else { backoff.next_delay() };
        failed = why;
    }
}

/// The hint in a refusal is for clients. A server cannot enrol.
fn describe(error: &IdentityError, core: &Core) -> String {
    let why = Chain(error);
    match refusal_hint(error) {
        Some(_) => format!("{why}; to use this machine again, run `eccfg node replace {}`", core.node_name()),
        None => why.to_string(),
    }
}

async fn replace(core: &Core, identity: &Arc<ReloadingIdentity>) -> Result<(), IdentityError> {
    let failed = |error: std::io::Error| IdentityError::Invalid { what: "a task".into(), why: error.to_string() };
    let (data, own) = (core.data_dir().to_owned(), identity.clone());
    // A learner has no key of the CA, and that of a voter may be damaged.
    if blocking(move || replace_invalid(&data, &own)).await.map_err(failed)?.is_ok() {
        return Ok(());
    }
    let _lock = lock_renewal(identity)?;
    if is_valid(&identity.current()) {
        return Ok(());
    }
    let fresh = reissue(voter_urls(core), &identity.current()).await?;
    let own = identity.clone();
    blocking(move || own.replace(&fresh)).await.map_err(failed)??;
    tracing::warn!("this server's certificate was not valid at the present time; a voter has issued a new one");
    Ok(())
}

/// The other voters.
pub(super) fn voter_urls(core: &Core) -> Vec<ServerUrl> {
    let voters = core.group().members.into_iter().filter(|member| member.voter);
    let others = voters.filter(|voter| voter.node.as_str() != core.node_name().as_str());
    others.filter_map(|voter| format!("https://{}", voter.address).parse().ok()).collect()
}

fn is_valid(identity: &Identity) -> bool {
    let (peer, now) = (identity.peer(), Timestamp::now());
    // A machine without a working clock boots in 1970 or 2000; its certificate is not what is wrong.
    Offset::UTC.to_datetime(now).year() < FIRST_YEAR || (peer.not_before <= now && now < peer.not_after)
}

/// Issues a certificate with the content of the present one, if that is not valid now.
/// [`IdentityError::Missing`] without the CA's key.
pub(crate) fn replace_invalid(data: &Path, identity: &ReloadingIdentity) -> Result<(), IdentityError> {
    let current = identity.current();
    if is_valid(&current) {
        return Ok(());
    }
    let peer = current.peer();
    let ca = ca_keys::find(data, current.ca_pem())?;
    let key = current.request_with_same_key()?;
    let names = current.names();
    let contents = NodeCert { names, ..NodeCert::new(&peer.node, &peer.subcluster, peer.role) };
    let chain = ca.issue(key.csr_pem(), &contents, DEFAULT_VALIDITY)?;
    identity.replace(&key.into_identity(&chain.pem, current.ca_pem())?)?;
    tracing::warn!(
        from = %timestamps::certificate_date(peer.not_before),
        until = %timestamps::certificate_date(peer.not_after),
        "this server's certificate was not valid at the present time; it has issued a new one to itself"
    );
    Ok(())
}
