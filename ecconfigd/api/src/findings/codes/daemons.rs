//! The findings about duravip, logd and cidr.

use super::{Kind, Reporter, bad, kinds, topic, warn};

kinds! {
    DAEMON_DOWN = bad("daemon-down", topic::DAEMONS,
        "A daemon that has work does not run or answer",
        "Run `systemctl restart {SUBJECT}` on {NODE}. `journalctl -u {SUBJECT}` has the cause.")
        .sent_after(5);
    DAEMON_MISSING = warn("daemon-missing", topic::DAEMONS,
        "A daemon that has work was never started on a node",
        "A managed machine starts it by itself. Otherwise run `systemctl enable --now {SUBJECT}` on {NODE}, or move \
         its document to a layer that the node does not read.")
        .sent_after(60);
    DAEMON_UNKNOWN = warn("daemon-unknown", topic::DAEMONS,
        "It is unknown how a daemon is doing",
        "Run the present versions of eccfg-agent and {SUBJECT} on {NODE}. The cluster needs version 3: see `eccfg \
         cluster version`.")
        .sent_after(60);
    CONFIGURATION_REFUSED = bad("configuration-refused", topic::TARGET,
        "A daemon does not use its newest configuration",
        "If the message asks for a restart, run `systemctl restart {SUBJECT}` on {NODE}. Otherwise commit a correction \
         of its document. If the cause was on {NODE}, remove it and run `systemctl reload {SUBJECT}` there.")
        .reported();
    PROGRAM_PANICKED = bad("program-panicked", topic::DAEMONS,
        "A program has met a bug of its own, and may have left work undone",
        "Report the place as a bug. The log of {SUBJECT} on {NODE} has the details. The finding ends a day after the \
         last panic, or with `rm /run/eccluster/{SUBJECT}.panic` on {NODE}.")
        .reported();
    PROGRAM_WARNING = warn("program-warning", topic::DAEMONS,
        "A program reports a code that this server does not know",
        "Read the program's log on {NODE}, and upgrade the servers.")
        .reported();
    ADDRESS_UNOWNED = bad("address-unowned", topic::ADDRESSES,
        "No node has a virtual address",
        "On a member, `duravip explain {SUBJECT}` says why each node cannot have it. Mend that on one of them.")
        .reported_by(Reporter::Group);
    ADDRESS_CONFLICT = bad("address-conflict", topic::ADDRESSES,
        "Another host answers for a virtual address",
        "Remove the address from that host, which `duravip explain {SUBJECT}` names. `duravip take {SUBJECT}` \
         assigns it anyway.")
        .reported_by(Reporter::Group);
    ADDRESS_UNREACHABLE = bad("address-unreachable", topic::ADDRESSES,
        "The owner of a virtual address does not reach the clients",
        "Mend the owner's link to the clients' network. `duravip explain {SUBJECT}` has the details.")
        .reported_by(Reporter::Group);
    ADDRESS_DISPUTED = warn("address-disputed", topic::ADDRESSES,
        "The nodes have different settings for a virtual address",
        "Give {SUBJECT} the same settings in all layers of `duravip.toml`.")
        .reported_by(Reporter::Group);
    ADDRESS_HOOK_FAILING = bad("address-hook-failing", topic::ADDRESSES,
        "A required hook of a virtual address fails",
        "Mend the hook, which is repeated by itself. `duravip history` on the owner shows its failures.")
        .reported_by(Reporter::Group);
    ADDRESS_CHECK_FAILING = bad("address-check-failing", topic::ADDRESSES,
        "The service behind a virtual address fails on its owner, and no other node does better",
        "Mend the service on the owner, which `duravip explain {SUBJECT}` names. `duravip rebalance` has the other \
         nodes tried again.")
        .reported_by(Reporter::Group);
    HOOK_FAILING = warn("hook-failing", topic::ADDRESSES,
        "A hook of a virtual address has failed",
        "Mend the hook. `duravip history` on {NODE} shows its failures.")
        .reported();
    DURAVIP_NO_LEADER = bad("duravip-no-leader", topic::ADDRESSES,
        "A member of duravip has no leader, so no address moves",
        "Run `systemctl start duravip` on a majority of the members, or mend the network between them. If they are \
         lost for good, delete them from `global/cluster.toml`, and run `duravip recover` on {NODE}.")
        .reported();
    DURAVIP_MEMBER_MISSING = warn("duravip-member-missing", topic::ADDRESSES,
        "A member of duravip is not heard",
        "Run `systemctl start duravip` on {SUBJECT}, or mend its network. If it should be no member, give it \
         `duravip = false` in `global/cluster.toml`.")
        .reported_by(Reporter::Group).missing_peer("duravip").sent_after(5);
    DURAVIP_NO_PRIORITY = warn("duravip-no-priority", topic::ADDRESSES,
        "duravip has no real-time priority, so load can move addresses",
        "Give duravip on {NODE} the capability CAP_SYS_NICE, and restart it.")
        .reported();
    DURAVIP_WARNING = warn("duravip-warning", topic::ADDRESSES,
        "duravip has another warning",
        "Mend what the message names. `duravip show` on {NODE} has all warnings.")
        .reported();
    LOG_DISK_FULL = bad("log-disk-full", topic::LOGS,
        "A log takes no more lines, because its disk is full",
        "Free disk space on {NODE}. The log then continues by itself.")
        .reported();
    LOG_ARCHIVE_MISSING = bad("log-archive-missing", topic::LOGS,
        "A log manager does not find its files, or cannot write them",
        "Mount their file system for writing on {NODE}. The manager then continues by itself. If the files are lost \
         for good, run `logd accept-loss` on {NODE}.")
        .reported();
    LOG_BLOCKED = bad("log-blocked", topic::LOGS,
        "A log takes no more lines, because its backlog is full",
        "Start the reader that is behind, which `logd logs` on {NODE} shows, or raise `max_backlog`.")
        .reported();
    LOG_LOSES_LINES = bad("log-loses-lines", topic::LOGS,
        "A log has lost lines, or may have",
        "Remove the cause that the message names. The finding ends an hour after the last loss, or with \
         `systemctl restart logd` on {NODE}.")
        .reported();
    LOG_INPUT_FAILING = bad("log-input-failing", topic::LOGS,
        "An input of a log cannot be read",
        "Remove the cause on {NODE}. logd then continues by itself.")
        .reported();
    LOG_LAGS = bad("log-lags", topic::LOGS,
        "A reader of a log is five minutes behind",
        "Start the manager, sink or program that reads it. If there is none, run `logd subscriber remove NAME --log \
         LOG` on {NODE}.")
        .reported();
    SINK_FAILING = bad("sink-failing", topic::LOGS,
        "Lines do not reach a sink",
        "Mend the receiver, or the sink's settings in `logd.toml`. The lines wait in the journal.")
        .reported();
    SINK_REFUSES_LINES = warn("sink-refuses-lines", topic::LOGS,
        "A sink has refused lines, which were saved aside",
        "Send the saved lines yourself if you need them, and delete their files on {NODE}.")
        .reported();
    LOGD_UNREACHABLE = bad("logd-unreachable", topic::LOGS,
        "A manager cannot read the logs of a node",
        "Start logd on {SUBJECT}, and let {NODE} reach its port, 4802 by default.")
        .reported().missing_peer("logd").sent_after(5);
    LOGD_WARNING = warn("logd-warning", topic::LOGS,
        "logd has another warning",
        "Mend what the message names. `logd logs` on {NODE} has all warnings.")
        .reported();
    BLOCKS_NOT_IN_FIREWALL = bad("blocks-not-in-firewall", topic::BLOCKS,
        "Blocks do not reach the firewall",
        "Mend what the message names on {NODE}. cidr then fills the firewall by itself.")
        .reported();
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
        .reported();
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
