//! Object stores with the protocol of S3: compressed objects of JSON lines, partitioned by log and day.
//!
//! ```text
//! PREFIX/log=LOG/day=2026-12-18/NODE-NUMBER-JOURNAL.jsonl.gz     {"time","node","line","id"} per line
//! ```
//! An object is named after its first record, and a checkpoint follows each one. What is sent again after a failure
//! begins with the same record, so it replaces the object that the store may have already. A line that is not UTF-8
//! also has `line_base64`, with its bytes.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use config_documents::schema::logd::{HttpUrl, Sink as Settings};
use ec_wire::sync::blocking;
use flate2::write::GzEncoder;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use md5::{Digest as _, Md5};
use rusty_s3::actions::{PutObject, S3Action as _};
use rusty_s3::{Bucket, Credentials, UrlStyle};

use super::connect::Connector;
use super::{Delivery, Message, Sent, SinkConnection, SinkError, http};
use crate::path::{Names, rfc3339_local};

/// The size of an object before compression: it is kept in memory, a tenth of that.
const OBJECT_BYTES: usize = 64 << 20;
/// How long a signature is valid. The clocks of node and store may differ by some minutes.
const VALID_FOR: Duration = Duration::from_secs(900);

pub(super) struct ObjectStore {
    http: reqwest::Client,
    bucket: Bucket,
    credentials: Option<Credentials>,
    prefix: String,
    names: Names,
    every: Duration,
    timeout: Duration,
    limits: Arc<Limits>,
    object: Option<Object>,
    /// Kept until the store has it.
    upload: Option<Upload>,
}

/// The sizes, before compression, that a store or its proxy has refused as too large.
pub(super) struct Limits {
    object_bytes: AtomicUsize,
    line_bytes: AtomicUsize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { object_bytes: OBJECT_BYTES.into(), line_bytes: usize::MAX.into() }
    }
}

/// A complete object.
struct Upload {
    key: String,
    content: Bytes,
    /// In Base64. Buckets with Object Lock require a checksum, and this is the one that all stores know.
    md5: String,
    size: Size,
}

/// What an object has, before compression.
#[derive(Clone, Copy, Default)]
struct Size {
    lines: usize,
    bytes: usize,
}

/// The object that is being filled.
struct Object {
    name: String,
    /// The date of its lines, as the store's partition.
    day: String,
    content: GzEncoder<Vec<u8>>,
    size: Size,
}

impl ObjectStore {
    pub(super) async fn open(
        url: &HttpUrl,
        connector: &Connector<'_>,
        settings: &Settings,
        names: &Names,
        limits: Arc<Limits>,
    ) -> Result<Self, SinkError> {
        let (bucket, prefix) = url.path.split_once('/').unwrap_or((&url.path, ""));
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let endpoint = HttpUrl { path: String::new(), ..url.clone() }.to_string();
        let endpoint = endpoint.parse().map_err(|_| SinkError::Protocol(endpoint))?;
        let bucket = Bucket::new(endpoint, UrlStyle::Path, bucket.to_owned(), settings.region.clone());
        let bucket = bucket.map_err(|error| SinkError::Protocol(error.to_string()))?;
        let credentials = match connector.credentials().await? {
            Some(text) => Some(parse_credentials(&text)?),
            None => None,
        };
        let http = http::client(url, connector).await?;
        let (names, every, timeout) = (names.clone(), settings.every.get(), settings.timeout.get());
        Ok(Self { http, bucket, credentials, prefix, names, every, timeout, limits, object: None, upload: None })
    }

    /// Adds records to the object, until that is complete.
    async fn add(&mut self, messages: &[Message]) -> Result<Sent, SinkError> {
        let (mut object, names, messages) = (self.object.take(), self.names.clone(), messages.to_vec());
        let (object_bytes, line_bytes) = (self.limits.object_bytes.load(Relaxed), self.limits.line_bytes.load(Relaxed));
        let filled = blocking(move || {
            for (count, message) in messages.iter().enumerate() {
                let (line, time) = (line_of(message, &names), rfc3339_local(message.time_us));
                if line.len() >= line_bytes {
                    let reason = format!("the store has refused an object of {line_bytes} bytes as too large");
                    return Ok((object, Sent::Before { count, reason }));
                }
                let is_complete = |open: &Object| open.day != time[..10] || open.size.bytes + line.len() > object_bytes;
                if object.as_ref().is_some_and(is_complete) {
                    return Ok((object, Sent::Part { count }));
                }
                object.get_or_insert_with(|| Object::new(message, time[..10].into(), &names)).add(&line)?;
            }
            Ok::<_, std::io::Error>((object, Sent::All))
        });
        let sent;
        (self.object, sent) = filled.await??;
        Ok(sent)
    }

