//! Events over HTTP: JSON lines, lines of the text protocol, or binary batches, by content type.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use bytes::Bytes;
use cidr_engine::ingest::MAX_AMOUNT;
use cidr_engine::live::CountError;
use cidr_engine::{Address, Day, Timestamp};
use ec_daemon::http_server::HttpError;
use ec_wire::sync::blocking;
use ec_wire::timestamps;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::{Value, json};

use super::App;
use crate::daemon::inputs;
use crate::service::{NotAccepted, Service};
use crate::settings::Settings;

/// Events between two checks whether the disk keeps up: each may belong to a window of its own.
const EVENTS_PER_CHECK: u64 = 256;
/// How far the clock of a sender may be ahead.
const MAX_AHEAD_S: i64 = 600;
/// 2000-01-01. Earlier times are numbers of something else.
const FIRST_TIME: Timestamp = 946_684_800;

/// One event. Numbers are checked later, for messages in the words of the protocol. Further keys are
/// ignored: shippers of logs add their own.
#[derive(Debug, Deserialize)]
struct JsonEvent {
    series: String,
    address: String,
    /// The default is 1.
    #[serde(default)]
    amount: Value,
    /// The default is now.
    #[serde(default)]
    time: Value,
}

/// Why an event was not counted.
#[derive(Debug, thiserror::Error)]
enum JsonEventError {
    #[error("{0}")]
    Json(String),
    #[error("address is neither IPv4 nor IPv6")]
    Address,
    #[error("amount is not a whole number between -{MAX_AMOUNT} and {MAX_AMOUNT}")]
    Amount,
    #[error("time is neither seconds since 1970 nor a date such as 2026-11-22T22:15:00Z")]
    Time,
    #[error("time is before the year 2000")]
    TooOld,
    #[error("time is {ahead_s} s ahead of this machine's clock")]
    Future { ahead_s: i64 },
    #[error("time is older than the {days} days for which {series} is kept")]
    Expired { series: String, days: u32 },
    #[error(transparent)]
    NotAccepted(#[from] NotAccepted),
    #[error(transparent)]
    Count(#[from] CountError),
}

impl From<serde_json::Error> for JsonEventError {
    /// Without the position: the response names the line.
    fn from(error: serde_json::Error) -> Self {
        let message = error.to_string();
        Self::Json(message.split(" at line ").next().unwrap_or_default().to_owned())
    }
}

/// Counts the events of a request. Invalid lines do not affect the others; the response has the first error.
pub(super) async fn events(State(app): State<App>, headers: HeaderMap, body: Bytes) -> Result<Json<Value>, HttpError> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let content_type = content_type.split(';').next().unwrap_or_default().trim();
    let (counted, refused, first_error) = match content_type {
        "application/x-ndjson" | "application/jsonl" | "application/json" => {
            let service = app.service.clone();
            // Megabytes of JSON take a good part of a second.
            let result = blocking(move || JsonEvents::new(&service).count(&body)).await;
            result.unwrap_or_else(|error| (0, 1, Some(error.to_string())))
        }
        "text/plain" | "application/octet-stream" => {
            let received = inputs::count_all(&app.service, body).await;
            let (counted, refused) = received.totals();
            (counted, refused, received.first_error().map(str::to_owned))
        }
        _ => {
            return Err(HttpError::bad_request(
                "the content type must be application/x-ndjson, text/plain or application/octet-stream",
            ));
        }
    };
    app.service.metrics.count_input("http", counted, refused);
    Ok(Json(json!({ "counted": counted, "refused": refused, "why": first_error })))
}

/// Counts the events of one request.
struct JsonEvents<'a> {
    service: &'a Service,
    settings: Arc<Settings>,
    counted: u64,
    refused: u64,
    first_error: Option<String>,
    /// Why no further events are accepted: each of them would wait for the disk.
    stopped: Option<NotAccepted>,
}

