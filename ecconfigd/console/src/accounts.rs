//! Accounts: one's own with its tokens, and for administrators and auditors all accounts, groups and mappings.

mod grant;
mod group;
mod permissions;
mod user;

use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use ec_daemon::client::escape;
use ec_wire::logins::{MappingInfo, is_provider_account};
use ec_wire::{
    AccountPermissions, GroupInfo, PasswordRequest, TokenCreated, TokenInfo, TokenRequest, UserInfo, Whoami,
};
use ecconfigd_api::accounts::password::Secret;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use http::Method;
use maud::{Html, html};
use serde::Serialize;

use self::grant::{role_choice, summary};
use super::Console;
use super::frame::{Page, Section};
use super::parts::{ago, day};
use super::question::Question;
use super::submission::Submission;
use super::visit::Visit;

/// The choice among a token's roles that limits it to the metrics.
const METRICS: &str = "metrics";

pub(super) fn routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/accounts", get(page))
        .route("/accounts/password", post(change_password))
        .route("/accounts/tokens", get(page).post(create_token))
        .route("/accounts/tokens/{id}/revoke", post(revoke_token))
        .route("/accounts/users", get(user::new).post(user::submit))
        .route("/accounts/users/{name}", get(user::page))
        .route("/accounts/groups", get(group::new).post(group::submit))
        .route("/accounts/groups/{name}", get(group::page))
}

#[derive(Serialize)]
struct Accounts {
    own: Whoami,
    permissions: AccountPermissions,
    tokens: Vec<TokenInfo>,
    /// For administrators and auditors.
    #[serde(flatten)]
    all: Option<All>,
    /// Shown once.
    #[serde(skip)]
    created: Option<TokenCreated>,
}

#[derive(Serialize)]
struct All {
    users: Vec<UserInfo>,
    groups: Vec<GroupInfo>,
    mappings: Vec<MappingInfo>,
}

async fn page(visit: Visit) -> Result<Response, ApiError> {
    Ok(visit.show(&Accounts::read(&visit).await?))
}

async fn change_password(Submission { mut visit, fields }: Submission) -> Result<Response, ApiError> {
    if fields.get("password") != fields.get("password2") {
        return Err(ApiError::new(Code::Invalid, "the two new passwords differ").hint("go back, and type them again"));
    }
    let accounts = &visit.console.app.accounts;
    let old = Secret::new(fields.get("password0").to_owned());
    // A session is not enough: an open browser would otherwise be enough to take over the account.
    visit.caller = accounts.confirm(&visit.caller, old, visit.connection.remote.ip()).await?;
    let end_tokens = Some(fields.get("end_tokens") == "true");
    let request = PasswordRequest { password: fields.get("password").to_owned(), end_tokens };
    visit.send(Method::PUT, "/api/v1/password", &request).await?;
    // All sessions have ended with the old password, this one, too.
    Ok(Redirect::to("/login?next=/accounts").into_response())
}

async fn create_token(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let metrics = fields.get("role") == METRICS;
    let role = if metrics { None } else { grant::role(fields.get("role"))? };
    let ttl = Some(fields.get("ttl").trim().to_owned()).filter(|ttl| !ttl.is_empty());
    let request = TokenRequest {
        name: fields.get("name").to_owned(),
        ttl,
        role,
        paths: fields.lines("paths"),
        read: fields.lines("read"),
        secrets: Vec::new(),
        metrics,
    };
    let created = visit.post("/api/v1/tokens", &request).await?;
    Ok(visit.show(&Accounts { created: Some(created), ..Accounts::read(&visit).await? }))
}

