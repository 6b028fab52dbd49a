//! The OpenAPI document: generated from the handlers and the types of [`ec_wire`], completed with what these
//! cannot express.
//!
//! Many fields are plain texts in Rust, because clients send and receive them as they are. [`TEXTS`] says by field
//! what the server accepts and returns. The problems that a request can meet follow from its parts: a body can be too
//! large, a login can be missing.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde_json::{Map, Value, json};
use utoipa::OpenApi as _;
use utoipa_axum::router::OpenApiRouter;

use crate::app::App;

#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "eccluster",
        description = "The configuration server of an eccluster. Besides this API it serves every repository to git at `/{repo}.git`.\n\n\
            Errors are RFC 9457 problem documents with a stable `code`. Responses that depend on a revision carry `X-Revision`, \
            reads take `min_revision`, every response carries `X-Request-Id`.",
        license(name = "MIT OR Apache-2.0", identifier = "MIT OR Apache-2.0"),
    ),
    security(("basic" = []), ("bearer" = []), ("node" = [])),
    components(schemas(ec_wire::Problem)),
    modifiers(&Schemes),
)]
struct ApiDescription;

struct Schemes;

impl utoipa::Modify for Schemes {
    fn modify(&self, openapi: &mut utoipa::openapi::OpenApi) {
        use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
        let http = |scheme, description: &str| {
            SecurityScheme::Http(HttpBuilder::new().scheme(scheme).description(Some(description)).build())
        };
        let components = openapi.components.get_or_insert_default();
        components
            .add_security_scheme("basic", http(HttpAuthScheme::Basic, "User and password, or a token as password"));
        components.add_security_scheme("bearer", http(HttpAuthScheme::Bearer, "An API token"));
        let node = SecurityScheme::MutualTls {
            description: Some("A node's certificate".into()),
            extensions: None,
            deprecated: None,
        };
        components.add_security_scheme("node", node);
    }
}

const REPO: &str = "^[a-z0-9][a-z0-9_-]{0,62}$";
/// Of a new repository. `global` is none.
const SUBCLUSTER: &str = "^[a-z][a-z0-9_-]{0,62}$";
/// May be a host name.
const NODE: &str = "^[a-z0-9][a-z0-9._-]{0,62}$";
/// The id of a commit or another object.
const COMMIT: &str = "^[0-9a-f]{40}$";
const REVISION: &str = "^(r?[0-9]{1,18}|[0-9a-fA-F]{7,40})$";
const MODE: &str = "^(100644|100755|120000)$";
const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";
/// The canonical spelling, with at most so many digits that the nanoseconds fit into 64 bits.
const DURATION: &str =
    "^([0-9]{1,19}ns|[0-9]{1,16}us|[0-9]{1,13}ms|[0-9]{1,10}s|[0-9]{1,8}m|[0-9]{1,6}h|[0-9]{1,5}d|[0-9]{1,4}w)$";
/// Of a path, names without NUL between single slashes. What else git forbids is too much for a pattern.
const PATH: &str = r"^[^/\u0000]+(/[^/\u0000]+)*$";
/// Something to read, without NUL.
const MESSAGE: &str = r"^[^\u0000]*[^\s\u0000][^\u0000]*$";
const PRINTABLE: &str = r"^[^\u0000-\u001f\u007f-\u009f]*$";
/// Part of a commit's author.
const SIGNATURE: &str = r"^[^<>\u0000-\u001f\u007f-\u009f]*$";
const PROGRAM: &str = "^[a-z0-9-]{1,32}$";
/// Of an account, which may be the provider's, or of a group.
const ACCOUNT: &str = "^[a-z0-9][a-z0-9._-]{0,62}(@sso)?$";

