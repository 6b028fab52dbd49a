//! The findings about any of the daemons.

use super::{Kind, bad, kinds, topic, warn};

kinds! {
    DAEMON_DOWN = bad("daemon-down", topic::DAEMONS,
        "A configured daemon is not running or does not answer",
        "Run `systemctl restart {SUBJECT}` on {NODE}. `journalctl -u {SUBJECT}` shows the cause.")
        .sent_after(5);
    DAEMON_MISSING = warn("daemon-missing", topic::DAEMONS,
        "A configured daemon was never started on a node",
        "A managed machine starts it automatically. Otherwise run `systemctl enable --now {SUBJECT}` on {NODE}, or \
         move its configuration file to a layer that the node does not read.")
        .sent_after(60);
    DAEMON_UNKNOWN = warn("daemon-unknown", topic::DAEMONS,
        "The state of a daemon is unknown",
        "Run the current versions of eccfg-agent and {SUBJECT} on {NODE}.")
        .sent_after(60);
    CONFIGURATION_REFUSED = bad("configuration-refused", topic::TARGET,
        "A daemon does not use its newest configuration",
        "If the message asks for a restart, run `systemctl restart {SUBJECT}` on {NODE}. Otherwise commit a \
         correction of its configuration file. If the cause was on {NODE}, remove it and run `systemctl reload \
         {SUBJECT}` there.")
        .reported();
    PROGRAM_PANICKED = bad("program-panicked", topic::DAEMONS,
        "A program has hit an internal bug, and may have left work undone",
        "Report the source location as a bug. The log of {SUBJECT} on {NODE} has the details. The finding clears a \
         day after the last panic, or with `rm /run/eccluster/{SUBJECT}.panic` on {NODE}.")
        .reported();
    PROGRAM_WARNING = warn("program-warning", topic::DAEMONS,
        "A program reports a code that this server does not know",
        "Read the program's log on {NODE}, and upgrade the servers.")
        .reported();
}
