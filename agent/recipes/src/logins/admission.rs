//! Whether sshd lets a listed person in, by its effective configuration for that account.
//!
//! A setting that depends on the client's address counts as admitting the person.

use std::path::{Path, PathBuf};

use agent_machine::error::Result;
use agent_machine::files;
use agent_machine::program::{run, run_with_input};
use config_documents::schema::logins::Person;

use super::account::Account;
use super::key::Key;
use super::{groups, pam};
use crate::shared::sshd::{Settings, Sshd, restart_command};

/// No program of OpenSSH reads a shorter key.
const MIN_RSA_BITS: u32 = 1024;

/// A setting that keeps a person or a key out.
pub(super) struct Barrier {
    pub(super) message: String,
    pub(super) remedy: String,
}

pub(super) struct Admission<'a> {
    sshd: &'a Sshd,
    name: &'a str,
    settings: Settings,
    /// `None` until the reload has created it.
    account: Option<Account>,
}

impl<'a> Admission<'a> {
    pub(super) fn of(sshd: &'a Sshd, name: &'a str) -> Result<Self> {
        Ok(Self { sshd, name, settings: sshd.settings_for(name)?, account: Account::find(name)? })
    }

    /// Returns what refuses the account, or all of its keys. The person has no influence on that.
    pub(super) fn refusal(&self, person: &Person) -> Option<Barrier> {
        if person.keys.is_empty() {
            return None;
        }
        if let Some(barrier) = self.refused_account(person) {
            return Some(barrier);
        }
        let all: Option<Vec<Barrier>> = person.keys.iter().map(|key| self.refused_key(key)).collect();
        all?.pop()
    }

    /// Returns a refusal, or the lack of something that an operator may supply after listing the person.
    pub(super) fn lockout(&self, person: &Person) -> Option<Barrier> {
        if person.keys.is_empty() {
            return None;
        }
        let before_login = self.refusal(person).or_else(|| self.missing_password());
        before_login.or_else(|| self.missing_central_keys(person)).or_else(|| self.jail(person))
    }

    /// Returns a barrier if a person with sudo gets no shell on the machine.
    fn jail(&self, person: &Person) -> Option<Barrier> {
        let rules = [
            ("ForceCommand", self.lists("ForceCommand", |command| command.starts_with("internal-sftp"))),
            ("ChrootDirectory", self.lists("ChrootDirectory", |path| !matches!(path, "none" | "/"))),
        ];
        let keyword = self.first_broken(&rules).filter(|_| person.sudo)?;
        Some(self.barrier(keyword, &format!("keeps {} from sudo", self.name), "move it into a Match block"))
    }

    pub(super) fn refused_key(&self, line: &str) -> Option<Barrier> {
        let key = Key::parse(line);
        if key.is_authority() {
            return None;
        }
        let rules =
            [("PubkeyAcceptedAlgorithms", !self.accepts_kind(key.kind)), ("RequiredRSASize", self.is_short(line))];
        let effect = format!("refuses the {} key of {}", key.kind, self.name);
        Some(self.barrier(self.first_broken(&rules)?, &effect, "list another key"))
    }

    /// Returns a barrier if sshd reads keys from other files, and those lack a listed key.
    pub(super) fn unread_keys(&self, person: &Person) -> Option<Barrier> {
        let account = self.account.as_ref()?;
        let paths = self.key_files(account);
        if paths.contains(&account.expand(".ssh/authorized_keys")) || self.is_set("AuthorizedKeysCommand") {
            return None;
        }
        let present: String = paths.iter().map(|path| account.read(path)).collect();
        let lacks_key = person.keys.iter().any(|key| !present.contains(Key::parse(key).base64));
        self.key_file_barrier(lacks_key)
    }

    fn key_file_barrier(&self, lacks_key: bool) -> Option<Barrier> {
        let keyword = self.first_broken(&[("AuthorizedKeysFile", lacks_key)])?;
        let effect = format!("keeps sshd from reading the listed keys of {}", self.name);
        let remedy = format!("add .ssh/authorized_keys to {keyword}, and run {}", restart_command());
        Some(Barrier { remedy, ..self.barrier(keyword, &effect, "") })
    }

