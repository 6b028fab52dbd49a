//! What `eccfg doctor` finds: disks, certificates, clocks, replicas, and how each node is doing.
//!
//! An examination asks all servers and compares their replicas, which may take seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use cluster::api::{DoctorLine, Level};
use cluster::client::escape;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::diagnosis::{self, Cause};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::coarse;
use futures::StreamExt as _;
use maud::{Markup, html};
use serde::Serialize;

use super::frame::{Page, Section};
use super::latest::{Age, Dated};
use super::parts::{Concern, Tone, badge, names};
use super::visit::Visit;

/// Nodes on the page, those with problems first.
const SHOWN: usize = 300;
/// What is found changes slowly. After this time a page says how old it is.
pub(super) const EXAMINED: Duration = Duration::from_secs(30);
const AGE: Age = Age { fresh: Duration::from_secs(20), outdated: Duration::from_secs(60), wait: Duration::ZERO };
const AGE_FOR_PROGRAM: Age = Age::for_program(Duration::from_secs(20), Duration::from_secs(10));

/// `None` while the first examination runs.
#[derive(Serialize)]
#[serde(transparent)]
struct Examination {
    findings: Option<Arc<Vec<Finding>>>,
    #[serde(skip)]
    age: Duration,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Finding {
    pub(super) node: String,
    pub(super) check: String,
    level: Level,
    message: String,
    #[serde(skip)]
    cause: Option<Cause>,
}

pub(super) async fn page(visit: Visit) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::ManageNodes)?;
    if visit.wants_json() {
        let findings = Some(Arc::new(examine(&visit).await?));
        return Ok(visit.show(&Examination { findings, age: Duration::ZERO }));
    }
    let latest = latest_findings(&visit).await;
    let age = latest.as_ref().map(|latest| latest.age).unwrap_or_default();
    Ok(visit.show(&Examination { findings: latest.map(|latest| latest.answer), age }))
}

/// What the latest examination has found. `None` for accounts that may not see it.
pub(super) async fn latest_findings(visit: &Visit) -> Option<Dated<Vec<Finding>>> {
    authorize(&visit.caller, Action::ManageNodes).ok()?;
    let examiner = visit.clone();
    let age = if visit.wants_json() { &AGE_FOR_PROGRAM } else { &AGE };
    visit.console.examined.read(age, async move { examine(&examiner).await.ok() }).await
}

async fn examine(visit: &Visit) -> Result<Vec<Finding>, ApiError> {
    let events: Vec<_> = diagnosis::examine(visit.console.app.clone(), &visit.caller, false)?.collect().await;
    let findings = events.into_iter().filter_map(|event| match event.line {
        DoctorLine::Finding { node, check, level, message } => {
            Some(Finding { node, check, level, message, cause: event.cause })
        }
        DoctorLine::Progress { .. } | DoctorLine::End { .. } => None,
    });
    Ok(findings.collect())
}

/// What is wrong and nothing else on the overview says. The same on many nodes is one problem. `own` is the server
/// that has examined the others.
pub(super) fn concerns(findings: &[Finding], own: &str) -> Vec<Concern> {
    let mut found: BTreeMap<(Tone, String, &str), Vec<&Finding>> = BTreeMap::new();
    for finding in findings {
        if let Some((what, remedy)) = described(finding, own) {
            found.entry((tone(finding.level), what, remedy)).or_default().push(finding);
        }
    }
    let concern = |((tone, what, remedy), findings): ((Tone, String, &str), Vec<&Finding>)| {
        // A check may find several things on a node.
        let nodes: BTreeSet<&str> = findings.iter().map(|finding| finding.node.as_str()).collect();
        let nodes: Vec<&str> = nodes.into_iter().collect();
        Concern {
            tone,
            what: format!("{what}: {}", names(&nodes)),
            why: Some(causes(&findings)),
            remedy: remedy.to_owned(),
            link: match nodes[..] {
                [node] => format!("/nodes/{}", escape(node)),
                _ => "/examination".into(),
            },
        }
    };
    found.into_iter().map(concern).collect()
}

