//! The parts of `ecconfigd.toml` about requests that a server makes to the outside: which hosts it may reach,
//! and the webhook for alerts.
//!
//! Nothing is allowed by default. A host that is listed may still resolve to any address, so addresses that are not
//! public need to be listed, too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Checker;
use super::values::{Host, Network};
use crate::location::KeyPath;
use ec_wire::units::{HumanDuration, HumanSize};

/// `[outbound]` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawOutbound {
    pub hosts: Option<Vec<Host>>,
    pub networks: Option<Vec<Network>>,
    pub ca: Option<PathBuf>,
    pub extra_ca: Option<PathBuf>,
    pub proxy: Option<ProxyUrl>,
    pub proxy_password_file: Option<PathBuf>,
    pub timeout: Option<HumanDuration>,
    pub answer_size: Option<HumanSize>,
}

/// The limits of requests to the outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outbound {
    /// Requests go to these hosts alone.
    pub hosts: BTreeSet<Host>,
    /// Addresses that are not public and may be connected to all the same.
    pub networks: Vec<Network>,
    /// The file with the authorities that are trusted instead of the machine's.
    pub ca: Option<PathBuf>,
    /// The file with authorities that are trusted in addition.
    pub extra_ca: Option<PathBuf>,
    /// The HTTP proxy for all requests.
    pub proxy: Option<ProxyUrl>,
    /// Its first line replaces the password in the proxy's URL.
    pub proxy_password_file: Option<PathBuf>,
    /// For a whole request, the answer included.
    pub timeout: HumanDuration,
    /// What is read of an answer.
    pub answer_size: HumanSize,
}

impl Default for Outbound {
    fn default() -> Self {
        Self {
            hosts: BTreeSet::new(),
            networks: Vec::new(),
            ca: None,
            extra_ca: None,
            proxy: None,
            proxy_password_file: None,
            timeout: HumanDuration::from_secs(10),
            answer_size: HumanSize::from_mib(1),
        }
    }
}

/// The URL of a proxy. It may have a password, so `Debug` leaves it out.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("ProxyUrl(..)")]
pub struct ProxyUrl(pub String);

/// `[webhook]` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawWebhook {
    pub url: Option<String>,
    pub secret_file: Option<PathBuf>,
    pub events: Option<BTreeSet<AlertEvent>>,
    pub format: Option<WebhookFormat>,
}

/// Where alerts are sent.
#[derive(Clone, PartialEq, Eq)]
pub struct Webhook {
    /// Secret with some services, whose URLs are the login.
    pub url: String,
    /// Its first line is the key of the signatures. It counts only if `is_signed`.
    pub secret_file: PathBuf,
    pub is_signed: bool,
    pub events: BTreeSet<AlertEvent>,
    pub format: WebhookFormat,
}

/// The body of the requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WebhookFormat {
    /// One event for each request, with a text for Slack and Mattermost.
    #[default]
    Default,
    /// Version 2 of the API of Prometheus Alertmanager.
    Alertmanager,
    /// Like the default, but the findings about unreachable peers share a request.
    Chat,
}

impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Webhook").field("events", &self.events).field("format", &self.format).finish_non_exhaustive()
    }
}

/// What an alert is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertEvent {
    /// A program of a node refused its target, or failed to apply it.
    NodeRefused,
    /// A node's agent is not heard.
    NodeSilent,
    /// A rollout stopped by itself.
    RolloutStopped,
    /// A virtual address has another owner.
    AddressMoved,
    /// A node's certificate expires soon and was not renewed.
    CertificateEnds,
    /// A finding has begun that is sent as none of the events above.
    Finding,
    /// A finding that was sent has ended.
    FindingEnded,
}

impl AlertEvent {
    /// The events of cluster version 2.
    pub const ALL: [Self; 5] =
        [Self::NodeRefused, Self::NodeSilent, Self::RolloutStopped, Self::AddressMoved, Self::CertificateEnds];

    /// The name in documents and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NodeRefused => "node_refused",
            Self::NodeSilent => "node_silent",
            Self::RolloutStopped => "rollout_stopped",
            Self::AddressMoved => "address_moved",
            Self::CertificateEnds => "certificate_ends",
            Self::Finding => "finding",
            Self::FindingEnded => "finding_ended",
        }
    }
}

impl RawOutbound {
    fn proxy_mistake(&self) -> Option<String> {
        let has_password_file = self.proxy_password_file.is_some();
        let Some(ProxyUrl(text)) = &self.proxy else {
            return has_password_file.then(|| "proxy_password_file needs a proxy".to_owned());
        };
        match ec_wire::proxy::parse_url(text) {
            Err(error) => Some(error.to_string()),
            Ok(url) if url.username().is_empty() && (has_password_file || url.password().is_some()) => {
                Some("the proxy has a password but no user; write it like http://USER@proxy.example:3128".to_owned())
            }
            Ok(_) => None,
        }
    }
}

