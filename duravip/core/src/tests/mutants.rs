//! Mutation tests: each rule of the protocol is disabled in turn, and the seeds that run in CI must detect
//! the violation.

use std::sync::Arc;
use std::time::Duration;

use super::chaos::{Mix, run, seeds};
use super::world::{World, address, config, timing};
use crate::rules::{Rule, broken};
use crate::*;

/// The first CI seed that detects the violation; only seeds of the given mix, if one targets the rule.
fn first_detecting_seed(rule: Rule, mix: Option<Mix>) -> Option<u64> {
    broken::with(Some(rule), || {
        (0..seeds(1000)).filter(|seed| mix.is_none_or(|mix| Mix::of(*seed) == mix)).find(|seed| {
            let seed = *seed;
            // A broken rule may also cause an endless exchange of messages, which panics.
            let result = std::panic::catch_unwind(|| run(seed, false).1);
            !matches!(result, Ok(Ok(())))
        })
    })
}

macro_rules! must_be_detected {
    ($($name:ident: $rule:ident $(in $mix:ident)?,)*) => {
        $(
            #[test]
            fn $name() {
                let seed = first_detecting_seed(Rule::$rule, None$(.or(Some(Mix::$mix)))?);
                println!("{:?} is detected by seed {seed:?}", Rule::$rule);
                assert!(seed.is_some(), "no seed detects that {:?} is broken", Rule::$rule);
            }
        )*
    };
}

must_be_detected! {
    keeping_addresses_after_lease_expiry: ReleaseOnExpiry,
    reassigning_before_lease_expiry: WaitForExpiry,
    ignoring_inherited_leases: WaitForInheritedLeases,
    acquiring_before_commit: CommitBeforeAcquire,
    granting_leases_beyond_the_leadership: LeaseWithinLeadership,
    acknowledging_release_too_early: ReleaseBeforeAck,
    reassigning_before_release: ReleaseBeforeAcquire,
    voting_during_a_promise: KeepPromise,
    forgetting_a_vote: PersistVote,
    forgetting_longer_leases: WaitForLongestLease in Leases,
    extending_a_lease_beyond_its_bound: LeaseWithinBound in Leases,
    acting_on_an_outdated_table: CurrentTable,
    applying_a_departure_to_another_incarnation: DepartureNamesRun in Guards,
}

/// No CI seed finds this: the leader has to lose its links just as it deletes the other voters.
#[test]
fn changing_voters_in_one_step() {
    let outcome = || {
        let mut world = World::steady(3, Arc::new(config(1, 3, 0, 3, timing(200, 25))));
        (0..3).for_each(|node| world.start(node));
        world.run_ms(2_000);
        let alone = config(2, 1, 0, 3, timing(200, 25));
        for node in [1, 2] {
            let successors = Some([MemberId(1)].into());
            let retired = Config { id: alone.id, successors, ..(*world.hosts[node].config).clone() };
            world.configure(node, Arc::new(retired));
        }
        world.run_ms(10);
        world.net.cut = [(0, 1), (1, 0), (0, 2), (2, 0)].into();
        world.configure(0, Arc::new(alone));
        world.run_ms(2_000);
        world.verdict()
    };
    assert_eq!(outcome(), Ok(()));
    assert!(broken::with(Some(Rule::JointConsensus), outcome).is_err());
}

/// Whether a voter that voted for n2 in term 2 still acknowledges a heartbeat of n1 in term 1. No CI seed
/// finds this in time: it takes a heartbeat that is delayed by nearly P, sent to the one voter that both
/// leaders need.
fn acknowledges_an_older_term() -> bool {
    let config = Arc::new(config(1, 3, 0, 1, timing(200, 25)));
    let start = Startup { me: MemberId(3), stored: None, incarnation: Incarnation(1), config, seed: 1 };
    let (mut voter, _) = Member::new(Time::ZERO, start);
    let now = Time::from_millis(1000);
    let cluster = |body| Message::Group(GroupId::Cluster, body);
    let candidacy = Candidacy {
        round: 1,
        table_version: Version::ZERO,
        electorate: Electorate::new((1..=3).map(MemberId)),
        electorate_version: Version::ZERO,
        promise: Duration::from_millis(100),
    };
    let request = cluster(GroupMessage::RequestVote { term: 2, candidacy });
    let replies = voter.handle(now, Event::Message(MemberId(2), Incarnation(1), request));
    assert!(
        replies.iter().any(|action| matches!(action, Action::Send(_, Message::Group(_, GroupMessage::Vote { .. }))))
    );
    let heartbeat = Heartbeat {
        term: Term { number: 1, leader: MemberId(1) },
        number: 7,
        table_version: Version::ZERO,
        commit: Version::ZERO,
        last_ack: None,
        lease: Duration::ZERO,
        promise: Duration::from_millis(100),
        report: 0,
    };
    let replies =
        voter.handle(now, Event::Message(MemberId(1), Incarnation(1), cluster(GroupMessage::Heartbeat(heartbeat))));
    replies.iter().any(|action| matches!(action, Action::Send(_, Message::Group(_, GroupMessage::Ack(_)))))
}

