//! Errors of requests to the cluster.
//!
//! The messages of transport errors include the innermost cause, and these errors have no `source`: the
//! layers in between ("error sending request", "client error") carry no information.

use std::fmt;
use std::io::ErrorKind;
use std::time::Duration;

use super::server_url::DEFAULT_PORT;
use super::{Problem, ServerUrl};

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The client could not be set up, or the request could not be built.
    #[error("{what}: {why}")]
    Setup { what: &'static str, why: String },
    /// The server could not be reached, so it has not received the request.
    #[error(
        "cannot connect to {server}: {}{}{}",
        crate::error::root_cause(cause),
        wrong_clock(cause),
        other_port(server)
    )]
    Connect { server: ServerUrl, cause: Box<reqwest::Error> },
    /// The server rejected the client's certificate, so it has not processed the request.
    #[error("{server} rejects the certificate of this node: {why}")]
    Certificate { server: ServerUrl, why: String },
    /// The connection broke after the request was sent, which may have been executed.
    #[error("the connection to {server} broke before its response: {}", crate::error::root_cause(cause))]
    Lost { server: ServerUrl, cause: Box<reqwest::Error> },
    /// The request timed out; it may have been executed.
    #[error("{server} did not answer within {after:?}")]
    TimedOut { server: ServerUrl, after: Duration },
    /// All servers failed.
    #[error("no server is available: {}", list(attempts))]
    Unreachable { attempts: Vec<Attempt> },
    /// The server refused the request.
    #[error(transparent)]
    Api(Box<ApiError>),
    /// The response is malformed or too long.
    #[error("{server} sent an invalid response: {why}")]
    Answer { server: ServerUrl, why: String },
}

/// The failure of a request at one server.
#[derive(Debug)]
pub struct Attempt {
    pub server: ServerUrl,
    pub error: Box<ClientError>,
}

/// Names ecconfigd's port where the URL has none, which is easily forgotten after `https://`.
fn other_port(server: &ServerUrl) -> String {
    let meant = server.with_default_port();
    meant.map(|meant| format!(" (on port 443; is {meant} meant?)")).unwrap_or_default()
}

/// The `why` of a [`ClientError::Certificate`] whose dates the server refuses. TLS has one alert for both dates.
const REFUSED_DATES: &str = "it has expired, or a clock is wrong";
/// The same for one whose CA the server does not know.
const REFUSED_CA: &str = "it was issued by another cluster";

/// Servers renew their certificates in time, so one with the wrong dates points to a clock.
fn wrong_clock(error: &reqwest::Error) -> &'static str {
    if refuses_dates(error) { "; the clock of this machine or of the server is probably wrong" } else { "" }
}

/// Whether this machine has refused the server's certificate for its dates.
fn refuses_dates(error: &reqwest::Error) -> bool {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        tls_cause(error),
        Some(rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        ))
    )
}

/// Whether this machine has refused the server's certificate because it lacks the host of the URL.
fn refuses_name(error: &reqwest::Error) -> bool {
    use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(tls_cause(error), Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })))
}

fn list(attempts: &[Attempt]) -> String {
    attempts.iter().map(|attempt| attempt.error.to_string()).collect::<Vec<_>>().join("; ")
}

impl ClientError {
    /// The `what` of a [`Setup`](Self::Setup) error about the CA or the node's identity.
    pub const TLS_SETUP: &'static str = "TLS";
    /// The same if an HTTP proxy has opened no tunnel. Like [`Connect`](Self::Connect), such an error is temporary.
    pub const PROXY: &'static str = "proxy";
    /// The same if the proxy, or the server behind it, has not answered in time.
    pub const PROXY_TIMEOUT: &'static str = "proxy timeout";

    pub fn transport(server: &ServerUrl, error: reqwest::Error) -> Self {
        let (server, cause) = (server.clone(), Box::new(error.without_url()));
        if let Some(why) = refused_certificate(&*cause) {
            return Self::Certificate { server, why };
        }
        if cause.is_connect() { Self::Connect { server, cause } } else { Self::Lost { server, cause } }
    }

