//! Trial runs: agents check revisions that `main` does not have.
//!
//! The servers name the revisions in the command `agent try`. The answer has a part for each check that has run, and
//! ends with the affected services, or with the reason why the node does not accept the revisions. `eccfg try` and
//! `git push -o try` show both in the same words.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use ec_wire::actions::Action;
use ec_wire::report::WARNING_MARK;
use ec_wire::verdict::SILENT_CODE;
use ec_wire::{CommandEvent, Head, StepReport};

/// The code of the answer of a node that does not accept the revisions.
pub const REFUSED: &str = "refused";

/// The revisions by repository. Their text is `default=48:COMMIT`, separated by spaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revisions(pub BTreeMap<String, Head>);

/// The text names no revisions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not REPOSITORY=REVISION:COMMIT")]
pub struct BadRevisions(String);

/// What a node answers that accepts the revisions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {
    /// Those that the change would affect.
    pub services: Vec<String>,
}

impl fmt::Display for Revisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (repo, Head { revision, commit })) in self.0.iter().enumerate() {
            let space = if number == 0 { "" } else { " " };
            write!(f, "{space}{repo}={revision}:{commit}")?;
        }
        Ok(())
    }
}

impl FromStr for Revisions {
    type Err = BadRevisions;

    fn from_str(text: &str) -> Result<Self, BadRevisions> {
        let parse = |word: &str| {
            let (repo, head) = word.split_once('=')?;
            let (revision, commit) = head.split_once(':')?;
            let is_id = commit.len() == 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
            let head = Head { revision: revision.parse().ok()?, commit: commit.to_owned() };
            (is_id && !repo.is_empty()).then(|| (repo.to_owned(), head))
        };
        let words = text.split_whitespace();
        words.map(|word| parse(word).ok_or_else(|| BadRevisions(word.to_owned()))).collect::<Result<_, _>>().map(Self)
    }
}

/// What an event says, as lines for people. Checks that have succeeded show only their warnings.
pub fn lines(event: &CommandEvent) -> Vec<String> {
    let node = &event.node;
    if let Some(part) = &event.part {
        let Ok(step) = StepReport::deserialize(part) else { return Vec::new() };
        let shows_all = !step.ok || step.is_skipped();
        let shown = step.output.lines().filter(|line| shows_all || line.starts_with(WARNING_MARK));
        return shown.map(|line| format!("{node}: {line}")).collect();
    }
    let Some(error) = &event.error else {
        let accepted = event.ok.as_ref().and_then(|ok| Accepted::deserialize(ok).ok()).unwrap_or_default();
        let actions = event.ok.as_ref().and_then(|ok| Vec::<Action>::deserialize(&ok["actions"]).ok());
        let planned: Vec<String> = actions.iter().flatten().map(Action::planned).collect();
        return vec![match accepted.services.as_slice() {
            _ if !planned.is_empty() => format!("{node}: ok; {}", planned.join(", ")),
            [] => format!("{node}: ok; no service is affected"),
            services => format!("{node}: ok; affected: {}", services.join(", ")),
        }];
    };
    let hint = event.hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
    let what = match event.code.as_str() {
        REFUSED => "refused",
        SILENT_CODE => "not checked",
        _ => "error",
    };
    vec![format!("{node}: {what}: {error}{hint}")]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use ec_wire::error::Failure;

    #[test]
    fn revisions_survive_their_text() {
        let commit = "0123456789abcdef0123456789abcdef01234567";
        let text = format!("default=48:{commit} global=3:{commit}");
        let revisions: Revisions = text.parse().expect("revisions");
        assert_eq!(revisions.0["global"], Head { revision: 3, commit: commit.into() });
        assert_eq!(revisions.to_string(), text);
        for wrong in ["default", "default=48", "default=x:0", "default=48:main", &format!("=1:{commit}")] {
            assert!(wrong.parse::<Revisions>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn answers_have_the_output_of_failed_checks() {
        let step = |ok, output: &str| {
            let part = json!({"service": "web", "step": "check", "ok": ok, "exit": 1, "output": output});
            CommandEvent { node: "n1".into(), part: Some(part), ..CommandEvent::default() }
        };
        let refusal = Failure::new("check of web failed: unknown x").code(REFUSED);
        let silent = Failure::new("no answer within 1m").code("silent");
        for (event, expected) in [
            (step(true, "fine"), vec![]),
            (step(true, "fine\nwarning: no user x"), vec!["n1: warning: no user x"]),
            (step(false, "unknown x\ntest failed"), vec!["n1: unknown x", "n1: test failed"]),
            (CommandEvent::end("n1", Ok(json!({"services": []}))), vec!["n1: ok; no service is affected"]),
            (CommandEvent::end("n1", Ok(json!({"services": ["a", "b"]}))), vec!["n1: ok; affected: a, b"]),
            (
                CommandEvent::end(
                    "n1",
                    Ok(json!({"services": ["a"], "actions": [{"service": "a", "verb": "restart"}]})),
                ),
                vec!["n1: ok; would restart a"],
            ),
            (CommandEvent::end("n1", Err(refusal)), vec!["n1: refused: check of web failed: unknown x"]),
            (CommandEvent::end("n1", Err(silent)), vec!["n1: not checked: no answer within 1m"]),
        ] {
            assert_eq!(lines(&event), expected);
        }
    }
}
