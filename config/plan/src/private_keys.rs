//! Private keys in text: PEM with OpenSSH and OpenPGP, PEM in base64, PuTTY and age. They may be in a string of another
//! file, and that file may be in UTF-16. A whole file may also be a key in DER, or an archive of PKCS #12 with a key.
//!
//! Invariants: only long words of base64 are concealed, and the word after each. Other text between the lines of a key
//! stays visible to a review. The search takes linear time.
//!
//! Non-goal: keys without a mark, such as those of WireGuard. [`credentials`](crate::credentials) finds these by their
//! setting.

use std::borrow::Cow;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ec_wire::text::encoding::utf16_of;
use memchr::memmem;
use sha2::{Digest as _, Sha256};

const DASHES: &[u8] = b"-----";
/// Keys have 44 or more characters in a line. No placeholder of a secret has so long a word.
const LONG_WORD_BYTES: usize = 40;
/// The longest line of base64 that is wrapped.
const WRAPPED_BYTES: usize = 76;
/// So much base64 has the longest label of a key.
const ENCODED_LABEL_BYTES: usize = 48;
const AGE_KEY_BYTES: usize = 58;

/// The tags of DER.
const INTEGER: u8 = 0x02;
const OCTETS: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
/// The object identifier of encryption with a passphrase, PBES2.
const PBES2: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d";
/// The object identifiers of the bags of PKCS #12 begin like this. They end with 1 or 2 for a key.
const BAG: &[u8] = b"\x06\x0b\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01";

type Words = Vec<Range<usize>>;
/// Returns the words with the data of a key, from the range of its mark.
type WordsAt = fn(&[u8], Range<usize>) -> Option<Words>;

/// The mark with which each format begins.
const FORMATS: [(&str, WordsAt); 7] = [
    ("-----BEGIN ", pem),
    // The encoding depends on how many bytes come before the key, such as those of its certificate.
    ("LS0tLS1CRUdJTi", encoded_pem),
    ("LS0tLUJFR0lO", encoded_pem),
    ("LS0tQkVHSU4g", encoded_pem),
    ("Private-Lines: ", putty),
    ("AGE-SECRET-KEY-1", age),
    ("AGE-SECRET-KEY-PQ-1", age),
];

/// A private key in a text.
struct PrivateKey {
    /// The offset of its mark.
    offset: usize,
    /// The words with its data. Not empty.
    words: Words,
}

/// Returns the content with a placeholder for each private key. The placeholder has a hash, so a diff shows a new key.
/// UTF-16 with a key becomes UTF-8.
pub fn conceal(data: Vec<u8>) -> Vec<u8> {
    let (text, keys) = search(&data);
    if keys.is_empty() {
        return data;
    }
    let mut concealed = Vec::new();
    let mut copied = 0;
    for key in keys {
        let hash = Sha256::digest(&text[key.span()]);
        let placeholder = format!("<private key {}>", hex::encode(&hash[..4]));
        for (index, word) in key.words.into_iter().enumerate() {
            // A key may stand within one of another format.
            let between = text.get(copied..word.start).unwrap_or_default();
            if index == 0 || !between.trim_ascii().is_empty() {
                concealed.extend_from_slice(between);
                concealed.extend_from_slice(placeholder.as_bytes());
            }
            copied = copied.max(word.end);
        }
    }
    concealed.extend_from_slice(&text[copied..]);
    concealed
}

/// Returns the line of the first key.
pub fn first_line(data: &[u8]) -> Option<u32> {
    all(data).first().map(|(line, _)| *line)
}

/// Returns the line of each key, and its characters.
pub(crate) fn all(data: &[u8]) -> Vec<(u32, Vec<u8>)> {
    let (text, keys) = search(data);
    let mut lines = LineCounter::default();
    keys.iter().map(|key| (lines.line_at(&text, key.offset), key.characters(&text))).collect()
}

/// Numbers the lines at rising offsets, and reads the text only once.
#[derive(Default)]
pub(crate) struct LineCounter {
    offset: usize,
    line_ends: usize,
}

impl LineCounter {
    pub(crate) fn line_at(&mut self, text: &[u8], offset: usize) -> u32 {
        self.line_ends += memchr::memchr_iter(b'\n', &text[self.offset..offset]).count();
        self.offset = offset;
        u32::try_from(self.line_ends + 1).unwrap_or(u32::MAX)
    }
}

