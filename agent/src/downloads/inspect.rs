//! Compares a release with what was unpacked. That costs one `stat` for each file, and reads a file once after it
//! was touched.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, io};

use config_documents::schema::downloads::Download;
use ec_wire::error::Chain;

use super::manifest::{Found, Member, Stamp};
use super::store::{Store, target};

/// After a comparison that took longer than this, the next one waits…
const SLOW: Duration = Duration::from_millis(200);
/// … for this multiple of its time, so that a huge release costs 2 % of a core, …
const PAUSE_FACTOR: u32 = 50;
/// … but not longer than this.
const MAX_PAUSE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Absent,
    Intact,
    /// Files are missing or changed.
    Damaged,
}

/// The paths begin with `to`, and are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Differences {
    pub(crate) missing: Vec<PathBuf>,
    pub(crate) changed: Vec<PathBuf>,
    pub(crate) foreign: Vec<PathBuf>,
    /// Why the comparison has failed.
    pub(crate) error: Option<String>,
}

/// Compares releases repeatedly.
#[derive(Default)]
pub(crate) struct Inspector {
    /// By `to`.
    latest: HashMap<String, Inspection>,
}

#[derive(Default)]
struct Inspection {
    target: PathBuf,
    touched: Touched,
    differences: Differences,
    paused_until: Option<Instant>,
}

/// The files whose stamps differ from the manifest, and whether they had their own content at that stamp.
#[derive(Default)]
pub(super) struct Touched(HashMap<PathBuf, (Stamp, bool)>);

/// Blocks. A release that cannot be read counts as absent, so that it is not used and its download names the fault.
pub(crate) fn state(download: &Download) -> State {
    match compare(download, &mut Touched::default()) {
        Ok(None) | Err(_) => State::Absent,
        Ok(Some(found)) if found.missing.is_empty() && found.changed.is_empty() => State::Intact,
        Ok(Some(_)) => State::Damaged,
    }
}

impl Inspector {
    /// Blocks. For a huge release, the result may be some minutes old.
    pub(crate) fn differences(&mut self, download: &Download) -> Differences {
        let latest = self.latest.entry(download.to.clone()).or_default();
        let target = target(download);
        if latest.target != target {
            *latest = Inspection { target, ..Inspection::default() };
        }
        let started = Instant::now();
        if latest.paused_until.is_some_and(|until| started < until) {
            return latest.differences.clone();
        }
        latest.differences = match compare(download, &mut latest.touched) {
            Ok(Some(differences)) => differences,
            Ok(None) => Differences { missing: vec![download.to.clone().into()], ..Differences::default() },
            Err(error) => {
                let error = format!("cannot compare {} with its download: {}", download.to, Chain(&error));
                Differences { error: Some(error), ..Differences::default() }
            }
        };
        let taken = started.elapsed();
        latest.paused_until = (taken > SLOW).then(|| started + (taken * PAUSE_FACTOR).min(MAX_PAUSE));
        latest.differences.clone()
    }
}

/// Returns `None` if the release is absent.
pub(super) fn compare(download: &Download, touched: &mut Touched) -> io::Result<Option<Differences>> {
    let Some(store) = Store::open(download).map_err(io::Error::other)? else { return Ok(None) };
    let Some((release, manifest)) = store.release(download)? else { return Ok(None) };
    let mut differences = Differences::default();
    let missing = manifest.walk(&release, &mut |found| {
        if found.member.is_none() {
            differences.foreign.push(shown_path(download, &found.name));
        } else if found.has_other_mode() || !touched.has_own_content(found)? {
            differences.changed.push(shown_path(download, &found.name));
        }
        Ok(())
    })?;
    differences.missing = missing.iter().map(|name| shown_path(download, name)).collect();
    differences.changed.sort();
    differences.foreign.sort();
    Ok(Some(differences))
}

/// Returns the path by which users reach a file of the release.
fn shown_path(download: &Download, name: &Path) -> PathBuf {
    let to = Path::new(&download.to);
    if download.unpack {
        to.join(name)
    } else if to.file_name() == Some(name.as_os_str()) {
        to.to_owned()
    } else {
        target(download).with_file_name(name)
    }
}

impl Touched {
    fn has_own_content(&mut self, found: &Found) -> io::Result<bool> {
        let now = Stamp::of(&found.metadata);
        if !matches!(found.member, Some(Member::File { stamp, .. }) if stamp != now) {
            return found.has_own_content();
        }
        if let Some((_, verdict)) = self.0.get(&found.name).filter(|(stamp, _)| *stamp == now) {
            return Ok(*verdict);
        }
        let verdict = found.has_own_content()?;
        self.0.insert(found.name.clone(), (now, verdict));
        Ok(verdict)
    }
}

impl Differences {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Differences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [(&self.missing, "missing"), (&self.changed, "changed"), (&self.foreign, "not from the download")];
        let mut parts = Vec::from_iter(self.error.clone());
        for (paths, what) in kinds {
            let Some((first, others)) = paths.split_first() else { continue };
            // The service's user may have chosen the name.
            let first = first.to_string_lossy().replace(char::is_control, "?");
            parts.push(match others.len() {
                0 => format!("{first} is {what}"),
                count => format!("{first} and {count} more are {what}"),
            });
        }
        f.write_str(&parts.join("; "))
    }
}
