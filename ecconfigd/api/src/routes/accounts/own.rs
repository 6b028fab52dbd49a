//! The caller's own account: identity, API tokens, password.

use std::sync::Arc;
use std::time::Duration;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use ec_wire::{LOGIN_TOKEN_PREFIX, PasswordRequest, TokenCreated, TokenInfo, TokenRequest, Whoami};
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{GrantRecord, Limits, Role, TokenRecord, rfc3339};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::state::Permissions;
use http::{HeaderValue, StatusCode, header};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::{check_grant, grant, invalid, set_password, stored_role};
use crate::accounts::{Action, Authentication, Caller, Principal, authorize, token};
use crate::app::App;
use crate::extract::{Json, Path, Payload, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;
use crate::routes::nodes::trust::ttl;

/// Lifetime of an API token unless the request names one.
const TOKEN_TTL: Duration = Duration::from_secs(90 * 24 * 3600);
/// The longest lifetime that a request may ask for.
pub(super) const TOKEN_TTL_MAX: Duration = Duration::from_secs(3660 * 24 * 3600);

impl Payload for TokenRequest {}
impl Payload for PasswordRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(whoami))
        .routes(routes!(list, create))
        .routes(routes!(revoke))
        .routes(routes!(password))
}

/// Returns the identity that the server has authenticated.
#[utoipa::path(get, path = "/api/v1/whoami", tag = "account", operation_id = "whoami", responses(
    (status = 200, description = "The caller", body = Whoami),
))]
async fn whoami(caller: Caller) -> JsonBody<Whoami> {
    JsonBody(caller.whoami())
}

/// Lists the caller's API tokens, without their secrets; administrators and auditors get the tokens of all users.
///
/// A login that has ended is listed while tokens that it has created are valid.
#[utoipa::path(get, path = "/api/v1/tokens", tag = "account", operation_id = "listTokens", responses(
    (status = 200, description = "The tokens", body = Vec<TokenInfo>),
))]
async fn list(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<TokenInfo>>, ApiError> {
    let user = account_name(&caller)?;
    let all = authorize(&caller, Action::ListAccounts).is_ok();
    let mut listed = Vec::new();
    for token in app.core.accounts().tokens(if all { None } else { Some(user) })? {
        listed.push(token_info(&app.core, token)?);
    }
    for login in app.core.accounts().ended_logins()? {
        if all || login.user == user {
            listed.push(TokenInfo { ended: true, ..token_info(&app.core, login)? });
        }
    }
    Ok(JsonBody(listed))
}

/// Creates an API token for the caller. If the caller is a token other than that of `eccfg login`, the new one ends
/// with it. It also ends with any login through the provider.
#[utoipa::path(post, path = "/api/v1/tokens", tag = "account", operation_id = "createToken",
    request_body = TokenRequest, responses(
    (status = 201, description = "The token, shown once", body = TokenCreated),
))]
async fn create(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<TokenRequest>,
) -> Result<Response, ApiError> {
    let user = account_name(&caller)?;
    let name = request.name.trim();
    if name.is_empty() || name.len() > 200 || name.chars().any(char::is_control) {
        return Err(invalid("a token's name must have 1 to 200 printable characters"));
    }
    // Not atomic with the creation below, so concurrent requests may exceed the limit by a few.
    app.accounts.check_token_count(user)?;
    let ttl = ttl(request.ttl.as_deref(), TOKEN_TTL, TOKEN_TTL_MAX)?;
    let limit = limit_for(&caller, &request)?;
    let fresh = token::new().map_err(|error| ApiError::internal_text(&error.to_string()))?;
    let ttl_ms = ttl.as_millis() as u64;
    let record = TokenRecord {
        id: fresh.id.clone(),
        secret_sha256: fresh.secret_sha256,
        user: user.to_owned(),
        name: name.to_owned(),
        created_time_ms: now_ms(),
        expires_time_ms: now_ms() + ttl_ms,
        expires_clock_ms: app.core.clock_ms() + ttl_ms,
    };
    let asked_ms = record.expires_time_ms;
    match limit {
        None => app.core.accounts().put_token(&caller.actor(), record).await?,
        Some(limit) => app.core.accounts().put_limited_token(&caller.actor(), record, limit).await?,
    }
    tracing::info!(by = caller.name(), id = fresh.id, "an API token was created");
    // A parent may have shortened it.
    let expires = rfc3339(app.core.accounts().token(&fresh.id)?.map_or(asked_ms, |stored| stored.expires_time_ms));
    let body = TokenCreated { id: fresh.id, name: name.to_owned(), token: fresh.text.expose().to_owned(), expires };
    let no_store = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    Ok((StatusCode::CREATED, no_store, JsonBody(body)).into_response())
}

