//! What a tree means for a node.
//!
//! ```text
//! Planner::new(tree).plan(&node)               -> Plan       what the node gets
//! Change::new(before, after, paths).diff(&node) -> PlanDiff   what a change does to that
//! ```
//!
//! Every other answer is a function of these two values. The [`gate`] asks whether the changed plans can be made.
//! [`control`] decides who may make a difference. A [`preview`] prints a plan or a difference, and the agent installs
//! a plan.
//!
//! Invariants:
//! * A plan depends on nothing but the tree and the [`NodeSpec`]. Servers, agents and the command line get the same.
//! * No other crate reaches the renderer of templates.
//! * A secret is a placeholder. Only [`PlannedFile::reveal`] takes values.
//!
//! Non-goals: git, accounts, and the machine. Owners stay names here.

pub mod adoption;
mod blocks;
mod change;
mod conflicts;
mod constraints;
pub mod control;
pub mod credentials;
pub mod daemons;
mod diff;
pub mod download_secrets;
pub mod editions;
mod error;
mod file;
pub mod gate;
mod generated;
mod generated_content;
pub mod hand_edits;
mod impact;
pub mod inputs;
mod listing;
pub mod lookup;
mod patterns;
mod plan;
mod planner;
pub mod preview;
pub mod private_keys;
pub mod programs;
pub mod reading;
pub mod rollback;
mod scope;
pub mod secrets;
mod service;
mod service_inputs;
pub mod services;
mod tree;

pub use config_documents::reload;

pub use change::{Change, Comparison};
pub use conflicts::stays_inside;
pub use constraints::Constraint;
pub use diff::{DaemonDiff, FileDiff, PlanDiff, ServiceDiff};
pub use ec_wire::spec::NodeSpec;
pub use error::PlanError;
pub use file::{FileKey, LayerPath, PlannedFile, Usage, executable_mode};
pub use gate::essential::is_essential;
pub use impact::Impact;
pub use patterns::Patterns;
pub use plan::{DaemonPlan, Files as PlannedFiles, Plan, ServicePlan, Settings};
pub use planner::Planner;
pub use scope::{Names, Scope};
pub use service::{Service, complete_bare_directories, declare, declare_directory};
pub use service_inputs::ServiceInputs;

/// The file that decides about the groups of nodes, by its path in a working copy.
pub const CLUSTER_FILE: &str = "global/cluster.toml";

/// What programs need to know about templates, apart from rendering them.
pub mod templates {
    pub use config_templates::{
        ANSIBLE_RULES, Dialect, EXTENSION, Edition, FILE_RULES, LayerFile, Limits, NEWEST_RULES, PlannedContent,
        ROLES_KEY, RULES_FILE, Rules, VARIABLES, WORKER_ARGUMENT, YAML_VARIABLES, end_idle_workers, facts,
        rendered_name, use_workers, yaml,
    };
}

/// Runs a worker for templates and large documents until its parent has gone. The argument is its memory in bytes.
pub fn worker_main(memory_bytes: Option<&std::ffi::OsString>) -> std::process::ExitCode {
    config_templates::worker_main(memory_bytes, gate::perform_job)
}
