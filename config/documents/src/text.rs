//! Text as people save it: other encodings, and characters that only look like the right ones.
//!
//! Files are UTF-8, with or without a byte order mark. Anything else is refused with its cause and the way
//! out, because a guess at the encoding could change a value silently.

use super::files::MAX_DOCUMENT_BYTES;
use super::location::Position;
use super::mistake::{Mistake, Mistakes};
use super::parse::Lines;
use ec_wire::text::encoding::utf16_of;

/// The text of a file; checks its length and that it is UTF-8.
pub fn text_of<'a>(file: &str, bytes: &'a [u8]) -> Result<&'a str, Mistakes> {
    if bytes.len() as u64 > MAX_DOCUMENT_BYTES {
        let message = format!("the file is larger than {} MiB", MAX_DOCUMENT_BYTES >> 20);
        return Err(Mistake::whole(file, message).into());
    }
    if utf16_of(bytes).is_some() {
        let mistake = Mistake::at(file, Position::START, "the file is in UTF-16 and must be in UTF-8");
        return Err(mistake.with_hint("save it as UTF-8, or convert it with `iconv -f UTF-16 -t UTF-8`").into());
    }
    std::str::from_utf8(bytes).map_err(|error| {
        let valid = std::str::from_utf8(&bytes[..error.valid_up_to()]).unwrap_or_default();
        let at = Lines::new(valid).position(valid.len());
        let message = format!("not UTF-8: byte 0x{:02x}", bytes[error.valid_up_to()]);
        let hint = "save the file as UTF-8; from Windows, `iconv -f WINDOWS-1252 -t UTF-8` converts it";
        Mistake::at(file, at, message).with_hint(hint).into()
    })
}

/// A hint for a syntax error: from its position on, the line has a character that word processors and web
/// pages put in place of an ordinary one.
pub fn lookalike_hint(text: &str, offset: usize) -> Option<String> {
    if is_path(text) {
        return Some("this is the target of a symbolic link that was saved as a file: copy the content instead".into());
    }
    let offset = (0..=offset.min(text.len())).rev().find(|at| text.is_char_boundary(*at))?;
    let start = text[..offset].rfind('\n').map_or(0, |newline| newline + 1);
    let line = text[start..].split('\n').next().unwrap_or_default();
    if line.starts_with("```") {
        return Some("lines with ``` are of the page that the text was copied from: delete them".to_owned());
    }
    if line.trim_end_matches('\r').contains('\r') {
        return Some("lines end with CR alone: save the file with LF line ends".to_owned());
    }
    let passed = text[start..offset].chars().count();
    let found = line.chars().enumerate().skip(passed).find_map(|(at, c)| instead_of(c).map(|instead| (at, c, instead)));
    let (at, c, instead) = found?;
    Some(format!("column {} has the character U+{:04X}: replace it by {instead}", at + 1, u32::from(c)))
}

/// True for a path alone, which git on Windows and some archives write in place of a link.
fn is_path(text: &str) -> bool {
    let path = text.trim_end();
    path.contains('/') && path.len() < 4096 && !path.contains(|c: char| c.is_whitespace() || "=[]{}\"'#".contains(c))
}

fn instead_of(c: char) -> Option<&'static str> {
    Some(match c {
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => "an ordinary space",
        '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' => "nothing; it is invisible",
        '“' | '”' | '„' | '‟' | '«' | '»' | '″' => "the quotation mark \"",
        '‘' | '’' | '‚' | '‛' | '′' => "the apostrophe '",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "the hyphen -",
        _ => return None,
    })
}

/// The lines that a merge leaves around both versions. All three kinds have to follow each other, because
/// `=======` alone underlines headings.
pub fn conflict_markers(path: &str, data: &[u8]) -> Option<Mistake> {
    const MARKERS: [&[u8]; 3] = [b"<<<<<<<", b"=======", b">>>>>>>"];
    if !data.starts_with(MARKERS[0]) && !data.windows(8).any(|window| window == b"\n<<<<<<<") {
        return None;
    }
    let (mut expected, mut first) = (0, 0);
    for (number, line) in (1u32..).zip(data.split(|byte| *byte == b'\n')) {
        let is = |marker: usize| {
            let rest = line.strip_prefix(MARKERS[marker]);
            rest.is_some_and(|rest| matches!(rest, [] | [b'\r'] | [b' ', ..]))
        };
        if is(0) {
            (expected, first) = (1, number);
        } else if expected > 0 && is(expected) {
            expected += 1;
        }
        if expected == MARKERS.len() {
            let at = Position { line: first, column: 1 };
            let message = "a merge left its conflict markers in the file";
            let hint = "keep the right lines and delete those with <<<<<<<, ======= and >>>>>>>";
            return Some(Mistake::at(path, at, message).with_hint(hint));
        }
    }
    None
}
