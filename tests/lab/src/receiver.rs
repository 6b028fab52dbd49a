//! A receiver of requests that a server makes to the outside: HTTPS on a free loopback port, with a CA of its own.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use ec_daemon::identity::{Ca, DEFAULT_VALIDITY, KeyRequest, NodeCert, NodeRole, ReloadingIdentity};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use super::DEADLINE;

const REFUSAL: &str = "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";

pub struct Receiver {
    pub port: u16,
    /// The file with its CA.
    pub ca: PathBuf,
    requests: mpsc::UnboundedReceiver<Received>,
    refused: Arc<Mutex<Option<String>>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// The request line and the header, in lower case.
    pub head: String,
    pub body: String,
}

impl Received {
    pub fn header(&self, name: &str) -> &str {
        let line = self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        line.unwrap_or_else(|| panic!("no {name} in {}", self.head))
    }
}

impl Receiver {
    /// Answers the requests with these responses, the last one for all that follow. An empty response is none: the
    /// connection stays open.
    pub async fn start(dir: &Path, responses: &'static [&'static str]) -> Receiver {
        let ca = Ca::create("receiver").unwrap();
        let key = KeyRequest::generate("receiver").unwrap();
        let chain =
            ca.issue(key.csr_pem(), &NodeCert::new("receiver", "default", NodeRole::Client), DEFAULT_VALIDITY).unwrap();
        let identity = dir.join("receiver");
        key.into_identity(&chain.pem, &chain.ca_pem).unwrap().store(&identity).unwrap();
        let ca_file = dir.join("receiver-ca.pem");
        std::fs::write(&ca_file, ca.certificate_pem()).unwrap();
        let identity = ReloadingIdentity::load(identity).unwrap();
        let mut tls = ec_daemon::identity::tls::server_config(identity, ca.certificate_pem()).unwrap();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (sender, requests) = mpsc::unbounded_channel();
        let refused = Arc::<Mutex<Option<String>>>::default();
        let refuses = refused.clone();
        tokio::spawn(async move {
            let acceptor = TlsAcceptor::from(Arc::new(tls));
            let mut responses = responses;
            let mut silent = Vec::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let Some(request) = read_request(&mut stream).await else { continue };
                let is_refused = refuses.lock().unwrap().as_ref().is_some_and(|text| request.body.contains(text));
                let response = if is_refused { REFUSAL } else { responses[0] };
                if responses.len() > 1 && !is_refused {
                    responses = &responses[1..];
                }
                let _ = sender.send(request);
                if response.is_empty() {
                    silent.push(stream);
                    continue;
                }
                let response = response.replacen("\r\n\r\n", "\r\nconnection: close\r\n\r\n", 1);
                let _ = stream.write_all(response.as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        });
        Receiver { port, ca: ca_file, requests, refused }
    }

    /// Refuses requests with this text for good.
    pub fn refuse(&self, text: &str) {
        *self.refused.lock().unwrap() = Some(text.to_owned());
    }

    pub fn url(&self) -> String {
        format!("https://localhost:{}/hook?key=hush", self.port)
    }

    /// The next request.
    pub async fn next(&mut self) -> Received {
        tokio::time::timeout(DEADLINE, self.requests.recv()).await.expect("a request in time").unwrap()
    }

    /// The next request, if one has arrived.
    pub fn try_next(&mut self) -> Option<Received> {
        self.requests.try_recv().ok()
    }

    pub fn is_quiet(&mut self) -> bool {
        self.requests.try_recv().is_err()
    }
}

async fn read_request(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> Option<Received> {
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break end + 4;
        }
        bytes.push(stream.read_u8().await.ok()?);
    };
    let head = String::from_utf8_lossy(&bytes[..end]).to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).await.ok()?;
    Some(Received { head, body: String::from_utf8_lossy(&body).into_owned() })
}
