//! One run of a check: a connection, a request, a command, or a question to the agent.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use config_documents::schema::duravip::Probe;
use ec_daemon::control::{self, ControlError};
use ec_daemon::os::process_group;
use ec_wire::units::HumanDuration;
use rustls::ClientConfig;
use rustls_pki_types::{InvalidDnsNameError, ServerName};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::check_tls::{self, TrustError};
use super::definition::Definition;

/// Why a check fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error("no answer within {0}")]
    Timeout(HumanDuration),
    #[error("cannot connect to {endpoint}")]
    Connect { endpoint: String, source: io::Error },
    #[error("the check has no command")]
    NoCommand,
    #[error("{program} cannot be run")]
    Run { program: String, source: io::Error },
    #[error("{program}: {status}")]
    Failed { program: String, status: ExitStatus },
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("{host} is not a valid server name")]
    ServerName { host: String, source: InvalidDnsNameError },
    #[error("the request failed")]
    Request(#[source] io::Error),
    #[error("the answer is not HTTP")]
    NotHttp,
    #[error("{url} answered {status}")]
    Status { url: String, status: u16 },
    #[error("the agent does not answer")]
    Agent(#[source] Box<ControlError>),
    #[error("the agent does not know the health of the service {0}")]
    UnknownHealth(String),
    #[error("the agent is still probing the service {0}")]
    Probing(String),
    #[error("the agent finds the service {0} failing")]
    Unhealthy(String),
}

/// What the runs of one check share.
#[derive(Default)]
pub(super) struct Runner {
    trust: Trust,
    /// The version of the service's `health` that the agent has named in the last run.
    pub(super) health: Option<String>,
}

impl Runner {
    pub(super) async fn run(&mut self, definition: &Definition) -> Result<(), CheckError> {
        let timeout = definition.check.timeout;
        let outcome = tokio::time::timeout(timeout.get(), self.probe(definition)).await;
        let result = outcome.unwrap_or(Err(CheckError::Timeout(timeout)));
        self.trust.take_if(|_| result.is_err());
        result
    }

    async fn probe(&mut self, definition: &Definition) -> Result<(), CheckError> {
        match &definition.check.probe {
            Probe::Tcp(endpoint) => connect(&endpoint.to_string()).await.map(drop),
            Probe::Exec(argv) => run(argv).await,
            Probe::Http(url, ca) => get(url, ca.as_deref(), &mut self.trust).await,
            Probe::Service(service) => {
                let answer = ask_agent(service, definition.health.as_deref()).await?;
                self.health = answer["version"].as_str().map(str::to_owned);
                match answer["state"].as_str() {
                    Some("healthy") => Ok(()),
                    Some("failing") => Err(CheckError::Unhealthy(service.clone())),
                    None if self.health.is_some() => Err(CheckError::Probing(service.clone())),
                    _ => Err(CheckError::UnknownHealth(service.clone())),
                }
            }
        }
    }
}

/// Returns the `state` of a service by one version of its `health`, and the current `version`.
async fn ask_agent(service: &str, version: Option<&str>) -> Result<Value, CheckError> {
    let answer = control::call("agent", "health", json!({ "service": service, "version": version })).await;
    answer.map_err(|error| CheckError::Agent(error.into()))
}

/// The trusted certificates of a check. Read once, and again after a failure, since certificates are renewed.
type Trust = Option<Arc<ClientConfig>>;

fn trusted_config<'a>(trust: &'a mut Trust, ca: Option<&Path>) -> Result<&'a Arc<ClientConfig>, TrustError> {
    match trust {
        Some(trust) => Ok(trust),
        None => Ok(trust.insert(check_tls::client(ca)?)),
    }
}

async fn connect(endpoint: &str) -> Result<TcpStream, CheckError> {
    TcpStream::connect(endpoint).await.map_err(|source| CheckError::Connect { endpoint: endpoint.into(), source })
}

async fn run(argv: &[String]) -> Result<(), CheckError> {
    let (program, arguments) = argv.split_first().ok_or(CheckError::NoCommand)?;
    let mut process = tokio::process::Command::new(program);
    process.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match process_group::status(process).await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(CheckError::Failed { program: program.clone(), status }),
        Err(source) => Err(CheckError::Run { program: program.clone(), source }),
    }
}

/// A minimal HTTP request: only the status line of the response matters.
async fn get(url: &str, ca: Option<&Path>, trust: &mut Trust) -> Result<(), CheckError> {
    let (secure, rest) = match url.strip_prefix("https://") {
        Some(rest) => (true, rest),
        None => (false, url.trim_prefix("http://")),
    };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let path = if path.is_empty() { "/" } else { path };
    let (host, endpoint) = split_authority(authority, if secure { 443 } else { 80 });
    let status = if secure {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|source| CheckError::ServerName { host: host.into(), source })?;
        let connector = TlsConnector::from(trusted_config(trust, ca)?.clone());
        let stream = connector.connect(name, connect(&endpoint).await?).await;
        let stream = stream.map_err(|source| CheckError::Connect { endpoint, source })?;
        status_of(stream, authority, path).await?
    } else {
        status_of(connect(&endpoint).await?, authority, path).await?
    };
    if (200..400).contains(&status) { Ok(()) } else { Err(CheckError::Status { url: url.into(), status }) }
}

/// The address to which a check connects, if it names one.
pub(super) fn target(probe: &Probe) -> Option<IpAddr> {
    let authority = match probe {
        Probe::Tcp(endpoint) => endpoint.to_string(),
        Probe::Http(url, _) => url.split('/').nth(2)?.to_owned(),
        Probe::Exec(_) | Probe::Service(_) => return None,
    };
    split_authority(&authority, 0).0.parse().ok()
}

