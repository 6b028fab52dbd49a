//! The data of released states open whole, and their users' scripts get the same answers.
//!
//! `released/COMMIT/data.tar.gz` has the directories of every program, an agent's and a user's working copy, as
//! that release wrote them; `released/client` opens them with another build and prints the answers to a script
//! of commands. `released/record` has made both, once: they are never written again.

use std::path::{Path, PathBuf};
use std::process::Command;

use lab::Need::{Root, Tool};
use lab::{binary, needs, ok, released};
use serde_json::Value;

const FIRST: &str = "775c8bc";
const SECOND: &str = "f418dec9";
const THIRD: &str = "69845c69";
const FOURTH: &str = "a4b17069";
const FIFTH: &str = "6fb209cc";
const SIXTH: &str = "a406114b";

/// Without this file, a server rebuilds its state from its snapshot and its log.
const STATE: &str = "ecconfigd/state.redb";

/// Fields whose value depends on the time, or on the build that runs now. They must still exist.
///
/// The `error` of a silent node is worded by how long the server has run. Its `code` is compared.
const VOLATILE: [&str; 17] = [
    "age_s",
    "at_rest",
    "committed",
    "complete",
    "confirm_within",
    "duration_ms",
    "error",
    "heard",
    "here",
    "lease_ms",
    "since",
    "stable_s",
    "steps",
    "sync_us",
    "term",
    "time",
    "version",
];

/// Fields of answers that were wrong: the released `duravip show` calls an address without an owner "safe".
const CORRECTED: [&str; 1] = [".vips[0].state"];

/// Fields that the changelog lists as removed.
const REMOVED: [&str; 1] = [".to_come"];

/// The upgrade ends a rollout that all affected nodes have, as those in the data are. These commands then differ exactly so.
const ENDED_ROLLOUTS: [(&str, &str); 7] = [
    ("eccfg rollout --repo default --json", r#".state was "running", and is "done""#),
    ("eccfg rollout --repo north --json", r#".state was "running", and is "done""#),
    ("eccfg rollout --repo shops --json", r#".state was "paused", and is "done""#),
    // It has never had an agent.
    ("api https://127.0.0.1:2027/api/v1/nodes/web1", ".target.repos.default.revision was 9, and is 10"),
    ("eccfg rollout abort --repo north", "the exit status was 0, and is 3"),
    ("eccfg rollout resume --repo shops", "the exit status was 0, and is 3"),
    (
        "cat /mnt/web2/app/*",
        "it was\nport 80\npassword the first password\nnever fetched\nand is\nport 80\npassword the second password\nnever fetched",
    ),
];

/// A revision that waits for its confirmation is not done.
const UNCONFIRMED: (&str, &str) = ("request GET repos/west/rollouts/2", r#".state was "done", and is "unconfirmed""#);

/// The value of a secret that one of those rollouts has replaced.
const REPLACED_VALUE: &str = "[0].versions[1].in_use";

/// Messages for people, as releases have worded them and as this build does. A report may have either form.
const REWORDED: [(&str, &str); 1] = [("the revision before is back", "rolled back to the previous revision")];

/// A command with its output and exit status.
#[derive(Debug)]
struct Answer<'a> {
    command: &'a str,
    output: String,
    status: &'a str,
}

fn parse(transcript: &str) -> Vec<Answer<'_>> {
    let mut answers: Vec<Answer<'_>> = Vec::new();
    for line in transcript.lines() {
        match (line.strip_prefix("$ "), line.strip_prefix("= "), answers.last_mut()) {
            (Some(command), ..) => answers.push(Answer { command, output: String::new(), status: "" }),
            (None, Some(status), Some(last)) => last.status = status,
            (None, None, Some(last)) => last.output += &format!("{line}\n"),
            (None, _, None) => panic!("output before the first command: {line}"),
        }
    }
    answers
}

/// Where `now` lacks something of `then`. Fields may be added, none removed or changed.
fn difference(then: &Value, now: &Value, path: &str) -> Option<String> {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => then.iter().find_map(|(key, then)| {
            let path = format!("{path}.{key}");
            match now.get(key) {
                None if REMOVED.contains(&path.as_str()) => None,
                None => Some(format!("{path} is gone")),
                // The upgrade gives the nodes a new target.
                Some(now) if key == "serial" && now.as_u64() >= then.as_u64() => None,
                Some(now) if path == REPLACED_VALUE && *now == false => None,
                Some(_) if VOLATILE.contains(&key.as_str()) => None,
                Some(now) => difference(then, now, &path),
            }
        }),
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            let mut pairs = then.iter().zip(now).enumerate();
            pairs.find_map(|(index, (then, now))| difference(then, now, &format!("{path}[{index}]")))
        }
        _ => (then != now && !CORRECTED.contains(&path)).then(|| format!("{path} was {then}, and is {now}")),
    }
}

fn compare(then: &Answer<'_>, now: &Answer<'_>) -> Option<String> {
    assert_eq!(then.command, now.command, "both ran the same script");
    if then.status != now.status {
        return Some(format!("the exit status was {}, and is {}\n{}", then.status, now.status, now.output));
    }
    // Some commands print an object in each line.
    let values = |text: &str| serde_json::Deserializer::from_str(text).into_iter().collect::<Result<Vec<Value>, _>>();
    match (values(&then.output), values(&now.output)) {
        (Ok(mut then), Ok(mut now)) if then.len() == now.len() => {
            // The answers to a broadcast are printed as they arrive.
            for answers in [&mut then, &mut now] {
                answers.sort_by_key(|answer| answer["node"].to_string());
            }
            then.iter().zip(&now).find_map(|(then, now)| difference(then, now, ""))
        }
        _ => (then.output != now.output).then(|| format!("it was\n{}and is\n{}", then.output, now.output)),
    }
}

