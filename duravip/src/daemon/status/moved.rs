//! What the commands `move` and `drain` have moved. Where hooks are required, an address has moved only once they have
//! succeeded, so the commands wait for that, and fail otherwise. The same holds for the test of its ports. A move that
//! fails leaves no new pin, which would repeat the outage after every `retry_after`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use duravip_core::assign::Reason;
use duravip_core::{AdminCommand, Member, MemberId, Placement};
use ec_daemon::control::Failure;
use ec_wire::daemons::duravip::{AddressState, Done, Move, Ownership, Simulation, Vip};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::control::ControlService;
use super::{StatusQuery, name, reason_text};

/// How long `move` waits for the new owner if no hook is required. Other hooks may take longer.
const PATIENCE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the commands wait for required hooks, which usually end long before by their own timeouts.
const HOOK_PATIENCE: Duration = Duration::from_secs(600);
const HOOK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A command makes members forget their failures. Until the leader has their reports, it shows the former ones.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// Far more than an election takes.
const LEADER_PATIENCE: Duration = Duration::from_secs(10);

/// The answer to `move`. That of a former release has no moves.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Moved {
    #[serde(flatten)]
    pub done: Done,
    /// The address and those that move with it.
    pub moves: Vec<Move>,
    /// Whether the new owner has been given the address yet.
    pub arrived: bool,
}

/// The answer to `drain`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Drained {
    #[serde(flatten)]
    pub done: Done,
    /// The addresses that no other member may own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unowned: Vec<String>,
}

/// Where a command wants addresses, with the name of a member.
enum Goal {
    On(String),
    Off(String),
}

impl Goal {
    fn is_reached(&self, vip: &Vip) -> bool {
        let is_placed = match self {
            Self::On(target) => vip.owner.as_ref() == Some(target),
            Self::Off(drained) => vip.owner.as_ref().is_some_and(|owner| owner != drained),
        };
        is_placed && !matches!(vip.state, AddressState::Pending | AddressState::Failing | AddressState::Unreachable)
    }

    /// Whether an address that has not reached the goal is not on its way there either.
    fn is_missed(&self, vip: &Vip, ownership: &Ownership) -> bool {
        let has_reason = |reason| vip.why.as_deref() == Some(reason_text(reason));
        let has_turned_back = match (self, &vip.owner) {
            (_, None) => false,
            (Self::On(target), Some(owner)) => owner != target && !has_reason(Reason::Pinned),
            (Self::Off(drained), Some(owner)) => {
                owner == drained && (has_reason(Reason::LastSuccess) || has_reason(Reason::BlockedPorts))
            }
        };
        has_turned_back || ownership.at_rest == Some(true) && vip.state != AddressState::Pending
    }

    fn failure(&self, vip: &Vip, ownership: &Ownership) -> Failure {
        let Vip { address, state, .. } = vip;
        let place = match &vip.owner {
            Some(owner) => format!("it is {state} on {owner}"),
            None => "it has no owner".to_owned(),
        };
        let hooks: String = ownership.failed_hooks.iter().map(|why| format!("; hook failed for {why}")).collect();
        let (what, hint) = match self {
            Self::On(target) if vip.owner.as_ref() == Some(target) => (
                format!("{address} has moved to {target}, but is not served there"),
                format!("it is not pinned there; `duravip explain {address}` says what has failed"),
            ),
            Self::Off(drained) if vip.owner.as_ref().is_some_and(|owner| owner != drained) => (
                format!("{address} has left {drained}, but is not served"),
                format!("do not stop {drained} yet: `duravip explain {address}` says what has failed"),
            ),
            Self::On(target) => (
                format!("{address} has not moved to {target}"),
                format!("it is not pinned there; `duravip explain {address}` says what has failed"),
            ),
            Self::Off(drained) => (
                format!("no other node has taken {address} from {drained}"),
                format!(
                    "do not stop {drained} yet: repeat the command once the cause is fixed, or run `duravip undrain \
                     {drained}`"
                ),
            ),
        };
        Failure::new(format!("{what}: {place}{hooks}")).hint(hint).code("not-moved")
    }
}

/// What a failed move has done to the pin from before.
enum FormerPin {
    /// There was none, it is restored, or a later command has replaced it.
    Settled,
    /// It names the target of the move, and stays.
    OnTarget,
    Lost(MemberId),
}

impl ControlService {
    /// Moves and pins an address. `before` is this member before the command.
    pub(super) async fn move_address(
        self,
        before: Box<Member>,
        address: IpAddr,
        to: MemberId,
    ) -> Result<Moved, Failure> {
        let done = self.send_order(AdminCommand::Move(address, to)).await?;
        let failure = match self.follow_move(&before, address, to, done).await {
            Ok(moved) => return Ok(moved),
            Err(failure) => failure,
        };
        Err(match self.restore_pin(&before, primary_of(&before, address), to).await {
            Ok(FormerPin::Settled) => failure,
            Ok(FormerPin::OnTarget) => {
                failure.hint(format!("its earlier pin stays; `duravip explain {address}` says what has failed"))
            }
            Ok(FormerPin::Lost(former)) => {
                let node = name(&before, former);
                failure.hint(format!("it is no longer pinned to {node}: run `duravip move {address} to {node}`"))
            }
            Err(why) => failure.hint(format!("it may still be pinned ({why}): run `duravip unpin {address}`")),
        })
    }

