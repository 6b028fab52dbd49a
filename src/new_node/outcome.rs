//! What runs after a node's first update, what waits, and what has failed.

use std::collections::BTreeMap;

use ec_daemon::command_line::Failure;
use ec_wire::changes::WORKING_COPY;
use ec_wire::columns::columns;
use ec_wire::remedies::{WOULD_LOAD, WOULD_START};
use ec_wire::report::{HeldService, WARNING_MARK};
use ec_wire::text::{printable, shell_word};
use ec_wire::{FailureCause, NodeFailure, NodeHealth, NodeInfo, ServiceHealth, ServiceState};
use eccfg::local_agent::{AgentStatus, NO_FILES};
use serde::Serialize;

/// The row of a failure that belongs to no single service.
const WHOLE_NODE: &str = "all services";

/// The services by name.
#[derive(Serialize)]
pub(crate) struct Outcome(BTreeMap<String, Service>);

#[derive(Serialize)]
struct Service {
    state: State,
    #[serde(skip_serializing_if = "String::is_empty")]
    reason: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(skip)]
    failure: Option<NodeFailure>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "&'static str")]
enum State {
    Runs,
    /// Its files are in place, and the agent cannot observe whether it runs.
    Installed,
    /// It needs an operator's decision, its files, or another service.
    Waits,
    Failed,
}

impl Outcome {
    pub(super) fn of(info: &NodeInfo, status: &AgentStatus) -> Self {
        let mut services = BTreeMap::new();
        for (name, state) in &status.health {
            services.insert(name.clone(), Service::observed(state));
        }
        for (name, held) in &status.held {
            if name != WORKING_COPY || held.failure.is_some() {
                services.extend(Service::held(held).map(|service| (name.clone(), service)));
            }
        }
        // The agent lists no held services if the whole update has stopped.
        if info.health == Some(NodeHealth::Failed) && status.held.values().all(|held| held.failure.is_none()) {
            let failure = info.failure.clone().unwrap_or_else(|| FailureCause::Other.into());
            let name = failure.service.clone().unwrap_or_else(|| WHOLE_NODE.to_owned());
            for other in services.values_mut() {
                *other = Service::new(State::Waits, "the update has stopped");
            }
            services.insert(name, Service::refused(failure, info.reason.as_deref().unwrap_or_default()));
        }
        for step in status.report.iter().flat_map(|report| &report.steps).filter(|step| step.ok) {
            if let Some(service) = services.get_mut(&step.service) {
                service
                    .warnings
                    .extend(step.output.lines().filter_map(|line| line.strip_prefix(WARNING_MARK)).map(printable));
            }
        }
        Self(services)
    }

    /// Returns a line for each service, and the commands that end the waits.
    pub(crate) fn text(&self, node: &str) -> String {
        if self.0.is_empty() {
            return format!("The repository has no services for {node} yet.");
        }
        let rows: Vec<_> = self.0.iter().map(|(name, service)| vec![printable(name), service.text()]).collect();
        let mut lines = vec![format!("Services of {node}:")];
        lines.extend(indented(&rows));
        for (name, service) in &self.0 {
            lines.extend(service.warnings.iter().map(|warning| format!("warning: {}: {warning}", printable(name))));
        }
        lines.extend(self.choices(node));
        if self.refused_for(FailureCause::Unreviewed).next().is_some() {
            lines.push(format!("Read these files, then run `eccfg service accept {node}`."));
        }
        lines.join("\n")
    }

    /// A service that waits is no failure.
    pub(crate) fn verdict(&self, node: &str) -> Result<(), Failure> {
        let failed: Vec<_> = self.0.iter().filter(|(_, service)| service.state == State::Failed).collect();
        let Some((_, first)) = failed.first() else { return Ok(()) };
        let names: Vec<String> = failed.iter().map(|(name, _)| printable(name)).collect();
        let hint = match &first.failure {
            Some(failure) => failure.remedy(node),
            None => format!("`eccfg status --node {node}` shows the details"),
        };
        Err(Failure::new(format!("{node} is a node now, but {} failed", names.join(" and "))).hint(hint))
    }

