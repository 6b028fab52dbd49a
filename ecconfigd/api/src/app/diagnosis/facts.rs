//! Everything that the rules judge, read at one moment.

use std::collections::BTreeMap;
use std::sync::Arc;

use config_documents::Files as _;
use config_plan::templates::RULES_FILE;
use ec_wire::authority::ProgramBehind;
use ec_wire::maintenance::MaintenanceLock;
use ec_wire::source::SourceStatus;
use ec_wire::sync::locked;
use ec_wire::{BlamedRevision, NodeFailure, NodeReport, SecretInfo, ServiceHealth, Stop, Target};
use ecconfigd_replica::access::Review;
use ecconfigd_replica::core::{Core, Group};
use ecconfigd_replica::entry::{
    BackupRecord, Confirmation, FindingRecord, NodeName, NodeRecord, PoolRecord, RepoName, RepoRecord, Rollout,
    TokenRecord,
};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Result;
use ecconfigd_replica::node_entries::owed::Owed;
use ecconfigd_replica::pool_silence::Outage;
use ecconfigd_replica::verdict::evidence::{Contacts, NodeEvidence, parse_reports};
use jiff::Timestamp;

use super::conditions::{OF_AGENT, OF_SERVER, Stored};
use super::date_refusals::{self, Source};
use super::forgotten::Past;
use super::moved::{self, Formers};
use crate::accounts::token_uses;
use crate::app::App;
use crate::app::authority::lacking_nodes;
use crate::app::diagnosis::findings::{CountingGaps, Survey};
use crate::app::former_services::{self, FormerServices};
use crate::app::line_alerts::LineAlerts;
use crate::app::node_repos::NodeRepos;
use crate::app::required_daemons::RequiredDaemons;
use crate::app::virtual_addresses::AddressGroup;

pub(super) struct Facts {
    /// The server that judges.
    pub own: String,
    /// Why that server is no member any more, if so.
    pub removed: Option<String>,
    pub now_ms: u64,
    pub clock_ms: u64,
    pub group: Group,
    pub survey: Survey,
    /// The nodes whose handshakes with this server fail for the dates of certificates.
    pub date_refusals: BTreeMap<String, Source>,
    /// The servers of which a copy runs, each with the copy's address.
    pub clones: Vec<(String, String)>,
    pub scheduled_backup: BackupRecord,
    pub backup_taken_ms: Option<u64>,
    pub authority: AuthorityFacts,
    pub repos: Vec<RepoFacts>,
    /// The running ones, by subcluster.
    pub rollouts: BTreeMap<RepoName, Rollout>,
    pub stops: Vec<Stop>,
    pub secrets: std::result::Result<Vec<SecretInfo>, String>,
    pub secret_notice: std::time::Duration,
    /// The API tokens that programs have used.
    pub used_tokens: Vec<TokenRecord>,
    pub has_open_metrics: bool,
    pub confirmations: Vec<Confirmation>,
    pub review: std::result::Result<Arc<Review>, String>,
    pub maintenance: MaintenanceLock,
    pub nodes: Vec<NodeFacts>,
    pub pools: Vec<Arc<PoolRecord>>,
    /// The silent members of pools that the servers do not remove.
    pub outages: BTreeMap<NodeName, Outage>,
    pub address_groups: std::result::Result<Arc<Vec<AddressGroup>>, String>,
    pub line_alerts: Arc<LineAlerts>,
    pub counting_gaps: CountingGaps,
    /// The findings that have not ended.
    pub recorded: Vec<FindingRecord>,
}

pub(super) struct AuthorityFacts {
    /// When the CA expires.
    pub end_ms: Option<u64>,
    /// The nodes without the new CA; `None` unless a rotation runs.
    pub lacking: Option<Vec<String>>,
    pub behind: Vec<ProgramBehind>,
    /// When the last rotation was finished; 0 without one.
    pub rotated_ms: u64,
    /// The nodes that it, or a restore with a new CA, has left without a certificate.
    pub cut_off: Vec<String>,
    pub server_names: Vec<ServerNames>,
}

pub(super) struct ServerNames {
    pub server: String,
    pub is_voter: bool,
    /// The names in its certificate. Empty if they are not on record.
    pub names: Vec<String>,
}

pub(super) struct RepoFacts {
    pub name: RepoName,
    pub record: Arc<RepoRecord>,
    /// `None` without a source.
    pub source: std::result::Result<Option<SourceStatus>, String>,
    /// It is from an earlier release, and has not chosen the rules of its templates.
    pub lacks_template_rules: bool,
}

pub(super) struct NodeFacts {
    pub record: Arc<NodeRecord>,
    pub pool: Option<Arc<PoolRecord>>,
    pub target: Option<Target>,
    pub reports: Vec<NodeReport>,
    pub agent: NodeEvidence,
    pub failure: Option<NodeFailure>,
    /// Of further services that have failed on a node with a part of its target, each with its reason.
    pub other_failures: Vec<(NodeFailure, String)>,
    /// By service: the revisions since which its probes fail.
    pub broken_by: BTreeMap<String, Vec<BlamedRevision>>,
    /// The same for each service whose update has failed.
    pub failed_by: BTreeMap<String, Vec<BlamedRevision>>,
    /// By failing service: its last commit, if that is recent.
    pub last_changes: BTreeMap<String, BlamedRevision>,
    /// The daemons that its documents give work.
    pub needs: Vec<String>,
    pub past: Past,
    /// The programs that have not followed it to its subcluster.
    pub left_behind: Formers,
    /// The services of a replaced machine that its successor lacks.
    pub missing_services: FormerServices,
    pub owed_entry: Option<Owed>,
    pub agents_condition: Option<Stored>,
    pub servers_condition: Option<Stored>,
}

