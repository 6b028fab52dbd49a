//! The lists of blocks in use. In a directory into which programs download them, a good list is not replaced
//! by an error page, an empty file or half a file. Lists of commits are used as they are, in a working copy,
//! too: the gate has checked them.
//!
//! The last good content of every list is on disk, so that this also holds after a restart. A list that was
//! not replaced is reported by `cidr lists`, which can accept the new content as it is; so does deleting the
//! file before it is written again.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use cidr_engine::Timestamp;
use cidr_engine::lists::{List, Lists, ParsedList};
use ec_daemon::os::files;
use ec_wire::error::Chain;
use serde::Serialize;

/// Below the daemon's data directory.
const SAVED: &str = "lists";
const MAX_LIST_BYTES: u64 = 1 << 30;
/// Fewer entries may well become half as many.
const MIN_HALVED: usize = 20;
/// Enough to find the mistake, without flooding the log.
const LOGGED_ERRORS: usize = 5;

/// What is known about a list besides its entries.
#[derive(Debug, Clone)]
pub struct ListState {
    /// Its file in the configuration.
    pub path: String,
    /// When the content in use arrived.
    pub since: Timestamp,
    /// The new content, if it was not accepted.
    pub rejected: Option<Rejected>,
}

#[derive(Debug, Clone)]
pub struct Rejected {
    pub reason: String,
    content: Arc<[u8]>,
}

/// A list as commands and clients see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListSummary {
    pub list: String,
    pub entries: usize,
    /// Lines that were refused.
    pub refused: usize,
    pub age_s: i64,
    pub path: String,
    /// Why a newer file is not in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,
}

/// The lists by name. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct BlockLists {
    pub lists: Lists,
    states: BTreeMap<String, ListState>,
}

impl BlockLists {
    /// Reads the files of all lists, given as name, path and content. Unchanged ones are shared with the
    /// `previous` lists. `is_committed` is called with a path and its content: even a much shorter list is
    /// intended if it was committed. Blocks on the disk.
    pub fn read(
        files: Vec<(String, String, &[u8])>,
        is_committed: &dyn Fn(&str, &[u8]) -> bool,
        previous: &Self,
        data: &Path,
        now: Timestamp,
    ) -> Self {
        // The saved lists are files of the repository, and earlier releases let all users read them.
        let _ = std::fs::set_permissions(data.join(SAVED), std::fs::Permissions::from_mode(0o700));
        let mut all = Self::default();
        for (name, path, content) in files {
            let saved = || Saved::read(data, &name);
            let known = previous.lists.get(&name).map(Arc::clone);
            let since = previous.states.get(&name).map(|state| state.since);
            let (known, since) = match (known, since) {
                (Some(known), Some(since)) => (Some(known), since),
                _ => saved().map_or((None, now), |saved| (Some(Arc::new(saved.parse(&path).list)), saved.since)),
            };
            if let Some(known) = known.as_ref().filter(|known| known.source_digest() == List::digest(content)) {
                all.insert(&name, Arc::clone(known), ListState { path, since, rejected: None });
                continue;
            }
            let parsed = List::parse(content);
            let doubt = known.as_ref().and_then(|known| doubt(known, &parsed, content, saved));
            let doubt = doubt.filter(|_| !is_committed(&path, content));
            match (known, doubt) {
                (Some(known), Some(reason)) => {
                    tracing::warn!(path, reason, "the previous list stays in use; see cidr lists");
                    let rejected = Some(Rejected { reason, content: content.into() });
                    all.insert(&name, known, ListState { path, since, rejected });
                }
                _ => {
                    log(&path, &parsed);
                    save(data, &name, content);
                    all.insert(&name, Arc::new(parsed.list), ListState { path, since: now, rejected: None });
                }
            }
        }
        all.forget_removed(previous, data);
        all
    }

    fn insert(&mut self, name: &str, list: Arc<List>, state: ListState) {
        self.lists.insert(name, list);
        self.states.insert(name.to_owned(), state);
    }