async fn revoke_token(Path(id): Path<String>, Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let tokens: Vec<TokenInfo> = visit.get("/api/v1/tokens").await?;
    if let Some(token) = tokens.iter().find(|token| token.id == id) {
        let mut effects =
            vec![format!("“{}” of {} stops working at once. You cannot undo this.", token.name, token.user)];
        let children = tokens.iter().filter(|other| other.parent.as_ref().or(other.creator.as_ref()) == Some(&id));
        effects.extend(children.map(|child| format!("“{}” was created with that token, and ends too.", child.name)));
        if token.name.starts_with(ec_wire::LOGIN_TOKEN_PREFIX) {
            effects.push("All tokens that were created with this login end too.".to_owned());
        }
        let question = Question { action: "Revoke the token".into(), effects, nodes: Vec::new(), difference: None };
        if let Some(asking) = question.unless_agreed(&visit, &fields, "/accounts") {
            return Ok(asking);
        }
    }
    visit.order(Method::DELETE, &format!("/api/v1/tokens/{}", escape(&id))).await?;
    Ok(Redirect::to("/accounts").into_response())
}

impl Accounts {
    async fn read(visit: &Visit) -> Result<Self, ApiError> {
        let (own, tokens) = tokio::join!(visit.get("/api/v1/whoami"), visit.get("/api/v1/tokens"));
        let all = if authorize(&visit.caller, Action::ListAccounts).is_ok() {
            let (users, groups) = tokio::join!(visit.get("/api/v1/users"), visit.get("/api/v1/groups"));
            Some(All { users: users?, groups: groups?, mappings: visit.get("/api/v1/mappings").await? })
        } else {
            None
        };
        Ok(Self {
            own: own?,
            tokens: tokens?,
            permissions: permissions::read(visit, visit.caller.name()).await?,
            all,
            created: None,
        })
    }
}

impl Page for Accounts {
    fn title(&self) -> String {
        "Accounts".into()
    }

    fn section(&self) -> Section {
        Section::Accounts
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Accounts" }
            @if let Some(created) = &self.created {
                div.note role="alert" {
                    p { b { "The token " (created.name) } ", which is shown only now:" }
                    pre tabindex="0" { (created.token) }
                    @if self.tokens.iter().any(|token| token.id == created.id && token.limit.is_none()) {
                        p { "The token has no limits. It can do everything that your account can." }
                    }
                    p { "Valid until " (day(&created.expires)) ". A program sends it as " code { "Authorization: Bearer TOKEN" } "." }
                }
            }
            @if let Some(all) = &self.all { (users(visit, &all.users)) (groups(visit, &all.groups)) (mappings(&all.mappings)) }
            (permissions::section("Your permissions", &self.permissions))
            (self.tokens(visit))
            (new_token(visit))
            @if !is_provider_account(&self.own.name) { (new_password(visit)) }
        }
    }
}

fn users(visit: &Visit, users: &[UserInfo]) -> Html {
    let (users, pager) = visit.paged("users", users);
    html! {
        section {
            h2 { "People and programs" }
            table.rows {
                thead { tr { th { "Account" } th { "Permissions" } th { "Groups" } th { "Since" } } }
                tbody {
                    @for user in users {
                        tr {
                            th scope="row" {
                                a href={ "/accounts/users/" (escape(&user.name)) } { (user.name) }
                                @if !user.full_name.is_empty() { " " span.reason { (user.full_name) } }
                            }
                            td { (summary(&user.grant)) @if user.files_only { ", files only" } }
                            td data-label="Groups" { (user.groups.join(", ")) }
                            td data-label="Since" { (day(&user.created)) }
                        }
                    }
                }
            }
            (pager)
            @if manages(visit) { p { a.button href="/accounts/users" { "New account" } } }
        }
    }
}

fn groups(visit: &Visit, groups: &[GroupInfo]) -> Html {
    html! {
        section {
            h2 { "Groups" }
            @if groups.is_empty() { p.empty { "There are no groups. Create a group to give several accounts the same permissions." } }
            @else {
                table.rows {
                    thead { tr { th { "Group" } th { "Permissions" } th { "Accounts" } } }
                    tbody {
                        @for group in groups {
                            tr {
                                th scope="row" { a href={ "/accounts/groups/" (escape(&group.name)) } { (group.name) } }
                                td { (summary(&group.grant)) }
                                td { (group.members.join(", ")) }
                            }
                        }
                    }
                }
            }
            @if manages(visit) { p { a.button href="/accounts/groups" { "New group" } } }
        }
    }
}

