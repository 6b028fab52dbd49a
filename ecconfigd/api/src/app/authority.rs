//! What the servers tell nodes about the CA, and how far a rotation of it has come.

use ec_daemon::identity::Fingerprint;
use ec_wire::authority::{CaRotation, EndingCa, MadeMeanwhile, ProgramBehind, RotationStep, Trust};
use ecconfigd_replica::entry::{KeyState, NodeName, RotationRecord};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::state::View;

use super::App;
use crate::problem::ApiError;

impl App {
    /// Whom all nodes have to trust, by this server's state.
    pub fn trust(&self) -> Trust {
        let view = self.core.authority().view();
        let now_ms = now_ms();
        let refused = view.refused.iter().filter(|refused| refused.until_time_ms > now_ms);
        let refused = refused.map(|refused| Fingerprint(refused.hash).to_string()).collect();
        Trust { ca_pem: self.trusted_cas(&view), refused, ending: ending_ca(&view), renew: false }
    }

    fn trusted_cas(&self, view: &View) -> String {
        match &view.authority {
            Some(authority) => authority.ca_pem(),
            None => self.identity.current().ca_pem().to_owned(),
        }
    }

    /// Blocks.
    pub(crate) fn rotation(&self, view: &View) -> Result<CaRotation, ApiError> {
        let ca_pem = self.trusted_cas(view);
        let secrets = self.core.secrets().all()?.into_iter().filter(|secret| !secret.versions.is_empty());
        let unrecorded = view.nodes.keys().filter(|node| view.keys_of(node).is_empty());
        let idle = CaRotation {
            step: RotationStep::Idle,
            fingerprint: Fingerprint::of_pem_bundle(&ca_pem).last().map(ToString::to_string).unwrap_or_default(),
            ca_pem,
            lacking: Vec::new(),
            behind: self.programs_behind(view)?,
            unrecorded: unrecorded.map(NodeName::to_string).collect(),
            secrets_encrypted: true,
            obstacles: Vec::new(),
            made_meanwhile: MadeMeanwhile::default(),
            secrets: secrets.map(|secret| format!("{}:{}", secret.repo, secret.name)).collect(),
            accounts: self.core.accounts().users()?.into_iter().map(|user| user.name).collect(),
            tokens: self.made_since(view, 0)?.tokens,
            pools: view.pools.keys().cloned().collect(),
        };
        let Some(rotation) = view.rotation() else { return Ok(idle) };
        let lacking = lacking_nodes(view, rotation);
        Ok(CaRotation {
            step: if rotation.is_renewing { RotationStep::Renewing } else { RotationStep::Trusting },
            secrets_encrypted: rotation.is_resealed,
            obstacles: self.obstacles(view, rotation, &lacking, &idle.behind)?,
            made_meanwhile: self.made_since(view, rotation.began_time_ms)?,
            lacking,
            ..idle
        })
    }

    /// Why the old CA cannot end yet.
    fn obstacles(
        &self,
        view: &View,
        rotation: &RotationRecord,
        lacking: &[String],
        behind: &[ProgramBehind],
    ) -> Result<Vec<String>, ApiError> {
        let mut obstacles = Vec::new();
        if !rotation.is_resealed {
            obstacles.push("the secrets are not encrypted with the new key yet".to_owned());
        }
        let voters = view.members.values().filter(|member| member.voter);
        let voters: Vec<String> = voters.map(|member| member.node.to_string()).collect();
        obstacles.extend(lost_majority("the voters", &voters, lacking));
        let duravips = behind.iter().filter(|behind| behind.program.as_deref() == Some("duravip"));
        let lost: Vec<String> = lacking.iter().chain(duravips.map(|behind| &behind.node)).cloned().collect();
        for group in self.address_groups()?.iter() {
            let name = format!("DuraVIP's members in {}", group.subcluster);
            obstacles.extend(lost_majority(&name, &group.voters, &lost));
        }
        Ok(obstacles)
    }

    fn made_since(&self, view: &View, time_ms: u64) -> Result<MadeMeanwhile, ApiError> {
        let users = self.core.accounts().users()?.into_iter().filter(|user| user.created_time_ms >= time_ms);
        let tokens = self.core.accounts().tokens(None)?.into_iter().filter(|token| token.created_time_ms >= time_ms);
        let nodes = view.nodes.values().filter(|node| node.joined_time_ms >= time_ms);
        Ok(MadeMeanwhile {
            accounts: users.map(|user| user.name).collect(),
            tokens: tokens.map(|token| format!("{} of {}", token.id, token.user)).collect(),
            nodes: nodes.map(|node| node.name.to_string()).collect(),
        })
    }
}

/// The certificates of the old CA that the daemons still accept, by the rule of [`View::has_present_key`].
fn ending_ca(view: &View) -> Option<EndingCa> {
    let old = &view.authority.as_ref().filter(|authority| authority.rotation.is_some())?.ca;
    let mut on_record = Vec::new();
    for node in view.nodes.values() {
        let keys = view.keys_of(&node.name).iter().filter(|record| record.state != KeyState::Superseded);
        on_record.extend(keys.map(|record| format!("{} {}", Fingerprint(record.key.hash), node.name)));
        on_record.extend(node.certificates.last().map(|newest| format!("{} {}", newest.fingerprint, node.name)));
    }
    Some(EndingCa { subject: Fingerprint(old.subject).to_string(), on_record })
}

/// The nodes that the last step of a rotation would cut off.
pub(crate) fn lacking_nodes(view: &View, rotation: &RotationRecord) -> Vec<String> {
    let lacking = view.nodes.values().filter(|node| !view.has_new_ca(node, rotation));
    lacking.map(|node| node.name.to_string()).collect()
}

/// Says so if a group would have no majority without the nodes that lack the new CA.
fn lost_majority(group: &str, members: &[String], lacking: &[String]) -> Option<String> {
    let lost: Vec<&str> = members.iter().filter(|member| lacking.contains(member)).map(String::as_str).collect();
    let keeps_majority = members.len() - lost.len() > members.len() / 2;
    (!lost.is_empty() && !keeps_majority).then(|| format!("{group} have no majority without {}", lost.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_minority_may_be_cut_off() {
        let names = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let verdict = |members, lacking| lost_majority("they", &names(members), &names(lacking));
        assert_eq!(verdict("a b c", "c x"), None);
        assert_eq!(verdict("", "x"), None);
        assert_eq!(verdict("a b c", "b c").as_deref(), Some("they have no majority without b, c"));
        assert_eq!(verdict("a b", "b").as_deref(), Some("they have no majority without b"));
    }
}
