//! The form of a report in which [`Report`]'s fields are lines in the output of steps that are no commands.
//!
//! Reports that the servers stored before cluster version 4 have it, and so does the agent's record on disk. The lists
//! of nodes use its steps for directories and for rolled back revisions. This module alone reads and writes it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Head, NodeFailure, NodeReport, ServiceState, StepReport};
use crate::report::{Report, RolledBack};
use crate::spec::{Declarations, DeclaredBy, DeclaredService, InstalledDirectory};

/// The name of a step that is no command: the node has heard no leader, and has taken unconfirmed revisions back by
/// itself. Each line of its output is `REPOSITORY REVISION`.
pub const WENT_BACK_STEP: &str = "went-back";

/// The name of a step that is no command: its output lists the directories of the layers that the node's services install.
/// [`StepReport::installs`] makes it, and [`NodeReport::installs`] reads it.
pub const INSTALLS_STEP: &str = "installs";

/// Begins a line of that output that names a directory whose files can run commands.
const RUNS_COMMANDS: &str = "…runs commands: ";

/// Begin the lines of a declaration.
const FROM: &str = "…from: ";
const PATH: &str = "…path: ";
const DATA: &str = "…data: ";
const FILES: &str = "…files: ";
const CONTROLLED: &str = "…controlled";
const ORIGIN: &str = "…origin: ";
/// Begins the line of a [`Fact`].
const FACT: &str = "…fact: ";
/// The service of the steps that are about the whole node. No declared service has a space in its name.
const WHOLE_NODE: &str = "working copy";

/// The exit status of a step whose program was not found, as in shells.
pub const NOT_FOUND_STATUS: i32 = 127;

/// A typed part of an agent's report. Of two about the same thing, the later one counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Fact {
    /// The accepted revisions. A healthy report is about them, and need not say so.
    Runs(BTreeMap<String, Head>),
    Service(String, ServiceState),
    /// Without it, the cause is the first command that has failed.
    Failure(NodeFailure),
}

impl From<Fact> for StepReport {
    fn from(fact: Fact) -> Self {
        let json = serde_json::to_string(&fact).expect("its maps have strings as keys");
        Self::remark(WHOLE_NODE, INSTALLS_STEP, format!("{FACT}{json}"))
    }
}

/// What a service of a node uses of the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceDeclaration {
    pub name: String,
    /// The directories of the layers that it installs.
    pub installs: Vec<String>,
    /// Patterns for the paths of the working copy that it reads.
    pub paths: Vec<String>,
    /// Patterns for the names that it installs, by directory. Of other directories it installs everything.
    pub files: BTreeMap<String, Vec<String>>,
    /// Changing its plan needs the `control` permission, …
    pub runs_commands: bool,
    /// … apart from the files with these patterns.
    pub data: Vec<String>,
    pub origin: ServiceOrigin,
}

/// What has declared a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceOrigin {
    /// `agent.toml`.
    #[default]
    Machine,
    /// `services.toml`.
    Repository,
    /// It stands for whatever `services.toml` declares: the machine is managed, and its system has these names.
    Consent(Vec<String>),
}

