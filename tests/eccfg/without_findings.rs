//! `eccfg node list` against a server whose diagnosis fails.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use ec_daemon::identity::{ReloadingIdentity, tls};
use lab::{Server, assert_success, ok};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Answers one request. A real server cannot be made to fail on this one route.
fn answer(stream: TcpStream, config: Arc<ServerConfig>, nodes: &str) {
    let mut stream = StreamOwned::new(ServerConnection::new(config).unwrap(), stream);
    let head: String =
        BufReader::new(&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let (status, body) = match head.split(' ').nth(1) {
        Some("/api/v1/nodes") => (200, nodes),
        Some("/api/v1/cluster/members") => (200, "[]"),
        _ => (500, ""),
    };
    let _ = write!(stream, "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
}

#[test]
fn nodes_are_listed_although_findings_fail() {
    let server = Server::start();
    let eccfg = || server.eccfg(server.dir.path());
    let nodes = ok(eccfg().env_remove("ECCFG_WC").args(["node", "list", "--json"]));
    let identity = ReloadingIdentity::load(server.data().join("identity")).unwrap();
    let mut config = tls::server_config(identity.clone(), identity.current().ca_pem()).unwrap();
    config.alpn_protocols.clear();
    let config = Arc::new(config);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (config, nodes) = (config.clone(), nodes.clone());
            std::thread::spawn(move || answer(stream.unwrap(), config, &nodes));
        }
    });

    let output = eccfg().env_remove("ECCFG_WC").args(["node", "list"]).env("ECCFG_SERVER", url).output().unwrap();
    assert_success(&output);
    assert!(String::from_utf8_lossy(&output.stdout).contains("\nn1 "), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("the findings are unknown"), "{output:?}");
}
