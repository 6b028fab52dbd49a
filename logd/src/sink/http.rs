//! HTTP for sinks. Servers are public or belong to others, so the machine's authorities are trusted unless
//! the sink has a CA of its own, and the node's certificate is not presented.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use cluster::documents::schema::logd::HttpUrl;
use rustls_platform_verifier::Verifier;

use super::SinkError;
use super::connect::{CONNECT_TIMEOUT, Connector};

/// The timeout of a request, from its first byte to the last byte of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest part of an error response that is reported.
const MESSAGE_CHARS: usize = 300;

pub(super) async fn client(url: &HttpUrl, connector: &Connector<'_>) -> Result<reqwest::Client, SinkError> {
    let builder = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .user_agent(format!("eccluster/{}", env!("CARGO_PKG_VERSION")));
    let tls = match connector.ca().await? {
        Some(ca) => cluster::identity::tls::client_config(&ca, None).map_err(|error| tls_error(&error))?,
        None if url.secure => with_machine_authorities()?,
        // The HTTP client needs a configuration, too, when it does not use it.
        None => plain()?,
    };
    builder.tls_backend_preconfigured(tls).build().map_err(SinkError::request)
}

fn with_machine_authorities() -> Result<rustls::ClientConfig, SinkError> {
    let verifier = Verifier::new(cluster::identity::tls::provider()).map_err(|error| tls_error(&error))?;
    let builder = rustls::ClientConfig::builder_with_provider(cluster::identity::tls::provider());
    let builder = builder.with_protocol_versions(rustls::ALL_VERSIONS).map_err(|error| tls_error(&error))?;
    let verified = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = verified.with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

fn plain() -> Result<rustls::ClientConfig, SinkError> {
    let builder = rustls::ClientConfig::builder_with_provider(cluster::identity::tls::provider());
    let builder = builder.with_protocol_versions(rustls::ALL_VERSIONS).map_err(|error| tls_error(&error))?;
    Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth())
}

fn tls_error(error: &dyn std::error::Error) -> SinkError {
    SinkError::Tls(cluster::error::Chain(error).to_string())
}

/// The error of a response that is not a success.
pub(super) async fn refusal(response: reqwest::Response, message: impl FnOnce(&[u8]) -> String) -> SinkError {
    let status = response.status();
    let body = response.bytes().await.unwrap_or_default();
    let message: String = message(&body).chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS).collect();
    SinkError::Http { status, message }
}

pub(super) fn gzip(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}
