//! Names of networks and countries from databases in MaxMind's format.
//!
//! The files belong to the machine: `geoipupdate` and similar programs write them. They are optional, and a
//! newer file is used from the next query on.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::SystemTime;

use cidr_engine::{Address, Block, GroupBy, Networks};
use ec_wire::sync::locked;
use maxminddb::{LookupResult, PathElement, Reader, WithinOptions, path};

/// Where the programs that fetch the databases keep them.
const DIRECTORIES: [&str; 2] = ["/var/lib/GeoIP", "/usr/share/GeoIP"];
const SUFFIX: &str = "mmdb";
/// A database lacks a field if so many of its records do.
const SAMPLED_RECORDS: usize = 10_000;

/// A file with the time at which it was read.
struct Database {
    path: PathBuf,
    modified: Option<SystemTime>,
    /// None if the file cannot be read, so that only a newer one is tried.
    reader: Option<Reader<Vec<u8>>>,
}

/// The databases in use.
#[derive(Default)]
pub struct Databases {
    /// Files or directories; none: the usual directories.
    given: OnceLock<Vec<PathBuf>>,
    loaded: Mutex<Arc<Vec<Database>>>,
}

impl Databases {
    /// Sets the files or directories, before the first query.
    pub fn set_paths(&self, given: Vec<PathBuf>) {
        if !given.is_empty() {
            let _ = self.given.set(given);
        }
    }

    /// The present databases, or none if there is no file. Blocks on the disk.
    pub fn current(&self) -> Option<Snapshot> {
        let mut loaded = locked(&self.loaded);
        let files: Vec<(PathBuf, Option<SystemTime>)> =
            self.files().into_iter().map(|file| (file.clone(), modified(&file))).collect();
        let known = loaded.iter().map(|database| (&database.path, database.modified));
        if !known.eq(files.iter().map(|(path, modified)| (path, *modified))) {
            *loaded = Arc::new(files.into_iter().map(|(path, modified)| open(path, modified)).collect());
        }
        loaded.iter().any(|database| database.reader.is_some()).then(|| Snapshot(Arc::clone(&loaded)))
    }

    fn files(&self) -> Vec<PathBuf> {
        let usual = DIRECTORIES.map(PathBuf::from);
        let given = self.given.get().map_or(&usual[..], Vec::as_slice);
        let mut files = Vec::new();
        for path in given {
            match std::fs::read_dir(path) {
                Ok(entries) => {
                    files.extend(entries.filter_map(|entry| Some(entry.ok()?.path())).filter(|path| is_database(path)))
                }
                Err(_) => files.extend(path.is_file().then(|| path.clone())),
            }
        }
        files.sort();
        files
    }
}

fn is_database(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == SUFFIX)
}

fn modified(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).and_then(|metadata| metadata.modified()).ok()
}

fn open(path: PathBuf, modified: Option<SystemTime>) -> Database {
    let reader = Reader::open_readfile(&path)
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "this database of networks cannot be read"))
        .ok();
    Database { path, modified, reader }
}

/// The databases during one query.
pub struct Snapshot(Arc<Vec<Database>>);

impl Networks for Snapshot {
    fn name(&self, address: Address, by: GroupBy) -> Option<(String, Block)> {
        self.0.iter().find_map(|database| {
            let found = database.reader.as_ref()?.lookup(IpAddr::from(address)).ok()?;
            let name = name_in(&found, by)?;
            let network = found.network().ok()?.to_string().parse::<Block>().ok();
            Some((name, network.filter(|network| network.contains(&address.into())).unwrap_or(address.into())))
        })
    }

    fn has(&self, by: GroupBy) -> bool {
        let has = |reader: &Reader<Vec<u8>>| {
            let records = reader.networks(WithinOptions::default()).into_iter().flatten().take(SAMPLED_RECORDS);
            records.flatten().any(|record| name_in(&record, by).is_some())
        };
        self.0.iter().filter_map(|database| database.reader.as_ref()).any(has)
    }
}

/// The name in a record of MaxMind, of DB-IP, which has the same fields, or of IPinfo.
fn name_in(record: &LookupResult<'_, Vec<u8>>, by: GroupBy) -> Option<String> {
    let text = |path: &[PathElement<'_>]| record.decode_path::<String>(path).ok()?.filter(|text| !text.is_empty());
    if by == GroupBy::Country {
        return text(&path!["country", "iso_code"])
            .or_else(|| text(&path!["registered_country", "iso_code"]))
            .or_else(|| text(&path!["country_code"]))
            .or_else(|| text(&path!["country"]));
    }
    let number = |path: &[PathElement<'_>]| Some(format!("AS{}", record.decode_path::<u32>(path).ok()??));
    let number = number(&path!["autonomous_system_number"])
        .or_else(|| number(&path!["traits", "autonomous_system_number"]))
        .or_else(|| text(&path!["asn"]))?;
    let owner = text(&path!["autonomous_system_organization"])
        .or_else(|| text(&path!["traits", "autonomous_system_organization"]))
        .or_else(|| text(&path!["as_name"]))
        .or_else(|| text(&path!["name"]));
    Some(owner.map_or(number.clone(), |owner| format!("{number} {owner}")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use lab::mmdb::{country, owner, texts, write};

    use super::*;

    #[test]
    fn addresses_have_networks_and_countries() {
        let dir = tempfile::tempdir().unwrap();
        let databases = Databases::default();
        databases.set_paths(vec![dir.path().into()]);
        assert!(databases.current().is_none());
        write(
            &dir.path().join("asn.mmdb"),
            &[("198.51.100.0/24", owner(64_500, "Example")), ("203.0.113.0/25", owner(64_501, "Other"))],
        );
        write(&dir.path().join("country.mmdb"), &[("198.51.100.0/23", country("DE"))]);
        let snapshot = databases.current().unwrap();
        let name = |address: &str, by| {
            snapshot.name(address.parse().unwrap(), by).map(|(name, network)| format!("{name} {network}"))
        };
        assert_eq!(name("198.51.100.7", GroupBy::As).as_deref(), Some("AS64500 Example 198.51.100.0/24"));
        assert_eq!(name("203.0.113.7", GroupBy::As).as_deref(), Some("AS64501 Other 203.0.113.0/25"));
        assert_eq!(name("198.51.101.7", GroupBy::Country).as_deref(), Some("DE 198.51.100.0/23"));
        assert_eq!((name("203.0.113.200", GroupBy::As), name("2001:db8::1", GroupBy::As)), (None, None));
    }

    #[test]
    fn layout_of_ipinfo_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let databases = Databases::default();
        databases.set_paths(vec![dir.path().into()]);
        let fields = [("asn", "AS64500"), ("as_name", "Example"), ("country", "Germany"), ("country_code", "DE")];
        write(&dir.path().join("lite.mmdb"), &[("198.51.100.0/24", texts(&fields))]);
        let name = |by| databases.current().unwrap().name("198.51.100.7".parse().unwrap(), by).unwrap().0;
        assert_eq!([name(GroupBy::As), name(GroupBy::Country)], ["AS64500 Example", "DE"]);
    }
}