/// What a finding means, and what helps. `None` for what the overview has from elsewhere.
fn described(finding: &Finding, own: &str) -> Option<(String, &'static str)> {
    let is_bad = finding.level == Level::Bad;
    let (what, remedy) = match finding.check.as_str() {
        _ if finding.level == Level::Ok => return None,
        // Then it is read-only, which is a problem of the server.
        "disk" if is_bad => return None,
        "disk" if finding.cause == Some(Cause::SpaceUnknown) => (
            "It is not known how much disk space is free",
            "See that the disk with the data of `ecconfigd` is mounted there and works: `journalctl -u ecconfigd`.",
        ),
        "disk" => (
            "A disk is nearly full",
            "Free space there, `df -h` names the disk: a server with a full disk accepts no changes.",
        ),
        "certificate" if is_bad => (
            "A certificate has expired",
            "Voting servers renew their own. On other nodes, run `eccfg node enroll --replace` with a new token.",
        ),
        "certificate" => (
            "A certificate was not renewed",
            "The node renews it itself while `eccfg agent` or `ecconfigd` runs there and reaches a server.",
        ),
        "clock" => {
            let remedy = "`timedatectl` says which of them is not synchronized, and `timedatectl set-ntp true` keeps \
                          it right.";
            return Some((format!("Clocks differ from that of {own}"), remedy));
        }
        "backup" => (
            "Backups fail",
            "`[backup]` in `ecconfigd.toml` has their settings. A failed one is repeated after ten minutes.",
        ),
        "audit" => (
            "The audit log has gaps",
            "If a server is off, start it: it may have the entries. `eccfg audit verify` names them.",
        ),
        // Without an answer they cannot be compared, which is a problem of the server.
        "replicas" if finding.cause == Some(Cause::ReplicasDiffer) => (
            "The data of the servers differs",
            "Keep their data directories, and run `eccfg doctor --deep`. One that differs from a majority repairs itself.",
        ),
        _ => return None,
    };
    Some((what.to_owned(), remedy))
}

/// Each node with its message, unless all have the same.
fn causes(findings: &[&Finding]) -> String {
    const SHOWN: usize = 3;
    match findings {
        [first, others @ ..] if others.iter().all(|other| other.message == first.message) => first.message.clone(),
        _ => {
            let shown = findings.iter().take(SHOWN).map(|finding| format!("{}: {}", finding.node, finding.message));
            let more = if findings.len() > SHOWN { "; …" } else { "" };
            shown.collect::<Vec<_>>().join("; ") + more
        }
    }
}

fn tone(level: Level) -> Tone {
    match level {
        Level::Ok => Tone::Good,
        Level::Warn => Tone::Warn,
        Level::Bad => Tone::Bad,
    }
}

impl Page for Examination {
    fn title(&self) -> String {
        "Examination".into()
    }

    fn section(&self) -> Section {
        Section::Nodes
    }

    fn main(&self, _: &Visit) -> Markup {
        // The nodes with problems first.
        let mut nodes: BTreeMap<&str, Vec<&Finding>> = BTreeMap::new();
        for finding in self.findings.iter().flat_map(|findings| findings.iter()) {
            nodes.entry(&finding.node).or_default().push(finding);
        }
        let mut nodes: Vec<_> = nodes.into_iter().collect();
        nodes.sort_by_key(|(_, findings)| findings.iter().map(|finding| tone(finding.level)).min());
        let more = nodes.len().saturating_sub(SHOWN);
        nodes.truncate(SHOWN);
        html! {
            nav.path aria-label="Nodes" { a href="/nodes" { "nodes" } " / " b { "examination" } }
            h1 { "Examination" }
            div #live data-live data-every=(if self.findings.is_some() && self.age < EXAMINED { "20" } else { "1" }) {
                @if self.findings.is_none() { p.empty { "The servers are being examined …" } } @else {
                    @if self.age > EXAMINED { p.quiet { "As it was " (coarse(self.age)) " ago. The servers are being examined." } }
                    table.rows {
                        thead { tr { th { "Node" } th { "Problems" } th { "In order" } } }
                        tbody {
                            @for (node, findings) in nodes {
                                tr {
                                    th scope="row" { a href={ "/nodes/" (escape(node)) } { (node) } }
                                    td { (problems(&findings)) }
                                    td data-label="In order" { (good(&findings)) }
                                }
                            }
                        }
                    }
                }
            }
            @if more > 0 { p.quiet { "and " (more) " more nodes; those with problems are the first" } }
            p.hint { code { "eccfg doctor --deep" } " also reads every object on every server." }
        }
    }
}

/// The findings about one node.
pub(super) fn summary(findings: &[Finding]) -> Markup {
    let findings: Vec<&Finding> = findings.iter().collect();
    html! { (problems(&findings)) @if !good(&findings).is_empty() { (badge(Tone::Good, "in order")) " " (good(&findings)) } }
}