    /// Returns a barrier if sshd reads keys only from files outside the home, and those have no listed key.
    fn missing_central_keys(&self, person: &Person) -> Option<Barrier> {
        let other_sources = ["TrustedUserCAKeys", "AuthorizedKeysCommand"];
        if other_sources.iter().any(|keyword| self.is_set(keyword) || self.may_vary(keyword)) {
            return None;
        }
        let present = self.central_keys()?;
        if present.contains("cert-authority") || person.keys.iter().any(|key| present.contains(Key::parse(key).base64))
        {
            return None;
        }
        self.key_file_barrier(!person.keys.is_empty())
    }

    /// Returns the text of the key files. `None` if one of them may be in the home.
    fn central_keys(&self) -> Option<String> {
        if let Some(account) = &self.account {
            let paths = self.key_files(account);
            let is_central = !paths.iter().any(|path| path.starts_with(account.expand("%h")));
            return is_central.then(|| paths.iter().map(|path| account.read(path)).collect());
        }
        // The home and the id of a new account are not known yet.
        let patterns = self.settings.value("AuthorizedKeysFile").replace("%u", self.name);
        let is_known = |path: &str| path.starts_with("/etc/") && !path.contains('%') && !files::is_pattern(path);
        patterns.split(' ').all(is_known).then(|| patterns.split(' ').map(files::text).collect())
    }

    fn key_files(&self, account: &Account) -> Vec<PathBuf> {
        let patterns = self.settings.value("AuthorizedKeysFile");
        patterns.split(' ').filter(|pattern| *pattern != "none").map(|pattern| account.expand(pattern)).collect()
    }

    /// Returns a barrier if each list of methods includes a password, and the account has none.
    fn missing_password(&self) -> Option<Barrier> {
        let needs_password =
            self.settings.value("AuthenticationMethods").split(' ').all(|list| list.contains("password"));
        let keyword = self.first_broken(&[("AuthenticationMethods", needs_password && !self.may_have_password())])?;
        let effect = format!("demands a password, and {} has none", self.name);
        Some(self.barrier(keyword, &effect, &format!("run `passwd {}`", self.name)))
    }

    fn may_have_password(&self) -> bool {
        if ["KerberosAuthentication", "PermitEmptyPasswords"]
            .iter()
            .any(|keyword| self.settings.value(keyword) == "yes")
        {
            return true;
        }
        if self.settings.value("UsePAM") == "yes" && !pam::has_only_local_passwords() {
            return true;
        }
        let Some(account) = &self.account else { return false };
        account.shadow().ok().is_none_or(|shadow| shadow.has_password && !shadow.is_locked)
    }

    fn refused_account(&self, person: &Person) -> Option<Barrier> {
        let name = self.name;
        let groups = groups::after_reload(name, self.account.as_ref(), person);
        let has_group = |pattern: &str| groups.iter().any(|group| is_match(pattern, group));
        let methods = self.settings.value("AuthenticationMethods");
        let keyword = self.first_broken(&[
            ("DenyUsers", self.lists("DenyUsers", |pattern| matches_from_everywhere(pattern, name))),
            ("AllowUsers", self.omits("AllowUsers", |pattern| matches_from_somewhere(pattern, name))),
            ("DenyGroups", self.lists("DenyGroups", has_group)),
            ("AllowGroups", !groups.is_empty() && self.omits("AllowGroups", has_group)),
            ("RefuseConnection", self.settings.value("RefuseConnection") == "yes"),
            ("PubkeyAuthentication", self.settings.value("PubkeyAuthentication") == "no"),
            ("AuthenticationMethods", methods != "any" && !methods.contains("publickey")),
            // Without that file, sshd takes every key for revoked.
            ("RevokedKeys", self.is_set("RevokedKeys") && !Path::new(&self.settings.value("RevokedKeys")).exists()),
        ])?;
        let alternative = match keyword {
            "AllowGroups" => format!("add an allowed group to the `groups` of {name}"),
            "RevokedKeys" => "create the file that it names".to_owned(),
            _ => format!("remove {name} from the list"),
        };
        Some(self.barrier(keyword, &format!("shuts {name} out"), &alternative))
    }

