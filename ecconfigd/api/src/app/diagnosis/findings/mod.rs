//! Findings: their [`codes`], since when each holds, which are silenced, and who may see their details.
//! [`crate::app::diagnosis`] decides which there are.
//!
//! Invariant: every caller learns the code, the node and the time of every finding, as from `/metrics`. So no account
//! is shown a good state because it may not see the bad one.

pub mod codes;
pub(crate) mod episodes;
pub(crate) mod lines;
pub(crate) mod replacement;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use config_documents::schema::outbound::AlertEvent;
use ec_wire::diagnosis::{ClusterFinding, Silence};
use ec_wire::text::{printable, shell_word};
use ec_wire::{AccountRole, MemberState};
use ecconfigd_replica::entry::{NodeName, RepoName, Selector, SilenceRecord, rfc3339};
use tokio::sync::watch;

use self::codes::{Audience, Kind};
use self::lines::LineSearch;
pub(crate) use self::tracker::Tracker;
use crate::accounts::{Action, Caller, authorize};

/// Texts come from nodes, and a diagnosis may have thousands.
const MAX_CHARS: usize = 500;
/// The daemons notice a closed port within so long of each other, each with its own timeouts.
pub(crate) const SAME_OUTAGE_MS: u64 = 60 * 1000;

/// What this server has diagnosed.
#[derive(Default)]
pub(crate) struct Board {
    /// Held during a diagnosis, so that an older one never replaces a newer one.
    pub tracker: tokio::sync::Mutex<Tracker>,
    pub survey: Mutex<Survey>,
    pub latest: watch::Sender<Option<Arc<Diagnosis>>>,
    /// Whether the last reload of `ecconfigd.toml` has failed.
    pub has_refused_settings: AtomicBool,
    /// Why alerts do not arrive.
    pub webhook_failure: Mutex<Option<String>>,
    /// Why this server's last heartbeat has not arrived.
    pub heartbeat_failure: Mutex<Option<String>>,
    /// Of the last round.
    pub counting_gaps: Mutex<CountingGaps>,
}

/// By subcluster and series: until when, by the cluster clock, an alarm looks back on a time in which lines could not
/// be counted.
pub(crate) type CountingGaps = BTreeMap<String, u64>;

/// What the servers last answered about themselves.
#[derive(Debug, Clone, Default)]
pub(crate) struct Survey {
    pub members: Vec<MemberState>,
    /// The sync times and round trips of those that have answered.
    pub measured: BTreeMap<String, ecconfigd_replica::timing::Measurements>,
    /// How far the clock of each was ahead of this server's when it last answered.
    pub clock_leads_ms: BTreeMap<String, i64>,
    /// When a handshake with an address last failed for the dates of a certificate.
    pub date_refusals: BTreeMap<IpAddr, Instant>,
    /// The verdicts on the disk and replica of each.
    pub checkups: BTreeMap<String, Verdicts>,
    /// The parts of the audit log that no server has.
    pub audit_gaps: Option<String>,
}

/// The results of checks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Verdicts {
    pub found: Vec<Found>,
    pub passed: Vec<Passed>,
    /// Nodes about which nothing is known now. Their findings do not end.
    pub unobserved: BTreeSet<String>,
    /// Nodes and codes whose last verdict stands, as while a node tries an update again, or its daemon is down.
    pub undecided: BTreeSet<(String, &'static str)>,
    /// For the next round.
    pub counting_gaps: CountingGaps,
}

#[derive(Debug, Clone)]
pub(crate) struct Passed {
    pub node: String,
    pub check: &'static str,
    pub message: String,
}

impl Verdicts {
    pub fn add(&mut self, found: Found) {
        self.found.push(found);
    }

    pub fn defer(&mut self, node: &str, kinds: impl IntoIterator<Item = &'static Kind>) {
        self.undecided.extend(kinds.into_iter().map(|kind| (node.to_owned(), kind.code)));
    }

    pub fn pass(&mut self, node: &str, check: &'static str, message: impl Into<String>) {
        self.passed.push(Passed { node: node.to_owned(), check, message: message.into() });
    }
}

