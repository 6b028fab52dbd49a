//! Turns facts into verdicts. No rule reads a clock, a disk or the network.

mod addresses;
mod authority;
mod changes;
mod clocks;
mod continuity;
mod daemons;
mod files;
mod hardware;
mod lines;
mod maintenance;
mod nodes;
mod pools;
mod releases;
mod secrets;
mod servers;
mod tokens;

pub(super) use self::servers::of_checkup;
use super::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

const DAY_MS: u64 = 24 * 3600 * 1000;

pub(super) fn judge(facts: &Facts) -> Verdicts {
    let mut verdicts = Verdicts::default();
    // Its other facts describe a cluster that no longer exists, and their remedies would harm the present one.
    if let Some(why) = &facts.removed {
        verdicts.add(Found::new(&codes::SERVER_NO_MEMBER, why).on(&facts.own));
        return verdicts;
    }
    servers::judge(facts, &mut verdicts);
    let of_servers = verdicts.passed.len();
    continuity::judge(facts, &mut verdicts);
    authority::judge(facts, &mut verdicts);
    secrets::judge(facts, &mut verdicts);
    tokens::judge(facts, &mut verdicts);
    changes::judge(facts, &mut verdicts);
    files::judge(facts, &mut verdicts);
    maintenance::judge(facts, &mut verdicts);
    facts.nodes.iter().for_each(|node| nodes::judge(facts, node, &mut verdicts));
    daemons::judge(facts, &mut verdicts);
    releases::judge(facts, &mut verdicts);
    pools::judge(facts, &mut verdicts);
    maintenance::excuse_drain(&facts.maintenance, &mut verdicts);
    clocks::correct_remedies(facts, &mut verdicts);
    if !servers::is_current(facts) {
        verdicts.passed.truncate(of_servers);
    }
    verdicts
}
