//! The findings about the servers and the cluster as a whole.

use super::{Kind, Reporter, bad, kinds, topic, warn};

kinds! {
    NO_LEADER = bad("no-leader", topic::LEADER,
        "A server reaches no leader, and accepts no changes",
        "Start the voting servers that are down with `systemctl start ecconfigd`, free their disks, or fix the \
         network between them.")
        .sent_after(5);
    SERVER_DOWN = bad("server-down", topic::REACHABLE,
        "A server does not answer",
        "Run `systemctl start ecconfigd` on {NODE}. If the machine is lost, run `eccfg node replace {NODE}`.")
        .sent_after(5);
    SERVER_NOT_READY = bad("server-not-ready", topic::READY,
        "A server is starting, catching up or stopping",
        "It catches up once it reaches a majority of the voters. If this lasts, read `journalctl -u ecconfigd` on \
         {NODE}.")
        .sent_after(30);
    SERVER_READ_ONLY = bad("server-read-only", topic::READY,
        "A server is read-only, because its disk is full",
        "Free disk space on {NODE}. The server then continues automatically.");
    SERVER_FAILED = bad("server-failed", topic::READY,
        "A server has failed",
        "Read `journalctl -u ecconfigd` on {NODE}, remove the cause, and run `systemctl restart ecconfigd`.");
    SERVER_OUT_OF_SERVICE = bad("server-out-of-service", topic::READY,
        "A server has taken itself out of service",
        "It repairs itself from the other servers. If it cannot, `journalctl -u ecconfigd` on {NODE} says what to do.");
    SERVER_SETTINGS_REFUSED = bad("server-settings-refused", topic::SETTINGS,
        "A server still uses its previous settings, and would not start again",
        "Correct `ecconfigd.toml` on {NODE}, and run `systemctl reload ecconfigd` there.")
        .reported_by(Reporter::Server);
    CONSOLE_CERTIFICATE_UNUSABLE = warn("console-certificate-unusable", topic::SETTINGS,
        "A server cannot load your certificate for the console, or it has expired",
        "Correct or renew the files that `[console_certificate]` names in `ecconfigd.toml` of {NODE}. The server \
         loads them automatically.")
        .reported_by(Reporter::Server)
        .sent_after(5);
    SERVER_DISK_LOW = warn("server-disk-low", topic::SERVER_DISK,
        "The disk of a server is nearly full",
        "Free disk space on {NODE}. A server with a full disk accepts no changes.");
    SERVER_DISK_UNKNOWN = warn("server-disk-unknown", topic::SERVER_DISK,
        "The free disk space of a server is unknown",
        "Check that the data directory of ecconfigd on {NODE} is mounted and responds.")
        .sent_after(30);
    SERVER_DISK_HUNG = bad("server-disk-hung", topic::READY,
        "A server is not ready, because its disk does not answer",
        "Check the storage of {NODE}, and read `dmesg` there. The server continues automatically when the disk \
         answers.")
        .sent_after(10);
    SERVER_DISK_SLOW = warn("server-disk-slow", topic::SYNC,
        "A server's disk takes 150 ms or more for a sync, which delays commits and elections",
        "Find what else uses the disk of {NODE}, or move the data directory of ecconfigd to a faster one.")
        .shown_after(5);
    VOTERS_FRAGILE = warn("voters-fragile", topic::VOTERS,
        "After the loss of one voter, the others would be too slow or too far apart",
        "Fix the disk or the network link that the message names, or give the vote to a better server with `eccfg \
         node promote NODE`.")
        .shown_after(5);
    CLOCK_SKEWED = warn("clock-skewed", topic::CLOCK,
        "The clocks of two servers differ by 2 seconds or more",
        "Run `timedatectl` on both, and `timedatectl set-ntp true` where the clock is not synchronized.")
        .sent_after(30);
    CLOCK_WRONG = bad(ec_wire::clock::WRONG_CODE, topic::CLOCK,
        "The clock of a node differs from the others by a minute or more",
        "Run `timedatectl` on {NODE} and on the machines that the message names, and `timedatectl set-ntp true` where \
         the clock is not synchronized.");
    REPLICAS_DIFFER = bad("replicas-differ", topic::REPLICAS,
        "The data of the servers differs",
        "Keep their data directories, and run `eccfg doctor --deep`. A server that differs from a majority repairs \
         itself.");
    EXAMINATION_INCOMPLETE = bad("examination-incomplete", topic::REPLICAS,
        "`eccfg doctor` could not compare or read all replicas",
        "Fix the servers that are named, and run `eccfg doctor` again.");
    OBJECTS_DAMAGED = bad("objects-damaged", topic::OBJECTS,
        "`eccfg doctor --deep` has found damaged objects",
        "The server repairs itself from the other servers. Check the disk of {NODE}.");
    SINGLE_VOTER = warn("single-voter", topic::VOTERS,
        "Only one of several servers votes",
        "Give three servers a vote with `eccfg node promote NODE`. The cluster then survives the loss of one.")
        .sent_after(60);
    NO_BACKUP = warn("no-backup", topic::BACKUP,
        "There is no backup schedule, and no backup was taken within a week",
        "Add `[backup]` to `ecconfigd.toml` of the voters and reload them, or run `eccfg backup` regularly.");
    BACKUP_FAILED = bad("backup-failed", topic::BACKUP,
        "A scheduled backup has failed or is overdue",
        "Remove the cause, or correct `[backup]` in `ecconfigd.toml` and reload. A failed backup is retried after ten \
         minutes.");
    BACKUP_HAS_OLD_CA = warn("backup-has-old-ca", topic::BACKUP,
        "The newest backup would restore a CA that was replaced",
        "Take a new backup with `eccfg backup`.")
        .sent_after(3600);
    CA_EXPIRING = warn("ca-expiring", topic::CERTIFICATE,
        "The cluster's CA expires within a year",
        "Replace it with `eccfg cluster rotate-ca`.");
    CA_ROTATION_UNFINISHED = warn("ca-rotation-unfinished", topic::CERTIFICATE,
        "A rotation of the CA has begun, and the old CA is still trusted",
        "Start the machines that lack the new CA, and then run `eccfg cluster rotate-ca --finish`.")
        .sent_after(24 * 3600);
    CERTIFICATE_NAME_MISSING = warn("certificate-name-missing", topic::CERTIFICATE,
        "A voter's certificate lacks a name that all other voters have",
        "Add the name to `certificate_names` in `ecconfigd.toml` on {NODE}, and restart the server.")
        .shown_after(30);
    CA_KEY_DAMAGED = bad("ca-key-damaged", topic::CERTIFICATE,
        "A voter's copy of the CA's key is damaged or missing",
        "Move `ca-key.pem` out of the data directory of {NODE}, which then fetches the key from another voter. \
         Without another voter, restore a backup.")
        .reported_by(Reporter::Server)
        .shown_after(5);
    TOKEN_EXPIRING = warn("token-expiring", topic::TOKENS,
        "An API token that a program has used expires within 14 days",
        "Give the program a new token, and then run `eccfg token revoke {SUBJECT}`.");
    METRICS_OPEN = warn("metrics-open", topic::TOKENS,
        "The servers of an upgraded cluster still show their metrics without a login",
        "Run `eccfg token create prometheus --metrics --ttl 365d`, and give the token to Prometheus. From then on, the \
         metrics need a login.");
    PROVIDER_UNUSABLE = bad("provider-unusable", topic::SETTINGS,
        "A server cannot use the OpenID provider",
        "Start the provider, or correct `[oidc]` and `[outbound]` in `ecconfigd.toml` of {NODE}. The server checks \
         again every minute, and after `systemctl reload ecconfigd`.")
        .reported_by(Reporter::Server)
        .sent_after(90);
    PROVIDER_MISSING = warn("provider-missing", topic::SETTINGS,
        "The cluster has single sign-on mappings, but a server has no OpenID provider",
        "Add `[oidc]` to `ecconfigd.toml` of {NODE}. To end single sign-on and its logins instead, remove each \
         mapping that `eccfg provider list` shows.")
        .reported_by(Reporter::Server)
        .sent_after(60);
    AUDIT_INCOMPLETE = bad("audit-incomplete", topic::AUDIT,
        "The audit log has gaps",
        "Start the servers that are down, which may have the entries. `eccfg audit verify` names the gaps.");
    WEBHOOK_FAILING = bad("webhook-failing", topic::WEBHOOK,
        "Alerts do not reach the webhook",
        "Fix the receiver, or `[webhook]` in `ecconfigd.toml` of {NODE}. After `systemctl reload ecconfigd`, the \
         waiting alerts are sent at once.")
        .reported_by(Reporter::Server);
    WEBHOOK_KEY_PLAIN = warn("webhook-key-plain", topic::WEBHOOK,
        "The key of the webhook lacks the prefix that libraries expect",
        "Replace the key on {NODE} by `whsec_` and the key in base64. The signatures stay the same.")
        .reported_by(Reporter::Server);
    WEBHOOK_MISSING = warn("webhook-missing", topic::WEBHOOK,
        "Only some voters have a webhook",
        "Copy `[outbound]` and `[webhook]` to `ecconfigd.toml` of {NODE}, and run `systemctl reload ecconfigd` \
         there.")
        .sent_after(60);
    HEARTBEAT_FAILING = warn("heartbeat-failing", topic::WEBHOOK,
        "Heartbeats do not reach their receiver",
        "Fix the receiver, or `[heartbeat]` in `ecconfigd.toml` of {NODE}. The server tries again automatically.")
        .reported_by(Reporter::Server)
        .sent_after(30);
    HEARTBEAT_MISSING = warn("heartbeat-missing", topic::WEBHOOK,
        "Only some voters have a heartbeat",
        "Copy `[outbound]` and `[heartbeat]` to `ecconfigd.toml` of {NODE}, and run `systemctl reload ecconfigd` \
         there.")
        .sent_after(60);
    DIAGNOSIS_FAILED = bad("diagnosis-failed", topic::READY,
        "A server cannot read the state of the cluster",
        "Ask another server, and read `journalctl -u ecconfigd` on {NODE}.");
}