impl PrivateKey {
    /// The characters of the key, however its lines are indented or broken.
    fn characters(&self, text: &[u8]) -> Vec<u8> {
        self.words.iter().flat_map(|word| &text[word.clone()]).copied().collect()
    }

    fn span(&self) -> Range<usize> {
        self.offset..self.words.last().map_or(self.offset, |word| word.end)
    }
}

/// Returns the text of a file, and the keys in that text.
fn search(data: &[u8]) -> (Cow<'_, [u8]>, Vec<PrivateKey>) {
    if is_binary_key(data) {
        let whole = 0..data.len();
        return (Cow::Borrowed(data), vec![PrivateKey { offset: 0, words: vec![whole] }]);
    }
    let keys = find(data);
    if keys.is_empty()
        && let Some(encoding) = utf16_of(data)
    {
        let text = encoding.decode_without_bom_handling(data).0.into_owned().into_bytes();
        let keys = find(&text);
        return (Cow::Owned(text), keys);
    }
    (Cow::Borrowed(data), keys)
}

fn find(text: &[u8]) -> Vec<PrivateKey> {
    let mut keys = Vec::new();
    for (mark, words_at) in FORMATS {
        let mut searched = 0;
        for offset in memmem::find_iter(text, mark) {
            if offset >= searched
                && let Some(words) = words_at(text, offset..offset + mark.len())
                && let Some(last) = words.last()
            {
                searched = last.end;
                keys.push(PrivateKey { offset, words });
            }
        }
    }
    keys.sort_by_key(|key| key.offset);
    keys
}

fn is_binary_key(data: &[u8]) -> bool {
    let Some(content) = sequence_content(data) else { return false };
    match content {
        // The version of a key in PKCS #1, PKCS #8 or SEC 1.
        [INTEGER, 1, 0 | 1, INTEGER | SEQUENCE | OCTETS, ..] => true,
        // An archive may have only certificates.
        [INTEGER, 1, 3, SEQUENCE, ..] => {
            memmem::find_iter(content, BAG).any(|offset| matches!(content.get(offset + BAG.len()), Some(1 | 2)))
        }
        [SEQUENCE, _, algorithm @ ..] => algorithm.starts_with(PBES2),
        _ => false,
    }
}

/// Returns the content of a sequence in DER, if that is the whole file.
fn sequence_content(data: &[u8]) -> Option<&[u8]> {
    let (length, content) = match data {
        [SEQUENCE, length @ 0..=0x7f, content @ ..] | [SEQUENCE, 0x81, length, content @ ..] => {
            (usize::from(*length), content)
        }
        [SEQUENCE, 0x82, high, low, content @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), content),
        _ => return None,
    };
    (content.len() == length).then_some(content)
}

fn pem(text: &[u8], mark: Range<usize>) -> Option<Words> {
    let label_end = mark.end + memmem::find(&text[mark.end..], DASHES)?;
    // YAML may fold a string between the words of the label.
    memmem::find(&text[mark.end..label_end], b"PRIVATE")?;
    let start = label_end + DASHES.len();
    let end = memmem::find(&text[start..], DASHES).map_or(text.len(), |length| start + length);
    Some(data_words(text, start..end, text[end..].starts_with(b"-----END")))
}

/// As in a kubeconfig, or in a secret of Kubernetes.
fn encoded_pem(text: &[u8], mark: Range<usize>) -> Option<Words> {
    let label = STANDARD.decode(text.get(mark.start..mark.start + ENCODED_LABEL_BYTES)?).ok()?;
    memmem::find(&label, b"PRIVATE KEY")?;
    let first = words_in(text, mark.start..text.len()).next()?;
    let end = if first.len() > WRAPPED_BYTES { first.end } else { text.len() };
    Some(data_words(text, mark.start..end, false))
}

fn putty(text: &[u8], mark: Range<usize>) -> Option<Words> {
    // The line `Private-MAC` follows the data.
    let rest = text[mark.end..].split(|byte| *byte == b'-').next()?;
    let lines = rest.strip_suffix(b"Private")?;
    Some(data_words(text, mark.end..mark.end + lines.len(), true))
}

fn age(text: &[u8], mark: Range<usize>) -> Option<Words> {
    let key = mark.end..mark.end + AGE_KEY_BYTES;
    let is_key = text.get(key.clone())?.iter().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
    is_key.then(|| vec![key])
}

