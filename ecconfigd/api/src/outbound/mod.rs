//! The one client for requests that this server makes to the outside.
//!
//! Invariants:
//! * HTTPS alone, and only to the hosts that `ecconfigd.toml` lists: a URL may come from a person who must not
//!   choose what a server connects to.
//! * A name may lead anywhere, and to another address each time. So addresses are checked when they are resolved for
//!   a connection, and only those that passed are connected to: public ones, and those in listed networks.
//! * No redirect is followed, no proxy is used, and nothing of the cluster's identity is presented.
//! * A request has a deadline, and of an answer only a bounded part is read.
//! * No URL is in an error or a log line. Those of some services are a login.

mod address;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use cluster_api::error::{Chain, root_cause};
use cluster_documents::schema::outbound::Outbound as Settings;
use cluster_documents::schema::values::Network;
use http::{HeaderMap, Method, StatusCode};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use rustls_platform_verifier::Verifier;

use address::is_allowed;

/// Makes requests to the outside. The settings can be replaced while it is used.
pub struct Outbound {
    current: ArcSwap<Current>,
}

struct Current {
    settings: Settings,
    /// An error if the authorities cannot be read.
    client: Result<reqwest::Client, Arc<SetupError>>,
}

/// What a host answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub status: StatusCode,
    /// Up to the limit of `ecconfigd.toml`.
    pub body: Bytes,
}

#[derive(Debug, thiserror::Error)]
pub enum OutboundError {
    /// The request was not made.
    #[error("the request is refused: {0}")]
    Refused(String),
    #[error("requests to the outside are not possible: {0}")]
    Setup(Arc<SetupError>),
    #[error("no answer from {host}: {why}")]
    Failed { host: String, why: String },
}

/// Why there is no client.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("{}: {error}", file.display())]
    File { file: PathBuf, error: std::io::Error },
    #[error("{}: {}", file.display(), Chain(error))]
    Authorities { file: PathBuf, error: cluster_daemon::identity::IdentityError },
    /// The machine's own.
    #[error(transparent)]
    MachineAuthorities(#[from] rustls::Error),
    #[error("{}", root_cause(.0))]
    Client(#[from] reqwest::Error),
}

impl Outbound {
    pub fn new(settings: Settings) -> Self {
        Self { current: ArcSwap::from_pointee(Current::new(settings)) }
    }

    /// Replaces the settings, and reads the authorities again, whose file may be another one under the same name.
    /// Requests in progress end under the former ones.
    pub fn set(&self, settings: Settings) {
        self.current.store(Arc::new(Current::new(settings)));
    }

    /// Sends a body to a URL.
    pub async fn post(&self, url: &str, headers: HeaderMap, body: Bytes) -> Result<Answer, OutboundError> {
        self.request(Method::POST, url, headers, Some(body)).await
    }

    /// Reads what a URL names.
    pub async fn get(&self, url: &str, headers: HeaderMap) -> Result<Answer, OutboundError> {
        self.request(Method::GET, url, headers, None).await
    }

    async fn request(
        &self,
        method: Method,
        url: &str,
        headers: HeaderMap,
        body: Option<Bytes>,
    ) -> Result<Answer, OutboundError> {
        let current = self.current.load_full();
        if let Some(why) = current.settings.refusal(url) {
            return Err(OutboundError::Refused(why));
        }
        let url = reqwest::Url::parse(url).map_err(|_| OutboundError::Refused("this is not a URL".into()))?;
        let host = url.host_str().unwrap_or_default().to_owned();
        // An address in a URL is never resolved, so it is checked here.
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>()
            && !is_allowed(address, &current.settings.networks)
        {
            return Err(OutboundError::Refused(refused_address(address)));
        }
        let client = current.client.as_ref().map_err(|why| OutboundError::Setup(why.clone()))?;
        let failed = |error: reqwest::Error| {
            let why = if error.is_timeout() { "it took too long".into() } else { cause_of(error.without_url()) };
            OutboundError::Failed { host: host.clone(), why }
        };
        let mut request = client.request(method, url).headers(headers);
        if let Some(body) = body {
            request = request.body(body);
        }
        let mut response = request.send().await.map_err(failed)?;
        let limit = usize::try_from(current.settings.answer_size.bytes()).unwrap_or(usize::MAX);
        let mut body = BytesMut::new();
        while body.len() < limit
            && let Some(chunk) = response.chunk().await.map_err(failed)?
        {
            body.extend_from_slice(&chunk[..chunk.len().min(limit - body.len())]);
        }
        Ok(Answer { status: response.status(), body: body.freeze() })
    }
}

/// The innermost cause. `openssl req -x509` makes certificates of authorities, which rustls refuses for a server.
fn cause_of(error: reqwest::Error) -> String {
    let cause = root_cause(&error);
    if cause.contains("CaUsedAsEndEntity") {
        return "its certificate is that of an authority; make one with -addext basicConstraints=CA:FALSE".into();
    }
    cause
}

fn refused_address(address: IpAddr) -> String {
    format!("{address} is not public, and in none of the networks of [outbound] in ecconfigd.toml")
}

impl Current {
    fn new(settings: Settings) -> Self {
        let client = client(&settings).map_err(Arc::new);
        if let Err(why) = &client
            && !settings.hosts.is_empty()
        {
            tracing::error!("requests to the outside are not possible: {why}");
        }
        Self { settings, client }
    }
}

fn client(settings: &Settings) -> Result<reqwest::Client, SetupError> {
    let tls = match &settings.ca {
        Some(file) => {
            let file = file.to_owned();
            match cluster_daemon::os::files::read_text(&file) {
                Ok(pem) => cluster_daemon::identity::tls::client_config(&pem, None)
                    .map_err(|error| SetupError::Authorities { file, error })?,
                Err(error) => return Err(SetupError::File { file, error }),
            }
        }
        None => with_machine_authorities()?,
    };
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .https_only(true)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .dns_resolver(Arc::new(CheckedNames { networks: settings.networks.clone() }))
        .timeout(settings.timeout.get())
        .user_agent(format!("eccluster/{}", env!("CARGO_PKG_VERSION")))
        .build()?;
    Ok(client)
}

fn with_machine_authorities() -> Result<rustls::ClientConfig, rustls::Error> {
    let verifier = Verifier::new(cluster_daemon::identity::tls::provider())?;
    let builder = rustls::ClientConfig::builder_with_provider(cluster_daemon::identity::tls::provider());
    let builder = builder.with_protocol_versions(rustls::ALL_VERSIONS)?;
    let mut config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Resolves names to addresses that may be connected to.
struct CheckedNames {
    networks: Vec<Network>,
}

impl Resolve for CheckedNames {
    fn resolve(&self, name: Name) -> Resolving {
        let networks = self.networks.clone();
        Box::pin(async move {
            let found: Vec<_> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            let (allowed, refused): (Vec<_>, Vec<_>) =
                found.into_iter().partition(|address| is_allowed(address.ip(), &networks));
            match refused.first() {
                Some(address) if allowed.is_empty() => Err(refused_address(address.ip()).into()),
                _ => Ok(Box::new(allowed.into_iter()) as Addrs),
            }
        })
    }
}
