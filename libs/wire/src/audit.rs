//! The chain of hashes of the audit log, for the server that writes it and for programs that verify it.
//!
//! An entry is one line of JSON that ends with its hash: the SHA-256 of the previous entry's hash and of the line
//! before `,"hash":`. So no line can be changed, removed or inserted without a difference in all later hashes. A file
//! of entries is complete in itself: its first line has the hash that it continues, and its last line the number and
//! hash of the newest entry.
//!
//! ```text
//! {"after":0,"hash":"0000…"}
//! {"number":1,"time":"2026-01-02T03:04:05.678Z","user":"admin","action":"commit",…,"hash":"5f1d…"}
//! {"end":1,"hash":"5f1d…"}
//! ```
//!
//! Non-goals: keys. The whole chain can be written anew by a program that controls all copies of it; the newest hash,
//! noted elsewhere, shows that.

use std::io::{self, BufRead};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::AuditEntry;

/// What precedes the hash in a line.
const HASH: &str = ",\"hash\":\"";
/// What follows it.
const END: &str = "\"}";
/// Longer than any line: details are truncated where they are recorded.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// A position in the log: the newest entry and its hash.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Chain {
    /// The newest entry's number; 0 before the first.
    pub number: u64,
    /// The newest entry's hash in hex; zeros before the first.
    pub hash: String,
}

impl Default for Chain {
    fn default() -> Self {
        Self { number: 0, hash: "0".repeat(64) }
    }
}

/// Why a line does not continue the log.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    #[error("the line is not an entry of the log, or was changed")]
    Malformed,
    #[error("entry {found} follows entry {after}: entries are missing or were moved")]
    Missing { after: u64, found: u64 },
    #[error("entry {0} was changed, or one before it")]
    Changed(u64),
    #[error("the first line is not the beginning of a log")]
    NoBeginning,
    #[error("the last line is missing: the file was truncated")]
    Truncated,
    #[error("the last line does not match the newest entry: entries are missing at the end")]
    WrongEnd,
    #[error("there are lines after the end")]
    AfterEnd,
    #[error(transparent)]
    Read(#[from] io::Error),
}

/// The first line of a file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Beginning {
    after: u64,
    hash: String,
}

/// The last line of a file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ending {
    end: u64,
    hash: String,
}

impl Chain {
    /// Appends an entry, which gets the next number, and returns its line without a line end.
    pub fn append(&mut self, entry: &AuditEntry) -> String {
        let entry = AuditEntry { number: self.number + 1, ..entry.clone() };
        let json = serde_json::to_string(&entry).expect("an entry is texts and numbers");
        let body = &json[..json.len() - 1];
        self.hash = self.hash_of(body);
        self.number = entry.number;
        format!("{body}{HASH}{}{END}", self.hash)
    }

    /// Checks that a line is the next entry.
    pub fn check(&mut self, line: &str) -> Result<AuditEntry, Broken> {
        let hashed = line.strip_suffix(END).and_then(|line| line.rsplit_once(HASH));
        let (body, hash) = hashed.ok_or(Broken::Malformed)?;
        let entry: AuditEntry = serde_json::from_str(&format!("{body}}}")).map_err(|_| Broken::Malformed)?;
        if entry.number != self.number + 1 {
            return Err(Broken::Missing { after: self.number, found: entry.number });
        }
        if hash != self.hash_of(body) {
            return Err(Broken::Changed(entry.number));
        }
        *self = Self { number: entry.number, hash: hash.to_owned() };
        Ok(entry)
    }

    /// The first line of a file that continues this position.
    pub fn beginning(&self) -> String {
        let line = Beginning { after: self.number, hash: self.hash.clone() };
        serde_json::to_string(&line).expect("a number and a text")
    }

    /// The last line of a file that ends here.
    pub fn ending(&self) -> String {
        let line = Ending { end: self.number, hash: self.hash.clone() };
        serde_json::to_string(&line).expect("a number and a text")
    }

    fn hash_of(&self, body: &str) -> String {
        hex::encode(Sha256::new().chain_update(&self.hash).chain_update(body).finalize())
    }
}

/// The hash in the line of an entry.
pub fn hash_of(line: &str) -> Option<&str> {
    line.strip_suffix(END)?.rsplit_once(HASH).map(|(_, hash)| hash)
}

/// What a file has that was found intact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// The position that it continues.
    pub begin: Chain,
    pub end: Chain,
}

impl Verified {
    pub fn entries(&self) -> u64 {
        self.end.number - self.begin.number
    }
}

/// The first line of a file that is wrong, counted from 1.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct Tampered {
    pub line: u64,
    pub reason: Broken,
}

