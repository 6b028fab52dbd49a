//! A member of the cluster: the addresses that it holds, and the groups whose tables decide which it may
//! hold.
//!
//! Three invariants stand between a group and the network, whatever the group does:
//! * An address that the newest table does not assign to this member is removed immediately. Only while the leader
//!   waits for that, a hook may run first.
//! * An address is acquired only under a running lease, and only from a committed version.
//! * When the lease expires, all addresses are removed, and their removal is finished before another lease
//!   begins.

mod checks;
mod hooks;
mod queries;
mod recovery;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use self::checks::Checks;
pub use self::queries::KnownVersions;
use self::recovery::Recovery;
use crate::action::{Action, Event, HardState, Notice};
use crate::config::{Config, NoQuorum};
use crate::group::{Effect, Group, LocalState, TERMS_AHEAD};
use crate::held::{HeldAddresses, HoldState};
use crate::hook_spec::{BindingKey, Outcome, Tenure};
use crate::hooks::Hooks;
use crate::ids::{ConfigId, Incarnation, MemberId, Version};
use crate::message::{
    Access, AdminCommand, AdminReply, GroupId, HookReport, Impairment, Message, Progress, Report, Setback, Unservable,
};
use crate::partition::PartitionState;
use crate::rules::{Rule, enforced};
use crate::time::Time;

/// Retry interval for addresses that the kernel rejected, for example because memory was short or a module
/// was missing.
const KERNEL_RETRY: Duration = Duration::from_secs(30);

/// Interval between probes of addresses that another host answers for, until it has released them.
const CONFLICT_RETRY: Duration = Duration::from_secs(3);

/// The longest that a shutdown waits for the next owners. It is well below the daemon's `HANDOVER_TIMEOUT`.
const MAX_HANDOVER_WAIT: Duration = Duration::from_secs(3);

/// Number of claimed addresses that are probed at a time. The announcements of a former owner may arrive late,
/// with thousands of them.
const MAX_CLAIMED: usize = 64;

#[derive(Clone, Debug)]
pub struct Startup {
    pub me: MemberId,
    /// The state that the previous incarnation left on disk; `None` if the disk is new or was lost.
    pub stored: Option<HardState>,
    /// Must exceed every earlier incarnation, even if the disk was lost; the wall clock in milliseconds
    /// qualifies.
    pub incarnation: Incarnation,
    pub config: Arc<Config>,
    /// Seed of the random delays.
    pub seed: u64,
}

/// Which scans of the table and the held addresses are up to date. With thousands of addresses a scan is
/// repeated only when its result can have changed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Scanned {
    /// The group, table version and commit at the time of the scans.
    at: Option<(GroupId, Version, Version)>,
    /// Held addresses that this member does not own. Only another table adds to them.
    unowned: bool,
    /// Owned addresses that are not held. Removals and new reports add to them as well.
    due: bool,
    /// Whether all owned addresses are installed or unservable.
    installed: bool,
}