    pub fn answer(server: &ServerUrl, why: impl ToString) -> Self {
        Self::Answer { server: server.clone(), why: why.to_string() }
    }

    /// True when the request may be sent to another server without the risk of executing it twice.
    pub fn may_try_next(&self, idempotent: bool) -> bool {
        match self {
            Self::Connect { .. } | Self::Certificate { .. } => true,
            Self::Lost { .. } | Self::TimedOut { .. } => idempotent,
            Self::Api(error) => matches!(error.status, 502..=504) && (idempotent || error.problem.not_done),
            Self::Setup { .. } => self.is_about_proxy(),
            Self::Unreachable { .. } | Self::Answer { .. } => false,
        }
    }

    /// The problem document of the server that refused the request; of several servers, the last one's.
    pub fn api(&self) -> Option<&ApiError> {
        match self {
            Self::Api(error) => Some(error),
            Self::Unreachable { attempts } => attempts.iter().rev().find_map(|attempt| attempt.error.api()),
            _ => None,
        }
    }

    /// True when the CA is unusable, or when client or server does not accept the other's certificate.
    pub fn is_about_certificate(&self) -> bool {
        match self {
            Self::Certificate { .. } => true,
            Self::Setup { what, .. } => *what == Self::TLS_SETUP,
            Self::Connect { cause, .. } | Self::Lost { cause, .. } => matches!(
                tls_cause(&**cause),
                Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)
            ),
            Self::Unreachable { attempts } => attempts.iter().any(|attempt| attempt.error.is_about_certificate()),
            Self::TimedOut { .. } | Self::Api(_) | Self::Answer { .. } => false,
        }
    }

    /// True when client or server refuses the other's certificate for its dates, as with a wrong clock.
    pub fn is_about_dates(&self) -> bool {
        match self {
            Self::Certificate { why, .. } => why == REFUSED_DATES,
            Self::Connect { cause, .. } => refuses_dates(cause),
            Self::Unreachable { attempts } => attempts.iter().any(|attempt| attempt.error.is_about_dates()),
            _ => false,
        }
    }

    /// True when client or server refuses the other's certificate because it does not know the CA.
    pub fn is_about_ca(&self) -> bool {
        match self {
            Self::Certificate { why, .. } => why == REFUSED_CA,
            Self::Connect { cause, .. } => matches!(
                tls_cause(&**cause),
                Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer))
            ),
            Self::Unreachable { attempts } => attempts.iter().any(|attempt| attempt.error.is_about_ca()),
            _ => false,
        }
    }

    /// True when an HTTP proxy has opened no tunnel. The message says what to do.
    pub fn is_about_proxy(&self) -> bool {
        match self {
            Self::Setup { what, .. } => [Self::PROXY, Self::PROXY_TIMEOUT].contains(what),
            Self::Unreachable { attempts } => attempts.iter().any(|attempt| attempt.error.is_about_proxy()),
            _ => false,
        }
    }

    /// Returns how to open the server's port, if the connection has failed as it does at a firewall.
    pub fn firewall_hint(&self) -> Option<String> {
        match self {
            Self::Connect { server, cause } if looks_filtered(cause) => Some(how_to_open(server.port())),
            Self::Unreachable { attempts } => attempts.iter().find_map(|attempt| attempt.error.firewall_hint()),
            _ => None,
        }
    }

    /// Returns what to do if a new machine cannot connect because of a firewall or of the name in a certificate.
    pub fn enrolment_hint(&self) -> Option<String> {
        match self {
            Self::Connect { server, cause } if refuses_name(cause) => Some(format!(
                "the server's certificate lacks this address; add the server's node name, as in `--server {}#NODE`",
                server.without_node()
            )),
            Self::Unreachable { attempts } => attempts.iter().find_map(|attempt| attempt.error.enrolment_hint()),
            _ => self.firewall_hint(),
        }
    }

    /// The HTTP status, if a server responded.
    pub fn status(&self) -> Option<u16> {
        self.api().map(|error| error.status)
    }

    /// True when a retry may succeed: no server responded, or one was busy or failed.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Lost { .. } | Self::TimedOut { .. } | Self::Unreachable { .. } => true,
            Self::Api(error) => matches!(error.status, 408 | 425 | 429 | 500..=599),
            Self::Setup { .. } => self.is_about_proxy(),
            Self::Certificate { .. } | Self::Answer { .. } => false,
        }
    }

    /// The same for a request about the calling node itself. A proxy whose servers restart, or a server that does not
    /// know the node yet, answers 404.
    pub fn is_temporary_for_node(&self) -> bool {
        self.is_temporary() || self.status() == Some(404)
    }

    /// True when the request is known not to have been executed; false when it may have been.
    pub fn had_no_effect(&self) -> bool {
        match self {
            Self::Setup { .. } | Self::Connect { .. } | Self::Certificate { .. } => true,
            Self::Api(error) => !error.in_doubt && (error.status < 500 || error.problem.not_done),
            Self::Unreachable { attempts } => attempts.iter().all(|attempt| attempt.error.had_no_effect()),
            Self::Lost { .. } | Self::TimedOut { .. } | Self::Answer { .. } => false,
        }
    }
}

