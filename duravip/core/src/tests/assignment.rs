//! Properties of the assignment: no unnecessary moves, balance within one unit, independence of the order of
//! the input, and explanations that match the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;

use crate::assign::{ClusterState, Eligibility, Liveness, MemberStatus, Reason, units};
use crate::table::{AdminState, Entry};
use crate::*;

fn v4(number: usize) -> IpAddr {
    IpAddr::from([10, 1, (number >> 8) as u8, number as u8])
}

fn spec(weights: &[u32], addresses: usize) -> Spec {
    let member = |(number, weight): (usize, &u32)| {
        let spec = MemberSpec { name: format!("n{number}"), weight: *weight, labels: BTreeSet::new(), witness: false };
        (MemberId(number as u64 + 1), spec)
    };
    Spec {
        members: weights.iter().enumerate().map(member).collect(),
        vips: (0..addresses).map(|number| (v4(number), VipSpec::default())).collect(),
        mature: Duration::from_secs(5),
        ..Spec::default()
    }
}

struct Case {
    spec: Spec,
    admin: AdminState,
    entries: BTreeMap<IpAddr, Entry>,
    destinations: BTreeMap<IpAddr, MemberId>,
    here: Vec<bool>,
    report: Report,
}

impl Case {
    fn new(spec: Spec, here: Vec<bool>) -> Self {
        let entries = spec.vips.keys().map(|address| (*address, Entry::default())).collect();
        let (admin, destinations) = (AdminState::default(), BTreeMap::new());
        Self { spec, admin, entries, destinations, here, report: Report { number: 1, ..Report::default() } }
    }

    fn own(&mut self, address: IpAddr, owner: Option<MemberId>) {
        self.entries.get_mut(&address).unwrap().owner = owner;
    }

    fn cluster_state(&self) -> ClusterState<'_> {
        let status = |(number, here): (usize, &bool)| MemberStatus {
            id: MemberId(number as u64 + 1),
            liveness: if *here { Liveness::Alive } else { Liveness::Dead },
            leaving: false,
            mature: true,
            report: Some(&self.report),
        };
        ClusterState {
            config: ConfigId::NONE,
            spec: &self.spec,
            admin: &self.admin,
            members: self.here.iter().enumerate().map(status).collect(),
            entries: &self.entries,
            destinations: &self.destinations,
            ordered_moves: const { &BTreeSet::new() },
            is_changing: true,
        }
    }

    /// Assigns all addresses; returns how many moved away from a living owner.
    fn assign(&mut self) -> usize {
        let units = units(&self.spec);
        let assignments = self.cluster_state().assign(&units);
        let mut moved = 0;
        for (unit, assignment) in units.iter().zip(assignments) {
            for address in &unit.addresses {
                let before = self.entries[address].owner;
                moved += usize::from(before.is_some_and(|b| self.here[b.0 as usize - 1]) && before != assignment.owner);
                self.own(*address, assignment.owner);
            }
        }
        moved
    }

    fn rebalance(&mut self, limit: usize) -> usize {
        let moves = self.cluster_state().rebalance(&units(&self.spec), limit);
        for moved in &moves {
            assert_eq!(self.entries[&moved.primary].owner, Some(moved.from));
            self.own(moved.primary, Some(moved.to));
        }
        moves.len()
    }

    fn loads(&self) -> Vec<u64> {
        let owners = self.entries.values().filter_map(|entry| entry.owner);
        owners.fold(vec![0; self.here.len()], |mut loads, owner| {
            loads[owner.0 as usize - 1] += 1;
            loads
        })
    }
}