/// A finding as a rule makes it. Code, node and subject identify it.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub kind: &'static Kind,
    pub node: Option<String>,
    pub subject: String,
    pub message: String,
    /// The repository that it is about, and a revision of it.
    pub revision: Option<(String, u64)>,
    pub event: Option<NamedEvent>,
    /// More precise than the remedy of its kind.
    pub own_remedy: Option<String>,
    /// The lines that it is about.
    pub lines: Option<LineSearch>,
}

/// The webhook's event for a kind of finding that has one of its own.
#[derive(Debug, Clone)]
pub(crate) struct NamedEvent {
    pub event: AlertEvent,
    pub subject: String,
    pub message: String,
}

impl Found {
    pub fn new(kind: &'static Kind, message: impl AsRef<str>) -> Self {
        let message = one_line(message.as_ref());
        Self {
            kind,
            node: None,
            subject: String::new(),
            message,
            revision: None,
            event: None,
            own_remedy: None,
            lines: None,
        }
    }

    pub fn on(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }

    pub fn about(self, subject: impl AsRef<str>) -> Self {
        Self { subject: one_line(subject.as_ref()), ..self }
    }

    pub fn about_revision(self, repo: &str, revision: u64) -> Self {
        Self { revision: Some((repo.to_owned(), revision)), ..self.about(format!("{repo}:r{revision}")) }
    }

    /// For a finding that outlasts revisions. Its remedy has no `{REV}`.
    pub fn about_repo(self, repo: &str) -> Self {
        self.about_revision(repo, 0).about(repo)
    }

    pub fn sent_as(self, event: AlertEvent, subject: &str, message: &str) -> Self {
        let event = NamedEvent { event, subject: subject.to_owned(), message: one_line(message) };
        Self { event: Some(event), ..self }
    }

    pub fn id(&self) -> String {
        format!("{}/{}/{}", self.kind.code, self.node.as_deref().unwrap_or_default(), self.subject)
    }

    /// The finding with this [id](Self::id), without its facts. `None` for a code of a later release.
    pub fn of_id(id: &str) -> Option<Self> {
        let (code, rest) = id.split_once('/')?;
        let (node, subject) = rest.split_once('/')?;
        let found = Self::new(codes::by_code(code)?, "").about(subject);
        Some(if node.is_empty() { found } else { found.on(node) })
    }

    /// Only plain words get into a command, because a node chooses some of them.
    pub fn remedy(&self) -> String {
        let (repo, revision) = self.revision.as_ref().map(|(repo, number)| (repo, format!("r{number}"))).unzip();
        let values = [
            ("NODE", self.node.as_ref()),
            ("SUBJECT", Some(&self.subject)),
            ("REPO", repo),
            ("REV", revision.as_ref()),
        ];
        let mut remedy = self.kind.remedy.to_owned();
        for (name, value) in values {
            let plain = value.filter(|value| shell_word(value) == **value && !value.starts_with('-'));
            remedy = remedy.replace(&format!("{{{name}}}"), plain.map_or(name, String::as_str));
        }
        remedy
    }

    /// A node's silence also covers what others report about that node.
    fn matches(&self, Selector { code, node, subject }: &Selector) -> bool {
        let is_about =
            |node: &str| self.node.as_deref() == Some(node) || (self.kind.peer.is_some() && self.subject == node);
        code.as_ref().is_none_or(|code| code == self.kind.code)
            && node.as_ref().is_none_or(|node| is_about(node.as_str()))
            && subject.as_ref().is_none_or(|subject| *subject == self.subject)
    }

    fn is_visible_to(&self, caller: &Caller) -> bool {
        let may = |action: Action<'_>| authorize(caller, action).is_ok();
        let node = self.node.as_ref().and_then(|node| node.parse::<NodeName>().ok());
        let repo = self.revision.as_ref().and_then(|(repo, _)| repo.parse::<RepoName>().ok());
        match (self.kind.topic.audience, node, repo) {
            (Audience::All, ..) => true,
            // Root of a server, whose `eccfg` reads as the node.
            _ if caller.is_server() => true,
            (Audience::Administrators, ..) => may(Action::ManageNodes),
            (Audience::Readers, Some(node), _) => may(Action::ReadReports(&node)),
            (Audience::Readers, None, Some(repo)) => may(Action::Read(&repo)),
            (Audience::Readers, None, None) => may(Action::Command(AccountRole::Reader)),
        }
    }
}

