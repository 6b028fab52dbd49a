//! apt and dpkg.

use std::collections::BTreeSet;
use std::path::Path;

use super::run::{Ran, query};
use super::{Database, Manager, Mode, Simulation};
use crate::program;

const INSTALL: &str = "apt-get install --quiet --yes -oAPT::Cmd::Pattern-Only=true \
    -oAPT::Get::AutomaticRemove=false -oAcquire::Retries=3 -oDPkg::Lock::Timeout=10 -oDpkg::Use-Pty=0 \
    -oDpkg::Options::=--force-confdef -oDpkg::Options::=--force-confold";
const REMOVE: &str = "apt-get remove --quiet --yes -oAPT::Cmd::Pattern-Only=true -oAPT::Get::Purge=false \
    -oAPT::Get::AutomaticRemove=false -oDPkg::Lock::Timeout=10 -oDpkg::Use-Pty=0";
/// With a source, apt would download a version that it has as a file too. Its caches stay as they are.
const WITHOUT_SOURCES: &str = "-oDir::Etc::SourceList=/dev/null -oDir::Etc::SourceParts=/dev/null \
    -oDir::Cache::pkgcache= -oDir::Cache::srcpkgcache=";
const CONFIGURE: &str = "dpkg --configure --pending --force-confdef --force-confold";
/// It has files while dpkg runs, and after dpkg was interrupted.
const JOURNAL: &str = "/var/lib/dpkg/updates";
/// How apt begins its warning about the signature of a source that it has read before. It then exits with 0.
const KEEPS_OLD_LISTS: &str = "W: An error occurred during the signature verification. ";

pub(super) struct Apt;

impl Manager for Apt {
    fn database(&self) -> Database {
        let format = "--showformat=${db:Status-Status} ${db:Status-Eflag} ${Package} ${Version} ${Provides}\n";
        read_database(&query(&["dpkg-query", "--show", format]))
    }

    fn is_version(&self, installed: &str, named: &str) -> bool {
        installed == named
    }

    fn is_lower(&self, version: &str, than: &str) -> bool {
        program::run(&["dpkg", "--compare-versions", version, "lt", than]).is_ok()
    }

    fn files_of(&self, package: &str) -> Vec<String> {
        query(&["dpkg-query", "--listfiles", "--", package]).lines().map(str::to_owned).collect()
    }

    fn requirements_of(&self, package: &str) -> Vec<Vec<String>> {
        let listed = query(&["dpkg-query", "--show", "--showformat=${Pre-Depends},${Depends},", "--", package]);
        listed.split(',').map(alternatives_in).collect()
    }

    fn is_listed(&self, name: &str) -> bool {
        let policy = query(&["apt-cache", "-oAPT::Cmd::Pattern-Only=true", "policy", "--", name]);
        policy.contains("Candidate: ") && !policy.contains("Candidate: (none)")
    }

    fn held(&self) -> BTreeSet<String> {
        query(&["apt-mark", "showhold"]).lines().map(str::to_owned).collect()
    }