fn is_in_changelog(command: &str, how: &str) -> bool {
    ENDED_ROLLOUTS
        .iter()
        .chain([&UNCONFIRMED])
        .any(|(beginning, expected)| command.starts_with(beginning) && how.trim_end() == *expected)
}

fn in_present_words(answers: String) -> String {
    REWORDED.iter().fold(answers, |answers, (former, present)| answers.replace(former, present))
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(name)
}

/// Opens the data of a release, without the `lost` files. The program has to answer as the release did.
fn check_answers(release: &str, program: &Path, lost: &[&str]) {
    needs(&[Root, Tool("ip"), Tool("curl"), Tool("apt-get"), Tool("useradd")]);
    lab::faketime();
    let output = Command::new(script("client")).arg(release).arg(program).args(lost).output().unwrap();
    let (now, errors) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{errors}\n{now}");
    let then = std::fs::read_to_string(released::recorded(release).join("answers")).unwrap();
    let then = in_present_words(then);
    let now = in_present_words(now);
    let (then, now) = (parse(&then), parse(&now));
    assert_eq!(then.len(), now.len(), "{errors}");
    let changed: Vec<String> = then
        .iter()
        .zip(&now)
        .filter_map(|(then, now)| Some((then.command, compare(then, now)?)))
        .filter(|(command, how)| !is_in_changelog(command, how))
        .map(|(command, how)| format!("$ {command}\n{how}"))
        .collect();
    assert!(changed.is_empty(), "{}\n{errors}", changed.join("\n"));
}

#[test]
#[ignore = "system tier"]
fn data_of_first_release_give_same_answers() {
    check_answers(FIRST, binary().as_ref(), &[]);
}

#[test]
#[ignore = "release tier"]
fn data_of_second_release_give_same_answers() {
    check_answers(SECOND, binary().as_ref(), &[]);
}

#[test]
#[ignore = "release tier"]
fn data_of_third_release_give_same_answers() {
    check_answers(THIRD, binary().as_ref(), &[]);
}

/// Also continues what the data have in progress: prerequisites, deployments from a source, a partial update, a
/// rotation of the CA, and a stopped maintenance.
#[test]
#[ignore = "release tier"]
fn data_of_fourth_release_give_same_answers() {
    check_answers(FOURTH, binary().as_ref(), &[]);
}

/// Also continues a pool, a login through a provider, and a node that waits with a file of its own.
#[test]
#[ignore = "release tier"]
fn data_of_fifth_release_give_same_answers() {
    check_answers(FIFTH, binary().as_ref(), &[]);
}

/// Also completes an interrupted installation, starts a restored server, undoes edits, links and a release, and uses an
/// invitation.
#[test]
#[ignore = "system tier"]
fn data_of_sixth_release_give_same_answers() {
    check_answers(SIXTH, binary().as_ref(), &[]);
}

/// The scripts mount over `/tmp`, where a checkout with its programs may be.
#[test]
#[ignore = "release tier"]
fn program_below_tmp_gives_same_answers() {
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let program = dir.path().join("eccluster");
    std::fs::copy(binary(), &program).unwrap();
    check_answers(SECOND, &program, &[]);
}

#[test]
#[ignore = "release tier"]
fn log_of_first_release_gives_same_answers() {
    check_answers(FIRST, binary().as_ref(), &[STATE]);
}

#[test]
#[ignore = "release tier"]
fn log_of_second_release_gives_same_answers() {
    check_answers(SECOND, binary().as_ref(), &[STATE]);
}

#[test]
#[ignore = "release tier"]
fn log_of_third_release_gives_same_answers() {
    check_answers(THIRD, binary().as_ref(), &[STATE]);
}

#[test]
#[ignore = "release tier"]
fn log_of_fourth_release_gives_same_answers() {
    check_answers(FOURTH, binary().as_ref(), &[STATE]);
}

#[test]
#[ignore = "release tier"]
fn log_of_fifth_release_gives_same_answers() {
    check_answers(FIFTH, binary().as_ref(), &[STATE]);
}

#[test]
#[ignore = "release tier"]
fn log_of_sixth_release_gives_same_answers() {
    check_answers(SIXTH, binary().as_ref(), &[STATE]);
}

/// See the script for what it checks.
fn check_backups(release: &str) {
    needs(&[Root, Tool("ip"), Tool("curl")]);
    lab::faketime();
    ok(Command::new(script("backups")).arg(release).arg(binary()).arg(ec_wire::version::NEWEST.to_string()));
}

#[test]
#[ignore = "system tier"]
fn backups_of_first_and_sixth_release_are_upgraded() {
    [FIRST, SIXTH].into_iter().for_each(check_backups);
}

#[test]
#[ignore = "release tier"]
fn backups_of_other_releases_are_upgraded() {
    [SECOND, THIRD, FOURTH, FIFTH].into_iter().for_each(check_backups);
}

#[test]
#[ignore = "release tier"]
fn cidr_of_previous_release_works_with_this_one() {
    ok(Command::new(script("mixed")).arg(released::program()).arg(binary()));
}
