//! An OpenID provider that sends whatever token a test asks for. It checks the client's secret and PKCE.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use ec_daemon::identity::{ReloadingIdentity, tls};
use reqwest::Url;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::site::{CLIENT_ID, CLIENT_SECRET, Settings, provider_certificate};

/// What the provider says at one login.
#[derive(Clone)]
pub struct Answer {
    header: Value,
    /// They replace those of a correct ID token. `null` removes one.
    claims: Value,
    userinfo: Value,
    signer: Signer,
}

#[derive(Clone, Copy)]
pub enum Signer {
    ListedKey,
    OtherKey,
    /// HMAC with the client's secret, which is also among the listed keys.
    SharedSecret,
    Unsigned,
}

impl Answer {
    /// A correct answer about a person with these groups.
    pub fn about(name: &str, groups: &[&str]) -> Answer {
        let subject = format!("id-of-{name}");
        Answer {
            header: json!({ "alg": "ES256", "kid": "current" }),
            claims: json!({ "sub": subject, "preferred_username": name, "groups": groups }),
            userinfo: json!({ "sub": subject }),
            signer: Signer::ListedKey,
        }
    }

    pub fn header(mut self, name: &str, value: impl Into<Value>) -> Answer {
        self.header[name] = value.into();
        self
    }

    pub fn claim(mut self, name: &str, value: impl Into<Value>) -> Answer {
        self.claims[name] = value.into();
        self
    }

    pub fn userinfo(mut self, name: &str, value: impl Into<Value>) -> Answer {
        self.userinfo[name] = value.into();
        self
    }

    pub fn failing_userinfo(self) -> Answer {
        Answer { userinfo: Value::Null, ..self }
    }

    pub fn signer(self, signer: Signer) -> Answer {
        Answer { signer, ..self }
    }
}

pub struct Scripted {
    certificate: TempDir,
    state: Arc<State>,
}

struct State {
    issuer: String,
    key: EcdsaKeyPair,
    /// The query of the latest link, and its answer.
    login: Mutex<Option<(BTreeMap<String, String>, Answer)>>,
    /// They replace those of the discovery document.
    endpoints: Mutex<serde_json::Map<String, Value>>,
}

impl Scripted {
    pub fn start() -> Scripted {
        let certificate = provider_certificate();
        let ca = std::fs::read_to_string(certificate.path().join("ca.pem")).unwrap();
        let mut config = tls::server_config(ReloadingIdentity::load(certificate.path()).unwrap(), &ca).unwrap();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let config = Arc::new(config);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let issuer = format!("https://localhost:{}", listener.local_addr().unwrap().port());
        let state = Arc::new(State { issuer, key: new_key(), login: Mutex::default(), endpoints: Mutex::default() });
        let served = state.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if let Err(error) = served.serve(stream, config.clone()) {
                    eprintln!("the scripted provider: {error}");
                }
            }
        });
        Scripted { certificate, state }
    }

    pub fn settings(&self) -> Settings {
        Settings {
            issuer: self.state.issuer.clone(),
            ca: self.certificate.path().join("ca.pem"),
            client_id: CLIENT_ID.to_owned(),
            secret: CLIENT_SECRET.to_owned(),
        }
    }

    /// Names another URL for an endpoint in the discovery document.
    pub fn announce(&self, endpoint: &str, url: &str) {
        self.state.endpoints.lock().unwrap().insert(endpoint.to_owned(), url.into());
    }

    /// Plays the person's visit of a link. Returns the path to which the browser is sent back.
    pub fn authorize(&self, link: &str, answer: Answer) -> String {
        let (endpoint, query) = link.split_once('?').unwrap_or_else(|| panic!("{link:?} is no link"));
        assert_eq!(endpoint, format!("{}/authorize", self.state.issuer));
        let query = fields(query);
        assert_eq!(query["code_challenge_method"], "S256");
        let back = format!("{}?code=c0de&state={}", Url::parse(&query["redirect_uri"]).unwrap().path(), query["state"]);
        *self.state.login.lock().unwrap() = Some((query, answer));
        back
    }
}

