//! The envelope: golden bytes, and every kind of datagram that must be rejected.

use std::time::Duration;

use proptest::prelude::*;

use crate::envelope::{DropReason, Envelope, Key, Opened};
use crate::*;

fn key() -> Key {
    Key::new([7; 32])
}

fn pair() -> (Envelope, Envelope) {
    let mut a = Envelope::new(MemberId(1), Incarnation(100), key());
    let mut b = Envelope::new(MemberId(2), Incarnation(200), key());
    assert!(a.seal(MemberId(2), &gone()).is_none(), "no association yet");
    let greeting = a.greet(MemberId(2));
    assert_eq!(b.open(&greeting), Ok(Opened::Greeting(MemberId(1))));
    let back = b.greet(MemberId(1));
    assert_eq!(a.open(&back), Ok(Opened::Greeting(MemberId(2))));
    (a, b)
}

fn gone() -> Message {
    Message::Departed(Incarnation(100))
}

#[test]
fn each_message_is_accepted_once() {
    let (mut a, mut b) = pair();
    let sealed = a.seal(MemberId(2), &gone()).unwrap();
    assert_eq!(b.open(&sealed), Ok(Opened::Message(MemberId(1), Incarnation(100), gone())));
    assert_eq!(b.open(&sealed), Err(DropReason::Replayed(MemberId(1))));
    let mut later: Vec<_> = (0..5).map(|_| a.seal(MemberId(2), &gone()).unwrap()).collect();
    later.reverse();
    for sealed in &later {
        assert!(b.open(sealed).is_ok(), "reordering is no replay");
        assert!(b.open(sealed).is_err());
    }
}

#[test]
fn messages_of_other_incarnations_are_rejected() {
    let (mut a, mut b) = pair();
    let old = a.seal(MemberId(2), &gone()).unwrap();
    // The receiver restarts: messages to its earlier incarnation are void.
    let mut b2 = Envelope::new(MemberId(2), Incarnation(201), key());
    assert_eq!(b2.open(&old), Err(DropReason::EarlierIncarnation(MemberId(1))));
    let greeting = b2.greet(MemberId(1));
    assert_eq!(a.open(&greeting), Ok(Opened::Greeting(MemberId(2))));
    let new = a.seal(MemberId(2), &gone()).unwrap();
    assert!(b2.open(&new).is_ok());
    // The sender restarts: its earlier incarnation is rejected from now on.
    let mut a2 = Envelope::new(MemberId(1), Incarnation(101), key());
    assert!(b.open(&a2.greet(MemberId(2))).is_ok());
    assert_eq!(b.open(&old), Err(DropReason::OldIncarnation(MemberId(1))));
}

/// A member whose clock was ahead, and which then lost its disk: the others know a later incarnation.
#[test]
fn a_member_learns_its_later_incarnation() {
    let (mut a, _) = pair();
    let mut reinstalled = Envelope::new(MemberId(2), Incarnation(50), key());
    assert_eq!(a.open(&reinstalled.greet(MemberId(1))), Err(DropReason::OldIncarnation(MemberId(2))));
    let sealed = a.seal(MemberId(2), &gone()).unwrap();
    assert_eq!(reinstalled.open(&sealed), Err(DropReason::LaterIncarnation(MemberId(1), Incarnation(200))));
    reinstalled.set_incarnation(Incarnation(201));
    assert_eq!(a.open(&reinstalled.greet(MemberId(1))), Ok(Opened::Greeting(MemberId(2))));
}

#[test]
fn wrong_key_receiver_or_bytes_are_rejected() {
    let (mut a, mut b) = pair();
    let sealed = a.seal(MemberId(2), &gone()).unwrap();
    let mut other = Envelope::new(MemberId(2), Incarnation(200), Key::new([8; 32]));
    assert_eq!(other.open(&sealed), Err(DropReason::BadMac(MemberId(1))));
    let mut third = Envelope::new(MemberId(3), Incarnation(200), key());
    assert_eq!(third.open(&sealed), Err(DropReason::Receiver(MemberId(2))));
    for at in 0..sealed.len() {
        let mut damaged = sealed.clone();
        damaged[at] ^= 1;
        assert!(b.open(&damaged).is_err(), "a flipped bit at {at} was accepted");
    }
    assert!(b.open(&sealed).is_ok(), "the original is still accepted");
}

proptest! {
    #[test]
    fn random_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let (_, mut b) = pair();
        prop_assert!(b.open(&bytes).is_err());
    }
}

/// The first release neither sends nor knows the last field of reports.
#[test]
fn reports_of_both_releases_are_understood() {
    let first = Report { number: 3, failed_checks: ["web".to_owned()].into(), ..Report::default() };
    let impaired = [("10.0.0.1".parse::<std::net::IpAddr>().unwrap(), Impairment::Silent)].into();
    let now = Report { impaired, ..first.clone() };
    let bytes = [&first, &now].map(|report| postcard::to_vec(report).unwrap());
    assert!(bytes[1].starts_with(&bytes[0]));
    assert_eq!(postcard::from_bytes::<Report>(&bytes[0]).unwrap(), first);
    assert_eq!(postcard::from_bytes::<Report>(&bytes[1]).unwrap(), now);
    for (earlier, prefix) in [first, now].into_iter().zip(bytes) {
        let newest = Report { ranking_checks: [("disk".to_owned(), CheckRank::Soft(2))].into(), ..earlier };
        let bytes = postcard::to_vec(&newest).unwrap();
        assert!(bytes.starts_with(&prefix));
        assert_eq!(postcard::from_bytes::<Report>(&bytes).unwrap(), newest);
    }
}

