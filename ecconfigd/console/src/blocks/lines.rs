//! The link from a block to the lines that have led to it.

use ec_blocks::Block;
use ec_daemon::client::escape;
use ec_wire::daemons::cidr::BlockInfo;

use crate::parts::block_name;

/// The address of the search. `None` if the block's events are not from a log.
pub(super) fn address(info: &BlockInfo) -> Option<String> {
    let log = escape(info.log.as_ref()?);
    let since = escape(info.lines_since.as_deref().unwrap_or_default());
    let (mode, find) = search_for(info.block.parse().ok()?);
    Some(format!("/logs/{log}?mode={mode}&find={}&since={since}", escape(&find)))
}

/// The mode and the text of a search. For a network, it finds the groups of digits that all its addresses begin with.
fn search_for(block: Block) -> (&'static str, String) {
    let name = block_name(block);
    let Some((network, _)) = name.split_once('/') else { return ("words", name) };
    let (separator, group_bits) = if network.contains(':') { (':', 16) } else { ('.', 8) };
    // Behind `::`, the addresses of a network are written in different ways.
    let groups = network.split(separator).take(usize::from(block.length() / group_bits));
    let common: String =
        groups.take_while(|group| !group.is_empty()).map(|group| format!("{group}{separator}")).collect();
    ("regex", format!(r"\b{}", regex_syntax::escape(&common)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_found_by_their_beginning() {
        for (block, mode, find) in [
            ("198.51.100.7/32", "words", "198.51.100.7"),
            ("198.51.100.0/24", "regex", r"\b198\.51\.100\."),
            ("198.51.96.0/20", "regex", r"\b198\.51\."),
            ("2001:db8:1:2::/64", "regex", r"\b2001:db8:1:2:"),
            ("2001:db8::/64", "regex", r"\b2001:db8:"),
        ] {
            assert_eq!(search_for(block.parse().unwrap()), (mode, find.to_owned()));
        }
    }
}
