//! The console's own files: style, script and icon. There is no build step, and nothing comes from elsewhere.

use std::sync::LazyLock;

use axum::response::{IntoResponse as _, Response};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::ApiError;
use http::{HeaderValue, header};
use sha2::{Digest, Sha256};

struct Asset {
    name: &'static str,
    media_type: &'static str,
    content: &'static str,
}

const ASSETS: [Asset; 6] = [
    Asset { name: "console.css", media_type: "text/css", content: include_str!("assets/console.css") },
    Asset {
        name: "console.js",
        media_type: "text/javascript",
        content: concat!(include_str!("assets/commands.js"), include_str!("assets/console.js")),
    },
    Asset { name: "files.css", media_type: "text/css", content: include_str!("assets/files.css") },
    Asset {
        name: "files.js",
        media_type: "text/javascript",
        content: concat!(
            include_str!("assets/drafts.js"),
            include_str!("assets/code.js"),
            include_str!("assets/review.js")
        ),
    },
    Asset { name: "follow.js", media_type: "text/javascript", content: include_str!("assets/follow.js") },
    Asset { name: "icon.svg", media_type: "image/svg+xml", content: include_str!("assets/icon.svg") },
];

/// A hash of all files. It is part of their addresses, so that browsers keep them until the next version.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hash = Sha256::new();
    ASSETS.iter().for_each(|asset| hash.update(asset.content));
    hex::encode(&hash.finalize()[..6])
});

/// The address of a file.
pub(super) fn address(name: &str) -> String {
    format!("/assets/{name}?{}", *VERSION)
}

pub(super) async fn file(Path(name): Path<String>) -> Result<Response, ApiError> {
    let asset = ASSETS.iter().find(|asset| asset.name == name);
    let asset = asset.ok_or_else(|| ApiError::not_found(format!("there is no asset {name}")))?;
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(asset.media_type)),
        (header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=31536000, immutable")),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    ];
    Ok((headers, asset.content).into_response())
}