impl StepReport {
    /// The step that names the directories of the layers whose files the node's services install: the `from`
    /// of every `install` in `agent.toml`. `None` if there are none. Every report of an agent has it, so that
    /// the gate knows for whom it renders.
    pub fn installs<'a>(directories: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let directories: BTreeSet<&str> = directories.into_iter().collect();
        let output = directories.into_iter().collect::<Vec<_>>().join("\n");
        let (service, step) = ("working copy".to_owned(), INSTALLS_STEP.to_owned());
        (!output.is_empty()).then_some(Self { service, step, ok: true, exit: None, duration_ms: 0, output })
    }

    /// Marks directories of [`StepReport::installs`] whose files can run commands.
    #[must_use]
    pub fn with_commands<'a>(mut self, directories: impl IntoIterator<Item = &'a str>) -> Self {
        for directory in directories.into_iter().collect::<BTreeSet<&str>>() {
            self.output.push_str(&format!("\n{RUNS_COMMANDS}{directory}"));
        }
        self
    }

    /// The step that declares a service.
    pub fn declaring(service: &ServiceDeclaration) -> Self {
        let installs = service.installs.iter().map(|from| format!("{FROM}{from}"));
        let paths = service.paths.iter().map(|pattern| format!("{PATH}{pattern}"));
        let data = service.data.iter().map(|pattern| format!("{DATA}{pattern}"));
        let files = (!service.files.is_empty()).then(|| format!("{FILES}{}", serde_json::json!(service.files)));
        let controlled = service.runs_commands.then(|| CONTROLLED.to_owned());
        let origin = (service.origin != ServiceOrigin::Machine)
            .then(|| format!("{ORIGIN}{}", serde_json::json!(service.origin)));
        // Servers cut the beginning of a long output, so what takes protection away comes first.
        let output = data
            .chain(files)
            .chain(installs)
            .chain(paths)
            .chain(controlled)
            .chain(origin)
            .collect::<Vec<_>>()
            .join("\n");
        Self::remark(&service.name, INSTALLS_STEP, output)
    }

    /// The step that names the revisions which the node has taken back by itself; `None` without any.
    pub fn went_back<'a>(revisions: impl IntoIterator<Item = &'a (String, u64)>) -> Option<Self> {
        let lines: Vec<String> = revisions.into_iter().map(|(repo, revision)| format!("{repo} {revision}")).collect();
        (!lines.is_empty()).then(|| Self::remark(WHOLE_NODE, WENT_BACK_STEP, lines.join("\n")))
    }

    /// True for a step of [`StepReport::declaring`].
    pub fn is_declaration(&self) -> bool {
        self.step == INSTALLS_STEP && self.service != WHOLE_NODE
    }

    /// True for a step that carries a [`Fact`].
    pub fn is_fact(&self) -> bool {
        self.step == INSTALLS_STEP && self.output.starts_with(FACT)
    }

    /// True for a step whose lines [`Report`] has as fields.
    pub fn is_old_form(&self) -> bool {
        self.step == INSTALLS_STEP || self.step == WENT_BACK_STEP
    }

    /// True for a command that was not run. Its output says why.
    pub fn is_skipped(&self) -> bool {
        self.is_command() && self.ok && self.exit.is_none() && !self.output.is_empty()
    }

    fn remark(service: &str, step: &str, output: String) -> Self {
        Self { service: service.to_owned(), step: step.to_owned(), ok: true, exit: None, duration_ms: 0, output }
    }
}

impl NodeReport {
    /// The files that were edited by hand, fit for printing.
    pub fn edited_files(&self) -> Vec<String> {
        let steps = self.steps.iter().filter(|step| step.step == crate::EDITS_STEP);
        steps.flat_map(|step| step.output.lines()).map(crate::text::printable).collect()
    }

    /// Those of the installed directories whose files can run commands, sorted.
    pub fn runs_commands(&self) -> Vec<String> {
        let steps = self.steps.iter().filter(|step| step.step == INSTALLS_STEP);
        let marked = steps.flat_map(|step| step.output.lines()).filter_map(|line| line.strip_prefix(RUNS_COMMANDS));
        marked.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }

    /// The directories of the layers whose files the node's services install, sorted: `nginx` for
    /// `<node>/nginx`, `default/nginx` and the others of the search path.
    pub fn installs(&self) -> Vec<String> {
        let steps = self.steps.iter().filter(|step| step.step == INSTALLS_STEP);
        // Servers cut the beginning of a long output and mark the rest of the line.
        let lines = steps.flat_map(|step| step.output.lines()).filter(|line| !line.starts_with('…'));
        // The gate lists them for every commit, so one node's mistake must not reach it.
        let is_plain = |line: &&str| line.split('/').all(|name| !matches!(name, "" | "." | ".."));
        let directories: BTreeSet<&str> = lines.filter(is_plain).collect();
        directories.into_iter().map(str::to_owned).collect()
    }

    /// The facts that this build knows.
    pub fn facts(&self) -> impl Iterator<Item = Fact> {
        let steps = self.steps.iter().filter(|step| step.is_fact());
        steps.filter_map(|step| serde_json::from_str(&step.output[FACT.len()..]).ok())
    }

    /// The services of the node.
    pub fn declarations(&self) -> Vec<ServiceDeclaration> {
        let declaration = |step: &StepReport| {
            let values = |prefix| step.output.lines().filter_map(move |line| line.strip_prefix(prefix));
            let is_plain = |from: &&str| from.split('/').all(|name| !matches!(name, "" | "." | ".."));
            ServiceDeclaration {
                name: step.service.clone(),
                installs: values(FROM).filter(is_plain).map(str::to_owned).collect(),
                paths: values(PATH).map(str::to_owned).collect(),
                files: values(FILES).find_map(|json| serde_json::from_str(json).ok()).unwrap_or_default(),
                runs_commands: values(CONTROLLED).next().is_some(),
                data: values(DATA).map(str::to_owned).collect(),
                origin: values(ORIGIN).find_map(|json| serde_json::from_str(json).ok()).unwrap_or_default(),
            }
        };
        self.steps.iter().filter(|step| step.is_declaration()).map(declaration).collect()
    }