impl<'a> JsonEvents<'a> {
    fn new(service: &'a Service) -> Self {
        Self { service, settings: service.settings(), counted: 0, refused: 0, first_error: None, stopped: None }
    }

    /// Counts an array of events, or one per line. Returns the numbers of counted and refused ones, and the first
    /// error.
    fn count(mut self, body: &[u8]) -> (u64, u64, Option<String>) {
        let body = body.trim_prefix(b"\xef\xbb\xbf");
        if body.trim_ascii_start().starts_with(b"[") {
            if let Err(error) = serde_json::Deserializer::from_slice(body).deserialize_seq(&mut self) {
                self.add("the array", Err(error.into()));
            }
        } else if let Ok(event) = serde_json::from_slice::<Value>(body) {
            // One event, perhaps over several lines.
            let result = serde_json::from_value(event).map_err(JsonEventError::from);
            let result = result.and_then(|event| self.count_event(event));
            self.add("line 1", result);
        } else {
            for (index, line) in body.split(|byte| *byte == b'\n').enumerate() {
                let line = line.trim_ascii();
                if !line.is_empty() && !line.starts_with(b"#") {
                    let event = serde_json::from_slice(line).map_err(JsonEventError::from);
                    let result = event.and_then(|event| self.count_event(event));
                    self.add(format_args!("line {}", index + 1), result);
                }
            }
        }
        (self.counted, self.refused, self.first_error)
    }

    fn add(&mut self, place: impl std::fmt::Display, result: Result<(), JsonEventError>) {
        match result {
            Ok(()) => self.counted += 1,
            Err(error) => {
                self.refused += 1;
                self.first_error.get_or_insert_with(|| format!("{place}: {error}"));
            }
        }
    }

    fn count_event(&mut self, event: JsonEvent) -> Result<(), JsonEventError> {
        if self.stopped.is_none() && self.counted.is_multiple_of(EVENTS_PER_CHECK) {
            self.stopped = self.service.wait_for_space().err();
        }
        if let Some(reason) = self.stopped {
            return Err(reason.into());
        }
        let JsonEvent { series, address, amount, time } = event;
        let address: Address = address.trim().parse().map_err(|_| JsonEventError::Address)?;
        let amount = if amount.is_null() { 1 } else { whole_number(&amount).ok_or(JsonEventError::Amount)? };
        let time = if time.is_null() { None } else { Some(self.accepted(&series, timestamp(&time)?)?) };
        self.service.count_events(|counters, now| counters.add_event(&series, address, amount, time, now))??;
        Ok(())
    }

    /// An event counts in the window of its time or not at all: as one of today it would be a false alarm.
    fn accepted(&self, series: &str, time: Timestamp) -> Result<Timestamp, JsonEventError> {
        let now = self.service.wall_clock();
        if time < FIRST_TIME {
            return Err(JsonEventError::TooOld);
        }
        if time > now.saturating_add(MAX_AHEAD_S) {
            return Err(JsonEventError::Future { ahead_s: time.saturating_sub(now) });
        }
        match self.settings.retention_of(series).retention_days {
            Some(days) if Day::of_moment(now).0 - Day::of_moment(time).0 > i64::from(days) => {
                Err(JsonEventError::Expired { series: series.into(), days })
            }
            _ => Ok(time),
        }
    }
}

/// The elements of an array, one after the other: all of them together may take too much memory.
impl<'de> Visitor<'de> for &mut JsonEvents<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut events: A) -> Result<(), A::Error> {
        let mut number = 0;
        while let Some(event) = events.next_element::<Value>()? {
            number += 1;
            let event = serde_json::from_value(event).map_err(JsonEventError::from);
            let result = event.and_then(|event| self.count_event(event));
            self.add(format_args!("event {number}"), result);
        }
        Ok(())
    }
}

/// Accepts `3`, `3.0` and `"3"`.
fn whole_number(number: &Value) -> Option<i64> {
    let whole = || number.as_f64().filter(|number| number.fract() == 0.0).map(|number| number as i64);
    let number = number.as_i64().or_else(whole).or_else(|| number.as_str()?.trim().parse().ok())?;
    (-MAX_AMOUNT..=MAX_AMOUNT).contains(&number).then_some(number)
}