impl Outbound {
    pub(super) fn resolve(raw: RawOutbound, check: &mut Checker<'_>) -> Self {
        let default = Self::default();
        if raw.timeout.is_some_and(|timeout| timeout < HumanDuration::from_millis(100)) {
            check.refuse(&KeyPath::keys(["outbound", "timeout"]), "timeout must be at least 100ms");
        }
        if let Some(mistake) = raw.proxy_mistake() {
            let key = if raw.proxy.is_some() { "proxy" } else { "proxy_password_file" };
            check.refuse(&KeyPath::keys(["outbound", key]), mistake);
        }
        Self {
            hosts: raw.hosts.into_iter().flatten().collect(),
            networks: raw.networks.unwrap_or_default(),
            ca: raw.ca,
            extra_ca: raw.extra_ca,
            proxy: raw.proxy,
            proxy_password_file: raw.proxy_password_file,
            timeout: raw.timeout.unwrap_or(default.timeout),
            answer_size: raw.answer_size.unwrap_or(default.answer_size),
        }
    }

    /// Why a request to this URL is refused before it is made; `None` if it may be tried.
    pub fn refusal(&self, url: &str) -> Option<String> {
        // The URL itself may be a secret.
        let Ok(parsed) = reqwest::Url::parse(url) else { return Some("this is not a URL".into()) };
        if parsed.scheme() != "https" {
            return Some("requests to the outside use https:// only".into());
        }
        let host = parsed.host_str().unwrap_or_default().trim_matches(['[', ']']);
        match host.parse::<Host>() {
            Ok(host) if self.hosts.contains(&host) => None,
            _ => Some(format!("{host} is not among the hosts of [outbound] in ecconfigd.toml")),
        }
    }
}

impl Webhook {
    /// The file with the key of the signatures, if requests are signed.
    pub fn key_file(&self) -> Option<&Path> {
        self.is_signed.then_some(self.secret_file.as_path())
    }

    pub(super) fn resolve(raw: RawWebhook, outbound: &Outbound, check: &mut Checker<'_>) -> Self {
        let path = KeyPath::keys(["webhook"]);
        match raw.url.as_deref().map(|url| outbound.refusal(url)) {
            None => check.missing(&path, "url"),
            Some(Some(why)) => {
                check.refuse_with_hint(&path.key("url"), why, "[outbound] needs hosts = [\"HOST\"]");
            }
            Some(None) => {}
        }
        let format = raw.format.unwrap_or_default();
        let mut events = raw.events.unwrap_or_else(|| {
            AlertEvent::ALL.into_iter().chain([AlertEvent::Finding, AlertEvent::FindingEnded]).collect()
        });
        // For Alertmanager, the end is a part of an alert, and no event of its own.
        if format == WebhookFormat::Alertmanager {
            events.insert(AlertEvent::FindingEnded);
        }
        Self {
            url: raw.url.unwrap_or_default(),
            is_signed: raw.secret_file.is_some(),
            secret_file: raw.secret_file.unwrap_or_default(),
            events,
            format,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_hosts_are_reached_by_https() {
        let hosts = ["hooks.example.com", "10.0.0.5", "2001:db8::1"];
        let hosts = hosts.iter().map(|host| host.parse().expect("a host")).collect();
        let outbound = Outbound { hosts, ..Outbound::default() };
        for (url, allowed) in [
            ("https://hooks.example.com/a?b", true),
            ("https://HOOKS.example.com:8443/", true),
            ("https://10.0.0.5/", true),
            ("https://[2001:db8::1]:443/", true),
            ("http://hooks.example.com/", false),
            ("https://example.com/", false),
            ("https://hooks.example.com.evil.example/", false),
            ("https://hooks.example.com@evil.example/", false),
            ("https://10.0.0.6/", false),
            ("hooks.example.com", false),
        ] {
            assert_eq!(outbound.refusal(url).is_none(), allowed, "{url}: {:?}", outbound.refusal(url));
        }
        assert!(Outbound::default().refusal("https://hooks.example.com/").is_some(), "nothing is allowed by default");
    }

    #[test]
    fn wrong_proxy_is_refused_without_its_password() {
        for (keys, reason) in [
            ("proxy = 'socks5://ann:hush@proxy.example'", "must begin with http://"),
            ("proxy = 'http://ann:hush@proxy.example:port'", "a proxy is written like"),
            ("proxy = 'http://:hush@proxy.example'", "a password but no user"),
            ("proxy = 'proxy.example:3128'\nproxy_password_file = 'file'", "a password but no user"),
            ("proxy_password_file = 'file'", "needs a proxy"),
        ] {
            let text = format!("[outbound]\n{keys}\n");
            let parsed =
                crate::local::parse_local::<crate::schema::ecconfigd::Ecconfigd>("ecconfigd.toml", text.as_bytes());
            let error = parsed.expect_err(keys).to_string();
            assert!(
                error.contains("ecconfigd.toml:2:") && error.contains(reason) && !error.contains("hush"),
                "{error}"
            );
        }
    }

    #[test]
    fn events_have_their_names_in_documents() {
        for event in AlertEvent::ALL {
            assert_eq!(serde_json::to_value(event).expect("a string"), event.as_str());
        }
    }
}
