//! Validates changed lists of blocks, `cidr/lists/NAME` and `cidr/firewall/NAME` in a directory of a search path.
//!
//! The daemon of counts skips invalid lines, and a list that lacks entries looks like one that works.

use ec_blocks::list;

use super::cidr::FIREWALL_LISTS;
use super::{ChangeKind, Collector, FilesError, GLOBAL, Mistake, Proposal};
use config_documents::Position;
use config_documents::files::MAX_DOCUMENT_BYTES;

/// The directory of the lists in each directory of the search path.
pub(crate) const LISTS: &str = "cidr/lists/";
/// Mistakes per list: a web page instead of a list would have one on every line.
const MAX_MISTAKES: usize = 5;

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
            refused.into_iter().for_each(|mistake| collector.add(Mistake { repo: repo.clone(), ..mistake }));
            notes.into_iter().for_each(|mistake| collector.note(Mistake { repo: repo.clone(), ..mistake }));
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
fn check_list(path: &str, data: &[u8], former: Option<&[u8]>) -> (Vec<Mistake>, Vec<Mistake>) {
    if data.trim_ascii().is_empty() {
        let mistake = Mistake::whole(path, "the list is empty")
            .with_hint("delete the file, or write a comment into a list without entries");
        let was_empty = former.is_some_and(|former| former.trim_ascii().is_empty());
        return if was_empty { (Vec::new(), vec![mistake]) } else { (vec![mistake], Vec::new()) };
    }
    let parsed = list::parse(data);
    if parsed.errors.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let known = former.map(|former| list::parse(former).errors).unwrap_or_default();
    let is_known = |error: &&list::ListError| known.iter().any(|known| known.reason == error.reason);
    let (old, new): (Vec<&list::ListError>, Vec<&list::ListError>) = parsed.errors.iter().partition(is_known);
    let mistake = |error: &list::ListError| {
        let line = u32::try_from(error.line).unwrap_or(u32::MAX);
        Mistake::at(path, Position { line, column: 1 }, error.reason.to_string())
    };
    let mut refused: Vec<Mistake> = new.iter().take(MAX_MISTAKES).map(|error| mistake(error)).collect();
    if new.len() > MAX_MISTAKES {
        let message =
            format!("{} of its lines are invalid, and {} blocks are valid", parsed.refused, parsed.entries.len());
        refused.push(Mistake::whole(path, message));
    }
    (refused, old.iter().take(MAX_MISTAKES).map(|error| mistake(error)).collect())
}
