//! Private keys in the PEM format, also those of OpenSSH and OpenPGP, and those in a string of another file.
//!
//! Invariant: only long words of base64 are concealed, and the word after each. Other text between the lines of a key
//! stays visible to a review.
//!
//! Non-goal: keys without these lines, such as binary ones.

use std::ops::Range;

use memchr::memmem;
use sha2::{Digest as _, Sha256};

const BEGIN: &[u8] = b"-----BEGIN ";
const DASHES: &[u8] = b"-----";
/// Keys have 64 or more characters in a line. No placeholder of a secret has so long a word.
const LONG_WORD_BYTES: usize = 40;

/// A private key in a file.
pub(crate) struct PrivateKey {
    /// The offset of its first line.
    pub(crate) offset: usize,
    /// The words with its data. Not empty.
    words: Vec<Range<usize>>,
}

/// Returns the content with a placeholder for each private key. The placeholder has a hash, so a diff shows a new key.
pub fn conceal(data: Vec<u8>) -> Vec<u8> {
    let keys = find(&data);
    if keys.is_empty() {
        return data;
    }
    let mut concealed = Vec::new();
    let mut copied = 0;
    for key in keys {
        let hash = Sha256::digest(&data[key.span()]);
        let placeholder = format!("<private key {}>", hex::encode(&hash[..4]));
        for word in key.words {
            let between = &data[copied..word.start];
            if !between.trim_ascii().is_empty() {
                concealed.extend_from_slice(between);
                concealed.extend_from_slice(placeholder.as_bytes());
            }
            copied = word.end;
        }
    }
    concealed.extend_from_slice(&data[copied..]);
    concealed
}

pub(crate) fn find(data: &[u8]) -> Vec<PrivateKey> {
    memmem::find_iter(data, BEGIN).filter_map(|offset| PrivateKey::at(data, offset)).collect()
}

impl PrivateKey {
    fn at(data: &[u8], offset: usize) -> Option<Self> {
        let label_start = offset + BEGIN.len();
        let label_end = label_start + memmem::find(&data[label_start..], DASHES)?;
        memmem::find(&data[label_start..label_end], b"PRIVATE KEY")?;
        let start = label_end + DASHES.len();
        let end = memmem::find(&data[start..], DASHES).map_or(data.len(), |length| start + length);
        let is_closed = data[end..].starts_with(b"-----END");

        let mut words = Vec::new();
        let mut follows_long_word = false;
        for word in words_in(data, start..end) {
            let is_long = word.len() >= LONG_WORD_BYTES;
            if is_long || follows_long_word {
                words.push(word);
            } else if !is_closed {
                // A text may only mention the first line of a key.
                break;
            }
            follows_long_word = is_long;
        }
        (!words.is_empty()).then_some(Self { offset, words })
    }

    /// The characters of the key, however its lines are indented or broken.
    pub(crate) fn characters(&self, data: &[u8]) -> Vec<u8> {
        self.words.iter().flat_map(|word| &data[word.clone()]).copied().collect()
    }

    fn span(&self) -> Range<usize> {
        self.offset..self.words.last().map_or(self.offset, |word| word.end)
    }
}

/// Returns the runs of characters of base64, with the backslashes of a string that has a key in one line.
fn words_in(data: &[u8], range: Range<usize>) -> Vec<Range<usize>> {
    let mut words = Vec::new();
    let mut start = range.start;
    for word in data[range].split(|byte| !byte.is_ascii_alphanumeric() && !b"+/=\\".contains(byte)) {
        if !word.is_empty() {
            words.push(start..start + word.len());
        }
        start += word.len() + 1;
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATA: &str = "MC4CAQAwBQYDK2VwBCIEIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

    fn framed(label: &str, body: &str) -> String {
        format!("a\n-----BEGIN {label}-----{body}-----END {label}-----\nb\n")
    }

    fn concealed(text: &str) -> String {
        String::from_utf8_lossy(&conceal(text.into())).into_owned()
    }

    #[test]
    fn every_form_of_a_key_is_concealed() {
        for text in [
            framed("PRIVATE KEY", &format!("\n{DATA}\n{DATA}\nTail=\n")),
            framed("OPENSSH PRIVATE KEY", &format!("\r\n  {DATA}\r\n  Tail=\r\n  ")),
            framed("PRIVATE KEY", &format!("\\n{DATA}\\nTail=\\n")),
            framed("PRIVATE KEY", &format!("\n# {DATA}\n# Tail=\n# ")),
            framed("RSA PRIVATE KEY", &format!("\nProc-Type: 4,ENCRYPTED\n\n{DATA}\nTail=\n")),
            format!("-----BEGIN PRIVATE KEY-----\n{DATA}\nTail="),
        ] {
            let shown = concealed(&text);
            assert!(shown.contains("<private key ") && !shown.contains("MC4C") && !shown.contains("Tail"), "{shown}");
            assert_ne!(shown, concealed(&text.replace("Tail", "Next")), "a diff shows another key");
        }
    }

    #[test]
    fn other_text_stays() {
        for text in [
            framed("CERTIFICATE", &format!("\n{DATA}\n")),
            framed("PRIVATE KEY", "\n{{ secret('key') }}\n"),
            framed("PRIVATE KEY", "\n<secret key@5be0c4f1a97d2e36>\n"),
            framed("PRIVATE KEY", "\n/usr/local/bin/wipe\nreboot\n"),
            format!("A key begins with -----BEGIN PRIVATE KEY----- and is long.\n{DATA}\n"),
        ] {
            assert_eq!(concealed(&text), text);
        }
    }
}