/// The repository and the revision in a subject that [`Found::about_revision`] has made.
pub(crate) fn revision_in(subject: &str) -> Option<(RepoName, u64)> {
    let (repo, number) = subject.split_once(":r")?;
    Some((repo.parse().ok()?, number.parse().ok()?))
}

/// Whether one of the silences covers a finding that is known only from its alert.
pub(crate) fn is_silenced(finding: &ClusterFinding, silences: &[SilenceRecord]) -> bool {
    let Some(kind) = codes::by_code(&finding.code) else { return false };
    let found = Found { node: finding.node.clone(), ..Found::new(kind, "").about(&finding.subject) };
    silences.iter().any(|silence| found.matches(&silence.selector))
}

/// The first line of a text, shortened and without control characters.
pub(crate) fn one_line(text: &str) -> String {
    printable(&text.trim().lines().next().unwrap_or_default().chars().take(MAX_CHARS).collect::<String>())
}

/// A finding with its history.
#[derive(Debug, Clone)]
pub(crate) struct Tracked {
    pub found: Found,
    pub since_ms: u64,
    /// It has lasted long enough to be recorded and sent.
    pub is_established: bool,
    pub silence: Option<SilenceRecord>,
}

impl Tracked {
    pub fn api(&self) -> ClusterFinding {
        let Found { kind, node, subject, message, .. } = &self.found;
        ClusterFinding {
            code: kind.code.to_owned(),
            title: kind.title.to_owned(),
            check: kind.topic.check.to_owned(),
            level: kind.level,
            node: node.clone(),
            subject: subject.clone(),
            message: message.clone(),
            since: rfc3339(self.since_ms),
            remedy: self.found.own_remedy.clone().unwrap_or_else(|| self.found.remedy()),
            silenced: self.silence.as_ref().map(silence),
            hidden: false,
            link: self.found.lines.as_ref().map(|lines| lines.link(self.since_ms)),
        }
    }

    pub fn as_seen_by(&self, caller: &Caller) -> ClusterFinding {
        let finding = self.api();
        if self.found.is_visible_to(caller) {
            return finding;
        }
        ClusterFinding {
            subject: String::new(),
            message: "the details are hidden from your account".into(),
            remedy: "Ask an administrator to run `eccfg doctor`.".into(),
            silenced: finding.silenced.map(|silence| Silence { subject: None, reason: "hidden".into(), ..silence }),
            hidden: true,
            link: None,
            ..finding
        }
    }
}

pub(crate) fn silence(SilenceRecord { selector, until_ms, reason, by }: &SilenceRecord) -> Silence {
    Silence {
        code: selector.code.clone(),
        node: selector.node.as_ref().map(ToString::to_string),
        subject: selector.subject.clone(),
        until: rfc3339(*until_ms),
        reason: reason.clone(),
        by: by.clone(),
    }
}

/// The state of the cluster at one moment.
#[derive(Debug, Default)]
pub(crate) struct Diagnosis {
    pub findings: Vec<Tracked>,
    pub passed: Vec<Passed>,
    pub unobserved: BTreeSet<String>,
    /// The ids of the findings that have not ended. Some have just vanished, were replaced, or cannot be observed.
    pub open: BTreeSet<String>,
    /// When each finding has ended whose record still exists.
    pub ended: BTreeMap<String, u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_take_only_plain_words() {
        let remedy = |subject| Found::new(&codes::ADDRESS_UNOWNED, "").about(subject).remedy();
        assert!(remedy("2001:db8::1").contains("`duravip explain 2001:db8::1`"));
        for subject in ["x; reboot", "x` and `reboot", "--help", "{NODE}", ""] {
            assert!(remedy(subject).contains("`duravip explain SUBJECT`"), "{subject}");
        }
    }

    #[test]
    fn silence_of_node_covers_reports_about_it() {
        let web = Selector { code: None, node: Some("web".parse().unwrap()), subject: None };
        assert!(Found::new(&codes::NODE_SILENT, "").on("web").matches(&web));
        assert!(Found::new(&codes::CIDR_NODE_SILENT, "").on("n1").about("web").matches(&web));
        assert!(!Found::new(&codes::SERVICE_FAILING, "").on("n1").about("web").matches(&web));
    }
}
