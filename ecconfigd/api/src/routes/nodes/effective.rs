//! Effective documents: the merged contents of a file for one node, with the origin of each value.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config_documents::schema::cluster::Cluster;
use config_documents::{ConfError, EffectiveFile, Files, LayerFile, MemoryFiles, Mistakes, Mounted, NodeConf};
use ec_wire::{EffectiveDocument, Origin, Problem};
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{Head, NodeName, RepoName};
use ecconfigd_replica::tree_files::TreeFiles;
use http::{HeaderMap, HeaderValue, header};
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::app::node_repos::NodeRepos;
use crate::extract::{Path, Query, accepts};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;
use crate::routes::repos::MinRevision;
use crate::routes::repos::read::with_revision;
use crate::routes::repos::visible::{reads_layer, visible_values};

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(effective))
}

/// Returns a document as one node sees it, with the origin of each value. With `Accept: application/toml` as
/// TOML with the origins in comments.
///
/// A file that is not a TOML document is not merged: the most specific one is returned. Then `value` is its
/// text (or its bytes in base64), and the only origin has an empty key.
#[utoipa::path(get, path = "/api/v1/effective/{subcluster}/{node}/{*file}", tag = "files", operation_id = "getEffective", params(
    ("subcluster" = String, Path, description = "The node's subcluster"),
    ("node" = String, Path, description = "The node"),
    ("file" = String, Path, description = "The file, relative to each directory of the search path"),
    MinRevision,
), responses(
    (status = 200, description = "The document", content(
        (EffectiveDocument = "application/json"), (String = "application/toml"),
    ), headers(("X-Revision" = u64, description = "The revision of the subcluster's repository"))),
    (status = 422, description = "A layer cannot be read: `findings` says where", body = Problem,
        content_type = "application/problem+json"),
))]
async fn effective(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path((subcluster, node, file)): Path<(RepoName, NodeName, String)>,
    Query(min): Query<MinRevision>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::Follow(&node))?;
    app.authorize_read(&caller, &subcluster, min.min_revision).await?;
    let registered = app.core.nodes().get(&node).ok();
    if let Some(record) = &registered
        && record.subcluster != subcluster
    {
        return Err(ApiError::not_found(format!("{node} belongs to {}, not to {subcluster}", record.subcluster)));
    }
    // Both heads are taken at one moment: the document must not mix revisions that were never in effect
    // together.
    let view = NodeRepos::current(&app, &subcluster)?;
    let heads = view.heads();
    let head = view.head();
    let toml = accepts(&headers, "application/toml");
    let known = registered.is_some();
    let reader = caller.clone();
    let work = move || {
        let files = view.open()?;
        let hide = |error: ApiError| hide_mistakes(&reader, &subcluster, error);
        let conf = NodeConf::read(&files, node.as_str(), Some(subcluster.as_str())).map_err(document_error);
        let conf = conf.map_err(hide)?;
        // `cluster.toml` may name nodes before they join or enrol, so that their documents can be checked in
        // advance.
        if !known && !conf.cluster().nodes.contains_key(node.as_str()) {
            return Err(ApiError::not_found(format!("no such node: {node}")));
        }
        let found = match conf.file(&file).map_err(document_error).map_err(hide)? {
            EffectiveFile::Document(document) => {
                let is_visible = |layer: &LayerFile| layer.exists && reads_layer(&reader, &subcluster, &layer.path);
                if document.layers().iter().any(is_visible) {
                    EffectiveFile::Document(visible_values(&reader, &subcluster, document))
                } else {
                    EffectiveFile::Missing
                }
            }
            EffectiveFile::Whole { path, .. } if !reads_layer(&reader, &subcluster, &path) => EffectiveFile::Missing,
            found => found,
        };
        if toml && let EffectiveFile::Document(document) = &found {
            return Ok(Representation::Toml(document.to_toml(true)));
        }
        let document = EffectiveDocument {
            subcluster: subcluster.to_string(),
            node: node.to_string(),
            search_path: conf.search_path().directories().to_vec(),
            value: serde_json::Value::Null,
            origins: BTreeMap::new(),
            repos: heads,
            file,
        };
        with_value(document, found).map(|document| Representation::Json(Box::new(document)))
    };
    Ok(match app.blocking(work).await? {
        Representation::Json(document) => with_revision(head, JsonBody(document)),
        Representation::Toml(text) => {
            let content_type = [(header::CONTENT_TYPE, HeaderValue::from_static("application/toml"))];
            with_revision(head, (content_type, text).into_response())
        }
    })
}

enum Representation {
    Json(Box<EffectiveDocument>),
    Toml(String),
}

fn with_value(mut document: EffectiveDocument, found: EffectiveFile) -> Result<EffectiveDocument, ApiError> {
    let origin = |file: &str, line: u32| Origin {
        repo: if file.starts_with("global/") { "global".into() } else { document.subcluster.clone() },
        file: file.to_owned(),
        line,
    };
    match found {
        EffectiveFile::Document(effective) => {
            document.value = effective.to_json();
            let origins = effective.origins().into_iter();
            document.origins =
                origins.map(|(key, place)| (key.to_string(), origin(&place.file, place.at.line))).collect();
        }
        EffectiveFile::Whole { path, data } => {
            document.origins = [(String::new(), origin(&path, 1))].into();
            document.value = match String::from_utf8(data) {
                Ok(text) => text.into(),
                Err(bytes) => STANDARD.encode(bytes.as_bytes()).into(),
            };
        }
        EffectiveFile::Missing => {
            let path = document.search_path.join(", ");
            return Err(ApiError::not_found(format!("{} is in none of {path}", document.file)));
        }
    }
    Ok(document)
}

impl App {
    /// The nodes that `cluster.toml` lists at a revision of `global`.
    pub(crate) async fn named_nodes(&self, head: Head) -> Result<Cluster, ApiError> {
        let core = self.core.clone();
        self.blocking(move || named_nodes(&core, head)).await
    }
}

/// The same, to be called on a blocking thread.
pub(crate) fn named_nodes(core: &Core, head: Head) -> Result<Cluster, ApiError> {
    let files = TreeFiles::of_commit(core.repos().store(&RepoName::global())?.reader()?, head.commit)?;
    let files = Mounted { subcluster: MemoryFiles::default(), global: &files as &dyn Files };
    config_documents::conf::read_cluster(&files).map_err(document_error)
}

/// Removes what an error says about layers that the caller may not read.
fn hide_mistakes(caller: &Caller, subcluster: &RepoName, error: ApiError) -> ApiError {
    let mistakes = &error.problem().mistakes;
    if mistakes.iter().all(|mistake| reads_layer(caller, subcluster, &mistake.file)) {
        return error;
    }
    let visible = mistakes.iter().filter(|mistake| reads_layer(caller, subcluster, &mistake.file));
    let visible: Vec<_> = visible.cloned().collect();
    if visible.is_empty() {
        return ApiError::new(Code::Refused, "a layer that you may not read has a mistake");
    }
    ApiError::refused(visible)
}

/// Errors in a repository's documents are the client's to correct, not a failure of the server.
pub(crate) fn document_error(error: ConfError) -> ApiError {
    let mistakes = |mistakes: Mistakes| mistakes.iter().cloned().map(Into::into).collect();
    match error {
        ConfError::Refused(found) => ApiError::refused(mistakes(found)),
        ConfError::SearchPath(error) => ApiError::new(Code::Invalid, error.to_string()),
        ConfError::Files(error) => ApiError::internal(&error),
    }
}
