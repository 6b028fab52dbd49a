//! The form for an account.

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::logins::is_provider_account;
use ec_wire::{AccountPermissions, AccountRole, Grant, GroupInfo, TokenInfo, UserInfo, UserRequest};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::ApiError;
use http::Method;
use maud::{Html, html};
use serde::Serialize;

use super::{grant, manages, permissions};
use crate::frame::{Page, Section};
use crate::submission::Submission;
use crate::visit::Visit;

#[derive(Serialize)]
struct User {
    #[serde(flatten)]
    info: UserInfo,
    #[serde(skip_serializing_if = "Option::is_none")]
    effective: Option<AccountPermissions>,
    /// Those that there are.
    #[serde(skip)]
    groups: Vec<String>,
    /// The account's tokens for programs.
    #[serde(skip)]
    tokens: Vec<TokenInfo>,
    #[serde(skip)]
    is_new: bool,
    #[serde(skip)]
    is_removable: bool,
}

pub(super) async fn new(visit: Visit) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::AllAccounts)?;
    let info = UserInfo {
        name: String::new(),
        grant: Grant { role: AccountRole::Committer, paths: Vec::new(), read: Vec::new(), control: false },
        groups: Vec::new(),
        audit: false,
        files_only: false,
        full_name: String::new(),
        email: String::new(),
        created: String::new(),
    };
    show(&visit, info, true, false).await
}

pub(super) async fn page(visit: Visit, Path(name): Path<String>) -> Result<Response, ApiError> {
    let users: Vec<UserInfo> = visit.get("/api/v1/users").await?;
    // The cluster keeps its last local administrator.
    let mut local = users.iter().filter(|other| !is_provider_account(&other.name));
    let is_removable = local.any(|other| other.name != name && other.grant.role == AccountRole::Admin);
    let info = users.into_iter().find(|user| user.name == name);
    show(&visit, info.ok_or_else(|| ApiError::not_found(format!("no such user: {name}")))?, false, is_removable).await
}

async fn show(visit: &Visit, info: UserInfo, is_new: bool, is_removable: bool) -> Result<Response, ApiError> {
    let groups: Vec<GroupInfo> = visit.get("/api/v1/groups").await?;
    let effective = if is_new { None } else { Some(permissions::read(visit, &info.name).await?) };
    let mut tokens: Vec<TokenInfo> = visit.get("/api/v1/tokens").await?;
    tokens.retain(|token| token.user == info.name && token.is_of_program());
    Ok(visit.show(&User {
        info,
        effective,
        tokens,
        groups: groups.into_iter().map(|group| group.name).collect(),
        is_new,
        is_removable,
    }))
}

pub(super) async fn submit(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let name = fields.get("name").trim();
    let address = format!("/api/v1/users/{}", escape(name));
    if fields.get("step") == "remove" {
        visit.order(Method::DELETE, &address).await?;
        return Ok(Redirect::to("/accounts").into_response());
    }
    if fields.get("step") == "end" {
        visit.send(Method::PATCH, &address, &UserRequest { end_tokens: Some(true), ..UserRequest::default() }).await?;
        return Ok(Redirect::to("/accounts").into_response());
    }
    let Grant { role, paths, read, control } = grant::from_form(&fields)?;
    let text = |name: &str| Some(fields.get(name).to_owned());
    let request = UserRequest {
        role: Some(role),
        paths: Some(paths),
        read: Some(read),
        control: Some(control),
        groups: Some(fields.all("group")),
        full_name: text("full_name"),
        email: text("email"),
        password: text("password").filter(|password| !password.is_empty()),
        end_tokens: if fields.get("keep_tokens") == "true" { Some(false) } else { None },
    };
    let method = if fields.get("step") == "create" { Method::POST } else { Method::PATCH };
    visit.send(method, &address, &request).await?;
    if permissions::read(&visit, name).await.is_ok_and(|permissions| !permissions.warnings.is_empty()) {
        return Ok(Redirect::to(&format!("/accounts/users/{}", escape(name))).into_response());
    }
    Ok(Redirect::to("/accounts").into_response())
}

