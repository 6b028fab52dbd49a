//! The key `fetch` of a service: files and archives that a node downloads.
//!
//! Invariant: on one node, nothing else that is declared lies at or inside the `to` of a download.

use std::path::Path;

use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::Checker;
use super::agent::Service;
use super::prerequisites::resolve_path;
use crate::location::{KeyPath, shortened};
use crate::secret_name;

const SHA256_DIGITS: usize = 64;
/// The directory of the releases has this name too, and adds to it. Linux allows 255 bytes.
const MAX_NAME_BYTES: usize = 200;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawDownload {
    pub url: Option<String>,
    pub sha256: Option<String>,
    pub to: Option<String>,
    pub unpack: Option<bool>,
    pub strip_top: Option<bool>,
    pub secret: Option<String>,
}

/// An entry of `fetch`. It is serialized with the keys of the document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize)]
#[non_exhaustive]
pub struct Download {
    pub url: String,
    /// In lower case. It names the content, so a new URL with the same content restarts nothing.
    pub sha256: String,
    /// The link to the release.
    pub to: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unpack: bool,
    /// The release is the content of the archive's top directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strip_top: bool,
    /// The name of the secret with the token for the URL's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

pub(super) fn resolve(raw: &RawDownload, path: &KeyPath, check: &mut Checker<'_>) -> Download {
    for (key, value) in [("url", &raw.url), ("sha256", &raw.sha256), ("to", &raw.to)] {
        if value.is_none() {
            check.missing(path, key);
        }
    }
    if let Some(url) = &raw.url {
        check_url(url, raw.secret.is_some(), &path.key("url"), check);
    }
    if let Some(sum) = &raw.sha256 {
        check_sum(sum, &path.key("sha256"), check);
    }
    if let Some(reason) = raw.secret.as_deref().and_then(secret_name::name_error) {
        check.refuse(&path.key("secret"), reason);
    }
    let download = Download {
        url: raw.url.clone().unwrap_or_default(),
        sha256: raw.sha256.clone().unwrap_or_default().to_ascii_lowercase(),
        to: raw.to.as_deref().map(|to| resolve_to(to, &path.key("to"), check)).unwrap_or_default(),
        unpack: raw.unpack.unwrap_or(false),
        strip_top: raw.strip_top.unwrap_or(false),
        secret: raw.secret.clone(),
    };
    if download.strip_top && !download.unpack {
        check.refuse_with_hint(&path.key("strip_top"), "only an archive has a top directory", "add unpack = true");
    }
    download
}

/// Refuses a download whose `to` clashes with another declared path of the node.
pub(super) fn check_overlaps(services: &[Service], check: &mut Checker<'_>) {
    let mut earlier = Vec::new();
    for (at, service) in services.iter().enumerate() {
        for (index, download) in service.prerequisites.fetch.iter().enumerate() {
            let to = download.to.as_str();
            // It has been refused already.
            if to.is_empty() {
                continue;
            }
            let path = KeyPath::keys(["service"]).index(at).key("fetch").index(index).key("to");
            if let Some(other) = earlier.iter().find(|other: &&&str| overlap(other, to)) {
                let message = format!("the downloads to {other} and to {to} overlap");
                check.refuse_with_hint(&path, message, "give each download a path of its own");
            } else if let Some((other, inner)) = services.iter().find_map(|other| Some((other, clash(other, to)?))) {
                let message = format!("{to} is a download, but the service {} also declares {inner}", other.name);
                check.refuse_with_hint(&path, message, "keep settings and data outside of the release");
            }
            earlier.push(to);
        }
    }
}

/// Returns a path of the service that an upgrade of the release at `to` would hide or replace.
fn clash<'a>(service: &'a Service, to: &str) -> Option<&'a str> {
    let files = service.declared_files.paths().into_iter().filter(|path| overlap(path, to));
    let exchanged = service.install.iter().filter(|entry| entry.whole && is_within(to, &entry.to));
    let installed = service.install.iter().filter(|entry| is_within(&entry.to, to));
    let directories = service.prerequisites.directories.iter().filter(|directory| is_within(&directory.path, to));
    files
        .chain(exchanged.chain(installed).map(|entry| entry.to.as_str()))
        .chain(directories.map(|directory| directory.path.as_str()))
        .next()
}

fn overlap(one: &str, other: &str) -> bool {
    is_within(one, other) || is_within(other, one)
}