    /// Removes the pin of a failed move. If the address is back where it was pinned before, it is pinned there again.
    async fn restore_pin(&self, before: &Member, primary: IpAddr, failed: MemberId) -> Result<FormerPin, Failure> {
        let now = self.snapshot().await?.member;
        // A later command may have replaced the pin.
        if now.table().header.admin.pins.get(&primary) != Some(&failed) {
            return Ok(FormerPin::Settled);
        }
        let former = before.table().header.admin.pins.get(&primary).copied();
        if former == Some(failed) {
            return Ok(FormerPin::OnTarget);
        }
        if let Some(former) = former
            && now.table().owner(primary) == Some(former)
            && self.send_order(AdminCommand::Move(primary, former)).await.is_ok()
        {
            return Ok(FormerPin::Settled);
        }
        self.send_order(AdminCommand::Unpin(primary)).await?;
        Ok(former.map_or(FormerPin::Settled, FormerPin::Lost))
    }

    /// Waits for a move that the leader has accepted.
    async fn follow_move(&self, before: &Member, address: IpAddr, to: MemberId, done: Done) -> Result<Moved, Failure> {
        let table = before.table();
        let describe = |address: &IpAddr| Move {
            address: address.to_string(),
            from: table.owner(*address).map(|owner| name(before, owner)),
            to: Some(name(before, to)),
            why: reason_text(Reason::Pinned).into(),
        };
        let unit = table.spec.vips.keys().filter(|other| primary_of(before, **other) == primary_of(before, address));
        let moves: Vec<Move> = unit.map(describe).collect();
        if self.may_have_required_hooks() || self.has_ports() || self.owner_check_interval().is_some() {
            // A follower that no member can serve together with the others stays without an owner.
            let served = moves.iter().filter(|one| one.from.is_some()).map(|one| one.address.clone());
            self.wait_for(&Goal::On(name(before, to)), served.chain([address.to_string()]).collect()).await?;
            return Ok(Moved { done, moves, arrived: true });
        }

        let deadline = Instant::now() + PATIENCE;
        loop {
            let arrived = self.snapshot().await?.member.table().owner(address) == Some(to);
            if arrived || Instant::now() >= deadline {
                return Ok(Moved { done, moves, arrived });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the addresses that a drain would leave without an owner, as far as a leader answers.
    pub(super) async fn addresses_only_on(&self, before: &Member, drained: MemberId) -> Vec<String> {
        let query = StatusQuery::Without(name(before, drained));
        let simulation: Simulation = self.query_leader(before, &query).await.unwrap_or_default();
        simulation.moves.into_iter().filter(|one| one.to.is_none()).map(|one| one.address).collect()
    }

    /// Waits for a drain that the leader has accepted. `before` is this member before the command.
    pub(super) async fn follow_drain(
        &self,
        before: &Member,
        drained: MemberId,
        unowned: &[String],
    ) -> Result<(), Failure> {
        let has_hooks = self.may_have_required_hooks();
        if !has_hooks && !self.has_ports() {
            return Ok(());
        }
        let addresses = before.table().owned_by(drained).map(|(address, _)| address.to_string());
        let mut addresses: BTreeSet<String> = addresses.collect();
        // Without required hooks, an address that no other member may own is only a warning.
        for address in unowned.iter().filter(|_| !has_hooks) {
            addresses.remove(address);
        }
        self.wait_for(&Goal::Off(name(before, drained)), addresses).await
    }

    fn has_ports(&self) -> bool {
        !self.config.borrow().ports.is_empty()
    }

    /// The longest interval of the checks with `owner_only`, which forget a failure only at their next turn.
    fn owner_check_interval(&self) -> Option<Duration> {
        let config = self.config.borrow();
        config.checks.values().filter(|check| check.owner_grace.is_some()).map(|check| check.interval.get()).max()
    }

    /// A witness does not know the hooks of the other members.
    fn may_have_required_hooks(&self) -> bool {
        let config = self.config.borrow();
        let is_witness = config.core.spec.members.get(&config.me).is_some_and(|member| member.witness);
        is_witness || !config.core.hooks.longest_timeout.is_zero()
    }

    async fn wait_for(&self, goal: &Goal, addresses: BTreeSet<String>) -> Result<(), Failure> {
        let started = Instant::now();
        let report_delay = REPORT_DELAY + self.owner_check_interval().unwrap_or_default();
        loop {
            let ownership = self.ownership().await?;
            let wanted = ownership.vips.iter().filter(|vip| addresses.contains(&vip.address));
            let open: Vec<&Vip> = wanted.filter(|vip| !goal.is_reached(vip)).collect();
            let Some(first) = open.first() else { return Ok(()) };
            let is_missed = open.iter().all(|vip| goal.is_missed(vip, &ownership));
            if is_missed && started.elapsed() >= report_delay || started.elapsed() >= HOOK_PATIENCE {
                return Err(goal.failure(first, &ownership));
            }
            sleep(HOOK_POLL_INTERVAL).await;
        }
    }

    /// The addresses as the leader knows them, if necessary after an election.
    async fn ownership(&self) -> Result<Ownership, Failure> {
        let deadline = Instant::now() + LEADER_PATIENCE;
        while Instant::now() < deadline {
            let member = self.snapshot().await?.member;
            if let Some(ownership) = self.query_leader(&member, &StatusQuery::Show).await {
                return Ok(ownership);
            }
            sleep(HOOK_POLL_INTERVAL).await;
        }
        Err(Failure::new("the leader has accepted the command, and no longer answers")
            .hint("`duravip show` shows whether the command took effect")
            .code("timeout"))
    }
}

fn primary_of(member: &Member, address: IpAddr) -> IpAddr {
    match member.table().spec.vips.get(&address).map(|vip| vip.placement) {
        Some(Placement::Follows(primary)) => primary,
        _ => address,
    }
}
