//! The lines of a file's hunks with their numbers, and with marks on the words that differ.

use std::ops::Range;

use ecconfigd_api::terms::text::differences;
use maud::{Html, html};

use crate::parts::revealed;

/// How many added lines are tried as the new version of a removed line.
const CANDIDATES: usize = 4;

/// Ranges of bytes in a line.
type Marks = Vec<Range<usize>>;

struct Row<'a> {
    sign: &'a str,
    text: &'a str,
    old: Option<usize>,
    new: Option<usize>,
    marks: Marks,
}

pub(super) fn rows(lines: &[&str]) -> Html {
    let mut rows = numbered(lines);
    for block in rows.split_mut(|row| matches!(row.sign, " " | "@")) {
        mark_block(block);
    }
    html! {
        @for row in &rows {
            @if matches!(row.sign, "@" | "\\") { div.hunk { (row.sign) (row.text) } } @else {
                div.row {
                    i data-n=[row.old] {} i data-n=[row.new] {}
                    @match row.sign {
                        "+" => { ins { (row.changed_text()) } }
                        "-" => { del { (row.changed_text()) } }
                        _ => { span { (revealed(without_return(row.text))) } }
                    }
                }
            }
        }
    }
}

/// A text with marks on ranges of its bytes, which are in order.
pub(crate) fn marked(text: &str, marks: &[Range<usize>]) -> Html {
    let starts = std::iter::once(0).chain(marks.iter().map(|range| range.end));
    let rest = &text[marks.last().map_or(0, |range| range.end)..];
    html! {
        @for (start, range) in starts.zip(marks) {
            (revealed(&text[start..range.start]))
            @if !range.is_empty() { mark { (revealed(&text[range.start..range.end])) } }
        }
        (revealed(rest))
    }
}

/// The words in which two texts differ. `None` if they have so little in common that marks would not help.
pub(crate) fn differing_words(old: &str, new: &str) -> Option<(Marks, Marks)> {
    let (old_words, old_offsets) = words(old);
    let (new_words, new_offsets) = words(new);
    let in_bytes = |(was, is): (Range<usize>, Range<usize>)| {
        (old_offsets[was.start]..old_offsets[was.end], new_offsets[is.start]..new_offsets[is.end])
    };
    let (removed, added): (Marks, Marks) = differences(&old_words, &new_words).into_iter().map(in_bytes).unzip();
    let weight = |text: &str| text.chars().filter(|c| !c.is_whitespace()).count();
    let kept = weight(old) - removed.iter().map(|range| weight(&old[range.clone()])).sum::<usize>();
    (3 * kept >= weight(old).min(weight(new))).then_some((removed, added))
}

impl Row<'_> {
    fn changed_text(&self) -> Html {
        html! {
            (marked(without_return(self.text), &self.marks))
            @if self.text.ends_with('\r') { span.line-end { "CRLF" } }
        }
    }
}

fn without_return(line: &str) -> &str {
    line.trim_suffix('\r')
}

fn numbered<'a>(lines: &[&'a str]) -> Vec<Row<'a>> {
    let mut rows = Vec::new();
    let mut next_old = 0;
    let mut next_new = 0;
    for &line in lines {
        let (sign, text) = line.split_at_checked(1).unwrap_or((" ", line));
        if sign == "@" {
            next_old = first_number(text, '-').unwrap_or(0);
            next_new = first_number(text, '+').unwrap_or(0);
        }
        let old = matches!(sign, " " | "-").then_some(next_old);
        let new = matches!(sign, " " | "+").then_some(next_new);
        next_old += usize::from(old.is_some());
        next_new += usize::from(new.is_some());
        rows.push(Row { sign, text, old, new, marks: Marks::new() });
    }
    rows
}

/// The number behind a sign in `@@ -7,2 +7,3 @@`.
fn first_number(header: &str, sign: char) -> Option<usize> {
    header.split_once(sign)?.1.split([',', ' ']).next()?.parse().ok()
}

/// Pairs each removed line with the next added line that resembles it. If both are equally many, each line was
/// most likely edited in its place.
fn mark_block(block: &mut [Row<'_>]) {
    let Some(first_added) = block.iter().position(|row| row.sign == "+") else { return };
    let (removed, added) = block.split_at_mut(first_added);
    let mut unpaired = 0;
    let in_place = removed.len() == added.len();
    for (place, old) in removed.iter_mut().enumerate() {
        let (first, count) = if in_place { (place, 1) } else { (unpaired, CANDIDATES) };
        let candidates = added.iter_mut().enumerate().skip(first).take(count);
        for (index, new) in candidates {
            if let Some(marks) = differing_words(without_return(old.text), without_return(new.text)) {
                (old.marks, new.marks) = marks;
                unpaired = index + 1;
                break;
            }
        }
    }
}

/// Runs of letters and digits, and each other character. The offsets are those of each word, and of the end.
fn words(text: &str) -> (Vec<&str>, Vec<usize>) {
    let mut offsets = Vec::new();
    let mut in_word = false;
    for (offset, character) in text.char_indices() {
        if !(in_word && character.is_alphanumeric()) {
            offsets.push(offset);
        }
        in_word = character.is_alphanumeric();
    }
    offsets.push(text.len());
    (offsets.windows(2).map(|pair| &text[pair[0]..pair[1]]).collect(), offsets)
}
