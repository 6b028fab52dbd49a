//! Node-local `boot.toml`: how this node updates its working copy.

use std::path::{Path, PathBuf};

use ec_wire::ServerUrl;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::values::FileMode;
use super::{Checker, Context, DocumentKind, Schema};
use crate::location::KeyPath;
use ec_wire::units::{HumanDuration, HumanSize};
use ec_wire::{names, proxy};

/// What one template may cost for one node, by default and at least. `ecconfigd.toml` has the same keys.
pub const TEMPLATE_TIME: HumanDuration = HumanDuration::from_secs(10);
pub const TEMPLATE_MEMORY: HumanSize = HumanSize::from_mib(512);
pub const MIN_TEMPLATE_TIME: HumanDuration = HumanDuration::from_millis(100);
pub const MIN_TEMPLATE_MEMORY: HumanSize = HumanSize::from_mib(16);

/// `boot.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawBoot {
    pub autoupdate: Option<Autoupdate>,
    pub node: Option<String>,
    pub subcluster: Option<String>,
    pub servers: Option<Vec<String>>,
    pub proxy: Option<String>,
    pub proxy_password_file: Option<PathBuf>,
    pub reload_config_on_update: Option<bool>,
    pub poll: Option<HumanDuration>,
    pub owner: Option<String>,
    pub umask: Option<FileMode>,
    pub template_time: Option<HumanDuration>,
    pub template_memory: Option<HumanSize>,
    pub managed: Option<bool>,
    pub package_time: Option<HumanDuration>,
    pub download_proxy: Option<String>,
    pub download_proxy_password_file: Option<PathBuf>,
    pub download_stall_time: Option<HumanDuration>,
    pub download_size: Option<HumanSize>,
    pub download_members: Option<u64>,
}

/// When a working copy is updated to its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Autoupdate {
    /// `true`: always; local edits are merged.
    #[default]
    Always,
    /// `"ifunchanged"`: only when there are no local edits.
    IfUnchanged,
    /// `false`: never.
    Never,
}

impl Serialize for Autoupdate {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Always => serializer.serialize_bool(true),
            Self::IfUnchanged => serializer.serialize_str("ifunchanged"),
            Self::Never => serializer.serialize_bool(false),
        }
    }
}

impl<'de> Deserialize<'de> for Autoupdate {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Mode;
        impl de::Visitor<'_> for Mode {
            type Value = Autoupdate;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("true, \"ifunchanged\" or false")
            }

            fn visit_bool<E: de::Error>(self, always: bool) -> Result<Autoupdate, E> {
                Ok(if always { Autoupdate::Always } else { Autoupdate::Never })
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Autoupdate, E> {
                match text {
                    "true" => Ok(Autoupdate::Always),
                    "false" => Ok(Autoupdate::Never),
                    "ifunchanged" => Ok(Autoupdate::IfUnchanged),
                    other => Err(E::invalid_value(de::Unexpected::Str(other), &self)),
                }
            }
        }
        deserializer.deserialize_any(Mode)
    }
}

/// How this node updates its working copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boot {
    pub autoupdate: Autoupdate,
    /// `None`: the short host name.
    pub node: Option<String>,
    /// The subcluster that the file names. The certificate has the authoritative one; the reader refuses a
    /// file that contradicts it.
    pub subcluster: Option<String>,
    /// URLs, tried in order.
    pub servers: Vec<String>,
    /// The URL of the HTTP proxy through which the servers are reached.
    pub proxy: Option<String>,
    /// A file whose first line is the password of the proxy.
    pub proxy_password_file: Option<PathBuf>,
    /// Reload services after an update.
    pub reload_config_on_update: bool,
    /// The interval of polling while watching does not work.
    pub poll: HumanDuration,
    /// The owner of the working copies that the agent creates, as `user`, `user:group` or `:group`; the names
    /// are resolved on this machine.
    pub owner: Option<String>,
    /// Permissions of group and others that are removed from everything in the working copy. Without it, the working
    /// copy is closed to other users.
    pub umask: Option<FileMode>,
    /// The time for one template. One that takes longer is tried again.
    pub template_time: HumanDuration,
    /// The memory for one template.
    pub template_memory: HumanSize,
    /// The repository's `services.toml` counts on this machine.
    pub managed: bool,
    /// The time for one command of the package manager.
    pub package_time: HumanDuration,
    pub downloads: Downloads,
}

/// How this node gets the files of `fetch`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Downloads {
    /// The URL of an HTTP proxy. The proxy for the servers is not used.
    pub proxy: Option<String>,
    pub proxy_password_file: Option<PathBuf>,
    /// A download ends when nothing has arrived for this long.
    pub stall_time: HumanDuration,
    /// The limit for a download, and for its unpacked files together.
    pub size: HumanSize,
    /// The limit for the files, directories and links of an archive.
    pub members: u64,
}

impl Default for Downloads {
    fn default() -> Self {
        Self {
            proxy: None,
            proxy_password_file: None,
            stall_time: HumanDuration::from_secs(60),
            size: HumanSize::from_gib(64),
            members: 1_000_000,
        }
    }
}