/// What the texts of requests and responses look like: `Type.field` → keywords of JSON Schema.
fn texts() -> Vec<(&'static [&'static str], Value)> {
    let pattern = |pattern: &str| json!({ "pattern": pattern });
    vec![
        (&["CopyRepo.from", "RepoInfo.name", "WatchEvent.repo"], pattern(REPO)),
        (
            &["CommandRequest.subcluster", "CreateRepo.name", "MoveRequest.subcluster", "NodeTokenRequest.subcluster"],
            pattern(SUBCLUSTER),
        ),
        (
            &["EnrollRequest.node", "JoinRequest.node", "NodeInfo.name", "NodeTokenRequest.node", "PinRequest.node"],
            pattern(NODE),
        ),
        (&["BlamedLines.commit", "CommitResponse.commit", "LogEntry.commit"], pattern(COMMIT)),
        (&["RepoInfo.commit", "WatchEvent.commit"], pattern(COMMIT)),
        (&["Diff.from", "Diff.to", "DiffSide.id", "RefInfo.id", "TreeEntry.id"], pattern(COMMIT)),
        (
            &["LogEntry.time", "NodeTokenResponse.expires", "TokenCreated.expires", "TokenInfo.created"],
            json!({ "format": "date-time" }),
        ),
        (&["NodeTokenInfo.expires", "TokenInfo.expires", "WatchEvent.time"], json!({ "format": "date-time" })),
        (
            &["ChangeRequest.path", "ChangeRequest.rename_to"],
            json!({ "pattern": PATH, "minLength": 1, "maxLength": 4096 }),
        ),
        (&["ChangeRequest.content_base64"], json!({ "pattern": BASE64, "contentEncoding": "base64" })),
        (&["ChangeRequest.blob"], pattern(COMMIT)),
        (&["ChangeRequest.mode"], pattern(MODE)),
        (
            &["CommitRequest.message", "MultiCommitRequest.message"],
            json!({ "pattern": MESSAGE, "minLength": 1, "maxLength": super::repos::commits::MESSAGE_MAX_BYTES }),
        ),
        (&["SecretBytes.value"], json!({ "minLength": 1, "format": "password" })),
        (&["SecretBytes.value_base64"], json!({ "pattern": BASE64, "contentEncoding": "base64", "minLength": 1 })),
        (&["DeployRequest.commit", "DeployedCommit.commit"], pattern(COMMIT)),
        (&["DeployRequest.after"], pattern(REPO)),
        (
            &[
                "DeployRequest.title",
                "DeployRequest.author_name",
                "DeployRequest.author_email",
                "DeployRequest.directory",
            ],
            json!({ "maxLength": super::repos::deployments::TEXT_MAX_CHARS }),
        ),
        (&["RunRequest.service", "RunRequest.command"], pattern("^[A-Za-z0-9_][A-Za-z0-9._-]*$")),
        (&["RunRequest.group"], pattern(NODE)),
        (&["RunRequest.subcluster"], pattern(SUBCLUSTER)),
        (&["SourceRequest.account"], pattern(NODE)),
        (&["SourceRequest.url"], json!({ "pattern": "^[!-~]+$", "maxLength": super::repos::sources::URL_MAX_BYTES })),
        (&["NodeReport.program"], pattern(PROGRAM)),
        (&["CommandRequest.timeout", "NodeTokenRequest.ttl", "TokenRequest.ttl"], pattern(DURATION)),
        (&["SilenceRequest.duration", "TrialRequest.timeout"], pattern(DURATION)),
        (&["PasswordRequest.password"], json!({ "minLength": 8, "maxLength": 256, "format": "password" })),
        (&["UserRequest.password"], json!({ "minLength": 8, "maxLength": 256, "format": "password" })),
        (&["UserRequest.full_name", "UserRequest.email"], json!({ "pattern": SIGNATURE, "maxLength": 200 })),
        (&["AuditEntry.time"], json!({ "format": "date-time" })),
        (&["LoginCodeRequest.host"], pattern("^[A-Za-z0-9._-]{1,64}$")),
        (&["LoginCodeRequest.ttl"], pattern(DURATION)),
        (&["JoinNameRequest.token", "LoginPollRequest.token"], json!({ "format": "password" })),
        (&["PoolEnrollRequest.token"], json!({ "format": "password" })),
        (&["PoolTokenRequest.subcluster"], pattern(SUBCLUSTER)),
        (&["PoolTokenRequest.remove_after", "PoolTokenRequest.ttl"], pattern(DURATION)),
        (&["TokenRequest.name"], json!({ "pattern": PRINTABLE, "minLength": 1, "maxLength": 200 })),
    ]
}

