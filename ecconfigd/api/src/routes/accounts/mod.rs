//! Accounts and groups, for administrators; and a lost password, for root of a voter.

pub(super) mod audit;
mod auditors;
mod effective;
mod files_only;
mod invitations;
mod login_codes;
pub(super) mod login_links;
mod made;
mod mappings;
pub(super) mod own;
mod password_accounts;

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::{AccountRole, Grant, GroupInfo, GroupRequest, PasswordRequest, Problem, UserInfo, UserRequest};
use ecconfigd_replica::entry::{AccountRecord, Author, GrantRecord, Limits, Role, UserRecord, rfc3339};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::state::Grant as CompiledGrant;
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::password::Secret;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Json, Path, Payload};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// Patterns in one list. More belong into groups.
const MAX_PATTERNS: usize = 10_000;
const MAX_GROUPS: usize = 100;

impl Payload for UserRequest {}
impl Payload for GroupRequest {}

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(list_users))
        .routes(routes!(create_user, change_user, remove_user))
        .routes(routes!(reset_password))
        .merge(auditors::routes())
        .merge(effective::routes())
        .merge(invitations::routes())
        .merge(login_codes::routes())
        .merge(made::routes())
        .merge(mappings::routes())
        .merge(password_accounts::routes())
        .merge(files_only::routes())
        .routes(routes!(list_groups))
        .routes(routes!(put_group, remove_group))
}

/// Lists all accounts.
#[utoipa::path(get, path = "/api/v1/users", tag = "accounts", operation_id = "listUsers", responses(
    (status = 200, description = "The accounts by name", body = Vec<UserInfo>),
))]
async fn list_users(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<UserInfo>>, ApiError> {
    authorize(&caller, Action::ListAccounts)?;
    let users = app.core.accounts().users()?.into_iter().map(|user| {
        let account = app.core.accounts().account(&user.name)?;
        info(&app, user, account)
    });
    users.collect::<Result<_, ApiError>>().map(JsonBody)
}

/// Creates an account.
#[utoipa::path(post, path = "/api/v1/users/{name}", tag = "accounts", operation_id = "createUser", params(
    ("name" = String, Path, description = "The login name"),
), request_body = UserRequest, responses(
    (status = 201, description = "Created", body = UserInfo),
    (status = 409, description = "It exists already", body = Problem, content_type = "application/problem+json"),
))]
async fn create_user(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
    Json(request): Json<UserRequest>,
) -> Result<(StatusCode, JsonBody<UserInfo>), ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    check_name(&name)?;
    let (Some(_), Some(password)) = (request.role, request.password.clone()) else {
        return Err(invalid("a new account needs a role and a password"));
    };
    if app.core.accounts().user(&name)?.is_some() {
        return Err(ApiError::new(Code::Exists, format!("user exists already: {name}")));
    }
    let new = UserRecord {
        name: name.clone(),
        password_hash: String::new(),
        role: Role::Reader,
        full_name: String::new(),
        email: String::new(),
        created_time_ms: now_ms(),
        generation: 0,
    };
    let (mut user, account) = changed(&app, new, AccountRecord::default(), request)?;
    user.password_hash = app.accounts.hash_password(Secret::new(password)).await?;
    app.core.accounts().put_account(&caller.actor(), user.clone(), account.clone(), true).await?;
    tracing::info!(by = caller.name(), user = name, "an account was created");
    Ok((StatusCode::CREATED, JsonBody(info(&app, user, account)?)))
}

/// Changes an account, with immediate effect. A new password ends its logins and tokens, unless `end_tokens` is `false`.
#[utoipa::path(patch, path = "/api/v1/users/{name}", tag = "accounts", operation_id = "changeUser", params(
    ("name" = String, Path, description = "The login name"),
), request_body = UserRequest, responses(
    (status = 200, description = "Changed", body = UserInfo),
))]
async fn change_user(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
    Json(request): Json<UserRequest>,
) -> Result<JsonBody<UserInfo>, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    let user = find_user(&app, &name)?;
    let password = request.password.clone();
    let ends_tokens = request.end_tokens.unwrap_or(password.is_some());
    let is_only_password =
        UserRequest { password: None, end_tokens: None, ..request.clone() } == UserRequest::default();
    let (user, account) = changed(&app, user, app.core.accounts().account(&name)?, request)?;
    // Before anything is changed: it may be too short.
    let hash = match password {
        Some(password) => Some(app.accounts.hash_password(Secret::new(password)).await?),
        None => None,
    };
    if !is_only_password {
        app.core.accounts().put_account(&caller.actor(), user.clone(), account.clone(), false).await?;
    }
    if let Some(hash) = hash {
        app.core.accounts().set_password(&caller.actor(), &name, hash).await?;
    }
    if ends_tokens {
        end_tokens(&app, &caller, &name).await?;
    }
    tracing::info!(by = caller.name(), user = name, "an account was changed");
    Ok(JsonBody(info(&app, user, account)?))
}

