//! Secrets: their versions, grants and users. The API gives no account a value, so no page can have one.

use std::collections::BTreeSet;

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::{SecretInfo, SecretUse, SecretVersion};
use ecconfigd_api::extract::{Path, Query};
use ecconfigd_api::problem::ApiError;
use jiff::Timestamp;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::frame::{Page, Section};
use super::parts::{Tone, badge, counted, file_address, node_link, search_field, utc};
use super::visit::Visit;

const ADDRESS: &str = "/api/v1/secrets";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    /// A part of the name or of the grant.
    find: String,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Secrets {
    secrets: Vec<SecretInfo>,
    #[serde(skip)]
    find: String,
}

pub(super) async fn page(visit: Visit, Query(Filter { find }): Query<Filter>) -> Result<Response, ApiError> {
    let mut secrets: Vec<SecretInfo> = visit.get(ADDRESS).await?;
    secrets.retain(|secret| secret.name.contains(find.trim()) || secret.grant.to_string().contains(find.trim()));
    Ok(visit.show(&Secrets { secrets, find }))
}

pub(super) async fn one(visit: Visit, Path((repo, name)): Path<(String, String)>) -> Result<Response, ApiError> {
    let secrets: Vec<SecretInfo> = visit.get(ADDRESS).await?;
    let secret = secrets.iter().find(|secret| secret.repo == repo && secret.name == name);
    let secret = secret.ok_or_else(|| ApiError::not_found(format!("your account sees no secret {name} in {repo}")))?;
    Ok(visit.show(secret))
}

impl Page for Secrets {
    fn title(&self) -> String {
        "Secrets".into()
    }

    fn section(&self) -> Section {
        Section::Secrets
    }

    fn main(&self, visit: &Visit) -> Html {
        let (secrets, pager) = visit.paged("page", &self.secrets);
        html! {
            h1 { "Secrets" }
            form.filter role="search" { (search_field("Name or grant", &self.find)) button { "Filter" } }
            div #live data-live="timed" data-every="10" {
                @if !secrets.is_empty() {
                    table.rows {
                        thead { tr { th { "Secret" } th { "Granted to" } th { "Used by" } th { "Last set" } th { "Expires" } } }
                        tbody { @for secret in secrets { (row(secret)) } }
                    }
                    (pager)
                }
                @else if self.find.is_empty() { p { "There is no secret in the repositories that you may read in full." } }
                @else { p.empty { "No secret matches." } }
            }
            p.hint {
                "The console never shows a value. To add a secret, run "
                code.command { "eccfg secret set NAME=FILE --service SERVICE --group GROUP" } "."
            }
        }
    }
}

fn row(secret: &SecretInfo) -> Html {
    let current = secret.versions.iter().find(|version| Some(&version.id) == secret.version.as_ref());
    let nodes: BTreeSet<&String> = secret.uses.iter().map(|used| &used.node).collect();
    html! {
        tr {
            th.long scope="row" {
                a href={ "/secrets/" (escape(&secret.repo)) "/" (escape(&secret.name)) } { (secret.name) }
                " " span.reason { "in " (secret.repo) }
                @if secret.version.is_none() { " " (badge(Tone::Plain, "deleted")) }
            }
            td data-label="Granted to" { (secret.grant) }
            td data-label="Used by" {
                (counted(nodes.len(), "node"))
                @if secret.uses.iter().any(|used| !used.approved) { " " (badge(Tone::Warn, "approval needed")) }
            }
            td data-label="Last set" { @if let Some(version) = current { (utc(seconds(version.time_ms))) } }
            td data-label="Expires" { @if let Some(version) = current { (expiry(version)) } }
        }
    }
}

fn seconds(time_ms: u64) -> i64 {
    (time_ms / 1000) as i64
}

/// Only certificates expire.
fn expiry(version: &SecretVersion) -> Html {
    let Some(end) = version.expires_ms.map(seconds) else { return html! {} };
    let has_expired = end < Timestamp::now().as_second();
    html! { (utc(end)) @if has_expired { " " (badge(Tone::Bad, "expired")) } }
}

impl Page for SecretInfo {
    fn title(&self) -> String {
        self.name.clone()
    }

    fn section(&self) -> Section {
        Section::Secrets
    }

    fn main(&self, visit: &Visit) -> Html {
        let (versions, version_pager) = visit.paged("versions", &self.versions);
        let (uses, use_pager) = visit.paged("page", &self.uses);
        html! {
            nav.path aria-label="Secrets" { a href="/secrets" { "secrets" } " / " b { (self.name) } }
            h1 { (self.name) }
            div #live data-live="timed" data-every="10" {
                @if self.version.is_none() { p.note { "This secret is deleted. The servers still have the versions below." } }
                dl.facts { dt { "Repository" } dd { (self.repo) } dt { "Granted to" } dd { (self.grant) } }
                h2 { "Versions" }
                table.rows {
                    thead { tr { th { "Version" } th { "State" } th { "Set" } th { "Expires" } } }
                    tbody { @for version in versions { (version_row(self, version)) } }
                }
                (version_pager)
                h2 { "Used by" }
                @if uses.is_empty() {
                    p.empty { "No node uses this secret. Write " code { "{{ secret(\"" (self.name) "\") }}" } " in a template of a granted service." }
                } @else {
                    table.rows {
                        thead { tr { th { "Node" } th { "Service" } th { "Template" } th { "Version in its target" } } }
                        tbody { @for used in uses { (use_row(&self.repo, used)) } }
                    }
                    (use_pager)
                }
            }
        }
    }
}

fn version_row(secret: &SecretInfo, version: &SecretVersion) -> Html {
    html! {
        tr {
            th scope="row" { code { (version.id) } }
            td {
                @if secret.version.as_ref() == Some(&version.id) { (badge(Tone::Good, "current")) }
                @else if version.in_use { (badge(Tone::Busy, "still in use")) }
                @else { (badge(Tone::Plain, "unused")) }
            }
            td data-label="Set" { (utc(seconds(version.time_ms))) " by " (version.author) }
            td data-label="Expires" { (expiry(version)) }
        }
    }
}

fn use_row(repo: &str, used: &SecretUse) -> Html {
    let template = match used.file.strip_prefix("global/") {
        Some(path) => Some(file_address("global", "file", path)),
        // A secret of `global` may be used in any subcluster, and the answer does not say in which.
        None => (repo != "global").then(|| file_address(repo, "file", &used.file)),
    };
    html! {
        tr {
            th scope="row" { (node_link(&used.node)) }
            td { (used.service) }
            td { a href=[template] { (used.file) } }
            td {
                code { (used.version) }
                @if !used.approved { " " (badge(Tone::Warn, "approval needed")) " " code.command { "eccfg node approve " (used.node) } }
            }
        }
    }
}