/// firewalld rejects a connection, which is "No route to host" with IPv4 and "Permission denied" with IPv6. ufw drops
/// it, which is a timeout.
fn looks_filtered(error: &reqwest::Error) -> bool {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let mut kinds = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>()).map(std::io::Error::kind);
    error.is_timeout() || kinds.any(|kind| matches!(kind, ErrorKind::HostUnreachable | ErrorKind::PermissionDenied))
}

fn how_to_open(port: u16) -> String {
    // The profiles of the packages have only the default ports.
    let (firewalld, ufw) = match port {
        DEFAULT_PORT => ("--add-service=eccluster".to_owned(), "eccluster".to_owned()),
        _ => (format!("--add-port={port}/tcp"), format!("{port}/tcp")),
    };
    format!(
        "if the server is up, open TCP port {port} in its firewall: \
         `firewall-cmd --permanent {firewalld} && firewall-cmd --reload`, or `ufw allow {ufw}`"
    )
}

/// The error of TLS among the causes of `error`.
fn tls_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    if let Some(tls) = error.downcast_ref() {
        return Some(tls);
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<std::io::Error>() {
        Some(io) => tls_cause(io.get_ref()?),
        None => tls_cause(error.source()?),
    }
}

/// Why the server rejected our certificate, if that is the cause of the error. The alert arrives during the
/// handshake or, with TLS 1.3, in place of the response; HTTP/2 preserves only its text.
fn refused_certificate(error: &dyn std::error::Error) -> Option<String> {
    use rustls::AlertDescription as Alert;
    let message = crate::error::root_cause(error);
    let is = |alert| message == rustls::Error::AlertReceived(alert).to_string();
    let bad = [Alert::BadCertificate, Alert::UnsupportedCertificate, Alert::CertificateUnknown, Alert::DecryptError];
    if is(Alert::UnknownCA) {
        Some(REFUSED_CA.into())
    } else if is(Alert::CertificateExpired) {
        Some(REFUSED_DATES.into())
    } else {
        bad.into_iter().find(|alert| is(*alert)).map(|alert| format!("it is not valid ({alert:?})"))
    }
}

/// A server's refusal: an RFC 9457 problem document with the relevant headers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct ApiError {
    pub server: ServerUrl,
    pub status: u16,
    /// Identifies the request in the server's log.
    pub request_id: Option<String>,
    /// The `Retry-After` header.
    pub retry_after: Option<Duration>,
    pub problem: Problem,
    /// An earlier server may have executed the request, so that a 404 may be the consequence of its success.
    pub in_doubt: bool,
}

impl fmt::Display for ApiError {
    /// The title and the detail. The caller formats mistakes and paths.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.problem.title.as_str(), self.problem.detail.as_str()) {
            ("", "") => write!(f, "{} answered with status {}", self.server, self.status),
            ("", detail) => f.write_str(detail),
            (title, "") => f.write_str(title),
            (title, detail) => write!(f, "{title}: {detail}"),
        }
    }
}
