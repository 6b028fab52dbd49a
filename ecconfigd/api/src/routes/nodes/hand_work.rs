//! Passes on what was done by hand on a node.
//!
//! Invariant: a file's content reaches only an account with `control` over that file, and the server keeps no copy.

use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::hand_work::{HandFile, HandWork, HandWorkQuery};
use ec_wire::text::shell_word;
use ecconfigd_replica::entry::{NodeName, RepoName};
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// The agent's command. No client sends it, or reads its answers.
pub(super) const COMMAND: &str = "hand-work";
/// The agent answers between two updates.
const TIMEOUT: Duration = Duration::from_secs(60);

impl Payload for HandWorkQuery {}

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(read))
}

/// Returns the files of a node that differ from the repository: edits by hand, and the machine's own files.
///
/// The node's agent reads them now. It leaves out what `eccfg adopt` would not commit. The caller gets the files over
/// which it has `control`.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/hand-work", tag = "commands", operation_id = "readHandWork", params(
    ("node" = String, Path, description = "The node"),
), request_body = HandWorkQuery, responses(
    (status = 200, description = "The differences of each service", body = Vec<HandWork>),
))]
async fn read(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Json(query): Json<HandWorkQuery>,
) -> Result<JsonBody<Vec<HandWork>>, ApiError> {
    // The results of templates may quote any file.
    authorize(&caller, Action::ReadReports(&node))?;
    let subcluster = app.core.nodes().get(&node)?.subcluster.clone();
    authorize(&caller, Action::Commit(&subcluster))?;
    let _permit = app.permits.watchers.acquire().await?;
    let mut all = ask(&app, &node, &query).await?;

    if let Err(refusal) = authorize(&caller, Action::Control(&subcluster, node.as_str().as_bytes())) {
        for work in &mut all {
            limit(work, |file| controls(&caller, &subcluster, file));
        }
        all.retain(|work| !work.files.is_empty());
        if all.is_empty() {
            return Err(refusal);
        }
    }
    app.events.done(caller.actor().event("node.diff", node.as_str()));
    Ok(JsonBody(all))
}

async fn ask(app: &App, node: &NodeName, query: &HandWorkQuery) -> Result<Vec<HandWork>, ApiError> {
    let query = serde_json::to_string(query).map_err(|error| ApiError::internal(&error))?;
    let line = format!("agent {COMMAND} {}", shell_word(&query));
    let core = app.core.clone();
    let asked = node.clone();
    // A task of its own also drops the answer when the client has gone.
    let answer = tokio::spawn(async move { core.commands().ask_node(&line, &asked, TIMEOUT).await });
    let answer = answer.await.map_err(|error| ApiError::internal(&error))??;
    serde_json::from_value(answer)
        .map_err(|_| ApiError::new(Code::NotPossible, format!("the answer of {node} is invalid")))
}

/// The caller chooses the layer of a new file, so only a file that the repository has can give it the permission.
fn controls(caller: &Caller, subcluster: &RepoName, file: &HandFile) -> bool {
    let Some(source) = &file.source else { return false };
    match source.strip_prefix("global/") {
        Some(path) => authorize(caller, Action::Control(&RepoName::global(), path.as_bytes())).is_ok(),
        None => authorize(caller, Action::Control(subcluster, source.as_bytes())).is_ok(),
    }
}

/// Keeps only the names of the other files. The reason for leaving one out may quote it.
fn limit(work: &mut HandWork, may_see: impl Fn(&HandFile) -> bool) {
    let mut hidden: Vec<String> = std::mem::take(&mut work.left_out).into_keys().collect();
    for file in work.files.extract_if(.., |file| !may_see(file)) {
        work.misses_edit |= file.is_edit || file.is_in_the_way;
        hidden.push(file.path);
    }
    work.left_out.extend(hidden.into_iter().map(|path| (path, "it needs `control` over the node's layer".to_owned())));
}