/// What is in order, each check once: how much disk space is free, for how long the certificate is valid, and the names
/// of the other checks.
fn good(findings: &[&Finding]) -> String {
    let is_bad = |check: &str| findings.iter().any(|finding| finding.level != Level::Ok && finding.check == check);
    let good = findings.iter().filter(|finding| finding.level == Level::Ok && !is_bad(&finding.check));
    let words = good.map(|finding| match finding.check.as_str() {
        check @ ("disk" | "certificate") => format!("{check}: {}", finding.message),
        check => check.to_owned(),
    });
    words.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
}

fn problems(findings: &[&Finding]) -> Markup {
    let mut problems = findings.iter().filter(|finding| finding.level != Level::Ok).peekable();
    html! {
        @if problems.peek().is_some() {
            ul.plain { @for finding in problems { li { (badge(tone(finding.level), &finding.check)) " " (finding.message) } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(node: &str, check: &str, level: Level, message: &str) -> Finding {
        Finding { node: node.into(), check: check.into(), level, message: message.into(), cause: None }
    }

    /// Each finding of the examination with the sentence and the remedy that the overview has for it.
    #[test]
    fn every_finding_has_its_remedy() {
        use Level::{Bad, Warn};
        const UNKNOWN_SPACE: &str = "the free space is unknown";
        let cases = [
            ("disk", Warn, "only 70 MiB are free", "A disk is nearly full: n2", "`df -h`"),
            ("disk", Warn, UNKNOWN_SPACE, "It is not known how much disk space is free: n2", "is mounted"),
            ("certificate", Warn, "it expires in 9 hours", "A certificate was not renewed: n2", "reaches a server"),
            ("certificate", Bad, "it has expired", "A certificate has expired: n2", "`eccfg node enroll --replace`"),
            ("clock", Bad, "it differs by 70 s", "Clocks differ from that of n1: n2", "`timedatectl set-ntp true`"),
            ("backup", Bad, "no backup was made in time", "Backups fail: n2", "`[backup]`"),
            ("audit", Bad, "entries 1 to 2 are missing", "The audit log has gaps: n2", "`eccfg audit verify`"),
            (
                "replicas",
                Bad,
                "the state of n2 differs",
                "The data of the servers differs: n2",
                "`eccfg doctor --deep`",
            ),
        ];
        for (check, level, message, what, remedy) in cases {
            let cause = match (check, message) {
                ("disk", UNKNOWN_SPACE) => Some(Cause::SpaceUnknown),
                ("replicas", _) => Some(Cause::ReplicasDiffer),
                _ => None,
            };
            let found = concerns(&[Finding { cause, ..finding("n2", check, level, message) }], "n1");
            let [only] = &found[..] else { panic!("{check}: {found:?}") };
            assert_eq!((only.what.as_str(), only.why.as_deref()), (what, Some(message)));
            assert!(only.remedy.contains(remedy) && only.link == "/nodes/n2", "{only:?}");
        }
        // The overview has them from elsewhere.
        for (check, level) in [("disk", Bad), ("disk", Level::Ok), ("target", Bad), ("ready", Bad), ("replicas", Bad)] {
            assert_eq!(concerns(&[finding("n2", check, level, "n3 does not answer")], "n1"), [], "{check}");
        }
    }

    #[test]
    fn findings_of_many_nodes_are_one_problem() {
        let expired = |node: &str| finding(node, "certificate", Level::Bad, "it has expired");
        let full = |node: &str, free: u8| finding(node, "disk", Level::Warn, &format!("only {free} MiB are free"));
        let found = concerns(&[expired("n1"), full("n1", 70), full("n2", 71), expired("n2")], "n1");
        let shown: Vec<_> = found.iter().map(|concern| (concern.what.as_str(), concern.why.as_deref())).collect();
        assert_eq!(
            shown,
            [
                ("A certificate has expired: n1 and n2", Some("it has expired")),
                ("A disk is nearly full: n1 and n2", Some("n1: only 70 MiB are free; n2: only 71 MiB are free")),
            ]
        );
        assert_eq!(found[0].link, "/examination");
        let differs = |message: &str| Finding {
            cause: Some(Cause::ReplicasDiffer),
            ..finding("n1", "replicas", Level::Bad, message)
        };
        let found = concerns(&[differs("the state of n2 differs"), differs("replicas differ at entry 7")], "n1");
        assert_eq!((&*found[0].what, &*found[0].link), ("The data of the servers differs: n1", "/nodes/n1"));
    }
}
