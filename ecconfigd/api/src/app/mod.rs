//! The state that all requests share, and what handlers ask of it besides the replica, such as the [`diagnosis`].

mod authentication;
pub(crate) mod authority;
mod certified_addresses;
pub(crate) mod certify;
mod client_names;
pub mod diagnosis;
mod former_addresses;
pub(crate) mod former_services;
pub(crate) mod line_alerts;
mod login_codes;
pub mod metrics;
pub(crate) mod newest_cluster;
pub(crate) mod node_address;
pub(crate) mod node_repos;
mod pool_members;
mod program_trust;
mod provider_logins;
pub(crate) mod required_daemons;
mod server_list;
pub(crate) mod virtual_addresses;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwapOption;
use config_documents::schema::ecconfigd::Ecconfigd;
use config_documents::schema::heartbeat::Heartbeat;
use config_documents::schema::outbound::{Outbound as OutboundSettings, Webhook};
use ec_daemon::identity::ReloadingIdentity;
use ec_daemon::telemetry::Metrics as Registry;
use ec_wire::sync::blocking;
use ecconfigd_replica::core::{Certifier, Core};
use ecconfigd_replica::entry::NodeName;
use ecconfigd_replica::node_entries::NodeEntries;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::certify::{CertificateRequest, Issued};
use self::diagnosis::findings::Board;
use self::metrics::Metrics;
pub use self::provider_logins::{LoggedIn, ProviderLink, ProviderReply};
use self::required_daemons::RequiredDaemonsCache;
use crate::accounts::Accounts;
use crate::accounts::password::PasswordError;
use crate::audit::Events;
use crate::backup::schedule::Schedule;
use crate::limits::{ConnectionLimiter, Limits, LiveLimits, Permits};
use crate::outbound::Outbound;
use crate::problem::ApiError;
use crate::provider::Provider;
use crate::transport::console_certificate::ConsoleCertificate;

/// The state that all handlers share.
pub struct App {
    pub core: Core,
    pub accounts: Accounts,
    pub limits: LiveLimits,
    pub permits: Permits,
    pub connections: Arc<ConnectionLimiter>,
    /// This node's certificate and key, and the CA's certificate.
    pub identity: Arc<ReloadingIdentity>,
    pub metrics: Metrics,
    /// Cancelled when shutdown begins: no new requests from then on.
    pub draining: CancellationToken,
    pub cluster: String,
    /// The scheduled backups.
    pub(crate) backups: Arc<Schedule>,
    /// Where browsers reach the servers, as `ecconfigd.toml` says; empty: at the members' addresses.
    console_addresses: Vec<String>,
    /// The operator's own certificate, for browsers.
    pub console_certificate: Arc<ConsoleCertificate>,
    /// The `certificate_names` of `ecconfigd.toml`, such as the name of a load balancer.
    shared_names: Vec<String>,
    /// The entries of nodes in `global/cluster.toml`.
    pub(crate) entries: Arc<NodeEntries>,
    certified_addresses: Arc<certified_addresses::Cache>,
    pub(crate) newest_cluster: Arc<newest_cluster::Cache>,
    virtual_addresses: Arc<virtual_addresses::Cache>,
    line_alerts: line_alerts::Cache,
    /// For requests to the outside.
    pub outbound: Outbound,
    /// Where alerts are sent.
    pub webhook: ArcSwapOption<Webhook>,
    /// What this server calls regularly while it leads.
    pub(crate) heartbeat: ArcSwapOption<Heartbeat>,
    /// The OpenID provider through which people log in.
    pub(crate) provider: ArcSwapOption<Provider>,
    code_throttles: login_codes::CodeThrottles,
    /// Logins and denials on their way into the audit log.
    pub(crate) events: Arc<Events>,
    pub(crate) required_daemons: RequiredDaemonsCache,
    pub(crate) findings: Board,
}

impl App {
    /// Also makes itself the core's issuer of certificates.
    pub fn new(core: Core, identity: Arc<ReloadingIdentity>, config: &Ecconfigd) -> Result<Arc<Self>, PasswordError> {
        let limits = Limits::from(&config.limits);
        let accounts = Accounts::new(core.clone(), limits.password_checks)?;
        let live = LiveLimits::new(limits.clone());
        let outbound = Outbound::new(below(core.data_dir(), config.outbound.clone()));
        let registry = Registry::new("ecconfigd", core.node_name().as_str());
        core.register_metrics(&registry);
        let app = Arc::new(Self {
            accounts,
            permits: Permits::new(&limits),
            connections: ConnectionLimiter::new(&live),
            metrics: Metrics::new(registry),
            cluster: identity.current().cluster_name(),
            console_addresses: config.console.iter().map(|server| server.without_node().to_owned()).collect(),
            console_certificate: ConsoleCertificate::new(core.data_dir(), config.console_certificate.clone()),
            draining: CancellationToken::new(),
            core,
            limits: live,
            identity,
            backups: Arc::new(Schedule::new(config.backup.clone())),
            shared_names: config.certificate_names.iter().map(ToString::to_string).collect(),
            entries: Arc::default(),
            certified_addresses: Arc::default(),
            newest_cluster: Arc::default(),
            virtual_addresses: Arc::default(),
            line_alerts: line_alerts::Cache::default(),
            outbound,
            webhook: ArcSwapOption::from_pointee(config.webhook.clone()),
            heartbeat: ArcSwapOption::from_pointee(config.heartbeat.clone()),
            provider: ArcSwapOption::empty(),
            code_throttles: login_codes::CodeThrottles::default(),
            events: Arc::default(),
            required_daemons: RequiredDaemonsCache::default(),
            findings: Board::default(),
        });
        app.set_provider(config);
        let certifier: Arc<dyn Certifier> = app.clone();
        app.core.set_certifier(Arc::downgrade(&certifier));
        Ok(app)
    }

