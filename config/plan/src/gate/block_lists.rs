//! Validates changed lists of blocks, `cidr/lists/NAME` and `cidr/firewall/NAME` in a directory of a search path.
//!
//! The daemon of counts skips invalid lines, and a list that lacks entries looks like one that works.

use ec_blocks::list;

use super::cidr::FIREWALL_LISTS;
use super::{ChangeKind, Collector, FilesError, Finding, GLOBAL, Proposal};
use config_documents::Position;
use config_documents::files::MAX_DOCUMENT_BYTES;

/// The directory of the lists in each directory of the search path.
pub(crate) const LISTS: &str = "cidr/lists/";
/// Findings per list: a web page instead of a list would have one on every line.
const MAX_FINDINGS: usize = 5;

pub(super) fn check(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    for (repo, proposed) in &proposal.repos {
        for change in &proposed.changes {
            let ChangeKind::File { size } = change.kind else { continue };
            let Ok(path) = std::str::from_utf8(&change.path) else { continue };
            // Larger lists are accepted as they are: parsing them would delay other commits.
            if !is_list(repo, path) || size.is_some_and(|size| size > MAX_DOCUMENT_BYTES) {
                continue;
            }
            let Some(data) = proposed.files.read(path)? else { continue };
            let former = proposed.before.map_or(Ok(None), |before| before.read(path))?;
            let (refused, notes) = check_list(path, &data, former.as_deref());
            refused.into_iter().for_each(|finding| collector.add(Finding { repo: repo.clone(), ..finding }));
            notes.into_iter().for_each(|finding| collector.note(Finding { repo: repo.clone(), ..finding }));
        }
    }
    Ok(())
}

pub(super) fn any_changes(proposal: &Proposal<'_>) -> bool {
    proposal.repos.iter().any(|(repo, proposed)| {
        proposed.changes.iter().any(|change| is_list(repo, &String::from_utf8_lossy(&change.path)))
    })
}

fn is_list(repo: &str, path: &str) -> bool {
    let below = if repo == GLOBAL { Some(path) } else { path.split_once('/').map(|(_, below)| below) };
    let name = below.and_then(|below| below.strip_prefix(LISTS).or(below.strip_prefix(FIREWALL_LISTS)));
    name.is_some_and(|name| !name.contains('/') && !name.starts_with('.'))
}

/// What is refused, and what is a note because the former content has it, too: the first release accepted
/// every list.
fn check_list(path: &str, data: &[u8], former: Option<&[u8]>) -> (Vec<Finding>, Vec<Finding>) {
    if data.trim_ascii().is_empty() {
        let finding = Finding::whole(path, "the list is empty")
            .with_hint("delete the file, or write a comment into a list without entries");
        let was_empty = former.is_some_and(|former| former.trim_ascii().is_empty());
        return if was_empty { (Vec::new(), vec![finding]) } else { (vec![finding], Vec::new()) };
    }
    let parsed = list::parse(data);
    if parsed.errors.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let known = former.map(|former| list::parse(former).errors).unwrap_or_default();
    let is_known = |error: &&list::ListError| known.iter().any(|known| known.reason == error.reason);
    let (old, new): (Vec<&list::ListError>, Vec<&list::ListError>) = parsed.errors.iter().partition(is_known);
    let finding = |error: &list::ListError| {
        let line = u32::try_from(error.line).unwrap_or(u32::MAX);
        Finding::at(path, Position { line, column: 1 }, error.reason.to_string())
    };
    let mut refused: Vec<Finding> = new.iter().take(MAX_FINDINGS).map(|error| finding(error)).collect();
    if new.len() > MAX_FINDINGS {
        let message =
            format!("{} of its lines are invalid, and {} blocks are valid", parsed.refused, parsed.entries.len());
        refused.push(Finding::whole(path, message));
    }
    (refused, old.iter().take(MAX_FINDINGS).map(|error| finding(error)).collect())
}
