//! Counters: the addresses that a series has counted most, and its networks from the largest down to one address.

mod wanted;

use std::collections::BTreeMap;

use axum::response::Response;
use ec_blocks::Block;
use ec_daemon::client::escape;
use ec_wire::daemons::cidr::{Counts, Listed, Lookup, Row, Series};
use ec_wire::text::shell_word;
use ec_wire::units::HumanDuration;
use ec_wire::{EffectiveDocument, NodeInfo};
use ecconfigd_api::extract::Query;
use ecconfigd_api::problem::{ApiError, Code};
use jiff::Timestamp;
use maud::{Html, html};
use serde::{Deserialize as _, Serialize, Serializer};
use serde_json::json;

use self::wanted::{ADDRESSES, Wanted, is_address, parents};
use super::ask::groups_with;
use super::findings::Notices;
use super::frame::{Page, Section};
use super::parts::{DAY, HOUR, Tone, badge, bars, block_name, second};
use super::unused;
use super::visit::Visit;

const PROGRAM: &str = "cidr";
/// A longer trend is shown by day.
const HOURLY_S: i64 = 8 * DAY;

/// What is known about a single address.
#[derive(Debug, Default, Serialize)]
struct Known {
    /// Its count in each series that has it.
    counts: Vec<(String, i64)>,
    lists: Vec<Listed>,
}

#[derive(Default, Serialize)]
struct Counters {
    #[serde(serialize_with = "series_of_page")]
    series: Vec<Series>,
    blocks: Vec<Row>,
    trend: Vec<Row>,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<Known>,
    /// The server lacks what is older than this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    complete_since: Option<String>,
    #[serde(skip)]
    stores: Stores,
    #[serde(skip)]
    notices: Notices,
    #[serde(skip)]
    wanted: Wanted,
    #[serde(skip)]
    block: Option<Block>,
    #[serde(skip)]
    problem: Option<ApiError>,
}

/// The JSON of the page has other fields of a series than cidr answers.
fn series_of_page<S: Serializer>(series: &[Series], serializer: S) -> Result<S::Ok, S::Error> {
    serializer
        .collect_seq(series.iter().map(|one| json!({ "series": one.series, "first": one.first, "last": one.last })))
}

/// The nodes that have the same counts, by what the form calls them.
type Stores = BTreeMap<String, Vec<String>>;

/// Where the counts are. Without servers in `cidr.toml` each node has its own.
async fn stores(visit: &Visit, nodes: &[NodeInfo]) -> Stores {
    let mut stores = Stores::new();
    for (subcluster, nodes) in groups_with(nodes, PROGRAM) {
        let Some(node) = nodes.first() else { continue };
        let address = format!("/api/v1/effective/{}/{}/cidr.toml", escape(&subcluster), escape(node));
        let document = visit.get::<EffectiveDocument>(&address).await.ok();
        let servers =
            document.and_then(|document| Vec::<String>::deserialize(&document.value["servers"]["nodes"]).ok());
        match servers {
            Some(servers) if !servers.is_empty() => {
                stores.insert(servers.join(", "), servers);
            }
            _ => stores.extend(nodes.into_iter().map(|node| (node.clone(), vec![node]))),
        }
    }
    stores
}

pub(super) async fn page(visit: Visit, Query(mut wanted): Query<Wanted>) -> Result<Response, ApiError> {
    // Programs get networks unless they ask for addresses, as in all releases.
    if wanted.by.is_empty() && !visit.wants_json() {
        wanted.by = ADDRESSES.to_owned();
    }
    let notices = Notices::of_program(&visit, PROGRAM).await;
    let stores = stores(&visit, &visit.nodes().await?).await;
    let mut page = Counters { stores, notices, wanted, ..Counters::default() };
    if let Err(error) = page.read(&visit).await {
        // Most often a time or a block that cannot be read. A person gets the form back.
        if visit.wants_json() || error.code() == Code::Forbidden {
            return Err(error);
        }
        page.problem = Some(error);
    }
    Ok(visit.show(&page))
}

/// Runs a query on one of the servers. If that lacks earlier counts, also returns since when it has all.
async fn count(visit: &Visit, servers: &[String], query: &str) -> Result<(Counts, Option<String>), ApiError> {
    let told = visit.ask_any(servers, &format!("cidr query --format=json -- {}", shell_word(query))).await?;
    let counts = serde_json::from_str(&told.text()).map_err(|error| ApiError::internal(&error))?;
    Ok((counts, told.value["complete_since"].as_str().map(str::to_owned)))
}

impl Counters {
    async fn read(&mut self, visit: &Visit) -> Result<(), ApiError> {
        if let Some(silent) = self.notices.nothing() {
            return Err(silent);
        }
        let chosen = self.stores.get_key_value(&self.wanted.on).or_else(|| self.stores.first_key_value());
        let Some((name, servers)) = chosen.map(|(name, servers)| (name.clone(), servers.clone())) else {
            return Ok(());
        };
        self.series = visit.ask_any(&servers, "cidr series").await?.read()?;
        let stored = self.series.iter().find(|series| series.last.is_some()).map(|series| &*series.series);
        self.wanted = std::mem::take(&mut self.wanted).completed(stored);
        // In links only where there is a choice.
        self.wanted.on = if self.stores.len() > 1 { name } else { String::new() };
        self.count(visit, &servers).await
    }

