//! The sinks of `logd.toml`: servers of other systems that nodes send their logs to.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Checker;
use super::logd::{Log, MASTER, Manager};
use super::values::{Host, HostPort, ValueError, invalid, string_value};
use crate::location::{KeyPath, shortened};
use ec_wire::names;
use ec_wire::units::{HumanDuration, HumanSize};

/// A sink as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawSink {
    pub url: Option<SinkUrl>,
    pub logs: Option<Vec<String>>,
    pub subscriber: Option<String>,
    pub subject: Option<String>,
    pub too_large: Option<TooLarge>,
    pub region: Option<String>,
    pub every: Option<HumanDuration>,
    pub timeout: Option<HumanDuration>,
    pub max_aside: Option<HumanSize>,
}

/// What happens to a line that is longer than the sink's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TooLarge {
    /// It is saved to a file on the node, and the following ones are sent.
    #[default]
    #[serde(rename = "aside")]
    SaveToFile,
    /// The node retries it, and sends nothing else of the log, until the sink's limit is raised.
    Wait,
}

/// The protocol and address of a sink.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum SinkUrl {
    /// NATS with JetStream; with TLS if the server requires it.
    #[display("nats://{_0}")]
    Nats(HostPort),
    /// NATS with JetStream, always with TLS.
    #[display("nats+tls://{_0}")]
    NatsTls(HostPort),
    /// Syslog over TLS (RFC 5425).
    #[display("syslog+tls://{_0}")]
    SyslogTls(HostPort),
    /// An object store with the protocol of S3. The path is the bucket, and a prefix for all names.
    #[display("s3+{_0}")]
    S3(HttpUrl),
    /// OpenTelemetry's protocol (OTLP) over HTTP.
    #[display("otlp+{_0}")]
    Otlp(HttpUrl),
}

impl SinkUrl {
    /// True if a key of the sink applies to this kind.
    fn takes(&self, key: &str) -> bool {
        match self {
            Self::Nats(_) | Self::NatsTls(_) => matches!(key, "subject" | "too_large" | "max_aside"),
            Self::SyslogTls(_) => false,
            Self::S3(_) => matches!(key, "region" | "every" | "timeout" | "max_aside"),
            Self::Otlp(_) => matches!(key, "too_large" | "timeout" | "max_aside"),
        }
    }
}

/// An `http://` or `https://` address without query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpUrl {
    pub secure: bool,
    pub host: Host,
    /// The protocol's usual one without a number.
    pub port: Option<u16>,
    /// Without slashes at the ends.
    pub path: String,
}

impl FromStr for HttpUrl {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let expected = || invalid(format!("\"{}\" is not https://HOST[:PORT][/PATH]", shortened(text)));
        let (scheme, rest) = text.split_once("://").ok_or_else(expected)?;
        let secure = match scheme {
            "https" => true,
            "http" => false,
            _ => return Err(expected()),
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_matches('/');
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-~=+".contains(c);
        if !path.chars().all(is_plain) || path.split('/').any(|part| part == "..") {
            return Err(expected());
        }
        let (host, port) = match authority.parse::<HostPort>() {
            Ok(HostPort { host, port }) => (host, Some(port)),
            Err(_) => (authority.parse()?, None),
        };
        Ok(Self { secure, host, port, path: path.to_owned() })
    }
}

impl fmt::Display for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://", if self.secure { "https" } else { "http" })?;
        match (&self.host, self.port) {
            (host, Some(port)) => write!(f, "{}", HostPort { host: host.clone(), port })?,
            (Host::Ip(std::net::IpAddr::V6(ip)), None) => write!(f, "[{ip}]")?,
            (host, None) => write!(f, "{host}")?,
        }
        if self.path.is_empty() { Ok(()) } else { write!(f, "/{}", self.path) }
    }
}

impl FromStr for SinkUrl {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(url) = text.strip_prefix("otlp+") {
            return url.parse().map(Self::Otlp);
        }
        if let Some(url) = text.strip_prefix("s3+") {
            let url: HttpUrl = url.parse()?;
            if url.path.is_empty() {
                return Err(invalid(format!("\"{}\" has no bucket: s3+https://HOST/BUCKET", shortened(text))));
            }
            return Ok(Self::S3(url));
        }
        let of_kind = match text.split_once("://") {
            Some(("nats", address)) => Some((Self::Nats as fn(HostPort) -> Self, address)),
            Some(("nats+tls", address)) => Some((Self::NatsTls as _, address)),
            Some(("syslog+tls", address)) => Some((Self::SyslogTls as _, address)),
            _ => None,
        };
        let Some((kind, address)) = of_kind else {
            let text = shortened(text);
            return Err(invalid(format!(
                "\"{text}\" is not nats://, nats+tls:// or syslog+tls:// with HOST:PORT, s3+https://HOST/BUCKET or otlp+https://HOST"
            )));
        };
        address.parse().map(kind)
    }
}

string_value!(SinkUrl, "an address such as \"nats://10.0.0.5:4222\" or \"syslog+tls://10.0.0.5:6514\"");

/// A server of another system that every node sends its logs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sink {
    pub url: SinkUrl,
    /// Empty: all logs.
    pub logs: BTreeSet<String>,
    /// The journal's subscriber that tracks what each node has sent.
    pub subscriber: String,
    /// The subject of messages, with `%{l}`, `%{n}` and `%{s}`; applies to NATS only.
    pub subject: String,
    /// Applies to NATS and OTLP only.
    pub too_large: TooLarge,
    /// The region of an object store.
    pub region: String,
    /// How often an object store gets a new object.
    pub every: HumanDuration,
    /// How long a request may make no progress; applies to S3 and OTLP only.
    pub timeout: HumanDuration,
    /// The limit of a file on the node with lines that the sink did not accept.
    pub max_aside: HumanSize,
}

