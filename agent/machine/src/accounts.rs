//! The users and groups of services, through the tools of shadow.

use std::path::Path;

use config_documents::schema::prerequisites as declared;
use nix::errno::Errno;
use nix::unistd::{Gid, Group, User};

use super::Obstacle;
use crate::error::Error;
use crate::program;

const NO_HOME: &str = "/nonexistent";
const NO_SHELL: &str = "/usr/sbin/nologin";

pub fn provide_group(name: &str) -> Result<(), Obstacle> {
    if group(name)?.is_none() {
        program::run(&["groupadd", "--system", "--", name])?;
    }
    Ok(())
}

/// Creates a user, or gives an existing one the declared home and shell. Returns a remark if it has another id.
pub fn provide_user(wanted: &declared::User) -> Result<Option<String>, Obstacle> {
    let name = &wanted.name;
    let Some(present) = User::from_name(name).map_err(|cause| lookup_failed(name, cause))? else {
        return create(wanted).map(|()| None);
    };
    for (option, value, actual) in [("--home", &wanted.home, &present.dir), ("--shell", &wanted.shell, &present.shell)]
    {
        if let Some(value) = value.as_ref().filter(|value| Path::new(value) != actual) {
            program::run(&["usermod", option, value, "--", name]).map_err(|error| change_failed(name, error))?;
        }
    }
    let other = wanted.uid.filter(|uid| *uid != present.uid.as_raw());
    Ok(other.map(|uid| format!("the user {name} keeps its id {}, and does not get {uid}", present.uid)))
}

pub fn is_member(user: &str, name: &str) -> Result<bool, Obstacle> {
    Ok(group(name)?.is_some_and(|group| group.mem.iter().any(|member| member == user)))
}

pub fn set_member(user: &str, group: &str, is_wanted: bool) -> Result<(), Obstacle> {
    if is_member(user, group)? != is_wanted {
        program::run(&["gpasswd", if is_wanted { "--add" } else { "--delete" }, user, group])?;
    }
    Ok(())
}

fn create(user: &declared::User) -> Result<(), Obstacle> {
    let name = user.name.as_str();
    let id = user.uid.map(|uid| uid.to_string());
    let is_free = |gid: u32| matches!(Group::from_gid(Gid::from_raw(gid)), Ok(None));
    if let Some(id) = id.as_deref().filter(|_| user.uid.is_some_and(is_free))
        && group(name)?.is_none()
    {
        program::run(&["groupadd", "--system", "--gid", id, "--", name])?;
    }
    provide_group(name)?;

    let mut command = vec!["useradd", "--system", "--gid", name];
    command.extend(["--shell", user.shell.as_deref().unwrap_or(NO_SHELL)]);
    command.extend(["--home-dir", user.home.as_deref().unwrap_or(NO_HOME)]);
    command.push(if user.home.is_some() { "--create-home" } else { "--no-create-home" });
    if let Some(id) = &id {
        command.extend(["--uid", id]);
    }
    command.extend(["--", name]);
    program::run(&command)?;
    Ok(())
}

fn group(name: &str) -> Result<Option<Group>, Obstacle> {
    Group::from_name(name).map_err(|cause| lookup_failed(name, cause))
}

/// `usermod` changes no home while its user has a process.
fn change_failed(name: &str, error: Error) -> Obstacle {
    if !error.to_string().contains("is currently used by process") {
        return error.into();
    }
    Obstacle::refused(format!(
        "{error}; keep the previous `home`, or stop the units that run as {name}, run `eccfg node retry` for this \
         node, and start them again"
    ))
}

/// A directory service may be away.
fn lookup_failed(name: &str, cause: Errno) -> Obstacle {
    Obstacle::Temporary(format!("{name} cannot be looked up: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(of_usermod: &str) -> String {
        change_failed("app", Error::Service(of_usermod.to_owned())).to_string()
    }

    #[test]
    fn only_a_busy_user_gets_the_remedy() {
        let busy = message("usermod: user app is currently used by process 7");
        assert!(busy.contains("by process 7; keep the previous `home`, or stop the units that run as app,"), "{busy}");
        assert_eq!(message("usermod: cannot lock /etc/passwd"), "usermod: cannot lock /etc/passwd");
    }
}