impl Scanned {
    const NEVER: Self = Self { at: None, unowned: false, due: false, installed: false };
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    pub(crate) me: MemberId,
    pub(crate) incarnation: Incarnation,
    pub(crate) config: Arc<Config>,
    pub(crate) cluster: Group,
    pub(crate) partition: PartitionState,
    held: HeldAddresses,
    lease: Time,
    /// The lease has expired, and the removal of the addresses may still be in progress.
    lease_expired: bool,
    unservable: BTreeMap<IpAddr, Unservable>,
    impaired: BTreeMap<IpAddr, Impairment>,
    rejected_by_kernel: BTreeSet<IpAddr>,
    /// When the addresses that the kernel rejected are tried again.
    retry_at: Time,
    conflicts: BTreeSet<IpAddr>,
    /// Held addresses for which another host answers, too.
    shared: BTreeSet<IpAddr>,
    /// When these addresses are probed again.
    reprobe_at: Time,
    /// The later incarnation by which others know this member, until its own number is higher.
    known_as: Option<Incarnation>,
    checks: Checks,
    access: Arc<BTreeMap<IpAddr, Access>>,
    proven_checks: BTreeSet<String>,
    report: Arc<Report>,
    /// The table that the report refers to, and that table's configuration.
    report_basis: (Version, GroupId, ConfigId),
    applied: Version,
    installed: Version,
    pub(crate) leaving: bool,
    left: bool,
    announce_requests: u64,
    pub(crate) incarnations: BTreeMap<MemberId, Incarnation>,
    pub(crate) departed: BTreeMap<MemberId, Incarnation>,
    report_stale: bool,
    scan_due: bool,
    scanned: Scanned,
    hooks: Hooks,
    hook_report: Arc<HookReport>,
    setbacks: BTreeMap<IpAddr, Setback>,
    /// Revoked addresses that stay installed while `before_release` runs.
    revoked: BTreeSet<IpAddr>,
    /// Its partition has dissolved, and its tenures still have the numbers of that time.
    pub(crate) has_rejoined: bool,
    started_at: Time,
    /// When a shutdown stops waiting for hooks.
    leave_at: Option<Time>,
    /// When a shutdown stops waiting for the next owners.
    handover_until: Option<Time>,
    recovery: Option<Recovery>,
}

impl Member {
    /// Starts a new incarnation. The caller must have removed the addresses of earlier ones from the
    /// interfaces before it sends anything.
    pub fn new(now: Time, startup: Startup) -> (Self, Vec<Action>) {
        Self::with_tenures(now, startup, Vec::new(), &BTreeMap::new())
    }

    /// The same, with the tenures that earlier incarnations have recorded and not finished, and the outcomes of
    /// their hooks.
    pub fn with_tenures(
        now: Time,
        startup: Startup,
        tenures: Vec<Tenure>,
        outcomes: &BTreeMap<BindingKey, Outcome>,
    ) -> (Self, Vec<Action>) {
        let Startup { me, stored, incarnation, config, seed } = startup;
        let new = HardState {
            incarnation,
            term: 0,
            voted_for: None,
            electorate: crate::electorate::Electorate::new(config.spec.members.keys().copied()),
            electorate_version: Version::ZERO,
            admin: crate::table::AdminState::default(),
            longest_timing: None,
            reserved_term: 0,
        };
        let disk_lost = stored.is_none();
        let mut stored = stored.unwrap_or(new);
        stored.incarnation = Incarnation(incarnation.0.max(stored.incarnation.0 + 1));
        if !enforced(Rule::PersistVote) {
            (stored.term, stored.voted_for, stored.reserved_term) = (0, None, 0);
        }
        let used_term = stored.reserved_term;
        stored.reserved_term = used_term.max(stored.term.saturating_add(TERMS_AHEAD));
        // Terms are durable and promises are not: this voter waits until a promise of its previous
        // incarnation must have expired. Without the disk it does not know its vote either, and waits until
        // all consequences of that vote have expired, too.
        let longest = match stored.longest_timing {
            Some(longest) if config.external_witness => longest,
            Some(longest) => longest.elementwise_max(config.timing),
            None => config.timing,
        };
        let quiet_until = match (enforced(Rule::QuietAfterRestart), disk_lost) {
            (false, _) => now,
            (true, false) => now + longest.promise() + longest.clock_drift(),
            (true, true) => now + longest.release_bound(),
        };
        let stored = Arc::new(stored);
        let incarnation = stored.incarnation;
        let mut cluster =
            Group::new(me, GroupId::Cluster, stored.clone(), config.timing, quiet_until, disk_lost, seed ^ me.0);
        cluster.skip_terms(used_term);
        let mut member = Self {
            me,
            incarnation,
            cluster,
            partition: PartitionState::new(config.spec.no_quorum),
            checks: Checks::new(&config),
            config,
            held: HeldAddresses::default(),
            lease: Time::ZERO,
            lease_expired: false,
            unservable: BTreeMap::new(),
            impaired: BTreeMap::new(),
            rejected_by_kernel: BTreeSet::new(),
            retry_at: Time::NEVER,
            conflicts: BTreeSet::new(),
            shared: BTreeSet::new(),
            reprobe_at: Time::NEVER,
            known_as: None,
            access: Arc::default(),
            proven_checks: BTreeSet::new(),
            report: Arc::new(Report::default()),
            report_basis: (Version::ZERO, GroupId::Cluster, ConfigId::NONE),
            applied: Version::ZERO,
            installed: Version::ZERO,
            leaving: false,
            left: false,
            announce_requests: 0,
            incarnations: BTreeMap::new(),
            departed: BTreeMap::new(),
            report_stale: true,
            scan_due: true,
            scanned: Scanned::NEVER,
            hooks: Hooks::recover(tenures),
            hook_report: Arc::default(),
            revoked: BTreeSet::new(),
            has_rejoined: false,
            started_at: now,
            leave_at: None,
            handover_until: None,
            setbacks: BTreeMap::new(),
            recovery: None,
        };
        member.hooks.configure(&member.config.hooks, &member.held);
        member.hooks.recall(outcomes);
        let mut out = vec![Action::Persist(stored)];
        member.converge(now, false, &mut out);
        (member, out)
    }

