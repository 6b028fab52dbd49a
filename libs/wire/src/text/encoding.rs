//! The encodings in which editors and shells save text: UTF-8 and UTF-16, with or without a byte order mark.

/// True for UTF-16 with a byte order mark, and without one for text that is mostly ASCII: half of its bytes
/// are zero, all on one side.
pub fn is_utf16(bytes: &[u8]) -> bool {
    const PROBE_BYTES: usize = 512;
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return true;
    }
    let (pairs, _) = bytes[..bytes.len().min(PROBE_BYTES)].as_chunks::<2>();
    let zeros = |side: usize| pairs.iter().filter(|pair| pair[side] == 0).count();
    let (first, second) = (zeros(0), zeros(1));
    let most = (pairs.len() * 4).div_ceil(5);
    pairs.len() > 1 && ((first >= most && second == 0) || (second >= most && first == 0))
}

/// The text of a file that is no document, such as a password or a CA, whatever it was saved with: UTF-8 or
/// UTF-16, with or without a byte order mark, and any line ends. `None` for other encodings.
pub fn decoded(bytes: &[u8]) -> Option<String> {
    let text = if is_utf16(bytes) {
        let is_little = bytes.starts_with(&[0xff, 0xfe]) || (bytes[0] != 0 && !bytes.starts_with(&[0xfe, 0xff]));
        let unit = |pair: &[u8; 2]| if is_little { u16::from_le_bytes(*pair) } else { u16::from_be_bytes(*pair) };
        String::from_utf16(&bytes.as_chunks::<2>().0.iter().map(unit).collect::<Vec<u16>>()).ok()?
    } else {
        std::str::from_utf8(bytes).ok()?.to_owned()
    };
    let text = text.trim_prefix('\u{feff}');
    Some(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lone_carriage_returns_end_lines() {
        assert_eq!(decoded(b"one\rtwo\r\nthree\n").as_deref(), Some("one\ntwo\nthree\n"));
        assert_eq!(decoded(b"caf\xe9"), None);
    }

    #[test]
    fn utf16_is_recognised_with_and_without_mark() {
        let encoded = |text: &str, little: bool| -> Vec<u8> {
            text.encode_utf16().flat_map(|unit| if little { unit.to_le_bytes() } else { unit.to_be_bytes() }).collect()
        };
        for text in ["a = 1\n", "\u{feff}a = 1\n", "# Größe\r\nsize = \"10 €\"\r\n"] {
            assert!(is_utf16(&encoded(text, true)) && is_utf16(&encoded(text, false)), "{text:?}");
            let plain = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
            for bytes in [encoded(text, true), encoded(text, false), text.as_bytes().to_vec()] {
                assert_eq!(decoded(&bytes).as_deref(), Some(plain.as_str()), "{text:?}");
            }
            assert!(!is_utf16(text.as_bytes()), "{text:?}");
        }
        for bytes in [&b""[..], b"a", b"ab", b"\0\0\0\0\0\0", b"\x7fELF\x02\x01\x01\0\0\0\0\0"] {
            assert!(!is_utf16(bytes), "{bytes:?}");
        }
    }
}
