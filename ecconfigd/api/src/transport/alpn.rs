//! Chooses HTTP/1.1 or HTTP/2 for a client that offers both, before its first request.
//!
//! git must get HTTP/1.1, because some of its pushes never end over HTTP/2. Browsers need HTTP/2, because
//! over HTTP/1.1 they open at most six connections to a server, and an event stream occupies one. Both offer
//! the same protocols by ALPN, but their TLS libraries order the cipher suites differently. Every route is
//! served over either protocol, so an unknown client gets HTTP/1.1, and a browser that is not recognized is
//! merely limited to six streams. docs/internals/decisions/git.md has measurements and alternatives.

use std::sync::Arc;

use rustls::server::ClientHello;
use rustls::{CipherSuite, ServerConfig, SignatureScheme};

const HTTP1: &[u8] = b"http/1.1";

/// One TLS configuration with two orders of the ALPN protocols.
pub struct TlsConfigs {
    http2_first: Arc<ServerConfig>,
    http1_first: Arc<ServerConfig>,
}

impl TlsConfigs {
    /// `config` prefers HTTP/2.
    pub fn new(mut config: ServerConfig) -> Self {
        // A client that offers only this one would fail the handshake.
        config.alpn_protocols.push(b"http/1.0".to_vec());
        let mut http1_first = config.clone();
        // A stable sort: the other protocols keep their order.
        http1_first.alpn_protocols.sort_by_key(|protocol| protocol.as_slice() != HTTP1);
        Self { http2_first: Arc::new(config), http1_first: Arc::new(http1_first) }
    }

    /// The configuration for the client that sent this ClientHello.
    pub fn for_client(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let suites = hello.cipher_suites();
        let http2 = is_browser(suites, hello.signature_schemes()) || is_own(suites);
        if http2 { self.http2_first.clone() } else { self.http1_first.clone() }
    }
}

/// Chromium begins with a reserved value (GREASE, RFC 8701). Firefox begins with AES-128, whereas
/// OpenSSL and GnuTLS begin with AES-256; where an administrator has changed that, they still differ from
/// Firefox by offering Ed25519.
fn is_browser(suites: &[CipherSuite], signatures: &[SignatureScheme]) -> bool {
    match suites.first() {
        Some(CipherSuite::TLS13_AES_128_GCM_SHA256) => !signatures.contains(&SignatureScheme::ED25519),
        Some(first) => is_grease(u16::from(*first)),
        None => false,
    }
}

/// `0x0a0a`, `0x1a1a`, … `0xfafa`.
fn is_grease(value: u16) -> bool {
    let [high, low] = value.to_be_bytes();
    high == low && low & 0x0f == 0x0a
}

/// Whether the client offers what the programs of this project offer: the cipher suites of rustls, in its order. All
/// releases offer the same ones. This also decides who [never gets the operator's certificate](super::console_certificate).
pub(super) fn is_own(suites: &[CipherSuite]) -> bool {
    let own = ec_daemon::identity::tls::provider();
    let mut own = own.cipher_suites.iter().map(|suite| suite.suite());
    let mut offered = suites.iter().copied();
    own.all(|suite| offered.next() == Some(suite))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If a new rustls changes its suites, `is_own` has to accept these too: released agents would lose their servers.
    #[test]
    fn released_programs_are_recognized() {
        let released: [u16; 10] = [0x1302, 0x1301, 0x1303, 0xc02c, 0xc02b, 0xcca9, 0xc030, 0xc02f, 0xcca8, 0x00ff];
        assert!(is_own(&released.map(CipherSuite::from)));
    }

    /// The first cipher suites and signature schemes of real clients.
    #[test]
    fn browsers_are_told_from_git() {
        let is_browser = |suites: &[u16], signatures: &[u16]| {
            let suites: Vec<_> = suites.iter().copied().map(CipherSuite::from).collect();
            let signatures: Vec<_> = signatures.iter().copied().map(SignatureScheme::from).collect();
            assert!(!is_own(&suites), "{suites:?}");
            super::is_browser(&suites, &signatures)
        };
        assert!(is_browser(&[0xbaba, 0x1301, 0x1302, 0x1303, 0xc02b], &[0xfafa, 0x0904, 0x0403]), "Chromium 148");
        assert!(is_browser(&[0x1301, 0x1303, 0x1302, 0xc02b, 0xc02f], &[0x0403, 0x0503, 0x0804]), "Firefox 140");
        assert!(!is_browser(&[0x1302, 0x1303, 0x1301, 0x1304, 0xc02c], &[0x0401, 0x0809, 0x0807]), "GnuTLS 3.7");
        assert!(!is_browser(&[0x1302, 0x1303, 0x1301, 0xc02c, 0xc030], &[0x0905, 0x0403, 0x0807]), "OpenSSL 3.5");
        assert!(!is_browser(&[0x1301, 0x1302, 0x1303], &[0x0403, 0x0807]), "OpenSSL that prefers AES-128");
        assert!(!is_browser(&[], &[]));
    }
}
