//! Work on systemd's units, and on the tables of the firewall, whose unit affects those of other programs.

/// The units of the services whose files have changed.
#[derive(Debug, Default)]
pub struct AffectedUnits {
    pub all: Vec<String>,
    /// Those that get the links which their files ask for, if they are enabled.
    pub managed: Vec<String>,
    /// A `reload` may restart a running one.
    pub may_restart: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Start,
    Stop,
    Enable,
    Disable,
}

/// Stopping the firewall's unit removes all tables, and its files may do so too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirewallWork {
    /// Saves all tables, before the unit's first start.
    Save,
    /// Notes what the installed files declare, before they are replaced.
    NoteDeclared,
    /// Saves the tables of other programs, before the unit leaves.
    SaveOthers,
    /// Loads the saved tables that are missing, if the unit is leaving.
    Restore,
    /// Does that for the last time.
    Finish,
}

#[derive(Clone, Debug, Default)]
pub struct UnitState {
    /// As it was asked for.
    pub name: String,
    /// As systemd calls it.
    pub id: String,
    /// The file that defines it. Empty if there is none.
    pub file: String,
    pub is_running: bool,
    pub has_failed: bool,
    pub is_masked: bool,
    pub is_enabled: bool,
    pub is_disabled: bool,
    /// A boot would not start it, no socket or timer would, and enabling it changes that.
    pub needs_enabling: bool,
    /// The sockets, timers and paths that start it.
    pub triggers: Vec<String>,
    /// The running units that systemd would stop to start it.
    pub rivals: Vec<String>,
}

/// Whether a unit starts another one. It has to stop before that unit, and a socket has to start before it.
pub(crate) fn is_trigger(unit: &str) -> bool {
    [".socket", ".timer", ".path"].iter().any(|kind| unit.ends_with(kind))
}
