//! What needs a person about virtual addresses.

use std::collections::BTreeMap;

use cluster::api::daemons::duravip::AddressState;

use super::{Assignments, Vip};
use crate::parts::{Concern, Tone, names};

/// Addresses that clients may not reach. Thousands may have one cause.
pub(crate) fn concerns(assignments: &Assignments) -> Vec<Concern> {
    let mut troubled: BTreeMap<(Tone, &str, Option<&str>), Vec<&str>> = BTreeMap::new();
    for vip in assignments.vips.iter().filter(|vip| matches!(vip.tone(), Tone::Bad | Tone::Warn)) {
        troubled.entry((vip.tone(), vip.state.as_str(), vip.why.as_deref())).or_default().push(&vip.address);
    }
    let leaderless = (!assignments.complete && !assignments.vips.is_empty()).then(|| Concern {
        tone: Tone::Bad,
        what: "The members of duravip have no leader: no address moves".into(),
        why: Some("A majority of them has to run, and to reach each other.".into()),
        remedy: "Start it where it does not run: `systemctl start duravip`. They then elect one by themselves.".into(),
        link: "/addresses".into(),
    });
    let concern = |((tone, state, why), addresses): ((Tone, &str, Option<&str>), Vec<&str>)| Concern {
        tone,
        what: match addresses[..] {
            [only] => format!("The address {only} is {state}"),
            _ => format!("The addresses {} are {state}", names(&addresses)),
        },
        why: why.map(str::to_owned),
        remedy: remedy(&state.to_owned().into(), &addresses),
        link: match addresses[..] {
            [only] => format!("/addresses/{only}"),
            _ => "/addresses".into(),
        },
    };
    leaderless.into_iter().chain(troubled.into_iter().map(concern)).collect()
}

fn remedy(state: &AddressState, addresses: &[&str]) -> String {
    let one = addresses.first().copied().unwrap_or_default();
    match state {
        AddressState::Conflict => {
            format!("Take it away from the host that answers for it. `duravip take {one}` assigns it anyway.")
        }
        AddressState::Unsafe | AddressState::Broken => {
            "The nodes have different settings for it: give it the same ones in `duravip.toml` for all.".into()
        }
        AddressState::Unreachable => {
            "See that its owner has a link to the clients' network. No other node does better.".into()
        }
        _ => format!("`duravip explain {one}` says for each node why it may not have it, as its page does."),
    }
}

impl Vip {
    pub(crate) fn tone(&self) -> Tone {
        match self.state {
            AddressState::Safe => Tone::Good,
            AddressState::Unknown => Tone::Plain,
            AddressState::Unsafe => Tone::Warn,
            _ => Tone::Bad,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::addresses::merged;

    fn shown(complete: bool, states: &[&str]) -> Assignments {
        let vip =
            |(last, state): (usize, &&str)| json!({ "address": format!("10.0.0.{last}"), "state": state, "why": "w" });
        let vips: Vec<Value> = (1..).zip(states).map(vip).collect();
        merged(vec![serde_json::from_value(json!({ "complete": complete, "vips": vips })).unwrap()])
    }

    /// Each state of an address, as `duravip show` has it, with its link and remedy.
    #[test]
    fn every_state_of_an_address_has_its_remedy() {
        let cases = [
            ("unowned", "`duravip explain 10.0.0.1`"),
            ("conflict", "`duravip take 10.0.0.1`"),
            ("unreachable", "a link to the clients' network"),
            ("UNSAFE", "`duravip.toml`"),
            ("BROKEN", "`duravip.toml`"),
        ];
        for (state, remedy) in cases {
            let found = concerns(&shown(true, &[state]));
            let [only] = &found[..] else { panic!("{state}: {found:?}") };
            assert_eq!(only.what, format!("The address 10.0.0.1 is {state}"));
            assert!(only.remedy.contains(remedy) && only.link == "/addresses/10.0.0.1", "{only:?}");
        }
        assert_eq!(concerns(&shown(true, &["safe", "unknown"])), []);
        let found = concerns(&shown(false, &["unknown"]));
        let [leaderless] = &found[..] else { panic!("{found:?}") };
        assert!(leaderless.remedy.contains("`systemctl start duravip`"), "{leaderless:?}");
        assert_eq!(concerns(&shown(false, &[])), [], "there is nothing to move");
    }

    #[test]
    fn addresses_with_one_cause_are_one_problem() {
        let found = concerns(&shown(true, &["unowned", "safe", "unowned", "UNSAFE"]));
        let what: Vec<&str> = found.iter().map(|concern| concern.what.as_str()).collect();
        assert_eq!(what, ["The addresses 10.0.0.1 and 10.0.0.3 are unowned", "The address 10.0.0.4 is UNSAFE"]);
    }
}
