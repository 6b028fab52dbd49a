//! `eccfg import`: translates the cluster's part of Momentum's configuration into our documents.
//!
//! The files of a directory of Momentum's working copy (`conf/default`, `conf/NODE`, `conf/global`) become
//! the layer of the same name, because both have the same layout. What has no counterpart and may be missed is
//! a note with its file and line; what only tuned Momentum's message bus is left out.
//!
//! Non-goals: everything that concerns mail. Those files are distributed as they are.

pub mod ansible;
mod bus;
mod layer;
mod syntax;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use config_documents::schema::boot::{Autoupdate, RawBoot};
use config_documents::schema::cluster::{RawCluster, RawNode};
use config_documents::schema::values::Host;
use serde::Serialize;

use bus::Bus;
use layer::Layer;
use syntax::{Statement, Value};

/// The file that configures a node's updates.
const BOOT: &str = "cluster.boot";
/// The file that configures for how long counts are stored.
const MAINTENANCE: &str = "cidr_maintain.conf";
/// The file of the manager itself, whose own logs are in it.
const MANAGER: &str = "eccluster.conf";
/// The layer of files that are in none.
const DEFAULT_LAYER: &str = "default";
/// The document that has the nodes.
pub const CLUSTER: &str = "global/cluster.toml";

/// The result of a translation.
#[derive(Debug, Default)]
pub struct Imported {
    /// By their path in a working copy.
    pub documents: BTreeMap<String, String>,
    /// The nodes of `global/cluster.toml`, which servers write entries to as well.
    pub nodes: BTreeMap<String, RawNode>,
    /// The text of the node-local `boot.toml`.
    pub boot: Option<String>,
    /// What needs a decision or has no counterpart.
    pub notes: Vec<String>,
}

/// The files cannot be translated.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{}:{source}", path.display())]
    Syntax { path: PathBuf, source: syntax::SyntaxError },
    #[error("there is no configuration file of Momentum or Ecelerity at {}", path.display())]
    Nothing { path: PathBuf },
}

/// Translates files, or all files of a directory. `manager` is the node that aggregates the logs, if the files do
/// not name it.
pub fn import(paths: &[PathBuf], manager: Option<&str>) -> Result<Imported, ImportError> {
    let mut import = Import { manager: manager.map(str::to_owned), ..Import::default() };
    for path in paths {
        let files = if path.is_dir() { files_below(path)? } else { vec![(layer_around(path), path.clone())] };
        if files.is_empty() {
            return Err(ImportError::Nothing { path: path.clone() });
        }
        for (layer, file) in files {
            import.read(&file, layer, *path == file)?;
        }
    }
    Ok(import.finish())
}

/// The files of a directory with their layers: its own, and those of the working copy in it or at it.
fn files_below(dir: &Path) -> Result<Vec<(String, PathBuf)>, ImportError> {
    let own = entries(dir)?.into_iter().filter(|file| is_wanted(file));
    let mut files: Vec<(String, PathBuf)> = own.map(|file| (layer_around(&file), file)).collect();
    let is_working_copy = |dir: &Path| dir.join(DEFAULT_LAYER).is_dir() || dir.join("global").is_dir();
    for top in [dir.join("conf"), dir.to_owned()].iter().filter(|top| is_working_copy(top)) {
        for layer in entries(top)?.iter().filter(|path| path.is_dir()) {
            let name = layer.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            files.extend(entries(layer)?.into_iter().filter(|file| is_wanted(file)).map(|file| (name.clone(), file)));
        }
    }
    Ok(files)
}

/// The layer of a file in `conf/LAYER/`; `default` for any other.
fn layer_around(file: &Path) -> String {
    let layer = file.parent();
    let is_layer = layer.and_then(Path::parent).and_then(Path::file_name).is_some_and(|name| name == "conf");
    let name = layer.and_then(Path::file_name).filter(|_| is_layer);
    name.map_or_else(|| DEFAULT_LAYER.to_owned(), |name| name.to_string_lossy().into_owned())
}

