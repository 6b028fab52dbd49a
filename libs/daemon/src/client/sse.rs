//! Server-sent events: a parser with limits, and a stream that reconnects and resumes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{ApiClient, Call, Reply};
use crate::identity::Identity;
use ec_wire::backoff::Backoff;
use ec_wire::epoch::X_EPOCH;
use ec_wire::{ANSWER_LIMIT_BYTES, ClientError};

/// The longest event. Most have a few kilobytes; the answer of a node's program may be much longer.
const EVENT_LIMIT_BYTES: usize = ANSWER_LIMIT_BYTES + (1 << 20);
/// The time without any data after which a server that promises no heartbeat is considered dead.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The header in which a server promises more frequent comments: their interval in seconds.
pub const X_HEARTBEAT: &str = "x-heartbeat";
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);

/// A server-sent event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SseEvent {
    /// The next connection resumes after this id.
    pub id: Option<String>,
    /// The type; empty means `message`.
    pub event: String,
    /// The lines of data, joined by newlines.
    pub data: String,
}

/// Parses events by the rules of the HTML standard.
#[derive(Debug, Default)]
pub struct SseParser {
    line: Vec<u8>,
    event: SseEvent,
    has_data: bool,
    /// The last byte was a `\r`; a `\n` that follows belongs to the same line end.
    after_cr: bool,
    started: bool,
    retry: Option<Duration>,
}

/// An event exceeds the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an event is longer than {EVENT_LIMIT_BYTES} bytes")]
pub struct EventTooLong;

impl SseParser {
    /// Parses more bytes and appends the completed events to `events`.
    pub fn push(&mut self, bytes: &[u8], events: &mut Vec<SseEvent>) -> Result<(), EventTooLong> {
        let mut rest = bytes;
        while let Some(first) = rest.first() {
            if std::mem::take(&mut self.after_cr) && *first == b'\n' {
                rest = &rest[1..];
                continue;
            }
            let end = rest.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let (line, after) = rest.split_at(end.unwrap_or(rest.len()));
            self.line.extend_from_slice(line);
            if self.line.len() + self.event.data.len() > EVENT_LIMIT_BYTES {
                return Err(EventTooLong);
            }
            let Some((ending, after)) = after.split_first() else { break };
            self.after_cr = *ending == b'\r';
            self.end_line(events);
            rest = after;
        }
        Ok(())
    }

    /// The delay before a reconnect that the server requested.
    pub fn retry(&self) -> Option<Duration> {
        self.retry
    }

    fn end_line(&mut self, events: &mut Vec<SseEvent>) {
        let line = std::mem::take(&mut self.line);
        let line = String::from_utf8_lossy(&line);
        let line = if self.started { &*line } else { line.trim_start_matches('\u{feff}') };
        self.started = true;
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            if std::mem::take(&mut self.has_data) {
                events.push(event);
            }
            return;
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.trim_prefix(' ');
        match field {
            "data" => {
                if std::mem::replace(&mut self.has_data, true) {
                    self.event.data.push('\n');
                }
                self.event.data.push_str(value);
            }
            "event" => self.event.event = value.into(),
            "id" if !value.contains('\0') => self.event.id = Some(value.into()),
            "retry" => self.retry = value.parse().ok().map(Duration::from_millis).or(self.retry),
            // Comments (an empty field name) and unknown fields.
            _ => {}
        }
    }
}

/// An item of an [`EventStream`].
#[derive(Debug)]
pub enum Incoming {
    /// A server accepted the connection; all events after the last one will follow.
    Connected,
    Event(SseEvent),
    /// The connection broke or failed; the next call reconnects after a delay.
    Lost(ClientError),
}

/// An endless event stream. Not `Clone`, because it has the position of one client.
#[derive(Debug)]
pub struct EventStream {
    client: ApiClient,
    path: String,
    last_event_id: Option<String>,
    /// The epoch that `last_event_id` belongs to, if it is known.
    epoch: Option<u64>,
    state: State,
    /// The identity with which the stream was opened. The stream does not outlast a CA of it.
    opened_with: Option<Arc<Identity>>,
    backoff: Backoff,
    reconnect_delay: Option<Duration>,
}