/// The smallest number of moves from these loads to a state that no single move improves.
fn fewest_moves(loads: &[u64], weights: &[u64]) -> u64 {
    fn balanced(loads: &[u64], weights: &[u64]) -> bool {
        let pairs = (0..loads.len()).flat_map(|a| (0..loads.len()).map(move |b| (a, b)));
        pairs.into_iter().all(|(a, b)| a == b || loads[a] * weights[b] <= (loads[b] + 1) * weights[a])
    }
    let mut seen: BTreeSet<Vec<u64>> = [loads.to_vec()].into();
    let mut edge: Vec<Vec<u64>> = seen.iter().cloned().collect();
    for moves in 0.. {
        if edge.iter().any(|loads| balanced(loads, weights)) {
            return moves;
        }
        let mut next = Vec::new();
        for loads in edge {
            for a in (0..loads.len()).filter(|a| loads[*a] > 0) {
                for b in (0..loads.len()).filter(|b| *b != a) {
                    let mut after = loads.clone();
                    after[a] -= 1;
                    after[b] += 1;
                    if seen.insert(after.clone()) {
                        next.push(after);
                    }
                }
            }
        }
        edge = next;
    }
    0
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn unconstrained_load_is_balanced_within_one_unit(weights in proptest::collection::vec(1u32..5, 1..9), addresses in 0usize..200) {
        let mut case = Case::new(spec(&weights, addresses), vec![true; weights.len()]);
        case.assign();
        let loads = case.loads();
        prop_assert_eq!(loads.iter().sum::<u64>(), addresses as u64);
        for (a, wa) in weights.iter().enumerate() {
            for (b, wb) in weights.iter().enumerate() {
                prop_assert!(a == b || loads[a] * u64::from(*wb) <= (loads[b] + 1) * u64::from(*wa), "{loads:?} of {weights:?}");
            }
        }
        prop_assert_eq!(case.rebalance(1000), 0, "a fresh assignment needs no move");
    }

    #[test]
    fn a_failure_moves_only_the_failed_members_addresses(members in 2usize..12, addresses in 1usize..300, dead in 0usize..12) {
        let dead = dead % members;
        let mut case = Case::new(spec(&vec![1; members], addresses), vec![true; members]);
        case.assign();
        let before = case.loads();
        case.here[dead] = false;
        prop_assert_eq!(case.assign(), 0, "no other address moves");
        let after = case.loads();
        prop_assert_eq!(after[dead], 0);
        let gained: Vec<u64> = (0..members).filter(|m| *m != dead).map(|m| after[m] - before[m]).collect();
        prop_assert!(gained.iter().max().unwrap() - gained.iter().min().unwrap() <= 2, "{gained:?}");
        let spread: Vec<u64> = (0..members).filter(|m| *m != dead).map(|m| after[m]).collect();
        prop_assert!(spread.iter().max().unwrap() - spread.iter().min().unwrap() <= 1, "{spread:?}");
    }

    #[test]
    fn rebalancing_makes_the_fewest_moves(owners in proptest::collection::vec(0usize..3, 0..9), weights in proptest::collection::vec(1u32..3, 3)) {
        let mut case = Case::new(spec(&weights, owners.len()), vec![true; 3]);
        for (number, owner) in owners.iter().enumerate() {
            case.own(v4(number), Some(MemberId(*owner as u64 + 1)));
        }
        let weights: Vec<u64> = weights.iter().map(|weight| u64::from(*weight)).collect();
        let fewest = fewest_moves(&case.loads(), &weights);
        let moves = case.rebalance(1000) as u64;
        prop_assert_eq!(moves, fewest, "{:?} of {:?}", case.loads(), weights);
        prop_assert_eq!(case.rebalance(1000), 0, "rebalancing terminates");
    }

    #[test]
    fn assignment_is_independent_of_input_order(
        owners in proptest::collection::vec(0u64..6, 1..40),
        here in proptest::collection::vec(any::<bool>(), 5),
        shuffle in any::<u64>(),
    ) {
        let mut case = Case::new(spec(&[1, 2, 1, 3, 1], owners.len()), here);
        for (number, owner) in owners.iter().enumerate() {
            case.own(v4(number), (*owner > 0).then_some(MemberId(*owner)).filter(|o| o.0 <= 5));
        }
        let units = units(&case.spec);
        let mut other = case.cluster_state();
        let count = other.members.len();
        for index in 0..count {
            other.members.swap(index, (shuffle >> (index * 8)) as usize % count);
        }
        prop_assert_eq!(case.cluster_state().assign(&units), other.assign(&units));
        prop_assert_eq!(case.cluster_state().rebalance(&units, 7), other.rebalance(&units, 7));
    }

    #[test]
    fn explanations_match_the_assignment(
        labels in proptest::collection::vec(0u8..3, 20),
        has in proptest::collection::vec(any::<[bool; 2]>(), 4),
        here in proptest::collection::vec(any::<bool>(), 4),
        failed in any::<bool>(),
        broken in 0usize..20,
    ) {
        let mut spec = spec(&[1; 4], 20);
        for (number, vip) in spec.vips.values_mut().enumerate() {
            vip.labels = (labels[number] > 0).then(|| format!("l{}", labels[number])).into_iter().collect();
            vip.checks = (number % 7 == 0).then(|| "c".to_owned()).into_iter().collect();
        }
        for (member, has) in spec.members.values_mut().zip(&has) {
            member.labels = (1..=2).filter(|l| has[*l - 1]).map(|l| format!("l{l}")).collect();
        }
        let mut case = Case::new(spec, here);
        case.report.failed_checks = failed.then(|| "c".to_owned()).into_iter().collect();
        case.report.unservable = [(v4(broken), Unservable::NoInterface)].into();
        case.assign();
        let cluster_state = case.cluster_state();
        let all = units(&case.spec);
        for (address, entry) in &case.entries {
            let why = crate::explain::explain(&cluster_state, &all, *address).unwrap();
            let eligible: Vec<MemberId> =
                why.eligibility.iter().filter(|(_, eligibility)| *eligibility == Eligibility::Eligible).map(|(id, _)| *id).collect();
            prop_assert_eq!(entry.owner.is_none(), eligible.is_empty());
            prop_assert!(entry.owner.is_none_or(|owner| eligible.contains(&owner)));
            prop_assert_eq!(why.assignment, entry.owner);
            prop_assert_eq!(why.reason == Reason::NoCandidate, eligible.is_empty());
        }
        for gone in 1..=4 {
            let changes = crate::explain::after_loss(&cluster_state, &all, MemberId(gone));
            prop_assert!(changes.iter().all(|change| change.from == Some(MemberId(gone))));
        }
    }
}

