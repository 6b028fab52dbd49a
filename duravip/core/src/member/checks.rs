//! The results of this member's checks. A result belongs to the check's name, so an edited check keeps it until there
//! is a new one. It counts only while the configuration has the check, because results and configurations arrive in any
//! order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::check_record::CheckResult;
use crate::config::{CheckRank, Config};
use crate::rules::{Rule, enforced};

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Checks {
    /// Those that this member's addresses name.
    used: BTreeSet<String>,
    results: BTreeMap<String, CheckResult>,
    /// Those that a reload has added, until their first result.
    untested: BTreeSet<String>,
}

impl Checks {
    pub(super) fn new(config: &Config) -> Self {
        Self { used: config.used_checks(), ..Self::default() }
    }

    pub(super) fn configure(&mut self, config: &Config) {
        let used = config.used_checks();
        for removed in self.used.difference(&used) {
            self.results.remove(removed);
        }
        // A check of the owner does not run on the others, and has its own grace.
        let runs_everywhere = |name: &String| config.ranking_checks.get(name) != Some(&CheckRank::Owner);
        self.untested.extend(used.difference(&self.used).cloned());
        self.untested.retain(|name| used.contains(name) && runs_everywhere(name));
        self.untested.retain(|name| self.results.get(name).is_none_or(|result| result.passes.is_none()));
        self.used = used;
    }

    /// Returns whether the result is news.
    pub(super) fn record(&mut self, name: String, mut result: CheckResult) -> bool {
        result.passes = result.passes.or_else(|| self.results.get(&name)?.passes);
        if result.passes.is_some() {
            self.untested.remove(&name);
        }
        self.results.insert(name, result.clone()) != Some(result)
    }

    pub(super) fn failing(&self) -> impl Iterator<Item = &String> {
        let failing = self.results.iter().filter(|(_, result)| result.passes == Some(false)).map(|(name, _)| name);
        failing.filter(|name| self.counts(name))
    }

    /// Whether a check keeps this member from an address. One without a result takes nothing from the owner.
    pub(super) fn excludes(&self, name: &str, config: &Config, address: IpAddr, is_owner: bool) -> bool {
        let decides =
            self.rank(name, config).is_none() && self.scope(name).is_none_or(|scope| scope.contains(&address));
        let fails = self.results.get(name).is_some_and(|result| result.passes == Some(false));
        decides && (fails || !is_owner && self.untested.contains(name))
    }

    /// The checks that run on the owner alone.
    pub(super) fn of_owner(&self, config: &Config) -> impl Iterator<Item = &String> {
        self.used.iter().filter(move |name| self.rank(name, config) == Some(CheckRank::Owner) && self.counts(name))
    }

    /// A check that decides about no address is not reported, so a leader that knows no scopes ignores it, too.
    fn counts(&self, name: &str) -> bool {
        let is_used = self.used.contains(name) || !enforced(Rule::ResultsFollowConfig);
        is_used && self.scope(name).is_none_or(|scope| !scope.is_empty())
    }

    /// A soft check needs no scope, because it moves nothing while it fails everywhere.
    pub(super) fn scope(&self, name: &str) -> Option<&Arc<BTreeSet<IpAddr>>> {
        let result = self.results.get(name).filter(|result| !matches!(result.rank, Some(CheckRank::Soft(_))))?;
        result.scope.as_ref().filter(|_| enforced(Rule::IgnoreUntilPassed))
    }

    /// The rank of the version that decides. Weights follow the configuration, by which the leader compares them.
    pub(super) fn rank(&self, name: &str, config: &Config) -> Option<CheckRank> {
        let configured = config.ranking_checks.get(name).copied();
        let deciding = self.results.get(name).map_or(configured, |result| result.rank);
        match (deciding, configured) {
            (Some(CheckRank::Soft(_)), Some(CheckRank::Soft(_))) => configured,
            _ => deciding,
        }
    }

    pub(super) fn untested(&self) -> &BTreeSet<String> {
        &self.untested
    }

    pub(super) fn soft_weights(&self, config: &Config) -> BTreeMap<String, u32> {
        let weight = |name: &String| match self.rank(name, config)? {
            CheckRank::Soft(weight) => Some((name.clone(), weight)),
            CheckRank::Owner => None,
        };
        self.used.iter().filter_map(weight).collect()
    }
}