/// What a revocation covers.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RevokeQuery {
    /// A token of `eccfg login` that revokes itself only logs out, and the tokens that it has created stay valid. With
    /// `true`, they are revoked too.
    #[serde(default)]
    with_created: bool,
}

/// Revokes an API token and all tokens that it has created, with immediate effect. A login can be revoked after it has
/// ended.
#[utoipa::path(delete, path = "/api/v1/tokens/{id}", tag = "account", operation_id = "revokeToken", params(
    ("id" = String, Path, description = "The token's id"), RevokeQuery,
), responses(
    (status = 204, description = "Revoked"),
))]
async fn revoke(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(id): Path<String>,
    Query(query): Query<RevokeQuery>,
) -> Result<StatusCode, ApiError> {
    let user = account_name(&caller)?;
    let unknown = || ApiError::not_found(format!("no such token: {id}"));
    let record = match app.core.accounts().stored_token(&id)? {
        Some(record) => record,
        None => app.core.accounts().ended_logins()?.into_iter().find(|login| login.id == id).ok_or_else(unknown)?,
    };
    if record.user != user && authorize(&caller, Action::AllAccounts).is_err() {
        return Err(unknown());
    }
    // The replicas take a token that revokes itself for a logout, so the account acts in its place.
    let is_own = matches!(&caller.authentication, Authentication::Token { id: own } if *own == id);
    let actor = if is_own && query.with_created { Actor::user(user, None, caller.address) } else { caller.actor() };
    app.core.accounts().delete_token(&actor, &id).await?;
    tracing::info!(by = caller.name(), %id, "an API token was revoked");
    Ok(StatusCode::NO_CONTENT)
}

/// Changes the caller's password. Needs a login with the old password: a leaked token must not be enough to
/// take over the account.
#[utoipa::path(put, path = "/api/v1/password", tag = "account", operation_id = "changePassword",
    request_body = PasswordRequest, responses(
    (status = 204, description = "Changed"),
))]
async fn password(
    State(app): State<Arc<App>>,
    caller: Caller,
    Json(request): Json<PasswordRequest>,
) -> Result<StatusCode, ApiError> {
    let user = account_name(&caller)?;
    if !matches!(caller.authentication, Authentication::Password { .. }) {
        return Err(ApiError::new(
            Code::Forbidden,
            "changing the password needs a login with the old password, not a token",
        ));
    }
    set_password(&app, &caller, user, request.password, request.end_tokens.unwrap_or(false)).await?;
    tracing::info!(user, "a password was changed");
    Ok(StatusCode::NO_CONTENT)
}

fn account_name(caller: &Caller) -> Result<&str, ApiError> {
    authorize(caller, Action::OwnAccount)?;
    match &caller.principal {
        Principal::User { name, .. } => Ok(name),
        Principal::Node { name, .. } => Err(ApiError::new(Code::Forbidden, format!("the node {name} has no account"))),
    }
}

