//! An update leaves manual edits of a service's other files in place, and its reload activates them. The report says so,
//! because the service then does not run what was committed.

use cluster_api::name_lists::many_names;

use super::{Context, Step};
use crate::MachinePath;
use crate::refusal::warning_step;
use crate::work::files::FileWork;

pub(super) fn warn(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.run.affected.iter().filter(|service| !service.install.is_empty()) {
        let name = service.name.clone();
        let find = Step::of_node(FileWork::FindEdits(service.install.clone()));
        steps.push(find.found(move |cx, edited: Vec<MachinePath>| {
            let paths: Vec<&str> = edited.iter().map(|path| path.as_str()).collect();
            if !paths.is_empty() {
                let warning = format!("manual edits override the repository's {}", many_names(&paths));
                cx.run.reports.push(warning_step(&name, "files", &[warning]));
            }
        }));
    }
    steps
}