/// Seconds, or milliseconds and smaller units as many programs have them, or a date.
fn timestamp(time: &Value) -> Result<Timestamp, JsonEventError> {
    match time {
        Value::Number(number) => number.as_f64().map(seconds).ok_or(JsonEventError::Time),
        Value::String(text) => match text.trim().parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(seconds(number)),
            _ => date(text.trim()).ok_or(JsonEventError::Time),
        },
        _ => Err(JsonEventError::Time),
    }
}

/// The units are a factor of a thousand apart, and seconds reach the first limit in the year 5138.
fn seconds(number: f64) -> Timestamp {
    let unit = match number.abs() {
        ..1e11 => 1.0,
        ..1e14 => 1e3,
        ..1e17 => 1e6,
        _ => 1e9,
    };
    (number / unit).floor() as Timestamp
}

/// Parses RFC 3339, also with a blank instead of the `T`, an offset without a colon, or none for UTC.
fn date(text: &str) -> Option<Timestamp> {
    let mut text = text.is_ascii().then(|| text.replacen(' ', "T", 1))?;
    let clock = text.find(['T', 't'])?;
    let offset = text[clock..].rfind(['+', '-']).map(|at| clock + at);
    match offset {
        Some(at) if text.len() - at == 5 => text.insert(at + 3, ':'),
        None if !text.ends_with(['Z', 'z']) => text.push('Z'),
        _ => {}
    }
    Some(timestamps::parse(&text)?.as_second())
}

/// `/remove?series=…&address=…`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoveParameters {
    pub(super) series: String,
    address: String,
}

impl RemoveParameters {
    pub(super) fn address(&self) -> Result<Address, HttpError> {
        self.address.parse().map_err(|_| HttpError::bad_request("address is neither IPv4 nor IPv6"))
    }
}

/// Removes an address from all nodes' counters. The response has the nodes that could not be reached.
pub(super) async fn remove(
    State(app): State<App>,
    parameters: Result<Query<RemoveParameters>, QueryRejection>,
) -> Result<Json<Value>, HttpError> {
    let Query(parameters) = parameters.map_err(|error| HttpError::bad_request(error.body_text()))?;
    let missing = app.service.remove(&parameters.series, parameters.address()?).await;
    Ok(Json(json!({ "missing": missing })))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn times_parse_in_all_units_and_notations() {
        let expected = 1_797_544_800;
        for time in [
            json!(1_797_544_800),
            json!(1_797_544_800.25),
            json!(1_797_544_800_000_i64),
            json!(1_797_544_800_250_000_i64),
            json!(1_797_544_800_250_000_000_i64),
            json!("1797544800"),
            json!("2026-12-17T22:00:00Z"),
            json!("2026-12-17T22:00:00.123456Z"),
            json!("2026-12-17T23:00:00+01:00"),
            json!("2026-12-17T23:00:00+0100"),
            json!("2026-12-17 17:00:00-0500"),
            json!("2026-12-17 22:00:00"),
        ] {
            assert_eq!(timestamp(&time).unwrap(), expected, "{time}");
        }
        for time in [
            json!(true),
            json!("yesterday"),
            json!("2026-12-17"),
            json!("2026-12-17T22:00:00-0é0"),
            json!([1]),
            json!("NaN"),
        ] {
            assert!(matches!(timestamp(&time), Err(JsonEventError::Time)), "{time}");
        }
        for (amount, expected) in [(json!(3), 3), (json!(3.0), 3), (json!(-2), -2), (json!("3"), 3)] {
            assert_eq!(whole_number(&amount), Some(expected), "{amount}");
        }
        for amount in [json!(1.5), json!("1.5"), json!("many"), json!(1_i64 << 40), json!(true)] {
            assert_eq!(whole_number(&amount), None, "{amount}");
        }
    }
}
