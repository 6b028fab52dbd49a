//! A web server whose answers are raw bytes, so that they can break off.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use ec_daemon::identity::tls;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore, ServerConfig, ServerConnection, StreamOwned};

pub(super) struct Host {
    pub(super) url: String,
    /// The heads of the requests, with the names of the headers in lower case.
    pub(super) requests: Arc<Mutex<Vec<String>>>,
}

impl Host {
    pub(super) fn serving(content: &[u8]) -> Self {
        Self::start(None, vec![ok(content)])
    }

    /// Gives the answers to one connection each. A connection ends at once if its answer has `connection: close`,
    /// and otherwise when the client closes it.
    pub(super) fn start(tls: Option<Arc<ServerConfig>>, answers: Vec<Vec<u8>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http{}://{}", if tls.is_some() { "s" } else { "" }, listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let log = Arc::clone(&requests);
        std::thread::spawn(move || {
            for (answer, stream) in answers.iter().zip(listener.incoming().flatten()) {
                // Clients that refuse a download break the connection.
                let _ = match &tls {
                    Some(tls) => {
                        let connection = ServerConnection::new(Arc::clone(tls)).unwrap();
                        serve(StreamOwned::new(connection, stream), answer, &log)
                    }
                    None => serve(stream, answer, &log),
                };
            }
        });
        Self { url, requests }
    }

    pub(super) fn request(&self, index: usize) -> String {
        self.requests.lock().unwrap()[index].clone()
    }
}

pub(super) fn ok(content: &[u8]) -> Vec<u8> {
    [answer(&format!("200 OK\r\ncontent-length: {}", content.len())), content.to_vec()].concat()
}

pub(super) fn redirect(location: &str) -> Vec<u8> {
    answer(&format!("302 Found\r\nlocation: {location}"))
}

pub(super) fn answer(head: &str) -> Vec<u8> {
    format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n").into_bytes()
}

/// Returns the configuration of a server, and that of a client which trusts it.
pub(super) fn certified() -> (Arc<ServerConfig>, ClientConfig) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let server = ServerConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions().unwrap();
    let server = server.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions().unwrap();
    (Arc::new(server), client.with_root_certificates(roots).with_no_client_auth())
}

fn serve(stream: impl Read + Write, answer: &[u8], log: &Mutex<Vec<String>>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    log.lock().unwrap().push(head);
    stream.get_mut().write_all(answer)?;
    stream.get_mut().flush()?;
    if memchr::memmem::find(answer, b"connection: close").is_none() {
        stream.read_to_end(&mut Vec::new())?;
    }
    Ok(())
}
