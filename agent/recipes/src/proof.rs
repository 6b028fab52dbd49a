//! The step `prove`, which asks a program whether the installed files are in effect.
//!
//! Invariants: a proof writes only notes. It reports only what it has evidence of, and fails if it cannot ask the program.
//! It need not know what an update has changed, because the agent's core judges the discrepancies.

use std::io::Write as _;

use agent_core::Discrepancy;

use super::error::{Error, Result};
use super::machine::complaints;
use super::step::Step;

type Proof = fn(&Step) -> Result<Vec<Discrepancy>>;

pub(crate) fn has_proof(recipe: &str) -> bool {
    proof_of(recipe).is_some()
}

fn proof_of(recipe: &str) -> Option<Proof> {
    match recipe {
        "apache" => Some(super::web::prove_apache),
        "bind" => Some(|step| Ok(complaints::since(step.reloaded, "named*", &super::bind::COMPLAINTS))),
        "chrony" => Some(|step| Ok(complaints::since(step.reloaded, "chrony*", &super::chrony::COMPLAINTS))),
        "dovecot" => Some(super::mail::prove_dovecot),
        "exim" => Some(super::mail::prove_exim),
        "haproxy" => Some(super::web::prove_haproxy),
        "logins" => Some(super::logins::prove),
        "nftables" => Some(super::nftables::prove),
        "nginx" => Some(super::web::prove_nginx),
        "openssh" => Some(super::openssh::prove),
        "postgresql" => Some(super::postgresql::prove),
        "prometheus" => Some(super::prometheus::prove),
        "quadlet" => Some(super::quadlet::prove),
        "rsyslog" => Some(|step| Ok(complaints::since(step.reloaded, "rsyslog", &super::rsyslog::COMPLAINTS))),
        "sysctl" => Some(super::sysctl::prove),
        "systemd" => Some(super::systemd::prove),
        "unbound" => Some(|step| Ok(complaints::since(step.reloaded, "unbound", &super::unbound::COMPLAINTS))),
        _ => None,
    }
}

/// Prints the discrepancies as JSON.
pub(super) fn prove(step: &Step) -> Result {
    let proof = proof_of(&step.recipe).ok_or(Error::Usage)?;
    let mut found = proof(step)?;
    found.retain(|one| one.files.is_empty() || one.files.iter().any(|file| step.changes(file)));
    let json = serde_json::to_string_pretty(&found).map_err(|error| Error::Service(error.to_string()))?;
    let _ = writeln!(std::io::stdout(), "{json}");
    Ok(())
}
