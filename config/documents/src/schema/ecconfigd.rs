//! Node-local `ecconfigd.toml`: the addresses and limits of the server.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;

use super::boot::{MIN_TEMPLATE_MEMORY, MIN_TEMPLATE_TIME, TEMPLATE_MEMORY, TEMPLATE_TIME};
use super::console_certificate::{ConsoleCertificate, RawConsoleCertificate};
use super::heartbeat::{Heartbeat, RawHeartbeat};
use super::oidc::{Oidc, RawOidc};
use super::outbound::{Outbound, RawOutbound, RawWebhook, Webhook};
use super::values::{Host, HostPort, OneOrMany};
use super::{Checker, Context, DocumentKind, Schema};
use crate::location::KeyPath;
use ec_wire::ServerUrl;
use ec_wire::units::{HumanDuration, HumanSize};

/// A certificate has 16 further names, among them the server's own addresses.
const MAX_CERTIFICATE_NAMES: usize = 8;

/// `ecconfigd.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawEcconfigd {
    pub listen: Option<OneOrMany<HostPort>>,
    pub advertise: Option<HostPort>,
    pub certificate_names: Option<Vec<Host>>,
    pub log: Option<String>,
    pub console: Option<Vec<ServerUrl>>,
    pub limits: Option<RawLimits>,
    pub backup: Option<RawBackup>,
    pub outbound: Option<RawOutbound>,
    pub webhook: Option<RawWebhook>,
    pub heartbeat: Option<RawHeartbeat>,
    pub console_certificate: Option<RawConsoleCertificate>,
    pub oidc: Option<RawOidc>,
}

/// `[backup]` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawBackup {
    pub directory: Option<PathBuf>,
    pub every: Option<HumanDuration>,
    pub keep: Option<u32>,
    pub recipients: Option<OneOrMany<String>>,
    pub passphrase_file: Option<PathBuf>,
}

/// The resolved form. Options of the command line override it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ecconfigd {
    /// Empty when the file sets none.
    pub listen: Vec<HostPort>,
    /// The address at which other nodes and clients reach this server.
    pub advertise: Option<HostPort>,
    /// Further names in the server's certificate, such as that of a load balancer.
    pub certificate_names: Vec<Host>,
    /// The log filter; overrides the one that the program was started with.
    pub log: Option<String>,
    /// Where browsers reach the servers of the cluster, if not at the servers' own addresses.
    pub console: Vec<ServerUrl>,
    pub limits: Limits,
    pub backup: Option<BackupSchedule>,
    /// Requests to the outside.
    pub outbound: Outbound,
    /// Where alerts are sent, if anywhere.
    pub webhook: Option<Webhook>,
    /// What the leader calls regularly, if anything.
    pub heartbeat: Option<Heartbeat>,
    /// The operator's own certificate, for browsers.
    pub console_certificate: Option<ConsoleCertificate>,
    /// The OpenID provider through which people log in, if any.
    pub oidc: Option<Oidc>,
}

/// Backups that the servers make by themselves, one server at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSchedule {
    /// Where this server writes them.
    pub directory: PathBuf,
    pub every: HumanDuration,
    /// How many are kept in the directory.
    pub keep: u32,
    /// Public keys of age.
    pub recipients: Vec<String>,
    /// The file whose first line is the passphrase, in place of keys.
    pub passphrase_file: Option<PathBuf>,
}

impl BackupSchedule {
    fn resolve(raw: RawBackup, check: &mut Checker<'_>) -> Option<Self> {
        let key = |name: &str| KeyPath::keys(["backup", name]);
        let recipients = raw.recipients.map(|recipients| recipients.0).unwrap_or_default();
        #[cfg(feature = "backup")]
        check_encryption(&recipients, raw.passphrase_file.is_some(), check);
        let every = raw.every.unwrap_or(HumanDuration::from_days(1));
        if every < HumanDuration::from_secs(60) {
            check.refuse(&key("every"), "every must be at least 1m");
        }
        if raw.keep == Some(0) {
            check.refuse(&key("keep"), "keep must be at least 1");
        }
        let Some(directory) = raw.directory else {
            check.missing(&KeyPath::keys(["backup"]), "directory");
            return None;
        };
        let files = [("directory", Some(&directory)), ("passphrase_file", raw.passphrase_file.as_ref())];
        for (name, path) in files {
            if path.is_some_and(|path| path.is_relative()) {
                check.refuse(&key(name), format!("{name} must be an absolute path"));
            }
        }
        let (keep, passphrase_file) = (raw.keep.unwrap_or(14), raw.passphrase_file);
        Some(Self { directory, every, keep, recipients, passphrase_file })
    }
}

