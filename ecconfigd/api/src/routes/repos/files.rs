//! Files and directories at a revision.
//!
//! File contents are returned so that no browser executes them: HTML and SVG are sent as plain text, content
//! sniffing is off and the response is sandboxed. Otherwise a committer could run scripts with the permissions of
//! a user who views the file in the console.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::{EntryKind, TreeEntry};
use ecconfigd_replica::entry::RepoName;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use repos::{Entry, Mode, Oid, Reader, RepoPath};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::read::{ReadQuery, with_revision};
use super::visible::Visible;
use crate::accounts::Caller;
use crate::app::App;
use crate::extract::{Path, Query};
use crate::problem::ApiError;
use crate::routes::erased::{erased, routes};

const X_MODE: HeaderName = HeaderName::from_static("x-mode");

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    let root_with_slash = axum::routing::get(erased!(root));
    OpenApiRouter::new()
        .routes(routes!(file))
        .routes(routes!(tree))
        .routes(routes!(root))
        // Clients that build paths by concatenation address the root with an empty path.
        .route("/api/v1/repos/{repo}/tree/", root_with_slash)
}

/// Parses a path of a request; bytes that are not UTF-8 are quoted as in our responses. A path that git does
/// not allow does not exist.
pub(crate) fn repo_path(text: &str) -> Result<RepoPath, ApiError> {
    let path = text.trim_end_matches('/').parse();
    path.map_err(|error: repos::PathError| ApiError::not_found(error.to_string()))
}

/// Returns a file's bytes at a revision. For a symbolic link they are its target, as `X-Mode` (120000) says.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/files/{*path}", tag = "files", operation_id = "getFile", params(
    ("repo" = String, Path, description = "The repository"),
    ("path" = String, Path, description = "The path from the repository's root, slashes included"),
    ReadQuery,
), responses(
    (status = 200, description = "The bytes; the media type follows from the file's name and contents", content(
        // The first one is what generated clients use.
        (Vec<u8> = "application/octet-stream"), (String = "text/plain"), (String = "application/json"),
        (String = "application/toml"), (String = "application/yaml"), (Vec<u8> = "image/png"), (Vec<u8> = "image/jpeg"),
    ), headers(
        ("X-Revision" = u64, description = "The revision that was read"),
        ("X-Mode" = String, description = "git's mode in octal"),
        ("ETag" = String, description = "The blob's id"),
    )),
    (status = 304, description = "The file's blob is one of those in If-None-Match"),
))]
async fn file(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, path)): Path<(RepoName, String)>,
    Query(at): Query<ReadQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let path = repo_path(&path)?;
    let resolved = app.resolve(&caller, &repo, &at).await?;
    let limit_bytes = app.limits.current().file_bytes;
    let known = if_none_match(&headers);
    let name = path.clone();
    if !Visible::new(&caller, &repo).has(&path) {
        return Err(no_file(&path, resolved.commit));
    }
    let (entry, data) = app
        .with_reader(&repo, move |reader| {
            let entry = find(reader, resolved.commit, &name)?;
            // The entity tag is the blob's id, so an unchanged file is never read.
            if known.contains(&entry.id) {
                return Ok((entry, None));
            }
            let data = reader.blob(entry.id, limit_bytes)?;
            Ok((entry, Some(data)))
        })
        .await?;
    let mut response = match data {
        None => StatusCode::NOT_MODIFIED.into_response(),
        Some(data) => content(&path, data),
    };
    let headers = response.headers_mut();
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{}\"", entry.id)) {
        headers.insert(header::ETAG, tag);
    }
    if let Ok(mode) = HeaderValue::from_str(&entry.mode.to_string()) {
        headers.insert(X_MODE, mode);
    }
    Ok(with_revision(resolved, response))
}

/// The file or link at a path of a commit.
fn find(reader: &Reader, commit: Oid, path: &RepoPath) -> Result<Entry, ApiError> {
    let entry = reader.entry(reader.tree_of(commit)?, path)?;
    match entry {
        Some(entry) if entry.mode.is_blob() => Ok(entry),
        Some(entry) if entry.mode == Mode::Dir => {
            Err(ApiError::not_found(format!("{path} is a directory")).hint("…/tree/ lists directories"))
        }
        _ => Err(no_file(path, commit)),
    }
}

fn no_file(path: &RepoPath, commit: Oid) -> ApiError {
    ApiError::not_found(format!("there is no file {path} at {}", commit.short()))
}

fn content(path: &RepoPath, data: Vec<u8>) -> Response {
    let content_type = HeaderValue::from_static(content_type(path, &data));
    let fixed = [
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox")),
        (header::CONTENT_TYPE, content_type),
    ];
    (fixed, data).into_response()
}

/// The media type by file extension where that is harmless, else by whether the content is text.
fn content_type(path: &RepoPath, data: &[u8]) -> &'static str {
    let name = path.name();
    let end = name.iter().rposition(|b| *b == b'.').map_or(&b""[..], |dot| &name[dot + 1..]);
    match end {
        b"json" => "application/json",
        b"toml" => "application/toml",
        b"yaml" | b"yml" => "application/yaml",
        b"png" => "image/png",
        b"jpg" | b"jpeg" => "image/jpeg",
        _ if data.contains(&0) || std::str::from_utf8(data).is_err() => "application/octet-stream",
        _ => "text/plain; charset=utf-8",
    }
}

