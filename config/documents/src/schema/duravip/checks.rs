//! The `check` tables of `duravip.toml`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::raw::RawCheck;
use crate::location::KeyPath;
use crate::schema::Checker;
use crate::schema::agent::check_argv;
use crate::schema::values::HostPort;
use ec_wire::names;
use ec_wire::units::HumanDuration;

/// A check of a member's health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    pub probe: Probe,
    /// The time between two runs.
    pub interval: HumanDuration,
    /// For each run.
    pub timeout: HumanDuration,
    /// Consecutive successes after which the member is healthy.
    pub rise: u32,
    /// Consecutive failures after which the member is unhealthy.
    pub fall: u32,
    /// Only for a soft check, which ranks members instead of excluding them: what its failure weighs.
    pub soft_weight: Option<u32>,
    /// Only for a check that runs on the owner alone: the time that the service has for its start.
    pub owner_grace: Option<HumanDuration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// Opens a TCP connection.
    Tcp(HostPort),
    Exec(Vec<String>),
    /// Requests a URL. For https, the optional file has the CAs to trust instead of the machine's.
    Http(String, Option<PathBuf>),
    /// Asks the agent for the health of this service.
    Service(String),
}

pub(super) fn resolve(raw: BTreeMap<String, RawCheck>, check: &mut Checker<'_>) -> BTreeMap<String, Check> {
    let mut checks = BTreeMap::new();
    for (name, raw) in raw {
        let path = KeyPath::keys(["check", &name]);
        if let Some(reason) = names::item_name_error(&name) {
            check.refuse(&path, reason);
        }
        let mut probes = probes(&raw, &path, check);
        if probes.len() != 1 {
            check.refuse(&path, format!("the check \"{name}\" needs exactly one of tcp, exec, http and service"));
        }
        check_numbers(&raw, &path, check);
        let resolved = Check {
            // Without a probe the name stays, so that addresses which use the check have no follow-up mistake.
            probe: probes.pop().unwrap_or(Probe::Exec(Vec::new())),
            interval: raw.interval.unwrap_or(HumanDuration::from_secs(1)),
            timeout: raw.timeout.unwrap_or(HumanDuration::from_secs(1)),
            rise: raw.rise.unwrap_or(2),
            fall: raw.fall.unwrap_or(3),
            soft_weight: (raw.soft == Some(true)).then_some(raw.weight.unwrap_or(1)),
            owner_grace: (raw.owner_only == Some(true)).then_some(raw.grace.unwrap_or(HumanDuration::from_secs(10))),
        };
        checks.insert(name, resolved);
    }
    checks
}

fn probes(raw: &RawCheck, path: &KeyPath, check: &mut Checker<'_>) -> Vec<Probe> {
    check_argv(raw.exec.as_deref(), &path.key("exec"), check);
    if raw.http.as_deref().is_some_and(|url| !is_http_url(url)) {
        check.refuse(&path.key("http"), "expected a URL such as \"http://127.0.0.1:8080/health\"");
    }
    if let Some(ca) = &raw.ca {
        if !raw.http.as_ref().is_some_and(|url| url.starts_with("https://")) {
            check.refuse(&path.key("ca"), "ca needs http = \"https://…\"");
        } else if !ca.starts_with('/') {
            check.refuse(&path.key("ca"), "expected the absolute path of a PEM file");
        }
    }
    if let Some(reason) = raw.service.as_deref().and_then(names::item_name_error) {
        check.refuse(&path.key("service"), reason);
    }
    let written = [
        raw.tcp.clone().map(Probe::Tcp),
        raw.exec.clone().map(Probe::Exec),
        raw.http.clone().map(|url| Probe::Http(url, raw.ca.as_ref().map(PathBuf::from))),
        raw.service.clone().map(Probe::Service),
    ];
    written.into_iter().flatten().collect()
}

fn check_numbers(raw: &RawCheck, path: &KeyPath, check: &mut Checker<'_>) {
    for (key, written) in [("interval", raw.interval), ("timeout", raw.timeout)] {
        if written.is_some_and(|written| written < HumanDuration::from_millis(10)) {
            check.refuse(&path.key(key), format!("{key} must be at least 10ms"));
        }
    }
    for (key, written) in [("rise", raw.rise), ("fall", raw.fall), ("weight", raw.weight)] {
        if written == Some(0) {
            check.refuse(&path.key(key), format!("{key} must be at least 1"));
        }
    }
    if raw.weight.is_some() && raw.soft.is_none() {
        check.refuse(&path.key("weight"), "weight needs soft = true");
    }
    if raw.grace.is_some() && raw.owner_only.is_none() {
        check.refuse(&path.key("grace"), "grace needs owner_only = true");
    }
}

fn is_http_url(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/') && !url.contains(char::is_whitespace))
}
