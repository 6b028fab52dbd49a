//! Users, groups and directories.

use agent_core::work::prerequisites::{AccountWork, Obstacle};
use agent_machine::{accounts, directories, has_systemd, tmpfiles};
use ec_wire::error::Chain;

/// Blocks.
pub(super) fn change(work: AccountWork) -> Result<(), Obstacle> {
    match work {
        AccountWork::Group(name) => accounts::provide_group(&name),
        AccountWork::Join { user, group } => accounts::set_member(&user, &group, true),
        AccountWork::Leave { user, group } => accounts::set_member(&user, &group, false),
        AccountWork::Directories(declared) => declared.iter().try_for_each(directories::provide),
        AccountWork::UnusedDirectories(declared) => {
            declared.iter().filter(|one| !directories::is_in_use(&one.path)).try_for_each(directories::provide)
        }
        AccountWork::SetPermissions(path, permissions) => directories::reset(&path, permissions),
        AccountWork::Tmpfiles(_, _) if !has_systemd() => Ok(()),
        AccountWork::Tmpfiles(service, volatile) => {
            let placed = match tmpfiles::text_for(&volatile) {
                Some(text) => tmpfiles::write(&service, &text),
                None => tmpfiles::remove(&service),
            };
            placed.map_err(|error| Obstacle::Temporary(Chain(&error).to_string()))
        }
    }
}

/// Creates the group if necessary. Blocks.
pub(super) fn is_member(user: &str, group: &str) -> Result<bool, Obstacle> {
    accounts::provide_group(group)?;
    accounts::is_member(user, group)
}
