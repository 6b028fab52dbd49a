//! Whether a commit has cost virtual addresses their service, for `--wait` and `eccfg wait`.
//!
//! A node is healthy once its agent has installed the files. DuraVIP reads them afterwards, and a mistyped check takes
//! seconds to fail. So the members are asked when the command begins, and after the commit has arrived until their answers
//! are stable.
//!
//! For a commit, only what has changed meanwhile is a failure, and an address that was not served before gets a warning.
//! `eccfg wait` may begin when the damage is done, so after a change of `duravip.toml` every address has to be served.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_api::daemons::duravip::{AddressState, Overview, Ownership, Vip};
use cluster_api::{DiffEntry, NodeHealth, Rollout};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::commit::Request;
use super::daemon_queries::{self, POLL_INTERVAL, STARTING_FOR};
use super::wait::has_rings_to_come;
use crate::client::ConfigClient;
use crate::error::CommandError;
use crate::output::Ui;

const ADDRESSES_FILE: &str = "duravip.toml";
/// For how long all has to be well. A daemon without inotify reads new files every two seconds.
const WELL_FOR: Duration = Duration::from_millis(2_500);
/// For how long an address has to be without service. A move or an election takes less.
const LOST_FOR: Duration = Duration::from_secs(3);
/// How long the first members may take to serve their addresses.
const ELECTING_FOR: Duration = Duration::from_secs(20);
/// Thousands of addresses usually fail for one reason.
const MAX_LINES: usize = 10;

/// A member's answer to `show`. Those of former releases have only the overview.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Answer {
    #[serde(flatten)]
    overview: Overview,
    /// Why the member does not use its newest configuration.
    refusal: Option<String>,
    /// That configuration no longer has the member.
    is_deleted: bool,
    /// Its vote counts all the same.
    is_needed: bool,
    /// New or edited checks without a verdict.
    undecided_checks: Vec<String>,
    /// Those that fail and are ignored, with their versions.
    unpassed_checks: BTreeMap<String, String>,
}

/// The answers by node.
type Answers = BTreeMap<String, Answer>;

/// What DuraVIP served before a commit.
#[derive(Debug, Default)]
pub(super) struct ServedAddresses {
    before: Answers,
    /// Why the members could not be asked.
    obstacle: Option<String>,
    /// `before` may show the effect of the commit already, so it excuses nothing.
    is_strict: bool,
    /// The commit changes a `duravip.toml`, which makes agents start DuraVIP.
    may_start: bool,
}

/// What a commit has done to the members at one moment, with a line for each cause.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Well,
    Undecided(Vec<String>),
    Lost(Vec<String>),
    Unpassed(Vec<String>),
    Refused(Vec<String>),
}

impl ServedAddresses {
    /// Asks the nodes of the subclusters whose addresses or members a request may change.
    pub(super) async fn before(request: &Request, client: &ConfigClient) -> Self {
        let mut served = Self::default();
        for (repo, part) in &request.repos {
            served.may_start |= part.changes.iter().any(|change| file_name(&change.request.path) == ADDRESSES_FILE);
            if part.changes.iter().any(|change| is_read_by_duravip(&change.request.path)) {
                served.add_repo(repo, client).await;
            }
        }
        served
    }

    /// The same for a revision that has been committed, and that the members may have already.
    pub(super) async fn during(repo: &str, changes: &[DiffEntry], client: &ConfigClient) -> Self {
        let mut served = Self::default();
        if changes.iter().any(|change| is_read_by_duravip(&change.path)) {
            served.is_strict = changes.iter().any(|change| file_name(&change.path) == ADDRESSES_FILE);
            served.may_start = served.is_strict;
            served.add_repo(repo, client).await;
        }
        served
    }

    pub(super) fn could_ask(&self) -> bool {
        self.obstacle.is_none()
    }

    async fn add_repo(&mut self, repo: &str, client: &ConfigClient) {
        let subcluster = (repo != cluster_api::GLOBAL).then(|| repo.to_owned());
        match ask(client, subcluster, Vec::new()).await {
            Ok(answers) => self.before.extend(answers.into_iter().filter(|(_, answer)| !answer.is_deleted)),
            Err(why) => self.obstacle = Some(why),
        }
    }