impl State {
    fn serve(&self, stream: TcpStream, config: Arc<rustls::ServerConfig>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let connection = rustls::ServerConnection::new(config).unwrap();
        let mut reader = BufReader::new(rustls::StreamOwned::new(connection, stream));
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let (status, answer) = match self.answer(&head, &String::from_utf8_lossy(&body)) {
            Some(answer) => ("200 OK", answer.to_string()),
            None => ("400 Bad Request", json!({ "error": "invalid_grant" }).to_string()),
        };
        let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", answer.len());
        reader.get_mut().write_all((response + &answer).as_bytes())?;
        reader.get_mut().flush()
    }

    fn answer(&self, head: &str, body: &str) -> Option<Value> {
        let login = self.login.lock().unwrap().clone();
        match head.split(' ').nth(1)? {
            "/.well-known/openid-configuration" => Some(self.discovery()),
            "/keys" => Some(self.keys()),
            "/userinfo" if head.contains("authorization: Bearer acce55\r\n") => {
                Some(login?.1.userinfo).filter(Value::is_object)
            }
            "/token" => {
                let (query, answer) = login?;
                let verifier = fields(body).remove("code_verifier")?;
                let challenge = encode(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, verifier.as_bytes()));
                let client = BASE64.encode(b"eccluster:a+long%3Asecret%2Bof%2Fthe-client");
                let is_valid = challenge == query["code_challenge"] && head.contains(&format!("Basic {client}\r\n"));
                is_valid.then(|| json!({ "access_token": "acce55", "id_token": self.token(&query["nonce"], &answer) }))
            }
            _ => None,
        }
    }

    fn discovery(&self) -> Value {
        let issuer = &self.issuer;
        let mut document = json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/authorize"),
            "token_endpoint": format!("{issuer}/token"),
            "jwks_uri": format!("{issuer}/keys"),
            "userinfo_endpoint": format!("{issuer}/userinfo"),
        });
        document.as_object_mut().unwrap().extend(self.endpoints.lock().unwrap().clone());
        document
    }

    fn keys(&self) -> Value {
        let point = self.key.public_key().as_ref();
        let x = encode(&point[1..33]);
        let y = encode(&point[33..]);
        json!({ "keys": [
            { "kty": "of the future", "kid": "current" },
            { "kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": "current", "use": "sig", "alg": "ES256" },
            { "kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": "for-encryption", "use": "enc" },
            { "kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": "for-es384", "alg": "ES384" },
            { "kty": "RSA", "n": encode([0xc5; 256]), "e": "AQAB", "kid": "rsa" },
            { "kty": "oct", "k": encode(CLIENT_SECRET), "kid": "shared" },
        ] })
    }

    fn token(&self, nonce: &str, answer: &Answer) -> String {
        let now = now_s();
        let mut claims = json!({ "iss": self.issuer, "aud": CLIENT_ID, "nonce": nonce, "iat": now, "exp": now + 600 });
        let all = claims.as_object_mut().unwrap();
        all.extend(answer.claims.as_object().unwrap().clone());
        all.retain(|_, value| !value.is_null());
        let signed = format!("{}.{}", encode(answer.header.to_string()), encode(claims.to_string()));
        let signature = match answer.signer {
            Signer::ListedKey => encode(self.key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap()),
            Signer::OtherKey => encode(new_key().sign(&SystemRandom::new(), signed.as_bytes()).unwrap()),
            Signer::SharedSecret => {
                let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, CLIENT_SECRET.as_bytes());
                encode(aws_lc_rs::hmac::sign(&key, signed.as_bytes()))
            }
            Signer::Unsigned => String::new(),
        };
        format!("{signed}.{signature}")
    }
}

pub fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

fn new_key() -> EcdsaKeyPair {
    EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap()
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(bytes.as_ref())
}

fn fields(query: &str) -> BTreeMap<String, String> {
    Url::parse(&format!("https://localhost/?{query}")).unwrap().query_pairs().into_owned().collect()
}
