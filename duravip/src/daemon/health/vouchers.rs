//! Finds out whether new and changed checks have passed on other members, and stores the record of the checks.
//!
//! Members pass on what they have learned, so no leader is needed. Nothing is sent while the record is settled.

use std::time::Duration;

use duravip_core::{MemberId, Vouchers};
use ec_wire::sync::locked;
use tokio::task::JoinSet;

use super::checks::Checks;
use crate::daemon::status::control::ControlService;
use crate::daemon::status::{StatusQuery, present_peers};

const INTERVAL: Duration = Duration::from_millis(250);
/// The members that are asked in one round. They take turns.
const ASKED: usize = 2;

/// Runs until the event loop ends.
pub async fn exchange(service: ControlService) {
    // Bounded by the timeout of a query, which a member of a former release never answers.
    let mut queries = JoinSet::new();
    let mut turn = 0;
    loop {
        Checks::save(&service.checks, &service.troubles);
        tokio::time::sleep(INTERVAL).await;
        while queries.try_join_next().is_some() {}
        if locked(&service.checks).is_settled() {
            continue;
        }
        let Ok(snapshot) = service.snapshot().await else { return };
        locked(&service.checks).vouch(&snapshot.member);
        let peers = present_peers(&snapshot.member);
        for _ in 0..ASKED.min(peers.len()) {
            turn = (turn + 1) % peers.len();
            queries.spawn(learn_from(service.clone(), peers[turn]));
        }
    }
}

async fn learn_from(service: ControlService, peer: MemberId) {
    if let Some(vouchers) = service.query::<Vouchers>(peer, &StatusQuery::Vouchers).await {
        locked(&service.checks).learn(&vouchers);
    }
}