    fn holding(&self, is_held: bool) -> &'static str {
        if is_held { "apt-mark hold" } else { "apt-mark unhold" }
    }

    fn automatic(&self, packages: &BTreeSet<String>) -> BTreeSet<String> {
        let listed = query(&["apt-mark", "showauto"]);
        listed.lines().filter(|name| packages.contains(*name)).map(str::to_owned).collect()
    }

    fn marking_wanted(&self) -> &'static str {
        "apt-mark manual"
    }

    fn refreshing(&self) -> String {
        "apt-get update --quiet -oAcquire::Retries=3".to_owned()
    }

    fn refreshing_only(&self, directory: &Path) -> String {
        let options = "--no-list-cleanup -oDir::Etc::SourceList=/dev/null";
        format!("{} {options} -oDir::Etc::SourceParts={}", self.refreshing(), directory.display())
    }

    fn repairing(&self, database: &Database) -> Vec<String> {
        let was_interrupted = Path::new(JOURNAL).read_dir().is_ok_and(|mut entries| entries.next().is_some());
        let mut lines = Vec::new();
        if was_interrupted || !database.unfinished.is_empty() {
            lines.push(CONFIGURE.to_owned());
        }
        if !database.torn.is_empty() {
            lines.push(self.refreshing());
        }
        // Unpacked packages may lack what they depend on.
        if !database.unfinished.is_empty() {
            let torn = Vec::from_iter(database.torn.iter().map(String::as_str)).join(" ");
            lines.push(format!("{INSTALL} --no-remove --fix-broken --reinstall -- {torn}"));
        }
        lines
    }

    fn installing(&self, packages: &[String], mode: Mode) -> String {
        let option = match mode {
            Mode::Simulate => "--simulate",
            Mode::Install => "--no-remove",
            Mode::Replace => "",
        };
        // Only a named version can be a lower one.
        format!("{INSTALL} --allow-downgrades {option} -- {}", packages.join(" "))
    }

    fn removing(&self, packages: &[String], mode: Mode) -> String {
        let option = if mode == Mode::Simulate { "--simulate" } else { "" };
        format!("{REMOVE} {option} -- {}", packages.join(" "))
    }

    fn downloading(&self, package: &str, version: &str) -> [String; 2] {
        let download = "apt-get download --quiet -oAPT::Cmd::Pattern-Only=true -oAcquire::Retries=3 --";
        [format!("{download} {package}={version}"), format!("{download} {package}")]
    }

    fn installing_files(&self, files: &[String]) -> String {
        format!("{INSTALL} {WITHOUT_SOURCES} --no-remove -- {}", files.join(" "))
    }

    fn read_simulation(&self, ran: &Ran) -> Option<Simulation> {
        let mut simulation = Simulation::default();
        for line in ran.output.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["Remv" | "Purg", name, ..] => simulation.removed.extend([name.to_owned()]),
                // The installed version stands in brackets, the new one in parentheses.
                ["Inst", name, old, new, ..] if old.starts_with('[') => {
                    let is_other = old.trim_matches(['[', ']']) != new.trim_start_matches('(');
                    simulation.changed.extend(is_other.then(|| name.to_owned()));
                }
                ["Inst", name, ..] => simulation.added.extend([name.to_owned()]),
                _ => {}
            }
        }
        ran.is_success().then_some(simulation)
    }

    fn is_busy(&self, line: &str) -> bool {
        let marks = ["E: Could not get lock", "locked by another process", "is another process using it?"];
        marks.iter().any(|mark| line.contains(mark))
    }

    fn is_unreachable(&self, line: &str) -> bool {
        let marks = ["Failed to fetch", "Unable to fetch", "not have a Release file", "no longer has a Release file"];
        (line.starts_with("E: ") || line.starts_with("W: ")) && marks.iter().any(|mark| line.contains(mark))
    }

    fn is_wrong_key(&self, line: &str) -> bool {
        line.starts_with(KEEPS_OLD_LISTS)
    }

    fn is_unsigned(&self, line: &str) -> bool {
        self.is_wrong_key(line) || (line.starts_with("E: The repository ") && line.ends_with(" signed."))
    }

    fn reason<'o>(&self, output: &'o str) -> Option<&'o str> {
        // apt only says that dpkg has failed. dpkg says why, in the line after the package.
        let of_dpkg = output.lines().skip_while(|line| !line.starts_with("dpkg: error processing")).nth(1);
        let error = of_dpkg.or_else(|| unmet_dependency(output)).or_else(|| first_error(output));
        error.or_else(|| output.lines().find_map(|line| line.strip_prefix(KEEPS_OLD_LISTS)))
    }
}

/// apt's error only speaks of "held broken packages".
fn unmet_dependency(output: &str) -> Option<&str> {
    let mut list = output.lines().skip_while(|line| !line.ends_with("have unmet dependencies:"));
    list.nth(1).filter(|line| line.contains(" : ")).map(str::trim)
}