    /// Uploads the object. After an error the call can be repeated.
    async fn store(&mut self) -> Result<(), SinkError> {
        if let Some(object) = self.object.take() {
            let key = format!("{}log={}/day={}/{}", self.prefix, self.names.log, object.day, object.name);
            self.upload = Some(blocking(move || object.finish(key)).await??);
        }
        let Some(upload) = &self.upload else { return Ok(()) };
        let mut action = PutObject::new(&self.bucket, self.credentials.as_ref(), &upload.key);
        action.headers_mut().insert("content-md5", &upload.md5);
        let request = self.http.put(action.sign(VALID_FOR));
        let request = request.header("content-type", "application/gzip").header("content-md5", &upload.md5);
        let answer = http::send(request, upload.content.clone(), self.timeout).await?;
        if answer.status.is_success() {
            self.upload = None;
            return Ok(());
        }
        // The next connection makes smaller objects, or saves the line aside.
        if answer.status.as_u16() == 413 || error_of(&answer.body).starts_with("EntityTooLarge") {
            match upload.size {
                Size { lines: 1, bytes } => self.limits.line_bytes.store(bytes, Relaxed),
                Size { bytes, .. } => self.limits.object_bytes.store(bytes / 2, Relaxed),
            }
        }
        Err(answer.refusal(error_of))
    }
}

impl Object {
    fn new(first: &Message, day: String, names: &Names) -> Self {
        let journal = first.id.rsplit_once('-').map_or("", |(journal, _)| journal);
        let name = format!("{}-{:012}-{journal}.jsonl.gz", names.node, first.sequence);
        Self { name, day, content: GzEncoder::new(Vec::new(), flate2::Compression::default()), size: Size::default() }
    }

    fn add(&mut self, line: &str) -> std::io::Result<()> {
        self.size = Size { lines: self.size.lines + 1, bytes: self.size.bytes + line.len() };
        self.content.write_all(line.as_bytes())
    }

    fn finish(self, key: String) -> std::io::Result<Upload> {
        let content = Bytes::from(self.content.finish()?);
        Ok(Upload { key, md5: BASE64.encode(Md5::digest(&content)), content, size: self.size })
    }
}

/// A record as a line of JSON.
fn line_of(message: &Message, names: &Names) -> String {
    let mut line = serde_json::json!({
        "time": rfc3339_local(message.time_us),
        "node": names.node,
        "line": String::from_utf8_lossy(&message.payload),
        "id": message.id,
    });
    if std::str::from_utf8(&message.payload).is_err() {
        line["line_base64"] = BASE64.encode(&message.payload).into();
    }
    format!("{line}\n")
}

/// `KEY:SECRET` or `KEY:SECRET:TOKEN`.
fn parse_credentials(text: &str) -> Result<Credentials, SinkError> {
    let mut parts = text.splitn(3, ':').map(str::trim).filter(|part| !part.is_empty());
    let (Some(key), Some(secret)) = (parts.next(), parts.next()) else {
        return Err(SinkError::Credentials("expected ACCESS_KEY:SECRET_KEY"));
    };
    Ok(match parts.next() {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// Code and message of the store's XML document.
fn error_of(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let field = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        rest.split_once(&format!("</{name}>")).map(|(value, _)| value.to_owned())
    };
    match (field("Code"), field("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        _ => text.into_owned(),
    }
}

impl SinkConnection for ObjectStore {
    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<Sent, SinkError>> {
        self.add(messages).boxed()
    }

    fn confirm(&mut self) -> BoxFuture<'_, Result<(), SinkError>> {
        self.store().boxed()
    }

    fn delivery(&self) -> Delivery {
        Delivery::Objects
    }

    fn confirm_every(&self) -> Duration {
        self.every
    }

    /// There is no connection between two objects.
    fn idle(&mut self) -> BoxFuture<'_, SinkError> {
        std::future::pending().boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_and_credentials_are_parsed() {
        let body = b"<?xml version=\"1.0\"?><Error><Code>NoSuchBucket</Code><Message>It is not there</Message></Error>";
        assert_eq!(error_of(body), "NoSuchBucket: It is not there");
        assert_eq!(error_of(b"busy"), "busy");
        let parsed = parse_credentials("key:secret:to:ken").ok();
        assert_eq!(parsed.as_ref().and_then(Credentials::token), Some("to:ken"));
        assert!(parse_credentials("key").is_err() && parse_credentials("key:").is_err());
    }
}
