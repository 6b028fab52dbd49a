//! A preview as Markdown that fits into a comment on a pull request.
//!
//! The longest sections are shortened first, so one large file does not displace the other changes. The document says
//! what it has left out.

use ec_wire::units::HumanSize;

/// A comment of GitHub has at most 65,536 characters. A job usually posts three previews in one.
pub(super) const DEFAULT_LIMIT: HumanSize = HumanSize::from_kib(20);
/// A shorter body would say too little, so the last sections are left out instead.
const SHORTEST_BODY_BYTES: usize = 500;

/// A part of the preview. The heading has nothing that the author of the commit can choose freely.
pub(super) struct Section {
    pub(super) heading: String,
    /// The language of the body, for Markdown.
    pub(super) language: &'static str,
    /// Whole lines.
    pub(super) body: String,
}

/// The first section is always there, even if the limit is too low for it.
pub(super) fn document(sections: &[Section], limit: HumanSize) -> String {
    let limit_bytes = usize::try_from(limit.bytes()).unwrap_or(usize::MAX);
    let mut body_bytes = limit_bytes;
    let mut shown = sections.len();
    loop {
        let text = shortened(sections, shown, body_bytes);
        if text.len() <= limit_bytes {
            return text;
        }
        if body_bytes > SHORTEST_BODY_BYTES {
            body_bytes -= body_bytes / 10;
        } else if shown > 1 {
            shown -= shown.div_ceil(10);
        } else {
            return text;
        }
    }
}

/// Returns the first `shown` sections, each with at most so many bytes of its body.
fn shortened(sections: &[Section], shown: usize, body_bytes: usize) -> String {
    let (shown, left_out) = sections.split_at(shown);
    let mut text: String = shown.iter().map(|section| section.markdown(body_bytes)).collect();
    if let Some(first) = left_out.first() {
        text.push_str(&format!("Left out: the last {} sections, from \"{}\" on.\n\n", left_out.len(), first.heading));
    }
    if !left_out.is_empty() || shown.iter().any(|section| section.body.len() > body_bytes) {
        text.push_str("**This preview is incomplete.** Without `--markdown`, the command prints all of it.\n\n");
    }
    text
}

impl Section {
    pub(super) fn of_lines(heading: String, lines: &[String]) -> Section {
        let mut body = String::new();
        body.extend(lines.iter().map(|line| format!("{line}\n")));
        Section { heading, language: "text", body }
    }

    /// The fence is longer than any that the body has, so no file can write Markdown.
    fn markdown(&self, body_bytes: usize) -> String {
        let Section { heading, language, .. } = self;
        let (body, rest) = self.split_body(body_bytes);
        let mut text = format!("#### {heading}\n\n");
        if !body.is_empty() {
            let longest = body.split(|character| character != '`').map(str::len).max().unwrap_or(0);
            let fence = "`".repeat(longest.max(2) + 1);
            text.push_str(&format!("{fence}{language}\n{body}{fence}\n\n"));
        }
        if !rest.is_empty() {
            text.push_str(&omission(rest));
        }
        text
    }

    /// Splits the body after the last line that ends within so many bytes.
    fn split_body(&self, bytes: usize) -> (&str, &str) {
        let Some(start) = self.body.as_bytes().get(..bytes) else { return (&self.body, "") };
        self.body.split_at(memchr::memrchr(b'\n', start).map_or(0, |newline| newline + 1))
    }
}

/// Counts what is left out of a section. Paths stay in the fences, because an author chooses them.
fn omission(rest: &str) -> String {
    let lines = rest.lines().count();
    match rest.lines().filter(|line| line.starts_with("diff --git ")).count() {
        0 => format!("Left out: {lines} more lines.\n\n"),
        files => format!("Left out: {lines} more lines, with the whole difference of {files} more files.\n\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_cannot_close_the_fence() {
        let section = Section::of_lines("On web1".to_owned(), &["````".to_owned()]);
        assert_eq!(document(&[section], DEFAULT_LIMIT), "#### On web1\n\n`````text\n````\n`````\n\n");
    }

    #[test]
    fn many_sections_fit_and_are_counted() {
        let lines = vec!["ä".repeat(40); 100];
        let sections: Vec<Section> =
            (0..300).map(|number| Section::of_lines(format!("On n{number}"), &lines)).collect();
        let text = document(&sections, DEFAULT_LIMIT);
        let shown = text.matches("#### ").count();
        assert!(text.len() <= 20 << 10 && shown > 20, "{} bytes, {shown} sections", text.len());
        assert!(text.contains(&format!("the last {} sections, from \"On n{shown}\" on", 300 - shown)), "{text}");
    }
}
