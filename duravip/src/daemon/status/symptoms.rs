//! What this member reports to the cluster's diagnosis. Only the leader reports on addresses and other members, and
//! nothing is reported that an ordinary start, election or move causes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use duravip_core::assign::Eligibility;
use duravip_core::{HookStage, Member, Problem, Time};
use ec_wire::symptoms::Symptom;

use super::troubles::{PRIORITY, Warning};
use super::{leads, members, reasons, state_text};

/// A symptom is reported once it has lasted so long.
const PATIENCE: Duration = Duration::from_secs(3);
/// The key of the warning about a refused configuration.
pub const REFUSED: &str = "configuration-refused";
/// The key of the warning that this member has drained itself.
pub const HELD: &str = "addresses-held";
/// The key of the warning that other members did not get through to this one.
pub const BLOCKED: &str = "address-blocked";
/// Followed by its name, the key of the warning about a check that fails its trial.
pub const ON_TRIAL: &str = "trial-";

/// Since when each symptom has been seen, by its code and subject.
#[derive(Debug, Default)]
pub struct Onsets(BTreeMap<(String, String), Time>);

impl Onsets {
    /// Of the current symptoms, those that are not new.
    pub fn lasting(&mut self, mut symptoms: Vec<Symptom>, now: Time) -> Vec<Symptom> {
        let before = std::mem::take(&mut self.0);
        symptoms.retain(|symptom| {
            let key = (symptom.code.clone(), symptom.subject.clone());
            let onset = before.get(&key).copied().unwrap_or(now);
            self.0.insert(key, onset).is_none() && now.since(onset) >= PATIENCE
        });
        symptoms
    }
}

/// The symptoms at this moment. `awaited` says which members one without a leader waits for.
pub fn current(member: &Member, warnings: Vec<Warning>, awaited: &str, now: Time) -> Vec<Symptom> {
    let mut symptoms: Vec<Symptom> = warnings.into_iter().map(of_warning).collect();
    if member.leadership().is_none() || member.partition().is_some() {
        symptoms.push(Symptom::new("duravip-no-leader", "", format!("duravip has no leader: {awaited}")));
    }
    if leads(member) {
        for gone in members(member).into_iter().filter(|member| !member.present) {
            let message = format!("the leader of duravip receives nothing from {}", gone.name);
            symptoms.push(Symptom::new("duravip-member-missing", &gone.name, message));
        }
    }
    let problems = member.problems(now).into_iter().flatten();
    symptoms.extend(problems.filter_map(|(address, problem)| of_address(member, now, address, problem)));
    let hooks = &member.report().hooks;
    let is_reported_by_leader = |address| {
        member.holds(address) && hooks.required.get(&address).is_some_and(|hooks| hooks.stage != HookStage::Ready)
    };
    for (address, why) in hooks.failures.iter().filter(|(address, _)| !is_reported_by_leader(*address)) {
        symptoms.push(Symptom::new(
            "hook-failing",
            address.to_string(),
            format!("a hook of {address} has failed: {why}"),
        ));
    }
    symptoms
}

pub fn of_warning((key, message): Warning) -> Symptom {
    if let Some(check) = key.strip_prefix(ON_TRIAL) {
        return Symptom::new("check-never-passed", check, message);
    }
    match key.as_str() {
        PRIORITY => Symptom::new("duravip-no-priority", "", message),
        REFUSED | HELD | BLOCKED => Symptom::new(&key, "", message),
        _ => Symptom::new("duravip-warning", key, message),
    }
}

fn of_address(member: &Member, now: Time, address: IpAddr, problem: Problem) -> Option<Symptom> {
    let owner = member.table().owner(address).and_then(|owner| member.eligibility(now, owner, address));
    let code = match problem {
        Problem::Unowned => "address-unowned",
        Problem::Conflict => "address-conflict",
        Problem::Unreachable => "address-unreachable",
        Problem::Unsafe | Problem::Broken => "address-disputed",
        Problem::Failing if matches!(owner, Some(Eligibility::FailedOwnerCheck(_))) => "address-check-failing",
        Problem::Failing => "address-hook-failing",
        Problem::Pending => return None,
    };
    let state = state_text(Some(problem));
    let why = reasons::obstacles(member, now, address, state).map(|why| format!(" ({why})")).unwrap_or_default();
    let preposition = if problem == Problem::Conflict { "in " } else { "" };
    Some(Symptom::new(code, address.to_string(), format!("{address} is {preposition}{state}{why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_symptoms_begin_anew() {
        let mut onsets = Onsets::default();
        let reported = [(0, 1), (2, 1), (4, 0), (6, 1), (8, 1), (10, 2)].map(|(second, count)| {
            onsets
                .lasting(vec![Symptom::new("code", "subject", String::new()); count], Time::from_millis(second * 1000))
                .len()
        });
        assert_eq!(reported, [0, 0, 0, 0, 0, 1]);
    }
}
