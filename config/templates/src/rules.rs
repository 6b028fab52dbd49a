//! `.templates.toml` at the root of a subcluster's repository: by which rules its templates are rendered.
//!
//! Invariant: a tree gives the files and bytes that it gave in earlier releases. So a corrected result waits for an
//! [`Edition`], which a commit chooses.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use serde::Deserialize;

use config_documents::{ConfError, Document, Effective, FileKind, Files, Mistake, Mistakes};

/// Its path in a working copy.
pub const RULES_FILE: &str = ".templates.toml";
/// Its content for the first edition of Ansible's rules.
pub const ANSIBLE_RULES: &str = Edition::First.rules();
/// Its content in a new repository.
pub const NEWEST_RULES: &str = Edition::Third.rules();

const EDITION: &str = "edition";
const GROUP_ORDER: &str = "group_order";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rules {
    /// The engine's own. `vars.yml`, `facts.toml` and `.files.toml` are files like any other.
    #[default]
    Basic,
    Ansible,
}

/// Which corrections of Ansible's rules apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Edition {
    #[default]
    First,
    /// A value that ends with a newline can be true or false. Roles have ranks of their own, and groups an order.
    Second,
    /// A value may begin with a `#jinja2:` header.
    Third,
}

/// All that the file says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dialect {
    pub rules: Rules,
    pub edition: Edition,
    /// Groups that exist even without nodes, each with the nodes that come first in it.
    pub group_order: IndexMap<String, Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    rules: Rules,
    edition: Option<u32>,
    group_order: Option<BTreeMap<String, Vec<String>>>,
}

impl Rules {
    /// A file with mistakes switches nothing. The gate refuses it when it changes.
    pub fn of(files: &dyn Files) -> Result<Self, ConfError> {
        Ok(Dialect::of(files)?.rules)
    }

    pub fn parse(data: &[u8]) -> Result<Self, Mistakes> {
        Ok(Dialect::parse(data)?.rules)
    }
}

impl Edition {
    /// The content of the file that chooses this edition.
    pub const fn rules(self) -> &'static str {
        match self {
            Self::First => "rules = \"ansible\"\n",
            Self::Second => "rules = \"ansible\"\nedition = 2\n",
            Self::Third => "rules = \"ansible\"\nedition = 3\n",
        }
    }
}

impl Dialect {
    /// A file with mistakes switches nothing.
    pub fn of(files: &dyn Files) -> Result<Self, ConfError> {
        if !matches!(files.kind(RULES_FILE)?, Some(FileKind::File { .. })) {
            return Ok(Self::default());
        }
        Ok(files.read(RULES_FILE)?.and_then(|data| Self::parse(&data).ok()).unwrap_or_default())
    }

    pub fn parse(data: &[u8]) -> Result<Self, Mistakes> {
        let document = Effective::from_document(Document::parse(RULES_FILE, data)?);
        let raw: Raw = document.decode()?;
        let edition = match (raw.edition, raw.rules) {
            (None, _) => Edition::First,
            (Some(2), Rules::Ansible) => Edition::Second,
            (Some(3), Rules::Ansible) => Edition::Third,
            (Some(2 | 3), Rules::Basic) => {
                return Err(refused(&document, EDITION, "only Ansible's rules have editions"));
            }
            (Some(_), _) => return Err(refused(&document, EDITION, "edition must be 2 or 3, or be left out")),
        };
        if raw.group_order.is_some() && edition == Edition::First {
            return Err(refused(&document, GROUP_ORDER, "group_order needs edition = 2 or later"));
        }

        let mut sorted = raw.group_order.unwrap_or_default();
        let as_written = document.to_json();
        let groups = as_written[GROUP_ORDER].as_object().into_iter().flatten();
        let group_order = groups.filter_map(|(group, _)| sorted.remove_entry(group)).collect();
        Ok(Self { rules: raw.rules, edition, group_order })
    }

    /// Sorts the nodes of a group. Those that `group_order` does not name keep their order, behind the others.
    pub fn sort_group(&self, group: &str, nodes: &mut [&str]) {
        let Some(first) = self.group_order.get(group) else { return };
        let positions: BTreeMap<&str, usize> = first.iter().map(String::as_str).zip(0..).collect();
        nodes.sort_by_key(|node| positions.get(node).copied().unwrap_or(usize::MAX));
    }
}

fn refused(document: &Effective, key: &str, message: &str) -> Mistakes {
    Mistake::at_location(&document.root().entries[key].location(), message).into()
}