fn mappings(mappings: &[MappingInfo]) -> Html {
    html! {
        @if !mappings.is_empty() {
            section {
                h2 { "Mappings of the provider" }
                table.rows {
                    thead { tr { th { "People with" } th { "Permissions" } th { "Bound to" } th { "Set by" } } }
                    tbody {
                        @for mapping in mappings {
                            tr {
                                th scope="row" { (mapping.kind.as_str()) " " (mapping.value) }
                                td { (mapping.permissions()) }
                                td data-label="Bound to" { (mapping.bound_to.as_deref().unwrap_or_default()) }
                                td data-label="Set by" { (mapping.set_by) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Whether the user may change accounts. An auditor only lists them.
fn manages(visit: &Visit) -> bool {
    authorize(&visit.caller, Action::AllAccounts).is_ok()
}

impl Accounts {
    fn parent_of(&self, token: &TokenInfo) -> Option<&TokenInfo> {
        let parent = token.parent.as_ref()?;
        self.tokens.iter().find(|other| other.id == *parent)
    }

    fn tokens(&self, visit: &Visit) -> Html {
        let (tokens, pager) = visit.paged("tokens", &self.tokens);
        html! {
            section {
                h2 { "Tokens and sessions" }
                table.rows {
                    thead { tr { th { "Purpose" } th { "Account" } th { "Permissions" } th { "Created" } th { "Ends" } td {} } }
                    tbody {
                        @for token in tokens {
                            tr {
                                th scope="row" { (token.name) }
                                td { (token.user) }
                                td { @match &token.limit { Some(limit) => { (summary(limit)) } None => { "all permissions of the account" } } }
                                td data-label="Created" {
                                    (ago(&token.created))
                                    @if let Some(used) = &token.last_used { ", last used " (used) }
                                }
                                td data-label="Ends" {
                                    @if token.ended { "has ended, but its tokens have not" } @else { (day(&token.expires)) }
                                    @if let Some(parent) = self.parent_of(token) { ", or with " (parent.name) }
                                }
                                td {
                                    @if visit.session.is_some() && (token.user == self.own.name || manages(visit)) {
                                        form.inline method="post" action={ "/accounts/tokens/" (escape(&token.id)) "/revoke" } {
                                            input type="hidden" name="csrf" value=(visit.csrf());
                                            button aria-label={ "Revoke " (token.name) " of " (token.user) } { "Revoke…" }
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
                (pager)
            }
        }
    }
}

fn new_token(visit: &Visit) -> Html {
    html! {
        details.form {
            summary { "New token for a program" }
            form.fields method="post" action="/accounts/tokens" {
                input type="hidden" name="csrf" value=(visit.csrf());
                label for="name" { "Purpose" }
                input #name name="name" required maxlength="200";
                label for="ttl" { "Valid for" }
                input #ttl name="ttl" value="90d" size="8";
                label for="role" { "Permissions" }
                select #role name="role" {
                    option value="" { @if manages(visit) { "only the files below" } @else { "all permissions of your account" } }
                    (role_choice(None))
                    option value=(METRICS) { "only read the metrics" }
                }
                label for="paths" { "Only these files, one " code { "REPO:GLOB" } " per line" }
                textarea #paths name="paths" rows="2" spellcheck="false" {}
                label for="read" { "Further files that the token may read" }
                textarea #read name="read" rows="2" spellcheck="false" {}
                button.primary { "Create" }
            }
        }
    }
}

fn new_password(visit: &Visit) -> Html {
    html! {
        details.form {
            summary { "Change your password" }
            form.fields method="post" action="/accounts/password" {
                input type="hidden" name="csrf" value=(visit.csrf());
                input name="username" value=(visit.caller.name()) autocomplete="username" aria-label="User" hidden readonly;
                label for="password0" { "Old password" }
                input #password0 name="password0" type="password" autocomplete="current-password" required;
                label for="password" { "New password" }
                input #password name="password" type="password" autocomplete="new-password" required;
                label for="password2" { "New password again" }
                input #password2 name="password2" type="password" autocomplete="new-password" required;
                label.check { input type="checkbox" name="end_tokens" value="true"; " Also end all of your tokens" }
                p.hint { "Changing the password ends all of your sessions, including this one." }
                button.primary { "Change" }
            }
        }
    }
}