fn first_error(output: &str) -> Option<&str> {
    let error = output.lines().find_map(|line| line.strip_prefix("E: "))?;
    Some(signature_warning(output, error).unwrap_or(error))
}

/// If an error says that a source is not signed, returns the warning that names the key.
fn signature_warning<'o>(output: &'o str, error: &str) -> Option<&'o str> {
    let source = error.strip_circumfix("The repository '", "' is not signed.")?;
    output.lines().filter_map(|line| line.strip_prefix("W: ")).find(|warning| warning.contains(source))
}

/// Returns the names in a requirement such as `a:any (>= 1) | b`.
fn alternatives_in(requirement: &str) -> Vec<String> {
    requirement.split('|').filter_map(|one| one.trim().split([' ', ':']).next()).map(str::to_owned).collect()
}

fn read_database(text: &str) -> Database {
    let mut database = Database::default();
    for line in text.lines() {
        let [status, flag, name, version, provides] = line.splitn(5, ' ').collect::<Vec<_>>()[..] else { continue };
        if status == "half-installed" || flag == "reinstreq" {
            database.torn.insert(name.to_owned());
            database.unfinished.insert(name.to_owned());
        } else if status == "installed" || status.starts_with("triggers") {
            let provided = provides.split(',').filter_map(|entry| entry.split_whitespace().next());
            database.add(name, version, provided);
        } else if matches!(status, "unpacked" | "half-configured") {
            database.unfinished.insert(name.to_owned());
        }
    }
    database
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_the_missing_key() {
        let other = "W: GPG error: http://other.example ./ InRelease: NO_PUBKEY 0123456789ABCDEF";
        let error = "The repository 'http://shop.example ./ InRelease' is not signed.";
        for warning in [
            "GPG error: http://shop.example ./ InRelease: NO_PUBKEY 27BD8E50411F7914",
            "OpenPGP signature verification failed: http://shop.example ./ InRelease: Missing key 27BD8E50411F7914",
        ] {
            assert_eq!(Apt.reason(&format!("{other}\nW: {warning}\nE: {error}\n")), Some(warning));
        }
        assert_eq!(Apt.reason(&format!("{other}\nE: {error}\n")), Some(error));
    }

    #[test]
    fn reason_names_the_missing_dependency() {
        let output = "The following packages have unmet dependencies:\n \
            shop : Depends: libshop but it is not installable\n\
            E: Unable to correct problems, you have held broken packages.\n";
        assert_eq!(Apt.reason(output), Some("shop : Depends: libshop but it is not installable"));
    }

    #[test]
    fn wrong_key_counts_despite_old_lists() {
        let why = "The repository is not updated and the previous index files will be used. \
            GPG error: http://shop.example ./ InRelease: NO_PUBKEY 27BD8E50411F7914";
        let warning = format!("W: An error occurred during the signature verification. {why}");
        let summary = "W: Some index files failed to download. They have been ignored, or old ones used instead.";
        assert!(Apt.is_wrong_key(&warning) && Apt.is_unsigned(&warning));
        assert!(!Apt.is_unsigned(summary));
        assert_eq!(Apt.reason(&format!("{warning}\n{summary}\n")), Some(why));
    }

    #[test]
    fn only_finished_packages_count_as_installed() {
        let text =
            "installed ok a 1:2-1 mta, www (= 2)\nhalf-installed reinstreq b  \nunpacked ok c 1 \nconfig-files ok d 1 ";
        let database = read_database(text);
        let has = ["a", "a=1:2-1", "a=2-1", "www", "www=2", "b", "c", "d"].map(|entry| database.has(entry, &Apt));
        assert_eq!(has, [true, true, false, false, false, false, false, false]);
        assert!(database.provides("www") && !database.provides("www=2"));
        assert_eq!(Vec::from_iter(database.unfinished), ["b", "c"]);
        assert_eq!(Vec::from_iter(database.torn), ["b"]);
    }
}
