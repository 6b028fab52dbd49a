//! NATS JetStream: publishes with acknowledgements, in the protocol's text format.
//!
//! Each message has a reply subject of its own, on which the stream acknowledges it once it is stored.
//! Without a stream for the subject the server reports that there are no responders, which is an error for
//! the operator to fix. A message that is too long for the server or the stream is reported separately,
//! because retrying cannot help. The credentials file holds `user:password`, a token, a user's key or a
//! `.creds` file.

use std::time::Duration;

use config_documents::schema::logd::Sink as Settings;
use config_documents::schema::values::HostPort;
use ec_daemon::client::silence::Activity;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf};

use super::connect::{CONNECT_TIMEOUT, Connector, Stream};
use super::nkey::Credentials;
use super::{Message, Sent, SinkConnection, SinkError};
use crate::path::Names;

/// The longest accepted line of the protocol; INFO has some hundred bytes.
const MAX_LINE_BYTES: u64 = 64 << 10;
/// The longest acknowledgement.
const MAX_REPLY_BYTES: usize = 1 << 20;
/// The error code of a stream for a message over its `max_msg_size`.
const TOO_LARGE: u64 = 10054;
/// Every message is acknowledged individually; a confirmation only adds a checkpoint, which costs the node
/// two syncs.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Nats {
    reader: BufReader<ReadHalf<Box<dyn Stream>>>,
    writer: WriteHalf<Box<dyn Stream>>,
    /// The incomplete line that is being read. It is stored here so that a dropped future loses nothing.
    line: Vec<u8>,
    inbox: String,
    subject: String,
    max_payload: usize,
}

/// Reads the INFO line of a server byte by byte, because TLS may begin right behind it.
async fn info(stream: &mut tokio::net::TcpStream) -> Result<Value, SinkError> {
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') {
        if line.len() as u64 >= MAX_LINE_BYTES {
            return Err(SinkError::Protocol("a line without an end".into()));
        }
        line.push(stream.read_u8().await?);
    }
    let line = String::from_utf8_lossy(&line).trim_end().to_owned();
    let info = line.strip_prefix("INFO ").and_then(|info| serde_json::from_str(info).ok());
    info.ok_or(SinkError::Protocol(line))
}

impl Nats {
    /// Connects. With `tls` an unencrypted connection is an error.
    pub(super) async fn connect(
        address: &HostPort,
        tls: bool,
        connector: &Connector<'_>,
        settings: &Settings,
        names: &Names,
    ) -> Result<Self, SinkError> {
        let connecting = async {
            let mut stream = connector.plain(address).await?;
            let info = info(&mut stream).await?;
            let stream: Box<dyn Stream> = match tls || info["tls_required"] == true {
                true => connector.secure(stream, address).await?,
                false => Box::new(stream),
            };
            // A random inbox, so that no other client receives the acknowledgements.
            let (reader, writer) = tokio::io::split(stream);
            let mut random = [0; 12];
            getrandom::fill(&mut random).map_err(|error| SinkError::Protocol(error.to_string()))?;
            let mut nats = Self {
                reader: BufReader::new(reader),
                writer,
                line: Vec::new(),
                inbox: format!("_INBOX.{}", hex::encode(random)),
                subject: subject_of(settings, names),
                max_payload: limit_of(&info).unwrap_or(1 << 20),
            };
            nats.handshake(connector, info["nonce"].as_str()).await?;
            Ok(nats)
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| SinkError::Timeout)?
    }

    async fn handshake(&mut self, connector: &Connector<'_>, nonce: Option<&str>) -> Result<(), SinkError> {
        let mut connect = json!({
            "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "echo": false,
            // With it, the server reports the limits of the account, which may be below its own.
            "protocol": 1,
            "lang": "rust", "version": env!("CARGO_PKG_VERSION"), "name": format!("eccluster-logd-{}", connector.sink),
        });
        if let Some(secret) = connector.credentials().await? {
            Credentials::parse(&secret)?.add_to(&mut connect, nonce)?;
        }
        // The server reports the account's limits between its answers to the first two pings.
        let hello = format!("CONNECT {connect}\r\nSUB {}.* 1\r\nPING\r\nPING\r\n", self.inbox);
        self.write(hello.as_bytes()).await?;
        for _ in 0..2 {
            while self.line().await? != "PONG" {}
        }
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), SinkError> {
        self.writer.write_all(bytes).await?;
        Ok(self.writer.flush().await?)
    }

