//! Refuses two ways to stop managing a file: deleting one that the machine cannot do without, and leaving one behind that has a
//! secret.

use config_documents::{FilesError, Mistake};

use crate::error::unless_mistake;
use crate::{FileDiff, PlanDiff, PlannedFile, Service, Usage};

const ESSENTIAL: [&str; 8] = ["passwd", "shadow", "group", "hosts", "fstab", "sudoers", "nsswitch.conf", "resolv.conf"];

/// Whether a machine needs the file at this path to boot, to log people in, or to find other machines.
pub fn is_essential(path: &str) -> bool {
    path.strip_prefix("/etc/").is_some_and(|name| ESSENTIAL.contains(&name))
}

/// Returns a mistake if the change would delete an essential file of a service that stays.
pub(super) fn deletion(diff: &PlanDiff<'_>, service: &Service, file: &FileDiff<'_>) -> Option<Mistake> {
    let path = file.file().path().filter(|path| is_essential(path))?;
    let Some(after) = &file.after else {
        let before = file.file();
        let is_deleted = !before.source.is_absent && before.is_covered_by(service) && !is_kept_otherwise(diff, &path);
        let hint = format!("to stop managing it and leave it in place, run `eccfg forget {}`", before.source.path);
        return is_deleted.then(|| refusal(before, &path).with_hint(hint));
    };
    let must_be_absent = |file: &PlannedFile<'_>| file.source.is_absent && !file.source.is_left;
    let is_new = must_be_absent(after) && !file.before.as_deref().is_some_and(must_be_absent);
    is_new.then(|| refusal(after, &path).with_hint("`eccfg forget` stops managing a file, and leaves it in place"))
}

/// Returns a mistake if the change leaves a file with a secret to the machine, where no rotation would reach it.
pub(super) fn left_secret(file: &FileDiff<'_>) -> Result<Option<Mistake>, FilesError> {
    let (Some(before), Some(after)) = (&file.before, &file.after) else { return Ok(None) };
    if !after.source.is_left || !before.is_template() {
        return Ok(None);
    }
    let has_secret = unless_mistake(before.content())?.is_some_and(|content| !content.secrets.is_empty());
    let mistake = Mistake::whole(&before.source.path, "a file with a secret cannot be left to the machines");
    Ok(has_secret.then(|| mistake.with_hint("take the secret out of it first, or delete the file")))
}

fn refusal(file: &PlannedFile<'_>, path: &str) -> Mistake {
    Mistake::whole(&file.source.path, format!("this change would delete {path}, which the machines need"))
}

/// Whether the path is installed from another directory, edited, or a link after the change.
fn is_kept_otherwise(diff: &PlanDiff<'_>, path: &str) -> bool {
    diff.after.services.iter().any(|plan| {
        plan.with_usage(Usage::Installed).any(|file| file.path().as_deref() == Some(path))
            || plan.service.declared_files().is_some_and(|declared| declared.paths().contains(path))
    })
}
