//! What a member tells the leader: which addresses it cannot serve, and where its configuration differs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::Member;
use crate::config::VipSpec;
use crate::message::{Difference, Impairment, Report, Unservable};
use crate::rules::{Rule, enforced};

impl Member {
    /// Updates the report if the table or the local state has changed.
    pub(super) fn update_report(&mut self) {
        let group = self.active();
        let basis = (group.table.version, group.id, group.table.config);
        let config_changed = self.report.config != self.config.id || self.report.number == 0;
        // The report depends on the table's addresses only where the configurations differ. The same commit
        // may have different effective content on two members, so each new configuration of the table is
        // compared once.
        let config_differs = basis.2 != self.config.id || basis.2 != self.report_basis.2;
        let table_changed = basis != self.report_basis && (config_differs || !self.conflicts.is_empty());
        if !self.report_stale && !config_changed && !table_changed {
            return;
        }
        self.report_stale = false;
        self.report_basis = basis;
        let table = &self.partition.group().unwrap_or(&self.cluster).table;
        self.conflicts.retain(|address| {
            let mine = |owner| owner == Some(self.me);
            table
                .entries
                .get(address)
                .is_some_and(|entry| entry.conflict.is_some() || entry.probe_first && mine(entry.owner))
        });
        let mut unservable = BTreeMap::new();
        let mut differences = BTreeMap::new();
        for (address, replicated) in table.spec.vips.iter().filter(|_| !self.config.external_witness) {
            match self.config.spec.vips.get(address).filter(|_| self.config.has_address(*address)) {
                // A newer local configuration may have dropped the address. It stays until the table drops it
                // as well.
                None if self.config.id.can_replace(table.config) && self.held.contains(*address) => {}
                None => {
                    unservable.insert(*address, Unservable::Unknown);
                }
                // Released members know no reason that fits better.
                Some(mine) if self.fails_renamed_check(*address, mine, replicated) => {
                    unservable.insert(*address, Unservable::Unknown);
                }
                Some(mine) if mine.name != replicated.name => {
                    differences.insert(*address, Difference::Name);
                }
                Some(mine) if mine.services != replicated.services => {
                    differences.insert(*address, Difference::Services);
                }
                Some(mine) if mine.placement.differs_in_preference(replicated.placement) => {
                    differences.insert(*address, Difference::Preference);
                }
                Some(_) => {}
            }
        }
        // Revisions are ordered, so two of them differ only until the newer one has reached all members.
        let has_other_config = self.config.id != table.config;
        if has_other_config && self.config.id.revision > 0 || self.config.successors.is_some() {
            differences.retain(|_, _| !enforced(Rule::ServeWhileRenamed));
        }
        unservable.extend(self.unservable.iter().map(|(address, reason)| (*address, *reason)));
        unservable.extend(self.rejected_by_kernel.iter().map(|address| (*address, Unservable::Refused)));
        unservable.extend(self.conflicts.iter().map(|address| (*address, Unservable::Conflict)));
        let mut impaired = self.impaired.clone();
        for address in &self.shared {
            impaired.entry(*address).or_insert(Impairment::Shared);
        }
        let (mut failed_checks, mut ranking_checks) = (BTreeSet::new(), BTreeMap::new());
        for name in self.checks.failing() {
            match self.checks.rank(name, &self.config) {
                Some(rank) => drop(ranking_checks.insert(name.clone(), rank)),
                None => drop(failed_checks.insert(name.clone())),
            }
        }
        let number = self.report.number;
        let mut report = Report {
            number,
            config: self.config.id,
            unservable,
            failed_checks,
            has_other_config: has_other_config && !differences.is_empty(),
            differences,
            impaired,
            ranking_checks,
            hooks: self.hook_report.clone(),
            unproven_checks: self.unproven_checks(),
            untested_checks: self.checks.untested().clone(),
            soft_weights: self.checks.soft_weights(&self.config),
            setbacks: self.setbacks.clone(),
            check_scopes: BTreeMap::new(),
            access: self.access.clone(),
        };
        for name in self.checks.failing().chain(&report.untested_checks).chain(&report.unproven_checks) {
            report.check_scopes.extend(self.checks.scope(name).map(|scope| (name.clone(), scope.clone())));
        }
        if number == 0 || report != *self.report {
            report.number += 1;
            self.report = Arc::new(report);
            self.scan_due = true;
            (self.scanned.due, self.scanned.installed) = (false, false);
        }
    }

    /// While a renaming spreads, the leader knows a check by another name, and would take a broken member for well.
    fn fails_renamed_check(&self, address: IpAddr, mine: &VipSpec, replicated: &VipSpec) -> bool {
        let table = self.table();
        if self.config.id == table.config || replicated.checks.is_subset(&mine.checks) {
            return false;
        }
        let is_owner = table.owner(address) == Some(self.me);
        let mut renamed = mine.checks.difference(&replicated.checks);
        renamed.any(|name| self.checks.excludes(name, &self.config, address, is_owner))
    }

    fn unproven_checks(&self) -> BTreeSet<String> {
        self.checks.of_owner(&self.config).filter(|name| !self.proven_checks.contains(*name)).cloned().collect()
    }
}
