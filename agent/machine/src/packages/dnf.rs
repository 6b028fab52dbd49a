//! dnf and rpm.

use std::collections::BTreeSet;
use std::path::Path;

use config_documents::schema::prerequisites::Package;

use super::run::{Ran, query};
use super::{Database, Manager, Mode, Simulation};
use crate::has_program;

const DNF: &str = "dnf --setopt=exit_on_lock=True --setopt=clean_requirements_on_remove=False";
/// What dnf prints for a `file://` address that it cannot read.
const MISSING_FILE: &str = "Curl error (37)";

pub(super) struct Dnf;

impl Manager for Dnf {
    fn database(&self) -> Database {
        let format = "--queryformat=%{NAME} %{EVR}[ %{PROVIDENAME}]\n";
        let mut database = Database::default();
        for line in query(&["rpm", "--query", "--all", format]).lines() {
            let mut words = line.split(' ');
            if let Some((name, version)) = words.next().zip(words.next()) {
                database.add(name, version, words);
            }
        }
        database
    }

    /// The epoch and the release may be left out.
    fn is_version(&self, installed: &str, named: &str) -> bool {
        let without_epoch = installed.split_once(':').map_or(installed, |(_, rest)| rest);
        let matches =
            |form: &str| form.strip_prefix(named).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'));
        matches(installed) || matches(without_epoch)
    }

    fn is_lower(&self, version: &str, than: &str) -> bool {
        let comparable = if version.contains(':') { than } else { than.split_once(':').map_or(than, |(_, rest)| rest) };
        let macro_text = format!("%{{lua:print(rpm.vercmp(\"{version}\", \"{comparable}\"))}}");
        query(&["rpm", "--eval", &macro_text]).trim() == "-1"
    }

    fn files_of(&self, package: &str) -> Vec<String> {
        query(&["rpm", "--query", "--list", "--", package]).lines().map(str::to_owned).collect()
    }

    fn requirements_of(&self, package: &str) -> Vec<Vec<String>> {
        let listed = query(&["rpm", "--query", "--queryformat=[%{REQUIRENAME}\n]", "--", package]);
        listed.lines().map(alternatives_in).collect()
    }

    fn is_listed(&self, name: &str) -> bool {
        let listed = query(&["dnf", "--quiet", "--cacheonly", "repoquery", "--queryformat=%{name}\n", name]);
        listed.lines().any(|line| line == name)
    }

    fn held(&self) -> BTreeSet<String> {
        // A line is NAME-EPOCH:VERSION-RELEASE.*, or "Package name: NAME" from dnf 5 on.
        let name = |line: &str| {
            let of_dnf_4 = line.split_once(':').and_then(|(head, _)| Some(head.rsplit_once('-')?.0));
            line.strip_prefix("Package name: ").or(of_dnf_4).map(str::to_owned)
        };
        query(&["dnf", "--quiet", "versionlock", "list"]).lines().filter_map(name).collect()
    }