impl Facts {
    /// Blocks.
    pub fn read(app: &App, contacts: &Contacts, needs: &Arc<RequiredDaemons>) -> Result<Self> {
        let core = &app.core;
        let repo = |(name, record)| RepoFacts {
            source: core.sources().standing(&name).map_err(|error| error.to_string()),
            lacks_template_rules: lacks_template_rules(app, &name),
            name,
            record,
        };
        let node = |record| NodeFacts::read(core, record, contacts, needs);
        let survey = locked(&app.findings.survey).clone();
        let counting_gaps = locked(&app.findings.counting_gaps).clone();
        Ok(Self {
            own: core.node_name().to_string(),
            removed: core.quorum().removed(),
            now_ms: now_ms(),
            clock_ms: core.clock_ms(),
            group: core.group(),
            date_refusals: date_refusals::nodes(core, &survey)?,
            survey,
            clones: core.continuity().clones(),
            scheduled_backup: core.backups().record(),
            backup_taken_ms: core.diagnosis().backup_taken_ms()?,
            authority: AuthorityFacts::read(app)?,
            repos: core.repos().all().into_iter().map(repo).collect(),
            recorded: core.diagnosis().findings()?,
            rollouts: core.rollouts().running(),
            stops: core.rollouts().stops(|_| false)?,
            secrets: core.secrets().all().map_err(|error| error.to_string()),
            secret_notice: app.limits.current().secret_notice,
            used_tokens: token_uses::of_programs(core)?,
            has_open_metrics: core.accounts().has_open_metrics()?,
            confirmations: core.rollouts().confirmations(),
            review: core.review().map_err(|error| error.to_string()),
            maintenance: core.maintenance_lock()?,
            address_groups: app.address_groups().map_err(|error| error.problem().detail.clone()),
            line_alerts: app.line_alerts(needs),
            counting_gaps,
            pools: core.pools().all(),
            outages: core.pools().outages(contacts),
            nodes: core.nodes().all().into_iter().map(node).collect::<Result<_>>()?,
        })
    }
}

impl AuthorityFacts {
    fn read(app: &App) -> Result<Self> {
        let view = app.core.authority().view();
        let end = app.identity.current().ca_not_after();
        let cut_off = view.nodes.values().filter(|node| view.is_cut_off(node));
        let mut server_names = Vec::new();
        for member in view.members.values() {
            let names = app.core.nodes().server_names(&member.node)?;
            server_names.push(ServerNames { server: member.node.to_string(), is_voter: member.voter, names });
        }
        Ok(Self {
            end_ms: end.map(|end| u64::try_from(end.as_second()).unwrap_or(0) * 1000),
            lacking: view.rotation().map(|rotation| lacking_nodes(&view, rotation)),
            behind: app.programs_behind(&view)?,
            rotated_ms: view.authority.as_ref().map_or(0, |authority| authority.finished_time_ms),
            cut_off: cut_off.map(|node| node.name.to_string()).collect(),
            server_names,
        })
    }
}

fn lacks_template_rules(app: &App, repo: &RepoName) -> bool {
    let lacks = |view: NodeRepos| view.open().is_ok_and(|files| matches!(files.kind(RULES_FILE), Ok(None)));
    !repo.is_global() && NodeRepos::current(app, repo).is_ok_and(lacks)
}

impl NodeFacts {
    fn read(core: &Core, record: Arc<NodeRecord>, contacts: &Contacts, needs: &RequiredDaemons) -> Result<Self> {
        let name = &record.name;
        let reports = parse_reports(&core.reports().of_node(name)?);
        let agent = NodeEvidence::new(name, &reports, contacts, Timestamp::now());
        let failure = agent.failure().map(|failure| core.effects().blame(&record, &agent, failure));
        let first_service = failure.as_ref().and_then(|failure| failure.service.as_ref());
        let mut other_failures = Vec::new();
        for service in agent.failed_services().iter().filter(|service| Some(*service) != first_service) {
            if let Some((failure, reason)) = agent.failure_of(service) {
                other_failures.push((core.effects().blame(&record, &agent, failure), reason));
            }
        }
        let mut last_changes = BTreeMap::new();
        for (service, _) in agent.services().into_iter().filter(|(_, own)| own.state == ServiceHealth::Failing) {
            last_changes
                .extend(core.effects().recent_change(&record, &agent, &service).map(|change| (service, change)));
        }
        let reports: Vec<NodeReport> = reports.into_iter().map(|report| report.progress).collect();
        Ok(Self {
            target: core.watches().target(name).ok().map(|target| target.api()),
            failure,
            other_failures,
            last_changes,
            failed_by: core.effects().blame_failed_services(&record, &agent),
            broken_by: core.effects().blame_broken_services(&record, &agent),
            agent,
            needs: needs.get(name).cloned().unwrap_or_default(),
            past: Past::read(core, name)?,
            agents_condition: Stored::read(core, name, OF_AGENT)?,
            servers_condition: Stored::read(core, name, OF_SERVER)?,
            left_behind: moved::left_behind(core, name, &reports)?,
            pool: core.pools().of_node(name),
            missing_services: former_services::missing(core, name)?,
            owed_entry: Owed::read(core, name)?,
            reports,
            record,
        })
    }

    pub fn name(&self) -> &str {
        self.record.name.as_str()
    }
}
