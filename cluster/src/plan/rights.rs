//! Rights by effect: what a change does to the plans of nodes, whichever files it is made of.

use std::collections::BTreeSet;
use std::time::Instant;

use cluster_api::report::Report;
use cluster_api::spec::{Declarations, DeclaredService, NodeSpec};
use cluster_api::{NodeReport, ServiceDeclaration};
use cluster_documents::{ConfError, Files, FilesError, SearchPath};
pub use cluster_plan::Patterns;
use cluster_plan::control::Verdict;
pub use cluster_plan::control::by_effect::Effect;
use cluster_plan::control::by_effect::{self, Rule};
pub use cluster_plan::control::is_inert;
pub use cluster_plan::reading::Reading;

/// A change of a subcluster's tree, with the paths of a working copy.
#[derive(Clone, Copy)]
pub struct Comparison<'a> {
    pub subcluster: &'a str,
    pub nodes: &'a [Declared<'a>],
    pub before: &'a dyn Files,
    pub after: &'a dyn Files,
    pub changed: &'a BTreeSet<String>,
}

/// A node with the services that it has reported.
#[derive(Clone, Copy)]
pub struct Declared<'a> {
    pub node: &'a str,
    pub services: &'a [ServiceDeclaration],
}

impl<'a> Declared<'a> {
    pub fn controlled(self) -> impl Iterator<Item = &'a ServiceDeclaration> {
        self.services.iter().filter(|service| service.runs_commands)
    }
}

/// The services of an agent's report. A released agent reports only directories, and does not know that all recipes can
/// run commands. Each of its directories is a service without data.
pub fn judged_services(report: &NodeReport) -> Vec<ServiceDeclaration> {
    let mut declarations = Report::from_old_form(report.clone()).declarations;
    cluster_plan::complete_bare_directories(&mut declarations);
    let bare = &declarations.services[declarations.named().count()..];
    report.declarations().into_iter().chain(bare.iter().map(DeclaredService::to_old_form)).collect()
}

impl Comparison<'_> {
    /// Calls a function of the plans with this comparison.
    pub(super) fn apply<T>(self, function: impl FnOnce(cluster_plan::Comparison<'_>) -> T) -> T {
        let Self { subcluster, nodes, before, after, changed } = self;
        let mut specs = Vec::new();
        for declared in nodes {
            specs.push(NodeSpec::new(declared.node, subcluster, Declarations::from(declared.services)));
        }
        function(cluster_plan::Comparison { subcluster, nodes: &specs, before, after, changed })
    }

    pub(super) fn first_objection(self, rules: &[Rule], deadline: Instant) -> Result<Option<Effect>, FilesError> {
        Ok(match self.apply(|comparison| by_effect::judge(rules, comparison, deadline))? {
            Verdict::Free => None,
            Verdict::NeedsControl(effect) => Some(effect),
        })
    }
}

/// The first controlled part of a plan that differs, or may differ. Nothing is rendered after the deadline.
pub fn first_effect(comparison: Comparison<'_>, deadline: Instant) -> Result<Option<Effect>, FilesError> {
    let rules: [Rule; 5] = [
        by_effect::declarations_stay,
        by_effect::read_files_of_commands_stay,
        by_effect::installed_files_of_commands_stay,
        by_effect::controlled_keys_of_daemons_stay,
        by_effect::protecting_lists_stay,
    ];
    comparison.first_objection(&rules, deadline)
}

/// What the author of a change could read through templates.
pub fn check_reading(comparison: Comparison<'_>, may_read: &dyn Fn(&str) -> bool) -> Result<Reading, FilesError> {
    comparison.apply(|comparison| cluster_plan::reading::check_reading(comparison, may_read))
}

/// Which files of a tree the plan of a service is made of. Answers for the nodes of one subcluster.
pub struct Inputs<'a>(cluster_plan::inputs::Inputs<'a>);

impl<'a> Inputs<'a> {
    pub fn new(files: &'a dyn Files, subcluster: &'a str) -> Result<Self, ConfError> {
        Ok(Self(cluster_plan::inputs::Inputs::new(files, subcluster)?))
    }

    pub fn layers(&self, node: &str) -> SearchPath {
        self.0.layers(node)
    }

    /// Those of `paths` that the service's files on a node depend on, apart from its data.
    pub fn controlled(
        &self,
        node: &str,
        service: &ServiceDeclaration,
        paths: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, ConfError> {
        Ok(self.0.controlled(node, &service.into(), paths)?)
    }

    /// The files in the service's directories that it does not install, because its entry names others.
    pub fn left_out(&self, node: &str, service: &ServiceDeclaration) -> Result<BTreeSet<String>, ConfError> {
        Ok(self.0.left_out(node, &service.into())?)
    }
}
