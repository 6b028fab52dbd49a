//! Subscribers and their positions.
//!
//! The files are authoritative, not memory. Every process that changes them (the daemon, or `jlogctl` while
//! the daemon runs) holds `subscribers.lock` meanwhile, and so does a process that reads them to decide about
//! segments. A position is the number of the first record that is still needed. A file that is damaged or
//! belongs to another journal counts as a subscriber that needs everything: it may read records twice, but
//! misses none.

use std::path::PathBuf;
use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::error::{JournalError, Result};
use crate::fs::{Fs, LockGuard};
use crate::layout::{self, SUBSCRIBER_SUFFIX, SUBSCRIBERS_LOCK, SubscriberFile, Uuid};

/// The longest name that fits into a file name with every byte escaped.
const MAX_NAME_BYTES: usize = 80;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscriber {
    pub name: String,
    /// The first number that it has not read yet.
    pub next: u64,
    /// Records that were dropped before it read them, since it was added.
    pub dropped_records: u64,
    /// Time of the last change of its position, microseconds since 1970.
    pub changed_us: u64,
    /// False if the file is damaged or belongs to another journal. The position then is the oldest record.
    pub intact: bool,
    pub(crate) counted_to: u64,
}

/// Access to the subscribers and segments of one journal.
#[derive(Debug, Clone)]
pub(crate) struct Registry {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) uuid: Uuid,
}

/// The registry while this process holds `subscribers.lock`.
pub(crate) struct Locked<'a> {
    pub(crate) registry: &'a Registry,
    _lock: Box<dyn LockGuard>,
}

impl Registry {
    pub(crate) fn lock(&self) -> Result<Locked<'_>> {
        let path = self.dir.join(SUBSCRIBERS_LOCK);
        let lock = self.fs.lock_file(&path).map_err(JournalError::io("lock", &path))?;
        Ok(Locked { registry: self, _lock: lock })
    }

    /// All subscribers, sorted by name.
    pub(crate) fn load(&self) -> Result<Vec<Subscriber>> {
        let names = self.fs.list(&self.dir).map_err(JournalError::io("list", &self.dir))?;
        let mut found = Vec::new();
        for file in names {
            let Some(name) = file.strip_suffix(SUBSCRIBER_SUFFIX).and_then(unescape) else { continue };
            // `None` if it was removed meanwhile.
            if let Some(subscriber) = self.read(&name)? {
                found.push(subscriber);
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Option<Subscriber>> {
        let path = self.path(name);
        let Some(bytes) = layout::read_header_file(&*self.fs, &path)? else { return Ok(None) };
        let restarted =
            Subscriber { name: name.into(), next: 0, dropped_records: 0, changed_us: 0, intact: false, counted_to: 0 };
        match SubscriberFile::parse(&bytes) {
            Ok((uuid, file)) if uuid == self.uuid => Ok(Some(Subscriber {
                name: name.into(),
                next: file.next,
                dropped_records: file.dropped_records,
                changed_us: file.changed_us,
                intact: true,
                counted_to: file.counted_to,
            })),
            Ok(_) | Err(layout::BadHeader::Damaged) => Ok(Some(restarted)),
            Err(layout::BadHeader::Unsupported(what)) => Err(JournalError::UnsupportedFormat { path, what }),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(escape(name) + SUBSCRIBER_SUFFIX)
    }

    pub(crate) fn no_subscriber(&self, name: &str) -> JournalError {
        JournalError::NoSubscriber { path: self.dir.clone(), name: name.into() }
    }
}

impl Locked<'_> {
    /// Adds a subscriber that needs everything from `next` on; an error if it exists.
    pub(crate) fn add(&self, name: &str, next: u64) -> Result<()> {
        check_name(name)?;
        if self.registry.read(name)?.is_some() {
            return Err(JournalError::SubscriberExists { path: self.registry.dir.clone(), name: name.into() });
        }
        let file = SubscriberFile { next, dropped_records: 0, counted_to: next, changed_us: 0 };
        self.write(name, file)
    }

    /// Moves a subscriber. Backward moves are opt-in, because the earlier records may be gone.
    pub(crate) fn set(&self, name: &str, next: u64, allow_backward: bool) -> Result<()> {
        let old = self.registry.read(name)?.ok_or_else(|| self.registry.no_subscriber(name))?;
        if old.intact && next <= old.next && !(allow_backward && next < old.next) {
            return Ok(());
        }
        let counted_to = old.counted_to.max(next);
        self.write(name, SubscriberFile { next, dropped_records: old.dropped_records, counted_to, changed_us: 0 })
    }

    /// Records that the subscriber loses `from..to`, and returns how many records that are. Idempotent: each
    /// record is counted once.
    pub(crate) fn count_dropped(&self, subscriber: &Subscriber, from: u64, to: u64) -> Result<u64> {
        let from = from.max(subscriber.next).max(subscriber.counted_to);
        if from >= to {
            return Ok(0);
        }
        let file = SubscriberFile {
            next: subscriber.next,
            dropped_records: subscriber.dropped_records + (to - from),
            counted_to: to,
            changed_us: subscriber.changed_us,
        };
        self.write_as(&subscriber.name, file)?;
        Ok(to - from)
    }

    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        let path = self.registry.path(name);
        match self.registry.fs.remove(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(self.registry.no_subscriber(name));
            }
            Err(error) => return Err(JournalError::io("remove", &path)(error)),
        }
        self.sync_dir()
    }

    pub(crate) fn sync_dir(&self) -> Result<()> {
        self.registry.fs.sync_dir(&self.registry.dir).map_err(JournalError::io("fsync", &self.registry.dir))
    }

    fn write(&self, name: &str, file: SubscriberFile) -> Result<()> {
        self.write_as(name, SubscriberFile { changed_us: self.registry.fs.now_us(), ..file })
    }

    fn write_as(&self, name: &str, file: SubscriberFile) -> Result<()> {
        let Registry { fs, dir, uuid } = self.registry;
        layout::replace_header_file(&**fs, dir, &(escape(name) + SUBSCRIBER_SUFFIX), &file.encode(*uuid))
    }
}

fn check_name(name: &str) -> Result<()> {
    let reason = match name {
        "" => "it is empty",
        _ if name.len() > MAX_NAME_BYTES => "it is longer than 80 bytes",
        _ if name.chars().any(char::is_control) => "it has control characters",
        _ => return Ok(()),
    };
    Err(JournalError::InvalidName { name: name.into(), reason })
}

/// Escapes a name for use in a file name: letters, digits, `-` and `_` stay, every other byte becomes `%XX`.
fn escape(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(name, ESCAPED).to_string()
}

fn unescape(text: &str) -> Option<String> {
    let name = percent_decode_str(text).decode_utf8().ok()?.into_owned();
    // Rejects temporary files (`.name.sub.tmp`) and files that the journal did not create.
    (escape(&name) == text && !name.is_empty()).then_some(name)
}

/// True for the names of temporary files, which a killed process may have left half-written.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with('.') && name.ends_with(layout::TEMPORARY_SUFFIX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn names_round_trip_through_file_names(name in "\\PC{1,20}") {
            let escaped = escape(&name);
            prop_assert!(!escaped.contains(['/', '.']) && escaped.len() <= 3 * name.len());
            prop_assert_eq!(unescape(&escaped), Some(name));
        }
    }

    #[test]
    fn invalid_names_are_refused() {
        for name in ["", "a\nb", &"x".repeat(81)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
        assert_eq!(unescape("%4"), None);
        assert_eq!(unescape("%6D"), None, "only one spelling is a name");
    }
}