impl Page for User {
    fn title(&self) -> String {
        if self.is_new { "New account".into() } else { self.info.name.clone() }
    }

    fn section(&self) -> Section {
        Section::Accounts
    }

    fn main(&self, visit: &Visit) -> Html {
        let info = &self.info;
        html! {
            nav.path aria-label="Accounts" { a href="/accounts" { "accounts" } " / " b { (self.title()) } }
            h1 { (self.title()) }
            @if let Some(effective) = &self.effective {
                @for warning in &effective.warnings { div.note role="alert" { p { b { "Warning: " } (warning) } } }
                (permissions::section("Effective permissions", effective))
            }
            @if manages(visit) {
                @if is_provider_account(&info.name) {
                    p { "This person logs in through the provider, and gets these permissions from its mappings." }
                } @else { (self.form(visit)) }
                @if !self.is_new { (self.end_of_logins(visit)) }
                @if self.is_removable { (removal(visit, "/accounts/users", &info.name, &self.loss())) }
            }
        }
    }
}

impl User {
    fn form(&self, visit: &Visit) -> Html {
        let info = &self.info;
        html! {
            form.fields method="post" action="/accounts/users" {
                input type="hidden" name="csrf" value=(visit.csrf());
                label for="name" { "Login name" }
                input #name name="name" value=(info.name) required readonly[!self.is_new] autocapitalize="none" autocomplete="username";
                label for="full_name" { "Name in commits" }
                input #full_name name="full_name" value=(info.full_name) autocomplete="off";
                label for="email" { "Mail address in commits" }
                input #email name="email" type="email" value=(info.email) autocomplete="off";
                (grant::fields(&info.grant))
                @if !self.groups.is_empty() {
                    fieldset {
                        legend { "Groups" }
                        @for group in &self.groups {
                            label.check {
                                input type="checkbox" name="group" value=(group) checked[info.groups.contains(group)];
                                " " (group)
                            }
                        }
                    }
                }
                label for="password" { @if self.is_new { "Password" } @else { "New password, if the old one is lost" } }
                input #password name="password" type="password" autocomplete="new-password" required[self.is_new];
                @if self.is_new { button.primary name="step" value="create" { "Create" } }
                @else {
                    p.hint { "If you set a password: " (self.loss()) }
                    label.check { input type="checkbox" name="keep_tokens" value="true"; " Keep the tokens, because the old password was not stolen" }
                    button.primary name="step" value="change" { "Save" }
                }
            }
        }
    }

    fn end_of_logins(&self, visit: &Visit) -> Html {
        html! {
            details.form {
                summary { "End all logins and tokens" }
                form method="post" action="/accounts/users" {
                    input type="hidden" name="csrf" value=(visit.csrf());
                    input type="hidden" name="name" value=(self.info.name);
                    p { (self.loss()) }
                    button.danger name="step" value="end" { "End all logins and tokens" }
                }
            }
        }
    }

    /// Says what stops working when the tokens of the account end.
    fn loss(&self) -> String {
        let mut text = "All logins and tokens of this account end at once.".to_owned();
        if !self.tokens.is_empty() {
            let tokens: Vec<String> = self.tokens.iter().map(TokenInfo::describe).collect();
            text.push_str(&format!(" Programs lose these tokens: {}.", tokens.join(", ")));
        }
        text
    }
}

/// The form that removes an account or a group. It has to be opened first, so that no click does it by
/// accident.
pub(super) fn removal(visit: &Visit, action: &str, name: &str, effect: &str) -> Html {
    html! {
        details.form {
            summary { "Remove " (name) }
            form method="post" action=(action) {
                input type="hidden" name="csrf" value=(visit.csrf());
                input type="hidden" name="name" value=(name);
                p { (effect) }
                button.danger name="step" value="remove" { "Remove " (name) }
            }
        }
    }
}
