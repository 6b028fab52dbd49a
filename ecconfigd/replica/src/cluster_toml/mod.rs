//! The entries that servers write to `global/cluster.toml`: their text, and how other commits merge with them.
//! [`crate::node_entries`] decides when one is written.

mod deployed;
mod merge;
pub(crate) mod pools;
mod rollback;
pub(crate) mod text;
mod values;

use repos::TreeChange;

pub(crate) use self::deployed::{has_settings_of_operator, is_same_for_operator, with_server_entries};
pub(crate) use self::merge::{merge, without_repeated_entries};
pub(crate) use self::rollback::EntriesChange;
pub(crate) use self::values::{with_subcluster, without_duravip};

pub(crate) const FILE: &str = "cluster.toml";
/// The comment at the address of the cluster's first node.
pub(crate) const FIRST_REMARK: &str = "# where the other nodes reach it";

/// Whether a change of `global` gives the document new content.
pub(crate) fn writes_document(change: &TreeChange) -> bool {
    matches!(change, TreeChange::Put { path, .. } if path.as_bytes() == FILE.as_bytes())
}
