//! HTTP for sinks. Servers are public or belong to others, so the machine's authorities are trusted unless
//! the sink has a CA of its own, and the node's certificate is not presented.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config_documents::schema::logd::HttpUrl;
use ec_daemon::client::silence::Activity;
use http::header::{CONTENT_LENGTH, RETRY_AFTER};
use http::{HeaderMap, StatusCode};
use rustls_platform_verifier::Verifier;

use super::SinkError;
use super::connect::{CONNECT_TIMEOUT, Connector};

/// The part of a response that is read.
const ANSWER_BYTES: usize = 1 << 20;
/// A longer `Retry-After` is taken for a mistake of the receiver or its clock.
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);
/// The longest part of an error response that is reported.
const MESSAGE_CHARS: usize = 300;

pub(super) async fn client(url: &HttpUrl, connector: &Connector<'_>) -> Result<reqwest::Client, SinkError> {
    let builder = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .user_agent(format!("eccluster/{}", env!("CARGO_PKG_VERSION")));
    let tls = match connector.ca().await? {
        Some(ca) => ec_daemon::identity::tls::client_config(&ca, None).map_err(|error| tls_error(&error))?,
        None if url.secure => with_machine_authorities()?,
        // The HTTP client needs a configuration, too, when it does not use it.
        None => plain()?,
    };
    builder.tls_backend_preconfigured(tls).build().map_err(SinkError::request)
}

fn with_machine_authorities() -> Result<rustls::ClientConfig, SinkError> {
    let verifier = Verifier::new(ec_daemon::identity::tls::provider()).map_err(|error| tls_error(&error))?;
    let builder = rustls::ClientConfig::builder_with_provider(ec_daemon::identity::tls::provider());
    let builder = builder.with_protocol_versions(rustls::ALL_VERSIONS).map_err(|error| tls_error(&error))?;
    let verified = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = verified.with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

fn plain() -> Result<rustls::ClientConfig, SinkError> {
    let builder = rustls::ClientConfig::builder_with_provider(ec_daemon::identity::tls::provider());
    let builder = builder.with_protocol_versions(rustls::ALL_VERSIONS).map_err(|error| tls_error(&error))?;
    Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth())
}

fn tls_error(error: &dyn std::error::Error) -> SinkError {
    SinkError::Tls(ec_wire::error::Chain(error).to_string())
}

/// The response to a request.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<u8>,
}

/// Sends a request. It may take any time, but fails once it has made no progress for `timeout`.
pub(super) async fn send(
    request: reqwest::RequestBuilder,
    body: Bytes,
    timeout: Duration,
) -> Result<Answer, SinkError> {
    let activity = Activity::default();
    let sending = request.header(CONTENT_LENGTH, body.len()).body(activity.upload(body)).send();
    let sent = activity.limit(timeout, sending).await.map_err(|_| SinkError::Timeout)?;
    let mut response = sent.map_err(SinkError::request)?;
    // The body has arrived, so no time is left for it to drain.
    let activity = Activity::default();
    let (status, headers, mut body) = (response.status(), response.headers().clone(), Vec::new());
    let reading = async {
        while let Some(piece) = response.chunk().await?.filter(|_| body.len() < ANSWER_BYTES) {
            activity.received();
            body.extend_from_slice(&piece);
        }
        Ok(())
    };
    let read = activity.limit(timeout, reading).await;
    // The status of a refusal counts without its message.
    if status.is_success() {
        read.map_err(|_| SinkError::Timeout)?.map_err(SinkError::request)?;
    }
    Ok(Answer { status, headers, body })
}

impl Answer {
    /// The error of a response that is not a success.
    pub(super) fn refusal(&self, message: impl FnOnce(&[u8]) -> String) -> SinkError {
        let retry_after = self.headers.get(RETRY_AFTER).and_then(|value| pause_of(value.to_str().ok()?));
        SinkError::Http { status: self.status, message: shown(&message(&self.body)), retry_after }
    }
}

/// A receiver's text as it is logged.
pub(super) fn shown(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS).collect()
}

/// The value of `Retry-After`: seconds, or a date.
fn pause_of(text: &str) -> Option<Duration> {
    let until = || jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text.trim()).ok();
    let pause = match text.trim().parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => until()?.duration_since(jiff::Timestamp::now()).try_into().ok()?,
    };
    Some(pause.min(LONGEST_PAUSE))
}

pub(super) fn gzip(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_seconds_or_dates() {
        assert_eq!(pause_of(" 90"), Some(Duration::from_secs(90)));
        assert_eq!(pause_of("Fri, 31 Dec 2100 23:59:59 GMT"), Some(LONGEST_PAUSE));
        assert_eq!([pause_of("Sun, 06 Nov 1994 08:49:37 GMT"), pause_of("soon")], [None, None]);
    }
}
