//! Tokens that were created before an upgrade.

use super::*;
use crate::entry::{ActorRecord, GrantRecord, TokenRecord};

fn token(id: &str, name: &str) -> Op {
    Op::PutToken(TokenRecord {
        id: id.into(),
        secret_sha256: [0; 32],
        user: "ada".into(),
        name: name.into(),
        created_time_ms: 1,
        expires_time_ms: u64::MAX,
        expires_clock_ms: u64::MAX,
    })
}

#[test]
fn stored_tokens_end_with_their_revoked_creator() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path());
    let mut index = 0;
    let mut next = |creator: Option<&str>, op: Op| {
        index += 1;
        let by = creator.map(|id| ActorRecord { user: "ada".into(), token: Some(id.into()), address: String::new() });
        let outcomes = apply(&state, entry(index, by.map(Op::By).into_iter().chain([op]).collect(), vec![]));
        assert_eq!(outcomes.last(), Some(&Outcome::Done));
    };
    let raise = |version| Op::RaiseVersion { version, members: Default::default(), global: 0 };
    let left = || state.tokens().unwrap().into_iter().map(|token| token.id).collect::<Vec<_>>();
    let user = UserRecord {
        name: "ada".into(),
        password_hash: "h".into(),
        role: Role::Admin,
        full_name: String::new(),
        email: String::new(),
        created_time_ms: 1,
        generation: 0,
    };
    for op in [Op::InitCluster { cluster: "c".into() }, create("default"), create("global"), Op::PutUser(user)] {
        next(None, op);
    }
    let version = crate::entry::versions::TOKEN_CREATORS;
    for earlier in 2..version {
        next(None, raise(earlier));
    }

    // Released servers apply these entries too, and keep the child.
    next(None, token("a", "eccfg on laptop"));
    next(Some("a"), token("a1", "job"));
    next(None, Op::DeleteToken { id: "a".into() });
    assert_eq!(left(), ["a1"]);

    next(None, token("b", "eccfg on ci"));
    next(Some("b"), token("b1", "eccfg on nothing"));
    next(Some("b1"), token("b2", "job"));
    next(None, raise(version));
    next(Some("b"), token("b3", "job"));
    assert_eq!(left(), ["a1", "b", "b1", "b2", "b3"]);
    next(None, Op::DeleteToken { id: "b".into() });
    assert_eq!(left(), ["a1"]);

    // A logout before the upgrade leaves a login that can be revoked after it.
    next(None, token("c", "eccfg on laptop"));
    next(Some("c"), token("c1", "loot"));
    next(Some("c"), Op::DeleteToken { id: "c".into() });
    next(None, raise(crate::entry::versions::NARROW_CREDENTIALS));
    next(None, Op::Tick);
    let ended: Vec<String> = state.ended_logins().unwrap().into_iter().map(|login| login.id).collect();
    assert_eq!(ended, ["a", "c"]);
    next(None, Op::DeleteToken { id: "c".into() });
    assert_eq!(left(), ["a1"]);

    // The metrics stay open until their first token, and do not open again.
    assert!(state.has_open_metrics().unwrap());
    let Op::PutToken(token) = token("d", "prometheus") else { panic!("it is a token") };
    next(None, Op::PutLimitedToken { token, limit: GrantRecord::metrics() });
    next(None, Op::DeleteToken { id: "d".into() });
    assert!(!state.has_open_metrics().unwrap());
}
