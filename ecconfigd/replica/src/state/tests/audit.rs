//! The audit log: what operations write to it, its files, and tampering with them.

use ec_wire::audit::{Chain, verify};
use ec_wire::{AuditEntry, AuditResult};

use super::*;
use crate::entry::before_pins::RevertsRecord;
use crate::entry::{AccountRecord, ActorRecord, AuditEvent, AuditOutcome, GrantRecord, Limits, RefUpdate};

/// A state of the version with an audit log, and a function that applies operations to it.
fn upgraded(dir: &Path) -> (std::sync::Arc<State>, impl FnMut(Vec<Op>) -> Vec<Outcome>) {
    let state = open(dir);
    let applied = state.clone();
    let mut index = 0;
    let mut next = move |ops: Vec<Op>| {
        index += 1;
        apply(&applied, entry(index, ops, vec![]))
    };
    let raise = Op::RaiseVersion { version: 2, members: Default::default(), global: 0 };
    let done = next(vec![Op::InitCluster { cluster: "c".into() }, create("default"), create("global"), raise]);
    assert!(done.iter().all(|outcome| *outcome == Outcome::Done), "{done:?}");
    (state, next)
}

fn by(user: &str) -> Op {
    Op::By(ActorRecord { user: user.into(), token: None, address: "10.0.0.5".into() })
}

fn event(action: &str) -> Op {
    Op::Audit(AuditEvent {
        origin: ActorRecord::default(),
        action: action.into(),
        on: String::new(),
        result: AuditOutcome::Denied,
        detail: "wrong".into(),
        count: 3,
    })
}

fn entries(state: &State) -> Vec<AuditEntry> {
    let end = state.audit_end().unwrap();
    let mut chain = Chain::default();
    let lines = state.audit_lines(1, end.number).unwrap();
    let entries = lines.iter().map(|line| chain.check(line).unwrap()).collect();
    assert_eq!(chain, end);
    entries
}

fn account(name: &str, role: Role) -> UserRecord {
    UserRecord {
        name: name.into(),
        password_hash: "h".into(),
        role,
        full_name: String::new(),
        email: String::new(),
        created_time_ms: 1,
        generation: 0,
    }
}

#[test]
fn operations_are_recorded_with_their_origin_and_result() {
    let dir = tempfile::tempdir().unwrap();
    let (state, mut next) = upgraded(dir.path());
    let put = |name: &str, role| Op::PutAccount {
        user: account(name, role),
        account: AccountRecord::default(),
        create: true,
    };
    let limits = Limits { paths: vec!["default:web".into(), "default:db".into()], control: true, ..Limits::default() };
    let grant = GrantRecord { role: Role::Committer, limits };
    let moved = change(vec![update("default", Oid::NULL, Oid::EMPTY_TREE)]);
    next(vec![by("admin"), put("admin", Role::Admin), by("admin"), put("alice", Role::Reader), Op::Tick]);
    next(vec![by("admin"), Op::PutGroup { name: "ops".into(), grant }]);
    next(vec![by("alice"), moved.clone(), by("bob"), moved, event("login")]);
    let tag = RefUpdate { name: RefName::tag("v1").unwrap(), old: Oid::NULL, new: Oid::EMPTY_TREE };
    let tagged = RepoUpdate { repo: repo("default"), refs: vec![tag], revision: None };
    next(vec![by("alice"), change(vec![tagged])]);
    next(vec![by("alice"), Op::DeleteUser { name: "admin".into() }, Op::DeleteUser { name: "alice".into() }]);
    let found: Vec<String> = entries(&state)
        .iter()
        .map(|entry| {
            let AuditEntry { user, action, on, revisions, result, detail, .. } = entry;
            format!("{user} {action} {on} {revisions:?} {} {detail}", result.as_str())
        })
        .collect();
    assert_eq!(
        found,
        [
            "admin user.set admin {} done role admin",
            "admin user.set alice {} done role reader",
            "admin group.set ops {} done role committer, path default:web, path default:db, control",
            "alice commit default {\"default\": 1} done ",
            // Bob's was stale and will be tried again; the servers' own operations are not recorded.
            " login  {} denied wrong",
            "alice push default v1 {} done ",
            "alice user.remove admin {} failed admin is the last administrator: without one no account can be changed",
        ]
    );
    let first = &entries(&state)[0];
    assert_eq!((first.from.as_str(), first.time.as_str()), ("10.0.0.5", "1970-01-01T00:00:02.000Z"));
    assert_eq!(entries(&state)[4].result, AuditResult::Denied);
}