    /// A list that is created anew has nothing to replace.
    fn forget_removed(&self, previous: &Self, data: &Path) {
        for name in previous.states.keys().filter(|name| !self.states.contains_key(*name)) {
            let _ = std::fs::remove_file(saved_path(data, name));
        }
    }

    /// Puts the new content of a list into use, whatever was wrong with it. Returns false if there is none.
    pub fn accept(&mut self, name: &str, data: &Path, now: Timestamp) -> bool {
        let Some(state) = self.states.get_mut(name) else { return false };
        let Some(Rejected { content, .. }) = state.rejected.take() else { return false };
        state.since = now;
        save(data, name, &content);
        self.lists.insert(name, Arc::new(List::parse(&content).list));
        true
    }

    /// The names of the lists whose files are in this directory of a layer.
    pub fn names_in(&self, directory: &str) -> impl Iterator<Item = &str> {
        let is_in =
            move |state: &ListState| state.path.split_once('/').is_some_and(|(_, path)| path.starts_with(directory));
        self.states.iter().filter(move |(_, state)| is_in(state)).map(|(name, _)| name.as_str())
    }

    /// The name, path and content of the files that were not accepted.
    pub fn rejected(&self) -> impl Iterator<Item = (&str, &str, &[u8])> {
        let states = self.states.iter();
        states
            .filter_map(|(name, state)| Some((name.as_str(), state.path.as_str(), &*state.rejected.as_ref()?.content)))
    }

    pub fn summaries(&self, now: Timestamp) -> Vec<ListSummary> {
        let states = self.states.iter().filter_map(|(name, state)| Some((name, state, self.lists.get(name)?)));
        let summary = |(name, state, list): (&String, &ListState, &Arc<List>)| ListSummary {
            list: name.clone(),
            entries: list.len(),
            refused: list.refused(),
            age_s: (now - state.since).max(0),
            path: state.path.clone(),
            kept: state.rejected.as_ref().map(|rejected| rejected.reason.clone()),
        };
        states.map(summary).collect()
    }
}

/// Why the new content is not a newer version of the list.
fn doubt(known: &List, new: &ParsedList, content: &[u8], saved: impl Fn() -> Option<Saved>) -> Option<String> {
    let (entries, before) = (new.list.len(), known.len());
    if before == 0 {
        return None;
    }
    let first = new.errors.first().map(|error| format!("line {}: {}", error.line, error.reason));
    if entries == 0 {
        return Some(first.unwrap_or_else(|| "it has no entries".into()));
    }
    if new.list.refused() > entries {
        return Some(format!("most of its lines are no blocks; {}", first.unwrap_or_default()));
    }
    if before >= MIN_HALVED && entries < before / 2 {
        return Some(format!("it has {entries} entries instead of {before}"));
    }
    let ends_line = |content: &[u8]| content.last().is_some_and(|last| matches!(last, b'\n' | b'\r' | b'}' | b']'));
    if !ends_line(content) && saved().is_some_and(|saved| ends_line(&saved.content)) {
        return Some("its last line is cut off".into());
    }
    None
}

fn log(path: &str, parsed: &ParsedList) {
    for error in parsed.errors.iter().take(LOGGED_ERRORS) {
        tracing::warn!(path, line = error.line, "{}", error.reason);
    }
    if parsed.list.refused() > 0 {
        tracing::warn!(path, lines = parsed.list.refused(), "invalid lines were ignored");
    }
    tracing::info!(path, entries = parsed.list.len(), "list loaded");
}

/// The last good content of a list.
struct Saved {
    content: Vec<u8>,
    since: Timestamp,
}

impl Saved {
    fn read(data: &Path, name: &str) -> Option<Self> {
        let path = saved_path(data, name);
        let modified = std::fs::metadata(&path).ok()?.modified().ok()?;
        let since = modified.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
        Some(Self { content: files::read_limited(&path, MAX_LIST_BYTES).ok()??, since })
    }

    fn parse(&self, path: &str) -> ParsedList {
        tracing::debug!(path, "loading the list that was saved before the restart");
        List::parse(&self.content)
    }
}

fn saved_path(data: &Path, name: &str) -> PathBuf {
    data.join(SAVED).join(name)
}

