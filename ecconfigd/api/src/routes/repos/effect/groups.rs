//! The preview of one node as a patch, and the grouping of nodes by it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use config_plan::preview::{Content, Item, Preview};
use ec_wire::EffectGroup;
use ec_wire::text::printable_with;
use repos::{PatchOptions, Reader};
use sha2::{Digest as _, Sha256};

/// The size of all patches of a response. Further groups have none.
const PATCHES_BYTES: usize = 8 << 20;

/// Returns the group that has only this node.
pub(super) fn of_node(node: &str, preview: Preview) -> EffectGroup {
    let unknown = "the agent does not report the paths, owners and modes of these files".to_owned();
    EffectGroup {
        nodes: vec![node.to_owned()],
        services: preview.services,
        patch: preview.items.iter().map(patch).collect(),
        truncated: false,
        problems: preview.problems.iter().map(|problem| problem.mistake.to_string()).collect(),
        notes: preview.lacks_destinations.then_some(unknown).into_iter().collect(),
    }
}

/// Returns the mode that git would give a content, and its bytes.
fn parts(content: &Content) -> (&'static str, &[u8]) {
    match content {
        Content::File { data, executable: true } => ("100755", data),
        Content::File { data, executable: false } => ("100644", data),
        Content::Link(target) => ("120000", target),
    }
}

/// Returns the difference of one file in git's format. Each remark is a line of the header that begins with `#`.
pub fn patch(item: &Item) -> String {
    let name = printable_with(&item.name, '?');
    let before = item.before.as_ref().map(parts);
    let after = item.after.as_ref().map(parts);
    let mut modes = match (before, after) {
        (None, Some((new, _))) => format!("new file mode {new}\n"),
        (Some((old, _)), None) => format!("deleted file mode {old}\n"),
        (Some((old, _)), Some((new, _))) if old != new => format!("old mode {old}\nnew mode {new}\n"),
        _ => String::new(),
    };
    for remark in &item.remarks {
        modes.push_str(&format!("# {name} {}\n", printable_with(remark, '?')));
    }
    let old = before.map(|(_, data)| data).unwrap_or_default();
    let new = after.map(|(_, data)| data).unwrap_or_default();
    let options = PatchOptions::default();
    let body = if old == new {
        String::new()
    } else if old.contains(&0) || new.contains(&0) {
        format!("Binary files a/{name} and b/{name} differ\n")
    } else if old.len().max(new.len()) as u64 > options.max_file_bytes {
        format!("Files a/{name} and b/{name} differ, and are too large to compare\n")
    } else {
        let hunks = Reader::hunks(old, new, options.context);
        format!("--- a/{name}\n+++ b/{name}\n{}", String::from_utf8_lossy(&hunks))
    };
    format!("diff --git a/{name} b/{name}\n{modes}{body}")
}

/// Nodes by the lines that change on them. The lines around those may differ, as a host name does.
#[derive(Default)]
pub(super) struct Groups {
    by_digest: BTreeMap<Vec<u8>, EffectGroup>,
    patch_bytes: usize,
}

impl Groups {
    pub(super) fn add(&mut self, mut effect: EffectGroup) {
        if effect.services.is_empty() {
            return;
        }
        let mut digest = Sha256::new();
        digest.update(format!("{:?}{:?}{:?}", effect.services, effect.problems, effect.notes));
        for line in effect.patch.split_inclusive('\n').filter(|line| !line.starts_with([' ', '@'])) {
            digest.update(line);
        }
        let digest = digest.finalize().to_vec();
        if let Some(group) = self.by_digest.get_mut(&digest) {
            group.nodes.extend(effect.nodes);
            return;
        }
        if self.patch_bytes + effect.patch.len() > PATCHES_BYTES {
            effect.patch = String::new();
            effect.truncated = true;
        }
        self.patch_bytes += effect.patch.len();
        self.by_digest.insert(digest, effect);
    }

    pub(super) fn into_sorted(self) -> Vec<EffectGroup> {
        let mut groups: Vec<EffectGroup> = self.by_digest.into_values().collect();
        groups.sort_by_cached_key(|group| (Reverse(group.nodes.len()), group.nodes.first().cloned()));
        groups
    }
}
