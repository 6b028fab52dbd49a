//! The encodings in which editors and shells save text: UTF-8, and UTF-16 with a byte order mark.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("it is in UTF-16 without a byte order mark: save it again as UTF-8")]
    Unmarked,
    #[error("it is not text in UTF-8: save it again as UTF-8")]
    Malformed,
}

/// Decodes bytes as their byte order mark says, and as UTF-8 if they have none. The result has no mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    match UTF_8.decode(bytes) {
        (_, used, _) if used == UTF_8 && utf16_of(bytes).is_some() => Err(DecodeError::Unmarked),
        (_, _, true) => Err(DecodeError::Malformed),
        (text, _, false) => Ok(text),
    }
}

/// Decodes a file that is no document, such as a password or a CA. All line ends become newlines.
pub fn decoded(bytes: &[u8]) -> Result<String, DecodeError> {
    let text = decode(bytes)?;
    // Such a file has zero bytes between others only if it is in UTF-16, which may begin with any character.
    if text.trim_matches('\0').contains('\0') {
        return Err(DecodeError::Unmarked);
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Recognises UTF-16 by its byte order mark, or by the zero bytes of its first two characters.
pub fn utf16_of(bytes: &[u8]) -> Option<&'static Encoding> {
    match bytes {
        [0xff, 0xfe, ..] | [1..=0xff, 0, 1..=0xff, 0, ..] => Some(UTF_16LE),
        [0xfe, 0xff, ..] | [0, 1..=0xff, 0, 1..=0xff, ..] => Some(UTF_16BE),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lone_carriage_returns_end_lines() {
        assert_eq!(decoded(b"one\rtwo\r\nthree\n").as_deref(), Ok("one\ntwo\nthree\n"));
        assert_eq!(decoded(b"caf\xe9"), Err(DecodeError::Malformed));
    }

    #[test]
    fn utf16_needs_its_mark() {
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let marked: Vec<u8> = "\u{feff}Größe: 10 €\r\n".encode_utf16().flat_map(unit).collect();
            assert_eq!(decoded(&marked).as_deref(), Ok("Größe: 10 €\n"));
            assert_eq!(decoded(&marked[2..]), Err(DecodeError::Unmarked));
            let password: Vec<u8> = "Łukasz-secret".encode_utf16().flat_map(unit).collect();
            assert_eq!(decoded(&password), Err(DecodeError::Unmarked));
        }
        for bytes in [&b""[..], b"a", b"ab", b"\0\0\0\0\0\0", b"\x7fELF\x02\x01\x01\0\0\0\0\0"] {
            assert!(decode(bytes).is_ok(), "{bytes:?}");
        }
    }
}
