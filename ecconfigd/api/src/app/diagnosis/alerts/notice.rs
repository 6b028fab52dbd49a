//! What an alert says to people, in any format: its record, the commits that it is about, and a link to the console.
//!
//! Commits and links are looked up when an alert is sent.

use std::io;

use config_documents::schema::outbound::AlertEvent;
use ec_wire::diagnosis::ClusterFinding;
use ec_wire::sync::blocking;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{AlertRecord, RepoName};
use sha2::{Digest as _, Sha256};

use super::conditions::Content;
use crate::app::App;
use crate::app::diagnosis::findings::{one_line, revision_in};

#[derive(Debug, Clone)]
pub(super) struct Notice {
    /// The same for every attempt. A condition that ended and began again has another one.
    pub id: String,
    pub cluster: String,
    pub event: String,
    pub subject: String,
    pub message: String,
    pub time_ms: u64,
    /// `None` for an event that is no finding, and therefore has no end.
    pub finding: Option<ClusterFinding>,
    pub commits: Vec<Commit>,
    /// The further findings of the same cause.
    pub others: Vec<Content>,
    /// The URL of the console, without a path.
    console: String,
}

#[derive(Debug, Clone)]
pub(super) struct Commit {
    repo: RepoName,
    revision: u64,
    title: String,
    /// The name that the commit itself gives.
    author: String,
    /// The name of the account that brought it to `main`.
    pushed_by: String,
}

impl Notice {
    /// A notice without commits.
    pub fn new(alert: &AlertRecord, cluster: &str, console: &str) -> Self {
        let (message, finding) = match Content::of(alert) {
            Some(content) => (content.message, Some(content.finding)),
            None => (alert.message.clone(), None),
        };
        Self {
            id: id_of(cluster, alert, &[]),
            cluster: cluster.to_owned(),
            event: alert.event.clone(),
            subject: alert.subject.clone(),
            message,
            time_ms: alert.time_ms,
            finding,
            commits: Vec::new(),
            others: Vec::new(),
            console: console.to_owned(),
        }
    }

    /// The notice with its commits. One that cannot be read, as of a deleted repository, is left out.
    pub async fn read(app: &App, alert: &AlertRecord) -> io::Result<Self> {
        let mut notice = Self::new(alert, app.cluster(), &app.console_url());
        let revisions: Vec<(RepoName, u64)> = match &notice.finding {
            Some(finding) => revision_in(&finding.subject).into_iter().collect(),
            None => alert.stopped_revisions(),
        };
        if !revisions.is_empty() {
            let core = app.core.clone();
            notice.commits = blocking(move || read_commits(&core, revisions)).await?;
        }
        Ok(notice)
    }

    /// Lets the notice of the alert `first` stand for further alerts.
    pub fn add_others(&mut self, first: &AlertRecord, others: &[AlertRecord]) {
        self.id = id_of(&self.cluster, first, others);
        self.others = others.iter().filter_map(Content::of).collect();
    }

    /// Whether it says that its finding has ended.
    pub fn is_end(&self) -> bool {
        self.event == AlertEvent::FindingEnded.as_str()
    }

    /// The page of the console that shows the most about it.
    pub fn link(&self) -> String {
        if let Some(lines) = self.finding.as_ref().and_then(|finding| finding.link.as_ref()) {
            return format!("{}{lines}", self.console);
        }
        let node = self.finding.as_ref().and_then(|finding| finding.node.as_ref());
        match (self.commits.first(), node) {
            (Some(commit), _) => format!("{}/configuration/{}/commit/{}", self.console, commit.repo, commit.revision),
            (None, Some(node)) => format!("{}/nodes/{node}", self.console),
            (None, None) => format!("{}/", self.console),
        }
    }
}

