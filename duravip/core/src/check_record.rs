//! Which version of a check decides about which addresses on one member.
//!
//! A check that has never passed says nothing about a service: it may be mistyped. So a new or changed check is *on
//! trial* until it has passed. Meanwhile a new check is ignored, and the former version of a changed one decides.
//! A check that replaces another one for an address counts as a change of that one.
//!
//! A trial ends when the check passes on this member, or when another member *vouches* for it. A member vouches for an
//! address only if it could serve it under the new checks. A voucher for all addresses of a check lasts, and is passed on.
//! One for only some of them holds just for the moment, or a later change could give it an effect when it is outdated.
//!
//! Invariants:
//! * No change of a check alone leaves an address without a candidate.
//! * An address that is new to this member waits for all its checks.
//!
//! The caller runs the checks, stores the record, and exchanges the [`Vouchers`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::config::{CheckRank, Config};
use crate::ids::MemberId;

/// One version of a check. `D` is what the caller needs to run it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckVersion<D> {
    pub id: CheckId,
    pub rank: Option<CheckRank>,
    pub definition: D,
}

/// A hash of everything that decides whether a check can pass, and of what its failure means.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct CheckId(pub u64);

impl CheckId {
    pub fn of(content: &[u8]) -> Self {
        Self(Sha256::digest(content).iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

/// The result of the version that decides.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CheckResult {
    /// `None` if this version has no result yet. The last result under the same name then stands.
    pub passes: Option<bool>,
    pub rank: Option<CheckRank>,
    /// The addresses about which it decides; `None` for all that name it.
    pub scope: Option<Arc<BTreeSet<IpAddr>>>,
}

/// By the name of a check: its version, and the addresses for which some member has vouched.
pub type Vouchers = BTreeMap<String, (CheckId, BTreeSet<IpAddr>)>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckRecord<D> {
    /// The addresses that its last configuration allowed this member to own.
    addresses: BTreeSet<IpAddr>,
    checks: BTreeMap<String, Standing<D>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Standing<D> {
    configured: CheckVersion<D>,
    /// The addresses that name the check.
    named_by: BTreeSet<IpAddr>,
    deciding: CheckVersion<D>,
    /// The part of `named_by` about which `deciding` decides.
    scope: Arc<BTreeSet<IpAddr>>,
    /// The part of `scope` for which some member has vouched.
    vouched: BTreeSet<IpAddr>,
    /// `deciding` has passed on some member.
    has_passed: bool,
}

impl<D> Default for CheckRecord<D> {
    fn default() -> Self {
        Self { addresses: BTreeSet::new(), checks: BTreeMap::new() }
    }
}

impl<D: Clone> CheckRecord<D> {
    /// Applies a configuration, whose checks have these versions.
    pub fn configure(&mut self, me: MemberId, config: &Config, versions: BTreeMap<String, CheckVersion<D>>) {
        // An address that still waits for a check stays new, even if that check is renamed.
        let mut established = std::mem::take(&mut self.addresses);
        for standing in self.checks.values().filter(|standing| standing.is_awaited()) {
            established.retain(|address| !standing.scope.contains(address));
        }

        let mut named_by: BTreeMap<&String, BTreeSet<IpAddr>> = BTreeMap::new();
        for (address, vip) in config.spec.vips.iter().filter(|(address, _)| config.allows(me, **address)) {
            self.addresses.insert(*address);
            for name in &vip.checks {
                named_by.entry(name).or_default().insert(*address);
            }
        }

        let mut former = std::mem::take(&mut self.checks);
        let dropped: Vec<Standing<D>> =
            former.iter().filter_map(|(name, standing)| standing.dropped(named_by.get(name))).collect();
        for (name, version) in versions {
            let addresses = named_by.remove(&name).unwrap_or_default();
            let inherited = former.remove(&name).or_else(|| predecessor(&dropped, version.id, &addresses).cloned());
            let mut standing = inherited.unwrap_or_else(|| Standing::new(version.clone()));
            // A version goes on deciding about an address that now has it under this name.
            for same in dropped.iter().filter(|old| old.deciding.id == standing.deciding.id) {
                Arc::make_mut(&mut standing.scope).extend(same.scope.iter());
            }
            standing.configure(version, addresses, &established);
            self.checks.insert(name, standing);
        }
    }

    /// Records that a version has passed on this member. Returns whether the record has changed.
    pub fn pass(&mut self, name: &str, id: CheckId) -> bool {
        let Some(standing) = self.checks.get_mut(name) else { return false };
        let ends_trial = standing.configured.id == id && standing.is_on_trial();
        if ends_trial {
            standing.adopt_configured();
            standing.scope = Arc::new(standing.named_by.clone());
        }
        let is_first = standing.deciding.id == id && !standing.has_passed;
        standing.has_passed |= is_first;
        ends_trial || is_first
    }

    /// Vouches for the addresses that this member could own. `passing` names the checks whose configured versions pass
    /// here now. Returns whether the record has changed.
    pub fn vouch(&mut self, passing: &BTreeSet<String>, may_own: impl Fn(IpAddr) -> bool) -> bool {
        let mut ownable: BTreeSet<IpAddr> =
            self.addresses.iter().copied().filter(|address| may_own(*address)).collect();
        for (name, standing) in &self.checks {
            let excludes = standing.configured.rank.is_none() || standing.deciding.rank.is_none();
            if excludes && !passing.contains(name) {
                ownable.retain(|address| !standing.named_by.contains(address));
            }
        }
        let mut has_changed = false;
        for (name, standing) in self.checks.iter_mut().filter(|(_, standing)| !standing.is_settled()) {
            standing.vouched.clear();
            if passing.contains(name) && !standing.is_on_trial() {
                standing.vouched = &ownable & &standing.named_by;
                has_changed |= standing.is_settled();
            }
        }
        has_changed
    }

    /// Accepts another member's vouchers. Returns whether the record has changed.
    pub fn learn(&mut self, vouchers: &Vouchers) -> bool {
        let mut has_changed = false;
        for (name, (id, addresses)) in vouchers {
            if let Some(standing) = self.checks.get_mut(name).filter(|standing| standing.configured.id == *id) {
                has_changed |= standing.accept(addresses);
            }
        }
        has_changed
    }

    pub fn vouchers(&self) -> Vouchers {
        let checks = self.checks.iter();
        checks.map(|(name, standing)| (name.clone(), (standing.deciding.id, standing.vouched.clone()))).collect()
    }

    /// Whether there is nothing left to vouch for or to learn.
    pub fn is_settled(&self) -> bool {
        self.checks.values().all(Standing::is_settled)
    }

    pub fn is_on_trial(&self, name: &str) -> bool {
        self.checks.get(name).is_some_and(Standing::is_on_trial)
    }

    pub fn configured(&self) -> impl Iterator<Item = (&String, &CheckVersion<D>)> {
        self.checks.iter().map(|(name, standing)| (name, &standing.configured))
    }

    pub fn deciding(&self) -> impl Iterator<Item = (&String, &CheckVersion<D>)> {
        self.checks.iter().map(|(name, standing)| (name, &standing.deciding))
    }

    /// Returns what the member has to know of a version's state; `None` if that version does not decide.
    pub fn result(&self, name: &str, id: CheckId, passes: Option<bool>) -> Option<CheckResult> {
        let standing = self.checks.get(name).filter(|standing| standing.deciding.id == id)?;
        let scope = (standing.scope.len() < self.addresses.len()).then(|| standing.scope.clone());
        Some(CheckResult { passes, rank: standing.deciding.rank, scope })
    }
}

impl<D: Clone> Standing<D> {
    fn new(version: CheckVersion<D>) -> Self {
        Self {
            configured: version.clone(),
            named_by: BTreeSet::new(),
            deciding: version,
            scope: Arc::default(),
            vouched: BTreeSet::new(),
            has_passed: false,
        }
    }

    fn configure(&mut self, version: CheckVersion<D>, named_by: BTreeSet<IpAddr>, established: &BTreeSet<IpAddr>) {
        self.configured = version;
        let has_former = !self.is_awaited() && !self.scope.is_disjoint(&named_by);
        if !has_former || self.configured.id == self.deciding.id || self.is_weakened() {
            self.adopt_configured();
        }
        let scope = named_by.iter().filter(|address| self.scope.contains(address) || !established.contains(address));
        self.scope = Arc::new(scope.copied().collect());
        self.vouched.retain(|address| named_by.contains(address));
        self.named_by = named_by;
    }

    /// Returns the check as it stood for the addresses that no longer name it, if it has passed and can exclude a member.
    fn dropped(&self, named_by: Option<&BTreeSet<IpAddr>>) -> Option<Self> {
        let scope = &*self.scope - named_by.unwrap_or(&BTreeSet::new());
        if scope.is_empty() || !self.has_passed || self.deciding.rank.is_some() {
            return None;
        }
        Some(Self { vouched: &self.vouched & &scope, scope: Arc::new(scope), ..self.clone() })
    }

    fn is_settled(&self) -> bool {
        !self.is_on_trial() && self.vouched.len() == self.named_by.len()
    }

    fn is_on_trial(&self) -> bool {
        self.deciding.id != self.configured.id || self.scope.len() < self.named_by.len()
    }

    /// Whether the configured version no longer excludes a member. That takes no trial, so it rescues a dark address.
    fn is_weakened(&self) -> bool {
        self.deciding.rank.is_none() && self.configured.rank.is_some()
    }

    /// Whether the check has always excluded this member from the addresses in its scope.
    fn is_awaited(&self) -> bool {
        !self.has_passed && self.deciding.rank.is_none()
    }

    fn adopt_configured(&mut self) {
        if self.deciding.id != self.configured.id {
            self.vouched.clear();
            self.has_passed = false;
        }
        self.deciding = self.configured.clone();
    }

    /// Accepts a voucher for the configured version. Returns whether that is news.
    fn accept(&mut self, addresses: &BTreeSet<IpAddr>) -> bool {
        let addresses = addresses & &self.named_by;
        let is_complete = addresses.len() == self.named_by.len();
        let is_news = if self.deciding.id == self.configured.id {
            !addresses.is_subset(&self.scope) || is_complete && !self.is_settled()
        } else {
            // One version decides about the whole scope.
            self.scope.is_subset(&addresses)
        };
        if is_news {
            self.adopt_configured();
            self.has_passed = true;
            Arc::make_mut(&mut self.scope).extend(&addresses);
            if is_complete {
                self.vouched = addresses;
            }
        }
        is_news
    }
}

/// Returns the dropped check that a new one replaces for these addresses, preferably one with the same version.
fn predecessor<'a, D>(
    dropped: &'a [Standing<D>],
    id: CheckId,
    addresses: &BTreeSet<IpAddr>,
) -> Option<&'a Standing<D>> {
    dropped.iter().filter(|old| !old.scope.is_disjoint(addresses)).min_by_key(|old| old.deciding.id != id)
}