    /// Returns the next line, but serves pings and skips informational ones. An error of the server is an
    /// error.
    async fn line(&mut self) -> Result<String, SinkError> {
        loop {
            let line = line_of(&mut self.reader, &mut self.line).await?;
            match line.as_str() {
                "PING" => self.write(b"PONG\r\n").await?,
                "+OK" => {}
                _ if line.starts_with("INFO ") => self.max_payload = max_payload_of(&line).unwrap_or(self.max_payload),
                _ if line.starts_with("-ERR") => return Err(SinkError::Protocol(line)),
                _ => return Ok(line),
            }
        }
    }

    /// Publishes the messages up to one that is too long, and waits until each is stored.
    async fn publish(&mut self, messages: &[Message]) -> Result<Sent, SinkError> {
        let (mut out, mut sent, mut result) = (Vec::new(), 0, Sent::All);
        for message in messages {
            let header = format!("NATS/1.0\r\nNats-Msg-Id: {}\r\n\r\n", message.id);
            let total = header.len() + message.payload.len();
            if total > self.max_payload {
                let reason = format!("{total} bytes with its header, the server's max_payload is {}", self.max_payload);
                result = Sent::Before { count: sent, reason };
                break;
            }
            let (subject, inbox, header_bytes) = (&self.subject, &self.inbox, header.len());
            let head = format!("HPUB {subject} {inbox}.{sent} {header_bytes} {total}\r\n{header}");
            out.extend_from_slice(head.as_bytes());
            out.extend_from_slice(&message.payload);
            out.extend_from_slice(b"\r\n");
            sent += 1;
        }
        // Send and receive concurrently: otherwise both sides could block on full socket buffers.
        let Self { reader, writer, line, max_payload, .. } = self;
        let activity = Activity::default();
        let sending = async {
            activity.watch(&mut *writer).write_all(&out).await?;
            Ok::<_, SinkError>(writer.flush().await?)
        };
        let receiving = async {
            let (mut waiting, mut pings) = (sent, 0);
            while waiting > 0 {
                let reply = activity.limit(CONNECT_TIMEOUT, reply(reader, line));
                match reply.await.map_err(|_| SinkError::Timeout)?? {
                    Reply::Stored => waiting -= 1,
                    Reply::TooLarge { index, reason } => {
                        waiting -= 1;
                        let before = matches!(result, Sent::Before { count: known, .. } if known <= index);
                        if !before {
                            result = Sent::Before { count: index, reason };
                        }
                    }
                    Reply::Ping => pings += 1,
                    Reply::Limit(bytes) => *max_payload = bytes,
                    Reply::Ignored => {}
                }
            }
            Ok::<usize, SinkError>(pings)
        };
        let ((), pings) = tokio::try_join!(sending, receiving)?;
        self.write("PONG\r\n".repeat(pings).as_bytes()).await?;
        Ok(result)
    }
}

impl SinkConnection for Nats {
    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<Sent, SinkError>> {
        self.publish(messages).boxed()
    }

    fn confirm(&mut self) -> BoxFuture<'_, Result<(), SinkError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn confirm_every(&self) -> Duration {
        CONFIRM_EVERY
    }

    fn idle(&mut self) -> BoxFuture<'_, SinkError> {
        async {
            match self.line().await {
                Ok(line) => SinkError::Protocol(line),
                Err(error) => error,
            }
        }
        .boxed()
    }
}

/// Renders the subject. Dots in names are replaced, because they separate the tokens of a subject.
fn subject_of(settings: &Settings, names: &Names) -> String {
    let word = |name: &str| name.replace('.', "_");
    let subject = settings.subject.replace("%{l}", &word(&names.log));
    subject.replace("%{n}", &word(&names.node)).replace("%{s}", &word(&names.subcluster))
}

/// Reads the next line, without its end. If this is dropped, the partial line stays in `line`.
async fn line_of(reader: &mut (impl tokio::io::AsyncBufRead + Unpin), line: &mut Vec<u8>) -> Result<String, SinkError> {
    let remaining = MAX_LINE_BYTES.saturating_sub(line.len() as u64);
    reader.take(remaining).read_until(b'\n', line).await?;
    match line.last() {
        Some(b'\n') => Ok(String::from_utf8_lossy(&std::mem::take(line)).trim_end().to_owned()),
        _ if line.len() as u64 >= MAX_LINE_BYTES => Err(SinkError::Protocol("a line without an end".into())),
        _ => Err(SinkError::Io(std::io::ErrorKind::UnexpectedEof.into())),
    }
}

