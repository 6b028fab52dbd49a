//! Downloads from real servers on loopback.

mod archives;
mod host;
mod releases;
mod requests;

use std::fs;
use std::path::{Path, PathBuf};

use ec_wire::error::Chain;
use sha2::{Digest as _, Sha256};
use tar::EntryType;
use tempfile::TempDir;

use super::*;
use host::Host;

/// A member of an archive: its type, its name, and its content or target.
type Entry<'a> = (EntryType, &'a str, &'a str);

/// A machine with the path `app` for downloads.
struct Node {
    dir: TempDir,
    settings: Settings,
}

impl Node {
    fn new() -> Self {
        Self { dir: TempDir::new().unwrap(), settings: Settings::default() }
    }

    fn declare(&self, url: &str, content: &[u8]) -> Download {
        let mut download = Download::default();
        download.url = url.to_owned();
        download.sha256 = hex::encode(Sha256::digest(content));
        download.to = self.path("app").to_str().unwrap().to_owned();
        download
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn fetch(&self, download: &Download) -> Result<(), FetchError> {
        fetch(download, Purpose::Install, None, &self.settings, |_| {}).await
    }

    /// Returns the download, or the message of a permanent failure.
    async fn unpack(&self, archive: &[u8], strip_top: bool) -> Result<Download, String> {
        let mut download = self.declare(&Host::serving(archive).url, archive);
        download.unpack = true;
        download.strip_top = strip_top;
        let Err(error) = self.fetch(&download).await else { return Ok(download) };
        assert!(!error.is_transient(), "{error:?}");
        assert_eq!(state(&download), State::Absent);
        assert!(!self.path(".app.releases/partial").exists());
        Err(Chain(&error).to_string())
    }
}

fn file<'a>(name: &'a str, content: &'a str) -> Entry<'a> {
    (EntryType::Regular, name, content)
}

/// Writes the headers itself, because the builder refuses bad names. All members have all permissions.
fn archive(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for &(kind, name, text) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        let is_link = kind.is_symlink() || kind.is_hard_link();
        if is_link {
            header.set_link_name_literal(text).unwrap();
        }
        let content = if is_link { "" } else { text };
        header.set_entry_type(kind);
        header.set_size(content.len() as u64);
        header.set_mode(0o7777);
        header.set_uid(1234);
        header.set_mtime(1_000_000);
        header.set_cksum();
        builder.append(&header, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}
