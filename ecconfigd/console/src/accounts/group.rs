//! The form for a group of accounts.

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_daemon::client::escape;
use ec_wire::{AccountRole, Grant, GroupInfo, GroupRequest};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use http::Method;
use maud::{Html, html};
use serde::Serialize;

use super::user::removal;
use super::{grant, manages};
use crate::frame::{Page, Section};
use crate::submission::Submission;
use crate::visit::Visit;

#[derive(Serialize)]
struct Group {
    #[serde(flatten)]
    info: GroupInfo,
    #[serde(skip)]
    is_new: bool,
}

pub(super) async fn new(visit: Visit) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::AllAccounts)?;
    let grant = Grant { role: AccountRole::Committer, paths: Vec::new(), read: Vec::new(), control: false };
    Ok(visit.show(&Group { info: GroupInfo { name: String::new(), grant, members: Vec::new() }, is_new: true }))
}

pub(super) async fn page(visit: Visit, Path(name): Path<String>) -> Result<Response, ApiError> {
    let groups: Vec<GroupInfo> = visit.get("/api/v1/groups").await?;
    let info = groups.into_iter().find(|group| group.name == name);
    let info = info.ok_or_else(|| ApiError::not_found(format!("no such group: {name}")))?;
    Ok(visit.show(&Group { info, is_new: false }))
}

pub(super) async fn submit(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let name = fields.get("name").trim();
    let address = format!("/api/v1/groups/{}", escape(name));
    if fields.get("step") == "create" {
        let groups: Vec<GroupInfo> = visit.get("/api/v1/groups").await?;
        if groups.iter().any(|group| group.name == name) {
            let error = ApiError::new(Code::NotPossible, format!("the group {name} exists already"));
            return Err(error.hint("choose another name, or open the group to change its permissions"));
        }
    }
    if fields.get("step") == "remove" {
        visit.order(Method::DELETE, &address).await?;
    } else {
        let Grant { role, paths, read, control } = grant::from_form(&fields)?;
        visit.send(Method::PUT, &address, &GroupRequest { role, paths, read, control }).await?;
    }
    Ok(Redirect::to("/accounts").into_response())
}

impl Page for Group {
    fn title(&self) -> String {
        if self.is_new { "New group".into() } else { self.info.name.clone() }
    }

    fn section(&self) -> Section {
        Section::Accounts
    }

    fn main(&self, visit: &Visit) -> Html {
        let info = &self.info;
        html! {
            nav.path aria-label="Accounts" { a href="/accounts" { "accounts" } " / " b { (self.title()) } }
            h1 { (self.title()) }
            @if !info.members.is_empty() { p { "Members: " (info.members.join(", ")) } }
            @if manages(visit) { (self.form(visit)) } @else { p { "Permissions: " (grant::summary(&info.grant)) } }
        }
    }
}

impl Group {
    fn form(&self, visit: &Visit) -> Html {
        let info = &self.info;
        html! {
            form.fields method="post" action="/accounts/groups" {
                input type="hidden" name="csrf" value=(visit.csrf());
                label for="name" { "Name" }
                input #name name="name" value=(info.name) required readonly[!self.is_new] autocapitalize="none" autocomplete="off";
                (grant::fields(&info.grant))
                @if self.is_new { button.primary name="step" value="create" { "Create" } } @else { button.primary { "Save" } }
            }
            @if !self.is_new { (removal(visit, "/accounts/groups", &info.name, "The members lose the permissions of this group at once.")) }
        }
    }
}