#[test]
fn following_an_earlier_term() {
    assert!(!acknowledges_an_older_term());
    assert!(broken::with(Some(Rule::RejectStaleTerm), acknowledges_an_older_term), "the broken rule is not detected");
}

/// n2 owns the address, is cut off, and n3 takes over. Then n1 loses its table in a crash, and n3 is
/// suspended while its kernel keeps answering. n1 and n2 form a quorum, and the newest table among them
/// assigns the address to n2. No CI seed finds this in time: it takes these faults in this order, the last
/// two within one lease. `scripts/stale-table-wins-election.txt` shows the history with the rule in effect.
fn elect_leader_with_stale_table() -> Result<(), String> {
    let mut world = World::steady(3, Arc::new(config(1, 3, 0, 1, timing(200, 25))));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(3000);
    assert_eq!(
        world.hosts[0].core.as_ref().unwrap().leadership().unwrap().leader,
        MemberId(1),
        "the scenario's leader"
    );
    world.event(0, Event::AdminCommand(1, AdminCommand::Drain(MemberId(1))));
    world.run_ms(100);
    assert_eq!(world.owners(address(1)), [1], "the scenario begins with n2");
    world.net.cut.extend([(0, 1), (1, 0), (2, 1), (1, 2)]);
    world.run_ms(1000);
    assert_eq!(world.owners(address(1)), [2], "n3 takes over");
    world.crash(0);
    world.start(0);
    world.pause(2);
    world.net.cut.clear();
    world.run_ms(1000);
    let leader = world.hosts[1].core.as_ref().unwrap().leadership().map(|term| term.leader);
    assert_eq!((leader, world.owners(address(1))), (Some(MemberId(2)), vec![1]), "n2 leads and owns the address again");
    world.verdict()
}

#[test]
fn acquiring_by_a_stale_table() {
    assert_eq!(elect_leader_with_stale_table(), Ok(()));
    let broken = broken::with(Some(Rule::RecoverHoldersFirst), elect_leader_with_stale_table);
    assert!(broken.as_ref().is_err_and(|found| found.contains("has two owners")), "not detected: {broken:?}");
}

/// What n2 sends is lost, and it still receives. So its lease runs for as long as the leader assumes. Then n2
/// is suspended, and its kernel closes the fence a few milliseconds late. If `removed`, the others adopt a
/// configuration without it during its lease.
fn mute_owner(removed: bool) -> Result<(), String> {
    let mut world = World::steady(3, Arc::new(config(1, 3, 0, 3, timing(200, 25))));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(3000);
    let owned = (1..=3).map(address).find(|address| world.owners(*address) == [1]).expect("n2 owns an address");
    // A heartbeat that follows the acknowledgements of the previous one at once grants the longest lease.
    world.event(0, Event::AdminCommand(1, AdminCommand::Announce));
    world.run_us(500);
    world.net.cut.extend([(1, 0), (1, 2)]);
    world.event(0, Event::AdminCommand(2, AdminCommand::Announce));
    world.run_us(500);
    world.pause(1);
    if removed {
        let mut others = config(2, 3, 0, 3, timing(200, 25));
        others.spec.members.remove(&MemberId(2));
        let others = Arc::new(others);
        world.configure(0, others.clone());
        world.configure(2, others);
    }
    world.run_ms(1000);
    assert!(matches!(world.owners(owned)[..], [0 | 2]), "another member takes over");
    world.verdict()
}

#[test]
fn committing_before_the_removal() {
    for removed in [false, true] {
        assert_eq!(mute_owner(removed), Ok(()), "removed from the configuration: {removed}");
        let broken = broken::with(Some(Rule::CommitAfterRemoval), || mute_owner(removed));
        assert!(broken.as_ref().is_err_and(|found| found.contains("has two owners")), "not detected: {broken:?}");
    }
}

/// n2 owns an address, is cut off, and leaves the configuration. The leader revokes the address, and its daemon
/// restarts before n2's lease has ended. Nothing in the configuration or among the owners reminds its successor of n2.
fn restart_leader_during_removal() -> Result<(), String> {
    let mut world = World::steady(4, Arc::new(config(1, 4, 0, 4, timing(1000, 25))));
    (0..4).for_each(|node| world.start(node));
    world.run_ms(5000);
    let owned = (1..=4).map(address).find(|address| world.owners(*address) == [1]).expect("n2 owns an address");
    let mut others = config(2, 4, 0, 4, timing(1000, 25));
    others.spec.members.remove(&MemberId(2));
    let others = Arc::new(others);
    world.net.cut.extend([0, 2, 3].into_iter().flat_map(|other| [(1, other), (other, 1)]));
    [0, 2, 3].into_iter().for_each(|node| world.configure(node, others.clone()));
    world.run_ms(150);
    world.kill(0, true);
    world.start(0);
    world.run_ms(3000);
    assert!(matches!(world.owners(owned)[..], [0 | 2 | 3]), "another member takes over: {:?}", world.owners(owned));
    world.verdict()
}