    /// Handles one event. The caller must execute the returned actions in order.
    pub fn handle(&mut self, now: Time, event: Event) -> Vec<Action> {
        let mut out = Vec::new();
        if self.left {
            return out;
        }
        // Before anything else: the process may have been suspended beyond the end of the lease.
        self.expire_lease(now, &mut out);
        let mut effects = Vec::new();
        let is_tick = matches!(event, Event::Tick);
        match event {
            Event::Tick => {
                self.cluster.tick(now, &mut effects);
                self.execute(now, GroupId::Cluster, effects, &mut out);
                self.tick_partition(now, &mut out);
                if now >= self.retry_at {
                    self.retry_at = Time::NEVER;
                    self.rejected_by_kernel.clear();
                    self.report_stale = true;
                }
                self.probe_conflicts(now, &mut out);
                self.finish_recovery_if_due(now, &mut out);
            }
            Event::Message(from, incarnation, message) => self.receive(now, from, incarnation, message, &mut out),
            Event::Config(config) => self.configure(now, config),
            Event::Installed(addresses) => self.on_installed(now, &addresses),
            Event::Removed(addresses) => self.set_states(&addresses, HoldState::Removing, None),
            Event::InstallFailed(addresses) => {
                // An address that was lost and cannot be added again has had its hooks.
                addresses.iter().for_each(|address| self.hooks.removing(now, *address, false, &mut out));
                self.set_states(&addresses, HoldState::Installing, None);
                self.rejected_by_kernel.extend(addresses);
                self.retry_at = now + KERNEL_RETRY;
                self.report_stale = true;
            }
            Event::Lost(addresses) => self.on_lost(now, &addresses, &mut out),
            Event::Probed(results) => self.on_probed(now, &results, &mut out),
            Event::Claimed(addresses) => self.on_claimed(&addresses, &mut out),
            Event::Unservable(unservable) => {
                if self.unservable != unservable {
                    self.report_stale = true;
                    // The kernel may accept on the changed interfaces what it rejected before.
                    self.rejected_by_kernel.clear();
                    self.unservable = unservable;
                }
            }
            Event::Impaired(impaired) => {
                self.report_stale |= self.impaired != impaired;
                self.impaired = impaired;
            }
            Event::KnownAs(incarnation) if incarnation > self.incarnation => self.known_as = Some(incarnation),
            Event::KnownAs(_) => {}
            Event::Access(access) => {
                self.access = access;
                self.report_stale = true;
            }
            Event::Checked(name, result) => self.report_stale |= self.checks.record(name, result),
            Event::CheckProven(name, true) => self.report_stale |= self.proven_checks.insert(name),
            Event::CheckProven(name, false) => self.report_stale |= self.proven_checks.remove(&name),
            Event::NetworkAlive => self.partition.record_network_alive(now),
            Event::AdminCommand(number, command) => self.on_command(now, number, command, None, &mut out),
            Event::HookEnded(id, result) => {
                let (hooks, situation) = self.hooks_at(now);
                hooks.ended(id, &result, &situation);
            }
            Event::Recover => self.start_recovery(now, &mut out),
            Event::AbandonRecovery => self.abandon_recovery(&mut out),
            Event::Answered(member) => self.notice_life(member, &mut out),
            Event::Leave => self.leaving = true,
            Event::Persisted(state) => {
                self.cluster.on_persisted(now, &state, &mut effects);
                self.execute(now, GroupId::Cluster, effects, &mut out);
            }
        }
        self.converge(now, is_tick, &mut out);
        out
    }

