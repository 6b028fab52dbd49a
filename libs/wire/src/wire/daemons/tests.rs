//! The JSON of the released daemons is read, and written again with the same bytes.

#![allow(clippy::unwrap_used)]

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::duravip::{AddressState, Explanation, Member, Membership, Overview, Vip};
use super::logd::{NodeLogs, NoteCode};

const STATUS: &str = r#""node":"n1","leader":"n2","term":3,"version":"3.7","committed":"3.7","configuration":{"revision":4,"commit":"ab"},"lease_ms":900,"fence":true,"lifetime_s":null,"missing":[],"two_owners_possible":false,"serves_apart_with":null,"stable_s":{"view":1,"configuration":2,"owners":3},"checks":{"web":true},"warnings":["w"]"#;
const MEMBER: &str = r#""name":"n1","present":true,"leader":false,"voter":true,"witness":false,"drained":false,"weight":1,"labels":["a"],"departures":0,"addresses":2"#;
const VIP: &str = r#""address":"10.0.0.1","name":null,"owner":"n1","state":"UNSAFE","why":"w","pinned":false,"candidates":["n1"],"follows":null,"preference":null,"since":"3.1","here":true"#;

fn round_trip<T: Serialize + DeserializeOwned>(json: &str) -> T {
    let answer: T = serde_json::from_str(json).unwrap();
    assert_eq!(serde_json::to_string(&answer).unwrap(), json);
    answer
}

#[test]
fn missing_and_null_fields_stay_distinct() {
    let members = format!(r#""members":[{{{MEMBER}}},{{{MEMBER},"configuration":null}}]"#);
    let vips = format!(r#"[{{{VIP}}},{{{VIP},"last_owner":null,"claimed_by":"02:00","claimed_by_node":null}}]"#);
    round_trip::<Overview>(&format!(r#"{{{STATUS},"complete":true,"at_rest":true,{members},"vips":{vips}}}"#));
    round_trip::<Membership>(&format!("{{{STATUS},{members}}}"));
    round_trip::<Explanation>(
        r#"{"address":"::1","lead":"::1","owner":null,"last_owner":null,"target":null,"why":"w","members":{},"difference":null}"#,
    );
}

#[test]
fn configured_member_keeps_its_order_of_fields() {
    let member = Member { name: "n1".into(), is_only_configured: true, ..Member::default() };
    let expected = r#"{"name":"n1","leader":false,"voter":false,"witness":false,"drained":false,"weight":0,"labels":[],"departures":0,"present":false,"addresses":0}"#;
    assert_eq!(serde_json::to_string(&member).unwrap(), expected);
}

#[test]
fn later_fields_and_values_are_accepted() {
    let vip: Vip = serde_json::from_str(r#"{"address":"::1","state":"moving","colour":1}"#).unwrap();
    assert_eq!(vip.state, AddressState::Other("moving".into()));
    let logs: NodeLogs = serde_json::from_str(r#"{"notes":["a"],"note_codes":{"a":"later"}}"#).unwrap();
    assert_eq!(logs.code_of("a"), Some(NoteCode::Other));
}

#[test]
fn codes_decide_and_texts_do_not() {
    let mut explanation: Explanation =
        serde_json::from_str(r#"{"members":{"n1":"candidate, but slow","n2":"a witness"}}"#).unwrap();
    assert!(!explanation.is_eligible("n1") && !explanation.is_eligible("n2"));
    explanation.eligible = Some(vec!["n2".into()]);
    assert!(!explanation.is_eligible("n1") && explanation.is_eligible("n2"));

    let uncoded: NodeLogs = round_trip(r#"{"node":"n1","logs":[],"error":null,"notes":[],"aggregated":[]}"#);
    assert_eq!(uncoded.code_of("the configuration is refused: a"), None);
    let coded: NodeLogs = serde_json::from_str(r#"{"note_codes":{"reworded":"configuration_refused"}}"#).unwrap();
    assert_eq!(coded.code_of("reworded"), Some(NoteCode::ConfigurationRefused));
}
