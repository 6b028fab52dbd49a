//! The URL of an HTTP proxy.
//!
//! Invariant: no error repeats a URL, which may have a password.

use reqwest::Url;

/// In place of a URL: connect directly, although a setting with less precedence names a proxy.
pub const NONE: &str = "none";

/// Parses `http://[USER[:PASSWORD]@]HOST[:PORT]`. The scheme may be left out.
pub fn parse_url(text: &str) -> Result<Url, InvalidUrl> {
    let text = text.trim();
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let url = Url::parse(&full).map_err(|_| InvalidUrl::Malformed)?;
    if url.scheme() != "http" {
        return Err(InvalidUrl::OtherScheme);
    }
    if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
        return Err(InvalidUrl::Malformed);
    }
    Ok(url)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidUrl {
    #[error("a proxy is written like http://proxy.example:3128 or http://USER@proxy.example:3128")]
    Malformed,
    #[error("the URL of a proxy must begin with http://; the connection through it is encrypted all the same")]
    OtherScheme,
}
