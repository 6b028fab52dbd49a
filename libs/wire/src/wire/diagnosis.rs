//! The cluster's diagnosis: what nodes contribute, the findings that the servers make of it, and silences.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::remedies::offered_revert;
use super::symptoms::Symptom;
use super::{DoctorLine, Level};
use crate::units::HumanDuration;

/// More findings of one kind are shown as a group, even if their messages differ.
const SHOWN_SINGLY: usize = 3;

/// Something that needs a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterFinding {
    /// The kind, such as `node-silent`. It does not change between releases.
    pub code: String,
    /// What the code means.
    pub title: String,
    /// The check of `eccfg doctor` that it belongs to.
    pub check: String,
    pub level: Level,
    /// Absent if it is about the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The service, address, log, daemon or revision.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// The facts.
    pub message: String,
    /// When it was first noticed.
    pub since: String,
    /// With commands between backticks.
    pub remedy: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced: Option<Silence>,
    /// The caller may not see its subject, facts and remedy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// For an alert on lines, the path and query of the console's search for these lines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

/// Sorts findings, the worst first. Those that probably have one cause form a group, and each other one is alone.
pub fn grouped<'a>(findings: impl IntoIterator<Item = &'a ClusterFinding>) -> Vec<Vec<&'a ClusterFinding>> {
    let mut kinds: BTreeMap<_, Vec<&ClusterFinding>> = BTreeMap::new();
    for finding in findings {
        let shared_subject = finding.node.as_ref().map(|_| &finding.subject);
        let blamed = offered_revert(&finding.remedy).map(|blamed| (blamed.repo, blamed.revision));
        let kind = (finding.silenced.is_some(), finding.level != Level::Bad, &finding.code, shared_subject, blamed);
        kinds.entry(kind).or_default().push(finding);
    }
    let mut groups = Vec::new();
    for kind in kinds.into_values() {
        if kind.len() > SHOWN_SINGLY || is_same_failure(&kind) {
            groups.push(kind);
        } else {
            groups.extend(kind.into_iter().map(|finding| vec![finding]));
        }
    }
    groups
}

/// Whether findings of one kind are one failure on several nodes. The output of a command may have times and process
/// ids, so the messages of findings that blame a revision are not compared.
fn is_same_failure(kind: &[&ClusterFinding]) -> bool {
    let Some(first) = kind.first() else { return false };
    if first.node.is_none() || first.hidden {
        return false;
    }
    offered_revert(&first.remedy).is_some() || kind.iter().all(|finding| finding.message == first.message)
}

/// A line of `GET /api/v1/doctor`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DoctorEvent {
    #[serde(flatten)]
    pub line: DoctorLine,
    /// Absent for a check that has passed.
    #[serde(flatten)]
    pub details: Option<FindingDetails>,
}

/// The fields of a [`ClusterFinding`] that a [`DoctorLine`] lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingDetails {
    pub code: String,
    pub title: String,
    pub subject: String,
    pub since: String,
    pub remedy: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced: Option<Silence>,
    /// The line's node is only the server that has answered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_cluster: bool,
}

impl From<DoctorLine> for DoctorEvent {
    fn from(line: DoctorLine) -> Self {
        Self { line, details: None }
    }
}

impl DoctorEvent {
    /// The line of a finding in the answer of this server.
    pub fn of(finding: ClusterFinding, server: &str) -> Self {
        let ClusterFinding { code, title, check, level, node, subject, message, since, remedy, silenced, .. } = finding;
        let details = FindingDetails { code, title, subject, since, remedy, silenced, of_cluster: node.is_none() };
        let node = node.unwrap_or_else(|| server.to_owned());
        Self { line: DoctorLine::Finding { node, check, level, message }, details: Some(details) }
    }

    /// The result of a check, with empty texts for the details that the line lacks. `None` for other lines.
    pub fn into_finding(self) -> Option<ClusterFinding> {
        let DoctorLine::Finding { node, check, level, message } = self.line else { return None };
        let FindingDetails { code, title, subject, since, remedy, silenced, of_cluster } =
            self.details.unwrap_or_default();
        let node = (!of_cluster).then_some(node);
        Some(ClusterFinding {
            code,
            title,
            check,
            level,
            node,
            subject,
            message,
            since,
            remedy,
            silenced,
            hidden: false,
            link: None,
        })
    }
}

/// Findings that are shown, but neither counted nor sent. It covers those that match all of its selectors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Silence {
    pub code: Option<String>,
    pub node: Option<String>,
    pub subject: Option<String>,
    pub until: String,
    pub reason: String,
    /// The account.
    pub by: String,
}

/// Creates a silence, or replaces the one with the same selectors. It needs a code or a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SilenceRequest {
    pub code: Option<String>,
    pub node: Option<String>,
    pub subject: Option<String>,
    /// Such as `2h`; at most `366d`.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub duration: HumanDuration,
    pub reason: String,
}

/// What the programs of a machine say about themselves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Condition {
    /// Random for each start of the agent. Two that take turns belong to two machines.
    pub instance: String,
    /// The machine's host name.
    pub host: String,
    pub daemons: BTreeMap<String, DaemonState>,
    pub symptoms: Vec<Symptom>,
}

/// Whether a daemon answers on its control socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DaemonState {
    Running,
    Stopped,
    /// It accepts a connection, and does not answer.
    Hanging,
    /// It cannot be asked, or does not know the question.
    #[serde(other)]
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlamedRevision;
    use crate::remedies::revert_command;

    /// The nodes of each group. A finding is given as its message, and the revision that it blames.
    fn groups_of(given: &[(&str, Option<u64>)]) -> Vec<String> {
        let mut findings = Vec::new();
        for (number, (message, revision)) in given.iter().enumerate() {
            let line = DoctorLine::Finding {
                node: number.to_string(),
                check: "services".into(),
                level: Level::Bad,
                message: (*message).to_owned(),
            };
            let blamed = revision.map(|revision| BlamedRevision { repo: "default".into(), revision });
            let remedy = blamed.as_ref().map(revert_command).unwrap_or_default();
            findings.push(ClusterFinding { remedy, ..DoctorEvent::from(line).into_finding().unwrap() });
        }
        let mut groups = Vec::new();
        for group in grouped(&findings) {
            groups.push(group.iter().filter_map(|finding| finding.node.as_deref()).collect::<String>());
        }
        groups
    }

    #[test]
    fn same_failure_on_several_nodes_is_one_group() {
        assert_eq!(groups_of(&[("down", None), ("down", None)]), ["01"]);
        assert_eq!(groups_of(&[("down", None), ("slow", None)]), ["0", "1"]);
        assert_eq!(groups_of(&[("pid 7", Some(5)), ("pid 8", Some(5))]), ["01"]);
        assert_eq!(
            groups_of(&[("down", Some(5)), ("down", Some(6)), ("down", Some(5)), ("down", None)]),
            ["3", "02", "1"]
        );
    }
}