/// The first release does not say how long a voter was free.
#[test]
fn votes_of_both_releases_are_understood() {
    let vote =
        |free_for| GroupMessage::Vote { term: 3, table_version: Version::ZERO, outstanding_leases: true, free_for };
    let (first, now) = (vote(Duration::ZERO), vote(Duration::from_millis(2)));
    let bytes = [&first, &now].map(|vote| postcard::to_vec(vote).unwrap());
    assert!(bytes[1].starts_with(&bytes[0]) && bytes[0].len() == 6, "{bytes:?}");
    assert_eq!(postcard::from_bytes::<GroupMessage>(&bytes[0]).unwrap(), first);
    assert_eq!(postcard::from_bytes::<GroupMessage>(&bytes[1]).unwrap(), now);
}

/// The bytes of version 1, as documented in `envelope`. A change here requires a new version.
#[test]
fn golden_bytes() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/messages-v1.txt");
    let (mut a, _) = pair();
    let term = Term { number: 5, leader: MemberId(1) };
    let version = Version { term, step: 3 };
    let heartbeat = Heartbeat {
        term,
        number: 9,
        table_version: version,
        commit: version,
        last_ack: Some(8),
        lease: Duration::from_millis(300),
        promise: Duration::from_millis(150),
        report: 1,
    };
    let progress =
        Progress { table_version: version, applied: version, installed: Version::ZERO, report: 1, leaving: false };
    let entry = Entry { owner: Some(MemberId(2)), since: version, probe_first: true, conflict: None };
    let update = TableUpdate {
        base: Some(Version { term, step: 2 }),
        version,
        header: Header { electorate: Electorate::new([MemberId(1), MemberId(2)]), ..Header::default() },
        config: ConfigId { revision: 47, commit: [0xAB; 32] },
        spec: None,
        entries: vec![("10.0.0.1".parse().unwrap(), Some(entry)), ("2001:db8::1".parse().unwrap(), None)],
    };
    let cluster = |body| Message::Group(GroupId::Cluster, body);
    let messages = [
        ("greeting", None),
        ("beat", Some(cluster(GroupMessage::Heartbeat(heartbeat)))),
        ("ack", Some(cluster(GroupMessage::Ack(Ack { term, heartbeat: 9, number: 10, progress })))),
        ("table", Some(cluster(GroupMessage::Table(term, update)))),
        ("stale", Some(cluster(GroupMessage::StaleTerm { term: 6 }))),
        ("gone", Some(gone())),
        ("order", Some(Message::AdminCommand(3, AdminCommand::Drain(MemberId(2))))),
    ];
    let mut text = String::from("# version 1; key 07 × 32; from member 1, run 100, to member 2, run 200\n");
    for (name, message) in messages {
        let bytes = match message {
            None => a.greet(MemberId(2)),
            Some(message) => a.seal(MemberId(2), &message).unwrap(),
        };
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        text.push_str(&format!("{name} {hex}\n"));
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    } else {
        assert_eq!(std::fs::read_to_string(path).unwrap(), text);
    }
}

#[test]
fn the_last_message_ends_the_incarnation() {
    let (mut a, mut b) = pair();
    let prepared = a.seal_last(MemberId(2), &gone()).unwrap();
    let later = a.seal(MemberId(2), &gone()).unwrap();
    assert!(b.open(&later).is_ok(), "preparing it has no effect");
    assert_eq!(b.open(&prepared), Ok(Opened::Message(MemberId(1), Incarnation(100), gone())));
    assert_eq!(b.open(&prepared), Err(DropReason::Replayed(MemberId(1))));
    let after = a.seal(MemberId(2), &gone()).unwrap();
    assert_eq!(b.open(&after), Err(DropReason::Replayed(MemberId(1))));
    let mut restarted = Envelope::new(MemberId(1), Incarnation(101), key());
    assert!(b.open(&restarted.greet(MemberId(2))).is_ok());
    let unsealed = restarted.seal_last(MemberId(2), &gone());
    assert_eq!(unsealed, None, "the receiver's incarnation is unknown");
}

#[test]
fn a_pairwise_key_replaces_the_common_key() {
    let (mut a, mut b) = pair();
    a.set_key(MemberId(2), Key::new([9; 32]));
    let sealed = a.seal_bytes(MemberId(2), b"piece").unwrap();
    assert_eq!(b.open(&sealed), Err(DropReason::BadMac(MemberId(1))));
    b.set_key(MemberId(1), Key::new([9; 32]));
    assert_eq!(b.open(&sealed), Ok(Opened::Bytes(MemberId(1), Incarnation(100), b"piece".to_vec())));
    let common = Envelope::new(MemberId(1), Incarnation(100), key()).greet(MemberId(2));
    assert_eq!(
        b.open(&common),
        Err(DropReason::BadMac(MemberId(1))),
        "the common key is no longer accepted from this member"
    );
    assert_eq!(b.incarnation_of(MemberId(1)), Some(Incarnation(100)));
}

/// The fourth release reads a report up to `has_other_config`, and ignores the rest.
#[test]
fn scopes_follow_the_fourth_releases_report() {
    let fourth = Report { failed_checks: ["web".to_owned()].into(), has_other_config: true, ..Report::default() };
    let scope = std::collections::BTreeSet::from([std::net::IpAddr::from([10, 0, 0, 1])]);
    let fifth = Report { check_scopes: [("web".to_owned(), scope.into())].into(), ..fourth.clone() };
    let bytes = [&fourth, &fifth].map(|report| postcard::to_vec(report).unwrap());
    assert!(bytes[1].starts_with(&bytes[0]));
    assert_eq!(bytes.map(|bytes| postcard::from_bytes::<Report>(&bytes).unwrap()), [fourth, fifth]);
}
