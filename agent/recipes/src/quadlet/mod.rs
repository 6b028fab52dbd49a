//! Root's quadlets: the files in `/etc/containers/systemd`, from which Podman's generator makes systemd units.
//!
//! The generator says what the files mean. systemd and Podman say what runs.
//!
//! Invariants: only `fetch` contacts a registry. No step deletes an image, a named volume or a network. A quadlet of which
//! the service installs no file is restarted only together with a unit that it requires.
//!
//! Non-goal: the quadlets of other users.

mod check;
mod definition;
mod fetch;
mod generator;
mod podman;
mod probe;
mod prove;
mod reload;
mod units;
mod unloaded;

pub(super) use check::check;
pub(super) use fetch::fetch;
pub(crate) use probe::CRASHED;
pub(super) use probe::probe;
pub(super) use prove::prove;
pub(super) use reload::reload;
pub(crate) use unloaded::{may_take_over_container, unloaded_by_containers};
