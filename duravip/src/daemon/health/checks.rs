//! Health checks of the services on this node. A check changes its state after `rise` successes or `fall`
//! failures in a row, and its first success counts at once.
//!
//! * At the start a check fails: the node must not get addresses for a service that may not run.
//! * A check that a reload adds has no state until it has passed once, or failed `fall` times. The core then leaves the
//!   addresses with their owners.
//! * An edited check keeps its state.
//! * A check that runs on the owner alone starts as passing.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use cluster_api::error::Chain;
use cluster_api::sync::locked;
use cluster_api::units::HumanDuration;
use cluster_daemon::control::{self, ControlError};
use cluster_daemon::os::process_group;
use cluster_documents::schema::duravip::{Check, Probe};
use duravip_core::Event;
use rustls::ClientConfig;
use rustls_pki_types::{InvalidDnsNameError, ServerName};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsConnector;

use super::check_tls::{self, TrustError};
use super::owner_checks::{Holdings, Schedule, Turn};
use crate::daemon::inbox::Inbox;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::troubles::{Troubles, Warning};

/// Why a check fails.
#[derive(Debug, thiserror::Error)]
enum CheckError {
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
    #[error("the agent finds the service {0} failing")]
    Unhealthy(String),
}

/// The running checks.
#[derive(Debug, Default)]
pub struct Checks {
    /// `None` before the first configuration.
    running: Option<BTreeMap<String, Running>>,
    tasks: JoinSet<()>,
    holdings: Holdings,
}

/// Whether a check passes; `None` before a new one has a result.
type State = Arc<Mutex<Option<bool>>>;

#[derive(Debug)]
struct Running {
    check: Check,
    task: AbortHandle,
    state: State,
    is_decided: Arc<AtomicBool>,
    troubles: Troubles,
}

impl Checks {
    pub fn new(holdings: Holdings) -> Self {
        Self { holdings, ..Self::default() }
    }

    /// Starts new and edited checks, and stops removed ones. The others are not touched.
    pub fn configure(&mut self, config: &NodeConfig, inbox: &Inbox) {
        self.holdings.configure(config.core.clone());
        let is_reload = self.running.is_some();
        let mut running = self.running.take().unwrap_or_default();
        let mut last_states = BTreeMap::new();
        running.retain(|name, old| {
            let is_unchanged = config.checks.get(name) == Some(&old.check);
            if !is_unchanged {
                old.task.abort();
                last_states.extend(locked(&old.state).map(|passes| (name.clone(), passes)));
            }
            is_unchanged
        });
        while self.tasks.try_join_next().is_some() {}
        for (name, check) in &config.checks {
            let initial = if check.owner_grace.is_some() { Some(true) } else { (!is_reload).then_some(false) };
            let state = last_states.get(name).copied().or(initial);
            running.entry(name.clone()).or_insert_with(|| self.start(name, check, state, inbox));
        }
        self.running = Some(running);
    }

    fn start(&mut self, name: &str, check: &Check, state: Option<bool>, inbox: &Inbox) -> Running {
        let watch = Watch {
            name: name.to_owned(),
            check: check.clone(),
            schedule: check.owner_grace.map(|grace| Schedule::new(self.holdings.clone(), grace.get())),
            state: Arc::new(Mutex::new(state)),
            is_decided: Arc::default(),
            troubles: Troubles::default(),
            inbox: inbox.clone(),
            trust: None,
        };
        watch.report();
        let (state, troubles) = (watch.state.clone(), watch.troubles.clone());
        let is_decided = watch.is_decided.clone();
        Running { check: check.clone(), task: self.tasks.spawn(watch.run()), state, is_decided, troubles }
    }

    /// The new and edited checks that are still on their way to a first verdict.
    pub fn undecided(&self) -> Vec<String> {
        let undecided = self.running.iter().flatten().filter(|(_, check)| !check.is_decided.load(Ordering::Relaxed));
        undecided.map(|(name, _)| name.clone()).collect()
    }

    /// The checks that get no result.
    pub fn troubles(&self) -> Vec<Warning> {
        self.running.iter().flatten().flat_map(|(_, running)| running.troubles.all()).collect()
    }

    /// Whether each check passes. One without a result is left out.
    pub fn states(&self) -> BTreeMap<String, bool> {
        let running = self.running.iter().flatten();
        running.filter_map(|(name, running)| Some((name.clone(), (*locked(&running.state))?))).collect()
    }
}

/// The task of one check.
struct Watch {
    name: String,
    check: Check,
    schedule: Option<Schedule>,
    state: State,
    /// The state no longer rests on the former check with this name, or on none.
    is_decided: Arc<AtomicBool>,
    troubles: Troubles,
    inbox: Inbox,
    trust: Trust,
}

