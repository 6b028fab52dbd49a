//! An update and its rollback leave manual edits of a service's other files in place, and a reload activates them. The report
//! says so, because the service then does not run what was committed.

use ec_wire::name_lists::many_names;

use super::Change;
use crate::Halt;
use crate::machine::Context;

pub(super) async fn warn(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    // No edit blocks a revert. Any other update replaces one only at an operator's request.
    for (service, paths) in change.compared.replaced_edits.iter().filter(|(name, _)| change.plans.reverts(name)) {
        let paths: Vec<&str> = paths.iter().map(|path| path.as_str()).collect();
        let warning = format!("the revert has saved and replaced the manual edits of {}", many_names(&paths));
        cx.account.warn(service, "files", &[warning]);
    }
    for (service, edits) in find(cx, change).await? {
        cx.account.warn(service, "files", &[edits]);
    }
    Ok(())
}

/// Qualifies what a rollback reports. If the update's journal was lost, its files count as edits, and have stayed.
pub(super) async fn name_in_outcome(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    for (_, edits) in find(cx, change).await? {
        cx.account.problems.push(edits);
    }
    Ok(())
}

/// Returns each affected service that has edits, with their description.
async fn find<'c>(cx: &mut Context<'_>, change: &'c Change<'_>) -> Result<Vec<(&'c str, String)>, Halt> {
    let mut found = Vec::new();
    for service in change.affected.iter().filter(|service| !service.install.is_empty()) {
        let edited = cx.find_edits(&service.install).await?;
        let paths: Vec<&str> = edited.iter().map(|path| path.as_str()).collect();
        if !paths.is_empty() {
            found.push((
                service.name.as_str(),
                format!("manual edits override the repository's {}", many_names(&paths)),
            ));
        }
    }
    Ok(found)
}