#[derive(Debug)]
enum State {
    Idle,
    Open { reply: Box<Reply>, epoch: u64, parser: SseParser, ready: std::collections::VecDeque<SseEvent> },
}

impl EventStream {
    pub(super) fn new(client: ApiClient, path: String, last_event_id: Option<String>) -> Self {
        let (state, backoff) = (State::Idle, Backoff::default());
        Self { client, path, last_event_id, epoch: None, state, opened_with: None, backoff, reconnect_delay: None }
    }

    /// Says in which epoch the client has learnt the id that the stream resumes after.
    pub fn in_epoch(mut self, epoch: u64) -> Self {
        self.epoch = Some(epoch);
        self
    }

    /// The epoch of the last event; `None` before the first, unless [`in_epoch`](Self::in_epoch) said it.
    pub fn epoch(&self) -> Option<u64> {
        self.epoch
    }

    /// The next connection resumes after this id.
    pub fn last_event_id(&self) -> Option<&str> {
        self.last_event_id.as_deref()
    }

    /// Waits for the next event and reconnects as often as necessary. Returns an error only for a refusal
    /// that a retry cannot change (not found, not allowed).
    pub async fn next_event(&mut self) -> Result<SseEvent, ClientError> {
        loop {
            match self.next().await? {
                Incoming::Event(event) => return Ok(event),
                Incoming::Connected => {}
                Incoming::Lost(error) => tracing::debug!(path = %self.path, %error, "event stream lost"),
            }
        }
    }

    /// The next item. After an error, another call retries after a delay.
    ///
    /// Cancel safe.
    pub async fn next(&mut self) -> Result<Incoming, ClientError> {
        if let State::Idle = self.state {
            if let Some(wait) = self.reconnect_delay {
                tokio::time::sleep(wait).await;
                self.reconnect_delay = None;
            }
            return self.connect().await;
        }
        loop {
            let State::Open { reply, epoch, parser, ready } = &mut self.state else { return self.connect().await };
            if let Some(event) = ready.pop_front() {
                if let Some(id) = &event.id {
                    self.last_event_id = Some(id.clone());
                    // Epochs never go back.
                    self.epoch = self.epoch.max(Some(*epoch));
                }
                self.backoff.reset();
                return Ok(Incoming::Event(event));
            }
            let heartbeat_s = reply.header(X_HEARTBEAT).and_then(|text| text.parse::<u16>().ok());
            let silence = heartbeat_s.map_or(SILENCE_TIMEOUT, |seconds| Duration::from_secs(3 * u64::from(seconds)));
            let read = tokio::select! {
                biased;
                () = self.client.credentials().until_ca_ends(self.opened_with.as_deref()) => None,
                read = tokio::time::timeout(silence, reply.chunk()) => Some(read),
            };
            let Some(read) = read else {
                // The server has not failed, so the caller sees only the new connection.
                self.state = State::Idle;
                return self.connect().await;
            };
            let error = match read {
                Ok(Ok(Some(bytes))) => match parse(parser, &bytes) {
                    Ok(events) => {
                        ready.extend(events);
                        continue;
                    }
                    Err(error) => ClientError::answer(reply.server(), error),
                },
                Ok(Ok(None)) => ClientError::answer(reply.server(), "the event stream ended"),
                Ok(Err(error)) => error,
                Err(_) => ClientError::TimedOut { server: reply.server().clone(), after: silence },
            };
            // The first reconnect ignores the server's delay, because another server may be available.
            let requested = if self.backoff.failures() == 0 { None } else { parser.retry() };
            self.state = State::Idle;
            return Ok(self.lost(error, requested));
        }
    }