    /// Reads the counts that are wanted, and what is known about a single address.
    async fn count(&mut self, visit: &Visit, servers: &[String]) -> Result<(), ApiError> {
        let wanted = &self.wanted;
        self.block = match wanted.block.as_str() {
            "" => None,
            text => Some(text.parse::<Block>().map_err(|error| ApiError::new(Code::Invalid, error.to_string()))?),
        };
        let stored: Vec<&str> =
            self.series.iter().filter(|series| series.last.is_some()).map(|series| &*series.series).collect();
        if let Some(address) = self.block.filter(|block| is_address(*block)) {
            self.address = Some(known(visit, servers, wanted, address, &stored).await?);
        }
        if stored.contains(&&*wanted.series) {
            let (rows, trend) = (wanted.rows_query(self.block), wanted.trend_query(self.block));
            let (rows, trend) = tokio::join!(count(visit, servers, &rows), count(visit, servers, &trend));
            let ((rows, rows_since), (trend, trend_since)) = (rows?, trend?);
            (self.blocks, self.trend) = (rows.rows, trend.rows);
            self.complete_since = rows_since.max(trend_since);
        }
        Ok(())
    }
}

async fn known(
    visit: &Visit,
    servers: &[String],
    wanted: &Wanted,
    address: Block,
    series: &[&str],
) -> Result<Known, ApiError> {
    let told = visit.ask_any(servers, &format!("cidr lookup {}", block_name(address))).await?;
    let lookup: Lookup = serde_json::from_str(told.text().trim()).map_err(|error| ApiError::internal(&error))?;
    let mut counts = Vec::new();
    if !series.is_empty() {
        let (Counts { columns, rows }, _) = count(visit, servers, &wanted.everywhere_query(address, series)).await?;
        let of_rows = |column: usize| rows.iter().filter_map(|row| row.counts.get(column)).sum::<i64>();
        counts = columns.into_iter().enumerate().map(|(column, series)| (series, of_rows(column))).collect();
        counts.retain(|(_, count)| *count > 0);
    }
    Ok(Known { counts, lists: lookup.found.unwrap_or_default() })
}

impl Page for Counters {
    fn title(&self) -> String {
        "Counters".into()
    }

    fn section(&self) -> Section {
        Section::Counters
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Counters" }
            @if self.stores.is_empty() {
                p { "No node runs cidr, so nothing is counted." }
                (unused::counters())
            } @else {
                (self.form())
                // A window of counts ends every minute.
                div #live data-live="timed" data-every="20" {
                    (self.notices.show())
                    @if let Some(time) = &self.complete_since {
                        p.note { "The server that has answered has all counts only since " (time) " UTC." }
                    }
                    @if let Some(problem) = self.problem.as_ref().filter(|_| self.notices.nothing().is_none()) {
                        p.problem role="alert" { (problem.problem().detail) }
                    }
                    @if let Some(block) = self.block { (self.path(block)) }
                    @if let Some(known) = &self.address { (self.address(known)) }
                    @if self.problem.is_none() { (self.counts(visit)) }
                }
            }
        }
    }
}

