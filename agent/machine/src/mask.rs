//! Hides secrets in the output of commands.
//!
//! Programs rarely quote a value whole: they cut, wrap or escape it. So every run of [`WINDOW`] bytes of a value or of a
//! filtered form is hidden, wherever it stands. The patterns belong to the process and only grow: no command can be run
//! without them, and a service may still print the value from before a rotation.

use std::collections::BTreeSet;
use std::sync::Mutex;

use ec_wire::sync::locked;

pub(crate) const WINDOW: usize = 8;
/// Shorter lines of a longer text, such as a brace, say nothing.
const SHORTEST_LINE: usize = 4;
const REPLACEMENT: &[u8] = b"[secret]";

static PATTERNS: Mutex<BTreeSet<Pattern>> = Mutex::new(BTreeSet::new());

/// Up to [`WINDOW`] bytes. It has no allocation of its own, because every renewal of a key adds thousands.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Pattern {
    bytes: [u8; WINDOW],
    length: u8,
}

impl Pattern {
    fn new(run: &[u8]) -> Self {
        let mut bytes = [0; WINDOW];
        bytes[..run.len()].copy_from_slice(run);
        Self { bytes, length: run.len() as u8 }
    }
}

/// Hides this value from now on.
pub fn add(value: &[u8]) {
    let mut patterns = locked(&PATTERNS);
    for part in telling_parts(value) {
        patterns.extend(part.windows(WINDOW.min(part.len())).map(Pattern::new));
    }
}

/// The parts by which a value is recognised: lines of a text, and any other value as a whole. None is empty.
pub fn telling_parts(value: &[u8]) -> Vec<&[u8]> {
    match std::str::from_utf8(value) {
        Ok(text) => telling_lines(text).map(str::as_bytes).collect(),
        Err(_) => vec![value],
    }
}

/// All keys have the same armour.
fn telling_lines(text: &str) -> impl Iterator<Item = &str> {
    let shortest = if text.trim().contains('\n') { SHORTEST_LINE } else { 1 };
    let is_armour = |line: &str| line.starts_with("-----") && line.matches("-----").count() == 2 && line.ends_with('-');
    text.lines().map(str::trim).filter(move |line| line.len() >= shortest && !is_armour(line))
}

/// The output without secrets. If it `is_cut`, its beginning is dropped too: the end of a value may stand there, too
/// short to be recognised.
pub fn apply(output: &[u8], is_cut: bool) -> Vec<u8> {
    let patterns = locked(&PATTERNS);
    if patterns.is_empty() {
        return output.to_vec();
    }
    let first = if is_cut { WINDOW - 1 } else { 0 };
    let (mut shown, mut hidden_until) = (Vec::new(), 0);
    for (at, byte) in output.iter().enumerate() {
        let end =
            (at + 1..=output.len().min(at + WINDOW)).rfind(|end| patterns.contains(&Pattern::new(&output[at..*end])));
        if end.is_some() && at >= hidden_until {
            shown.extend_from_slice(REPLACEMENT);
        }
        hidden_until = hidden_until.max(end.unwrap_or(0));
        if at >= hidden_until.max(first) {
            shown.push(*byte);
        }
    }
    shown
}
