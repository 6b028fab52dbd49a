//! Merges a change on an older tree with the newest tree.
//!
//! Changes of neighbouring lines conflict, as in git. A revert has one exception: a file of variables has the lines of
//! many teams side by side, and a revert that conflicts holds up all their rollouts. So there, only changes that overlap
//! conflict. The result has to pass the gate, like any commit.
//!
//! All of it blocks.

use std::collections::BTreeMap;
use std::ops::Range;

use config_plan::templates::{VARIABLES, YAML_VARIABLES, facts};
use ec_wire::Revert;
use repos::{Conflict, ConflictKind, Content, Draft, Merge, MergeMode, Oid, Reader, RepoPath, TreeChange};

use crate::cluster_toml;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::tree_files::{in_working_copy, text_at};

/// The trees of a merge.
#[derive(Debug, Clone, Copy)]
pub struct Sides {
    /// The tree that the change was made on. `None` before the first commit.
    pub base: Option<Oid>,
    pub newest: Oid,
    /// The base with the change.
    pub changed: Oid,
}

/// Merges a client's commit, whose message says whether it is a revert.
pub fn of_commit(draft: &mut Draft, repo: &RepoName, sides: Sides, message: &str) -> Result<Merge> {
    if Revert::is_claimed_by(message) { of_revert(draft, repo, sides) } else { ordinary(draft, repo, sides) }
}

pub(crate) fn of_revert(draft: &mut Draft, repo: &RepoName, sides: Sides) -> Result<Merge> {
    let merge = ordinary(draft, repo, sides)?;
    let resolved = resolve_variables(draft, repo, sides, &merge.conflicts).map_err(Error::internal)?;
    if resolved.is_empty() {
        return Ok(merge);
    }
    // A file that is the same on both sides does not conflict.
    let mut puts = Vec::new();
    for (path, id) in resolved {
        puts.push(TreeChange::Put { path, mode: None, content: Content::Blob(id) });
    }
    let newest = draft.apply(sides.newest, &puts).map_err(Error::internal)?;
    let changed = draft.apply(sides.changed, &puts).map_err(Error::internal)?;
    ordinary(draft, repo, Sides { newest, changed, ..sides })
}

/// Returns the merged blobs of those conflicting files of variables whose changes do not overlap.
pub(crate) fn resolve_variables(
    draft: &mut Draft,
    repo: &RepoName,
    sides: Sides,
    conflicts: &[Conflict],
) -> Result<BTreeMap<RepoPath, Oid>, repos::Error> {
    let mut resolved = BTreeMap::new();
    for Conflict { path, kind } in conflicts {
        if *kind == ConflictKind::Content
            && has_variables(&in_working_copy(repo, path))
            && let Some(text) = merged_variables(draft, sides, path)?
        {
            resolved.insert(path.clone(), draft.write_blob(text.as_bytes())?);
        }
    }
    Ok(resolved)
}

fn ordinary(draft: &mut Draft, repo: &RepoName, Sides { base, newest, changed }: Sides) -> Result<Merge> {
    if repo.is_global() {
        return cluster_toml::merge(draft, base, newest, changed);
    }
    draft.merge(base, newest, changed, &MergeMode::Refuse).map_err(Error::internal)
}

/// Whether templates read variables from this path of a working copy.
fn has_variables(path: &str) -> bool {
    matches!(path.split_once('/'), Some((_, VARIABLES | YAML_VARIABLES | facts::FILE)))
}

fn merged_variables(reader: &Reader, sides: Sides, path: &RepoPath) -> Result<Option<String>, repos::Error> {
    let Some(base) = sides.base else { return Ok(None) };
    let Some(base) = text_at(reader, base, path)? else { return Ok(None) };
    let Some(newest) = text_at(reader, sides.newest, path)? else { return Ok(None) };
    let Some(changed) = text_at(reader, sides.changed, path)? else { return Ok(None) };
    let merged = merged_lines(&base, &newest, &changed);
    // A key that both sides set is a conflict, so that the later commit counts as a correction.
    let is_toml = path.as_bytes().ends_with(b".toml");
    Ok(merged.filter(|text| !is_toml || text.parse::<toml::Table>().is_ok()))
}

/// Successive lines of the base, and what replaces them.
#[derive(PartialEq)]
struct Edit<'a> {
    replaced: Range<usize>,
    lines: &'a [&'a str],
}

/// Makes the changes of both texts. `None` if they change the same line, or insert different lines at the same position.
fn merged_lines(base: &str, one: &str, other: &str) -> Option<String> {
    let base: Vec<&str> = base.split_terminator('\n').collect();
    let one: Vec<&str> = one.split_terminator('\n').collect();
    let other: Vec<&str> = other.split_terminator('\n').collect();
    let mut all = edits(&base, &one);
    all.extend(edits(&base, &other));
    all.sort_by_key(|edit| (edit.replaced.start, edit.replaced.end));
    all.dedup();
    if all.windows(2).any(|pair| overlap(&pair[0].replaced, &pair[1].replaced)) {
        return None;
    }
    let mut merged: Vec<&str> = Vec::new();
    let mut next = 0;
    for edit in &all {
        merged.extend_from_slice(&base[next..edit.replaced.start]);
        merged.extend_from_slice(edit.lines);
        next = edit.replaced.end;
    }
    merged.extend_from_slice(&base[next..]);
    Some(merged.iter().flat_map(|line| [*line, "\n"]).collect())
}

fn edits<'a>(base: &[&'a str], new: &'a [&'a str]) -> Vec<Edit<'a>> {
    let differences = repos::text::differences(base, new);
    differences.into_iter().map(|(replaced, added)| Edit { replaced, lines: &new[added] }).collect()
}

/// `second` does not begin before `first`. An empty range is an insertion.
fn overlap(first: &Range<usize>, second: &Range<usize>) -> bool {
    second.start < first.end || first == second
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overlapping_changes_conflict() {
        for (one, other, expected) in [
            ("A\nb\nc\n", "a\nB\nc\n", Some("A\nB\nc\n")),
            ("a\nc\n", "a\nb\nC\n", Some("a\nC\n")),
            ("a\nB\nc\n", "a\nx\nb\ny\nc\n", Some("a\nx\nB\ny\nc\n")),
            ("a\nb\nC", "a\nb\nc\nd\n", Some("a\nb\nC\nd\n")),
            ("A\nb\nC\n", "A\nb\nc\nd\n", Some("A\nb\nC\nd\n")),
            ("a\nB\nc\n", "a\nx\nc\n", None),
            ("A\nB\nc\n", "a\nx\nb\nc\n", None),
            ("a\nb\nc\nx\n", "a\nb\nc\ny\n", None),
        ] {
            assert_eq!(merged_lines("a\nb\nc\n", one, other).as_deref(), expected, "{one:?} {other:?}");
            assert_eq!(merged_lines("a\nb\nc\n", other, one).as_deref(), expected, "{other:?} {one:?}");
        }
    }
}
