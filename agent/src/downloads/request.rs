//! The HTTP request of a download.
//!
//! Invariant: a secret goes only to the scheme, host and port of the declared URL, and only over HTTPS. After a
//! redirect to another host it is not sent again.

use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use ec_daemon::identity::tls;
use ec_daemon::proxy::{Proxy, ProxySetting};
use ec_wire::error::root_cause;
use ec_wire::units::HumanDuration;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderValue, LOCATION};
use reqwest::{Response, StatusCode, Url};
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::Verifier;

use super::Settings;
use super::error::Cause;

const MAX_REDIRECTS: usize = 20;

pub(super) struct Client {
    http: reqwest::Client,
    proxy: Option<Proxy>,
    stall_time: HumanDuration,
}

pub(super) struct Body<'a> {
    client: &'a Client,
    response: Response,
}

/// Blocks. Reads the CAs for each download, so that one which a service has just installed counts.
pub(super) fn machine_authorities() -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(tls::provider());
    let builder = builder.with_safe_default_protocol_versions().expect("the provider supports these versions");
    match Verifier::new(tls::provider()) {
        Ok(verifier) => builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth(),
        Err(error) => {
            tracing::warn!(%error, "this machine trusts no CA, so only downloads without HTTPS work");
            builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth()
        }
    }
}

impl Client {
    /// Blocks.
    pub(super) fn new(settings: &Settings, tls: ClientConfig) -> Result<Self, Cause> {
        let invalid = |error: reqwest::Error| Cause::Connection(root_cause(&error));
        let proxy = settings.proxy.as_ref().map(ProxySetting::load).transpose()?.flatten();
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .user_agent(concat!("eccluster/", env!("CARGO_PKG_VERSION")));
        if let Some(proxy) = &proxy {
            builder = builder.proxy(proxy.for_downloads().map_err(invalid)?);
        }
        Ok(Self { http: builder.build().map_err(invalid)?, proxy, stall_time: settings.limits.stall_time })
    }

    pub(super) async fn get(&self, url: &str, secret: Option<&[u8]>) -> Result<Body<'_>, Cause> {
        let mut url = Url::parse(url).map_err(|error| Cause::Connection(error.to_string()))?;
        let mut login = secret.filter(|_| url.scheme() == "https").map(authorization).transpose()?;
        for _ in 0..=MAX_REDIRECTS {
            let mut request = self.http.get(url.clone()).header(ACCEPT, accepted_type(&url));
            if let Some(login) = &login {
                request = request.header(AUTHORIZATION, login);
            }
            let response = self.unless_stalled(request.send()).await?;
            let status = response.status();
            if status == StatusCode::OK {
                return Ok(Body { client: self, response });
            }
            if !status.is_redirection() {
                return Err(Cause::Status { host: url.host_str().unwrap_or_default().to_owned(), status });
            }
            let next = location(&response).ok_or(Cause::Redirect)?;
            if next.origin() != url.origin() {
                login = None;
            }
            url = next;
        }
        Err(Cause::Redirect)
    }

    async fn unless_stalled<T>(&self, waiting: impl Future<Output = reqwest::Result<T>>) -> Result<T, Cause> {
        let ended = tokio::time::timeout(self.stall_time.get(), waiting).await;
        ended.map_err(|_| Cause::Stalled(self.stall_time))?.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: reqwest::Error) -> Cause {
        let why = root_cause(&error.without_url());
        match &self.proxy {
            Some(proxy) => Cause::Connection(format!("{why} (through the proxy {})", proxy.authority())),
            None => Cause::Connection(why),
        }
    }
}

impl Body<'_> {
    /// Valid only before the first chunk.
    pub(super) fn total_bytes(&self) -> Option<u64> {
        self.response.content_length()
    }

    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Cause> {
        self.client.unless_stalled(self.response.chunk()).await
    }
}

/// GitHub, GitLab and Gitea take a bearer token. GitLab's deploy tokens and plain web servers need `USER:PASSWORD`.
fn authorization(secret: &[u8]) -> Result<HeaderValue, Cause> {
    let secret = secret.trim_ascii();
    let value = if secret.contains(&b':') {
        format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(secret)).into_bytes()
    } else {
        [b"Bearer ", secret].concat()
    };
    let mut header = HeaderValue::from_bytes(&value).map_err(|_| Cause::Secret)?;
    header.set_sensitive(true);
    Ok(header)
}

/// GitHub's API sends an asset's content only if it is asked for bytes. Its other routes refuse that type.
fn accepted_type(url: &Url) -> &'static str {
    if url.path().contains("/releases/assets/") { "application/octet-stream" } else { "*/*" }
}

fn location(response: &Response) -> Option<Url> {
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    response.url().join(location).ok().filter(|url| matches!(url.scheme(), "http" | "https"))
}
