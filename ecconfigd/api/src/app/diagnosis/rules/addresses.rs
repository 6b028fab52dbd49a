//! Virtual addresses that no daemon reports on. While a member of DuraVIP runs, its symptoms say which addresses lack
//! an owner. Without one, the documents do.

use std::collections::BTreeSet;

use ec_wire::diagnosis::DaemonState;

use super::daemons::{Observed, state};
use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes};
use crate::app::virtual_addresses::AddressGroup;

const ADD_MEMBER: &str = "In `global/cluster.toml`, give a node without `duravip = false` the groups and labels that \
                          the address needs. Or delete the address from `duravip.toml`.";
const START_MEMBER: &str = "Start duravip and eccfg-agent on a member, or make another node a member in \
                            `global/cluster.toml`.";

/// Runs after the symptoms have been added, which take precedence.
pub(super) fn judge(facts: &Facts, observed: &Observed<'_>, verdicts: &mut Verdicts) {
    let groups = match &facts.address_groups {
        Ok(groups) => groups,
        Err(why) => {
            let message = format!("it is not known which virtual addresses should exist: {why}");
            return verdicts.add(Found::new(&codes::DIAGNOSIS_FAILED, message).on(&facts.own));
        }
    };
    let unowned = verdicts.found.iter().filter(|found| found.kind.code == codes::ADDRESS_UNOWNED.code);
    let mut reported: BTreeSet<String> = unowned.map(|found| found.subject.clone()).collect();
    for group in groups.iter() {
        let is_unattended = !group.members.iter().any(|member| may_run(member, observed));
        for address in &group.addresses {
            let (message, remedy) = if group.without_owner.contains(address) {
                (format!("no member of duravip in {} may own {address}", group.subcluster), ADD_MEMBER)
            } else if is_unattended {
                (format!("no machine is known to have {address}: {}", no_daemon(group)), START_MEMBER)
            } else {
                continue;
            };
            if reported.insert(address.to_string()) {
                let found = Found::new(&codes::ADDRESS_UNOWNED, message).about(address.to_string());
                verdicts.add(Found { own_remedy: Some(remedy.into()), ..found });
            }
        }
    }
}

/// A daemon that cannot be asked has a finding of its own.
fn may_run(member: &str, observed: &Observed<'_>) -> bool {
    let Some((_, stored)) = observed.get(member) else { return false };
    matches!(state(*stored, "duravip"), DaemonState::Running | DaemonState::Unknown)
}

fn no_daemon(group: &AddressGroup) -> String {
    format!("no running duravip is reported by {}", group.members.join(", "))
}