/// The same for parameters, by name.
fn parameter_texts() -> Vec<(&'static [&'static str], Value)> {
    let pattern = |pattern: &str| json!({ "pattern": pattern });
    vec![
        (&["repo", "subcluster"], pattern(REPO)),
        (&["node"], pattern(NODE)),
        (&["name"], pattern(ACCOUNT)),
        (&["value"], json!({ "pattern": PRINTABLE, "minLength": 1, "maxLength": 320 })),
        (&["revision", "from", "to"], pattern(REVISION)),
        (&["secret"], pattern("^[A-Za-z0-9][A-Za-z0-9._-]{0,99}$")),
        (&["confirm"], pattern(DURATION)),
        (&["emergency"], json!({ "pattern": "[!-~]", "maxLength": super::repos::commits::REASON_MAX_CHARS })),
        (&["Idempotency-Key"], json!({ "pattern": "^[!-~]([ -~]*[!-~])?$", "minLength": 1, "maxLength": 256 })),
    ]
}

/// The OpenAPI document; a test compares `docs/openapi.json` with it.
pub fn openapi_json() -> Bytes {
    static JSON: OnceLock<Bytes> = OnceLock::new();
    JSON.get_or_init(|| {
        let text =
            serde_json::to_string_pretty(&describe()).expect("the document has no map with keys that are not text");
        format!("{text}\n").into()
    })
    .clone()
}

fn describe() -> Value {
    let routes: OpenApiRouter<Arc<App>> = OpenApiRouter::with_openapi(ApiDescription::openapi())
        .merge(super::requests())
        .merge(super::repos::watch::routes())
        .merge(super::nodes::rollouts::routes())
        .merge(super::nodes::commands::waiting_routes())
        .merge(super::doctor::routes())
        .merge(super::backup::routes())
        .merge(super::operations::routes());
    let mut document = serde_json::to_value(routes.into_openapi()).expect("the description is plain data");
    // Before `CommitRequest.message` gets its bounds.
    add_preview_request(&mut document);
    describe_unsigned_numbers(&mut document);
    allow_unknown_daemon_states(&mut document["components"]["schemas"]);
    for (fields, keywords) in texts() {
        for field in fields {
            let (name, field) = field.split_once('.').expect("fields are named with their type");
            let schema = &mut document["components"]["schemas"][name]["properties"][field];
            add(schema, &keywords).unwrap_or_else(|| panic!("{name} has no text {field}"));
        }
    }
    let repos = &mut document["components"]["schemas"]["MultiCommitRequest"]["properties"]["repos"];
    add(repos, &json!({ "minProperties": 1, "maxProperties": super::repos::commits::REPOS_MAX }));
    repos["propertyNames"]["pattern"] = REPO.into();
    for field in ["ancestors", "reverts"] {
        document["components"]["schemas"]["DeployRequest"]["properties"][field]["items"]["pattern"] = COMMIT.into();
    }
    document["components"]["responses"] = problems();
    // The router writes wildcard parameters as `{*path}`, OpenAPI as `{path}`.
    let paths = std::mem::take(&mut document["paths"]);
    let paths = paths.as_object().into_iter().flatten();
    document["paths"] = paths.map(|(path, item)| (path.replace("{*", "{"), item.clone())).collect::<Map<_, _>>().into();
    let items = document["paths"].as_object_mut().into_iter().flat_map(Map::values_mut);
    items.filter_map(Value::as_object_mut).flat_map(Map::values_mut).for_each(complete);
    document
}

