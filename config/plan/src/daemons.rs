//! Which daemons have work on a node.

use config_documents::{DocumentKind, Table, Value};

/// The documents of the daemons.
pub const DAEMONS: [DocumentKind; 3] = [DocumentKind::Cidr, DocumentKind::Duravip, DocumentKind::Logd];

/// What a document gives its daemon to do.
pub struct Tasks {
    /// On every node that reads the document.
    everywhere: bool,
    /// On these nodes.
    managers: Vec<String>,
}

impl Tasks {
    pub fn of(kind: DocumentKind, root: &Table) -> Self {
        let managers = match entries(root, "managers") {
            Some(managers) if kind == DocumentKind::Logd => managers.entries.keys().cloned().collect(),
            _ => Vec::new(),
        };
        let everywhere = match kind {
            DocumentKind::Duravip => entries(root, "vip").is_some(),
            DocumentKind::Logd => entries(root, "log").is_some(),
            // Programs send it series that the document does not name.
            _ => !root.entries.is_empty(),
        };
        Self { everywhere, managers }
    }

    pub fn concern(&self, node: &str) -> bool {
        self.everywhere || self.managers.iter().any(|manager| manager == node)
    }
}

/// The table of this name, unless it is empty.
fn entries<'a>(root: &'a Table, key: &str) -> Option<&'a Table> {
    match &root.entries.get(key)?.value {
        Value::Table(table) if !table.entries.is_empty() => Some(table),
        _ => None,
    }
}
