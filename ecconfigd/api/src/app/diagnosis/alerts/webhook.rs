//! The headers of a request, with a signature as standardwebhooks.com describes it, so that receivers in many languages
//! can verify it with a library.
//!
//! ```text
//! webhook-id: msg_<hex>             the same for every attempt
//! webhook-timestamp: <seconds>      of this attempt
//! webhook-signature: v1,<base64 of HMAC-SHA256(key, "<id>.<timestamp>.<body>")>
//! ```

use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{HeaderMap, HeaderValue, header};
use sha2::Sha256;
use zeroize::Zeroizing;

/// Marks a key that is written in base64.
const KEY_PREFIX: &str = "whsec_";

/// The key of the signatures. `Debug` does not show it.
#[derive(derive_more::Debug)]
#[debug("Key(…)")]
pub struct Key {
    bytes: Zeroizing<Vec<u8>>,
    /// It was written without the prefix. Libraries would read it as base64, and compute other signatures.
    pub is_plain: bool,
}

/// Why alerts cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("{}: {error}", file.display())]
    Read { file: PathBuf, error: io::Error },
    #[error("{}: the first line has no key, or an invalid one", .0.display())]
    Invalid(PathBuf),
}

impl Key {
    /// Reads the first line of a file.
    pub fn load(file: PathBuf) -> Result<Key, KeyError> {
        let text = match ec_daemon::os::files::read_text(&file) {
            Ok(text) => Zeroizing::new(text),
            Err(error) => return Err(KeyError::Read { file, error }),
        };
        Self::parse(text.lines().next().unwrap_or_default().trim()).ok_or(KeyError::Invalid(file))
    }

    fn parse(text: &str) -> Option<Key> {
        let key = match text.strip_prefix(KEY_PREFIX) {
            Some(encoded) => STANDARD.decode(encoded).ok()?,
            None => text.as_bytes().to_vec(),
        };
        (!key.is_empty()).then(|| Key { bytes: Zeroizing::new(key), is_plain: !text.starts_with(KEY_PREFIX) })
    }

    fn sign(&self, id: &str, timestamp: u64, body: &[u8]) -> String {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.bytes).expect("a key of any length is accepted");
        mac.update(format!("{id}.{timestamp}.").as_bytes());
        mac.update(body);
        format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
    }
}

/// The headers for an attempt at `now_ms`. Without a key they have no signature.
pub fn headers(id: &str, body: &[u8], key: Option<&Key>, now_ms: u64) -> HeaderMap {
    let timestamp = now_ms / 1000;
    let mut fields = vec![("webhook-id", id.to_owned()), ("webhook-timestamp", timestamp.to_string())];
    if let Some(key) = key {
        fields.push(("webhook-signature", key.sign(id, timestamp, body)));
    }
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    for (name, value) in fields {
        headers.insert(name, HeaderValue::from_str(&value).expect("ids, base64 and digits are valid in a header"));
    }
    headers
}

#[cfg(test)]
mod tests {
    use ecconfigd_replica::entry::AlertRecord;

    use super::*;
    use crate::app::diagnosis::alerts::notice::Notice;

    /// The example of the specification.
    #[test]
    fn signature_is_that_of_standard_webhooks() {
        let key = Key::parse("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").expect("a key");
        let body = br#"{"test": 2432232314}"#;
        let signature = key.sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, body);
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        assert!(Key::parse("").is_none() && Key::parse("whsec_!").is_none() && Key::parse("plain words").is_some());
        assert_eq!(format!("{key:?}"), "Key(…)");
    }

    #[test]
    fn attempts_share_their_id() {
        let alert = |time_ms| AlertRecord {
            key: "node_silent/web1".into(),
            event: "node_silent".into(),
            subject: "web1".into(),
            message: "the agent of web1 is not heard".into(),
            time_ms,
            is_delivered: false,
        };
        let id = |time_ms| Notice::new(&alert(time_ms), "test", "").id;
        assert_eq!(id(5000), "msg_229b2b8fc207241d14b4bafd60ec810b", "as former releases compute it");
        assert_ne!(id(5000), id(7000));
    }

    #[test]
    fn only_a_key_gives_a_signature() {
        let key = Key::parse("k").expect("a key");
        let signed = headers("msg_1", b"{}", Some(&key), 6000);
        assert_eq!(signed["webhook-timestamp"], "6");
        assert_eq!(signed["webhook-signature"], key.sign("msg_1", 6, b"{}").as_str());
        let unsigned = headers("msg_1", b"{}", None, 6000);
        assert_eq!(unsigned["webhook-id"], "msg_1");
        assert!(!unsigned.contains_key("webhook-signature"));
    }
}
