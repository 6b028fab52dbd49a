//! Units that only wrap others, such as Debian's `postgresql.service` and targets. Such a unit stays active whatever
//! becomes of its members, so it is given the state of the member that is doing worst.

use super::{Unit, UnitReload, show_own};

/// The property that names the member whose state a wrapper has.
pub(super) const MEMBER: &str = "Member";
/// Present if any member runs. Those have to be reloaded, whatever has become of the others.
pub(super) const HAS_RUNNING: &str = "HasRunningMember";
/// What stays the wrapper's own.
const OWN: [&str; 7] =
    ["Id", "LoadState", "UnitFileState", "UnitFilePreset", "TriggeredBy", "Conflicts", "ConflictedBy"];

/// Any other unit stays as it is.
pub(super) async fn unwrap_unit(command: &UnitReload, unit: &mut Unit) {
    let wanted = services_in(unit, &["Wants", "Requires"]);
    let names = services_in(unit, &["Wants", "Requires", "ConsistsOf"]);
    if !unit.is_active_wrapper() || names.is_empty() {
        return;
    }
    let members = show_own(command, &names).await.unwrap_or_default();
    let has_running = members.iter().any(|member| member.get("SubState") == "running");
    let counting = members.into_iter().filter(|member| has_to_run(member, &wanted));
    let Some(mut worst) = counting.min_by_key(rank) else { return };
    worst.0.insert(MEMBER.to_owned(), worst.get("Id").to_owned());
    worst.0.extend(OWN.map(|name| (name.to_owned(), unit.get(name).to_owned())));
    worst.0.extend(has_running.then(|| (HAS_RUNNING.to_owned(), String::new())));
    *unit = worst;
}

fn services_in(unit: &Unit, properties: &[&str]) -> Vec<String> {
    let all = properties.iter().flat_map(|name| unit.list(name));
    let mut names: Vec<String> = all.filter(|name| name.ends_with(".service")).collect();
    names.sort();
    names.dedup();
    names
}

/// A member that no boot starts counts only if it has been started.
fn has_to_run(member: &Unit, wanted: &[String]) -> bool {
    let was_skipped = member.get("ConditionResult") == "no" && member.get("ConditionTimestampMonotonic") != "0";
    if member.get("LoadState") != "loaded" || member.is_oneshot() || was_skipped {
        return false;
    }
    let is_wanted = wanted.iter().any(|name| name == member.get("Id"));
    is_wanted || member.get("UnitFileState") == "enabled" || member.get("ActiveState") != "inactive"
}

fn rank(member: &Unit) -> u8 {
    match member.get("ActiveState") {
        "failed" => 0,
        "activating" | "deactivating" => 1,
        "inactive" => 2,
        _ => 3,
    }
}