impl Counters {
    fn form(&self) -> Html {
        let Wanted { on, series, block, since, least, per, .. } = &self.wanted;
        html! {
            form.filter role="search" {
                @if self.stores.len() > 1 {
                    span.field {
                        label for="on" { "Counts of" }
                        select #on name="on" {
                            @for name in self.stores.keys() { option value=(name) selected[name == on] { (name) } }
                        }
                    }
                }
                span.field {
                    label for="block" { "Address or network" }
                    input #block.wide name="block" type="search" value=(block) placeholder="all, 10.0.0.0/8 or 10.1.2.3" spellcheck="false";
                }
                @if !self.series.is_empty() {
                    span.field {
                        label for="series" { "in" }
                        select #series name="series" {
                            @for known in &self.series { option value=(known.series) selected[known.series == *series] { (known.series) } }
                        }
                    }
                }
                span.field {
                    label for="since" { "since" }
                    input #since name="since" value=(since) size="6";
                }
                span.field {
                    label for="least" { "minimum" }
                    input #least name="least" inputmode="numeric" pattern="[0-9]*" value=(least) size="6";
                }
                span.field {
                    label for="limit" { "rows" }
                    input #limit name="limit" inputmode="numeric" pattern="[0-9]*" value=(self.wanted.rows()) size="4";
                }
                @if !per.is_empty() { input type="hidden" name="per" value=(per); }
                input type="hidden" name="by" value=(self.wanted.by);
                button { "Count" }
            }
        }
    }

    fn path(&self, block: Block) -> Html {
        html! {
            nav.path aria-label="Blocks" {
                a href=(self.wanted.at("")) { "all" }
                @for parent in parents(block) { " / " a href=(self.wanted.at(&parent.to_string())) { (parent) } }
                " / " b { (block_name(block)) }
            }
        }
    }

    /// The lists and the series that have a single address.
    fn address(&self, known: &Known) -> Html {
        html! {
            dl.facts {
                @let address = escape(&self.wanted.block);
                dt { "Blocks" }
                dd { a href={ "/blocks?find=" (address) "&address=" (address) } { "Blocks of this address" } }
                dt { "Lists" }
                dd {
                    @if known.lists.is_empty() { "The address is on no list." }
                    @for Listed { list, block, text } in &known.lists {
                        div { (badge(Tone::Warn, list)) " " (block) @if !text.is_empty() { " " span.reason { (text) } } }
                    }
                }
                @if !self.series.is_empty() {
                    dt { "Series" }
                    dd {
                        @if known.counts.is_empty() { "No series has counted the address." }
                        @for (series, count) in &known.counts {
                            span.item { a href=(self.wanted.of(series)) { (series) } " " b.number { (count) } }
                        }
                    }
                }
            }
        }
    }

    fn counts(&self, visit: &Visit) -> Html {
        let is_daily = self.wanted.is_daily();
        html! {
            @if self.series.is_empty() {
                p.empty { "Nothing has been counted yet. Counts appear when their time window has ended." }
            } @else {
                nav.tabs aria-label="Counts" {
                    @if self.address.is_none() {
                        @for (by, text) in [(ADDRESSES, "Top addresses"), ("networks", "Networks")] {
                            a href=(self.wanted.by(by)) aria-current=[(self.wanted.by == by).then_some("true")] { (text) }
                        }
                        span.spacer {}
                    }
                    a href=(self.wanted.per("")) aria-current=[(!is_daily).then_some("page")] { "Total" }
                    a href=(self.wanted.per("day")) aria-current=[is_daily.then_some("page")] { "Daily" }
                }
                @if self.blocks.is_empty() && !self.wanted.least.trim().is_empty() {
                    p.empty { "No count reaches the minimum there in that time." }
                } @else if self.blocks.is_empty() {
                    p.empty { "Nothing was counted there in that time. Counts appear when their time window has ended." }
                } @else {
                    (self.pictured())
                    @if is_daily || self.address.is_none() { (self.table(visit)) }
                }
            }
        }
    }

    /// The sum of each hour, or of each day. Rows of both families have the same times.
    fn pictured(&self) -> Html {
        let now = Timestamp::now().as_second();
        let rows: Vec<(i64, i64)> =
            self.trend.iter().filter_map(|row| Some((second(row.start.as_ref()?)?, row.count()))).collect();
        // `since` may also be a date. Then the chart begins with the first count.
        let back_s = self.wanted.since.trim().parse::<HumanDuration>().map_or(0, |back| back.get().as_secs());
        let begin = rows.iter().map(|(start, _)| *start).fold(now.saturating_sub_unsigned(back_s).max(0), i64::min);
        let (step_s, step) =
            if self.wanted.is_daily() || now - begin > HOURLY_S { (DAY, "day") } else { (HOUR, "hour") };
        let mut sums: BTreeMap<i64, i64> = BTreeMap::new();
        for (start, count) in rows {
            let sum = sums.entry(start - start % step_s).or_default();
            *sum = sum.saturating_add(count);
        }
        bars(&format!("Events of {} per {step}", self.wanted.series), &sums, step_s, (begin, now))
    }

    fn table(&self, visit: &Visit) -> Html {
        let (rows, pager) = visit.paged("page", &self.blocks);
        let more = self.wanted.with_more_rows().filter(|_| self.blocks.len() >= self.wanted.rows() as usize);
        let most = self.blocks.iter().map(Row::count).max().unwrap_or(1).max(1);
        let is_daily = self.wanted.is_daily();
        html! {
            table.rows {
                thead { tr { @if is_daily { th { "Day" } } th { "Addresses" } th { "Events" } td {} th { "Lists" } } }
                tbody {
                    @for row in rows {
                        tr {
                            @if is_daily { td { (row.day.as_deref().unwrap_or_default()) } }
                            th scope="row" { (self.link(&row.block)) }
                            td.number { (row.count()) }
                            td { meter min="0" max=(most) value=(row.count()) aria-hidden="true" {} }
                            td { (row.lists.join(", ")) }
                        }
                    }
                }
            }
            (pager)
            @if let Some(address) = more { p { a.button href=(address) { "More rows" } } }
        }
    }

    /// The page with what is in a block, or about an address. Of the address on the page there is none.
    fn link(&self, block: &str) -> Html {
        let Ok(block) = block.parse::<Block>() else { return html! { (block) } };
        html! {
            @if self.block == Some(block) { (block_name(block)) } @else { a href=(self.wanted.at(&block_name(block))) { (block_name(block)) } }
        }
    }
}
