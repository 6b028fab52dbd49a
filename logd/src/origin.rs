//! Where a line came from, for logs with `origin = true`.
//!
//! ```text
//! [origin@32473 file="PATH"] LINE                                 a followed file
//! <PRIORITY>1 TIME HOST APP PID - [origin@32473 unit="UNIT"] …    journald, as structured data of RFC 5424
//! [origin@32473 unit="UNIT" container="NAME"] LINE                journald, in a log with `container`
//! ```
//! The first two forms may name a container too. The origin is a part of the line, so journals, files and sinks keep
//! their formats. Characters that would end a name are percent-encoded.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use config_documents::schema::logd::FilePattern;
use ec_wire::daemons::logd::{FILE_ORIGIN, ORIGIN_END, UNIT_ORIGIN};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'\\').add(b']').add(b'%');
/// The fields of RFC 5424 before the structured data.
const HEADER_FIELDS: usize = 6;
/// What stands between the file or unit and the name of a container.
const CONTAINER: &str = "\" container=\"";

/// The origin of a stored line, and the text around it.
#[derive(Debug)]
pub struct Origin<'a> {
    pub kind: Kind,
    /// Empty for a container outside of any unit.
    pub name: Cow<'a, [u8]>,
    pub container: Option<Cow<'a, [u8]>>,
    header: &'a [u8],
    message: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    File,
    Unit,
}

/// What precedes each line of a file.
pub fn of_file(path: &Path, container: Option<&str>) -> String {
    render(FILE_ORIGIN, path.as_os_str().as_bytes(), container)
}

/// What precedes the message of a unit.
pub fn of_unit(unit: &str, container: Option<&str>) -> String {
    render(UNIT_ORIGIN, unit.as_bytes(), container)
}

/// True if there is no pattern, or if one of them matches the file, the unit or the container of a line.
pub fn is_selected(patterns: &[FilePattern], line: &[u8]) -> bool {
    if patterns.is_empty() {
        return true;
    }
    let Some(origin) = Origin::of(line) else { return false };
    let mut names = std::iter::once(origin.name).chain(origin.container);
    names.any(|name| patterns.iter().any(|pattern| pattern.matches(Path::new(OsStr::from_bytes(&name)))))
}

/// A line without its origin, if it has one.
pub fn bare(line: &[u8]) -> Cow<'_, [u8]> {
    Origin::of(line).map_or(Cow::Borrowed(line), |origin| origin.bare_line())
}

impl<'a> Origin<'a> {
    pub fn of(line: &'a [u8]) -> Option<Self> {
        let data = match line.first()? {
            b'<' => line.splitn(HEADER_FIELDS + 1, |byte| *byte == b' ').nth(HEADER_FIELDS)?,
            _ => line,
        };
        let (kind, rest) = match line.strip_prefix(FILE_ORIGIN.as_bytes()) {
            Some(rest) => (Kind::File, rest),
            None => (Kind::Unit, data.strip_prefix(UNIT_ORIGIN.as_bytes())?),
        };
        let (name, rest) = split_name(rest)?;
        let (container, rest) = match rest.strip_prefix(CONTAINER.as_bytes()).and_then(split_name) {
            Some((container, rest)) => (Some(container), rest),
            None => (None, rest),
        };
        let message = rest.strip_prefix(ORIGIN_END.as_bytes())?;
        Some(Self { kind, name, container, header: &line[..line.len() - data.len()], message })
    }

    /// The line as its file had it, or as its container wrote it. Other entries of journald keep their header, which
    /// names the program.
    pub fn bare_line(&self) -> Cow<'a, [u8]> {
        if self.header.is_empty() || self.container.is_some() {
            return Cow::Borrowed(self.message);
        }
        Cow::Owned([self.header, b"- ", self.message].concat())
    }
}

fn render(start: &str, name: &[u8], container: Option<&str>) -> String {
    let name = percent_encode(name, ESCAPED);
    match container {
        Some(container) => {
            format!("{start}{name}{CONTAINER}{}{ORIGIN_END}", percent_encode(container.as_bytes(), ESCAPED))
        }
        None => format!("{start}{name}{ORIGIN_END}"),
    }
}

/// The name at the start of a text, and the rest from its closing quotation mark on.
fn split_name(text: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
    let (name, rest) = text.split_at(memchr::memchr(b'"', text)?);
    Some((percent_decode(name).into(), rest))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ec_wire::daemons::logd::without_file_origin;

    use super::*;

    #[test]
    fn lines_are_selected_by_their_origin() {
        let selects = |pattern: &str, line: &str| is_selected(&[pattern.parse().unwrap()], line.as_bytes());
        let of_file = of_file(Path::new("/var/log/a \"b\"]ä.log"), None) + "text";
        assert!(selects("a \"b\"]ä.log", &of_file) && selects("/var/log/*", &of_file) && !selects("b*", &of_file));
        assert_eq!(without_file_origin(of_file.as_bytes()), b"text");
        let message = of_unit("ssh.service", None) + "text";
        assert!(selects("ssh*", &format!("<14>1 T n1 sshd 9 - {message}")));
        assert!(!selects("*", &format!("<14>1 T n1 sshd 9 - - {message}")), "a message cannot name its unit");
    }

    #[test]
    fn bare_lines_lack_only_the_origin() {
        for origin in [of_file(Path::new("/a"), Some("w\"]")), of_unit("", Some("w\"]"))] {
            let line = origin + "[\"a\"] b";
            assert_eq!(&*bare(line.as_bytes()), b"[\"a\"] b");
            assert_eq!(without_file_origin(line.as_bytes()), b"[\"a\"] b");
            assert_eq!(&*Origin::of(line.as_bytes()).unwrap().container.unwrap(), b"w\"]");
        }
        for (container, expected) in [(None, "<14>1 T n1 app 9 - - text"), (Some("web"), "text")] {
            let line = format!("<14>1 T n1 app 9 - {}text", of_unit("a.service", container));
            assert_eq!(bare(line.as_bytes()), expected.as_bytes());
        }
    }
}