    /// The revisions that the node has taken back by itself, each with its repository.
    pub fn went_back(&self) -> Vec<(String, u64)> {
        let steps = self.steps.iter().filter(|step| step.step == WENT_BACK_STEP);
        let parts = steps.flat_map(|step| step.output.lines()).filter_map(|line| line.split_once(' '));
        parts.filter_map(|(repo, revision)| Some((repo.to_owned(), revision.parse().ok()?))).collect()
    }
}

impl Report {
    /// Takes the lines of the old form out of a report's steps.
    pub fn from_old_form(mut progress: NodeReport) -> Self {
        let facts: Vec<Fact> = progress.facts().collect();
        let mut declarations = Declarations::from(progress.declarations().as_slice());
        add_bare_directories(&mut declarations, &progress);
        let went_back =
            progress.went_back().into_iter().map(|(repo, revision)| RolledBack { repo, revision }).collect();
        progress.steps.retain(|step| !step.is_old_form());
        let mut report = Self {
            progress,
            pins: BTreeMap::new(),
            declarations,
            runs: BTreeMap::new(),
            services: BTreeMap::new(),
            failure: None,
            went_back,
            partial: None,
            probations: BTreeMap::new(),
            update: None,
            daemons: BTreeMap::new(),
            uptime: None,
        };
        for fact in facts {
            match fact {
                Fact::Runs(heads) => report.runs = heads,
                Fact::Failure(failure) => report.failure = Some(failure),
                Fact::Service(name, state) => drop(report.services.insert(name, state)),
            }
        }
        report
    }

    /// Returns the report as the agent stores it: without the declarations and the health of services.
    pub fn to_old_form(&self) -> NodeReport {
        let mut old = self.for_clients();
        if !self.runs.is_empty() {
            old.steps.push(Fact::Runs(self.runs.clone()).into());
        }
        if let Some(failure) = &self.failure {
            old.steps.push(Fact::Failure(failure.clone()).into());
        }
        old
    }

    /// Returns the report as the lists of nodes have it: with the steps for directories and for rolled back revisions.
    pub fn for_clients(&self) -> NodeReport {
        let mut old = self.progress.clone();
        if let Some(installs) = StepReport::installs(self.declarations.directories()) {
            old.steps.push(installs.with_commands(self.declarations.controlled().flat_map(DeclaredService::sources)));
        }
        let revisions: Vec<_> = self.went_back.iter().map(|one| (one.repo.clone(), one.revision)).collect();
        old.steps.extend(StepReport::went_back(&revisions));
        old
    }
}

/// Adds a service for each directory that a report lists without declaring it.
fn add_bare_directories(declarations: &mut Declarations, report: &NodeReport) {
    // The list of a managed node may be that of another tree.
    if declarations.systems.is_some() {
        return;
    }
    let marked = report.runs_commands();
    for from in report.installs() {
        let runs_commands = marked.contains(&from);
        let mut installing = declarations.services.iter().filter(|service| service.sources().any(|own| own == from));
        if !installing.any(|service| service.runs_commands || !runs_commands) {
            declarations.services.push(DeclaredService { runs_commands, ..DeclaredService::of_directory(&from) });
        }
    }
}

impl From<&[ServiceDeclaration]> for Declarations {
    fn from(old: &[ServiceDeclaration]) -> Self {
        let mut declarations = Self::default();
        for service in old {
            match &service.origin {
                ServiceOrigin::Consent(systems) => declarations.systems = Some(systems.clone()),
                _ => declarations.services.push(service.into()),
            }
        }
        declarations
    }
}

