//! Users, groups and directories.

use agent_core::Event;
use agent_core::work::prerequisites::{AccountWork, Obstacle};
use agent_machine::{accounts, directories, has_systemd, tmpfiles};
use ec_wire::error::Chain;

pub(super) async fn perform(work: AccountWork) -> Result<Event, Obstacle> {
    agent_machine::perform(move || {
        match work {
            AccountWork::Group(name) => accounts::provide_group(&name)?,
            AccountWork::User(user) => return Ok(Event::Remarks(Vec::from_iter(accounts::provide_user(&user)?))),
            AccountWork::IsMember { user, group } => {
                accounts::provide_group(&group)?;
                return Ok(Event::Answer(accounts::is_member(&user, &group)?));
            }
            AccountWork::Join { user, group } => accounts::set_member(&user, &group, true)?,
            AccountWork::Leave { user, group } => accounts::set_member(&user, &group, false)?,
            AccountWork::Directories(declared) => declared.iter().try_for_each(directories::provide)?,
            AccountWork::UnusedDirectories(declared) => {
                declared.iter().filter(|one| !directories::is_in_use(&one.path)).try_for_each(directories::provide)?;
            }
            AccountWork::ReadPermissions(path) => return Ok(Event::Permissions(directories::permissions(&path))),
            AccountWork::SetPermissions(path, permissions) => directories::reset(&path, permissions)?,
            AccountWork::Tmpfiles(_, _) if !has_systemd() => {}
            AccountWork::Tmpfiles(service, volatile) => {
                let placed = match tmpfiles::text_for(&volatile) {
                    Some(text) => tmpfiles::write(&service, &text),
                    None => tmpfiles::remove(&service),
                };
                placed.map_err(|error| Obstacle::Temporary(Chain(&error).to_string()))?;
            }
        }
        Ok(Event::Done)
    })
    .await
}
