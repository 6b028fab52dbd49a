//! Requests, before a server is selected for them.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONNECTION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use reqwest::Body;
use serde::Serialize;

use super::REQUEST_TIMEOUT;
use super::silence::{Activity, PIECE_BYTES};
use ec_wire::{ClientError, IDEMPOTENCY_KEY};

/// The body of a request.
#[derive(Debug, Default)]
pub enum Payload {
    #[default]
    Empty,
    /// Can be sent to several servers.
    Bytes(Bytes),
    /// Can be sent only once.
    Stream(Option<Body>),
}

/// A request that is not bound to a server.
#[derive(Debug)]
pub struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) headers: HeaderMap,
    pub(super) silence: Duration,
    /// The response's body may be silent for any time.
    pub(super) is_stream: bool,
    payload: Payload,
}

impl Call {
    /// `path` is absolute and may have a query. [`super::escape`] escapes values in it.
    pub fn new(method: Method, path: &str) -> Self {
        Self {
            method,
            path: path.into(),
            headers: HeaderMap::new(),
            silence: REQUEST_TIMEOUT,
            is_stream: false,
            payload: Payload::Empty,
        }
    }

    pub fn get(path: &str) -> Self {
        Self::new(Method::GET, path)
    }

    pub fn post(path: &str) -> Self {
        Self::new(Method::POST, path)
    }

    pub fn put(path: &str) -> Self {
        Self::new(Method::PUT, path)
    }

    pub fn delete(path: &str) -> Self {
        Self::new(Method::DELETE, path)
    }

    /// Adds a query parameter and escapes its value.
    pub fn query(mut self, name: &str, value: impl ToString) -> Self {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        self.path = format!("{}{separator}{name}={}", self.path, super::escape(&value.to_string()));
        self
    }

    /// Sets a header. A value that is not valid in a header is ignored.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            self.headers.insert(HeaderName::from_static(name), value);
        }
        self
    }

    /// Sets a JSON body.
    pub fn json<B: Serialize + ?Sized>(mut self, body: &B) -> Result<Self, ClientError> {
        let bytes = serde_json::to_vec(body)
            .map_err(|error| ClientError::Setup { what: "request body", why: error.to_string() })?;
        self.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        self.headers.entry(ACCEPT).or_insert(HeaderValue::from_static("application/json"));
        self.payload = Payload::Bytes(bytes.into());
        Ok(self)
    }

    /// Sets the body and its type.
    pub fn body(mut self, content_type: &'static str, payload: Payload) -> Self {
        self.headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        self.payload = payload;
        self
    }

    /// Makes the request idempotent, so that it may be sent to several servers.
    pub fn idempotency_key(self, key: &str) -> Self {
        self.header(IDEMPOTENCY_KEY, key)
    }

    /// Sets for how long nothing may move, before the response and within it.
    pub fn timeout(mut self, limit: Duration) -> Self {
        (self.silence, self.is_stream) = (limit, false);
        self
    }

    /// Sets a timeout that ends with the response's head: for streamed bodies.
    pub fn streaming(mut self, head_limit: Duration) -> Self {
        (self.silence, self.is_stream) = (head_limit, true);
        self
    }

    /// True when the request may be sent to another server although the first may have executed it.
    pub(super) fn is_idempotent(&self) -> bool {
        self.method == Method::GET || self.method == Method::HEAD || self.headers.contains_key(IDEMPOTENCY_KEY)
    }

    /// True when the request gets a connection of its own, over HTTP/1.1: for an event stream, or because of
    /// `Connection: close`, which HTTP/2 does not have.
    pub(super) fn wants_own_connection(&self) -> bool {
        let wants_events = self.headers.get(ACCEPT).is_some_and(|accept| accept == "text/event-stream");
        wants_events || self.headers.contains_key(CONNECTION)
    }

    /// The length of the body, if there is one and it is known.
    pub(super) fn length(&self) -> Option<usize> {
        if let Payload::Bytes(bytes) = &self.payload { Some(bytes.len()) } else { None }
    }

    /// True when the body may keep a thin line busy for seconds.
    pub(super) fn is_upload(&self) -> bool {
        matches!(self.payload, Payload::Stream(_)) || self.length() > Some(8 * PIECE_BYTES)
    }

    /// The body for one attempt; `None` for a stream that an earlier attempt has consumed.
    pub(super) fn take_body(&mut self, activity: &Activity) -> Option<Option<Body>> {
        match &mut self.payload {
            Payload::Empty => Some(None),
            Payload::Bytes(bytes) => Some(Some(activity.upload(bytes.clone()))),
            Payload::Stream(body) => body.take().map(|body| Some(activity.watch_body(body))),
        }
    }
}
