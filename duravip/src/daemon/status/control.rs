//! The control socket: answers the commands, with the leader's help where only the leader knows the answer.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use duravip_core::{AdminCommand, AdminReply, MemberId};
use ec_daemon::control::programs::{METRICS, duravip as declared};
use ec_daemon::control::{Failure, Router};
use ec_daemon::subscription::Reporter;
use ec_daemon::telemetry::Exposition;
use ec_wire::daemons::duravip::{
    self as answers, AddressState, Configuration, Debugging, Done, Explanation, Host, Membership, Neighbours, Overview,
    Ownership, Simulation, Stability, Status, Vip,
};
use ec_wire::served_addresses::Shown;
use ec_wire::sync::locked;
use nix::sys::socket::SockProtocol;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::sync::{oneshot, watch};

use super::claimants::{claimants, name_claimant};
use super::history::History;
use super::local;
use super::metrics::Metrics;
use super::moved::Drained;
use super::readiness::Readiness;
use super::symptoms::{self, Onsets};
use super::troubles::{Troubles, Warning};
use super::uptake::{self, Uptake};
use crate::daemon::addresses::lease::Lease;
use crate::daemon::addresses::watcher::mac_text;
use crate::daemon::engine::StableSince;
use crate::daemon::health::checks::Checks;
use crate::daemon::inbox::{Inbox, Input, Snapshot};
use crate::daemon::node_config::NodeConfig;
use crate::daemon::peers::roster::Roster;
use crate::daemon::peers::transport::Contact;
use crate::daemon::status::{self, StatusQuery};
use crate::effects::address_manager::Mode;
use crate::effects::{interfaces, neighbours, netlink};
use crate::sys;

/// Timeout for the leader's reply: a few leases, and acceptable for a person.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of addresses in conflict for which `show` finds out the other host.
const MAX_CLAIMANTS: usize = 64;

/// The state that the commands use.
#[derive(Debug, Clone)]
pub struct ControlService {
    pub node: String,
    pub inbox: Inbox,
    pub config: watch::Receiver<Arc<NodeConfig>>,
    pub subscription: Reporter,
    pub history: History,
    pub metrics: Metrics,
    pub lease: Lease,
    pub checks: Arc<Mutex<Checks>>,
    pub since: Arc<Mutex<StableSince>>,
    pub debug: Arc<AtomicBool>,
    /// The data directory.
    pub data: PathBuf,
    /// Conditions that weaken this member's guarantees.
    pub troubles: Troubles,
    pub onsets: Arc<Mutex<Onsets>>,
    pub roster: Roster,
    pub uptake: Uptake,
}

pub(super) fn stopping() -> Failure {
    Failure::new("the daemon is stopping").code("stopping")
}

/// Runs work that takes milliseconds, for thousands of addresses or because of a system call, without
/// blocking the two threads that serve this process's sockets and timers.
pub(super) fn blocking<T>(run: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(run)
}

/// The commands, which wait for the service.
pub fn router(readiness: &Readiness) -> Router {
    macro_rules! command {
        ($router:expr, $name:expr, $help:expr, $method:ident) => {{
            let readiness = readiness.clone();
            $router.command($name, $help, move |args: Value, _| {
                let readiness = readiness.clone();
                async move { readiness.service().await?.$method(args).await }
            })
        }};
        ($router:expr, $declaration:path, $method:ident) => {
            command!($router, $declaration.name, $declaration.help, $method)
        };
    }
    let router = Router::new();
    let router = command!(router, declared::SHOW, show);
    let router = command!(router, declared::MEMBERS, members);
    let router = command!(router, declared::EXPLAIN, explain);
    let router = command!(router, declared::SIMULATE, simulate);
    let router = command!(router, declared::HISTORY, history);
    let router = command!(router, declared::ARP, arp);
    let router = command!(router, declared::RECOVER, recover);
    let router = command!(router, METRICS, metrics);
    let router = command!(router, "order", "Send a command to the leader", order);
    let router = command!(router, "owned", "Count the addresses of this node", owned);
    let router = command!(router, "debug", "Turns the logging of every event on or off", debug);
    let router = router.command(ec_wire::symptoms::COMMAND, ec_wire::symptoms::HELP, {
        let readiness = readiness.clone();
        move |_: Value, _| answer_symptoms(readiness.clone())
    });
    let router = router.command(ec_wire::daemon_report::COMMAND, ec_wire::daemon_report::HELP, {
        let readiness = readiness.clone();
        let started = tokio::time::Instant::now();
        move |_: Value, _| uptake::answer(readiness.clone(), started)
    });
    // What other nodes may send has names of its own.
    declared::ORDERS.iter().fold(router, |router, declaration| {
        let readiness = readiness.clone();
        router.declare(declaration, move |args: Value, _| {
            let readiness = readiness.clone();
            let mut order = if let Value::Object(given) = args { given } else { Map::new() };
            order.insert("order".into(), declaration.name.into());
            async move { readiness.service().await?.order(order.into()).await }
        })
    })
}

