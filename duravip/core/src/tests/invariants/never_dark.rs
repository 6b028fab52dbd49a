//! No change of a check alone makes an address dark that had an owner. The address may move.

use std::net::IpAddr;

use crate::tests::world::World;

impl World {
    /// Checks that the leader has an owner for each of these addresses at this moment.
    pub(crate) fn never_dark(&self, served: &[IpAddr]) -> Result<(), String> {
        let mut cores = self.hosts.iter().filter_map(|host| host.core.as_ref());
        let explained = cores.find_map(|core| core.explain_all(self.local_of(core.id()))).ok_or("no leader")?;
        match explained.iter().find(|one| one.assignment.is_none() && served.contains(&one.address)) {
            Some(dark) => Err(format!("a change of a check has made an address dark: {dark:?}")),
            None => Ok(()),
        }
    }
}
