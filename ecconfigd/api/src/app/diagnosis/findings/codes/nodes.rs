//! The findings about nodes and their services.

use super::{Kind, bad, kinds, topic, warn};

kinds! {
    NODE_SILENT = bad("node-silent", topic::TARGET,
        "The agent of a node is unreachable",
        "Check that {NODE} is switched on and reachable. Run `systemctl restart eccfg-agent` there, and read its log. \
         Check that `servers` in its `boot.toml` \
         names a running server. If the log says that the certificate is refused, run `eccfg node enroll --replace` \
         there. To replace a dead machine, do not remove its node. Run `eccfg node token --node {NODE}`, or \
         `eccfg node replace {NODE}` for a server, and join a blank machine with that token.");
    NODE_UNKNOWN = warn("node-unknown", topic::TARGET,
        "It is unknown whether the agent of a node runs",
        "If this lasts, check with `systemctl status eccfg-agent` that {NODE} runs the current version.")
        .sent_after(60);
    NODE_NEVER_REPORTED = warn("node-never-reported", topic::TARGET,
        "No program of an enrolled node has ever reported",
        "Run `systemctl enable --now eccfg-agent` on {NODE}, or `eccfg node remove {NODE}`.")
        .sent_after(60);
    RELEASE_OLD = warn(ec_wire::version::OLD_CODE, topic::VERSION,
        "A program has an older release than the servers",
        "Install the servers' package on {NODE}. If it has that already, restart {SUBJECT} there.")
        .reported()
        .sent_after(24 * 3600);
    NODE_BEHIND = warn("node-behind", topic::TARGET,
        "A program has made no progress towards its target for five minutes",
        "`eccfg status --node {NODE}` shows the program's progress. Read its log on the node.")
        .shown_after(300);
    NODE_CLONED = bad("node-cloned", topic::IDENTITY,
        "Two machines have one identity",
        "Stop the agent of the copy, and enrol that machine under a name of its own. Then run `systemctl restart \
         eccfg-agent` on the original.");
    NODE_MOVED = bad("node-moved", topic::TARGET,
        "A program has not followed its node to another subcluster",
        "Install the current release on {NODE}. Remove `subcluster` from its `boot.toml`, if it is set there. Then \
         restart its agent and its daemons. Its services keep running meanwhile.")
        .sent_after(30);
    NODE_UNLISTED = warn("node-unlisted", topic::TARGET,
        "The entry of a node in `cluster.toml` is missing, or names a different subcluster",
        "Remove the cause that the message names. The servers then commit the entry of {NODE} automatically. You can \
         also write it by hand.")
        .sent_after(20);
    POOL_TOKEN_ENDS = warn("pool-token-ends", topic::CERTIFICATE,
        "The last token of a pool is no longer valid, or expires soon",
        "Run `eccfg node token --pool {SUBJECT}`, and give the new token to the pool's future machines. If the pool \
         is no longer needed, revoke its tokens.");
    POOL_MEMBER_SILENT = warn("pool-member-silent", topic::TARGET,
        "A member of a pool is unreachable",
        "If the machine is gone, do nothing. The servers remove {NODE} automatically.")
        .sent_after(3600);
    POOL_UNREACHABLE = warn("pool-unreachable", topic::TARGET,
        "Unreachable members of a pool are not removed, because their route to the servers may have failed",
        "Repair the proxy, the gateway or the network. If the machines are gone, find them with \
         `eccfg node list --pool {SUBJECT}`, and remove them with `eccfg node remove`.")
        .sent_after(60);
    POOL_MEMBER_LISTED = warn("pool-member-listed", topic::TARGET,
        "The repository still has the entry or the facts of a removed pool member",
        "Correct the template that the message names, so that it no longer needs that member of {SUBJECT}. The \
         servers then commit the removal automatically.")
        .sent_after(20);
    ADDRESS_OUTDATED = warn("address-outdated", topic::TARGET,
        "A node does not have the `address` that `cluster.toml` gives it",
        "Correct the `address` of {NODE} in `global/cluster.toml`. If other nodes do reach it there, through NAT, \
         silence this finding.")
        .reported()
        .sent_after(10);
    WORKING_COPY_OPEN = warn("working-copy-open", topic::TARGET,
        "All users of a node can read its copy of the repository",
        "On {NODE}, add the user of each program that reads there to the group `eccluster-conf`, and restart these \
         programs. Remove `owner` and `umask` from `boot.toml`. Then run `chgrp eccluster-conf {SUBJECT}`, \
         `chmod o= {SUBJECT}` and `systemctl reload eccfg-agent`.")
        .reported();
    CERTIFICATE_EXPIRING = warn("certificate-expiring", topic::CERTIFICATE,
        "A certificate expires within a week, and was not renewed",
        "Start eccfg-agent or ecconfigd on {NODE}. It renews the certificate when it reaches a server. If it runs \
         already, and its log says that the servers refuse the renewal, run `eccfg node enroll --replace` there with a \
         token for its name. For a server, run `eccfg node replace {NODE}`.");
    CERTIFICATE_EXPIRED = bad("certificate-expired", topic::CERTIFICATE,
        "A certificate has expired",
        "Start eccfg-agent or ecconfigd on {NODE}. It can renew a certificate for up to a year after expiry. If it \
         runs already, and its log says that the servers refuse the renewal, run `eccfg node enroll --replace` there \
         with a token for its name. For a server, run `eccfg node replace {NODE}`.");
    NODE_CUT_OFF = bad("node-cut-off", topic::CERTIFICATE,
        "A node missed the replacement of the CA",
        "Run `eccfg node enroll --replace` on {NODE} with a token for its name. For a server, run `eccfg node replace \
         {NODE}`.");
    CA_OUTDATED = bad("ca-outdated", topic::CERTIFICATE,
        "A program has not picked up a change of the CA",
        "Look for `cannot reload the identity` in the log of {SUBJECT} on {NODE}. Check that the program uses the \
         node's identity directory, and restart it.")
        .shown_after(30);
    UPDATE_FAILED = bad("update-failed", topic::TARGET,
        "A node could not apply a revision",
        "Commit a correction, or run `eccfg revert --commit {REV} --repo {REPO}`. If the cause is on the node, remove \
         it and run `eccfg node retry {NODE}`.");
    UPDATE_BLOCKED_BY_EDITS = bad("update-blocked-by-edits", topic::TARGET,
        "Manual edits, or a machine's own files, are in the way of an update",
        "`eccfg node diff {NODE}` shows them. To keep them, run `eccfg adopt SERVICE --node {NODE}`. To save and drop \
         them, run `eccfg node discard {NODE}`.");
    UPDATE_UNWRITABLE = bad("update-unwritable", topic::TARGET,
        "An update has failed on an immutable file, or a full or read-only disk",
        "Make the file or disk writable, and run `eccfg node retry {NODE}`.");
    PROGRAM_MISSING = bad("program-missing", topic::TARGET,
        "A command of a service is not installed",
        "Install it or correct the service's command, and run `eccfg node retry {NODE}`.");
    ROLLBACK_FAILED = bad("rollback-failed", topic::TARGET,
        "A service also fails with its previous files",
        "Repair the service, and run `eccfg node retry {NODE}`.");
    SERVICE_SKIPPED = warn("service-skipped", topic::SERVICES,
        "A service has not loaded its files, because its unit was not running",
        "Enable and start the unit of {SUBJECT} on {NODE}.");
    FILES_EDITED = warn("files-edited", topic::EDITS,
        "Files were edited by hand",
        "`eccfg node diff {NODE}` shows the edits. To keep them, run `eccfg adopt SERVICE --node {NODE}`, or `eccfg \
         commit` in the node's working copy. To save and drop them, run `eccfg node discard {NODE}`.");
    FACTS_OUTDATED = warn("facts-outdated", topic::TARGET,
        "The current facts of a machine would change a file, but are not committed",
        "Run `eccfg node facts {NODE} --commit`.")
        .reported();
    ADDRESSES_HELD = warn("addresses-held", topic::SERVICES,
        "A node stays drained, because its services are missing or not ready",
        "`eccfg service list --node {NODE}` shows its services. To give it addresses anyway, run `duravip undrain \
         {NODE}`.")
        .reported();
    MAINTENANCE_STOPPED = warn("maintenance-stopped", topic::SERVICES,
        "A maintenance has stopped at a failure, and blocks further maintenance",
        "Remove the cause, and run `eccfg node maintain --resume`. Or give up with `eccfg node maintain --abort`, \
         which says how to undrain the node.")
        .sent_after(5);
    MAINTENANCE_ABANDONED = warn("maintenance-abandoned", topic::SERVICES,
        "The command that controlled a maintenance run exited before the run finished",
        "Run `eccfg node maintain --resume`. Or give up with `eccfg node maintain --abort`, which says how to undrain \
         the node.")
        .shown_after(20);
    SERVICE_FAILING = bad("service-failing", topic::SERVICES,
        "A service fails its health check",
        "Read the log of {SUBJECT} on {NODE}, and start or fix the service. The agent does not restart it.");
    SPOOL_FULL = bad("spool-full", topic::SERVICES,
        "Postfix refuses mail, because the file system of its spool is nearly full",
        "Free space on {NODE}. If the queue has filled the spool, `postqueue -p` there says why its mail is not \
         delivered.")
        .reported();
    SERVICE_ABANDONED = bad("service-abandoned", topic::SERVICES,
        "A removed service is still enabled, but its files that contained secrets are gone",
        "It will fail at its next start. Disable its units on {NODE}. Or declare {SUBJECT} again with `on_removal = \
         \"retire\"`, and remove it in a second commit.")
        .reported();
    SERVICE_NOT_RESTORED = bad("service-not-restored", topic::SERVICES,
        "A machine lacks a service of the machine that it has replaced",
        "Restore `agent.toml` on {NODE}, or `managed = true` in its `boot.toml`. If {NODE} needs none of \
         its missing services, run `eccfg node retry {NODE}` while nothing else fails there.");
    PACKAGE_DIFFERS = warn("package-differs", topic::SERVICES,
        "A package differs from what the services of a node declare",
        "Name the installed version of {SUBJECT} in `services.toml`, or install the declared one on {NODE}.")
        .reported();
    PACKAGE_MISSING = warn("package-missing", topic::SERVICES,
        "A package that a node should have is not installed",
        "Install {SUBJECT} on {NODE}. If a service had replaced it, the agent keeps trying to reinstall it, and its \
         log says why it fails.")
        .reported();
    PACKAGE_UNWANTED = warn("package-unwanted", topic::SERVICES,
        "A package that a service removes has been installed again",
        "Run `eccfg node retry {NODE}` to remove {SUBJECT} again, or take it out of `removes`.")
        .reported();
    PACKAGE_BROKEN = warn("package-broken", topic::SERVICES,
        "The installation of a package has not finished",
        "`dpkg --configure --pending` on {NODE} says why. Repair or remove {SUBJECT} there.")
        .reported();
    PACKAGE_SOURCE_FAILING = warn("package-source-failing", topic::SERVICES,
        "An update waits for a source of packages, images or downloads that is misspelt, or does not answer",
        "If the address in the message is wrong, correct it in the `sources`, `fetch` or quadlets of {SUBJECT}, or on {NODE}. \
         In a staged rollout, run `eccfg rollout abort` before you commit the correction. If the address is right, \
         fix the mirror. The agent tries again automatically.")
        .reported()
        .sent_after(60);
    RELEASE_DIFFERS = warn("release-differs", topic::SERVICES,
        "A file of a downloaded release is missing or changed, or does not come from the download",
        "Move added files out of {SUBJECT}, because the next release hides them. To restore the other files, run \
         `eccfg node retry {NODE}`. It downloads the release again, and reloads the service. Added files then \
         move to a directory `kept-N` beside the releases.")
        .reported();
    SETUP_RESULT_MISSING = warn("setup-result-missing", topic::SERVICES,
        "The path that a set-up command has created has vanished",
        "Restore {SUBJECT} on {NODE} from a backup. To run the command again instead, run `eccfg node retry {NODE}`. \
         The next update of the service also runs it.")
        .reported();
    SYSCTL_OVERRIDDEN = warn("sysctl-overridden", topic::SERVICES,
        "A file of the machine overrides a kernel parameter of the repository",
        "Give your file a name that sorts after the other one, or remove the other line on {NODE}.")
        .reported();
    SETTING_OVERRIDDEN = warn("setting-overridden", topic::SERVICES,
        "A file of the machine overrides a committed setting",
        "Change or remove the overriding line on {NODE}. The agent does not edit that file.")
        .reported();
    NOT_IN_FORCE = warn("not-in-force", topic::SERVICES,
        "A service runs without a part of its committed configuration",
        "Correct the cause on {NODE}, or in the repository if it is in a committed file. A service that has refused its \
         files may not start again.")
        .reported();
    RETIREMENT_UNCONFIRMED = warn("retirement-unconfirmed", topic::SERVICES,
        "A retired service may still run, because the agent knows none of its units",
        "Stop {SUBJECT} on {NODE}. Then run `eccfg node retry {NODE}`, which clears this finding.")
        .reported();
    TAKEOVER_FAILED = bad("takeover-failed", topic::SERVICES,
        "A unit that ran before the agent took it over is down, even after a rollback",
        "Its original files may contain a mistake that the running unit had not loaded yet. Repair {SUBJECT} on \
         {NODE}, and start it.")
        .reported();
    OWN_FILE_REPLACED = warn("own-file-replaced", topic::SERVICES,
        "An update has replaced a file that neither the agent nor a package had written",
        "If that was intended, do nothing: the finding clears after seven days. Otherwise commit the original, which \
         is saved below `/var/lib/eccluster` on {NODE}.")
        .reported();
    AGENT_SETTINGS_REFUSED = bad("agent-settings-refused", topic::TARGET,
        "The agent has refused its new settings, and still uses the previous ones",
        "Correct the file on {NODE}. The agent then reads it automatically.")
        .reported();
    DISK_READ_ONLY = bad("disk-read-only", topic::DISK,
        "A directory that has to be written is read-only",
        "Look for disk errors with `dmesg` on {NODE}, and mount the file system of {SUBJECT} for writing.")
        .reported();
    DISK_NOT_MOUNTED = bad("disk-not-mounted", topic::DISK,
        "The file system with a daemon's data is not mounted",
        "Mount the file system of {SUBJECT} on {NODE}. The daemon then starts automatically.")
        .reported();
    DISK_LOW = warn("disk-low", topic::DISK,
        "A file system is nearly full",
        "Free space in {SUBJECT} on {NODE}, or enlarge it. `du -xh -d 2 {SUBJECT}` there shows what uses the space.")
        .reported();
    DISK_FULL = bad("disk-full", topic::DISK,
        "A directory that has to be written is full",
        "Free space in the file system of {SUBJECT} on {NODE}.")
        .reported();
}
