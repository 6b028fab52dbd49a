//! The findings about any of the daemons.

use super::{Kind, bad, kinds, topic, warn};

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
}