    /// Each rule is a keyword, and whether it refuses. Skips those that another connection might pass.
    fn first_broken(&self, rules: &[(&'static str, bool)]) -> Option<&'static str> {
        let mut broken = rules.iter().filter(|(_, refuses)| *refuses).map(|(keyword, _)| *keyword);
        broken.find(|keyword| !self.may_vary(keyword))
    }

    /// sshd matches no `Match Group` for an account that does not exist yet.
    fn may_vary(&self, keyword: &str) -> bool {
        let known: &[&str] = if self.account.is_some() { &["user", "group"] } else { &["user"] };
        self.sshd.config.lines_of(keyword).any(|line| !line.depends_only_on(known))
    }

    fn barrier(&self, keyword: &'static str, effect: &str, alternative: &str) -> Barrier {
        let origins: Vec<String> = self.sshd.config.lines_of(keyword).map(|line| line.origin()).collect();
        let origin = if origins.is_empty() { "the defaults of sshd".to_owned() } else { origins.join(" and ") };
        Barrier {
            message: format!("{keyword} in {origin} {effect}"),
            remedy: format!("change {keyword} and run {}, or {alternative}", restart_command()),
        }
    }

    fn is_set(&self, keyword: &str) -> bool {
        self.lists(keyword, |value| value != "none")
    }

    fn lists(&self, keyword: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.settings.values(keyword).any(is_wanted)
    }

    /// False if there is no such list.
    fn omits(&self, keyword: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.lists(keyword, |_| true) && !self.lists(keyword, is_wanted)
    }

    fn accepts_kind(&self, kind: &str) -> bool {
        let accepted = self.settings.value("PubkeyAcceptedAlgorithms");
        accepted.is_empty() || accepted.split(',').any(|algorithm| kind_of(algorithm) == kind_of(kind))
    }

    fn is_short(&self, line: &str) -> bool {
        let required = self.settings.value("RequiredRSASize").parse().unwrap_or(MIN_RSA_BITS);
        Key::parse(line).kind == "ssh-rsa"
            && required > MIN_RSA_BITS
            && bits_of(line).is_some_and(|bits| bits < required)
    }
}

/// True if the key's `expiry-time` has passed.
pub(super) fn has_expired(line: &str) -> bool {
    let key = Key::parse(line);
    let Some(expiry) = key.expiry() else {
        return false;
    };
    let digits = expiry.trim_end_matches(char::is_alphabetic);
    let mut date = vec!["date", "+%Y%m%d%H%M%S"];
    if digits != expiry {
        date.push("--utc");
    }
    run(&date).is_ok_and(|now| digits < now.stdout.trim())
}

/// Returns the type of the keys that sign with an algorithm.
fn kind_of(algorithm: &str) -> &str {
    match algorithm {
        "rsa-sha2-256" | "rsa-sha2-512" => "ssh-rsa",
        other => other.trim_start_matches("webauthn-"),
    }
}

fn bits_of(key: &str) -> Option<u32> {
    let shown = run_with_input(&["ssh-keygen", "-l", "-f", "-"], key.trim()).ok()?;
    shown.stdout.split(' ').next()?.parse().ok()
}

/// The pattern is `USER` or `USER@HOSTS`.
fn matches_from_somewhere(pattern: &str, name: &str) -> bool {
    is_match(pattern.rsplit_once('@').map_or(pattern, |(user, _)| user), name)
}

fn matches_from_everywhere(pattern: &str, name: &str) -> bool {
    is_match(pattern.trim_suffix("@*"), name)
}

/// In sshd's patterns, only `*` and `?` are special.
fn is_match(pattern: &str, name: &str) -> bool {
    let glob = globset::escape(pattern).replace("[*]", "*").replace("[?]", "?");
    let glob = globset::GlobBuilder::new(&glob).backslash_escape(false).build();
    glob.is_ok_and(|glob| glob.compile_matcher().is_match(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_with_hosts_matches_only_from_somewhere() {
        assert!(matches_from_somewhere("a?i*@10.0.0.0/8", "alice"));
        assert!(!matches_from_everywhere("alice@10.0.0.0/8", "alice"));
        assert!(matches_from_everywhere("*@*", "alice"));
        assert!(!matches_from_somewhere("alice,bob", "alice"));
        assert!(!matches_from_somewhere("[a]lice", "alice"));
    }
}