    fn choices(&self, node: &str) -> Vec<String> {
        let waiting: Vec<&NodeFailure> = self.refused_for(FailureCause::Edits).collect();
        if waiting.is_empty() {
            return Vec::new();
        }
        let mut rows =
            vec![vec![format!("eccfg node diff {node}"), "shows how they differ from the repository".into()]];
        for service in waiting.iter().filter_map(|failure| failure.service.as_deref()) {
            rows.push(vec![format!("eccfg adopt {} --node {node}", shell_word(service)), "commits them".into()]);
        }
        rows.push(vec![
            format!("eccfg node discard {node}"),
            "agrees to the update, and saves what it replaces".into(),
        ]);
        let mut lines =
            vec!["This machine's own files stay as they are until you decide, from any machine:".to_owned()];
        lines.extend(indented(&rows));
        for (name, _) in self.0.iter().filter(|(_, service)| service.would_activate_own_files()) {
            lines.push(format!(
                "If you agree, {} starts with files that it has not loaded yet. No rollback can undo that.",
                printable(name)
            ));
        }
        lines
    }

    fn refused_for(&self, cause: FailureCause) -> impl Iterator<Item = &NodeFailure> {
        self.0.values().filter_map(|service| service.failure.as_ref()).filter(move |failure| failure.cause == cause)
    }
}

impl Service {
    fn new(state: State, reason: &str) -> Self {
        Self {
            state,
            reason: reason.lines().next().unwrap_or_default().to_owned(),
            warnings: Vec::new(),
            failure: None,
        }
    }

    fn observed(found: &ServiceState) -> Self {
        let reason = found.reason.as_deref().unwrap_or_default();
        let state = match found.state {
            ServiceHealth::Healthy => State::Runs,
            ServiceHealth::Failing => State::Failed,
            ServiceHealth::Unknown if reason == NO_FILES => State::Waits,
            ServiceHealth::Unknown => State::Installed,
        };
        Self::new(state, reason)
    }

    /// `None` if it only runs later revisions than the others.
    fn held(held: &HeldService) -> Option<Self> {
        match (&held.failure, &held.behind) {
            (Some(failure), _) => Some(Self::refused(failure.clone(), &held.reason)),
            (None, Some(other)) => Some(Self::new(State::Waits, &format!("it needs {other}"))),
            (None, None) => None,
        }
    }

    fn refused(failure: NodeFailure, reason: &str) -> Self {
        let needs_decision = matches!(failure.cause, FailureCause::Edits | FailureCause::Unreviewed);
        let state = if needs_decision { State::Waits } else { State::Failed };
        // The row begins with these words already.
        let reason = reason.split_once(" waits, because ").map_or(reason, |(_, cause)| cause);
        Self { failure: Some(failure), ..Self::new(state, reason) }
    }

    fn would_activate_own_files(&self) -> bool {
        self.reason.contains(WOULD_LOAD) || self.reason.contains(WOULD_START)
    }

    fn text(&self) -> String {
        let state: &str = self.state.into();
        if self.reason.is_empty() { state.to_owned() } else { format!("{state}: {}", printable(&self.reason)) }
    }
}

impl From<State> for &'static str {
    fn from(state: State) -> Self {
        match state {
            State::Runs => "runs",
            State::Installed => "installed",
            State::Waits => "waits",
            State::Failed => "failed",
        }
    }
}

fn indented(rows: &[Vec<String>]) -> impl Iterator<Item = String> {
    columns(rows).into_iter().map(|line| format!("    {line}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ec_wire::remedies::WOULD_REPLACE;

    use super::*;

    fn waiting(name: &str, why: &str) -> (String, Service) {
        let failure = serde_json::from_value(serde_json::json!({ "cause": "edits", "service": name })).unwrap();
        (name.to_owned(), Service::refused(failure, &format!("{name} waits, because {why} file /etc/{name}")))
    }

    #[test]
    fn choices_warn_only_of_unloaded_files() {
        let outcome = Outcome([waiting("blog", WOULD_LOAD), waiting("web", WOULD_REPLACE)].into());
        let warning = "If you agree, blog starts with files that it has not loaded yet. No rollback can undo that.";
        assert_eq!(outcome.choices("n1").last().unwrap(), warning);
    }
}