/// The host without brackets, and the endpoint with its port.
fn split_authority(authority: &str, usual_port: u16) -> (&str, String) {
    let port = authority.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    let (host, endpoint) = match port {
        Some((host, _)) => (host, authority.to_owned()),
        None => (authority, format!("{authority}:{usual_port}")),
    };
    (host.trim_start_matches('[').trim_end_matches(']'), endpoint)
}

async fn status_of(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str, path: &str) -> Result<u16, CheckError> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: duravip\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.map_err(CheckError::Request)?;
    let mut line = Vec::new();
    let mut reader = BufReader::new(tokio::io::AsyncReadExt::take(stream, 1024));
    reader.read_until(b'\n', &mut line).await.map_err(CheckError::Request)?;
    let line = String::from_utf8_lossy(&line);
    let status = line.strip_prefix("HTTP/").and_then(|rest| rest.split(' ').nth(1));
    status.and_then(|status| status.trim().parse().ok()).ok_or(CheckError::NotHttp)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use ec_daemon::identity::{Ca, KeyRequest, NodeCert, NodeRole, ReloadingIdentity};

    /// A web server on which only one path succeeds.
    async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        let mut request = [0; 512];
        let length = tokio::io::AsyncReadExt::read(&mut stream, &mut request).await.unwrap();
        let good = request[..length].starts_with(b"GET /good?x=1 HTTP/1.1\r\n");
        let answer: &[u8] = if good { b"HTTP/1.1 204 No Content\r\n\r\n" } else { b"HTTP/1.0 503 Busy\r\n\r\n" };
        stream.write_all(answer).await.unwrap();
        let _ = stream.shutdown().await;
    }

    #[tokio::test]
    async fn responses_determine_the_result() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                serve(listener.accept().await.unwrap().0).await;
            }
        });
        get(&format!("http://{endpoint}/good?x=1"), None, &mut None).await.unwrap();
        let error = get(&format!("http://{endpoint}"), None, &mut None).await.unwrap_err();
        assert!(matches!(error, CheckError::Status { status: 503, .. }), "{error}");
        assert!(connect(&endpoint.to_string()).await.is_ok());
        assert!(run(&["true".into()]).await.is_ok());
        assert!(run(&["false".into()]).await.is_err());
        assert!(run(&["/nowhere".into()]).await.is_err());
    }

    #[tokio::test]
    async fn https_servers_must_be_trusted() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::create("test").unwrap();
        let issue = |name: &str| {
            let request = KeyRequest::generate(name).unwrap();
            let node = NodeCert::new(name, "default", NodeRole::Client).with_address("127.0.0.1");
            let chain = ca.issue(request.csr_pem(), &node, std::time::Duration::from_secs(3600)).unwrap();
            request.into_identity(&chain.pem, ca.certificate_pem()).unwrap()
        };
        let identity = issue("n1");
        identity.store(&dir.path().join("n1")).unwrap();
        let shown = ReloadingIdentity::load(dir.path().join("n1")).unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(
            ec_daemon::identity::tls::server_config(shown, ca.certificate_pem()).unwrap(),
        ));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let accepted = acceptor.accept(listener.accept().await.unwrap().0).await;
                if let Ok(stream) = accepted {
                    serve(stream).await;
                }
            }
        });
        let file = |name: &str, pem: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, pem).unwrap();
            path
        };
        let url = format!("https://{endpoint}/good?x=1");
        let authority = file("ca.pem", ca.certificate_pem());
        let own = file("own.pem", identity.cert_pem());
        let other_authority = file("other.pem", Ca::create("other").unwrap().certificate_pem());
        let empty = file("empty.pem", "");
        for trusted in [&authority, &own] {
            let result = get(&url, Some(trusted), &mut None).await;
            assert!(result.is_ok(), "{}: {result:?}", trusted.display());
        }
        let error = get(&format!("https://{endpoint}/"), Some(&authority), &mut None).await.unwrap_err();
        assert!(matches!(error, CheckError::Status { status: 503, .. }), "{error}");
        // Under another name it is trusted only if the file contains its own certificate.
        let elsewhere = format!("https://localhost:{}/good?x=1", endpoint.port());
        get(&elsewhere, Some(&own), &mut None).await.unwrap();
        for (url, ca, words) in [
            (&url, Some(&other_authority), "UnknownIssuer"),
            (&url, None, ""),
            (&url, Some(&empty), "holds no certificate"),
            (&url, Some(&dir.path().join("nowhere")), "is not there"),
            (&"https://127.0.0.2:1/".to_owned(), Some(&authority), "127.0.0.2:1"),
        ] {
            let error = get(url, ca.map(|path| path.as_path()), &mut None).await.unwrap_err();
            let message = ec_wire::error::Chain(&error).to_string();
            assert!(message.contains(words), "{url} {ca:?}: {message}");
        }
    }

    #[test]
    fn split_authority_adds_port_and_strips_brackets() {
        for (authority, host, endpoint) in [
            ("a.example", "a.example", "a.example:443"),
            ("a.example:8", "a.example", "a.example:8"),
            ("[::1]", "::1", "[::1]:443"),
            ("[::1]:8", "::1", "[::1]:8"),
        ] {
            assert_eq!(split_authority(authority, 443), (host, endpoint.to_owned()));
        }
    }
}
