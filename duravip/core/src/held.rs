//! The addresses that a member holds, with a count per state: queries that run on every event must not scan
//! thousands of addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::ascending::Ascending;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum HoldState {
    /// Duplicate address detection runs.
    Probing,
    /// The kernel has been asked to add it.
    Installing,
    Installed,
    /// The kernel has been asked to remove it.
    Removing,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct HeldAddresses {
    addresses: BTreeMap<IpAddr, HoldState>,
    installed: usize,
    removing: usize,
}

impl HeldAddresses {
    pub(crate) fn get(&self, address: IpAddr) -> Option<HoldState> {
        self.addresses.get(&address).copied()
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.addresses.contains_key(&address)
    }

    /// Whether the address is installed, or on its way there.
    pub(crate) fn is_kept(&self, address: IpAddr) -> bool {
        self.get(address).is_some_and(|state| state != HoldState::Removing)
    }

    /// Adds an address, or changes its state.
    pub(crate) fn set(&mut self, address: IpAddr, state: HoldState) {
        let before = self.addresses.insert(address, state);
        self.count(before, Some(state));
    }

    pub(crate) fn remove(&mut self, address: IpAddr) {
        let before = self.addresses.remove(&address);
        self.count(before, None);
    }

    fn count(&mut self, before: Option<HoldState>, after: Option<HoldState>) {
        self.installed += usize::from(after == Some(HoldState::Installed));
        self.installed -= usize::from(before == Some(HoldState::Installed));
        self.removing += usize::from(after == Some(HoldState::Removing));
        self.removing -= usize::from(before == Some(HoldState::Removing));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    /// Whether no removal is pending.
    pub(crate) fn none_removing(&self) -> bool {
        self.removing == 0
    }

    /// Whether no change is pending.
    pub(crate) fn all_installed(&self) -> bool {
        self.installed == self.addresses.len()
    }

    pub(crate) fn addresses(&self) -> impl ExactSizeIterator<Item = IpAddr> {
        self.addresses.keys().copied()
    }

    pub(crate) fn ascending(&self) -> Ascending<'_, HoldState> {
        Ascending::new(&self.addresses)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (IpAddr, HoldState)> {
        self.addresses.iter().map(|(address, state)| (*address, *state))
    }
}
