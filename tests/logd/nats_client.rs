//! A minimal NATS client with JetStream requests, and the keys and tokens that NATS servers accept.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

/// A connection that sends one request at a time. All requests concern the stream `LOGS`.
pub struct Nats {
    stream: BufReader<TcpStream>,
}

impl Nats {
    /// Logs in with the password of the tests.
    pub fn connect(address: &str) -> Option<Self> {
        Self::log_in(address, |_| json!({ "user": "logd", "pass": "secret" }))
    }

    /// Logs in with the fields of CONNECT that `login` makes from the server's nonce.
    pub fn log_in(address: &str, login: impl Fn(&str) -> Value) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        let mut nats = Self { stream: BufReader::new(stream) };
        let info: Value = serde_json::from_str(nats.line()?.strip_prefix("INFO ")?).unwrap();
        let mut fields = login(info["nonce"].as_str().unwrap_or_default());
        fields["verbose"] = false.into();
        let hello = format!("CONNECT {fields}\r\nSUB responses 1\r\nPING\r\n");
        nats.stream.get_mut().write_all(hello.as_bytes()).ok()?;
        while nats.line()? != "PONG" {}
        Some(nats)
    }

    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        (self.stream.read_line(&mut line).ok()? > 0).then(|| line.trim_end().to_owned())
    }

    /// Sends a request and returns the response; `None` if the connection breaks.
    pub fn request(&mut self, subject: &str, body: &Value) -> Option<Value> {
        let body = body.to_string();
        let request = format!("PUB {subject} responses {}\r\n{body}\r\n", body.len());
        self.stream.get_mut().write_all(request.as_bytes()).ok()?;
        loop {
            let line = self.line()?;
            if let Some(length) = line.strip_prefix("MSG responses 1 ") {
                // The payload ends with CR LF.
                let mut response = vec![0; length.parse::<usize>().unwrap() + 2];
                self.stream.read_exact(&mut response).ok()?;
                return Some(serde_json::from_slice(&response).unwrap());
            }
            assert!(!line.starts_with("-ERR"), "{line}");
        }
    }

    /// Creates the stream, with additional fields of its configuration.
    pub fn create_stream(&mut self, fields: &Value) {
        let mut stream = json!({ "name": "LOGS", "subjects": ["logs.>"] });
        stream.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let created = self.request("$JS.API.STREAM.CREATE.LOGS", &stream).unwrap();
        assert!(created["error"].is_null(), "{created}");
    }

    /// The stream's messages with a subject, in order.
    pub fn messages(&mut self, subject: &str) -> Option<Vec<String>> {
        let info = self.request("$JS.API.STREAM.INFO.LOGS", &json!({}))?;
        let last = info["state"]["last_seq"].as_u64()?;
        let mut found = Vec::new();
        for sequence in 1..=last {
            let response = self.request("$JS.API.STREAM.MSG.GET.LOGS", &json!({ "seq": sequence }))?;
            if response["message"]["subject"] == subject {
                found.push(String::from_utf8(from_base64(response["message"]["data"].as_str()?)).unwrap());
            }
        }
        Some(found)
    }

    /// The number of messages in the stream.
    pub fn count(&mut self) -> Option<u64> {
        self.request("$JS.API.STREAM.INFO.LOGS", &json!({}))?["state"]["messages"].as_u64()
    }
}

/// A key like those of `nsc` and `nk`.
pub struct Nkey {
    pair: Ed25519KeyPair,
    seed: [u8; 32],
    /// The base32 digit of the letter that its public name begins with.
    kind: u8,
}

impl Nkey {
    /// A key of a user `U`, an account `A` or an operator `O`.
    pub fn new(letter: char, seed: u8) -> Self {
        let seed = [seed; 32];
        let kind = BASE32_DIGITS.iter().position(|digit| char::from(*digit) == letter).unwrap() as u8;
        Self { pair: Ed25519KeyPair::from_seed_unchecked(&seed).unwrap(), seed, kind }
    }

    /// The public key as text.
    pub fn name(&self) -> String {
        to_base32([&[self.kind << 3], self.pair.public_key().as_ref()].concat())
    }

    /// The private key as text.
    pub fn seed(&self) -> String {
        to_base32([&[18 << 3 | self.kind >> 2, (self.kind & 3) << 6][..], &self.seed].concat())
    }

    /// The signature in the encoding of tokens and of CONNECT.
    pub fn sign(&self, text: &str) -> String {
        to_base64url(self.pair.sign(text.as_bytes()).as_ref())
    }

    /// A JWT about the owner of another key, signed by this one.
    pub fn token(&self, subject: &Self, mut claims: Value) -> String {
        claims["version"] = 2.into();
        let claims =
            json!({ "jti": "x", "iat": 1, "iss": self.name(), "sub": subject.name(), "name": "x", "nats": claims });
        let header = json!({ "typ": "JWT", "alg": "ed25519-nkey" });
        let signed =
            format!("{}.{}", to_base64url(header.to_string().as_bytes()), to_base64url(claims.to_string().as_bytes()));
        format!("{signed}.{}", self.sign(&signed))
    }
}

const BASE32_DIGITS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// Appends a CRC-16, like all texts of keys.
fn to_base32(mut bytes: Vec<u8>) -> String {
    let crc = bytes.iter().fold(0_u16, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| crc << 1 ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 })
    });
    bytes.extend_from_slice(&crc.to_le_bytes());
    encode(&bytes, 5, |digit| char::from(BASE32_DIGITS[digit]))
}

fn to_base64url(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    encode(bytes, 6, |digit| char::from(DIGITS[digit]))
}

/// Encodes `digit_bits` bits at a time, without padding.
fn encode(bytes: &[u8], digit_bits: usize, digit: impl Fn(usize) -> char) -> String {
    let bit = |index: usize| bytes.get(index / 8).map_or(0, |byte| usize::from(byte >> (7 - index % 8) & 1));
    let starts = (0..bytes.len() * 8).step_by(digit_bits);
    starts.map(|from| digit((from..from + digit_bits).fold(0, |value, index| value << 1 | bit(index)))).collect()
}

fn from_base64(text: &str) -> Vec<u8> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut out, mut bits, mut pending) = (Vec::new(), 0_u32, 0);
    for byte in text.bytes().filter(|byte| *byte != b'=') {
        bits = bits << 6 | DIGITS.iter().position(|digit| *digit == byte).unwrap() as u32;
        pending += 6;
        if pending >= 8 {
            pending -= 8;
            out.push((bits >> pending) as u8);
        }
    }
    out
}
