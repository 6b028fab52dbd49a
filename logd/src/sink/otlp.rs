//! OpenTelemetry's protocol (OTLP) over HTTP, with protobuf, which every receiver understands.
//!
//! The response to a request is the confirmation of its records. The specification forbids sending a request again
//! that was refused as bad data or accepted in part, and the receiver does not name the records that it refused: all
//! of that request are saved aside. Other errors, such as a wrong key, say nothing about the records, which wait.
//! The attribute `log.record.uid` of a record is its id, by which duplicates can be recognised.

use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::logd::{HttpUrl, Sink as Settings};
use ec_wire::daemons::logd::without_file_origin;
use ec_wire::sync::blocking;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use prost::Message as _;
use serde_json::Value;

use super::connect::Connector;
use super::http::{self as requests, Answer};
use super::otlp_messages::{
    AnyValue, ExportRequest, ExportResponse, KeyValue, LogRecord, PartialSuccess, Resource, ResourceLogs, ScopeLogs,
    Status, any_value,
};
use super::{Delivery, Message, Sent, SinkConnection, SinkError};
use crate::log::Log;
use crate::origin::{Kind, Origin};
use crate::path::Names;

/// The path where receivers take logs, if the address has none.
const PATH: &str = "v1/logs";
/// Every request is confirmed; a confirmation only adds a checkpoint, which costs the node two syncs.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Otlp {
    http: reqwest::Client,
    url: String,
    headers: HeaderMap,
    names: Names,
    log: Arc<Log>,
    timeout: Duration,
    /// The records of a request: halved when one was too long, and doubled again after a success.
    max_records: usize,
}

impl Otlp {
    pub(super) async fn open(
        url: &HttpUrl,
        connector: &Connector<'_>,
        settings: &Settings,
        names: &Names,
        log: Arc<Log>,
    ) -> Result<Self, SinkError> {
        let path = if url.path.is_empty() { PATH } else { &url.path };
        let address = HttpUrl { path: path.into(), ..url.clone() }.to_string();
        let headers = parse_headers(&connector.credentials().await?.unwrap_or_default())?;
        let (http, timeout) = (requests::client(url, connector).await?, settings.timeout.get());
        Ok(Self { http, url: address, headers, names: names.clone(), log, timeout, max_records: usize::MAX })
    }

    /// Sends as many of the records as the receiver takes in one request.
    async fn export(&mut self, messages: &[Message]) -> Result<Sent, SinkError> {
        loop {
            let count = messages.len().min(self.max_records);
            let answer = self.post(&messages[..count]).await?;
            let reason = || answer.refusal(message_of).to_string();
            match answer.status {
                StatusCode::PAYLOAD_TOO_LARGE if count > 1 => self.max_records = count / 2,
                StatusCode::PAYLOAD_TOO_LARGE => return Ok(Sent::Before { count: 0, reason: reason() }),
                StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => {
                    return Ok(Sent::Refused { count, refused: count, reason: reason() });
                }
                status if status.is_success() => {
                    self.max_records = self.max_records.saturating_mul(2);
                    let partial = partial_success(&answer).ok_or_else(|| no_confirmation(&answer))?;
                    let refused = usize::try_from(partial.rejected_log_records).unwrap_or_default().min(count);
                    return Ok(match refused {
                        0 if count == messages.len() => Sent::All,
                        0 => Sent::Part { count },
                        _ => Sent::Refused { count, refused, reason: requests::shown(&partial.error_message) },
                    });
                }
                _ => return Err(answer.refusal(message_of)),
            }
        }
    }

    async fn post(&self, messages: &[Message]) -> Result<Answer, SinkError> {
        let (names, messages) = (self.names.clone(), messages.to_vec());
        let has_origin = self.log.settings().is_some_and(|settings| settings.origin);
        let body = blocking(move || requests::gzip(&request(&names, &messages, has_origin).encode_to_vec())).await??;
        let request = self.http.post(&self.url).headers(self.headers.clone());
        let request = request.header(CONTENT_TYPE, "application/x-protobuf").header("content-encoding", "gzip");
        requests::send(request, body.into(), self.timeout).await
    }
}

