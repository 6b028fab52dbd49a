//! The findings about logs.

use super::{Kind, bad, kinds, topic, warn};

kinds! {
    LOG_DISK_FULL = bad("log-disk-full", topic::LOGS,
        "A log accepts no more lines, because its disk is full",
        "Free disk space on {NODE}. The log then continues automatically.")
        .reported();
    LOG_ARCHIVE_MISSING = bad("log-archive-missing", topic::LOGS,
        "A log manager does not find its files, or cannot write them",
        "Mount their file system for writing on {NODE}. The manager then continues automatically. If the files are \
         lost for good, run `logd accept-loss` on {NODE}.")
        .reported();
    LOG_FILES_UNRECORDED = warn("log-files-unrecorded", topic::LOGS,
        "A log manager keeps files that it may not have written",
        "Run `logd former-files` on {NODE}, which lists them. Then decide with its options `--adopt` and `--keep`.")
        .reported();
    LOG_BLOCKED = bad("log-blocked", topic::LOGS,
        "A log accepts no more lines, because its backlog is full",
        "Start the reader that is behind, which `logd logs` on {NODE} shows, or raise `max_backlog`.")
        .reported();
    LOG_LOSES_LINES = bad("log-loses-lines", topic::LOGS,
        "A log has lost lines, or may have",
        "Remove the cause that the message names. The finding clears an hour after the last loss, or with `systemctl \
         restart logd` on {NODE}.")
        .reported();
    LOG_INPUT_FAILING = bad("log-input-failing", topic::LOGS,
        "An input of a log cannot be read",
        "Remove the cause on {NODE}. logd then continues automatically.")
        .reported();
    LOG_LAGS = bad("log-lags", topic::LOGS,
        "A reader of a log is five minutes behind",
        "Start the manager, sink or program that reads it. If there is none, run `logd subscriber remove NAME --log \
         LOG` on {NODE}.")
        .reported();
    SINK_FAILING = bad("sink-failing", topic::LOGS,
        "Lines do not reach a sink",
        "Fix the receiver, or the sink's settings in `logd.toml`. The lines wait in the journal.")
        .reported();
    SINK_REFUSES_LINES = warn("sink-refuses-lines", topic::LOGS,
        "A sink has refused lines, which were saved to separate files",
        "Send the saved lines yourself if you need them, and delete their files on {NODE}.")
        .reported();
    LOGD_UNREACHABLE = bad("logd-unreachable", topic::LOGS,
        "A manager cannot read the logs of a node",
        "Start logd on {SUBJECT}, and let {NODE} reach its port, 4802 by default.")
        .reported().missing_peer("logd");
    LOGD_WARNING = warn("logd-warning", topic::LOGS,
        "logd has another warning",
        "Fix the problem that the message names. `logd logs` on {NODE} shows all warnings.")
        .reported();
}