impl Sink {
    /// True when the sink receives this log.
    pub fn accepts(&self, log: &str) -> bool {
        self.logs.is_empty() || self.logs.contains(log)
    }
}

/// A sink needs a subscriber of its own: two readers of one subscriber would each get a part of the records.
pub(super) fn resolve_sinks(
    raw: BTreeMap<String, RawSink>,
    logs: &BTreeMap<String, Log>,
    managers: &BTreeMap<String, Manager>,
    check: &mut Checker<'_>,
) -> BTreeMap<String, Sink> {
    let mut sinks: BTreeMap<String, Sink> = BTreeMap::new();
    for (name, raw) in raw {
        let path = KeyPath::keys(["sinks", &name]);
        if let Some(reason) = names::item_name_error(&name) {
            check.refuse(&path, reason);
        }
        let subscriber = raw.subscriber.unwrap_or_else(|| name.clone());
        if let Some(reason) = names::item_name_error(&subscriber) {
            check.refuse(&path.key("subscriber"), reason);
        }
        let taken = subscriber == MASTER
            || managers.values().any(|manager| manager.subscribers().any(|used| used == subscriber))
            || sinks.values().any(|sink| sink.subscriber == subscriber);
        if taken {
            let message = format!("the subscriber \"{subscriber}\" already has another reader; a sink needs its own");
            check.refuse(&path, message);
        }
        for (index, log) in raw.logs.iter().flatten().enumerate() {
            if !logs.contains_key(log) {
                check.refuse(&path.key("logs").index(index), format!("there is no log \"{log}\""));
            }
        }
        let Some(url) = raw.url else {
            check.refuse(&path, "a sink needs a url such as \"nats://10.0.0.5:4222\"");
            continue;
        };
        for (key, is_set, kinds) in [
            ("subject", raw.subject.is_some(), "NATS"),
            ("too_large", raw.too_large.is_some(), "NATS and OTLP"),
            ("region", raw.region.is_some(), "S3"),
            ("every", raw.every.is_some(), "S3"),
            ("timeout", raw.timeout.is_some(), "S3 and OTLP"),
            ("max_aside", raw.max_aside.is_some(), "NATS, S3 and OTLP"),
        ] {
            if is_set && !url.takes(key) {
                check.refuse(&path.key(key), format!("{key} applies to {kinds} only"));
            }
        }
        let every = raw.every.unwrap_or(HumanDuration::from_secs(300));
        if every < HumanDuration::from_secs(1) || every > HumanDuration::from_secs(86_400) {
            check.refuse(&path.key("every"), "every must be between 1s and 1d");
        }
        let timeout = raw.timeout.unwrap_or(HumanDuration::from_secs(60));
        if timeout < HumanDuration::from_secs(1) || timeout > HumanDuration::from_secs(3_600) {
            check.refuse(&path.key("timeout"), "timeout must be between 1s and 1h");
        }
        let max_aside = raw.max_aside.unwrap_or(HumanSize::from_gib(1));
        let subject = raw.subject.unwrap_or_else(|| "logs.%{l}.%{n}".into());
        if !is_subject(&subject) {
            let message = "a subject is words of letters, digits, - and _ with dots between them, and %{l}, %{n}, %{s}";
            check.refuse(&path.key("subject"), message);
        }
        let logs = raw.logs.unwrap_or_default().into_iter().collect();
        let (too_large, region) = (raw.too_large.unwrap_or_default(), raw.region.unwrap_or("us-east-1".into()));
        sinks.insert(name, Sink { url, logs, subscriber, subject, too_large, region, every, timeout, max_aside });
    }
    sinks
}

/// Wildcards, blanks and line breaks have a meaning in the protocol of NATS.
fn is_subject(subject: &str) -> bool {
    let plain = subject.replace("%{l}", "l").replace("%{n}", "n").replace("%{s}", "s");
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    plain.split('.').all(is_word)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sink_urls_round_trip() {
        for text in [
            "nats://10.0.0.5:4222",
            "nats+tls://nats.example:4222",
            "syslog+tls://[::1]:6514",
            "s3+https://s3.example/logs/prod",
            "s3+http://[::1]:9000/logs",
            "otlp+https://otel.example",
            "otlp+http://10.0.0.5:4318/otlp/v1/logs",
        ] {
            assert_eq!(text.parse::<SinkUrl>().unwrap().to_string(), text);
        }
        for text in [
            "nats:10.0.0.5",
            "http://a:1",
            "nats://",
            "syslog+tls://a",
            "s3+https://a",
            "s3://bucket",
            "otlp+https://a?key=secret",
            "otlp+https://user:password@a",
        ] {
            assert!(text.parse::<SinkUrl>().is_err(), "{text}");
        }
    }

    #[test]
    fn subjects_have_no_wildcards_or_blanks() {
        assert!(is_subject("logs.%{s}.%{l}.%{n}") && is_subject("one"));
        for wrong in ["", "a..b", "a.*", "a.>", "a b", "a.\r\nPUB", "%{x}"] {
            assert!(!is_subject(wrong), "{wrong}");
        }
    }
}