    /// Starts recording logins and denials, the scheduled backups, the reloads of the console's certificate, the
    /// retries of entries, and the maintenance of pools. All end when shutdown begins.
    pub fn spawn_tasks(&self, tasks: &TaskTracker) {
        let (events, core, stopping) = (self.events.clone(), self.core.clone(), self.draining.clone());
        tasks.spawn(async move { events.run(core, stopping).await });
        tasks.spawn(self.backups.clone().run(self.core.clone(), self.draining.clone()));
        tasks.spawn(self.console_certificate.clone().watch(self.draining.clone()));
        let (entries, core) = (self.entries.clone(), self.core.clone());
        tasks.spawn(self.draining.clone().run_until_cancelled_owned(async move { entries.retry_owed(&core).await }));
        let entries = self.entries.clone();
        let core = self.core.clone();
        tasks
            .spawn(self.draining.clone().run_until_cancelled_owned(async move { entries.maintain_pools(&core).await }));
    }

    /// Applies the settings that may change while the server runs.
    pub fn reconfigure(&self, config: &Ecconfigd) {
        self.backups.set(config.backup.clone());
        self.outbound.set(below(self.core.data_dir(), config.outbound.clone()));
        self.webhook.store(config.webhook.clone().map(Arc::new));
        self.heartbeat.store(config.heartbeat.clone().map(Arc::new));
        self.set_provider(config);
        self.console_certificate.set(config.console_certificate.clone());
        self.limits.set(Limits::from(&config.limits));
        self.findings.has_refused_settings.store(false, Ordering::Relaxed);
    }

    fn set_provider(&self, config: &Ecconfigd) {
        let mut settings = config.oidc.clone();
        if let Some(settings) = &mut settings {
            settings.secret_file = self.core.data_dir().join(&settings.secret_file);
        }
        self.provider.store(settings.map(Provider::new).map(Arc::new));
    }

    /// Makes an invalid `ecconfigd.toml` a finding, until a valid one is applied.
    pub fn refuse_settings(&self) {
        self.findings.has_refused_settings.store(true, Ordering::Relaxed);
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn node_name(&self) -> &NodeName {
        self.core.node_name()
    }

    /// The URLs at which browsers reach the servers of the cluster.
    pub fn browser_urls(&self) -> Vec<String> {
        if !self.console_addresses.is_empty() {
            return self.console_addresses.clone();
        }
        self.core.group().members.iter().map(|member| format!("https://{}", member.address)).collect()
    }

    /// The URL of a server under a name for which it presents the cluster's certificate, and not the operator's.
    pub fn git_url(&self) -> Option<String> {
        let own_names = self.console_certificate.names();
        let has_own_name = |url: &String| {
            let host = url.trim_start_matches("https://").split([':', '/']).next().unwrap_or_default();
            own_names.iter().any(|name| name.eq_ignore_ascii_case(host))
        };
        let group = self.core.group();
        let members = group.members.iter().map(|member| format!("https://{}", member.address));
        self.console_addresses.iter().cloned().chain(members).find(|url| !has_own_name(url))
    }

    /// The URL of the console for links in alerts. Without `console` in `ecconfigd.toml` it is this server's, which runs.
    pub(crate) fn console_url(&self) -> String {
        if let Some(url) = self.console_addresses.first() {
            return url.clone();
        }
        let own = self.core.group().members.into_iter().find(|member| member.node == self.node_name().as_str());
        let address = own.map_or_else(|| self.node_name().to_string(), |member| member.address);
        match (self.console_certificate.names().first(), address.rsplit_once(':')) {
            (Some(name), Some((_, port))) => format!("https://{name}:{port}"),
            _ => format!("https://{address}"),
        }
    }

    /// Runs work on a blocking thread with a permit of its own: a request that times out is answered, but the
    /// thread that it leaves behind is still busy and counts.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let permit = self.permits.readers.acquire().await?;
        let task = blocking(move || {
            let _permit = permit;
            work()
        });
        task.await.map_err(|error| ApiError::internal(&error))?
    }
}

/// File names are relative to the file that has them.
fn below(data: &Path, outbound: OutboundSettings) -> OutboundSettings {
    OutboundSettings {
        ca: outbound.ca.map(|file| data.join(file)),
        extra_ca: outbound.extra_ca.map(|file| data.join(file)),
        proxy_password_file: outbound.proxy_password_file.map(|file| data.join(file)),
        ..outbound
    }
}