    /// Fails if the commit has taken the service of an address, if its checks do not pass, or if a member refuses it.
    /// The failure of a node takes precedence.
    pub(super) async fn verify(
        &self,
        rollouts: &[Rollout],
        client: &ConfigClient,
        deadline: Instant,
        ui: &mut Ui,
    ) -> Result<(), CommandError> {
        if let Some(why) = &self.obstacle {
            ui.warning(format!("it is not known whether the virtual addresses are served: {why}"));
        }
        let mut nodes = rollouts.iter().flat_map(|rollout| rollout.nodes.values());
        if !nodes.all(|node| matches!(node.state, NodeHealth::Healthy | NodeHealth::Manual)) {
            return Ok(());
        }
        if self.before.is_empty() {
            if self.may_start && self.could_ask() {
                follow_start(rollouts, client, deadline).await.into_iter().for_each(|warning| ui.warning(warning));
            }
            return Ok(());
        }
        let has_commit = |member: &String| rollouts.iter().any(|rollout| rollout.nodes.contains_key(member));
        let is_early = rollouts.iter().any(has_rings_to_come) && !self.before.keys().all(has_commit);
        let is_strict = self.is_strict && !is_early;
        if is_early {
            ui.warning(
                "members of DuraVIP get the change in a later ring; `eccfg wait --all-rings` checks the addresses",
            );
        }
        let mut last = None;
        let mut since = Instant::now();
        loop {
            let answers = ask(client, None, self.before.keys().cloned().collect()).await.unwrap_or_default();
            let verdict = self.judge(&answers, is_strict);
            let kind = Some(std::mem::discriminant(&verdict));
            if kind != last {
                last = kind;
                since = Instant::now();
            }
            let is_late = Instant::now() >= deadline;
            match verdict {
                Verdict::Well if is_late || since.elapsed() >= WELL_FOR => {
                    self.new_warnings(&answers).into_iter().for_each(|warning| ui.warning(warning));
                    if let Some(warning) = self.lost_failover(&answers) {
                        ui.warning(warning);
                    }
                    standing_warnings(&answers).into_iter().for_each(|warning| ui.warning(warning));
                    return Ok(());
                }
                Verdict::Lost(lines) if is_late || since.elapsed() >= LOST_FOR => {
                    let hint = "`duravip explain ADDRESS` on a member says why; `eccfg revert` undoes the commit";
                    return Err(failure("virtual addresses are not served", lines, hint));
                }
                Verdict::Unpassed(lines) if is_late || since.elapsed() >= LOST_FOR => {
                    let hint = "`duravip show` on a member says why; correct the check, or run `eccfg revert`";
                    return Err(failure("duravip ignores a check that has not passed", lines, hint));
                }
                // A refusal that is not new may be that of the former files.
                Verdict::Refused(lines) if !is_strict || is_late || since.elapsed() >= LOST_FOR => {
                    let hint = "do what the message says, or undo the commit with `eccfg revert`";
                    return Err(failure("duravip does not use it", lines, hint));
                }
                Verdict::Undecided(lines) if is_late => {
                    let hint = "`duravip show` on a member shows how it ends";
                    return Err(failure("it is not known yet whether the virtual addresses are served", lines, hint));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// DuraVIP only warns of what it cannot judge, such as a `plumb` that hides addresses from a routing daemon.
    fn new_warnings(&self, answers: &Answers) -> Vec<String> {
        let mut nodes_of: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for (node, answer) in answers.iter().filter(|(_, answer)| !answer.is_deleted) {
            let former = self.before.get(node).map_or(&[][..], |before| &before.overview.status.warnings);
            for warning in answer.overview.status.warnings.iter().filter(|warning| !former.contains(warning)) {
                nodes_of.entry(warning).or_default().push(node);
            }
        }
        nodes_of.into_iter().map(|(warning, nodes)| format!("duravip on {}: {warning}", nodes.join(", "))).collect()
    }

    /// Names the served addresses that have lost their last candidate besides the owner, if there are any.
    fn lost_failover(&self, answers: &Answers) -> Option<String> {
        let members = || answers.values().filter(|answer| !answer.is_deleted && answer.overview.ownership.complete);
        let alone = &served(members()) - &with_failover(members());
        let lost = &alone & &with_failover(self.before.values());
        let first = lost.first()?;
        let others = if lost.len() > 1 { format!(", like {} more", lost.len() - 1) } else { String::new() };
        Some(format!(
            "the virtual address {first} has no other healthy member left to fail over to{others}; \
             `duravip explain {first}` on a member says why"
        ))
    }

    fn judge(&self, answers: &Answers, is_strict: bool) -> Verdict {
        if answers.is_empty() {
            return Verdict::Lost(vec!["no member of DuraVIP answers".to_owned()]);
        }
        let mut refused = Vec::new();
        let mut undecided = Vec::new();
        let mut lost = Vec::new();
        let mut unpassed = Vec::new();
        let members = || answers.iter().filter(|(_, answer)| !answer.is_deleted);
        for (node, answer) in members() {
            let before = self.before.get(node).filter(|_| !is_strict);
            for (check, version) in &answer.unpassed_checks {
                if before.and_then(|before| before.unpassed_checks.get(check)) != Some(version) {
                    unpassed.push(format!("{node}  fails the check {check}"));
                }
            }
            let former = before.and_then(|before| before.refusal.as_ref());
            if let Some(refusal) = answer.refusal.as_ref().filter(|refusal| Some(*refusal) != former) {
                refused.push(format!("{node}  {refusal}"));
            }
            undecided.extend(answer.undecided_checks.iter().map(|check| format!("{node}  tries the check {check}")));
        }

        // A member that does not hear the leader knows no state, so the best answer counts.
        let expected = if is_strict { addresses(answers.values()) } else { served(self.before.values()) };
        let mut missing = &expected - &served(members().map(|(_, answer)| answer));
        let mut vips: Vec<&Vip> = members().flat_map(|(_, answer)| &answer.overview.ownership.vips).collect();
        vips.sort_by_key(|vip| vip.state == AddressState::Unknown);
        for vip in vips.into_iter().filter(|vip| missing.remove(vip.address.as_str())) {
            let lines = if vip.state == AddressState::Pending { &mut undecided } else { &mut lost };
            lines.push(format!("{}  {}", vip.address, vip.state));
        }

        if !refused.is_empty() {
            Verdict::Refused(refused)
        } else if !lost.is_empty() {
            Verdict::Lost(lost)
        } else if !undecided.is_empty() {
            Verdict::Undecided(undecided)
        } else if !unpassed.is_empty() {
            Verdict::Unpassed(unpassed)
        } else {
            Verdict::Well
        }
    }
}

/// Waits for the first members, and returns warnings. All their addresses are new, and may wait for a later commit.
async fn follow_start(rollouts: &[Rollout], client: &ConfigClient, deadline: Instant) -> Vec<String> {
    let members = daemon_queries::nodes_with("duravip", rollouts, client).await;
    if members.is_empty() {
        return Vec::new();
    }
    let begun = Instant::now();
    loop {
        let answers = ask(client, None, members.clone()).await.unwrap_or_default();
        let patience = if answers.is_empty() { STARTING_FOR } else { ELECTING_FOR };
        let is_late = Instant::now() >= deadline.min(begun + patience);
        let has_addresses = !addresses(answers.values()).is_empty();
        if has_addresses && (is_late || unserved(&answers).is_none()) {
            return [ServedAddresses::default().new_warnings(&answers), standing_warnings(&answers)].concat();
        }
        if is_late {
            return vec![format!(
                "no virtual address is served yet: duravip has not started on {}",
                members.join(", ")
            )];
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_read_by_duravip(path: &str) -> bool {
    matches!(file_name(path), ADDRESSES_FILE | "cluster.toml")
}

fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

fn addresses<'a>(answers: impl Iterator<Item = &'a Answer>) -> BTreeSet<&'a str> {
    answers.flat_map(|answer| &answer.overview.ownership.vips).map(|vip| vip.address.as_str()).collect()
}

/// Says what is wrong whether or not the commit has caused it.
fn standing_warnings(answers: &Answers) -> Vec<String> {
    let mut warnings = Vec::new();
    for (node, answer) in answers {
        if answer.is_needed {
            warnings
                .push(format!("keep duravip on {node} running: its vote counts until a majority of the others runs"));
        } else if let Some(refusal) = answer.refusal.as_ref().filter(|_| !answer.is_deleted) {
            warnings.push(format!("duravip on {node} does not use its configuration: {refusal}"));
        }
    }
    warnings.extend(unserved(answers));
    warnings
}

/// Names the addresses that no member serves, if there are any.
fn unserved(answers: &Answers) -> Option<String> {
    let members = || answers.values().filter(|answer| !answer.is_deleted);
    let missing = &addresses(members()) - &served(members());
    let first = missing.first()?;
    let others = if missing.len() > 1 { format!(", like {} more", missing.len() - 1) } else { String::new() };
    Some(format!(
        "the virtual address {first} is not served now{others}; `duravip explain {first}` on a member says why"
    ))
}

/// The addresses that are served according to any of these answers.
fn served<'a>(answers: impl Iterator<Item = &'a Answer>) -> BTreeSet<&'a str> {
    answers.flat_map(|answer| served_in(&answer.overview.ownership)).collect()
}

/// The addresses that have an owner and another candidate according to any of these answers.
fn with_failover<'a>(answers: impl Iterator<Item = &'a Answer>) -> BTreeSet<&'a str> {
    let vips = answers.flat_map(|answer| &answer.overview.ownership.vips);
    vips.filter(|vip| vip.owner.as_ref().is_some_and(|owner| vip.candidates.iter().any(|other| other != owner)))
        .map(|vip| vip.address.as_str())
        .collect()
}

/// The addresses whose clients get an answer.
pub(super) fn served_in(ownership: &Ownership) -> BTreeSet<&str> {
    let is_served = |vip: &&Vip| {
        let is_doubtful = matches!(
            vip.state,
            AddressState::Pending | AddressState::Failing | AddressState::Unreachable | AddressState::Unknown
        );
        vip.owner.is_some() && !is_doubtful
    };
    ownership.vips.iter().filter(is_served).map(|vip| vip.address.as_str()).collect()
}

fn failure(what: &str, mut lines: Vec<String>, hint: &str) -> CommandError {
    if lines.len() > MAX_LINES {
        let more = lines.split_off(MAX_LINES).len();
        lines.push(format!("and {more} more"));
    }
    CommandError::Unhealthy {
        message: format!("the nodes have the commit, but {what}"),
        nodes: lines,
        hint: hint.into(),
    }
}

async fn ask(client: &ConfigClient, subcluster: Option<String>, nodes: Vec<String>) -> Result<Answers, String> {
    daemon_queries::ask(client, "duravip show", subcluster, nodes).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_unpassed(version: &str) -> Answers {
        let unpassed_checks = [("web".to_owned(), version.to_owned())].into();
        [("n1".to_owned(), Answer { unpassed_checks, ..Answer::default() })].into()
    }

    /// The first candidate is the owner.
    fn with_candidates(candidates: &[&str]) -> Answers {
        let mut answer = Answer::default();
        answer.overview.ownership.complete = true;
        answer.overview.ownership.vips.push(Vip {
            address: "192.0.2.1".to_owned(),
            owner: Some(candidates[0].to_owned()),
            state: AddressState::Safe,
            candidates: candidates.iter().copied().map(str::to_owned).collect(),
            ..Vip::default()
        });
        [("n1".to_owned(), answer)].into()
    }

    #[test]
    fn losing_the_last_failover_is_a_warning() {
        let warning = |before: &[&str], after: &[&str]| {
            let served = ServedAddresses { before: with_candidates(before), ..ServedAddresses::default() };
            served.lost_failover(&with_candidates(after))
        };
        let said = warning(&["n1", "n2", "n3"], &["n3"]).unwrap_or_default();
        assert!(said.contains("192.0.2.1 has no other healthy member left to fail over to;"), "{said}");
        assert_eq!(warning(&["n1", "n2", "n3"], &["n2", "n3"]), None);
        assert_eq!(warning(&["n1"], &["n3"]), None);
    }

    #[test]
    fn only_a_commits_own_unpassed_check_fails_it() {
        let served = ServedAddresses { before: with_unpassed("a"), ..ServedAddresses::default() };
        let failure = Verdict::Unpassed(vec!["n1  fails the check web".to_owned()]);
        assert_eq!(served.judge(&with_unpassed("a"), false), Verdict::Well);
        assert_eq!(served.judge(&with_unpassed("b"), false), failure);
        assert_eq!(served.judge(&with_unpassed("a"), true), failure);
    }
}
