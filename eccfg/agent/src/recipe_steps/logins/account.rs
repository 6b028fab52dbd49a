//! What lets one person in: the keys in the home, the expiry of the account, and the groups that give sudo.

use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{Group, User};
use serde::{Deserialize, Serialize};

use crate::recipe_steps::error::{Result, fail};
use crate::recipe_steps::machine::program::{attempt, run, run_with_input};

/// The ids that Debian and Fedora give to people.
const PERSONAL_IDS: RangeInclusive<u32> = 1000..=60_000;
const ADMIN_GROUPS: [&str; 3] = ["sudo", "wheel", "admin"];
/// The day of an expiry that has passed. It refuses every kind of login, which a locked password does not.
const EXPIRED: &str = "1";
/// sshd reads both files. Their owner can make them endless.
const READ_KEYS: &str = r#"cat "$0/.ssh/authorized_keys" "$0/.ssh/authorized_keys2" | head -c 16M"#;
const WRITE_KEYS: &str = r#"umask 077; mkdir -p "$0/.ssh"; cd "$0/.ssh"; cat >.new; sync .new; mv .new authorized_keys
    rm -f authorized_keys2"#;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    pub(super) keys: String,
    /// In days since 1970. Empty: never.
    pub(super) expiry: String,
    pub(super) admin_groups: Vec<String>,
}

impl Access {
    pub(super) fn none() -> Self {
        Self { keys: String::new(), expiry: EXPIRED.to_owned(), admin_groups: Vec::new() }
    }
}

/// An account's entry in the shadow database.
pub(super) struct Shadow {
    /// As in [`Access`].
    expiry: String,
    must_change_password: bool,
}

pub(super) struct Account(User);

impl Account {
    /// Fails for an account of the system.
    pub(super) fn find(name: &str) -> Result<Option<Self>> {
        match User::from_name(name) {
            Ok(Some(user)) if !PERSONAL_IDS.contains(&user.uid.as_raw()) => {
                fail(format!("{name} is an account of the system, with the id {}", user.uid))
            }
            Ok(user) => Ok(user.map(Self)),
            Err(cause) => fail(format!("{name} cannot be looked up: {cause}")),
        }
    }

    pub(super) fn create(name: &str) -> Result<Self> {
        // An existing group of this name has rights that are not this person's.
        let group = if matches!(Group::from_name(name), Ok(None)) { "--user-group" } else { "--no-user-group" };
        // No password matches `*`. With the default `!`, an sshd without PAM refuses keys too.
        run(&["useradd", "--create-home", "--shell", "/bin/bash", "--password", "*", group, "--", name])?;
        Self::find(name)?.map_or_else(|| fail(format!("useradd has not created {name}")), Ok)
    }

    pub(super) fn shadow(&self) -> Result<Shadow> {
        let entry = run(&["getent", "shadow", &self.0.name])?.stdout;
        Ok(Shadow {
            expiry: entry.split(':').nth(7).unwrap_or_default().to_owned(),
            must_change_password: entry.split(':').nth(2) == Some("0"),
        })
    }

    pub(super) fn access(&self, shadow: &Shadow) -> Result<Access> {
        let name = &self.0.name;
        let is_member =
            |group: &&str| Group::from_name(group).ok().flatten().is_some_and(|group| group.mem.contains(name));
        Ok(Access {
            keys: attempt(&self.as_owner(READ_KEYS).each_ref().map(String::as_str))?.stdout,
            expiry: shadow.expiry.clone(),
            admin_groups: ADMIN_GROUPS.into_iter().filter(is_member).map(str::to_owned).collect(),
        })
    }

    /// Says what else keeps sshd from letting the person in.
    pub(super) fn obstacle(&self, shadow: &Shadow) -> Option<&'static str> {
        let is_open = |path: &Path| path.metadata().is_ok_and(|found| found.mode() & 0o002 != 0);
        if self.0.shell.ends_with("nologin") || self.0.shell.ends_with("false") {
            Some("has no shell")
        } else if shadow.must_change_password {
            Some("has to change the password first")
        } else if is_open(&self.0.dir) || is_open(&self.0.dir.join(".ssh")) {
            Some("has a home that everybody may write")
        } else {
            None
        }
    }

    pub(super) fn set_access(&self, wanted: &Access) -> Result {
        let name = &self.0.name;
        let present = self.access(&self.shadow()?)?;
        if present.expiry != wanted.expiry {
            run(&["chage", "--expiredate", if wanted.expiry.is_empty() { "-1" } else { &wanted.expiry }, "--", name])?;
        }
        for group in ADMIN_GROUPS {
            let [is, shall] = [&present, wanted].map(|access| access.admin_groups.iter().any(|one| one == group));
            if is != shall {
                run(&["gpasswd", if shall { "--add" } else { "--delete" }, name, group])?;
            }
        }
        if present.keys == wanted.keys {
            return Ok(());
        }
        // A home that cannot be written must not roll anybody's departure back. `health` names it.
        let _ = run_with_input(&self.as_owner(WRITE_KEYS).each_ref().map(String::as_str), &wanted.keys);
        Ok(())
    }

    /// The home is the person's, so root follows no link there. A pipe in place of a file ends no step.
    fn as_owner(&self, script: &str) -> [String; 10] {
        let uid = format!("--reuid={}", self.0.uid);
        let gid = format!("--regid={}", self.0.gid);
        let home = self.0.dir.to_string_lossy();
        ["timeout", "5", "setpriv", &uid, &gid, "--clear-groups", "sh", "-ec", script, &home].map(str::to_owned)
    }
}
