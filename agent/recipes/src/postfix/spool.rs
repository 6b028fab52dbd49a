//! Whether Postfix refuses mail for lack of space. One verdict serves the finding `spool-full` and the step `spool`.
//!
//! It is no part of `health`. Spools tend to fill on all relays at once, and a check on `health` would then leave every
//! virtual address without an owner.

use std::path::Path;

use agent_machine::error::{Error, Result};
use ec_wire::units::HumanSize;
use rustix::fs::{StatVfs, statvfs};

use super::config::Config;

/// Describes what the spool lacks, if Postfix refuses mail for it.
pub(super) fn spool_shortage() -> Result<Option<String>> {
    let config = Config::read()?;
    let spool = Path::new(config.get("queue_directory"));
    let disk = statvfs(spool).map_err(|error| Error::file("measure the free space of", spool, error.into()))?;
    Ok(shortage(&config, &disk).map(|lack| format!("Postfix refuses mail, because {} has {lack}", spool.display())))
}

/// It omits the current free space, so that the finding does not change with each file.
fn shortage(config: &Config, disk: &StatVfs) -> Option<String> {
    let needed_bytes = config.inet_services().into_iter().map(|service| needed_bytes(config, service)).max()?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) <= needed_bytes {
        return Some(format!("at most {} of free space", HumanSize::approximate(needed_bytes)));
    }
    // Some file systems count no inodes.
    (disk.f_files > 0 && disk.f_favail == 0).then(|| "no free inodes".to_owned())
}

/// The rule of `smtpd_check_queue` in Postfix's source.
fn needed_bytes(config: &Config, service: &str) -> u64 {
    let bytes = |name: &str| config.of_service(service, name).parse::<u64>().unwrap_or_default();
    let keeps_copy = !config.of_service(service, "smtpd_proxy_filter").is_empty()
        && config.of_service(service, "smtpd_proxy_options").contains("speed_adjust");
    let half_messages = if keeps_copy { 5 } else { 3 };
    bytes("queue_minfree").max(bytes("message_size_limit").saturating_mul(half_messages) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free_bytes: u64, free_inodes: u64) -> StatVfs {
        StatVfs { f_bavail: free_bytes, f_frsize: 1, f_files: 9, f_favail: free_inodes, ..statvfs("/").unwrap() }
    }

    fn config(settings: &str) -> Config {
        Config::parse(&format!(
            "25/inet/command = smtpd\n587/inet/command = smtpd\nmessage_size_limit = 100\n{settings}"
        ))
    }

    #[test]
    fn most_demanding_port_sets_the_limit() {
        for (settings, limit) in [
            ("queue_minfree = 0", 150),
            ("queue_minfree = 400", 400),
            ("587/inet/message_size_limit = 200", 300),
            ("smtpd_proxy_options = speed_adjust\n25/inet/smtpd_proxy_filter = 127.0.0.1:26", 250),
        ] {
            assert!(shortage(&config(settings), &disk(limit, 1)).is_some(), "{settings}");
            assert_eq!(shortage(&config(settings), &disk(limit + 1, 1)), None, "{settings}");
        }
    }

    #[test]
    fn spool_without_inodes_is_full() {
        assert_eq!(shortage(&config(""), &disk(1000, 0)).as_deref(), Some("no free inodes"));
    }
}