/// The entries of a directory in their order, without hidden ones.
fn entries(dir: &Path) -> Result<Vec<PathBuf>, ImportError> {
    let io = |source| ImportError::Read { path: dir.to_owned(), source };
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io)? {
        paths.push(entry.map_err(io)?.path());
    }
    paths.retain(|path| !path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.')));
    paths.sort();
    Ok(paths)
}

fn is_wanted(path: &Path) -> bool {
    let is_conf = path.extension().is_some_and(|extension| extension == "conf");
    path.is_file() && (is_conf || path.file_name().is_some_and(|name| name == BOOT))
}

#[derive(Default)]
struct Import {
    manager: Option<String>,
    layers: BTreeMap<String, Layer>,
    nodes: BTreeMap<String, RawNode>,
    /// Without other nodes, those of an older bus count.
    bus: Bus,
    boot: Option<RawBoot>,
    /// The hosts in `cluster.boot`: the repository was on the manager.
    hosts: Vec<String>,
    notes: Vec<String>,
}

impl Import {
    /// A file that was named must be valid. Others may belong to programs with another syntax.
    fn read(&mut self, path: &Path, layer: String, was_named: bool) -> Result<(), ImportError> {
        let text = ec_daemon::os::files::read_text(path)
            .map_err(|source| ImportError::Read { path: path.to_owned(), source })?;
        let is_called = |name: &str| path.file_name().is_some_and(|called| called == name);
        if is_called(bus::FILE) {
            self.bus.read(&text);
            return Ok(());
        }
        let has_lines = is_called(BOOT) || is_called(MAINTENANCE);
        let parse = if has_lines { syntax::parse_lines } else { syntax::parse };
        let statements = match parse(&text) {
            Ok(statements) => statements,
            Err(source) if was_named => return Err(ImportError::Syntax { path: path.to_owned(), source }),
            Err(error) => {
                self.notes.push(format!("{}:{error}; the file is left out", path.display()));
                return Ok(());
            }
        };
        if is_called(BOOT) {
            self.read_boot(&statements, path);
            return Ok(());
        }
        self.read_peers(&statements, path);
        let notes = self.layers.entry(layer).or_default().read(&statements, is_called(MANAGER));
        self.notes.extend(notes.into_iter().map(|(line, note)| format!("{}:{line}: {note}", path.display())));
        Ok(())
    }

    fn read_boot(&mut self, statements: &[Statement], path: &Path) {
        let mut boot = RawBoot::default();
        for statement in statements {
            let Value::Text(value) = &statement.value else { continue };
            match statement.name.as_str() {
                "autoupdate" => {
                    boot.autoupdate = match value.to_lowercase().as_str() {
                        "true" => Some(Autoupdate::Always),
                        "ifunchanged" => Some(Autoupdate::IfUnchanged),
                        _ => Some(Autoupdate::Never),
                    }
                }
                "node_name" => boot.node = Some(value.to_lowercase()),
                "cluster_name" => boot.subcluster = Some(value.clone()),
                "reload_config_on_update" => boot.reload_config_on_update = Some(is_true(value)),
                "repo" => self.hosts.extend(value.split(',').map(|host| host.trim().to_owned())),
                name if name.starts_with("ecconfigd.") => self.hosts.push(value.clone()),
                name => self.notes.push(format!(
                    "{}:{}: {name} has no counterpart in boot.toml",
                    path.display(),
                    statement.line
                )),
            }
        }
        self.boot = Some(boot);
    }

    /// The members of the message bus: `msgc_server { peers = [ … ] }`.
    fn read_peers(&mut self, statements: &[Statement], path: &Path) {
        for statement in statements {
            let Value::Scope(inner) = &statement.value else { continue };
            let peers = inner.iter().filter(|inner| statement.name == "msgc_server" && inner.name == "peers");
            for peers in peers {
                let Value::Dictionary(peers) = &peers.value else { continue };
                for (name, address) in peers {
                    let address = address.parse::<Host>().map_err(|error| {
                        self.notes.push(format!("{}:{}: {name}: {error}", path.display(), statement.line))
                    });
                    let node = RawNode { address: address.ok(), ..RawNode::default() };
                    self.nodes.insert(name.to_lowercase(), node);
                }
            }
        }
    }

