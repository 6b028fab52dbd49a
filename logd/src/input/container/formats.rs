//! The wrappers in which container runtimes store the output of a container.
//!
//! ```text
//! docker   {"log":"TEXT\n","stream":"stdout","time":"TIME"}    a part without its line break is continued
//! cri      TIME stdout F TEXT                                  a part with the tag P is continued
//! ```

use std::borrow::Cow;

use config_documents::schema::logd::ContainerFormat;
use serde::Deserialize;

use crate::path::now_us;

/// A line of a container, or a piece of one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Part<'a> {
    pub(crate) time_us: u64,
    pub(crate) is_stderr: bool,
    /// It may begin or end within a character.
    pub(crate) text: Cow<'a, [u8]>,
    pub(crate) ends_line: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FormatError {
    #[error("it is not Docker's JSON with the fields log and time; Podman's files need container = \"cri\"")]
    Docker,
    #[error("it does not begin with a time, stdout or stderr, and F or P; Docker's files need container = \"docker\"")]
    Cri,
    #[error("its time is not in the format of RFC 3339")]
    Time,
}

#[derive(Deserialize)]
struct DockerLine<'a> {
    log: String,
    #[serde(default)]
    stream: &'a str,
    time: &'a str,
}

pub(super) fn parse(format: ContainerFormat, line: &[u8]) -> Result<Part<'_>, FormatError> {
    if format == ContainerFormat::Docker { parse_docker(line) } else { parse_cri(line) }
}

fn parse_docker(line: &[u8]) -> Result<Part<'_>, FormatError> {
    let DockerLine { log, stream, time } = serde_json::from_slice(line).map_err(|_| FormatError::Docker)?;
    let mut text = log.into_bytes();
    let ends_line = text.pop_if(|byte| *byte == b'\n').is_some();
    Ok(Part { time_us: parse_time(time.as_bytes())?, is_stderr: stream == "stderr", text: text.into(), ends_line })
}

fn parse_cri(line: &[u8]) -> Result<Part<'_>, FormatError> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    let time = fields.next().unwrap_or_default();
    let is_stderr = match fields.next() {
        Some(b"stdout") => false,
        Some(b"stderr") => true,
        _ => return Err(FormatError::Cri),
    };
    // Further tags may follow a colon.
    let ends_line = match fields.next() {
        Some([b'F'] | [b'F', b':', ..]) => true,
        Some([b'P'] | [b'P', b':', ..]) => false,
        _ => return Err(FormatError::Cri),
    };
    Ok(Part { time_us: parse_time(time)?, is_stderr, text: fields.next().unwrap_or_default().into(), ends_line })
}

fn parse_time(text: &[u8]) -> Result<u64, FormatError> {
    let time = jiff::fmt::temporal::DateTimeParser::new().parse_timestamp(text).map_err(|_| FormatError::Time)?;
    // Go writes a missing time as the year 1.
    Ok(u64::try_from(time.as_microsecond()).unwrap_or_else(|_| now_us()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::ContainerFormat::{Cri, Docker};
    use super::*;

    #[test]
    fn wrappers_give_text_time_and_stream() {
        for (format, line, text, ends_line) in [
            (Docker, r#"{"log":"\u003ca\n","stream":"stderr","attrs":{},"time":"1970-01-01T00:00:01.5Z"}"#, "<a", true),
            (Docker, r#"{"log":"a ","stream":"stderr","time":"1970-01-01T00:00:01.500000999Z"}"#, "a ", false),
            (Cri, "1970-01-01T02:00:01.5+02:00 stderr P:x  a b ", " a b ", false),
            (Cri, "1970-01-01T00:00:01.5Z stderr F", "", true),
        ] {
            let expected = Part { time_us: 1_500_000, is_stderr: true, text: text.as_bytes().into(), ends_line };
            assert_eq!(parse(format, line.as_bytes()).unwrap(), expected);
        }
    }

    #[test]
    fn other_lines_are_refused() {
        for line in ["", "{}", r#"{"log":"a"#, "today stdout F a", "1970-01-01T00:00:01Z stdout Fine"] {
            assert!(parse(Docker, line.as_bytes()).is_err() && parse(Cri, line.as_bytes()).is_err(), "{line}");
        }
    }
}
