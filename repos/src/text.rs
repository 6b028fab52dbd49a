//! Comparing and merging texts that are in no repository, with the algorithms of diffs and commits.

use std::num::NonZeroU8;
use std::ops::Range;

use gix::diff::blob::{Algorithm, Diff, InternedInput};
use gix::merge::blob::builtin_driver::text::{Conflict, ConflictStyle, Labels, Merge};

use crate::gix;

/// The length of conflict markers: far longer than git's own, and than the rulers in comments.
const MARKER: NonZeroU8 = NonZeroU8::MAX;

/// Successive lines of a merged text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chunk {
    Merged(String),
    Conflict { ours: String, theirs: String },
}

/// The ranges in which two lists of lines or words differ, in order.
pub fn differences<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(Range<usize>, Range<usize>)> {
    let mut input: InternedInput<&'a str> = InternedInput::default();
    input.update_before(old.iter().copied());
    input.update_after(new.iter().copied());
    let diff = Diff::compute(Algorithm::Myers, &input);
    let range = |range: Range<u32>| range.start as usize..range.end as usize;
    diff.hunks().map(|hunk| (range(hunk.before), range(hunk.after))).collect()
}

/// Merges what two texts have changed since `base`.
pub fn merge(base: &str, ours: &str, theirs: &str) -> Vec<Chunk> {
    let mut input = InternedInput::new(&b""[..], &b""[..]);
    let merge = Merge::new(&mut input, ours.as_bytes(), base.as_bytes(), theirs.as_bytes(), Algorithm::Histogram);
    let mut marked = Vec::new();
    merge.run(&mut marked, Labels::default(), Conflict::Keep { style: ConflictStyle::Merge, marker_size: MARKER });
    chunks(&String::from_utf8_lossy(&marked))
}

fn chunks(marked: &str) -> Vec<Chunk> {
    let [begin, middle, end] = ["<", "=", ">"].map(|sign| sign.repeat(usize::from(MARKER.get())));
    let mut chunks = Vec::new();
    let mut rest = marked;
    while let Some((merged, conflict)) = split_at_line(rest, &begin)
        && let Some((ours, conflict)) = split_at_line(conflict, &middle)
        && let Some((theirs, after)) = split_at_line(conflict, &end)
    {
        chunks.push(Chunk::Merged(merged.to_owned()));
        chunks.push(Chunk::Conflict { ours: ours.to_owned(), theirs: theirs.to_owned() });
        rest = after;
    }
    chunks.push(Chunk::Merged(rest.to_owned()));
    chunks
}

/// The text before and after the first line that is `marker`.
fn split_at_line<'a>(text: &'a str, marker: &str) -> Option<(&'a str, &'a str)> {
    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        if line.trim_end() == marker {
            return Some((&text[..offset], &text[offset + line.len()..]));
        }
        offset += line.len();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: &str = "a\nb\nc\n";

    #[test]
    fn changes_of_adjacent_lines_conflict() {
        let conflict = Chunk::Conflict { ours: "A\nb\n".into(), theirs: "a\nB\n".into() };
        assert!(merge(BASE, "A\nb\nc\n", "a\nB\nc\n").contains(&conflict));
    }

    #[test]
    fn equal_and_separate_changes_merge() {
        assert_eq!(merge(BASE, "A\nb\nc\n", "A\nb\nC\n"), [Chunk::Merged("A\nb\nC\n".into())]);
    }
}