impl Commit {
    /// Blocks.
    fn read(core: &Core, repo: RepoName, revision: u64) -> Option<Self> {
        let record = core.repos().revision_record(&repo, revision).ok()?;
        let store = core.repos().store(&repo).ok()?;
        let reader = store.reader().ok()?;
        let commit = reader.commit(record.commit).ok()?;
        // The record has `Name <mail>`.
        let account = record.author.split(" <").next().unwrap_or_default();
        Some(Self {
            repo,
            revision,
            title: one_line(&commit.message),
            author: one_line(&commit.author.name),
            pushed_by: one_line(account),
        })
    }

    /// `r47 of default by Ann, pushed by ci: TITLE`.
    pub fn line(&self) -> String {
        let Self { repo, revision, title, author, pushed_by } = self;
        let account = if pushed_by == author { String::new() } else { format!(", pushed by {pushed_by}") };
        format!("r{revision} of {repo} by {author}{account}: {title}")
    }
}

/// A message with one more alert has another id, or its receiver would discard it as a duplicate.
fn id_of(cluster: &str, first: &AlertRecord, others: &[AlertRecord]) -> String {
    let mut digest = Sha256::new_with_prefix(cluster);
    for alert in std::iter::once(first).chain(others) {
        digest.update(format!("\0{}\0{}", alert.key, alert.time_ms));
    }
    format!("msg_{}", hex::encode(&digest.finalize()[..16]))
}

fn read_commits(core: &Core, revisions: Vec<(RepoName, u64)>) -> Vec<Commit> {
    revisions.into_iter().filter_map(|(repo, revision)| Commit::read(core, repo, revision)).collect()
}

#[cfg(test)]
pub(super) mod samples {
    use super::*;
    use crate::app::diagnosis::alerts::conditions;
    use crate::app::diagnosis::findings::{Found, Tracked, codes};

    /// An event that is no finding, at the fifth second of 1970.
    pub fn moved_address() -> Notice {
        let alert = AlertRecord {
            key: "address_moved/default/10.0.0.1/lb2/5000".into(),
            event: "address_moved".into(),
            subject: "10.0.0.1".into(),
            message: "10.0.0.1 has moved from lb1 to lb2".into(),
            time_ms: 5000,
            is_delivered: false,
        };
        Notice::new(&alert, "prod", "https://n1:2027")
    }

    /// A finding about a commit with this title from the fifth second on, and its end, which is noticed at the 60th.
    pub fn stopped_rollout(title: &str) -> [Notice; 2] {
        let found = Found::new(&codes::ROLLOUT_STOPPED, "r7 of default has stopped").about_revision("default", 7);
        let findings = [Tracked { found, since_ms: 5000, is_established: true, silence: None }];
        let mut current = conditions::of_findings(findings.iter(), &[AlertEvent::Finding].into());
        let (key, condition) = current.pop_first().expect("a condition");
        let begun = AlertRecord {
            key,
            event: condition.event.as_str().to_owned(),
            subject: condition.subject,
            message: condition.message,
            time_ms: 5000,
            is_delivered: false,
        };
        let ended = conditions::end_of(&begun, 60_000).expect("a finding has an end");
        let (repo, revision) = revision_in(&begun.subject).expect("the subject names the revision");
        let commit = Commit { repo, revision, title: title.into(), author: "Ann".into(), pushed_by: "ci".into() };
        [begun, ended]
            .map(|alert| Notice { commits: vec![commit.clone()], ..Notice::new(&alert, "prod", "https://n1:2027") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(key: &str) -> AlertRecord {
        AlertRecord {
            key: key.into(),
            event: "finding".into(),
            subject: String::new(),
            message: String::new(),
            time_ms: 5,
            is_delivered: false,
        }
    }

    #[test]
    fn id_depends_on_every_alert_of_a_message() {
        let mut notice = Notice::new(&alert("a"), "prod", "");
        notice.add_others(&alert("a"), &[]);
        assert_eq!(notice.id, "msg_548cd5222b5812191e0daa4dd0df6562", "as released");
        notice.add_others(&alert("a"), &[alert("b")]);
        assert_eq!(notice.id, "msg_65fbec1e29654275429766e18eb56eed");
    }
}
