//! Auditors: accounts that read the audit log, and list accounts, without being administrators.

use std::sync::Arc;

use axum::extract::State;
use ec_wire::{AuditEntry, AuditResult};
use http::StatusCode;
use utoipa_axum::router::OpenApiRouter;

use crate::accounts::{Action, Caller, NO_ACCOUNT, authorize};
use crate::app::App;
use crate::extract::Path;
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

/// Entries that are read together.
const PAGE: u64 = 10_000;

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(allow_audit, forbid_audit))
}

/// Gives an account the permission to read the audit log. That has effect while the account may read all files.
#[utoipa::path(put, path = "/api/v1/users/{name}/audit", tag = "accounts", operation_id = "allowAudit", params(
    ("name" = String, Path, description = "The login name"),
), responses(
    (status = 204, description = "It has the permission"),
))]
async fn allow_audit(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    set_auditor(&app, &caller, &name, true).await
}

/// Takes the permission to read the audit log from an account.
#[utoipa::path(delete, path = "/api/v1/users/{name}/audit", tag = "accounts", operation_id = "forbidAudit", params(
    ("name" = String, Path, description = "The login name"),
), responses(
    (status = 204, description = "It does not have the permission"),
))]
async fn forbid_audit(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    set_auditor(&app, &caller, &name, false).await
}

async fn set_auditor(app: &App, caller: &Caller, name: &str, is_auditor: bool) -> Result<StatusCode, ApiError> {
    authorize(caller, Action::AllAccounts)?;
    app.core.accounts().set_auditor(&caller.actor(), name, is_auditor).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// What a reader of the audit log may not see. A former release recorded any name of a failed login, and that may be a
/// password in the wrong field.
pub(super) struct HiddenLogins<'a> {
    app: &'a App,
    /// The last entry that may have such a name. 0 for an administrator.
    upto: u64,
}

impl<'a> HiddenLogins<'a> {
    pub(super) fn of(app: &'a App, caller: &Caller) -> Result<Self, ApiError> {
        let is_administrator = authorize(caller, Action::ManageNodes).is_ok();
        Ok(Self { app, upto: if is_administrator { 0 } else { app.core.audit().last_old_entry()? } })
    }

    pub(super) fn conceal(&self, entry: &mut AuditEntry) {
        if self.includes(entry) {
            entry.on = NO_ACCOUNT.to_owned();
            entry.detail.clear();
        }
    }

    /// Refuses an export with such a name. Its hashes cover the name, so the entry cannot be changed.
    pub(super) async fn check_export(&self, after: u64) -> Result<(), ApiError> {
        let mut last = self.upto;
        while last > after {
            let first = last.saturating_sub(PAGE).max(after) + 1;
            let lines = self.app.core.audit().lines(first, last).await?;
            let denials = lines.iter().rev().filter(|line| line.contains(AuditResult::Denied.as_str()));
            let hidden = denials.filter_map(|line| serde_json::from_str(line).ok()).find(|entry| self.includes(entry));
            if let Some(AuditEntry { number, .. }) = hidden {
                let why = format!("entry {number} has the name of a failed login, which only administrators may read");
                return Err(ApiError::new(Code::Forbidden, why).hint(format!("--after {number} begins behind it")));
            }
            last = first - 1;
        }
        Ok(())
    }

    fn includes(&self, entry: &AuditEntry) -> bool {
        let is_failed_login = entry.action == "login" && entry.result == AuditResult::Denied && !entry.on.is_empty();
        entry.number <= self.upto && is_failed_login && self.app.accounts.recordable(&entry.on) != entry.on
    }
}
