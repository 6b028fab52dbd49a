//! An account's effective permissions, and where each comes from.

use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::logins::is_provider_account;
use ec_wire::{AccountPermissions, EffectivePermission};
use ecconfigd_replica::entry::{GrantRecord, Limits, Role};
use ecconfigd_replica::state::Grant;
use utoipa_axum::router::OpenApiRouter;

use super::find_user;
use crate::accounts::{Action, Caller, Principal, authorize};
use crate::app::App;
use crate::extract::Path;
use crate::problem::ApiError;
use crate::routes::erased::routes;

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(account_permissions))
}

/// Returns what an account may do by its own role and by its groups. Every account may read its own.
#[utoipa::path(get, path = "/api/v1/users/{name}/rights", tag = "accounts", operation_id = "getUserRights", params(
    ("name" = String, Path, description = "The login name"),
), responses(
    (status = 200, description = "The permissions", body = AccountPermissions),
))]
async fn account_permissions(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<JsonBody<AccountPermissions>, ApiError> {
    if !matches!(&caller.principal, Principal::User { name: own, .. } if *own == name) {
        authorize(&caller, Action::ListAccounts)?;
    }
    let limit = match caller.actor().record().token {
        Some(id) => app.core.accounts().token_limit(&id)?,
        None => None,
    };
    let account = app.core.accounts().account(&name)?;
    let own = GrantRecord { role: find_user(&app, &name)?.role, limits: account.limits };
    let mut groups = app.core.accounts().groups()?;
    groups.retain(|(group, _)| account.groups.contains(group));
    let role = own.role;
    // Thousands of patterns take time to compile.
    let mut explained = app.blocking(move || explain(name, &own, &groups, limit.as_ref())).await?;
    if app.core.accounts().is_auditor(&explained.name)? {
        add_audit(&mut explained, role);
    }
    if app.core.accounts().is_files_only(&explained.name)? {
        let name = &explained.name;
        explained
            .warnings
            .push(format!("{name} is limited to the files, and gets no reports, logs or counts of nodes"));
    }
    Ok(JsonBody(explained))
}

fn add_audit(account: &mut AccountPermissions, role: Role) {
    if account.permissions.iter().any(|permission| permission.permission == "read" && permission.paths.is_empty()) {
        account.permissions.push(EffectivePermission {
            permission: "audit".into(),
            paths: Vec::new(),
            role: role.into(),
            group: None,
        });
    } else {
        account.warnings.push(format!("{} can read the audit log only if it may read all files", account.name));
    }
}

fn explain(
    name: String,
    own: &GrantRecord,
    groups: &[(String, GrantRecord)],
    token_limit: Option<&GrantRecord>,
) -> Result<AccountPermissions, ApiError> {
    let compile = |record| Grant::new(record).map_err(|error| ApiError::internal(&error));
    let own_grant = compile(own)?;
    let own_patterns = readable(own, &own_grant);
    let mut permissions = permissions_of(own, &own_grant, None);
    let mut warnings = Vec::new();
    for (group, record) in groups {
        let grant = compile(record)?;
        permissions.extend(permissions_of(record, &grant, Some(group)));
        let mut further = readable(record, &grant);
        further.retain(|pattern| !own_grant.read.includes(pattern) && !own_patterns.contains(pattern));
        if grant.read.is_everything() && !own_grant.read.is_everything() {
            further.push("all files".to_owned());
        }
        if !further.is_empty() {
            let further = further.join(", ");
            warnings.push(format!("the group {group} lets {name} read more than its own limits allow: {further}"));
        }
    }
    if is_provider_account(&name) {
        // Its own role allows no file, unless it is an administrator. Its groups are meant to add to that.
        permissions.retain(|permission| permission.group.is_some() || own.role == Role::Admin);
        warnings.clear();
    }
    if token_limit.is_some_and(GrantRecord::is_metrics) {
        warnings.push("your token has none of these permissions, and may only read the metrics".to_owned());
    } else if let Some(limit) = token_limit {
        let allowed = permissions_of(limit, &compile(limit)?, None);
        let allowed: Vec<String> =
            allowed.iter().map(|permission| format!("{} {}", permission.permission, permission.scope())).collect();
        warnings.push(format!("of these permissions, your token has at most: {}", allowed.join("; ")));
    }
    Ok(AccountPermissions { name, permissions, warnings })
}

fn permissions_of(record: &GrantRecord, grant: &Grant, group: Option<&String>) -> Vec<EffectivePermission> {
    let writes = record.role != Role::Reader;
    let writable = if grant.write.is_everything() { Vec::new() } else { record.limits.paths.clone() };
    let all = [
        ("read", true, readable(record, grant)),
        ("write", writes, writable.clone()),
        ("control", writes && grant.control, writable),
        ("administer", record.role == Role::Admin, Vec::new()),
    ];
    let role = record.role.into();
    let held = all.into_iter().filter(|(_, is_held, _)| *is_held);
    held.map(|(permission, _, paths)| EffectivePermission {
        permission: permission.to_owned(),
        paths,
        role,
        group: group.cloned(),
    })
    .collect()
}

/// The patterns of what a grant may read; none if that is everything.
fn readable(record: &GrantRecord, grant: &Grant) -> Vec<String> {
    if grant.read.is_everything() {
        return Vec::new();
    }
    let Limits { paths, read, .. } = &record.limits;
    paths.iter().chain(read.iter().filter(|pattern| !paths.contains(pattern))).cloned().collect()
}