    fn holding(&self, is_held: bool) -> &'static str {
        if is_held { "dnf versionlock add" } else { "dnf versionlock delete" }
    }

    fn automatic(&self, packages: &BTreeSet<String>) -> BTreeSet<String> {
        let format = "--queryformat=%{name} %{reason}\n";
        let listed = query(&["dnf", "--quiet", "--disablerepo=*", "repoquery", "--installed", format]);
        let reasons = listed.lines().filter_map(|line| line.split_once(' '));
        let dependencies = reasons.filter(|(_, reason)| reason.to_lowercase().ends_with("dependency"));
        dependencies.map(|(name, _)| name.to_owned()).filter(|name| packages.contains(name)).collect()
    }

    fn marking_wanted(&self) -> &'static str {
        if has_program("dnf5") { "dnf --assumeyes mark user" } else { "dnf --disablerepo=* mark install" }
    }

    fn renamed_configuration(&self, package: &str) -> Vec<(String, String)> {
        let listed = query(&["rpm", "--query", "--configfiles", "--", package]);
        let paths = listed.lines().filter(|line| line.starts_with('/'));
        paths.map(|path| (path.to_owned(), format!("{path}.rpmsave"))).collect()
    }

    fn refreshing(&self) -> String {
        format!("{DNF} --assumeyes --refresh makecache")
    }

    fn refreshing_only(&self, directory: &Path) -> String {
        format!("{} --setopt=reposdir={}", self.refreshing(), directory.display())
    }

    /// rpm records a package only when it is complete.
    fn repairing(&self, _: &Database) -> Vec<String> {
        Vec::new()
    }

    fn installing(&self, packages: &[String], mode: Mode) -> String {
        let options = match mode {
            Mode::Simulate => "--assumeno --allowerasing",
            Mode::Install => "--assumeyes",
            Mode::Replace => "--assumeyes --allowerasing",
        };
        let mut line = format!("{DNF} install {options}");
        for Package { name, version, .. } in packages.iter().map(|entry| Package::of(entry)) {
            line.push_str(&version.map_or_else(|| format!(" {name}"), |version| format!(" {name}-{version}")));
        }
        line
    }

    fn removing(&self, packages: &[String], mode: Mode) -> String {
        let option = if mode == Mode::Simulate { "--assumeno" } else { "--assumeyes" };
        format!("{DNF} --disablerepo=* remove {option} {}", packages.join(" "))
    }

    /// Unlike `dnf download`, these need no plugin.
    fn downloading(&self, package: &str, _: &str) -> [String; 2] {
        ["reinstall", "upgrade"].map(|verb| format!("{DNF} {verb} --assumeyes --downloadonly --destdir=. {package}"))
    }

    fn installing_files(&self, files: &[String]) -> String {
        format!("{DNF} --disablerepo=* install --assumeyes {}", files.join(" "))
    }

    fn read_simulation(&self, ran: &Ran) -> Option<Simulation> {
        let mut simulation = Simulation::default();
        let mut heading = "";
        for line in ran.output.lines() {
            let mut words = line.split_whitespace();
            let Some(first) = words.next() else { continue };
            if !line.starts_with(' ') {
                heading = first.trim_end_matches(':');
                continue;
            }
            // A row that is too long goes on in a line with more blanks.
            let is_row = !line.starts_with("  ");
            match heading {
                "Removing" if is_row => simulation.removed.extend([first.to_owned()]),
                "Upgrading" | "Downgrading" if is_row => simulation.changed.extend([first.to_owned()]),
                // An obsolete package is named as NAME.ARCH, and from dnf 5 on as NAME.
                "Installing" if first == "replacing" => {
                    let name = words.next().map(|word| word.rsplit_once('.').map_or(word, |(name, _)| name));
                    simulation.removed.extend(name.map(str::to_owned));
                }
                _ => {}
            }
        }
        (ran.is_success() || ran.output.contains("Operation aborted")).then_some(simulation)
    }

    fn is_busy(&self, line: &str) -> bool {
        line.contains("already locked by") || line.contains("Failed to obtain rpm transaction lock")
    }

    fn is_unreachable(&self, line: &str) -> bool {
        let marks = ["Failed to download", "Error downloading packages", "Curl error"];
        marks.iter().any(|mark| line.contains(mark)) && !self.is_wrong_key(line)
    }

    /// dnf reports both as failed downloads, and by default goes on without the source.
    fn is_wrong_key(&self, line: &str) -> bool {
        let is_of_mirror = ["repodata/", ".rpm", "mirrorlist", "metalink"].iter().any(|part| line.contains(part));
        line.contains("signature verification error") || (line.contains(MISSING_FILE) && !is_of_mirror)
    }

    fn failed_scripts(&self, output: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        for line in output.lines().filter_map(|line| line.strip_prefix("Error in ")) {
            let Some((script, package)) = line.split_once(" scriptlet in rpm package ") else { continue };
            warnings.push(format!(
                "the {script} script of the package {package} has failed, so the package may not be set up; \
                 `dnf history info {package}` has its output"
            ));
        }
        warnings.extend(output.lines().filter_map(failed_script_of_dnf_5));
        warnings
    }

    fn reason<'o>(&self, output: &'o str) -> Option<&'o str> {
        let problem = output.lines().find(|line| line.trim_start().starts_with("Problem"));
        let cause = problem.or_else(|| output.lines().rfind(|line| self.is_wrong_key(line)));
        cause.or_else(|| output.lines().find_map(|line| line.strip_prefix("Error: ")))
    }
}

fn failed_script_of_dnf_5(line: &str) -> Option<String> {
    let failure = line.trim().strip_prefix(">>> Non-critical error in ")?;
    let (script, package) = failure.split_once(" scriptlet: ")?;
    Some(format!("the {script} script of the package {package} has failed, so the package may not be set up"))
}

/// Returns the names in a requirement such as `a` or `(a >= 1 or b)`.
fn alternatives_in(requirement: &str) -> Vec<String> {
    let bare = requirement.strip_circumfix('(', ')').unwrap_or(requirement);
    bare.split(" or ").filter_map(|one| one.split(' ').next()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_script_of_dnf_5_is_named() {
        let output = ">>> Running %post scriptlet: shop-0:1-1.noarch\n\
            >>> Non-critical error in %post scriptlet: shop-0:1-1.noarch\n";
        let warning = "the %post script of the package shop-0:1-1.noarch has failed, so the package may not be set up";
        assert_eq!(Dnf.failed_scripts(output), [warning]);
    }
}