    async fn connect(&mut self) -> Result<Incoming, ClientError> {
        let mut call = Call::get(&self.path).header("accept", "text/event-stream").streaming(HEAD_TIMEOUT);
        if let Some(id) = &self.last_event_id {
            call = call.header("last-event-id", id);
        }
        if let Some(epoch) = self.epoch {
            call = call.header(X_EPOCH, &epoch.to_string());
        }
        self.opened_with = self.client.credentials().identity();
        match self.client.send(call).await {
            Ok(reply) if is_event_stream(&reply) => {
                let ready = std::collections::VecDeque::new();
                let epoch = reply.header(X_EPOCH).and_then(|text| text.parse().ok()).unwrap_or(0);
                self.state = State::Open { reply: Box::new(reply), epoch, parser: SseParser::default(), ready };
                Ok(Incoming::Connected)
            }
            Ok(reply) => {
                self.reconnect_delay = Some(self.backoff.next_delay());
                Err(ClientError::answer(reply.server(), "it is not an event stream"))
            }
            Err(error) if error.is_temporary() => {
                let requested = error.api().and_then(|error| error.retry_after);
                Ok(self.lost(error, requested))
            }
            Err(error) => {
                self.reconnect_delay = Some(self.backoff.next_delay());
                Err(error)
            }
        }
    }

    fn lost(&mut self, error: ClientError, requested: Option<Duration>) -> Incoming {
        let own = self.backoff.next_delay();
        // The server may request a longer delay than ours, up to a minute, but not a shorter one.
        self.reconnect_delay =
            Some(requested.map_or(own, |requested| requested.clamp(own, own.max(Duration::from_secs(60)))));
        Incoming::Lost(error)
    }
}

fn parse(parser: &mut SseParser, bytes: &Bytes) -> Result<Vec<SseEvent>, EventTooLong> {
    let mut events = Vec::new();
    parser.push(bytes, &mut events)?;
    Ok(events)
}

fn is_event_stream(reply: &Reply) -> bool {
    reply.header("content-type").is_some_and(|kind| kind.starts_with("text/event-stream"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn whole(text: &str) -> Vec<SseEvent> {
        let mut events = Vec::new();
        SseParser::default().push(text.as_bytes(), &mut events).unwrap();
        events
    }

    fn event(id: Option<&str>, kind: &str, data: &str) -> SseEvent {
        SseEvent { id: id.map(Into::into), event: kind.into(), data: data.into() }
    }

    #[test]
    fn events_parse_with_comments_and_all_line_ends() {
        let events =
            whole("\u{feff}: hello\nid: 7\nevent:target\ndata: a\ndata:b\r\n\r\nid: 8\rdata\r\r: x\n\nid: 9\n\n");
        assert_eq!(events, [event(Some("7"), "target", "a\nb"), event(Some("8"), "", "")]);
        assert_eq!(whole("data: cut off\n"), []);
    }

    #[test]
    fn retry_is_parsed_and_long_event_refused() {
        let mut parser = SseParser::default();
        parser.push(b"retry: 250\nretry: soon\n", &mut Vec::new()).unwrap();
        assert_eq!(parser.retry(), Some(Duration::from_millis(250)));
        let flood = vec![b'x'; EVENT_LIMIT_BYTES + 1];
        assert_eq!(parser.push(&flood, &mut Vec::new()), Err(EventTooLong));
    }

    proptest! {
        #[test]
        fn result_is_independent_of_packet_boundaries(text in "(data|id|event|:|: |x|é|\r|\n|\r\n){0,40}", cuts in prop::collection::vec(0usize..80, 0..8)) {
            let bytes = text.as_bytes();
            let mut parser = SseParser::default();
            let mut events = Vec::new();
            let mut from = 0;
            let mut cuts: Vec<_> = cuts.into_iter().map(|cut| cut.min(bytes.len())).collect();
            cuts.sort_unstable();
            for cut in cuts.into_iter().chain([bytes.len()]) {
                parser.push(&bytes[from..cut], &mut events).unwrap();
                from = cut;
            }
            prop_assert_eq!(events, whole(&text));
        }
    }
}