/// Parses a public key to which backups are encrypted. It is Bech32, so it may be written in capitals.
#[cfg(feature = "backup")]
#[expect(deprecated, reason = "users have X25519 keys, and release 0.6.0 restores with no others")]
pub fn backup_recipient(text: &str) -> Option<age::x25519::Recipient> {
    text.trim().to_ascii_lowercase().parse().ok()
}

/// Only a program that can write backups can check their keys.
#[cfg(feature = "backup")]
fn check_encryption(recipients: &[String], has_passphrase: bool, check: &mut Checker<'_>) {
    let invalid = recipients.iter().find(|text| backup_recipient(text).is_none());
    let mistake = match (invalid, recipients.is_empty(), has_passphrase) {
        (_, true, false) => Some("a backup is always encrypted: it needs a public key or a passphrase".to_owned()),
        (_, false, true) => Some("a backup is encrypted to public keys or to a passphrase, not to both".to_owned()),
        (Some(text), ..) if text.to_ascii_uppercase().contains("AGE-SECRET-KEY") => {
            Some("a private key was given in place of the public one, which begins with age1".to_owned())
        }
        (Some(text), ..) => Some(format!("{text:?} is not a public key of age: one begins with age1")),
        (None, ..) => None,
    };
    if let Some(mistake) = mistake {
        let hint = "`eccfg backup --new-key FILE` creates a key, and prints what belongs into recipients";
        check.refuse_with_hint(&KeyPath::keys(["backup", "recipients"]), mistake, hint);
    }
}

