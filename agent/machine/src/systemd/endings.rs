//! How the last runs of a unit have ended. systemd forgets that when it restarts the unit, so only the journal knows it.

use super::wrappers::MEMBER;
use crate::systemctl;
use crate::unit::Unit;

/// The ids of systemd's messages "Deactivated successfully" and "Failed with result".
const SUCCESS: &str = "7ad2d189f7e94e70a38c781354912448";
const FAILURE: &str = "d9b373ed55a64feb8242e02dbe79a49c";

/// Whether so many of the last runs have all ended without an error. False if the journal does not tell.
pub async fn were_clean(unit: &Unit, runs: u32) -> bool {
    if !matches!(unit.get("Restart"), "always" | "on-success") {
        return false;
    }
    // A unit that waits for its restart has ended once more than systemd has counted.
    let runs = runs + u32::from(unit.get("SubState").starts_with("auto-restart"));
    let name = unit.0.get(MEMBER).map_or(unit.get("Id"), String::as_str);
    let argv = [
        "journalctl",
        "--quiet",
        "--boot",
        "--output=cat",
        "--output-fields=MESSAGE_ID",
        &format!("--lines={runs}"),
        "_PID=1",
        &format!("UNIT={name}"),
        &format!("MESSAGE_ID={SUCCESS}"),
        &format!("MESSAGE_ID={FAILURE}"),
    ];
    let ids = systemctl::answer(&argv.map(str::to_owned)).await.unwrap_or_default();
    ids.lines().filter(|id| *id == SUCCESS).count() == runs as usize
}
