//! The cluster version: a number that says which log operations, record fields, peer methods and document
//! keys every program of a cluster knows.
//!
//! Programs of different builds run together during an upgrade. What a build adds is a [`Feature`] of a
//! version, and is used only once the cluster has reached that version: the leader raises it when all
//! servers, agents and daemons know the next one. Version 1 is the first release, which did not know the
//! number.
//!
//! To add something that former builds do not know: add a [`Feature`], give it [`NEWEST`], or the next number
//! if a release has that already, and ask `Core::supports` before it is used. A key of a document is also
//! entered in `documents/schema/since/`.

use std::fmt;
use std::sync::OnceLock;

/// The version of a cluster that has never raised it.
pub const FIRST: u32 = 1;
/// The newest version that this source knows.
pub const NEWEST: u32 = 6;

/// Something that the programs of an older version do not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The key `duravip` of a node in `cluster.toml`.
    DuravipKey,
    /// Names of registered nodes with dots, such as `web4.example.com`.
    DottedNodeNames,
    /// Documents that refer to nodes which `cluster.toml` does not name.
    UnknownNodes,
    /// Numbers of days and alarms in `cidr.toml`.
    CidrKeys,
    /// The key `reach` of a topology in `duravip.toml`.
    Reach,
    /// The keys `exclude`, `multiline` and `original` of a log in `logd.toml`.
    LogInputKeys,
    /// In `logd.toml`: `%{m}` in `logfile`, and sinks to object stores and OpenTelemetry.
    LogOutputs,
    /// The [epochs](crate::epoch) of a cluster that was restored from a backup.
    Epochs,
    /// Backups on a schedule, of which the servers make one at a time.
    BackupSchedule,
    /// Deleting a subcluster with its repository.
    DeleteSubcluster,
    /// Log entries in which changed large files are deltas on objects of the repository.
    DeltaPacks,
    /// Alerts in the replicated state, which the leader sends to a webhook.
    Alerts,
    /// Records of commands that were sent to nodes.
    Commands,
    /// Rollouts in rings, commits that wait for their confirmation, and `.rollout.toml`.
    Rollouts,
    /// Accounts with limits, groups, limited tokens, and the audit log.
    Accounts,
    /// What builds on the plans of nodes: witnesses of rollouts, timers in targets, the list of reverts, and the routes
    /// and commands that came with these.
    Plans,
    /// The conditions that nodes report, the records of findings and silences, and their routes.
    Diagnosis,
    /// The parents of tokens, and the records from which the names in certificates follow.
    Trust,
    /// The values of secrets in the replicated state, and the approvals of nodes.
    Secrets,
    /// Between servers: pulses, measured sync times and round trips, and transfers that report progress and resume.
    Pulses,
    /// Servers compare their histories, and rebuild one that went back in time. Also the command for a new epoch, and
    /// the settings of other servers in a backup.
    Continuity,
    /// In `duravip.toml`: required and named hooks, and checks that rank. Also the messages between members that these
    /// need.
    RequiredHooks,
    /// The keys of `logd.toml` that came with the `retention` of a single log.
    LogRetention,
    /// In `cidr.toml`: thresholds over all nodes, ready patterns and cidr's own firewall table. Also the messages
    /// between cidr daemons that these need.
    ClusterBlocks,
    /// `.templates.toml`, which switches Ansible's rules on, and the agent's command for facts.
    AnsibleRules,
    /// DuraVIP's command `recover`, sent by a server.
    DuravipRecovery,
    /// Reports whose declarations, health and causes are fields, and the route that lists what nodes have declared.
    TypedReports,
    /// The route on which a node asks which of its values a restore has lost.
    LostSecrets,
    /// Values of secrets that are not text, and `secret()` in a `vars.yml`.
    SecretForms,
    /// Updates and reverts for each service, the key `partial` of `.rollout.toml`, and the route that says which commit
    /// changes which service.
    PartialUpdates,
    /// In `services.toml`: what services need on a machine, `on_removal`, `[maintenance]`, and the recipes that came with
    /// these.
    Prerequisites,
    /// The dates and scopes of join tokens, the routes that list and revoke them, and the lifetimes of silences.
    Lifetimes,
    /// The route that sends a test alert.
    TestAlerts,
    /// The lock for the maintenance of machines, and its commands to nodes.
    Maintenance,
    /// The keys `edition` and `group_order` of `.templates.toml`.
    TemplateEditions,
    /// In `logd.toml`: `origin` and `max_size`. Also logd's command `accept-loss`, sent by a server.
    LogStorage,
    /// In `cidr.toml`: the ready patterns `sshd-keys`, and blocks of open connections and of forwarded traffic.
    WiderBlocks,
    /// The keys of nodes on record, the list of refused machines, and the rotation of the CA.
    Authority,
    /// Moving a node to another subcluster. The rights for a deleted subcluster end with it.
    NodeMoves,
    /// Deployments from a source, emergencies, the ids of commits in the audit log, and the permission to read that log.
    Sources,
    /// The records of which programs of a node have other CAs than the cluster.
    ProgramTrust,
    /// Rollouts that judge and take back single services: the record of what outlasts a rollout, the services that stay in
    /// a target, and the witnesses of single commits.
    ServiceVerdicts,
    /// The recipe `quadlet`.
    Quadlets,
    /// The key `ports` of an address, and the mark on the drain of a maintenance.
    AddressEvidence,
    /// `private` and lists in `never`, and alarms on lines without an address.
    ProtectedAddresses,
    /// The key `container` of a log, and a manager's record of its files.
    ContainerLogs,
    /// The route that reads what was done by hand on a node, and its commands to the agent.
    HandWork,
    /// A node gives up its votes and removes itself, with its own certificate.
    Leaving,
    /// Accounts and logins that come from an OpenID provider.
    ProviderLogins,
    /// Late deployments, absent nodes, accounts that are limited to files, the last use of tokens, and `private_keys`.
    TeamDeployments,
    /// Pools, their tokens and their members.
    Pools,
    /// The record of which login has created a token.
    TokenCreators,
    /// Reports that say what an update has done, what the daemons have made of it, and when the agent stops.
    Verdicts,
    /// logd's command `count`, sent by a server.
    LogCounts,
    /// The records of findings that have ended, and the route that lists them beside the commits.
    Timeline,
    /// The key `below` of an alarm in `cidr.toml`.
    MissingLines,
    /// The third edition of Ansible's rules, which obeys a `#jinja2:` line in a variable.
    HeadersInVariables,
    /// One message to a chat for several alerts.
    SharedAlerts,
    /// The keys `edits`, `links`, `removes` and `leave`, the recipe `scripts`, and `groups` and `absent` in `logins`.
    MachineFiles,
    /// Invitations of people, and the route that tells the holder of a join token its name.
    Invitations,
    /// The keys `fetch`, `roles`, `databases` and `variables`, and set-up commands that migrate.
    Applications,
    /// The key `commands`, and the route that runs them.
    DeclaredCommands,
}