/// Removes an account with its tokens, with immediate effect. `/api/v1/users/{name}/made` lists those of programs.
#[utoipa::path(delete, path = "/api/v1/users/{name}", tag = "accounts", operation_id = "removeUser", params(
    ("name" = String, Path, description = "The login name"),
), responses(
    (status = 204, description = "Removed"),
    (status = 409, description = "It is the last administrator", body = Problem, content_type = "application/problem+json"),
))]
async fn remove_user(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    app.core.accounts().delete_user(&caller.actor(), &name).await?;
    tracing::info!(by = caller.name(), user = name, "an account was removed");
    Ok(StatusCode::NO_CONTENT)
}

/// Sets a lost password. A voter may do this with its certificate, whose key only root of its machine can read.
#[utoipa::path(put, path = "/api/v1/users/{name}/password", tag = "accounts", operation_id = "resetPassword", params(
    ("name" = String, Path, description = "The login name"),
), request_body = PasswordRequest, responses(
    (status = 204, description = "Changed"),
))]
async fn reset_password(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
    Json(request): Json<PasswordRequest>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::ResetPassword)?;
    find_user(&app, &name)?;
    if let Some(only) = app.core.people().password_accounts()?.filter(|only| !only.contains(&name)) {
        let hint = format!("reset the password of an account that may: {}", only.join(", "));
        return Err(invalid(format!("{name} may not log in with a password")).hint(hint));
    }
    set_password(&app, &caller, &name, request.password, request.end_tokens.unwrap_or(true)).await?;
    tracing::info!(by = caller.name(), user = name, "a password was reset");
    Ok(StatusCode::NO_CONTENT)
}

/// Lists the groups of accounts.
#[utoipa::path(get, path = "/api/v1/groups", tag = "accounts", operation_id = "listGroups", responses(
    (status = 200, description = "The groups by name", body = Vec<GroupInfo>),
))]
async fn list_groups(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<GroupInfo>>, ApiError> {
    authorize(&caller, Action::ListAccounts)?;
    let mut members: Vec<(String, Vec<String>)> = Vec::new();
    for user in app.core.accounts().users()? {
        let groups = app.core.accounts().account(&user.name)?.groups;
        members.push((user.name, groups));
    }
    let groups = app.core.accounts().groups()?.into_iter().map(|(name, record)| {
        let is_member = |(_, groups): &&(String, Vec<String>)| groups.contains(&name);
        let members = members.iter().filter(is_member).map(|(user, _)| user.clone()).collect();
        GroupInfo { grant: grant(record), members, name }
    });
    Ok(JsonBody(groups.collect()))
}

/// Creates a group, or replaces its permissions, with immediate effect on its members.
#[utoipa::path(put, path = "/api/v1/groups/{name}", tag = "accounts", operation_id = "putGroup", params(
    ("name" = String, Path, description = "The group"),
), request_body = GroupRequest, responses(
    (status = 204, description = "Stored"),
))]
async fn put_group(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
    Json(request): Json<GroupRequest>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    check_name(&name)?;
    let GroupRequest { role, paths, read, control } = request;
    if role == AccountRole::Admin {
        return Err(invalid("a group cannot be administrators: give the role to accounts"));
    }
    let record = GrantRecord { role: stored_role(role), limits: Limits { paths, read, control } };
    check_grant(&record)?;
    app.core.accounts().put_group(&caller.actor(), &name, record).await?;
    tracing::info!(by = caller.name(), group = name, "a group was changed");
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a group. Its members lose its permissions at once.
#[utoipa::path(delete, path = "/api/v1/groups/{name}", tag = "accounts", operation_id = "removeGroup", params(
    ("name" = String, Path, description = "The group"),
), responses(
    (status = 204, description = "Removed"),
))]
async fn remove_group(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::AllAccounts)?;
    app.core.accounts().delete_group(&caller.actor(), &name).await?;
    tracing::info!(by = caller.name(), group = name, "a group was removed");
    Ok(StatusCode::NO_CONTENT)
}

async fn set_password(
    app: &App,
    caller: &Caller,
    user: &str,
    password: String,
    ends_tokens: bool,
) -> Result<(), ApiError> {
    let hash = app.accounts.hash_password(Secret::new(password)).await?;
    app.core.accounts().set_password(&caller.actor(), user, hash).await?;
    // Afterwards, so that the old password cannot create another token in between.
    if ends_tokens {
        end_tokens(app, caller, user).await?;
    }
    Ok(())
}

async fn end_tokens(app: &App, caller: &Caller, user: &str) -> Result<(), ApiError> {
    // Another server may have created one a moment ago.
    app.core.linearize().await?;
    Ok(app.core.accounts().delete_tokens(&caller.actor(), user).await?)
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(Code::Invalid, message)
}

fn find_user(app: &App, name: &str) -> Result<UserRecord, ApiError> {
    app.core.accounts().user(name)?.ok_or_else(|| ApiError::not_found(format!("no such user: {name}")))
}

/// A login name is part of mail addresses, URLs and idempotency keys. A colon would end it in HTTP Basic.
fn check_name(name: &str) -> Result<(), ApiError> {
    check_not_reserved(name)?;
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let first = name.bytes().next().is_some_and(is_plain);
    if first && name.len() <= 63 && name.bytes().all(|byte| is_plain(byte) || matches!(byte, b'-' | b'_' | b'.')) {
        return Ok(());
    }
    Err(invalid(format!(
        "{:?} is not a name: a-z, 0-9, '-', '_' and '.', starting with a letter or digit, at most 63 characters",
        name.chars().take(80).collect::<String>()
    )))
}

