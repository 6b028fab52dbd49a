//! Reads and changes the states of systemd's units.

use agent_core::Halt;
use agent_core::work::prerequisites::Obstacle;
use agent_core::work::units::{AffectedUnits, FirewallWork, Verb};
use agent_machine::systemd::states::may_be_outdated;
use agent_machine::{enabled, has_systemd, perform, systemctl};
use agent_recipes::nftables::firewall::FormerRules;
use agent_recipes::nftables::reload::note_former_rules;
use ec_wire::sync::locked;

use super::{Effects, links};

impl Effects {
    pub(super) async fn have_loaded(&self, service: String, units: Vec<String>) -> bool {
        let Some(paths) = locked(&self.installer).taken_over(&service) else { return false };
        has_systemd()
            && perform(move || Ok(agent_recipes::have_loaded(&service, &units, &paths))).await.unwrap_or(false)
    }

    pub(super) async fn change_unit(&self, verb: Verb, unit: &str) -> Result<bool, Halt> {
        let is_done = systemctl::change(&[word_of(verb), "--", unit]).await;
        if !is_done && self.stop.is_interrupted().await {
            return Err(Halt::Interrupted);
        }
        Ok(is_done)
    }

    pub(super) async fn read_unit_files(&self, units: &AffectedUnits) {
        let changed = locked(&self.installer).changed_paths().into_values().flatten();
        let changed: Vec<_> = changed.filter(|path| enabled::is_unit_file(path)).collect();
        if units.may_restart || !changed.is_empty() || may_be_outdated(&units.all).await {
            daemon_reload().await;
        }
        if !changed.is_empty() {
            let installed = locked(&self.installer).files_below("/etc/systemd/system");
            links::relink_units(&units.managed, &changed, &installed).await;
        }
    }

    pub(super) async fn keep_rules(&self, work: FirewallWork) -> Result<(), Obstacle> {
        let data = self.data.clone();
        let keep = move || {
            let rules = FormerRules::new(&data);
            match work {
                FirewallWork::Save => rules.save(),
                FirewallWork::NoteDeclared => note_former_rules(&data),
                FirewallWork::SaveOthers => rules.add_others(),
                FirewallWork::Restore => rules.restore(),
                FirewallWork::Finish => rules.finish(),
            }
        };
        perform(keep).await
    }
}

/// Makes systemd read changed unit files.
pub(super) async fn daemon_reload() {
    systemctl::change(&["daemon-reload"]).await;
}

fn word_of(verb: Verb) -> &'static str {
    match verb {
        Verb::Start => "start",
        Verb::Stop => "stop",
        Verb::Enable => "enable",
        Verb::Disable => "disable",
    }
}
