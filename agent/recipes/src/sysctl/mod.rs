//! Kernel parameters, by the rules of `sysctl.d(5)`.
//!
//! `sysctl --system` would also reset what other programs have set since boot, and cannot take a line back. So a reload
//! writes only the parameters of the changed files, and notes what it has overwritten.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::{Result, fail, fail_on};
use agent_machine::files;
use agent_machine::program::print;

use crate::recipe::{ProofProperties, Recipe};
use crate::step::Step;

pub(crate) const NAME: &str = "sysctl";
const KERNEL: &str = "/proc/sys";
const INSTALLED: &str = "/etc/sysctl.d";
/// A file hides those of the same name in earlier directories.
const DIRECTORIES: [&str; 4] = ["/usr/lib/sysctl.d", "/usr/local/lib/sysctl.d", "/run/sysctl.d", INSTALLED];

#[derive(Clone, Debug)]
struct Setting {
    /// Below `/proc/sys`; perhaps a pattern.
    key: String,
    /// `None` only excludes the key from patterns.
    value: Option<String>,
    is_optional: bool,
    file: PathBuf,
    line: usize,
}

/// A parameter that a reload has set.
#[derive(serde::Serialize, serde::Deserialize)]
struct Written {
    /// Before the first reload.
    original: Option<String>,
    /// As the kernel shows the new value, which it may have rounded.
    shown: Option<String>,
    file: PathBuf,
}

pub(crate) struct Sysctl;

impl Recipe for Sysctl {
    fn check(&self, step: &Step) -> Result {
        let changed = || step.listed().filter(|file| files::name(file).ends_with(".conf"));
        for setting in changed().flat_map(settings_of).filter(|setting| !setting.is_optional) {
            if setting.value.is_none() {
                return fail(setting.message("expected KEY = VALUE"));
            }
            if !files::is_pattern(&setting.key) && !path_of(&setting.key).is_file() {
                return fail(setting.message("unknown parameter; a `-` before it makes it optional"));
            }
        }
        // The reload cannot see the lines that the update removes.
        let former = effective(changed().flat_map(|file| settings_of(&files::before_update(file))).collect());
        step.note("former").write(&former.iter().map(|setting| &setting.key).collect::<Vec<_>>());
        Ok(())
    }

    fn reload(&self, step: &Step) -> Result {
        let note = step.note("written");
        let mut written: BTreeMap<String, Written> = note.read().unwrap_or_default();
        let mut due: BTreeSet<String> = step.note("former").read().unwrap_or_default();
        due.extend(written.iter().filter(|(_, its)| step.changes(&its.file)).map(|(key, _)| key.clone()));
        let settings = effective(all_settings());
        let mut failures = Vec::new();

        // Parameters that no file has any more.
        for key in due.iter().filter(|key| settings.iter().all(|setting| setting.key != **key)) {
            let original = written.remove(key).and_then(|its| its.original);
            if original.is_none_or(|original| write(key, &original).is_err()) {
                print(&format!("{} keeps its value until the next boot", swap_separators(key)));
            }
        }

        // One parameter can change others, so all are read before the first is written, and after the last.
        let changed: Vec<&Setting> = settings.iter().filter(|one| one.is_of(step) || due.contains(&one.key)).collect();
        for Setting { key, file, .. } in changed.iter().copied() {
            let original = written.remove(key).map_or_else(|| read(key), |its| its.original);
            written.insert(key.clone(), Written { original, shown: None, file: file.clone() });
        }
        note.write(&written);
        for setting in &changed {
            let error = write(&setting.key, setting.value.as_deref().unwrap_or_default()).err();
            failures.extend(error.filter(|_| !setting.is_optional).map(|error| setting.message(&error.to_string())));
        }
        for setting in &changed {
            written.entry(setting.key.clone()).and_modify(|its| its.shown = read(&setting.key));
        }
        note.write(&written);
        fail_on(failures)
    }

    fn probe(&self, step: &Step) -> Result {
        let written: BTreeMap<String, Written> = step.note("written").read().unwrap_or_default();
        let differs = |setting: &Setting| {
            // A container cannot set most parameters.
            nix::unistd::access(&path_of(&setting.key), nix::unistd::AccessFlags::W_OK).ok()?;
            let (wanted, actual) = (setting.value.as_deref()?, read(&setting.key)?);
            let is_as_written = written.get(&setting.key).is_some_and(|its| its.shown.as_ref() == Some(&actual));
            (!is_as_written && !is_same(wanted, &actual))
                .then(|| setting.message(&format!("is {actual}, not {wanted}")))
        };
        let settings = effective(all_settings());
        fail_on(settings.iter().filter(|setting| setting.is_of(step) && !setting.is_optional).filter_map(differs))
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        Ok(overridden_among(all_settings(), &step.installed))
    }

    fn proof_properties(&self) -> ProofProperties {
        ProofProperties {
            shared_directory: Some(INSTALLED),
            is_cheap: true,
            overridden_code: Some("sysctl-overridden"),
            ..ProofProperties::default()
        }
    }
}

/// `all` are in the order in which a boot applies them.
fn overridden_among(all: Vec<Setting>, own: &BTreeSet<PathBuf>) -> Vec<Discrepancy> {
    let in_effect = effective(all.clone());
    let mut found = Vec::new();
    for setting in effective(all.into_iter().filter(|setting| own.contains(&setting.file)).collect()) {
        let Some(other) = in_effect.iter().find(|other| other.key == setting.key) else { continue };
        let values = [&setting, other].map(|one| one.value.as_deref().unwrap_or_default());
        if !own.contains(&other.file) && !is_same(values[0], values[1]) {
            found.push(Discrepancy {
                cause: Cause::Overridden,
                subject: swap_separators(&setting.key),
                committed: values[0].to_owned(),
                files: BTreeSet::from([setting.file.clone()]),
                message: setting.message(&format!("{}:{} overrides it", other.file.display(), other.line)),
                remedy: format!("remove that line, and run `sysctl --load={}`", setting.file.display()),
            });
        }
    }
    found
}