impl Default for Boot {
    fn default() -> Self {
        Self {
            autoupdate: Autoupdate::Always,
            node: None,
            subcluster: None,
            servers: Vec::new(),
            proxy: None,
            proxy_password_file: None,
            reload_config_on_update: true,
            poll: HumanDuration::from_secs(60),
            owner: None,
            umask: None,
            template_time: TEMPLATE_TIME,
            template_memory: TEMPLATE_MEMORY,
            managed: false,
            package_time: HumanDuration::from_secs(600),
            downloads: Downloads::default(),
        }
    }
}

impl Schema for Boot {
    const KIND: DocumentKind = DocumentKind::Boot;
    type Raw = RawBoot;

    fn resolve(raw: RawBoot, _: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let default = Self::default();
        let downloads = resolve_downloads(&raw, check);
        if let Some(reason) = raw.node.as_deref().and_then(names::node_name_error) {
            check.refuse(&KeyPath::keys(["node"]), reason);
        }
        if let Some(reason) = raw.subcluster.as_deref().and_then(names::subcluster_name_error) {
            check.refuse(&KeyPath::keys(["subcluster"]), reason);
        }
        let servers = raw.servers.unwrap_or_default();
        check_servers("servers", &servers, check);
        check_proxy(raw.proxy.as_deref(), raw.proxy_password_file.as_deref(), check);
        let poll = raw.poll.unwrap_or(default.poll);
        if poll < HumanDuration::from_secs(1) {
            check.refuse(&KeyPath::keys(["poll"]), "poll must be at least 1s");
        }
        if raw.umask.is_some_and(|umask| umask.0 & !0o077 != 0) {
            check.refuse(&KeyPath::keys(["umask"]), "only permissions of group and others can be removed");
        }
        let template_time = raw.template_time.unwrap_or(default.template_time);
        if template_time < MIN_TEMPLATE_TIME {
            check.refuse(
                &KeyPath::keys(["template_time"]),
                format!("template_time must be at least {MIN_TEMPLATE_TIME}"),
            );
        }
        let template_memory = raw.template_memory.unwrap_or(default.template_memory);
        if template_memory < MIN_TEMPLATE_MEMORY {
            let message = format!("template_memory must be at least {MIN_TEMPLATE_MEMORY}");
            check.refuse(&KeyPath::keys(["template_memory"]), message);
        }
        let package_time = raw.package_time.unwrap_or(default.package_time);
        if package_time < HumanDuration::from_secs(1) {
            check.refuse(&KeyPath::keys(["package_time"]), "package_time must be at least 1s");
        }
        Self {
            autoupdate: raw.autoupdate.unwrap_or_default(),
            node: raw.node,
            subcluster: raw.subcluster,
            servers,
            proxy: raw.proxy,
            proxy_password_file: raw.proxy_password_file,
            reload_config_on_update: raw.reload_config_on_update.unwrap_or(default.reload_config_on_update),
            poll,
            owner: raw.owner,
            umask: raw.umask,
            template_time,
            template_memory,
            managed: raw.managed.unwrap_or(default.managed),
            package_time,
            downloads,
        }
    }
}

fn resolve_downloads(raw: &RawBoot, check: &mut Checker<'_>) -> Downloads {
    let default = Downloads::default();
    let downloads = Downloads {
        proxy: raw.download_proxy.clone(),
        proxy_password_file: raw.download_proxy_password_file.clone(),
        stall_time: raw.download_stall_time.unwrap_or(default.stall_time),
        size: raw.download_size.unwrap_or(default.size),
        members: raw.download_members.unwrap_or(default.members),
    };
    check_proxy_at("download_proxy", downloads.proxy.as_deref(), downloads.proxy_password_file.as_deref(), check);
    if downloads.stall_time < HumanDuration::from_secs(1) {
        check.refuse(&KeyPath::keys(["download_stall_time"]), "download_stall_time must be at least 1s");
    }
    for (key, limit) in [("download_size", downloads.size.bytes()), ("download_members", downloads.members)] {
        if limit == 0 {
            check.refuse(&KeyPath::keys([key]), format!("{key} must be more than 0"));
        }
    }
    downloads
}

pub(super) fn check_proxy(url: Option<&str>, password_file: Option<&Path>, check: &mut Checker<'_>) {
    check_proxy_at("proxy", url, password_file, check);
}

/// The URL must have no password, since all users may read `boot.toml`.
fn check_proxy_at(name: &str, url: Option<&str>, password_file: Option<&Path>, check: &mut Checker<'_>) {
    let key = KeyPath::keys([name]);
    match url.map(proxy::parse_url) {
        None if password_file.is_some() => check.missing(&KeyPath::ROOT, name),
        None => {}
        Some(Err(invalid)) => check.refuse(&key, invalid.to_string()),
        Some(Ok(url)) if url.password().is_some() => {
            check
                .refuse(&key, format!("the password of the proxy belongs into a file that {name}_password_file names"));
        }
        Some(Ok(_)) => {}
    }
}

/// Servers have the same forms as on the command line. All of them mean HTTPS, since clients send passwords.
pub fn check_servers(key: &str, servers: &[String], check: &mut Checker<'_>) {
    let has_no_path = |url: ServerUrl| !url.without_node().trim_start_matches("https://").contains('/');
    for (index, server) in servers.iter().enumerate() {
        if !server.parse().is_ok_and(has_no_path) {
            let path = KeyPath::keys([key]).index(index);
            let shown = crate::location::shortened(server);
            check.refuse(&path, format!("\"{shown}\" is not a server such as \"https://n1.example:2027\""));
        }
    }
}
