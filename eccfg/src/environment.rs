//! The process environment of a command: variables, current directory, host name.
//!
//! Commands never read it themselves. So tests can run many of them concurrently in one process, and this
//! file shows everything that influences a command from outside.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use ec_daemon::os::node_files;

/// The environment of one run.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, OsString>,
    current_dir: PathBuf,
    host_name: String,
    config: PathBuf,
    default_wc: PathBuf,
    identity: PathBuf,
}

/// The default working copy of a node, in the directory of its node-local files.
const DEFAULT_WC: &str = "conf";

impl Environment {
    /// The environment of this process.
    pub fn from_process() -> Environment {
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect();
        let current_dir = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
        let host_name = nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let config = node_files::config_dir();
        let (default_wc, identity) = (config.join(DEFAULT_WC), config.join(node_files::IDENTITY));
        Environment { variables, current_dir, host_name, config, default_wc, identity }
    }

    /// An empty environment in `current_dir`, for tests: it has nothing of this machine's configuration.
    pub fn empty(current_dir: impl Into<PathBuf>) -> Environment {
        let current_dir = current_dir.into();
        let config = current_dir.join("no-config");
        let (default_wc, identity) = (current_dir.join("no-default-wc"), current_dir.join("no-identity"));
        let host_name = "testhost".to_owned();
        Environment { variables: BTreeMap::new(), current_dir, host_name, config, default_wc, identity }
    }

    /// Drops the user's variables and files, which may name another cluster than this machine's.
    pub(crate) fn of_machine_alone(mut self) -> Environment {
        self.variables.clear();
        self
    }

    /// Sets a variable.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<OsString>) -> Environment {
        self.variables.insert(name.to_owned(), value.into());
        self
    }

    /// The value of a variable, if it is set and not empty.
    pub fn variable(&self, name: &str) -> Option<&OsString> {
        self.variables.get(name).filter(|value| !value.is_empty())
    }

    /// The value of a variable as text; one that is not UTF-8 counts as unset.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.variable(name).and_then(|value| value.to_str())
    }

    pub fn current_dir(&self) -> &Path {
        &self.current_dir
    }

    /// Records that the current directory has another path now.
    pub(crate) fn set_current_dir(&mut self, path: PathBuf) {
        self.current_dir = path;
    }

    /// Makes `path` absolute against the current directory, and removes `.` and `..` lexically. Symbolic
    /// links are not followed: a path names an entry of the working copy, not the target of a link there.
    pub fn absolute(&self, path: &Path) -> PathBuf {
        let mut out = PathBuf::new();
        for component in self.current_dir.join(path).components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => {
                    out.pop();
                }
                other => out.push(other),
            }
        }
        out
    }

    /// What eccfg remembers for the user, in `~/.local/state/eccluster` (or under `XDG_STATE_HOME`).
    pub(crate) fn user_state(&self) -> Option<PathBuf> {
        let in_home = || Some(Path::new(self.variable("HOME")?).join(".local/state"));
        Some(self.variable("XDG_STATE_HOME").map(PathBuf::from).or_else(in_home)?.join("eccluster"))
    }

    /// The user's configuration file, `~/.config/eccluster/eccfg.toml` (or under `XDG_CONFIG_HOME`).
    pub fn user_config(&self) -> Option<PathBuf> {
        let base = match self.variable("XDG_CONFIG_HOME") {
            Some(dir) => PathBuf::from(dir),
            None => PathBuf::from(self.variable("HOME")?).join(".config"),
        };
        Some(base.join("eccluster/eccfg.toml"))
    }

    /// The directory of this machine's node-local files.
    pub fn machine_config(&self) -> &Path {
        &self.config
    }

    /// The default working copy of this machine.
    pub fn default_wc(&self) -> &Path {
        &self.default_wc
    }

    /// The directory with this node's key and certificate (`ECCFG_IDENTITY`, or the machine's default). It
    /// may not exist.
    pub fn identity(&self) -> PathBuf {
        self.variable("ECCFG_IDENTITY").map_or_else(|| self.identity.clone(), PathBuf::from)
    }

    /// The host name without its domain; the default name of this machine's node.
    pub fn short_host_name(&self) -> &str {
        self.host_name.split('.').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalised_lexically() {
        let env = Environment::empty("/etc/eccluster/conf/default");
        assert_eq!(env.absolute(Path::new("../global/./a")), Path::new("/etc/eccluster/conf/global/a"));
        assert_eq!(env.absolute(Path::new("/x/../y")), Path::new("/y"));
        assert_eq!(env.absolute(Path::new("../../../../../..")), Path::new("/"));
    }

    #[test]
    fn empty_variables_count_as_unset() {
        let env = Environment::empty("/").with("ECCFG_TOKEN", "").with("HOME", "/h");
        assert_eq!(env.text("ECCFG_TOKEN"), None);
        assert_eq!(env.user_config().unwrap(), Path::new("/h/.config/eccluster/eccfg.toml"));
    }
}