/// The blob ids in `If-None-Match`. `*` is ignored: it makes no sense for reads.
fn if_none_match(headers: &HeaderMap) -> Vec<Oid> {
    let values = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    let tags = values.flat_map(|value| value.split(','));
    tags.filter_map(|tag| tag.trim().trim_start_matches("W/").trim_matches('"').parse().ok()).collect()
}

/// Options of a listing.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Listing {
    /// List all files below the directory instead of its entries.
    #[serde(default)]
    recursive: bool,
    /// Only entries whose path contains this text.
    #[serde(default)]
    find: String,
}

/// Lists a directory's entries at a revision; for a file, the file itself.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/tree/{*path}", tag = "files", operation_id = "getTree", params(
    ("repo" = String, Path, description = "The repository"),
    ("path" = String, Path, description = "The directory's path from the repository's root, slashes included"),
    ReadQuery, Listing,
), responses(
    (status = 200, description = "The entries in order", body = Vec<TreeEntry>,
        headers(("X-Revision" = u64, description = "The revision that was read"))),
))]
async fn tree(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((repo, path)): Path<(RepoName, String)>,
    Query(at): Query<ReadQuery>,
    Query(listing): Query<Listing>,
) -> Result<Response, ApiError> {
    let path = repo_path(&path)?;
    entries(&app, &caller, &repo, &at, Some(path), listing).await
}

/// Lists the root directory's entries at a revision.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/tree", tag = "files", operation_id = "getRootTree", params(
    ("repo" = String, Path, description = "The repository"),
    ReadQuery, Listing,
), responses(
    (status = 200, description = "The entries in order", body = Vec<TreeEntry>,
        headers(("X-Revision" = u64, description = "The revision that was read"))),
))]
async fn root(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(at): Query<ReadQuery>,
    Query(listing): Query<Listing>,
) -> Result<Response, ApiError> {
    entries(&app, &caller, &repo, &at, None, listing).await
}

async fn entries(
    app: &App,
    caller: &Caller,
    repo: &RepoName,
    at: &ReadQuery,
    path: Option<RepoPath>,
    listing: Listing,
) -> Result<Response, ApiError> {
    let resolved = app.resolve(caller, repo, at).await?;
    let visible = Visible::new(caller, repo);
    let work = move |reader: &Reader| {
        let tree = reader.tree_of(resolved.commit)?;
        let missing =
            |path: &RepoPath| ApiError::not_found(format!("there is no {path} at {}", resolved.commit.short()));
        if let Some(path) = &path
            && reader.entry(tree, path)?.is_none()
        {
            return Err(missing(path));
        }
        let mut entries = visible.list(reader, tree, path.as_ref(), listing.recursive)?;
        if let Some(path) = path.as_ref().filter(|_| entries.is_empty() && !visible.is_all()) {
            return Err(missing(path));
        }
        if !listing.find.is_empty() {
            entries.retain(|entry| entry.path.to_string().contains(&listing.find));
        }
        let entries = entries.into_iter().map(|entry| tree_entry(reader, entry)).collect::<Result<Vec<_>, _>>()?;
        // Serialized here, on the blocking thread: a recursive listing can be large.
        Ok(with_revision(resolved, JsonBody(entries)))
    };
    app.with_reader(repo, work).await
}

fn tree_entry(reader: &Reader, entry: Entry) -> Result<TreeEntry, ApiError> {
    let size = if entry.mode.is_blob() { reader.header(entry.id)?.map(|(_, size)| size) } else { None };
    Ok(TreeEntry {
        path: entry.path.to_string(),
        kind: match entry.mode {
            Mode::File | Mode::Exec => EntryKind::File,
            Mode::Symlink => EntryKind::Symlink,
            Mode::Dir => EntryKind::Dir,
            Mode::Submodule => EntryKind::Submodule,
        },
        mode: entry.mode.to_string(),
        id: entry.id.to_string(),
        size,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn no_content_type_is_executable_by_browsers() {
        let path = |text: &str| RepoPath::new(text).unwrap();
        assert_eq!(content_type(&path("a/b.html"), b"<script>"), "text/plain; charset=utf-8");
        assert_eq!(content_type(&path("a.svg"), b"<svg/>"), "text/plain; charset=utf-8");
        assert_eq!(content_type(&path("a.toml"), b""), "application/toml");
        assert_eq!(content_type(&path("a"), b"\0"), "application/octet-stream");
        assert_eq!(content_type(&path("a"), b"\xff"), "application/octet-stream");
        assert_eq!(content_type(&path("png"), b"text"), "text/plain; charset=utf-8");
    }

    #[test]
    fn paths_outside_the_repository_are_not_found() {
        for bad in ["../x", "/x", "a//b", ".git/config", "a/.GIT/x", ""] {
            assert!(repo_path(bad).is_err(), "{bad:?}");
        }
        assert!(repo_path("a/b/").is_ok());
    }
}