fn is_within(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

/// No message repeats a URL that may have a password.
fn check_url(text: &str, has_secret: bool, at: &KeyPath, check: &mut Checker<'_>) {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let Some(url) = url else {
        return check.refuse(at, "url must look like \"https://example.com/notes-1.0.tgz\"");
    };
    if text.contains("{{") {
        check.refuse_with_hint(
            at,
            "url has an expression that is not rendered",
            "begin the file with variables = true",
        );
    } else if !url.username().is_empty() || url.password().is_some() {
        let hint = "store the token or USER:PASSWORD as a secret, and name it in `secret`";
        check.refuse_with_hint(at, "url must have no user and no password", hint);
    } else if has_secret && url.scheme() != "https" {
        check.refuse(at, "a download with `secret` needs an https:// URL");
    }
}

fn check_sum(sum: &str, at: &KeyPath, check: &mut Checker<'_>) {
    if sum.len() != SHA256_DIGITS || !sum.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let message = format!("\"{}\" is not a SHA-256 checksum", shortened(sum));
        check.refuse_with_hint(at, message, "write the 64 digits that `sha256sum FILE` prints");
    }
}

fn resolve_to(text: &str, at: &KeyPath, check: &mut Checker<'_>) -> String {
    let to = resolve_path(text, at, check);
    let name = to.rsplit('/').next().unwrap_or_default();
    if name.len() > MAX_NAME_BYTES || to.contains(char::is_control) {
        check.refuse(at, format!("`to` needs a name of at most {MAX_NAME_BYTES} bytes, without control characters"));
    }
    to
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::NodeServices;
    use crate::{MemoryFiles, SearchPath};

    /// `URL` and `SUM` stand for these keys with valid values.
    fn load(keys: &str) -> Result<Vec<Download>, String> {
        let keys = keys.replace("URL", "url = 'https://a.example/a'");
        let keys = keys.replace("SUM", &format!("sha256 = '{}'", "A".repeat(SHA256_DIGITS)));
        let text = format!("[service.app]\n{keys}");
        let files = MemoryFiles::from_texts([("default/services.toml", text.as_str())]);
        let loaded = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]);
        Ok(loaded.map_err(|error| error.to_string())?.entries["app"].service.prerequisites.fetch.clone())
    }

    #[test]
    fn paths_beside_and_above_are_accepted() {
        let keys = "fetch = [{ URL, SUM, to = '/opt/a/' }, { URL, SUM, to = '/opt/ab', secret = 'token' }]
            links = { '/usr/bin/a' = '/opt/a/a' }
            directories = [{ path = '/opt' }]";
        let downloads = load(keys).unwrap();
        assert_eq!(downloads[0].to, "/opt/a");
        assert_eq!(downloads[0].sha256, "a".repeat(SHA256_DIGITS));
        assert_eq!(downloads[1].secret.as_deref(), Some("token"));
    }

    #[test]
    fn mistakes_are_named_with_their_line() {
        for (entry, more, expected) in [
            ("URL, to = '/opt/a'", "", "the key \"sha256\" is missing"),
            ("URL, sha256 = 'abc', to = '/opt/a'", "", "is not a SHA-256 checksum"),
            ("url = 'ftp://a/a', SUM, to = '/opt/a'", "", "url must look like"),
            ("url = 'https://u:p@a/a', SUM, to = '/opt/a'", "", "no user and no password"),
            ("url = 'https://a/{{ version }}', SUM, to = '/opt/a'", "", "is not rendered"),
            ("url = 'http://a/a', SUM, to = '/opt/a', secret = 's'", "", "needs an https://"),
            ("URL, SUM, to = 'opt/a'", "", "is not an absolute path"),
            ("URL, SUM, to = '/opt/a', strip_top = true", "", "only an archive"),
            ("URL, SUM, to = '/opt/a' }, { URL, SUM, to = '/opt/a/b'", "", "to /opt/a and to /opt/a/b overlap"),
            ("URL, SUM, to = '/opt/a'", "[service.b]\nlinks = { '/opt/a' = 'b' }", "b also declares /opt/a"),
            ("URL, SUM, to = '/opt/a'", "directories = [{ path = '/opt/a/data' }]", "also declares /opt/a/data"),
            ("URL, SUM, to = '/opt/a'", "install = [{ from = 'a', to = '/opt/a/etc' }]", "also declares /opt/a/etc"),
        ] {
            let error = load(&format!("fetch = [{{ {entry} }}]\n{more}")).unwrap_err();
            assert!(error.starts_with("default/services.toml:2:") && error.contains(expected), "{error}");
        }
    }
}
