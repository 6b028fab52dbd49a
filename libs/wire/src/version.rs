//! The cluster version: the number of the format of the replicated state, its snapshots and its log.
//!
//! A release works at exactly one version, [`NEWEST`]. The servers raise a cluster to it before they serve a request, so
//! no other code asks for the cluster's version. The exception is the applying of log entries, which replays old ones.

/// The version at which every log begins.
pub const FIRST: u32 = 1;
/// The version of this release.
pub const NEWEST: u32 = 7;

/// The code of the finding about a program that has an older release than the servers.
pub const OLD_CODE: &str = "release-old";

const MARK: &str = "+cluster.";

/// This program's version as others get it, such as `0.7.0+cluster.7`: that of the package, then [`NEWEST`].
pub fn of_program() -> String {
    format!("{}{MARK}{NEWEST}", env!("CARGO_PKG_VERSION"))
}

/// The cluster version of a program, from [`of_program`] or a text that contains it.
pub fn known_by(program: &str) -> u32 {
    let digits = program.split_once(MARK).map_or("", |(_, rest)| rest);
    let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
    digits[..end].parse().unwrap_or(FIRST)
}

/// The message of a finding with [`OLD_CODE`].
pub fn describe_old(program: &str) -> String {
    format!("{program} still runs an older release")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_versions_name_what_they_know() {
        assert_eq!(known_by(&of_program()), NEWEST);
        assert_eq!(known_by("eccluster/0.3.0+cluster.12 (linux)"), 12);
        for released in ["0.1.0", "", "0.1.0+cluster.", "curl/7.88"] {
            assert_eq!(known_by(released), FIRST, "{released:?}");
        }
    }
}
