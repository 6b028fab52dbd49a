//! Presents the findings of the diagnosis. No page decides by itself what is wrong.

use ec_daemon::client::escape;
use ec_wire::Level;
use ec_wire::diagnosis::{ClusterFinding, grouped};
use ec_wire::remedies::offered_revert;
use ecconfigd_api::app::diagnosis::findings::codes::DAEMON_DOWN;
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Html, html};

use super::parts::{Concern, Tone, names};
use super::visit::Visit;

/// Each daemon, the check that its findings belong to, and its page.
const DAEMONS: [(&str, &str, &str); 3] =
    [("duravip", "addresses", "/addresses"), ("logd", "logs", "/logs"), ("cidr", "blocks", "/counters")];

/// A browser asks again soon. A program sees an answer once, and gets a fresh one.
pub(super) async fn read(visit: &Visit) -> Result<Vec<ClusterFinding>, ApiError> {
    visit.get(&format!("/api/v1/findings?fresh={}", visit.wants_json())).await
}

/// The worst first. The same on many nodes is one concern.
pub(super) fn concerns<'a>(findings: impl IntoIterator<Item = &'a ClusterFinding>) -> Vec<Concern> {
    grouped(findings).iter().filter_map(|group| concern(group)).collect()
}

fn concern(group: &[&ClusterFinding]) -> Option<Concern> {
    let first = group.first()?;
    let places = group.iter().map(|finding| finding.node.as_deref().unwrap_or(&finding.subject));
    let places: Vec<&str> = places.filter(|place| !place.is_empty()).collect();
    let (tone, remedy) = match &first.silenced {
        Some(silence) => {
            (Tone::Plain, format!("Silenced by {} until {}: {}", silence.by, silence.until, silence.reason))
        }
        None if first.level == Level::Bad => (Tone::Bad, first.remedy.clone()),
        None => (Tone::Warn, first.remedy.clone()),
    };
    let blamed = offered_revert(&remedy);
    Some(Concern {
        tone,
        what: if places.is_empty() { first.title.clone() } else { format!("{}: {}", first.title, names(&places)) },
        why: first.message.clone(),
        remedy,
        link: link(first, group.len()),
        code: first.code.clone(),
        since: group.iter().map(|finding| &finding.since).min()?.clone(),
        nodes: group.iter().filter_map(|finding| finding.node.clone()).collect(),
        blamed,
    })
}

/// The page that shows the most about so many findings of one kind.
fn link(finding: &ClusterFinding, count: usize) -> String {
    if let Some(lines) = &finding.link {
        return lines.clone();
    }
    let daemon = DAEMONS.iter().find(|(_, check, _)| *check == finding.check).filter(|_| !finding.hidden);
    match (daemon, &finding.node) {
        (Some((_, _, page)), _) => (*page).to_owned(),
        (None, Some(node)) if count == 1 => format!("/nodes/{}", escape(node)),
        (None, Some(_)) => "/nodes".into(),
        (None, None) if finding.check == "rollout" => "/rollouts".into(),
        (None, None) => "#servers".into(),
    }
}

/// The findings that a page is about.
#[derive(Debug, Default)]
pub(super) struct Notices {
    findings: Vec<ClusterFinding>,
    /// The page's daemon is down on every node that needs it.
    is_down_everywhere: bool,
}

impl Notices {
    pub(super) async fn of_program(visit: &Visit, program: &str) -> Self {
        let check = DAEMONS.iter().find(|(daemon, ..)| *daemon == program).map(|(_, check, _)| *check);
        let mut findings = read(visit).await.unwrap_or_default();
        findings.retain(|finding| finding.subject == program || Some(finding.check.as_str()) == check);
        let down = findings.iter().filter(|finding| finding.code == DAEMON_DOWN.code).count();
        let is_down_everywhere = down > 0
            && visit.nodes().await.is_ok_and(|nodes| {
                nodes.iter().filter(|node| node.needs.iter().any(|daemon| daemon == program)).count() == down
            });
        Self { findings, is_down_everywhere }
    }

    /// Those about the node's daemons. Its page has the others from its reports and from the examination.
    pub(super) async fn of_node(visit: &Visit, node: &str) -> Self {
        let of_daemon = |check: &str| check == "daemons" || DAEMONS.iter().any(|(_, its, _)| *its == check);
        let mut findings = read(visit).await.unwrap_or_default();
        findings.retain(|finding| finding.node.as_deref() == Some(node) && of_daemon(&finding.check));
        Self { findings, is_down_everywhere: false }
    }

    /// Why there is nothing to show, if no node answers: to ask them again would only take time.
    pub(super) fn nothing(&self) -> Option<ApiError> {
        let down = self.findings.iter().find(|finding| self.is_down_everywhere && finding.code == DAEMON_DOWN.code)?;
        let detail = format!("{} does not answer on any node", down.subject);
        Some(ApiError::new(Code::NotPossible, detail).hint(down.remedy.clone()))
    }

    /// Whether one of them says that this program is down.
    pub(super) fn name(&self, program: &str) -> bool {
        self.findings.iter().any(|finding| finding.code == DAEMON_DOWN.code && finding.subject == program)
    }

    pub(super) fn show(&self) -> Html {
        html! { @for concern in concerns(&self.findings) { (concern.notice()) } }
    }
}