impl From<&ServiceDeclaration> for DeclaredService {
    fn from(old: &ServiceDeclaration) -> Self {
        let mut directories = Vec::new();
        for from in &old.installs {
            let files = old.files.get(from).cloned();
            directories.push(InstalledDirectory { from: from.clone(), files, destination: None });
        }
        Self {
            name: old.name.clone(),
            origin: if old.origin == ServiceOrigin::Repository { DeclaredBy::Repository } else { DeclaredBy::Machine },
            directories,
            paths: old.paths.clone(),
            runs_commands: old.runs_commands,
            data: old.data.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn declarations_survive_a_report() {
        let service = ServiceDeclaration {
            name: "web".into(),
            installs: vec!["nginx".into()],
            paths: vec!["*/tls/**".into()],
            files: [("nginx".into(), vec!["*.conf".into()])].into(),
            runs_commands: true,
            data: vec!["html/*".into()],
            origin: ServiceOrigin::Repository,
        };
        let back = [("default".to_owned(), 7)];
        let mut report: NodeReport =
            serde_json::from_str(r#"{"program":"agent","serial":1,"state":"healthy"}"#).unwrap();
        report.steps.extend(StepReport::installs(["nginx"]));
        report.steps.push(StepReport::declaring(&service));
        report.steps.extend(StepReport::went_back(&back));
        let fact = Fact::Service("web".into(), ServiceState { reason: Some("one\ntwo".into()), ..Default::default() });
        report.steps.push(fact.clone().into());
        assert_eq!(report.facts().collect::<Vec<_>>(), [fact]);
        assert_eq!((report.declarations(), report.went_back()), (vec![service], back.to_vec()));
        assert_eq!(report.installs(), ["nginx"]);
        assert!(!report.steps.iter().any(StepReport::is_command));
    }

    #[test]
    fn installed_directories_survive_a_report() {
        let report = |steps: Vec<StepReport>| NodeReport {
            program: "agent".into(),
            serial: 1,
            repos: BTreeMap::new(),
            state: crate::ReportState::Healthy,
            detail: String::new(),
            steps,
            search_path: None,
            version: String::new(),
            time: None,
        };
        let step = StepReport::installs(["postfix", "nginx", "nginx"]).into_iter().collect();
        assert_eq!(report(step).installs(), ["nginx", "postfix"]);
        assert_eq!(StepReport::installs([]), None);
        let marked = StepReport::installs(["app", "units"]).map(|step| step.with_commands(["units"]));
        let marked = report(marked.into_iter().collect());
        assert_eq!(
            (marked.installs(), marked.runs_commands()),
            (vec!["app".into(), "units".into()], vec!["units".into()])
        );
        let mut cut = StepReport::installs(["nginx"]).into_iter().collect::<Vec<_>>();
        cut[0].output.insert_str(0, "…ache\nnginx//\n../nginx\n\n");
        assert_eq!(report(cut).installs(), ["nginx"]);
    }

    #[test]
    fn stored_report_of_the_old_form_is_read() {
        let old = serde_json::json!({"program": "agent", "serial": 3, "state": "failed", "steps": [
            step("working copy", "installs", "nginx\ntls\n…runs commands: nginx\n…runs commands: tls"),
            step("working copy", "went-back", "default 3"),
            step("working copy", "installs", r#"…fact: {"runs":{"default":{"revision":2,"commit":"ab"}}}"#),
            step("web", "installs", "…data: html/*\n…files: {\"nginx\":[\"*.conf\"]}\n…from: nginx\n…from: tls\n\
                                     …controlled\n…origin: \"repository\""),
            step("services.toml", "installs", r#"…origin: {"consent":["debian"]}"#),
        ]});
        let typed = r#"{
            "progress": {"program": "agent", "serial": 3, "state": "failed"},
            "declarations": {"systems": ["debian"], "services": [{
                "name": "web", "origin": "repository", "runs_commands": true, "data": ["html/*"],
                "directories": [{"from": "nginx", "files": ["*.conf"]}, {"from": "tls"}]
            }]},
            "runs": {"default": {"revision": 2, "commit": "ab"}},
            "went_back": [{"repo": "default", "revision": 3}]
        }"#;
        let expected = Report::from_stored(typed.as_bytes()).unwrap();
        assert_eq!(Report::from_stored(old.to_string().as_bytes()), Some(expected));
    }

    #[test]
    fn record_of_an_agent_survives_the_old_form() {
        let json = r#"{
            "progress": {"program": "agent", "serial": 3, "state": "failed"},
            "runs": {"default": {"revision": 2, "commit": "ab"}},
            "went_back": [{"repo": "default", "revision": 3}]
        }"#;
        let mut report = Report::from_stored(json.as_bytes()).unwrap();
        report.failure = Some(crate::FailureCause::WentBack.into());
        let stored = serde_json::to_vec(&report.to_old_form()).unwrap();
        assert_eq!(Report::from_stored(&stored), Some(report));
    }

    fn step(service: &str, name: &str, output: &str) -> StepReport {
        StepReport::remark(service, name, output.to_owned())
    }
}