    /// When the next `Tick` is due, unless another event comes first.
    pub fn wake_at(&self) -> Time {
        if self.left {
            return Time::NEVER;
        }
        let lease = if self.held.is_empty() || self.lease_expired { Time::NEVER } else { self.lease };
        let retries = self.retry_at.min(self.reprobe_at).min(self.hooks.wake_at());
        let recovery = self.recovery.as_ref().map_or(Time::NEVER, |recovery| recovery.until);
        self.cluster.wake_at().min(lease).min(retries).min(recovery).min(self.wake_partition_at())
    }

    pub(crate) fn active(&self) -> &Group {
        self.partition.group().unwrap_or(&self.cluster)
    }

    fn active_mut(&mut self) -> &mut Group {
        match self.partition.group.as_mut() {
            Some(group) => group,
            None => &mut self.cluster,
        }
    }

    pub(crate) fn group_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        match id {
            GroupId::Cluster => Some(&mut self.cluster),
            partition => self.partition.group.as_mut().filter(|group| group.id == partition),
        }
    }

    fn receive(
        &mut self,
        now: Time,
        from: MemberId,
        incarnation: Incarnation,
        message: Message,
        out: &mut Vec<Action>,
    ) {
        let known = self.incarnations.get(&from).copied().unwrap_or_default();
        let ended = self.departed.get(&from).is_some_and(|last| incarnation <= *last);
        if let Message::Departed(ended) = message {
            self.on_departed(now, from, ended);
            return;
        }
        // The envelope rejects replays; late messages of an incarnation that has ended are rejected here.
        if incarnation < known || ended || from == self.me {
            return;
        }
        self.notice_life(from, out);
        if incarnation > known {
            self.incarnations.insert(from, incarnation);
            self.cluster.on_new_incarnation(now, from, incarnation);
            if let Some(partition) = self.partition.group.as_mut() {
                partition.on_new_incarnation(now, from, incarnation);
            }
        }
        match message {
            Message::Group(id, body) => {
                let mut effects = Vec::new();
                if let Some(group) = self.group_mut(id) {
                    group.receive(now, from, incarnation, body, &mut effects);
                }
                self.scan_due = true;
                self.execute(now, id, effects, out);
            }
            Message::Hello(neighbours) => self.partition.hello(now, from, self.me, &neighbours),
            Message::AdminCommand(number, command) => self.on_command(now, number, command, Some(from), out),
            Message::AdminReply(number, reply) => out.push(Action::AdminReply(number, reply)),
            Message::Hook(message) => self.on_hook_message(now, from, message, out),
            Message::Departed(_) => {}
        }
    }

    fn on_departed(&mut self, now: Time, member: MemberId, incarnation: Incarnation) {
        let known = self.incarnations.get(&member).copied().unwrap_or_default();
        if incarnation < known && enforced(Rule::DepartureNamesRun) {
            return;
        }
        self.departed.insert(member, incarnation);
        self.cluster.on_departed(now, member, incarnation);
        if let Some(partition) = self.partition.group.as_mut() {
            partition.on_departed(now, member, incarnation);
        }
    }

    fn configure(&mut self, now: Time, config: Arc<Config>) {
        self.cluster.set_timing(config.timing);
        self.cluster.is_retiring = config.successors.is_some();
        self.checks.configure(&config);
        self.partition.configure(now, config.spec.no_quorum);
        if self.config.hooks != config.hooks {
            self.hooks.configure(&config.hooks, &self.held);
        }
        self.config = config;
        self.rejected_by_kernel.clear();
        self.report_stale = true;
    }

    /// Executes the effects of a group. A lease counts only if it comes from the group whose table is in use.
    pub(crate) fn execute(&mut self, now: Time, id: GroupId, effects: Vec<Effect>, out: &mut Vec<Action>) {
        for effect in effects {
            match effect {
                Effect::Persist(stored) => out.push(Action::Persist(stored)),
                Effect::Send(to, body) => out.push(Action::Send(to, Message::Group(id, body))),
                Effect::Notice(notice) => {
                    if id == GroupId::Cluster {
                        if matches!(notice, Notice::Following(_) | Notice::Leading(_)) {
                            self.rejoin(out);
                        }
                        if notice == Notice::Superseded {
                            self.leave_generation(now, out);
                        }
                        out.push(Action::Notice(notice));
                    }
                }
                // A leader emits its lease with every event; a lease that extends nothing is ignored.
                Effect::Lease(until) if id != self.active().id || !self.extend_lease(now, until, out) => continue,
                Effect::Lease(_) => {}
                Effect::Hook(to, message) if to == self.me => self.on_hook_message(now, to, message, out),
                Effect::Hook(to, message) => out.push(Action::Send(to, Message::Hook(message))),
            }
            self.scan_due = true;
        }
    }

    /// Extends the lease; returns whether it changed.
    fn extend_lease(&mut self, now: Time, until: Time, out: &mut Vec<Action>) -> bool {
        let until = self.limit_partition_lease(until);
        let clean = self.held.none_removing();
        if until <= now || until <= self.lease || (self.lease_expired && !clean && enforced(Rule::ReleaseOnExpiry)) {
            return false;
        }
        self.lease_expired = false;
        self.lease = until;
        out.push(Action::Lease(until));
        true
    }

    fn expire_lease(&mut self, now: Time, out: &mut Vec<Action>) {
        if self.lease_expired || now < self.lease || self.lease == Time::ZERO {
            return;
        }
        self.lease_expired = true;
        if self.held.is_empty() {
            return;
        }
        out.push(Action::Notice(Notice::LeaseExpired));
        if enforced(Rule::ReleaseOnExpiry) {
            let all: Vec<IpAddr> = self.held.addresses().collect();
            self.release(now, all, false, out);
        }
    }

    /// Starts over, because another group's table applies from now on.
    pub(crate) fn reset_scan(&mut self) {
        self.applied = Version::ZERO;
        self.installed = Version::ZERO;
        self.scan_due = true;
        self.scanned = Scanned::NEVER;
    }

    pub(crate) fn cluster_term(&self) -> u64 {
        self.cluster.term()
    }

    fn may_hold(&self, now: Time) -> bool {
        !self.lease_expired && now < self.lease
    }

    fn release(&mut self, now: Time, addresses: Vec<IpAddr>, planned: bool, out: &mut Vec<Action>) {
        let mut off = Vec::new();
        for address in addresses {
            self.revoked.remove(&address);
            self.hooks.removing(now, address, planned, out);
            match self.held.get(address) {
                Some(HoldState::Probing) => self.forget(address),
                Some(HoldState::Installing | HoldState::Installed) => {
                    self.held.set(address, HoldState::Removing);
                    off.push(address);
                }
                Some(HoldState::Removing) | None => {}
            }
        }
        if !off.is_empty() {
            out.push(Action::Remove(off));
        }
    }

    fn forget(&mut self, address: IpAddr) {
        self.held.remove(address);
        self.hooks.touch(address);
        self.report_stale |= self.shared.remove(&address);
        (self.scanned.due, self.scanned.installed) = (false, false);
    }

    fn set_states(&mut self, addresses: &[IpAddr], expected: HoldState, becomes: Option<HoldState>) {
        for address in addresses {
            if self.held.get(*address) == Some(expected) {
                match becomes {
                    Some(state) => self.held.set(*address, state),
                    None => self.forget(*address),
                }
            }
        }
        self.scan_due = true;
    }

    /// Another program has removed addresses: add those that belong here again.
    fn on_lost(&mut self, now: Time, addresses: &[IpAddr], out: &mut Vec<Action>) {
        let mut again = Vec::new();
        for address in addresses {
            if self.held.get(*address) == Some(HoldState::Installed) && self.may_hold(now) {
                self.held.set(*address, HoldState::Installing);
                again.push(*address);
            }
        }
        if !again.is_empty() {
            out.push(Action::Install(again));
        }
    }

    /// Probes addresses that another host has announced: clients may reach either, if it answers for them.
    fn on_claimed(&mut self, addresses: &[IpAddr], out: &mut Vec<Action>) {
        // Those that are known to be shared are probed anyway.
        let is_in_doubt = |address: &&IpAddr| {
            self.held.get(**address) == Some(HoldState::Installed) && !self.shared.contains(*address)
        };
        let claimed: Vec<IpAddr> = addresses.iter().filter(is_in_doubt).take(MAX_CLAIMED).copied().collect();
        if !claimed.is_empty() {
            out.push(Action::Probe(claimed));
        }
    }

    fn on_probed(&mut self, now: Time, results: &[(IpAddr, bool)], out: &mut Vec<Action>) {
        let mut free = Vec::new();
        for (address, answered) in results {
            if self.held.get(*address) != Some(HoldState::Probing) {
                let has_changed = match answered {
                    true => self.holds(*address) && self.shared.insert(*address),
                    // Without a lease the fence drops the answers.
                    false => self.may_hold(now) && (self.conflicts.remove(address) || self.shared.remove(address)),
                };
                if has_changed {
                    self.report_stale = true;
                    self.reprobe_at = self.reprobe_at.min(now + CONFLICT_RETRY);
                }
                continue;
            }
            if !answered && self.may_hold(now) {
                self.held.set(*address, HoldState::Installing);
                free.push(*address);
                continue;
            }
            self.forget(*address);
            if *answered {
                self.reprobe_at = now + CONFLICT_RETRY;
                self.conflicts.insert(*address);
                self.report_stale = true;
            }
        }
        if !free.is_empty() {
            out.push(Action::Install(free));
        }
    }

    /// Probes addresses in conflict again, so that the conflict ends when the other host has released them.
    fn probe_conflicts(&mut self, now: Time, out: &mut Vec<Action>) {
        if now < self.reprobe_at {
            return;
        }
        let answered: Vec<IpAddr> = self.conflicts.union(&self.shared).copied().collect();
        self.reprobe_at = if answered.is_empty() { Time::NEVER } else { now + CONFLICT_RETRY };
        if !answered.is_empty() && self.may_hold(now) {
            out.push(Action::Probe(answered));
        }
    }

    /// Takes a number above that of the later incarnation. To the others, the previous incarnation then ends,
    /// so it must not hold an address any more. It usually has none unless it serves without a quorum, since
    /// no member that rejects its messages grants it a lease.
    fn raise_incarnation(&mut self, now: Time, out: &mut Vec<Action>) {
        let Some(known) = self.known_as.or(self.cluster.is_ignored().then_some(self.incarnation)) else { return };
        if !self.held.is_empty() {
            if self.partition.group().is_some() {
                let all: Vec<IpAddr> = self.held.addresses().collect();
                self.release(now, all, false, out);
            }
            return;
        }
        self.known_as = None;
        // A leader that has accepted the previous incarnation takes this one for a member without addresses.
        self.lease = Time::ZERO;
        self.incarnation = Incarnation(known.0 + 1);
        if let Some(group) = self.partition.group.as_mut() {
            group.set_incarnation(self.incarnation);
        }
        out.push(Action::Persist(self.cluster.set_incarnation(self.incarnation)));
        out.push(Action::Incarnation(self.incarnation));
    }

    fn on_command(
        &mut self,
        now: Time,
        number: u64,
        command: AdminCommand,
        from: Option<MemberId>,
        out: &mut Vec<Action>,
    ) {
        let mut effects = Vec::new();
        let reply = self.active_mut().execute(now, &command, &mut effects);
        self.execute(now, self.active().id, effects, out);
        let leader = self.active().leadership().map(|term| term.leader);
        match (reply, from, leader) {
            (Some(reply), None, _) => out.push(Action::AdminReply(number, reply)),
            (Some(reply), Some(from), _) => out.push(Action::Send(from, Message::AdminReply(number, reply))),
            // Forwarded only once. If the leader changes in the meantime, the operator has to repeat the
            // command.
            (None, None, Some(leader)) => out.push(Action::Send(leader, Message::AdminCommand(number, command))),
            (None, Some(from), _) => out.push(Action::Send(from, Message::AdminReply(number, AdminReply::NoLeader))),
            (None, None, None) => out.push(Action::AdminReply(number, AdminReply::NoLeader)),
        }
        self.scan_due = true;
    }

    /// Runs after every event: applies the table to the network, reports progress, and lets a leader plan,
    /// until a fixed point is reached.
    pub(crate) fn converge(&mut self, now: Time, is_tick: bool, out: &mut Vec<Action>) {
        // Each iteration reacts to changes of the previous one, and a plan is stable under its own result, so
        // this terminates after a few iterations. The limit guards against a defect; the next event would
        // continue from there.
        self.raise_incarnation(now, out);
        self.scan_due |= !self.revoked.is_empty();
        for _ in 0..16 {
            self.apply_table(now, out);
            self.advance_hooks(now, out);
            self.update_report();
            let before = (self.active().table.version, self.active().commit);
            let id = self.active().id;
            let mut effects = Vec::new();
            let progress = self.progress();
            let (report, config) = (self.report.clone(), self.config.clone());
            let local = LocalState { progress, report: &report, config: &config, is_tick };
            self.active_mut().finish(now, local, &mut effects);
            self.execute(now, id, effects, out);
            self.scan_due |= before != (self.active().table.version, self.active().commit);
            if !self.scan_due {
                break;
            }
        }
        self.finish_shutdown(now, out);
    }

    fn progress(&self) -> Progress {
        Progress {
            table_version: self.active().saved_version(),
            applied: self.applied,
            installed: self.installed,
            report: self.report.number,
            leaving: self.leaving,
        }
    }

    /// Removes and acquires addresses according to the table. Called on every event, but scans only what can
    /// have changed.
    fn apply_table(&mut self, now: Time, out: &mut Vec<Action>) {
        if !std::mem::take(&mut self.scan_due) {
            return;
        }
        let group = self.active();
        let (version, current) = (group.table.version, group.is_current());
        let at = Some((group.id, version, group.commit));
        if self.scanned.at != at {
            self.scanned = Scanned { at, ..Scanned::NEVER };
        }
        if !self.scanned.unowned {
            self.scanned.unowned = true;
            self.release_unowned(now, out);
        }
        self.release_prepared(now, out);
        let raising = self.known_as.is_some() && self.partition.group().is_some();
        if !self.scanned.due && self.may_hold(now) && current && !raising {
            self.scanned.due = true;
            self.acquire(out);
        }
        if self.held.none_removing() && self.revoked.is_empty() || !enforced(Rule::ReleaseBeforeAck) {
            self.applied = version;
        }
        if !self.scanned.installed && self.held.all_installed() {
            self.scanned.installed = true;
            let mut held = self.held.ascending();
            let mut handled = |address| held.get(address).is_some() || self.report.unservable.contains_key(&address);
            if self.active().table.owned_by(self.me).all(|(address, _)| handled(address)) {
                self.installed = version;
            }
        }
        let announce = self.active().table.header.admin.announce;
        if announce > self.announce_requests {
            self.announce_requests = announce;
            let installed: Vec<IpAddr> = self
                .held
                .iter()
                .filter(|(_, state)| *state == HoldState::Installed)
                .map(|(address, _)| address)
                .collect();
            if !installed.is_empty() {
                out.push(Action::Announce(installed));
            }
        }
    }

    fn acquire(&mut self, out: &mut Vec<Action>) {
        let group = self.active();
        let mut held = self.held.ascending();
        let due: Vec<(IpAddr, bool)> = group
            .table
            .owned_by(self.me)
            .filter(|(address, entry)| group.may_acquire(entry) && held.get(*address).is_none())
            .filter(|(address, _)| self.config.has_address(*address) && !self.report.unservable.contains_key(address))
            .map(|(address, entry)| (address, entry.probe_first))
            .collect();
        let (mut probe, mut install) = (Vec::new(), Vec::new());
        self.scanned.installed &= due.is_empty();
        for (address, probe_first) in due {
            self.held.set(address, if probe_first { HoldState::Probing } else { HoldState::Installing });
            if probe_first { probe.push(address) } else { install.push(address) }
        }
        if !install.is_empty() {
            out.push(Action::Install(install));
        }
        if !probe.is_empty() {
            out.push(Action::Probe(probe));
        }
    }

    /// Whether a leaving member stays for the next owners, who may have no quorum without it. They could then acquire
    /// its addresses only after forming a partition, and probing. An address may get no owner at all, so the wait
    /// ends after a lease at the latest.
    fn handover_delays_shutdown(&mut self, now: Time) -> bool {
        let group = self.active();
        if self.config.spec.no_quorum == NoQuorum::Stop || group.leadership().is_none() {
            return false;
        }
        let table = &group.table;
        let is_open = match group.leader() {
            // Its departure can overtake the heartbeat with the commit.
            Some(leader) => !leader.peers_have_installed(table.version),
            // The commit needs its vote.
            None => group.commit < table.version || table.entries.values().any(|entry| entry.owner.is_none()),
        };
        let limit = now + group.timing().lease().min(MAX_HANDOVER_WAIT);
        is_open && now < *self.handover_until.get_or_insert(limit)
    }

    /// Finishes the shutdown once this member holds nothing and does not lead work in progress.
    fn finish_shutdown(&mut self, now: Time, out: &mut Vec<Action>) {
        if !self.leaving || self.left || !self.held.is_empty() {
            return;
        }
        let group = self.active();
        let mine = group.table.owned_by(self.me).next().is_some();
        let busy = group.leader().is_some_and(|leader| leader.has_pending_work(group.commit, &group.table));
        if mine || busy || self.hooks_delay_shutdown(now) || self.handover_delays_shutdown(now) {
            return;
        }
        self.left = true;
        let members = self.cluster.table.header.electorate.all_voters();
        let members: BTreeSet<MemberId> = members.into_iter().chain(self.config.spec.members.keys().copied()).collect();
        for member in members.into_iter().filter(|member| *member != self.me) {
            out.push(Action::Send(member, Message::Departed(self.incarnation)));
        }
        out.push(Action::Left);
    }
}