impl Feature {
    /// The cluster version from which on it may be used.
    pub const fn version(self) -> u32 {
        match self {
            Self::DuravipKey
            | Self::DottedNodeNames
            | Self::UnknownNodes
            | Self::CidrKeys
            | Self::Reach
            | Self::LogInputKeys
            | Self::LogOutputs
            | Self::DeltaPacks
            | Self::Alerts
            | Self::Commands
            | Self::Rollouts
            | Self::Accounts
            | Self::Epochs
            | Self::BackupSchedule
            | Self::DeleteSubcluster => 2,
            Self::Plans
            | Self::Diagnosis
            | Self::Trust
            | Self::Secrets
            | Self::Continuity
            | Self::Pulses
            | Self::AnsibleRules
            | Self::RequiredHooks
            | Self::LogRetention
            | Self::ClusterBlocks => 3,
            Self::DuravipRecovery
            | Self::Prerequisites
            | Self::Lifetimes
            | Self::TestAlerts
            | Self::Maintenance
            | Self::Sources
            | Self::TypedReports
            | Self::LostSecrets
            | Self::SecretForms
            | Self::TemplateEditions
            | Self::LogStorage
            | Self::WiderBlocks
            | Self::Authority
            | Self::NodeMoves
            | Self::PartialUpdates => 4,
            Self::ProgramTrust
            | Self::ServiceVerdicts
            | Self::Quadlets
            | Self::HandWork
            | Self::AddressEvidence
            | Self::ProtectedAddresses
            | Self::Leaving
            | Self::ProviderLogins
            | Self::TeamDeployments
            | Self::Pools
            | Self::ContainerLogs => 5,
            Self::Timeline
            | Self::MissingLines
            | Self::TokenCreators
            | Self::LogCounts
            | Self::HeadersInVariables
            | Self::SharedAlerts
            | Self::MachineFiles
            | Self::Invitations
            | Self::Applications
            | Self::DeclaredCommands
            | Self::Verdicts => 6,
        }
    }
}

