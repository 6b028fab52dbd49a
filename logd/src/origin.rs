//! Where a line came from, for logs with `origin = true`.
//!
//! ```text
//! [origin@32473 file="PATH"] LINE                                 a followed file
//! <PRIORITY>1 TIME HOST APP PID - [origin@32473 unit="UNIT"] …    journald, as structured data of RFC 5424
//! ```
//! The origin is a part of the line, so journals, files and sinks keep their formats. Characters that would end the
//! name are percent-encoded.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use cluster_api::daemons::logd::{FILE_ORIGIN, ORIGIN_END, UNIT_ORIGIN};
use cluster_documents::schema::logd::FilePattern;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'\\').add(b']').add(b'%');
/// The fields of RFC 5424 before the structured data.
const HEADER_FIELDS: usize = 6;

/// What precedes each line of a file.
pub fn of_file(path: &Path) -> String {
    format!("{FILE_ORIGIN}{}{ORIGIN_END}", percent_encode(path.as_os_str().as_bytes(), ESCAPED))
}

/// What precedes the message of a unit.
pub fn of_unit(unit: &str) -> String {
    format!("{UNIT_ORIGIN}{}{ORIGIN_END}", percent_encode(unit.as_bytes(), ESCAPED))
}

/// True if there is no pattern, or if one of them matches the origin of a line.
pub fn is_selected(patterns: &[FilePattern], line: &[u8]) -> bool {
    if patterns.is_empty() {
        return true;
    }
    let Some(name) = name_in(line) else { return false };
    patterns.iter().any(|pattern| pattern.matches(Path::new(OsStr::from_bytes(&name))))
}

fn name_in(line: &[u8]) -> Option<Vec<u8>> {
    let of_unit = || {
        let data = line.splitn(HEADER_FIELDS + 1, |byte| *byte == b' ').nth(HEADER_FIELDS)?;
        data.strip_prefix(UNIT_ORIGIN.as_bytes())
    };
    let rest = line.strip_prefix(FILE_ORIGIN.as_bytes()).or_else(of_unit)?;
    Some(percent_decode(&rest[..memchr::memchr(b'"', rest)?]).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cluster_api::daemons::logd::without_file_origin;

    use super::*;

    #[test]
    fn lines_are_selected_by_their_origin() {
        let selects = |pattern: &str, line: &str| is_selected(&[pattern.parse().unwrap()], line.as_bytes());
        let of_file = of_file(Path::new("/var/log/a \"b\"]ä.log")) + "text";
        assert!(selects("a \"b\"]ä.log", &of_file) && selects("/var/log/*", &of_file) && !selects("b*", &of_file));
        assert_eq!(without_file_origin(of_file.as_bytes()), b"text");
        let message = of_unit("ssh.service") + "text";
        assert!(selects("ssh*", &format!("<14>1 T n1 sshd 9 - {message}")));
        assert!(!selects("*", &format!("<14>1 T n1 sshd 9 - - {message}")), "a message cannot name its unit");
    }
}