/// A daemon that cannot start has that as its symptom.
async fn answer_symptoms(readiness: Readiness) -> Result<Value, Failure> {
    match readiness.service().await {
        Ok(service) => service.symptoms().await,
        Err(failure) => Ok(json!([symptoms::of_warning(("start".into(), failure.to_string()))])),
    }
}

impl ControlService {
    async fn owned(&self, _: Value) -> Result<Value, Failure> {
        Ok(json!(self.snapshot().await?.member.held().count()))
    }

    pub(in crate::daemon) async fn snapshot(&self) -> Result<Snapshot, Failure> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(Input::Snapshot(sender));
        receiver.await.map_err(|_| stopping())
    }

    async fn show(&self, _: Value) -> Result<Value, Failure> {
        let shown = self.shown().await?;
        Ok(blocking(|| json!(shown)))
    }

    pub(super) async fn shown(&self) -> Result<Shown, Failure> {
        let snapshot = self.snapshot().await?;
        let member = &snapshot.member;
        let of_leader = if status::leads(member) { None } else { self.query_leader(member, &StatusQuery::Show).await };
        Ok(blocking(|| {
            let ownership = of_leader.unwrap_or_else(|| status::show(member, sys::now()));
            let is_deleted = self.config.borrow().core.successors.is_some();
            let has_ports = !self.config.borrow().ports.is_empty();
            let undecided_checks = locked(&self.checks).undecided();
            let unpassed_checks = locked(&self.checks).unpassed();
            Shown {
                overview: self.overview(&snapshot, ownership),
                refusal: self.subscription.problem(),
                is_deleted,
                is_needed: is_deleted && member.voters().contains(&member.id()),
                undecided_checks,
                unpassed_checks,
                has_ports,
                blocked: self.troubles.get(symptoms::BLOCKED),
            }
        }))
    }

    /// Adds what only this member knows. Blocks.
    fn overview(&self, snapshot: &Snapshot, mut ownership: Ownership) -> Overview {
        let member = &snapshot.member;
        if member.leadership().is_none() {
            local::forget_owners(&mut ownership.vips);
            local::add_configured(&mut ownership.vips, &self.config.borrow());
            ownership.members = local::members(snapshot, &self.config.borrow(), &self.roster, sys::now());
        }
        for vip in &mut ownership.vips {
            vip.here = vip.address.parse().is_ok_and(|address| member.holds(address));
        }
        // A leader of an earlier release knows of none.
        if ownership.failed_hooks.is_empty() {
            ownership.failed_hooks = status::failed_hooks(member, sys::now(), |_| true);
        }
        self.name_claimants(&snapshot.contacts, &mut ownership.vips);
        let mut status = self.status(snapshot);
        status.warnings.extend(local::gone_members(status.leader.as_deref(), &self.node, &ownership.members));
        status.warnings.extend(local::differing_configurations(&ownership.members));
        Overview { status, ownership }
    }

    /// Adds the hardware addresses of the hosts that answer for addresses in conflict. Any member can find
    /// them out, so they are not part of the leader's answer.
    fn name_claimants(&self, members: &BTreeMap<MemberId, Contact>, vips: &mut [Vip]) {
        let vips: Vec<&mut Vip> = vips.iter_mut().filter(|vip| vip.state == AddressState::Conflict).collect();
        let contested = vips.iter().filter_map(|vip| Some((vip.address.parse().ok()?, vip.owner.clone())));
        let contested = contested.take(MAX_CLAIMANTS).collect();
        let claimants = claimants(&self.node, &self.config.borrow().clone(), members, &contested);
        for vip in vips {
            let address: Option<IpAddr> = vip.address.parse().ok();
            let (mac, node) = name_claimant(address.and_then(|address| claimants.get(&address)));
            (vip.claimed_by, vip.claimed_by_node) = (Some(mac), Some(node));
        }
    }

    /// The state of this member.
    fn status(&self, snapshot: &Snapshot) -> Status {
        let member = &snapshot.member;
        let now = sys::now();
        let since = *self.since.lock().unwrap_or_else(PoisonError::into_inner);
        let table = member.table();
        let name_of = |id: MemberId| table.spec.members.get(&id).map(|spec| spec.name.clone());
        let partition =
            member.partition().map(|members| members.iter().filter_map(|id| name_of(*id)).collect::<Vec<_>>());
        let lease = member.lease().map(|until| until.since(now).as_millis() as u64);
        let unfenced = !self.lease.is_fenced() && !self.config.borrow().attachments.is_empty();
        let lifetime = self.config.borrow().lifetime().filter(|_| unfenced);
        let mut warnings: Vec<String> = self.troubles(snapshot).into_iter().map(|(_, warning)| warning).collect();
        warnings.extend(unfenced.then(|| self.fallback_warning()));
        warnings.extend(local::warnings(snapshot, &self.config.borrow(), now));
        warnings.extend(local::way_on(snapshot, &self.roster));
        let fenced = self.lease.is_fenced() && !self.lease.is_fence_missing();
        let round_trips_us = local::round_trips_us(snapshot, &self.config.borrow());
        let stable = |at: duravip_core::Time| now.since(at).as_secs();
        Status {
            node: self.node.clone(),
            leader: member.leadership().and_then(|term| name_of(term.leader)),
            term: member.leadership().map(|term| term.number),
            version: table.version.to_string(),
            committed: member.commit().to_string(),
            configuration: Configuration {
                revision: ec_wire::epoch::parts(table.config.revision).1,
                commit: hex::encode(&table.config.commit[..20]),
            },
            lease_ms: lease,
            fence: fenced,
            lifetime_s: lifetime.map(|lifetime| lifetime.as_secs()),
            missing: local::missing(snapshot, &self.config.borrow(), &self.roster, now),
            two_owners_possible: partition.is_some(),
            serves_apart_with: partition,
            stable_s: Stability {
                view: stable(since.view),
                configuration: stable(since.config),
                owners: stable(since.owners),
            },
            checks: self.checks.lock().unwrap_or_else(PoisonError::into_inner).states(),
            warnings,
            sync_us: snapshot.sync_time.map(|sync| sync.as_micros() as u64),
            round_trips_us,
        }
    }

    /// The warnings that need a person. Blocks.
    fn troubles(&self, snapshot: &Snapshot) -> Vec<Warning> {
        let mut warnings = self.troubles.all();
        if self.lease.is_fenced() && self.lease.is_fence_missing() {
            warnings.push(("fence".into(), "the kernel's fence was removed, and cannot be rebuilt".into()));
        }
        warnings.extend(self.refusal().map(|refusal| (symptoms::REFUSED.into(), refusal)));
        warnings.extend(self.checks.lock().unwrap_or_else(PoisonError::into_inner).troubles());
        warnings.extend(local::troubles(snapshot, &self.config.borrow(), &self.data));
        warnings
    }

    async fn symptoms(&self) -> Result<Value, Failure> {
        let snapshot = self.snapshot().await?;
        let awaited = local::way_on(&snapshot, &self.roster).unwrap_or_else(|| {
            match local::missing(&snapshot, &self.config.borrow(), &self.roster, sys::now()).join(" and ") {
                missing if missing.is_empty() => "it cannot reach a majority of its members".into(),
                missing => format!("it cannot reach a majority of its members, and waits for {missing}"),
            }
        });
        let mut current =
            blocking(|| symptoms::current(&snapshot.member, self.troubles(&snapshot), &awaited, sys::now()));
        current.extend(self.check_drain().await);
        Ok(json!(self.onsets.lock().unwrap_or_else(PoisonError::into_inner).lasting(current, sys::now())))
    }

    /// Why the newest configuration is not in use.
    fn refusal(&self) -> Option<String> {
        Some(format!("the newest configuration is refused: {}", self.subscription.problem()?))
    }

    /// The fallback for a hanging guard where there is no fence.
    fn fallback_warning(&self) -> String {
        let config = self.config.borrow();
        match config.lifetime() {
            Some(lifetime) => {
                let routes = config
                    .attachments
                    .values()
                    .any(|attachment| matches!(attachment.mode, Mode::Route | Mode::RouteOnSegment));
                let but = if routes { " (routes stay)" } else { "" };
                format!(
                    "without a fence addresses leave by themselves {} s after their last renewal{but}",
                    lifetime.as_secs()
                )
            }
            None => {
                "without a fence, and with so many addresses, only the guard process removes them if the daemon hangs"
                    .into()
            }
        }
    }

    async fn members(&self, _: Value) -> Result<Value, Failure> {
        let snapshot = self.snapshot().await?;
        let status = blocking(|| self.status(&snapshot));
        let members = match snapshot.member.leadership() {
            Some(_) => status::members(&snapshot.member),
            None => local::members(&snapshot, &self.config.borrow(), &self.roster, sys::now()),
        };
        Ok(json!(Membership { status, members }))
    }

    /// Resolves an address or the name of one.
    fn address(&self, text: &str) -> Result<IpAddr, Failure> {
        if let Ok(address) = text.parse() {
            return Ok(address);
        }
        let config = self.config.borrow().clone();
        let named = config.core.spec.vips.iter().find(|(_, vip)| vip.name.as_deref() == Some(text));
        named.map(|(address, _)| *address).ok_or_else(|| {
            Failure::new(format!("{text} is neither an address nor the name of one")).code("unknown-address")
        })
    }

    fn node(&self, name: &str) -> Result<MemberId, Failure> {
        let id = MemberId::from_name(name);
        let config = self.config.borrow().clone();
        if config.names.contains_key(&id) {
            return Ok(id);
        }
        let names: Vec<&str> = config.names.values().map(String::as_str).collect();
        Err(Failure::new(format!("{name} is not a member"))
            .hint(format!("members are {}", names.join(", ")))
            .code("unknown-node"))
    }

    async fn order(&self, args: Value) -> Result<Value, Failure> {
        #[derive(Deserialize)]
        struct Request {
            order: String,
            #[serde(default)]
            address: String,
            #[serde(default)]
            node: String,
            #[serde(default)]
            maintenance: bool,
        }
        let request: Request = serde_json::from_value(args).map_err(|error| Failure::new(error.to_string()))?;
        let order = match request.order.as_str() {
            "move" => AdminCommand::Move(self.address(&request.address)?, self.node(&request.node)?),
            "unpin" => AdminCommand::Unpin(self.address(&request.address)?),
            "take" => AdminCommand::Take(self.address(&request.address)?),
            "drain" => AdminCommand::Drain(self.node(&request.node)?),
            "undrain" => AdminCommand::Undrain(self.node(&request.node)?),
            "rebalance" => AdminCommand::Rebalance,
            "announce" => AdminCommand::Announce,
            other => return Err(Failure::new(format!("there is no command {other:?}"))),
        };
        if order == AdminCommand::Announce {
            // This node's addresses are announced even without a leader.
            self.inbox.send(Input::AnnounceAll);
        }
        let before = self.snapshot().await?.member;
        if let AdminCommand::Drain(member) = order {
            let unowned = self.addresses_only_on(&before, member).await;
            let done = self.send_order(order).await?;
            if request.maintenance && member == before.id() {
                self.mark_drain().await;
            }
            self.follow_drain(&before, member, &unowned).await?;
            return Ok(json!(Drained { done, unowned }));
        }
        if let AdminCommand::Move(address, to) = order {
            // A task of its own removes the pin of a failed move even if the client has gone.
            let moving = tokio::spawn(self.clone().move_address(before, address, to));
            return Ok(json!(moving.await.map_err(|_| stopping())??));
        }
        let done = self.send_order(order.clone()).await?;
        if order == AdminCommand::Undrain(before.id()) {
            self.unmark_drain();
        }
        Ok(json!(done))
    }

    pub(super) async fn send_order(&self, order: AdminCommand) -> Result<Done, Failure> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(Input::Command(order, sender));
        match tokio::time::timeout(REPLY_TIMEOUT, receiver).await {
            Ok(Ok(AdminReply::Done(version))) => Ok(Done { version: Some(version.to_string()) }),
            Ok(Ok(AdminReply::Refused(why))) => Err(Failure::new(why).code("refused")),
            Ok(Ok(AdminReply::NoLeader)) => {
                Err(Failure::new("there is no leader: no majority of the members can be reached")
                    .hint("`duravip members` shows which members answer")
                    .code("no-leader"))
            }
            Ok(Err(_)) => Err(stopping()),
            Err(_) => Err(Failure::new("no answer from the leader")
                .hint("`duravip show` shows whether the command took effect")
                .code("timeout")),
        }
    }

    async fn require_leader<T: DeserializeOwned>(&self, query: StatusQuery) -> Result<T, Failure> {
        let Snapshot { member, .. } = self.snapshot().await?;
        self.query_leader(&member, &query).await.ok_or_else(|| {
            Failure::new("only the leader knows, and it does not answer")
                .hint("`duravip members` shows the leader")
                .code("no-leader")
        })
    }

    async fn explain(&self, args: Value) -> Result<Value, Failure> {
        let address = self.address(args["address"].as_str().unwrap_or_default())?;
        Ok(json!(self.explanation(address).await?))
    }

    async fn explanation(&self, address: IpAddr) -> Result<Explanation, Failure> {
        let snapshot = self.snapshot().await?;
        let member = &snapshot.member;
        let is_adopted = member.table().entries.contains_key(&address);
        if !is_adopted && !self.config.borrow().core.spec.vips.contains_key(&address) {
            let failure = Failure::new(format!("{address} is not managed")).code("unknown-address");
            return Err(match self.refusal() {
                Some(refusal) => failure.hint(refusal),
                None => failure,
            });
        }
        let without_leader =
            || local::explain_without_leader(&snapshot, &self.config.borrow(), &self.roster, address, sys::now());
        if member.leadership().is_none() {
            return Ok(without_leader());
        }
        if !is_adopted {
            let ownership: Ownership = self.require_leader(StatusQuery::Show).await?;
            let own = status::configuration_text(&self.config.borrow().core.id);
            return Ok(local::explain_unadopted(&self.node, &own, address, &ownership.members));
        }
        let explained: Option<Explanation> = self.query_leader(member, &StatusQuery::Explain(address)).await;
        let Some(mut explained) = explained else { return Ok(without_leader()) };
        if explained.state == Some(AddressState::Conflict) {
            let config = self.config.borrow().clone();
            let owner = explained.owner.clone();
            let claimants = blocking(|| claimants(&self.node, &config, &snapshot.contacts, &[(address, owner)].into()));
            let (mac, node) = name_claimant(claimants.get(&address));
            (explained.claimed_by, explained.claimed_by_node) = (Some(mac), Some(node));
        }
        Ok(explained)
    }

    async fn simulate(&self, args: Value) -> Result<Value, Failure> {
        let node = args["without"].as_str().unwrap_or_default();
        self.node(node)?;
        let simulation: Simulation = self.require_leader(StatusQuery::Without(node.into())).await?;
        Ok(json!(simulation))
    }

    async fn history(&self, args: Value) -> Result<Value, Failure> {
        let count = args["count"].as_u64().unwrap_or(50) as usize;
        Ok(json!(answers::History { node: self.node.clone(), entries: self.history.newest(count) }))
    }

    async fn arp(&self, _: Value) -> Result<Value, Failure> {
        Ok(json!(blocking(|| self.neighbours())?))
    }

    fn neighbours(&self) -> Result<Neighbours, Failure> {
        let config = self.config.borrow().clone();
        let failed = |error: std::io::Error| Failure::new(format!("the neighbours cannot be listed: {error}"));
        let mut socket = netlink::Socket::open(SockProtocol::NetlinkRoute, 0).map_err(failed)?;
        let own = interfaces::all(&mut socket).map_err(failed)?;
        let neighbours = neighbours::all(&mut socket).map_err(failed)?;
        let member_at: BTreeMap<String, &String> = config
            .peers
            .iter()
            .filter_map(|(id, endpoint)| Some((endpoint.host.to_string(), config.names.get(id)?)))
            .collect();
        let mut hosts = Vec::new();
        for interface in own.values().filter(|interface| interface.is_among(&config.interfaces)) {
            hosts.push(Host {
                node: Some(self.node.clone()),
                interface: Some(interface.name.clone()),
                mac: interface.mac.map(mac_text),
                addresses: interface.own.iter().map(|(own, _)| own.to_string()).collect(),
            });
        }
        for (index, host) in neighbours {
            let interface =
                own.values().find(|interface| interface.index == index).map(|interface| interface.name.clone());
            let node = member_at.get(&host.address.to_string()).map(|name| (*name).clone());
            if node.is_some() || config.attachments.contains_key(&host.address) {
                hosts.push(Host {
                    node,
                    interface,
                    mac: Some(mac_text(host.mac)),
                    addresses: vec![host.address.to_string()],
                });
            }
        }
        Ok(Neighbours { hosts })
    }

    async fn debug(&self, args: Value) -> Result<Value, Failure> {
        let on = args["on"].as_bool().unwrap_or(false);
        self.debug.store(on, Ordering::Relaxed);
        Ok(json!(Debugging { debug: on }))
    }

    async fn metrics(&self, _: Value) -> Result<Value, Failure> {
        // Reads /proc.
        Ok(json!(blocking(|| Exposition::Text.encode(self.metrics.render()))))
    }
}
