//! The validated address of a server.

use std::fmt;
use std::str::FromStr;

use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::ClientError;

/// ecconfigd's default port.
pub const DEFAULT_PORT: u16 = 2027;

/// `https://host:port` without user, password or query. Also parses `host` and `host:port`; without
/// scheme and port, the port is 2027. The URL of a repository, such as `https://host:port/default.git`, names its server.
///
/// With `#NODE` at its end, the server's certificate has to be that of this node, and need not contain the host.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Debug)]
#[serde(try_from = "String", into = "String")]
#[debug("{self}")]
pub struct ServerUrl(Url);

impl ServerUrl {
    /// The URL of an absolute path, which may have a query, on this server.
    pub fn join(&self, path: &str) -> Result<Url, ClientError> {
        let bad = || ClientError::Setup { what: "path", why: format!("{path:?} is not an absolute path") };
        if !path.starts_with('/') || path.starts_with("//") {
            return Err(bad());
        }
        Url::parse(&format!("{}{path}", self.without_node())).map_err(|_| bad())
    }

    /// The node that has to answer at this address.
    pub fn node(&self) -> Option<&str> {
        self.0.fragment()
    }

    /// The URL for programs that check the host's name, such as git.
    pub fn without_node(&self) -> &str {
        let text = self.as_str();
        text.split_once('#').map_or(text, |(url, _)| url).trim_end_matches('/')
    }

    /// The same address, at which this node has to answer.
    pub fn with_node(&self, node: &str) -> Result<Self, ClientError> {
        format!("{}#{node}", self.without_node()).parse()
    }

    /// The URL without a trailing slash.
    pub fn as_str(&self) -> &str {
        self.0.as_str().trim_end_matches('/')
    }

    /// The same host with ecconfigd's port, if the URL has no port: `https://host` means port 443.
    pub fn with_default_port(&self) -> Option<Self> {
        let mut url = self.0.clone();
        (url.port().is_none() && url.set_port(Some(DEFAULT_PORT)).is_ok()).then_some(Self(url))
    }

    /// `host:port`.
    pub fn authority(&self) -> String {
        let host = self.0.host_str().unwrap_or_default();
        format!("{host}:{}", self.port())
    }

    pub fn port(&self) -> u16 {
        self.0.port_or_known_default().unwrap_or(DEFAULT_PORT)
    }
}

impl FromStr for ServerUrl {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        // Errors about user info do not include the text, which may have a password.
        let bad = |why: String| ClientError::Setup { what: "server URL", why };
        let text = text.trim();
        let full = if text.contains("://") { text.to_owned() } else { with_scheme(text) };
        let mut url = Url::parse(&full).map_err(|error| bad(error.to_string()))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(bad("must not have a user or password".into()));
        }
        if url.scheme() != "https" {
            return Err(bad(format!("{text:?} must begin with https://")));
        }
        if url.query().is_some() || url.host_str().is_none() {
            return Err(bad(format!("{text:?} must be https://host:port")));
        }
        if url.fragment().and_then(crate::names::node_name_error).is_some() {
            return Err(bad(format!("{text:?} must have the name of a node after #")));
        }
        if url.path().trim_end_matches('/').ends_with(".git") {
            url.set_path("/");
        }
        Ok(Self(url))
    }
}

fn with_scheme(text: &str) -> String {
    if let Some((address, node)) = text.split_once('#') {
        return format!("{}#{node}", with_scheme(address));
    }
    if let Some((address, path)) = text.split_once('/') {
        return format!("{}/{path}", with_scheme(address));
    }
    let after_host = text.rsplit_once(']').map_or(text, |(_, rest)| rest);
    if after_host.contains(':') { format!("https://{text}") } else { format!("https://{text}:{DEFAULT_PORT}") }
}

impl TryFrom<String> for ServerUrl {
    type Error = ClientError;

    fn try_from(text: String) -> Result<Self, ClientError> {
        text.parse()
    }
}

impl From<ServerUrl> for String {
    fn from(server: ServerUrl) -> Self {
        server.as_str().into()
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn server_addresses_get_scheme_and_port() {
        for (text, expected) in [
            ("https://n1:2027", "https://n1:2027"),
            ("https://n1:2027/", "https://n1:2027"),
            ("n1", "https://n1:2027"),
            ("n1/", "https://n1:2027"),
            ("n1/default.git", "https://n1:2027"),
            ("https://n1:99/default.git/", "https://n1:99"),
            ("10.0.0.1:99", "https://10.0.0.1:99"),
            ("10.0.0.1#n1", "https://10.0.0.1:2027/#n1"),
            ("[::1]", "https://[::1]:2027"),
            ("[::1]:5", "https://[::1]:5"),
            ("https://example.org", "https://example.org"),
        ] {
            assert_eq!(text.parse::<ServerUrl>().unwrap().as_str(), expected, "{text}");
        }
        let server: ServerUrl = "n1".parse().unwrap();
        assert_eq!(server.join("/api/v1/x?y=1").unwrap().as_str(), "https://n1:2027/api/v1/x?y=1");
        let other_port = |text: &str| text.parse::<ServerUrl>().unwrap().with_default_port();
        assert_eq!(other_port("https://example.org").unwrap().as_str(), "https://example.org:2027");
        assert_eq!(other_port("https://example.org:8443"), None);
        for path in ["", "api", "//evil/x"] {
            assert!(server.join(path).is_err(), "{path:?}");
        }
    }

    #[test]
    fn parse_errors_have_no_password() {
        for text in ["http://n1:2027", "https://u:hush@n1", "u:hush@n1", "https://", "https://n1/?q", "ftp://x"] {
            let error = text.parse::<ServerUrl>().unwrap_err().to_string();
            assert!(!error.contains("hush"), "{error}");
        }
    }
}