enum Reply {
    Stored,
    /// The stream's limit (`max_msg_size`) is below the server's.
    TooLarge {
        index: usize,
        reason: String,
    },
    Ping,
    /// The server's `max_payload` changed.
    Limit(usize),
    Ignored,
}

/// Reads the next reply while acknowledgements are pending.
async fn reply(reader: &mut (impl tokio::io::AsyncBufRead + Unpin), line: &mut Vec<u8>) -> Result<Reply, SinkError> {
    let line = line_of(reader, line).await?;
    let words: Vec<&str> = line.split(' ').collect();
    match words[..] {
        ["PING"] => Ok(Reply::Ping),
        ["PONG" | "+OK"] => Ok(Reply::Ignored),
        ["INFO", ..] => Ok(max_payload_of(&line).map_or(Reply::Ignored, Reply::Limit)),
        ["MSG" | "HMSG", .., bytes] => {
            let bytes = bytes.parse().ok().filter(|bytes| *bytes <= MAX_REPLY_BYTES);
            let bytes: usize = bytes.ok_or_else(|| SinkError::Protocol(line.clone()))?;
            // Including the line break behind it.
            let mut body = vec![0; bytes + 2];
            reader.read_exact(&mut body).await?;
            // The reply subject ends with the message's index.
            let index = words[1].rsplit('.').next().and_then(|index| index.parse().ok());
            stored(&body[..bytes], index.ok_or_else(|| SinkError::Protocol(line.clone()))?)
        }
        _ => Err(SinkError::Protocol(line)),
    }
}

/// The `max_payload` of an INFO line.
fn max_payload_of(line: &str) -> Option<usize> {
    limit_of(&serde_json::from_str(line.strip_prefix("INFO ")?).ok()?)
}

fn limit_of(info: &Value) -> Option<usize> {
    usize::try_from(info["max_payload"].as_u64()?).ok()
}

fn stored(body: &[u8], index: usize) -> Result<Reply, SinkError> {
    if body.starts_with(b"NATS/1.0 503") {
        return Err(SinkError::Refused("no stream takes this subject".into()));
    }
    let reply: Value = serde_json::from_slice(body)
        .map_err(|_| SinkError::Protocol(String::from_utf8_lossy(body).chars().take(200).collect()))?;
    match reply["error"]["description"].as_str() {
        Some(error) if reply["error"]["err_code"] == TOO_LARGE => {
            Ok(Reply::TooLarge { index, reason: error.to_owned() })
        }
        Some(error) => Err(SinkError::Refused(error.to_owned())),
        None if reply["stream"].is_string() => Ok(Reply::Stored),
        None => Err(SinkError::Protocol(reply.to_string())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn replies_of_a_stream_are_parsed() {
        assert!(matches!(stored(br#"{"stream":"LOGS","seq":7,"duplicate":true}"#, 0), Ok(Reply::Stored)));
        let refused = stored(br#"{"error":{"code":503,"description":"insufficient resources"}}"#, 0).err().unwrap();
        assert!(refused.to_string().contains("insufficient resources"));
        let no_stream = stored(b"NATS/1.0 503\r\n\r\n", 0).err().unwrap();
        assert!(no_stream.to_string().contains("no stream"));
        assert!(stored(b"hello", 0).is_err());
        let long = br#"{"error":{"code":400,"err_code":10054,"description":"message size exceeds maximum allowed"}}"#;
        assert!(matches!(stored(long, 3), Ok(Reply::TooLarge { index: 3, .. })));
    }

    #[tokio::test]
    async fn partial_line_survives_a_dropped_read() {
        let (mut server, client) = tokio::io::duplex(64);
        let (mut reader, mut line) = (BufReader::new(client), Vec::new());
        server.write_all(b"PI").await.unwrap();
        tokio::select! {
            biased;
            _ = line_of(&mut reader, &mut line) => panic!("half a line"),
            () = tokio::task::yield_now() => {}
        }
        server.write_all(b"NG\r\nPONG\r\n").await.unwrap();
        assert_eq!(line_of(&mut reader, &mut line).await.unwrap(), "PING");
        assert_eq!(line_of(&mut reader, &mut line).await.unwrap(), "PONG");
        drop(server);
        assert!(line_of(&mut reader, &mut line).await.is_err());
    }
}