impl Watch {
    async fn run(mut self) {
        let mut ticks = tokio::time::interval(self.check.interval.get());
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut in_a_row, mut is_first) = (0, true);
        loop {
            ticks.tick().await;
            let state = *locked(&self.state);
            let passing = state != Some(false);
            let Some(result) = self.next_result(passing).await else {
                in_a_row = 0;
                self.is_decided.store(true, Ordering::Relaxed);
                continue;
            };
            in_a_row = if result.is_ok() == passing { 0 } else { in_a_row + 1 };
            let needed = match passing {
                true => self.check.fall,
                false if is_first => 1,
                false => self.check.rise,
            };
            // A check that fails from its start has its reason logged, too.
            if in_a_row >= needed || is_first && !passing || state.is_none() && result.is_ok() {
                in_a_row = 0;
                self.set(&result);
            }
            self.report();
            self.is_decided.fetch_or(result.is_ok() || *locked(&self.state) == Some(false), Ordering::Relaxed);
            is_first = false;
        }
    }

    /// `None` if nothing counts in this interval.
    async fn next_result(&mut self, passing: bool) -> Option<Result<(), CheckError>> {
        let turn = self.turn(passing);
        if turn == Turn::Forgive {
            tracing::info!(check = self.name, "the last failure of the check no longer counts");
            self.store(true);
        }
        let result = if matches!(turn, Turn::Run | Turn::RunInGrace) {
            self.probe().await
        } else {
            self.warn(None);
            None
        };
        if let Some(schedule) = &mut self.schedule {
            let passes = matches!(result, Some(Ok(())));
            if passes {
                schedule.passed(Instant::now());
            }
            if passes || turn != Turn::Run {
                self.inbox.event(Event::CheckProven(self.name.clone(), passes));
            }
        }
        let result = result?;
        // The address may have left during the run, and its service with it.
        (result.is_ok() || !passing || self.turn(passing) == Turn::Run).then_some(result)
    }

    fn turn(&mut self, passing: bool) -> Turn {
        self.schedule.as_mut().map_or(Turn::Run, |schedule| schedule.turn(&self.name, passing, Instant::now()))
    }

    /// `None` if the agent has no verdict: the last result then stands.
    async fn probe(&mut self) -> Option<Result<(), CheckError>> {
        let outcome =
            tokio::time::timeout(self.check.timeout.get(), run_probe(&self.check.probe, &mut self.trust)).await;
        let result = outcome.unwrap_or(Err(CheckError::Timeout(self.check.timeout)));
        self.trust.take_if(|_| result.is_err());
        let asks_agent = matches!(self.check.probe, Probe::Service(_));
        let silence = result.as_ref().err().filter(|error| asks_agent && !matches!(error, CheckError::Unhealthy(_)));
        let is_misconfigured = |error: &&CheckError| matches!(error, CheckError::Run { .. } | CheckError::Trust(_));
        self.warn(silence.or(result.as_ref().err().filter(is_misconfigured)));
        silence.is_none().then_some(result)
    }

    fn warn(&self, error: Option<&CheckError>) {
        let warning = error.map(|error| format!("the check {} gets no result: {}", self.name, Chain(error)));
        self.troubles.set(&format!("check-{}", self.name), warning);
    }

    fn set(&self, result: &Result<(), CheckError>) {
        match result {
            Ok(()) => tracing::info!(check = self.name, "the check passes"),
            Err(error) => tracing::warn!(check = self.name, error = %Chain(error), "the check fails"),
        }
        self.store(result.is_ok());
    }

    fn store(&self, passes: bool) {
        *locked(&self.state) = Some(passes);
        self.report();
    }

    fn report(&self) {
        if let Some(passes) = *locked(&self.state) {
            self.inbox.event(Event::Checked(self.name.clone(), passes));
        }
    }
}

async fn run_probe(probe: &Probe, trust: &mut Trust) -> Result<(), CheckError> {
    match probe {
        Probe::Tcp(endpoint) => connect(&endpoint.to_string()).await.map(drop),
        Probe::Exec(argv) => run(argv).await,
        Probe::Http(url, ca) => get(url, ca.as_deref(), trust).await,
        Probe::Service(service) => ask_agent(service).await,
    }
}

async fn ask_agent(service: &str) -> Result<(), CheckError> {
    let status = control::call("agent", "status", ()).await.map_err(|error| CheckError::Agent(error.into()))?;
    match status["health"][service]["state"].as_str() {
        Some("healthy") => Ok(()),
        Some("failing") => Err(CheckError::Unhealthy(service.into())),
        _ => Err(CheckError::UnknownHealth(service.into())),
    }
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
        None => (false, url.strip_prefix("http://").unwrap_or(url)),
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
    use cluster_daemon::identity::{Ca, KeyRequest, NodeCert, NodeRole, ReloadingIdentity};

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
        assert!(run_probe(&Probe::Tcp(endpoint.to_string().parse().unwrap()), &mut None).await.is_ok());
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
            cluster_daemon::identity::tls::server_config(shown, ca.certificate_pem()).unwrap(),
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
            let message = Chain(&error).to_string();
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