/// Returns the long words of a range, and the word after each. `is_closed` says that a mark ends the range.
fn data_words(text: &[u8], range: Range<usize>, is_closed: bool) -> Words {
    let mut words = Vec::new();
    let mut follows_long_word = false;
    for word in words_in(text, range) {
        let is_long = word.len() >= LONG_WORD_BYTES;
        if is_long || follows_long_word {
            words.push(word);
        } else if !is_closed {
            // A text may only mention the first line of a key.
            break;
        }
        follows_long_word = is_long;
    }
    words
}

/// Returns the runs of characters of base64, with the backslashes of a string that has a key in one line.
fn words_in(text: &[u8], range: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let mut start = range.start;
    text[range].split(|byte| !byte.is_ascii_alphanumeric() && !b"+/=\\".contains(byte)).filter_map(move |run| {
        let word = start..start + run.len();
        start = word.end + 1;
        (!word.is_empty()).then_some(word)
    })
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
            framed("PGP PRIVATE KEY BLOCK", &format!("\nComment: a\n\n{DATA}\nTail\n=crc0\n")),
            framed("RSA PRIVATE\n  KEY", &format!("\n\n  {DATA}\n\n  Tail=\n\n  ")),
            format!("Private-Lines: 2\r\n{DATA}\r\nTail=\r\nPrivate-MAC: 00\r\n"),
        ] {
            let shown = concealed(&text);
            assert!(shown.contains("<private key ") && !shown.contains("MC4C") && !shown.contains("Tail"), "{shown}");
            assert_ne!(shown, concealed(&text.replace("Tail", "Next")), "a diff shows another key");
        }
    }

    #[test]
    fn only_the_key_of_a_line_is_concealed() {
        let encoded = STANDARD.encode(format!("-----BEGIN ENCRYPTED PRIVATE KEY-----\n{DATA}\n"));
        for (mark, key) in [("", encoded), ("AGE-SECRET-KEY-1", "Q7".repeat(29))] {
            let hash = hex::encode(&Sha256::digest(format!("{mark}{key}"))[..4]);
            assert_eq!(concealed(&format!("a: {mark}{key}\nb: c")), format!("a: {mark}<private key {hash}>\nb: c"));
        }
    }

    #[test]
    fn key_in_utf16_is_the_same_key() {
        let plain = framed("PRIVATE KEY", &format!("\r\n{DATA}\r\n"));
        for text in [format!("\u{feff}{plain}"), plain] {
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                let wide: Vec<u8> = text.encode_utf16().flat_map(bytes).collect();
                assert_eq!(first_line(&wide), Some(2));
                assert_eq!(all(&wide), all(text.as_bytes()));
                assert_eq!(conceal(wide), concealed(&text).as_bytes());
            }
        }
    }

    #[test]
    fn encoded_key_is_found_after_any_text() {
        for before in ["\n", "a\n", "ab\n"] {
            let encoded = STANDARD.encode(format!("{before}-----BEGIN ENCRYPTED PRIVATE KEY-----\n{DATA}\n"));
            assert!(concealed(&encoded)[4..].starts_with("<private key "), "{before:?}");
        }
    }

    #[test]
    fn binary_keys_are_found_and_certificates_are_not() {
        let sequence = |content: &[u8]| [&[SEQUENCE, 0x82, 0, content.len() as u8], content].concat();
        let archive = |bag: u8| sequence(&[&[INTEGER, 1, 3, SEQUENCE, 13], BAG, &[bag]].concat());
        let key = STANDARD.decode(DATA).unwrap();
        assert_eq!(first_line(&key), Some(1));
        assert!(conceal(key).starts_with(b"<private key "));
        assert_eq!(first_line(&archive(2)), Some(1));
        assert_eq!(first_line(&archive(3)), None);
        assert_eq!(first_line(&sequence(&[SEQUENCE, 5, 0xa0, 3, INTEGER, 1, 2])), None);
    }

    #[test]
    fn other_text_stays() {
        for text in [
            STANDARD.encode(format!("-----BEGIN CERTIFICATE-----\n{DATA}\n")),
            format!("A key begins with AGE-SECRET-KEY-1 or Private-Lines: and is long.\n{DATA}\n"),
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