#[test]
fn long_texts_leave_the_log_verifiable() {
    let dir = tempfile::tempdir().unwrap();
    let (state, mut next) = upgraded(dir.path());
    next(vec![by("admin"), Op::DeleteUser { name: "\"".repeat(64 << 10) }]);
    let lines = state.audit_lines(1, 1).unwrap();
    let file = [Chain::default().beginning(), lines[0].clone(), state.audit_end().unwrap().ending(), String::new()];
    assert_eq!(verify(&mut file.join("\n").as_bytes(), |_| {}).unwrap().entries(), 1);
}

/// An operator's command is decided again if others have changed the same records meanwhile.
#[test]
fn refused_decisions_leave_no_entry() {
    let dir = tempfile::tempdir().unwrap();
    let (state, mut next) = upgraded(dir.path());
    let mut decide = |expected: u64| {
        let record = RevertsRecord { version: expected + 1, ..RevertsRecord::default() };
        next(vec![by("admin"), Op::SetReverts { expected, record }, by("admin"), event("commit.confirm")])
    };
    assert!(matches!(decide(7)[1], Outcome::Refused(_)));
    assert!(entries(&state).is_empty());
    assert_eq!(decide(0)[1], Outcome::Done);
    assert_eq!(entries(&state).len(), 1);
}

/// The first release applies entries without an audit log, and replicas compare the result.
#[test]
fn nothing_is_recorded_before_the_version() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path());
    sample_log().into_iter().for_each(|entry| drop(apply(&state, entry)));
    assert_eq!(state.audit_end().unwrap(), Chain::default());
    assert!(!state.dump().iter().any(|(key, _)| key.starts_with(b"audit") || key == b"m/audit"));
}

#[test]
fn old_entries_move_to_files_that_stay_verifiable() {
    let dir = tempfile::tempdir().unwrap();
    let (state, mut next) = upgraded(dir.path());
    let count = 3 * PART_ENTRIES + 7;
    for number in 0..count {
        next(vec![event(&number.to_string())]);
    }
    let before = entries(&state);
    next(vec![Op::Tick]);
    assert_eq!(entries(&state), before);
    let parts = state.audit_parts().unwrap();
    assert_eq!(parts.iter().map(|part| part.first).collect::<Vec<_>>(), [1, PART_ENTRIES + 1]);
    let in_table = state.dump().iter().filter(|(key, _)| key.starts_with(b"audit/")).count() as u64;
    assert_eq!(in_table, PART_ENTRIES + 7);
    assert_eq!(state.audit_lines(PART_ENTRIES, PART_ENTRIES + 1).unwrap().len(), 2, "across two files");
    assert_eq!(state.audit_position(count).unwrap().unwrap(), state.audit_end().unwrap());

    // Another replica writes the same bytes, and takes a file that it lacks from this one.
    let other_dir = tempfile::tempdir().unwrap();
    let (other, mut next) = upgraded(other_dir.path());
    (0..count).for_each(|number| drop(next(vec![event(&number.to_string())])));
    next(vec![Op::Tick]);
    let path = other.audit_part_path(1);
    let bytes = std::fs::read(&path).unwrap();
    assert_eq!(bytes, std::fs::read(state.audit_part_path(1)).unwrap());
    std::fs::remove_file(&path).unwrap();
    assert!(other.audit_lines(1, 1).is_err());
    assert_eq!(other.missing_audit_parts().unwrap(), &parts[..1]);
    let mut forged = bytes.clone();
    forged[200] ^= 1;
    assert!(!other.store_audit_part(&parts[0], &forged).unwrap());
    assert!(other.store_audit_part(&parts[0], &bytes).unwrap());
    assert_eq!(entries(&other), before);

    // Every byte of a file counts.
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(verify(&mut &changed[..], |_| {}).is_err(), "byte {at}");
    }
}

/// After a crash the tick is applied again, and writes the same file.
#[test]
fn files_are_written_again_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (state, mut next) = upgraded(dir.path());
    (0..2 * PART_ENTRIES).for_each(|number| drop(next(vec![event(&number.to_string())])));
    state.checkpoint().unwrap();
    let index = state.view().applied_index() + 1;
    next(vec![Op::Tick]);
    let expected = (state.dump(), entries(&state));
    let copy = crash(dir.path());
    drop(state);
    let state = open(copy.path());
    assert_eq!(state.audit_parts().unwrap(), []);
    apply(&state, entry(index, vec![Op::Tick], vec![]));
    assert_eq!((state.dump(), entries(&state)), expected);
    state.checkpoint().unwrap();
}