    fn finish(mut self) -> Imported {
        let hosts = self.hosts.iter().filter(|host| !matches!(host.as_str(), "auto" | ""));
        let servers: Vec<String> = hosts.map(|host| server_url(host)).collect();
        if self.nodes.is_empty() {
            self.nodes = std::mem::take(&mut self.bus.nodes);
        }
        let manager = self.manager.clone().or_else(|| self.manager_of_hosts());
        for name in manager.iter().chain(&self.bus.managers) {
            if let Some(node) = self.nodes.get_mut(name) {
                // It was on the message bus, and never owned an address.
                node.witness = Some(true);
            }
        }
        let subcluster = self.boot.as_ref().and_then(|boot| boot.subcluster.as_ref());
        for node in self.nodes.values_mut() {
            let own = node.subcluster.take().or_else(|| subcluster.cloned());
            node.subcluster = own.filter(|name| name != DEFAULT_LAYER);
        }
        let mut imported = Imported { nodes: self.nodes, notes: self.notes, ..Imported::default() };
        for (name, layer) in self.layers {
            let (documents, notes) = layer.documents(manager.as_deref());
            imported.notes.extend(notes.into_iter().map(|note| format!("{name}: {note}")));
            for (file, text) in documents {
                imported.documents.insert(format!("{name}/{file}"), text);
            }
        }
        let boot = self.boot.map(|boot| RawBoot { servers: (!servers.is_empty()).then_some(servers), ..boot });
        imported.boot = boot.and_then(|boot| text_of(&boot));
        imported
    }

    /// The repository's host, or the manager of the bus, if it is a node.
    fn manager_of_hosts(&self) -> Option<String> {
        let mut hosts = self.hosts.iter().map(|host| short_name(host)).chain(self.bus.managers.iter().cloned());
        hosts.find(|host| self.nodes.contains_key(host))
    }
}

/// The name of a host as that of a node.
fn short_name(host: &str) -> String {
    host.split(['.', ':']).next().unwrap_or_default().to_lowercase()
}

fn server_url(host: &str) -> String {
    let host = if host == "local" { "localhost" } else { host };
    let port = if host.contains(':') { "" } else { ":2027" };
    format!("https://{host}{port}")
}

fn is_true(value: &str) -> bool {
    matches!(value.to_lowercase().as_str(), "true" | "1" | "yes" | "on")
}

/// A document as text; `None` if nothing is in it.
fn text_of(document: &impl Serialize) -> Option<String> {
    // Strings, numbers and tables alone always have a form in TOML.
    toml::to_string(document).ok().filter(|text| !text.trim().is_empty())
}

/// Adds nodes to the text of a `cluster.toml`. Those that it has stay as they are. Returns the text and the names
/// that were added.
pub fn with_nodes(text: &str, nodes: &BTreeMap<String, RawNode>) -> Result<(String, Vec<String>), toml::de::Error> {
    let known: RawCluster = toml::from_str(text)?;
    let known = known.node.unwrap_or_default();
    let new: BTreeMap<String, RawNode> = nodes
        .iter()
        .filter(|(name, _)| !known.contains_key(*name))
        .map(|(name, node)| (name.clone(), node.clone()))
        .collect();
    let names: Vec<String> = new.keys().cloned().collect();
    if names.is_empty() {
        return Ok((text.to_owned(), names));
    }
    let added = text_of(&RawCluster { node: Some(new) }).unwrap_or_default();
    let separator = if text.trim().is_empty() { "" } else { "\n" };
    let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    Ok((format!("{text}{end}{separator}{added}"), names))
}

#[cfg(test)]
mod tests;