/// Verifies a file of entries, and passes each entry on.
pub fn verify(file: &mut dyn BufRead, mut visit: impl FnMut(AuditEntry)) -> Result<Verified, Tampered> {
    let mut number = 0;
    let mut begin = None;
    let mut chain = Chain::default();
    loop {
        number += 1;
        let broken = |reason| Tampered { line: number, reason };
        let line = next_line(file).map_err(broken)?;
        let Some(begin) = &begin else {
            let first = line.and_then(|line| exact::<Beginning>(&line)).ok_or_else(|| broken(Broken::NoBeginning))?;
            chain = Chain { number: first.after, hash: first.hash };
            if chain.number == 0 && chain != Chain::default() {
                return Err(broken(Broken::NoBeginning));
            }
            begin = Some(chain.clone());
            continue;
        };
        let line = line.ok_or_else(|| broken(Broken::Truncated))?;
        if let Some(last) = exact::<Ending>(&line) {
            if (last.end, &last.hash) != (chain.number, &chain.hash) {
                return Err(broken(Broken::WrongEnd));
            }
            return match next_line(file) {
                Ok(None) => Ok(Verified { begin: begin.clone(), end: chain }),
                Ok(Some(_)) => Err(Tampered { line: number + 1, reason: Broken::AfterEnd }),
                Err(reason) => Err(Tampered { line: number + 1, reason }),
            };
        }
        visit(chain.check(&line).map_err(broken)?);
    }
}

/// Parses a line that is written in exactly one way.
fn exact<T: Serialize + for<'de> Deserialize<'de>>(line: &str) -> Option<T> {
    let parsed: T = serde_json::from_str(line).ok()?;
    (serde_json::to_string(&parsed).ok()? == line).then_some(parsed)
}

/// The next line without its end; `None` at the end of the file.
fn next_line(file: &mut dyn BufRead) -> Result<Option<String>, Broken> {
    let mut bytes = Vec::new();
    io::Read::take(&mut *file, MAX_LINE_BYTES).read_until(b'\n', &mut bytes)?;
    if bytes.is_empty() {
        return Ok(None);
    }
    let line = bytes.strip_suffix(b"\n").ok_or(Broken::Truncated)?;
    std::str::from_utf8(line).map(|line| Some(line.to_owned())).map_err(|_| Broken::Malformed)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::AuditResult;

    fn entry(user: &str, action: &str) -> AuditEntry {
        AuditEntry {
            number: 0,
            time: "2026-01-02T03:04:05.678Z".into(),
            user: user.into(),
            token: None,
            from: "10.0.0.5".into(),
            action: action.into(),
            on: "default".into(),
            revisions: BTreeMap::from([("default".into(), 48)]),
            result: AuditResult::Done,
            detail: "a \"quoted\" detail,\"hash\":\"x\"}".into(),
            count: 1,
        }
    }

    fn file() -> String {
        let mut chain = Chain::default();
        let mut lines = vec![chain.beginning()];
        lines.extend(["admin", "alice", "bob"].map(|user| chain.append(&entry(user, "commit"))));
        lines.push(chain.ending());
        lines.join("\n") + "\n"
    }

    fn verified(file: &[u8]) -> Result<Verified, Tampered> {
        verify(&mut &file[..], |_| {})
    }

    #[test]
    fn every_changed_byte_is_found() {
        let file = file().into_bytes();
        assert_eq!(verified(&file).unwrap().entries(), 3);
        for at in 0..file.len() {
            for flipped in [1, 0x20, 0x80] {
                let mut changed = file.clone();
                changed[at] ^= flipped;
                let line = file[..at].iter().filter(|byte| **byte == b'\n').count() as u64 + 1;
                let found = verified(&changed).expect_err("a changed byte");
                assert!(found.line == line || found.line == line + 1, "byte {at} of line {line}: {found}");
            }
            let without = [&file[..at], &file[at + 1..]].concat();
            assert!(verified(&without).is_err(), "without byte {at}");
            assert!(verified(&file[..at]).is_err(), "truncated at {at}");
        }
    }

    #[test]
    fn missing_moved_and_added_lines_are_found() {
        let file = file();
        let lines: Vec<&str> = file.lines().collect();
        let found = |lines: &[&str]| verified((lines.join("\n") + "\n").as_bytes());
        assert!(found(&lines).is_ok());
        for at in 0..lines.len() {
            let mut without = lines.clone();
            without.remove(at);
            assert!(found(&without).is_err(), "without line {at}");
            let mut doubled = lines.clone();
            doubled.insert(at, lines[at]);
            assert!(found(&doubled).is_err(), "line {at} twice");
        }
        for at in 1..lines.len() {
            let mut swapped = lines.clone();
            swapped.swap(at - 1, at);
            assert!(found(&swapped).is_err(), "lines {at} and the one before it");
        }
    }

    #[test]
    fn files_continue_each_other() {
        let mut chain = Chain::default();
        chain.append(&entry("admin", "commit"));
        let mut lines = [chain.beginning(), chain.append(&entry("bob", "login")), chain.ending()].join("\n");
        lines.push('\n');
        let second = verified(lines.as_bytes()).unwrap();
        assert_eq!((second.begin.number, second.end.number), (1, 2));
        assert_eq!(second.end, chain);
    }

    /// Stored entries have this form, and others verify it with their own programs.
    #[test]
    fn lines_are_stable() {
        let line = Chain::default().append(&AuditEntry { detail: String::new(), ..entry("admin", "commit") });
        let body = concat!(
            r#"{"number":1,"time":"2026-01-02T03:04:05.678Z","user":"admin","from":"10.0.0.5","action":"commit","#,
            r#""on":"default","revisions":{"default":48},"result":"done""#
        );
        let hash = hex::encode(Sha256::digest(format!("{}{body}", "0".repeat(64))));
        assert_eq!(line, format!(r#"{body},"hash":"{hash}"}}"#));
    }
}
