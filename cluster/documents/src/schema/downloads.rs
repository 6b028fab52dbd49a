//! The key `fetch` of a service: files and archives that a node downloads.

use serde::{Deserialize, Serialize};

use super::Checker;
use super::prerequisites::resolve_path;
use crate::location::KeyPath;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawDownload {
    pub url: Option<String>,
    pub sha256: Option<String>,
    pub to: Option<String>,
    pub unpack: Option<bool>,
}

/// An entry of `fetch`. It is serialized with the keys of the document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize)]
#[non_exhaustive]
pub struct Download {
    pub url: String,
    /// In lower case. It names the content, so a new URL alone changes nothing on a node that has the release.
    pub sha256: String,
    /// The link to the release.
    pub to: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unpack: bool,
}

pub(super) fn resolve(raw: &RawDownload, path: &KeyPath, check: &mut Checker<'_>) -> Download {
    for (key, value) in [("url", &raw.url), ("sha256", &raw.sha256), ("to", &raw.to)] {
        if value.is_none() {
            check.missing(path, key);
        }
    }
    Download {
        url: raw.url.clone().unwrap_or_default(),
        sha256: raw.sha256.clone().unwrap_or_default().to_ascii_lowercase(),
        to: raw.to.as_deref().map(|to| resolve_path(to, &path.key("to"), check)).unwrap_or_default(),
        unpack: raw.unpack.unwrap_or(false),
    }
}