/// The console asks for previews while the message is still being written, so these accept any message.
fn add_preview_request(document: &mut Value) {
    let schemas = &mut document["components"]["schemas"];
    let mut preview = schemas["CommitRequest"].clone();
    preview["description"] = "A commit to one repository that is only tried.".into();
    preview["properties"]["message"]["description"] = "The commit message. It may be empty.".into();
    schemas["PreviewRequest"] = preview;
    for path in ["/api/v1/repos/{repo}/dry-run", "/api/v1/repos/{repo}/effect"] {
        let body = &mut document["paths"][path]["post"]["requestBody"]["content"]["application/json"];
        body["schema"]["$ref"] = "#/components/schemas/PreviewRequest".into();
    }
}

/// The numbers of requests that may use all 64 bits, as JSON pointers. utoipa calls every `u64` an `int64`.
const UNSIGNED: [&str; 5] = [
    "/components/schemas/FollowedTarget/properties/confirmed/additionalProperties/items",
    "/components/schemas/FollowedTarget/properties/received_ms",
    "/components/schemas/FollowedTarget/properties/serial",
    "/components/schemas/Head/properties/revision",
    "/paths/~1api~1v1~1repos~1{repo}~1rollouts~1{revision}~1skip-holds/post/parameters/1/schema",
];

fn describe_unsigned_numbers(document: &mut Value) {
    for pointer in UNSIGNED {
        let schema = document.pointer_mut(pointer).filter(|schema| schema["format"] == "int64");
        let schema = schema.unwrap_or_else(|| panic!("{pointer} is no number"));
        add(schema, &json!({ "format": "uint64", "maximum": u64::MAX }));
    }
}

/// A newer agent may report a state that this server does not know.
fn allow_unknown_daemon_states(schemas: &mut Value) {
    let state = &mut schemas["Condition"]["properties"]["daemons"]["additionalProperties"];
    let other = json!({ "type": "string", "description": "Any other state counts as `unknown`." });
    *state = json!({ "anyOf": [state.take(), other] });
}

/// Adds keywords to a schema. `None` if there is no schema.
fn add(schema: &mut Value, keywords: &Value) -> Option<()> {
    schema.as_object_mut()?.extend(keywords.as_object()?.clone());
    Some(())
}

/// The operations that return no problem documents.
const ALWAYS_THERE: [&str; 5] = ["getCa", "openapi", "healthz", "metrics", "readyz"];

/// Completes an operation: what its parameters look like, and which problems it can meet.
fn complete(operation: &mut Value) {
    let mut has_query = false;
    for parameter in operation["parameters"].as_array_mut().into_iter().flatten() {
        has_query |= parameter["in"] == "query";
        let name = parameter["name"].as_str().unwrap_or_default().to_owned();
        let schema = &mut parameter["schema"];
        // An optional parameter is left out, it is never null.
        if let Some(Value::String(kind)) = schema["type"].as_array().and_then(|kinds| kinds.first()).cloned() {
            schema["type"] = kind.into();
        }
        if let Some(glob) = schema.get_mut("items") {
            add(glob, &json!({ "minLength": 1, "maxLength": 1024 }));
        }
        if schema["type"] == "integer" {
            continue;
        }
        for (_, keywords) in parameter_texts().iter().filter(|(names, _)| names.contains(&name.as_str())) {
            add(schema, keywords);
        }
    }
    if operation["parameters"].is_null() {
        operation.as_object_mut().map(|operation| operation.remove("parameters"));
    }
    let request = Request {
        has_query,
        has_body: operation.get("requestBody").is_some(),
        needs_login: operation.get("security").is_none(),
    };
    if ALWAYS_THERE.iter().any(|id| operation["operationId"] == *id) {
        return;
    }
    let responses = &mut operation["responses"];
    responses["default"] = problem("A problem");
    for (status, _, can_occur) in PROBLEMS {
        if can_occur(&request) && responses.get(status).is_none() {
            responses[*status] = json!({ "$ref": format!("#/components/responses/{status}") });
        }
    }
}

/// What decides about the problems that a request can meet.
struct Request {
    has_query: bool,
    has_body: bool,
    needs_login: bool,
}

/// Whether a request can meet a problem.
type CanOccur = fn(&Request) -> bool;

