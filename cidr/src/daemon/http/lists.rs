//! Lookups in the lists of blocks, single and in bulk.

use std::fmt::Write as _;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use cidr_engine::Address;
use cidr_engine::lists::{List, Lists, Match};
use ec_blocks::find_address;
use ec_daemon::http_server::HttpError;
use ec_wire::daemons::cidr::{BlockInfo, Lookup};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use serde::Deserialize;
use serde_json::{Value, json};

use super::App;
use crate::daemon::control;
use crate::service::blocking_command;
use crate::service::blocks::Published;

/// The lists with their sizes, refused lines and age.
pub(super) async fn lists(State(app): State<App>) -> Json<Value> {
    Json(control::lists(&app.service))
}

/// The blocks of alarms, one per line, for firewalls and mail servers.
pub(super) async fn blocked(State(app): State<App>) -> Result<String, HttpError> {
    let text = blocking_command(move || Ok(app.service.blocked_text())).await;
    text.map_err(|failure| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, failure))
}

/// The same with reasons, nodes and ends.
pub(super) async fn blocks(State(app): State<App>) -> Result<Json<Vec<BlockInfo>>, HttpError> {
    let infos = blocking_command(move || Ok(app.service.block_infos())).await;
    infos.map(Json).map_err(|failure| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, failure))
}

/// `/lists/lookup?address=…&list=…`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LookupParameters {
    address: Option<String>,
    /// The default is all lists.
    list: Option<String>,
}

/// Lines whose addresses are looked up together.
const LINES_TOGETHER: usize = 1_024;

/// Looks up one address per line, in one list or in all. The result has one JSON line for each.
pub fn lookup_lines(lists: &Lists, blocked: &Published, list: Option<&str>, addresses: &str) -> String {
    let mut found = Found::new(lists, blocked, list);
    let lines: Vec<&str> = addresses.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    for lines in lines.chunks(LINES_TOGETHER) {
        let parsed: Vec<Option<Address>> =
            lines.iter().map(|line| line.parse().ok().or_else(|| find_address(line))).collect();
        let addresses: Vec<Address> = parsed.iter().flatten().copied().collect();
        let mut matches: Vec<_> = found.lists.iter().map(|(_, list)| list.lookup_all(&addresses).into_iter()).collect();
        for (line, address) in lines.iter().zip(parsed) {
            match address {
                Some(address) => found.push(address, matches.iter_mut().map(|of_list| of_list.next().flatten())),
                None => {
                    let address: String = line.chars().take(64).collect();
                    let refused = Lookup { address, found: None, error: Some("neither IPv4 nor IPv6".into()) };
                    found.rows += &json!(refused).to_string();
                }
            }
            found.rows.push('\n');
        }
    }
    found.rows
}

/// The results of lookups, each the JSON of a [`Lookup`]. Written by hand: for a million addresses, a tree of
/// values takes longer than the lookups.
struct Found<'a> {
    /// The lists to search, each with its name in JSON.
    lists: Vec<(String, &'a List)>,
    blocked: &'a Published,
    rows: String,
}

impl<'a> Found<'a> {
    fn new(lists: &'a Lists, blocked: &'a Published, only: Option<&str>) -> Self {
        let searched = lists.iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
        let lists = searched.map(|(name, list)| (Value::from(name).to_string(), &**list)).collect();
        Self { lists, blocked, rows: String::new() }
    }

    /// Appends `{"address":…,"found":[…]}` with the most specific block of each list, in the order of the
    /// lists.
    fn push(&mut self, address: Address, matches: impl Iterator<Item = Option<Match<'a>>>) {
        let infallible = "writing to a string cannot fail";
        write!(self.rows, "{{\"address\":\"{address}\",\"found\":[").expect(infallible);
        let mut comma = "";
        for ((name, list), found) in self.lists.iter().zip(matches) {
            let Some(Match { block, text }) = found else { continue };
            write!(self.rows, "{comma}{{\"list\":{name},\"block\":\"{block}\",\"text\":").expect(infallible);
            match (self.blocked.infos.get(&block).filter(|_| std::ptr::eq(*list, &*self.blocked.list)), text) {
                (Some(BlockInfo { reason, nodes, until, .. }), _) => {
                    let (reason, nodes) = (json!(reason), json!(nodes));
                    write!(self.rows, "{reason},\"nodes\":{nodes},\"until\":\"{until}\"}}").expect(infallible);
                }
                (None, "") => self.rows.push_str("\"\"}"),
                (None, text) => write!(self.rows, "{}}}", Value::from(text)).expect(infallible),
            }
            comma = ",";
        }
        self.rows.push_str("]}");
    }
}

/// The most specific block that contains an address, in each list.
pub(super) async fn lookup(
    State(app): State<App>,
    parameters: Result<Query<LookupParameters>, QueryRejection>,
) -> Result<Response, HttpError> {
    let Query(LookupParameters { address, list }) =
        parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    let blocked = app.service.blocked.load_full();
    let lists = app.service.lists_with(&blocked);
    require_list(&lists, list.as_deref())?;
    let address = address.ok_or_else(|| HttpError::bad_request("address=… is missing"))?;
    let address: Address = address.parse().map_err(|_| HttpError::bad_request("address is neither IPv4 nor IPv6"))?;
    let mut found = Found::new(&lists, &blocked, list.as_deref());
    let matches: Vec<_> = found.lists.iter().map(|(_, list)| list.lookup(address)).collect();
    found.push(address, matches.into_iter());
    Ok(([(CONTENT_TYPE, "application/json")], found.rows).into_response())
}

fn require_list(lists: &Lists, list: Option<&str>) -> Result<(), HttpError> {
    match list {
        Some(name) if lists.get(name).is_none() => Err(HttpError::not_found(format!("there is no list {name:?}"))),
        _ => Ok(()),
    }
}

/// Looks up one address per line. The response has one JSON line for each, all from the same version of the
/// lists.
pub(super) async fn lookup_bulk(
    State(app): State<App>,
    parameters: Result<Query<LookupParameters>, QueryRejection>,
    body: String,
) -> Result<Response, HttpError> {
    let Query(LookupParameters { list, .. }) = parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    let blocked = app.service.blocked.load_full();
    let lists = app.service.lists_with(&blocked);
    require_list(&lists, list.as_deref())?;
    // A million addresses take about half a second.
    let response = tokio::task::block_in_place(|| lookup_lines(&lists, &blocked, list.as_deref(), &body));
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], response).into_response())
}