fn save(data: &Path, name: &str, content: &[u8]) {
    let path = saved_path(data, name);
    // The name of a list may have directories.
    let dir = path.parent().unwrap_or(data);
    let saved = files::create_dirs(dir, 0o700).and_then(|()| files::write_atomic(&path, content, 0o600));
    if let Err(error) = saved {
        tracing::warn!(name, error = %Chain(&error), "a list could not be saved for the next start");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn list(entries: u32, end: &str) -> String {
        let lines: Vec<String> = (0..entries).map(|n| format!("198.51.{n}.0/24")).collect();
        lines.join("\n") + end
    }

    fn read(content: &str, previous: &BlockLists, data: &Path, now: Timestamp) -> BlockLists {
        let file = ("drop".to_owned(), "default/cidr/lists/drop".to_owned(), content.as_bytes());
        BlockLists::read(vec![file], &|_, _| false, previous, data, now)
    }

    #[test]
    fn other_users_cannot_read_saved_lists() {
        let data = tempfile::tempdir().unwrap();
        files::create_dirs(&data.path().join(SAVED), 0o755).unwrap();
        read(&list(30, "\n"), &BlockLists::default(), data.path(), 100);
        let mode = |path: PathBuf| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(data.path().join(SAVED)), 0o700);
        assert_eq!(mode(saved_path(data.path(), "drop")), 0o600);
    }

    #[test]
    fn good_list_is_kept_despite_errors_and_restarts() {
        let data = tempfile::tempdir().unwrap();
        let good = read(&list(30, "\n"), &BlockLists::default(), data.path(), 100);
        for (content, reason) in [
            ("", "no entries"),
            ("You can fetch this list every 30 minutes only.\n", "line 1"),
            ("<html>198.51.100.7</html>", "web page"),
            (&*list(7, "\n"), "7 entries instead of 30"),
            (&*list(29, "\n198.51.9"), "cut off"),
            ("198.51.100.0/24\nsorry\nsorry\n", "most of its lines"),
        ] {
            // From memory, and as after a restart.
            for previous in [&good, &BlockLists::default()] {
                let read = read(content, previous, data.path(), 200);
                let summary = read.summaries(200).remove(0);
                assert_eq!(summary.entries, 30, "{content}");
                assert!(summary.kept.as_ref().is_some_and(|kept| kept.contains(reason)), "{summary:?}");
            }
        }
        let longer = read(&list(31, "\n"), &good, data.path(), 200);
        assert_eq!((longer.summaries(260)[0].entries, longer.summaries(260)[0].age_s), (31, 60));
        let shorter = read(&list(16, "\n"), &longer, data.path(), 300);
        assert_eq!((shorter.summaries(300)[0].entries, &shorter.summaries(300)[0].kept), (16, &None));
    }

    #[test]
    fn rejected_list_is_used_once_accepted_or_created_anew() {
        let data = tempfile::tempdir().unwrap();
        let good = read(&list(30, "\n"), &BlockLists::default(), data.path(), 100);
        let mut short = read(&list(3, "\n"), &good, data.path(), 200);
        assert!(short.accept("drop", data.path(), 300) && !short.accept("drop", data.path(), 300));
        assert_eq!((short.summaries(300)[0].entries, &short.summaries(300)[0].kept), (3, &None));
        let good = read(&list(30, "\n"), &short, data.path(), 400);
        let none = BlockLists::read(Vec::new(), &|_, _| false, &good, data.path(), 500);
        assert_eq!(read(&list(3, "\n"), &none, data.path(), 600).summaries(600)[0].entries, 3);
    }

    #[test]
    fn committed_list_may_lose_most_entries() {
        let data = tempfile::tempdir().unwrap();
        let good = read(&list(30, "\n"), &BlockLists::default(), data.path(), 100);
        let short = list(3, "\n");
        let file = ("drop".to_owned(), "default/cidr/lists/drop".to_owned(), short.as_bytes());
        let summary = BlockLists::read(vec![file], &|_, _| true, &good, data.path(), 200).summaries(200).remove(0);
        assert_eq!((summary.entries, summary.kept), (3, None));
    }
}
