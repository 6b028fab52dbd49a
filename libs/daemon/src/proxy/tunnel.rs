//! Finds out whether a proxy opens a tunnel, and why not. reqwest opens most tunnels that carry requests, but drops the
//! status with which a proxy refuses one.

use ec_wire::proxy::NONE;
use ec_wire::{ClientError, ServerUrl};
use http::StatusCode;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use zeroize::Zeroizing;

use super::Proxy;

/// Of the status line and the headers of a proxy's response.
const HEAD_LIMIT_BYTES: u64 = 8 << 10;

/// Why there is no tunnel to a server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TunnelError {
    #[error("the proxy cannot be reached: {0}")]
    Unreachable(String),
    #[error("the proxy has sent no HTTP response")]
    NoResponse,
    #[error("the proxy, or the server behind it, has not answered in time")]
    TimedOut,
    #[error("the proxy has answered {0}")]
    Refused(StatusCode),
}

impl Proxy {
    /// Opens a tunnel to a server, and closes it again. The caller limits the time.
    pub async fn probe(&self, server: &ServerUrl) -> Result<(), TunnelError> {
        self.open(server).await.map(drop)
    }

    /// Opens a tunnel to a server. The caller limits the time.
    pub(super) async fn open(&self, server: &ServerUrl) -> Result<TcpStream, TunnelError> {
        let connected = TcpStream::connect(&self.authority).await;
        let mut stream = connected.map_err(|error| TunnelError::Unreachable(error.to_string()))?;
        let target = server.authority();
        let mut request = Zeroizing::new(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n"));
        if let Some(authorization) = self.authorization() {
            request.push_str("Proxy-Authorization: ");
            request.push_str(&authorization);
            request.push_str("\r\n");
        }
        request.push_str("\r\n");
        stream.write_all(request.as_bytes()).await.map_err(|_| TunnelError::NoResponse)?;

        // In TLS the client speaks first, so this buffer gets nothing of the server.
        let mut lines = BufReader::new((&mut stream).take(HEAD_LIMIT_BYTES)).lines();
        let first = lines.next_line().await.ok().flatten();
        let status = first.as_deref().and_then(status_of).ok_or(TunnelError::NoResponse)?;
        if status != StatusCode::OK {
            return Err(TunnelError::Refused(status));
        }
        while let Ok(Some(header)) = lines.next_line().await {
            if header.is_empty() {
                return Ok(stream);
            }
        }
        Err(TunnelError::NoResponse)
    }

    /// Returns the error of a request. The remedy is in the message, because agents and daemons only log that.
    pub(crate) fn error(&self, server: &ServerUrl, cause: &TunnelError) -> ClientError {
        let what = if *cause == TunnelError::TimedOut { ClientError::PROXY_TIMEOUT } else { ClientError::PROXY };
        let remedy = cause.remedy(server.port());
        ClientError::Setup { what, why: format!("cannot connect to {server} through {self}: {cause}; {remedy}") }
    }
}

impl TunnelError {
    /// `port` is the server's.
    fn remedy(&self, port: u16) -> String {
        match self {
            // tinyproxy answers a wrong password with 401.
            Self::Refused(StatusCode::UNAUTHORIZED | StatusCode::PROXY_AUTHENTICATION_REQUIRED) => {
                "it needs a valid user in its URL, and that user's password in --proxy-password-file or \
                 `proxy_password_file`"
                    .to_owned()
            }
            Self::Refused(status) if status.is_client_error() => {
                format!("it has to allow this machine to CONNECT to port {port} of the servers")
            }
            Self::Refused(_) | Self::TimedOut => {
                format!("check that the server runs, and that the proxy resolves its name and reaches TCP port {port}")
            }
            Self::Unreachable(_) | Self::NoResponse => {
                format!("check its host and port, or connect directly with `--proxy {NONE}`")
            }
        }
    }
}

/// Returns the status in a line such as `HTTP/1.1 200 OK`.
fn status_of(line: &str) -> Option<StatusCode> {
    line.strip_prefix("HTTP/")?.split_whitespace().nth(1)?.parse().ok()
}
