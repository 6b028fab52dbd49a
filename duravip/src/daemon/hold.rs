//! Keeps addresses away from a node whose services are not ready, for as long as its agent [orders](Order::hold) that.
//!
//! The member drains itself, so it still votes, and `undrain` on any member ends the hold. A member that starts under a
//! hold reports its addresses as unservable until the table has that drain. A drain by an operator outlasts the hold.
//!
//! The order to [give way](Order::give_way) drains nothing. It lowers the member's rank, so all members can follow it
//! concurrently, and each address keeps an owner.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use duravip_core::{AdminCommand, MemberId};
use ec_daemon::os::files;
use ec_daemon::os::node_files;
use ec_daemon::os::node_orders::Order;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::block_in_place;

use super::inbox::Input;
use super::status::control::ControlService;
use super::status::symptoms::HELD;

const INTERVAL: Duration = Duration::from_millis(250);

/// Kept in `hold.json` of the data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    #[default]
    Free,
    Requested,
    Drained,
    DrainedByOperator,
}

pub struct Hold {
    service: ControlService,
    order: Order,
    file: PathBuf,
    stage: Stage,
    is_withholding: bool,
    give_way: Order,
    /// The addresses for which the event loop knows that order.
    giving_way: BTreeSet<IpAddr>,
}

impl Hold {
    /// Has to be called before the event loop runs.
    pub fn open(service: ControlService) -> Self {
        let order = Order::hold(&node_files::config_dir(), &service.node);
        let give_way = Order::give_way(&node_files::config_dir(), &service.node);
        let file = service.data.join("hold.json");
        let stage = std::fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
        let hold = Self {
            is_withholding: order.get().is_some(),
            service,
            order,
            file,
            stage,
            give_way,
            giving_way: BTreeSet::new(),
        };
        if hold.is_withholding {
            hold.withhold();
        }
        hold
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        loop {
            self.follow_give_way();
            let reason = self.order.get();
            let is_ordered = reason.is_some();
            self.service.troubles.set(HELD, reason.map(|reason| format!("this node stays drained: {reason}")));
            if (is_ordered || self.stage != Stage::Free)
                && let Some((me, is_drained)) = self.standing().await
            {
                self.step(me, is_ordered, is_drained).await;
            }
            if self.is_withholding {
                self.is_withholding = is_ordered && matches!(self.stage, Stage::Free | Stage::Requested);
                self.withhold();
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn step(&mut self, me: MemberId, is_ordered: bool, is_drained: bool) {
        match (is_ordered, self.stage, is_drained) {
            (true, Stage::Free, true) => self.enter(Stage::DrainedByOperator),
            (true, Stage::Free | Stage::Requested, false) => {
                self.enter(Stage::Requested);
                self.send(AdminCommand::Drain(me)).await;
            }
            (true, Stage::Requested, true) => self.enter(Stage::Drained),
            (true, _, true) => {}
            (true, _, false) => match block_in_place(|| self.order.set(None)) {
                Ok(()) => self.service.history.record("hold", "an operator has undrained this node"),
                Err(error) => tracing::debug!(%error, "the order to hold stays, and has no effect"),
            },
            (false, Stage::Requested | Stage::Drained, true) => self.send(AdminCommand::Undrain(me)).await,
            (false, ..) => self.enter(Stage::Free),
        }
    }

    /// This member, and whether it is drained. `None` until it has a leader's table.
    async fn standing(&self) -> Option<(MemberId, bool)> {
        let (sender, receiver) = oneshot::channel();
        self.service.inbox.send(Input::Snapshot(sender));
        let member = receiver.await.ok()?.member;
        let (me, table) = (member.id(), member.table());
        let is_current = member.leadership()? == table.version.term && member.partition().is_none();
        is_current.then(|| (me, table.header.admin.drained.contains(&me)))
    }

    /// The table shows whether it has had an effect.
    async fn send(&self, command: AdminCommand) {
        let (sender, receiver) = oneshot::channel();
        self.service.inbox.send(Input::Command(command, sender));
        let _ = receiver.await;
    }

    fn withhold(&self) {
        let addresses = if self.is_withholding { self.addresses() } else { BTreeSet::new() };
        self.service.inbox.send(Input::Withhold(addresses));
    }

    fn follow_give_way(&mut self) {
        let addresses = if self.give_way.get().is_some() { self.addresses() } else { BTreeSet::new() };
        if addresses != self.giving_way {
            self.giving_way.clone_from(&addresses);
            self.service.inbox.send(Input::GiveWay(addresses));
        }
    }

    fn addresses(&self) -> BTreeSet<IpAddr> {
        self.service.config.borrow().core.spec.vips.keys().copied().collect()
    }

    fn enter(&mut self, stage: Stage) {
        let text = serde_json::to_vec(&stage).expect("a name is valid JSON");
        if std::mem::replace(&mut self.stage, stage) != stage
            && let Err(error) = block_in_place(|| files::write_atomic(&self.file, &text, 0o600))
        {
            tracing::warn!(%error, "after a restart, this node may stay drained");
        }
    }
}