/// What a successful response says about refused records. `None` if it is no answer of OTLP, but for example the
/// login page of a proxy.
fn partial_success(answer: &Answer) -> Option<PartialSuccess> {
    if answer.body.trim_ascii().is_empty() {
        return Some(PartialSuccess::default());
    }
    // Some receivers answer in JSON, whatever the request was.
    if let Ok(Value::Object(fields)) = serde_json::from_slice(&answer.body) {
        let field = |object: &Value, names: [&str; 2]| names.iter().find_map(|name| object.get(name).cloned());
        let is_empty = fields.is_empty();
        let partial = field(&Value::Object(fields), ["partialSuccess", "partial_success"]);
        let partial = partial.or(is_empty.then_some(Value::Null))?;
        let rejected = field(&partial, ["rejectedLogRecords", "rejected_log_records"]).unwrap_or_default();
        let message = field(&partial, ["errorMessage", "error_message"]).unwrap_or_default();
        return Some(PartialSuccess {
            rejected_log_records: rejected.as_i64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or_default(),
            error_message: message.as_str().unwrap_or_default().into(),
        });
    }
    // Protobuf skips unknown fields, so some texts can be decoded, too.
    let response = ExportResponse::decode(&answer.body[..]).ok()?;
    let is_declared = content_type(answer).contains("protobuf");
    let is_exact = response.encoded_len() == answer.body.len();
    (is_declared || is_exact).then(|| response.partial_success.unwrap_or_default())
}

fn content_type(answer: &Answer) -> &str {
    answer.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("no type")
}

/// The body is left out: a login page may have tokens.
fn no_confirmation(answer: &Answer) -> SinkError {
    answer.refusal(|_| format!("the body ({}) is no answer of OTLP; check the url", content_type(answer)))
}

/// The message of a `google.rpc.Status`, or the text of another body.
fn message_of(body: &[u8]) -> String {
    let status = Status::decode(body).ok().filter(|status| !status.message.is_empty());
    status.map_or_else(|| String::from_utf8_lossy(body).into_owned(), |status| status.message)
}

/// A `Name: value` per line, for keys of services.
fn parse_headers(text: &str) -> Result<HeaderMap, SinkError> {
    let mut headers = HeaderMap::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let parsed = line.split_once(':').and_then(|(name, value)| {
            let mut value = HeaderValue::from_bytes(value.trim().as_bytes()).ok()?;
            value.set_sensitive(true);
            Some((HeaderName::from_bytes(name.trim().as_bytes()).ok()?, value))
        });
        let (name, value) = parsed.ok_or(SinkError::Credentials("expected \"Header-Name: value\" per line"))?;
        headers.insert(name, value);
    }
    Ok(headers)
}

fn request(names: &Names, messages: &[Message], has_origin: bool) -> ExportRequest {
    // Receivers such as Loki keep one stream per instance, and refuse lines that are far behind its newest one.
    let resource = [
        ("service.name", &names.log),
        ("service.instance.id", &names.node),
        ("host.name", &names.node),
        ("eccluster.subcluster", &names.subcluster),
    ];
    let scope = ScopeLogs { log_records: messages.iter().map(|message| record_of(message, has_origin)).collect() };
    let resource = Resource { attributes: resource.map(|(key, value)| KeyValue::text(key, value)).into() };
    ExportRequest { resource_logs: vec![ResourceLogs { resource: Some(resource), scope_logs: vec![scope] }] }
}

/// In a log without `origin`, text that looks like an origin is the sender's own.
fn record_of(message: &Message, has_origin: bool) -> LogRecord {
    let mut attributes = vec![KeyValue::text("log.record.uid", &message.id)];
    let origin = if has_origin { Origin::of(&message.payload) } else { None };
    let line = match origin {
        Some(origin) => {
            attributes.extend(attributes_of(&origin));
            origin.bare_line().into_owned()
        }
        None => message.payload.clone(),
    };
    // The header of syslog precedes the origin of a unit, and follows that of a file.
    let severity_number = severity_of(without_file_origin(&message.payload));
    let body = match String::from_utf8(line) {
        Ok(text) => any_value::Value::Text(text),
        Err(error) => any_value::Value::Bytes(error.into_bytes()),
    };
    let time_unix_nano = message.time_us.saturating_mul(1000);
    let body = Some(AnyValue { value: Some(body) });
    LogRecord { time_unix_nano, severity_number, body, attributes, observed_time_unix_nano: time_unix_nano }
}