/// The problems that many operations share. An operation that says more about one has a response of its own.
const PROBLEMS: &[(&str, &str, CanOccur)] = &[
    ("400", "The query or the body cannot be understood", |request| request.has_query || request.has_body),
    ("401", "Credentials are missing, wrong or expired", |request| request.needs_login),
    ("403", "The caller may not do this", |request| request.needs_login),
    ("404", "What the request names does not exist, or not in this revision", |_| true),
    ("408", "The body was sent too slowly", |request| request.has_body),
    ("409", "The present state does not allow it", |request| request.has_body),
    ("413", "The body is larger than the server's limit", |request| request.has_body),
    ("415", "The body is not `application/json`", |request| request.has_body),
    ("422", "The body is JSON with wrong contents: `detail` names the field", |request| request.has_body),
    ("429", "The caller or its address exceeds a limit; `Retry-After` says when to repeat", |_| true),
    ("500", "The server failed; its log has the cause under `request_id`", |_| true),
    (
        "503",
        "The server is starting or stopping, is overloaded, has no contact with the cluster, or has not reached \
         `min_revision`. Repeat the request after `Retry-After`, best at another server",
        |_| true,
    ),
    ("504", "The server did not finish in time; a write may have been committed", |_| true),
];

fn problems() -> Value {
    let mut responses = Map::new();
    for (status, description, _) in PROBLEMS {
        let mut response = problem(description);
        if matches!(*status, "429" | "503" | "504") {
            let seconds = json!({ "description": "Seconds", "schema": { "type": "integer", "minimum": 1 } });
            response["headers"] = json!({ "Retry-After": seconds });
        }
        responses.insert((*status).to_owned(), response);
    }
    responses.into()
}

fn problem(description: &str) -> Value {
    json!({
        "description": description,
        "content": { "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } },
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use ecconfigd_replica::entry::{NodeName, RepoName};

    /// The keywords that bound a text.
    const BOUNDS: [&str; 5] = ["pattern", "format", "maxLength", "enum", "contentEncoding"];
    /// Texts of requests that may be anything, or are checked by their meaning.
    const FREE: [&str; 15] = [
        "BackupRequest.passphrase",
        "ChangeRequest.content",
        "CommandRequest.command",
        "CommandRequest.label",
        "EnrollRequest.token",
        "JoinRequest.address",
        "JoinRequest.token",
        "PreviewRequest.message",
        "RetryRequest.node",
        "RetryRequest.service",
        "SilenceRequest.code",
        "SilenceRequest.node",
        "SilenceRequest.reason",
        "SilenceRequest.subject",
        "TrialRequest.label",
    ];

    #[test]
    fn texts_of_requests_are_described() {
        let document = describe();
        let schemas = document["components"]["schemas"].as_object().unwrap();
        for (name, schema) in schemas.iter().filter(|(name, _)| name.ends_with("Request")) {
            for (field, property) in schema["properties"].as_object().into_iter().flatten() {
                let is_text = property["type"] == "string" || property["type"] == json!(["string", "null"]);
                let field = format!("{name}.{field}");
                let is_bounded = BOUNDS.iter().any(|keyword| property.get(keyword).is_some());
                let is_free = FREE.contains(&field.as_str()) || field.ends_with("_pem");
                assert!(!is_text || is_bounded || is_free, "`texts` has no {field}: {property}");
            }
        }
    }

    #[test]
    fn patterns_of_names_equal_the_parsers() {
        let (repo, node) = (regex::Regex::new(REPO).unwrap(), regex::Regex::new(NODE).unwrap());
        for name in
            ["a", "0", "web-1", "web_1", "web.1", "-a", "_a", "A", "é", "", "a b", &"a".repeat(63), &"a".repeat(64)]
        {
            assert_eq!(repo.is_match(name), name.parse::<RepoName>().is_ok(), "repository {name:?}");
            assert_eq!(node.is_match(name), name.parse::<NodeName>().is_ok(), "node {name:?}");
        }
    }
}