/// The newest version that this program knows.
///
/// Debug builds behave like those of an older version if `ECCLUSTER_AS_VERSION` names it, so that tests can
/// upgrade a cluster without the binaries of former releases.
pub fn known() -> u32 {
    static KNOWN: OnceLock<u32> = OnceLock::new();
    *KNOWN.get_or_init(|| {
        let simulated = std::env::var("ECCLUSTER_AS_VERSION").ok().filter(|_| cfg!(debug_assertions));
        simulated.and_then(|text| text.parse().ok()).map_or(NEWEST, |version: u32| version.clamp(FIRST, NEWEST))
    })
}

const MARK: &str = "+cluster.";

/// This program's version as others get it, such as `0.6.0+cluster.6`: that of the package, then the cluster
/// version that it knows.
pub fn of_program() -> String {
    text_of(known())
}

/// The version text of a program of this release that knows this cluster version.
pub fn text_of(cluster_version: u32) -> String {
    let package = env!("CARGO_PKG_VERSION");
    match known() {
        FIRST => package.to_owned(),
        _ => format!("{package}{MARK}{cluster_version}"),
    }
}

/// True for a program of the first release, which does not say what it knows.
pub fn is_first_release(program: &str) -> bool {
    !program.contains(MARK)
}

/// The cluster version that a program knows, from [`of_program`] or a text that contains it.
pub fn known_by(program: &str) -> u32 {
    let digits = program.split_once(MARK).map_or("", |(_, rest)| rest);
    let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
    digits[..end].parse().unwrap_or(FIRST)
}

/// The cluster's version, and why it is not the next one: for the gate's messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reached {
    pub version: u32,
    pub obstacle: Option<Obstacle>,
}

/// What keeps a cluster at its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// These programs do not know the next version, or do not answer.
    Programs(Vec<String>),
    /// An operator holds it back.
    Held,
}

impl Reached {
    /// Everything that this build knows: without a cluster there is no older program.
    pub fn newest() -> Self {
        Self { version: known(), obstacle: None }
    }
}

/// Programs that a message names; the others are counted.
const NAMED: usize = 5;

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held => f.write_str("it is held back; `eccfg cluster version --release` ends that"),
            Self::Programs(programs) => {
                let named = &programs[..programs.len().min(NAMED)];
                write!(f, "the cluster version rises once these are updated: {}", named.join(", "))?;
                match programs.len() - named.len() {
                    0 => Ok(()),
                    more => write!(f, " and {more} more"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_versions_name_what_they_know() {
        assert_eq!(known_by(&of_program()), known());
        assert_eq!(known_by("eccluster/0.3.0+cluster.12 (linux)"), 12);
        for released in ["0.1.0", "", "0.1.0+cluster.", "curl/7.88"] {
            assert_eq!(known_by(released), FIRST, "{released:?}");
        }
    }

    #[test]
    fn long_lists_of_programs_are_shortened() {
        let programs = Obstacle::Programs((1..=7).map(|number| format!("n{number}")).collect());
        assert_eq!(
            programs.to_string(),
            "the cluster version rises once these are updated: n1, n2, n3, n4, n5 and 2 more"
        );
    }
}
