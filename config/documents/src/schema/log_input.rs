//! The inputs of `logd.toml`: the sources of a log's lines, and how their lines are taken.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::path_pattern::PathPattern;
use super::patterns;
use super::values::{Pattern, ValueError, invalid, string_value};
use crate::location::shortened;

/// The source of a log's lines.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Input {
    /// A unix socket that accepts lines.
    #[display("unix:{_0}")]
    Unix(PathPattern),
    /// Files that match a glob pattern.
    #[display("file:{_0}")]
    File(PathPattern),
    /// A named pipe.
    #[display("fifo:{_0}")]
    Fifo(PathPattern),
    /// Syslog datagrams.
    #[display("syslog:udp://{_0}")]
    SyslogUdp(SocketAddr),
    /// Syslog over TCP.
    #[display("syslog:tcp://{_0}")]
    SyslogTcp(SocketAddr),
    /// Syslog over TLS.
    #[display("syslog:tls://{_0}")]
    SyslogTls(SocketAddr),
    /// A socket like `/dev/log`.
    #[display("syslog:unix:{_0}")]
    SyslogUnix(PathPattern),
    /// systemd's journal.
    #[display("journald")]
    Journald,
}

impl Input {
    /// True if a key of the log applies to this kind of input.
    pub(super) fn takes(&self, key: &str) -> bool {
        match self {
            Self::File(_) => matches!(key, "exclude" | "multiline" | "max_quiet" | "origin" | "container"),
            Self::Unix(_) | Self::Fifo(_) => key == "multiline",
            Self::SyslogUdp(_) | Self::SyslogTcp(_) | Self::SyslogTls(_) | Self::SyslogUnix(_) => key == "original",
            Self::Journald => matches!(key, "origin" | "container"),
        }
    }

    /// True for inputs that only one log can use.
    pub(super) fn is_exclusive(&self) -> bool {
        !matches!(self, Self::File(_) | Self::Journald)
    }
}

impl FromStr for Input {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text == "journald" {
            return Ok(Self::Journald);
        }
        let (kind, rest) = text.split_once(':').unwrap_or((text, ""));
        match kind {
            "unix" => rest.parse().map(Self::Unix),
            "file" => rest.parse().map(Self::File),
            "fifo" => rest.parse().map(Self::Fifo),
            "syslog" => syslog(rest),
            _ => {
                let near = crate::hint::nearest(kind, ["unix", "file", "fifo", "syslog", "journald"]);
                let near = near.map(|near| format!("; did you mean \"{near}\"?")).unwrap_or_default();
                Err(invalid(format!(
                    "\"{}\" is not an input: unix:PATH, file:GLOB, fifo:PATH, syslog:udp://ADDR:PORT, syslog:tcp://…, syslog:tls://…, \
                     syslog:unix:PATH or journald{near}",
                    shortened(text)
                )))
            }
        }
    }
}

fn syslog(rest: &str) -> Result<Input, ValueError> {
    if let Some(path) = rest.strip_prefix("unix:") {
        return path.parse().map(Input::SyslogUnix);
    }
    let expected = || {
        invalid(format!(
            "\"{}\" is not udp://ADDR:PORT, tcp://ADDR:PORT, tls://ADDR:PORT or unix:PATH",
            shortened(rest)
        ))
    };
    let (kind, address) = rest.split_once("://").ok_or_else(expected)?;
    let address = address.parse::<SocketAddr>().map_err(|_| {
        invalid(format!("\"{}\" is not an address with a port such as \"0.0.0.0:514\"", shortened(address)))
    });
    match kind {
        "udp" => address.map(Input::SyslogUdp),
        "tcp" => address.map(Input::SyslogTcp),
        "tls" => address.map(Input::SyslogTls),
        _ => Err(expected()),
    }
}

string_value!(Input, "an input such as \"unix:/run/app.log\", \"file:/var/log/app/*.log\" or \"journald\"");

/// The format in which a container runtime stores the output of containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ContainerFormat {
    /// Docker's driver `json-file`.
    Docker,
    /// The files of containerd, CRI-O and Podman.
    Cri,
}

/// Which lines belong to one entry.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Multiline {
    /// Indented lines, and others that continue a stack trace, belong to the line before them.
    #[display("auto")]
    Auto,
    /// An entry begins with a line that matches.
    #[display("{_0}")]
    Start(Pattern),
}

impl FromStr for Multiline {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text == "auto" { Ok(Self::Auto) } else { text.parse().map(Self::Start) }
    }
}

string_value!(Multiline, "\"auto\", or a regular expression for the first line of an entry such as \"^[0-9]\"");

/// Files that an input leaves out: a pattern for whole paths, or without a slash for file names.
#[derive(Debug, Clone)]
pub struct FilePattern {
    text: String,
    matcher: globset::GlobSet,
}

impl FilePattern {
    pub fn matches(&self, path: &Path) -> bool {
        let whole = self.text.contains('/');
        if whole {
            self.matcher.is_match(path)
        } else {
            path.file_name().is_some_and(|name| self.matcher.is_match(name))
        }
    }
}

impl PartialEq for FilePattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl FromStr for FilePattern {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() || (text.contains('/') && !text.starts_with('/')) {
            return Err(invalid(format!("\"{}\" is neither a file name nor an absolute path", shortened(text))));
        }
        let (_, matcher) = patterns::glob(text)?;
        Ok(Self { text: text.to_owned(), matcher })
    }
}

impl fmt::Display for FilePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

string_value!(FilePattern, "a pattern for files such as \"*.gz\" or \"/var/log/app/debug*.log\"");

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn inputs_round_trip_and_errors_suggest_fixes() {
        for text in [
            "unix:/run/eccluster/log/mainlog",
            "file:/var/log/app/*.log",
            "fifo:/run/app/%{n}.fifo",
            "syslog:udp://0.0.0.0:514",
            "syslog:tcp://[::]:514",
            "syslog:tls://10.0.0.1:6514",
            "syslog:unix:/dev/log",
            "journald",
        ] {
            assert_eq!(text.parse::<Input>().unwrap().to_string(), text);
        }
        for (text, expected) in [
            ("unixx:/run/a", "did you mean \"unix\""),
            ("unix:run/a", "not an absolute path"),
            ("syslog:udp://localhost:514", "0.0.0.0:514"),
            ("syslog:carrier-pigeon://x", "udp://ADDR:PORT"),
            ("", "is not an input"),
        ] {
            let message = text.parse::<Input>().unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    #[test]
    fn excluded_names_match_in_every_directory() {
        let matches = |pattern: &str, path: &str| pattern.parse::<FilePattern>().unwrap().matches(Path::new(path));
        assert!(matches("debug*", "/var/log/app/debug.log"));
        assert!(matches("/var/log/**/old/*", "/var/log/a/b/old/x.log"));
        assert!(!matches("/var/log/*", "/var/log/a/x.log"));
        for wrong in ["", "a/b", "x["] {
            assert!(wrong.parse::<FilePattern>().is_err(), "{wrong:?}");
        }
    }
}
