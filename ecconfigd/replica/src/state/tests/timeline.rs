//! The findings that have ended.

use ec_wire::version;

use super::*;
use crate::entry::{DiagnosisChange, FindingDescription, FindingEpisode, FindingRecord, MAX_ENDED_FINDINGS};

fn record(number: u64) -> FindingRecord {
    FindingRecord { id: format!("code//{number}"), node: None, since_ms: number }
}

fn description(message: &str) -> FindingDescription {
    FindingDescription { message: message.into(), revision: None }
}

fn begin(numbers: impl Iterator<Item = u64>, message: &str) -> Op {
    let begun = numbers.map(|number| (record(number), description(message))).collect();
    Op::Diagnosis(DiagnosisChange::Timeline { begun, ended: Vec::new(), repeated: Vec::new() })
}

fn end(numbers: impl Iterator<Item = u64>) -> Op {
    let ended = numbers.map(|number| (record(number).id, number + 5)).collect();
    Op::Diagnosis(DiagnosisChange::Timeline { begun: Vec::new(), ended, repeated: Vec::new() })
}

#[test]
fn last_thousand_ended_findings_are_kept_once() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path());
    let mut ops = vec![Op::InitCluster { cluster: "c".into() }, create("default"), create("global")];
    for version in 2..=version::NEWEST {
        ops.push(Op::RaiseVersion { version, members: Default::default(), global: 0 });
    }
    // A former leader may repeat a beginning or an end. The last finding was recorded without a description.
    let undescribed = Op::Diagnosis(DiagnosisChange::Findings { begun: vec![record(1200)], ended: Vec::new() });
    ops.extend([begin(0..1200, "first"), begin(0..1200, "second"), undescribed, end(1..700), end(1..=1200)]);
    // A repetition leaves nothing behind.
    let repeated = vec![record(2000).id];
    let repetition = DiagnosisChange::Timeline { begun: Vec::new(), ended: Vec::new(), repeated };
    ops.extend([begin(2000..2001, "repetition"), Op::Diagnosis(repetition)]);
    for (index, op) in (1..).zip(ops) {
        assert_eq!(apply(&state, entry(index, vec![op], vec![])).last(), Some(&Outcome::Done));
    }

    let episode = |number, description, until_ms| FindingEpisode { record: record(number), description, until_ms };
    let ended = state.ended_findings().unwrap();
    assert_eq!(ended.len(), MAX_ENDED_FINDINGS);
    assert_eq!(ended[0], episode(201, Some(description("first")), Some(206)));
    assert_eq!(ended[999], episode(1200, None, Some(1205)));
    assert_eq!(state.lasting_findings().unwrap(), [episode(0, Some(description("first")), None)]);
}
