//! Line ends on their way through a form. A browser makes all of them alike, so the file's own are restored from the
//! revision that the text was made on.

use ecconfigd_api::terms::text::differences;

/// The text as a text area has it.
pub(super) fn plain(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Whether most lines end with CR and LF.
pub(super) fn is_crlf(text: &str) -> bool {
    2 * text.matches("\r\n").count() > text.matches('\n').count()
}

/// Gives each line of an edited text the end that it had. An added line gets the end of most lines.
pub(super) fn restored(original: &str, edited: &str) -> String {
    let edited = plain(edited);
    if !original.contains('\r') {
        return edited;
    }
    let (old, old_ends) = split(original);
    let (new, new_ends) = split(&edited);
    // For each new line, the end of the line that it stands for. Empty if there is none.
    let mut known: Vec<&str> = Vec::new();
    let mut next = 0;
    for (was, is) in differences(&old, &new) {
        known.extend_from_slice(&old_ends[next..was.end]);
        known.resize(is.end, "");
        next = was.end;
    }
    known.extend_from_slice(&old_ends[next..]);
    let usual = if is_crlf(original) { "\r\n" } else { "\n" };
    let mut text = String::new();
    for ((line, typed), known) in new.into_iter().zip(new_ends).zip(known) {
        text.push_str(line);
        if !typed.is_empty() {
            text.push_str(if known.is_empty() { usual } else { known });
        }
    }
    text
}

/// The lines of a text, and their ends.
fn split(mut text: &str) -> (Vec<&str>, Vec<&str>) {
    let mut lines = Vec::new();
    while !text.is_empty() {
        let (line, rest) = text.split_at(text.find(['\r', '\n']).unwrap_or(text.len()));
        let (end, rest) = rest.split_at(if rest.starts_with("\r\n") { 2 } else { rest.len().min(1) });
        lines.push((line, end));
        text = rest;
    }
    lines.into_iter().unzip()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn untouched_lines_keep_their_bytes(text in "[aä\r\n]{0,30}") {
            prop_assert_eq!(&restored(&text, &plain(&text)), &text);
            let longer = restored(&text, &("new\n".to_owned() + &plain(&text)));
            prop_assert!(longer.ends_with(&text));
        }

        #[test]
        fn only_line_ends_are_restored(old in "(a|b|\n|\r\n){0,20}", new in "[ab\n]{0,20}") {
            prop_assert_eq!(plain(&restored(&old, &new)), new);
        }
    }
}
