//! The link from a finding to the lines that it is about, as a search of the console.

use ec_daemon::client::escape;
use ecconfigd_replica::entry::rfc3339;

/// The lines of a log that match a series.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LineSearch {
    pub log: String,
    /// A regular expression.
    pub find: String,
    /// `None` for the lines of all nodes.
    pub node: Option<String>,
    /// `None` lets the console choose one.
    pub manager: Option<String>,
    /// The search begins so long before the finding.
    pub lookback_ms: u64,
}

impl LineSearch {
    /// The path and query for a finding that began at this time.
    pub(super) fn link(&self, since_ms: u64) -> String {
        let since = rfc3339(since_ms.saturating_sub(self.lookback_ms));
        let mut link = format!("/logs/{}?mode=regex&find={}", escape(&self.log), escape(&self.find));
        for (name, value) in [("node", &self.node), ("manager", &self.manager)] {
            if let Some(value) = value {
                link += &format!("&{name}={}", escape(value));
            }
        }
        format!("{link}&since={}", escape(&since))
    }
}