fn check_not_reserved(name: &str) -> Result<(), ApiError> {
    if Author::is_reserved(name) {
        return Err(invalid(format!("{name} is the author of the servers' own commits: choose another name")));
    }
    Ok(())
}

/// Applies a request to an account; the password is left to the caller.
fn changed(
    app: &App,
    mut user: UserRecord,
    mut account: AccountRecord,
    request: UserRequest,
) -> Result<(UserRecord, AccountRecord), ApiError> {
    let UserRequest { role, paths, read, control, groups, full_name, email, password: _, end_tokens: _ } = request;
    let text = |name: &str, value: String| match value.len() <= 200 && !value.contains(is_unsafe_in_signature) {
        true => Ok(value.trim().to_owned()),
        false => Err(invalid(format!("{name}: at most 200 printable characters without '<' and '>'"))),
    };
    if let Some(full_name) = full_name {
        user.full_name = text("full_name", full_name)?;
        check_not_reserved(&user.full_name)?;
    }
    if let Some(email) = email {
        user.email = text("email", email)?;
    }
    if let Some(role) = role {
        user.role = stored_role(role);
        // Limits that the new role cannot have are not named in the request, and must not refuse it.
        match user.role {
            Role::Admin => account.limits = Limits::default(),
            Role::Reader => account.limits.control = false,
            Role::Committer => {}
        }
    }
    account.limits = Limits {
        paths: paths.unwrap_or(account.limits.paths),
        read: read.unwrap_or(account.limits.read),
        control: control.unwrap_or(account.limits.control),
    };
    if let Some(groups) = groups {
        if groups.len() > MAX_GROUPS {
            return Err(invalid(format!("an account can be in {MAX_GROUPS} groups")));
        }
        let known = app.core.accounts().groups()?;
        if let Some(unknown) = groups.iter().find(|group| !known.iter().any(|(name, _)| name == *group)) {
            return Err(invalid(format!("there is no group {unknown}")).hint("`eccfg group set` creates a group"));
        }
        account.groups = groups;
    }
    check_grant(&GrantRecord { role: user.role, limits: account.limits.clone() })?;
    Ok((user, account))
}

/// git ends a name at these.
fn is_unsafe_in_signature(character: char) -> bool {
    character.is_control() || matches!(character, '<' | '>')
}

/// Refuses limits that would not do what they say.
pub(crate) fn check_grant(record: &GrantRecord) -> Result<(), ApiError> {
    let Limits { paths, read, control } = &record.limits;
    if paths.len() + read.len() > MAX_PATTERNS {
        return Err(invalid(format!("more than {MAX_PATTERNS} patterns")));
    }
    match record.role {
        Role::Admin if !paths.is_empty() || !read.is_empty() => {
            return Err(
                invalid("an administrator has no limits").hint("use the role committer, with `control` if needed")
            );
        }
        Role::Reader if *control => {
            return Err(invalid("a reader changes nothing, so `control` has no effect").hint("use the role committer"));
        }
        _ => {}
    }
    CompiledGrant::new(record).map(drop).map_err(|error| invalid(error.to_string()))
}

pub(crate) fn stored_role(role: AccountRole) -> Role {
    match role {
        AccountRole::Admin => Role::Admin,
        AccountRole::Committer => Role::Committer,
        AccountRole::Reader => Role::Reader,
    }
}

pub(crate) fn grant(record: GrantRecord) -> Grant {
    let GrantRecord { role, limits: Limits { paths, read, control } } = record;
    Grant { role: role.into(), paths, read, control }
}

fn info(app: &App, user: UserRecord, account: AccountRecord) -> Result<UserInfo, ApiError> {
    Ok(UserInfo {
        audit: app.core.accounts().is_auditor(&user.name)?,
        files_only: app.core.accounts().is_files_only(&user.name)?,
        name: user.name,
        grant: grant(GrantRecord { role: user.role, limits: account.limits }),
        groups: account.groups,
        full_name: user.full_name,
        email: user.email,
        created: rfc3339(user.created_time_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_into_logins_and_addresses() {
        for good in ["alice", "a.b-c_d", "0x"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", "Alice", "node:n1", "a b", "-a", "é", "a/b", "eccluster", &"a".repeat(64)] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn limits_without_effect_are_refused() {
        let check = |role, paths: &[&str], control| {
            let paths = paths.iter().map(|path| (*path).to_owned()).collect();
            check_grant(&GrantRecord { role, limits: Limits { paths, read: Vec::new(), control } }).is_ok()
        };
        assert!(check(Role::Committer, &["default:web/**"], true) && check(Role::Admin, &[], true));
        assert!(check(Role::Committer, &["none"], false));
        assert!(!check(Role::Admin, &["default:web/**"], false));
        assert!(!check(Role::Reader, &["default:web/**"], true));
        assert!(!check(Role::Reader, &["web/**"], false));
    }
}