/// What a new token is limited to. `None`: it may do all that its account may.
fn limit_for(caller: &Caller, request: &TokenRequest) -> Result<Option<GrantRecord>, ApiError> {
    let role_limit = role_limit(request)?;
    let has_secrets = !request.secrets.is_empty();
    if request.metrics {
        if role_limit.is_some() || has_secrets {
            return Err(invalid("a token for metrics has no other limits"));
        }
        return Ok(Some(GrantRecord::metrics()));
    }
    if has_secrets {
        if role_limit.is_some() {
            return Err(invalid("a token for secrets has no other limits"));
        }
        return crate::routes::secrets::token_limit(caller, &request.secrets).map(Some);
    }
    let Principal::User { permissions, .. } = &caller.principal else { return Ok(role_limit) };
    match role_limit {
        Some(limit) if limit.role == Role::Admin && permissions.is_admin() => Ok(None),
        Some(limit) => Ok(Some(within(limit, permissions))),
        None if permissions.is_admin() && !is_login(caller, request) => {
            Err(invalid("an administrator's token needs a role or another limit").hint(
                "pass --role reader, --role committer, --path, --read, --secret or --metrics. With --role admin, the \
                 token can do everything, also become root on all nodes",
            ))
        }
        None => Ok(None),
    }
}

/// Whether the request is that of `eccfg login`, whose token stands for the person.
fn is_login(caller: &Caller, request: &TokenRequest) -> bool {
    request.name.starts_with(LOGIN_TOKEN_PREFIX) && matches!(caller.authentication, Authentication::Password { .. })
}

/// The role and the files that a request names. Paths alone make the token a committer, and `read` alone a reader.
fn role_limit(request: &TokenRequest) -> Result<Option<GrantRecord>, ApiError> {
    let role = match request.role {
        Some(role) => stored_role(role),
        None if !request.paths.is_empty() => Role::Committer,
        None if !request.read.is_empty() => Role::Reader,
        None => return Ok(None),
    };
    if role == Role::Admin && !(request.paths.is_empty() && request.read.is_empty()) {
        return Err(ApiError::new(Code::Invalid, "an administrator has no limits").hint(
            "use the role committer; a program that needs `control` for some files needs an account of its own",
        ));
    }
    let limits = Limits { paths: request.paths.clone(), read: request.read.clone(), control: false };
    let record = GrantRecord { role, limits };
    check_grant(&record)?;
    Ok(Some(record))
}

/// Lowers a limit to the highest role of the account. The list and the audit log then name no role that the token
/// lacks, and it does not gain that role when the account does. A reader's paths limit what it reads.
fn within(limit: GrantRecord, account: &Permissions) -> GrantRecord {
    let has = |role| account.grants.iter().any(|grant| grant.role == role);
    let GrantRecord { role, mut limits } = limit;
    if role == Role::Reader || has(role) || has(Role::Admin) {
        return GrantRecord { role, limits };
    }
    if has(Role::Committer) {
        limits.control = account.grants.iter().any(|grant| grant.control);
        return GrantRecord { role: Role::Committer, limits };
    }
    GrantRecord { role: Role::Reader, limits }
}

/// The valid tokens that an account has created for programs.
pub(super) fn tokens_of_programs(core: &Core, user: &str) -> Result<Vec<TokenInfo>, ApiError> {
    let mut tokens = Vec::new();
    for token in core.accounts().tokens(Some(user))? {
        tokens.push(token_info(core, token)?);
    }
    tokens.retain(TokenInfo::is_of_program);
    Ok(tokens)
}

fn token_info(core: &Core, record: TokenRecord) -> Result<TokenInfo, ApiError> {
    Ok(TokenInfo {
        last_used: crate::accounts::token_uses::last_day(core, &record.id)?,
        limit: core.accounts().token_limit(&record.id)?.map(grant),
        parent: core.accounts().token_parent(&record.id)?,
        creator: core.accounts().token_creator(&record.id)?,
        session: record.is_session(),
        ended: false,
        id: record.id,
        name: record.name,
        user: record.user,
        created: rfc3339(record.created_time_ms),
        expires: rfc3339(record.expires_time_ms),
    })
}