#[test]
fn forgetting_members_that_left_the_configuration() {
    assert_eq!(restart_leader_during_removal(), Ok(()));
    let broken = broken::with(Some(Rule::WaitForFormerMembers), restart_leader_during_removal);
    assert!(broken.as_ref().is_err_and(|found| found.contains("has two owners")), "not detected: {broken:?}");
}

/// n2 no longer hears n1, which leads and owns the address. Before the others notice, n1 is suspended, and its kernel
/// keeps answering. n2 has been free to vote for longer than n3, which it needs as a voter.
fn elect_member_that_was_free_early() -> Result<(), String> {
    let mut world = World::steady(3, Arc::new(config(1, 3, 0, 1, timing(200, 25))));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(3000);
    assert_eq!(world.owners(address(1)), [0], "the scenario begins with n1");
    world.net.cut.insert((0, 1));
    world.run_ms(120);
    world.pause(0);
    world.run_ms(1000);
    let leader = world.hosts[1].core.as_ref().unwrap().leadership().map(|term| term.leader);
    assert_eq!((leader, world.owners(address(1))), (Some(MemberId(2)), vec![1]), "n2 leads and takes over");
    world.verdict()
}

#[test]
fn waiting_from_its_own_promise() {
    assert_eq!(elect_member_that_was_free_early(), Ok(()));
    let broken = broken::with(Some(Rule::WaitFromLastPromise), elect_member_that_was_free_early);
    assert!(broken.as_ref().is_err_and(|found| found.contains("has two owners")), "not detected: {broken:?}");
}

/// A leader is told that n3 has voted in a later term, and runs for election again. The leases that it granted
/// still run, so it must not vote for n3 meanwhile.
#[test]
fn a_former_leader_is_bound_to_its_own_leadership() {
    let config = Arc::new(config(1, 3, 0, 1, timing(200, 25)));
    let start = Startup { me: MemberId(1), stored: None, incarnation: Incarnation(1), config, seed: 1 };
    let (mut leader, _) = Member::new(Time::ZERO, start);
    let cluster = |body| Message::Group(GroupId::Cluster, body);
    let from = |member, body| Event::Message(MemberId(member), Incarnation(1), cluster(body));
    let vote = GroupMessage::Vote {
        term: 1,
        table_version: Version::ZERO,
        outstanding_leases: false,
        free_for: Duration::ZERO,
    };
    let now = Time::from_millis(1000);
    leader.handle(now, Event::Tick);
    leader.handle(now, from(2, GroupMessage::PreVoteReply { round: 1, term: 0, rejection: None }));
    leader.handle(now, from(2, vote));
    assert_eq!(leader.leadership(), Some(Term { number: 1, leader: MemberId(1) }));
    leader.handle(now, from(3, GroupMessage::StaleTerm { term: 5 }));
    assert_eq!(leader.leadership(), None, "it runs again");
    let candidacy = Candidacy {
        round: 1,
        table_version: Version { term: Term { number: 1, leader: MemberId(1) }, step: 9 },
        electorate: Electorate::new((1..=3).map(MemberId)),
        electorate_version: Version { term: Term { number: 1, leader: MemberId(1) }, step: 9 },
        promise: Duration::from_millis(100),
    };
    let votes = |actions: Vec<Action>| {
        actions.iter().any(|action| matches!(action, Action::Send(_, Message::Group(_, GroupMessage::Vote { .. }))))
    };
    let request = |term| from(3, GroupMessage::RequestVote { term, candidacy: candidacy.clone() });
    assert!(!votes(leader.handle(now + Duration::from_millis(99), request(7))), "n1's leadership would still last");
    assert!(votes(leader.handle(now + Duration::from_millis(101), request(8))));
}

/// n3 has been cut off for a while. Then n1, which leads and owns the address, is cut off too, and n2
/// restarts: with its vote, which is durable, and without its promise. If n2 voted immediately, the new
/// leader would lead while n1's lease still runs.
fn restart_voter_during_promise() -> Result<(), String> {
    let mut world = World::steady(3, Arc::new(config(1, 3, 0, 1, timing(200, 12))));
    (0..3).for_each(|node| world.start(node));
    world.run_ms(3000);
    assert_eq!(world.owners(address(1)), [0], "the scenario begins with n1");
    world.net.cut.extend([(2, 0), (0, 2), (2, 1), (1, 2)]);
    world.run_ms(1000);
    world.net.cut = [(0, 1), (1, 0), (0, 2), (2, 0)].into();
    world.crash(1);
    world.start(1);
    world.run_ms(1000);
    let leader = world.hosts[1].core.as_ref().unwrap().leadership().map(|term| term.leader);
    assert!(leader.is_some_and(|leader| leader != MemberId(1)), "n2 and n3 continue without n1: {leader:?}");
    assert_ne!(world.owners(address(1)), [0], "and take over");
    world.verdict()
}

#[test]
fn voting_immediately_after_restart() {
    assert_eq!(restart_voter_during_promise(), Ok(()));
    let broken = broken::with(Some(Rule::QuietAfterRestart), restart_voter_during_promise);
    assert!(broken.as_ref().is_err_and(|found| found.contains("has two owners")), "not detected: {broken:?}");
}
