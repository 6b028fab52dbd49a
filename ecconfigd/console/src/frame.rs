//! The frame around all pages: navigation, the user, and what scripts have to know.

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use ec_wire::AccountRole;
use ecconfigd_api::accounts::{Action, authorize};
use http::{HeaderValue, header};
use maud::{DOCTYPE, Html, html};
use serde::Serialize;

use super::visit::Visit;
use super::{Console, assets};

/// A page: the data that it shows, and how.
pub(super) trait Page {
    /// What the browser's tab is called.
    fn title(&self) -> String;

    /// The entry of the navigation that the page belongs to.
    fn section(&self) -> Section;

    fn main(&self, visit: &Visit) -> Html;
}

/// An entry of the navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    Overview,
    Nodes,
    Services,
    Configuration,
    Secrets,
    Rollouts,
    Addresses,
    Logs,
    Counters,
    Blocks,
    Commands,
    Timeline,
    Accounts,
    Audit,
}

/// The sections after the overview, by the name of their group. A narrow screen shows each group as a menu.
const GROUPS: [(&str, &[Section]); 4] = [
    ("Cluster", &[Section::Nodes, Section::Services, Section::Commands, Section::Timeline]),
    ("Changes", &[Section::Configuration, Section::Rollouts, Section::Secrets]),
    ("Traffic", &[Section::Addresses, Section::Logs, Section::Counters, Section::Blocks]),
    ("Access", &[Section::Accounts, Section::Audit]),
];

impl Section {
    /// The section that an address belongs to.
    pub(super) fn of(path: &str) -> Self {
        let mut sections = GROUPS.into_iter().flat_map(|(_, sections)| sections).copied();
        sections.find(|section| path.starts_with(section.address())).unwrap_or(Self::Overview)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Overview => "Overview",
            Self::Nodes => "Nodes",
            Self::Services => "Services",
            Self::Configuration => "Configuration",
            Self::Secrets => "Secrets",
            Self::Rollouts => "Rollouts",
            Self::Addresses => "Addresses",
            Self::Logs => "Logs",
            Self::Counters => "Counters",
            Self::Blocks => "Blocks",
            Self::Commands => "Commands",
            Self::Timeline => "Timeline",
            Self::Accounts => "Accounts",
            Self::Audit => "Audit",
        }
    }

    pub(super) fn address(self) -> &'static str {
        match self {
            Self::Overview => "/",
            Self::Nodes => "/nodes",
            Self::Services => "/services",
            Self::Configuration => "/configuration",
            Self::Secrets => "/secrets",
            Self::Rollouts => "/rollouts",
            Self::Addresses => "/addresses",
            Self::Logs => "/logs",
            Self::Counters => "/counters",
            Self::Blocks => "/blocks",
            Self::Commands => "/commands",
            Self::Timeline => "/timeline",
            Self::Accounts => "/accounts",
            Self::Audit => "/audit",
        }
    }

    /// Whether there is anything in it for this user.
    fn is_for(self, visit: &Visit) -> bool {
        let may = |action| authorize(&visit.caller, action).is_ok();
        match self {
            Self::Overview
            | Self::Nodes
            | Self::Services
            | Self::Configuration
            | Self::Secrets
            | Self::Rollouts
            | Self::Commands
            | Self::Timeline => true,
            Self::Addresses | Self::Logs | Self::Counters | Self::Blocks => may(Action::Command(AccountRole::Reader)),
            Self::Accounts => may(Action::OwnAccount),
            Self::Audit => may(Action::ReadAudit),
        }
    }
}

/// Returns a page as HTML.
fn respond(visit: &Visit, page: &impl Page) -> Response {
    let user = Some((visit, page.section()));
    html_response(&visit.console, document(&visit.console, user, &page.title(), page.main(visit)))
}

/// The whole document. Without a user it has no navigation.
pub(super) fn document(console: &Console, user: Option<(&Visit, Section)>, title: &str, main: Html) -> Html {
    let node = console.app.node_name();
    let csrf = user.map(|(visit, _)| visit.csrf());
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · " (console.app.cluster()) }
                link rel="icon" href=(assets::address("icon.svg"));
                link rel="stylesheet" href=(assets::address("console.css"));
                link rel="stylesheet" href=(assets::address("files.css"));
                script src=(assets::address("console.js")) defer {}
                script src=(assets::address("files.js")) defer {}
            }
            body data-node=(node) data-csrf=[csrf] data-servers=(console.app.browser_urls().join(" ")) {
                a.skip href="#main" { "Skip to the page" }
                header.top {
                    a.brand href="/" { "eccluster" }
                    @if let Some((visit, section)) = user {
                        (navigation(visit, section))
                        (account(visit))
                    }
                }
                p #offline role="status" hidden {}
                main #main tabindex="-1" { (main) }
                footer {
                    "Cluster " b { (console.app.cluster()) } ", answered by " b { (node) }
                    ", version " (env!("CARGO_PKG_VERSION"))
                }
            }
        }
    }
}

fn navigation(visit: &Visit, current: Section) -> Html {
    html! {
        nav aria-label="Pages" {
            (link(Section::Overview, current))
            @for (name, sections) in GROUPS { (group(visit, name, sections, current)) }
        }
    }
}

/// The browser opens and closes a popover without a script. On a wide screen, the style sheet shows it all the time.
fn group(visit: &Visit, name: &str, sections: &[Section], current: Section) -> Html {
    let allowed: Vec<Section> = sections.iter().copied().filter(|section| section.is_for(visit)).collect();
    let id = format!("menu-{}", name.to_lowercase());
    html! {
        @if !allowed.is_empty() {
            div.group role="group" aria-label=(name) {
                span aria-hidden="true" { (name) }
                button type="button" popovertarget=(id) aria-current=[allowed.contains(&current).then_some("true")] { (name) }
                div id=(id) popover { @for section in &allowed { (link(*section, current)) } }
            }
        }
    }
}

fn link(section: Section, current: Section) -> Html {
    html! { a href=(section.address()) aria-current=[(section == current).then_some("page")] { (section.name()) } }
}

fn account(visit: &Visit) -> Html {
    html! {
        @if visit.session.is_some() {
            form.account method="post" action="/logout" {
                input type="hidden" name="csrf" value=(visit.csrf());
                span { (visit.caller.name()) }
                button.quiet { "Log out" }
            }
        }
    }
}

/// Adds the headers that every HTML response has.
pub(super) fn html_response(console: &Console, document: Html) -> Response {
    let mut response = document.into_string().into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // `no-referrer` would have browsers send forms without their origin.
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    // When this server ends, a script looks for another one, and sends an unfinished form there.
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self' {0}; \
         form-action 'self' {0}; base-uri 'none'; frame-ancestors 'none'",
        console.app.browser_urls().join(" ")
    );
    if let Ok(policy) = HeaderValue::from_str(&policy) {
        headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    response
}

impl Visit {
    /// Returns a page, or its data as JSON.
    pub(super) fn show<P: Page + Serialize>(&self, page: &P) -> Response {
        let mut response = if self.wants_json() { Json(page).into_response() } else { respond(self, page) };
        let headers = response.headers_mut();
        // Not `no-store`: after a step back, a browser would have lost the text of a form.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
        headers.insert(header::VARY, HeaderValue::from_static("accept, cookie"));
        response
    }
}
