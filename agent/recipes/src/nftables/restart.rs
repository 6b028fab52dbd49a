//! Keeps a restart of the unit `nftables` from removing the tables of other programs. Every upgrade of Debian's package
//! restarts that unit.
//!
//! Invariants: a stop still removes all rules, because operators and the rollback of a first firewall rely on that. The
//! drop-in needs no program of ours. An operator's own `ExecStop` stays in effect.

use std::path::Path;

use agent_machine::{Obstacle, has_systemd, systemctl};
use ec_daemon::os::files;
use ec_wire::error::Chain;

/// It is outside of `/etc`, where services install and adopt units. systemd reads it before the operator's drop-ins.
const DROP_IN: &str = "/usr/local/lib/systemd/system/nftables.service.d/00-eccluster.conf";
const TEXT: &str = "\
# Written by eccluster: a restart keeps the tables of other programs, such as those of containers.
[Service]
ExecStop=
ExecStop=/bin/sh -c 'systemctl list-jobs --no-legend %n | grep -qw restart || exec nft flush ruleset'
";

/// Installs the drop-in.
pub(super) fn spare_tables() -> Result<(), Obstacle> {
    if !has_systemd() || !has_stop_of_package()? {
        return Ok(());
    }
    let path = Path::new(DROP_IN);
    files::create_dirs(path.parent().expect("the path has a directory"), 0o755).map_err(temporary)?;
    files::write_atomic(path, TEXT.as_bytes(), 0o644).map_err(temporary)?;
    systemctl::daemon_reload()?;
    Ok(())
}

/// Removes the drop-in.
pub(super) fn restore_unit() -> Result<(), Obstacle> {
    let path = Path::new(DROP_IN);
    if path.exists() {
        files::remove(path).map_err(temporary)?;
        systemctl::daemon_reload()?;
    }
    Ok(())
}

/// False once the drop-in is in effect.
fn has_stop_of_package() -> Result<bool, Obstacle> {
    let shown = systemctl::run(&["show", "--property=ExecStop", "nftables.service"])?.stdout;
    Ok(shown.lines().count() == 1 && shown.contains("bin/nft flush ruleset ;"))
}

pub(super) fn temporary(error: impl std::error::Error + 'static) -> Obstacle {
    Obstacle::Temporary(Chain(&error).to_string())
}
