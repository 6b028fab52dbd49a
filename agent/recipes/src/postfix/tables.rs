//! The lookup tables that Postfix's configuration names, and the indexed files that are built from them.
//!
//! Invariants: Postfix never sees half of an indexed file. At no time can more users read that file than its source.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};

use agent_machine::error::{Error, Result, fail, fail_on};
use agent_machine::files;
use agent_machine::program::{attempt, print};

use super::config::{Config, words};
use crate::step::Step;

/// The types that are built, with the endings of their files.
const INDEXED: [(&str, &str); 4] = [("hash", "db"), ("btree", "db"), ("lmdb", "lmdb"), ("cdb", "cdb")];
/// The types that Postfix reads as text.
const PLAIN: [&str; 4] = ["texthash", "regexp", "pcre", "cidr"];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    kind: String,
    source: PathBuf,
    format: Format,
}

/// Other settings repeat a table through variables, so the later variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Format {
    Values,
    Aliases,
    /// The values name files with private keys, whose content goes into the table.
    Files,
}

pub(super) fn named_in(config: &Config) -> Vec<Table> {
    let mut found: BTreeMap<(&str, &str), Format> = BTreeMap::new();
    for (setting, value) in config.settings() {
        let format = match setting {
            "alias_maps" | "alias_database" => Format::Aliases,
            "tls_server_sni_maps" => Format::Files,
            // Postfix writes these itself, or only lists what others may use.
            _ if setting.contains("_cache") || setting.starts_with("proxy_") || setting == "address_verify_map" => {
                continue;
            }
            _ => Format::Values,
        };
        for word in words(value).flat_map(|word| word.split(['{', '}'])) {
            let Some((kind, path)) = word.trim_start_matches('!').trim_start_matches("proxy:").split_once(':') else {
                continue;
            };
            if path.starts_with('/') && (PLAIN.contains(&kind) || INDEXED.iter().any(|(known, _)| *known == kind)) {
                let known = found.entry((kind, path)).or_insert(format);
                *known = format.max(*known);
            }
        }
    }
    found.into_iter().map(|((kind, path), format)| Table { kind: kind.into(), source: path.into(), format }).collect()
}

/// Removes what was built from the files that the update has removed. It may have their secrets.
pub(super) fn remove_orphans(step: &Step) -> Result {
    for source in step.listed().filter(|source| !source.exists()) {
        for (_, ending) in INDEXED {
            let built = with_ending(source, ending);
            if built.exists() && !step.lists(&built) {
                fs::remove_file(&built).map_err(|error| Error::file("remove", &built, error))?;
            }
        }
    }
    Ok(())
}

impl Table {
    pub(super) fn is_changed(&self, step: &Step) -> bool {
        step.changes(&self.source) || self.format == Format::Files
    }

    pub(super) fn check(&self, step: &Step) -> Result {
        let messages = match self.ending() {
            None => attempt(&["postmap", "-q", "127.0.0.1", &self.name(&self.source)])?.stderr,
            Some(ending) if self.is_due(ending, step) => self.build(&Workshop::beside(&self.source)?)?,
            // Another program may maintain the indexed file alone.
            Some(ending) if with_ending(&self.source, ending).exists() && !self.is_removed(step) => return Ok(()),
            Some(_) => return fail(format!("the table {} has no file", self.name(&self.source))),
        };
        // Postfix only warns of a line that it drops.
        let drops =
            |line: &str| line.contains(", line ") && !line.contains("duplicate entry") && step.lists(&self.source);
        fail_on(messages.lines().filter(|line| line.contains("fatal: ") || drops(line)))?;
        print(&messages);
        Ok(())
    }

    /// Builds the indexed file, if it is out of date.
    pub(super) fn update(&self, step: &Step) -> Result {
        let Some(ending) = self.ending().filter(|ending| self.is_due(ending, step)) else { return Ok(()) };
        let workshop = Workshop::beside(&self.source)?;
        self.build(&workshop)?;
        let target = with_ending(&self.source, ending);
        self.publish(&with_ending(&workshop.link(), ending), &target)
            .map_err(|error| Error::file("write", &target, error))
    }

