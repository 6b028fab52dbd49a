//! Timers that have no next run. systemd counts none of them as failed.
//!
//! Only a repeating timer that has ended raises a lasting finding. A single date passes, and a timer may be off on purpose.

use agent_core::Discrepancy;
use agent_machine::error::Result;
use agent_machine::unit::Unit;

use super::ignored::not_loaded;
use super::properties;
use super::settings::{self, Setting};
use crate::step::Step;

pub(super) fn without_next_run(timer: &Unit, step: &Step) -> Result<Option<Discrepancy>> {
    let settings = settings::of_unit(timer);
    let mut triggers = triggers(&settings);
    triggers.retain(|trigger| step.installed.contains(&trigger.file));
    let problem = format!("{} has no next run", timer.get("Id"));
    let has_elapsed = timer.get("SubState") == "elapsed";
    for trigger in triggers {
        let is_changed = step.lists(&trigger.file);
        let remedy = if is_changed && lacks_link(timer, &settings) {
            "enable it with a link in timers.target.wants"
        } else if has_elapsed && trigger.key == "OnCalendar" && (is_changed || !names_year(&trigger.value)) {
            "correct the date, and test it with `systemd-analyze calendar`"
        } else if has_elapsed && trigger.key.starts_with("OnUnit") && is_job_inactive(timer)? {
            "add OnActiveSec for its first run"
        } else {
            continue;
        };
        return Ok(Some(not_loaded(&trigger.file, trigger.line, &problem, remedy.to_owned())));
    }
    Ok(None)
}

/// Returns the triggers in effect, the last one first. An empty one resets those of all kinds.
fn triggers(settings: &[Setting]) -> Vec<&Setting> {
    let all = settings.iter().filter(|setting| setting.section == "Timer" && setting.key.starts_with("On"));
    all.rev().take_while(|trigger| !trigger.value.is_empty()).collect()
}

/// True for an inactive timer that no unit wants, although its `[Install]` asks for that.
fn lacks_link(timer: &Unit, settings: &[Setting]) -> bool {
    let is_wanted = !timer.get("WantedBy").is_empty() || !timer.get("RequiredBy").is_empty();
    timer.get("ActiveState") == "inactive" && !is_wanted && settings.iter().any(|setting| setting.key == "WantedBy")
}

/// True for `2030-01-31 12:00`, and for seconds since the epoch.
fn names_year(calendar: &str) -> bool {
    let mut dates = calendar.split_whitespace().filter(|word| word.matches(['-', '~']).count() == 2);
    calendar.starts_with('@') || dates.any(|date| !date.starts_with('*'))
}

/// The end of a running job can give its timer a next run.
fn is_job_inactive(timer: &Unit) -> Result<bool> {
    let jobs = properties(timer.get("Triggers").split_whitespace().collect())?;
    Ok(jobs.iter().all(|job| job.get("ActiveState") == "inactive"))
}
