//! An update and its rollback leave manual edits of a service's other files in place, and a reload activates them. The report
//! says so, because the service then does not run what was committed.

use ec_wire::name_lists::many_names;

use super::{Context, Run, Step};
use crate::MachinePath;
use crate::refusal::warning_step;
use crate::work::files::FileWork;

pub(super) fn warn(cx: &mut Context<'_>) -> Vec<Step> {
    find(cx, |run, service, edits| run.reports.push(warning_step(service, "files", &[edits])))
}

/// No edit blocks a revert. Any other update replaces one only at an operator's request.
pub(super) fn warn_of_replaced(cx: &mut Context<'_>) -> Vec<Step> {
    for (service, paths) in &cx.run.compared.replaced_edits {
        if cx.run.transition.reverted.services.contains_key(service) {
            let paths: Vec<&str> = paths.iter().map(|path| path.as_str()).collect();
            let warning = format!("the revert has saved and replaced the manual edits of {}", many_names(&paths));
            cx.run.reports.push(warning_step(service, "files", &[warning]));
        }
    }
    Vec::new()
}

/// Qualifies what a rollback reports. If the update's journal was lost, its files count as edits, and have stayed.
pub(super) fn name_in_outcome(cx: &mut Context<'_>) -> Vec<Step> {
    find(cx, |run, _, edits| run.problems.push(edits))
}

/// Calls `note` for each affected service that has edits, with its name and their description.
fn find(cx: &Context<'_>, note: fn(&mut Run, &str, String)) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.affected.iter().filter(|service| !service.install.is_empty()) {
        let name = service.name.clone();
        let find = Step::of_node(FileWork::FindEdits(service.install.clone()));
        steps.push(find.found(move |cx, edited: Vec<MachinePath>| {
            let paths: Vec<&str> = edited.iter().map(|path| path.as_str()).collect();
            if !paths.is_empty() {
                note(cx.run, &name, format!("manual edits override the repository's {}", many_names(&paths)));
            }
        }));
    }
    steps
}