#[test]
fn preference_precedes_follow_and_balance() {
    let mut spec = spec(&[1, 1, 1], 7);
    spec.vips.get_mut(&v4(0)).unwrap().placement = Placement::Preferred(MemberId(3));
    spec.vips.get_mut(&v4(1)).unwrap().placement = Placement::Follows(v4(0));
    spec.vips.get_mut(&v4(2)).unwrap().placement = Placement::Follows(v4(0));
    let mut case = Case::new(spec, vec![true; 3]);
    case.assign();
    for number in 0..3 {
        assert_eq!(case.entries[&v4(number)].owner, Some(MemberId(3)));
    }
    assert_eq!(case.loads(), [2, 2, 3], "the other addresses balance around them");
    case.here[2] = false;
    assert_eq!(case.assign(), 0);
    assert_eq!(case.entries[&v4(0)].owner, case.entries[&v4(1)].owner);
    case.here[2] = true;
    let moves = case.cluster_state().rebalance(&units(&case.spec), 1);
    assert_eq!(moves.len(), 1, "a unit moves whole even where the batch is smaller");
    assert_eq!((moves[0].to, moves[0].reason), (MemberId(3), Reason::Preferred));
    case.admin.pins.insert(v4(0), MemberId(1));
    case.assign();
    assert_eq!(case.entries[&v4(2)].owner, Some(MemberId(1)), "a pin takes precedence over the preference");
    assert!(case.cluster_state().rebalance(&units(&case.spec), 9).iter().all(|moved| moved.primary != v4(0)));
}

#[test]
fn immature_members_are_assigned_only_as_last_resort() {
    let mut case = Case::new(spec(&[1, 1, 1], 9), vec![true, true, false]);
    case.assign();
    case.here[2] = true;
    let all = units(&case.spec);
    let mut cluster_state = case.cluster_state();
    cluster_state.members[2].mature = false;
    assert!(cluster_state.rebalance(&all, 99).is_empty(), "no rebalancing before the member is mature");
    cluster_state.members[0].liveness = Liveness::Dead;
    assert!(cluster_state.assign(&all).iter().all(|target| target.owner != Some(MemberId(3))));
    cluster_state.members[1].liveness = Liveness::Dead;
    assert!(cluster_state.assign(&all).iter().all(|target| target.owner == Some(MemberId(3))));
}

#[test]
fn assigns_ten_thousand_addresses_to_32_members() {
    let mut case = Case::new(spec(&[1; 32], 10_240), vec![true; 32]);
    case.assign();
    assert!(case.loads().iter().all(|load| *load == 320));
    case.here[4] = false;
    let before = std::time::Instant::now();
    assert_eq!(case.assign(), 0);
    println!("assigning took {:?}", before.elapsed());
    assert!(case.loads().iter().all(|load| *load == 0 || (330..=331).contains(load)));
    case.here[4] = true;
    let before = std::time::Instant::now();
    let mut moved = 0;
    loop {
        let batch = case.rebalance(64);
        moved += batch;
        if batch == 0 {
            break;
        }
    }
    println!("rebalancing took {:?}", before.elapsed());
    assert_eq!(moved, 320 - 1 + usize::from(case.loads()[4] == 320), "{:?}", case.loads());
}
