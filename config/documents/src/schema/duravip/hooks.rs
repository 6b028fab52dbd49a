//! The tables `hook` and `hooks.NAME` of `duravip.toml`.

use std::collections::BTreeMap;

use super::raw::RawHook;
use crate::location::KeyPath;
use crate::schema::Checker;
use crate::schema::agent::check_argv;
use ec_wire::names;
use ec_wire::units::HumanDuration;

/// Commands that run at changes of ownership, each an argv.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hook {
    /// After this node acquired an address.
    pub acquired: Option<Vec<String>>,
    /// After this node released an address.
    pub released: Option<Vec<String>>,
    /// After any change of an address's state.
    pub state: Option<Vec<String>>,
    /// Run a command once per batch of addresses instead of once per address.
    pub batch: bool,
    /// For each command.
    pub timeout: HumanDuration,
    /// Before this node releases an address in a planned move.
    pub before_release: Option<Vec<String>>,
    /// Run a command once for an address and those that follow it.
    pub group: bool,
    /// The commands are part of a takeover.
    pub required: bool,
    /// Failures in a row of a required command after which the address moves on.
    pub attempts: u32,
    /// The pause after the first failure. It doubles with each further one.
    pub backoff: HumanDuration,
}

pub(super) fn resolve_named(raw: BTreeMap<String, RawHook>, check: &mut Checker<'_>) -> BTreeMap<String, Hook> {
    let mut hooks = BTreeMap::new();
    for (name, raw) in raw {
        let path = KeyPath::keys(["hooks", &name]);
        if let Some(reason) = names::item_name_error(&name) {
            check.refuse(&path, reason);
        }
        if raw.state.is_some() {
            check.refuse(&path.key("state"), "state runs for all addresses, and belongs in [hook]");
        }
        hooks.insert(name, resolve(raw, &path, check));
    }
    hooks
}

pub(super) fn resolve(raw: RawHook, path: &KeyPath, check: &mut Checker<'_>) -> Hook {
    let of_owner = [("acquired", &raw.acquired), ("before_release", &raw.before_release), ("released", &raw.released)];
    for (key, argv) in of_owner.into_iter().chain([("state", &raw.state)]) {
        check_argv(argv.as_deref(), &path.key(key), check);
    }
    if raw.batch == Some(true) && raw.group == Some(true) {
        check.refuse(&path.key("group"), "group and batch exclude each other");
    }
    check_repetition(&raw, path, check);
    Hook {
        acquired: raw.acquired,
        released: raw.released,
        state: raw.state,
        batch: raw.batch.unwrap_or(false),
        timeout: raw.timeout.unwrap_or(HumanDuration::from_secs(10)),
        before_release: raw.before_release,
        group: raw.group.unwrap_or(false),
        required: raw.required.unwrap_or(false),
        attempts: raw.attempts.unwrap_or(3),
        backoff: raw.backoff.unwrap_or(HumanDuration::from_secs(1)),
    }
}

fn check_repetition(raw: &RawHook, path: &KeyPath, check: &mut Checker<'_>) {
    for (key, is_written) in [("attempts", raw.attempts.is_some()), ("backoff", raw.backoff.is_some())] {
        if is_written && raw.required.is_none() {
            check.refuse(&path.key(key), format!("{key} needs required = true: other hooks are not repeated"));
        }
    }
    if raw.attempts == Some(0) {
        check.refuse(&path.key("attempts"), "attempts must be at least 1");
    }
    // Only for hooks that a move waits for: released versions accept any timeout for the others.
    let timeout = raw.timeout.filter(|_| raw.required == Some(true) || raw.before_release.is_some());
    let allowed = HumanDuration::from_millis(10)..=HumanDuration::from_secs(3600);
    for (key, written) in [("timeout", timeout), ("backoff", raw.backoff)] {
        if written.is_some_and(|written| !allowed.contains(&written)) {
            check.refuse(&path.key(key), format!("{key} must be between 10ms and 1h"));
        }
    }
}
