//! Trial runs beside a failure, each compared with what its commit then does.

use ec_wire::Timers;
use ec_wire::actions::Verb;

use super::World;
use crate::TrialResult;
use crate::simulation::driver::run_until_killed;
use crate::simulation::history::{Flaw, Part, Text, heads};

/// The services that get a new file, each with its flaw.
type Commit = &'static [(&'static str, Option<Flaw>)];

const BAD_CHECK: Commit = &[("b", Some(Flaw::FailsCheck))];
const BAD_VERIFY: Commit = &[("b", Some(Flaw::FailsVerify))];

impl World {
    pub(super) fn write(&mut self, commit: Commit) {
        let id = self.history.head() + 1;
        let mut changes = Vec::new();
        for &(name, flaw) in commit {
            changes.push((name, Part { file: Some(Text { id, flaw }), ..self.newest_part(name) }));
        }
        self.record(&changes, None);
    }

    /// Tries the newest revision as an edit of the one before it.
    fn try_newest(&mut self) -> TrialResult {
        let revision = self.history.head();
        let (agent, mut driver) = self.parts();
        let result =
            run_until_killed(agent.try_edit(&mut driver, heads(revision - 1), heads(revision))).unwrap().unwrap();
        self.machine.checks.clear();
        result
    }
}

/// Returns what a trial run says about an edit after these commits. The commit of the edit has to agree.
fn tried(commits: &[Commit], edit: Commit) -> TrialResult {
    let mut world = World::new(1, None);
    world.deliver(Timers::default(), 0).unwrap();
    for commit in commits {
        world.write(commit);
        world.deliver(Timers::default(), 0).unwrap();
    }
    world.write(edit);
    let result = world.try_newest();

    world.deliver(Timers::default(), 0).unwrap();
    let accepted = world.agent.ledger.accepted();
    let has_arrived = edit.iter().all(|(name, _)| *accepted.of(name) == heads(world.history.head()));
    assert_eq!(matches!(result, TrialResult::Accepted { .. }), has_arrived, "{result:?}, and then {accepted:?}");
    result
}

fn refusal(result: TrialResult) -> String {
    let TrialResult::Refused(why) = result else { panic!("{result:?} is no refusal") };
    why
}

fn accepted(verb: Verb, services: &[&str], failed: Vec<String>) -> TrialResult {
    let actions = services.iter().map(|service| ec_wire::actions::Action::new(service, verb, Vec::new())).collect();
    TrialResult::Accepted { actions, failed }
}

#[test]
fn edit_beside_a_failure_is_accepted() {
    for failure in [BAD_CHECK, BAD_VERIFY] {
        assert_eq!(tried(&[failure], &[("a", None)]), accepted(Verb::Start, &["a"], vec!["b".into()]));
    }
}

#[test]
fn edit_that_would_wait_is_refused() {
    // `c` comes after `b`.
    assert_eq!(refusal(tried(&[BAD_CHECK], &[("c", None)])), "check of b failed; c waits for b");

    let why = refusal(tried(&[&[("a", None), ("b", Some(Flaw::FailsVerify))]], &[("a", None)]));
    assert!(why.starts_with("verify of b failed") && why.ends_with("a waits for b"), "{why}");

    let why = refusal(tried(&[], &[("a", None), ("b", Some(Flaw::FailsCheck))]));
    assert_eq!(why, "check of b failed; a waits for b");
}

#[test]
fn correction_affects_the_waiting_services() {
    let expected = accepted(Verb::Reload, &["b", "c"], Vec::new());
    assert_eq!(tried(&[BAD_VERIFY, &[("c", None)]], &[("b", None)]), expected);
}
