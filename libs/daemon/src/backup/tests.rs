#![allow(clippy::unwrap_used)]

use std::io::{Read as _, Write as _};

use super::*;

fn about() -> Part {
    Part::About(About {
        cluster: "prod".into(),
        node: "n1".into(),
        time_ms: 1_795_363_200_123,
        time: "2026-11-22T16:00:00.123Z".into(),
        index: 47,
        repos: BTreeMap::from([("default".into(), Head { revision: 7, commit: "ab".repeat(20) })]),
        version: "0.1.0".into(),
        gaps: BackupGaps::default(),
    })
}

fn pack(bytes: u64) -> Part {
    Part::Pack { repo: "default".into(), id: "cd".repeat(20), bytes }
}

/// A backup with two parts, of which the second has this content.
fn written(content: &[u8], encryption: &Encryption) -> Vec<u8> {
    let mut backup = BackupWriter::new(Vec::new(), encryption).unwrap();
    backup.part(&about(), |_| io::Result::Ok(())).unwrap();
    backup.part(&pack(content.len() as u64), |out| out.write_all(content)).unwrap();
    backup.finish().unwrap()
}

fn read_all(file: &[u8], decryption: &Decryption) -> Result<Vec<(Part, Vec<u8>)>, BackupError> {
    let mut backup = BackupReader::open(file, decryption)?;
    let mut parts = Vec::new();
    while let Some(part) = backup.next_part()? {
        parts.push((part, backup.content(1 << 30)?));
    }
    Ok(parts)
}

fn key() -> (Encryption, Decryption) {
    let (file, public) = new_key();
    let path = tempfile::NamedTempFile::new().unwrap();
    path.as_file().write_all(file.as_bytes()).unwrap();
    (Encryption::new(&[public], None).unwrap(), Decryption::from_key_file(path.path()).unwrap())
}

#[test]
fn parts_of_every_length_round_trip() {
    let (encryption, decryption) = key();
    for length in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES + 7] {
        let content: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        let parts = read_all(&written(&content, &encryption), &decryption).unwrap();
        assert_eq!(parts, [(about(), Vec::new()), (pack(length as u64), content)]);
    }
}

#[test]
fn unread_content_is_skipped() {
    let (encryption, decryption) = key();
    let file = written(&[7; 200_000], &encryption);
    let mut backup = BackupReader::open(&file[..], &decryption).unwrap();
    assert_eq!(backup.next_part().unwrap(), Some(about()));
    assert_eq!(backup.next_part().unwrap(), Some(pack(200_000)));
    backup.read_exact(&mut [0; 10]).unwrap();
    assert_eq!(backup.next_part().unwrap(), None);
}

#[test]
fn every_truncation_and_changed_byte_is_found() {
    let (encryption, decryption) = key();
    let content = vec![5; PIECE_BYTES + 100];
    let file = written(&content, &encryption);
    // Mostly of the header and of the end.
    let ends = (0..file.len()).filter(|at| (*at < 300 || at + 300 > file.len()) && at % 13 == 0 || at % 9973 == 0);
    for at in ends {
        assert!(read_all(&file[..at], &decryption).is_err(), "truncated at {at}");
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        assert!(read_all(&damaged, &decryption).is_err(), "changed at {at}");
    }
}

#[test]
fn wrong_keys_are_named() {
    let ((to_key, by_key), (_, other)) = (key(), key());
    let to_phrase = Encryption::new(&[], Some("correct horse")).unwrap();
    let (by_phrase, wrong) = (Decryption::passphrase("correct horse"), Decryption::passphrase("battery"));
    let (keyed, phrased) = (written(b"x", &to_key), written(b"x", &to_phrase));
    assert!(read_all(&phrased, &by_phrase).is_ok());
    let table = [
        (&keyed, &other, "it is encrypted to another key"),
        (&keyed, &by_phrase, "it is encrypted to a key, not to a passphrase"),
        (&phrased, &by_key, "it is encrypted to a passphrase, not to a key"),
        (&phrased, &wrong, "the passphrase is wrong"),
        (&b"PACK and more".to_vec(), &by_key, "it is not a backup of eccluster"),
        (&Vec::new(), &by_key, "it is not a backup of eccluster"),
    ];
    for (file, decryption, expected) in table {
        assert_eq!(read_all(file, decryption).unwrap_err().to_string(), expected);
    }
}

#[test]
fn keys_work_in_either_case() {
    let (file, public) = new_key();
    let path = tempfile::NamedTempFile::new().unwrap();
    path.as_file().write_all(file.to_lowercase().as_bytes()).unwrap();
    let backup = written(b"content", &Encryption::new(&[public.to_uppercase()], None).unwrap());
    let parts = read_all(&backup, &Decryption::from_key_file(path.path()).unwrap()).unwrap();
    assert_eq!(parts[1].1, b"content");
}

#[test]
fn bad_keys_are_refused_without_showing_them() {
    let path = tempfile::NamedTempFile::new().unwrap();
    path.as_file().write_all(b"# a comment\r\n\r\nAGE-SECRET-KEY-1TYPO\r\n").unwrap();
    let message = Decryption::from_key_file(path.path()).err().unwrap().to_string();
    assert!(message.contains("line 3") && !message.contains("TYPO"), "{message}");
    let refused = |recipients: &[&str], passphrase| {
        let recipients: Vec<String> = recipients.iter().map(|text| (*text).to_owned()).collect();
        Encryption::new(&recipients, passphrase).err().unwrap().to_string()
    };
    assert!(refused(&["ssh-ed25519 AAAA"], None).contains("begins with age1"));
    assert!(refused(&["AGE-SECRET-KEY-1TYPO"], None).contains("a private key was given"));
    assert!(refused(&[], None).contains("always encrypted"));
    assert!(refused(&[], Some("")).contains("empty"));
    assert!(refused(&["age1x"], Some("x")).contains("not to both"));
}

/// Backups are kept for years, so the bytes of version 1 are fixed.
#[test]
fn version_1_has_these_bytes() {
    let (encryption, decryption) = key();
    let mut backup = BackupWriter::new(Vec::new(), &encryption).unwrap();
    backup.part(&Part::CaKey, |out| out.write_all(b"key")).unwrap();
    let file = backup.finish().unwrap();
    let identities = decryption.identities();
    let opened = age::Decryptor::new(&file[..]).unwrap().decrypt(identities.iter().map(|identity| &**identity));
    let mut plain = Vec::new();
    opened.unwrap().read_to_end(&mut plain).unwrap();
    let expected = b"ECBACKUP\x01\0\x11\0\0\0{\"part\":\"ca_key\"}\x03\0\0\0key\0\0\0\0\0\0\0\0";
    assert_eq!(plain.escape_ascii().to_string(), expected.escape_ascii().to_string());
    let json = r#"{"part":"pack","repo":"default","id":"00","bytes":3}"#;
    assert!(matches!(serde_json::from_str(json).unwrap(), Part::Pack { bytes: 3, .. }));
}
