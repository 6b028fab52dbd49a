//! The findings about counts and blocks.

use super::{Kind, bad, kinds, topic, warn};

kinds! {
    BLOCKS_NOT_IN_FIREWALL = bad("blocks-not-in-firewall", topic::BLOCKS,
        "Blocks do not reach the firewall",
        "Fix what the message names on {NODE}. cidr then fills the firewall by itself.")
        .reported();
    PRIVATE_BLOCKED = warn("private-blocked", topic::BLOCKS,
        "An alarm has blocked a private address, which may be a proxy",
        "In `cidr.toml`, add the proxy's address to `blocked.never`, or remove `block_private`. That lifts the block.")
        .reported();
    NEVER_LIST_MISSING = bad("never-list-missing", topic::BLOCKS,
        "A list of protected addresses is missing, so alarms only report",
        "Put the list `cidr/lists/{SUBJECT}` into a layer of {NODE}, or remove its name from `blocked.never`.")
        .reported();
    ADDRESSES_UNPROTECTED = warn("addresses-unprotected", topic::BLOCKS,
        "A node has more addresses than the other nodes can exempt from blocking",
        "Add the networks of {NODE} to `blocked.never` in `cidr.toml`.")
        .reported();
    ADDRESSES_EXEMPTED = warn("addresses-exempted", topic::BLOCKS,
        "The interfaces of a node exempt many addresses from blocking",
        "Check the addresses of {SUBJECT}. If they are yours, add their networks to `blocked.never` in `cidr.toml`.")
        .reported();
    LINES_MATCHED = warn("lines-matched", topic::BLOCKS,
        "A log has lines that you have asked to be notified of",
        "Read the log of the series {SUBJECT} on {NODE}. The finding clears automatically, after the alarm's \
         `block_for`.")
        .reported();
    LINES_MISSING = warn("lines-missing", topic::BLOCKS,
        "A log has fewer lines than you expect",
        "Check the program that writes the lines of the series {SUBJECT}. The finding clears when enough lines arrive.")
        .reported().shown_after(10);
    LINES_UNCOUNTED = warn("lines-uncounted", topic::BLOCKS,
        "It is unknown whether a log has as many lines as you expect",
        "The lines of some nodes cannot be counted, and the others have too few. Remove the cause that the message \
         names. `eccfg doctor` shows it as a finding of its own.")
        .shown_after(10);
    BLOCKS_FULL = warn("blocks-full", topic::BLOCKS,
        "The list of blocks was full within the last day",
        "Raise `blocked.max_blocks` in `cidr.toml`, or shorten the blocks.")
        .reported();
    WATCHED_FULL = warn("watched-full", topic::BLOCKS,
        "cidr has forgotten addresses with recent events",
        "Raise `blocked.max_watched` in `cidr.toml`.")
        .reported();
    COUNTS_UNDELIVERED = warn("counts-undelivered", topic::BLOCKS,
        "Counts do not reach their server",
        "Start cidr on the servers of `cidr.toml`, and let {NODE} reach them. If the message names a disk, free space \
         on it or mount it.")
        .reported().missing_peer("cidr");
    SERIES_NEVER_MATCHED = warn("series-never-matched", topic::BLOCKS,
        "A series has matched no line in the hour since cidr started",
        "Try its patterns with `cidr test {SUBJECT} FILE` on {NODE}.")
        .reported().shown_after(3600);
    SERIES_LINES_OLD = warn("series-lines-old", topic::BLOCKS,
        "New lines seem old, and raise no alarm",
        "Correct `timezone` of the series {SUBJECT} in `cidr.toml`, or the sender's clock.")
        .reported();
    SERIES_LOG_UNREADABLE = bad("series-log-unreadable", topic::BLOCKS,
        "cidr cannot read the log of a series",
        "Start logd on {NODE}, and declare the log in `logd.toml`.")
        .reported().sent_after(5);
    CIDR_NODE_SILENT = warn("cidr-node-silent", topic::BLOCKS,
        "The events of a node are missing from the sums",
        "Start cidr on {SUBJECT}, and let {NODE} reach it.")
        .reported().missing_peer("cidr");
    BLOCKS_UNDELIVERED = warn("blocks-undelivered", topic::BLOCKS,
        "Blocks do not reach another node",
        "Start cidr on {SUBJECT}, and let {NODE} reach its port, 9000 by default.")
        .reported().missing_peer("cidr");
}
