//! Characters that a reader cannot see, or that reorder the text around them.
//!
//! Each is replaced by its code point, so that a reviewer reads what a program will read.

use maud::{Html, html};

/// A text with marks in place of its invisible characters.
pub(crate) fn revealed(text: &str) -> Html {
    html! {
        @for piece in text.split_inclusive(is_invisible) {
            (piece.trim_suffix(is_invisible))
            @if let Some(last) = piece.chars().next_back().filter(|last| is_invisible(*last)) {
                span.invisible { (format!("U+{:04X}", u32::from(last))) }
            }
        }
    }
}

/// Controls, unusual spaces, and Unicode's default ignorable code points, which include the bidirectional controls.
pub(super) fn is_invisible(character: char) -> bool {
    match character {
        ' '..='~' | '\t' | '\n' => false,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{2800}' | '\u{3164}' | '\u{feff}' | '\u{ffa0}' => true,
        '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}' | '\u{180b}'..='\u{180f}' => true,
        '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' => true,
        '\u{fe00}'..='\u{fe0f}' | '\u{fff0}'..='\u{fffb}' => true,
        '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}' => true,
        other => other.is_control() || other.is_whitespace(),
    }
}
