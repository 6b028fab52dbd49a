//! What a reload does to which unit. This reads and changes nothing.

use std::collections::BTreeSet;
use std::path::Path;

use agent_machine::unit::Unit;

use super::change::{Change, is_drop_in_of, template_of, type_of};
use super::start_files::StartFiles;
use crate::nftables::is_firewall;

/// Their restart would end logins, or this update. They go on until the next boot.
const SPARED: [&str; 8] = [
    "dbus.",
    "dbus-broker.",
    "systemd-logind.",
    "user@",
    "user-runtime-dir@",
    "getty@",
    "serial-getty@",
    "eccfg-agent.",
];

/// In the order of their execution.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Actions {
    pub(crate) remount: Vec<String>,
    pub(crate) stop: Vec<String>,
    pub(crate) restart_sockets: Vec<String>,
    pub(crate) restart: Vec<String>,
    /// Oneshot jobs, whose end is not awaited.
    pub(crate) begin: Vec<String>,
}

/// `units` are as systemd has them after it has read the new files. `owed` are those that an earlier reload has stopped.
pub(crate) fn actions(changes: &[Change<'_>], units: &[Unit], owed: &BTreeSet<String>) -> Actions {
    let mut actions = Actions::default();
    for unit in units.iter().filter(|unit| is_concerned(changes, unit) && !is_spared(unit, units)) {
        let id = unit.get("Id").to_owned();
        // A mount is in use, and a target or slice would take its members with it.
        let can_restart = matches!(type_of(&id), "service" | "socket" | "timer" | "path");
        let is_outdated = can_restart && is_changed(changes, unit) && !is_inactive(unit);
        let is_due = is_inactive(unit) && (owed.contains(&id) || is_new(changes, unit, units));
        if !exists(unit) {
            actions.stop.extend(is_outdated.then_some(id));
        } else if type_of(&id) == "mount" && unit.get("ActiveState") == "active" {
            actions.remount.extend(is_changed(changes, unit).then_some(id));
        } else if is_job(unit) {
            actions.begin.extend(is_due.then_some(id));
        } else if is_outdated || is_due {
            actions.restart(unit, units, owed);
        }
    }
    for list in [&mut actions.stop, &mut actions.restart_sockets, &mut actions.restart] {
        // Sockets stop before their services.
        list.sort_by_key(|id| (type_of(id) != "socket", id.clone()));
        list.dedup();
    }
    actions
}

impl Actions {
    fn restart(&mut self, unit: &Unit, units: &[Unit], owed: &BTreeSet<String>) {
        let id = unit.get("Id").to_owned();
        if type_of(&id) != "socket" {
            self.restart.push(id);
            return;
        }
        // systemd does not start a socket while its service runs, which also holds the old socket open.
        let service = units.iter().find(|other| unit.get("Accept") != "yes" && has(unit, "Triggers", other.get("Id")));
        if let Some(service) = service.filter(|service| !is_inactive(service) || owed.contains(service.get("Id"))) {
            if is_spared(service, units) {
                return;
            }
            // A client that waits at any of its sockets would start the service again at once.
            for socket in units.iter().filter(|other| has(other, "Triggers", service.get("Id"))) {
                let name = socket.get("Id");
                if type_of(name) == "socket" && exists(socket) && (!is_inactive(socket) || owed.contains(name)) {
                    self.stop.push(name.to_owned());
                    self.restart_sockets.push(name.to_owned());
                }
            }
            self.stop.push(service.get("Id").to_owned());
            self.restart.extend((exists(service) && !is_job(service)).then(|| service.get("Id").to_owned()));
        }
        self.restart_sockets.push(id);
    }
}

/// True if the update changes, enables or disables the unit.
pub(crate) fn is_concerned(changes: &[Change<'_>], unit: &Unit) -> bool {
    is_changed(changes, unit) || is_linked(changes, unit)
}

fn is_linked(changes: &[Change<'_>], unit: &Unit) -> bool {
    changes.iter().any(|change| matches!(*change, Change::Link(name) if name == unit.get("Id")))
}

fn is_changed(changes: &[Change<'_>], unit: &Unit) -> bool {
    let id = unit.get("Id");
    let loaded = std::cell::LazyCell::new(|| StartFiles::of(unit));
    changes.iter().any(|change| match *change {
        Change::Unit(name) => name == id || (name == template_of(id) && !unit.get("FragmentPath").ends_with(id)),
        Change::DropIn(directory) => {
            unit.get("Names").split(' ').chain([id]).any(|name| is_drop_in_of(directory, name))
        }
        Change::Link(_) => false,
        Change::Other(path) => loaded.contains(Path::new(path)) || has(unit, "FragmentPath", path),
    })
}

/// True for a unit that a boot would have started, and that has never run. One that has run was stopped on purpose.
fn is_new(changes: &[Change<'_>], unit: &Unit, units: &[Unit]) -> bool {
    let wants = |other: &Unit| ["WantedBy", "RequiredBy"].iter().any(|key| has(unit, key, other.get("Id")));
    let is_ours = is_linked(changes, unit) || unit.get("FragmentPath").starts_with(super::change::DIRECTORY);
    is_ours
        && unit.get("InactiveExitTimestampMonotonic") == "0"
        && units.iter().any(|other| other.get("ActiveState") == "active" && wants(other))
}

pub(super) fn is_spared(unit: &Unit, units: &[Unit]) -> bool {
    ends_by_itself(unit, units) || is_wrapper_of_package(unit) || must_not_restart(unit)
}

/// Whether `eccfg run` may restart a unit of a service. Its sockets and timers stay, so that no client is refused.
pub fn is_restartable(unit: &Unit) -> bool {
    matches!(type_of(unit.get("Id")), "service" | "target") && !is_job(unit) && !must_not_restart(unit)
}

fn must_not_restart(unit: &Unit) -> bool {
    let refuses = unit.get("RefuseManualStop") == "yes" || unit.get("RefuseManualStart") == "yes";
    // Its stop would remove the rules of all programs.
    let is_loaded_firewall = is_firewall(unit.get("Id")) && exists(unit) && unit.get("ActiveState") == "active";
    refuses || is_loaded_firewall || SPARED.iter().any(|start| unit.get("Id").starts_with(start))
}

/// True for a unit such as Debian's `postgresql`. Its restart would restart its members, which get none of its settings.
pub(super) fn is_wrapper_of_package(unit: &Unit) -> bool {
    let is_of_package = exists(unit) && !unit.get("FragmentPath").starts_with(super::change::DIRECTORY);
    is_of_package && unit.is_active_wrapper() && !unit.get("ConsistsOf").is_empty()
}

/// True for a running job, and for an instance that serves one connection.
pub(super) fn ends_by_itself(unit: &Unit, units: &[Unit]) -> bool {
    let id = unit.get("Id");
    let socket = id.split_once('@').map(|(stem, _)| format!("{stem}.socket")).unwrap_or_default();
    let serves_connection = units.iter().any(|other| other.get("Id") == socket && other.get("Accept") == "yes");
    let is_running_job = unit.get("Type") == "oneshot" && unit.get("SubState").starts_with("start");
    serves_connection || is_running_job
}

fn exists(unit: &Unit) -> bool {
    !matches!(unit.get("LoadState"), "not-found" | "masked")
}

pub(super) fn is_inactive(unit: &Unit) -> bool {
    // Some daemons end with an error when they are stopped.
    let was_stopped = type_of(unit.get("Id")) == "service" && unit.get("ActiveState") == "failed" && !unit.has_failed();
    unit.get("ActiveState") == "inactive" || was_stopped
}

fn is_job(unit: &Unit) -> bool {
    unit.get("Type") == "oneshot" && unit.get("RemainAfterExit") != "yes"
}

fn has(unit: &Unit, property: &str, word: &str) -> bool {
    unit.get(property).split_whitespace().any(|other| other == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNITS: &[&str] = &[
        "Id=multi-user.target ActiveState=active",
        "Id=app.service ActiveState=active EnvironmentFiles=/etc/systemd/system/app.env EnvironmentFiles=/other/*.env",
        "Id=app.socket ActiveState=active Triggers=app.service",
        "Id=web-a@1.service ActiveState=active",
        "Id=job.service ActiveState=activating SubState=start Type=oneshot",
        "Id=stopped.service ActiveState=inactive WantedBy=multi-user.target InactiveExitTimestampMonotonic=5",
        "Id=new.timer ActiveState=inactive WantedBy=multi-user.target InactiveExitTimestampMonotonic=0",
        "Id=gone.service ActiveState=active LoadState=not-found",
        "Id=back.service ActiveState=inactive",
        "Id=each.socket ActiveState=active Accept=yes",
        "Id=each@0.service ActiveState=active",
        "Id=dbus.service ActiveState=active",
        "Id=nftables.service ActiveState=active Type=oneshot RemainAfterExit=yes",
        "Id=db.service ActiveState=active Type=oneshot RemainAfterExit=yes ConsistsOf=db@a.service",
        "Id=srv.mount ActiveState=active",
    ];

    #[test]
    fn only_units_of_the_changed_file_are_touched() {
        let units: Vec<Unit> = UNITS.iter().map(|unit| Unit::parse(&unit.replace(' ', "\n"))).collect();
        for (file, expected) in [
            ("app.service", "||app.service|"),
            ("app.env", "||app.service|"),
            ("/other/a.env", "||app.service|"),
            ("/other/old/a.env", "|||"),
            ("app.socket", "app.socket app.service|app.socket|app.service|"),
            ("web-a@.service", "||web-a@1.service|"),
            ("web-.service.d/a.conf", "||web-a@1.service|"),
            ("multi-user.target.wants/new.timer", "||new.timer|"),
            ("gone.service", "gone.service|||"),
            ("back.service", "||back.service|"),
            ("each.socket", "|each.socket||"),
            ("multi-user.target.wants/app.service", "|||"),
            ("service.d/all.conf", "|||"),
            ("job.service", "|||"),
            ("stopped.service", "|||"),
            ("each@.service", "|||"),
            ("dbus.service.d/a.conf", "|||"),
            ("nftables.service.d/a.conf", "|||"),
            ("db.service.d/a.conf", "|||"),
            ("srv.mount", "|||"),
        ] {
            let path = Path::new("/etc/systemd/system").join(file);
            let found = actions(&[Change::of(&path)], &units, &BTreeSet::from(["back.service".to_owned()]));
            let lists = [found.stop, found.restart_sockets, found.restart, found.begin];
            assert_eq!(lists.map(|list| list.join(" ")).join("|"), expected, "{file}");
            assert_eq!(found.remount == ["srv.mount"], file == "srv.mount", "{file}");
        }
    }
}
