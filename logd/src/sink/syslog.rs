//! Syslog over TLS (RFC 5425): octet-counted messages in the format of RFC 5424.
//!
//! The protocol has no acknowledgements, but the end of a connection can serve as one: this side closes its
//! half, and the receiver closes the other half once it has read everything. A receiver that died with unread
//! data resets the connection instead. Therefore the connection is replaced every few seconds, and a
//! checkpoint follows its orderly end. What a receiver has read but not stored is beyond this guarantee, so
//! it should have a disk queue.
//!
//! Some receivers (rsyslog with GnuTLS) end TCP without ending TLS, which looks like a process that was
//! killed after it had read everything. Only a receiver that does so twice in a row is taken for one of them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use config_documents::schema::values::HostPort;
use ec_daemon::client::silence::Activity;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::connect::{Connector, Stream};
use super::{Message, Sent, SinkConnection, SinkError};
use crate::path::{Names, rfc3339_local};

/// Each confirmation costs a TLS handshake with a receiver that hundreds of nodes may use.
const CONFIRM_EVERY: Duration = Duration::from_secs(5);
/// The timeout of a write, and of the receiver's orderly end.
const TIMEOUT: Duration = Duration::from_secs(60);
/// User-level, informational: the priority of lines that have none.
const PRIORITY: &str = "<14>1";

/// Connections in a row that the receiver ended without ending TLS.
#[derive(Debug, Default)]
pub(super) struct TlsEnds(AtomicU32);

impl TlsEnds {
    /// Evaluates the end of a connection. True if everything has arrived.
    fn is_orderly(&self, has_tls_end: bool) -> bool {
        if has_tls_end {
            self.0.store(0, Relaxed);
        }
        has_tls_end || self.0.fetch_add(1, Relaxed) > 0
    }
}

pub(super) struct Syslog {
    stream: Box<dyn Stream>,
    names: Names,
    out: Vec<u8>,
    /// Closed in order; the next records need another connection.
    ended: bool,
    activity: Activity,
    tls_ends: Arc<TlsEnds>,
}

impl Syslog {
    pub(super) async fn connect(
        address: &HostPort,
        connector: &Connector<'_>,
        names: &Names,
        tls_ends: Arc<TlsEnds>,
    ) -> Result<Self, SinkError> {
        let stream = connector.secure(connector.plain(address).await?, address).await?;
        Ok(Self {
            stream,
            names: names.clone(),
            out: Vec::new(),
            ended: false,
            activity: Activity::default(),
            tls_ends,
        })
    }

    async fn send_all(&mut self, messages: &[Message]) -> Result<(), SinkError> {
        self.out.clear();
        for message in messages {
            frame(message, &self.names, &mut self.out);
        }
        let sending = async {
            self.activity.watch(&mut self.stream).write_all(&self.out).await?;
            self.stream.flush().await
        };
        Ok(self.activity.limit(TIMEOUT, sending).await.map_err(|_| SinkError::Timeout)??)
    }

    /// Closes this side and waits until the receiver closes the other, after the last byte.
    async fn end(&mut self) -> Result<(), SinkError> {
        let ending = async {
            self.stream.shutdown().await?;
            loop {
                match self.stream.read(&mut [0; 512]).await {
                    Ok(0) => return Ok(true),
                    // Receivers send no data. If one does, it is not the end.
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
                    Err(error) => return Err(error),
                }
            }
        };
        let has_tls_end = self.activity.limit(TIMEOUT, ending).await.map_err(|_| SinkError::Timeout)??;
        if self.tls_ends.is_orderly(has_tls_end) { Ok(()) } else { Err(SinkError::NoTlsEnd) }
    }
}

impl SinkConnection for Syslog {
    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<Sent, SinkError>> {
        self.send_all(messages).map_ok(|()| Sent::All).boxed()
    }

    fn confirm(&mut self) -> BoxFuture<'_, Result<(), SinkError>> {
        async {
            self.ended = true;
            self.end().await
        }
        .boxed()
    }

    fn is_spent(&self) -> bool {
        self.ended
    }

    fn confirm_every(&self) -> Duration {
        CONFIRM_EVERY
    }

    fn idle(&mut self) -> BoxFuture<'_, SinkError> {
        async {
            loop {
                match self.stream.read(&mut [0; 512]).await {
                    Ok(0) => return SinkError::Io(io::ErrorKind::UnexpectedEof.into()),
                    Ok(_) => {}
                    Err(error) => return error.into(),
                }
            }
        }
        .boxed()
    }
}

/// Appends an octet-counted message. A line that is an RFC 5424 message stays as it is.
fn frame(message: &Message, names: &Names, out: &mut Vec<u8>) {
    if is_rfc5424(&message.payload) {
        out.extend_from_slice(format!("{} ", message.payload.len()).as_bytes());
    } else {
        let (time, node, log) = (rfc3339_local(message.time_us), &names.node, &names.log);
        // RFC 5424 limits the application name to 48 characters.
        let log: String = log.chars().take(48).collect();
        let head = format!("{PRIORITY} {time} {node} {log} - - - ");
        out.extend_from_slice(format!("{} {head}", head.len() + message.payload.len()).as_bytes());
    }
    out.extend_from_slice(&message.payload);
}

/// True for `<PRI>1 `, with which lines from syslog inputs begin.
fn is_rfc5424(line: &[u8]) -> bool {
    let Some(rest) = line.strip_prefix(b"<") else { return false };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    (1..=3).contains(&digits) && rest[digits..].starts_with(b">1 ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lines_are_framed_and_messages_kept() {
        let names = Names { log: "mainlog".into(), node: "n1".into(), subcluster: "east".into() };
        let framed = |payload: &str| {
            let message = Message { id: String::new(), sequence: 1, time_us: 1_000_000, payload: payload.into() };
            let mut out = Vec::new();
            frame(&message, &names, &mut out);
            let text = String::from_utf8(out).unwrap();
            let (length, rest) = text.split_once(' ').unwrap();
            assert_eq!(length.parse::<usize>().unwrap(), rest.len());
            rest.to_owned()
        };
        assert_eq!(framed("<34>1 2026-01-02T03:04:05Z h a - - - x"), "<34>1 2026-01-02T03:04:05Z h a - - - x");
        for plain in ["hello", "<34>2 x", "<>1 x", "<3456>1 x", ""] {
            let made = framed(plain);
            assert!(made.starts_with("<14>1 19") && made.ends_with(&format!(" n1 mainlog - - - {plain}")), "{made}");
        }
    }
}
