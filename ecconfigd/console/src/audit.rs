//! The audit log: who did what, from where, and what was denied.

use axum::response::Response;
use ec_daemon::client::escape;
use ec_wire::{AuditEntry, AuditResult};
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::ApiError;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::frame::{Page, Section};
use super::parts::{Tone, badge, choice, moment, repo_address};
use super::visit::Visit;

const ENTRIES: usize = 100;
const RESULTS: [(&str, &str); 4] = [("", "all"), ("done", "done"), ("denied", "denied"), ("failed", "failed")];

/// Which entries to show; empty fields match all.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Filter {
    #[serde(default)]
    user: String,
    #[serde(default)]
    action: String,
    #[serde(default)]
    result: String,
    before: Option<u64>,
}

impl Filter {
    fn query(&self) -> String {
        let fields = [("user", &self.user), ("action", &self.action), ("result", &self.result)];
        let given = fields.into_iter().filter(|(_, value)| !value.trim().is_empty());
        given.map(|(name, value)| format!("&{name}={}", escape(value.trim()))).collect()
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct Audit {
    entries: Vec<AuditEntry>,
    #[serde(skip)]
    filter: Filter,
}

pub(super) async fn page(visit: Visit, Query(filter): Query<Filter>) -> Result<Response, ApiError> {
    let before = filter.before.map(|number| format!("&before={number}")).unwrap_or_default();
    let entries = visit.get(&format!("/api/v1/audit?limit={ENTRIES}{}{before}", filter.query())).await?;
    Ok(visit.show(&Audit { entries, filter }))
}

impl Page for Audit {
    fn title(&self) -> String {
        "Audit".into()
    }

    fn section(&self) -> Section {
        Section::Audit
    }

    fn main(&self, _: &Visit) -> Html {
        let filter = &self.filter;
        html! {
            h1 { "Audit" }
            form.filter role="search" {
                span.field {
                    label for="user" { "Account" }
                    input #user name="user" type="search" value=(filter.user) size="12" autocapitalize="none";
                }
                span.field {
                    label for="action" { "Action" }
                    input #action name="action" type="search" value=(filter.action) size="12" autocapitalize="none" placeholder="login";
                }
                (choice("result", "Result", &RESULTS, &filter.result))
                button { "Filter" }
            }
            @if self.entries.is_empty() { p.empty { "No entry matches." } } @else { (self.table()) }
            @if self.entries.len() == ENTRIES {
                @if let Some(last) = self.entries.last() {
                    p { a.button href={ "/audit?before=" (last.number) (filter.query()) } { "Older" } }
                }
            }
            p.hint { code.command { "eccfg audit verify" } " proves that no entry was changed or removed." }
        }
    }
}

impl Audit {
    fn table(&self) -> Html {
        html! {
            table.rows {
                thead { tr { th { "When" } th { "Who" } th { "Action" } th { "Result" } } }
                tbody { @for entry in &self.entries { (row(entry)) } }
            }
        }
    }
}

fn row(entry: &AuditEntry) -> Html {
    let tone = match entry.result {
        AuditResult::Done => Tone::Plain,
        AuditResult::Denied => Tone::Bad,
        AuditResult::Failed => Tone::Warn,
    };
    html! {
        tr {
            td { (moment(&entry.time)) }
            td {
                @if entry.user.is_empty() { span.quiet { "no account" } } @else { (entry.user) }
                @if !entry.from.is_empty() { " " span.reason { "from " (entry.from) } }
                @if let Some(token) = &entry.token { " " span.reason { "with token " (token) } }
            }
            td {
                b { (entry.action) } " " (entry.on)
                @for (repo, revision) in &entry.revisions {
                    " " a href=(repo_address(repo, &format!("commit/{revision}"))) { (repo) " r" (revision) }
                }
            }
            td {
                (badge(tone, entry.result.as_str()))
                @if entry.count > 1 { " " (entry.count) " times" }
                @if !entry.detail.is_empty() { " " span.reason { (entry.detail) } }
            }
        }
    }
}