impl Setting {
    fn is_of(&self, step: &Step) -> bool {
        self.file.starts_with(INSTALLED) && step.changes(&self.file)
    }

    fn message(&self, text: &str) -> String {
        format!("{}:{}: {}: {text}", self.file.display(), self.line, swap_separators(&self.key))
    }
}

fn all_settings() -> Vec<Setting> {
    let all = DIRECTORIES.iter().flat_map(files::entries).filter(|file| files::name(file).ends_with(".conf"));
    let by_name: BTreeMap<String, PathBuf> = all.map(|file| (files::name(&file).to_owned(), file)).collect();
    by_name.values().flat_map(|file| settings_of(file)).collect()
}

fn settings_of(file: &Path) -> Vec<Setting> {
    parse(file, &files::text(file))
}

fn parse(file: &Path, text: &str) -> Vec<Setting> {
    let mut settings = Vec::new();
    for (line, text) in (1..).zip(text.lines().map(str::trim)) {
        if text.is_empty() || text.starts_with(['#', ';']) {
            continue;
        }
        let (key, value) =
            text.split_once('=').map_or((text, None), |(key, value)| (key, Some(value.trim().to_owned())));
        let key = key.trim_start_matches('-').trim();
        let has_dots = key.chars().find(|letter| matches!(letter, '.' | '/')) == Some('.');
        let key = if has_dots { swap_separators(key) } else { key.to_owned() };
        let key = key.split('/').filter(|part| !matches!(*part, "" | "..")).collect::<Vec<_>>().join("/");
        settings.push(Setting { key, value, is_optional: text.starts_with('-'), file: file.to_owned(), line });
    }
    settings
}

/// The last setting of each parameter, in their order. A pattern stands for the parameters that no line names.
fn effective(all: Vec<Setting>) -> Vec<Setting> {
    let named: BTreeSet<String> = all.iter().map(|setting| setting.key.clone()).collect();
    let mut single = Vec::new();
    for setting in all {
        if !files::is_pattern(&setting.key) {
            single.push(setting);
            continue;
        }
        let paths = files::matching(&path_of(&setting.key));
        let keys = paths.iter().filter_map(|path| path.strip_prefix(KERNEL).ok()?.to_str());
        single
            .extend(keys.filter(|key| !named.contains(*key)).map(|key| Setting { key: key.into(), ..setting.clone() }));
    }
    let mut seen = BTreeSet::new();
    single.reverse();
    single.retain(|setting| seen.insert(setting.key.clone()) && setting.value.is_some());
    single.reverse();
    single
}

/// Between `net.ipv4.conf.eth0/1.forwarding` and `net/ipv4/conf/eth0.1/forwarding`.
fn swap_separators(key: &str) -> String {
    key.split('.').map(|part| part.replace('/', ".")).collect::<Vec<_>>().join("/")
}

/// A file may give only the first numbers of a list, and write them in hexadecimal.
fn is_same(wanted: &str, actual: &str) -> bool {
    let plain = |word: &str| {
        let number = word.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
        number.map_or_else(|| word.to_owned(), |number| number.to_string())
    };
    let words = |text: &str| text.split_whitespace().map(plain).collect::<Vec<String>>();
    words(actual).starts_with(&words(wanted)) && wanted.is_empty() == actual.is_empty()
}

fn path_of(key: &str) -> PathBuf {
    Path::new(KERNEL).join(key)
}

fn read(key: &str) -> Option<String> {
    std::fs::read_to_string(path_of(key)).ok().map(|text| text.trim().to_owned())
}

fn write(key: &str, value: &str) -> std::io::Result<()> {
    if read(key).as_deref() == Some(value) { Ok(()) } else { std::fs::write(path_of(key), format!("{value}\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_counts_in_either_notation() {
        let text = "; note\na.eth0/1.b = 1\n-c.d=2 3\na/eth0.1/b = 4\n-e.f\nkernel.ostyp? = 5\n/../x = 6";
        let settings = effective(parse(Path::new("f"), text));
        let shown = |setting: &Setting| format!("{} {} {}", setting.line, setting.key, setting.is_optional);
        let expected = ["3 c/d true", "4 a/eth0.1/b false", "6 kernel/ostype false", "7 x false"];
        assert_eq!(settings.iter().map(shown).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn only_a_later_foreign_value_overrides() {
        let files = [
            ("10-machine.conf", "a.earlier = 0"),
            ("50-own.conf", "a.earlier = 1\na.same = 16\na.other = 1\na.own = 1"),
            ("60-own.conf", "a.own = 2"),
            ("99-machine.conf", "a.same = 0x10\na/other = 2\na.foreign = 3"),
        ];
        let all = files.iter().flat_map(|(name, text)| parse(Path::new(name), text)).collect();
        let own = BTreeSet::from(["50-own.conf", "60-own.conf"].map(PathBuf::from));
        let message = "50-own.conf:3: a.other: 99-machine.conf:2 overrides it";
        let found: Vec<_> = overridden_among(all, &own).into_iter().map(|one| (one.subject, one.message)).collect();
        assert_eq!(found, [("a.other".to_owned(), message.to_owned())]);
    }

    #[test]
    fn values_are_compared_as_the_kernel_shows_them() {
        assert!(is_same("0x10", "16") && is_same("4 4", "4\t4\t1\t7"));
        assert!(!is_same("1", "10") && !is_same("", "80"));
    }
}