    fn ending(&self) -> Option<&'static str> {
        INDEXED.iter().find(|(kind, _)| *kind == self.kind).map(|(_, ending)| *ending)
    }

    fn name(&self, path: &Path) -> String {
        format!("{}:{}", self.kind, path.display())
    }

    fn is_removed(&self, step: &Step) -> bool {
        step.lists(&self.source) && !self.source.exists()
    }

    fn is_due(&self, ending: &str, step: &Step) -> bool {
        let built = with_ending(&self.source, ending);
        let is_committed = step.lists(&built) && built.exists();
        let is_stale = self.is_changed(step) || files::modified(&built) < files::modified(&self.source);
        self.source.exists() && !is_committed && (is_stale || !self.opens())
    }

    /// False after a change between `hash` and `btree`, whose files have the same name.
    fn opens(&self) -> bool {
        attempt(&["postmap", "-q", "key", &self.name(&self.source)])
            .is_ok_and(|output| !output.stderr.contains("fatal: "))
    }

    /// Returns the warnings.
    fn build(&self, workshop: &Workshop) -> Result<String> {
        let link = workshop.link();
        // `-o`: the owner of the source cannot enter the directory.
        let (program, options) = match self.format {
            Format::Values => ("postmap", "-o"),
            Format::Aliases => ("postalias", "-o"),
            Format::Files => ("postmap", "-oF"),
        };
        let output = attempt(&[program, options, &self.name(&link)])?;
        let messages = output.stderr.replace(&link.display().to_string(), &self.source.display().to_string());
        if output.is_success { Ok(messages) } else { fail(messages) }
    }

    fn publish(&self, built: &Path, target: &Path) -> io::Result<()> {
        let source = self.source.metadata()?;
        if self.format == Format::Files {
            fs::set_permissions(built, Permissions::from_mode(0o600))?;
        } else {
            // Commands in aliases run as the owner of the indexed file.
            chown(built, Some(source.uid()), Some(source.gid()))?;
            fs::set_permissions(built, Permissions::from_mode(source.mode() & 0o664))?;
        }
        fs::File::open(built)?.sync_all()?;
        fs::rename(built, target)
    }
}

/// A private directory with a link to a source, beside which Postfix's programs write.
struct Workshop(PathBuf);

impl Workshop {
    fn beside(source: &Path) -> Result<Workshop> {
        let workshop = Workshop(source.with_file_name(".eccluster-table"));
        // A step that was killed has left it behind.
        let _ = fs::remove_dir_all(&workshop.0);
        let made =
            fs::DirBuilder::new().mode(0o700).create(&workshop.0).and_then(|()| symlink(source, workshop.link()));
        made.map_err(|error| Error::file("make", &workshop.0, error))?;
        Ok(workshop)
    }

    fn link(&self) -> PathBuf {
        self.0.join("table")
    }
}

impl Drop for Workshop {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn with_ending(path: &Path, ending: &str) -> PathBuf {
    format!("{}.{ending}", path.display()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_found_in_all_settings() {
        let config = Config::parse(
            "alias_maps = hash:/a, nis:mail.aliases\nlocal_recipient_maps = proxy:unix:passwd.byname hash:/a\n\
             smtp_tls_session_cache_database = btree:/cache\nmynetworks = !cidr:/b [::1]/128\n\
             587/inet/smtpd_sender_login_maps = unionmap:{proxy:lmdb:/c,mysql:/d}\ntls_server_sni_maps = hash:/e",
        );
        let shown = |table: &Table| format!("{} {:?}", table.name(&table.source), table.format);
        let expected = ["cidr:/b Values", "hash:/a Aliases", "hash:/e Files", "lmdb:/c Values"];
        assert_eq!(named_in(&config).iter().map(shown).collect::<Vec<_>>(), expected);
    }
}
