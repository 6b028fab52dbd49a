//! What lets one person in: the keys in the home, the expiry of the account, and the groups that give sudo.

use std::ffi::CString;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use agent_machine::error::{Result, fail};
use agent_machine::files;
use agent_machine::program::{attempt, print, run, run_with_input};
use nix::unistd::{Group, User, getgrouplist};
use serde::{Deserialize, Serialize};

/// The ids that Debian and Fedora give to people.
const PERSONAL_IDS: RangeInclusive<u32> = 1000..=60_000;
pub(super) const ADMIN_GROUPS: [&str; 3] = ["sudo", "wheel", "admin"];
/// The day of an expiry that has passed. It refuses every kind of login, which a locked password does not.
const EXPIRED: &str = "1";
/// `chage` shows a maximum age from this on as "never".
const ENDLESS_DAYS: u64 = 10_000;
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
    /// A locked one counts.
    pub(super) has_password: bool,
    pub(super) is_locked: bool,
    /// When the password was changed, in days since 1970. Zero demands a change.
    changed_day: Option<u64>,
    max_age_days: Option<u64>,
}

impl Shadow {
    fn parse(entry: &str) -> Self {
        let mut fields: Vec<&str> = entry.split(':').collect();
        fields.resize(9, "");
        Self {
            expiry: fields[7].to_owned(),
            has_password: !fields[1].trim_matches(['!', '*']).is_empty(),
            is_locked: fields[1].starts_with('!'),
            changed_day: fields[2].parse().ok(),
            max_age_days: fields[4].parse().ok().filter(|days| *days < ENDLESS_DAYS),
        }
    }

    pub(super) fn ages_without_password(&self) -> bool {
        !self.has_password && self.max_age_days.is_some()
    }

    pub(super) fn is_password_expired(&self) -> bool {
        let today = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / (24 * 3600);
        self.changed_day
            .zip(self.max_age_days)
            .is_some_and(|(changed, max_age)| today.saturating_sub(changed) > max_age)
    }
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
        let group = if gets_own_group(name) { "--user-group" } else { "--no-user-group" };
        // No password matches `*`. With the default `!`, an sshd without PAM refuses keys too.
        run(&["useradd", "--create-home", "--shell", "/bin/bash", "--password", "*", group, "--", name])?;
        Self::find(name)?.map_or_else(|| fail(format!("useradd has not created {name}")), Ok)
    }

    pub(super) fn shadow(&self) -> Result<Shadow> {
        Ok(Shadow::parse(&run(&["getent", "shadow", &self.0.name])?.stdout))
    }

    /// A password that the person has set goes on ageing.
    pub(super) fn stop_ageing(&self) -> Result {
        if self.shadow()?.ages_without_password() {
            run(&["chage", "--maxdays", "-1", "--", &self.0.name])?;
        }
        Ok(())
    }

    /// Empty if they are unknown.
    pub(super) fn groups(&self) -> Vec<String> {
        let name = CString::new(self.0.name.as_str()).unwrap_or_default();
        let ids = getgrouplist(&name, self.0.gid).unwrap_or_default();
        ids.into_iter().filter_map(|id| Group::from_gid(id).ok().flatten()).map(|group| group.name).collect()
    }

    /// The groups that [`Self::create`] would give. Empty if the defaults of `useradd` decide.
    pub(super) fn first_groups(name: &str) -> Vec<String> {
        let has_defaults = files::text("/etc/default/useradd").lines().any(|line| line.starts_with("GROUPS="));
        if gets_own_group(name) && !has_defaults { vec![name.to_owned()] } else { Vec::new() }
    }

    /// Returns the path that a pattern of sshd's `AuthorizedKeysFile` stands for.
    pub(super) fn expand(&self, pattern: &str) -> PathBuf {
        let path = pattern.replace("%u", &self.0.name).replace("%U", &self.0.uid.to_string());
        self.0.dir.join(path.replace("%h", &self.0.dir.to_string_lossy()))
    }

    /// Reads the files that match a pattern, with the person's permissions. Empty if that fails.
    pub(super) fn read(&self, pattern: &Path) -> String {
        let mut argv = self.as_owner("cat $1 | head -c 16M").to_vec();
        argv.push(pattern.display().to_string());
        let argv: Vec<&str> = argv.iter().map(String::as_str).collect();
        attempt(&argv).map(|output| output.stdout).unwrap_or_default()
    }

    /// Reads one file with the person's permissions. Empty if there is none, and `None` if it cannot be read.
    pub(super) fn read_file(&self, path: &Path) -> Option<String> {
        let mut argv = self.as_owner(r#"! [ -e "$1" ] || head -c 16M -- "$1""#).to_vec();
        argv.push(path.display().to_string());
        let argv: Vec<&str> = argv.iter().map(String::as_str).collect();
        let text = run(&argv).ok()?.stdout;
        // The person cannot see into a directory that belongs to root.
        let is_hidden = text.is_empty() && path.metadata().is_ok_and(|found| found.len() > 0);
        (!is_hidden).then_some(text)
    }

    pub(super) fn access(&self, shadow: &Shadow) -> Result<Access> {
        let name = &self.0.name;
        let is_member = |group: &&str| is_listed_in(group, name);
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
        } else if shadow.changed_day == Some(0) {
            Some("has to change the password first")
        } else if is_open(&self.0.dir) || is_open(&self.0.dir.join(".ssh")) {
            Some("has a world-writable home")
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
        if run_with_input(&self.as_owner(WRITE_KEYS).each_ref().map(String::as_str), &wanted.keys).is_err() {
            let home = self.0.dir.display();
            print(&format!(
                "warning: the keys of {name} are not installed, because {name} cannot write to {home}/.ssh"
            ));
        }
        Ok(())
    }

    /// The home is the person's, so root follows no link there. A pipe in place of a file ends no step.
    fn as_owner(&self, script: &str) -> [String; 10] {
        let uid = format!("--reuid={}", self.0.uid);
        let gid = format!("--regid={}", self.0.gid);
        let home = self.0.dir.to_string_lossy();
        ["timeout", "5", "setpriv", &uid, &gid, "--init-groups", "sh", "-ec", script, &home].map(str::to_owned)
    }
}

pub(super) fn is_group(name: &str) -> bool {
    matches!(Group::from_name(name), Ok(Some(_)))
}

/// False for an account's primary group.
pub(super) fn is_listed_in(group: &str, account: &str) -> bool {
    Group::from_name(group).ok().flatten().is_some_and(|group| group.mem.iter().any(|member| member == account))
}

/// An existing group of this name has permissions that are not this person's.
fn gets_own_group(name: &str) -> bool {
    matches!(Group::from_name(name), Ok(None))
}
