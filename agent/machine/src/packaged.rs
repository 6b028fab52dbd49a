//! Which files are still as a package has written them.
//!
//! A file counts only if the package manager, or Debian's ucf, has recorded its digest. So no link does.

use std::collections::BTreeSet;
use std::path::Path;

use super::program::attempt;

/// The digests of the files that packages install through ucf, such as `sshd_config`.
const UCF_DIGESTS: &str = "/var/lib/ucf/hashfile";
/// For one command line.
const PATHS_AT_ONCE: usize = 500;

/// Returns those of these paths that have their package's content.
pub fn unchanged(paths: &[&str]) -> BTreeSet<String> {
    let mut unchanged = BTreeSet::new();
    for some in paths.chunks(PATHS_AT_ONCE) {
        let of_rpm = output(&["rpm", "--query", "--queryformat", "[%{FILEDIGESTS} %{FILENAMES}\n]", "--file"], some);
        for (recorded, program) in [(of_dpkg(some), "md5sum"), (digests(&of_rpm), "sha256sum")] {
            let known = recorded.iter().map(|(path, _)| path.as_str());
            let known: Vec<&str> = known.filter(|path| some.contains(path) && !Path::new(path).is_symlink()).collect();
            let present = digests(&output(&[program], &known));
            unchanged.extend(present.intersection(&recorded).map(|(path, _)| path.clone()));
        }
    }
    unchanged
}

fn of_dpkg(paths: &[&str]) -> BTreeSet<(String, String)> {
    let mut recorded = digests(&std::fs::read_to_string(UCF_DIGESTS).unwrap_or_default());
    let owners = output(&["dpkg-query", "--search"], paths);
    let packages = owners.lines().filter_map(|line| line.split_once(": ")).flat_map(|(names, _)| names.split(", "));
    for package in packages.filter(|name| !name.contains(' ')).collect::<BTreeSet<_>>() {
        recorded.extend(digests(&output(&["dpkg-query", "--control-show"], &[package, "md5sums"])));
        for line in output(&["dpkg-query", "--show", "--showformat=${Conffiles}\n"], &[package]).lines() {
            let mut words = line.split_whitespace().map(str::to_owned);
            recorded.extend(words.next().zip(words.next()));
        }
    }
    recorded
}

/// Reads lines of the form `DIGEST PATH`. Returns each absolute path with its digest.
fn digests(text: &str) -> BTreeSet<(String, String)> {
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.map(|(digest, path)| (format!("/{}", path.trim_start_matches([' ', '/'])), digest.to_owned())).collect()
}

/// Empty without operands, and if the program is missing.
fn output(command: &[&str], operands: &[&str]) -> String {
    if operands.is_empty() {
        return String::new();
    }
    attempt(&[command, &["--"], operands].concat()).map(|output| output.stdout).unwrap_or_default()
}
