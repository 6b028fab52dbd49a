//! The one client for requests that this server makes to the outside.
//!
//! Invariants:
//! * HTTPS alone, and only to the hosts that `ecconfigd.toml` lists: a URL may come from a person who must not
//!   choose what a server connects to.
//! * A name may lead anywhere, and to another address each time. So addresses are checked when they are resolved for
//!   a connection, and only those that passed are connected to: public ones, and those in listed networks.
//! * A proxy resolves names itself. Its addresses can be checked only as far as this machine resolves them too.
//! * No redirect is followed, no proxy but that of `ecconfigd.toml` is used, and nothing of the cluster's identity is
//!   presented.
//! * A request has a deadline, and of an answer only a bounded part is read.
//! * No URL is in an error or a log line. Those of some services are a login.

mod address;
mod authorities;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use config_documents::schema::outbound::{Outbound as Settings, ProxyUrl};
use config_documents::schema::values::Network;
use ec_daemon::proxy::{Proxy, ProxyError, ProxySetting};
use ec_wire::error::{Chain, root_cause};
use http::{HeaderMap, Method, StatusCode};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use address::is_allowed;

/// How long a request through a proxy waits for this machine's resolver.
const LOOKUP_TIME: Duration = Duration::from_secs(1);

/// Makes requests to the outside. The settings can be replaced while it is used.
pub struct Outbound {
    current: ArcSwap<Current>,
}

struct Current {
    settings: Settings,
    /// An error if the authorities or the proxy's password cannot be read.
    client: Result<Client, Arc<SetupError>>,
}

struct Client {
    http: reqwest::Client,
    proxy: Option<Proxy>,
    /// Why the authorities of `extra_ca` are not trusted.
    extra_ca_error: Option<SetupError>,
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
    Authorities { file: PathBuf, error: ec_daemon::identity::IdentityError },
    /// The machine's own.
    #[error(transparent)]
    MachineAuthorities(#[from] rustls::Error),
    #[error("{}", Chain(.0))]
    Proxy(#[from] ProxyError),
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

    /// Whether `ecconfigd.toml` lists the host of an HTTPS URL.
    pub(crate) fn lists(&self, url: &str) -> bool {
        self.current.load().settings.refusal(url).is_none()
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
        if client.proxy.is_some() {
            check_name_for_proxy(&host, &current.settings.networks).await?;
        }
        let failed = |error| client.failure(&host, error);
        let mut request = client.http.request(method, url).headers(headers);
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
        let client = Client::new(&settings).map_err(Arc::new);
        if let Err(why) = &client
            && !settings.hosts.is_empty()
        {
            tracing::error!("requests to the outside are not possible: {why}");
        }
        Self { settings, client }
    }
}

impl Client {
    fn new(settings: &Settings) -> Result<Self, SetupError> {
        // A mistake in this file must not stop the requests that do not need it.
        let (extra, extra_ca_error) = match settings.extra_ca.as_deref().map(authorities::read).transpose() {
            Ok(extra) => (extra.unwrap_or_default(), None),
            Err(error) => {
                tracing::error!("extra_ca of [outbound] is left out: {error}");
                (String::new(), Some(error))
            }
        };
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(authorities::tls_config(settings.ca.as_deref(), &extra)?)
            .https_only(true)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .timeout(settings.timeout.get())
            .user_agent(format!("eccluster/{}", env!("CARGO_PKG_VERSION")));
        let proxy = load_proxy(settings)?;
        let builder = match &proxy {
            Some(proxy) => builder.proxy(proxy.for_reqwest()?),
            None => builder.dns_resolver(Arc::new(CheckedNames { networks: settings.networks.clone() })),
        };
        Ok(Self { http: builder.build()?, proxy, extra_ca_error })
    }

    fn failure(&self, host: &str, error: reqwest::Error) -> OutboundError {
        let mut why = if error.is_timeout() { "it took too long".into() } else { cause_of(error.without_url()) };
        if let Some(proxy) = &self.proxy {
            why = format!("{why} (through the proxy {})", proxy.authority());
        }
        if let Some(error) = &self.extra_ca_error {
            why = format!("{why}; extra_ca of [outbound] is left out: {error}");
        }
        OutboundError::Failed { host: host.to_owned(), why }
    }
}

fn load_proxy(settings: &Settings) -> Result<Option<Proxy>, SetupError> {
    let Some(ProxyUrl(url)) = &settings.proxy else { return Ok(None) };
    Ok(ProxySetting { url: url.clone(), password_file: settings.proxy_password_file.clone() }.load()?)
}

/// Refuses a name that this machine resolves to no allowed address.
async fn check_name_for_proxy(host: &str, networks: &[Network]) -> Result<(), OutboundError> {
    // Behind a proxy, a machine often cannot resolve public names.
    let Ok(Ok(found)) = tokio::time::timeout(LOOKUP_TIME, tokio::net::lookup_host((host, 0))).await else {
        return Ok(());
    };
    allowed_addresses(found, networks).map(drop).map_err(OutboundError::Refused)
}

/// Returns the addresses of a name that may be connected to, or why there are none.
fn allowed_addresses(found: impl Iterator<Item = SocketAddr>, networks: &[Network]) -> Result<Vec<SocketAddr>, String> {
    let (allowed, refused): (Vec<_>, Vec<_>) = found.partition(|address| is_allowed(address.ip(), networks));
    match refused.first() {
        Some(address) if allowed.is_empty() => Err(refused_address(address.ip())),
        _ => Ok(allowed),
    }
}

/// Resolves names to addresses that may be connected to.
struct CheckedNames {
    networks: Vec<Network>,
}

impl Resolve for CheckedNames {
    fn resolve(&self, name: Name) -> Resolving {
        let networks = self.networks.clone();
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            Ok(Box::new(allowed_addresses(found, &networks)?.into_iter()) as Addrs)
        })
    }
}