/// Declares each limit once: raw form, resolved form, default and minimum.
macro_rules! limits {
    ($($(#[doc = $doc:literal])+ $key:ident: $type:ty = $default:expr, at least $least:expr;)+) => {
        /// `[limits]` as written.
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct RawLimits {
            $($(#[doc = $doc])+ pub $key: Option<$type>,)+
        }

        /// Limits on requests of clients. A request over a limit is refused with 413, 429 or 503 and never
        /// queued without bound.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Limits {
            $($(#[doc = $doc])+ pub $key: $type,)+
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($key: $default,)+ }
            }
        }

        impl Limits {
            /// The names of the limits whose values differ.
            pub fn changed(&self, other: &Self) -> Vec<&'static str> {
                let mut changed = Vec::new();
                $(if self.$key != other.$key { changed.push(stringify!($key)); })+
                changed
            }

            fn resolve(raw: RawLimits, check: &mut Checker<'_>) -> Self {
                $(
                    let least: $type = $least;
                    if raw.$key.is_some_and(|written| written < least) {
                        let path = KeyPath::keys(["limits", stringify!($key)]);
                        check.refuse(&path, format!("{} must be at least {least}", stringify!($key)));
                    }
                )+
                Self { $($key: raw.$key.unwrap_or($default),)+ }
            }
        }
    };
}

limits! {
    /// Open connections.
    connections: u32 = 32_768, at least 16;
    /// Open connections from one address. A site behind one address translator may have 1,000 watchers.
    connections_per_address: u32 = 4_096, at least 4;
    /// Concurrent requests, without watchers.
    requests: u32 = 512, at least 4;
    /// Concurrent watchers.
    watchers: u32 = 20_000, at least 1;
    /// Commits that wait to be proposed.
    commit_queue: u32 = 1_024, at least 1;
    /// Requests, fetches and pushes that may wait for a permit; further ones are refused at once.
    queue: u32 = 2_048, at least 1;
    /// The time that a request may wait for a permit.
    queue_timeout: HumanDuration = HumanDuration::from_secs(5), at least HumanDuration::from_millis(10);
    /// Concurrent git fetches and pushes; each uses a thread.
    git_transfers: u32 = 64, at least 1;
    /// Concurrent pushes, and as many of up to 64 KiB; each uses a thread and has its pack on disk.
    git_pushes: u32 = 8, at least 1;
    /// Concurrent requests on one HTTP/2 connection.
    streams_per_connection: u32 = 100, at least 1;
    /// Concurrent password checks; each takes a processor and 19 MiB for some milliseconds.
    password_checks: u32 = 4, at least 1;
    /// The size of a request's head.
    header_size: HumanSize = HumanSize::from_kib(64), at least HumanSize::from_kib(4);
    /// Header fields of a request.
    header_count: u32 = 100, at least 20;
    /// The size of a commit's JSON body; other JSON bodies have at most 1 MiB.
    body_size: HumanSize = HumanSize::from_mib(96), at least HumanSize::from_kib(64);
    /// The size of a pushed pack.
    push_size: HumanSize = HumanSize::from_gib(1), at least HumanSize::from_kib(64);
    /// Objects in a pushed pack.
    push_objects: u32 = 2_000_000, at least 16;
    /// The size of a pushed commit or tag: its message with its header.
    message_size: HumanSize = HumanSize::from_mib(1), at least HumanSize::from_kib(64);
    /// The size of a file in a commit.
    file_size: HumanSize = HumanSize::from_mib(64), at least HumanSize::from_kib(1);
    /// The total size of the files that a commit adds or modifies.
    commit_size: HumanSize = HumanSize::from_mib(512), at least HumanSize::from_kib(1);
    /// The size of the value of a secret.
    secret_size: HumanSize = HumanSize::from_kib(64), at least HumanSize::from_kib(1);
    /// How long before it expires a certificate among the secrets gives a finding.
    secret_notice: HumanDuration = HumanDuration::from_secs(14 * 24 * 3600), at least HumanDuration::from_secs(1);
    /// Paths that a commit changes.
    commit_paths: u32 = 100_000, at least 1;
    /// The time for rendering the templates that a commit affects, on all nodes together. What takes longer
    /// is accepted with a note.
    render_time: HumanDuration = HumanDuration::from_secs(10), at least HumanDuration::from_millis(1);
    /// The time for one template on one node.
    template_time: HumanDuration = TEMPLATE_TIME, at least MIN_TEMPLATE_TIME;
    /// The memory for one template on one node.
    template_memory: HumanSize = TEMPLATE_MEMORY, at least MIN_TEMPLATE_MEMORY;
    /// The time for a request's head to arrive.
    header_timeout: HumanDuration = HumanDuration::from_secs(10), at least HumanDuration::from_millis(100);
    /// The time that a connection may stay open without a request.
    idle_timeout: HumanDuration = HumanDuration::from_secs(75), at least HumanDuration::from_millis(100);
    /// The time without a byte in either direction after which a transfer is aborted; 20 times as long for git,
    /// which may have to compress a large file first.
    stall_timeout: HumanDuration = HumanDuration::from_secs(30), at least HumanDuration::from_millis(100);
    /// The total time for a clone, fetch or push.
    transfer_timeout: HumanDuration = HumanDuration::from_days(1), at least HumanDuration::from_secs(1);
    /// The time for processing a request; does not apply to transfers and watches.
    request_timeout: HumanDuration = HumanDuration::from_secs(30), at least HumanDuration::from_secs(1);
    /// How often a leader shows the other servers that it is alive.
    heartbeat_interval: HumanDuration = HumanDuration::from_millis(50), at least HumanDuration::from_millis(10);
    /// The silence of a leader after which this server seeks an election. The measured round trip is added.
    election_timeout: HumanDuration = HumanDuration::from_millis(450), at least HumanDuration::from_millis(100);
    /// The time for a sync after which the disk counts as hung. Four usual syncs are added.
    disk_timeout: HumanDuration = HumanDuration::from_secs(3), at least HumanDuration::from_millis(500);
    /// How far this server may be behind the leader and still be ready. Ten syncs and round trips are added.
    lag_timeout: HumanDuration = HumanDuration::from_secs(10), at least HumanDuration::from_secs(1);
    /// The longest wait that a long poll may request.
    wait: HumanDuration = HumanDuration::from_secs(300), at least HumanDuration::from_secs(1);
    /// The rate at which this server sends objects to another one that is too far behind the log, in bytes
    /// per second.
    catch_up_bytes_per_s: HumanSize = HumanSize::from_mib(64), at least HumanSize::from_kib(64);
    /// The rate at which this server writes backups, in bytes per second.
    backup_bytes_per_s: HumanSize = HumanSize::from_mib(32), at least HumanSize::from_kib(64);
    /// The size of the answers to commands that this server keeps; the oldest are dropped first.
    command_answers: HumanSize = HumanSize::from_mib(64), at least HumanSize::from_mib(1);
    /// The interval at which this server reads all of its objects and verifies their hashes.
    scrub_interval: HumanDuration = HumanDuration::from_secs(6 * 3_600), at least HumanDuration::from_secs(1);
    /// The rate of that verification, in bytes per second.
    scrub_bytes_per_s: HumanSize = HumanSize::from_mib(64), at least HumanSize::from_kib(64);
    /// The free disk space below which the server is read-only.
    min_free_bytes: HumanSize = HumanSize::from_mib(96), at least HumanSize::from_mib(1);
    /// Log entries that are retained for followers that are offline; a follower that misses more gets a
    /// snapshot and the missing objects.
    log_entries: u32 = 10_000, at least 100;
    /// The size of the log from which on fewer entries are retained.
    log_size: HumanSize = HumanSize::from_mib(256), at least HumanSize::from_mib(16);
    /// The validity of certificates that this server issues; nodes renew theirs after two thirds of it.
    certificate_life: HumanDuration = HumanDuration::from_days(90), at least HumanDuration::from_secs(10);
    /// How long after its certificate has expired a node may still renew it.
    certificate_grace: HumanDuration = HumanDuration::from_days(366), at least HumanDuration::from_secs(0);
    /// The time for running requests to finish when the server stops.
    shutdown_timeout: HumanDuration = HumanDuration::from_secs(10), at least HumanDuration::from_millis(10);
}

/// Refuses a timing with which no leader would last, or a lost one would not be replaced.
fn check_timing(raw: &RawLimits, check: &mut Checker<'_>) {
    let key = |name: &str| KeyPath::keys(["limits", name]);
    let heartbeat = raw.heartbeat_interval.unwrap_or(Limits::default().heartbeat_interval);
    let election = raw.election_timeout.unwrap_or(Limits::default().election_timeout);
    if heartbeat > HumanDuration::from_secs(1) {
        check.refuse(&key("heartbeat_interval"), "heartbeat_interval must be at most 1s");
    } else if election > HumanDuration::from_secs(60) {
        check.refuse(&key("election_timeout"), "election_timeout must be at most 1m");
    } else if election.get() < 4 * heartbeat.get() {
        let written = if raw.election_timeout.is_some() { "election_timeout" } else { "heartbeat_interval" };
        let message =
            format!("election_timeout ({election}) must be at least four times heartbeat_interval ({heartbeat})");
        check.refuse(&key(written), message);
    }
}

impl Schema for Ecconfigd {
    const KIND: DocumentKind = DocumentKind::Ecconfigd;
    type Raw = RawEcconfigd;

    fn resolve(raw: RawEcconfigd, _: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let listen = raw.listen.map(|listen| listen.0).unwrap_or_default();
        if raw.advertise.as_ref().is_some_and(|advertise| advertise.port == 0) {
            check.refuse(&KeyPath::keys(["advertise"]), "advertise needs a port other than 0");
        }
        let certificate_names = raw.certificate_names.unwrap_or_default();
        if certificate_names.len() > MAX_CERTIFICATE_NAMES {
            let message = format!("certificate_names has at most {MAX_CERTIFICATE_NAMES} names");
            check.refuse(&KeyPath::keys(["certificate_names"]), message);
        }
        if let Some(filter) = raw.log.as_ref().filter(|filter| filter.parse::<EnvFilter>().is_err()) {
            check.refuse(&KeyPath::keys(["log"]), format!("{filter:?} is not a log filter"));
        }
        if let Some(limits) = &raw.limits {
            check_timing(limits, check);
        }
        let outbound = Outbound::resolve(raw.outbound.unwrap_or_default(), check);
        Self {
            listen,
            advertise: raw.advertise,
            certificate_names,
            log: raw.log,
            console: raw.console.unwrap_or_default(),
            limits: Limits::resolve(raw.limits.unwrap_or_default(), check),
            backup: raw.backup.and_then(|backup| BackupSchedule::resolve(backup, check)),
            webhook: raw.webhook.map(|webhook| Webhook::resolve(webhook, &outbound, check)),
            heartbeat: raw.heartbeat.map(|heartbeat| Heartbeat::resolve(heartbeat, &outbound, check)),
            oidc: raw.oidc.map(|oidc| Oidc::resolve(oidc, &outbound, check)),
            outbound,
            console_certificate: raw.console_certificate.map(|table| ConsoleCertificate::resolve(table, check)),
        }
    }
}
