//! The search for text in the files of a revision.
//!
//! Files that the caller may not read are never opened, and count towards no limit.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::Response;
use ecconfigd_replica::entry::RepoName;
use repos::{Entry, Reader};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::files::repo_path;
use super::read::{ReadQuery, with_revision};
use super::visible::Visible;
use crate::accounts::Caller;
use crate::app::App;
use crate::extract::{Path, Query};
use crate::problem::ApiError;
use crate::routes::erased::routes;

/// Bounds of one response. Further files follow with `after`.
const FILES: usize = 50;
const LINES_PER_FILE: usize = 10;
/// What is returned of a long line, on each side of the beginning of the match.
const AROUND_BYTES: usize = 200;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(search))
}

/// The files that contain a text.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SearchResult {
    /// The files, by path.
    pub files: Vec<FoundFile>,
    /// Present if files remain to be searched: the value of `after` for the next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The files that were not searched, because they are over the server's limit for a file.
    pub too_large: Vec<String>,
}

/// A file that contains the text.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FoundFile {
    /// The path from the repository's root.
    pub path: String,
    /// The number of matching lines.
    pub count: usize,
    /// The first ten of them.
    pub lines: Vec<FoundLine>,
}

/// A line that contains the text.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FoundLine {
    /// The line number, from 1.
    pub number: usize,
    /// The line. A long line is cut around its first match.
    pub text: String,
}

/// What to search for.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SearchQuery {
    /// The text, taken literally. The case of ASCII letters is ignored.
    text: String,
    /// Only this file or directory.
    path: Option<String>,
    /// Only files whose path sorts after this one.
    after: Option<String>,
}

/// Finds the lines that contain a text, in the text files that the caller may read.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/search", tag = "files", operation_id = "searchFiles", params(
    ("repo" = String, Path, description = "The repository"), ReadQuery, SearchQuery,
), responses(
    (status = 200, description = "Up to 50 files with their lines", body = SearchResult,
        headers(("X-Revision" = u64, description = "The revision that was read"))),
))]
async fn search(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    Query(at): Query<ReadQuery>,
    Query(query): Query<SearchQuery>,
) -> Result<Response, ApiError> {
    let path = query.path.as_deref().filter(|path| !path.is_empty()).map(repo_path).transpose()?;
    let after = query.after.as_deref().filter(|path| !path.is_empty()).map(repo_path).transpose()?;
    let resolved = app.resolve(&caller, &repo, &at).await?;
    let visible = Visible::new(&caller, &repo);
    let limit_bytes = app.limits.current().file_bytes;
    let work = move |reader: &Reader| {
        let mut files = visible.list(reader, reader.tree_of(resolved.commit)?, path.as_ref(), true)?;
        files.retain(|file| file.mode.is_file() && after.as_ref().is_none_or(|after| file.path > *after));
        files.sort_by(|one, other| one.path.cmp(&other.path));
        let result = search_files(reader, &files, &query.text.to_ascii_lowercase(), limit_bytes)?;
        Ok(with_revision(resolved, JsonBody(result)))
    };
    app.with_reader(&repo, work).await
}

/// Stops after it has read `limit_bytes`, so that a search costs about as much as reading the largest file.
fn search_files(reader: &Reader, files: &[Entry], needle: &str, limit_bytes: u64) -> Result<SearchResult, ApiError> {
    let mut result = SearchResult::default();
    let mut read_bytes = 0;
    for (index, file) in files.iter().enumerate() {
        match reader.blob(file.id, limit_bytes) {
            Ok(data) => {
                read_bytes += data.len() as u64;
                result.files.extend(search_file(file, &data, needle));
            }
            Err(repos::Error::TooLarge { .. }) => result.too_large.push(file.path.to_string()),
            Err(error) => return Err(error.into()),
        }
        if index + 1 < files.len() && (result.files.len() == FILES || read_bytes >= limit_bytes) {
            result.next = Some(file.path.to_string());
            break;
        }
    }
    Ok(result)
}

fn search_file(file: &Entry, data: &[u8], needle: &str) -> Option<FoundFile> {
    if data.contains(&0) {
        return None;
    }
    let text = String::from_utf8_lossy(data);
    let folded = text.to_ascii_lowercase();
    if !folded.contains(needle) {
        return None;
    }
    let mut found = FoundFile { path: file.path.to_string(), count: 0, lines: Vec::new() };
    for (index, (line, folded)) in text.lines().zip(folded.lines()).enumerate() {
        let Some(offset) = folded.find(needle) else { continue };
        found.count += 1;
        if found.lines.len() < LINES_PER_FILE {
            found.lines.push(FoundLine { number: index + 1, text: around(line, offset) });
        }
    }
    (found.count > 0).then_some(found)
}

fn around(line: &str, offset: usize) -> String {
    let boundary = |from: usize| (from..line.len()).find(|at| line.is_char_boundary(*at)).unwrap_or(line.len());
    let start = boundary(offset.saturating_sub(AROUND_BYTES));
    let end = boundary(offset + AROUND_BYTES);
    let dots = |is_cut: bool| if is_cut { "…" } else { "" };
    format!("{}{}{}", dots(start > 0), &line[start..end], dots(end < line.len()))
}