fn attributes_of(origin: &Origin<'_>) -> Vec<KeyValue> {
    let key = match origin.kind {
        Kind::File => "log.file.path",
        Kind::Unit => "systemd.unit",
    };
    let names = [(key, &*origin.name), ("container.name", origin.container.as_deref().unwrap_or_default())];
    let present = names.into_iter().filter(|(_, name)| !name.is_empty());
    present.map(|(key, name)| KeyValue::text(key, &String::from_utf8_lossy(name))).collect()
}

/// The severity of a line from a syslog input, as OpenTelemetry maps it; 0 for others.
fn severity_of(line: &[u8]) -> i32 {
    const OF_SYSLOG: [i32; 8] = [21, 19, 18, 17, 13, 10, 9, 5];
    let priority = line.strip_prefix(b"<").and_then(|rest| {
        let end = rest.iter().take(4).position(|byte| *byte == b'>')?;
        rest[end..].starts_with(b">1 ").then(|| std::str::from_utf8(&rest[..end]).ok()?.parse::<usize>().ok())?
    });
    priority.map_or(0, |priority| OF_SYSLOG[priority % 8])
}

impl SinkConnection for Otlp {
    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<Sent, SinkError>> {
        self.export(messages).boxed()
    }

    fn confirm(&mut self) -> BoxFuture<'_, Result<(), SinkError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn delivery(&self) -> Delivery {
        Delivery::Requests
    }

    fn confirm_every(&self) -> Duration {
        CONFIRM_EVERY
    }

    /// Requests open connections as they need them.
    fn idle(&mut self) -> BoxFuture<'_, SinkError> {
        std::future::pending().boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_becomes_attributes() {
        let payload = br#"[origin@32473 file="/%C3%A4.log" container="web"] {"a":1}"#.to_vec();
        let whole = any_value::Value::Text(String::from_utf8_lossy(&payload).into_owned());
        let message = Message { id: "7".into(), sequence: 7, time_us: 1, payload };
        let unchanged = record_of(&message, false);
        assert_eq!(unchanged.body, Some(AnyValue { value: Some(whole) }));
        assert_eq!(unchanged.attributes.len(), 1);

        let record = record_of(&message, true);
        assert_eq!(record.body, Some(AnyValue { value: Some(any_value::Value::Text(r#"{"a":1}"#.into())) }));
        let expected = [("log.record.uid", "7"), ("log.file.path", "/ä.log"), ("container.name", "web")];
        assert_eq!(record.attributes, expected.map(|(key, value)| KeyValue::text(key, value)));
    }

    #[test]
    fn header_values_may_be_utf8() {
        let headers = parse_headers("X-Scope-OrgID: Büro\n").unwrap();
        assert_eq!(headers["x-scope-orgid"].as_bytes(), "Büro".as_bytes());
    }

    #[test]
    fn only_answers_of_otlp_confirm() {
        let refused = |body: &[u8]| {
            let answer = Answer { status: StatusCode::OK, headers: HeaderMap::new(), body: body.into() };
            partial_success(&answer).map(|partial| partial.rejected_log_records)
        };
        for accepted in [&b""[..], b"\x0a\x00", b"{}", br#"{"partialSuccess":{}}"#] {
            assert_eq!(refused(accepted), Some(0), "{accepted:?}");
        }
        assert_eq!(refused(b"\x0a\x02\x08\x07"), Some(7));
        assert_eq!(refused(br#"{"partialSuccess":{"rejectedLogRecords":"7"}}"#), Some(7));
        for other in [&b"<html>"[..], b"OK", b"hi", br#"{"error":"log in"}"#] {
            assert_eq!(refused(other), None, "{other:?}");
        }
    }

    #[test]
    fn headers_and_severities_are_parsed() {
        let headers = parse_headers("Authorization: Bearer a:b\n\n x-key : 7\n").unwrap_or_default();
        assert_eq!(headers["authorization"], "Bearer a:b");
        assert_eq!(headers["x-key"], "7");
        assert!(parse_headers("secret").is_err());
        for (line, severity) in [("<34>1 x", 18), ("<14>1 x", 9), ("<34> x", 0), ("x", 0), ("<99999>1 x", 0), ("", 0)] {
            assert_eq!(severity_of(line.as_bytes()), severity, "{line}");
        }
    }
}
